//! The records of a run: its events, how it failed and who is to blame, and the run folder.
//!
//! | file | concern |
//! |---|---|
//! | `event` | the event stream between a run and the code that displays or records it |
//! | `exit` | who is to blame, and the matching exit code |
//! | `failure` | the first failure that ended a run |
//! | `cluster_check` | the result of a cluster check, layer by layer |
//! | `fault` | the receipt of a fault that was injected |
//! | `moment` | when a fault with `after` has come, and what a power cut has damaged |
//! | `outage` | the outages that a probe has measured |
//! | `error` | the error a command ends with, and hints |
//! | `stored_run` | reads records written by any version |
//! | `origin` | what a run tested, from which sources, on which machine, as which attempt |
//! | `outcome` | how a run ended, in one word |
//! | `run_result` | `verdict.json`: how a run went and ended |
//! | `sweep` | the outcomes of many runs, by the moment of their fault |
//! | `recording` | a recording of disk writes, and the states that a power cut can leave |
//! | `state_search` | the outcomes of runs that have booted those states, by cause |
//! | `folders` | where records, downloads and sockets are kept |
//! | `run_dir` | the run folder, and the one thread that writes it |
//! | `guest_clock` | `clock.json`: the offset of a guest's clock from the host's |
//! | `run_clock` | the clock of a run's events and evidence |
//! | `blocking` | runs work that may block on a disk, on threads that can be abandoned |

pub mod blocking;
pub mod cluster_check;
pub mod error;
pub mod event;
pub mod exit;
pub mod failure;
pub mod fault;
mod folders;
mod guest_clock;
pub mod machines;
pub mod moment;
pub mod origin;
pub mod outage;
pub mod outcome;
pub mod recording;
pub mod run_clock;
mod run_dir;
pub mod run_result;
pub mod state_search;
pub mod stored_run;
pub mod sweep;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use folders::{Folders, is_own_folder, make_private_dir, private_file};
pub use guest_clock::GuestClock;
pub use run_dir::{FileLost, Haste, RecordError, RecordLog, RecordsLost, RunDir, RunHeader};
