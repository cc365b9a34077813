//! `harness attempt`: runs any command once, as a run with records. `harness detect --command` starts it.

use std::time::Duration;

use camino::Utf8PathBuf;
use record::error::CommandError;
use runner::CommandRequest;

use crate::cli::Global;
use crate::cli::diagnose::load_catalogue;
use crate::reporter::Format;

/// `harness attempt`
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n    harness attempt --name unit --time-limit 5m -- go test ./...")]
pub(super) struct Args {
    /// The command's name in records and reports
    #[arg(long)]
    name: String,
    /// Time limit for the command, such as 10m or 90s
    #[arg(long, value_name = "DURATION", value_parser = super::duration)]
    time_limit: Duration,
    /// The JUnit report that the command writes
    #[arg(long, value_name = "PATH")]
    junit: Option<Utf8PathBuf>,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

pub(super) fn run(global: &Global, Args { name, time_limit, junit, command }: Args) -> Result<u8, CommandError> {
    let request = CommandRequest { name, time_limit, junit, command, catalogue: || load_catalogue(None) };
    global.runner(Format::Json)?.run_command(&request).map(|report| report.exit_code)
}
