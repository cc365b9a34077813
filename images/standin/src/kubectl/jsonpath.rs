//! The part of kubectl's JSONPath templates that scripts use: text, and expressions of fields, `[0]`, `[*]` and
//! `[?(@.field=="value")]`.

use serde_json::Value;
use serde_json_path::JsonPath;

/// Translates kubectl's dialect to RFC 9535, where a name such as `a\.b/c` needs brackets and quotes.
fn parse(expression: &str) -> Option<JsonPath> {
    let expression = expression.trim().trim_start_matches(['$', '@']);
    let dot = (!expression.starts_with('.')).then_some('.');
    let mut rest = dot.into_iter().chain(expression.chars()).peekable();
    let (mut path, mut quote, mut depth) = (String::from("$"), None, 0);
    while let Some(c) = rest.next() {
        match c {
            '\\' if rest.peek() == Some(&'.') => continue,
            _ if quote.is_some() => quote = quote.filter(|quote| *quote != c),
            '"' | '\'' => quote = Some(c),
            '[' => depth += 1,
            ']' => depth -= 1,
            // After a digit, it is the decimal point of a number in a filter.
            '.' if !path.ends_with(|c: char| c.is_ascii_digit()) => {
                let ends = if depth == 0 { ".[" } else { ".[]) =!<>" };
                let mut name = String::new();
                while let Some(c) = rest.next_if(|c| !ends.contains(*c)) {
                    name.push(if c == '\\' { rest.next()? } else { c });
                }
                match name.as_str() {
                    "" if rest.peek() == Some(&'.') => return None,
                    // A lone dot is the object itself.
                    "" => {}
                    "*" => path.push_str("[*]"),
                    _ => path.push_str(&format!("[{}]", Value::from(name))),
                }
                continue;
            }
            _ => {}
        }
        path.push(c);
    }
    JsonPath::parse(&path).ok()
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
        let found = parse(expression)?.query(object).all();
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
            "items": [{"name": "a", "is": true, "cpu-load": 1.5}, {"name": "b", "is": false}],
        });
        for (template, expected) in [
            ("{.spec.n}", "3"),
            ("n={.spec.n};", "n=3;"),
            ("{.items[*].name}", "a b"),
            ("{.items[0].name}{\"\\n\"}{.items[-1].name}", "a\nb"),
            ("{.items[?(@.name==\"b\")].is}", "false"),
            ("{.metadata.labels.a\\.b/c}", "x"),
            ("{.metadata.labels['a.b/c']}", "x"),
            ("{.items[?(@.cpu-load == 1.5)].name}", "a"),
            ("{.items[?(@.is==false)].name}", "b"),
            ("{.items[?(@.name=='a.b')].name}", ""),
            ("{spec.*} {.items.[1].name} {['spec'].n}", "3 b 3"),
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
