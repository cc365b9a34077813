//! A recording of a machine's disk writes, and the states that a power cut can leave.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use support::text::human_ms;

/// The name of a [`Recording`] in the folder of the run that has made it, and in the store.
pub const FILE: &str = "recording.json";
/// The limit for reading that file.
pub const FILE_MAX_BYTES: u64 = 256 << 20;
/// How many of a state's damaged files a verdict lists.
const DAMAGED_LISTED_MAX: usize = 20;
/// How many digits the id of a recording has.
pub const ID_DIGITS: usize = 32;

/// When the guest's kernel passes writes to the disks during a recording. A search has one recording for each.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, schemars::JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum WriteOrder {
    /// Names at once, and data late.
    #[default]
    NamesFirst,
    /// Each call of the program before the next begins.
    Program,
    /// What is synced, and nothing else until the end.
    SyncedOnly,
}

impl WriteOrder {
    pub const ALL: [Self; 3] = [Self::NamesFirst, Self::Program, Self::SyncedOnly];

    /// Its name in `HARNESS_STATE` and in JSON.
    #[must_use]
    pub const fn key(self) -> &'static str {
        match self {
            Self::NamesFirst => "names-first",
            Self::Program => "program",
            Self::SyncedOnly => "synced-only",
        }
    }
}

impl fmt::Display for WriteOrder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NamesFirst => "names first",
            Self::Program => "program order",
            Self::SyncedOnly => "synced only",
        })
    }
}

/// What a run does where its scenario has `any` for a moment: the value of `HARNESS_STATE`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum StateChoice {
    /// It runs the operation without a cut, and records it. `earlier` has the ids of the search's other recordings.
    Record { order: WriteOrder, earlier: Vec<String> },
    /// It boots a state of this recording, by its number from 1.
    Boot { recording: String, number: u32 },
}

impl fmt::Display for StateChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Record { order: WriteOrder::NamesFirst, earlier } if earlier.is_empty() => f.write_str("record"),
            Self::Record { order, earlier } => {
                write!(f, "record:{}", order.key())?;
                earlier.iter().try_for_each(|id| write!(f, ":{id}"))
            }
            Self::Boot { recording, number } => write!(f, "{recording}:{number}"),
        }
    }
}

impl FromStr for StateChoice {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_id = |id: &&str| id.len() == ID_DIGITS && id.bytes().all(|digit| digit.is_ascii_hexdigit());
        let expected = "expected the id of a recording, a colon and the number of a state";
        match &text.split(':').collect::<Vec<_>>()[..] {
            ["record"] => Ok(Self::Record { order: WriteOrder::NamesFirst, earlier: Vec::new() }),
            ["record", key, earlier @ ..] if earlier.iter().all(is_id) => {
                let order = WriteOrder::ALL.into_iter().find(|order| order.key() == *key);
                let order = order.ok_or("expected names-first, program or synced-only after `record:`")?;
                Ok(Self::Record { order, earlier: earlier.iter().map(ToString::to_string).collect() })
            }
            [recording, number] if is_id(recording) => {
                let number = number.parse().ok().filter(|number| *number > 0).ok_or(expected)?;
                Ok(Self::Boot { recording: (*recording).to_owned(), number })
            }
            _ => Err(expected),
        }
    }
}

impl From<StateChoice> for String {
    fn from(choice: StateChoice) -> Self {
        choice.to_string()
    }
}

impl TryFrom<String> for StateChoice {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

/// What a power cut has done to a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Damage {
    /// It has no content.
    Empty,
    /// It has its size, but only zeros.
    Zeroed,
    /// It lacks some of what was written to it.
    Truncated,
    /// It existed before the operation and after it, but not in between.
    Missing,
}

impl Damage {
    /// `ca.crt is empty`.
    #[must_use]
    pub fn of(self, path: &str) -> String {
        let state = match self {
            Self::Empty => "empty",
            Self::Zeroed => "all zeros",
            Self::Truncated => "truncated",
            Self::Missing => "missing",
        };
        format!("{path} is {state}")
    }
}

