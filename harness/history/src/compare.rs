//! Compares two runs: what differs between them, and what differed first.

use serde::Serialize;

use crate::run::{IndexedRun, PhaseDuration};

/// A phase counts as much slower if it took at least this many times as long …
const LONGER_TIMES: u64 = 2;
/// … and at least this many milliseconds more.
const LONGER_MS: u64 = 5_000;

/// How two runs differ.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Comparison {
    /// Differences in what was tested. They may explain all other differences.
    pub inputs: Vec<Difference>,
    /// The first phase that ended differently or was much slower in one run. A phase that passed and exists in only one
    /// run is chosen only if nothing else differs.
    pub first: Option<PhasePair>,
    /// The first phase that ended differently, if it is not the same as `first`.
    pub first_end: Option<PhasePair>,
    /// Differences in what was tested, from which sources and on which machine.
    pub conditions: Vec<Difference>,
    /// All phases, in the order of the first run.
    pub phases: Vec<PhasePair>,
    /// Signs that only the first run's evidence has.
    pub only_first: Vec<String>,
    /// Signs that only the second run's evidence has.
    pub only_second: Vec<String>,
}

/// A fact in which the two runs differ.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Difference {
    /// The name of the fact.
    pub what: String,
    /// The first run's value; `unknown` if it is not known.
    pub first: String,
    /// The second run's value.
    pub second: String,
}

/// A phase in both runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PhasePair {
    pub phase: String,
    /// The node, if the phase runs per node. If a step targeted different nodes, this is the first run's.
    pub node: Option<String>,
    /// How it went in the first run; `None` if the run did not reach it.
    pub first: Option<PhaseDuration>,
    /// How it went in the second run.
    pub second: Option<PhaseDuration>,
    /// Whether it ended differently, or took much longer in one of them.
    pub differs: bool,
}

impl PhasePair {
    /// Whether it ended differently.
    #[must_use]
    pub fn ends_differ(&self) -> bool {
        let end = |took: &Option<PhaseDuration>| took.as_ref().map(|took| took.outcome.clone());
        self.differs && end(&self.first) != end(&self.second)
    }

    /// The node, if the phase runs per node: `server-1`. If a step targeted a different node in each run, both:
    /// `server-1, server-2`.
    #[must_use]
    pub fn nodes(&self) -> Option<String> {
        let mut nodes: Vec<&str> =
            [&self.first, &self.second].into_iter().filter_map(|took| took.as_ref()?.node.as_deref()).collect();
        nodes.dedup();
        Some(nodes.join(", ")).filter(|nodes| !nodes.is_empty())
    }

    /// Whether the phase passed and exists in only one run: a step that was added, or that the other run did not reach.
    fn is_unpaired_pass(&self) -> bool {
        match (&self.first, &self.second) {
            (Some(took), None) | (None, Some(took)) => took.outcome == "ok",
            _ => false,
        }
    }
}

/// Compares two runs.
#[must_use]
pub fn compare(first: &IndexedRun, second: &IndexedRun) -> Comparison {
    let phases = phases(&first.details.phases, &second.details.phases);
    let signs = |run: &IndexedRun, other: &IndexedRun| {
        let other_has = |sign: &str| other.details.evidence.iter().any(|line| line.sign == sign);
        let own = run.details.evidence.iter().filter(|line| !other_has(&line.sign));
        let mut says: Vec<String> = own.map(|line| line.says.clone()).collect();
        says.dedup();
        says
    };
    let mut inputs = [differences(&INPUTS, first, second), changed_images(first, second)].concat();
    let conditions = [inputs.clone(), differences(&CONDITIONS, first, second)].concat();
    // A value that is unknown in one run is not a difference, such as the image of a run that ended early.
    inputs.retain(|one| one.first != UNKNOWN && one.second != UNKNOWN);
    let first_where = |differs: fn(&PhasePair) -> bool| {
        let significant = phases.iter().position(|pair| differs(pair) && !pair.is_unpaired_pass());
        significant.or_else(|| phases.iter().position(differs))
    };
    let (first_differs, first_end) = (first_where(|pair| pair.differs), first_where(PhasePair::ends_differ));
    Comparison {
        inputs,
        first: first_differs.map(|at| phases[at].clone()),
        first_end: first_end.filter(|at| Some(*at) != first_differs).map(|at| phases[at].clone()),
        conditions,
        only_first: signs(first, second),
        only_second: signs(second, first),
        phases,
    }
}

