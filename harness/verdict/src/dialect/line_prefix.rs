//! Removes the prefixes that copying adds to every line of a log: line numbers (`cat -n`, an editor, a CI web page),
//! `>` quoting and indentation. Also replaces the non-breaking spaces that chat tools and word processors insert.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use super::time;

/// Size of the sample taken from the start of a log, in bytes.
const SAMPLE_BYTES: u64 = 16 << 10;
/// Maximum and minimum number of sampled lines. Fewer than the minimum can look alike by chance.
const LINES_MAX: usize = 40;
const LINES_MIN: usize = 3;
/// Maximum number of layers removed. A quoted, numbered log has two.
const LAYERS_MAX: usize = 3;
/// Maximum number of lines before the first numbered one, such as the command that printed the log.
const LINES_BEFORE_MAX: usize = 3;
/// The largest line number. Unix timestamps are larger.
const NUMBER_MAX: u64 = 99_999_999;
/// Maximum gap between consecutive line numbers.
const GAP_MAX: u64 = 100;
/// Separators between a line number and the text, each with the number of lines that must use it. Some also occur in
/// lists and times, and need more lines.
const SEPARATORS: [(&str, usize); 8] =
    [(" | ", 3), (" |", 3), ("\t", 3), (": ", 10), (":", 10), (") ", 10), (" ", 10), ("", 3)];
const NON_BREAKING_SPACE: &[u8] = "\u{a0}".as_bytes();
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
/// Maximum buffered part of a line, in bytes.
const PIECE_BYTES: u64 = 64 << 10;

/// One prefix that every line has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Layer {
    /// `>` and an optional space.
    Quote,
    /// An incrementing line number, followed by `separator`.
    Numbers { next: u64, separator: &'static str },
    /// This many spaces or tabs.
    Indent(usize),
}

/// The prefixes of a log's lines, outermost first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Margin {
    layers: Vec<Layer>,
    has_non_breaking_spaces: bool,
}

/// Wraps `text` in a reader that strips the margin and replaces non-breaking spaces. Read errors are passed on at the
/// position where they occurred.
pub(crate) fn without_margin<'a>(mut text: impl Read + 'a) -> Box<dyn Read + 'a> {
    let mut start = Vec::new();
    let failed = text.by_ref().take(SAMPLE_BYTES).read_to_end(&mut start).err();
    let own = start.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&start);
    let (margin, mark_bytes) = (Margin::detect(own), start.len() - own.len());
    let is_plain = margin == Margin::default();
    if !is_plain {
        start.drain(..mark_bytes);
    }
    let rejoined = Cursor::new(start).chain(DeferredError(failed)).chain(text);
    if is_plain {
        return Box::new(rejoined);
    }
    let text = BufReader::new(rejoined);
    Box::new(WithoutMargin {
        text,
        margin,
        piece: Vec::new(),
        consumed: 0,
        is_inside_line: false,
        failed: DeferredError(None),
    })
}

/// A reader that returns its error once, if it has one, and is otherwise empty.
struct DeferredError(Option<io::Error>);

impl Read for DeferredError {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        self.0.take().map_or(Ok(0), Err)
    }
}

struct WithoutMargin<R> {
    text: BufReader<R>,
    margin: Margin,
    piece: Vec<u8>,
    /// Bytes of `piece` already returned.
    consumed: usize,
    is_inside_line: bool,
    /// The read error to return after `piece`.
    failed: DeferredError,
}

impl<R: Read> Read for WithoutMargin<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.consumed == self.piece.len() {
            self.failed.read(buffer)?;
            self.piece.clear();
            self.consumed = 0;
            self.failed = DeferredError(self.text.by_ref().take(PIECE_BYTES).read_until(b'\n', &mut self.piece).err());
            if self.piece.is_empty() {
                return self.failed.read(buffer);
            }
            let begins_line = !std::mem::replace(&mut self.is_inside_line, !self.piece.ends_with(b"\n"));
            if self.margin.has_non_breaking_spaces {
                self.piece = with_ordinary_spaces(&self.piece);
            }
            if begins_line {
                self.consumed = self.piece.len() - self.margin.strip(&self.piece).len();
            }
        }
        let count = buffer.len().min(self.piece.len() - self.consumed);
        buffer[..count].copy_from_slice(&self.piece[self.consumed..self.consumed + count]);
        self.consumed += count;
        Ok(count)
    }
}

