//! Kept labs: inspecting them, and ending them by command, by expiry and by the death of their owner.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use nix::unistd::Pid;
use serde_json::Value;

use crate::lab::{Bench, Started, is_within};

/// The time in which a lab has to end after it was asked to, or has expired.
const SOON: Duration = Duration::from_secs(15);
/// The time in which all processes have to be gone after a SIGKILL of their owner.
const GONE_WITHIN: Duration = Duration::from_secs(2);

fn harness(bench: &Bench, args: &[&str]) -> Output {
    bench.harness(args).output().unwrap()
}

#[track_caller]
fn stdout(output: &Output, code: i32) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn labs(bench: &Bench) -> Vec<Value> {
    let json: Value = serde_json::from_str(&stdout(&harness(bench, &["ps", "--json"]), 0)).unwrap();
    json["labs"].as_array().unwrap().clone()
}

fn with_input(mut command: Command, input: &str) -> Output {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    child.wait_with_output().unwrap()
}

fn kill(pid: u64, signal: Signal) {
    nix::sys::signal::kill(Pid::from_raw(pid.try_into().unwrap()), signal).unwrap();
}

#[test]
fn a_kept_lab_is_looked_into_and_stopped() {
    let bench = Bench::new();
    bench.write("own images.tar", "what a registry would give");
    // Simulates a run started by `harness detect`, whose guard kills leftover processes but spares the kept lab.
    let guarded = ["-c", r#"mkfifo held && exec "$0" guard -- "$0" "$@" <>held"#];
    let args = "run smoke --k3s standin --format plain --keep --keep-for 10m --airgap-images".split(' ');
    let args = args.chain(["file:own images.tar"]).collect::<Vec<_>>();
    // This would not return if the lab's owner still held the command's pipes.
    let run = bench.finish(&mut bench.harness_under("sh", &guarded, &args));
    run.assert_exit(0);
    assert_eq!(run.json("verdict.json")["passed"], true);
    assert!(run.stdout().contains("  kept: lab "), "{}", run.stdout());

    let journal = std::fs::read_to_string(run.dir.join("nodes/server-1/journal.log")).unwrap();
    assert!(journal.contains("\n-- The run has ended. "), "{journal}");

    let labs = labs(&bench);
    assert_eq!(labs.len(), 1);
    let lab = labs[0]["lab"].as_str().unwrap();
    assert_eq!((&labs[0]["state"], &labs[0]["nodes"][0]["name"]), (&"kept".into(), &"server-1".into()));
    assert!(labs[0]["expires_in_ms"].as_u64().unwrap() > 500_000, "{}", labs[0]);
    // This name lets a guard recognize the owner even if neither runs as root.
    let name = std::fs::read_to_string(format!("/proc/{}/comm", labs[0]["owner"]["pid"]));
    assert_eq!(name.unwrap(), "harness-owner\n");
    let table = stdout(&harness(&bench, &["ps"]), 0);
    assert!(table.contains(lab) && table.contains("NOT real k3s"), "{table}");

    let exec = harness(&bench, &["exec", "server-1", "--", "hostname; echo said >&2; exit 7"]);
    assert_eq!(stdout(&exec, 7), "server-1\n");
    assert_eq!(exec.stderr, b"said\n");
    let quoted = harness(&bench, &["exec", "server-1", "--lab", lab, "--", "printf", "%s|", "a b", "$HOME"]);
    assert_eq!(stdout(&quoted, 0), "a b|$HOME|");
    let fed = with_input(bench.harness(&["exec", "server-1", "-i", "--", "wc", "-c"]), "12345");
    assert_eq!(stdout(&fed, 0).trim(), "5");
    let unknown = harness(&bench, &["exec", "server-9", "--", "true"]);
    stdout(&unknown, 255);
    assert!(String::from_utf8_lossy(&unknown.stderr).contains("available nodes: server-1"), "{unknown:?}");

    let shell = with_input(bench.harness(&["shell", "server-1"]), "cat /proc/sys/kernel/hostname; exit 5\n");
    assert_eq!(stdout(&shell, 5), "server-1\n");

    let mut without_ssh = bench.harness(&["shell", "server-1"]);
    let without_ssh = without_ssh.env("PATH", "/nonexistent").output().unwrap();
    stdout(&without_ssh, 3);
    let stderr = String::from_utf8_lossy(&without_ssh.stderr);
    assert!(stderr.contains("openssh-client") && stderr.contains("`harness exec`"), "{stderr}");

    // The tarball was lost neither when the image was built nor when the node was cleaned.
    let images = "cat '/var/lib/rancher/k3s/agent/images/own images.tar'";
    assert_eq!(stdout(&harness(&bench, &["exec", "server-1", "--", images]), 0), "what a registry would give");
    assert!(labs[0]["k3s"].as_str().unwrap().contains("own images.tar"), "{}", labs[0]["k3s"]);

    let base = tempfile::tempdir().unwrap();
    let (file, back) = (base.path().join("file"), base.path().join("back"));
    std::fs::write(&file, vec![0xA5; 700_000]).unwrap();
    stdout(&harness(&bench, &["cp", file.to_str().unwrap(), "server-1:/root/"]), 0);
    stdout(&harness(&bench, &["cp", "server-1:/root/file", back.to_str().unwrap()]), 0);
    assert!(std::fs::read(&back).unwrap() == std::fs::read(&file).unwrap());
    stdout(&harness(&bench, &["cp", "server-1:/etc/ssh", base.path().join("ssh").to_str().unwrap()]), 0);
    assert!(base.path().join("ssh/sshd_config").exists());

    let logs = stdout(&harness(&bench, &["logs", "server-1", "--unit", "k3s-server"]), 0);
    assert!(logs.contains("k3s") && !logs.contains("::server:"), "{logs}");
    let console = stdout(&harness(&bench, &["console", "server-1"]), 0);
    assert!(console.contains("harness-seed: ok"), "{console}");

    let (mut ended_by_hand, mut logs) =
        (Followed::start(&bench, &["logs", "server-1", "-f"]), Followed::start(&bench, &["logs", "server-1", "-f"]));
    let mut console = Followed::start(&bench, &["console", "server-1", "-f"]);
    // Both commands print the older lines first, and then those that are written while they follow.
    logs.until("Linux version");
    console.until("harness-seed: ok");
    let say = "echo said to the journal | systemd-cat; echo said on the console >/dev/console";
    stdout(&harness(&bench, &["exec", "server-1", "--", say]), 0);
    logs.until("said to the journal");
    console.until("said on the console");
    ended_by_hand.until("said to the journal");
    kill(ended_by_hand.child.id().into(), Signal::SIGINT);
    assert_eq!(ended_by_hand.end(), Some(0));

    crate::steps::run_steps_one_by_one(&bench);
    reach_the_api(&bench);

    assert_eq!(stdout(&harness(&bench, &["stop"]), 0), format!("stopped lab {lab}\n"));
    assert_eq!((logs.end(), console.end()), (Some(0), Some(0)), "the end of a lab is that of what is followed");
    bench.assert_clean();
    let owner = labs[0]["owner"]["pid"].as_u64().unwrap();
    until("the owner has ended", SOON, || !Path::new(&format!("/proc/{owner}")).exists());
    assert_eq!(stdout(&harness(&bench, &["ps"]), 0), "no running labs\n");
    stdout(&harness(&bench, &["stop"]), 2);
    let recorded = harness(&bench, &["logs", "server-1"]);
    assert!(stdout(&recorded, 0).contains("k3s"));
    assert!(String::from_utf8_lossy(&recorded.stderr).contains("no running lab has this node"), "{recorded:?}");
}

/// Reaches the API of a kept lab as other programs do: by `harness kubectl`, and by the file of `harness kubeconfig`.
fn reach_the_api(bench: &Bench) {
    const ASK: &str = "curl -skf \"$(grep -o 'https://127.0.0.1:[0-9]*' \"$KUBECONFIG\")/ping\"";
    bench.write("programs/kubectl", &format!("#!/bin/sh\n{ASK} && echo \" $*\"\n"));
    let kubectl = bench.path().join("programs/kubectl");
    std::fs::set_permissions(&kubectl, std::fs::Permissions::from_mode(0o755)).unwrap();
    let path = format!("{}:{}", kubectl.parent().unwrap().display(), std::env::var("PATH").unwrap());
    let asked = bench.harness(&["kubectl", "--", "get", "pods"]).env("PATH", path).output().unwrap();
    assert_eq!(stdout(&asked, 0), "pong get pods\n");

    let file = bench.path().join("kubeconfig");
    let config = std::fs::File::create(&file).unwrap();
    let mut open = bench.harness(&["kubeconfig"]).stdout(config).spawn().unwrap();
    until("the kubeconfig is written", SOON, || std::fs::read_to_string(&file).unwrap().contains("client-key-data"));
    let asked = Command::new("sh").args(["-c", ASK]).env("KUBECONFIG", &file).output().unwrap();
    kill(open.id().into(), Signal::SIGINT);
    assert_eq!((stdout(&asked, 0).as_str(), open.wait().unwrap().code()), ("pong", Some(0)));
}

/// After each thaw, a file that exists only in guest memory is still there. The guest is emulated, because only then
/// does its clock depend on the host.
#[test]
fn a_failed_lab_is_frozen_and_can_be_thawed_repeatedly() {
    let bench = Bench::new().with_own_cache();
    bench.write(
        "fails.yaml",
        "name: fails\ndescription: a step that fails\nprofile: simple\ndebian_defaults: false\nnodes: [{name: server-1, role: server}]\n\
         before_k3s:\n  - run: echo kept in memory > /run/mark; false\n",
    );
    let run = bench.run("./fails.yaml", &["--keep-on-failure=frozen", "--accel", "tcg"]);
    run.assert_exit(1);
    let id = run.dir.file_name().unwrap().to_str().unwrap();
    assert!(
        run.stdout().contains(&format!("the lab is frozen; resume it with `harness thaw {id}`")),
        "{}",
        run.stdout()
    );
    bench.assert_clean();
    // Freezing under a name leaves the run's frozen lab unchanged. Freezing again under that name replaces it.
    let named =
        |end: &str| end.split_once("`harness thaw ").map(|(_, rest)| rest.split('`').next().unwrap().to_owned());
    for (name, more, end) in
        [("last", 0, &["freeze", "--as", "again"][..]), ("again", 1, &["freeze"]), ("last", 0, &["stop"])]
    {
        let thawed = stdout(&harness(&bench, &["thaw", name, "--format", "plain"]), 0);
        println!("{thawed}");
        assert!(thawed.contains("  kept: lab "), "{thawed}");
        // Its network is as planned, and its k3s has never been started.
        let differs: Vec<_> = thawed.lines().filter(|line| line.contains("differs from the plan: ")).collect();
        assert!(matches!(differs[..], [one] if one.contains("failed to read the cluster's credentials")), "{thawed}");
        let found = harness(&bench, &["exec", "server-1", "--", "cat /run/mark && echo more >> /run/mark"]);
        assert_eq!(stdout(&found, 0), format!("kept in memory\n{}", "more\n".repeat(more)));
        let ended = stdout(&harness(&bench, end), 0);
        assert_eq!(named(&ended), (end[0] == "freeze").then(|| "again".to_owned()), "{ended}");
        bench.assert_clean();
    }
    thaw_on_another_host(&bench, "again");
    std::fs::remove_dir_all(bench.frozen(id).unwrap()).unwrap();
    bench.assert_clean();
    let none = harness(&bench, &["thaw"]);
    stdout(&none, 2);
    assert!(String::from_utf8_lossy(&none.stderr).contains("no frozen lab found for "), "{none:?}");
}

/// Forms a scenario's cluster, freezes it under a name, and thaws it.
pub(crate) fn freeze_and_thaw_by_name(bench: &Bench, scenario: &str) {
    let frozen = stdout(&harness(bench, &["freeze", scenario, "--as", "formed", "--k3s", "standin", "--warm"]), 0);
    assert!(frozen.contains("the lab is frozen; resume it with `harness thaw formed`"), "{frozen}");
    // They follow soon after the thaw.
    let waits = |line: &str| line.contains("] teardown ") && line.contains("just before the next heartbeats");
    assert!(frozen.lines().any(waits), "{frozen}");
    bench.assert_clean();
    let thawed = stdout(&harness(bench, &["thaw", "formed", "--format", "plain"]), 0);
    assert!(thawed.contains("  kept: lab ") && !thawed.contains("differs from the plan"), "{thawed}");
    stdout(&harness(bench, &["stop"]), 0);
}

/// Thaws the frozen lab of the last run, in which a step powered off the machine `off`.
pub(crate) fn thaw_with_machine_off(bench: &Bench, off: &str) {
    let thawed = stdout(&harness(bench, &["thaw", "--format", "plain"]), 0);
    assert!(thawed.contains(&format!("{off} stays off")) && thawed.contains("  kept: lab "), "{thawed}");
    assert_eq!(stdout(&harness(bench, &["console", off]), 0), "", "it has booted");
    stdout(&harness(bench, &["stop"]), 0);
    bench.assert_clean();
}

/// Edits a frozen lab's metadata to claim that it was frozen on a host with a slower time stamp counter.
fn from_a_slower_machine(bench: &Bench, name: &str) {
    let folder = bench.frozen(name).unwrap();
    let (lab, manifest) = (folder.join("lab.json"), folder.join("manifest.json"));
    let text = std::fs::read_to_string(&lab).unwrap();
    let (_, rest) = text.split_once("tsc_early_khz=").unwrap();
    let khz: u32 = rest[..rest.find(|c: char| !c.is_ascii_digit()).unwrap()].parse().unwrap();
    let text = text.replace(&khz.to_string(), &format!("{:0width$}", khz * 2 / 3, width = khz.to_string().len()));
    let mut listed: Value = serde_json::from_slice(&std::fs::read(&manifest).unwrap()).unwrap();
    let files = listed["files"].as_array_mut().unwrap();
    let entry = files.iter_mut().find(|file| file["name"] == "lab.json").unwrap();
    let mut crc = flate2::Crc::new();
    crc.update(text.as_bytes());
    entry["crc32"] = crc.sum().into();
    let modified = std::time::UNIX_EPOCH + Duration::from_nanos(entry["mtime_ns"].as_u64().unwrap());
    for (path, text) in [(&lab, text), (&manifest, listed.to_string())] {
        std::fs::remove_file(path).unwrap();
        std::fs::write(path, text).unwrap();
    }
    std::fs::File::options().write(true).open(&lab).unwrap().set_modified(modified).unwrap();
}

/// Thaws a lab on a host that has neither its run nor its image, and has a faster time stamp counter.
fn thaw_on_another_host(bench: &Bench, name: &str) {
    from_a_slower_machine(bench, name);
    let with_lab = format!("--with-lab={name}");
    let bundled = stdout(&harness(bench, &["bundle", "last", "--out", "failure.zip", &with_lab]), 0);
    assert!(bundled.contains("resume it with `harness thaw failure.lab.tar.zst`"), "{bundled}");
    let lab = bench.path().join("failure.lab.tar.zst");
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&lab.metadata().unwrap()) & 0o777, 0o600, "it has secrets in it");
    let elsewhere = Bench::new();
    let there = |args: &[&str]| {
        let mut command = elsewhere.harness(args);
        command.env("HARNESS_CACHE_DIR", elsewhere.path().join("cache")).output().unwrap()
    };
    let thawed = stdout(&there(&["thaw", lab.to_str().unwrap(), "--format", "plain"]), 0);
    assert!(thawed.contains("  kept: lab "), "{thawed}");
    assert_eq!(stdout(&there(&["exec", "server-1", "--", "cat /run/mark"]), 0), "kept in memory\nmore\nmore\n");
    let clock = "cat /sys/devices/system/clocksource/clocksource0/current_clocksource";
    assert_eq!(stdout(&there(&["exec", "server-1", "--", clock]), 0), "hpet\n");
    stdout(&there(&["stop"]), 0);
    elsewhere.assert_clean();
}

