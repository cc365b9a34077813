//! The options `after` and `for`, with which a fault comes while the steps under `during` already run.

use std::time::Duration;

use super::members::Refusal;
use super::syntax::StepText;
use super::{Action, Fault, NodeAction, Step};
use crate::scenario::{Moment, Wait};

/// When a fault comes, and how long it lasts on hardware.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule {
    pub after: Moment,
    pub lasts: Duration,
}

impl Schedule {
    pub(super) fn read(text: &StepText, action: &Action) -> Result<Option<Self>, String> {
        let Some(after) = text.after.clone() else {
            return match text.condition {
                Some(_) if text.wait.is_none() => Err("`for` requires `after`".to_owned()),
                _ => Ok(None),
            };
        };
        let Action::Fault(fault) = action else {
            return Err("`after` requires `node: off` or `node: pause`, with steps under `during`".to_owned());
        };

        let lasts = text.condition.as_deref().map(str::parse::<Wait>).transpose()?.map(Wait::get).unwrap_or_default();
        if after == Moment::Any && (*fault != Fault::PowerCut || text.condition.is_some()) {
            return Err(format!("`after: any` requires `node: off` without `for`, expected {}", Moment::RANGE_INSTEAD));
        }
        if lasts.is_zero() && *fault != Fault::PowerCut {
            return Err("`after` requires the fault's duration, such as `for: 10s`".to_owned());
        }
        Ok(Some(Self { after, lasts }))
    }
}

impl Step {
    /// Whether it is `node: off`, in any form.
    pub(crate) fn cuts_power(&self) -> bool {
        matches!(self.action, Action::Fault(Fault::PowerCut) | Action::Node(NodeAction::Off))
    }

    /// Whether it cuts the power while the steps under its `during` run.
    #[must_use]
    pub fn interrupts_steps(&self) -> bool {
        self.schedule.is_some() && self.action == Action::Fault(Fault::PowerCut)
    }

    /// Whether it has `after: any`.
    #[must_use]
    pub fn is_recorded(&self) -> bool {
        self.schedule.as_ref().is_some_and(|schedule| schedule.after == Moment::Any)
    }

    /// Checks that a step can be under this one's `during`.
    pub(super) fn check_inner(&self, inner: &Self) -> Result<(), Refusal> {
        let is_repeat = |step: &Self| matches!(step.action, Action::Repeat(_));
        if is_repeat(self) && inner.with_inner().any(is_repeat) {
            let message = "`repeat` cannot be nested".to_owned();
            return Err(Refusal { option: inner.verb(), message, expected: "a single `repeat` with more rounds" });
        }
        if inner.is_recorded() {
            let message = format!("`any` cannot be used under `{}`", self.verb());
            return Err(Refusal { option: "after", message, expected: Moment::RANGE_INSTEAD });
        }
        if self.schedule.is_some() && !inner.action.can_be_interrupted() {
            return Err(Refusal {
                option: inner.verb(),
                message: "this step cannot run under a fault with `after`".to_owned(),
                expected: "`run`, `host`, `apply`, `wait`, `images`, or `k3s` with `start`, `join`, `restart`, \
                           `upgrade`, `snapshot` or `rotate-certificates`, without `expect` or a new token",
            });
        }
        if self.interrupts_steps() && inner.text.save_as.is_some() {
            let message = "a step that a power cut may interrupt cannot save a value".to_owned();
            return Err(Refusal { option: "save_as", message, expected: "`save_as` in an earlier or a later step" });
        }
        Ok(())
    }
}
