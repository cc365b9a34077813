//! `harness cp`: copies a file or a folder into a guest, or out of it, over the SSH exec channel.

use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use crate::cli::common::in_lab::{self, LabChoice};
use crate::cli::common::out_file::OutFile;
use crate::cli::{Global, block_on};
use guest::answers::output::GuestOutput;
use guest::answers::path::PathKind;
use guest::{Guest, GuestError, StreamEnd, quote};
use record::blocking::blocking;
use record::error::CommandError;
use record::exit::Blame;
use runner::signals::Signals;
use tokio::io::{AsyncWriteExt as _, Empty};
use tokio::net::UnixStream;

/// Maximum amount of a failed command's error output that is kept.
const STDERR_MAX_BYTES: usize = 4096;
/// Timeout for looking at a path in the guest, before scaling for slow hosts.
const STAT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness cp server-1:/etc/rancher/k3s/k3s.yaml .
    harness cp ./manifests server-1:/var/lib/rancher/k3s/server/manifests/mine

One side is NODE:PATH, the other a local path (write ./a:b if the name contains a colon). Folders are copied
recursively with tar; an existing destination folder keeps its other contents. Files are replaced atomically. Pipes
and devices, such as /dev/stdout, are written in place.")]
pub(super) struct Args {
    /// The source: NODE:PATH or a local path
    from: String,
    /// The destination: a local path or NODE:PATH
    to: String,
    #[command(flatten)]
    which: LabChoice,
}

/// One side of a copy.
#[derive(Debug, PartialEq, Eq)]
enum Side {
    Guest { node: String, path: String },
    Local(PathBuf),
}

impl Side {
    fn parse(text: &str) -> Self {
        match text.split_once(':') {
            Some((node, path)) if !node.is_empty() && !node.contains('/') => {
                let path = if path.is_empty() { "." } else { path };
                Self::Guest { node: node.to_owned(), path: path.to_owned() }
            }
            _ => Self::Local(text.into()),
        }
    }
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    let usage = |message: &str| CommandError::plain(Blame::Configuration, message);
    let (node, copy) = match (Side::parse(&args.from), Side::parse(&args.to)) {
        (Side::Guest { node, path }, Side::Local(local)) => (node, Copy::Out { path, local }),
        (Side::Local(local), Side::Guest { node, path }) => (node, Copy::In { local, path }),
        (Side::Local(_), Side::Local(_)) => {
            return Err(usage("the source or the destination must be NODE:PATH, such as server-1:/etc/hosts"));
        }
        _ => return Err(usage("cannot copy directly between nodes; copy to a local file first")),
    };
    let (lab, node) = args.which.node(global, &node)?;
    block_on(async {
        let guest = runner::kept_lab::connect(&lab, &node).await?;
        let mut signals = Signals::open()?;
        let copied = tokio::select! {
            copied = copy.execute(&guest) => copied,
            // Closing the connection also ends the command in the guest.
            _ = signals.next() => return Ok(Blame::Interrupted.exit_code()),
        };
        copied.map(|()| 0)
    })
}

enum Copy {
    Out { path: String, local: PathBuf },
    In { local: PathBuf, path: String },
}

impl Copy {
    async fn execute(&self, guest: &Guest) -> Result<(), CommandError> {
        match self {
            Self::Out { path, local } => match stat_path(guest, path).await? {
                PathKind::Folder => {
                    let to = destination(local, path);
                    folder_out(guest, path, &to).await
                }
                PathKind::File { mode } => file_out(guest, path, mode, &destination(local, path)).await,
                PathKind::Other => {
                    Err(CommandError::plain(Blame::Configuration, format!("{path} is neither a file nor a folder")))
                }
            },
            Self::In { local, path } => {
                let meta = std::fs::metadata(local).map_err(|error| failed(local.display(), &error))?;
                let name = local_name(local)?;
                if meta.is_dir() {
                    folder_in(guest, local, &name, path).await
                } else {
                    file_in(guest, local, &meta, &name, path).await
                }
            }
        }
    }
}

