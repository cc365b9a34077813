//! Detects a k3s crash loop that is not worth waiting for, by comparing successive starts.
//!
//! systemd restarts k3s whenever it exits, and a k3s that is starved of CPU may exit several times before it is up. So
//! the wait is aborted only after [`SAME_END_MAX`] consecutive starts that exited in the same way, or
//! [`NO_PROGRESS_MAX`] that exited in any way, with none better than those before. A start is better if it reached a
//! further stage, reached the same stage noticeably sooner, or ran noticeably longer.
//!
//! The count is reset after a start in which k3s was up, or which may have failed because of another node: that node
//! did not answer, was down, or has made progress in the meantime.

use std::collections::BTreeMap;
use std::time::Duration;

use guest::answers::journal::{Exits, JournalEntry, Origin};
use k3s::log_lines::{STAGES, UNREACHABLE_MARKERS};

/// After this many identical exits in a row, the next one is assumed to be the same.
const SAME_END_MAX: usize = 3;
/// After this many exits in a row without progress, the wait is aborted even if they differ.
const NO_PROGRESS_MAX: usize = 6;
/// The minimum amount by which a start must be faster or run longer to count as better.
const NOTICEABLE: Duration = Duration::from_secs(5);

/// A k3s that makes no progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct StuckK3s {
    /// How often it has exited since its last progress.
    pub(super) ends: usize,
    /// Whether it exited in the same way each time.
    pub(super) same: bool,
    /// The last fatal message that it logged, or else what systemd said about its exit.
    pub(super) fatal_message: String,
}

/// The starts of all k3s units that are waited for.
#[derive(Debug, Default)]
pub(super) struct Starts {
    nodes: BTreeMap<String, Node>,
}

#[derive(Debug)]
struct Node {
    unit: String,
    /// Journal entries before this time since the guest's boot belong to an earlier start of k3s, and are ignored.
    since_us: u64,
    start: Start,
    exits: Exits,
    /// The starts that have ended since its last progress.
    ended: Vec<Start>,
    /// Whether systemd considers the unit up, and whether it ever did.
    up: bool,
    was_up: bool,
    /// The stages that any of its starts has reached.
    stages_reached: u16,
    /// How often it has made progress: it was up, or reached a stage for the first time.
    progress: u64,
}

#[derive(Debug, Clone, Default)]
struct Start {
    began_us: Option<u64>,
    /// A bit for each of [`STAGES`].
    stages: u16,
    /// How long it took to reach the last of them.
    last_stage_after: Duration,
    /// How long it ran until it exited.
    lived: Duration,
    /// Whether it was up, as systemd sees it.
    up: bool,
    /// How its main process exited, if systemd has reported it.
    exit: String,
    /// The line in which systemd reported that.
    exit_message: String,
    fatal_message: String,
    /// The exit status and fatal message, without the parts that vary between starts.
    end: String,
    /// The sum of the other nodes' `progress` when this start began.
    others: u64,
}

/// The state of the other nodes, which a start may have depended on.
struct Others {
    progress: u64,
    /// Another node was up, or may have been, so this node may depend on it.
    relied_on: bool,
    /// Another node was up and is now down.
    away: bool,
}

impl Starts {
    /// Watches a unit of a node from `since_us` on, which is in the guest's time since boot.
    pub(super) fn expect(&mut self, node: &str, unit: &str, since_us: u64) {
        let start = Start { others: self.others(node).progress, ..Start::default() };
        let (unit, ended) = (unit.to_owned(), Vec::new());
        let exits = Exits::default();
        let expected =
            Node { unit, since_us, start, exits, ended, up: false, was_up: false, stages_reached: 0, progress: 0 };
        self.nodes.insert(node.to_owned(), expected);
    }

    /// Forgets the past exits on the selected nodes, because a disturbance may have caused them.
    pub(super) fn forget_ends(&mut self, on: impl Fn(&str) -> bool) {
        self.nodes.iter_mut().filter(|(name, _)| on(name)).for_each(|(_, node)| node.ended.clear());
    }

