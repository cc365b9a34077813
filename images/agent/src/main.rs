//! `harness-agent PORT` serves the harness on this device. `harness-agent --reseed` reseeds the kernel's random numbers.

use std::fs::File;
use std::io;
use std::process::ExitCode;
use std::time::Duration;

/// A port reads as empty while nothing on the host is connected to it, and no event reports a connection.
const DISCONNECTED_PAUSE: Duration = Duration::from_millis(100);

fn main() -> ExitCode {
    let done = match std::env::args().nth(1).as_deref() {
        Some("--reseed") => agent::reseed(),
        Some(port) => serve(port),
        None => Err(io::Error::other("expected the path of a port")),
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
