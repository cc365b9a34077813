//! Resolves a step's target nodes at run time. The plan cannot know all of them: which nodes have left can depend on
//! which were off, and `on: $LEADER` or `wait: node/$LEADER` uses a saved value. So the rules for step targets are
//! applied again.

use model::plan::{Stage, StepPlan};
use model::scenario::steps::Refusal;
use record::exit::Blame;
use record::failure::Failure;

use super::CurrentStep;

/// How much of a value a failure shows.
const SHOWN_CHARS_MAX: usize = 200;

impl CurrentStep<'_> {
    /// Returns the step with its current target nodes, and with its variable replaced by the saved value. `None` if
    /// that matches the plan.
    ///
    /// # Errors
    /// Fails if the value was not saved, or if the step is invalid with that value or with the current members.
    pub(super) fn filled_in(&self) -> Result<Option<Box<StepPlan>>, Failure> {
        let (cx, planned) = (self.steps.cx, &self.plan.step);
        let mut members = if self.plan.stage == Stage::BeforeK3s {
            cx.plan.before_k3s()
        } else {
            cx.with_members(|members| members.clone())
        };
        let mut filled = None;
        if let Some(variable) = planned.variable() {
            let value = self.saved_as(variable)?;
            let refused = |why| {
                // Redact before truncating: the redactor would not recognize a partial secret.
                let excerpt: String = cx.record.redactor().clean(&value).chars().take(SHOWN_CHARS_MAX).collect();
                Failure::product(format!("${variable} is {excerpt:?}: {why}"))
            };
            filled.insert(planned.clone()).fill_in(&value, &members).map_err(refused)?;
        } else {
            let refused = |refusal: Refusal| Failure::new(Blame::Configuration, refusal.to_string());
            members.check(planned).map_err(refused)?;
        }
        // Each verb decides for itself whether it needs machines that are off.
        self.steps.mark_off_machines(&mut members);
        if filled.is_none() && members.targets(planned) == self.plan.nodes {
            return Ok(None);
        }
        Ok(Some(Box::new(cx.plan.planned_for(&members, self.plan, filled.as_ref().unwrap_or(planned)))))
    }
}
