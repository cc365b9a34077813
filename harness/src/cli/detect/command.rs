//! Turns any command into a test: splits it into words without a shell, and names it.

use std::io::Write as _;
use std::time::Duration;

use camino::Utf8Path;
use history::campaign::What;
use record::error::CommandError;
use record::exit::Blame;
use sha2::{Digest as _, Sha256};

use crate::cli::{plain, redactor, usage};

/// Maximum length of a name derived from a command. The name is part of its run ids.
const NAME_BYTES_MAX: usize = 60;
/// A longer name is shortened to its start, its end, and enough of a digest to keep it unique.
const HEAD_BYTES: usize = 20;
const TAIL_BYTES: usize = 32;
const DIGEST_BYTES: usize = 6;

/// Parses a command line into the test's name and the command. If `here` is set, the program must exist on this
/// machine. Variables and globs only cause a warning, since some programs expand them themselves.
pub(in crate::cli) fn command(
    line: &str,
    name: Option<&str>,
    time_limit: Duration,
    here: bool,
) -> Result<(String, What), CommandError> {
    let (for_shell, expandable) = find_shell_syntax(line);
    if let Some(found) = for_shell {
        let why = format!("--command is not run in a shell, but contains the shell syntax {found:?}");
        return Err(CommandError::plain(Blame::Configuration, why).hint(format!(
            "to use a shell, try --command {}; to pass {found:?} literally, quote it",
            wrap_in_shell(line)
        )));
    }
    let words = shell_words::split(line).map_err(|error| usage("failed to parse --command", &error))?;
    let Some(program) = words.first() else {
        return Err(CommandError::plain(Blame::Configuration, "--command is empty"));
    };
    if here && which::which(program).is_err() {
        let is_file = program.contains('/') && Utf8Path::new(program).is_file();
        let why = if is_file { "no permission to execute" } else { "cannot find program" };
        let error = CommandError::plain(Blame::Configuration, format!("--command: {why} {program:?}"));
        return Err(if is_file { error.hint(format!("try `chmod +x {program}`")) } else { error });
    }
    if let Some(found) = expandable {
        let warning = format!("warning: --command is not run in a shell, so {found:?} is passed literally");
        let warning = plain(&format!("{warning}; to use a shell, try --command {}", wrap_in_shell(line)));
        // Standard error may be closed; the command runs anyway.
        let _ = writeln!(std::io::stderr(), "{warning}");
    }
    let time_limit_ms = support::text::millis(time_limit);
    let name = name.map_or_else(|| name_of(&words), str::to_owned);
    Ok((name, What::Command { words, time_limit_ms }))
}