/// A file that a power cut damages during a part of the operation. Times are those of hardware.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct FileAtRisk {
    /// Its path on the node.
    pub path: String,
    /// What the cut does to it.
    pub damage: Damage,
    /// Its size after the cut.
    pub size_bytes: u64,
    /// Whether it is executable.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_program: bool,
    /// From when a cut damages it.
    pub from_ms: u64,
    /// Until when a cut damages it.
    pub to_ms: u64,
    /// The numbers of the first and the last state that have this damage.
    pub states: [u32; 2],
}

impl FileAtRisk {
    /// Equal for files that differ only in random parts of their paths, such as the id of a pod.
    #[must_use]
    pub fn key(&self) -> String {
        key_of(&self.path)
    }

    /// `/a/ca.crt is empty after a cut from 1.20 s to 31.0 s`.
    #[must_use]
    pub fn describe(&self) -> String {
        format!(
            "{} after a cut from {} to {}",
            self.damage.of(&self.path),
            human_ms(self.from_ms),
            human_ms(self.to_ms)
        )
    }
}

/// See [`FileAtRisk::key`]. A word of five or more characters counts as random if it has a digit.
#[must_use]
pub fn key_of(path: &str) -> String {
    let masked = |word: &str| {
        let name = word.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
        let is_random = name.len() >= 5 && name.contains(|c: char| c.is_ascii_digit());
        if is_random { format!("*{}", &word[name.len()..]) } else { word.to_owned() }
    };
    // The middle parts of a UUID have four digits.
    let is_uuid = |part: &str| part.len() == 36 && part.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit());
    let part = |part: &str| match is_uuid(part) {
        true => "*".to_owned(),
        false => part.split_inclusive(|c: char| !c.is_ascii_alphanumeric()).map(masked).collect(),
    };
    path.split('/').map(part).collect::<Vec<_>>().join("/")
}

/// What has happened to a file, a folder, a link or a partition between two states.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// Its path on the node, after the change. For a raw write, what messages call the partition.
    pub path: String,
    pub kind: ChangeKind,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ChangeKind {
    Renamed {
        from: String,
    },
    /// The name now refers to another file.
    Replaced,
    Created,
    Removed,
    /// Its content has changed.
    Written {
        /// Before and after.
        sizes_bytes: [u64; 2],
    },
    /// Its mode, its owner or its extended attributes have changed.
    Attributes,
    /// Its time of modification was set, and nothing in the recording writes to it.
    Touched,
    /// It is a part of a disk whose files are not compared, and was written to.
    Raw {
        /// Whether the write begins where the last one to this part has ended.
        is_sequential: bool,
    },
}

impl ChangeKind {
    /// Sorts the kinds by how much they usually explain, most first.
    #[must_use]
    pub fn rank(&self) -> u8 {
        match self {
            Self::Raw { .. } => 0,
            Self::Renamed { .. } => 1,
            Self::Replaced => 2,
            Self::Created => 3,
            Self::Removed => 4,
            Self::Written { .. } => 5,
            Self::Attributes => 6,
            Self::Touched => 7,
        }
    }

    #[must_use]
    pub fn changes_name(&self) -> bool {
        !matches!(self, Self::Written { .. } | Self::Attributes | Self::Touched | Self::Raw { .. })
    }
}

impl Change {
    #[must_use]
    pub fn folder(&self) -> &str {
        self.path.rsplit_once('/').map_or("", |(folder, _)| folder)
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = &self.path;
        match &self.kind {
            ChangeKind::Renamed { from } => {
                let new = match (from.rsplit_once('/'), path.rsplit_once('/')) {
                    (Some((old_folder, _)), Some((folder, name))) if old_folder == folder => name,
                    _ => path,
                };
                write!(f, "{from} became {new}")
            }
            ChangeKind::Replaced => write!(f, "{path} was replaced"),
            ChangeKind::Created => write!(f, "{path} was created"),
            ChangeKind::Removed => write!(f, "{path} was removed"),
            ChangeKind::Written { sizes_bytes: [old, new] } if old == new => write!(f, "{path} was written to"),
            ChangeKind::Written { sizes_bytes: [old, new] } => write!(f, "{path} went from {old} to {new} bytes"),
            ChangeKind::Raw { .. } => write!(f, "{path} was written to"),
            ChangeKind::Attributes => write!(f, "the attributes of {path} were changed"),
            ChangeKind::Touched => write!(f, "{path} was touched"),
        }
    }
}

