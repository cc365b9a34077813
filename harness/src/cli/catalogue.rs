//! `harness catalogue`: shows the failure modes, and creates new ones from log lines.

use std::fmt::Write as _;

use camino::Utf8PathBuf;
use verdict::catalogue::Shows;
use verdict::{Catalogue, Kind, Mode};

use crate::cli::common::test_filter::project;
use crate::cli::diagnose::load_catalogue;
use crate::cli::{print, print_exactly, print_value};
use crate::reporter::text_columns;
use diagnose::{DraftError, DraftInput, lines_of, write_draft};
use record::error::CommandError;
use record::exit::Blame;
use support::text::wrap;

/// Width at which a mode's texts are wrapped if the terminal does not determine it.
const COLUMNS: usize = 100;

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n    harness catalogue show FM-2")]
pub(super) struct Args {
    #[command(subcommand)]
    command: CatalogueCommand,
}

/// Options of every subcommand.
#[derive(Debug, clap::Args)]
struct Shared {
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Folder of YAML files with custom failure modes, in addition to the built-in ones
    #[arg(long, value_name = "DIR")]
    catalogue: Option<Utf8PathBuf>,
}

#[derive(Debug, clap::Subcommand)]
enum CatalogueCommand {
    /// List the failure modes and their look-alikes
    #[command(after_help = "Example:\n    harness catalogue list --json")]
    List {
        #[command(flatten)]
        shared: Shared,
    },
    /// Show a failure mode: its signs, its matching rules and what to do about it
    #[command(after_help = "Example:\n    harness catalogue show FM-2")]
    Show {
        /// The mode's id
        id: String,
        #[command(flatten)]
        shared: Shared,
    },
    /// Print the patterns of all signs, one per line
    #[command(
        after_help = "Example:\n    harness catalogue patterns | grep -Ef - server-1.log\n    harness catalogue patterns --anchors | grep -Ff - server-1.log"
    )]
    Patterns {
        /// Print literal strings instead of regular expressions; every match contains one of them
        #[arg(long)]
        anchors: bool,
        #[command(flatten)]
        shared: Shared,
    },
    /// Create a custom failure mode, and its test, from log lines
    ///
    /// Variable parts of the lines (numbers, addresses, ids) are generalised. The lines become the mode's examples, and
    /// are checked whenever the folder is loaded.
    #[command(
        after_help = "Examples:\n    harness catalogue new SITE-1 --from job.log --name 'the switch refused the trunk'\n    harness catalogue new SITE-2 --from job.log --line 812 --line 815 --catalogue ci/failures\n    harness diagnose --catalogue ci/failures job.log"
    )]
    New {
        /// The id of the new mode
        id: String,
        /// The log file to read
        #[arg(long, value_name = "LOG")]
        from: Utf8PathBuf,
        /// Number of a log line that shows the failure, starting at 1 [default: the program's last message]
        #[arg(long, value_name = "N")]
        line: Vec<u64>,
        /// The mode's name
        #[arg(long)]
        name: Option<String>,
        /// Folder to write the mode to [default: `catalogue` in harness.yaml, or `failures`]
        #[arg(long, value_name = "DIR")]
        catalogue: Option<Utf8PathBuf>,
    },
}