impl Margin {
    /// Detects the margin from the start of a log.
    fn detect(start: &[u8]) -> Self {
        let has_non_breaking_spaces = start.windows(2).any(|two| two == NON_BREAKING_SPACE);
        let mut margin = Self { layers: Vec::new(), has_non_breaking_spaces };
        let start = if has_non_breaking_spaces { with_ordinary_spaces(start) } else { start.to_vec() };
        // The last line may be truncated.
        let end = start.iter().rposition(|&byte| byte == b'\n').unwrap_or(0);
        let lines = start[..end].split(|&byte| byte == b'\n').filter(|line| !is_blank(line));
        let mut lines: Vec<&[u8]> = lines.take(LINES_MAX).collect();
        while lines.len() >= LINES_MIN && margin.layers.len() < LAYERS_MAX {
            let Some(layer) = Layer::detect(&lines) else { break };
            margin.layers.push(layer);
            let mut layer = layer;
            lines.iter_mut().for_each(|line| *line = layer.strip(line));
            lines.retain(|line| !is_blank(line));
        }
        margin
    }

    fn strip<'l>(&mut self, line: &'l [u8]) -> &'l [u8] {
        self.layers.iter_mut().fold(line, |line, layer| layer.strip(line))
    }
}

impl Layer {
    /// Detects the prefix that these lines share.
    fn detect(lines: &[&[u8]]) -> Option<Self> {
        if lines.iter().all(|line| line.starts_with(b">")) {
            return Some(Self::Quote);
        }
        let numbers = SEPARATORS.iter().find_map(|&(separator, lines_min)| detect_numbers(lines, separator, lines_min));
        let indent = || lines.iter().map(|line| indent_width(line)).min().filter(|width| *width > 0).map(Self::Indent);
        numbers.or_else(indent)
    }

    /// Strips this layer from a line, or returns the line unchanged if it lacks the layer.
    fn strip<'l>(&mut self, line: &'l [u8]) -> &'l [u8] {
        match self {
            Self::Quote => match line.strip_prefix(b">") {
                Some(rest) => rest.strip_prefix(b" ").unwrap_or(rest),
                None => line,
            },
            Self::Numbers { next, separator } => {
                if let Some(rest) = after_number(line, *next, separator) {
                    *next += 1;
                    return rest;
                }
                // Lines may be missing, or another piece of a log follows.
                let Some((number, rest)) = split_number(line) else { return line };
                let continues = number == 1 || number > *next && number - *next <= GAP_MAX;
                match after_separator(rest, separator).filter(|_| continues && (!separator.is_empty() || is_text(rest)))
                {
                    Some(rest) => {
                        *next = number + 1;
                        rest
                    }
                    None => line,
                }
            }
            Self::Indent(width) => {
                if indent_width(line) < *width && !is_blank(line) {
                    // The indentation is part of the content: the first lines only shared it by chance.
                    *width = 0;
                }
                &line[indent_width(line).min(*width)..]
            }
        }
    }
}

/// Detects line numbers with this separator. Only most lines need one, since continuations of wrapped lines have none.
fn detect_numbers(lines: &[&[u8]], separator: &'static str, lines_min: usize) -> Option<Layer> {
    let number_of = |line: &&[u8]| {
        let (number, rest) = split_number(line)?;
        after_separator(rest, separator).map(|_| number)
    };
    // On a CI web page, the first line may be `12026-11-21T02:44:00Z`.
    let is_of_page = separator.is_empty() && after_number(lines[0], 1, "").is_some_and(is_text);
    let first = if is_of_page { 1 } else { lines.iter().take(LINES_BEFORE_MAX + 1).find_map(number_of)? };
    let (mut next, mut count) = (first, 0);
    for line in lines {
        let Some(rest) = after_number(line, next, separator) else { continue };
        next += 1;
        // Otherwise `1/3` and `02:44` would count as numbered lines.
        count += usize::from(!matches!(separator, "" | ":") || is_text(rest) || is_blank(rest));
    }
    (count >= lines_min && count * 4 >= lines.len() * 3).then_some(Layer::Numbers { next: first, separator })
}

/// Strips this number and separator, or returns `None` if the line does not start with them.
fn after_number<'l>(line: &'l [u8], number: u64, separator: &str) -> Option<&'l [u8]> {
    let rest = line.trim_ascii_start().strip_prefix(number.to_string().as_bytes())?;
    after_separator(rest, separator)
}

fn after_separator<'l>(rest: &'l [u8], separator: &str) -> Option<&'l [u8]> {
    // Nothing follows the number of an empty line, not even a space.
    let is_empty = || rest.trim_ascii() == separator.trim().as_bytes();
    rest.strip_prefix(separator.as_bytes()).or_else(|| is_empty().then(|| &rest[rest.trim_ascii_end().len()..]))
}

/// Splits a line into its leading number and the rest, ignoring leading spaces.
fn split_number(line: &[u8]) -> Option<(u64, &[u8])> {
    let line = line.trim_ascii_start();
    let digits = line.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let number = std::str::from_utf8(&line[..digits]).ok()?.parse().ok()?;
    (number <= NUMBER_MAX).then_some((number, &line[digits..]))
}

