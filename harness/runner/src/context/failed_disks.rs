//! The nodes whose disks a step has made fail or hang. What follows from that is not the environment's fault.

use std::collections::BTreeMap;

use record::exit::Blame;
use record::failure::Failure;
use verdict::{ProvokedMode, Verdict};

/// The catalogue's failures that such a disk causes.
const CAUSED: [&str; 4] = ["DISK-FAILING", "HUNG-IO", "SLOW-DATASTORE", "DATASTORE-CORRUPT"];

/// The latest such fault of each node.
#[derive(Debug, Clone, Default)]
pub(crate) struct FailedDisks(BTreeMap<String, FailedDisk>);

#[derive(Debug, Clone)]
struct FailedDisk {
    /// The number of its step.
    step: usize,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Failing,
    /// The errors have ended, but a file system may stay read-only until the next boot.
    AwaitingBoot,
    Over,
}

impl FailedDisks {
    pub(crate) fn begin(&mut self, node: &str, step: usize) {
        self.0.insert(node.to_owned(), FailedDisk { step, state: State::Failing });
    }

    /// Records the end of a fault. If requests have failed, the node stays affected until it boots.
    pub(crate) fn end(&mut self, node: &str, has_failed_requests: bool) {
        if let Some(disk) = self.0.get_mut(node) {
            disk.state = if has_failed_requests { State::AwaitingBoot } else { State::Over };
        }
    }

    pub(crate) fn note_boot(&mut self, node: &str) {
        if let Some(disk) = self.0.get_mut(node).filter(|disk| disk.state == State::AwaitingBoot) {
            disk.state = State::Over;
        }
    }

    /// Whether a node may be unable to write files, or to run programs.
    pub(crate) fn affect(&self, node: &str) -> bool {
        self.0.get(node).is_some_and(|disk| disk.state != State::Over)
    }

    /// Whether these are the signs of an injected fault, while the run has lost another machine.
    pub(crate) fn are_unrelated(&self, signs: &ProvokedMode, failure: &Failure) -> bool {
        let is_injected = self.0.contains_key(&signs.node) && CAUSED.contains(&signs.mode.as_str());
        let is_elsewhere = failure.node.as_ref().is_some_and(|node| *node != signs.node);
        is_injected && is_elsewhere && failure.blame == Blame::Environment
    }

    /// Blames the product instead of the environment for a failure that one of these faults explains, and names its step.
    pub(crate) fn explain(&self, failure: &mut Failure, verdict: &mut Verdict) {
        if failure.is_proven || failure.is_inconclusive || failure.blame == Blame::Interrupted {
            return;
        }
        let names_disk = verdict.look_alike.as_ref().is_some_and(|found| CAUSED.contains(&found.id.as_str()));
        let is_in_verdict = |node: &str| names_disk && verdict.node.as_deref() == Some(node);
        let is_in_failure = |node: &str| match &failure.node {
            Some(failed) => failed == node,
            None => failure.chain.iter().any(|cause| cause.contains(node)),
        };
        let has_failed_there = |node: &str| self.affect(node) && is_in_failure(node);
        let is_environment = [Some(failure.blame), verdict.attribution].contains(&Some(Blame::Environment));
        let explains = |node: &str| is_in_verdict(node) || (is_environment && has_failed_there(node));
        let Some((node, disk)) = self.0.iter().find(|(node, _)| explains(node)) else { return };

        // A program that cannot be read looks like one that the user's image lacks.
        let is_unreadable = has_failed_there(node);
        let cause = format!("step {} injected a fault into the disks of {node}", disk.step);
        if is_in_verdict(node) {
            verdict.remedy = vec![format!("{cause}, so the host's disk is not at fault; see docs/disks.md")];
        }
        failure.chain.push(cause);
        let corrected = |blame| match blame {
            Blame::Environment => Blame::Product,
            Blame::Configuration if is_unreadable => Blame::Product,
            other => other,
        };
        verdict.attribution = verdict.attribution.map(corrected);
        failure.blame = corrected(failure.blame);
    }
}

#[cfg(test)]
mod tests {
    use verdict::{Classifier, Context, Evidence, Health, Source};

    use super::*;

    const IO_ERROR: &str = "kernel: I/O error, dev vda, sector 8 op 0x1:(WRITE) flags 0x800 phys_seg 1 prio class 2";

    /// Who is blamed if the harness loses a node that has logged this line.
    fn blame(disks: &FailedDisks, node: &str, line: &str) -> Blame {
        let mut classifier = Classifier::new(&verdict::shipped::catalogue().unwrap());
        let _ = classifier.observe(&Evidence::new(Some(node), Source::journal(), None, line));
        let mut verdict = classifier.conclude(&Context { health: Health::Failed, ..Context::default() });
        let mut failure = Failure::environment("the connection was lost").on(node);
        disks.explain(&mut failure, &mut verdict);
        assert!(verdict.attribution.is_none_or(|blame| blame == failure.blame), "{verdict:?}");
        failure.blame
    }

    #[test]
    fn after_a_boot_only_errors_of_the_same_disk_are_put_down_to_the_fault() {
        use Blame::{Environment, Product};
        let mut disks = FailedDisks::default();
        disks.begin("server-1", 1);
        disks.note_boot("server-1");
        assert_eq!([blame(&disks, "server-1", ""), blame(&disks, "server-2", IO_ERROR)], [Product, Environment]);
        disks.end("server-1", true);
        assert_eq!(blame(&disks, "server-1", ""), Product);
        disks.note_boot("server-1");
        assert_eq!([blame(&disks, "server-1", ""), blame(&disks, "server-1", IO_ERROR)], [Environment, Product]);
    }
}
