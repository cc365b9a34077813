use std::ops::Range;

use proptest::prelude::*;

use super::*;

/// In milliseconds.
const EVERY: u64 = 50;
const USUAL: u64 = 10;

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn outages() -> Outages {
    Outages::new(Pace { every: ms(EVERY), usual: ms(USUAL) })
}

/// What an attempt does if it starts during an outage.
#[derive(Debug, Clone, Copy)]
enum Client {
    Refused,
    /// Like `curl -m 1`.
    TimesOut,
    /// It succeeds as soon as the outage ends.
    Waits,
    /// It tries again every second, as TCP does.
    Retransmits,
}

const CLIENTS: [Client; 4] = [Client::Refused, Client::TimesOut, Client::Waits, Client::Retransmits];

/// Probes a service that is `down` for a while. No attempt starts while the probe is `stalled`.
fn probe(client: Client, down: &Range<u64>, stalled: &Range<u64>, until: u64) -> (Vec<Finding>, Duration) {
    // The time, the attempt, and whether it has succeeded; `None` for its start.
    let mut events: Vec<(u64, u64, Option<bool>)> = Vec::new();
    for start in (1..until / EVERY).map(|n| n * EVERY).filter(|start| !stalled.contains(start)) {
        let (end, is_good) = match client {
            _ if !down.contains(&start) => (start, true),
            Client::Refused => (start, false),
            Client::TimesOut => (start + 1000, false),
            Client::Waits => (down.end, true),
            Client::Retransmits => (start + (down.end - start).next_multiple_of(1000), true),
        };
        events.extend([(start, start, None), (end + USUAL, start, Some(is_good))]);
    }
    events.sort_unstable();
    let (mut outages, mut findings) = (outages(), Vec::new());
    for (at, number, is_good) in events.into_iter().filter(|(at, ..)| *at <= until) {
        match is_good {
            None => outages.started(number, ms(at)),
            Some(true) => outages.succeeded(number, ms(at)),
            Some(false) => outages.failed(number, ms(at), format!("error {number}")),
        }
        findings.extend(outages.take(ms(at)));
    }
    let (rest, resolution) = outages.finish(ms(until));
    ([findings, rest].concat(), resolution)
}

#[test]
fn failed_attempts_are_one_outage_with_the_last_error() {
    let (findings, resolution) = probe(Client::TimesOut, &(1000..3000), &(0..0), 6000);
    let outage = Finding {
        kind: OutageKind::Outage,
        from: ms(985),
        length: ms(2000),
        unmeasured: Duration::ZERO,
        has_ended: true,
        failed: 40,
        error: "error 2950".to_owned(),
    };
    assert_eq!((findings, resolution), (vec![outage], ms(60)));
}

#[test]
fn a_single_lost_syn_is_an_outage() {
    let (findings, _) = probe(Client::Retransmits, &(990..1010), &(0..0), 4000);
    assert_eq!(findings.iter().map(|one| (one.length, one.failed)).collect::<Vec<_>>(), [(ms(EVERY), 0)]);
}

#[test]
fn a_stall_is_reported_and_is_no_outage() {
    let (findings, resolution) = probe(Client::Refused, &(0..0), &(1000..4000), 6000);
    let found: Vec<_> = findings.iter().map(|one| (one.kind, one.length)).collect();
    assert_eq!((found, resolution), (vec![(OutageKind::Unmeasured, ms(3050))], ms(60)));
}

#[test]
fn a_short_stall_shows_in_the_resolution() {
    assert_eq!(probe(Client::Refused, &(0..0), &(1000..1500), 3000), (Vec::new(), ms(550)));
}

#[test]
fn an_outage_says_how_much_of_it_was_not_measured() {
    let (findings, _) = probe(Client::Refused, &(1000..5000), &(2000..4000), 6000);
    assert_eq!(findings.iter().map(|one| (one.length, one.unmeasured)).collect::<Vec<_>>(), [(ms(4000), ms(2050))]);
}

#[test]
fn what_goes_on_at_the_end_has_not_ended() {
    for (down, stalled, kind) in [(1000..9000, 0..0, OutageKind::Outage), (0..0, 1000..9000, OutageKind::Unmeasured)] {
        let (findings, _) = probe(Client::Waits, &down, &stalled, 3000);
        assert_eq!(findings.iter().map(|one| (one.kind, one.has_ended)).collect::<Vec<_>>(), [(kind, false)]);
    }
}

#[test]
fn only_an_attempt_from_after_the_steps_shows_a_recovery() {
    let mut outages = outages();
    outages.started(1, ms(50));
    outages.started(2, ms(100));
    outages.succeeded(2, ms(130));
    assert!(!outages.has_recovered_after(ms(120)));
    outages.started(3, ms(150));
    outages.succeeded(3, ms(160));
    assert!(!outages.has_recovered_after(ms(120)), "the first attempt may still fail");
    outages.failed(1, ms(170), String::new());
    assert!(outages.has_recovered_after(ms(120)));
}

#[test]
fn memory_is_bounded_even_if_some_attempts_never_end() {
    let mut outages = outages();
    for number in 1..100_000 {
        outages.started(number, ms(number * EVERY));
        if number % 7 != 0 {
            outages.succeeded(number, ms(number * EVERY + USUAL));
        }
        outages.take(ms(number * EVERY + USUAL));
        assert!(outages.closed.len() + outages.pending.len() < 60);
    }
}

fn any_client() -> impl Strategy<Value = Client> {
    proptest::sample::select(CLIENTS.to_vec())
}

proptest! {
    #[test]
    fn an_outage_is_measured_within_the_resolution(client in any_client(), from in 100..2000_u64, length in 300..8000_u64) {
        let (findings, resolution) = probe(client, &(from..from + length), &(0..0), from + length + 3000);
        prop_assert_eq!(findings.len(), 1, "{:?}", findings);
        prop_assert_eq!(findings[0].kind, OutageKind::Outage);
        prop_assert!(resolution <= ms(100));
        prop_assert!(findings[0].length.abs_diff(ms(length)) <= resolution, "{:?}", findings);
        prop_assert!(findings[0].from.abs_diff(ms(from)) <= resolution, "{:?}", findings);
    }

    #[test]
    fn no_outage_is_hidden(
        client in any_client(),
        (from, length) in (100..4000_u64, 0..4000_u64),
        (stalled_from, stalled_for) in (100..4000_u64, 0..4000_u64),
    ) {
        let (findings, resolution) = probe(client, &(from..from + length), &(stalled_from..stalled_from + stalled_for), 12_000);
        let longest = findings.iter().map(|one| one.length + ms(EVERY)).fold(resolution, Duration::max);
        prop_assert!(longest + ms(USUAL) >= ms(length), "{:?} at {:?}", findings, resolution);
    }

    #[test]
    fn no_outage_is_invented(from in 100..4000_u64, length in 0..4000_u64) {
        let (findings, _) = probe(Client::Refused, &(0..0), &(from..from + length), 9000);
        prop_assert!(findings.iter().all(|one| one.kind == OutageKind::Unmeasured), "{:?}", findings);
    }
}
