//! The receipt for a node that boots with a wrong clock. The fault lasts as long as the lab, so it is never lifted.

use guest::Guest;
use model::plan::NodePlan;
use record::event::EventKind;
use record::exit::Blame;
use record::failure::Failure;
use record::fault::{FaultRecord, FaultStage};

use crate::context::{Context, DependsOn, guest_failure};

/// A clock that is off by this much, in seconds, is wrong, even if that is far less than planned. Likewise, one that is
/// this close to the plan is as planned.
const WRONG_FROM_S: f64 = 60.0;

/// Measures the clock of a node that has booted, if the scenario has made it wrong.
///
/// # Errors
/// Fails if the clock is not wrong, or cannot be read.
pub(super) async fn measure(cx: &Context, node: &NodePlan, guest: &Guest) -> Result<(), Failure> {
    let (name, planned_s) = (&node.name, node.vm.clock_offset_s);
    if planned_s == 0 {
        return Ok(());
    }
    let note = |stage, detail: &str| {
        let (fault, nodes, detail) = (format!("wrong clock on {name}"), vec![name.clone()], detail.to_owned());
        cx.sink.emit(EventKind::Fault(FaultRecord { step: None, fault, nodes, stage, detail }));
    };
    note(FaultStage::Applied, &format!("shifted the hardware clock of {name} by {planned_s:+} s"));
    let reading = guest
        .clock()
        .await
        .map_err(|error| guest_failure(DependsOn::Nothing, "failed to read the guest's clock", &error))?;
    let (planned_s, measured_s) = (planned_s as f64, reading.offset().as_secs_f64());
    let mut seen = format!("the clock of {name} is {reading}");
    if (measured_s - planned_s).abs() > WRONG_FROM_S {
        seen.push_str("; the guest changed it while booting, as systemd does with a date before its own release");
    }
    if is_wrong(planned_s, measured_s) {
        note(FaultStage::Observed, &seen);
        return Ok(());
    }
    note(FaultStage::NotObserved, &seen);
    Err(Failure::new(Blame::Configuration, format!("the fault had no effect: {seen}"))
        .inconclusive()
        .hint("if the image sets its clock while it boots, use a `clock` step instead"))
}

/// Whether a clock is clearly wrong in the planned direction.
fn is_wrong(planned_s: f64, measured_s: f64) -> bool {
    measured_s * planned_s.signum() >= (planned_s.abs() / 2.0).min(WRONG_FROM_S)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partly_corrected_clock_is_still_wrong() {
        assert!(is_wrong(-3e7, -3e7) && is_wrong(-3e7, -86_400.0) && is_wrong(10.0, 8.0));
        assert!(!is_wrong(-3e7, -2.0) && !is_wrong(10.0, -1.0) && !is_wrong(6e8, -86_400.0));
    }
}
