//! Rates how much a line of a log matters for finding out what failed.

use super::phrases::{Phrases, phrases};
use crate::evidence::SourceKind;
use crate::false_matches;
use crate::line::{Level, Line};
use crate::verdict::UNEXPLAINED;

/// How much a line matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) enum Weight {
    /// Progress bars, dumps, decoration.
    Noise,
    #[default]
    Plain,
    Warning,
    /// A test's message with a file and line but no failure keywords. The last such line may be the reason for its
    /// failure.
    SourceLocation,
    /// Failure keywords without a log level.
    Keywords,
    /// A report by a CI system or systemd that something else failed.
    Generic,
    Error,
    Fatal,
}

/// Whether the line comes from a cluster or system component. These log many errors, most of them transient. The
/// catalogue has signs for the rest.
pub(super) fn is_from_component(line: &Line<'_>) -> bool {
    use SourceKind::{Etcd, K3s, Kernel, Klog, Systemd};
    // k3d, ci-operator and other commands print logrus lines as for a terminal, `ERRO[0012] …`. Their errors are not temporary.
    let of_command = line.kind == K3s && line.unit.is_none() && !line.message.starts_with(b"time=");
    (matches!(line.kind, Klog | Etcd | K3s | Kernel | Systemd) && !of_command) || line.unit.is_some()
}

impl Weight {
    /// Whether the line itself describes what failed. A line that only reports another failure is [`Weight::Generic`].
    pub(super) fn is_own_failure(self) -> bool {
        matches!(self, Self::Keywords | Self::Error | Self::Fatal)
    }
}

static FAILURE_WORDS: Phrases = phrases!(
    r"(?i)unhealthy|failed|failure|gave up|giving up|timed out|(^|[^-])timeout|exceed(ed|s)|refused|denied|unable to|unreachable",
    r"(?i)can(no|'| no)t |could(n'| no)t |no (such|route|suitable|servers|bootable)|not (found|support|ready|match)|n.t exist",
    r"(?i)invalid|mismatch|expired|killed|unauthorized|aborted|reset by peer|unexpected|missing|error(:| while| writing)",
    r"(?i)\bexception (type|at)\b|\bexpected .*, (but|got|found)\b|is not available|lost carrier|\bbad (udp )?(checksum|cksum|gso)",
    r"OOM|\bDROPPED\b|\bBUG: |\b(NotReady|SchedulingDisabled|CrashLoopBackOff|ImagePullBackOff|ErrImagePull)\b|LimitExceeded",
    r"lease (make sure|run `)|100% packet loss|\byaml: line \d",
);

/// What a kernel or a library reports when the machine, its network or its files are at fault. Wrappers only repeat it.
pub(super) static REASONS: Phrases = phrases!(
    r"(?i)no space left|\bNOSPACE\b|out of memory|oom-kill|OOMKilled|cannot allocate memory|too many open files|read-only file system",
    r"(?i)exec format error|executable file not found|while loading shared libraries|invalid opcode|illegal instruction",
    r"(?i)(I/O|input/output|medium) error|is (malformed|corrupt|locked)|resource busy|already in use|has expired",
    r"(?i)blocked (in I/O wait )?for more than|soft lockup|\bavc: +denied .*permissive=0",
);

/// How commands and tools begin the report of an error. Nix quotes a builder's lines after `>`.
static ERROR_STARTS: Phrases = phrases!(
    r"^(> +)?(!!! )?(Timed out|timed out waiting|Segmentation fault|error[:\[]|(│ )?Error[: ]|ERROR[: ]|E: |fatal:|Fatal |FAIL|not ok )",
    r"^(> +)?(!!! )?(\[ERROR\]|\[FAILED\]|launch failed|Failed to |assert|curl: \(|nc: |mount: |[\w.-]+: error: )",
    // `RuntimeError: no lease`, the last line of what Python and others print.
    r"^(> +)?(!!! )?(AssertionError|[\w.$]*(Error|Exception|AssertionFailed):)",
);

