//! Finds the line of a container's log that is most likely to say what has gone wrong.

use super::output::{GuestOutput, quoted};

/// How the kubelet's response starts, with status 200, if the container has been removed.
pub const REMOVED: &str = "unable to retrieve container logs for ";
/// How much of a log's end is searched.
const TAIL_BYTES: usize = 32 * 1024;

/// The last line that reports an error, without the time and the place in the source that klog and logrus add.
#[must_use]
pub fn last_error(log: &GuestOutput) -> Option<String> {
    log.tail(TAIL_BYTES).lines().rfind(|line| is_error(line)).map(|line| quoted(message(line)))
}

/// The last error of a container that has ended, or else its last line.
#[must_use]
pub fn last_error_or_line(log: &GuestOutput) -> Option<String> {
    let text = log.tail(TAIL_BYTES);
    let last = text.lines().next_back().filter(|line| !line.starts_with(REMOVED))?;
    last_error(log).or_else(|| Some(quoted(message(last))))
}

fn is_error(line: &str) -> bool {
    if let Some((level, _)) = klog(line) {
        return level == 'E' || level == 'F';
    }
    if let Some((_, level)) = line.split_once(" level=") {
        return ["error", "fatal", "panic"].iter().any(|name| level.starts_with(name));
    }
    let mut words = line.split(|character: char| !character.is_ascii_alphabetic());
    words.any(|word| ["error", "fatal", "panic"].iter().any(|name| word.eq_ignore_ascii_case(name)))
}

fn message(line: &str) -> &str {
    let of_logrus = || line.split_once(" msg=").filter(|(head, _)| head.contains(" level="));
    klog(line).map(|(_, message)| message).or_else(|| Some(of_logrus()?.1)).unwrap_or(line).trim()
}

/// The level and the message of a line such as `E0103 10:00:00.000000 1 main.go:7] message`.
fn klog(line: &str) -> Option<(char, &str)> {
    let level = line.chars().next().filter(|level| "IWEF".contains(*level))?;
    let has_date = line.get(1..5)?.bytes().all(|byte| byte.is_ascii_digit());
    let (_, message) = line.split_once("] ").filter(|_| has_date)?;
    Some((level, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(lines: &[&str]) -> GuestOutput {
        GuestOutput::from(format!("{}\n", lines.join("\n")).into_bytes())
    }

    #[test]
    fn the_last_error_is_found_among_other_lines() {
        let klog_error = r#"E0103 10:00:00.000001       1 reflector.go:205] "Failed to watch" err="pods is forbidden""#;
        let klog_info = "I0103 10:00:01.000001       1 controller.go:824] no error so far";
        let logrus_error = r#"time="2027-01-03T10:00:00Z" level=fatal msg="invalid config""#;
        let logrus_info = r#"time="2027-01-03T10:00:01Z" level=info msg="retrying after an error""#;
        for (lines, expected) in [
            (vec![logrus_error, klog_error, klog_info], Some(r#""Failed to watch" err="pods is forbidden""#)),
            (vec![klog_error, logrus_error, logrus_info], Some(r#""invalid config""#)),
            (vec!["panic: no map", "", "goroutine 1 [running]:", "errors.go:7"], Some("panic: no map")),
            (vec![klog_info, logrus_info], None),
        ] {
            assert_eq!(last_error(&log(&lines)).as_deref(), expected);
        }
    }

    #[test]
    fn a_container_that_has_ended_is_quoted_even_without_an_error() {
        for (lines, expected) in [
            (vec!["exec /bin/sh: exec format error"], Some("exec /bin/sh: exec format error")),
            (vec!["starting", "mkdir: Read-only file system"], Some("mkdir: Read-only file system")),
            (vec!["unable to retrieve container logs for containerd://1f"], None),
            (vec![], None),
        ] {
            assert_eq!(last_error_or_line(&log(&lines)).as_deref(), expected);
        }
    }

    #[test]
    fn a_quoted_line_is_short_and_escaped() {
        let line = last_error(&log(&[&format!("error: \x1b[2J{}", "ü".repeat(1000))])).unwrap();
        assert!(line.chars().count() < 300 && !line.contains('\x1b'), "{line}");
    }
}
