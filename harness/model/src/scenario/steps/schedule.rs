//! The options `after` and `for`, which give a fault its moment and its duration.

use super::members::Refusal;
use super::syntax::StepText;
use super::{Action, Fault, NodeAction, Step};
use crate::scenario::{Moment, TimeRange};

/// When a fault comes, and how long it lasts on hardware. Its steps under `during`, if it has any, start before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule {
    pub after: Moment,
    pub lasts: TimeRange,
}

impl Schedule {
    pub(super) fn read(text: &StepText, action: &Action) -> Result<Option<Self>, String> {
        let Action::Fault(fault) = action else { return Ok(None) };
        let lasts = text.condition.as_deref().map_or(Ok(TimeRange::ZERO), str::parse)?;
        let after = match (text.after.clone(), &text.during, &text.condition) {
            (Some(after), _, _) => after,
            (None, Some(_), None) => return Ok(None),
            (None, Some(_), Some(_)) => {
                let fix = "`after: 0s` too, or no `for` to let the fault last as long as its steps";
                return Err(format!("beside `during`, `for` requires `after`, expected {fix}"));
            }
            (None, None, _) => Moment::Time(TimeRange::ZERO),
        };

        if after == Moment::Any && (*fault != Fault::PowerCut || text.condition.is_some()) {
            return Err(format!("`after: any` requires `node: off` without `for`, expected {}", Moment::RANGE_INSTEAD));
        }
        if after == Moment::Any && (text.during.is_none() || text.hardware_clock.is_some()) {
            let problem = "`after: any` requires steps under `during` to record, and no `hardware_clock`";
            return Err(format!("{problem}, expected {}", Moment::RANGE_INSTEAD));
        }
        if lasts == TimeRange::ZERO && !fault.needs_restart() {
            return Err(match text.after {
                Some(_) => "`after` requires the fault's duration, such as `for: 10s`".to_owned(),
                None => format!("`{}` requires `during`, or a duration such as `for: 10s`", fault.verb()),
            });
        }
        Ok(Some(Self { after, lasts }))
    }
}

impl Step {
    /// Whether it is `node: off`, in any form.
    pub(crate) fn cuts_power(&self) -> bool {
        matches!(self.action, Action::Fault(Fault::PowerCut) | Action::Node(NodeAction::Off))
    }

    /// Whether it cuts the power at a moment, and so ends any steps under its `during`.
    #[must_use]
    pub fn interrupts_steps(&self) -> bool {
        self.schedule.is_some() && self.action == Action::Fault(Fault::PowerCut)
    }

    /// Whether it is a fault with `after` that meets the boot of machines which are off.
    #[must_use]
    pub fn awaits_power_on(&self) -> bool {
        self.schedule.is_some() && self.during.iter().any(|inner| inner.action == Action::Node(NodeAction::On))
    }

    /// Whether it has `after: any`.
    #[must_use]
    pub fn is_recorded(&self) -> bool {
        self.schedule.as_ref().is_some_and(|schedule| schedule.after == Moment::Any)
    }

    /// Checks that a step can be under this one's `during`.
    pub(super) fn check_inner(&self, inner: &Self) -> Result<(), Refusal> {
        if matches!(inner.action, Action::Include(_)) {
            // Its steps are checked once they have been read.
            return Ok(());
        }
        let is_repeat = |step: &Self| matches!(step.action, Action::Repeat(_));
        if is_repeat(self) && inner.with_inner().any(is_repeat) {
            let message = "`repeat` cannot be nested".to_owned();
            return Err(Refusal { option: inner.verb(), message, expected: "a single `repeat` with more rounds" });
        }
        self.check_nested_disks(inner)?;
        if self.failed_boots_max().is_some() && inner.with_inner().any(|step| step.failed_boots_max().is_some()) {
            let message = "steps with `node: must-reboot` or `failed_boots` cannot be nested".to_owned();
            return Err(Refusal { option: inner.verb(), message, expected: "one such step for all of the nodes" });
        }
        if inner.is_recorded() {
            let message = format!("`any` cannot be used under `{}`", self.verb());
            return Err(Refusal { option: "after", message, expected: Moment::RANGE_INSTEAD });
        }
        if self.schedule.is_some() && !inner.action.can_be_interrupted() {
            return Err(Refusal {
                option: inner.verb(),
                message: "this step cannot run under a fault with `after`".to_owned(),
                expected: "`run`, `host`, `apply`, `wait`, `images`, `node: reboot`, `node: on`, or `k3s` with `start`, \
                           `join`, `restart`, `upgrade`, `snapshot` or `rotate-certificates`, without `expect` or a \
                           new token",
            });
        }
        let boots = self.schedule.is_some() && matches!(inner.action, Action::Node(_));
        if boots && self.is_recorded() {
            let message = "a boot cannot be recorded with `after: any`".to_owned();
            return Err(Refusal { option: "node", message, expected: Moment::RANGE_INSTEAD });
        }
        if boots && self.action.needs_machines() && !self.cuts_power() {
            let message = "this fault needs a running machine, so it cannot come during a boot".to_owned();
            return Err(Refusal { option: "node", message, expected: "`node: off`, or a fault such as `partition`" });
        }
        let is_killed = self.action == Action::Fault(Fault::KillK3s) && inner.action.ends_with_k3s();
        if self.schedule.is_some() && (self.cuts_power() || is_killed) && inner.text.save_as.is_some() {
            let message = "a step that its fault may interrupt cannot save a value".to_owned();
            return Err(Refusal { option: "save_as", message, expected: "`save_as` in an earlier or a later step" });
        }
        Ok(())
    }
}
