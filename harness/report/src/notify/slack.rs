//! Formats a message for a Slack incoming webhook.
//!
//! Limits: 150 characters per header, 3,000 per section, 50 blocks (docs.slack.dev, "Block Kit"), and an undocumented
//! total of about 13,200 characters.

use serde_json::{Value, json};

use crate::notify::Message;
use crate::notify::text_limits::{escape_mentions, truncate_escaped};

const HEADER_MAX: usize = 150;
const SECTION_MAX: usize = 3000;
const CODE: [&str; 2] = ["```\n", "\n```"];

/// The body of the request.
#[must_use]
pub fn slack(message: &Message) -> Value {
    let text = |text: &str, max| json!({ "type": "plain_text", "emoji": false, "text": truncate_escaped(text, max, escape_mentions) });
    let mut blocks = vec![json!({ "type": "header", "text": text(&message.headline, HEADER_MAX) })];
    // Slack rejects empty sections.
    let mut section = |text: Value, is_empty: bool| {
        if !is_empty {
            blocks.push(json!({ "type": "section", "text": text }));
        }
    };
    let (reason, steps, lines) = (message.reason(), message.steps(), message.evidence.join("\n"));
    section(text(&reason, SECTION_MAX), reason.is_empty());
    let lines_shown = truncate_escaped(&lines, SECTION_MAX - CODE.concat().len(), escape_mrkdwn);
    let code = json!({ "type": "mrkdwn", "verbatim": true, "text": CODE.join(&lines_shown) });
    section(code, lines.is_empty());
    section(text(&steps, SECTION_MAX), steps.is_empty());
    blocks.push(json!({ "type": "context", "elements": [text(&message.fact_lines(), SECTION_MAX)] }));
    // The top-level text is shown in notifications, and is also formatted.
    json!({ "text": truncate_escaped(&message.headline, SECTION_MAX, escape_mrkdwn), "blocks": blocks })
}

/// Escapes a character for Slack's mrkdwn: `&`, `<` and `>` form links and mentions, and a backtick ends the code
/// block.
fn escape_mrkdwn(c: char, out: &mut String) {
    match c {
        '&' => out.push_str("&amp;"),
        '<' => out.push_str("&lt;"),
        '>' => out.push_str("&gt;"),
        '`' => out.push('\''),
        _ => escape_mentions(c, out),
    }
}
