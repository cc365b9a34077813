//! Builds kustomizations with the host's `kubectl kustomize`.

use camino::{Utf8Path, Utf8PathBuf};
use kvm::{CommandSpec, OutputPosition, Sink};
use model::scenario::Step;
use model::scenario::steps::{Kustomization, MANIFEST_MAX_BYTES, Manifest};
use record::blocking::blocking;
use record::exit::Blame;
use record::failure::Failure;

use super::CurrentStep;
use super::output::quote_last_lines;

/// A proxy that cannot be reached.
const NO_WAY_OUT: &str = "http://127.0.0.1:0";
/// Makes downloads fail. URLs have been rejected before, but not those in a plugin configuration that kustomize
/// generates.
const OFFLINE: [(&str, &str); 5] = [
    ("GIT_ALLOW_PROTOCOL", "none"),
    ("HTTP_PROXY", NO_WAY_OUT),
    ("HTTPS_PROXY", NO_WAY_OUT),
    ("NO_PROXY", ""),
    ("no_proxy", ""),
];

/// Checks that kubectl is installed if these steps need it. A `host` step may install it for the steps after it.
pub(crate) fn check_kubectl<'a>(steps: impl Iterator<Item = &'a Step>) -> Result<(), Failure> {
    let mut before_host = steps.flat_map(Step::with_inner).take_while(|step| !step.action.may_write_files());
    if before_host.any(Step::has_kustomization) { find_kubectl().map(drop) } else { Ok(()) }
}

fn find_kubectl() -> Result<Utf8PathBuf, Failure> {
    let found = which::which("kubectl").ok().and_then(|path| Utf8PathBuf::from_path_buf(path).ok());
    found.ok_or_else(|| {
        Failure::environment("kubectl is needed to build a kustomization, but was not found in PATH")
            .hint("install kubectl on the machine that runs the harness")
            .on_host()
    })
}

/// Builds the objects of a kustomization below `root`. If this is cancelled, kubectl is killed.
pub(super) async fn build(
    step: &CurrentStep<'_>,
    root: &Utf8Path,
    kustomization: Kustomization,
) -> Result<Vec<Manifest>, Failure> {
    let (kubectl, command) = (blocking(find_kubectl).await?, format!("kubectl kustomize {}", kustomization.folder));
    // An absolute path cannot be mistaken for an option or a repository.
    let folder = root.join(&kustomization.folder);
    let mut spec = CommandSpec::new("kustomize", kubectl).args(["kustomize", folder.as_str()]);
    spec.env = OFFLINE.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    spec.stdout = Sink::Tail { bytes: MANIFEST_MAX_BYTES as usize };
    spec.stderr = spec.stdout.clone();
    let started = step.steps.host_context.supervisor.spawn(spec).await;
    let process = started
        .map_err(|error| Failure::from_error(Blame::Environment, "failed to start kubectl", &error).on_host())?;
    let exit = process.exited().await;
    if !exit.success() {
        // Errors in the kustomization end kubectl with an exit code, not with a signal.
        let blame = if exit.code.is_some() { Blame::Configuration } else { Blame::Environment };
        let mut failure = Failure::new(blame, format!("`{command}` {exit}")).on_host();
        failure.chain.extend(quote_last_lines(step.steps.cx.record.redactor().clean(&process.stderr_tail()).lines()));
        return Err(failure);
    }
    blocking(move || {
        if process.new_output(&mut OutputPosition::default()).missed_bytes > 0 {
            let why = format!("`{command}` printed more than {MANIFEST_MAX_BYTES} bytes");
            return Err(Failure::new(Blame::Configuration, why));
        }
        kustomization.objects_of(&process.stdout_tail()).map_err(|error| {
            Failure::from_error(Blame::Configuration, format!("failed to read the output of `{command}`"), &error)
        })
    })
    .await
}