#[test]
fn a_lab_kept_for_seconds_expires_by_itself() {
    let bench = Bench::new();
    let (lab, run) = failed_early(&bench, "10s");
    assert_eq!(lab["state"], "kept");
    let console = stdout(&harness(&bench, &["console", "server-1"]), 0);
    assert!(bench.processes().iter().any(|line| line.contains("qemu")), "its VM has not been kept: {console}");
    until("it has expired", SOON, || labs(&bench).is_empty());
    // The lab's owner removes the folder last.
    until("its folder is gone", SOON, || !Path::new(lab["client_key"].as_str().unwrap()).parent().unwrap().exists());
    bench.assert_clean();
    // Only then does the owner write to its log that nothing is left.
    let log = || std::fs::read_to_string(run.join("owner.log")).unwrap();
    until("its last word", SOON, || log().contains("the lab was removed"));
    assert!(log().contains("the lab has expired"), "{}", log());
}

#[test]
fn a_lab_past_its_expiry_whose_owner_hangs_is_cleaned_away() {
    let bench = Bench::new();
    let (lab, run) = failed_early(&bench, "10s");
    let owner = lab["owner"]["pid"].as_u64().unwrap();
    kill(owner, Signal::SIGSTOP);
    let id = lab["lab"].as_str().unwrap();
    until("its time is over", SOON, || labs(&bench)[0]["expires_in_ms"] == 0);
    assert!(bench.processes().iter().any(|line| line.contains("qemu")), "nobody has ended it");
    assert_eq!(stdout(&harness(&bench, &["clean"]), 0), format!("stopped expired lab {id}\n"));
    bench.assert_clean();
    until("the owner has ended", SOON, || !Path::new(&format!("/proc/{owner}")).exists());
    let log = std::fs::read_to_string(run.join("owner.log")).unwrap();
    assert!(log.contains("the lab was removed"), "{log}");
}

