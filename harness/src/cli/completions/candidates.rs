//! Completion candidates for argument values. They are read from a few folders, without using the history's index, the
//! network or another process.

use std::ffi::OsStr;

use clap::builder::ValueParser;
use clap::{Arg, Command};
use clap_complete::engine::{ArgValueCompleter, CompletionCandidate, PathCompleter, ValueCompleter as _};
use history::is_run_id;
use images::recipe::Recipes;
use lab::inventory::living;
use model::scenario::{is_name, list_scenarios};
use record::Folders;
use support::text::printable::printable;

use crate::cli::base;

/// Maximum number of runs offered, latest first.
const RUNS_MAX: usize = 50;
/// Where k3s comes from.
const K3S_SOURCES: [&str; 3] = ["standin", "file:", "release:"];

/// Adds value completers to the command's arguments.
pub(super) fn with_candidates(command: Command) -> Command {
    command
        .mut_args(|arg| match completer_for(&arg) {
            Some(candidates) => arg.add(ArgValueCompleter::new(candidates)),
            None => arg,
        })
        .mut_subcommands(with_candidates)
}

type Candidates = fn(&OsStr) -> Vec<CompletionCandidate>;

/// Selects the completer for an argument by its id and its value name.
fn completer_for(arg: &Arg) -> Option<Candidates> {
    let value = arg.get_value_names().and_then(|names| names.first()).map_or("", |name| name.as_str());
    let is_path =
        || arg.get_value_parser().type_id() == ValueParser::from(clap::value_parser!(camino::Utf8PathBuf)).type_id();
    Some(match (arg.get_id().as_str(), value) {
        ("scenario" | "scenarios", _) if arg.is_positional() => scenarios,
        ("scenario", _) => tests,
        (_, "RUN") | ("first" | "second", _) => runs,
        ("image" | "recipe", _) => recipes,
        ("k3s", _) => k3s,
        (_, "LAB|SCENARIO") => labs_and_scenarios,
        ("lab", _) => labs,
        ("node", _) => nodes,
        ("paths", "PATH") => logs,
        (_, "PATH" | "DIR" | "FILE") => paths,
        _ if is_path() => paths,
        _ => return None,
    })
}

/// Returns the names that start with `typed`, each with its description.
fn with_prefix(typed: &OsStr, all: impl IntoIterator<Item = (String, String)>) -> Vec<CompletionCandidate> {
    let typed = typed.to_string_lossy();
    // Names come from a checkout, and a shell would print any control characters in them.
    let fitting = all.into_iter().filter(|(name, _)| name.starts_with(typed.as_ref()) && printable(name) == *name);
    let candidate = |(name, about): (String, String)| {
        let about = printable(about.lines().next().unwrap_or_default()).into_owned();
        CompletionCandidate::new(name).help((!about.is_empty()).then(|| about.into()))
    };
    fitting.map(candidate).collect()
}

fn without_descriptions(names: impl IntoIterator<Item = String>) -> impl Iterator<Item = (String, String)> {
    names.into_iter().map(|name| (name, String::new()))
}

fn paths(typed: &OsStr) -> Vec<CompletionCandidate> {
    PathCompleter::any().complete(typed)
}

fn scenarios(typed: &OsStr) -> Vec<CompletionCandidate> {
    let choices = list_scenarios(&base()).into_iter().map(|listed| (listed.name, listed.description));
    let is_yaml = |path: &std::path::Path| path.extension().is_some_and(|end| end == "yaml" || end == "yml");
    let mut candidates = with_prefix(typed, choices);
    // Any other scenario is named by the path of its file.
    if !typed.is_empty() {
        candidates.extend(PathCompleter::any().filter(is_yaml).complete(typed));
    }
    candidates
}

/// The names of all tests: scenarios, and commands that were run.
fn tests(typed: &OsStr) -> Vec<CompletionCandidate> {
    let mut names: Vec<String> = list_scenarios(&base()).into_iter().map(|listed| listed.name).collect();
    names.extend(recorded_run_ids().iter().filter_map(|run| test_of(run)).map(str::to_owned));
    names.sort();
    names.dedup();
    with_prefix(typed, without_descriptions(names))
}

fn recipes(typed: &OsStr) -> Vec<CompletionCandidate> {
    with_prefix(typed, without_descriptions(Recipes::new(Some(base().join("images/recipes"))).names()))
}

fn k3s(typed: &OsStr) -> Vec<CompletionCandidate> {
    with_prefix(typed, without_descriptions(K3S_SOURCES.map(str::to_owned)))
}

/// The latest runs. Once something is typed, the shorter id suffixes are offered too.
fn runs(typed: &OsStr) -> Vec<CompletionCandidate> {
    let runs = recorded_run_ids();
    let ends = runs.iter().filter_map(|run| run.rsplit_once('-')).map(|(_, end)| end.to_owned());
    let ends: Vec<String> = if typed.is_empty() { Vec::new() } else { ends.collect() };
    let last = (!runs.is_empty()).then(|| "last".to_owned());
    let mut candidates = with_prefix(typed, without_descriptions(last.into_iter().chain(runs).chain(ends)));
    candidates.truncate(RUNS_MAX);
    if candidates.is_empty() { paths(typed) } else { candidates }
}

/// Files that can be diagnosed, or else runs.
fn logs(typed: &OsStr) -> Vec<CompletionCandidate> {
    let candidates = paths(typed);
    if candidates.is_empty() { runs(typed) } else { candidates }
}

fn labs(typed: &OsStr) -> Vec<CompletionCandidate> {
    let labs = folders().map(|folders| living(&folders)).unwrap_or_default();
    with_prefix(typed, labs.into_iter().map(|lab| (lab.record.lab, lab.record.scenario)))
}

fn labs_and_scenarios(typed: &OsStr) -> Vec<CompletionCandidate> {
    labs(typed).into_iter().chain(scenarios(typed)).collect()
}

fn nodes(typed: &OsStr) -> Vec<CompletionCandidate> {
    let labs = folders().map(|folders| living(&folders)).unwrap_or_default();
    let mut names: Vec<String> = labs.into_iter().flat_map(|lab| lab.record.nodes).map(|node| node.name).collect();
    names.sort();
    names.dedup();
    with_prefix(typed, without_descriptions(names))
}

/// The harness's folders according to the environment. Command-line options are ignored.
fn folders() -> Option<Folders> {
    let named = |name: &str| std::env::var(name).ok().filter(|path| !path.is_empty()).map(Into::into);
    Folders::find(named("HARNESS_STATE_DIR"), named("HARNESS_CACHE_DIR")).ok()
}

/// The ids of the locally recorded runs, latest first.
fn recorded_run_ids() -> Vec<String> {
    let Some(folder) = folders().and_then(|folders| std::fs::read_dir(folders.runs()).ok()) else {
        return Vec::new();
    };
    let names = folder.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let mut runs: Vec<String> = names.filter(|name| is_run_id(name)).collect();
    runs.sort_unstable_by(|one, other| other.cmp(one));
    runs
}

/// Extracts the test name from a run id: `smoke` from `20261217T182712Z-smoke-syttzt`.
fn test_of(run: &str) -> Option<&str> {
    let (_, rest) = run.split_once('-')?;
    let (test, _) = rest.rsplit_once('-')?;
    is_name(test).then_some(test)
}