/// What the disks hold if the power is cut during one part of the operation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskState {
    /// When that part begins, in the time of hardware. It lasts until the next state.
    pub at_ms: u64,
    /// How much of each disk's log it includes.
    pub log_bytes: Vec<u64>,
    /// The first few differences from the state before, and how many more there are.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<Change>,
    #[serde(default)]
    pub more_changes: usize,
    /// Equal for states with equal files, also in other recordings. Absent if too much has changed to compare them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<u64>,
    /// An earlier state with equal files, which is booted in its place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub same_as: Option<StateChoice>,
    /// The write that it lacks, although its part of the log has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_write: Option<Box<LostWrite>>,
}

impl DiskState {
    fn describe_changes(&self) -> Vec<String> {
        let more = (self.more_changes > 0).then(|| format!("{} more", self.more_changes));
        self.changes.iter().map(ToString::to_string).chain(more).collect()
    }
}

/// A write that was only in a disk's cache when the power failed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostWrite {
    /// The index of the disk, and where in its log the write ends.
    pub disk: usize,
    pub log_end: u64,
    /// How much of its beginning has reached the disk.
    pub kept_bytes: u64,
    /// What it writes to: the path of a file, or a part of the disk.
    pub target: String,
    /// The number of the state that has all of it.
    pub whole_state: u32,
}

impl fmt::Display for LostWrite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part = if self.kept_bytes == 0 { "a write" } else { "half of a write" };
        write!(f, "{part} to {}", self.target)
    }
}

/// A line of the node's journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    /// In the time of hardware.
    pub at_ms: u64,
    pub text: String,
}

/// `recording.json`: what was found in a recording.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recording {
    pub id: String,
    /// What was recorded: `step 2`, or `the first start of server-1`.
    pub place: String,
    #[serde(default)]
    pub order: WriteOrder,
    /// How long recording and finding the states took on this host.
    pub recording_ms: u64,
    pub choosing_ms: u64,
    pub writes: u64,
    pub flushes: u64,
    /// The size of the logs.
    pub size_bytes: u64,
    /// The parts of the disks that were written to, but whose files could not be compared.
    pub not_examined: Vec<String>,
    /// What a power cut can leave that no state has.
    #[serde(default)]
    pub omissions: Vec<String>,
    /// The states of a disk that keeps every write, earliest first. The last one has all writes.
    pub states: Vec<DiskState>,
    /// The further states of a disk that loses its cache. Their numbers follow those of `states`.
    #[serde(default)]
    pub cache_states: Vec<DiskState>,
    pub files: Vec<FileAtRisk>,
    /// The latest line at each time at which the disks were written to.
    pub lines: Vec<LogLine>,
}

impl Recording {
    /// The state with this number, from 1.
    #[must_use]
    pub fn state(&self, number: u32) -> Option<&DiskState> {
        self.all_states().nth((number as usize).checked_sub(1)?)
    }

    pub fn all_states(&self) -> impl Iterator<Item = &DiskState> {
        self.states.iter().chain(&self.cache_states)
    }

    /// How many states have other files than all before them.
    #[must_use]
    pub fn new_states(&self) -> usize {
        self.all_states().filter(|state| state.same_as.is_none()).count()
    }

    /// Whether the operation has left no trace on the disks, apart from systemd's journal.
    #[must_use]
    pub fn changes_nothing(&self) -> bool {
        let is_of_journal = |change: &Change| change.path.starts_with("/var/log/journal/");
        self.not_examined.is_empty() && self.states.iter().flat_map(|state| &state.changes).all(is_of_journal)
    }

