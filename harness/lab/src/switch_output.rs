//! Records the output of switches. They print almost nothing, so any output is worth reading.

use std::future::Future;
use std::time::Duration;

use kvm::{NewOutput, OutputPosition};
use tokio::time::MissedTickBehavior;

use super::{Recorder, Stream};

/// How often the output, which is kept in memory, is checked for new lines.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Records every line that `output` returns until `died` completes, including the final lines.
pub(super) async fn record_output<T>(
    recorder: &Recorder,
    name: &str,
    output: impl Fn(&mut OutputPosition) -> NewOutput,
    died: impl Future<Output = T>,
) -> T {
    let mut tick = tokio::time::interval(POLL_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut position = OutputPosition::default();
    tokio::pin!(died);
    loop {
        let ended = tokio::select! {
            exit = &mut died => Some(exit),
            _ = tick.tick() => None,
        };
        let NewOutput { lines, missed_bytes } = output(&mut position);
        if missed_bytes > 0 {
            let missed = format!("{name}: ({missed_bytes} bytes of output arrived too fast and were dropped)");
            recorder.note(&Stream::vde(), "missed", &missed);
        }
        for line in lines.iter().filter(|line| !line.trim().is_empty()) {
            recorder.note(&Stream::vde(), name, &format!("{name}: {line}"));
        }
        if let Some(exit) = ended {
            return exit;
        }
    }
}

#[cfg(test)]
mod tests {
    use kvm::{CommandSpec, Supervisor};

    use super::*;
    use crate::evidence::testing::Bench;

    /// Runs `script` in a shell, and returns what was recorded of its output. `$0` is a pipe that gives the line `go`
    /// once the first output is recorded.
    async fn recorded(script: &str) -> Vec<String> {
        let bench = Bench::new().await;
        let log = bench.record.path().join("vde.log");
        let gate = bench.record.path().join("gate");
        nix::unistd::mkfifo(gate.as_std_path(), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let supervisor = Supervisor::new().unwrap();
        let shell = CommandSpec::new("sw", "sh").args(["-c", script, gate.as_str()]);
        let shell = supervisor.spawn(shell).await.unwrap();
        let recorder = bench.pump.recorder();
        let recording = record_output(&recorder, "sw", |position| shell.new_output(position), shell.exited());
        let open_gate = async {
            while !std::fs::read_to_string(&log).unwrap_or_default().contains("sw: ") {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            tokio::fs::write(&gate, "go\n").await.unwrap();
        };
        let (exit, ()) = tokio::join!(recording, open_gate);
        assert!(exit.success(), "{exit}");
        let text = bench.read("vde.log").await;
        text.lines().map(|line| line.split_once(' ').unwrap().1.to_owned()).collect()
    }

    #[tokio::test]
    async fn stdout_and_stderr_are_recorded_once() {
        let lines = recorded("echo out1; echo err1 >&2; read go <$0; echo out2; echo err2 >&2; printf last").await;
        // The order between stdout and stderr is unknown.
        assert_eq!(lines.iter().filter(|line| line.ends_with('1')).count(), 2, "{lines:?}");
        let mut sorted = lines.clone();
        sorted.sort();
        assert_eq!(sorted, ["sw: err1", "sw: err2", "sw: last", "sw: out1", "sw: out2"], "{lines:?}");
    }

    #[tokio::test]
    async fn overflow_is_counted_and_nothing_is_recorded_twice() {
        let lines = recorded("echo first; read go <$0; head -c 50000 /dev/zero | tr '\\0' x; echo; echo last").await;
        let lengths: Vec<_> = lines.iter().map(String::len).collect();
        let all = |wanted: &str| lines.iter().filter(|line| *line == wanted).count();
        assert_eq!((all("sw: first"), all("sw: last")), (1, 1), "{lengths:?}");
        let kept: usize = lines.iter().map(|line| line.matches('x').count()).sum();
        let count = |line: &str| line.strip_prefix("sw: (")?.split_once(" bytes of output")?.0.parse::<usize>().ok();
        let missed: usize = lines.iter().filter_map(|line| count(line)).sum();
        assert!(missed > 0, "{lengths:?}");
        assert_eq!(kept + missed, 50_000, "{lengths:?}");
    }
}
