//! `harness annotate`: records the root cause of a run's failure, and its fix.

use record::error::CommandError;

use crate::cli::common::find_run::NamedRun;
use crate::cli::common::open_history::with_history;
use crate::cli::history::short_id;
use crate::cli::{Global, print, print_value, redactor};

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
    harness annotate ekxm88 --cause 'the runner shares its disk' --fix 'moved to a dedicated runner'

`harness history` shows both. Pass an empty string to clear a value.")]
#[command(group = clap::ArgGroup::new("said").required(true).multiple(true).args(["cause", "fix"]))]
pub(super) struct Args {
    /// A run in this machine's history: its id, a prefix or suffix of the id, or `last`
    run: String,
    /// The root cause
    #[arg(long, value_name = "TEXT")]
    cause: Option<String>,
    /// The fix
    #[arg(long, value_name = "TEXT")]
    fix: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    // The texts are stored in the records, which must not contain secrets.
    let clean = |value: &Option<String>| value.as_deref().map(|text| redactor().clean(text).into_owned());
    let (cause, fix) = (clean(&args.cause), clean(&args.fix));
    let id = NamedRun::find(global, &args.run)?.id_here(global)?;
    let annotation = with_history(global, |store| store.annotate(&id, cause.as_deref(), fix.as_deref()))?;
    if args.json {
        print_value(&serde_json::json!({ "run": id, "annotation": annotation }))?;
        return Ok(0);
    }
    let or_none = |text: Option<String>| text.unwrap_or_else(|| "none".to_owned());
    print(&format!("{}: root cause: {}; fix: {}\n", short_id(&id), or_none(annotation.cause), or_none(annotation.fix)));
    Ok(0)
}
