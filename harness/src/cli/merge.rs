//! `harness merge`: combines the results of a campaign's shards.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use camino::{Utf8Path, Utf8PathBuf};
use history::campaign::{Conclusion, Manifest, Merged, PlannedAttempt, Returned, merge};
use history::{IndexedRun, pack};
use model::config::Quarantine;
use record::error::CommandError;
use record::exit::Blame;
use record::run_result::Quarantined;
use serde::Serialize;

use crate::cli::common::failure_rate::{tested, try_of};
use crate::cli::detect::exit_code_of;
use crate::cli::quarantine::{excuse, from_campaign};
use crate::cli::shards::read_manifest;
use crate::cli::{print, print_value};

/// The exit code if part of the campaign is missing.
const EXIT_INCOMPLETE: u8 = 6;
/// Maximum number of missing attempts listed in the text output.
const MISSING_SHOWN: usize = 10;

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
    harness merge --campaign campaign.json part-1.zip part-2.zip

Exit codes:
    0  all shards are present, and no test is flaky or all failures are quarantined
    1  a test is flaky or broken, or fails at some moments of a fault
    2  a file is damaged or belongs to another campaign
    3  too many environment failures to reach a conclusion about a test
    5  inconclusive
    6  incomplete: a shard is missing")]
pub(super) struct Args {
    /// The campaign file that `harness shards` wrote
    #[arg(long, value_name = "FILE")]
    campaign: Utf8PathBuf,
    /// The shards' packs, or folders that contain them; with none, the whole campaign counts as missing
    #[arg(value_name = "PACK")]
    packs: Vec<Utf8PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: Args) -> Result<u8, CommandError> {
    let manifest = read_manifest(&args.campaign)?;
    let mut returned = Vec::new();
    let mut seen: BTreeMap<String, (IndexedRun, &Utf8Path)> = BTreeMap::new();
    let packs = find_packs(&args.packs)?;
    for (path, named) in &packs {
        let pack = pack::read(path).map_err(|error| {
            CommandError::new(Blame::Configuration, format!("failed to read the pack {path}"), &error)
                .hint("copy the pack again from the machine that ran the shard, or rerun the shard")
        })?;
        if !named && pack.list.campaign != manifest.campaign {
            // A folder may also contain packs of earlier campaigns. A pack that the user named must belong to this one.
            tracing::warn!(%path, "skipping a pack that belongs to campaign {}", pack.list.campaign);
            continue;
        }
        for run in pack.runs {
            if let Some((other, from)) = seen.get(&run.id).filter(|(other, _)| other.record != run.record) {
                let chain = vec![format!("{from} and {path} contain different copies of run {}", other.id)];
                return Err(CommandError { blame: Blame::Configuration, chain, hint: None });
            }
            returned.extend(as_returned(&run));
            seen.insert(run.id.clone(), (run, path));
        }
    }
    let merged = merge(&manifest, &returned)
        .map_err(|error| CommandError::new(Blame::Configuration, "failed to merge the packs", &error))?;
    let quarantine: Vec<Quarantine> = manifest.judging.quarantine.iter().map(from_campaign).collect();
    let mut quarantined = BTreeMap::new();
    let mut excused = Vec::new();
    for conclusion in &merged.conclusions {
        let ours = returned.iter().filter(|one| one.unit.test == conclusion.test);
        let (entry, text) = excuse(&quarantine, conclusion, ours.map(|one| (one.unit.number, &one.result)));
        quarantined.extend(entry.map(|entry| (conclusion.test.as_str(), entry)));
        excused.push(text);
    }
    let code = exit_code(&merged, &quarantined);
    if args.json {
        print_value(&Report { merged: &merged, quarantined })?;
    } else {
        print(&summary_text(&manifest, &merged, &excused));
    }
    Ok(code)
}

/// What is printed as JSON.
#[derive(Serialize)]
struct Report<'a> {
    #[serde(flatten)]
    merged: &'a Merged,
    /// The quarantine entry of each test whose failures are all known.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    quarantined: BTreeMap<&'a str, Quarantined>,
}

/// Expands folders to the packs in them, sorted by name. Each pack comes with whether the user named it directly.
fn find_packs(named: &[Utf8PathBuf]) -> Result<Vec<(Utf8PathBuf, bool)>, CommandError> {
    let mut packs = Vec::new();
    for path in named {
        if !path.is_dir() {
            packs.push((path.clone(), true));
            continue;
        }
        let is_pack = |path: &Utf8Path| path.extension().is_some_and(|end| end.eq_ignore_ascii_case("zip"));
        let mut inside = entries(path)?;
        if !inside.iter().any(|path| is_pack(path)) {
            // GitHub's `download-artifact` creates one folder per artifact if there are several.
            for folder in inside.clone().iter().filter(|path| path.is_dir()) {
                match entries(folder) {
                    Ok(more) => inside.extend(more),
                    Err(error) => tracing::warn!("{}", error.chain.join(": ")),
                }
            }
        }
        inside.retain(|path| is_pack(path) && path.is_file());
        if inside.is_empty() {
            tracing::warn!(%path, "no packs (`*.zip`) found in this folder or its immediate subfolders");
        }
        inside.sort();
        packs.extend(inside.into_iter().map(|path| (path, false)));
    }
    Ok(packs)
}