/// Short lines that only say that something else failed, sometimes at fatal level.
static GENERIC: Phrases = phrases!(
    r"Process completed with exit code|Job failed|script returned exit code|Finished: |[Ee]xited with (code|status)",
    r"ain process exited|ailed with result|Active: failed|Your build exited|make: \*\*\*|restart counter is at|rror Trace:",
    r"creation FAILED|ome steps failed|^(\[FAILED\] )?Failed to start [^:]*\.$|^\S+: FAILED$",
    r"^error: (Cannot build |builder for |build of |[0-9]+ dependencies of )|^Reason: (builder|[0-9]+ dependenc)",
);

/// Lines that only name or count failures.
static COUNTS: Phrases = phrases!(
    r"^(FAIL$|FAIL\t|FAIL! |FAIL, |--- FAIL: |\[FAIL\] |• \[FAILED\]|• Failure|Summarizing |Pods Statuses:|FAIL .*, blame: )",
    r"^FAILED[: (]*([0-9]|failures=|errors=)|^FAIL: \S+ \([0-9hm.]+s\)$",
);

/// Progress and decoration.
static NOISE: Phrases = phrases!(
    r#"^(======== |Running with gitlab-runner|Executing "|shell: |##\[(endgroup|debug)\]|section_end:|Cleaning up)"#,
    r"^(Post job cleanup|Uploading artifacts|Saving cache|Receiving objects:|Resolving deltas:|remote: (Counting|Compressing))",
    r"^(Unpacking |Preparing to unpack|Setting up |Selecting previously|Downloading |Pulling fs layer|(Download|Pull) complete)",
    r"^Waiting: |^(Get|Hit|Ign):[0-9]|%.*(B/s|Bs/sec)|(B/s|Bs/sec).*%|hung_task_timeout_secs",
);

/// What k3s, its unit and the kernel print on healthy machines, although it reads like an error.
pub(super) static ROUTINE: Phrases = phrases!(
    r"nm-cloud-setup\.service|invalid capacity 0 on image filesystem|Nameserver limits (were )?exceeded",
    r"Failed to load kernel module nft-expr-counter|\(harness: expected after resuming\)",
    r"Systemd watchdog is not enabled|Registration of the crio container factory failed|checkpoint is not found",
    r"no imagefs label for configured runtime|nodePortAddresses is unset|The manifest file is empty|tmpfs noswap is enabled",
    r"Creating Container Manager|Failed to update statusUpdateNeeded|no subnet found for key",
    r"simple token is not cryptographically signed|Bootstrap key already exists|member only in v3store|Opening db file \(",
    r"starting initial corruption check|starting an etcd server|Cluster CA certificate is not trusted by the host CA bundle",
    r"Flag --containerd has been deprecated|Waiting for node sync before watching|Resetting endpoints for master service",
    r"Flexvolume plugin directory at|\bSet sysctl '|no cached certificate available for preload",
    r"Waiting for caches to sync",
    r"iommu: DMA domain TLB invalidation policy|_OSC: platform does not support",
    // Containers outlive k3s on purpose.
    r"(left-over|Unit) process [0-9]+ \(containerd-shim\)|This usually indicates unclean termination of a previous run",
    // etcd warns of every request that takes a tenth of a second.
    r#"(apply request took too long|request stats)",.*"(took|time spent)":"[0-9.]+ms""#,
);

/// What k3s prints until its components have found each other. It only matters if it goes on for minutes.
pub(super) static STARTING: Phrases = phrases!(
    r"Error getting the current node from lister|failed to get node info: node|trying to set owner ref to the node lease",
    r"mirror pod because node is not registered yet|pleg has yet to be successful|status check may not have completed yet",
    r"Waiting for containerd startup: .*connect: |runtime core not ready|initial Kubernetes service initialization",
    r"Failed to initialize CSINode: .* not found|Polling for API server readiness",
);

/// How k3s begins the reason for its exit when one of its components has failed.
pub(crate) const SHUTDOWN_REQUEST: &str = "Shutdown request received: ";

