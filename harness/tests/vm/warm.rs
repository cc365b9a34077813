//! Frozen clusters under adverse conditions: after a long time, with damaged files, with another QEMU, and when the
//! harness is killed while freezing or resuming. See `formation.rs` for ordinary warm starts and `bad_host.rs` for a
//! full disk.

use std::collections::BTreeSet;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::fake_qemu::{Fault, qemu_with};
use crate::lab::{Bench, ONE_SERVER, Started, link_tree};

const WARM: [&str; 7] = ["run", "./warm.yaml", "--k3s", "standin", "--format", "json", "--warm"];
/// The time in which all processes have to be gone after a SIGKILL of the harness.
const GONE_WITHIN: Duration = Duration::from_secs(2);

/// Gives a bench its own cache and a one-server scenario with these steps.
fn with_one_server(bench: Bench, steps: &str) -> Bench {
    bench.write("warm.yaml", &format!("{ONE_SERVER}settle_ms: 0\n{steps}"));
    bench.with_own_cache()
}

/// Starts a warm run with a ledger of this number. Runs with different ledgers do not wait for each other on a small host.
fn start_beside(bench: &Bench, ledger: usize) -> Started {
    let mut command = bench.harness(&WARM);
    command.env(::lab::ledger::LEDGER_ENV, bench.path().join(format!("ledger-{ledger}")));
    Started::new(command)
}

/// The events of a run that has passed.
struct Passed(Vec<Value>);

impl Passed {
    #[track_caller]
    fn of(run: Started) -> Self {
        let (code, events) = run.finish();
        assert_eq!(code, Some(0), "{events:#?}");
        Self(events.into_iter().map(|mut line| line["event"].take()).collect())
    }

    fn events<'a>(&'a self, kind: &'a str) -> impl Iterator<Item = &'a Value> {
        self.0.iter().filter_map(move |event| event.get(kind))
    }

    /// The remainder of each phase note that contains this text.
    fn notes_after(&self, text: &str) -> Vec<&str> {
        self.events("phase-finished").filter_map(|phase| Some(phase["note"].as_str()?.split_once(text)?.1)).collect()
    }

    fn has_resumed(&self) -> bool {
        !self.notes_after("resuming machines").is_empty()
    }

    /// A file of the run's folder.
    fn record(&self, file: &str) -> String {
        let folder = self.events("run-started").next().unwrap()["run_dir"].as_str().unwrap();
        std::fs::read_to_string(Path::new(folder).join(file)).unwrap()
    }

    /// Asserts that the run has resumed its cluster, has found every node alive, and has set every clock.
    #[track_caller]
    fn assert_resumed_well(&self) {
        assert!(self.has_resumed() && self.notes_after("all nodes are live").len() == 1, "{:#?}", self.0);
        let warnings = self.events("warning").map(Value::to_string);
        let warnings: Vec<_> = warnings
            .filter(|text| ["random numbers", "frozen", "freeze"].iter().any(|word| text.contains(word)))
            .collect();
        assert_eq!(warnings, Vec::<String>::new());
        assert_ne!(self.events("clock-measured").count(), 0);
        for clock in self.events("clock-measured") {
            // On a busy host, a clock can only be set as exactly as it can be measured.
            let (off_us, uncertainty_us) =
                (clock["offset_us"].as_i64().unwrap(), clock["uncertainty_us"].as_i64().unwrap());
            assert!(off_us.abs() < 1_000_000 + 2 * uncertainty_us, "{clock}");
        }
    }
}

/// Starts a warm run on a host whose clock is ahead by this much, such as `+1h`.
fn ahead(bench: &Bench, offset: &str) -> Started {
    let mut command = bench.harness(&WARM);
    // Only the time of day changes. QEMU and the switches do not inherit these variables.
    command.env("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1").env("FAKETIME", offset);
    command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env("NO_FAKE_STAT", "1");
    Started::new(command)
}

/// Interrupts a run once it has looked for a frozen cluster. Returns its events until then.
fn search_of(mut run: Started) -> String {
    let mut seen = String::new();
    run.wait_for("the switches", |event| {
        seen += &event.to_string();
        event["phase-started"]["phase"] == "network"
    });
    run.signal(Signal::SIGINT);
    assert_eq!(run.finish().0, Some(130));
    seen
}

