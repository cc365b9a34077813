//! `harness comment`: posts a run's report to its pull or merge request. A failure to post is reported, but changes the
//! exit code only with `--strict`.

use record::error::CommandError;
use record::exit::Blame;
use report::notify::ReviewComment;

use crate::cli::common::failure_rate::how_often;
use crate::cli::common::find_run::{self, NamedRun};
use crate::cli::common::redaction::redactor;
use crate::cli::common::test_filter::project;
use crate::cli::notify::report_errors;
use crate::cli::report::add_recent;
use crate::cli::{Global, runtime};
use runner::secrets;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness comment last
    harness comment last --number 12 --strict
    harness comment last --only-update

The target and the credentials are read from the CI job's environment:
    GitHub  GITHUB_REPOSITORY, GITHUB_REF; GITHUB_TOKEN with pull-requests: write
    GitLab  CI_API_V4_URL, CI_MERGE_REQUEST_PROJECT_ID, CI_MERGE_REQUEST_IID; GITLAB_TOKEN with the api scope")]
pub(super) struct Args {
    #[arg(value_name = "RUN", help = find_run::RUN)]
    run: String,
    /// The number of the pull or merge request [default: the one that triggered the job]
    #[arg(long, value_name = "N")]
    number: Option<u32>,
    /// Update an existing comment, but do not create one; useful for runs that passed
    #[arg(long)]
    only_update: bool,
    /// Exit with 2 or 3 if the comment could not be posted
    #[arg(long)]
    strict: bool,
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    let errors: Vec<CommandError> = post_comment(global, &args).err().into_iter().collect();
    Ok(report_errors(&errors, args.strict))
}

fn post_comment(global: &Global, args: &Args) -> Result<(), CommandError> {
    let review = ReviewComment::find(secrets::variable, args.number)
        .map_err(|error| CommandError::new(Blame::Configuration, "failed to find the pull or merge request", &error))?
        .only_update(args.only_update);
    let named = NamedRun::find(global, &args.run)?;
    let mut run = report::read(&named.folder, 0, redactor()).map_err(|error| {
        CommandError::new(Blame::Configuration, format!("failed to read the run {}", args.run), &error)
    })?;
    add_recent(global, &mut run);
    let severity = project()?.config().detect.severity;
    let how_often = how_often(global, &run.id, severity).unwrap_or_else(|error| {
        tracing::warn!("omitting the test's failure rate from the comment: {}", error.chain.join(": "));
        None
    });
    let how_often = how_often.map(|conclusion| redactor().clean(&conclusion.render()).into_owned());
    let written = runtime()?.block_on(review.post(&run, how_often.as_deref(), &ReviewComment::retry_config()));
    written.map_err(|error| CommandError::new(Blame::Environment, "failed to post the comment", &error))
}
