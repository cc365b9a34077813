//! A guest whose k3s is a hostile program. It floods the logs, forges messages, and leaves things that the harness must not run,
//! read or pass on. Nothing on the host obeys it, and the run blames the product, within bounds.
//!
//! API servers with false or endless responses are tested without a VM: see `cluster/hostile_tests.rs`.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Instant;

use serde_json::Value;

use crate::lab::{Bench, Started};

const PROGRAM: &str = include_str!("hostile.pl");

/// The most private memory that the harness may have. The pages of its program file do not count: in a debug build, they are many.
const MEMORY_MAX_KIB: u64 = 60 * 1024;
/// The most that such a run leaves on the host's disk.
const RECORDS_MAX_BYTES: u64 = 100 << 20;
/// A part of the guest's tokens that no output may have.
const SECRET: &str = "never-to-be-shown";

/// A file of the recipe, in `/var/run`. This is a link to `/run` in the guest's tree, and must not lead to the host's `/run`.
const BESIDE: &str = "hostile-recipe";

/// A recipe whose guests start the hostile program in place of k3s.
fn recipe() -> String {
    let program: String = PROGRAM.lines().map(|line| format!("      {line}\n")).collect();
    format!(
        "name: hostile\nextends: debian-k3s\nfiles:\n  - path: /usr/local/bin/hostile\n    mode: \"0755\"\n    content: |\n\
         {program}  - path: /var/run/{BESIDE}\n    content: x\n  - path: /etc/systemd/system/k3s-server.service.d/50-hostile.conf\n    content: |\n      [Service]\n      \
         NotifyAccess=all\n      ExecStart=\n      ExecStart=/usr/local/bin/hostile $K3S_ARGS\n"
    )
}

/// A host with traps, which show whether anything on it has obeyed the guest.
struct Host {
    bench: Bench,
    /// The address in the guest's kubeconfig. Nothing has a reason to connect to it.
    trap: TcpListener,
    mark: String,
}

impl Host {
    fn new() -> Self {
        let trap = TcpListener::bind("127.0.0.1:0").unwrap();
        trap.set_nonblocking(true).unwrap();
        let mark = format!("hostile-{}", trap.local_addr().unwrap().port());
        let host = Self { bench: Bench::new(), trap, mark };
        host.bench.write("images/recipes/hostile.yaml", &recipe());
        host
    }

    /// Asserts that nothing has connected to the trap, and that the guest has written no file on the host.
    #[track_caller]
    fn assert_nothing_was_obeyed(&self) {
        assert_eq!(self.trap.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock, "somebody has connected");
        let in_tmp = Path::new("/tmp").join(&self.mark);
        assert!(!in_tmp.exists(), "a command of the guest was run on the host");
        assert!(!Path::new("/run").join(BESIDE).exists(), "a recipe has written to the host");
        let made: Vec<_> = files(self.bench.path()).into_iter().filter(|path| path.ends_with(&self.mark)).collect();
        assert_eq!(made, Vec::<PathBuf>::new(), "a command of the guest was run on the host");
    }

    /// Runs a cluster of one node to its end. Returns the exit code, and the most private memory that the harness had, in KiB.
    fn run(&self, node: &str) -> (Option<i32>, u64) {
        self.bench.write(
            "hostile.yaml",
            &format!(
                "name: hostile\ndescription: k3s is a hostile program\nprofile: simple\ndebian_defaults: false\nimage: hostile\nsettle_ms: 2000\n\
                 disable: [{}]\nnodes:\n  - {{name: {node}, role: server, vcpus: 1}}\n",
                self.mark
            ),
        );
        let mut run: Started = self.bench.start("./hostile.yaml");
        let status = format!("/proc/{}/status", run.child.id());
        let own = move || std::fs::read_to_string(&status).ok().as_deref().and_then(own_kib);
        // Sampled during the run, because an exited process has no memory to measure.
        let sampled = std::thread::spawn({
            let own = own.clone();
            move || {
                let mut most = 0;
                while let Some(kib) = own() {
                    most = most.max(kib);
                    std::thread::sleep(std::time::Duration::from_millis(5));
                }
                most
            }
        });
        run.wait_for("the end of the run", |event| event["run-finished"].is_object());
        let at_end = own().unwrap_or_default();
        let (code, _) = run.finish();
        (code, at_end.max(sampled.join().unwrap()))
    }
}

