//! Describes unit restarts: how many, how far apart, and whether they are speeding up or slowing down.

use record::event::PhaseOutcome;
use support::text::human_ms;
use verdict::UnitRestarts;

/// Maximum number of intervals between restarts that are listed. The most recent ones are shown.
const GAPS_MAX: usize = 4;

/// `the third restart, 6 min 10 s after the previous one`.
pub(super) fn nth(restarts: u32, apart_ms: Option<u64>) -> String {
    const WORDS: [&str; 10] =
        ["first", "second", "third", "fourth", "fifth", "sixth", "seventh", "eighth", "ninth", "tenth"];
    let word = restarts.checked_sub(1).and_then(|n| WORDS.get(n as usize));
    let nth = word.map_or_else(|| format!("restart {restarts}"), |word| format!("the {word} restart"));
    match apart_ms {
        Some(ms) => format!("{nth}, {} after the previous one", human_ms(ms)),
        None => nth,
    }
}

/// `k3s-server.service on server-1 3 times, 6 min 10 s apart`.
#[must_use]
pub fn counted(unit: &UnitRestarts) -> String {
    let times = if unit.restarts == 1 { "once".to_owned() } else { format!("{} times", unit.restarts) };
    let pace = pace(&unit.apart_ms).map_or_else(String::new, |pace| format!(", {pace}"));
    format!("{} on {} {times}{pace}", unit.unit, unit.node)
}

/// `6 min 10 s apart`, `40.0 s, 20.0 s, 10.0 s apart, speeding up`.
fn pace(apart_ms: &[u64]) -> Option<String> {
    let last = &apart_ms[apart_ms.len().saturating_sub(GAPS_MAX)..];
    let gaps = last.iter().map(|ms| human_ms(*ms)).collect::<Vec<_>>().join(", ");
    // A change of up to 10 % is not a trend.
    let all = |worse: fn(u64, u64) -> bool| last.len() > 1 && last.windows(2).all(|two| worse(two[0], two[1]));
    let trend = if all(|before, after| after.saturating_mul(10) < before.saturating_mul(9)) {
        ", speeding up"
    } else if all(|before, after| after.saturating_mul(9) > before.saturating_mul(10)) {
        ", slowing down"
    } else {
        ""
    };
    (!last.is_empty()).then(|| format!("{gaps} apart{trend}"))
}

/// Describes the unit restarts during a phase, as a suffix for its line. If the phase succeeded, its note already
/// covers the restarts on its own node.
pub(super) fn restarts_suffix(node: Option<&str>, outcome: PhaseOutcome, restarts: &[UnitRestarts]) -> String {
    let is_listed = |unit: &&UnitRestarts| outcome != PhaseOutcome::Ok || node != Some(unit.node.as_str());
    let units = restarts.iter().filter(is_listed).map(counted).collect::<Vec<_>>().join("; ");
    if units.is_empty() { units } else { format!("; restarted during this phase: {units}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit(node: &str, restarts: u32, apart_ms: &[u64]) -> UnitRestarts {
        let unit = "k3s-server.service".to_owned();
        UnitRestarts { node: node.to_owned(), unit, restarts, apart_ms: apart_ms.to_vec(), ..UnitRestarts::default() }
    }

    #[test]
    fn restarts_are_reported_with_their_pace() {
        assert_eq!(nth(1, None), "the first restart");
        assert_eq!(nth(3, Some(370_000)), "the third restart, 6 min 10 s after the previous one");
        assert_eq!(nth(11, None), "restart 11");
        assert_eq!(counted(&unit("server-1", 1, &[])), "k3s-server.service on server-1 once");
        for (gaps, expected) in [
            (&[370_000_u64][..], "6 min 10 s apart"),
            (&[40_000, 20_000, 10_000], "40.0 s, 20.0 s, 10.0 s apart, speeding up"),
            (&[60_000, 120_000], "60.0 s, 2 min 00 s apart, slowing down"),
            (&[60_000, 62_000], "60.0 s, 62.0 s apart"),
            (&[1, 1, 10_000, 10_000, 10_000, 10_000], "10.0 s, 10.0 s, 10.0 s, 10.0 s apart"),
        ] {
            assert_eq!(pace(gaps).unwrap(), expected);
        }
    }

    #[test]
    fn a_phase_line_lists_restarts_during_the_phase() {
        let restarts = [unit("server-1", 3, &[60_000]), unit("server-2", 1, &[])];
        let of = |outcome| restarts_suffix(Some("server-2"), outcome, &restarts);
        assert_eq!(
            of(PhaseOutcome::Ok),
            "; restarted during this phase: k3s-server.service on server-1 3 times, 60.0 s apart"
        );
        assert!(of(PhaseOutcome::Failed).ends_with("; k3s-server.service on server-2 once"));
        assert_eq!(restarts_suffix(None, PhaseOutcome::Ok, &[]), "");
    }
}