pub(super) fn run(args: Args) -> Result<u8, CommandError> {
    match args.command {
        CatalogueCommand::List { shared } => {
            let catalogue = load_catalogue(shared.catalogue.as_deref())?;
            if shared.json {
                print_value(&catalogue.modes())?;
            } else {
                print(&table(catalogue.modes()));
            }
        }
        CatalogueCommand::Show { id, shared } => {
            let catalogue = load_catalogue(shared.catalogue.as_deref())?;
            let mode = catalogue.get(&id).ok_or_else(|| unknown_mode_error(&id, &catalogue))?;
            if shared.json {
                print_value(mode)?;
            } else {
                print(&render_mode(mode, catalogue.modes()));
            }
        }
        CatalogueCommand::Patterns { anchors, shared } => {
            let catalogue = load_catalogue(shared.catalogue.as_deref())?;
            let lines: Vec<String> = if anchors {
                catalogue.anchors().into_iter().map(str::to_owned).collect()
            } else {
                catalogue.patterns().into_iter().map(to_grep_pattern).collect()
            };
            if shared.json {
                print_value(&lines)?;
            } else {
                print_exactly(&format!("{}\n", lines.join("\n")));
            }
        }
        CatalogueCommand::New { id, from, line, name, catalogue } => {
            let of_project = project()?.config().catalogue.clone();
            let is_of_project = catalogue.is_none() && of_project.is_some();
            let dir = catalogue.or(of_project).unwrap_or_else(|| "failures".into());
            let path = write_new_mode(&id, &from, &line, name, &dir)?;
            let with = if is_of_project { String::new() } else { format!(" --catalogue {dir}") };
            print(&format!(
                "{path}\nCheck that this is the cause and not a symptom. Then fill in the mode's class and remedy, and run:\n  harness diagnose{with} {from}\n"
            ));
            if !is_of_project {
                print("To use the mode in every command, set `catalogue: DIR` in harness.yaml.\n");
            }
        }
    }
    Ok(0)
}

/// Writes a new mode. Returns a message with its path and the lines it was built from.
fn write_new_mode(
    id: &str,
    from: &camino::Utf8Path,
    picked: &[u64],
    name: Option<String>,
    dir: &camino::Utf8Path,
) -> Result<String, CommandError> {
    let failed = |error: &DraftError| {
        let blame = match error {
            DraftError::Write { .. } => Blame::Environment,
            _ => Blame::Configuration,
        };
        let without_hint = CommandError::new(blame, format!("failed to create {id} from {from}"), error);
        match error {
            DraftError::Consequence { others, .. } => without_hint.hint(pick_line_hint(others)),
            _ => without_hint,
        }
    };
    // A mode with this id would replace the shipped one.
    if verdict::shipped::catalogue().is_ok_and(|shipped| shipped.get(id).is_some()) {
        return Err(CommandError::plain(Blame::Configuration, format!("{id} is a built-in failure mode"))
            .hint("choose a different id, such as SITE-1"));
    }
    let catalogue = load_catalogue(dir.is_dir().then_some(dir))?;
    let DraftInput { name: proposed_name, lines } =
        lines_of(from, picked, &catalogue).map_err(|error| failed(&error))?;
    let name = name.unwrap_or(proposed_name);
    let path = write_draft(dir, id, &name, &lines, from).map_err(|error| failed(&error))?;
    // Load it the way every command does, which tests the examples.
    if let Err(error) = load_catalogue(Some(dir)) {
        // A mode that cannot be loaded would stop every later command.
        let _ = std::fs::remove_file(&path);
        return Err(error);
    }
    let of = if lines.len() == 1 { "one line".to_owned() } else { format!("{} lines", lines.len()) };
    let list: String = lines.iter().map(|(number, line)| format!("\n  {number}: {line}")).collect();
    Ok(format!("wrote {path} from {of} of the log:{list}"))
}

/// The hint for a log whose last line is a consequence rather than the cause.
fn pick_line_hint(others: &[(u64, String)]) -> String {
    let list: String = others.iter().map(|(number, line)| format!("\n  {number}: {line}")).collect();
    let of_these = if others.is_empty() { "" } else { "; the preceding lines are:" };
    format!("use --line N to select the line that shows the cause{of_these}{list}")
}

fn unknown_mode_error(id: &str, catalogue: &Catalogue) -> CommandError {
    let ids = catalogue.modes().iter().map(|mode| mode.id.as_str());
    let error = CommandError::plain(Blame::Configuration, format!("unknown failure mode {id:?}"));
    match support::text::yaml::closest(&id.to_ascii_uppercase(), ids) {
        Some(near) => error.hint(format!("did you mean `{near}`?")),
        None => error.hint("run `harness catalogue list` to see all failure modes"),
    }
}