fn phases(first: &[PhaseDuration], second: &[PhaseDuration]) -> Vec<PhasePair> {
    let same_name = |a: &PhaseDuration, b: &PhaseDuration| without_number(&a.phase) == without_number(&b.phase);
    let same = |a: &PhaseDuration, b: &PhaseDuration| a.node == b.node && same_name(a, b);
    // A step's node may be determined only at run time, and differ between runs.
    let moved = |one: &PhaseDuration, others: &[PhaseDuration]| {
        one.node.is_some() && without_number(&one.phase).1 && !others.iter().any(|other| same(one, other))
    };
    let mut pairs: Vec<(Option<&PhaseDuration>, Option<&PhaseDuration>)> =
        first.iter().map(|one| (Some(one), None)).collect();
    // A phase that only the second run has is placed after the phase that comes before it there.
    let mut after = 0;
    for other in second {
        // A phase may have several parts without a node, and steps may share a name; these are paired in their order.
        let find = |is_like: &dyn Fn(&PhaseDuration) -> bool| {
            pairs.iter().position(|(one, taken)| taken.is_none() && one.is_some_and(is_like))
        };
        let like = find(&|one| same(one, other))
            .or_else(|| find(&|one| same_name(one, other) && moved(one, second)).filter(|_| moved(other, first)));
        match like {
            Some(at) => {
                pairs[at].1 = Some(other);
                after = at + 1;
            }
            None => {
                pairs.insert(after, (None, Some(other)));
                after += 1;
            }
        }
    }
    pairs.into_iter().map(|(first, second)| pair(first, second)).collect()
}

/// Returns a phase's name without its step number, and whether it is a step. The number changes when an earlier step is
/// added.
fn without_number(phase: &str) -> (&str, bool) {
    let step = phase.strip_prefix("step ").and_then(|step| step.split_once(' '));
    step.map_or((phase, false), |(_, name)| (name, true))
}

fn pair(first: Option<&PhaseDuration>, second: Option<&PhaseDuration>) -> PhasePair {
    let differs = match (first, second) {
        (Some(a), Some(b)) => {
            let (less, more) = (a.elapsed_ms.min(b.elapsed_ms), a.elapsed_ms.max(b.elapsed_ms));
            // The image phase does not count: its duration only shows whether the image had to be built.
            let is_longer = a.phase != "image" && more >= less.saturating_mul(LONGER_TIMES) && more - less >= LONGER_MS;
            a.outcome != b.outcome || is_longer
        }
        // A skipped phase is no difference: evidence, for example, is only collected if something failed.
        (Some(one), None) | (None, Some(one)) => one.outcome != "skipped",
        (None, None) => false,
    };
    let either = first.or(second);
    PhasePair {
        phase: either.map(|one| one.phase.clone()).unwrap_or_default(),
        node: either.and_then(|one| one.node.clone()),
        first: first.cloned(),
        second: second.cloned(),
        differs,
    }
}

/// The placeholder for an unknown value.
const UNKNOWN: &str = "unknown";

/// Reads a fact of a run; `None` if it is not known.
type Fact = fn(&IndexedRun) -> Option<String>;

const INPUTS: [(&str, Fact); 7] =
    [
        ("test", |run| Some(run.name.clone())),
        ("test definition", |run| short_digest(&run.tested.digest)),
        ("k3s", |run| Some(run.k3s.clone())),
        ("k3s binary", |run| short_digest(&run.tested.k3s_sha256)),
        ("image", |run| run.image.as_deref().and_then(short_digest)),
        ("commit", |run| run.origin.sources.as_ref().and_then(|sources| short_digest(&sources.commit))),
        ("uncommitted changes", |run| {
            let sources = run.origin.sources.as_ref()?;
            Some(sources.changes.as_deref().and_then(short_digest).unwrap_or_else(|| {
                sources.dirty.map_or(UNKNOWN, |dirty| if dirty { "some" } else { "none" }).to_owned()
            }))
        }),
    ];

