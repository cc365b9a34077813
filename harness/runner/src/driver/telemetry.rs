//! Sends the trace of a finished run to the collector named by the OpenTelemetry variables. This does not affect the
//! run's result.

use std::time::Duration;

use camino::Utf8Path;
use record::blocking::blocking;
use record::error::chain_of;
use report::notify::{Collector, RetryConfig};
use report::{TraceContext, otlp};
use support::retry::Policy;
use support::text::redact::Redactor;

use crate::signals::Signals;

/// How long sending may hold up the end of a run.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the run's trace context from the environment. Invalid variables are ignored with a warning.
pub fn context() -> TraceContext {
    let (context, ignored) = TraceContext::find(variable);
    for error in ignored {
        tracing::warn!("{error}; ignoring it");
    }
    context
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Sends the trace of a run if a collector is configured. Logs a warning on failure.
pub(super) async fn send(run_dir: &Utf8Path, redactor: &'static Redactor) {
    let stopped = async {
        match Signals::open() {
            Ok(mut signals) => signals.next().await.to_string(),
            Err(_) => std::future::pending().await,
        }
    };
    let ended = tokio::select! {
        ended = tokio::time::timeout(SEND_TIMEOUT, export_trace(run_dir, redactor)) => {
            ended.unwrap_or_else(|_| Err(format!("timed out after {} s", SEND_TIMEOUT.as_secs())))
        }
        signal = stopped => Err(format!("interrupted by {signal}")),
    };
    if let Err(why) = ended {
        tracing::warn!("failed to send the trace of this run: {why}");
    }
}

async fn export_trace(run_dir: &Utf8Path, redactor: &'static Redactor) -> Result<(), String> {
    let Some(collector) = Collector::find(variable).map_err(|error| chain_of(&error).join(": "))? else {
        return Ok(());
    };
    let context = context();
    if !context.is_sampled() {
        tracing::info!("not sending the trace: its parent is not sampled");
        return Ok(());
    }
    let folder = run_dir.to_owned();
    let run = blocking(move || report::read(&folder, 0, redactor)).await;
    let traces = otlp(&[run.map_err(|error| chain_of(&error).join(": "))?], &context);
    let retry_config = RetryConfig {
        answer_timeout: Duration::from_secs(3),
        retry_after_max: Duration::from_secs(2),
        policy: Policy::Exponential {
            initial: Duration::from_millis(200),
            max_interval: Duration::from_secs(1),
            max_elapsed: SEND_TIMEOUT,
            max_attempts: 3,
        },
    };
    collector.send(&traces, &retry_config).await.map_err(|error| chain_of(&error).join(": "))
}
