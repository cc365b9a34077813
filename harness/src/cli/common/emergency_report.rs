//! Reports what is known about a run when a second signal aborts it.

use std::time::Instant;

use futures::future::{BoxFuture, Shared};
use record::event::EventSink;
use record::exit::Blame;
use record::failure::Failure;
use record::run_result::RunReport;
use record::{RunDir, RunHeader};
use verdict::Classifier;

use crate::cli::print_from_thread;
use crate::formation::PartialResult;
use crate::formation::judge::{before_plan, judge};
use crate::reporter::{Format, summary};

/// Completes when the reporters have received the last event.
pub(in crate::cli) type EventsDelivered = Shared<BoxFuture<'static, ()>>;

/// The inputs and destinations of the report.
pub(in crate::cli) struct EmergencyReport {
    pub(in crate::cli) header: RunHeader,
    pub(in crate::cli) record: RunDir,
    /// Used if the run has no evidence yet.
    pub(in crate::cli) classifier: Classifier,
    pub(in crate::cli) partial_result: PartialResult,
    pub(in crate::cli) sink: EventSink,
    pub(in crate::cli) driven: EventsDelivered,
    pub(in crate::cli) format: Format,
    pub(in crate::cli) began: Instant,
}

impl EmergencyReport {
    /// Writes the verdict, emits the last event and prints the summary.
    pub(in crate::cli) async fn publish(self, first: String, second: String) {
        let failure = Failure::new(Blame::Interrupted, format!("interrupted by {first}"))
            .because(format!("and again by {second}: ended at once"));
        let elapsed_ms = text::millis(self.began.elapsed());
        let report = match self.partial_result.ended(failure.clone()) {
            Some(ended) => judge(&ended, &self.header.run, elapsed_ms),
            None => {
                let error = failure.into();
                let dir = self.record.path().as_str();
                before_plan(&self.header, &error, dir, &self.classifier, elapsed_ms)
            }
        };
        let written = report.clone();
        // An existing verdict is not overwritten. Errors are ignored because the process is about to exit.
        let verdict = self.record.write_verdict(true, move |records_lost| RunReport { records_lost, ..written });
        let last_output = async {
            self.sink.emit(report.finished());
            self.driven.await;
            if self.format != Format::Json {
                print_from_thread(summary(&report)).await;
            }
        };
        let _ = tokio::join!(verdict, last_output);
        let _ = self.record.flush().await;
    }
}
