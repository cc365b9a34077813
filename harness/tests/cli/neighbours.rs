//! Tests that the worst another user of the host can do to a run is make it continue without the ledger, with a
//! warning. No VM, no network.
//!
//! They need root, to act as a second user.

use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use camino::{Utf8Path, Utf8PathBuf};
use lab::ledger::{AdmissionPolicy, Claim, ClaimProgress, Host, LEDGER_ENV, Ledger, Ticket};

/// Two user ids that belong to no person: systemd only assigns this range to services, while they run.
const MALLORY: u32 = 64_871;
const ADA: u32 = 64_872;

/// A folder with the permissions of `/tmp`, and a home for each of the two users.
struct Testbed {
    base: tempfile::TempDir,
}

impl Testbed {
    fn new() -> Self {
        assert!(nix::unistd::geteuid().is_root(), "this test needs root");
        let base = tempfile::Builder::new().prefix("nb").tempdir_in("/tmp").unwrap();
        let host = Self { base };
        set_mode(host.base.path(), 0o755);
        std::fs::create_dir(host.root()).unwrap();
        set_mode(host.root().as_std_path(), 0o1777);
        for user in [MALLORY, ADA] {
            std::fs::create_dir(host.home(user)).unwrap();
            chown(host.home(user), Some(user), Some(user)).unwrap();
        }
        host
    }

    /// The folder of the ledger.
    fn root(&self) -> Utf8PathBuf {
        Utf8Path::from_path(self.base.path()).unwrap().join("ledger")
    }

    fn ledger(&self) -> Ledger {
        Ledger::at(&self.root())
    }

    fn home(&self, user: u32) -> PathBuf {
        self.base.path().join(user.to_string())
    }

    /// Runs a shell script as Mallory.
    fn mallory(&self, script: &str) {
        let status =
            as_user(MALLORY, Command::new("sh").args(["-euc", script]).current_dir(self.root())).status().unwrap();
        assert!(status.success(), "{script}");
    }

    /// Runs a shell script as Mallory. Its process lives until the result is dropped.
    fn mallory_holds(&self, script: &str) -> Held {
        let mut command = Command::new("sh");
        command.args(["-euc", &format!("{script}; echo ready; exec sleep 600")]).current_dir(self.root());
        let mut child = as_user(MALLORY, command.stdout(Stdio::piped())).spawn().unwrap();
        let mut line = String::new();
        std::io::BufRead::read_line(&mut std::io::BufReader::new(child.stdout.take().unwrap()), &mut line).unwrap();
        assert_eq!(line, "ready\n");
        Held(child)
    }

    /// The program as a user starts it, without the host's configuration.
    fn harness(&self, user: u32) -> Command {
        // A copy that this user can read, whatever folder the program was built in.
        let program = self.base.path().join("harness");
        if !program.exists() {
            std::fs::copy(assert_cmd::cargo::cargo_bin("harness"), &program).unwrap();
            set_mode(&program, 0o755);
        }
        let mut command = Command::new(program);
        command
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .env("HOME", self.home(user))
            .env("XDG_RUNTIME_DIR", self.base.path())
            .env(LEDGER_ENV, self.root())
            .current_dir(self.home(user))
            .stdin(Stdio::null());
        as_user(user, &mut command);
        command
    }
}

struct Held(Child);

