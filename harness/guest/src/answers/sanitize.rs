//! Parses the output of the script with which the `sanitize` phase cleans a guest.
//!
//! | line | meaning |
//! |---|---|
//! | `was-running UNIT` | this unit ran or was about to start, and is stopped |
//! | `killed NAME` | a process of this name was killed |
//! | `removed PATH`, `left PATH` | this path was removed; this path still exists |
//! | `alive PID NAME` | this process still runs |
//! | `done` | the script has run to its end |

use super::output::{GuestOutput, expected, quoted};
use super::refused::Refused;

/// Maximum size of the answer: enough for a few hundred container processes.
const ANSWER_MAX_BYTES: usize = 64 * 1024;
const LINES_MAX: usize = 2_048;
/// The kernel truncates a process name to 15 bytes. The name is only displayed.
const COMM_MAX_BYTES: usize = 15;
/// The largest process id on Linux.
const PID_MAX: u32 = 1 << 22;

/// What the script found and did.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Cleaned {
    /// Units and processes that ran.
    pub was_running: Vec<String>,
    pub removed: Vec<String>,
    /// What is still there: paths, and processes as `process 12 k3s`.
    pub left: Vec<String>,
    /// Whether the script has run to its end.
    pub finished: bool,
}

impl Cleaned {
    /// Reads the script's output, which may name only these units and paths.
    ///
    /// # Errors
    /// The output has a line that the script does not write.
    pub fn read(output: &GuestOutput, units: &[&str], paths: &[&str]) -> Result<Self, Refused> {
        let mut found = Self::default();
        for line in output.lines("the output", ANSWER_MAX_BYTES, LINES_MAX)? {
            match line.split_once(' ') {
                Some(("was-running", unit)) => found.was_running.push(one_of("was-running", unit, units)?),
                Some(("killed", name)) => found.was_running.push(comm(name)?),
                Some(("removed", path)) => found.removed.push(one_of("removed", path, paths)?),
                Some(("left", path)) => found.left.push(one_of("left", path, paths)?),
                Some(("alive", process)) => found.left.push(alive(process)?),
                None if line == "done" => found.finished = true,
                _ => return Err(expected("the output", "a line from the cleanup script", line.as_bytes())),
            }
        }
        Ok(found)
    }
}

fn one_of(field: &str, word: &str, all: &[&str]) -> Result<String, Refused> {
    let found = all.iter().find(|entry| **entry == word);
    found.map(|entry| (*entry).to_owned()).ok_or_else(|| expected(field, "one of the requested names", word.as_bytes()))
}

fn comm(name: &str) -> Result<String, Refused> {
    if (1..=COMM_MAX_BYTES).contains(&name.len()) {
        return Ok(quoted(name));
    }
    Err(expected("process name", "at most 15 bytes", name.as_bytes()))
}

fn alive(process: &str) -> Result<String, Refused> {
    let refused = || expected("alive", "a process id and a name", process.as_bytes());
    let (pid, name) = process.split_once(' ').ok_or_else(refused)?;
    let pid = pid.parse().ok().filter(|&pid: &u32| pid <= PID_MAX).ok_or_else(refused)?;
    Ok(format!("process {pid} {}", comm(name)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Cleaned, Refused> {
        Cleaned::read(&GuestOutput::from(text.as_bytes().to_vec()), &["k3s-server.service"], &["/a", "/b"])
    }

    #[test]
    fn leftovers_are_distinguished_from_removals() {
        let found =
            read("was-running k3s-server.service\nkilled etcd\nremoved /a\nleft /b\nalive 12 k3s\ndone\n").unwrap();
        assert_eq!(found.was_running, ["k3s-server.service", "etcd"]);
        assert_eq!(found.removed, ["/a"]);
        assert_eq!(found.left, ["/b", "process 12 k3s"]);
        assert!(found.finished);
        assert!(!read("removed /a\n").unwrap().finished);
        assert_eq!(read("killed k3s-\x1b[2J").unwrap().was_running, ["k3s-\\x1b[2J"]);
    }

    #[test]
    fn unexpected_lines_are_rejected() {
        let many = "removed /a\n".repeat(LINES_MAX + 1);
        for (text, field) in [
            ("hello", "the output"),
            ("\x1b[31mdone", "the output"),
            ("done and more", "the output"),
            ("was-running ssh.service", "was-running"),
            ("removed /etc/passwd", "removed"),
            ("left /c", "left"),
            ("killed averyveryverylongname", "process name"),
            ("alive k3s", "alive"),
            ("alive 99999999 k3s", "alive"),
            ("alive -1 k3s", "alive"),
            (&many, "the output"),
        ] {
            let refused = read(text).unwrap_err();
            assert_eq!(refused.field, field, "{text:.60}");
            assert!(!refused.to_string().chars().any(char::is_control), "{refused}");
        }
    }
}