/// Inverts the byte in the middle of a file, and keeps the file's size and time.
fn flip_a_byte(path: &Path) {
    let meta = path.metadata().unwrap();
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).unwrap();
    let file = std::fs::File::options().read(true).write(true).open(path).unwrap();
    let (at, mut byte) = (meta.len() / 2, [0]);
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[!byte[0]], at).unwrap();
    file.set_modified(meta.modified().unwrap()).unwrap();
    file.set_permissions(meta.permissions()).unwrap();
}

/// A step that ends once the test allows it and the journal contains the run's own login, which precedes the start of
/// journalctl.
const HELD: &str = r#"
steps:
  - host: |
      lab=$(echo "$HARNESS_SSH_CONFIG" | sed 's|.*/labs/||; s|/.*||')
      until [ -e go ] && grep -qs 'Accepted publickey' state/runs/*-$lab/nodes/server-1/journal.log; do sleep 0.1; done
"#;

/// Resumes the cluster twice at once. If QEMU can start clones, both runs have the same pages of the frozen RAM.
fn two_runs_share_the_ram(bench: &Bench, frozen: &Path) {
    std::fs::remove_file(bench.path().join("go")).unwrap();
    let mut runs = [1, 2].map(|ledger| start_beside(bench, ledger));
    runs.iter_mut().for_each(|run| run.wait_for_phase("steps"));
    let qemus = bench.found().into_iter().filter(|(_, line)| line.contains(" -incoming "));
    let shared_kib: Vec<u64> = qemus.map(|(pid, _)| shared_kib(pid, "server-1.ram")).collect();
    println!("KiB of RAM that each QEMU shares: {shared_kib:?}");
    let has_clones = frozen.join("server-1.ram").exists();
    assert!(has_clones || std::env::var_os("HARNESS_TEST_NEWEST_QEMU").is_none(), "the newest QEMU starts no clones");
    assert!(shared_kib.len() == 2 && shared_kib.iter().all(|kib| (*kib > 10_000) == has_clones), "{shared_kib:?}");
    bench.write("go", "");
    runs.into_iter().for_each(|run| drop(Passed::of(run)));
}

/// A lab is saved with all of its RAM, also if its guest is a clone.
fn a_clone_is_frozen_as_a_lab(bench: &Bench) {
    let mut freezing = bench.harness(&WARM);
    freezing.arg("--keep=frozen");
    assert!(Passed::of(Started::new(freezing)).has_resumed());
    let thawed = bench.harness(&["thaw", "--format", "plain"]).output().unwrap();
    let printed = String::from_utf8_lossy(&thawed.stdout);
    assert!(thawed.status.success() && !printed.contains("differs from the plan"), "{thawed:?}");
    assert!(bench.exec("test -s /run/harness-frozen").status.success());
    assert!(bench.harness(&["stop"]).status().unwrap().success());
}

/// How many KiB of a mapped file a process shares with others: see proc_pid_smaps(5).
fn shared_kib(pid: i32, file: &str) -> u64 {
    let maps = std::fs::read_to_string(format!("/proc/{pid}/smaps")).unwrap();
    let of_mapping = |rest: &str| -> u64 {
        let value = rest.lines().find_map(|line| line.strip_prefix("Shared_Clean:")).unwrap();
        value.trim().strip_suffix(" kB").unwrap().parse().unwrap()
    };
    maps.split(file).skip(1).map(of_mapping).sum()
}

/// A folder with a wrapper of this host's QEMU, which reports another version.
fn another_qemu() -> tempfile::TempDir {
    // If the harness runs as root, QEMU runs as another user.
    let all = std::fs::Permissions::from_mode(0o755);
    let folder = tempfile::Builder::new().permissions(all.clone()).tempdir().unwrap();
    let (wrapper, qemu) = (folder.path().join("qemu-system-x86_64"), which::which("qemu-system-x86_64").unwrap());
    let version = "[ \"$1\" != --version ] || exec echo QEMU emulator version 99.0.0";
    std::fs::write(&wrapper, format!("#!/bin/sh\n{version}\nexec {} \"$@\"\n", qemu.display())).unwrap();
    std::fs::set_permissions(&wrapper, all).unwrap();
    folder
}

/// Two machines without a cluster, so that one can be loaded while the other is rejected.
const TWO_HELPERS: &str = "name: two\ndescription: two machines\nprofile: simple\ndebian_defaults: false\nnodes:\n\
    - {name: good, role: helper, vcpus: 1}\n- {name: bad, role: helper, vcpus: 1}\n";

#[test]
fn a_state_that_kvm_rejects_is_replaced_in_a_warm_run_and_kept_in_a_lab() {
    let bench = Bench::booted().with_own_cache();
    bench.write("two.yaml", TWO_HELPERS);
    let run = ["run", "./two.yaml", "--k3s", "standin", "--format", "json"];
    let first = Passed::of(Started::new(bench.harness(&[&run[..], &["--keep=frozen"]].concat())));
    let lab = first.events("run-started").next().unwrap()["run"].as_str().unwrap();
    let keys = || std::fs::read(bench.frozen("two, booted").unwrap().join("keys.json")).unwrap();
    let before = keys();

    let programs = qemu_with(Fault::SavedState, "bad");
    let rejecting = |args: &[&str]| {
        let mut command = bench.harness(args);
        command.env("PATH", format!("{}:{}", programs.path().display(), std::env::var("PATH").unwrap()));
        command
    };
    let why = "VM bad: QEMU rejected the saved memory state: error: failed to set MSR 0x345";
    let thawed = rejecting(&["thaw", lab, "--format", "plain"]).output().unwrap();
    let printed = String::from_utf8_lossy(&thawed.stderr);
    assert_eq!(thawed.status.code(), Some(3), "{thawed:?}");
    assert!(printed.contains(why) && printed.contains("the frozen lab is unchanged"), "{printed}");

    let cold = Passed::of(Started::new(rejecting(&run)));
    assert!(cold.events("warning").any(|warning| warning.to_string().contains(why)), "{:#?}", cold.0);
    assert_eq!(cold.notes_after("frozen machines removed").len(), 1);
    assert!(!cold.record("verdict.json").contains("booting is not tested"));
    assert!(keys() != before && bench.frozen(lab).is_some());
    assert_eq!(Passed::of(Started::new(bench.harness(&run))).notes_after("clock corrected").len(), 2);
    bench.assert_clean();
}

/// Each run writes an object that none of the others may see, and draws random numbers.
const OWN_STATE: &str = r"
steps:
  - {wait: configmap/before, for: Absent, within: 2s}
  - apply: before.yaml
  - {run: od -An -N16 -tx8 /dev/urandom, on: server-2}
";

#[test]
#[ignore = "takes ten minutes: `ci/test endurance` runs it"]
fn a_cluster_on_bonds_resumes_twenty_times_in_a_row_and_four_times_at_once() {
    let bench = Bench::with_newest_qemu().with_own_cache();
    bench.write("warm.yaml", &format!("{}{OWN_STATE}", include_str!("../../../scenarios/bonding-vlans.yaml")));
    bench.write("before.yaml", crate::steps::BEFORE);
    let start = |ledger| start_beside(&bench, ledger);
    assert!(!Passed::of(start(0)).has_resumed());
    let mut runs: Vec<Passed> = (0..20).map(|_| Passed::of(start(0))).collect();
    let offsets = runs
        .iter()
        .flat_map(|run| run.events("clock-measured"))
        .map(|clock| clock["offset_us"].as_i64().unwrap().abs());
    println!("in 20 runs, a guest's clock was off by {} ms at most", offsets.max().unwrap() / 1000);
    runs.extend([1, 2, 3, 4].map(start).map(Passed::of));
    runs.iter().for_each(Passed::assert_resumed_well);
    let drawn: BTreeSet<String> = runs.iter().map(|run| run.record("nodes/server-2/step-3.log")).collect();
    assert_eq!(drawn.len(), 24, "{drawn:#?}");
    let reboots =
        "steps: [{node: reboot, on: server-1}, {node: off, on: server-2}, {node: on, on: server-2}, {wait: cluster}]";
    bench.write("warm.yaml", &format!("{}{reboots}", include_str!("../../../scenarios/bonding-vlans.yaml")));
    assert!(Passed::of(start(0)).has_resumed());
    bench.assert_clean();
}

/// Kills a run this long after an event, and asserts that it leaves no process and nothing damaged.
fn kill_after(bench: &Bench, event: &str, delay_ms: u64) {
    let mut run = Started::new(bench.harness(&WARM));
    run.wait_for(event, |seen| seen.to_string().contains(event));
    std::thread::sleep(Duration::from_millis(delay_ms));
    run.signal(Signal::SIGKILL);
    bench.assert_gone_within(GONE_WITHIN);
    let verified = bench.harness(&["image", "verify"]).output().unwrap();
    assert!(verified.status.success(), "{verified:?}");
    println!("killed {delay_ms} ms after {event:?}; a cluster is frozen: {}", bench.frozen("one").is_some());
}

#[test]
#[ignore = "takes five minutes: `ci/test endurance` runs it"]
fn sigkill_at_ten_moments_of_freezing_and_resuming_leaves_no_partial_cluster() {
    let bench = with_one_server(Bench::with_newest_qemu(), "steps: [{run: sleep 1}]\n");
    for (freezing_ms, resuming_ms) in [(0, 0), (60, 100), (200, 400), (500, 900), (1500, 1600)] {
        kill_after(&bench, "STOP: its vCPUs are stopped", freezing_ms);
        // The cluster is complete or missing, and the next run passes either way.
        let was_frozen = bench.frozen("one").is_some();
        assert_eq!(Passed::of(Started::new(bench.harness(&WARM))).has_resumed(), was_frozen);
        kill_after(&bench, "disks and seeds to be created", resuming_ms);
        Passed::of(Started::new(bench.harness(&WARM))).assert_resumed_well();
        bench.assert_clean();
        std::fs::remove_dir_all(bench.frozen("one").unwrap()).unwrap();
        // The keys of a cluster that was half written are gone, too.
        let keys =
            Command::new("find").arg(bench.cache()).args(["-name", "keys.json", "-o", "-name", "server-1.*"]).output();
        assert_eq!(String::from_utf8_lossy(&keys.unwrap().stdout), "");
    }
}

mod essential {
    use super::*;

    /// One test, because forming the cluster takes longer than all checks. It uses the newest QEMU, which can start clones.
    #[test]
    fn a_frozen_cluster_is_shared_and_used_only_while_it_is_good() {
        let bench = with_one_server(Bench::with_newest_qemu(), HELD);
        bench.write("go", "");
        assert!(!Passed::of(Started::new(bench.harness(&WARM))).has_resumed());
        let frozen = bench.frozen("one").unwrap();
        two_runs_share_the_ram(&bench, &frozen);
        a_clone_is_frozen_as_a_lab(&bench);

        let later = Passed::of(ahead(&bench, "+1h"));
        later.assert_resumed_well();
        let journal = later.record("nodes/server-1/journal.log");
        assert!(!journal.contains("Starting k3s"), "it has lines from before the freezing: {journal}");
        let leap_s: f64 =
            later.notes_after("clock corrected (was ")[0].strip_suffix(" s behind)").unwrap().parse().unwrap();
        assert!((3600.0..7200.0).contains(&leap_s), "{leap_s}");

        let mut other_qemu = bench.harness(&WARM);
        let programs = another_qemu();
        other_qemu.env("PATH", format!("{}:{}", programs.path().display(), std::env::var("PATH").unwrap()));
        let search = search_of(Started::new(other_qemu));
        assert!(search.contains("are incompatible (they differ in QEMU (QEMU emulator version "), "{search}");

        // Each of the following runs removes the cluster.
        let spare = bench.cache().join("spare");
        link_tree(&frozen, &spare);
        let search = search_of(ahead(&bench, "+200d"));
        assert!(search.contains("are too old (their certificates expire at ") && !frozen.exists(), "{search}");
        let files = std::fs::read_dir(&spare).unwrap().map(|entry| entry.unwrap().path());
        let files: Vec<_> = files.filter(|file| !file.ends_with("lease")).collect();
        assert!(files.len() >= 6, "{files:?}");
        for file in files {
            link_tree(&spare, &frozen);
            flip_a_byte(&file);
            let search = search_of(Started::new(bench.harness(&WARM)));
            let name = file.file_name().unwrap().to_str().unwrap();
            assert!(
                search.contains("the frozen machines were corrupt") && search.contains(name) && !frozen.exists(),
                "{name}: {search}"
            );
            flip_a_byte(&file);
        }
        bench.assert_clean();
    }
}
