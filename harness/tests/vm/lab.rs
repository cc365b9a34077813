//! Runs the harness in dedicated folders, and detects what it leaves behind.

use std::io::{BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use ::lab::ledger::LEDGER_ENV;
use serde_json::Value;

pub(crate) const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// The folders of one test, and the harness that uses them.
pub(crate) struct Bench {
    state: Folder,
    /// A folder that is searched for programs before `PATH`.
    programs: Option<PathBuf>,
    /// A cache that no other test uses.
    own_cache: Option<tempfile::TempDir>,
    /// Whether runs resume guests that have booted.
    resumes: bool,
}

/// One server, for tests that are about what happens to a run. A scenario can add more fields. The server has one vCPU, under KVM
/// too, since several tests share the host's cores. Like most tests that are not about the guest, it has the tuned one, which
/// boots sooner.
pub(crate) const ONE_SERVER: &str = "name: one\ndescription: one server\nprofile: simple\ndebian_defaults: false\nnodes:\n  - {name: server-1, role: server, vcpus: 1}\n";

/// The stand-in, where `ci/build` leaves it.
pub(crate) fn standin() -> PathBuf {
    let path = std::env::var_os("HARNESS_STANDIN").map_or_else(
        || Path::new(env!("CARGO_BIN_EXE_harness")).parent().unwrap().parent().unwrap().join("bin/k3s-standin"),
        PathBuf::from,
    );
    assert!(path.exists(), "{} is missing: run ci/build first", path.display());
    path
}

/// Runs a command that has to succeed, and returns its standard output.
#[track_caller]
pub(crate) fn output_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    assert!(output.status.success(), "{command:?}: {}\n{stdout}{stderr}", output.status);
    stdout
}

impl Bench {
    pub(crate) fn new() -> Self {
        Self { state: Folder(tempfile::tempdir().unwrap()), programs: None, own_cache: None, resumes: false }
    }

    /// A bench for tests that are not about booting. Its runs resume frozen guests, as with `--warm=booted`. The first
    /// test that needs such guests freezes them in the shared cache, where later runs of the suite find them.
    pub(crate) fn booted() -> Self {
        let mut bench = Self::new();
        bench.resumes = true;
        bench
    }

    /// A bench for testing this phase. Its guests boot only if the phase is part of starting them.
    pub(crate) fn for_phase(phase: &str) -> Self {
        let is_early = ["image", "network", "boot", "identify", "sanitize"].contains(&phase);
        if is_early { Self::new() } else { Self::booted() }
    }

    /// The same bench with a cache in which nothing is frozen yet. Its images are hard links to those of the shared cache.
    pub(crate) fn with_own_cache(mut self) -> Self {
        for guest in ["--debian-defaults=true", "--debian-defaults=false"] {
            output_of(&mut self.harness(&["image", "build", "--k3s", "standin", guest]));
        }
        let own = tempfile::tempdir_in(self.cache()).unwrap();
        std::fs::create_dir(own.path().join("images")).unwrap();
        link_tree(&self.cache().join("images/images"), &own.path().join("images/images"));
        self.own_cache = Some(own);
        self
    }

    /// A bench with Debian's newest QEMU under `ci/test qemu`, and with the host's QEMU otherwise.
    pub(crate) fn with_newest_qemu() -> Self {
        std::env::var_os("HARNESS_TEST_NEWEST_QEMU").map_or_else(Self::new, |bin| Self::with_programs(bin.as_ref()))
    }

    /// A bench whose harness searches this folder for programs first.
    pub(crate) fn with_programs(folder: &Path) -> Self {
        let mut bench = Self::new();
        bench.programs = Some(folder.to_owned());
        bench
    }

    /// The folder that this bench works in.
    pub(crate) fn path(&self) -> &Path {
        self.state.path()
    }

    /// The folder that holds the images: the same for all benches that have no cache of their own.
    pub(crate) fn cache(&self) -> PathBuf {
        if let Some(own) = &self.own_cache {
            return own.path().to_owned();
        }
        std::env::var_os("HARNESS_TEST_CACHE")
            .map_or_else(|| Path::new(env!("CARGO_TARGET_TMPDIR")).join("vm-cache"), PathBuf::from)
    }

