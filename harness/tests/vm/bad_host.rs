//! A host that lacks something: disk space in each phase, a writable folder, memory, a working KVM; and outputs nobody reads.
//!
//! Small and read-only file systems are mounted in a private mount namespace (`unshare`) that ends with the harness.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::fake_qemu::{Fault, qemu_with};
use crate::lab::{Bench, ONE_SERVER, Started, is_within};

/// The longest time from the cause of a failure to the end of the run.
const SOON: Duration = Duration::from_secs(20);

/// `harness …` with its state folder on a file system of its own, made by `mount`'s arguments.
fn harness_on(bench: &Bench, mount: &str, args: &[&str]) -> Command {
    harness_after(bench, &format!("mount {mount} \"$HARNESS_STATE_DIR\""), args)
}

/// `harness …` in a mount namespace of its own, after a script has run there.
fn harness_after(bench: &Bench, script: &str, args: &[&str]) -> Command {
    std::fs::create_dir_all(bench.path().join("state")).unwrap();
    let flags = if nix::unistd::geteuid().is_root() { "-m" } else { "-Urm" };
    bench.harness_under("unshare", &[flags, "sh", "-ec", &format!("{script}; exec \"$@\""), "sh"], args)
}

fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

const RUN: [&str; 6] = ["run", "smoke", "--k3s", "standin", "--format", "plain"];

#[test]
fn an_unwritable_state_folder_is_rejected_with_its_path_and_a_remedy() {
    let bench = Bench::new();
    let state = bench.path().join("state").display().to_string();
    for (mount, cause) in [
        ("-t tmpfs -o size=4k,nr_inodes=2 tmpfs", "No space left on device"),
        ("-t tmpfs -o ro tmpfs", "Read-only file system"),
    ] {
        let output = harness_on(&bench, mount, &RUN).output().unwrap();
        let printed = text(&output);
        assert_eq!(output.status.code(), Some(3), "{printed}");
        assert!(printed.contains(cause) && printed.contains(&state) && printed.contains("--state-dir"), "{printed}");
        assert!(!printed.contains("panicked"), "{printed}");
    }
}

#[test]
fn a_disk_with_too_little_space_is_refused_before_anything_starts() {
    let bench = Bench::new();
    let output = harness_on(&bench, "-t tmpfs -o size=900m tmpfs", &RUN).output().unwrap();
    let printed = text(&output);
    assert_eq!(output.status.code(), Some(3), "{printed}");
    assert!(
        printed.contains("no space left for the lab: ")
            && (printed.contains(" has 899 MiB free") || printed.contains(" has 900 MiB free")),
        "{printed}"
    );
    assert!(printed.contains("a node may need 1024 MiB") && printed.contains("free up disk space"), "{printed}");
    assert!(!printed.contains("boot "), "{printed}");

    // The image store: nothing is built in a folder that is too small for it.
    let cache = bench.path().join("cache");
    std::fs::create_dir_all(&cache).unwrap();
    let mut command = harness_on(&bench, "-t tmpfs -o size=100m tmpfs", &["image", "build", "--k3s", "standin"]);
    command.env("HARNESS_CACHE_DIR", bench.path().join("state"));
    let output = command.output().unwrap();
    let printed = text(&output);
    assert_eq!(output.status.code(), Some(3), "{printed}");
    assert!(printed.contains("not enough disk space in ") && printed.contains("MiB needed"), "{printed}");
}

/// A folder in the mount namespace of a running harness. It can be read until this is dropped, even after the run has ended.
struct Inside {
    _dir: std::fs::File,
    path: PathBuf,
}

impl Inside {
    fn of(run: &Started, folder: &Path) -> Self {
        use std::os::fd::AsRawFd as _;
        let seen =
            Path::new("/proc").join(run.child.id().to_string()).join("root").join(folder.strip_prefix("/").unwrap());
        let dir = std::fs::File::open(seen).unwrap();
        let path = PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd()));
        Self { _dir: dir, path }
    }

    /// Fills the disk with ever smaller writes, because other processes write at the same time.
    /// The harness is stopped meanwhile, so that none of the space that it frees afterwards is taken.
    fn fill(&self, run: &Started) {
        run.signal(nix::sys::signal::Signal::SIGSTOP);
        let file = std::fs::File::create(self.path.join("filler")).unwrap();
        let (mut taken, mut piece) = (0, 1 << 30);
        while piece >= 4096 {
            match nix::fcntl::posix_fallocate(&file, taken, piece) {
                Ok(()) => taken += piece,
                Err(_) => piece /= 2,
            }
        }
        run.signal(nix::sys::signal::Signal::SIGCONT);
    }

    fn run_dir(&self) -> PathBuf {
        std::fs::read_dir(self.path.join("runs")).unwrap().map(|entry| entry.unwrap().path()).next().unwrap()
    }
}

