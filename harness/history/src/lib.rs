//! The history of runs: an index over the run folders, and the single definition of flaky.
//!
//! The run folders (`$state/runs/ID`) are the source of truth. `$state/history.sqlite` only speeds up queries. It can
//! be rebuilt from the folders at any time, losing only the counts of removed runs. A failure to write it never fails a
//! run.
//!
//! | file | concern |
//! |---|---|
//! | `run` | what the history knows of a run |
//! | `run_folder` | reads a run folder from any machine and any version into a [`IndexedRun`] |
//! | `files` | size-limited reads and atomic writes |
//! | `schema.sql`, `judged.sql` | the tables, and the definition of flaky |
//! | `store` | opens, migrates, writes and synchronizes the index |
//! | `annotate` | a user's notes on a run |
//! | `find_runs` | folders and archives with runs in them |
//! | `import` | imports runs from other machines |
//! | `pack` | the runs of a shard in one file |
//! | `bundle` | one run in a file, for inspection elsewhere |
//! | `gc` | removes run logs that exceed the retention limits |
//! | `compare` | what differs first between two runs |
//! | `query` | queries of the index |
//! | `totals` | all runs, counted |
//! | `phase_durations` | how long the phases of many runs took |
//! | `k3s_builds` | which k3s builds count as the same when runs are compared |

mod annotate;
pub mod bundle;
pub mod campaign;
pub mod compare;
mod error;
mod files;
mod find_runs;
mod gc;
mod import;
mod k3s_builds;
pub mod pack;
mod phase_durations;
mod query;
mod run;
mod run_folder;
mod store;
#[cfg(test)]
mod testing;
mod totals;
pub mod trends;

pub use error::Error;
pub use gc::{Bounds, Collected, RemovedRun};
pub use import::Imported;
pub use k3s_builds::{is_own_build, k3s_of};
pub use query::{Count, Episode, FailedRun, Filter, FilterValues, Listed, LostTime, Point, Series};
pub use run::{Annotation, Details, EvidenceLine, Host, IndexedRun, Outcome, PhaseDuration, RecordDigest, Relation};
pub use run_folder::{is_run_id, read_run};
pub use store::{Store, Synced};
pub use totals::Total;
