//! Rate-limits the progress messages of phases: each message is shown once, and again with a count after a while.
//!
//! A wait that polls once a second would repeat itself for minutes. It must not be silent either: a CI service may kill
//! a job that prints nothing for ten minutes.

use std::collections::BTreeMap;
use std::time::Duration;

use support::text::{human_ms, millis, shorten};
use tokio::time::Instant;

use record::event::Part;

/// The first and the longest pause before the same message is shown again. The pause doubles each time.
const AGAIN: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(240));
/// Maximum number of distinct messages tracked per phase. All further ones count as one.
const DIFFERENT_MAX: usize = 64;
/// How much of a step's message is shown. A timeout quotes all of the last one.
const STEP_CHARS_MAX: usize = 160;

/// The progress messages of phases. The same message is shown again after a pause only, with its count.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    places: BTreeMap<Part, PartMessages>,
}

#[derive(Debug, Default)]
struct PartMessages {
    messages: BTreeMap<String, RepeatedMessage>,
    last: Option<(String, String)>,
}

#[derive(Debug)]
struct RepeatedMessage {
    times: u32,
    first: Instant,
    due: Instant,
    pause: Duration,
}

impl RepeatedMessage {
    /// ` (24 times in 1 min 08 s)`, or empty for a message seen only once.
    fn count(&self, now: Instant) -> String {
        match self.times {
            0 | 1 => String::new(),
            times => format!(" ({times} times in {})", human_ms(millis(now - self.first))),
        }
    }
}

impl Progress {
    /// Counts a phase's message, and returns it if it should be shown now. If a step's message is too long, its `gist` is
    /// shown instead, shortened in the middle.
    pub(crate) fn note_message(&mut self, place: Part, message: &str, gist: &str, now: Instant) -> Option<String> {
        let (shown, mut same) = if place.step.is_some() && message.chars().count() > STEP_CHARS_MAX {
            (shorten(gist, STEP_CHARS_MAX), without_measures(&shorten(&without_ids(gist), STEP_CHARS_MAX)))
        } else {
            (message.to_owned(), without_measures(message))
        };
        let seen = self.places.entry(place).or_default();
        if seen.messages.len() >= DIFFERENT_MAX && !seen.messages.contains_key(&same) {
            same = String::new();
        }
        seen.last = Some((same.clone(), message.to_owned()));
        let new = RepeatedMessage { times: 0, first: now, due: now, pause: AGAIN.0 };
        let repeated = seen.messages.entry(same).or_insert(new);
        repeated.times = repeated.times.saturating_add(1);
        if now < repeated.due {
            return None;
        }
        repeated.due = now + repeated.pause;
        repeated.pause = (repeated.pause * 2).min(AGAIN.1);
        Some(format!("{shown}{}", repeated.count(now)))
    }

    /// The last message of a phase, and how often it was repeated.
    pub(crate) fn last(&self, place: &Part, now: Instant) -> Option<String> {
        let seen = self.places.get(place)?;
        let (same, message) = seen.last.as_ref()?;
        let count = seen.messages.get(same).map_or_else(String::new, |repeated| repeated.count(now));
        Some(format!("{message}{count}"))
    }
}

/// A message without the numbers that differ between attempts: ids of containers, and ephemeral ports.
pub(crate) fn without_ids(message: &str) -> String {
    const DIGITS_MIN: usize = 5;
    let mut out = String::new();
    for piece in message.split_inclusive(|c: char| !c.is_ascii_alphanumeric()) {
        let word = piece.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
        let is_id = word.len() >= DIGITS_MIN && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        out.extend([if is_id { "#" } else { word }, &piece[word.len()..]]);
    }
    out
}

/// A message without its measured times: `after 2.1 s` and `after 1.9 s` are the same message, `server-1` and `server-2` are not.
fn without_measures(message: &str) -> String {
    let mut out = String::new();
    let mut words = message.split(' ').peekable();
    while let Some(word) = words.next() {
        let figure = word.trim_start_matches('(');
        let unit = |text: &str| matches!(text.trim_end_matches([')', ',', ';', ':']), "ms" | "s" | "min" | "%");
        let rest = figure.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
        let measured = rest.len() < figure.len()
            && (unit(rest) || (rest.is_empty() && words.peek().is_some_and(|next| unit(next))));
        out.push_str(if measured { "#" } else { word });
        out.push(' ');
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::plan::Phase;

    fn place() -> Part {
        Part::of(Phase::Settle, Some("server-2"))
    }

    #[test]
    fn a_long_message_of_a_step_is_shortened_but_kept_whole_for_the_failure() {
        let (mut progress, now) = (Progress::default(), Instant::now());
        let long = |id: &str| format!("pod web: {} sandbox \"{}\": no plugin", "ä".repeat(400), id.repeat(32));
        let step = Part { step: Some("1 wait".to_owned()), ..place() };
        let shown = progress.note_message(step.clone(), &long("9a"), &long("9a"), now).unwrap();
        assert!(shown.starts_with("pod web: ä") && shown.contains("ä…ä") && shown.ends_with(": no plugin"), "{shown}");
        assert_eq!(shown.chars().count(), STEP_CHARS_MAX);
        assert_eq!(progress.last(&step, now), Some(long("9a")));
        // Each attempt has another id.
        assert_eq!(progress.note_message(step, &long("7c"), &long("7c"), now), None);
    }

    #[test]
    fn repeated_message_is_shown_once_and_then_with_its_count() {
        let (mut progress, began) = (Progress::default(), Instant::now());
        let reported: Vec<_> = (0..900)
            .filter_map(|second| {
                progress.note_message(place(), "not stable yet: x", "", began + Duration::from_secs(second))
            })
            .collect();
        assert_eq!(
            reported,
            [
                "not stable yet: x",
                "not stable yet: x (61 times in 60.0 s)",
                "not stable yet: x (181 times in 3 min 00 s)",
                "not stable yet: x (421 times in 7 min 00 s)",
                "not stable yet: x (661 times in 11 min 00 s)",
            ]
        );
        let last = progress.last(&place(), began + Duration::from_secs(900)).unwrap();
        assert_eq!(last, "not stable yet: x (900 times in 15 min 00 s)");
    }

    #[test]
    fn changed_message_is_shown_but_flapping_is_not() {
        let (mut progress, now) = (Progress::default(), Instant::now());
        let mut note_message = |message: &str| progress.note_message(place(), message, "", now).is_some();
        assert!(note_message("server-1: no answer within 2.1 s") && note_message("server-2: no answer within 2.1 s"));
        assert!(!note_message("server-1: no answer within 1.9 s") && !note_message("server-1: no answer within 12 s"));
        assert!(note_message("server-1: /readyz fails a, b") && note_message("server-1: /readyz fails a"));
        for _ in 0..10 {
            assert!(!note_message("server-1: /readyz fails a, b") && !note_message("server-1: /readyz fails a"));
        }
        assert_eq!(progress.last(&place(), now).unwrap(), "server-1: /readyz fails a (11 times in 0.00 s)");
    }

    #[test]
    fn number_of_distinct_messages_is_bounded() {
        let (mut progress, now) = (Progress::default(), Instant::now());
        let reported =
            (0..100_000).filter_map(|n| progress.note_message(place(), &format!("node-{n} came"), "", now)).count();
        assert_eq!(reported, DIFFERENT_MAX + 1);
        assert_eq!(progress.places[&place()].messages.len(), DIFFERENT_MAX + 1);
    }
}
