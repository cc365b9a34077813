//! The runs of one attempt of a campaign, in chronological order.

use crate::run::ReportedRun;

/// The runs of one attempt, earliest first; never empty. The last one counts, because an attempt is only rerun if the
/// earlier runs gave no result for the test.
pub(crate) struct Tries<'a> {
    runs: Vec<&'a ReportedRun>,
    /// A name that no other attempt of the report has.
    pub(crate) name: String,
}

impl<'a> Tries<'a> {
    /// The run that counts.
    pub(crate) fn last(&self) -> &'a ReportedRun {
        self.runs[self.runs.len() - 1]
    }

    /// The runs before the last.
    pub(crate) fn earlier(&self) -> &[&'a ReportedRun] {
        &self.runs[..self.runs.len() - 1]
    }
}

/// Groups runs by attempt, in the order given. A run outside a campaign forms its own group.
pub(crate) fn by_attempt(runs: &[ReportedRun]) -> Vec<Tries<'_>> {
    let mut all: Vec<Tries<'_>> = Vec::new();
    let mut group_indices = std::collections::BTreeMap::new();
    for run in runs {
        let key =
            run.attempt_of_campaign().map(|attempt| (&attempt.campaign, &run.name, &run.tested.digest, attempt.number));
        match key.and_then(|key| group_indices.get(&key).copied()) {
            Some(index) => {
                let tries: &mut Tries<'_> = &mut all[index];
                tries.runs.push(run);
            }
            None => {
                if let Some(key) = key {
                    group_indices.insert(key, all.len());
                }
                all.push(Tries { runs: vec![run], name: String::new() });
            }
        }
    }
    let mut taken = std::collections::BTreeSet::new();
    for tries in &mut all {
        tries.runs.sort_by_key(|run| (run.attempt.as_ref().map_or(0, |attempt| attempt.rerun), run.started));
        // CI services identify a test by this name, regardless of the selected steps.
        let run = tries.last();
        let name = if run.tested.test.is_empty() { run.with_attempt(&run.name) } else { run.title() };
        let with_id = format!("{name} ({})", tries.last().id);
        // A number is only needed if the same run is given twice.
        let mut names = [name, with_id.clone()].into_iter().chain((2..).map(|again| format!("{with_id} #{again}")));
        tries.name = names.find(|name| taken.insert(name.clone())).unwrap_or_default();
    }
    all
}
