//! The handles that exist for as long as a process works on a lab.

use camino::Utf8Path;
use kvm::Supervisor;
use lab::evidence::EvidencePump;
use lab::load_sampler::{HOST_MAX_BYTES, HostSampler};
use lab::{AlarmBell, Guard, LabDirs, alarm};
use model::plan::Plan;
use record::blocking::blocking;
use record::error::CommandError;
use record::event::{EventKind, EventSink, Events};
use record::exit::Blame;
use record::origin::{Origin, Tested};
use record::{RunDir, RunHeader};
use tokio::task::JoinHandle;
use verdict::Classifier;

use super::Runner;
use crate::context::Context;
use crate::signals::Signals;

/// Time allowed for reporting after a second signal. GitHub kills a cancelled job 2.5 s after its second signal.
const ABORT_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(1500);

/// Owns the processes, the events and the alarm of a run. Clones share them.
#[derive(Clone)]
pub(super) struct Session {
    pub(super) runner: Runner,
    pub(super) supervisor: Supervisor,
    pub(super) sink: EventSink,
    pub(super) bell: AlarmBell,
    pub(super) guard: Guard,
}

impl Session {
    pub(super) fn open(runner: &Runner) -> Result<(Self, Events), CommandError> {
        let supervisor = Supervisor::new()
            .map_err(|error| CommandError::new(Blame::Environment, "failed to start the process supervisor", &error))?;
        let ((sink, events), (bell, guard)) = (EventSink::new(), alarm::alarm());
        Ok((Self { runner: runner.clone(), supervisor, sink, bell, guard }, events))
    }

    pub(super) async fn claim_folders(&self) -> Result<LabDirs, CommandError> {
        let folders = self.runner.folders.clone();
        let claimed = blocking(move || LabDirs::claim(&folders)).await;
        claimed.map_err(|error| CommandError::new(Blame::Environment, "failed to create the lab's folders", &error))
    }

    /// Creates the run folder for `header` below `state`.
    pub(super) async fn create_records(&self, state: &Utf8Path, header: &RunHeader) -> Result<RunDir, CommandError> {
        let created = RunDir::create(state, header, self.runner.redactor, &self.sink).await;
        created.map_err(|error| CommandError::new(Blame::Environment, "failed to create the run folder", &error))
    }

    /// Creates records for work on a lab after its run. They are stored in the lab's `folder` and removed with it.
    pub(super) async fn lab_records(&self, folder: &Utf8Path, what: &str, plan: &Plan) -> Result<RunDir, CommandError> {
        let header = header(&plan.scenario, &plan.k3s);
        let run = format!("{what}-{}", header.started.strftime("%Y%m%dT%H%M%SZ"));
        self.create_records(folder, &RunHeader { run, lab: plan.lab.clone(), ..header }).await
    }

    /// Starts to record evidence, and returns the context for carrying out `plan`.
    pub(super) fn context(&self, plan: Plan, record: &RunDir, classifier: Classifier) -> (Context, EvidencePump) {
        let sampler = HostSampler::new(record.json_log("host.ndjson", HOST_MAX_BYTES));
        let pump = EvidencePump::new(classifier, sampler, self.bell.clone(), self.sink.clone(), record.clone());
        (Context::new(plan, self.sink.clone(), self.guard.clone(), record.clone(), pump.recorder()), pump)
    }

    /// Reacts to signals until the returned task is aborted.
    ///
    /// The first signal raises the alarm. The second kills every process of the run, calls `on_abort` with the names of
    /// both signals, and exits with 130. That takes at most [`ABORT_TIMEOUT`], even if a disk hangs.
    pub(super) fn handle_signals<F: Future<Output = ()> + Send>(
        &self,
        mut signals: Signals,
        on_abort: impl FnOnce(String, String) -> F + Send + 'static,
    ) -> JoinHandle<()> {
        let Self { supervisor, sink, bell, .. } = self.clone();
        tokio::spawn(async move {
            let first = signals.next().await.to_string();
            sink.emit(EventKind::Interrupted { signal: first.clone() });
            bell.ring(lab::Alarm::Interrupted { signal: first.clone() });
            let second = signals.next().await.to_string();
            supervisor.kill_all_now();
            let _ = tokio::time::timeout(ABORT_TIMEOUT, on_abort(first, second)).await;
            std::process::exit(i32::from(Blame::Interrupted.exit_code()));
        })
    }
}

/// The header of a run that this process starts now. Its ids are still empty.
pub(super) fn header(scenario: &str, k3s: &str) -> RunHeader {
    RunHeader {
        schema_version: 1,
        run: String::new(),
        lab: String::new(),
        scenario: scenario.to_owned(),
        k3s: k3s.to_owned(),
        started: record::run_clock::now(),
        command: std::env::args().collect(),
        options: Vec::new(),
        harness_version: env!("CARGO_PKG_VERSION").to_owned(),
        pid: std::process::id(),
        tested: Tested::default(),
        origin: Origin::default(),
        attempt: None,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::{Arc, LazyLock};
    use std::time::Duration;

    use images::download::{DownloadEvent, Options};
    use lab::inventory::LabRecord;
    use record::Folders;
    use support::text::redact::Redactor;

    use super::*;
    use crate::k3s_binary::K3sRequest;
    use crate::{Finished, Output, Reporter};

    struct Silent;

    impl Reporter for Silent {
        fn event(&mut self, _: &record::event::Event) {}
    }

    impl Output for Silent {
        fn reporter(&self) -> Box<dyn Reporter> {
            Box::new(Self)
        }
        fn download(&self, _: &DownloadEvent) {}
        fn disk_progress(&self, _: &str) {}
        fn on_run_finished(&self, _: &Finished) {}
        fn on_lab_thawed(&self) {}
        fn on_lab_kept(&self, _: &LabRecord, _: Duration) {}
    }

    pub(crate) fn runner(folder: &Utf8Path) -> Runner {
        static REDACTOR: LazyLock<Redactor> = LazyLock::new(Redactor::new);
        let folders = Folders { state: folder.join("state"), cache: folder.join("cache"), runtime: folder.join("run") };
        Runner { folders, project_folder: folder.to_owned(), redactor: &REDACTOR, output: Arc::new(Silent) }
    }

    #[test]
    fn a_signal_between_the_download_and_the_run_reaches_the_run() {
        let source = &k3s::K3sSource::File(std::env::current_exe().unwrap().try_into().unwrap());
        let (airgap_images, options) = (&k3s::airgap::AirgapImages::None, &Options::from_env());
        let folder = tempfile::tempdir().unwrap();
        let runner = runner(Utf8Path::from_path(folder.path()).unwrap());
        let resolved = K3sRequest { source, airgap_images, options }
            .resolve(kvm::Arch::HOST, &runner.folders, &runner.output)
            .unwrap();
        nix::sys::signal::raise(nix::sys::signal::Signal::SIGHUP).unwrap();
        let received = resolved.runtime.block_on(async {
            let (session, _events) = Session::open(&runner).unwrap();
            let listener = session.handle_signals(resolved.signals, |_, _| async {});
            let received = tokio::time::timeout(Duration::from_secs(5), session.guard.interruption()).await;
            listener.abort();
            received
        });
        assert_eq!(received.unwrap(), "SIGHUP");
    }
}
