//! Reads the state of a systemd unit from the output of `systemctl show`.

use std::time::Duration;

use jiff::Timestamp;

use super::clock;
use super::output::{GuestOutput, expected};
use super::refused::Refused;

/// The command to run, with the unit's name after it; `systemctl(1)`.
pub const SHOW: &str = "systemctl show -p ActiveState -p Result";

/// The command that queries when a unit started; append the unit's name. It prints the guest's clocks, then the unit's
/// state and the times since boot at which its main process started and the unit became active.
///
/// Yocto's BusyBox knows no fractions of a second. The end of the second is then taken, so that nothing from before the
/// start seems to have come after it.
pub const ASK_START: &str = "read -r up _ </proc/uptime; now=${EPOCHREALTIME:-$(date +%s.%6N)}; \
     case $now in *[!0-9.,]* | *.) now=${now%%.*}.999999 ;; esac; echo \"$up $now\"; \
     systemctl show -p ActiveState -p ExecMainStartTimestampMonotonic -p ActiveEnterTimestampMonotonic";

/// The command that prints when a unit's main process started, by the guest's clock as it was set then; append the
/// unit's name.
pub const ASK_START_AS_RECORDED: &str = "TZ=UTC0 systemctl show --value -p ExecMainStartTimestamp";

/// The command that prints the id of a unit's main process, or 0; append the unit's name.
pub const ASK_MAIN_PID: &str = "systemctl show --value -p MainPID";

/// Maximum size of these commands' output, which is a few lines.
const ANSWER_MAX_BYTES: usize = 1024;
const LINES_MAX: usize = 8;

/// `ActiveState` of a unit (`org.freedesktop.systemd1(5)`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActiveState {
    Active,
    /// It has failed, and is not being started again.
    Failed,
    /// Any other systemd state. The unit may still become active or failed.
    Other,
}

/// A unit's state and the result of its last run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnitState {
    pub active: ActiveState,
    /// The result of its last run, as systemd names it.
    pub result: &'static str,
}

/// States that are neither `active` nor `failed`.
const OTHER_STATES: [&str; 6] = ["reloading", "inactive", "activating", "deactivating", "maintenance", "refreshing"];
/// The values of a service's `Result` in systemd 252.
const RESULTS: [&str; 11] = [
    "success",
    "resources",
    "protocol",
    "timeout",
    "exit-code",
    "signal",
    "core-dump",
    "watchdog",
    "start-limit-hit",
    "oom-kill",
    "exec-condition",
];

impl UnitState {
    /// Reads the answer to [`SHOW`].
    ///
    /// # Errors
    /// A property is missing, comes twice, or has a value that systemd does not write.
    pub fn read(output: &GuestOutput) -> Result<Self, Refused> {
        let mut active = None;
        let mut result = None;
        for line in output.lines("the output", ANSWER_MAX_BYTES, LINES_MAX)? {
            let refused = |what| expected("the output", what, line.as_bytes());
            let (property, value) = line.split_once('=').ok_or_else(|| refused("PROPERTY=VALUE"))?;
            let twice = match property {
                "ActiveState" => active.replace(state(value)?).is_some(),
                "Result" => result.replace(known_result("Result", value)?).is_some(),
                _ => return Err(refused("only the requested properties")),
            };
            if twice {
                return Err(refused("each property once"));
            }
        }
        let missing = |property: &str| expected(property, "a value", b"");
        Ok(Self {
            active: active.ok_or_else(|| missing("ActiveState"))?,
            result: result.ok_or_else(|| missing("Result"))?,
        })
    }
}

/// When a running unit started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnitStart {
    /// When its main process started, by the guest's clock as it is set now.
    pub at: Timestamp,
    /// How long the unit has been up.
    pub up_for: Duration,
}

impl UnitStart {
    /// Parses the output of [`ASK_START`]. Returns `None` if the unit is not active, since systemd keeps the timestamps
    /// of a stopped unit.
    ///
    /// # Errors
    /// The answer is not two clocks, a state and two times.
    pub fn read(output: &GuestOutput) -> Result<Option<Self>, Refused> {
        let mut lines = output.lines("the output", ANSWER_MAX_BYTES, 4)?;
        let (uptime, now) = clock::reading(lines.next().unwrap_or_default().as_bytes())?;
        let properties: Vec<(&str, &str)> = lines.filter_map(|line| line.split_once('=')).collect();
        let value = |name| properties.iter().find(|(property, _)| *property == name).map_or("", |(_, value)| *value);
        let age = |name| {
            let since_boot_us = clock::digits(value(name)).and_then(|digits| digits.parse().ok());
            let refused = || expected(name, "microseconds since boot", value(name).as_bytes());
            since_boot_us.map(|us| uptime.saturating_sub(Duration::from_micros(us))).ok_or_else(refused)
        };
        let (age, up_for) = (age("ExecMainStartTimestampMonotonic")?, age("ActiveEnterTimestampMonotonic")?);
        let at = now.checked_sub(age).map_err(|_| expected("the clock reading", "a time after boot", b""))?;
        Ok((state(value("ActiveState"))? == ActiveState::Active).then_some(Self { at, up_for }))
    }
}

