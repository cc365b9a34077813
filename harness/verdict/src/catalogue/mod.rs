//! Types and validation of the failure catalogue. The failure modes themselves are YAML files in `harness/catalogue/`.
//!
//! A mode names its signs (lines that programs print) and its rules (which signs together are sufficient to name the mode).
//! The types are plain serde data; [`Catalogue::from_modes`] checks and compiles them.

mod compile;
mod effect;
mod pattern;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use self::compile::{Anchors, compile_rules, compile_signs, prefilter};
pub(crate) use self::compile::{Compiled, CompiledRule, CompiledSign};
pub use self::effect::Effect;
pub(crate) use self::pattern::Pattern;
use crate::blame::{self, Blame};
use crate::disturbance::DeliberateCause;
use crate::error::CatalogueError;
use crate::evidence::SourceKind;
use crate::phase::Phase;
use crate::verdict::Confidence;

/// Maximum number of signs in a catalogue.
pub const SIGNS_MAX: usize = 1024;
/// Minimum anchor length, in bytes. Shorter anchors occur in so many lines that the prefilter would reject few.
pub const ANCHOR_BYTES_MIN: usize = 4;
/// Maximum compiled size of a regular expression, in bytes.
const REGEX_SIZE_MAX: usize = 64 << 20;

/// The category of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Class {
    /// Passes on retry; something was too slow.
    Timing,
    /// Left-over or contradictory state.
    State,
    /// CPU, memory, disk or I/O ran out.
    Resource,
    /// The wrong file.
    Artifact,
    /// The scenario or the site is set up wrongly.
    Configuration,
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Timing => "timing",
            Self::State => "state",
            Self::Resource => "resource",
            Self::Artifact => "artifact",
            Self::Configuration => "configuration",
        })
    }
}

/// The purpose of a catalogue entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Default, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// A failure mode: its id becomes the verdict's id.
    #[default]
    Failure,
    /// A failure that resembles a failure mode but is not one. The verdict explains it without an id.
    LookAlike,
    /// Signs shared by other modes. Never becomes a verdict.
    Shared,
}

/// What a sign means by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Meaning {
    /// An unrecoverable failure.
    Fatal,
    /// Ends the run unless the unit recovers within its allowance.
    FatalUnlessRecovered,
    /// A symptom of a problem, not its cause.
    Symptom,
    /// Makes a failure more likely.
    Contributing,
    /// Shows that the system is healthy or has recovered.
    Recovery,
    /// Shows an intentional action, such as a stop or shutdown.
    Deliberate,
    /// Neither good nor bad; only matters to rules that refer to it.
    Neutral,
    /// Reports the result of a job, tool or unit: see [`Sign::ending`].
    Ending,
}

/// The kind of thing whose result is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum EndingScope {
    /// A CI job or an entire test. Its final result is the result of the log.
    Job,
    /// A tool's summary (go test, pytest, ansible, make …).
    Tool,
    /// A single command. Scripts often continue after one, so its result only counts near the end of the log.
    Command,
    /// A systemd unit. Its failure does not count if it was stopped deliberately or recovered.
    Unit,
    /// The state of an object such as a pod or node. Like a command, but counts farther from the end of the log.
    State,
}

/// The reported result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum EndingWord {
    /// It failed.
    Failed,
    /// It passed.
    Passed,
    /// It recovered. This cancels an earlier failure but does not count as a success.
    Recovered,
    /// It has announced its last test, in the group `who`.
    Planned,
    /// This test passed. That is the reporter's pass if it is the one that was announced.
    Completed,
}

/// The result that a job, tool or unit reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Ending {
    /// The reporter (`gitlab`, `go test`). A later result from the same reporter overrides an earlier one. If the
    /// pattern has a group `who`, its value also distinguishes reporters.
    pub of: String,
    /// The kind of thing that ended.
    pub scope: EndingScope,
    /// The result.
    pub word: EndingWord,
    /// Marks the pass of a test suite. It overrides earlier failures of commands and states in its log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tests: bool,
}

/// A count within a time window.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Counts {
    /// Minimum number of occurrences, up to 1000.
    pub at_least: u32,
    /// The time window, in seconds. Lines without a timestamp count as inside it.
    pub within_s: u64,
    /// Minimum time for which the sign must keep occurring, in seconds, with no gap longer than `within_s`.
    /// A sign of `recovered_by` starts that time anew.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lasting_s: Option<u64>,
}

