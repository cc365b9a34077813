//! The faults of a run with their receipts, and the outages that probes measured beside them.

use record::fault::{FaultRecord, FaultStage};
use record::outage::{OutageKind, OutageRecord, ProbeRecord};
use serde::Serialize;

use crate::timeline::{Span, Timeline};

/// Maximum number of entries in one receipt.
const RECEIPT_MAX: usize = 16;

/// The time for which a fault was in place.
#[derive(Debug, Clone, Serialize)]
pub struct FaultPeriod {
    pub fault: String,
    /// The step that injected it; none for a fault that is set on a node.
    pub step: Option<String>,
    pub nodes: Vec<String>,
    /// When the harness began to apply it.
    pub from_ms: u64,
    /// When it had been lifted; `None` if no event records that.
    pub to_ms: Option<u64>,
    pub receipt: Vec<ReceiptEntry>,
}

#[derive(Debug, Clone, Serialize)]
pub struct ReceiptEntry {
    pub stage: FaultStage,
    pub at_ms: u64,
    pub detail: String,
}

/// A record of a probe, placed on the timeline.
#[derive(Debug, Clone, Serialize)]
pub struct Placed<T> {
    pub from_ms: u64,
    #[serde(flatten)]
    pub record: T,
}

/// A fault, a probe or an outage, as tables and pictures show it.
pub(crate) struct Item {
    pub(crate) kind: ItemKind,
    pub(crate) title: String,
    pub(crate) nodes: String,
    pub(crate) from_ms: u64,
    pub(crate) length_ms: u64,
    pub(crate) details: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ItemKind {
    Fault,
    /// A fault that was not observed, or not observed to be gone.
    DoubtfulFault,
    Probe,
    Outage,
    /// A time in which a probe measured nothing.
    Unmeasured,
}

impl ItemKind {
    pub(crate) const fn is_fault(self) -> bool {
        matches!(self, Self::Fault | Self::DoubtfulFault)
    }

    /// Whether it is bad news.
    pub(crate) const fn is_warning(self) -> bool {
        matches!(self, Self::DoubtfulFault | Self::Outage | Self::Unmeasured)
    }

    /// What it is called in a trace.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Fault | Self::DoubtfulFault => "fault",
            Self::Probe => "probe",
            Self::Outage => "outage",
            Self::Unmeasured => "unmeasured",
        }
    }
}

impl Item {
    /// Its time, for [`Timeline::lanes`].
    pub(crate) fn span(&self) -> Span {
        Span { from_ms: self.from_ms, to_ms: Some(self.from_ms + self.length_ms), ..Span::default() }
    }
}

impl Timeline {
    pub(crate) fn add_fault(&mut self, entry: FaultRecord, at_ms: u64) {
        let FaultRecord { step, fault, nodes, stage, detail } = entry;
        // Machines that were switched off together may be switched on one by one.
        let has_nodes = |period: &FaultPeriod| nodes.iter().all(|node| period.nodes.contains(node));
        let is_same = |period: &FaultPeriod| period.step == step && period.fault == fault && has_nodes(period);
        let known = self.faults.iter().rposition(is_same).filter(|_| stage != FaultStage::Applied);
        let at = known.unwrap_or_else(|| {
            // Applying a fault takes time, and it can have an effect from the start.
            let part = record::stored_run::part_name("", step.as_deref());
            let applying = self.spans.iter().rfind(|span| span.to_ms.is_none() && span.phase == part);
            let from_ms = applying.map_or(at_ms, |span| span.from_ms);
            self.faults.push(FaultPeriod { fault, step, nodes, from_ms, to_ms: None, receipt: Vec::new() });
            self.faults.len() - 1
        });
        let period = &mut self.faults[at];
        if stage == FaultStage::Lifted {
            period.to_ms = Some(at_ms);
        }
        if period.receipt.len() < RECEIPT_MAX {
            period.receipt.push(ReceiptEntry { stage, at_ms, detail });
        }
    }

    pub(crate) fn add_outage(&mut self, record: OutageRecord, at_ms: u64) {
        let from_ms = self.ms(record.from).map_or(at_ms, |from_ms| from_ms.min(at_ms));
        self.outages.push(Placed { from_ms, record });
    }

    pub(crate) fn add_probe(&mut self, record: ProbeRecord, at_ms: u64) {
        self.probes.push(Placed { from_ms: at_ms.saturating_sub(record.length_ms), record });
    }