    /// `harness …` with this bench's folders.
    pub(crate) fn harness(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_harness"));
        command
            .args(args)
            .current_dir(self.state.path())
            .env("HARNESS_STATE_DIR", self.state.path().join("state"))
            .env("HARNESS_CACHE_DIR", self.cache())
            .env("HARNESS_STANDIN", standin())
            // Labs do not wait for capacity used by other tests: nextest limits how many tests run at once.
            .env(LEDGER_ENV, self.state.path().join("ledger"))
            .env("XDG_RUNTIME_DIR", self.state.path().join("none"))
            .stdin(Stdio::null());
        if self.resumes {
            command.env("HARNESS_WARM", "booted");
        }
        if let Some(programs) = &self.programs {
            let others = std::env::var_os("PATH").unwrap();
            let all = std::iter::once(programs.clone()).chain(std::env::split_paths(&others));
            command.env("PATH", std::env::join_paths(all).unwrap());
        }
        command
    }

    /// The harness command as the child of another program: `timeout 600 harness …`.
    pub(crate) fn harness_under(&self, program: &str, its_args: &[&str], args: &[&str]) -> Command {
        let harness = self.harness(args);
        let mut command = Command::new(program);
        command.args(its_args).arg(harness.get_program()).args(harness.get_args());
        command.current_dir(self.path()).stdin(Stdio::null());
        command.envs(harness.get_envs().filter_map(|(name, value)| Some((name, value?))));
        command
    }

    /// Runs a scenario with the stand-in to its end.
    pub(crate) fn run(&self, scenario: &str, more: &[&str]) -> Run {
        self.finish(&mut self.harness(&[&["run", scenario, "--k3s", "standin", "--format", "plain"], more].concat()))
    }

    /// Waits for a run's end.
    pub(crate) fn finish(&self, command: &mut Command) -> Run {
        let began = Instant::now();
        let output = command.output().unwrap();
        let run = Run { output, dir: self.newest_run(), elapsed: began.elapsed() };
        println!("{}", run.stdout());
        run
    }

    /// Writes a file into the folder runs start in.
    pub(crate) fn write(&self, name: &str, text: &str) {
        let path = self.state.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    /// Copies a hardened configuration of k3s with awkward values to `k3s`, and returns a scenario that checks them.
    pub(crate) fn with_hardened_folder(&self) -> &'static str {
        output_of(
            Command::new("cp").arg("-R").arg(format!("{REPOSITORY}/harness/tests/vm/hardened/k3s")).arg(self.path()),
        );
        include_str!("hardened/scenario.yaml")
    }

    /// Starts a run whose events can be read. It inherits the test's standard error.
    pub(crate) fn start(&self, scenario: &str) -> Started {
        Started::new(self.harness(&["run", scenario, "--k3s", "standin", "--format", "json"]))
    }

    /// Starts a run of [`ONE_SERVER`] with these further nodes and fields.
    pub(crate) fn start_one_server(&self, more: &str) -> Started {
        self.write("one.yaml", &format!("{ONE_SERVER}{more}"));
        self.start("./one.yaml")
    }

    /// Runs `harness exec server-1 -- COMMAND`, which may fail.
    pub(crate) fn exec(&self, command: &str) -> Output {
        self.harness(&["exec", "server-1", "--", command]).output().unwrap()
    }

    /// The folder of the frozen cluster or lab with this name, if the cache has one.
    pub(crate) fn frozen(&self, name: &str) -> Option<PathBuf> {
        let listed = self.harness(&["image", "list", "--json"]).output().unwrap();
        let listed: Value = serde_json::from_slice(&listed.stdout).unwrap();
        let cluster = listed["clusters"].as_array().unwrap().iter().find(|cluster| cluster["name"] == name)?;
        Some(self.cache().join("images/clusters").join(cluster["id"].as_str().unwrap()))
    }

    /// The verdict of the newest run.
    pub(crate) fn verdict(&self) -> Value {
        serde_json::from_slice(&std::fs::read(self.newest_run().join("verdict.json")).unwrap()).unwrap()
    }

    pub(crate) fn newest_run(&self) -> PathBuf {
        let mut runs: Vec<_> = std::fs::read_dir(self.state.path().join("state/runs"))
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .collect();
        // A name has only the second in which its run began, and then a random part.
        runs.sort_by_key(|run| {
            let name = run.file_name().unwrap().to_string_lossy();
            let second = name.split('-').next().map(str::to_owned);
            (second, run.metadata().and_then(|folder| folder.modified()).ok())
        });
        runs.pop().expect("no run folder")
    }

    /// Asserts that nothing of any lab of this bench is left: no process, no folder, no socket.
    #[track_caller]
    pub(crate) fn assert_clean(&self) {
        assert_eq!(self.processes(), Vec::<String>::new(), "processes are left");
        let labs = self.state.path().join("state/labs");
        let left: Vec<_> =
            std::fs::read_dir(labs).map(|dir| dir.map(|entry| entry.unwrap().path()).collect()).unwrap_or_default();
        assert_eq!(left, Vec::<PathBuf>::new(), "lab folders are left");
    }