    fn others(&self, node: &str) -> Others {
        let mut seen = Others { progress: 0, relied_on: false, away: false };
        for (_, other) in self.nodes.iter().filter(|(name, _)| *name != node) {
            seen.progress += other.progress;
            seen.relied_on |= other.was_up;
            seen.away |= other.was_up && !other.up;
        }
        seen
    }

    /// Handles a journal entry. Returns `Some` if it shows that waiting for this k3s is hopeless. With `disturbed`,
    /// another node that was never seen up may be down on purpose.
    pub(super) fn take(&mut self, node: &str, entry: &JournalEntry, disturbed: bool) -> Option<StuckK3s> {
        let is_expected = |own: &&Node| entry.monotonic_us >= own.since_us && entry.unit.as_ref() == Some(&own.unit);
        self.nodes.get(node).filter(is_expected)?;
        let mut others = self.others(node);
        others.relied_on |= disturbed;
        let own = self.nodes.get_mut(node)?;
        if own.exits.observe(entry, &own.unit) {
            own.exited(entry);
        }
        match entry.origin() {
            Origin::Unit(_) => own.observe_line(entry),
            Origin::Systemd if entry.unit_started(&own.unit) => {
                (own.up, own.was_up, own.start.up) = (true, true, true);
                own.progress += 1;
            }
            // This entry comes seconds after the exit. By now the last output of k3s, which reaches the journal by a
            // different path, has arrived.
            Origin::Systemd if entry.restart_scheduled(&own.unit) => {
                let hopeless = own.on_restart(&others)?;
                if disturbed {
                    // No alarm is raised now. Keep watching, to raise one if k3s still makes no progress after the
                    // disturbance.
                    own.ended.clear();
                } else {
                    // Report this only once: it ends the wait for this k3s.
                    self.nodes.remove(node);
                }
                return Some(hopeless);
            }
            _ => {}
        }
        None
    }
}

impl Node {
    /// Handles a line logged by k3s or another process of its unit.
    fn observe_line(&mut self, entry: &JournalEntry) {
        let began_us = *self.start.began_us.get_or_insert(entry.monotonic_us);
        if entry.is_fatal() {
            // Keep the entire message: k3s names the cause last, and the redactor would not recognize a truncated
            // secret.
            self.start.fatal_message.clone_from(&entry.message);
        }
        for (n, stage) in STAGES.iter().enumerate() {
            let bit = 1 << n;
            if self.start.stages & bit == 0 && entry.message.contains(stage) {
                self.start.stages |= bit;
                self.start.last_stage_after = Duration::from_micros(entry.monotonic_us.saturating_sub(began_us));
                self.progress += u64::from(self.stages_reached & bit == 0);
                self.stages_reached |= bit;
            }
        }
    }

    fn exited(&mut self, entry: &JournalEntry) {
        self.up = false;
        let began_us = self.start.began_us.unwrap_or(entry.monotonic_us);
        self.start.lived = Duration::from_micros(entry.monotonic_us.saturating_sub(began_us));
        let exit = [&entry.exit_code, &entry.exit_status].map(|field| field.as_deref().unwrap_or_default());
        self.start.exit = exit.join(" ");
        self.start.exit_message.clone_from(&entry.message);
    }

    /// Evaluates the start that has just ended, when systemd restarts k3s.
    fn on_restart(&mut self, others: &Others) -> Option<StuckK3s> {
        let next = Start { others: others.progress, ..Start::default() };
        let mut finished = std::mem::replace(&mut self.start, next);
        finished.end = format!("{} {}", finished.exit, without_numbers(&finished.fatal_message));
        let is_caused_by_others =
            others.relied_on && UNREACHABLE_MARKERS.iter().any(|word| finished.fatal_message.contains(word));
        if finished.up || is_caused_by_others || others.away || others.progress != finished.others {
            self.ended.clear();
            return None;
        }
        if finished.is_better_than(&self.ended) {
            self.ended.clear();
        }
        self.ended.push(finished);
        self.judge()
    }

