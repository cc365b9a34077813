//! The agent's program.
//!
//! | arguments | |
//! |---|---|
//! | `PORT` | serves the harness on this device, or with `-` on its standard input and output |
//! | `--reseed` | reseeds the kernel's random numbers |
//! | `--sync PATH…` | syncs these files and folders, and nothing else |
//! | `--blank-files MINUTES PATH…` | lists the files there that have changed lately, and are empty or all zeros |

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

/// A port reads as empty while nothing on the host is connected to it, and no event reports a connection.
const DISCONNECTED_PAUSE: Duration = Duration::from_millis(100);

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let done = match arguments.as_slice() {
        ["--reseed"] => agent::reseed(),
        ["--sync", paths @ ..] => paths.iter().try_for_each(|path| agent::sync(Path::new(path))),
        ["--blank-files", minutes, paths @ ..] => list_blank_files(minutes, paths),
        ["-"] => serve_standard_streams(),
        [port] => serve(port),
        _ => Err(io::Error::other("expected the path of a port")),
    };
    done.map_or_else(
        |error| {
            eprintln!("harness-agent: {error}");
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

fn serve(path: &str) -> io::Result<()> {
    let port = File::options().read(true).write(true).open(path)?;
    agent::serve(port.try_clone()?, port, || {
        std::thread::sleep(DISCONNECTED_PAUSE);
        true
    })
}

fn serve_standard_streams() -> io::Result<()> {
    // `Stdout` would hold a frame back until the next line ends.
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    agent::serve(io::stdin(), output, || false)
}

/// Searches all paths, and then returns the first error.
fn list_blank_files(minutes: &str, paths: &[&str]) -> io::Result<()> {
    let minutes: u32 = minutes.parse().map_err(io::Error::other)?;
    let now_s = UNIX_EPOCH.elapsed().map_err(io::Error::other)?.as_secs().cast_signed();
    let since_s = now_s - 60 * i64::from(minutes);

    let mut output = io::BufWriter::new(io::stdout());
    let searches: Vec<_> = paths.iter().map(|path| agent::list_blank(Path::new(path), since_s, &mut output)).collect();
    output.flush()?;
    searches.into_iter().collect()
}