/// While a run builds its image, its lab has no machine.
#[test]
fn a_lab_that_is_still_prepared_is_listed_and_stopped() {
    let programs = tempfile::tempdir().unwrap();
    let builder = programs.path().join("mmdebstrap");
    std::fs::write(&builder, "#!/bin/sh\nexec sleep 600\n").unwrap();
    std::fs::set_permissions(&builder, std::fs::Permissions::from_mode(0o755)).unwrap();
    let bench = Bench::with_programs(programs.path());
    // No image exists yet, and there is enough disk space for one.
    std::fs::create_dir_all(bench.cache()).unwrap();
    let cache = tempfile::tempdir_in(bench.cache()).unwrap();
    let mut command = bench.harness(&["run", "smoke", "--k3s", "standin", "--format", "json"]);
    command.env("HARNESS_CACHE_DIR", cache.path());
    let mut run = Started::new(command);
    run.wait_for_phase("image");
    let listed: Value = serde_json::from_str(&stdout(&harness(&bench, &["ps", "--json"]), 0)).unwrap();
    assert_eq!(listed["labs"], Value::Array(Vec::new()));
    let listed = &listed["without_machines"][0];
    assert_eq!(listed["state"], "forming");
    let exec = harness(&bench, &["exec", "server-1", "--", "true"]);
    stdout(&exec, 255);
    let lab = listed["lab"].as_str().unwrap();
    let message = format!("lab {lab} has not started any machines yet");
    assert!(String::from_utf8_lossy(&exec.stderr).contains(&message), "{exec:?}");
    assert_eq!(stdout(&harness(&bench, &["stop"]), 0), format!("stopped lab {lab}\n"));
    assert_eq!(run.finish().0, Some(130));
    bench.assert_clean();
}

