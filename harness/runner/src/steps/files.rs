//! The `files` and `images` steps: write files on nodes, and import images into their container runtime. Host files are
//! streamed, regardless of size.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, PipeWriter, Read};
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use flate2::bufread::MultiGzDecoder;
use guest::answers::output::GuestOutput;
use guest::{Guest, GuestError, StreamEnd, quote};
use model::scenario::NodeFile;
use record::blocking::blocking;
use record::exit::Blame;
use record::failure::Failure;
use support::files::tarball::Compression;
use support::text::count_of;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::net::unix::pipe::Receiver;

use super::CurrentStep;
use super::script::retry_while_unreachable;
use crate::context::{DependsOn, PhaseResult, guest_failure};

/// Timeout on hardware for writing a small file.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The command that imports images from stdin.
pub(super) const IMPORT: &str = "k3s ctr images import - >&2";
/// Maximum number of bytes kept of a guest's stderr.
const STDERR_MAX_BYTES: u64 = 4096;

/// Writes the files on every node of the step.
pub(super) async fn files(step: &CurrentStep<'_>, files: &[NodeFile]) -> Result<(), Failure> {
    step.each_of(step.guests()?, "the files to be written", |guest| async move {
        for file in files {
            let folder = Utf8Path::new(&file.path).parent().unwrap_or(Utf8Path::new("/"));
            let line = format!("mkdir -p -- {}", quote(folder.as_str()));
            let limit = step.limit(WRITE_TIMEOUT);
            let create_folder = async || guest.exec_ok(&line, limit).await;
            retry_while_unreachable(
                step,
                guest.node(),
                DependsOn::Scenario,
                "failed to create the folder",
                step.until,
                create_folder,
            )
            .await?;
            match (&file.content, &file.from) {
                (Some(content), _) => {
                    let mode = file.mode_bits();
                    let content = content.as_bytes();
                    let write = async || guest.write_file(&file.path, mode, content, limit).await;
                    retry_while_unreachable(
                        step,
                        guest.node(),
                        DependsOn::Scenario,
                        "failed to write the file",
                        step.until,
                        write,
                    )
                    .await?;
                }
                (None, Some(from)) => upload(step, guest, from, &file.path, file.mode_bits()).await?,
                (None, None) => {}
            }
        }
        Ok(PhaseResult::new((), format!("{} written", count_of(files.len() as u64, "file"))))
    })
    .await
}

/// Imports the tarballs into the container runtime of every node of the step.
pub(super) async fn images(step: &CurrentStep<'_>, tarballs: &[Utf8PathBuf]) -> Result<(), Failure> {
    step.each_of(step.guests()?, "k3s to import the images", |guest| async move {
        for tarball in tarballs {
            import(step, guest, tarball, IMPORT).await?;
        }
        Ok(PhaseResult::new((), format!("{} imported", count_of(tarballs.len() as u64, "tarball"))))
    })
    .await
}

/// Copies a host file into a guest. The old file is only replaced once the copy is complete.
pub(super) async fn upload(
    step: &CurrentStep<'_>,
    guest: &Guest,
    from: &Utf8Path,
    to: &str,
    mode: u32,
) -> Result<(), Failure> {
    let length = tokio::fs::metadata(from).await.map_err(|error| unreadable(from, &error))?.len();
    step.progress(Some(guest.node()), format!("copying {from}, {} MiB", length / (1024 * 1024)));
    let copy = async || copy_to_guest(guest, from, to, mode).await;
    let doing = format!("failed to copy {from} to {to}");
    retry_while_unreachable(step, guest.node(), DependsOn::Scenario, &doing, step.until, copy).await
}

/// One attempt of [`upload`].
pub(crate) async fn copy_to_guest(guest: &Guest, from: &Utf8Path, to: &str, mode: u32) -> Result<(), GuestError> {
    let unreadable =
        |source| GuestError::Local { node: guest.node().to_owned(), what: format!("failed to read {from}"), source };
    let file = tokio::fs::File::open(from).await.map_err(unreadable)?;
    let length = file.metadata().await.map_err(unreadable)?.len();
    // mv(1) would move the file into a folder of that name.
    let command = format!(
        "if [ -d {target} ]; then echo {target} is a directory >&2; exit 1; fi; umask 077; t={target}.$$.tmp; \
         if cat >\"$t\" && [ $(wc -c <\"$t\") = {length} ] && chmod -- {mode:o} \"$t\" && {replace}; \
         then exit 0; fi; rm -f -- \"$t\"; exit 1",
        target = quote(to),
        replace = guest.replace_command(to, mode)
    );
    send(guest, &format!("write {to}"), &command, file).await
}