/// Where it was tested from, and on which machine.
const CONDITIONS: [(&str, Fact); 9] = [
    ("branch", |run| run.origin.sources.as_ref()?.branch.clone()),
    ("runner", |run| Some(run.origin.runner.name.clone()).filter(|name| !name.is_empty())),
    ("machine", |run| Some(run.origin.runner.kind.clone()).filter(|kind| !kind.is_empty())),
    ("acceleration", |run| run.accel.clone()),
    // Rounded, so that small differences in speed do not show.
    ("guest slowdown", |run| run.slowdown.map(|slowdown| format!("{slowdown:.0}x"))),
    ("vCPUs requested", |run| run.details.host.vcpus_asked.map(|vcpus| vcpus.to_string())),
    ("CPU pressure", |run| run.details.host.cpu_pressure_some_avg10.map(|percent| round_to_tens(percent, " %"))),
    ("load", |run| run.details.host.load_1m.map(|load| format!("{load:.0}"))),
    ("caveats", |run| Some(run.details.caveats.join("; ")).filter(|caveats| !caveats.is_empty())),
];

/// The container images that both runs pulled under one name, with different digests.
fn changed_images(first: &IndexedRun, second: &IndexedRun) -> Vec<Difference> {
    let short = |digest: &str| short_digest(digest.trim_start_matches("sha256:")).unwrap_or_default();
    let changed = first.details.pulled_images.iter().filter_map(|(name, digest)| {
        let other = second.details.pulled_images.get(name).filter(|other| *other != digest)?;
        Some(Difference { what: name.clone(), first: short(digest), second: short(other) })
    });
    changed.collect()
}

