//! `harness detect`: finds out how often a scenario, or any command, fails.

mod attempt_lines;
mod command;
mod series;
pub(super) mod shard;
mod states;
mod stop_signal;
mod sweep;

use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use history::campaign::{AttemptResult, Conclusion, Goal, Rules, What, conclude, conclude_early};
use jiff::Timestamp;
use kvm::Supervisor;
use lab::LabDirs;
use model::config::Quarantine;
use record::blocking::blocking;
use record::error::{CommandError, chain_of};
use record::exit::{self, Blame};
use record::origin::Sources;
use record::run_result::Quarantined;
use record::sweep::position_of;
use record::{Folders, make_private_dir};
use serde::Serialize;
use support::stats::{Hypotheses, SeverityLimits};

use crate::cli::common::run_options::Subject;
use crate::cli::common::test_filter::project;
pub(super) use crate::cli::detect::command::command;
use crate::cli::detect::series::Series;
use crate::cli::detect::shard::Part;
use crate::cli::detect::stop_signal::StopSignal;
use crate::cli::detect::sweep::Moments;
use crate::cli::diagnose::load_catalogue;
use crate::cli::quarantine::{excuse, known_failures};
use crate::cli::{Global, base, block_on, print, print_json, usage};
use runner::attempts::{AttemptsMade, EarlyEnd, Launcher, Limits, Reruns};
use runner::git::{Checkout, RefName, RepoUrl};
use runner::origin::{self, variable};
use runner::signals::Signals;

/// Maximum number of attempts for a campaign that runs until it is confident, if `--runs` is not given.
const RUNS_UNTIL_CONFIDENT: u32 = 100;
const PARALLEL_MAX: u32 = 50;
/// Attempts wait for other labs on the same machine practically forever: up to a week.
const WAIT_FOR_HOST: &str = "--wait-for-host=168h";

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness detect bonding-vlans --k3s file:./k3s
    harness detect smoke --runs 20 --parallel 2 --seed 7
    harness detect --command 'go test ./store -run TestLease -count 1' --time-limit 2m

Attempts that fail because of the environment or the harness are set aside and rerun; they do not count towards any rate.

If a fault has a range, such as `after: 0s..20s`, the attempts are spread evenly over it, and all of them are run.

With `after: any` or `cut_first_start: any`, three runs record the writes to the disks, each in another order. Each attempt then boots a state that a power cut can leave, and --runs limits their number.

Exit codes:
    0  the test is sound, or none of the requested runs failed
    1  the test is flaky or broken, or fails at some moments of a fault
    2  the test cannot be run, or it changed during the campaign
    3  too many environment failures to reach a conclusion
    5  inconclusive
  130  interrupted; the results so far are reported")]