#[test]
fn a_disk_that_fills_up_under_a_run_ends_it_with_the_figures() {
    // Before the disks are created, while QEMU writes its first records, and while a guest writes to its disk.
    for (phase, later) in [("image", false), ("boot", false), ("primary", true)] {
        let bench = Bench::new();
        let args = ["run", "smoke", "--k3s", "standin", "--format", "json"];
        let mut run = Started::new(harness_on(&bench, "-t tmpfs -o size=1200m tmpfs", &args));
        run.wait_for_phase(phase);
        let inside = Inside::of(&run, &bench.path().join("state"));
        inside.fill(&run);
        let began = Instant::now();
        let (code, events) = run.finish();
        assert_eq!(code, Some(3), "{phase}: {events:#?}");
        assert!(is_within(began.elapsed(), Duration::from_secs(40)), "{phase}: {:?}", began.elapsed());
        assert_eq!(bench.processes(), Vec::<String>::new());
        let dir = inside.run_dir();
        // By then, the lab has freed its space, so that the verdict could be written.
        let verdict: Value = serde_json::from_slice(&std::fs::read(dir.join("verdict.json")).unwrap()).unwrap();
        let failure = verdict["failure"].to_string();
        assert!(failure.contains("No space left on device"), "{phase}: {failure}");
        assert!(failure.contains(" MiB free, but ") && failure.contains("may need 1024 MiB"), "{phase}: {failure}");
        assert!(failure.contains("free up disk space"), "{phase}: {failure}");
        if later {
            assert!(failure.contains("BLOCK_IO_ERROR"), "{phase}: {failure}");
        }
        let recorded = std::fs::read_to_string(dir.join("events.ndjson")).unwrap();
        assert!(recorded.lines().all(|line| serde_json::from_str::<Value>(line).is_ok()), "{recorded}");
        assert!(recorded.lines().last().unwrap().contains("run-finished"), "{phase}: {recorded}");
        assert_eq!(std::fs::read_dir(inside.path.join("labs")).unwrap().count(), 0, "{phase}");
        println!("{phase}: ended after {:.1} s: {failure}", began.elapsed().as_secs_f64());
    }
}

#[test]
fn no_memory_for_the_second_vm_is_reported_with_qemus_message() {
    let bench = Bench::new();
    bench.write(
        "large.yaml",
        "name: large\ndescription: a second VM that does not fit\nprofile: simple\ndebian_defaults: false\nnodes:\n\
         \x20 - {name: server-1, role: server, memory_mib: 512}\n  - {name: server-2, role: server, memory_mib: 8192}\n",
    );
    let mut command = Command::new("prlimit");
    let harness =
        bench.harness(&["run", "./large.yaml", "--k3s", "standin", "--format", "plain", "--wait-for-host", "0s"]);
    // The limit is for each process. The first VM fits into it, and the second one by far does not.
    command.arg("--as=8589934592").arg(harness.get_program()).args(harness.get_args()).current_dir(bench.path());
    for (name, value) in harness.get_envs() {
        command.env(name, value.unwrap());
    }
    let output = command.stdin(Stdio::null()).output().unwrap();
    let printed = text(&output);
    assert_eq!(output.status.code(), Some(3), "{printed}");
    // Either the failed start or QEMU's own error is reported, whichever is read first.
    assert!(printed.contains("failed in boot on server-2: "), "{printed}");
    assert!(printed.contains("Cannot allocate memory"), "{printed}");
    bench.assert_clean();
    assert_eq!(bench.verdict()["exit_code"], 3);
}

/// `harness run … | head -1`, an unread pipe, and no standard error: the run still completes.
#[test]
fn outputs_nobody_reads_change_neither_the_end_nor_the_exit_code() {
    for (name, stdout_open, stderr_open) in
        [("head", true, true), ("no stderr", true, false), ("neither", false, false)]
    {
        let bench = Bench::new();
        let harness = bench.harness(&RUN);
        let redirect = match (stdout_open, stderr_open) {
            (true, true) => "exec \"$@\"",
            (true, false) => "exec \"$@\" 2>&-",
            (false, _) => "exec \"$@\" >&- 2>&-",
        };
        let mut command = Command::new("sh");
        command.args(["-c", redirect, "sh"]).arg(harness.get_program()).args(harness.get_args());
        command.current_dir(bench.path()).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        for (name, value) in harness.get_envs() {
            command.env(name, value.unwrap());
        }
        let mut child = command.spawn().unwrap();
        if stdout_open {
            let mut line = String::new();
            BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
            assert!(line.contains("run "), "{line}");
        }
        booting(&bench);
        bench.kill_one("qemu-system-x86_64");
        let output = child.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(3), "{name}: {}", text(&output));
        assert!(!text(&output).contains("panicked"), "{name}: {}", text(&output));
        bench.assert_clean();
        assert!(bench.verdict().to_string().contains("QEMU killed by signal 9"), "{name}");
    }
}