/// A timeout of k3s, etcd or one of their components.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TimeOut {
    /// The length and purpose of the timeout.
    pub says: String,
    /// Whether the timeout is fixed, so that no flag can extend it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fixed: bool,
}

/// A line that programs print.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Sign {
    /// The name, unique among all modes in the same folder.
    pub name: String,
    /// What the sign means by itself.
    pub meaning: Meaning,
    /// A one-clause description, shown in the verdict.
    pub says: String,
    /// The kind of failure that the line shows, if any. Only a mode that can cause it then explains the failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<Effect>,
    /// The timeout that this line reports as expired, if any. The verdict mentions it if the host was short of CPU.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_out: Option<TimeOut>,
    /// Literal strings, at least one of which occurs in every match. They act as a prefilter for the pattern. They must
    /// not contain quotes, backslashes or `<>&`, so that they survive JSON wrapping.
    pub anchors: Vec<String>,
    /// Regular expression over the unwrapped line.
    pub pattern: String,
    /// Regular expression that cancels the match.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unless: Option<String>,
    /// Regular expression that cancels the match if it matches the pattern's group `thing`. The rest of the line is
    /// ignored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unless_thing: Option<String>,
    /// Marks a sign of recovery that only reports the start of a unit. If earlier starts were followed by failures, it
    /// counts only once the unit has stayed up longer than it did then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub start: bool,
    /// Marks a line that a healthy start also prints. It only shows a failure if it persists, or if something fails.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub at_startup: bool,
    /// Match only lines that a CI system marked as errors.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub marked: bool,
    /// For [`Meaning::Ending`]: the reporter and the result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ending: Option<Ending>,
    /// Programs that can print the line; empty means any. Lines of an unknown program always qualify.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<SourceKind>,
    /// How often the sign must occur before it counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counts: Option<Counts>,
    /// Lines that must match. The catalogue's tests check them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub examples: Vec<String>,
    /// For a sign of failure shared by many modes: the signs that show recovery when they occur later on the same node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recovered_by: Vec<String>,
    /// Lines that contain an anchor and must not match.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_examples: Vec<String>,
}

/// Which nodes the signs of a rule have to be on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Default, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Scope {
    /// All on one node (lines of unknown nodes count as one node).
    #[default]
    Node,
    /// Anywhere in the lab.
    Lab,
}

/// When an excluding sign must occur, relative to the last sign of the rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Default, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum When {
    /// Before the last sign.
    Before,
    /// Before or after the last sign.
    #[default]
    Any,
}

/// A sign that cancels a rule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Exclude {
    /// The name of the sign.
    pub sign: String,
    /// When it must occur, relative to the last sign of the rule.
    #[serde(default)]
    pub when: When,
    /// Maximum distance in seconds; unlimited if omitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub within_s: Option<u64>,
    /// The nodes on which it must occur. Defaults to the scope of the rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<Scope>,
    /// Whether the rule still applies if it first matched more than `within_s` away from the sign.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub whole: bool,
    /// Signs that end its effect when they occur between it and the last sign of the rule.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub until: Vec<String>,
}

/// When a matching rule ends a wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Default, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum EndsWait {
    /// Immediately.
    AtOnce,
    /// Unless one of `unless_recovered_by` or `recovered_by` is seen within `allowance_s`.
    AfterAllowance,
    /// Never. The rule only identifies the failure afterwards.
    #[default]
    Never,
}

/// What the signs of a rule establish.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Default, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Shows {
    /// The mode's cause. The verdict has its id, blame and remedy.
    #[default]
    Cause,
    /// Only a symptom, which other causes have too. The verdict says what was seen, and lists possibilities.
    Symptom,
}

