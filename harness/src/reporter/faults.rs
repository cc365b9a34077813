//! The lines about faults and outages, which both the live and the plain reporter show.

use record::event::EventKind;
use record::fault::FaultStage;

use super::step_number;

/// A line that is not about the start or the end of a step.
pub(super) struct Notice {
    /// The step's number, or `fault` for a fault that is set on a node.
    pub(super) part: String,
    /// The node, or `fault`.
    pub(super) scope: String,
    pub(super) text: String,
    /// Whether it is bad news.
    pub(super) is_warning: bool,
}

/// `None` for other events, and for those that the note of a step repeats.
pub(super) fn notice(event: &EventKind) -> Option<Notice> {
    match event {
        EventKind::Fault(entry) => {
            let is_warning = matches!(entry.stage, FaultStage::NotObserved | FaultStage::NotGone);
            let (part, scope) = match &entry.step {
                Some(_) if matches!(entry.stage, FaultStage::Applied | FaultStage::Lifted) => return None,
                Some(step) => (step_number(step), "fault".to_owned()),
                None => ("fault".to_owned(), entry.nodes.join(", ")),
            };
            Some(Notice {
                part,
                scope,
                text: format!("{}: {}: {}", entry.fault, entry.stage, entry.detail),
                is_warning,
            })
        }
        EventKind::Outage(outage) => {
            let (part, scope) = (step_number(&outage.step), outage.node.clone());
            Some(Notice { part, scope, text: outage.to_string(), is_warning: true })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::line;

    fn shown(event: Value) -> Option<String> {
        line(&serde_json::from_value(event).unwrap())
    }

    #[test]
    fn a_receipt_shows_what_the_steps_notes_do_not() {
        let entry = |step: Option<&str>, stage: &str| {
            shown(
                json!({"fault": {"step": step, "fault": "drop eth1", "nodes": ["a"], "stage": stage, "detail": "3 frames"}}),
            )
        };
        let step = Some("4 probe true, 2: drop eth1");
        assert_eq!((entry(step, "applied"), entry(step, "lifted")), (None, None));
        assert_eq!(entry(step, "observed").unwrap(), "step 4.2   fault        drop eth1: observed: 3 frames");
        assert_eq!(entry(None, "applied").unwrap(), "fault      a            drop eth1: applied: 3 frames");
    }

    #[test]
    fn a_nested_step_has_its_own_number_and_name() {
        let step = "4 one, two: three, 2: drop eth1, 10: the app answers";
        let started = json!({"phase": "steps", "node": "a", "step": step, "deadline_ms": 1000, "waits_for": "it"});
        let expected = "step 4.2.10 a          … the app answers: it (at most 1.00 s)";
        assert_eq!(shown(json!({"phase-started": started})).unwrap(), expected);
    }

    #[test]
    fn an_outage_names_its_fault_and_its_error() {
        let outage = json!({
            "step": "4 probe true", "node": "a", "kind": "outage", "from": "2026-12-17T20:00:01Z", "length_ms": 1200,
            "unmeasured_ms": 0, "has_ended": true, "failed_attempts": 24, "error": "exited 7: refused",
            "beside": [{"fault": "drop eth1", "stage": "applied", "after_ms": 30}],
        });
        assert_eq!(
            shown(json!({"outage": outage})).unwrap(),
            "step 4     a            outage of 1.20 s: began 0.03 s after `drop eth1` was applied; 24 attempts failed: exited 7: refused"
        );
    }
}
