//! `harness thaw`: resumes a frozen lab, and keeps it for a while.

use std::fs::File;
use std::io::{Read, Seek as _, Write as _};
use std::pin::pin;
use std::time::Duration;

use kvm::{Accel, Supervisor};
use lab::ledger::{Admission, AdmissionPolicy, Ledger};
use lab::{LabDirs, alarm};
use record::blocking::blocking;
use record::error::CommandError;
use record::event::{EventSink, Next};
use record::exit::Blame;
use record::{Folders, RunDir};
use verdict::Classifier;

use crate::cli::common::find_run::NamedRun;
use crate::cli::common::in_lab;
use crate::cli::common::run_options::{HostWait, RegistryMirrors};
use crate::cli::common::signals::{self, Signals};
use crate::cli::diagnose::load_catalogue;
use crate::cli::keep::{self, FinalReport, RelayLink};
use crate::cli::{Global, block_on, redactor};
use crate::reporter::{self, Format};
use runner::formation::image::open_store;
use runner::formation::{self, FrozenLab, LabSetup, StartedLab};

/// How long the reporters may take to print the last events.
const PRINT_MAX: Duration = Duration::from_secs(5);

/// `harness thaw`
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness run ./mine.yaml --keep-on-failure=frozen
    harness thaw
    harness thaw ekxm88 --keep-for 2h
    harness thaw formed                     # harness freeze ./mine.yaml --as formed
    harness thaw failure.lab.tar.zst        # from another machine: harness bundle last --with-lab

The lab resumes as it was frozen, and is kept for a while: see `harness ps`, `shell`, `step`, `stop`. It stays frozen, too: each
`thaw` begins with the same state.")]
pub(super) struct Args {
    /// The lab's name, if it was frozen under one; or the run that froze it: its id, a prefix or suffix of the id, or
    /// `last`; or a lab archive from another machine
    #[arg(default_value = "last")]
    run: String,
    /// How long the lab is kept before it is taken down: 30m, 2h, 90s
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = super::duration)]
    keep_for: Duration,
    #[command(flatten)]
    host_wait: HostWait,
    #[command(flatten)]
    mirrors: RegistryMirrors,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