/// Signs that together are sufficient for a mode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// Name, unique within the mode.
    pub name: String,
    /// Whether the signs establish the mode's cause, or only a symptom.
    #[serde(default)]
    pub shows: Shows,
    /// For a symptom: the modes that have it, the most likely first. The default is the rule's own mode.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub possibilities: Vec<String>,
    /// Replaces the mode's `worst_effect` for these signs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worst_effect: Option<Effect>,
    /// Groups of signs. At least one sign of each group must have been seen.
    pub all: Vec<Vec<String>>,
    /// Groups must be seen in the order given.
    #[serde(default)]
    pub ordered: bool,
    /// Whether the signs must refer to the same address, taken from the group `address` of each pattern that has one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub same_address: bool,
    /// Whether the last group must have been seen with two different values, taken from the pattern's group `value`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub values_differ: bool,
    /// Maximum time from the sign of the first group to that of the last, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub within_s: Option<u64>,
    /// Whether the signs must be on one node or can be anywhere in the lab.
    #[serde(default)]
    pub scope: Scope,
    /// Signs that cancel the rule.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub none: Vec<Exclude>,
    /// Signs that cancel the rule when seen at least as often as the signs of its first group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outnumbered_by: Vec<String>,
    /// Signs that cancel the rule when seen on the same node after its last sign.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unless_recovered_by: Vec<String>,
    /// Signs that stop the rule from ending a wait after its allowance. The rule still identifies the failure
    /// afterwards.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recovered_by: Vec<String>,
    /// Apply the rule only if nothing else explains the failure.
    #[serde(default)]
    pub last_resort: bool,
    /// Marks a rule whose signs report a check by the harness. In a run, it outweighs all rules about log lines.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub measured: bool,
    /// Whether and when a match ends a wait.
    #[serde(default)]
    pub ends_wait: EndsWait,
    /// Time allowed for recovery before the rule ends a wait, in seconds on a full-speed guest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowance_s: Option<u64>,
    /// The confidence of a verdict based on this rule.
    pub confidence: Confidence,
    /// Why these signs are sufficient.
    pub because: String,
    /// What these signs leave open, unless a sign of the mode's `confirmed_by` was seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unconfirmed: Option<String>,
}

/// A remedy that applies if a given sign was seen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemedyIf {
    /// The name of the sign.
    pub sign: String,
    /// Regular expression that the sign's line must also match. Its named groups replace `{NAME}` in the texts below.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pattern: Option<String>,
    /// Replaces the name of the mode in the verdict.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Replaces the summary of the mode in the verdict.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<String>,
    /// What to do, in order.
    pub remedy: Vec<String>,
}

/// A failure mode, a look-alike, or a set of shared signs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Mode {
    /// `FM-1`…`FM-7`, or another id for any other entry.
    pub id: String,
    /// The purpose of this entry.
    #[serde(default)]
    pub kind: Kind,
    /// Short name.
    pub name: String,
    /// A description of the failure in one or two sentences.
    pub summary: String,
    /// The category of the failure.
    pub class: Class,
    /// Who is to blame.
    #[serde(deserialize_with = "blame::deserialize_attributed")]
    #[schemars(schema_with = "blame::somebody_schema")]
    pub attribution: Blame,
    /// The worst kind of failure that this mode can cause. It never explains a worse one. By default, it can cause any.
    #[serde(default, skip_serializing_if = "Effect::is_default")]
    pub worst_effect: Effect,
    /// Which deliberate disturbances can cause this failure. While one is active, the failure does not end a wait.
    #[serde(default, skip_serializing_if = "DeliberateCause::is_default")]
    pub deliberate_cause: DeliberateCause,
    /// Phases in which the failure can occur; empty means any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub phases: Vec<Phase>,
    /// The signs that this mode defines.
    #[serde(default)]
    pub signs: Vec<Sign>,
    /// Combinations of signs that are sufficient to identify this mode.
    #[serde(default)]
    pub rules: Vec<Rule>,
    /// Modes whose signs are consequences of this one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub explains: Vec<String>,
    /// Modes that make this one more likely.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub contributing: Vec<String>,
    /// Failure modes that this look-alike could be mistaken for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub looks_like: Vec<String>,
    /// Signs that establish this mode's cause if one of its rules shows a symptom.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub confirmed_by: Vec<String>,
    /// The one check that tells this mode from others with the same symptom, as it follows "if".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<String>,
    /// What to do, in order.
    #[serde(default)]
    pub remedy: Vec<String>,
    /// Alternative remedies that apply if a given sign was seen. The first that applies is used.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remedy_if: Vec<RemedyIf>,
    /// An alternative remedy that applies if measurements show that the host was not short of CPU.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remedy_host_idle: Vec<String>,
    /// Additional remedies for runs of this harness.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remedy_in_run: Vec<String>,
    /// Additional remedies for runs that left the timeouts of k3s at their defaults.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remedy_unscaled: Vec<String>,
    /// What this harness does to prevent the failure.
    #[serde(default)]
    pub prevention: Vec<String>,
    /// Where to read more.
    #[serde(default)]
    pub references: Vec<String>,
}

/// A checked and compiled catalogue; cheap to clone.
#[derive(Debug, Clone)]
pub struct Catalogue {
    pub(crate) inner: Arc<Compiled>,
}

