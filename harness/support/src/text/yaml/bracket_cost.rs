//! Estimates the parser's cost for the brackets in a text.

/// An upper bound on the parser's steps for flow nesting, summed over all documents. Within a document, the parser
/// checks every open `[` and `{` for every token. Block scalars (`key: |`) cost nothing and are skipped, since
/// dashboards, scripts and descriptions have many brackets there.
pub(super) fn steps(text: &str) -> usize {
    let (mut steps, mut openers, mut separators) = (0_usize, 0_usize, 0_usize);
    let mut scalars = BlockScalars::default();
    for line in text.lines() {
        if scalars.is_inside(line) {
            continue;
        }
        if line.strip_prefix("---").is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '\t'])) {
            steps = steps.saturating_add(openers.saturating_mul(separators));
            (openers, separators) = (0, 0);
        }
        for byte in line.as_bytes() {
            openers += usize::from(matches!(byte, b'[' | b'{'));
            separators += usize::from(matches!(byte, b'[' | b'{' | b']' | b'}' | b',' | b':' | b'?'));
        }
    }
    steps.saturating_add(openers.saturating_mul(separators))
}

/// Tracks, line by line, whether the text is inside a block scalar.
#[derive(Default)]
pub(super) struct BlockScalars {
    /// All lines of the current block scalar are indented beyond this column.
    column: Option<usize>,
}

impl BlockScalars {
    /// Whether the next line of the text is within a block scalar, or empty.
    pub(super) fn is_inside(&mut self, line: &str) -> bool {
        let indent = line.bytes().take_while(|byte| *byte == b' ').count();
        if indent == line.len() || self.column.is_some_and(|column| indent > column) {
            return true;
        }
        self.column = block_scalar(line);
        false
    }
}

/// If a line starts a block scalar, the column beyond which its lines are indented.
fn block_scalar(line: &str) -> Option<usize> {
    let start = line.find(|character| character != ' ' && character != '-')?;
    let (column, value) = match line[start..].rsplit_once(": ") {
        Some((key, value)) if !key.contains('#') => (start, value),
        Some(_) => return None,
        None => (line[..start].rfind('-')?, &line[start..]),
    };
    let indicators = value.trim().strip_prefix(['|', '>'])?;
    indicators.bytes().all(|byte| b"+-123456789".contains(&byte)).then_some(column)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_can_nest_counts() {
        assert_eq!(steps("a: [1, 2]\n"), 4);
        assert_eq!(steps("a: [1, 2]\n---\na: [1, 2]\n"), 8, "each document counts by itself");
        assert_eq!(steps("a: [1, 2]\n---[\n"), 2 * 5, "this begins no document");
        for scalar in
            ["a: |\n  [[\n\n  [[\n", "- a: >-\n    [[\n", "- |\n  [[\n", "a:\n  - - \"b\": |2-\r\n         [[\r\n"]
        {
            assert_eq!(steps(scalar), 0, "{scalar}");
        }
        for other in ["- a: |\n    [[\n  b: [", "a: |\nb: [", "# a: |\n  [", "a: b |\n  ["] {
            assert!(steps(other) > 0, "{other}");
        }
    }
}
