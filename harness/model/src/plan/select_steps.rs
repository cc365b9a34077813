//! Skips the steps of a scenario before or after a given number.

use std::collections::BTreeSet;

use super::Stage;
use crate::scenario::Scenario;

use crate::plan::PlanError;
use crate::plan::model::Plan;
use crate::plan::steps::tokens;

impl Plan {
    /// The same plan without the steps before number `from` and after number `until`. A caveat in every output names the steps left out.
    ///
    /// The steps before k3s starts always stay, since forming the cluster depends on them.
    ///
    /// # Errors
    /// Fails if there are no such steps, or one of them depends on a step before `from`.
    pub fn only_steps(self, from: Option<usize>, until: Option<usize>, scenario: &Scenario) -> Result<Self, PlanError> {
        let count = self.steps.len();
        if let Some(number) = [from, until].into_iter().flatten().find(|number| *number > count) {
            return Err(PlanError::NoStep { scenario: self.scenario, count, number });
        }
        if let (Some(from), Some(until)) = (from, until)
            && from > until
        {
            return Err(PlanError::NoStepLeft { from, until });
        }
        let plan = match until {
            Some(last) => self.without_steps_after(last, count),
            None => self,
        };
        match from {
            Some(first) => plan.without_steps_before(first, scenario),
            None => Ok(plan),
        }
    }

    fn without_steps_after(mut self, last: usize, count: usize) -> Self {
        let last = last.max(self.steps_before_k3s());
        let left_out = self.steps.split_off(self.steps.partition_point(|step| step.number <= last));
        self.tokens_of_left_out.extend(tokens(&left_out).map(str::to_owned));
        self.add_skipped_caveat(last + 1, count);
        self
    }

    fn without_steps_before(mut self, first: usize, scenario: &Scenario) -> Result<Self, PlanError> {
        self.check_from(first, &scenario.adopting_steps())?;
        let (before_k3s, last) = (self.steps_before_k3s(), self.steps.last().map_or(0, |step| step.number));
        let left_out = self.steps.iter().filter(|step| step.stage == Stage::Formed && step.number < first);
        self.tokens_of_left_out.extend(tokens(left_out).map(str::to_owned));
        // Plan the steps again: without the skipped ones, `all` may refer to other nodes.
        let mut plan = self.with_steps_from(first, scenario);
        plan.steps.retain(|step| step.number <= last);
        plan.add_skipped_caveat(before_k3s + 1, first.saturating_sub(1));
        Ok(plan)
    }

    fn add_skipped_caveat(&mut self, from: usize, to: usize) {
        let left_out = match to.checked_sub(from) {
            None => return,
            Some(0) => format!("step {to}"),
            Some(_) => format!("steps {from} to {to}"),
        };
        self.caveats.push(format!("{left_out} of the scenario: skipped and not tested"));
    }