impl Catalogue {
    /// Checks and compiles modes.
    ///
    /// # Errors
    ///
    /// [`CatalogueError`] for ids or sign names that clash, patterns that do not compile, and names of modes or signs that
    /// do not exist.
    pub fn from_modes(modes: Vec<Mode>) -> Result<Self, CatalogueError> {
        let mut mode_index: HashMap<String, usize> = HashMap::new();
        for (index, mode) in modes.iter().enumerate() {
            if mode_index.insert(mode.id.clone(), index).is_some() {
                return Err(CatalogueError::DuplicateMode { id: mode.id.clone() });
            }
        }
        for mode in &modes {
            let fields =
                [("explains", &mode.explains), ("contributing", &mode.contributing), ("looks_like", &mode.looks_like)];
            let possibilities = mode.rules.iter().map(|rule| ("possibilities", &rule.possibilities));
            for (field, targets) in fields.into_iter().chain(possibilities) {
                if let Some(target) = targets.iter().find(|t| !mode_index.contains_key(*t)) {
                    return Err(CatalogueError::UnknownMode { mode: mode.id.clone(), field, target: target.clone() });
                }
            }
        }
        compile::check_patterns(&modes)?;
        let (signs, sign_index) = compile_signs(&modes)?;
        compile::check_remedies(&modes, &sign_index)?;
        let rules = compile_rules(&modes, &sign_index)?;
        let refers_to = |sign: usize, rule: usize| rules[rule].all.iter().any(|group| group.contains(&sign));
        let rules_of_sign =
            (0..signs.len()).map(|sign| (0..rules.len()).filter(|&n| refers_to(sign, n)).collect()).collect();
        let prefilter = prefilter(&signs)?;
        let anchors = Anchors::new(&signs)?;
        Ok(Self { inner: Arc::new(Compiled { modes, signs, rules, rules_of_sign, prefilter, anchors }) })
    }

    /// All modes, in the order given.
    #[must_use]
    pub fn modes(&self) -> &[Mode] {
        &self.inner.modes
    }

    /// Looks up a mode by id, ignoring case.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<&Mode> {
        self.inner.modes.iter().find(|m| m.id.eq_ignore_ascii_case(id))
    }

    /// The anchors of all signs, sorted, for comparison with `grep -F`.
    #[must_use]
    pub fn anchors(&self) -> Vec<&str> {
        let mut all: Vec<&str> =
            self.inner.signs.iter().flat_map(|s| s.sign.anchors.iter().map(String::as_str)).collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// The signs that match a line.
    pub fn signs_of(&self, line: &str) -> impl Iterator<Item = &Sign> {
        self.inner.signs.iter().filter(move |sign| !sign.sign.marked && sign_matches(sign, line)).map(|sign| &sign.sign)
    }

    /// The `examples` that their sign does not match and the `not_examples` that it does, as (mode, sign, line).
    #[must_use]
    pub fn wrong_examples(&self) -> Vec<(&str, &str, &str)> {
        let mut out = Vec::new();
        for sign in &self.inner.signs {
            let wrong = sign.sign.examples.iter().filter(|e| !sign_matches(sign, e));
            let wrong = wrong.chain(sign.sign.not_examples.iter().filter(|e| sign_matches(sign, e)));
            let id = self.inner.modes[sign.mode].id.as_str();
            out.extend(wrong.map(|example| (id, sign.sign.name.as_str(), example.as_str())));
        }
        out
    }

    /// The patterns, for `grep -E`. Marked signs are omitted: they match any line, and only count if a CI system marked
    /// the line as an error.
    #[must_use]
    pub fn patterns(&self) -> Vec<&str> {
        let signs = self.inner.signs.iter().map(|s| &s.sign);
        signs.filter(|sign| !sign.marked).map(|sign| sign.pattern.as_str()).collect()
    }
}

/// Whether a sign matches a line in isolation, as needed for the catalogue's examples.
fn sign_matches(sign: &CompiledSign, text: &str) -> bool {
    let line = crate::line::LineReader::new().read(text.as_bytes());
    let kind = line.kind;
    let from = sign.sign.sources.is_empty() || kind == SourceKind::Unknown || sign.sign.sources.contains(&kind);
    let anchored = sign.sign.anchors.iter().any(|anchor| text.contains(anchor.as_str()));
    from && anchored && sign.pattern.is_match(&line.message) && crate::false_matches::counts(sign, &line)
}