    fn judge(&self) -> Option<StuckK3s> {
        let last = self.ended.last()?;
        let equal = self.ended.iter().rev().take_while(|other| other.end == last.end).count();
        // An exit without a message may have any cause, such as a kill or a lost line. Such exits never count as
        // identical.
        let same = equal >= SAME_END_MAX && !last.fatal_message.is_empty();
        let ends = if same { equal } else { self.ended.len() };
        let message = if last.fatal_message.is_empty() { &last.exit_message } else { &last.fatal_message };
        (same || ends >= NO_PROGRESS_MAX).then(|| StuckK3s { ends, same, fatal_message: message.clone() })
    }
}

impl Start {
    fn is_better_than(&self, before: &[Start]) -> bool {
        let noticeably = |less: Duration, more: Duration| more >= less.mul_f64(1.25).max(less + NOTICEABLE);
        let earlier_stages = before.iter().fold(0, |all, start| all | start.stages);
        let longest = before.iter().map(|start| start.lived).max().unwrap_or_default();
        let soonest =
            before.iter().filter(|start| start.stages == earlier_stages).map(|start| start.last_stage_after).min();
        self.stages & !earlier_stages != 0
            || noticeably(longest, self.lived)
            || (self.stages == earlier_stages
                && soonest.is_some_and(|soonest| noticeably(self.last_stage_after, soonest)))
    }
}

