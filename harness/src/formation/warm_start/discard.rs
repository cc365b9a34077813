//! Removes frozen machines that cannot be used, so that the next run starts new ones.

use std::time::Duration;

use images::Store;
use kvm::Vm;
use lab::Alarm;
use record::blocking::blocking;
use record::error::chain_of;
use record::exit::Blame;
use record::failure::Failure;

use super::{Machines, Warm};
use crate::formation::context::Context;

/// How long the removal of frozen machines may take: some large files.
const DISCARD_MAX: Duration = Duration::from_secs(30);

/// Removes the frozen machines if they are why a run has failed, so that the next run starts new ones. The failure is then blamed on
/// the environment: the product is not at fault for having been frozen.
pub(in crate::formation) async fn discard_frozen(cx: &Context, failure: Failure) -> Failure {
    let Some(warm @ Warm { store, machines: Machines::Frozen(frozen), .. }) = &cx.warm else { return failure };
    if !may_be_caused_by_freezing(&failure, warm.has_resumed(), cx.guard.alarm().as_ref()) {
        return failure;
    }
    let (store, own) = (store.clone(), frozen.clone());
    let removed = async {
        let removed = blocking(move || store.discard_cluster(own.id(), Some(&own))).await;
        removed.map_err(|error| Failure::from_error(Blame::Environment, "removing the frozen machines", &error))
    };
    // The alarm may be why the run failed. It must not abort the removal.
    let guard = cx.guard.after_failure();
    let hint = match guard.race("the frozen machines to be removed", DISCARD_MAX, removed).await {
        Ok(true) => "what was frozen is removed: run it again, and it starts new machines".to_owned(),
        Ok(false) => "run it without --warm: what was frozen stays, as other runs use the image store".to_owned(),
        Err(failure) => format!("run it without --warm: {}", failure.one_line()),
    };
    Failure { blame: Blame::Environment, ..failure }.hint(hint)
}

/// Whether the frozen VMs may have caused a failure: QEMU rejected their memory, or something failed after they
/// resumed. They are ruled out if the run was interrupted, or the host is at fault.
fn may_be_caused_by_freezing(failure: &Failure, resumed: bool, alarm: Option<&Alarm>) -> bool {
    let by_host = matches!(alarm, Some(Alarm::Machine { blame: Blame::Environment, .. })) || failure.is_no_space();
    let refused = failure.chain.iter().any(|part| part.contains(Vm::MEMORY_REFUSED));
    failure.blame != Blame::Interrupted && (refused || resumed && !by_host)
}

/// Removes damaged or outdated VMs, unless another run uses them. A failure only warns: this run boots its own VMs anyway.
pub(super) async fn discard_unusable(cx: &Context, store: &Store, id: &str) {
    let (store, id) = (store.clone(), id.to_owned());
    if let Err(error) = blocking(move || store.discard_cluster(&id, None)).await {
        cx.sink.warn(format!("the unusable frozen machines are not removed: {}", chain_of(&error).join(": ")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frozen_vms_are_only_blamed_for_failures_they_can_cause() {
        let silent = Failure::environment("the guest did not answer over SSH");
        let refused = Failure::environment("starting the VM of a").because(format!("QEMU {}", Vm::MEMORY_REFUSED));
        assert!(may_be_caused_by_freezing(&refused, false, None));
        assert!(
            !may_be_caused_by_freezing(&Failure::environment("starting switch a"), false, None),
            "they did not run yet"
        );
        assert!(may_be_caused_by_freezing(&silent, true, None));
        assert!(!may_be_caused_by_freezing(&Failure::environment("write: No space left on device"), true, None));
        assert!(!may_be_caused_by_freezing(&Failure::new(Blame::Interrupted, "interrupted by SIGINT"), true, None));
        let killed = Alarm::ended("a".to_owned(), true, "QEMU killed by signal 9".to_owned(), String::new());
        assert!(!may_be_caused_by_freezing(&killed.to_failure(), true, Some(&killed)));
        let (machine, what) = ("a".to_owned(), "the guest's kernel panicked".to_owned());
        let panicked = Alarm::Machine { machine, is_node: true, what, tail: String::new(), blame: Blame::Product };
        assert!(may_be_caused_by_freezing(&panicked.to_failure(), true, Some(&panicked)));
    }
}