fn differences(facts: &[(&'static str, Fact)], first: &IndexedRun, second: &IndexedRun) -> Vec<Difference> {
    let unknown = || UNKNOWN.to_owned();
    facts
        .iter()
        .map(|(what, fact)| (*what, fact(first), fact(second)))
        .filter(|(_, first, second)| first != second)
        .map(|(what, first, second)| Difference {
            what: what.to_owned(),
            first: first.unwrap_or_else(unknown),
            second: second.unwrap_or_else(unknown),
        })
        .collect()
}

/// Abbreviates a digest.
fn short_digest(digest: &str) -> Option<String> {
    Some(digest.chars().take(12).collect()).filter(|digest: &String| !digest.is_empty())
}

/// Formats a measurement, rounded to the nearest ten.
fn round_to_tens(value: f64, unit: &str) -> String {
    format!("{:.0}{unit}", (value / 10.0).round() * 10.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Record;

    fn took(phase: &str, outcome: &str, elapsed_ms: u64) -> PhaseDuration {
        PhaseDuration { phase: phase.to_owned(), node: None, outcome: outcome.to_owned(), elapsed_ms, attempts: 1 }
    }

    #[test]
    fn a_container_image_with_another_digest_is_a_changed_input() {
        let run = |images: &[(&str, char)]| {
            let mut run = Record::new(1).run();
            let pulled = images
                .iter()
                .map(|(name, digit)| (name.to_string(), format!("sha256:{}", digit.to_string().repeat(64))));
            run.details.pulled_images = pulled.collect();
            run
        };
        let inputs =
            compare(&run(&[("app:1", 'a'), ("db:1", 'a'), ("early:1", 'a')]), &run(&[("app:1", 'b'), ("db:1", 'a')]))
                .inputs;
        assert_eq!(inputs, [Difference { what: "app:1".to_owned(), first: "a".repeat(12), second: "b".repeat(12) }]);
    }

    #[test]
    fn first_differing_phase_is_reported() {
        let (mut good, mut bad) = (Record::new(1).run(), Record::new(2).failed("product", Some("FM-1")).run());
        good.details.phases = vec![
            took("boot", "ok", 9_000),
            took("boot", "ok", 20),
            took("primary", "ok", 10_000),
            took("join", "ok", 9_000),
        ];
        bad.details.phases = vec![
            took("boot", "ok", 12_000),
            took("boot", "ok", 90),
            took("primary", "ok", 40_000),
            took("join", "failed", 9),
        ];
        bad.origin.runner.name = "other".to_owned();
        let comparison = compare(&good, &bad);
        assert_eq!(comparison.first.unwrap().phase, "primary", "it took four times as long");
        assert_eq!(comparison.first_end.unwrap().phase, "join");
        let differs: Vec<bool> = comparison.phases.iter().map(|pair| pair.differs).collect();
        assert_eq!(differs, [false, false, true, true]);
        assert_eq!(
            comparison.conditions,
            [Difference { what: "runner".to_owned(), first: "r".to_owned(), second: "other".to_owned() }]
        );
        assert_eq!(
            (comparison.only_first.len(), &comparison.only_second[..]),
            (0, &["etcd lost its leader".to_owned()][..])
        );
        bad.details.phases.retain(|took| took.phase != "join");
        bad.details.phases.push(took("collect", "ok", 20));
        let order: Vec<String> = compare(&bad, &good).phases.into_iter().map(|pair| pair.phase).collect();
        assert_eq!(order, ["boot", "boot", "primary", "join", "collect"]);
        // Adding a step before the others does not affect how they are paired.
        good.details.phases = ["step 1 join", "step 2 the app answers", "step 3 the app answers"]
            .map(|step| took(step, "ok", 10))
            .to_vec();
        let mut more = good.clone();
        more.details.phases = ["step 1 load", "step 2 join", "step 3 the app answers", "step 4 the app answers"]
            .map(|step| took(step, "ok", 10))
            .to_vec();
        let pairs = compare(&good, &more).phases;
        let differs: Vec<(&str, bool)> = pairs.iter().map(|pair| (pair.phase.as_str(), pair.differs)).collect();
        let same = [("step 1 join", false), ("step 2 the app answers", false), ("step 3 the app answers", false)];
        assert_eq!(differs, [&[("step 1 load", true)], &same[..]].concat());
        // A step on the leader is the same step, whichever node was the leader.
        let on = |nodes: &[&str]| -> Vec<PhaseDuration> {
            let took = |node: &&str| PhaseDuration {
                node: Some((*node).to_owned()),
                ..took("step 1 node off on $LEADER", "ok", 10)
            };
            nodes.iter().map(took).collect()
        };
        let nodes = |first: &[&str], second: &[&str]| {
            let pairs = phases(&on(first), &on(second));
            pairs.iter().map(|pair| (pair.nodes().unwrap(), pair.differs)).collect::<Vec<_>>()
        };
        let same = |nodes: &str| (nodes.to_owned(), false);
        assert_eq!(nodes(&["a"], &["b"]), [same("a, b")]);
        assert_eq!(nodes(&["b", "a"], &["c", "b"]), [same("b"), same("a, c")]);
        assert_eq!(nodes(&["a"], &["a", "b"]), [same("a"), ("b".to_owned(), true)]);
        // The failed step is reported, not the step that was added before it.
        more.details.phases[2].outcome = "failed".to_owned();
        let comparison = compare(&good, &more);
        assert_eq!((comparison.first.unwrap().phase.as_str(), comparison.first_end), ("step 2 the app answers", None));
        more.details.phases[2].outcome = "ok".to_owned();
        assert_eq!(compare(&good, &more).first.unwrap().phase, "step 1 load", "there is nothing else");
        // Input differences are reported, and the time spent building an image is ignored.
        let mut standin = good.clone();
        standin.k3s = "stand-in v1 (NOT real k3s)".to_owned();
        standin.details.phases = vec![took("image", "ok", 84_600)];
        good.details.phases = vec![took("image", "ok", 0)];
        let other = compare(&good, &standin);
        assert_eq!((other.first, other.inputs.len(), other.inputs[0].what.as_str()), (None, 1, "k3s"));
        let same = compare(&good, &good);
        assert_eq!((same.first, same.conditions), (None, Vec::new()));
    }
}
