//! What a run with `any` for a moment carries from phase to phase: the recording that it has made, or the recorded
//! state that it boots.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use camino::Utf8PathBuf;
use images::FrozenCluster;
use lab::evidence::Disturbance;
use record::recording::{BootedState, DiskState, FileAtRisk, LogLine, Recording};

use super::Context;
use super::changes::Changes;

/// A recording whose states have not been found yet.
pub(crate) struct EndedRecording {
    /// What was recorded: `step 2`.
    pub(crate) place: String,
    pub(crate) took: Duration,
    /// It has the logs, and the machine's files from before them.
    pub(crate) folder: Utf8PathBuf,
    pub(crate) input: disk_states::Input,
    pub(crate) lines: Vec<LogLine>,
    /// What has changed without being logged.
    pub(crate) omissions: Vec<String>,
}

/// The state that a run boots.
pub(crate) struct StateToBoot {
    /// The recording's files in the store.
    pub(crate) stored: FrozenCluster,
    pub(crate) recording: Recording,
    pub(crate) number: u32,
    pub(crate) state: DiskState,
    /// The id of the seed that its disk has unpacked.
    pub(crate) seed_id: String,
    /// What the steps before the recording have changed.
    pub(crate) changes: Changes,
    /// Keeps the errors of its boot from raising the alarm, as after any power cut.
    pub(crate) disturbance: Mutex<Option<Disturbance>>,
}

impl StateToBoot {
    pub(crate) fn damaged_files(&self) -> impl Iterator<Item = &FileAtRisk> {
        self.recording.damaged_in(self.number)
    }

    /// From now on, errors count as usual.
    pub(crate) fn note_recovered(&self) {
        self.disturbance.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    /// The entry in the verdict. `failed_on` is the path of the damaged file on which the run has failed.
    pub(crate) fn for_verdict(&self, failed_on: Option<&str>) -> BootedState {
        self.recording.booted(self.number, failed_on)
    }
}

impl Context {
    pub(crate) fn keep_recording(&self, ended: EndedRecording) {
        *self.recording.lock().unwrap_or_else(PoisonError::into_inner) = Some(ended);
    }

    pub(crate) fn take_recording(&self) -> Option<EndedRecording> {
        self.recording.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}