#[test]
fn sigkill_of_the_owner_leaves_no_process() {
    let bench = Bench::new();
    let (lab, _) = failed_early(&bench, "10m");
    kill(lab["owner"]["pid"].as_u64().unwrap(), Signal::SIGKILL);
    bench.assert_gone_within(GONE_WITHIN);
    // The owner's children are killed when its first thread exits. The owner exists until its last thread exits.
    until("it is listed no more", SOON, || labs(&bench).is_empty());
    let id = lab["lab"].as_str().unwrap();
    assert_eq!(stdout(&harness(&bench, &["clean"]), 0), format!("removed the folders of lab {id}\n"));
    bench.assert_clean();
}

#[test]
fn a_lab_whose_run_lost_its_command_is_taken_down() {
    let bench = Bench::new();
    let (mut foreground, lab) = booting(&bench, "10m");
    foreground.kill().unwrap();
    foreground.wait().unwrap();
    until("it is gone", SOON, || labs(&bench).is_empty());
    let key = Path::new(lab["client_key"].as_str().unwrap()).to_owned();
    until("its folder is gone", SOON, || !key.parent().unwrap().exists());
    bench.assert_clean();
    let owner = lab["owner"]["pid"].as_u64().unwrap();
    until("the owner has ended", SOON, || !Path::new(&format!("/proc/{owner}")).exists());
    let verdict = std::fs::read_to_string(bench.newest_run().join("verdict.json")).unwrap();
    assert!(verdict.contains("the parent process exiting"), "{verdict}");
}