/// Converts a pattern to GNU `grep -E` syntax, which has no named groups and no lazy repetition.
fn to_grep_pattern(pattern: &str) -> String {
    let mut out = String::with_capacity(pattern.len());
    let mut rest = pattern;
    while let Some(c) = rest.chars().next() {
        if let Some(group) = rest.strip_prefix("(?") {
            let name = group
                .strip_prefix("P<")
                .or(group.strip_prefix('<'))
                .and_then(|named| named.find('>').map(|end| &named[end + 1..]));
            if let Some(after) = name.or(group.strip_prefix(':')) {
                out.push('(');
                rest = after;
                continue;
            }
        }
        rest = &rest[c.len_utf8()..];
        match c {
            '\\' => {
                let escaped = rest.chars().next().unwrap_or('\\');
                rest = rest.get(escaped.len_utf8()..).unwrap_or_default();
                match escaped {
                    'd' => out.push_str("[0-9]"),
                    't' => out.push('\t'),
                    _ => out.extend(['\\', escaped]),
                }
            }
            '[' => {
                // grep has no escapes inside brackets.
                let end = class_end(rest);
                out.push('[');
                out.push_str(&class(&rest[..end]));
                rest = &rest[end..];
            }
            '?' if out.ends_with(['*', '+', '?', '}']) => {}
            _ => out.push(c),
        }
    }
    out
}

/// Returns the index of the `]` that closes the bracket expression opened just before `text`.
fn class_end(text: &str) -> usize {
    let mut escaped = false;
    for (at, c) in text.char_indices() {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            ']' if at > 0 && text[..at] != *"^" => return at,
            _ => {}
        }
    }
    text.len()
}

/// Rewrites the contents of a bracket expression without escapes: `]` goes first, `-` last.
fn class(inside: &str) -> String {
    let (negated, inside) = inside.strip_prefix('^').map_or(("", inside), |rest| ("^", rest));
    let (mut first, mut middle, mut last) = (String::new(), String::new(), String::new());
    let mut chars = inside.chars();
    while let Some(c) = chars.next() {
        match (c, if c == '\\' { chars.next() } else { None }) {
            (_, Some('w')) => middle.push_str("[:alnum:]_"),
            (_, Some('d')) => middle.push_str("0-9"),
            (_, Some('s')) => middle.push_str("[:space:]"),
            (_, Some('t')) => middle.push('\t'),
            (_, Some(']')) => first.push(']'),
            (_, Some('-')) => last.push('-'),
            (_, Some(other)) => middle.push(other),
            (c, None) => middle.push(c),
        }
    }
    format!("{negated}{first}{middle}{last}")
}

fn kind(mode: &Mode) -> &'static str {
    match mode.kind {
        Kind::Failure => "failure mode",
        Kind::LookAlike => "look-alike",
        Kind::Shared => "shared signs",
    }
}

fn table(modes: &[Mode]) -> String {
    let rows: Vec<&Mode> = modes.iter().filter(|mode| mode.kind != Kind::Shared).collect();
    let id = rows.iter().map(|mode| mode.id.len()).max().unwrap_or(0);
    let mut out = String::new();
    for mode in rows {
        let (class, blame) = (mode.class.to_string(), mode.attribution.to_string());
        let _ = writeln!(out, "{:id$}  {:12}  {class:13}  {blame:13}  {}", mode.id, kind(mode), mode.name);
    }
    out
}