/// Parses the output of [`ASK_START_AS_RECORDED`].
///
/// # Errors
/// The answer is not a time in UTC.
pub fn start_as_recorded(output: &GuestOutput) -> Result<Timestamp, Refused> {
    let line = output.lines("the output", ANSWER_MAX_BYTES, 1)?.next().unwrap_or_default();
    let without_weekday = line.split_once(' ').and_then(|(_, rest)| rest.strip_suffix(" UTC"));
    let time = without_weekday.and_then(|time| format!("{time}Z").parse().ok());
    time.ok_or_else(|| expected("ExecMainStartTimestamp", "a time in UTC", line.as_bytes()))
}

/// Parses the output of [`ASK_MAIN_PID`]. Returns `None` if the unit has no main process.
///
/// # Errors
/// The answer is not a number.
pub fn main_pid(output: &GuestOutput) -> Result<Option<u32>, Refused> {
    let line = output.lines("the output", ANSWER_MAX_BYTES, 1)?.next().unwrap_or_default();
    let pid: u32 = line.parse().map_err(|_| expected("MainPID", "a process id", line.as_bytes()))?;
    Ok((pid != 0).then_some(pid))
}

fn state(value: &str) -> Result<ActiveState, Refused> {
    match value {
        "active" => Ok(ActiveState::Active),
        "failed" => Ok(ActiveState::Failed),
        other if OTHER_STATES.contains(&other) => Ok(ActiveState::Other),
        _ => Err(expected("ActiveState", "a systemd unit state", value.as_bytes())),
    }
}

fn known_result(field: &str, value: &str) -> Result<&'static str, Refused> {
    let result = RESULTS.into_iter().find(|result| *result == value);
    result.ok_or_else(|| expected(field, "a systemd unit result", value.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<UnitState, Refused> {
        UnitState::read(&GuestOutput::from(text.as_bytes().to_vec()))
    }

    #[test]
    fn systemd_states_are_parsed() {
        let of = |text: &str| read(text).map(|state| (state.active, state.result));
        assert_eq!(of("Result=success\nActiveState=active\n"), Ok((ActiveState::Active, "success")));
        assert_eq!(of("Result=exit-code\nActiveState=failed\n"), Ok((ActiveState::Failed, "exit-code")));
        for state in OTHER_STATES {
            assert_eq!(of(&format!("Result=success\nActiveState={state}\n")), Ok((ActiveState::Other, "success")));
        }
    }

    #[test]
    fn a_units_start_time_uses_the_current_clock() {
        let read = |text: &str| UnitStart::read(&GuestOutput::from(text.as_bytes().to_vec()));
        let answer = |state: &str, started: &str| {
            let times = format!("ExecMainStartTimestampMonotonic={started}\nActiveEnterTimestampMonotonic=61000000\n");
            read(&format!("62.50 1795228350.500000\n{times}ActiveState={state}\n"))
        };
        let start = answer("active", "60000000").unwrap().unwrap();
        assert_eq!((start.at.as_microsecond(), start.up_for.as_millis()), (1_795_228_348_000_000, 1500));
        for state in ["inactive", "activating", "failed"] {
            assert_eq!(answer(state, "60000000"), Ok(None), "systemd still tells the last start");
        }
        for bad in ["", "-1", "n/a"] {
            assert!(answer("active", bad).is_err(), "{bad}");
        }
        for bad in ["", "62.50 1795228350.5\n", "1\n2\n", "a\nb\nc\nd\ne\n"] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_recorded_start_is_in_utc() {
        let read = |text: &str| start_as_recorded(&GuestOutput::from(text.as_bytes().to_vec()));
        assert_eq!(read("Thu 1970-01-01 00:01:40 UTC\n").unwrap().as_second(), 100);
        for bad in ["", "n/a", "Thu 1970-01-01 00:01:40 CET"] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn anything_else_is_refused() {
        let huge = format!("Result=success\nActiveState=active{}", " ".repeat(ANSWER_MAX_BYTES));
        for (text, field) in [
            ("", "ActiveState"),
            ("ActiveState=active\n", "Result"),
            ("ActiveState=\n", "ActiveState"),
            ("ActiveState=active \nResult=success", "ActiveState"),
            ("ActiveState=ACTIVE\n", "ActiveState"),
            ("ActiveState=active\nActiveState=failed\n", "the output"),
            ("Result=\x1b[2J\n", "Result"),
            ("Result=success\nExecStart=/bin/sh\n", "the output"),
            ("Failed to get properties\n", "the output"),
            (&huge, "the output"),
        ] {
            let refused = read(text).unwrap_err();
            assert_eq!(refused.field, field, "{text:.60}");
            assert!(!refused.to_string().chars().any(char::is_control), "{refused}");
        }
    }
}
