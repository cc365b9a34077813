//! JSON schemas of the documents that people write and programs read. They are generated from the harness's own types,
//! so they cannot disagree with what it does.

use std::fmt;
use std::str::FromStr;

use runner::protocol::{Answer, Request};
use schemars::generate::SchemaSettings;
use schemars::{Schema, SchemaGenerator};

use model::config::Config;
use model::plan::Plan;
use model::scenario::{Profile, Scenario};
use record::event::Event;
use record::run_result::RunReport;
use verdict::Mode;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Document {
    /// A scenario, as written.
    Scenario,
    /// A profile, as written.
    Profile,
    /// A recipe of a guest image, as written.
    Recipe,
    /// `harness.yaml`, as written.
    Config,
    /// A failure mode of a site's own catalogue, as written.
    Mode,
    /// `plan.json`, and what `harness plan --json` prints.
    Plan,
    /// A line of `events.ndjson`, and of what `harness run --format json` prints.
    Events,
    /// `verdict.json`.
    Verdict,
    /// A line of the input of `harness step --json`.
    Request,
    /// A line of its output.
    Answer,
}

impl Document {
    pub const ALL: [Self; 10] = [
        Self::Scenario,
        Self::Profile,
        Self::Recipe,
        Self::Config,
        Self::Mode,
        Self::Plan,
        Self::Events,
        Self::Verdict,
        Self::Request,
        Self::Answer,
    ];

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Scenario => "scenario",
            Self::Profile => "profile",
            Self::Recipe => "recipe",
            Self::Config => "config",
            Self::Mode => "mode",
            Self::Plan => "plan",
            Self::Events => "events",
            Self::Verdict => "verdict",
            Self::Request => "request",
            Self::Answer => "answer",
        }
    }

    /// The document's schema (JSON Schema, draft 2020-12). For a document that people write, it describes what the
    /// harness accepts. For one that the harness writes, it describes the output.
    #[must_use]
    pub fn schema(self) -> Schema {
        let for_input = || SchemaGenerator::new(SchemaSettings::draft2020_12());
        let for_output = || SchemaGenerator::new(SchemaSettings::draft2020_12().for_serialize());
        match self {
            Self::Scenario => for_input().into_root_schema_for::<Scenario>(),
            Self::Profile => for_input().into_root_schema_for::<Profile>(),
            Self::Recipe => images::recipe::schema(for_input()),
            Self::Config => for_input().into_root_schema_for::<Config>(),
            Self::Mode => for_input().into_root_schema_for::<Mode>(),
            Self::Request => for_input().into_root_schema_for::<Request<model::scenario::Step>>(),
            Self::Answer => for_output().into_root_schema_for::<Answer>(),
            Self::Plan => for_output().into_root_schema_for::<Plan>(),
            Self::Events => for_output().into_root_schema_for::<Event>(),
            Self::Verdict => for_output().into_root_schema_for::<RunReport>(),
        }
    }

    /// The schema as it is printed.
    ///
    /// # Errors
    /// Fails if the schema cannot be encoded, which is a bug.
    pub fn schema_text(self) -> Result<String, serde_json::Error> {
        Ok(serde_json::to_string_pretty(&self.schema())? + "\n")
    }
}

impl fmt::Display for Document {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown document {0:?}: expected scenario, profile, recipe, config, mode, plan, events or verdict")]
pub struct UnknownDocument(pub String);

impl FromStr for Document {
    type Err = UnknownDocument;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = Self::ALL.into_iter().find(|document| document.as_str() == text);
        found.ok_or_else(|| UnknownDocument(text.to_owned()))
    }
}
