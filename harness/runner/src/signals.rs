//! Signal handling: the first signal stops a run gracefully, the second one aborts it.
//!
//! One interruption may arrive as several signals: GNU `timeout` signals its child and then the child's process group.
//! Signals less than a second apart therefore count as one.

use std::time::Duration;

use futures::FutureExt as _;
use nix::sys::signal::Signal as Sig;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;

use record::Haste;
use record::error::CommandError;
use record::exit::Blame;

/// Signals closer together than this count as one stop request.
const DEBOUNCE: Duration = Duration::from_secs(1);

/// The three signals that ask a program to terminate.
pub struct Signals {
    int: Signal,
    term: Signal,
    hup: Signal,
    echoes: EchoFilter,
}

/// Distinguishes a second stop request from a duplicate of the first.
#[derive(Debug, Default)]
struct EchoFilter {
    /// When the last request was received.
    last: Option<Instant>,
}

impl EchoFilter {
    /// Whether a signal received at `now` is a new request.
    fn is_new(&mut self, now: Instant) -> bool {
        let new = self.last.is_none_or(|last| now.duration_since(last) >= DEBOUNCE);
        if new {
            self.last = Some(now);
        }
        new
    }
}

impl Signals {
    pub fn open() -> Result<Self, CommandError> {
        let open = |kind| {
            signal(kind)
                .map_err(|error| CommandError::new(Blame::Environment, "failed to install signal handlers", &error))
        };
        Ok(Self {
            int: open(SignalKind::interrupt())?,
            term: open(SignalKind::terminate())?,
            hup: open(SignalKind::hangup())?,
            echoes: EchoFilter::default(),
        })
    }

    /// Waits for the next signal that arrives at least a second after the last one. Cancel-safe.
    pub async fn next(&mut self) -> Sig {
        loop {
            let signal = tokio::select! {
                _ = self.int.recv() => Sig::SIGINT,
                _ = self.term.recv() => Sig::SIGTERM,
                _ = self.hup.recv() => Sig::SIGHUP,
            };
            if self.echoes.is_new(Instant::now()) {
                return signal;
            }
            tracing::debug!(%signal, "ignored as a duplicate of the previous signal");
        }
    }

    /// Awaits `work`, unless a signal comes first.
    ///
    /// # Errors
    /// That signal, as the error that ends the command.
    pub async fn unless_interrupted<T>(&mut self, work: impl Future<Output = T>) -> Result<T, CommandError> {
        tokio::select! {
            done = work => Ok(done),
            signal = self.next() => Err(CommandError::plain(Blame::Interrupted, format!("interrupted by {signal}"))),
        }
    }

    /// Makes the next signal end a run's waits for a slow disk.
    pub(crate) fn hurry(mut self, haste: Haste) {
        tokio::spawn(async move {
            self.next().await;
            haste.request();
        });
    }
}

/// Catches signals that arrive while no run handles them: before the run listens, and after its result is known.
pub struct StopRequests {
    runtime: Runtime,
    signals: Signals,
}

impl StopRequests {
    pub fn open() -> Result<Self, CommandError> {
        // The runtime needs no worker thread, since it only runs when polled.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime
            .map_err(|error| CommandError::new(Blame::Environment, "failed to start the async runtime", &error))?;
        let signals = runtime.block_on(async { Signals::open() })?;
        Ok(Self { runtime, signals })
    }

    /// Whether a signal has arrived since this was opened or last polled.
    pub fn any(&mut self) -> bool {
        let Self { runtime, signals } = self;
        runtime.block_on(async {
            // Yield so that the runtime picks up pending signals.
            tokio::task::yield_now().await;
            signals.next().now_or_never().is_some()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_close_together_count_as_one() {
        let (mut echoes, began) = (EchoFilter::default(), Instant::now());
        let heard_ms = [0, 1, 400, 999, 1_000, 1_001, 1_999, 7_500, 10_000];
        let new: Vec<_> = heard_ms.into_iter().filter(|ms| echoes.is_new(began + Duration::from_millis(*ms))).collect();
        assert_eq!(new, [0, 1_000, 7_500, 10_000]);
    }
}
