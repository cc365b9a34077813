//! Folds repeated log lines into one without changing what they say. Only times, durations and counters may differ
//! between them, and the folded line shows the range of each: `attempt 1..30 failed after 0.2s..1.5s`.

use std::ops::Range;
use std::sync::LazyLock;

use regex::Regex;

use crate::sign_counts::parse_go_duration;

/// Words before a counter.
const COUNTERS: [&str; 8] = ["attempt", "try", "retry", "retries", "seq", "icmp_seq", "term", "revision"];
/// Exact text before a counter. logrus prints the seconds since the start after its level: `ERRO[0012]`.
const PREFIXES: [&str; 4] = ["counter is at ", "INFO[", "WARN[", "ERRO["];
/// Words after a duration or a counter.
const UNITS: [&str; 10] =
    ["ms", "s", "sec", "seconds", "milliseconds", "min", "minutes", "retries", "tries", "attempts"];

/// A name, an address or a number is a single word.
static WORD: LazyLock<Option<Regex>> = LazyLock::new(|| Regex::new(r"(?-u)\w([\w.:-]*\w)?").ok());
static TIME: LazyLock<Option<Regex>> =
    LazyLock::new(|| Regex::new(r"(?-u)^(\d{4}-\d\d-\d\dT)?\d\d:\d\d:\d\d(\.\d+)?(Z|-\d\d:?\d\d)?$").ok());

/// The times, durations and counters in a line, each with its size. Times have none: they are ordered by their text.
fn varying(text: &str) -> Vec<(Range<usize>, f64)> {
    let words: Vec<regex::Match<'_>> = WORD.iter().flat_map(|word| word.find_iter(text)).collect();
    let size = |at: usize, word: regex::Match<'_>| {
        let neighbour = |at: usize| words.get(at).map_or("", regex::Match::as_str);
        let (before, after) = (neighbour(at.wrapping_sub(1)), neighbour(at + 1));
        let counts = COUNTERS.iter().any(|counter| counter.eq_ignore_ascii_case(before))
            // In `status=503 retries=3`, the unit belongs to the next number.
            || (UNITS.contains(&after) && neighbour(at + 2).parse::<u64>().is_err())
            || PREFIXES.iter().any(|prefix| text[..word.start()].ends_with(prefix))
            // The process id in klog's header changes with every restart.
            || (at == 2 && after.contains(".go:"));
        let is_time = TIME.as_ref().is_some_and(|time| time.is_match(word.as_str()));
        let number = word.as_str().parse().ok().filter(|_| counts);
        // `100m` may be a tenth of a CPU.
        let is_ambiguous = word.as_str().strip_suffix('m').is_some_and(|number| number.parse::<u64>().is_ok());
        is_time
            .then_some(0.0)
            .or(number)
            .or_else(|| parse_go_duration(word.as_str().as_bytes()).filter(|_| !is_ambiguous))
    };
    let numbers = words.iter().enumerate().filter(|(_, word)| word.as_str().starts_with(|c: char| c.is_ascii_digit()));
    numbers.filter_map(|(at, word)| Some((word.range(), size(at, *word)?))).collect()
}

/// What a line says apart from its times, durations and counters. Lines may be folded if their keys are equal.
pub(crate) fn key(text: &str) -> String {
    let mut key = text.to_owned();
    for (place, _) in varying(text).into_iter().rev() {
        key.replace_range(place, "\0");
    }
    key.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// One line that stands for lines with the same [`key`].
pub(crate) fn folded(texts: &[&str]) -> String {
    let all: Vec<_> = texts.iter().map(|text| (*text, varying(text))).collect();
    let Some((last, places)) = all.last() else { return String::new() };
    let mut out = (*last).to_owned();
    for (nth, (place, _)) in places.iter().enumerate().rev() {
        let values = all.iter().filter_map(|(text, own)| own.get(nth).map(|(at, size)| (*size, &text[at.clone()])));
        let order = |a: &(f64, &str), b: &(f64, &str)| a.0.total_cmp(&b.0).then(a.1.cmp(b.1));
        if let (Some((_, low)), Some((_, high))) = (values.clone().min_by(order), values.max_by(order))
            && low != high
        {
            // A number in JSON becomes a string.
            let quote = if last[..place.start].ends_with("\":") { "\"" } else { "" };
            out.replace_range(place.clone(), &format!("{quote}{low}..{high}{quote}"));
        }
    }
    out
}

/// The start of a line without the words that contain a digit. Lines of one shape report the same kind of event, but
/// possibly about different nodes or addresses, so they are never folded.
pub(crate) fn shape(text: &str) -> String {
    let words = WORD.iter().flat_map(|word| word.find_iter(text)).map(|word| word.as_str());
    words.filter(|word| !word.contains(|c: char| c.is_ascii_digit())).take(32).collect::<Vec<_>>().join(" ")
}
