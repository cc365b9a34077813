//! `harness schema`: the JSON schema of a document.

use crate::cli::print_json;
use crate::schema::Document;
use record::error::CommandError;
use record::exit::Blame;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness schema scenario > scenario.schema.json
    harness schema verdict | jq .properties

To use the schema in an editor with a YAML language server, start the file with:
    # yaml-language-server: $schema=./scenario.schema.json")]
pub(super) struct Args {
    /// The kind of document
    #[arg(value_name = "scenario|profile|recipe|config|mode|plan|events|verdict|request|answer")]
    document: Document,
}

pub(super) fn run(args: Args) -> Result<u8, CommandError> {
    let text = args
        .document
        .schema_text()
        .map_err(|error| CommandError::new(Blame::Harness, "failed to encode the schema", &error))?;
    print_json(&text);
    Ok(0)
}
