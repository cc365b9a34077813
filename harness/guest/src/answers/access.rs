//! What the scripts that give the harness access to a user's image report: on the console, and once it has logged in.

use super::output::{GuestOutput, expected, quoted};
use super::refused::Refused;
use super::screen::Screen;

/// The scripts begin their console messages with this.
const MARK: &str = "harness-access: ";
const REPORT_MAX_BYTES: usize = 256 * 1024;
const REPORT_MAX_LINES: usize = 2_048;
const CHANGES_MAX: usize = 16;

/// How far the scripts have got.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Installing,
    /// With the reason, quoted for a message.
    Failed(String),
}

/// The latest stage that a console shows.
pub fn stage(screen: &Screen) -> Option<Stage> {
    let text = screen.text();
    let complete = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    let of_line = |line: &str| match line.split_once(MARK)?.1.trim() {
        "installing" => Some(Stage::Installing),
        other => other.strip_prefix("FAILED ").map(|why| Stage::Failed(quoted(why))),
    };
    complete.filter_map(of_line).max()
}

/// A job of systemd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job {
    pub id: u32,
    /// Quoted for a message.
    pub unit: String,
    /// If not, it waits for other jobs.
    pub is_running: bool,
}

/// How the harness got in, and how far the boot is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// The position of the way in the caller's list.
    pub way: usize,
    /// The changes that the scripts have made, quoted for a message.
    pub changes: Vec<String>,
    /// The units that systemd is starting or stopping, or has queued.
    pub jobs: Vec<Job>,
    /// The words of the kernel's command line that name a console, quoted for a message.
    pub consoles: String,
    /// Whether the machine is about to reboot or to power off.
    pub is_shutting_down: bool,
}

impl Report {
    /// Reads a line `way NAME`, lines `changed WHAT`, a line `cmdline WORDS`, and the lines of `systemctl list-jobs`.
    ///
    /// # Errors
    /// The output is too long, or names none of `ways`.
    pub fn read(output: &GuestOutput, ways: &[&str]) -> Result<Self, Refused> {
        let (mut report, mut way) = (Self::default(), None);
        for line in output.lines("the report", REPORT_MAX_BYTES, REPORT_MAX_LINES)? {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["way", name] => way = ways.iter().position(|known| *known == name),
                ["changed", ref what @ ..] if report.changes.len() < CHANGES_MAX => {
                    report.changes.push(quoted(&what.join(" ")));
                }
                [_, "shutdown.target", "start", _] => report.is_shutting_down = true,
                ["cmdline", ref words @ ..] => {
                    let consoles: Vec<_> = words.iter().filter(|word| word.starts_with("console=")).copied().collect();
                    report.consoles = quoted(&consoles.join(" "));
                }
                [id, unit, _, state @ "running"] | [id, unit, "start", state @ "waiting"] => {
                    let job = |id| Job { id, unit: quoted(unit), is_running: state == "running" };
                    report.jobs.extend(id.parse().ok().map(job));
                }
                _ => {}
            }
        }
        report.way = way.ok_or_else(|| expected("the report", "the name of a way in", output.bytes()))?;
        Ok(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_lines_show_a_stage() {
        let mut screen = Screen::default();
        let mut after = |output: &str| {
            screen.add(output.as_bytes());
            stage(&screen)
        };
        assert_eq!(after("node login: harness-access: install"), None);
        assert_eq!(after("ing\r\n"), Some(Stage::Installing));
        assert_eq!(after("harness-access: FAILED no"), Some(Stage::Installing));
        assert_eq!(after(" port\x07\r\n"), Some(Stage::Failed("no port".to_owned())));
    }

    #[test]
    fn a_report_names_a_known_way() {
        let read = |text: &str| Report::read(&GuestOutput::from(text.as_bytes().to_vec()), &["a", "b"]);
        let report = read(
            "way b\nchanged added \x1b[2J\ncmdline ro console=tty0\n 1 a.target start waiting\n70 x.service start running\n",
        );
        let job = |id, unit: &str, is_running| Job { id, unit: unit.to_owned(), is_running };
        let (changes, jobs) =
            (vec!["added \\x1b[2J".to_owned()], vec![job(1, "a.target", false), job(70, "x.service", true)]);
        let consoles = "console=tty0".to_owned();
        assert_eq!(report.unwrap(), Report { way: 1, changes, jobs, consoles, is_shutting_down: false });
        assert!(read("way a\n9 shutdown.target start waiting\n").unwrap().is_shutting_down);
        assert_eq!(read(&format!("way a\n{}", "changed x\n".repeat(99))).unwrap().changes.len(), CHANGES_MAX);
        assert!(read("way c\n").is_err() && read("").is_err());
    }
}
