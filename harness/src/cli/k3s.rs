//! Finds or downloads the k3s that a command needs, printing download progress as plain lines.

use std::io::Write as _;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use camino::Utf8Path;
use images::download::{DownloadEvent, Options};
use images::elf::ElfError;
use images::k3s::{K3sBinary, K3sError};
use k3s::K3sSource;
use k3s::airgap::AirgapImages;
use k3s::release::{BASE_URL_ENV, check_base_url};

use crate::cli::common::signals::Signals;
use crate::cli::common::test_filter::project;
use crate::cli::{runtime, working_folder};
use model::scenario::{Scenario, Timing};
use record::blocking::run_cancellable;
use record::error::CommandError;
use record::exit::Blame;
use runner::secrets;

/// Minimum interval between two lines of download progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Options for where k3s releases and air-gap images come from.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct K3sArgs {
    /// Where releases are fetched from: a mirror of k3s's releases, http or https [default: k3s's own]
    #[arg(long, value_name = "URL", value_parser = base_url, env = BASE_URL_ENV, hide_env_values = true)]
    k3s_base_url: Option<String>,
    /// Image tarballs copied into every node for k3s to import: release, release:VERSION, file:/path/to/images.tar.zst,
    /// a comma-separated list of these, or none [default: the scenario's, else none]
    #[arg(long, value_name = "SOURCE", value_parser = AirgapImages::parse_list, env = "HARNESS_AIRGAP_IMAGES")]
    airgap_images: Option<AirgapImages>,
}

/// Command-line overrides for how the scenario runs k3s.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct Tuning {
    /// Whether k3s's own timeouts are extended; `auto` extends them if guests are slow [default: the scenario's, else
    /// auto]
    #[arg(long, value_name = "auto|off|scaled", env = "HARNESS_TIMING")]
    timing: Option<Timing>,
    /// For slow hosts, disable the parts of k3s that forming a cluster does not need: cloud controller, network policy
    /// and helm controller [default: the scenario's, else false]
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true, default_missing_value = "true", env = "HARNESS_LEAN")]
    lean: Option<bool>,
}

impl Tuning {
    /// Applies these options to the scenario.
    pub(super) fn apply(&self, scenario: &mut Scenario) {
        scenario.timing = self.timing.unwrap_or(scenario.timing);
        scenario.lean = self.lean.unwrap_or(scenario.lean);
    }

    /// These options as arguments of another harness.
    pub(super) fn argv(&self) -> impl Iterator<Item = String> {
        let timing = self.timing.map(|timing| format!("--timing={timing}"));
        timing.into_iter().chain(self.lean.map(|lean| format!("--lean={lean}")))
    }
}

fn base_url(text: &str) -> Result<String, String> {
    check_base_url(text).map(|()| text.to_owned()).map_err(|error| error.to_string())
}

impl K3sArgs {
    /// The URL that releases are fetched from, if an option or a variable names one.
    pub(super) fn base_url(&self) -> Option<&str> {
        self.k3s_base_url.as_deref()
    }

    /// These options as arguments of another harness, without the URL, which may contain a password.
    pub(super) fn argv(&self) -> Option<String> {
        let mut images = self.airgap_images.clone()?;
        for source in images.each_mut() {
            if let AirgapImages::File(path) = source {
                *path = camino::absolute_utf8(&*path).unwrap_or_else(|_| path.clone());
            }
        }
        Some(format!("--airgap-images={images}"))
    }

    /// How releases are fetched. The URL from these options overrides the one from the environment.
    pub(super) fn options(&self) -> Options {
        options_from_env().with_base_url(self.k3s_base_url.as_deref())
    }

    /// The air-gap images for `k3s`. The option overrides `scenario`.
    pub(super) fn airgap_images(&self, k3s: &K3sSource, scenario: &AirgapImages) -> Result<AirgapImages, CommandError> {
        let chosen = self.airgap_images.as_ref().unwrap_or(scenario);
        chosen.version(k3s).map_err(|error| command_error("choosing the air-gap images", &error.into()))?;
        Ok(chosen.clone())
    }
}

/// Download options for a command that has no URL option. The URL is read through `secrets`, because one with a
/// password has been removed from the environment.
pub(super) fn options_from_env() -> Options {
    let base_url = secrets::variable(BASE_URL_ENV).filter(|url| !url.is_empty());
    Options::from_env().with_base_url(base_url.as_deref())
}

