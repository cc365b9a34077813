//! `harness metrics`: exports the history as Prometheus metrics.

use camino::Utf8PathBuf;
use record::error::CommandError;
use record::exit::Blame;

use crate::cli::common::open_history::with_history;
use crate::cli::common::out_file;
use crate::cli::{Global, plain, write_out};

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness metrics --out /var/lib/prometheus/node-exporter/harness.prom
    harness metrics | curl --data-binary @- http://pushgateway:9091/metrics/job/harness

All runs in the history are counted, including those that `harness history gc` has removed.")]
pub(super) struct Args {
    /// Write to this file, for node_exporter's textfile collector; it is replaced atomically
    #[arg(long, value_name = "FILE")]
    out: Option<Utf8PathBuf>,
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    let mut totals = with_history(global, |store| store.totals())?;
    // Imported runs can have arbitrary names. Sanitise them before counting, so that no series appears twice.
    for total in &mut totals {
        total.name = plain(&total.name);
        total.mode = total.mode.as_deref().map(plain);
    }
    let text = history::trends::metrics(&totals);
    match &args.out {
        None => write_out(&text),
        // The file is world-readable, since node_exporter runs as another user.
        Some(path) => out_file::write(path.as_std_path(), 0o644, &text)
            .map_err(|error| CommandError::new(Blame::Environment, format!("failed to write {path}"), &error))?,
    }
    Ok(0)
}