pub(super) struct Args {
    /// A scenario's name, or the path of its file
    #[arg(required_unless_present_any = ["command", "campaign"], conflicts_with = "command")]
    scenario: Option<String>,
    /// Test a command instead of a scenario; it is split using shell quoting rules, but not run in a shell
    #[arg(long, value_name = "COMMAND")]
    command: Option<String>,
    /// The command's name in records and reports [default: derived from the command]
    #[arg(long, requires = "command", value_parser = super::name)]
    name: Option<String>,
    /// Time limit for each attempt of --command, such as 10m or 90s
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = super::duration, requires = "command")]
    time_limit: Duration,
    /// Number of attempts; with --until-confident, the maximum [default: as many as needed, up to 100; 20 for a
    /// range of moments; all states up to 100 for `any`]
    #[arg(long, value_name = "1-1000", value_parser = clap::value_parser!(u32).range(1..=1000))]
    runs: Option<u32>,
    /// Stop as soon as it is clear whether the test is sound; this is the default without --runs
    #[arg(long)]
    until_confident: bool,
    /// Highest failure rate at which a test counts as sound
    #[arg(long, value_name = "RATE", default_value_t = 0.02)]
    sound_rate: f64,
    /// Lowest failure rate at which a test counts as flaky
    #[arg(long, value_name = "RATE", default_value_t = 0.2)]
    flaky_rate: f64,
    /// Acceptable probability of reporting a sound test as flaky
    #[arg(long, value_name = "RATE", default_value_t = 0.05)]
    alpha: f64,
    /// Acceptable probability of reporting a flaky test as sound
    #[arg(long, value_name = "RATE", default_value_t = 0.05)]
    beta: f64,
    /// Number of parallel attempts; labs wait if the machine lacks the capacity for them [default: 1; for `any`, as
    /// many as the machine has cores for]
    #[arg(long, value_name = "1-50", value_parser = clap::value_parser!(u32).range(1..=i64::from(PARALLEL_MAX)))]
    parallel: Option<u32>,
    /// Base seed; each attempt gets a seed derived from it in HARNESS_SEED, on the host and in the guests [default:
    /// random]
    #[arg(long)]
    seed: Option<u64>,
    /// Maximum number of reruns of an attempt after an environment or harness failure
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u32).range(..=10))]
    reruns: u32,
    /// Run each attempt in its own work tree of this repository (an https or ssh URL); a token is read from
    /// HARNESS_GIT_TOKEN
    #[arg(long, value_name = "URL")]
    repo: Option<RepoUrl>,
    /// The branch, tag or commit of --repo
    #[arg(long = "ref", value_name = "REF", default_value = "HEAD", requires = "repo")]
    reference: RefName,
    /// The JUnit report that --command writes, relative to its working folder; used to list the failed tests
    #[arg(long, value_name = "PATH", requires = "command")]
    junit: Option<Utf8PathBuf>,
    #[command(flatten)]
    part: Part,
    #[command(flatten)]
    subject: Subject,
    /// Print JSON at the end
    #[arg(long)]
    json: bool,
}

impl Args {
    pub(super) fn base_url(&self) -> Option<&str> {
        self.subject.base_url()
    }

    fn rules(&self, severity: SeverityLimits) -> Result<Rules, CommandError> {
        let goal = match self.runs {
            Some(runs) if !self.until_confident => Goal::Runs(runs),
            _ => {
                let tested = Hypotheses::new(self.sound_rate, self.flaky_rate, self.alpha, self.beta);
                Goal::Confidence(tested.map_err(|error| usage("invalid rates", &error))?)
            }
        };
        Ok(Rules { goal, reruns_max: self.reruns, severity })
    }

    /// Returns the test's name and what an attempt runs. Validates the test before anything is started.
    fn test(&self) -> Result<(String, What), CommandError> {
        if let Some(scenario) = &self.scenario {
            let name = if self.repo.is_some() {
                // The scenario is in the repository, which has not been fetched yet.
                let file = scenario.rsplit('/').next().unwrap_or(scenario);
                command::name_of(&[file.trim_end_matches(".yaml").trim_end_matches(".yml").to_owned()])
            } else {
                self.subject.load(scenario)?.scenario.name
            };
            return Ok((name, What::Scenario(scenario.clone())));
        }
        if self.junit.is_some() && self.parallel > Some(1) && self.repo.is_none() {
            return Err(CommandError::plain(
                Blame::Configuration,
                "parallel attempts would overwrite each other's --junit report",
            )
            .hint("use --parallel 1, or --repo to give each attempt its own work tree"));
        }
        let line = self.command.as_deref().unwrap_or_default();
        command(line, self.name.as_deref(), self.time_limit, self.repo.is_none())
    }
}

pub(super) struct AttemptOptions<'a> {
    pub(super) subject: &'a Subject,
    pub(super) parallel: u32,
    pub(super) json: bool,
}

/// The harness arguments for one attempt of a test.
fn attempt_args(subject: &Subject, junit: Option<&Utf8Path>, name: &str, what: &What) -> Vec<String> {
    match what {
        What::Scenario(scenario) => {
            let mut args = ["run", "--format=json", WAIT_FOR_HOST].map(str::to_owned).to_vec();
            args.extend(subject.argv());
            // After `--`, the scenario's name cannot be mistaken for an option.
            args.extend(["--".to_owned(), scenario.clone()]);
            args
        }
        What::Command { words, time_limit_ms } => {
            let limit = format!("--time-limit={time_limit_ms}ms");
            let mut args = vec!["attempt".to_owned(), format!("--name={name}"), limit];
            args.extend(junit.map(|path| format!("--junit={path}")));
            args.push("--".to_owned());
            args.extend(words.iter().cloned());
            args
        }
    }
}