    /// All faults, probes and outages, in the order in which they began. None goes beyond the end of the timeline.
    pub(crate) fn items(&self) -> Vec<Item> {
        let faults = self.faults.iter().map(|period| {
            let is_doubt = |entry: &ReceiptEntry| matches!(entry.stage, FaultStage::NotObserved | FaultStage::NotGone);
            Item {
                kind: if period.receipt.iter().any(is_doubt) { ItemKind::DoubtfulFault } else { ItemKind::Fault },
                title: period.fault.clone(),
                nodes: period.nodes.join(", "),
                from_ms: period.from_ms,
                length_ms: period.to_ms.unwrap_or(self.end_ms).saturating_sub(period.from_ms),
                details: period.receipt.iter().map(|entry| format!("{}: {}", entry.stage, entry.detail)).collect(),
            }
        });
        let probes = self.probes.iter().map(|Placed { from_ms, record }| Item {
            kind: ItemKind::Probe,
            title: record::stored_run::part_name("", Some(&record.step)),
            nodes: record.node.clone(),
            from_ms: *from_ms,
            length_ms: record.length_ms,
            details: vec![record.to_string()],
        });
        let outages = self.outages.iter().map(|Placed { from_ms, record }| Item {
            kind: if record.kind == OutageKind::Outage { ItemKind::Outage } else { ItemKind::Unmeasured },
            title: record.title(),
            nodes: record.node.clone(),
            from_ms: *from_ms,
            length_ms: record.length_ms,
            details: vec![record.details()],
        });
        let within =
            |item: Item| Item { length_ms: item.length_ms.min(self.end_ms.saturating_sub(item.from_ms)), ..item };
        let mut items: Vec<Item> = probes.chain(faults).chain(outages).map(within).collect();
        items.sort_by_key(|item| item.from_ms);
        items
    }

    /// Gives each item a lane, as [`Timeline::lanes`] does for phases.
    pub(crate) fn item_lanes(&self, items: &[&Item]) -> Vec<usize> {
        let spans: Vec<Span> = items.iter().map(|item| item.span()).collect();
        self.lanes(&spans.iter().collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use support::text::redact::Redactor;

    use crate::documents::Documents;
    use crate::run::ReportedRun;
    use crate::testing::{HOSTILE, Record};

    fn run(error: &str) -> ReportedRun {
        let step = "1 probe true, 1: drop eth1";
        let fault = |stage: &str, detail: &str| json!({"fault": {"step": step, "fault": "drop eth1", "nodes": ["web"], "stage": stage, "detail": detail}});
        let outage = json!({"outage": {
            "step": "1 probe true", "node": "client", "kind": "outage", "from": "2026-12-17T20:00:02.1Z", "length_ms": 3000,
            "unmeasured_ms": 0, "has_ended": true, "failed_attempts": 60, "error": error,
            "beside": [{"fault": "drop eth1", "stage": "applied", "after_ms": 100}],
        }});
        let probe = json!({"probe-finished": {
            "step": "1 probe true", "node": "client", "length_ms": 6000, "attempts": 120, "outages": 1, "longest_ms": 3000,
            "unmeasured_ms": 0, "every_ms": 50, "resolution_ms": 60,
        }});
        let events = [
            (2, json!({"phase-started": {"phase": "steps", "step": step}})),
            (3, fault("applied", "dropping")),
            (4, fault("observed", "dropped 212 frames")),
            (5, fault("lifted", "forwarding")),
            (5, fault("not-gone", "no frame passed")),
            (6, outage),
            (7, probe),
            (7, json!({"outage": {"kind": "from the future"}})),
        ];
        let line = |(second, event): (u64, Value)| {
            json!({"at": format!("2026-12-17T20:00:0{second}Z"), "elapsed_ms": second * 1000, "event": event})
                .to_string()
        };
        let (header, events) = (Record::passed(1).header.to_string().into(), events.map(line).join("\n"));
        Documents { header, events, ..Documents::default() }.run(&Redactor::new()).unwrap()
    }

    #[test]
    fn faults_and_outages_are_on_the_timeline() {
        let timeline = run("refused").timeline;
        let items = timeline.items();
        let placed: Vec<_> = items.iter().map(|item| (item.title.as_str(), item.from_ms, item.length_ms)).collect();
        assert_eq!(
            placed,
            [("step 1 probe true", 1000, 6000), ("drop eth1", 2000, 3000), ("outage of 3.00 s", 2100, 3000)]
        );
        assert!(items[1].kind.is_warning());
        assert_eq!(timeline.unread_lines, 1);
    }

    #[test]
    fn every_format_shows_them_as_inert_text() {
        let runs = [run(HOSTILE)];
        let pages = [crate::html(&runs), crate::markdown(&runs, crate::SUMMARY_BYTES_MAX)];
        assert!(pages.iter().all(|page| !page.contains("<script>alert") && page.contains("resolution 0.06 s")));
        let data = [crate::json(&runs), crate::trace(&runs), crate::otlp(&runs, &crate::TraceContext::default())];
        for text in pages.iter().chain(&data) {
            assert!(text.contains("dropped 212 frames") && text.contains("someone"), "{text}");
            assert!(!text.contains('\x1b') && !text.contains("##["), "{text}");
        }
    }
}
