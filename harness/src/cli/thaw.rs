//! `harness thaw`: resumes a frozen lab, and keeps it for a while.

use std::fs::File;
use std::io::{Read, Seek as _, Write as _};
use std::time::Duration;

use record::error::CommandError;
use record::exit::Blame;
use runner::image::open_store;
use runner::{FrozenLab, ThawRequest, keep};

use crate::cli::Global;
use crate::cli::common::find_run::NamedRun;
use crate::cli::common::run_options::{AllowedAddresses, HostWait, RegistryMirrors};
use crate::cli::diagnose::load_catalogue;
use crate::reporter::Format;

/// `harness thaw`
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness run ./mine.yaml --keep-on-failure=frozen
    harness thaw
    harness thaw ekxm88 --keep-for 2h
    harness thaw formed                     # harness freeze ./mine.yaml --as formed
    harness thaw failure.lab.tar.zst        # from another machine: harness bundle last --with-lab

The lab resumes as it was frozen, and is kept for a while: see `harness ps`, `shell`, `step`, `stop`. The frozen copy is not
changed, so every `thaw` starts from the same state.")]
pub(super) struct Args {
    /// The frozen lab's name, the run that froze it (its id, a prefix or suffix of the id, or `last`), or a lab
    /// archive from another machine
    #[arg(default_value = "last")]
    run: String,
    /// How long to keep the lab, such as 30m, 2h or 90s
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = super::duration)]
    keep_for: Duration,
    #[command(flatten)]
    host_wait: HostWait,
    #[command(flatten)]
    mirrors: RegistryMirrors,
    #[command(flatten)]
    allowed: AllowedAddresses,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

pub(super) fn run(global: &Global, args: &Args) -> Result<u8, CommandError> {
    if !keep::is_owner() {
        return keep::foreground();
    }
    let runner = global.runner(args.format)?;
    let store = open_store(&runner.folders)?;
    let run = match open_archive(&args.run)? {
        Some(archive) => {
            let (name, frozen_here) = FrozenLab::import(&store, archive)?;
            if let Some(when) = frozen_here {
                // The time is escaped, since it may come from an imported archive.
                let _ = writeln!(
                    std::io::stderr(),
                    "ignoring the archive: resuming the newer state frozen on this machine at {}",
                    super::plain(&when)
                );
            }
            name
        }
        // The history knows neither lab names nor the runs of imported labs.
        None if FrozenLab::is_here(&store, &args.run) => args.run.clone(),
        None => NamedRun::find(global, &args.run)?.id_here(global)?,
    };
    let frozen = FrozenLab::find_unchecked(store, &run)?;
    let (mirrors, wait_for_host) = (args.mirrors.registry_mirror.clone(), args.host_wait.wait_for_host);
    let (allowed, catalogue) = (args.allowed.allow_address.clone(), load_catalogue(None)?);
    let request = ThawRequest { mirrors, allowed, wait_for_host, keep_for: args.keep_for, catalogue };
    runner.thaw(frozen, &request).map(|()| 0)
}

/// Opens `named` as a lab archive, if it is a zstd-compressed file.
fn open_archive(named: &str) -> Result<Option<impl Read>, CommandError> {
    let failed = |error| CommandError::new(Blame::Environment, format!("failed to read {named}"), &error);
    let Ok(mut file) = File::open(named) else { return Ok(None) };
    let mut magic = [0; 4];
    if file.read_exact(&mut magic).is_err() || magic != [0x28, 0xb5, 0x2f, 0xfd] {
        return Ok(None);
    }
    let file = file.rewind().map(|()| file).map_err(failed)?;
    // Standard error may be closed; the lab resumes anyway.
    let _ = writeln!(std::io::stderr(), "importing the lab from {}", super::plain(named));
    zstd::Decoder::new(file).map(Some).map_err(failed)
}
