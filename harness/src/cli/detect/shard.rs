//! Runs one shard of a campaign: the attempts that `harness shards` assigned to this machine.

use std::fmt::Write as _;
use std::str::FromStr;

use camino::{Utf8Path, Utf8PathBuf};
use history::campaign::{AttemptResult, CampaignError, Manifest, Shard};
use history::pack::{self, PackList};
use nix::unistd::AccessFlags;
use record::Folders;
use record::error::CommandError;
use record::exit::Blame;
use support::text::count_of;

use super::{AttemptOptions, CampaignSetup, attempt_args, attempt_env, changed, refused};
use crate::cli::detect::attempt_lines::{AttemptLines, Expected};
use crate::cli::detect::stop_signal::StopSignal;
use crate::cli::shards::read_manifest;
use crate::cli::{Global, base, block_on, print, usage};
use runner::attempts::{AttemptsMade, EarlyEnd, Launcher, Limits, Reruns, drive};
use runner::origin;
use runner::signals::Signals;

/// The variable that numbers the pods of a Kubernetes Indexed Job, from 0.
const INDEX_ENV: &str = "JOB_COMPLETION_INDEX";

/// Maximum number of omitted files that are listed.
const LEFT_OUT_SHOWN: usize = 20;

/// How a shard is named.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::cli) enum ShardName {
    /// By its number.
    Number(Shard),
    /// By the variable that an Indexed Job sets.
    Index,
}

impl FromStr for ShardName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "index" { Ok(Self::Index) } else { text.parse().map(Self::Number) }
    }
}

impl ShardName {
    fn of(self, manifest: &Manifest, index: Option<&str>) -> Result<Shard, CommandError> {
        match self {
            Self::Number(shard) => Ok(shard),
            Self::Index => {
                let number = index.and_then(|index| index.parse::<u32>().ok()?.checked_add(1));
                let number = number.ok_or_else(|| {
                    CommandError::plain(
                        Blame::Configuration,
                        format!("--shard index: {INDEX_ENV} is not set to a number"),
                    )
                })?;
                Ok(Shard { number, of: manifest.shards })
            }
        }
    }
}

/// A part of a campaign that `harness shards` has divided.
#[derive(Debug, Clone, Default, clap::Args)]
pub(in crate::cli) struct Part {
    /// Run one shard of this campaign file, written by `harness shards`
    #[arg(long, value_name = "FILE", requires = "shard", conflicts_with = "scenario")]
    campaign: Option<Utf8PathBuf>,
    /// The shard to run, such as 3/10, or `index` to use the pod's index in a Kubernetes Indexed Job
    #[arg(long, value_name = "N/M", requires = "campaign")]
    shard: Option<ShardName>,
    /// Where to write the shard's records for `harness merge`: a file, or a folder for CAMPAIGN-N-of-M.zip [default:
    /// the current folder]
    #[arg(long, value_name = "PATH", requires = "campaign")]
    pack: Option<Utf8PathBuf>,
}

impl Part {
    /// Whether this machine runs a shard of a campaign rather than its own test.
    pub(in crate::cli) fn is_wanted(&self) -> bool {
        self.campaign.is_some()
    }
}

/// Runs the attempts of a shard, and packs their records into a file.
pub(in crate::cli) fn run(global: &Global, part: &Part, how: &AttemptOptions<'_>) -> Result<u8, CommandError> {
    let (Some(path), Some(shard)) = (&part.campaign, part.shard) else {
        return Err(CommandError::plain(Blame::Configuration, "--campaign and --shard must be used together"));
    };
    let manifest = read_manifest(path)?;
    let shard = shard.of(&manifest, std::env::var(INDEX_ENV).ok().as_deref())?;
    let folders = global.folders()?;
    block_on(run_shard(part, how, &folders, (&manifest, shard)))
}