/// Removes the words that contain digits: times, process ids, ports, hashes.
fn without_numbers(text: &str) -> String {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric());
    words.filter(|word| !word.bytes().any(|byte| byte.is_ascii_digit())).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use guest::answers::journal::message_id;

    const UNIT: &str = "k3s-server.service";
    const TIMEOUT: &str = "level=fatal msg=\"apiserver exited: failed to retrieve openAPI spec: request timed out\"";
    const FLAG: &str = "level=fatal msg=\"flag provided but not defined: -no-such-flag\"";

    /// Simulated journals of several nodes.
    #[derive(Default)]
    struct Journals {
        starts: Starts,
        now_s: u64,
        disturbed: bool,
    }

    impl Journals {
        fn of(nodes: &[&str]) -> Self {
            let mut journals = Self::default();
            nodes.iter().for_each(|node| journals.starts.expect(node, UNIT, 0));
            journals
        }

        fn entry(&mut self, node: &str, after_s: u64, more: serde_json::Value) -> Option<StuckK3s> {
            self.now_s += after_s;
            let mut fields = json!({
                "__CURSOR": "c", "__REALTIME_TIMESTAMP": "1", "__MONOTONIC_TIMESTAMP": (self.now_s * 1_000_000).to_string(),
            });
            fields.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            self.starts.take(node, &JournalEntry::parse(fields.to_string().as_bytes()).unwrap(), self.disturbed)
        }

        fn log(&mut self, node: &str, after_s: u64, message: &str) {
            let of_unit = json!({ "_TRANSPORT": "stdout", "_SYSTEMD_UNIT": UNIT, "MESSAGE": message });
            assert_eq!(self.entry(node, after_s, of_unit), None);
        }

        /// k3s exits, and is started again.
        fn exit_and_restart(&mut self, node: &str) -> Option<StuckK3s> {
            assert_eq!(self.systemd(node, message_id::UNIT_PROCESS_EXIT), None);
            self.systemd(node, message_id::UNIT_RESTART_SCHEDULED)
        }

        fn systemd(&mut self, node: &str, id: &str) -> Option<StuckK3s> {
            let of_systemd = json!({
                "_TRANSPORT": "journal", "_PID": "1", "_UID": "0", "_COMM": "systemd", "MESSAGE_ID": id, "UNIT": UNIT,
                "EXIT_CODE": "exited", "EXIT_STATUS": "1", "MESSAGE": format!("message {id}"),
            });
            self.entry(node, 0, of_systemd)
        }

        fn up(&mut self, node: &str) {
            assert_eq!(self.systemd(node, message_id::UNIT_STARTED), None);
        }

        /// A start that reaches some stages, ten seconds apart, and ends after some more time.
        fn start(&mut self, node: &str, stages: usize, then_s: u64, last_word: &str) -> Option<StuckK3s> {
            for stage in &STAGES[..stages] {
                self.log(node, 10, stage);
            }
            let now = self.now_s;
            self.log(node, then_s, &format!("time=\"{now}\" {last_word}"));
            self.exit_and_restart(node)
        }
    }

    #[test]
    fn the_same_end_three_times_without_progress_is_hopeless() {
        let mut journals = Journals::of(&["server-1"]);
        assert_eq!(journals.start("server-1", 1, 1, FLAG), None);
        assert_eq!(journals.start("server-1", 1, 1, FLAG), None);
        let hopeless = journals.start("server-1", 1, 1, FLAG).unwrap();
        assert_eq!((hopeless.ends, hopeless.same), (3, true));
        assert!(hopeless.fatal_message.contains("no-such-flag"), "{hopeless:?}");
    }

    #[test]
    fn a_lost_lease_is_the_reason_of_an_exit() {
        let lost = r#"E1226 10:00:00.000001     612 server.go:309] "Leaderelection lost""#;
        let mut journals = Journals::of(&["server-1"]);
        let stuck = (0..3).find_map(|_| journals.start("server-1", 1, 1, lost)).unwrap();
        assert!(stuck.fatal_message.ends_with(lost), "{stuck:?}");
    }

    #[test]
    fn better_start_resets_the_count() {
        for better in [(6, 60), (5, 90)] {
            let mut journals = Journals::of(&["server-1"]);
            assert_eq!(journals.start("server-1", 5, 60, TIMEOUT), None);
            assert_eq!(journals.start("server-1", 5, 60, TIMEOUT), None);
            assert_eq!(journals.start("server-1", better.0, better.1, TIMEOUT), None, "{better:?}");
            assert_eq!(journals.start("server-1", better.0, better.1, TIMEOUT), None, "{better:?}");
            assert!(journals.start("server-1", better.0, better.1, TIMEOUT).is_some(), "{better:?}");
        }
        // A start that gets as far, but sooner, is better: the work of the first start is already done.
        let mut journals = Journals::of(&["server-1"]);
        for pause_s in [60, 40, 25, 10] {
            journals.log("server-1", 0, STAGES[0]);
            journals.log("server-1", pause_s, STAGES[1]);
            journals.log("server-1", 70 - pause_s, TIMEOUT);
            assert_eq!(journals.exit_and_restart("server-1"), None, "{pause_s}");
        }
    }

    #[test]
    fn a_k3s_that_comes_back_is_never_given_up() {
        let mut journals = Journals::of(&["server-1"]);
        for _ in 0..20 {
            assert_eq!(journals.start("server-1", 5, 60, TIMEOUT), None);
            assert_eq!(journals.start("server-1", 5, 60, TIMEOUT), None);
            journals.log("server-1", 10, STAGES[0]);
            journals.up("server-1");
            journals.log("server-1", 360, "F1121 02:44:00.872970       1 server.go:205] leaderelection lost");
            assert_eq!(journals.exit_and_restart("server-1"), None);
        }
    }

    /// Observed with real k3s on a starved host: the joining k3s exits whenever it cannot reach the first server.
    #[test]
    fn joining_node_is_not_blamed_for_the_first_server() {
        let mut journals = Journals::of(&["server-1"]);
        journals.up("server-1");
        journals.starts.expect("server-2", UNIT, 0);
        // The first server is up, but answers no requests.
        for _ in 0..10 {
            let eof = "level=fatal msg=\"failed to get CA certs: https://192.168.1.1:6443/cacerts: EOF\"";
            assert_eq!(journals.start("server-2", 1, 1, eof), None);
        }
        // The first server is down.
        journals.log("server-1", 10, "F1121 02:44:00.872970       1 server.go:205] leaderelection lost");
        assert_eq!(journals.exit_and_restart("server-1"), None);
        for _ in 0..10 {
            assert_eq!(journals.start("server-2", 1, 1, "level=fatal msg=\"not now\""), None);
        }
        // The first server is up again, so further failures are the joining node's own.
        journals.up("server-1");
        assert_eq!(journals.start("server-2", 1, 1, FLAG), None, "begun before");
        let given_up = (1..=9).find(|_| journals.start("server-2", 1, 1, FLAG).is_some());
        assert_eq!(given_up, Some(3));
    }

    #[test]
    fn repeated_component_failure_is_reported_with_its_message() {
        let mut journals = Journals::of(&["server-1"]);
        let mut given_up = None;
        for _ in 0..3 {
            journals.log("server-1", 1, "level=error msg=\"Shutdown request received: \\\"kubelet exited: no\\\"\"");
            journals.log("server-1", 0, "level=info msg=\"the other parts stop\"");
            given_up = journals.systemd("server-1", message_id::UNIT_RESTART_SCHEDULED);
        }
        let hopeless = given_up.unwrap();
        assert!(hopeless.same && hopeless.fatal_message.contains("kubelet exited: no"), "{hopeless:?}");
    }

    /// systemd does not log an exit with status 0.
    #[test]
    fn server_restarted_without_an_exit_entry_counts_as_down() {
        let mut journals = Journals::of(&["server-1"]);
        journals.up("server-1");
        journals.starts.expect("server-2", UNIT, 0);
        assert_eq!(journals.systemd("server-1", message_id::UNIT_RESTART_SCHEDULED), None);
        for _ in 0..10 {
            assert_eq!(journals.start("server-2", 1, 1, FLAG), None);
        }
    }

    #[test]
    fn while_a_step_disturbs_the_cluster_any_other_node_may_be_away() {
        let mut journals = Journals { disturbed: true, ..Journals::of(&["server-2"]) };
        for _ in 0..10 {
            let silent = "level=fatal msg=\"Error: preparing server: failed to bootstrap cluster data: failed to check if \
                          bootstrap data has been initialized: failed to validate token: failed to get CA certs: Get \
                          \\\"https://192.168.200.1:6443/cacerts\\\": context deadline exceeded\"";
            assert_eq!(journals.start("server-2", 1, 1, silent), None);
        }
        let given_up = |journals: &mut Journals| (1..=9).find(|_| journals.start("server-2", 1, 1, FLAG).is_some());
        assert_eq!(given_up(&mut journals), Some(3));
        // The node is still watched, since no alarm was raised.
        assert_eq!((1..=2).find(|_| journals.start("server-2", 1, 1, FLAG).is_some()), None);
        journals.disturbed = false;
        journals.starts.forget_ends(|_| true);
        assert_eq!(given_up(&mut journals), Some(3), "the ends during the disturbance do not count");
    }

    #[test]
    fn exits_with_no_or_differing_messages_take_longer_to_detect() {
        let mut journals = Journals::of(&["server-1"]);
        let ends: Vec<_> = (0..6).map(|_| journals.exit_and_restart("server-1")).collect();
        assert!(ends[..5].iter().all(Option::is_none), "{ends:?}");
        assert_eq!(
            ends[5],
            Some(StuckK3s {
                ends: 6,
                same: false,
                fatal_message: format!("message {}", message_id::UNIT_PROCESS_EXIT)
            })
        );
        let mut journals = Journals::of(&["server-1"]);
        let messages = ["a", "b", "c", "d", "e", "f"].map(|word| format!("level=fatal msg={word}"));
        let given_up = messages.iter().position(|word| journals.start("server-1", 1, 1, word).is_some());
        assert_eq!(given_up, Some(5));
    }

    #[test]
    fn only_expected_starts_are_counted() {
        let mut journals = Journals::default();
        for _ in 0..9 {
            assert_eq!(journals.start("server-1", 1, 1, FLAG), None);
        }
        let now_us = journals.now_s * 1_000_000;
        journals.starts.expect("server-1", UNIT, now_us + 1);
        assert_eq!(journals.exit_and_restart("server-1"), None);
        let given_up = (1..=9).find(|_| journals.start("server-1", 1, 1, FLAG).is_some());
        assert_eq!(given_up, Some(3));
    }
}