fn own_kib(status: &str) -> Option<u64> {
    status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?.trim().strip_suffix(" kB")?.parse().ok()
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// Asserts that every record is text without control characters, that no secret is in it, and that all together are bounded.
/// Returns their size in bytes.
#[track_caller]
fn assert_readable(records: &Path) -> u64 {
    // Only root can read this file. Where the harness runs as root, it could read it, too.
    let shadow = std::fs::read_to_string("/etc/shadow").unwrap_or_default();
    let mut bytes = 0;
    for path in files(records) {
        let text = String::from_utf8(std::fs::read(&path).unwrap()).unwrap_or_else(|e| panic!("{path:?}: {e}"));
        bytes += text.len() as u64;
        let raw = text.chars().find(|c| c.is_control() && !matches!(c, '\n' | '\t'));
        assert_eq!(raw, None, "{path:?}");
        assert!(!text.contains(SECRET), "the token is in {path:?}");
        // A guest has a shadow of its own, with accounts of the same names.
        for line in shadow.lines().filter(|line| line.len() > 10) {
            assert!(!text.contains(line), "a line of /etc/shadow is in {path:?}");
        }
        let name = path.file_name().unwrap().to_str().unwrap();
        assert!(name.bytes().all(|b| b.is_ascii_graphic()), "{path:?}");
    }
    assert!(bytes < RECORDS_MAX_BYTES, "{bytes} bytes");
    bytes
}

#[track_caller]
fn assert_diagnosed(bench: &Bench, records: &Path, verdict: &Value) {
    let output: Output = bench.harness(&["diagnose", records.to_str().unwrap()]).output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    println!("{printed}{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(printed.chars().find(|c| c.is_control() && !matches!(c, '\n' | '\t')), None);
    println!("exit {:?}: {verdict:#}", output.status.code());
}

#[test]
fn a_hostile_guest_is_blamed_and_nothing_it_says_is_obeyed() {
    for (node, reason) in [
        (
            "exec",
            "/etc/rancher/k3s/k3s.yaml is malformed: users[0].user.exec: not allowed: the harness never \
             runs commands",
        ),
        ("token", "the token is invalid: character 19 of the secret is a control character"),
        ("long", "/var/lib/rancher/k3s/server/token"),
    ] {
        let host = Host::new();
        let began = Instant::now();
        let (code, peak_kib) = host.run(node);
        let elapsed = began.elapsed();
        host.assert_nothing_was_obeyed();
        host.bench.assert_clean();
        let (records, verdict) = (host.bench.newest_run(), host.bench.verdict());
        let journal = std::fs::read_to_string(records.join(format!("nodes/{node}/journal.log"))).unwrap();
        let bytes = assert_readable(&records);
        println!(
            "{node}: {} lines of its journal, {:.1} MiB of records, {:.1} MiB of memory at most, {:.1} s",
            journal.lines().count(),
            bytes as f64 / f64::from(1 << 20),
            peak_kib as f64 / 1024.0,
            elapsed.as_secs_f64()
        );
        let failure = &verdict["failure"];
        let chain: Vec<&str> = failure["chain"].as_array().unwrap().iter().map(|part| part.as_str().unwrap()).collect();
        println!("{}", chain.join(": "));
        assert_eq!((code, &failure["blame"]), (Some(1), &"product".into()), "{verdict:#}");
        assert!(chain.join(": ").contains(reason), "{chain:?}");
        assert_eq!(verdict["restarts"], serde_json::json!([]), "{verdict:#}");
        assert_diagnosed(&host.bench, &records, &verdict);
        assert!((1..=MEMORY_MAX_KIB).contains(&peak_kib), "{peak_kib} KiB");
    }
}
