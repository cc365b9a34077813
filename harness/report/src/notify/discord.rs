//! Formats a message for a Discord webhook.
//!
//! Limits in characters: 256 per title, 4,096 per description, 1,024 per field, 6,000 in total (docs.discord.com,
//! "Embed Limits").

use crate::Outcome;
use serde_json::{Value, json};

use crate::notify::Message;
use crate::notify::text_limits::{escape_mentions, truncate_escaped};

const TITLE_MAX: usize = 256;
/// Lower than Discord's limit, so that all parts together stay within the total limit.
const DESCRIPTION_MAX: usize = 2000;
const FIELD_MAX: usize = 1024;
/// The opening fence is on its own line, because Discord could read a word right after it as a language name.
const CODE: [&str; 2] = ["```\n", "\n```"];

/// The body of the request.
#[must_use]
pub fn discord(message: &Message) -> Value {
    let lines = truncate_escaped(&message.evidence.join("\n"), FIELD_MAX - CODE.concat().len(), escape_code);
    let lines = if lines.is_empty() { lines } else { CODE.join(&lines) };
    let fields = [
        ("Evidence", lines),
        ("To do", truncate_escaped(&message.steps(), FIELD_MAX, escape_markdown)),
        ("Run", truncate_escaped(&message.fact_lines(), FIELD_MAX, escape_markdown)),
    ];
    // Discord rejects empty fields.
    let fields = fields.into_iter().filter(|(_, value)| !value.is_empty());
    let fields: Vec<Value> = fields.map(|(name, value)| json!({ "name": name, "value": value })).collect();
    let colour = if message.outcome == Outcome::Passed { 0x002e_7d32 } else { 0x00c6_2828 };
    json!({
        "allowed_mentions": { "parse": [] },
        "embeds": [{
            "title": truncate_escaped(&message.headline, TITLE_MAX, escape_markdown),
            "description": truncate_escaped(&message.reason(), DESCRIPTION_MAX, escape_markdown),
            "color": colour,
            "fields": fields,
        }],
    })
}

/// Escapes a character for Discord's Markdown.
fn escape_markdown(c: char, out: &mut String) {
    if matches!(c, '\\' | '*' | '_' | '~' | '`' | '|' | '<' | '>' | '[' | ']' | '(' | ')' | '#') {
        out.push('\\');
    }
    escape_mentions(c, out);
}

/// Escapes a character for a code block, which a backtick would end.
fn escape_code(c: char, out: &mut String) {
    escape_mentions(if c == '`' { '\'' } else { c }, out);
}