pub(super) fn run(global: &Global, args: &Args) -> Result<u8, CommandError> {
    if !keep::is_owner() {
        return keep::relay();
    }
    let folders = global.folders()?;
    let store = open_store(&folders)?;
    let run = match open_archive(&args.run)? {
        Some(archive) => {
            let (name, frozen_here) = FrozenLab::import(&store, archive)?;
            if let Some(when) = frozen_here {
                // The time is escaped, since it may come from an imported archive.
                let _ = writeln!(
                    std::io::stderr(),
                    "this machine has the lab as it was frozen at {}: it resumes from that state, not from the file",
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
    block_on(resume(args, &folders, frozen)).map(|()| 0)
}

/// Opens `named` as a lab archive, if it is a zstd-compressed file.
fn open_archive(named: &str) -> Result<Option<impl Read>, CommandError> {
    let failed = |error| CommandError::new(Blame::Environment, format!("reading {named}"), &error);
    let Ok(mut file) = File::open(named) else { return Ok(None) };
    let mut magic = [0; 4];
    if file.read_exact(&mut magic).is_err() || magic != [0x28, 0xb5, 0x2f, 0xfd] {
        return Ok(None);
    }
    let file = file.rewind().map(|()| file).map_err(failed)?;
    // Standard error may be closed; the lab resumes anyway.
    let _ = writeln!(std::io::stderr(), "reading the lab in {}", super::plain(named));
    zstd::Decoder::new(file).map(Some).map_err(failed)
}

async fn resume(args: &Args, folders: &Folders, mut frozen: FrozenLab) -> Result<(), CommandError> {
    let environment = |context: &str, error: &(dyn std::error::Error + 'static)| {
        CommandError::new(Blame::Environment, context, error)
    };
    let supervisor = Supervisor::new().map_err(|error| environment("preparing to start processes", &error))?;
    let (sink, mut events) = EventSink::new();
    let (bell, guard) = alarm::alarm();
    let asked_to_end = guard.clone();
    let relay = RelayLink::take(bell.clone(), sink.clone())?;
    let at = folders.clone();
    let dirs = blocking(move || LabDirs::claim(&at)).await;
    let dirs = dirs.map_err(|error| environment("making the lab's folders", &error))?;
    let plan = frozen.plan(dirs.id(), dirs.disks(), dirs.sockets());
    let speed = kvm::calibrate(plan.host.accel, &supervisor).await;
    let speed = speed.map_err(|error| calibration_error(&error))?;
    frozen.set_speed(&speed);
    let plan = plan.on_host(&speed).wait_for_host(args.host_wait.wait_for_host);
    let record = in_lab::records(dirs.disks(), "thawed", &plan, &sink).await?;
    let written = record.write_json("plan.json", &plan).await;
    written.map_err(|error| environment("writing the plan", &error))?;
    let catalogue = load_catalogue(None)?;
    let policy = AdmissionPolicy { wait_max: args.host_wait.wait_for_host, ..AdmissionPolicy::default() };
    let setup = LabSetup {
        folders: folders.clone(),
        dirs,
        record: record.clone(),
        supervisor: supervisor.clone(),
        bell: bell.clone(),
        guard,
        sink: sink.clone(),
        classifier: Classifier::new(&catalogue).with_slowdown(plan.host.slowdown),
        admission: Admission { ledger: Ledger::host_wide(), policy },
        mirrors: args.mirrors.registry_mirror.clone(),
        plan,
    };
    // Install the signal handlers only now: nothing would act on a signal earlier. The next run removes what an earlier
    // signal leaves behind.
    let listener = signals::listen(Signals::open()?, bell, sink, supervisor, |_, _| async {});
    let (show, to_show) = EventSink::new();
    let reporter = reporter::for_format(args.format, redactor().clone());
    let reporter = tokio::spawn(reporter::drive(to_show, reporter, Vec::new()));
    setup.announce().await;
    let mut thawing = pin!(formation::thaw(frozen, setup));
    let thawed = loop {
        tokio::select! {
            biased;
            Some(event) = events.recv() => show.pass(event),
            thawed = &mut thawing => break thawed,
        }
    };
    while let Next::Event(event) = events.try_next() {
        show.pass(*event);
    }
    // The reporter ends once its last sender is dropped. The lab holds a sender for as long as it lives, so its events
    // are forwarded through `show`.
    drop(show);
    let _ = tokio::time::timeout(PRINT_MAX, reporter).await;
    let lab = thawed?;
    let until_stopped = Signals::open()?;
    // A signal that arrives after the last VM has resumed aborts no wait, so check for it here. A second signal still
    // exits immediately.
    if let Some(interrupted) = asked_to_end.interrupted_failure() {
        drop(lab.teardown().await);
        return Err(interrupted.into());
    }
    listener.abort();
    hold(args, lab, relay, until_stopped, &record).await
}

/// The error for a failed calibration. The acceleration was fixed when the lab was frozen, so there is no fallback.
fn calibration_error(error: &kvm::Error) -> CommandError {
    let failed = CommandError::new(Blame::Environment, "measuring how fast guests run here", error);
    if matches!(error, kvm::Error::Calibration { accel: Accel::Kvm, .. }) {
        return failed.hint(
            "the lab was frozen under KVM, and resumes only where KVM is usable; labs frozen with `--accel tcg` resume anywhere",
        );
    }
    failed
}

async fn hold(
    args: &Args,
    lab: StartedLab,
    relay: RelayLink,
    until_stopped: Signals,
    record: &RunDir,
) -> Result<(), CommandError> {
    let summary = if args.format == Format::Json { "" } else { "\nthe lab is running\n" };
    let closing = FinalReport { summary, exit_code: 0, record };
    keep::hold(lab, relay, args.keep_for, until_stopped, closing).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_without_kvm_gets_a_hint() {
        let hint = |accel| calibration_error(&kvm::Error::Calibration { accel, what: "QEMU exited 1".to_owned() }).hint;
        assert!(hint(Accel::Kvm).unwrap().contains("was frozen under KVM"));
        assert_eq!(hint(Accel::Tcg), None);
    }
}