    /// Kills one process of this bench's labs by the program's name.
    #[track_caller]
    pub(crate) fn kill_one(&self, program: &str) {
        let pids = self.pids_of(program);
        let pid = pids.first().expect("no such process");
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(*pid), nix::sys::signal::Signal::SIGKILL).unwrap();
    }

    /// The processes of this bench's labs by the program's name.
    pub(crate) fn pids_of(&self, program: &str) -> Vec<i32> {
        let is_it = |line: &str| line.split(' ').next().is_some_and(|argv0| argv0.ends_with(program));
        self.found().into_iter().filter(|(_, line)| is_it(line)).map(|(pid, _)| pid).collect()
    }

    /// Command lines of live processes that mention this bench's folder, excluding the harness itself.
    pub(crate) fn processes(&self) -> Vec<String> {
        self.found().into_iter().map(|(_, line)| line).collect()
    }

    /// The same with their pids.
    pub(crate) fn found(&self) -> Vec<(i32, String)> {
        let marks = self.marks();
        let mut found = Vec::new();
        for entry in std::fs::read_dir("/proc").unwrap().filter_map(Result::ok) {
            let Ok(raw) = std::fs::read(entry.path().join("cmdline")) else { continue };
            let line = String::from_utf8_lossy(&raw).replace('\0', " ");
            let ours = marks.iter().any(|mark| line.contains(mark.as_str()));
            if ours && !line.contains(env!("CARGO_BIN_EXE_harness")) {
                found.push((entry.file_name().to_string_lossy().parse().unwrap(), line));
            }
        }
        found
    }

    /// What command lines of this bench's processes contain: its folder, and the names of its labs' socket folders.
    fn marks(&self) -> Vec<String> {
        let mut marks = vec![self.state.path().to_str().unwrap().to_owned()];
        let runs = std::fs::read_dir(self.state.runs()).into_iter().flatten().filter_map(Result::ok);
        for run in runs {
            let name = run.file_name().to_string_lossy().into_owned();
            if let Some(lab) = name.rsplit('-').next() {
                marks.push(format!("/{lab}/"));
            }
        }
        marks
    }

    /// Waits until no process is left, for at most the promised time.
    #[track_caller]
    pub(crate) fn assert_gone_within(&self, limit: Duration) {
        let began = Instant::now();
        while !self.processes().is_empty() {
            assert!(is_within(began.elapsed(), limit), "still there after {limit:?}: {:#?}", self.processes());
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Bench {
    /// A failed assertion must not leave a kept lab behind.
    fn drop(&mut self) {
        if !self.processes().is_empty() {
            let _ = self.harness(&["stop", "--all"]).output();
        }
    }
}

/// A test's temporary folder. If the test fails, its run folders are kept.
struct Folder(tempfile::TempDir);

impl Folder {
    fn path(&self) -> &Path {
        self.0.path()
    }

    /// The folder of the run folders. If the state folder may stall, this is in its backing folder, which does not.
    fn runs(&self) -> PathBuf {
        let behind = self.path().join("behind/runs");
        if behind.exists() { behind } else { self.path().join("state/runs") }
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let runs = self.runs();
        if !std::thread::panicking() || !runs.exists() {
            return;
        }
        let test = std::thread::current().name().unwrap_or("unnamed").replace("::", "-");
        let kept = Path::new(env!("CARGO_TARGET_TMPDIR")).join("failed").join(test);
        // A second panic would abort the test without its message.
        let copied = std::fs::create_dir_all(&kept)
            .and_then(|()| Command::new("cp").arg("-R").arg(runs.join(".")).arg(&kept).status());
        match copied {
            Ok(status) if status.success() => eprintln!("the run folders of this test are kept in {}", kept.display()),
            failed => eprintln!("failed to copy the run folders to {}: {failed:?}", kept.display()),
        }
    }
}

/// Copies a folder by hard links.
pub(crate) fn link_tree(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-al").args([from, to]).status().unwrap().success());
}

/// The largest factor by which a busy machine extends a time limit.
const BUSYNESS_MAX: f64 = 4.0;

/// Whether something took no longer than `limit`. On a busy machine, the limit is multiplied by [`busyness`], up to
/// [`BUSYNESS_MAX`].
pub(crate) fn is_within(took: Duration, limit: Duration) -> bool {
    took < limit || took < limit.mul_f64(busyness().min(BUSYNESS_MAX))
}

/// The host's load factor: the worst ratio of wall-clock time to CPU time, with one busy thread per core.
fn busyness() -> f64 {
    const WORK: Duration = Duration::from_millis(100);
    let ran = || {
        let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
        Duration::from_nanos(text.split(' ').next().unwrap().parse().unwrap())
    };
    let work = || {
        let (began, before) = (Instant::now(), ran());
        while ran() < before + WORK {}
        began.elapsed().as_secs_f64() / WORK.as_secs_f64()
    };
    let cores = std::thread::available_parallelism().unwrap().get();
    let times = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        workers.into_iter().map(|worker| worker.join().unwrap()).collect::<Vec<_>>()
    });
    let busyness = times.into_iter().fold(1.0, f64::max);
    println!("this machine is busy with others: a core does its work in {busyness:.1} times the time");
    busyness
}

