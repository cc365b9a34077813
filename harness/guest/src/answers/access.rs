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

/// How the harness got in, and how far the boot is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// The position of the way in the caller's list.
    pub way: usize,
    /// The changes that the scripts have made, quoted for a message.
    pub changes: Vec<String>,
    /// The units that systemd is starting or stopping right now, quoted for a message.
    pub busy_units: Vec<String>,
    /// Whether the machine is about to reboot or to power off.
    pub is_shutting_down: bool,
}

impl Report {
    /// Reads a line `way NAME`, lines `changed WHAT`, and the lines of `systemctl list-jobs`.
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
                [_, unit, _, "running"] => report.busy_units.push(quoted(unit)),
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
        let report =
            read("way b\nchanged added \x1b[2J\n 1 multi-user.target start waiting\n70 x.service start running\n");
        let (changes, busy_units) = (vec!["added \\x1b[2J".to_owned()], vec!["x.service".to_owned()]);
        assert_eq!(report.unwrap(), Report { way: 1, changes, busy_units, is_shutting_down: false });
        assert!(read("way a\n9 shutdown.target start waiting\n").unwrap().is_shutting_down);
        assert_eq!(read(&format!("way a\n{}", "changed x\n".repeat(99))).unwrap().changes.len(), CHANGES_MAX);
        assert!(read("way c\n").is_err() && read("").is_err());
    }
}