async fn run_shard(
    part: &Part,
    how: &AttemptOptions<'_>,
    folders: &Folders,
    (manifest, shard): (&Manifest, Shard),
) -> Result<u8, CommandError> {
    let units = manifest.part(shard).map_err(|error: CampaignError| usage("invalid shard", &error))?;
    let name = format!("{}-{}-of-{}.zip", manifest.campaign, shard.number, shard.of);
    let path = match &part.pack {
        Some(folder) if folder.is_dir() || folder.as_str().ends_with('/') => folder.join(name),
        Some(file) => file.clone(),
        None => name.into(),
    };
    // Check this before running the attempts, which can take hours.
    ensure_pack_folder(&path)?;
    let setup = CampaignSetup::prepare(None, folders, &format!("shard-{}", shard.number)).await?;
    // Catch signals only now: nothing would have handled them earlier.
    let stop_signal = StopSignal::listen(Signals::open()?, setup.supervisor.clone());
    let sources = origin::sources(&setup.supervisor, &base(), part.campaign.as_deref()).await;
    let launcher = Launcher {
        supervisor: setup.supervisor.clone(),
        args: manifest
            .tests
            .iter()
            .map(|test| (test.name.clone(), attempt_args(how.subject, None, &test.name, &test.what)))
            .collect(),
        env: attempt_env(how.subject, folders, Some(&sources)),
        campaign: manifest.campaign.clone(),
        shard: Some(shard.to_string()),
        folder: setup.scratch.disks().to_owned(),
        checkout: None,
    };
    let all_max = u32::try_from(units.len()).unwrap_or(u32::MAX).max(5);
    let reruns = Reruns { each_max: manifest.judging.rules.reruns_max, all_max };
    let policy = Limits { parallel: how.parallel as usize, reruns };
    let title = format!("shard {shard} of {}", manifest.campaign);
    let lines = AttemptLines::new(how.json, how.parallel, &title, Expected::All(units.len()));
    // Never stop early: only `harness merge` knows the results of all shards.
    let mut units = units.into_iter();
    let driven = drive(
        &launcher,
        |_| units.next(),
        policy,
        |_| false,
        |try_ended| lines.print_try(&try_ended),
        stop_signal.clone().received(),
    )
    .await;
    // Write the pack before removing the folders, so that a signal during the removal cannot lose records.
    let written = write_pack(&path, folders, manifest, shard, &driven.results);
    drop(stop_signal);
    if let Err(left) = runner::remove_folders(setup.scratch).await {
        tracing::warn!("left behind: {left}");
    }
    print(&records_text(&path, &written?));
    shard_exit_code(&driven)
}

/// Describes where the records are, and which files were left out.
fn records_text(path: &Utf8Path, list: &PackList) -> String {
    let mut text = format!("shard records: {path}\n");
    let files = list.units.iter().flat_map(|unit| unit.left_out.iter().map(|file| (&unit.run, file)));
    for (run, file) in files.clone().take(LEFT_OUT_SHOWN) {
        let _ = writeln!(text, "  skipped (too large): {run}/{file}");
    }
    let more = files.count().saturating_sub(LEFT_OUT_SHOWN);
    if more > 0 {
        let _ = writeln!(text, "  also skipped: {}", count_of(more, "file"));
    }
    text
}

/// Creates the pack's parent folder if it is missing, and checks that it is writable.
fn ensure_pack_folder(pack: &Utf8Path) -> Result<(), CommandError> {
    let folder = pack.parent().filter(|folder| !folder.as_str().is_empty()).unwrap_or(Utf8Path::new("."));
    let may_write = || nix::unistd::access(folder.as_std_path(), AccessFlags::W_OK | AccessFlags::X_OK);
    std::fs::create_dir_all(folder).and_then(|()| may_write().map_err(Into::into)).map_err(|error| {
        let what = format!("cannot write the pack to {pack}");
        CommandError::new(Blame::Environment, what, &error).hint("use --pack to choose another file or folder")
    })
}

fn write_pack(
    path: &Utf8Path,
    folders: &Folders,
    manifest: &Manifest,
    shard: Shard,
    results: &[AttemptResult],
) -> Result<PackList, CommandError> {
    let runs = results.iter().flat_map(|result| &result.tries).filter_map(|one| one.run.as_ref());
    let runs: Vec<Utf8PathBuf> = runs.map(|run| folders.runs().join(run)).collect();
    pack::write(path, &manifest.campaign, Some(&shard.to_string()), &runs).map_err(|error| {
        CommandError::new(Blame::Environment, format!("failed to write the pack {path}"), &error)
            .hint("the runs are still in the state folder; use --pack to choose another file")
    })
}

/// The exit code of a shard. It succeeds if all attempts ran, whatever their results: `harness merge` judges them.
fn shard_exit_code(driven: &AttemptsMade) -> Result<u8, CommandError> {
    match &driven.cut {
        None => Ok(0),
        Some(EarlyEnd::Interrupted(_)) => Ok(Blame::Interrupted.exit_code()),
        Some(EarlyEnd::Outage) => {
            Err(CommandError::plain(Blame::Environment, "too many environment failures to continue")
                .hint("run this shard again on another machine"))
        }
        Some(EarlyEnd::Refused(message)) => Err(refused("a test cannot be run", message)),
        Some(EarlyEnd::Changed(what)) => Err(changed(what)),
    }
}