/// With a full pipe that is never read, the run still ends, within the time it allows its readers.
#[test]
fn a_blocked_pipe_holds_up_neither_the_run_nor_its_end() {
    let bench = Bench::new();
    let (reader, writer) = nix::unistd::pipe().unwrap();
    // The pipe's only page is full.
    nix::fcntl::fcntl(&writer, nix::fcntl::FcntlArg::F_SETPIPE_SZ(4096)).unwrap();
    let mut full = std::fs::File::from(writer.try_clone().unwrap());
    std::io::Write::write_all(&mut full, &[b'x'; 4096]).unwrap();
    drop(full);
    let mut child = bench.harness(&RUN).stdout(writer).stderr(Stdio::null()).spawn().unwrap();
    booting(&bench);
    bench.kill_one("qemu-system-x86_64");
    let died = Instant::now();
    let pid = nix::unistd::Pid::from_raw(child.id().try_into().unwrap());
    let verdict = loop {
        if let Ok(bytes) = std::fs::read(bench.newest_run().join("verdict.json")) {
            break String::from_utf8(bytes).unwrap();
        }
        assert!(is_within(died.elapsed(), SOON), "no verdict");
        std::thread::sleep(Duration::from_millis(20));
    };
    assert!(verdict.contains("QEMU killed by signal 9"), "{verdict}");
    bench.assert_clean();
    // The harness still waits for a reader of its summary. A signal ends that, too.
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(3));
    assert!(is_within(died.elapsed(), SOON), "{:?}", died.elapsed());
    drop(reader);
}

/// Waits until the recorded events show a guest that boots.
fn booting(bench: &Bench) {
    let until = Instant::now() + Duration::from_secs(60);
    loop {
        let runs = bench.path().join("state/runs");
        let events = if runs.exists() {
            std::fs::read_to_string(bench.newest_run().join("events.ndjson")).unwrap_or_default()
        } else {
            String::new()
        };
        if events.lines().any(|line| line.contains(r#""phase-started":{"phase":"boot","node":"server-1""#)) {
            return;
        }
        assert!(Instant::now() < until, "no boot: {events}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn a_guest_that_qemu_stops_after_a_kvm_error_ends_the_run_at_once() {
    for fault in [Fault::FirstEntry, Fault::DuringBoot] {
        let programs = qemu_with(fault, "server-1");
        let bench = Bench::with_programs(programs.path());
        bench.write("one.yaml", ONE_SERVER);
        let run = bench.run("./one.yaml", &[]);
        bench.assert_clean();
        run.assert_exit(3);
        let verdict = run.json("verdict.json");
        assert_eq!(verdict["verdict"]["look_alike"]["id"], "KVM-BROKEN", "{fault:?}: {verdict:#}");
        let failure = &verdict["failure"];
        assert_eq!(
            failure["chain"][0],
            "server-1: QEMU stopped the guest after a KVM error (run state internal-error)"
        );
        assert_eq!(failure["timed_out"], false);
    }
}

mod any_qemu {
    use super::*;

    /// The cache fills up after the run's free space check, while the run waits to pause its VM.
    #[test]
    #[ignore = "takes a minute: `ci/test endurance` runs it"]
    fn a_disk_that_fills_up_under_a_freezing_costs_only_the_frozen_cluster() {
        let bench = Bench::with_newest_qemu().with_own_cache();
        bench.write("one.yaml", &format!("{ONE_SERVER}settle_ms: 0\nsteps: [{{run: k3s kubectl get nodes}}]\n"));
        // The images are mounted, so that the free space does not depend on how many are cached.
        let small = "mkdir small; mount -t tmpfs -o size=4g tmpfs small; mkdir -p small/images/images; \
                     mount --bind \"$HARNESS_CACHE_DIR/images/images\" small/images/images; \
                     export HARNESS_CACHE_DIR=$PWD/small";
        let args = ["run", "./one.yaml", "--k3s", "standin", "--format", "json", "--warm"];
        let mut run = Started::new(harness_after(&bench, small, &args));
        run.wait_for("the freezing", |event| event.to_string().contains("just before the next heartbeats"));
        let inside = Inside::of(&run, &bench.path().join("small"));
        inside.fill(&run);
        let (code, events) = run.finish();
        assert_eq!(code, Some(0), "{events:#?}");
        let warned = |text: String| text.contains("failed to freeze the machines: the image store's disk is full");
        assert!(events.iter().map(Value::to_string).any(warned), "{events:#?}");
        let left =
            Command::new("find").arg(".").args(["-name", "server-1.*"]).current_dir(&inside.path).output().unwrap();
        assert_eq!(text(&left), "");
        bench.assert_clean();
    }
}