    /// Sets `same_as` in each state whose files are those of a state before it, or of one in the `earlier` recordings.
    pub fn mark_repeats(&mut self, earlier: &[Self]) {
        let mut first_with = HashMap::new();
        for other in earlier {
            for (state, number) in other.all_states().zip(1..) {
                first_with.entry(state.digest).or_insert((&other.id, number));
            }
        }
        for (state, number) in self.states.iter_mut().chain(&mut self.cache_states).zip(1..) {
            let (id, first) = *first_with.entry(state.digest).or_insert((&self.id, number));
            if state.digest.is_some() && (id, first) != (&self.id, number) {
                state.same_as = Some(StateChoice::Boot { recording: id.clone(), number: first });
            }
        }
    }

    /// The files that are damaged in a state.
    pub fn damaged_in(&self, number: u32) -> impl Iterator<Item = &FileAtRisk> {
        let lost_write = self.state(number).and_then(|state| state.lost_write.as_ref());
        let number = lost_write.map_or(number, |write| write.whole_state);
        self.files.iter().filter(move |file| (file.states[0]..=file.states[1]).contains(&number))
    }

    /// A state as the verdict describes it. `failed_on` is the path of the damaged file that the run's error names.
    ///
    /// # Panics
    /// If there is no state with this number.
    #[must_use]
    pub fn booted(&self, number: u32, failed_on: Option<&str>) -> BootedState {
        let state = self.state(number).expect("the caller has checked the number");
        let last_ms = self.states.last().map_or(0, |last| last.at_ms);
        let until_ms = self.states.get(number as usize).map_or(last_ms, |next| next.at_ms);

        let repeated = |number: u32| {
            let neighbour = self.states.get((number as usize).checked_sub(1)?)?;
            Some(RepeatedState { number, same_as: neighbour.same_as.clone()?, changes: neighbour.describe_changes() })
        };
        let mut damaged: Vec<&FileAtRisk> = self.damaged_in(number).collect();
        damaged.sort_by_key(|file| Reverse(file.states[0]));
        let file = damaged.iter().copied().find(|file| Some(file.path.as_str()) == failed_on).cloned();

        BootedState {
            recording: self.id.clone(),
            place: self.place.clone(),
            number,
            order: Some(self.order),
            found: u32::try_from(self.states.len()).unwrap_or(u32::MAX),
            new_states: u32::try_from(self.new_states()).ok(),
            at_ms: state.at_ms,
            span: Some(StateSpan { until_ms, last_ms }),
            not_examined: self.not_examined.clone(),
            omissions: self.omissions.clone(),
            changes: state.describe_changes(),
            lost_write: state.lost_write.as_ref().map(ToString::to_string),
            repeated_neighbours: [number - 1, number + 1].into_iter().filter_map(repeated).collect(),
            more_damaged: damaged.len().saturating_sub(DAMAGED_LISTED_MAX),
            damaged: damaged.into_iter().take(DAMAGED_LISTED_MAX).cloned().collect(),
            lines: self.lines_around(file.as_ref().map_or(state.at_ms, |file| file.from_ms)),
            file,
        }
    }

    /// The lines that were logged just before and after a time.
    fn lines_around(&self, at_ms: u64) -> Vec<String> {
        let next = self.lines.partition_point(|line| line.at_ms <= at_ms);
        let around = self.lines.iter().take(next + 1).skip(next.saturating_sub(2));
        around.map(|line| format!("{}: {}", human_ms(line.at_ms), line.text)).collect()
    }
}