/// Download options for the requested k3s. If `harness.yaml` names a mirror that the user has not confirmed, only files
/// already cached from that mirror may be used.
pub(super) fn options_for(wanted: &K3sRequest<'_>) -> Result<Options, CommandError> {
    let options = wanted.options.clone();
    let has_images = wanted.airgap_images.version(wanted.source).is_ok_and(|version| version.is_some());
    if options.base_url.is_some() || !(matches!(wanted.source, K3sSource::Release(_)) || has_images) {
        return Ok(options);
    }
    Ok(match project()?.unconfirmed_mirror() {
        Some((mirror, why)) => {
            Options { base_url: Some(mirror.to_owned()), only_cached: Some(why.to_string()), ..options }
        }
        None => options,
    })
}

/// The k3s and the air-gap images that a command needs, and how they are fetched.
#[derive(Debug)]
pub(super) struct K3sRequest<'a> {
    pub(super) source: &'a K3sSource,
    pub(super) airgap_images: &'a AirgapImages,
    pub(super) options: &'a Options,
}

/// A command's k3s binary, plus the signal listener and the runtime that the command continues with.
pub(super) struct ResolvedK3s {
    /// The binary.
    pub(super) binary: K3sBinary,
    /// Opened before the binary was resolved, so that no signal is lost between that and the command's own work.
    pub(super) signals: Signals,
    /// The runtime that the signals belong to.
    pub(super) runtime: tokio::runtime::Runtime,
}

/// Finds the requested binary, or downloads it into `cache`. Nothing else has been started yet, so SIGINT, SIGTERM and
/// SIGHUP abort this immediately.
pub(super) fn resolve(wanted: &K3sRequest<'_>, cache: &Utf8Path) -> Result<ResolvedK3s, CommandError> {
    let options = &options_for(wanted)?;
    let runtime = runtime()?;
    match runtime.block_on(interruptible(&K3sRequest { options, ..*wanted }, cache)) {
        Ok((binary, signals)) => Ok(ResolvedK3s { binary, signals, runtime }),
        Err(error) => {
            // A DNS lookup may still be running, and waiting for it would delay an interrupted command.
            runtime.shutdown_background();
            Err(error)
        }
    }
}

async fn interruptible(wanted: &K3sRequest<'_>, cache: &Utf8Path) -> Result<(K3sBinary, Signals), CommandError> {
    let mut signals = Signals::open()?;
    let (source, airgap_images) = (wanted.source.clone(), wanted.airgap_images.clone());
    let (options, cache) = (wanted.options.clone(), cache.to_owned());
    // The cache's disk may stall. A separate thread keeps that from blocking signal handling.
    let resolved = run_cancellable(move || async move {
        let printer = DownloadPrinter::default();
        let print_event = |event| printer.print(&event);
        let binary = images::k3s::resolve(&source, &airgap_images, &cache, &options, &print_event).await;
        binary.map_err(|error| command_error(&format!("getting k3s from {source}"), &error))
    });
    let binary = tokio::select! {
        binary = resolved => binary,
        signal = signals.next() => Err(CommandError::plain(Blame::Interrupted, format!("interrupted by {signal}"))),
    }?;
    Ok((binary, signals))
}

pub(super) fn command_error(doing: &str, error: &K3sError) -> CommandError {
    let blame = match error {
        K3sError::Source(_) => Blame::Configuration,
        _ if error.is_only_cached() => Blame::Configuration,
        K3sError::Interrupted => Blame::Interrupted,
        _ => Blame::Environment,
    };
    let without_hint = CommandError::new(blame, doing, error);
    match hint(error) {
        Some(hint) => without_hint.hint(hint),
        None => without_hint,
    }
}

/// Returns a hint for fixing the error.
pub(super) fn hint(error: &K3sError) -> Option<String> {
    let (K3sError::Read { path, .. } | K3sError::Elf(ElfError::Read { path, .. })) = error else { return error.hint() };
    let mut parts = path.components();
    if parts.any(|part| part.as_str() == "~") {
        let home = std::env::var("HOME").unwrap_or_else(|_| "$HOME".to_owned());
        return Some(format!("a shell leaves the `~` after `file:` as it is; say file:{home}/{}", parts.as_path()));
    }
    let is_missing_here = error.is_missing_file() && path.is_relative();
    is_missing_here.then(|| format!("this path begins in the working folder, {}", working_folder()))
}

/// Prints download events as lines on standard error.
#[derive(Default)]
struct DownloadPrinter {
    last_progress: Mutex<Option<Instant>>,
}