fn render_mode(mode: &Mode, all: &[Mode]) -> String {
    // This harness cannot be to blame for a log that it did not produce.
    let elsewhere = if mode.attribution == Blame::Harness { " (configuration, in logs from other tools)" } else { "" };
    let blame = format!("{}{elsewhere}", mode.attribution);
    let mut out = format!("{} {}\n{}, class {}, blame: {blame}\n\n", mode.id, mode.name, kind(mode), mode.class);
    for line in wrap(&mode.summary, text_columns(0, COLUMNS)) {
        let _ = writeln!(out, "{line}");
    }
    let phases: Vec<String> = mode.phases.iter().map(ToString::to_string).collect();
    let look_alikes: Vec<String> =
        all.iter().filter(|other| other.looks_like.contains(&mode.id)).map(|other| other.id.clone()).collect();
    let names = |title: &str, names: &[String]| {
        if names.is_empty() { String::new() } else { format!("{title}: {}\n", names.join(", ")) }
    };
    let related = [
        names("phases", &phases),
        names("explains", &mode.explains),
        names("contributing", &mode.contributing),
        names("can be mistaken for", &mode.looks_like),
        names("look-alikes", &look_alikes),
    ]
    .concat();
    if !related.is_empty() {
        let _ = write!(out, "\n{related}");
    }
    if let Some([causes, prevents]) = model::scenario::scenarios_of_mode(&mode.id) {
        let _ = writeln!(out, "\nto see it happen: harness run {causes}\nto see it prevented: harness run {prevents}");
    }
    if !mode.rules.is_empty() {
        out.push_str("\nmatches if any of these rules applies\n");
    }
    for rule in &mode.rules {
        let groups: Vec<String> = rule.all.iter().map(|group| group.join(" or ")).collect();
        let joint = if rule.ordered { ", then " } else { ", and " };
        let within = rule.within_s.map_or_else(String::new, |seconds| format!(" within {seconds} s"));
        let shows = match rule.shows {
            Shows::Cause => format!("{} confidence", rule.confidence),
            Shows::Symptom => "only a symptom".to_owned(),
        };
        list(&mut out, &format!("{} ({shows}): {}{within}", rule.name, groups.join(joint)));
        let none: Vec<&str> = rule
            .none
            .iter()
            .map(|one| one.sign.as_str())
            .chain(rule.unless_recovered_by.iter().map(String::as_str))
            .collect();
        if !none.is_empty() {
            let _ = writeln!(out, "      unless {}", none.join(", "));
        }
    }
    if !mode.signs.is_empty() {
        out.push_str("\nsigns\n");
    }
    for sign in &mode.signs {
        let _ = writeln!(out, "  {}: {}", sign.name, sign.says);
        let _ = writeln!(out, "      /{}/", sign.pattern);
    }
    section(&mut out, "what to do", &mode.remedy);
    for special in &mode.remedy_if {
        let pattern = special.pattern.as_ref().map_or_else(String::new, |pattern| format!(" with /{pattern}/"));
        section(&mut out, &format!("instead, after {}{pattern}", special.sign), &special.remedy);
    }
    section(&mut out, "how the harness prevents it", &mode.prevention);
    section(&mut out, "references", &mode.references);
    out
}

fn section(out: &mut String, title: &str, items: &[String]) {
    if !items.is_empty() {
        let _ = writeln!(out, "\n{title}");
    }
    for item in items {
        list(out, item);
    }
}

fn list(out: &mut String, text: &str) {
    for (n, line) in wrap(text, text_columns(4, COLUMNS)).iter().enumerate() {
        let _ = writeln!(out, "  {} {line}", if n == 0 { "-" } else { " " });
    }
}

#[cfg(test)]
mod tests {
    use super::to_grep_pattern;

    #[test]
    fn patterns_are_converted_to_grep_syntax() {
        assert_eq!(to_grep_pattern(r"cpus \((?P<asked>[0-9]+)\)"), r"cpus \(([0-9]+)\)");
        assert_eq!(to_grep_pattern(r".*?(?:a|b)\d+"), ".*(a|b)[0-9]+");
        assert_eq!(to_grep_pattern(r"k3s[\w@.-]*\.service"), r"k3s[[:alnum:]_@.-]*\.service");
        assert_eq!(to_grep_pattern(r"(^|[ \]])level="), "(^|[] ])level=");
        assert_eq!(to_grep_pattern(r"[^\s]x{2,}"), "[^[:space:]]x{2,}");
    }
}