/// The state that a run has booted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default)]
pub struct BootedState {
    /// The id of its recording.
    pub recording: String,
    /// What was recorded: `step 2`, or `the first start of server-1`.
    pub place: String,
    /// The order in which the recording's writes have reached the disks. Absent in runs before version 2.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order: Option<WriteOrder>,
    /// Its number, from 1.
    pub number: u32,
    /// How many states were found in the recording. Those with a lost write are not counted, and have higher numbers.
    pub found: u32,
    /// How many states of both kinds the recording adds to the search. Absent in runs before version 2.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new_states: Option<u32>,
    /// When the power was cut, in the time of hardware.
    pub at_ms: u64,
    /// Until when a cut leaves this state. Absent in runs of version 1.5, whose recordings had only some states.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub span: Option<StateSpan>,
    /// The parts of the disks whose files could not be compared.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_examined: Vec<String>,
    /// What a power cut can leave that no state has.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub omissions: Vec<String>,
    /// How it differs from the state before.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<String>,
    /// The write that it lacks, if it needs a disk that loses its cache.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_write: Option<String>,
    /// The states just before and after it, if others are booted in their place.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub repeated_neighbours: Vec<RepeatedState>,
    /// Its damaged files, those first whose damage began last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub damaged: Vec<FileAtRisk>,
    /// How many more it has.
    pub more_damaged: usize,
    /// The damaged file on which the run has failed, if that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<FileAtRisk>,
    /// The lines that were logged around the time from which that file is at risk, or else around the cut.
    pub lines: Vec<String>,
}

/// A state that has the same files as an earlier one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct RepeatedState {
    /// Its number.
    pub number: u32,
    /// The recording and the number of that earlier state.
    #[schemars(with = "String")]
    pub same_as: StateChoice,
    /// How it differs from the state before.
    pub changes: Vec<String>,
}

/// Where a state ends, in the time of hardware.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct StateSpan {
    /// When the next state begins.
    pub until_ms: u64,
    /// When the last state of the recording begins.
    pub last_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_choice_is_read_as_it_is_written() {
        let id = "0123456789abcdef".repeat(2);
        for text in [
            "record".to_owned(),
            "record:program".to_owned(),
            format!("record:synced-only:{id}:{id}"),
            format!("{id}:7"),
        ] {
            assert_eq!(text.parse::<StateChoice>().unwrap().to_string(), text);
        }
        for invalid in ["record:", "record:fast", "record:program:../a"] {
            assert!(invalid.parse::<StateChoice>().is_err(), "{invalid}");
        }
        for invalid in [String::new(), "7".to_owned(), "../a:1".to_owned(), format!("{id}:0"), format!("{id}:")] {
            assert!(invalid.parse::<StateChoice>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_state_repeats_the_first_with_its_digest() {
        let recording = |id: &str, digests: &[Option<u64>]| Recording {
            id: id.to_owned(),
            states: digests.iter().map(|&digest| DiskState { digest, ..DiskState::default() }).collect(),
            ..Recording::default()
        };
        let mut later = recording("b", &[Some(0), Some(5), None, Some(1), Some(5), None]);

        later.mark_repeats(&[recording("a", &[Some(0), Some(1), Some(1), None])]);

        let same_as = |state: &DiskState| state.same_as.as_ref().map(ToString::to_string).unwrap_or_default();
        assert_eq!(Vec::from_iter(later.states.iter().map(same_as)), ["a:1", "", "", "a:2", "b:2", ""]);
        assert_eq!(later.new_states(), 3);
    }

    #[test]
    fn random_names_count_as_one() {
        let pod = |id: &str| key_of(&format!("/var/lib/kubelet/pods/{id}/etc-hosts"));
        assert_eq!(pod("1b4e28ba-2fa1-11d2-883f-0016d3cca427"), pod("6fa459ea-ee8a-3ca4-894e-db77e160355e"));
        assert_eq!(key_of("/cni/results/cbr0-9f86d081884c-eth0"), "/cni/results/cbr0-*-eth0");
        assert_eq!(key_of("/k3s/snapshots/7/fs/pause"), "/k3s/snapshots/7/fs/pause");
        assert_eq!(key_of("/tmp/é1234567.ü"), "/tmp/é*.ü");
    }
}