/// Starts a run with `--keep-on-failure`, and waits for its boot phase. Returns the command, and the lab as `harness ps` shows it.
fn booting(bench: &Bench, keep_for: &str) -> (Child, Value) {
    let args = ["run", "smoke", "--k3s", "standin", "--format", "json", "--keep-on-failure", "--keep-for", keep_for];
    let mut foreground = bench.harness(&args).stdout(Stdio::piped()).spawn().unwrap();
    let mut events = BufReader::new(foreground.stdout.take().unwrap());
    let mut line = String::new();
    while !line.contains(r#""phase-started":{"phase":"boot""#) {
        line.clear();
        assert!(events.read_line(&mut line).unwrap() > 0, "it ended before its boot");
    }
    // Keep draining the output, as a terminal would, so that the command does not block.
    std::thread::spawn(move || std::io::copy(&mut events, &mut std::io::sink()));
    let mut listed = Vec::new();
    until("it is listed", SOON, || {
        listed = labs(bench);
        !listed.is_empty()
    });
    assert_eq!(listed[0]["state"], "forming");
    (foreground, listed.remove(0))
}

/// A lab that is kept because its switch was killed while its guest booted, and the run's folder.
fn failed_early(bench: &Bench, keep_for: &str) -> (Value, std::path::PathBuf) {
    let (mut foreground, lab) = booting(bench, keep_for);
    kill(switch_of(lab["lab"].as_str().unwrap()), Signal::SIGKILL);
    assert_eq!(foreground.wait().unwrap().code(), Some(3), "a killed switch is the environment's fault");
    let run = bench.newest_run();
    let verdict = std::fs::read_to_string(run.join("verdict.json")).unwrap();
    assert!(verdict.contains("vde_switch killed by signal 9"), "{verdict}");
    (labs(bench).remove(0), run)
}

