//! `harness console`: prints what a guest has written to its serial console.

use std::fs::File;
use std::io::{self, Read as _};
use std::time::Duration;

use camino::Utf8Path;

use crate::cli::common::in_lab::{self, LogChoice, LogPlace};
use crate::cli::common::output_filter::FilteredWriter;
use crate::cli::{Global, block_on};
use lab::inventory::LivingLab;
use record::error::CommandError;
use record::exit::Blame;
use runner::signals::Signals;

/// How often the file of a followed console is read.
const POLL: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness console server-1 -f
    harness console server-1 --run last

The console is read-only: QEMU writes it to a file, starting with the kernel's first line. Tokens, passwords and
private keys are redacted.")]
pub(super) struct Args {
    #[command(flatten)]
    log: LogChoice,
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    match args.log.find(global, "console")? {
        LogPlace::Living(found) => {
            let (lab, node) = *found;
            if args.log.follow {
                block_on(follow(&node.console_log, &lab))
            } else {
                in_lab::print_file(&node.console_log)
            }
        }
        LogPlace::Records(dir, _run) => in_lab::print_file(&dir.join("console.log")),
    }
}

async fn follow(path: &Utf8Path, lab: &LivingLab) -> Result<u8, CommandError> {
    let reading = |error: &io::Error| CommandError::new(Blame::Environment, format!("failed to read {path}"), error);
    let mut signals = Signals::open()?;
    let mut file = File::open(path).map_err(|error| reading(&error))?;
    let mut out = FilteredWriter::new(io::stdout(), super::redactor().clone());
    loop {
        // Check before reading, so that everything written before the lab ended is still read.
        let over = !lab.is_running();
        match copy_rest(&mut file, &mut out) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(0),
            copied => copied.map_err(|error| reading(&error))?,
        }
        if over {
            return Ok(0);
        }
        tokio::select! {
            _ = signals.next() => return Ok(0),
            () = tokio::time::sleep(POLL) => {}
        }
    }
}

/// Copies the bytes appended since the last call.
fn copy_rest(file: &mut File, to: &mut impl io::Write) -> io::Result<()> {
    let mut chunk = [0; 16 * 1024];
    loop {
        let n = file.read(&mut chunk)?;
        if n == 0 {
            return to.flush();
        }
        to.write_all(&chunk[..n])?;
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn appended_output_is_copied_once() {
        let base = tempfile::tempdir().unwrap();
        let path = base.path().join("console.log");
        std::fs::write(&path, "one\n").unwrap();
        let (mut file, mut out) = (File::open(&path).unwrap(), Vec::new());
        copy_rest(&mut file, &mut out).unwrap();
        File::options().append(true).open(&path).unwrap().write_all(b"two\n").unwrap();
        copy_rest(&mut file, &mut out).unwrap();
        copy_rest(&mut file, &mut out).unwrap();
        assert_eq!(out, b"one\ntwo\n");
    }
}
