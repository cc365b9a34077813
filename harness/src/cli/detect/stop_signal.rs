//! Signal handling for a campaign.

use kvm::Supervisor;
use record::exit::Blame;
use tokio::sync::watch;

use runner::signals::Signals;

/// The first signal asks the campaign to stop. The second kills every child process; the results so far are still
/// reported. The third exits this process, which may be blocked on a disk. Once the last clone is dropped, any signal
/// exits the process, so hold one until the result is saved.
#[derive(Clone)]
pub(super) struct StopSignal(watch::Receiver<Option<String>>);

impl StopSignal {
    pub(super) fn listen(mut signals: Signals, supervisor: Supervisor) -> Self {
        let (sender, receiver) = watch::channel(None);
        tokio::spawn(async move {
            let first = signals.next().await.to_string();
            // All clones are dropped once the result is saved.
            if sender.send(Some(first)).is_ok() {
                signals.next().await;
                supervisor.kill_all_now();
                if !sender.is_closed() {
                    signals.next().await;
                }
            }
            std::process::exit(i32::from(Blame::Interrupted.exit_code()));
        });
        Self(receiver)
    }

    /// Completes when a signal asks the campaign to stop.
    pub(super) async fn received(mut self) -> String {
        match self.0.wait_for(Option::is_some).await {
            Ok(signal) => signal.clone().unwrap_or_default(),
            Err(_) => std::future::pending().await,
        }
    }
}