/// Derives a name for an unnamed command. It uses all the words, since changing any of them can make it a different
/// test.
pub(super) fn name_of(words: &[String]) -> String {
    // The name is also used for folders, whose names are not redacted.
    let line = redactor().clean(&words.join(" ")).into_owned();
    let line = match line.split_once(' ') {
        // The program's folder is left out, since it differs from machine to machine.
        Some((program, rest)) if program.starts_with('/') => format!("{} {rest}", file_name(program)),
        None if line.starts_with('/') => file_name(&line).to_owned(),
        _ => line,
    };
    let parts = line.split(|c: char| !c.is_ascii_alphanumeric()).filter(|part| !part.is_empty());
    let name = parts.collect::<Vec<_>>().join("-").to_ascii_lowercase();
    if name.is_empty() {
        return "command".to_owned();
    }
    if name.len() <= NAME_BYTES_MAX {
        return name;
    }
    let digest = support::text::hex(&Sha256::digest(line.as_bytes()));
    let (head, tail) = (&name[..HEAD_BYTES], &name[name.len() - TAIL_BYTES..]);
    format!("{}-{}-{}", head.trim_matches('-'), tail.trim_matches('-'), &digest[..DIGEST_BYTES])
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Finds unquoted shell syntax. Returns the first construct that only a shell understands, such as an operator or `~/`,
/// and a variable or a glob that matches files here. A program may expand the latter two itself, as `mocha test/*.js`
/// does.
fn find_shell_syntax(line: &str) -> (Option<&str>, Option<&str>) {
    const OPERATORS: [char; 5] = ['|', '&', ';', '<', '>'];
    let (mut quote, mut expandable) = (None, None);
    let mut chars = line.char_indices();
    while let Some((at, c)) = chars.next() {
        match (quote, c) {
            (Some(open), _) if c == open => quote = None,
            (Some('\''), _) => {}
            (_, '\\') => drop(chars.next()),
            (Some(_), _) => {}
            (None, '\'' | '"') => quote = Some(c),
            (None, '`') => return (Some("`"), expandable),
            (None, _) if OPERATORS.contains(&c) && is_shell_operator(line, at) => {
                let rest = &line[at..];
                let end = rest.find(|c| !OPERATORS.contains(&c)).unwrap_or(rest.len());
                return (Some(&rest[..end]), expandable);
            }
            (None, '$') => {
                let rest = &line[at..];
                let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
                let end = rest[1..].find(|c| !is_name(c)).map_or(rest.len(), |end| end + 1);
                if end > 1 {
                    expandable = Some(&rest[..end]);
                } else if rest[1..].starts_with(['(', '{']) {
                    expandable = Some(&rest[..2]);
                }
            }
            (None, '~') if is_first_of_word(line, at) && line[at + 1..].starts_with('/') => {
                return (Some("~"), expandable);
            }
            (None, '*') => {
                let start = line[..at].rfind(char::is_whitespace).map_or(0, |before| before + 1);
                let end = line[at..].find(char::is_whitespace).map_or(line.len(), |after| at + after);
                let word = &line[start..end];
                if matches_files(word) {
                    expandable = Some(word);
                }
            }
            _ => {}
        }
    }
    (None, expandable)
}

/// Whether the character at `at` is meant as a shell operator: `&&` and `||` anywhere, others at the start of a word
/// (`>log`, `2>&1`), and `;` also at the end of one. Inside a word, as in `http://localhost/x?a=1&b=2`, it is an
/// ordinary character.
fn is_shell_operator(line: &str, at: usize) -> bool {
    let word = if line[at..].starts_with(['<', '>']) {
        line[..at].trim_end_matches(|c: char| c.is_ascii_digit()).len()
    } else {
        at
    };
    let is_last = line[at + 1..].chars().next().is_none_or(char::is_whitespace);
    let is_double = line[at..].starts_with("&&") || line[at..].starts_with("||");
    is_double || is_first_of_word(line, word) || (line[at..].starts_with(';') && is_last)
}

fn is_first_of_word(line: &str, at: usize) -> bool {
    line[..at].chars().next_back().is_none_or(char::is_whitespace)
}

/// Whether a shell would expand this word to file names. If no file matches, a shell also leaves the word unchanged.
fn matches_files(word: &str) -> bool {
    let (folder, pattern) = word
        .rsplit_once('/')
        .map_or((".", word), |(folder, name)| (if folder.is_empty() { "/" } else { folder }, name));
    let (Some((first, _)), Some((_, last))) = (pattern.split_once('*'), pattern.rsplit_once('*')) else { return false };
    let fits = |name: &str| {
        name.len() >= first.len() + last.len()
            && name.starts_with(first)
            && name.ends_with(last)
            && (!name.starts_with('.') || first.starts_with('.'))
    };
    let entries = std::fs::read_dir(folder).into_iter().flatten().filter_map(Result::ok);
    entries.filter_map(|entry| entry.file_name().into_string().ok()).any(|name| fits(&name))
}

/// Wraps the command in a shell invocation, quoted for use after `--command`. With `pipefail`, a pipeline fails if its
/// first program does.
fn wrap_in_shell(line: &str) -> String {
    let shell: &[&str] = if line.contains('|') { &["bash", "-o", "pipefail", "-c", line] } else { &["sh", "-c", line] };
    let command = shell_words::join(shell);
    if command.contains(['"', '$', '`', '\\', '!']) {
        shell_words::quote(&command).into_owned()
    } else {
        format!("\"{command}\"")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(line: &str) -> String {
        name_of(&shell_words::split(line).unwrap())
    }

    #[test]
    fn commands_that_differ_in_a_word_get_distinct_names() {
        for (line, name) in [
            ("go", "go"),
            ("/usr/bin/pytest-3 tests/test_a.py", "pytest-3-tests-test-a-py"),
            ("t/run.sh a", "t-run-sh-a"),
            ("t/run.sh b", "t-run-sh-b"),
            ("'./a b.sh'", "a-b-sh"),
            ("…", "command"),
            ("./lab --token=hunter2hunter2 up", "lab-token-redacted-up"),
        ] {
            assert_eq!(named(line), name, "{line}");
        }
        let long =
            |test: &str| named(&format!("python3 -m pytest tests/integration/store/leases/{test}.py -k expiry -x"));
        let (one, other) = (long("test_renewal_of_many"), long("test_renewal_of_none"));
        assert!(one != other && one.starts_with("python3-m-pytest-tes"), "{one} {other}");
        for name in [one, other] {
            assert!(model::scenario::is_name(&name), "{name}");
        }
    }

    #[test]
    fn shell_syntax_is_rejected_with_a_working_hint() {
        let refused = |line: &str| command(line, None, Duration::ZERO, false).unwrap_err();
        for (line, found) in [
            ("true && false", "&&"),
            ("echo begin&&./test", "&&"),
            ("x | tee log", "|"),
            ("a; b", ";"),
            ("a >log", ">"),
            ("a 2>&1", ">&"),
            ("a `b`", "`"),
            ("cat ~/lab.log", "~"),
            ("cat src/*.rs $HOME | wc", "|"),
        ] {
            let error = refused(line);
            assert_eq!(error.blame, Blame::Configuration);
            assert!(error.chain[0].contains(&format!("the shell syntax {found:?}")), "{line}: {error:?}");
            // The command in the hint can be typed verbatim, and runs the same line.
            let hint = error.hint.unwrap();
            let typed = hint.strip_prefix("to use a shell, try --command ").unwrap();
            let typed = &typed[..typed.find("; to pass ").unwrap()];
            let argument = shell_words::split(typed).unwrap();
            let words = shell_words::split(&argument[0]).unwrap();
            assert_eq!((argument.len(), words.last().unwrap().as_str()), (1, line));
            assert!(command(&argument[0], None, Duration::ZERO, false).is_ok(), "{hint}");
        }
        assert!(refused("x | tee log").hint.unwrap().contains("\"bash -o pipefail -c 'x | tee log'\""));
        for fine in [
            "./unit --gtest_filter=Lease.*",
            "curl http://localhost/x?a=1&b=2;c",
            "cp a~ b",
            "go test -run '^TestA$|TestB' ./...",
            r"a\;b",
            "grep -c x$ f",
            r#"sh -c "a && b""#,
        ] {
            assert!(command(fine, None, Duration::ZERO, false).is_ok(), "{fine}");
            assert_eq!(find_shell_syntax(fine), (None, None), "{fine}");
        }
    }

    #[test]
    fn variables_and_globs_are_passed_through() {
        for (line, found) in [
            ("pytest --seed $HARNESS_SEED", "$HARNESS_SEED"),
            ("a $(b)", "$("),
            ("a ${b}", "${"),
            ("cat src/*.rs", "src/*.rs"),
        ] {
            assert_eq!(find_shell_syntax(line), (None, Some(found)), "{line}");
            let (_, what) = command(line, None, Duration::ZERO, false).unwrap();
            let words = line.split(' ').map(str::to_owned).collect();
            assert_eq!(what, What::Command { words, time_limit_ms: 0 });
        }
    }
}