/// A command that prints lines for as long as it follows a log.
struct Followed {
    child: Child,
    lines: std::io::Lines<BufReader<std::process::ChildStdout>>,
}

impl Followed {
    fn start(bench: &Bench, args: &[&str]) -> Self {
        let mut child = bench.harness(args).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, lines }
    }

    /// Reads lines until one has this text.
    #[track_caller]
    fn until(&mut self, text: &str) {
        assert!(self.lines.any(|line| line.unwrap().contains(text)), "it ended without {text:?}");
    }

    /// Reads to the command's end, and returns its exit code.
    fn end(&mut self) -> Option<i32> {
        self.lines.by_ref().for_each(drop);
        self.child.wait().unwrap().code()
    }
}

impl Drop for Followed {
    fn drop(&mut self) {
        // A failed assertion must not leave it behind.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn switch_of(lab: &str) -> u64 {
    let mark = format!("/{lab}/");
    for entry in std::fs::read_dir("/proc").unwrap().filter_map(Result::ok) {
        let Ok(line) = std::fs::read(entry.path().join("cmdline")) else { continue };
        let line = String::from_utf8_lossy(&line);
        if line.split('\0').next().is_some_and(|program| program.ends_with("vde_switch")) && line.contains(&mark) {
            return entry.file_name().to_str().unwrap().parse().unwrap();
        }
    }
    panic!("lab {lab} has no switch");
}

#[track_caller]
fn until(what: &str, limit: Duration, mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(is_within(began.elapsed(), limit), "not within {limit:?}: {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}
