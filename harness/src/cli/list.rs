//! `harness list`: scenarios, profiles and recipes, one line each.

use std::fmt::Write as _;

use crate::cli::{base, print, print_value, working_folder};
use camino::Utf8Path;
use images::recipe::Recipes;
use kvm::Arch;
use model::scenario::{FileOrigin, Listed, list_profiles, list_scenarios};
use record::error::CommandError;

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n    harness list --json")]
pub(super) struct Args {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: Args) -> Result<u8, CommandError> {
    let (scenarios, profiles) = (list_scenarios(&base()), list_profiles(&base()));
    let recipes = list_recipes(&base().join("images/recipes"));
    if args.json {
        let all = serde_json::json!({ "scenarios": scenarios, "profiles": profiles, "recipes": recipes });
        print_value(&all)?;
    } else {
        let [scenarios, profiles, recipes] = [scenarios, profiles, recipes].map(|listed| table(&listed));
        print(&format!("scenarios:\n{scenarios}\nprofiles:\n{profiles}\nrecipes:\n{recipes}"));
    }
    Ok(0)
}

/// Lists the recipes that `--image` accepts. Recipes have no description, so their contents are summarised.
fn list_recipes(folder: &Utf8Path) -> Vec<Listed> {
    let recipes = Recipes::new(Some(folder.to_owned()));
    let listed = recipes.names().into_iter().map(|name| {
        let file = folder.join(support::files::yaml_name(folder, &name));
        let source = if file.is_file() { FileOrigin::File(file) } else { FileOrigin::Shipped };
        let loaded =
            recipes.load(&name, Arch::HOST).or_else(|error| recipes.load(&name, Arch::HOST.other()).map_err(|_| error));
        let valid = loaded.is_ok();
        let description = match loaded {
            Ok(recipe) => format!("Debian {} with {} packages", recipe.suite, recipe.packages.len()),
            Err(error) => error.to_string().lines().next().unwrap_or_default().to_owned(),
        };
        Listed { name, description, source, valid }
    });
    listed.collect()
}

fn table(listed: &[Listed]) -> String {
    let width = listed.iter().map(|one| one.name.len()).max().unwrap_or(0);
    let mut out = String::new();
    for one in listed {
        let flag = if one.valid { "" } else { "INVALID: " };
        let source = match &one.source {
            FileOrigin::Shipped => String::new(),
            // Paths below the working folder are shown relative to it.
            FileOrigin::File(path) => match path.strip_prefix(working_folder()) {
                Ok(below) => format!(" (./{below})"),
                Err(_) => format!(" ({path})"),
            },
        };
        let _ = writeln!(out, "  {:width$}  {flag}{}{source}", one.name, one.description);
    }
    out
}