/// The environment variables shared by all attempts. `sources` describes this folder, if the attempts run in it.
fn attempt_env(subject: &Subject, folders: &Folders, sources: Option<&Option<Sources>>) -> Vec<(String, String)> {
    let mut env = subject.env();
    env.push(("HARNESS_STATE_DIR".to_owned(), folders.state.to_string()));
    env.push(("HARNESS_CACHE_DIR".to_owned(), folders.cache.to_string()));
    let sources = sources.and_then(|sources| serde_json::to_string(sources).ok());
    env.extend(sources.map(|sources| (variable::SOURCES.to_owned(), sources)));
    env
}

/// The report that is printed and saved at the end.
#[derive(Debug, Serialize)]
struct Report<'a> {
    schema_version: u32,
    campaign: &'a str,
    seed: u64,
    rules: &'a Rules,
    conclusion: &'a Conclusion,
    attempts: &'a [AttemptResult],
    /// The quarantine entry, if all failures are known.
    #[serde(skip_serializing_if = "Option::is_none")]
    quarantined: Option<Quarantined>,
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    let project = project()?;
    if project.config().catalogue.is_some() {
        // Load it here so that an error in it is reported once rather than by every attempt.
        load_catalogue(None)?;
    }
    if args.part.is_wanted() {
        let how = AttemptOptions { subject: &args.subject, parallel: args.parallel.unwrap_or(1), json: args.json };
        return shard::run(global, &args.part, &how);
    }
    let severity = project.config().detect.severity;
    let rules = args.rules(severity)?;
    let (test, what) = args.test()?;
    let quarantine = known_failures(&test, matches!(what, What::Command { .. }))?;
    let argv = attempt_args(&args.subject, args.junit.as_deref(), &test, &what);
    let folders = global.folders()?;
    block_on(campaign(&args, folders, rules, test, argv, &quarantine))
}

/// What a campaign needs before its first attempt.
struct CampaignSetup {
    id: String,
    test: String,
    seed: u64,
    /// The folder for the campaign's report.
    folder: Utf8PathBuf,
    /// Temporary folders, removed with the campaign. If the campaign is killed, the next run removes them.
    scratch: LabDirs,
    supervisor: Supervisor,
}

impl CampaignSetup {
    async fn prepare(seed: Option<u64>, folders: &Folders, test: &str) -> Result<Self, CommandError> {
        let failed = |error: &(dyn std::error::Error + 'static)| {
            CommandError::new(Blame::Environment, "failed to prepare the campaign", error)
        };
        let seed = seed.unwrap_or_else(new_seed);
        let id = new_id(test);
        let folder = folders.state.join("campaigns").join(&id);
        let supervisor = Supervisor::new().map_err(|error| failed(&error))?;
        let at = folders.clone();
        let scratch = blocking(move || LabDirs::claim(&at)).await.map_err(|error| failed(&error))?;
        Ok(Self { id, test: test.to_owned(), seed, folder, scratch, supervisor })
    }
}

async fn campaign(
    args: &Args,
    folders: Folders,
    rules: Rules,
    test: String,
    argv: Vec<String>,
    quarantine: &[Quarantine],
) -> Result<u8, CommandError> {
    let setup = CampaignSetup::prepare(args.seed, &folders, &test).await?;
    // Catch signals only now: nothing would have handled them earlier.
    let stop_signal = StopSignal::listen(Signals::open()?, setup.supervisor.clone());
    let driven = run_attempts(args, &folders, &rules, &setup, argv, stop_signal.clone()).await;
    // Report before removing the folders, so that a signal during the removal cannot lose the result.
    let ended = driven.and_then(|ended| report_result(args, &setup, ended, quarantine));
    drop(stop_signal);
    if let Err(left) = runner::remove_folders(setup.scratch).await {
        tracing::warn!("left behind: {left}");
    }
    ended
}

