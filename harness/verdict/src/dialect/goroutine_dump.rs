//! Recognises goroutine dumps, which can run to 25,000 lines after a Go program's fatal error. The classifier skips
//! them, except for the first calls, which show where the program panicked.

/// Whether a dump follows this line.
#[must_use]
pub fn starts_dump(message: &[u8]) -> bool {
    message.starts_with(b"panic: ") || message.starts_with(b"fatal error: ")
}

/// Whether a program's line belongs to a goroutine dump: a goroutine's header, a frame, or a frame's file.
#[must_use]
pub fn is_goroutine_dump(message: &[u8]) -> bool {
    if message.starts_with(b"goroutine ") && (message.ends_with(b":") || message.ends_with(b"]")) {
        return true;
    }
    if message.starts_with(b"created by ") {
        return true;
    }
    let trimmed = message.trim_ascii_start();
    // `\t/go/src/…/leaderelection.go:278 +0xa7`
    if trimmed.starts_with(b"/") && contains(trimmed, b".go:") && !contains(trimmed, b" msg") {
        return true;
    }
    // `k8s.io/client-go/tools/leaderelection.(*LeaderElector).renew(0xc0007d6a20, …)`
    let call = message.ends_with(b")") && !message.starts_with(b"panic");
    call && message.iter().position(|&b| b == b'(').is_some_and(|open| {
        let path = &message[..open];
        path.contains(&b'.')
            && path.contains(&b'/')
            && path.iter().all(|b| b.is_ascii_alphanumeric() || b"./_-@~".contains(b))
    })
}

fn contains(text: &[u8], needle: &[u8]) -> bool {
    text.windows(needle.len()).any(|w| w == needle)
}

/// Maximum number of calls kept from a dump.
const CALLS_MAX: usize = 3;
/// Maximum number of dump lines inspected. The goroutine that panicked comes first.
const LINES_MAX: usize = 64;

/// Code that reports panics or runs the program: it is on every stack, so its calls are left out.
const RUNTIME: [&str; 14] = [
    "panic",
    "runtime.",
    "runtime/",
    "internal/",
    "reflect.",
    "sync.",
    "testing.",
    "log.",
    "os/signal.",
    "k8s.io/klog",
    "k8s.io/apimachinery/pkg/util/runtime",
    "github.com/sirupsen/logrus",
    "go.uber.org/zap",
    "github.com/urfave/cli",
];

/// The location of a Go panic: the first calls in the program's own code.
#[derive(Debug, Clone, Default)]
pub(crate) struct Frames {
    calls: Vec<String>,
    /// The next line names the file of the last call.
    expects_file: bool,
    goroutines: usize,
    lines: usize,
}

impl Frames {
    /// Whether the rest of the dump can be skipped.
    pub(crate) fn is_done(&self) -> bool {
        self.lines >= LINES_MAX || self.goroutines > 1 || (self.calls.len() >= CALLS_MAX && !self.expects_file)
    }

    /// Processes a line. Returns `false` if it is not part of a dump.
    pub(crate) fn push_line(&mut self, message: &[u8]) -> bool {
        let text = String::from_utf8_lossy(message);
        let text = text.trim();
        let is_signal = text.starts_with("[signal ") || text.is_empty();
        let call = call(text);
        if !is_goroutine_dump(message) && !is_signal && call.is_none() {
            return false;
        }
        if self.is_done() {
            return true;
        }
        self.lines += 1;
        self.goroutines += usize::from(text.starts_with("goroutine "));
        if let Some(call) = call {
            self.expects_file = self.calls.len() < CALLS_MAX && !RUNTIME.iter().any(|code| call.starts_with(code));
            if self.expects_file {
                self.calls.push(call.to_owned());
            }
        } else if let Some(last) = self.calls.last_mut().filter(|_| self.expects_file && text.starts_with('/')) {
            // `/go/src/…/leaderelection.go:278 +0xa7`
            let place = text.split(' ').next().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
            last.push_str(&format!(" ({place})"));
            self.expects_file = false;
        }
        true
    }

    /// The calls as text, to be added to the line of the panic.
    pub(crate) fn calls_text(&self) -> String {
        if self.calls.is_empty() { String::new() } else { format!(" at {}", self.calls.join(", called by ")) }
    }
}

/// The function of a frame, `github.com/k3s-io/k3s/pkg/cluster.(*Cluster).Start`.
fn call(text: &str) -> Option<&str> {
    let function = text.strip_suffix(')').and_then(|text| text.rsplit_once('(')).map(|(function, _)| function)?;
    let is_name = |c: char| c.is_ascii_alphanumeric() || "./_-@~()*[]".contains(c);
    (function.contains('.') && !function.ends_with('.') && function.chars().all(is_name) || function == "panic")
        .then_some(function)
}

#[cfg(test)]
mod tests {
    use super::{Frames, is_goroutine_dump};

    #[test]
    fn panic_location_skips_runtime_frames() {
        let dump = [
            "[signal SIGSEGV: segmentation violation code=0x1 addr=0x18 pc=0x1b2f4c1]",
            "",
            "goroutine 214 [running]:",
            "panic({0x5d0ac40?, 0xa1c2f30?})",
            "\t/usr/local/go/src/runtime/panic.go:785 +0x132",
            "github.com/k3s-io/k3s/pkg/etcd.(*ETCD).Register(0xc000a0, {0x6, 0xc0})",
            "\t/go/src/github.com/k3s-io/k3s/pkg/etcd/etcd.go:412 +0x3a1",
            "main.main()",
            "\t/go/src/github.com/k3s-io/k3s/cmd/server/main.go:81 +0x9e",
            "goroutine 1 [chan receive]:",
            "example.org/other.Wait(0x1)",
        ];
        let mut frames = Frames::default();
        assert!(dump.iter().all(|line| frames.push_line(line.as_bytes())) && frames.is_done());
        assert_eq!(
            frames.calls_text(),
            " at github.com/k3s-io/k3s/pkg/etcd.(*ETCD).Register (etcd.go:412), called by main.main (main.go:81)"
        );
        for line in ["k3s.service: Main process exited", "exit status 2", "we wait (for ever)", "see it."] {
            assert!(!Frames::default().push_line(line.as_bytes()), "{line}");
        }
    }

    #[test]
    fn frames_are_recognised_and_the_panic_itself_is_not() {
        for line in [
            "goroutine 331 [running]:",
            "goroutine 1 [chan receive, 2 minutes]:",
            "created by k8s.io/client-go/tools/leaderelection.RunOrDie in goroutine 7",
            "\t/go/src/k8s.io/client-go/tools/leaderelection/leaderelection.go:278 +0xa7",
            "github.com/k3s-io/k3s/pkg/cluster.(*Cluster).Start.func1(0xc000d04eb8)",
        ] {
            assert!(is_goroutine_dump(line.as_bytes()), "{line}");
        }
        for line in [
            "panic: bootstrap data already found and encrypted with different token",
            "F1121 02:44:00.872970       1 server.go:205] leaderelection lost",
            "/usr/local/bin/k3s: cannot execute binary file: Exec format error",
            "",
        ] {
            assert!(!is_goroutine_dump(line.as_bytes()), "{line}");
        }
    }
}
