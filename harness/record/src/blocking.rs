//! Runs work that may block on a disk on separate threads, which can be abandoned.
//!
//! A stalled disk can block a thread indefinitely. On one of the runtime's two workers, that would break every
//! deadline, so all access to the state and cache folders during a run goes through this module. A caller that stops
//! waiting abandons the thread, and the result is dropped.

use std::future::Future;

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

/// Runs work that may block, on a thread outside of the runtime's workers.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is shutting down, and this task with it.
            Err(_) => std::future::pending().await,
        },
    }
}

/// Runs a future that both awaits and may block. If the caller stops waiting, the future is cancelled at its next await
/// point.
pub async fn run_cancellable<T, F>(work: impl FnOnce() -> F + Send + 'static) -> T
where
    F: Future<Output = T>,
    T: Send + 'static,
{
    let runtime = Handle::current();
    // The caller's future holds this sender. Dropping the future drops the sender, which cancels the work.
    let (_cancel_on_drop, cancelled) = oneshot::channel::<()>();
    let done = blocking(move || {
        runtime.block_on(async {
            tokio::select! {
                done = work() => Some(done),
                _ = cancelled => None,
            }
        })
    });
    match done.await {
        Some(done) => done,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn blocking_work_can_be_abandoned_without_blocking_the_caller() {
        let (go, wait) = mpsc::channel::<()>();
        let (sender, ended) = mpsc::channel();
        let work = blocking(move || {
            let _ = wait.recv();
            let _ = sender.send(());
        });
        assert!(tokio::time::timeout(Duration::from_millis(50), work).await.is_err());
        drop(go);
        blocking(move || ended.recv().unwrap()).await;
    }

    #[tokio::test]
    async fn abandoned_future_is_cancelled_at_its_next_await() {
        struct SendWhenDropped(mpsc::Sender<()>);
        impl Drop for SendWhenDropped {
            fn drop(&mut self) {
                let _ = self.0.send(());
            }
        }
        let (sender, ended) = mpsc::channel();
        let sender = SendWhenDropped(sender);
        let work = run_cancellable(move || async move {
            let _sender = sender;
            std::future::pending::<()>().await;
        });
        assert!(tokio::time::timeout(Duration::from_millis(50), work).await.is_err());
        blocking(move || ended.recv().unwrap()).await;
        assert_eq!(run_cancellable(|| async { 7 }).await, 7);
    }
}