/// Pipes an image tarball into an import command in a guest. It is decompressed on the host, because `ctr` of
/// containerd 1.x (k3s up to v1.31) cannot read compressed tarballs.
pub(super) async fn import(
    step: &CurrentStep<'_>,
    guest: &Guest,
    tarball: &Utf8Path,
    command: &str,
) -> Result<(), Failure> {
    step.progress(Some(guest.node()), format!("importing {tarball}"));
    let unreadable = |error: io::Error| unreadable(tarball, &error);
    let (input, unpacked) = io::pipe().map_err(unreadable)?;
    let input = Receiver::from_owned_fd(input.into()).map_err(unreadable)?;
    let from = tarball.to_owned();
    let (sent, read) =
        tokio::join!(send(guest, "k3s ctr images import", command, input), blocking(move || unpack(&from, unpacked)));
    // Check this first: an unreadable tarball also fails the import in the guest, which would blame the product.
    read.map_err(unreadable)?;
    sent.map_err(|error| {
        // Any other error comes from the connection, or before k3s has been started.
        let depends_on =
            if matches!(error, GuestError::Failed { .. }) { DependsOn::Product } else { DependsOn::Nothing };
        guest_failure(depends_on, format!("failed to import the images from {tarball}"), &error)
    })
}

/// Builds the failure for an unreadable host file. A missing file or one of the wrong type is a configuration error: no
/// earlier step has written it under this name.
fn unreadable(file: &Utf8Path, error: &io::Error) -> Failure {
    let is_wrong = matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData);
    let blame = if is_wrong { Blame::Configuration } else { Blame::Environment };
    Failure::from_error(blame, format!("failed to read {file}"), error).on_host()
}

/// Writes a tarball into a pipe, decompressing gzip or zstd.
fn unpack(tarball: &Utf8Path, mut to: PipeWriter) -> io::Result<()> {
    support::files::tarball::check(tarball)?;
    let mut packed = BufReader::new(File::open(tarball)?);
    let mut tar: Box<dyn Read> = match Compression::of(packed.fill_buf()?) {
        Some(Compression::Gzip) => Box::new(MultiGzDecoder::new(packed)),
        Some(Compression::Zstd) => Box::new(zstd::Decoder::with_buffer(packed)?),
        None => Box::new(packed),
    };
    match io::copy(&mut tar, &mut to) {
        // The command has exited or closed its input. Its exit status shows whether it failed.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        copied => copied.map(drop),
    }
}

/// Runs a command in a guest with this input. An error calls the command `name`.
async fn send(guest: &Guest, name: &str, command: &str, input: impl AsyncRead + Unpin) -> Result<(), GuestError> {
    let (mut stderr, ours) = tokio::io::duplex(STDERR_MAX_BYTES as usize);
    let mut errors = ours;
    let sent = async {
        let ended = guest.pipe(command, Some(input), &mut tokio::io::sink(), &mut errors, std::future::pending()).await;
        drop(errors);
        ended
    };
    let mut error_output = Vec::new();
    // Output beyond the limit is read and dropped, so that the guest does not block.
    let read = async {
        let _ = (&mut stderr).take(STDERR_MAX_BYTES).read_to_end(&mut error_output).await;
        let _ = tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await;
    };
    let (ended, ()) = tokio::join!(sent, read);
    let (status, how) = match ended? {
        Some(StreamEnd::Exited { status: Some(0), .. }) => return Ok(()),
        Some(StreamEnd::Exited { status: Some(status), .. }) => (Some(status), format!("exited {status}")),
        _ => (None, "was killed".to_owned()),
    };
    let node = guest.node().to_owned();
    let stderr_tail = GuestOutput::from(error_output).tail(500);
    Err(GuestError::Failed { node, command: name.to_owned(), how, status, stderr_tail })
}
