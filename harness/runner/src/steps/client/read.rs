//! Reads and checks a client's steps, and fetches what they need.

use std::ops::RangeInclusive;
use std::sync::Arc;

use images::download::Options;
use model::plan::{Plan, Stage, StepPlan};
use model::scenario::steps::{Action, LiveLab};
use model::scenario::{Loaded, Scenario, Step, load};
use record::blocking::blocking;
use record::exit::Blame;
use record::failure::Failure;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::protocol::Hello;
use super::{Caller, Client, HostContext, invalid, lock};
use crate::context::Context;

/// The scenario that the client names, or else the lab's own.
pub(super) async fn scenario(cx: &Context, hello: &Hello, host_context: &HostContext) -> Result<Arc<Loaded>, Failure> {
    let Some(name) = hello.scenario.clone() else {
        let unknown =
            || invalid("a thawed lab does not know its scenario").hint("name it: `harness step SCENARIO --json`");
        return host_context.loaded.clone().ok_or_else(unknown);
    };
    let folder = hello.project_folder.clone();
    let loaded = blocking(move || load(&name, &folder)).await;
    let loaded =
        loaded.map_err(|error| Failure::from_error(Blame::Configuration, "failed to read the scenario", &error))?;
    check_fits(&loaded.scenario, &cx.plan)?;
    Ok(Arc::new(loaded))
}

fn check_fits(scenario: &Scenario, plan: &Plan) -> Result<(), Failure> {
    let lab = &plan.lab;
    if let Some(node) = scenario.nodes.iter().find(|node| plan.node(&node.name).is_none()) {
        return Err(invalid(format!(
            "lab {lab} has no node {}: it was started from scenario {}",
            node.name, plan.scenario
        )));
    }
    let registry = scenario.registries.iter().find(|registry| !plan.registries.contains(registry));
    let internet = (scenario.internet && plan.internet.is_none()).then(|| "`internet`".to_owned());
    match registry.map(|registry| format!("{registry} under `registries`")).or(internet) {
        Some(missing) => Err(invalid(format!("lab {lab} was started without {missing}"))
            .hint("stop it, and start a new one with `harness run --keep`")),
        None => Ok(()),
    }
}

/// Puts a stand-in for the client's own code under a step's `during`, unless it has steps there.
fn around_own_code(mut step: Value) -> Option<Value> {
    let own_code = json!([{ "name": "the client's steps", "host": "true" }]);
    step.as_object_mut()?.insert("during".to_owned(), own_code).is_none().then_some(step)
}

impl Client {
    /// Plans the steps with these numbers in the client's scenario.
    pub(super) async fn read_file(
        &self,
        cx: &Context,
        numbers: RangeInclusive<usize>,
    ) -> Result<Vec<StepPlan>, Failure> {
        let scenario = self.provide(cx, self.loaded.clone()?.scenario.clone(), numbers.clone()).await?;
        let mut steps = cx.plan.clone().with_steps(&scenario).steps;
        let count = support::text::count_of(steps.len(), "step");
        steps.retain(|step| numbers.contains(&step.number));
        if steps.is_empty() {
            return Err(invalid(format!("no steps selected: {} has {count}", scenario.name)));
        }
        if cx.plan.awaits_installer() && steps.iter().any(|step| step.stage == Stage::Formed) {
            let message = "the lab has no cluster, because its installer failed";
            return Err(invalid(message).hint("select only steps under `install`"));
        }
        Ok(steps)
    }

    /// Plans the step of a request.
    pub(super) async fn read_step(
        &self,
        cx: &Context,
        mut step: Value,
        begins: bool,
        saved: &[String],
        caller: &Caller,
    ) -> Result<Vec<StepPlan>, Failure> {
        let cannot_begin =
            || invalid("cannot begin this step, expected a fault or a probe without `during`, `after` or `for`");
        let is_step = |step: &Value| Step::deserialize(step).is_ok();
        if begins {
            step = around_own_code(step).ok_or_else(cannot_begin)?;
        } else if !is_step(&step) {
            lock(&self.session).answer.needs_begin = around_own_code(step.clone()).is_some_and(|begun| is_step(&begun));
        }

        let members = cx.with_members(|members| members.clone());
        let (loaded, folder) = (self.loaded.clone()?, self.folder());
        let (at_start, saved, enclosing) = (members.clone(), saved.to_vec(), caller.enclosing.clone());
        let read = blocking(move || {
            let steps = loaded.read_step(&step, &folder, LiveLab { members: at_start, saved, enclosing: &enclosing });
            steps.map(|steps| Scenario {
                steps,
                before_k3s: Vec::new(),
                install: Vec::new(),
                ..loaded.scenario.clone()
            })
        });
        let scenario = read.await.map_err(|error| Failure::from_error(Blame::Configuration, "invalid step", &error))?;
        let lasts = |action: &Action| matches!(action, Action::Fault(_) | Action::Probe(_));
        if begins && !scenario.steps.iter().all(|step| lasts(&step.action) && step.schedule.is_none()) {
            return Err(cannot_begin());
        }

        let steps = self.provide(cx, scenario, 1..=usize::MAX).await?.steps;
        lock(&self.session).begins_step = begins;
        Ok(cx.plan.planned_after(cx.take_step_numbers(steps.len()), members, &steps))
    }

    /// Returns the scenario with the releases that these steps upgrade to.
    async fn provide(
        &self,
        cx: &Context,
        mut scenario: Scenario,
        numbers: RangeInclusive<usize>,
    ) -> Result<Scenario, Failure> {
        let Hello { base_url, only_cached, env, .. } = &self.connection.hello;
        let is_wanted = move |number| numbers.contains(&number);
        if let Err(name) = crate::steps::check_variables(&scenario, &is_wanted, |name| env.contains_key(name)) {
            return Err(invalid(format!("a step needs ${name}, which is not set")));
        }

        // The lab's run may have taken these from its command line or from `harness.yaml`.
        scenario.airgap_images = cx.plan.airgap_images.clone();
        let architectures =
            cx.plan.nodes.iter().filter(|node| node.role.in_cluster()).map(|node| node.vm.arch).collect();
        let options = Options { base_url: base_url.clone(), only_cached: only_cached.clone(), ..Options::from_env() };
        let provide = Arc::clone(&self.host_context.provide);
        let provided = blocking(move || {
            provide(&mut scenario, &architectures, &is_wanted, &options).map(|leases| (scenario, leases))
        });
        let (scenario, leases) = tokio::select! {
            provided = provided => provided?,
            signal = self.guard().interruption() => return Err(lab::Alarm::Interrupted { signal }.to_failure()),
        };
        lock(&self.session).leases.extend(leases);
        Ok(scenario)
    }
}