impl DownloadPrinter {
    fn print(&self, event: &DownloadEvent) {
        if matches!(event, DownloadEvent::Progress { .. }) {
            let mut last = self.last_progress.lock().unwrap_or_else(PoisonError::into_inner);
            // The first line is printed after a second, so short downloads print none.
            let since = last.get_or_insert_with(Instant::now);
            if since.elapsed() < PROGRESS_INTERVAL {
                return;
            }
            *last = Some(Instant::now());
        }
        if let Some(line) = describe_event(event) {
            // Standard error may be closed; the download continues.
            let _ = writeln!(std::io::stderr(), "k3s: {}", super::plain(&line));
        }
    }
}

/// Formats an event as one line. Returns `None` for events that are not shown.
fn describe_event(event: &DownloadEvent) -> Option<String> {
    use DownloadEvent as E;
    Some(match event {
        E::Cached { .. } => return None,
        E::Waiting { lock } => format!("another process is fetching it; waiting for {lock}"),
        E::Damaged { path, reason } => format!("{path} is not used: {reason}"),
        E::Started { url, resumed_from: 0, total } => format!("fetching {url}{}", size(*total)),
        E::Started { url, resumed_from, total } => {
            format!("fetching {url}{}, going on after {}", size(*total), mib(*resumed_from))
        }
        E::Progress { received, total: Some(total) } => {
            let percent = received.saturating_mul(100).checked_div(*total).unwrap_or(100);
            format!("{} of {} ({percent} %)", mib(*received), mib(*total))
        }
        E::Progress { received, total: None } => mib(*received),
        E::Retrying { attempt, error, pause, .. } => {
            format!("attempt {attempt} failed: {error}; again in {:.1} s", pause.as_secs_f64())
        }
        E::Restarted { url } => {
            format!("the resumed download of {url} does not match the published file; fetching it from the start")
        }
        E::Finished { path, bytes } => format!("{} fetched and checked: {path}", mib(*bytes)),
    })
}

fn size(total: Option<u64>) -> String {
    total.map_or_else(String::new, |total| format!(", {}", mib(total)))
}

#[expect(clippy::cast_precision_loss, reason = "shown with one decimal")]
fn mib(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / (1024.0 * 1024.0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::common::signals;

    #[test]
    fn a_signal_between_the_download_and_the_run_reaches_the_run() {
        let own = std::env::current_exe().unwrap();
        let source = K3sSource::File(own.try_into().unwrap());
        let (airgap_images, options) = (&AirgapImages::None, &Options::from_env());
        let wanted = K3sRequest { source: &source, airgap_images, options };
        let cache = tempfile::tempdir().unwrap();
        let resolved = resolve(&wanted, Utf8Path::from_path(cache.path()).unwrap()).unwrap();
        nix::sys::signal::raise(nix::sys::signal::Signal::SIGHUP).unwrap();
        let (bell, guard) = lab::alarm::alarm();
        let heard = resolved.runtime.block_on(async {
            let supervisor = kvm::Supervisor::new().unwrap();
            let sink = record::event::EventSink::new().0;
            let listener = signals::listen(resolved.signals, bell, sink, supervisor, |_, _| async {});
            let heard = tokio::time::timeout(Duration::from_secs(5), guard.interruption()).await;
            listener.abort();
            heard
        });
        assert_eq!(heard.unwrap(), "SIGHUP");
    }

    #[test]
    fn download_events_are_formatted() {
        let total = Some(73_400_320);
        let url = "https://mirror/k3s".to_owned();
        let describe = |event| describe_event(&event).unwrap();
        assert_eq!(
            describe(DownloadEvent::Started { url: url.clone(), resumed_from: 0, total }),
            "fetching https://mirror/k3s, 70.0 MiB"
        );
        assert_eq!(
            describe(DownloadEvent::Started { url: url.clone(), resumed_from: 36_700_160, total: None }),
            "fetching https://mirror/k3s, going on after 35.0 MiB"
        );
        assert_eq!(describe(DownloadEvent::Progress { received: 36_700_160, total }), "35.0 MiB of 70.0 MiB (50 %)");
        assert_eq!(describe(DownloadEvent::Progress { received: 0, total: Some(0) }), "0.0 MiB of 0.0 MiB (100 %)");
        let error = "https://mirror/k3s answered 503 Service Unavailable".to_owned();
        assert_eq!(
            describe(DownloadEvent::Retrying { url, attempt: 1, error, pause: Duration::from_millis(1_500) }),
            "attempt 1 failed: https://mirror/k3s answered 503 Service Unavailable; again in 1.5 s"
        );
        assert_eq!(describe_event(&DownloadEvent::Cached { path: "/cache/k3s".into() }), None);
    }
}
