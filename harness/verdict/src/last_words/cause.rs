//! Chooses the line that names the cause of a failure. Lines that only report a timeout, a rollback or a count of
//! failed tests rank below the line that explains them. Of several consecutive errors the first is chosen, since the
//! rest are its consequences.

use super::LoggedLine;
use super::phrases::{Phrases, phrases};
use super::weight::{REASONS, SHUTDOWN_REQUEST, Weight};

/// Phrases that mark a line as the consequence of an earlier failure.
static CONSEQUENCES: Phrases = phrases!(
    r"… while |FAILED - RETRYING|[Gg]iving up|gave up|olling [Bb]ack|olled back|hutting down|hutdown due to|did not finish",
    r"test suite failed|some (of its )?tests failed|ependency failed for|because the control process exited|Reporting job state",
    r"container is not running|(rror|exited): exit status|exited: signal|[Ll]eader ?election lost|Error syncing pod|^panic: \(",
);

/// Phrases of a wait that timed out. Such a line names what was awaited, but seldom why it did not happen.
static WAITS: Phrases = phrases!(
    r"imed out (waiting|after)|DeadlineExceeded|context canceled|not in expected state|aiting for|did not become",
    r#"was not ready|not ready after|: (context deadline exceeded|timed out)"?$|progress deadline"#,
);

/// A line that says that a program cannot go on yet.
static WAITING: Phrases = phrases!(r"\b[Ww]aiting (for|to|until)\b|is not ready: ");

/// What components say at level `info` when something is wrong.
static UNWELL: Phrases = phrases!(r"(?i)\bnot[ -](ready|healthy)|\berr(or)?=");

/// Whether a line shows a wait or a problem, whatever its level.
pub(super) fn is_unwell(text: &str) -> bool {
    WAITING.is_in(text) || UNWELL.is_in(text)
}

/// Whether a wait gives a reason, after a colon.
pub(super) fn is_failing_wait(text: &str) -> bool {
    text.rsplit_once(": ").is_some_and(|(what, _)| WAITING.is_in(what))
}

/// How a kubelet or a container runtime says that it could not start a pod's sandbox or one of its containers.
static FAILED_POD_STARTS: Phrases = phrases!(
    r"\b(RunPodSandbox|CreatePodSandbox|CreateContainer|StartContainer)\b.* failed|Failed to create sandbox for pod",
    r"\b(CreatePodSandbox|CreateContainer(Config)?|RunContainer)Error\b|Unable to attach or mount volumes",
);

pub(super) fn is_failed_pod_start(text: &str) -> bool {
    FAILED_POD_STARTS.is_in(text)
}

/// Errors that only say that something was slow. The work has been done, or is tried again.
static SLOWNESS: Phrases = phrases!(
    r"took (too long|longer than)|[Pp]ost-timeout activity|http: Handler timeout|\bSlow SQL\b|\bslow (fdatasync|openapi)"
);

/// Phrases with which a program suggests a fix, which implies that it knows the cause.
static ADVICE: Phrases = phrases!(
    r"make sure|ake sure that|lease (run `|check|ensure)|(may|ou) need to|re you trying to|id you forget|heck if the"
);

/// The score of an error of a cluster's component. These are many, and most are temporary.
const COMPONENT_ERROR: u32 = 24;

/// How likely a line is to name the cause; 0 for one that cannot.
pub(super) fn score(line: &LoggedLine) -> u32 {
    let text = line.text.as_str();
    let base: u32 = match line.weight {
        Weight::Fatal => 40,
        // A node's state explains those of its pods. Both rank above a wait for them, and above errors that stopped.
        Weight::Keywords if line.bad_state == Some(true) => 21,
        // The event before it says why the container failed.
        Weight::Keywords if text.contains("Back-off restarting") => 19,
        Weight::Keywords if line.bad_state.is_some() && !text.contains("ailed") && !text.contains("rror: ") => 19,
        Weight::Error if line.is_passing => 15,
        Weight::Keywords if line.is_passing => 13,
        Weight::Error if line.from_component && line.stops_pods => COMPONENT_ERROR + 1,
        Weight::Error if line.from_component && SLOWNESS.is_in(text) => COMPONENT_ERROR - 1,
        Weight::Error if line.from_component => COMPONENT_ERROR,
        Weight::Error => 30,
        Weight::Keywords => 20,
        Weight::SourceLocation => 16,
        Weight::Generic => 6,
        Weight::Warning => 3,
        Weight::Plain | Weight::Noise => return 0,
    };
    // Such a reason counts wherever it stands in a chain of errors, and at any level.
    if line.weight.is_own_failure() && !line.is_passing && REASONS.is_in(text) {
        return base.max(COMPONENT_ERROR) + 10;
    }
    // Of several such waits, the others are for what this one blocks.
    if line.is_blocked {
        return COMPONENT_ERROR + 2 + u32::from(!text.contains("not found")) + u32::from(ADVICE.is_in(text));
    }
    let is_wait = WAITS.is_in(text);
    // containerd's errors are in a log of its own, so no earlier line says more.
    let has_own_log = text.contains(SHUTDOWN_REQUEST) && text.contains("containerd exited: ");
    let penalty = if CONSEQUENCES.is_in(text) && !has_own_log { 25 } else { u32::from(is_wait) * 12 };
    let advice_bonus = u32::from(!is_wait && line.weight >= Weight::Keywords && ADVICE.is_in(text)) * 6;
    // A consequence is still more informative than a count of failures.
    let min_score = if line.weight.is_own_failure() { 7 } else { 1 };
    (base + advice_bonus).saturating_sub(penalty).max(min_score)
}