impl Drop for Held {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn as_user(user: u32, command: &mut Command) -> &mut Command {
    command.uid(user).gid(user)
}

fn set_mode(path: &Path, mode: u32) {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
}

fn claim(lab: &str) -> Claim {
    Claim { lab: lab.to_owned(), scenario: "smoke".to_owned(), vcpus: 2, memory_mib: 100 }
}

/// Claims capacity for a lab as this process's user, root. Returns the ticket and the warnings.
fn admit(ledger: &Ledger) -> (Ticket, Vec<String>) {
    let mut warnings = Vec::new();
    let host = || Host { cores: 2, machine_available_mib: 10_000, groups: Vec::new() };
    let policy = AdmissionPolicy { wait_max: Duration::ZERO, ..AdmissionPolicy::default() };
    let on_progress = |news: ClaimProgress<'_>| {
        if let ClaimProgress::Warning(warning) = news {
            warnings.push(warning.to_owned());
        }
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let ticket = runtime.block_on(ledger.admit(claim("mine"), policy, host, on_progress)).unwrap();
    (ticket, warnings)
}

/// Asserts that a claim continues without the broken ledger, and warns with the reason.
fn assert_runs_without_ledger(ledger: &Ledger, why: &str) {
    let (ticket, warnings) = admit(ledger);
    assert!(!ticket.is_entered(), "{warnings:?}");
    assert!(
        matches!(&warnings[..], [one] if one.contains(why) && one.contains("continuing without it")),
        "{why}: {warnings:?}"
    );
}

#[test]
fn squatted_names_are_skipped() {
    let host = Testbed::new();
    // The names that root's ledger could have, and those of the previous version.
    host.mallory("mkdir -m 700 0 harness-ledger-0-aaaaaa harness-ledger; touch harness-ledger-0-bbbbbb lock");
    host.mallory("ln -s /etc harness-ledger-0-cccccc; mkfifo harness-ledger-0-dddddd; chmod 0 lock");
    let (ticket, warnings) = admit(&host.ledger());
    assert!(ticket.is_entered(), "{warnings:?}");
    assert!(
        matches!(&warnings[..], [one] if one.contains("expected a folder owned by the user it is named after (and 3 more)")),
        "{warnings:?}"
    );
    let living = host.ledger().living().unwrap();
    assert_eq!(living.iter().map(|entry| entry.claim.lab.as_str()).collect::<Vec<_>>(), ["mine"]);
}

#[test]
fn an_untrusted_ledger_is_not_used() {
    let host = Testbed::new();
    host.mallory("mkdir -m 700 theirs; mkdir -m 1777 shared; touch file; ln -s /etc link");
    let at = |name: &str| Ledger::at(&host.root().join(name));
    assert_runs_without_ledger(&at("theirs"), &format!("belongs to user {MALLORY}"));
    assert_runs_without_ledger(&at("shared"), &format!("belongs to user {MALLORY}"));
    assert_runs_without_ledger(&at("file"), "not a folder");
    assert_runs_without_ledger(&at("link"), "not a folder");
    let open = host.root().join("open");
    std::fs::create_dir(&open).unwrap();
    set_mode(open.as_std_path(), 0o777);
    assert_runs_without_ledger(&at("open"), "its mode 0777");
    // A claim for more memory than the host has is refused even without a ledger.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let small = || Host { cores: 2, machine_available_mib: 50, groups: Vec::new() };
    let policy = AdmissionPolicy { wait_max: Duration::ZERO, ..AdmissionPolicy::default() };
    let refused = runtime.block_on(at("open").admit(claim("mine"), policy, small, |_| ())).unwrap_err();
    assert!(refused.to_string().contains("100 MiB of memory"), "{refused}");
}

#[test]
fn symlinks_in_the_users_own_folder_are_not_followed() {
    let host = Testbed::new();
    drop(admit(&host.ledger()));
    let own = std::fs::read_dir(host.root()).unwrap().next().unwrap().unwrap().path();
    let before = std::fs::read("/etc/passwd").unwrap();
    std::fs::remove_file(own.join("lock")).unwrap();
    symlink("/etc/passwd", own.join("lock")).unwrap();
    assert_runs_without_ledger(&host.ledger(), "failed to open");
    std::fs::remove_file(own.join("lock")).unwrap();
    symlink("/etc/passwd", own.join("0000000001-mine")).unwrap();
    assert_runs_without_ledger(&host.ledger(), "failed to open");
    assert_eq!(std::fs::read("/etc/passwd").unwrap(), before);
    assert!(own.join("0000000001-mine").is_symlink(), "nothing is removed");
}

#[test]
fn a_full_ledger_is_not_used() {
    let host = Testbed::new();
    let full = host.root().join("full");
    std::fs::create_dir(&full).unwrap();
    let mounted =
        Command::new("mount").args(["-t", "tmpfs", "-o", "size=4k,nr_inodes=2,mode=1777", "none"]).arg(&full).status();
    assert!(mounted.unwrap().success(), "this test needs the right to mount");
    std::fs::write(full.join("x"), "").unwrap();
    let spoilt =
        std::panic::catch_unwind(|| assert_runs_without_ledger(&Ledger::at(&full), "failed to create a folder in"));
    assert!(Command::new("umount").arg(&full).status().unwrap().success());
    spoilt.unwrap();
}

#[test]
fn stuck_locks_only_delay_a_claim() {
    let host = Testbed::new();
    // The lock on the shared folder, which any user can take.
    let held = host.mallory_holds("exec 9<.; flock -x 9");
    let (ticket, warnings) = admit(&host.ledger());
    assert!(ticket.is_entered());
    assert!(warnings.iter().any(|one| one.contains("another process has held the lock for 2 s")), "{warnings:?}");
    drop((ticket, held));
    // The user's own lock, as if a stopped process held it.
    let own = std::fs::read_dir(host.root()).unwrap().next().unwrap().unwrap().path();
    let lock = std::fs::File::open(own.join("lock")).unwrap();
    lock.lock().unwrap();
    assert_runs_without_ledger(&host.ledger(), "another process has held the lock for 5 s");
}

#[test]
fn any_amount_of_litter_costs_bounded_time() {
    let host = Testbed::new();
    drop(admit(&host.ledger()));
    host.mallory(&format!(
        "seq -f 'harness-ledger-0-%06.0f' 6000 | xargs mkdir
         seq -f '%06.0f' 2000 | xargs touch
         mkdir harness-ledger-{MALLORY}-aaaaaa; cd harness-ledger-{MALLORY}-aaaaaa
         seq -f '%06.0f-lab' 2000 | xargs touch"
    ));
    let timed_survey = |ledger: &Ledger| {
        let began = Instant::now();
        let survey = ledger.survey().unwrap();
        (survey, began.elapsed())
    };
    let (survey, took) = timed_survey(&host.ledger());
    assert!(survey.labs.is_empty());
    assert!(
        survey.warnings.iter().any(|one| one.contains("expected a folder owned by the user it is named after")),
        "{:?}",
        survey.warnings
    );
    assert!(survey.warnings.iter().any(|one| one.contains("exceeds the ledger's limits")), "{:?}", survey.warnings);
    eprintln!("a look at 10,000 entries took {took:?}");
    assert!(took < Duration::from_secs(5), "{took:?}");
    let (ticket, warnings) = admit(&host.ledger());
    assert!(ticket.is_entered(), "{warnings:?}");
}

#[test]
fn claims_of_any_form_are_read_within_bounds() {
    let host = Testbed::new();
    let held = host.mallory_holds(&format!(
        "mkdir -m 755 harness-ledger-{MALLORY}-aaaaaa; cd harness-ledger-{MALLORY}-aaaaaa
         truncate -s 1G 0000000001-large
         mkfifo 0000000002-pipe
         ln -s /dev/zero 0000000003-link
         mkdir 0000000004-folder
         touch 0000000005-{}
         python3 -c 'import socket; socket.socket(socket.AF_UNIX).bind(\"0000000006-socket\")' || true
         exec 9<>0000000001-large
         python3 -c 'import fcntl, struct; fcntl.fcntl(9, 37, struct.pack(\"hhqqi\", 1, 0, 0, 0, 0))'",
        "x".repeat(200)
    ));
    let began = Instant::now();
    let survey = host.ledger().survey().unwrap();
    assert!(survey.labs.is_empty(), "{:?}", survey.labs);
    assert!(
        matches!(&survey.warnings[..], [one] if one.contains(&format!("ignoring a claim by user {MALLORY}"))),
        "{:?}",
        survey.warnings
    );
    assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
    drop(held);
}

/// The same through the program: `harness doctor` and `harness run`.
#[test]
fn doctor_and_run_continue_despite_squatted_folders() {
    let host = Testbed::new();
    host.mallory(&format!("mkdir -m 700 theirs {ADA} harness-ledger-{ADA}-aaaaaa"));
    // In /tmp itself, because sockets go there if the login session has no runtime folder.
    let squatted = PathBuf::from(format!("/tmp/harness-{ADA}"));
    let _ = std::fs::remove_dir(&squatted);
    host.mallory(&format!("mkdir -m 700 {}", squatted.display()));
    let tidy = scopeguard(move || drop(std::fs::remove_dir(&squatted)));

    let doctor =
        host.harness(ADA).args(["doctor", "--json"]).env(LEDGER_ENV, host.root().join("theirs")).output().unwrap();
    let seen: serde_json::Value = serde_json::from_slice(&doctor.stdout).unwrap();
    let finding = |name: &str| {
        let all = seen["findings"].as_array().unwrap();
        all.iter().find(|finding| finding["name"] == name).unwrap_or_else(|| panic!("no {name}: {seen:#}")).clone()
    };
    assert_eq!(finding("labs")["level"], "warning", "{}", finding("labs"));
    assert_eq!(finding("sockets")["level"], "ok", "{}", finding("sockets"));

    let k3s = host.base.path().join("harness");
    let run = |ledger: &Utf8Path| {
        let source = format!("file:{}", k3s.display());
        let mut run = host.harness(ADA);
        run.args(["run", "smoke", "--accel", "tcg", "--format", "json", "--k3s", &source]).env(LEDGER_ENV, ledger);
        let mut run = run.stdout(Stdio::piped()).spawn().unwrap();
        let pid = nix::unistd::Pid::from_raw(i32::try_from(run.id()).unwrap());
        let (mut warnings, mut preflight) = (Vec::new(), None);
        let lines = std::io::BufRead::lines(std::io::BufReader::new(run.stdout.take().unwrap()));
        for line in lines.map(Result::unwrap) {
            let event: serde_json::Value = serde_json::from_str(&line).unwrap();
            if let Some(warning) = event["event"]["warning"]["message"].as_str() {
                warnings.push(warning.to_owned());
            }
            let finished = &event["event"]["phase-finished"];
            if finished["phase"] == "preflight" {
                preflight = Some(finished["outcome"].clone());
                // The run would build an image next, so interrupt it here.
                nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGINT).unwrap();
            }
        }
        run.wait().unwrap();
        (warnings.join("\n"), preflight)
    };
    let (warnings, preflight) = run(&host.root().join("theirs"));
    assert_eq!(preflight, Some("ok".into()), "{warnings}");
    assert!(
        warnings.contains(&format!("belongs to user {MALLORY}")) && warnings.contains("continuing without it"),
        "{warnings}"
    );
    let (warnings, preflight) = run(&host.root());
    assert_eq!(preflight, Some("ok".into()), "{warnings}");
    assert!(warnings.contains("expected a folder owned by the user it is named after"), "{warnings}");
    assert!(!warnings.contains("continuing without it"), "{warnings}");
    let left = |name: String| name.starts_with(&format!("harness-{ADA}-"));
    let names =
        std::fs::read_dir("/tmp").unwrap().map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned());
    assert!(!names.into_iter().any(left), "sockets are left");
    drop(tidy);
}

/// Runs `end` when the test ends, even on a panic.
fn scopeguard(end: impl FnOnce()) -> impl Drop {
    struct Guard<F: FnOnce()>(Option<F>);
    impl<F: FnOnce()> Drop for Guard<F> {
        fn drop(&mut self) {
            if let Some(end) = self.0.take() {
                end();
            }
        }
    }
    Guard(Some(end))
}
