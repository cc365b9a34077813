//! The text form of a diagnosis.

use std::fmt::Write as _;

use super::{Diagnosis, Level};

/// Renders the text report: the answer first, then the findings, then the fixes.
#[must_use]
pub fn render(diagnosis: &Diagnosis) -> String {
    let (problems, warnings) = (diagnosis.count(Level::Problem), diagnosis.count(Level::Warning));
    let mut out =
        if diagnosis.run_possible { "This machine can run scenarios" } else { "This machine cannot run scenarios" }
            .to_owned();
    let counted = [counted(problems, "problem"), counted(warnings, "warning")];
    let counted: Vec<String> = counted.into_iter().flatten().collect();
    if counted.is_empty() {
        out.push_str(".\n");
    } else {
        let _ = writeln!(out, ": {}.", counted.join(", "));
    }
    let width = diagnosis.findings.iter().map(|finding| finding.name.chars().count()).max().unwrap_or(0);
    let mut area = None;
    for finding in &diagnosis.findings {
        if area != Some(finding.area) {
            area = Some(finding.area);
            let _ = writeln!(out, "\n{}", finding.area);
        }
        let level = match finding.level {
            Level::Ok => "ok",
            Level::Warning => "warning",
            Level::Problem => "PROBLEM",
        };
        let _ = writeln!(out, "  {level:7}  {:width$}  {}", finding.name, finding.seen);
        for (lead, text) in [("means", &finding.means), ("fix", &finding.mend)] {
            if let Some(text) = text {
                let _ = writeln!(out, "  {:7}  {:width$}  {lead}: {text}", "", "");
            }
        }
    }
    if !diagnosis.mend.is_empty() {
        out.push_str("\nHow to fix it\n");
        for remedy in &diagnosis.mend {
            let _ = writeln!(out, "  {remedy}");
        }
    }
    out
}

fn counted(n: usize, what: &str) -> Option<String> {
    (n > 0).then(|| support::text::count_of(n, what))
}