    /// Checks that the steps from number `first` on need no value saved by, and no node joined by, an earlier step.
    fn check_from(&self, first: usize, adoptions: &[usize]) -> Result<(), PlanError> {
        let (mut with_all, mut without) = (self.formed(), self.formed());
        let mut not_saved: BTreeSet<&str> = BTreeSet::new();
        for planned in self.steps.iter().filter(|planned| planned.stage == Stage::Formed) {
            let needs = |why: String| PlanError::NeedsLeftOut { step: planned.label(), first, why };
            if planned.number >= first && adoptions.contains(&planned.number) {
                without.add_all();
            }
            for step in planned.step.with_inner() {
                let saves = step.text().save_as.as_deref();
                if planned.number < first {
                    not_saved.extend(saves);
                    with_all.apply_step(step);
                    continue;
                }
                if let Some(name) = not_saved.iter().find(|name| step.uses(name)) {
                    return Err(needs(format!("one of them saves ${name}")));
                }
                let joined = |name: &str| with_all.is_in(name) && !without.is_in(name);
                if let Some(node) = self.nodes.iter().find(|node| joined(&node.name) && step.names_node(&node.name)) {
                    return Err(needs(format!("one of them joins {} to the cluster", node.name)));
                }
                without.check(step).map_err(|refusal| needs(refusal.to_string()))?;
                with_all.apply_step(step);
                without.apply_step(step);
                not_saved.retain(|name| saves != Some(name));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::plan::testing::{inputs, shipped};
    use crate::plan::{StepPlan, plan};

    /// Plans these steps for two servers, of which the second joins later, and leaves out all but those from the first of these numbers to the second.
    fn only([from, until]: [usize; 2], steps: &Value) -> Result<Plan, String> {
        let mut loaded = shipped("simple");
        loaded.scenario.nodes[1].joins = crate::scenario::Joins::Later;
        loaded.scenario.before_k3s = serde_json::from_value(json!([{"run": "true", "name": "prepare"}])).unwrap();
        loaded.scenario.steps = serde_json::from_value(steps.clone()).unwrap();
        let plan = plan(&loaded.scenario, &loaded.profile, &inputs()).unwrap();
        let only = plan.only_steps(Some(from), Some(until), &loaded.scenario);
        only.map_err(|error| error.to_string())
    }

    #[test]
    fn steps_are_left_out_at_either_end() {
        let steps = json!([
            {"k3s": "join", "on": "server-2"},
            {"run": "k3s token create", "save_as": "TOKEN"},
            {"k3s": "restart", "token": "$TOKEN"},
            {"run": "true", "on": "all"},
            {"run": "echo $TOKEN"},
        ]);
        let all = only([1, 6], &steps).unwrap();
        let omissions =
            |plan: &Plan| plan.caveats.iter().filter(|text| text.contains("skipped")).cloned().collect::<Vec<_>>();
        assert_eq!((all.steps.len(), omissions(&all).len()), (6, 0));
        assert_eq!(only([2, 6], &steps).unwrap(), all, "the first step is before k3s starts");
        assert!(only([5, 6], &steps).unwrap_err().starts_with("step `6 run echo $TOKEN` depends on skipped"));

        let refused = |numbers| only(numbers, &steps).unwrap_err();
        assert_eq!(refused([7, 7]), "step 7 does not exist: simple has 6 steps");
        assert_eq!(refused([4, 3]), "no steps to run: step 3 comes before step 4");

        let one = only([5, 5], &steps).unwrap();
        let labels: Vec<String> = one.steps.iter().map(StepPlan::label).collect();
        assert_eq!(labels, ["1 prepare", "5 run true"]);
        assert_eq!(one.steps[1].nodes, ["server-1"], "server-2 has not joined");
        assert!(one.is_used_as_token("TOKEN"));
        let left_out = |steps: &str| format!("{steps} of the scenario: skipped and not tested");
        assert_eq!(omissions(&one), [left_out("step 6"), left_out("steps 2 to 4")]);
    }

    #[test]
    fn a_step_that_needs_one_that_is_left_out_is_refused_with_the_reason() {
        let save = json!({"run": "hostname", "save_as": "NAME"});
        let join = json!({"k3s": "join", "on": "server-2"});
        for (left_out, step, why) in [
            (&save, json!({"run": "true", "on": "$NAME"}), "one of them saves $NAME"),
            (&save, json!({"wait": "node/$NAME", "for": "Present"}), "one of them saves $NAME"),
            (&save, json!({"host": "ping \"${NAME}\""}), "one of them saves $NAME"),
            (&join, json!({"run": "true", "on": "server-2"}), "one of them joins server-2 to the cluster"),
            (&join, json!({"wait": "node/server-2", "for": "Ready"}), "one of them joins server-2 to the cluster"),
            (&join, json!({"k3s": "leave", "on": "server-1"}), "the last server cannot leave the cluster"),
        ] {
            let error = only([3, 3], &json!([left_out, step])).expect_err(why);
            assert!(error.contains(" depends on skipped steps before step 3: "), "{error}");
            assert!(error.starts_with("step `3 ") && error.contains(why), "{error}");
        }
        let again = json!([save, save, {"run": "echo $NAME $NAMES", "on": "$NAME"}]);
        assert!(only([3, 4], &again).is_ok(), "it is saved again");
        for own in ["echo $NAMES", "for NAME in a b; do echo $NAME; done", "NAME=$(hostname); echo $NAME"] {
            assert!(only([3, 3], &json!([save, {"run": own}])).is_ok(), "{own}");
        }
    }
}
