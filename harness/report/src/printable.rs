//! Makes text safe to print in a CI job, whose runner interprets some output lines as commands (see
//! [`support::text::printable`]).

/// Replaces anything in XML or HTML that a runner would interpret as a command with character references.
pub(crate) fn defuse_ci_commands(markup: &str) -> String {
    let mut out = String::with_capacity(markup.len() + 64);
    for line in markup.split_inclusive('\n') {
        let text = line.trim_start();
        let (indent, text) = line.split_at(line.len() - text.len());
        out.push_str(indent);
        let text = match text.strip_prefix("::") {
            Some(rest) => {
                out.push_str("&#58;&#58;");
                rest
            }
            None => text,
        };
        out.push_str(&text.replace("##", "#&#35;"));
    }
    out
}

/// The text in one line of at most `chars_max` characters.
pub(crate) fn one_line(text: &str, chars_max: usize) -> String {
    let line: String = text.chars().take(chars_max).map(|c| if c.is_control() { ' ' } else { c }).collect();
    if text.chars().nth(chars_max).is_some() { format!("{line}…") } else { line }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ci_commands_are_defused() {
        let input = "a ::b::\n  ::set-output name=x::y\n##[add-path]/x ##vso[task] ###\n";
        let shown = defuse_ci_commands(input);
        assert_eq!(shown, "a ::b::\n  &#58;&#58;set-output name=x::y\n#&#35;[add-path]/x #&#35;vso[task] #&#35;#\n");
        assert!(!shown.contains("##"));
    }

    #[test]
    fn lines_are_cut_with_a_mark() {
        assert_eq!(one_line("a\nb", 3), "a b");
        assert_eq!(one_line("größer", 3), "grö…");
    }
}