/// Whether this looks like the start of a line: a letter, a date, or the bracket of a time or level.
fn is_text(rest: &[u8]) -> bool {
    rest.first().is_some_and(|byte| byte.is_ascii_alphabetic() || *byte == b'[') || time::full(rest).is_some()
}

fn is_blank(line: &[u8]) -> bool {
    line.trim_ascii().is_empty()
}

fn indent_width(line: &[u8]) -> usize {
    line.iter().take_while(|byte| matches!(byte, b' ' | b'\t')).count()
}

fn with_ordinary_spaces(text: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((first, after)) = rest.split_first() {
        let (byte, left) = rest.strip_prefix(NON_BREAKING_SPACE).map_or((*first, after), |after| (b' ', after));
        out.push(byte);
        rest = left;
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = "Nov 21 02:44:00 a k3s[1]: one\n\n  level=info msg=\"2 3\"\n12 of 13\nlast";

    fn read(text: &str) -> String {
        let mut out = String::new();
        without_margin(text.as_bytes()).read_to_string(&mut out).unwrap();
        out
    }

    /// A log with line numbers, the first of which is 8.
    fn numbered_log(log: &str, separator: &str) -> String {
        let lines = (8..).zip(log.lines());
        lines.map(|(number, line)| format!("{number:4}{separator}{line}").trim_end().to_owned() + "\n").collect()
    }

    #[test]
    fn copied_line_prefixes_are_stripped() {
        assert_eq!(read(LOG), LOG);
        let long = format!("{LOG}\n").repeat(4);
        for separator in [" | ", "\t", ": ", ") ", " "] {
            assert_eq!(read(&numbered_log(&long, separator)), long, "{separator:?}");
        }
        let before_all = |mark: &str| LOG.lines().map(|line| format!("{mark}{line}")).collect::<Vec<_>>().join("\n");
        for mark in ["> ", "    ", "\t"] {
            assert_eq!(read(&before_all(mark)), LOG, "{mark:?}");
        }
        let quoted: Vec<String> = numbered_log(LOG, "\t").lines().map(|line| format!("> {line}")).collect();
        assert_eq!(read(&quoted.join("\n")), LOG);
        assert_eq!(read(&LOG.replace(' ', "\u{a0}")), LOG);
        // A CI web page has no separator after the number.
        assert_eq!(read("8Sun, a\n9Sun, b\n10Sun, c\n112 of 3\n12d"), "Sun, a\nSun, b\nSun, c\n2 of 3\nd");
        let date = "2026-11-21T02:44:00Z a\n";
        assert_eq!(read(&(1..5).map(|number| format!("{number}{date}")).collect::<String>()), date.repeat(4));
    }

    #[test]
    fn line_numbers_may_start_late_skip_and_restart() {
        let many = |line: &dyn Fn(u32) -> String| (1..=40).map(line).collect::<String>();
        let copied = many(&|number| format!("{number}\ta\n"));
        let copied = format!("\u{feff}$ cat -n a b\n{copied}broken\n49\tb\n50\tc\n1\td\n2\te");
        assert_eq!(read(&copied), format!("$ cat -n a b\n{}broken\nb\nc\nd\ne", many(&|_| "a\n".to_owned())));
    }

    #[test]
    fn content_that_resembles_a_prefix_is_kept() {
        for own in [
            "1 a\n2 b\n3 c\n",
            "1\ta\n2\tb\n",
            "> a\n> b\nc\n",
            " a\n b\nc\n",
            "1795229040 a\n1795229041 b\n1795229042 c\n",
            "0/3 nodes ready\n1/3 nodes ready\n2/3 nodes ready\n",
            "\u{feff}plain\ntext\nof three lines\n",
        ] {
            assert_eq!(read(own), own);
        }
        let times: String = (1..20).map(|hour| format!("{hour:02}:00:00 a\n")).collect();
        assert_eq!(read(&times), times);
        // The first lines share an indent by chance, so later lines must keep theirs.
        let built = format!("{}Error: it failed:\n  server-2: no answer\n", "   Compiling a\n".repeat(50));
        assert!(read(&built).ends_with("Error: it failed:\n  server-2: no answer\n"));
    }

    #[test]
    fn read_error_follows_the_data_read_before_it() {
        let failing = || Cursor::new(b"1\ta\n2\tb\n3\tc\n4\td").chain(DeferredError(Some(io::Error::other("gone"))));
        let mut out = Vec::new();
        assert_eq!(without_margin(failing()).read_to_end(&mut out).unwrap_err().to_string(), "gone");
        assert_eq!(out, b"a\nb\nc\nd");
    }
}