/// Errors at most this many lines apart count as consecutive.
const CONSECUTIVE_GAP_MAX: u64 = 12;

/// Complete timeout messages that do not say what was awaited.
const BARE_WAITS: [&str; 5] =
    ["context deadline exceeded", "timed out waiting for the condition", "timed out", "timeout", "i/o timeout"];

/// The line that names the cause.
pub(super) fn of(lines: &[LoggedLine]) -> Option<&LoggedLine> {
    // A program went on after its warning, so an error of its own that follows is the better clue.
    let is_error = |line: &&LoggedLine| line.weight >= Weight::Error && score(line) >= COMPONENT_ERROR;
    let last_error = lines.iter().filter(is_error).map(|line| line.line).max();
    let eligible = lines.iter().enumerate().filter(|(_, line)| !line.is_warning || Some(line.line) > last_error);
    let scored = eligible.map(|(index, line)| (score(line), line.line, index));
    // Ties go to the last line: an earlier failure may have been transient.
    let (.., best) = scored.filter(|(score, ..)| *score > 0).max()?;
    if is_bare_wait(&lines[best].text) {
        return lines[..best].iter().rev().find(|line| WAITS.is_in(&line.text)).or(Some(&lines[best]));
    }
    let are_consecutive = |first: &LoggedLine, next: &LoggedLine| {
        // A test logs what it does before it says why it fails.
        let is_log = first.weight == Weight::SourceLocation;
        // A state is not the cause of what follows it, nor is it explained by a wait for it.
        let is_state = first.bad_state.is_some() || (next.bad_state.is_some() && score(first) < score(next));
        first.weight == next.weight
            && !is_state
            && !is_log
            && !first.is_warning
            && (REASONS.is_in(&first.text) || !REASONS.is_in(&next.text))
            && !first.from_component
            && first.line.abs_diff(next.line) <= CONSECUTIVE_GAP_MAX
    };
    let before = (0..best).rev().take_while(|&at| are_consecutive(&lines[at], &lines[at + 1]));
    let first = before.filter(|&at| !CONSEQUENCES.is_in(&lines[at].text)).last().unwrap_or(best);
    Some(&lines[first])
}

/// Generic timeout messages, which are the same for any wait.
const GENERIC_TIMEOUTS: [&str; 3] =
    ["timed out waiting for the condition", "context deadline exceeded", "DeadlineExceeded"];

/// Whether an error names a specific cause. Messages such as `timed out waiting for the condition` end many different
/// failures.
pub(super) fn explains(text: &str) -> bool {
    !is_bare_wait(text) && !CONSEQUENCES.is_in(text) && !GENERIC_TIMEOUTS.iter().any(|phrase| text.contains(phrase))
}

fn is_bare_wait(text: &str) -> bool {
    let own = text.trim();
    let own = own.strip_prefix("error: ").or_else(|| own.strip_prefix("Error: ")).unwrap_or(own);
    BARE_WAITS.contains(&own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_outranks_its_consequences() {
        let logged = |line: u64, weight: Weight, text: &str| LoggedLine {
            line,
            weight,
            text: text.to_owned(),
            ..LoggedLine::default()
        };
        let of_component = |line, text| LoggedLine { from_component: true, ..logged(line, Weight::Error, text) };
        for (cause, others) in [
            (
                logged(1, Weight::Error, "ERRO[0026] Failed waiting for log message 'Wrote kubeconfig' from node 'b'"),
                vec![
                    logged(2, Weight::Error, "ERRO[0026] Failed to inspect container 'b'"),
                    logged(3, Weight::Error, "ERRO[0026] Failed to create node"),
                    logged(4, Weight::Error, "ERRO[0026] Failed to create cluster >>> Rolling Back"),
                ],
            ),
            (
                logged(1, Weight::Plain, "waiting for etcd to be healthy: expected 0 nodes, got 1"),
                vec![logged(2, Weight::Keywords, "context deadline exceeded")],
            ),
            (
                logged(1, Weight::Error, "ERRO[0012] Failed to start server: mounting meminfo: not a directory"),
                vec![
                    logged(2, Weight::Error, "ERRO[0012] Failed to create cluster >>> Rolling Back"),
                    logged(3, Weight::Generic, "ERROR: Job failed: exit code 1"),
                ],
            ),
            (
                logged(1, Weight::Keywords, "no suitable address found, please make sure that the subnets are set"),
                vec![
                    logged(2, Weight::Keywords, "controller failed: timeout"),
                    logged(3, Weight::Error, "healthcheck error: rpc error: code = DeadlineExceeded"),
                ],
            ),
            (
                logged(2, Weight::SourceLocation, "vlan.go:69: no address on bond0.200"),
                vec![
                    logged(1, Weight::SourceLocation, "vlan.go:31: bond0 has two legs"),
                    logged(3, Weight::Keywords, "test suite failed"),
                ],
            ),
            (
                logged(1, Weight::Error, "dial tcp 10.0.0.3:5432: password authentication failed"),
                vec![logged(2, Weight::Error, "error: giving up after 600 s")],
            ),
            (
                of_component(1, "RunPodSandbox from runtime service failed: no such plugin"),
                vec![of_component(2, "Housekeeping took longer than expected")],
            ),
            (
                logged(3, Weight::Fatal, "level=fatal msg=\"no default routes found\""),
                vec![logged(1, Weight::Error, "Error: the mirror did not answer")],
            ),
        ] {
            let mut all: Vec<LoggedLine> = others.into_iter().chain([cause.clone()]).collect();
            all.sort_by_key(|logged| logged.line);
            assert_eq!(of(&all), Some(&cause));
        }
        assert_eq!(of(&[logged(1, Weight::Plain, "all is well")]), None);
    }
}