static FATAL: Phrases = phrases!(
    r"^(panic: |fatal error: |\[FATAL\])|FATAL: |' panicked at |core dumped|Kernel panic",
    // k3s logs these when one of its components has failed.
    r#"Shutdown request received: |level=error msg="[\w-]+ exited: "#,
);

pub(super) fn weigh(line: &Line<'_>, text: &str) -> Weight {
    let trimmed = text.trim();
    if line.trace
        || line.ignored
        || trimmed.is_empty()
        || false_matches::is_command(&line.message)
        || is_progress(trimmed)
    {
        return Weight::Noise;
    }
    if !trimmed.contains(|c: char| c.is_alphanumeric()) || NOISE.is_in(trimmed) {
        return Weight::Noise;
    }
    // `CircleCI received exit code 0`. Also, k3s started with `--cluster-reset` exits once the reset is done.
    if trimmed.ends_with("code 0")
        || ROUTINE.is_in(trimmed)
        || trimmed.starts_with("PASS ")
        || trimmed.ends_with("status 0")
        || trimmed.contains("cluster membership has been reset")
    {
        return Weight::Plain;
    }
    let is_short = trimmed.len() < 200 && !REASONS.is_in(trimmed);
    let is_generic = GENERIC.is_in(trimmed) || trimmed.contains(UNEXPLAINED);
    let is_last_word = line.level == Some(Level::Fatal) || trimmed.contains(SHUTDOWN_REQUEST);
    if (is_generic && is_short) || COUNTS.is_in(trimmed) || (!is_last_word && is_status(trimmed)) {
        return Weight::Generic;
    }
    if line.level.map_or_else(|| trimmed.contains("level=fatal"), |level| level == Level::Fatal) || FATAL.is_in(trimmed)
    {
        return Weight::Fatal;
    }
    if line.level == Some(Level::Error) || line.marked_error || ERROR_STARTS.is_in(trimmed) {
        return Weight::Error;
    }
    if false_matches::names_non_failing_test(&line.message) {
        return Weight::Plain;
    }
    if let Some(failed) = ansible_recap(trimmed) {
        return if failed { Weight::Generic } else { Weight::Plain };
    }
    if FAILURE_WORDS.is_in(trimmed) || REASONS.is_in(trimmed) {
        return Weight::Keywords;
    }
    match location(trimmed) {
        Some(LocationKind::Compiler) => Weight::Keywords,
        Some(LocationKind::Test) => Weight::SourceLocation,
        None if line.level == Some(Level::Warning) => Weight::Warning,
        None => Weight::Plain,
    }
}

/// The kind of program that starts a line with a source location.
enum LocationKind {
    /// `lease_test.go:14:2: undefined: NewLease`
    Compiler,
    /// `vlan.go:69: no address on bond0.200`
    Test,
}

fn location(text: &str) -> Option<LocationKind> {
    let (location, message) = text.split_once(": ")?;
    let mut parts = location.split(':');
    let (file, line, column) = (parts.next()?, parts.next()?, parts.next());
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let is_file = file.rsplit_once('.').is_some_and(|(name, end)| {
        !name.is_empty() && (1..=4).contains(&end.len()) && end.bytes().all(|byte| byte.is_ascii_alphabetic())
    });
    if !is_file || file.contains(' ') || !is_number(line) || !column.is_none_or(is_number) {
        return None;
    }
    match column {
        Some(_) if message.starts_with("warning") || message.starts_with("note") => None,
        Some(_) => Some(LocationKind::Compiler),
        // Python's `a.py:18: DeprecationWarning: …`
        None if message.split_once(": ").is_some_and(|(kind, _)| kind.ends_with("Warning")) => None,
        None => Some(LocationKind::Test),
    }
}

/// Whether a line ends with `exit status 1` or similar, with no reason after it.
fn is_status(text: &str) -> bool {
    let of = |phrase: &str| text.rfind(phrase).map(|at| &text[at + phrase.len()..]);
    let rest = of("exit status ").or_else(|| of("exit code "));
    rest.is_some_and(|rest| rest.len() < 8 && !rest.contains(": ") && text.len() < 200)
}

