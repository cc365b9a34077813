//! Reports of runs as HTML, Markdown, JUnit XML, traces and JSON. They can be generated from the run folders at any
//! time.
//!
//! | file | concern |
//! |---|---|
//! | `run` | what a report knows of a run |
//! | `documents` | parses the documents of a run folder, of any version, into a [`ReportedRun`] with bounded, printable texts |
//! | `run_folder` | reads a run folder, with size limits |
//! | `plan`, `timeline` | the nodes that each step acts on; what happened when |
//! | `faults` | faults with their receipts, and the outages beside them |
//! | `attempt_runs` | the runs of one attempt, in order |
//! | `printable` | escapes text that a CI runner would interpret as a command |
//! | `junit` | JUnit XML |
//! | `markdown` | Markdown, for summaries and comments |
//! | `perfetto` | a trace that opens in Perfetto |
//! | `otlp` | traces for OpenTelemetry |
//! | `json` | the data behind all reports |
//! | `page` | a single-file HTML page; also the page frame and SVG helpers for other kinds of page |
//! | `recent` | earlier results of the same test |
//! | `rerun_command` | the command line that repeats a run |
//!
//! Architecture invariant: output of guests and programs is rendered as inert text in every format, and only
//! `run_folder` does I/O.

mod attempt_runs;
mod documents;
mod faults;
mod json;
mod junit;
mod markdown;
pub mod notify;
mod otlp;
pub mod page;
mod perfetto;
mod plan;
mod printable;
mod recent;
mod rerun_command;
mod run;
mod run_folder;
#[cfg(test)]
mod testing;
mod timeline;

pub use documents::Documents;
pub use json::json;
pub use junit::{JUNIT_BYTES_MAX, junit};
pub use markdown::{COMMENT_BYTES_MAX, SUMMARY_BYTES_MAX, markdown};
pub use otlp::{TraceContext, VariableError, otlp, pairs};
pub use page::{PAGE_LOGS_BYTES_MAX, html};
pub use perfetto::trace;
pub use recent::{Recent, RecentRun};
pub use rerun_command::rerun_command_of;
pub use run::{Log, Outcome, ReportedRun};
pub use run_folder::{ReadError, read, unreadable};
