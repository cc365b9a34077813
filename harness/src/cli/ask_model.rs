//! `harness diagnose --ask-model`: a language model's guess, which is printed beside the verdict and never replaces it.

use std::io::Write as _;

use record::error::CommandError;
use record::exit::Blame;
use report::notify::{Guess, Model};

use crate::cli::{plain, print, redactor, runtime};
use runner::secrets;

/// Prints a guess at the cause behind the verdict, or why there is no guess. The exit code is not affected.
pub(super) fn show(verdict: &str) {
    match ask(verdict) {
        Ok(guess) => print(&guess_text(&guess)),
        Err(error) => {
            let line = format!("no suggestion available: {}\n", error.chain.join(": "));
            // Standard error may be closed.
            let _ = std::io::stderr().write_all(plain(&line).as_bytes());
        }
    }
}

fn ask(verdict: &str) -> Result<Guess, CommandError> {
    let model = Model::find(secrets::variable)
        .map_err(|error| CommandError::new(Blame::Configuration, "invalid model configuration", &error))?;
    let guessed = runtime()?.block_on(model.guess(&redactor().clean(verdict), &Model::retry_config()));
    guessed.map_err(|error| CommandError::new(Blame::Environment, "failed to query the model", &error))
}

/// Formats the guess. Each line is marked so that it cannot be mistaken for part of the verdict.
fn guess_text(guess: &Guess) -> String {
    let tokens = guess.tokens.map_or_else(
        || "token usage not reported".to_owned(),
        |(read, written)| format!("{read} tokens read, {written} written"),
    );
    let lines: String = guess.text.lines().map(|line| format!("  ? {line}\n")).collect();
    format!("suggestion from {}, which may be wrong ({tokens})\n{lines}", guess.model)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guess_is_marked_as_one() {
        let text = "the disk is slow\nFM-1 etcd loses quorum".to_owned();
        let guess = Guess { model: "small".to_owned(), text, tokens: Some((812, 9)) };
        let expected = "suggestion from small, which may be wrong (812 tokens read, 9 written)\n  ? the disk is slow\n  ? FM-1 etcd loses quorum\n";
        assert_eq!(guess_text(&guess), expected);
    }
}
