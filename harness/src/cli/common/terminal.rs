//! Prints what the runner has to show.

use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use images::download::DownloadEvent;
use lab::inventory::LabRecord;
use runner::{Finished, Output, Reporter};
use support::text::{human_ms, millis};

use crate::cli::{plain, print, redactor};
use crate::reporter::{self, DownloadLines, Format};

pub(in crate::cli) struct Terminal {
    format: Format,
    downloads: DownloadLines,
}

impl Terminal {
    pub(in crate::cli) fn output(format: Format) -> Arc<dyn Output> {
        Arc::new(Self { format, downloads: DownloadLines::default() })
    }

    /// Prints text for people, unless standard output carries JSON.
    fn print(&self, text: &str) {
        if self.format != Format::Json {
            print(text);
        }
    }
}

impl Output for Terminal {
    fn reporter(&self) -> Box<dyn Reporter> {
        reporter::for_format(self.format, redactor().clone())
    }

    fn download(&self, event: &DownloadEvent) {
        if let Some(line) = self.downloads.line(event) {
            // Standard error may be closed; the download continues.
            let _ = writeln!(std::io::stderr(), "k3s: {}", plain(&line));
        }
    }

    fn disk_progress(&self, what: &str) {
        // Standard error may be closed; the work continues.
        let _ = writeln!(std::io::stderr(), "image: {}", plain(what));
    }

    fn on_run_finished(&self, run: &Finished) {
        let mut text = reporter::summary(&run.report);
        text.extend(run.save_error.iter().map(|error| format!("  {error}\n")));
        text.extend(
            run.frozen_as.iter().map(|name| format!("  the lab is frozen; resume it with `harness thaw {name}`\n")),
        );
        self.print(&text);
    }

    fn on_lab_thawed(&self) {
        self.print("\nthe lab is running\n");
    }

    fn on_lab_kept(&self, record: &LabRecord, keep_for: Duration) {
        let (lab, time) = (&record.lab, human_ms(millis(keep_for)));
        let node = record.nodes.first().map_or("NODE", |node| node.name.as_str());
        let curl = record.proxy.iter().map(|url| format!("    curl --proxy {url} http://{node}:PORT/\n"));
        let curl: String = curl.collect();
        self.print(&format!(
            "  kept: lab {lab}, for {time}\n    harness shell {node} --lab {lab}\n{curl}    harness stop {lab}\n"
        ));
    }
}
