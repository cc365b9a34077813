//! `harness completions`: prints a shell's completion script, and answers that script's requests.

mod candidates;

use clap::CommandFactory as _;
use clap_complete::CompleteEnv;
use clap_complete::env::{EnvCompleter, Shells};
use record::error::CommandError;
use record::exit::Blame;

use crate::cli::{Cli, print_exactly};

/// The variable that names the requesting shell. The words to complete follow `--` in the arguments.
const COMPLETE_VAR: &str = "HARNESS_COMPLETE";

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness completions bash > ~/.local/share/bash-completion/completions/harness
    harness completions fish > ~/.config/fish/completions/harness.fish
    harness completions zsh > ~/.zfunc/_harness    # in ~/.zshrc: fpath+=~/.zfunc, before compinit

Scenarios, recipes, runs and labs are looked up as you type. Regenerate the script after upgrading the harness.")]
pub(super) struct Args {
    /// The shell to generate the script for
    shell: clap_complete::Shell,
}

pub(super) fn run(args: Args) -> Result<u8, CommandError> {
    let name = args.shell.to_string();
    let shells = Shells::builtins();
    let shell = shells
        .completer(&name)
        .ok_or_else(|| CommandError::plain(Blame::Harness, format!("completions are not supported for {name}")))?;
    let script = script(shell).map_err(|error| {
        CommandError::new(Blame::Harness, format!("failed to generate the completion script for {name}"), &error)
    })?;
    print_exactly(&script);
    Ok(0)
}

fn script(shell: &dyn EnvCompleter) -> std::io::Result<String> {
    let mut script = Vec::new();
    let name = Cli::command().get_name().to_owned();
    shell.write_registration(COMPLETE_VAR, &name, &name, &name, &mut script)?;
    // Make bash fall back to completing paths if there are no candidates: it splits `file:./k3s` into three words.
    Ok(String::from_utf8_lossy(&script).replace("-o bashdefault", "-o bashdefault -o default"))
}

/// Answers a shell's completion request and exits. Returns if there is no request.
pub(super) fn answer() {
    CompleteEnv::with_factory(|| candidates::with_candidates(Cli::command())).var(COMPLETE_VAR).complete();
}