fn failed(what: impl std::fmt::Display, error: &(dyn std::error::Error + 'static)) -> CommandError {
    CommandError::new(Blame::Environment, format!("failed to copy {what}"), error)
}

/// Returns the destination for a copy of `path`: `local` itself, or the same name inside it if it is a folder.
fn destination(local: &Path, path: &str) -> PathBuf {
    match Path::new(path).components().next_back() {
        Some(Component::Normal(name)) if local.is_dir() => local.join(name),
        _ => local.to_owned(),
    }
}

/// The last component of a local path, with `.` and `..` resolved.
fn local_name(local: &Path) -> Result<String, CommandError> {
    let canonical = local.canonicalize().map_err(|error| failed(local.display(), &error))?;
    let named = local.file_name().or(canonical.file_name());
    Ok(named.map_or_else(String::new, |name| name.to_string_lossy().into_owned()))
}

async fn stat_path(guest: &Guest, path: &str) -> Result<PathKind, CommandError> {
    let command = guest::answers::path::command(path);
    let limit = guest.target().scaled(STAT_TIMEOUT);
    let output = guest.exec_ok(&command, limit).await.map_err(|error| failed(path, &error))?;
    guest::answers::path::kind(&output.stdout)
        .map_err(|refused| failed(path, &GuestError::malformed(guest.node(), "ls", &refused)))
}

async fn file_out(guest: &Guest, path: &str, mode: u32, to: &Path) -> Result<(), CommandError> {
    let write_error = |error: std::io::Error| failed(to.display(), &error);
    let target = to.to_owned();
    let out = blocking(move || OutFile::open(&target)).await.map_err(write_error)?;
    let mut file = tokio::fs::File::from_std(out.file().try_clone().map_err(write_error)?);
    run_in_guest(guest, &format!("exec cat -- {}", quote(path)), None::<Empty>, &mut file, path).await?;
    file.shutdown().await.map_err(write_error)?;
    out.finish(to, mode).map_err(write_error)
}

async fn file_in(
    guest: &Guest,
    local: &Path,
    meta: &std::fs::Metadata,
    name: &str,
    path: &str,
) -> Result<(), CommandError> {
    let file = tokio::fs::File::open(local).await.map_err(|error| failed(local.display(), &error))?;
    let command = format!(
        "umask 077; d={target}; if [ -d \"$d\" ]; then d=$d/{name}; fi; t=$d.$$.tmp; \
         if cat > \"$t\" && [ $(wc -c < \"$t\") = {len} ] && chmod {mode:o} -- \"$t\" && mv -fT -- \"$t\" \"$d\"; \
         then exit 0; fi; rm -f -- \"$t\"; exit 1",
        target = guest_path(path),
        name = quote(name),
        len = meta.len(),
        mode = meta.permissions().mode() & 0o777,
    );
    run_in_guest(guest, &command, Some(file), &mut tokio::io::sink(), local.display()).await
}

async fn folder_out(guest: &Guest, path: &str, to: &Path) -> Result<(), CommandError> {
    let (mut ours, theirs) = pipe(to)?;
    let target = to.to_owned();
    let unpacked = tokio::task::spawn_blocking(move || {
        std::fs::create_dir_all(&target)?;
        // Writes nothing outside of the folder: entries with `..` in their paths are skipped.
        let mut archive = tar::Archive::new(theirs);
        archive.unpack(&target)
    });
    let sent = async {
        let sent =
            run_in_guest(guest, &format!("exec tar -C {} -cf - .", guest_path(path)), None::<Empty>, &mut ours, path)
                .await;
        drop(ours);
        sent
    };
    let (sent, unpacked) = tokio::join!(sent, unpacked);
    let unpacked = unpacked.map_err(|error| failed(to.display(), &error))?;
    // If both fail, report the unpacking error: only unpacking can break the sender's pipe.
    unpacked.map_err(|error| failed(to.display(), &error)).and(sent)
}

async fn folder_in(guest: &Guest, local: &Path, name: &str, path: &str) -> Result<(), CommandError> {
    let (ours, theirs) = pipe(local)?;
    let source = local.to_owned();
    let packed = tokio::task::spawn_blocking(move || {
        let mut archive = tar::Builder::new(theirs);
        archive.follow_symlinks(false);
        archive.append_dir_all(".", &source)?;
        archive.finish()
    });
    let command = format!(
        "d={target}; if [ -d \"$d\" ]; then d=$d/{name}; fi; mkdir -p -- \"$d\" && exec tar -C \"$d\" --no-same-owner -xf -",
        target = guest_path(path),
        name = quote(name),
    );
    let sent = run_in_guest(guest, &command, Some(ours), &mut tokio::io::sink(), local.display()).await;
    let packed = packed.await.map_err(|error| failed(local.display(), &error))?;
    // If both fail, report the guest's error: it broke the packer's pipe.
    sent.and(packed.map_err(|error| failed(local.display(), &error)))
}

/// Creates a socket pair: the first end is for async code, the second for a blocking thread.
fn pipe(what: &Path) -> Result<(UnixStream, std::fs::File), CommandError> {
    let pair = StdUnixStream::pair().and_then(|(ours, theirs)| {
        ours.set_nonblocking(true)?;
        Ok((UnixStream::from_std(ours)?, std::fs::File::from(OwnedFd::from(theirs))))
    });
    pair.map_err(|error| failed(what.display(), &error))
}

/// Quotes a path so that the guest's tools cannot mistake it for an option.
fn guest_path(path: &str) -> String {
    if path.starts_with('-') { quote(&format!("./{path}")) } else { quote(path) }
}

/// Runs a command in the guest with these streams. A non-zero exit status is an error that includes the command's error
/// output.
async fn run_in_guest<I, O>(
    guest: &Guest,
    command: &str,
    input: Option<I>,
    output: &mut O,
    what: impl std::fmt::Display,
) -> Result<(), CommandError>
where
    I: tokio::io::AsyncRead + Unpin,
    O: tokio::io::AsyncWrite + Unpin,
{
    let mut stderr = FirstOutput::default();
    let ended = guest.pipe(command, input, output, &mut stderr, std::future::pending()).await;
    guest.until_killed(&ended).await;
    match ended {
        Ok(Some(StreamEnd::Exited { status: Some(0), .. })) => Ok(()),
        Ok(end) => {
            let code = end.as_ref().map_or(u8::MAX, in_lab::exit_code);
            let mut error = CommandError::plain(Blame::Environment, format!("failed to copy {what}"));
            let message = stderr.0.tail(STDERR_MAX_BYTES);
            error.chain.push(if message.is_empty() {
                format!("the command in the guest exited with code {code}")
            } else {
                message
            });
            Err(error)
        }
        Err(error) => Err(failed(what, &error)),
    }
}

/// A writer that keeps only the first bytes written to it.
#[derive(Default)]
struct FirstOutput(GuestOutput);

impl tokio::io::AsyncWrite for FirstOutput {
    fn poll_write(
        mut self: std::pin::Pin<&mut Self>,
        _: &mut std::task::Context<'_>,
        bytes: &[u8],
    ) -> std::task::Poll<std::io::Result<usize>> {
        // Bytes beyond the limit are dropped.
        self.0.add(bytes, STDERR_MAX_BYTES);
        std::task::Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(
        self: std::pin::Pin<&mut Self>,
        _: &mut std::task::Context<'_>,
    ) -> std::task::Poll<std::io::Result<()>> {
        std::task::Poll::Ready(Ok(()))
    }

    fn poll_shutdown(
        self: std::pin::Pin<&mut Self>,
        _: &mut std::task::Context<'_>,
    ) -> std::task::Poll<std::io::Result<()>> {
        std::task::Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use guest::testing::Sshd;

    #[test]
    fn a_guests_side_has_a_node_before_the_colon() {
        let guest = |node: &str, path: &str| Side::Guest { node: node.to_owned(), path: path.to_owned() };
        assert_eq!(Side::parse("server-1:/etc/hosts"), guest("server-1", "/etc/hosts"));
        assert_eq!(Side::parse("server-1:"), guest("server-1", "."));
        assert_eq!(Side::parse("server-1:a:b"), guest("server-1", "a:b"));
        for local in ["./a:b", "/a:b", ":x", "plain"] {
            assert_eq!(Side::parse(local), Side::Local(local.into()));
        }
    }

    #[tokio::test]
    async fn files_and_folders_survive_a_round_trip() {
        let sshd = Sshd::start();
        let guest = Guest::connect_once(sshd.target(), Duration::from_secs(20)).await.unwrap();
        let base = tempfile::tempdir().unwrap();
        let (here, there) = (base.path().join("here"), base.path().join("there"));
        std::fs::create_dir_all(here.join("tree/deep")).unwrap();
        std::fs::create_dir(&there).unwrap();
        let bytes: Vec<u8> = (0..300_000_u32).flat_map(u32::to_le_bytes).collect();
        let file = here.join("it's a file");
        std::fs::write(&file, &bytes).unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o640)).unwrap();
        std::fs::write(here.join("tree/deep/x"), "x").unwrap();
        std::os::unix::fs::symlink("deep/x", here.join("tree/link")).unwrap();

        let remote = |name: &str| there.join(name).to_str().unwrap().to_owned();
        // Into a folder that exists, under its own name.
        Copy::In { local: file.clone(), path: there.to_str().unwrap().to_owned() }.execute(&guest).await.unwrap();
        assert_eq!(std::fs::read(there.join("it's a file")).unwrap(), bytes);
        let back = here.join("back");
        Copy::Out { path: remote("it's a file"), local: back.clone() }.execute(&guest).await.unwrap();
        assert_eq!(std::fs::read(&back).unwrap(), bytes);
        assert_eq!(std::fs::metadata(&back).unwrap().permissions().mode() & 0o777, 0o640);

        Copy::In { local: here.join("tree"), path: remote("new") }.execute(&guest).await.unwrap();
        Copy::Out { path: remote("new"), local: here.join("again") }.execute(&guest).await.unwrap();
        assert_eq!(std::fs::read_to_string(here.join("again/deep/x")).unwrap(), "x");
        assert_eq!(std::fs::read_link(here.join("again/link")).unwrap(), Path::new("deep/x"));

        let pipe = here.join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let from = pipe.clone();
        let reader = std::thread::spawn(move || std::fs::read(from).unwrap());
        Copy::Out { path: remote("it's a file"), local: pipe.clone() }.execute(&guest).await.unwrap();
        assert!(!pipe.is_file(), "the pipe was replaced");
        assert!(reader.join().unwrap() == bytes);

        // A failed copy reports why, and leaves no partial file.
        let error = Copy::Out { path: remote("none"), local: here.join("n") }.execute(&guest).await.unwrap_err();
        assert!(error.render().contains("No such file"), "{}", error.render());
        let missing = remote("no/such/folder");
        let error = Copy::In { local: file, path: missing }.execute(&guest).await.unwrap_err();
        assert!(error.render().contains("no/such/folder"), "{}", error.render());
        let error =
            Copy::In { local: here.join("tree"), path: "/proc/x".to_owned() }.execute(&guest).await.unwrap_err();
        assert!(error.render().contains("/proc/x"), "{}", error.render());
        assert!(!here.join("n").exists());
    }
}