/// A campaign whose attempts have ended.
struct Ended {
    made: AttemptsMade,
    /// What they are judged by: with a range of moments, every attempt counts.
    rules: Rules,
    conclusion: Conclusion,
}

impl Ended {
    fn new(test: &str, made: AttemptsMade, rules: Rules) -> Self {
        let conclude = if made.cut.is_some() { conclude_early } else { conclude };
        Self { conclusion: conclude(test, &made.results, &rules), made, rules }
    }
}

/// Saves and prints the campaign's result, and returns the exit code.
fn report_result(
    args: &Args,
    setup: &CampaignSetup,
    Ended { made: driven, rules, conclusion }: Ended,
    quarantine: &[Quarantine],
) -> Result<u8, CommandError> {
    // A test that could never be run has no result.
    if let Some(EarlyEnd::Refused(message)) = &driven.cut
        && driven.results.iter().all(|result| result.failed().is_none())
    {
        return Err(refused("the test cannot be run", message));
    }
    let tries = driven.results.iter().flat_map(|result| result.tries.iter().map(|one| (result.unit.number, one)));
    let (quarantined, excused) = excuse(quarantine, &conclusion, tries);
    let seed = setup.seed;
    let report = Report {
        schema_version: 1,
        campaign: &setup.id,
        seed,
        rules: &rules,
        conclusion: &conclusion,
        attempts: &driven.results,
        quarantined: quarantined.clone(),
    };
    let text = serde_json::to_string_pretty(&report)
        .map_err(|error| CommandError::new(Blame::Harness, "failed to encode the report", &error))?;
    save_report(&setup.folder, &text);
    if args.json {
        print_json(&format!("{text}\n"));
    } else {
        let view = sweep::report_line(&conclusion);
        print(&format!("\n{}{excused}{view}  repeat with: --seed {seed}\n", conclusion.render()));
    }
    let code = exit_code(&driven, &conclusion)?;
    let is_excused = quarantined.is_some() && code == Blame::Product.exit_code();
    Ok(if is_excused { 0 } else { code })
}

/// Runs attempts until there are enough results or a signal stops the campaign.
async fn run_attempts(
    args: &Args,
    folders: &Folders,
    rules: &Rules,
    setup: &CampaignSetup,
    argv: Vec<String>,
    stop_signal: StopSignal,
) -> Result<Ended, CommandError> {
    let test = setup.test.as_str();
    let supervisor = &setup.supervisor;
    let scratch = setup.scratch.disks();
    let checkout = match &args.repo {
        Some(url) => tokio::select! {
            fetched = Checkout::fetch(supervisor, (scratch, setup.scratch.sockets()), (url, &args.reference)) => Some(fetched?),
            signal = stop_signal.clone().received() => {
                return Err(CommandError::plain(Blame::Interrupted, format!("interrupted by {signal}")));
            }
        },
        None => None,
    };

    let moments = match &args.scenario {
        Some(scenario) => sweep::moments_of(scenario, args.subject.profile.clone(), checkout.as_ref()).await?,
        None => Moments::Same,
    };
    let runs = args.runs.unwrap_or(match moments {
        Moments::Same => RUNS_UNTIL_CONFIDENT,
        Moments::Range => sweep::RUNS,
        Moments::Any => states::RUNS,
    });

    // Inspect the sources only once, so that files a test writes into the checkout do not count as changes.
    let sources = if checkout.is_none() { Some(origin::sources(supervisor, &base(), None).await) } else { None };
    let launcher = Launcher {
        supervisor: supervisor.clone(),
        args: [(test.to_owned(), argv)].into(),
        env: attempt_env(&args.subject, folders, sources.as_ref()),
        campaign: setup.id.clone(),
        shard: None,
        folder: scratch.to_owned(),
        checkout,
    };

    let reruns = Reruns { each_max: args.reruns, all_max: runs.max(5) };
    let policy = Limits { parallel: args.parallel.unwrap_or(1) as usize, reruns };
    let series =
        Series { launcher: &launcher, test, seed: setup.seed, runs_max: runs, policy, json: args.json, stop_signal };
    match moments {
        Moments::Same => Ok(Ended::new(test, series.run(rules, |_| None).await, *rules)),
        Moments::Range => {
            let rules = Rules { goal: Goal::Runs(runs), ..*rules };
            Ok(Ended::new(test, series.run(&rules, |number| Some(position_of(number, runs))).await, rules))
        }
        Moments::Any => series.search_states(folders, *rules, args.parallel).await,
    }
}

