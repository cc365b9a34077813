//! An unprivileged user builds an image and runs a scenario, with nothing but the two programs. Needs root to create that user.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::lab::{output_of, standin};

/// An id that no user has, and that has no leftover folders.
pub(crate) fn unused_uid() -> u32 {
    let has_user =
        |uid: &u32| Command::new("getent").args(["passwd", &uid.to_string()]).output().unwrap().status.success();
    let is_unused = |uid: &u32| !has_user(uid) && !Path::new(&format!("/tmp/harness-{uid}")).exists();
    (20_000 + std::process::id() % 10_000..60_000).find(is_unused).unwrap()
}

/// A user who exists for one test, and whose folder has `bin`, `home` and `empty`.
pub(crate) struct TemporaryUser {
    name: String,
    uid: u32,
    folder: tempfile::TempDir,
}

impl TemporaryUser {
    pub(crate) fn new() -> Self {
        // Sockets and namespaces need a short path that every user can traverse.
        let folder =
            tempfile::Builder::new().permissions(fs::Permissions::from_mode(0o755)).tempdir_in("/tmp").unwrap();
        let user = Self { name: format!("rootless{}", std::process::id()), uid: unused_uid(), folder };
        // A minimal system may have neither the files nor the setting by which useradd gives out subordinate ids.
        let create = r#"
            touch /etc/subuid /etc/subgid
            useradd --uid "$id" --user-group --home-dir "$PWD/home" --no-create-home --shell /bin/sh "$name"
            for kind in uid gid; do
                grep -q "^$name:" "/etc/sub$kind" && continue
                first=$(awk -F: 'BEGIN { top = 100000 } $2 + $3 > top { top = $2 + $3 } END { print top }' "/etc/sub$kind")
                usermod "--add-sub${kind}s" "$first-$((first + 65535))" "$name"
            done
            [ ! -e /dev/kvm ] || [ "$(stat -c %g /dev/kvm)" = 0 ] || usermod -aG "$(stat -c %g /dev/kvm)" "$name"
            install -D -m 0755 "$1" bin/harness
            install -m 0755 "$2" bin/k3s-standin
            install -d -o "$name" -g "$name" home empty"#;
        output_of(user.script(create).arg(env!("CARGO_BIN_EXE_harness")).arg(standin()));
        user
    }

    /// A script that root runs in the user's folder, with `$name` and `$id`.
    fn script(&self, text: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-ec", text, "sh"]).current_dir(self.folder.path()).env("PATH", "/usr/bin:/bin:/usr/sbin:/sbin");
        shell.env("name", &self.name).env("id", self.uid.to_string());
        shell
    }

    fn harness(&self, args: &[&str]) {
        println!("{}", output_of(&mut self.command(args)));
    }

    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new("setpriv");
        command.env_clear().envs(std::env::vars().filter(|(name, _)| name.ends_with("_proxy")));
        command.env("HOME", self.path("home")).env("PATH", format!("{}:/usr/bin:/bin", self.path("bin").display()));
        command.args(["--reuid", &self.name, "--regid", &self.name, "--init-groups", "harness"]).args(args);
        command.current_dir(self.path("empty"));
        command
    }

    fn path(&self, below: &str) -> PathBuf {
        self.folder.path().join(below)
    }

    fn entries(&self, below: &str) -> Vec<String> {
        let entries = fs::read_dir(self.path(below)).unwrap();
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn processes(&self) -> Vec<Pid> {
        let all = fs::read_dir("/proc").unwrap().flatten();
        let own = all.filter(|entry| entry.metadata().is_ok_and(|found| found.uid() == self.uid));
        own.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).map(Pid::from_raw).collect()
    }
}

impl Drop for TemporaryUser {
    fn drop(&mut self) {
        // Every process of this user was started by this test.
        for pid in self.processes() {
            let _ = kill(pid, Signal::SIGKILL);
        }
        let _ = self.script(r#"rm -rf "/tmp/harness-$id" "/tmp/harness-ledger-$id"-*; userdel "$name""#).status();
    }
}

#[test]
fn an_unprivileged_user_builds_and_runs_and_leaves_only_the_documented_files() {
    let user = TemporaryUser::new();
    user.harness(&["image", "build", "--k3s", "standin"]);
    user.harness(&["run", "smoke", "--k3s", "standin", "--format", "plain"]);
    assert_eq!(user.processes(), []);

    let [run] = &user.entries("home/.local/state/harness/runs")[..] else { panic!("expected one run") };
    let run = user.path("home/.local/state/harness/runs").join(run);
    let records = "run.json plan.json events.ndjson host.ndjson verdict.json nodes/server-1/console.log nodes/server-1/journal.log";
    for file in records.split(' ') {
        assert!(fs::metadata(run.join(file)).is_ok_and(|found| found.len() > 0), "the run folder has no {file}");
    }
    let events = fs::read_to_string(run.join("events.ndjson")).unwrap();
    assert!(events.contains("Landlock"), "the run does not say how QEMU is confined");
    assert_eq!(fs::metadata(&run).unwrap().mode() & 0o777, 0o700);

    assert_eq!([user.entries("home/.local/state/harness/labs"), user.entries("empty")].concat(), [""; 0]);
    assert_eq!(user.entries("home"), [".cache", ".local"]);
    assert_eq!(user.entries("home/.cache"), ["harness"]);
    assert_eq!(output_of(&mut user.script(r#"find home ! -user "$id""#)), "", "these belong to another user");
    // `find` fails if a file of another program vanishes.
    let elsewhere = r#"find /tmp /var/tmp /dev/shm /run -xdev -user "$id" ! -path "$PWD*" ! -path "/tmp/harness-ledger-$id-*" \
        \( -type s -o ! -path "/tmp/harness-$id*" \) || true"#;
    assert_eq!(output_of(&mut user.script(elsewhere)), "", "these were left outside the documented folders");
}
