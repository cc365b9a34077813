//! The `probe` step, on two machines without a cluster.

use record::event::{Event, EventKind, PhaseOutcome};
use record::fault::FaultStage;
use record::outage::{OutageKind, OutageRecord, ProbeRecord};

use crate::lab::{Bench, Run};

/// The events of one step, without those of the steps under its `during`.
struct Probed {
    outages: Vec<OutageRecord>,
    totals: Option<ProbeRecord>,
    /// How its last part ended.
    outcome: PhaseOutcome,
    note: String,
}

impl Probed {
    fn of(run: &Run, label: &str) -> Self {
        let mut probed =
            Self { outages: Vec::new(), totals: None, outcome: PhaseOutcome::Skipped, note: String::new() };
        for line in std::fs::read_to_string(run.dir.join("events.ndjson")).unwrap().lines() {
            match serde_json::from_str::<Event>(line).unwrap().event {
                EventKind::Outage(outage) if outage.step == label => probed.outages.push(outage),
                EventKind::ProbeFinished(totals) if totals.step == label => probed.totals = Some(totals),
                EventKind::PhaseFinished { step: Some(step), outcome, note, .. } if step == label => {
                    (probed.outcome, probed.note) = (outcome, note);
                }
                _ => {}
            }
        }
        probed
    }

    #[track_caller]
    fn longest(&self) -> &OutageRecord {
        let outages = self.outages.iter().filter(|one| one.kind == OutageKind::Outage);
        outages.max_by_key(|one| one.length_ms).expect("no outage was reported")
    }

    /// Asserts that the step has passed, and measured the time for which the server says that it was stopped.
    #[track_caller]
    fn assert_measured(&self, run: &Run, number: usize) {
        let log = std::fs::read_to_string(run.dir.join(format!("nodes/web/step-{number}.log"))).unwrap();
        let (stopped, back) = log.trim().split_once(' ').unwrap();
        let [stopped_ms, back_ms] = [stopped, back].map(|hundredths| 10 * hundredths.parse::<u64>().unwrap());
        let (outage, totals) = (self.longest(), self.totals.as_ref().unwrap());
        println!("away for {stopped_ms} to {back_ms} ms; measured {totals}");
        // The probe itself stalls if the host is very busy.
        let error_max = totals.resolution_ms + outage.unmeasured_ms;
        let expected = stopped_ms.saturating_sub(error_max)..=back_ms + error_max;
        assert!(expected.contains(&outage.length_ms), "expected {expected:?} ms: {outage:?}");
        assert_eq!((self.outcome, outage.has_ended), (PhaseOutcome::Ok, true), "{}", self.note);
    }
}

#[test]
fn outages_are_measured_and_neither_hanging_attempts_nor_a_stalled_probe_hide_one() {
    let bench = Bench::booted();
    bench.write("probe.yaml", include_str!("probe.yaml"));
    let run = bench.run("./probe.yaml", &[]);

    let quiet = Probed::of(&run, "3 no outage");
    let totals = quiet.totals.unwrap();
    assert_eq!((quiet.outcome, totals.outages), (PhaseOutcome::Ok, 0), "{:?}", quiet.outages);
    assert!(totals.attempts >= 2 && totals.resolution_ms > 0, "{totals:?}");

    let failing = Probed::of(&run, "4 attempts fail");
    failing.assert_measured(&run, 4);
    assert!(failing.longest().error.starts_with("exited 28: curl: (28)"), "{:?}", failing.outages);

    let hanging = Probed::of(&run, "5 attempts hang");
    hanging.assert_measured(&run, 5);
    assert_eq!(hanging.longest().failed_attempts, 0);

    let too_long = Probed::of(&run, "6 too long");
    let beside = &too_long.longest().beside[0];
    assert_eq!((beside.fault.as_str(), beside.stage), ("unplug eth1", FaultStage::Applied));
    assert!(too_long.note.contains("expected at most 4.00 s"), "{}", too_long.note);
    let failure = &run.json("verdict.json")["failure"];
    assert_eq!([&failure["step"], &failure["node"], &failure["blame"]], ["6 too long", "client", "product"]);
    run.assert_exit(1);

    let stalled = Probed::of(&run, "7 the probe stalls, and then dies");
    assert!(stalled.note.starts_with("the probe may have missed an outage of more than 3.00 s"), "{}", stalled.note);
    assert!(stalled.outages.iter().any(|one| one.unmeasured_ms > 4000), "{:?}", stalled.outages);
    let was_restarted = |one: &OutageRecord| one.has_ended && one.error.contains("killed by signal KILL");
    assert!(stalled.outages.iter().any(was_restarted), "{:?}", stalled.outages);

    let never = Probed::of(&run, "8 never good");
    assert!(never.outcome == PhaseOutcome::Failed && never.note.contains("404"), "{}", never.note);
    assert!(!run.stdout().contains("not reached"));

    assert_eq!(Probed::of(&run, "10 nothing remains").outcome, PhaseOutcome::Ok);
    bench.assert_clean();
}
