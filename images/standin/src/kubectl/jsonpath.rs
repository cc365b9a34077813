//! The part of kubectl's JSONPath templates that scripts use: text, and expressions of fields, `[0]`, `[*]` and
//! `[?(@.field=="value")]`.

use serde_json::Value;

/// One step of an expression.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Field(String),
    Index(i64),
    All,
    /// The items whose field, given as a path of names, has this value.
    Where(Vec<String>, String),
}

/// Reads one bracket's content.
fn bracket(text: &str) -> Option<Step> {
    let quoted = |text: &str| text.trim().trim_matches(['"', '\'']).to_owned();
    if text == "*" {
        return Some(Step::All);
    }
    if let Some(filter) = text.strip_prefix("?(@").and_then(|f| f.strip_suffix(')')) {
        let (field, value) = filter.split_once("==")?;
        let names = field.trim().trim_matches('.').split('.').map(str::to_owned).collect();
        return Some(Step::Where(names, quoted(value)));
    }
    if text.starts_with(['"', '\'']) { Some(Step::Field(quoted(text))) } else { text.parse().ok().map(Step::Index) }
}

fn steps(expression: &str) -> Option<Vec<Step>> {
    let mut steps = Vec::new();
    let mut rest = expression.trim().trim_start_matches(['$', '@']);
    while !rest.is_empty() {
        if let Some(inner) = rest.strip_prefix('[') {
            let end = inner.find(']')?;
            steps.push(bracket(&inner[..end])?);
            rest = &inner[end + 1..];
            continue;
        }
        let (mut name, mut escaped, mut end) = (String::new(), false, rest.len());
        let dot = usize::from(rest.starts_with('.'));
        for (at, c) in rest.char_indices().skip(dot) {
            match c {
                '\\' if !escaped => escaped = true,
                '.' | '[' if !escaped => {
                    end = at;
                    break;
                }
                _ => {
                    name.push(c);
                    escaped = false;
                }
            }
        }
        match name.as_str() {
            // A lone dot is the object itself.
            "" if end == rest.len() => {}
            "" if rest[end..].starts_with('[') => {}
            "" => return None,
            "*" => steps.push(Step::All),
            _ => steps.push(Step::Field(name)),
        }
        rest = &rest[end..];
    }
    Some(steps)
}

fn select<'a>(values: Vec<&'a Value>, step: &Step) -> Vec<&'a Value> {
    let items = |value: &'a Value| -> Vec<&'a Value> {
        match value {
            Value::Array(items) => items.iter().collect(),
            Value::Object(map) => map.values().collect(),
            _ => Vec::new(),
        }
    };
    let one = |value: &'a Value| -> Vec<&'a Value> {
        match step {
            Step::Field(name) => value.get(name).into_iter().collect(),
            Step::All => items(value),
            Step::Index(index) => {
                let Some(list) = value.as_array() else { return Vec::new() };
                let at = if *index < 0 { i64::try_from(list.len()).unwrap_or_default() + index } else { *index };
                usize::try_from(at).ok().and_then(|at| list.get(at)).into_iter().collect()
            }
            Step::Where(names, wanted) => {
                let field = |item: &&Value| names.iter().try_fold(*item, |at, name| at.get(name)).map(show);
                items(value).into_iter().filter(|item| field(item).as_ref() == Some(wanted)).collect()
            }
        }
    };
    values.into_iter().flat_map(one).collect()
}

/// Formats strings without quotes, and everything else as JSON.
fn show(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Renders a template; `None` if it cannot be parsed.
pub(crate) fn render(template: &str, object: &Value) -> Option<String> {
    let mut out = String::new();
    let mut rest = template;
    while let Some((text, after)) = rest.split_once('{') {
        out.push_str(text);
        let (expression, after) = after.split_once('}')?;
        rest = after;
        if let Some(literal) = expression.strip_prefix('"').and_then(|e| e.strip_suffix('"')) {
            out.push_str(&literal.replace("\\n", "\n").replace("\\t", "\t"));
            continue;
        }
        let found = steps(expression)?.iter().fold(vec![object], |values, step| select(values, step));
        out.push_str(&found.into_iter().map(show).collect::<Vec<_>>().join(" "));
    }
    out.push_str(rest);
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn templates_are_filled_in() {
        let object = json!({
            "metadata": {"labels": {"a.b/c": "x"}}, "spec": {"n": 3},
            "items": [{"name": "a", "is": true}, {"name": "b", "is": false}],
        });
        for (template, expected) in [
            ("{.spec.n}", "3"),
            ("n={.spec.n};", "n=3;"),
            ("{.items[*].name}", "a b"),
            ("{.items[0].name}{\"\\n\"}{.items[-1].name}", "a\nb"),
            ("{.items[?(@.name==\"b\")].is}", "false"),
            ("{.metadata.labels.a\\.b/c}", "x"),
            ("{.metadata.labels['a.b/c']}", "x"),
            ("{$.nothing.at.all}", ""),
            ("{.spec}", "{\"n\":3}"),
        ] {
            assert_eq!(render(template, &object).as_deref(), Some(expected), "{template}");
        }
        for wrong in ["{.a", "{.a[}", "{.a[x]}", "{..a}"] {
            assert_eq!(render(wrong, &object), None, "{wrong}");
        }
    }
}
