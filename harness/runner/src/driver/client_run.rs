//! A run that a client has started: the scenario's steps are the set-up, and the client's requests are the test.

use std::fs::File;
use std::sync::Arc;

use lab::{Alarm, AlarmBell};
use model::plan::Plan;
use model::scenario::steps::Action;
use record::exit::Blame;
use record::failure::Failure;
use tokio::io::BufReader;
use tokio::net::UnixStream;

use super::step_client::{introduce, pass_requests};
use crate::context::Context;
use crate::formation::installer;
use crate::steps::Sequence;
use crate::steps::client::Client;
use crate::steps::client::protocol::Hello;

/// The requests come from standard input.
#[derive(Debug, Clone)]
pub struct ClientRun {
    pub hello: Hello,
    /// Where the answers go.
    pub answers: Arc<File>,
    /// The test's name in the history.
    pub test: String,
    /// Runs with the same id may share a set-up whose inputs the harness does not know.
    pub session: Option<String>,
}

impl ClientRun {
    /// What a frozen cluster that includes the set-up must have in common with this run, besides its machines. `None` if
    /// the steps have to run each time. `digest` is that of the scenario and its files.
    pub(super) fn set_up_id(&self, plan: &Plan, digest: &str) -> Option<String> {
        let actions = || plan.steps.iter().flat_map(|planned| planned.step.with_inner()).map(|step| &step.action);
        // A resumed cluster is checked against the plan.
        if actions().any(|action| matches!(action, Action::K3s(_) | Action::Node(_) | Action::Fault(_))) {
            return None;
        }
        match actions().any(|action| matches!(action, Action::Host(_))) {
            // The program may read any file.
            true => Some(format!("{digest} {}", self.session.as_ref()?)),
            false => Some(digest.to_owned()),
        }
    }

    /// Serves the requests. If the client leaves without `finish`, the run is interrupted.
    pub(super) async fn serve(
        &self,
        cx: &mut Context,
        sequence: &mut Sequence<'_>,
        bell: &AlarmBell,
    ) -> Result<(), Failure> {
        let failed = |error| Failure::from_error(Blame::Environment, "failed to create a socket", &error);
        let (ours, theirs) = UnixStream::pair().map_err(failed)?;
        let (hello, answers) = (self.hello.clone(), Arc::clone(&self.answers));
        let passing = tokio::spawn(async move {
            let (from_owner, mut to_owner) = introduce(theirs, &hello).await?;
            pass_requests(&mut BufReader::new(from_owner), &mut to_owner, answers).await
        });

        let client = Client::open(ours, cx, sequence.machines().host_context, &cx.guard).await;
        let client = client.ok_or_else(|| Failure::new(Blame::Harness, "failed to read the client's requests"))?;
        sequence.serve(cx, &client, &installer::adopt_again).await;
        let ended = client.close().await;
        // It has the last answer to write, unless a signal has come while it waits for input.
        tokio::select! {
            _ = passing => {}
            _ = cx.guard.interruption() => {}
        }

        ended.unwrap_or_else(|| {
            let left = Alarm::Interrupted { signal: "the end of the input, without `finish`".to_owned() };
            bell.ring(left.clone());
            Err(cx.guard.interrupted_failure().unwrap_or_else(|| left.to_failure()))
        })
    }
}