/// Generates a seed that is short enough to type.
pub(super) fn new_seed() -> u64 {
    use std::hash::{BuildHasher as _, Hasher as _};
    // The standard library seeds its hash maps with random numbers from the OS.
    std::collections::hash_map::RandomState::new().build_hasher().finish() >> 32
}

/// Generates the id of a campaign that starts now.
pub(super) fn new_id(name: &str) -> String {
    format!("{}-{name}-{:06x}", Timestamp::now().strftime("%Y%m%dT%H%M%SZ"), new_seed() & 0xff_ffff)
}

/// Saves the report in the campaign's folder. A failure, such as a full disk, is only a warning.
fn save_report(folder: &Utf8PathBuf, text: &str) {
    let path = folder.join("campaign.json");
    let created = make_private_dir(folder).map_err(|error| std::io::Error::other(chain_of(&error).join(": ")));
    let file = created.and_then(|()| record::private_file(&path));
    let written = file.and_then(|mut file| std::io::Write::write_all(&mut file, text.as_bytes()));
    if let Err(error) = written {
        tracing::warn!(%path, %error, "failed to save the report");
    }
}

/// The error for a test that the harness refuses to run.
fn refused(what: &str, message: &str) -> CommandError {
    let chain = vec![what.to_owned(), message.trim().to_owned()];
    CommandError { blame: Blame::Configuration, chain, hint: None }
}

/// The error for a test that changed between attempts.
fn changed(what: &str) -> CommandError {
    let chain = vec![
        "the test changed during the campaign, so its attempts cannot be combined into one rate".to_owned(),
        what.to_owned(),
    ];
    let hint = "do not modify the scenario or k3s during a campaign, or test a copy";
    CommandError { blame: Blame::Configuration, chain, hint: None }.hint(hint)
}

fn exit_code(driven: &AttemptsMade, conclusion: &Conclusion) -> Result<u8, CommandError> {
    match &driven.cut {
        Some(EarlyEnd::Interrupted(_)) => Ok(Blame::Interrupted.exit_code()),
        Some(EarlyEnd::Outage) => {
            Err(CommandError::plain(Blame::Environment, "too many environment failures to reach a conclusion")
                .hint("run `harness doctor` to check this machine, or `harness show RUN` to see why an attempt failed"))
        }
        Some(EarlyEnd::Refused(message)) => Err(refused("the test can no longer be run", message)),
        Some(EarlyEnd::Changed(what)) => Err(changed(what)),
        None => Ok(exit_code_of(&[conclusion])),
    }
}

/// The exit code for the conclusions about some tests, whether the attempts ran on one machine or many.
pub(super) fn exit_code_of(conclusions: &[&Conclusion]) -> u8 {
    if conclusions.iter().any(|one| one.fails()) {
        Blame::Product.exit_code()
    } else if conclusions.iter().all(|one| one.reached) {
        0
    } else if conclusions.iter().any(|one| !one.reached && one.lacks_results()) {
        Blame::Environment.exit_code()
    } else {
        exit::UNKNOWN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inconclusive_campaign_does_not_succeed() {
        let rules =
            Rules { goal: Goal::Confidence(Hypotheses::default()), reruns_max: 0, severity: SeverityLimits::default() };
        let mut driven = AttemptsMade { results: Vec::new(), cut: None };
        let conclusion = conclude("t", &driven.results, &rules);
        assert_eq!(exit_code(&driven, &conclusion).unwrap(), exit::UNKNOWN);
        for cut in
            [EarlyEnd::Refused("t.yaml:1:1: no such field".to_owned()), EarlyEnd::Changed("another k3s".to_owned())]
        {
            driven.cut = Some(cut);
            assert_eq!(exit_code(&driven, &conclusion).unwrap_err().blame, Blame::Configuration);
        }
    }
}