fn entries(folder: &Utf8Path) -> Result<Vec<Utf8PathBuf>, CommandError> {
    let listed = folder.read_dir_utf8().and_then(|entries| entries.map(|entry| Ok(entry?.into_path())).collect());
    listed.map_err(|error| CommandError::new(Blame::Configuration, format!("failed to list {folder}"), &error))
}

/// The result of a run's attempt. Returns `None` for an interrupted run, so that its attempt counts as missing.
fn as_returned(run: &IndexedRun) -> Option<Returned> {
    let attempt = run.attempt.clone()?;
    Some(Returned {
        run: run.id.clone(),
        campaign: attempt.campaign,
        unit: PlannedAttempt {
            test: run.name.clone(),
            number: attempt.number,
            seed: attempt.seed,
            position_ppm: attempt.position_ppm,
            state: attempt.state,
        },
        rerun: attempt.rerun,
        tested: tested(run),
        result: try_of(run)?,
    })
}

fn exit_code(merged: &Merged, quarantined: &BTreeMap<&str, Quarantined>) -> u8 {
    if !merged.missing.is_empty() {
        return EXIT_INCOMPLETE;
    }
    // A test with only known failures does not affect the exit code.
    let is_excused = |one: &Conclusion| one.fails() && quarantined.contains_key(one.test.as_str());
    let counted: Vec<&Conclusion> = merged.conclusions.iter().filter(|one| !is_excused(one)).collect();
    exit_code_of(&counted)
}

fn summary_text(manifest: &Manifest, merged: &Merged, excused: &[String]) -> String {
    let mut text = String::new();
    if !merged.missing.is_empty() {
        let missing = merged.missing.len();
        let all = manifest.units.len();
        let _ = writeln!(text, "INCOMPLETE: no results for {missing} of {all} attempts");
        for one in merged.missing.iter().take(MISSING_SHOWN) {
            let shard = format!("{}/{}", one.shard, manifest.shards);
            let _ = writeln!(text, "  attempt {} of {} (shard {shard})", one.unit.number, one.unit.test);
        }
        if missing > MISSING_SHOWN {
            let _ = writeln!(text, "  and {} more", missing - MISSING_SHOWN);
        }
    }
    for (conclusion, excused) in merged.conclusions.iter().zip(excused) {
        text.push_str(&conclusion.render());
        text.push_str(excused);
    }
    text
}

#[cfg(test)]
mod tests {
    use history::campaign::{AttemptResult, End, Goal, Rules, Try, conclude};
    use support::stats::SeverityLimits;

    use super::*;

    #[test]
    fn the_environment_is_blamed_if_nearly_all_attempts_were_set_aside() {
        let code = |tests: &[&[End]]| {
            let result = |(number, end): (u32, &End)| AttemptResult {
                unit: PlannedAttempt { test: "t".to_owned(), number, seed: 0, position_ppm: None, state: None },
                tries: vec![Try {
                    run: None,
                    end: *end,
                    mode: None,
                    k3s: None,
                    words: String::new(),
                    elapsed_ms: 1,
                    moment: None,
                    state: None,
                }],
            };
            let rules = Rules { goal: Goal::Runs(2), reruns_max: 0, severity: SeverityLimits::default() };
            let conclusion = |ends: &&[End]| {
                let results: Vec<AttemptResult> = (1..).zip(ends.iter()).map(result).collect();
                conclude("t", &results, &rules)
            };
            let merged = Merged { conclusions: tests.iter().map(conclusion).collect(), missing: Vec::new() };
            exit_code(&merged, &BTreeMap::new())
        };
        let passes = [End::Passed; 2];
        let lost = [End::SetAside; 2];
        assert_eq!(code(&[&passes]), 0);
        assert_eq!(code(&[&[End::Failed, End::SetAside], &lost]), 1);
        assert_eq!(code(&[&passes, &lost]), 3, "a test that passes says nothing of another one");
        let mut nearly_all = [End::SetAside; 20];
        nearly_all[3] = End::Passed;
        assert_eq!(code(&[&nearly_all]), 3);
        assert_eq!(code(&[&[End::Passed, End::SetAside]]), 5);
        assert_eq!(code(&[&[End::Interrupted]]), 5, "no environment has failed");
    }

    #[test]
    fn packs_are_found_in_downloaded_artifact_folders() {
        let dir = tempfile::tempdir().unwrap();
        let top = Utf8Path::from_path(dir.path()).unwrap();
        for file in ["part-1/A.ZIP", "part-2/a.zip", "part-2/deep/c.zip", "README"].map(|file| top.join(file)) {
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, "").unwrap();
        }
        let found = || -> Vec<(String, bool)> {
            let found = find_packs(&[top.to_owned(), top.join("README")]).unwrap();
            found.iter().map(|(path, named)| (path.strip_prefix(top).unwrap().to_string(), *named)).collect()
        };
        let first = "part-1/A.ZIP".to_owned();
        let second = "part-2/a.zip".to_owned();
        let readme = "README".to_owned();
        assert_eq!(found(), [(first, false), (second, false), (readme.clone(), true)]);
        std::fs::write(top.join("b.zip"), "").unwrap();
        assert_eq!(found(), [("b.zip".to_owned(), false), (readme, true)], "what lies below is no pack of these");
    }
}
