//! Says how far the last start of k3s has got, in logs that show neither a failure nor a success.

use support::text::human_ms;

use crate::catalogue::{Meaning, Sign};
use crate::classify::Classifier;
use crate::moment::Moment;
use crate::verdict::EvidenceLine;

const HEARTBEAT_ADVICE: &str = "if its node is Ready and its unit stays `activating`, k3s may be waiting for a new \
    heartbeat of the node: allow five more minutes, or set `disable-network-policy` on the servers";
const CONTAINERD_ADVICE: &str =
    "containerd logs its own errors in /var/lib/rancher/k3s/agent/containerd/containerd.log";

/// The state of k3s at the end of its log.
pub(super) enum LastStart {
    /// It keeps logging what it waits for.
    Waits(EvidenceLine),
    /// It may be waiting for its node's heartbeat, which it does without logging anything.
    Silent,
    /// It has come up on every node, with these lines, and has run for at least this long.
    Up { lines: Vec<EvidenceLine>, seconds: u64 },
}

impl LastStart {
    /// A wait that k3s names outranks one that is guessed.
    pub(super) fn of(all: &Classifier) -> Option<Self> {
        let silent = || all.tally.nodes().any(|node| may_await_heartbeat(all, node)).then_some(Self::Silent);
        named_wait(all).or_else(silent).or_else(|| up(all))
    }

    pub(super) fn reason(&self) -> String {
        match self {
            Self::Waits(line) => format!("k3s keeps logging until the end: {}", crate::plain_message(&line.text)),
            Self::Silent => "the agent has started flannel, but has not reported that it is up".to_owned(),
            Self::Up { seconds, .. } => {
                format!("k3s came up, and no failure was seen in the {} that follow", human_ms(seconds * 1000))
            }
        }
    }

    pub(super) fn advice(&self) -> Option<&'static str> {
        match self {
            Self::Waits(line) => line.text.contains("Waiting for containerd").then_some(CONTAINERD_ADVICE),
            Self::Silent => Some(HEARTBEAT_ADVICE),
            Self::Up { .. } => None,
        }
    }

    /// Puts its own lines first. Of what was logged before k3s came up, only failures still matter.
    pub(super) fn revise(&self, all: &Classifier, evidence: &mut Vec<EvidenceLine>) {
        match self {
            Self::Waits(line) => {
                evidence.retain(|other| other.text != line.text);
                evidence.insert(0, line.clone());
            }
            Self::Silent => {}
            Self::Up { lines, .. } => {
                let has_failed = |line: &EvidenceLine| {
                    all.compiled.signs.iter().any(|one| one.sign.name == line.sign && is_failure(&one.sign))
                };
                evidence.retain(|other| {
                    has_failed(other) || lines.iter().any(|up| up.node == other.node && other.at > up.at)
                });
                evidence.splice(0..0, lines.iter().cloned());
            }
        }
    }
}

fn named_wait(all: &Classifier) -> Option<LastStart> {
    let (tail, up) = (all.last_words.of(None)?, all.compiled.shipped_sign("k3s-up")?);
    let wait = tail.last_wait.as_ref()?.as_evidence(&tail.origin, "lasting-wait", "k3s is still waiting");
    let is_over =
        all.tally.counted_by_node(up).any(|(_, seen)| seen.last.origin == wait.origin && seen.last.line > wait.line);
    (!is_over).then_some(LastStart::Waits(wait))
}

fn last_seen(all: &Classifier, node: usize, sign: &str) -> Option<Moment> {
    Some(all.tally.get(node, all.compiled.shipped_sign(sign)?)?.last.moment)
}

/// Whether the last start of an agent got as far as flannel, and has neither finished nor ended.
fn may_await_heartbeat(all: &Classifier, node: usize) -> bool {
    let Some(start) = last_seen(all, node, "agent-starts") else { return false };
    let follows = |sign| last_seen(all, node, sign).is_some_and(|seen| seen.is_later_than(start));
    follows("flannel-runs") && !["k3s-up", "deliberate-stop"].into_iter().any(follows)
}

/// Whether a sign is a failure that a healthy start does not show.
pub(super) fn is_failure(sign: &Sign) -> bool {
    matches!(sign.meaning, Meaning::Fatal | Meaning::FatalUnlessRecovered) && !sign.at_startup
}

fn up(all: &Classifier) -> Option<LastStart> {
    let (sign, starts) = (all.compiled.shipped_sign("k3s-up")?, all.compiled.shipped_sign("k3s-starts"));
    let of_node = |node| {
        let up = &all.tally.get(node, sign)?.last;
        let has_ended = all.compiled.signs.iter().enumerate().any(|(index, other)| {
            let ends_it = is_failure(&other.sign) || other.sign.meaning == Meaning::Deliberate || Some(index) == starts;
            ends_it
                && all
                    .tally
                    .counted_by_node(index)
                    .any(|(on, seen)| on == node && seen.last.moment.is_later_than(up.moment))
        });
        let seconds = u64::try_from(all.last_words.named(&up.origin)?.end_s? - up.moment.at?.as_second()).ok()?;
        (!has_ended).then(|| (all.evidence_line(sign, node, up), seconds))
    };
    let nodes = all.tally.nodes().filter(|&node| all.tally.last_seen(node).is_some());
    let (lines, seconds): (Vec<_>, Vec<_>) = nodes.map(of_node).collect::<Option<_>>()?;
    Some(LastStart::Up { lines, seconds: seconds.into_iter().min().filter(|seconds| *seconds > 0)? })
}