/// A run that has ended.
pub(crate) struct Run {
    pub(crate) output: Output,
    pub(crate) dir: PathBuf,
    pub(crate) elapsed: Duration,
}

impl Run {
    pub(crate) fn stdout(&self) -> String {
        String::from_utf8_lossy(&self.output.stdout).into_owned()
    }

    pub(crate) fn json(&self, name: &str) -> Value {
        serde_json::from_slice(&std::fs::read(self.dir.join(name)).unwrap()).unwrap()
    }

    pub(crate) fn events(&self) -> Vec<Value> {
        let events = std::fs::read_to_string(self.dir.join("events.ndjson")).unwrap();
        events.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    #[track_caller]
    pub(crate) fn assert_said(&self, texts: &[&str]) {
        let all = self.stdout() + &String::from_utf8_lossy(&self.output.stderr);
        for text in texts {
            assert!(all.contains(text), "the output lacks {text:?}");
        }
    }

    /// Asserts that the run failed in this phase before its deadline, and returns its verdict.
    #[track_caller]
    pub(crate) fn failed_early_in(&self, phase: &str) -> Value {
        let verdict = self.json("verdict.json");
        assert!(verdict["failure"]["phase"] == phase && verdict["failure"]["timed_out"] != true, "{verdict:#}");
        verdict
    }

    #[track_caller]
    pub(crate) fn assert_exit(&self, code: i32) {
        assert_eq!(self.output.status.code(), Some(code), "stderr: {}", String::from_utf8_lossy(&self.output.stderr));
    }
}

/// A run in progress.
pub(crate) struct Started {
    pub(crate) child: Child,
    events: BufReader<std::process::ChildStdout>,
}

impl Started {
    /// Starts a run whose standard output is its events.
    pub(crate) fn new(mut command: Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let events = BufReader::new(child.stdout.take().unwrap());
        Self { child, events }
    }

    /// Reads events until a phase starts. For `boot`, until the first guest boots, after its disks were created.
    #[track_caller]
    pub(crate) fn wait_for_phase(&mut self, phase: &str) {
        self.wait_for(phase, |event| {
            let started = &event["phase-started"];
            started["phase"] == phase && (phase != "boot" || started["node"].is_string())
        });
    }

    /// Reads events until one of this kind.
    #[track_caller]
    pub(crate) fn wait_for(&mut self, what: &str, mut wanted: impl FnMut(&Value) -> bool) {
        let mut seen = Vec::new();
        loop {
            let mut line = String::new();
            assert!(self.events.read_line(&mut line).unwrap() > 0, "the run ended before {what}: {seen:#?}");
            let event: Value = serde_json::from_str(&line).unwrap();
            if wanted(&event["event"]) {
                return;
            }
            seen.push(line);
        }
    }

    pub(crate) fn signal(&self, signal: nix::sys::signal::Signal) {
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(self.child.id().try_into().unwrap()), signal).unwrap();
    }

    /// Whether it ends by itself within this time.
    pub(crate) fn ends_within(&mut self, limit: Duration) -> bool {
        let until = Instant::now() + limit;
        while self.child.try_wait().unwrap().is_none() {
            if Instant::now() > until {
                return false;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        true
    }

    /// Returns the remaining events and the exit code.
    pub(crate) fn finish(mut self) -> (Option<i32>, Vec<Value>) {
        let rest = self.events.by_ref().lines().map(|line| serde_json::from_str(&line.unwrap()).unwrap()).collect();
        (self.child.wait().unwrap().code(), rest)
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        // A failed assertion must not leave a run behind.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