/// `######## 40.1%`
fn is_progress(text: &str) -> bool {
    text.len() > 8
        && text.chars().filter(|c| matches!(c, '#' | '=' | '.' | '█' | '━')).count() * 2 > text.chars().count()
}

/// Whether any task failed, if the line is an Ansible recap: `srv-1 : ok=12 changed=3 unreachable=0 failed=1`.
fn ansible_recap(text: &str) -> Option<bool> {
    let (_, counts) = text.split_once(": ok=")?;
    let none = |count: &str| counts.split_whitespace().any(|one| one == count);
    Some(!(none("unreachable=0") && none("failed=0")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::line::LineReader;

    #[test]
    fn fatal_lines_weigh_most_and_generic_reports_least() {
        let of = |text: &str| {
            let line = LineReader::new().read(text.as_bytes());
            let trimmed = line.text().into_owned();
            weigh(&line, &trimmed)
        };
        for (text, want) in [
            ("time=\"2026-11-21T02:44:00Z\" level=fatal msg=\"x\"", Weight::Fatal),
            ("level=error msg=\"Shutdown request received: \\\"kubelet exited: no such flag\\\"\"", Weight::Fatal),
            (
                "level=error msg=\"Shutdown request received: \\\"Managed etcd cluster membership has been reset, restart\\\"\"",
                Weight::Plain,
            ),
            ("thread 'main' panicked at src/x.rs:3:5:", Weight::Fatal),
            ("Segmentation fault (core dumped)", Weight::Fatal),
            ("modprobe: FATAL: Module ip_tables not found", Weight::Fatal),
            ("RuntimeError: no lease", Weight::Error),
            ("##[error]the image was not found", Weight::Error),
            ("error: timed out waiting for the condition on nodes/a", Weight::Error),
            ("##[error]Process completed with exit code 1.", Weight::Generic),
            ("ERROR: Job failed: exit code 1", Weight::Generic),
            ("FAIL mine in 2 min 05 s, blame: product", Weight::Generic),
            ("no known failure mode: the evidence does not show a cause", Weight::Generic),
            ("k3s.service: Main process exited, code=exited, status=1/FAILURE", Weight::Generic),
            ("FATA[0000] Cluster creation FAILED: exit status 1", Weight::Generic),
            ("Error processing tar file(exit status 1): write /k3s: no space left on device", Weight::Error),
            ("CircleCI received exit code 0", Weight::Plain),
            ("launch took long: connection refused", Weight::Keywords),
            ("        vlan.go:69: no address on bond0.200", Weight::SourceLocation),
            ("./lease_test.go:14:2: undefined: NewLease", Weight::Keywords),
            ("lease.c:14:2: warning: unused variable 'x'", Weight::Plain),
            ("10.0.0.1:6443: all is well", Weight::Plain),
            ("FAILED: 1 of 3 tests", Weight::Generic),
            ("Pods Statuses:  0 Active / 0 Succeeded / 1 Failed", Weight::Generic),
            ("Received 41943040 of 58322811 (71.9%), 39.9 MBs/sec", Weight::Noise),
            ("goroutine 1 [running]:", Weight::Noise),
            ("+ ./fail.sh", Weight::Noise),
            ("------------------------", Weight::Noise),
            ("all is well", Weight::Plain),
            (
                r#"{"level":"warn","ts":"2026-12-30T22:40:55Z","msg":"apply request took too long","took":"199ms"}"#,
                Weight::Plain,
            ),
            (
                r#"{"level":"warn","ts":"2026-12-30T22:40:55Z","msg":"apply request took too long","took":"9.9s"}"#,
                Weight::Warning,
            ),
            ("srv-1  : ok=12  changed=3  unreachable=0  failed=0  skipped=2", Weight::Plain),
            ("srv-1  : ok=12  changed=3  unreachable=0  failed=1  skipped=2", Weight::Generic),
            ("     Active: failed (Result: exit-code) since Tue 2026-01-27 20:49:37 UTC; 125ms ago", Weight::Generic),
        ] {
            assert_eq!(of(text), want, "{text}");
        }
    }
}
