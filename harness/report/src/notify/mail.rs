//! Formats a message as an email for a program such as sendmail, which adds the date and the sender.

use support::text::wrap;

use crate::notify::Message;
use crate::notify::text_limits::truncate_escaped;

/// Maximum subject length in characters. A line of an email is limited to 998 bytes (RFC 5322, 2.1.1).
const SUBJECT_MAX: usize = 200;
/// Maximum line length in characters. Longer text is wrapped.
const LINE_MAX: usize = 160;
/// Maximum word length in UTF-16 units, each of up to 3 bytes. A longer word is truncated.
const WORD_MAX: usize = 2 * LINE_MAX;

/// The mail: a subject and plain text.
#[must_use]
pub fn mail(message: &Message) -> String {
    // The mark at the beginning of the headline is dropped, because it is not ASCII.
    let headline = message.headline.trim_start_matches(message.outcome.mark()).trim_start();
    let subject = truncate_escaped(headline, SUBJECT_MAX, escape_header).replace('…', "...");
    let mut out = format!(
        "Subject: [harness] {subject}\nMIME-Version: 1.0\nContent-Type: text/plain; charset=utf-8\nContent-Transfer-Encoding: 8bit\n"
    );
    let (evidence, steps, facts) = (message.evidence.join("\n"), message.steps(), message.fact_lines());
    for part in [message.headline.clone(), message.reason(), evidence, steps, facts] {
        if !part.is_empty() {
            out.push('\n');
        }
        for text in part.lines().flat_map(|text| wrap(text, LINE_MAX)) {
            out.push_str(&line(&text));
            out.push('\n');
        }
    }
    out
}

/// Formats a line of the body. A single dot is escaped, because sendmail would treat it as the end of the email.
fn line(text: &str) -> String {
    let line = truncate_escaped(text, WORD_MAX, |c, out| out.push(c));
    if line == "." { " .".to_owned() } else { line }
}

/// Escapes a character for a header: ASCII only, and no `?`, because `=?` would start an encoded word (RFC 2047).
fn escape_header(c: char, out: &mut String) {
    out.push(if c.is_ascii_graphic() && c != '?' || c == ' ' { c } else { '_' });
}
