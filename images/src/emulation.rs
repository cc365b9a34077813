//! Runs the programs of the other architecture while its image is built, with QEMU's user-mode emulator.
//!
//! The kernel starts the emulator through binfmt_misc. If the host has no such entry, the build gets a user namespace with
//! a binfmt_misc of its own, which Linux allows since 6.7. The host's is never changed.

use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use machine::Arch;

use crate::error::Error;
use crate::namespaces::{Builder, Scratch};
use crate::shared_libraries::Needs;
use crate::tool::{ToolCommand, ToolExit, ToolRunner};

/// How long running an empty program may take.
const PROBE_DEADLINE: Duration = Duration::from_secs(30);

const INSTALL_HINT: &str = "install qemu-user-static";
const REGISTER_HINT: &str = "use Linux 6.7 or later with user namespaces, or have root register qemu-user-static with \
                             binfmt_misc (`systemctl restart systemd-binfmt`); or build the image elsewhere and copy the cache";

/// Makes root enter a user namespace in which all ids stay the same, and runs the script `$script` there. `unshare` could
/// only map those in /etc/subuid. The shell is the first process of its PID namespace, so its child ends with it.
///
/// That shell stays outside the user namespace. A process that gains capabilities there loses the signal that kills it
/// with its parent, and the build would outlive a harness that is killed.
const IN_USER_NAMESPACE: &str = r#"mkfifo "$1/entered" "$1/mapped"
(
    trap 'echo > "$1/mapped"' EXIT
    read -r pid < "$1/entered"
    for map in uid_map gid_map; do
        ids=$(while read -r first _ count; do echo "$first $first $count"; done < /proc/self/$map)
        printf %s "$ids" > /proc/$pid/$map
    done
) &
unshare --user sh -ec 'echo $$ > "$2/entered"; read -r _ < "$2/mapped"; rm "$2/entered" "$2/mapped"; script=$1; shift
exec unshare --mount --pid --fork --mount-proc sh -euc "$script" sh "$@"' sh "$script" "$@"
# Otherwise the shell may replace itself by its last command.
exit"#;

/// The emulator for programs of an architecture, if one is installed.
#[must_use]
pub fn emulator(arch: Arch) -> Option<Utf8PathBuf> {
    // Since Debian 13, the program without the suffix is linked statically. Another one would not start in a chroot.
    let names = ["-static", ""].map(|suffix| format!("qemu-{}{suffix}", arch.spec().uname));
    let mut found = names.into_iter().filter_map(|name| Utf8PathBuf::try_from(which::which(name).ok()?).ok());
    found.find(|path| Needs::of(path).is_ok_and(|needs| needs.is_static()))
}

/// How build tools are run for the images of one architecture.
#[derive(Debug, Clone)]
pub(crate) struct BuildEnvironment {
    pub(crate) builder: Builder,
    arch: Arch,
    /// The emulator that has to be registered, if the host cannot run the programs as it is.
    emulator: Option<Utf8PathBuf>,
}

impl BuildEnvironment {
    /// Finds a way to run programs of `arch` in a chroot. `work` is an empty folder.
    pub(crate) async fn find(
        builder: Builder,
        arch: Arch,
        work: &Utf8Path,
        runner: &dyn ToolRunner,
    ) -> Result<Self, Error> {
        let plain = Self { builder, arch, emulator: None };
        if !arch.is_foreign() {
            return Ok(plain);
        }
        let (program, scratch) = (work.join("program"), work.join("scratch"));
        let written = std::fs::write(&program, crate::elf::empty_program(arch))
            .and_then(|()| std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)))
            .and_then(|()| std::fs::create_dir(&scratch));
        written.map_err(Error::io("write to", work))?;
        if plain.probe(&program, &scratch, runner).await?.success() {
            return Ok(plain);
        }
        let cannot = |why: String, hint| Error::CannotEmulate { arch, why, hint };
        let Some(emulator) = emulator(arch) else {
            return Err(cannot(format!("qemu-{}-static not found", arch.spec().uname), INSTALL_HINT));
        };
        if builder == Builder::RootOfContainer {
            return Err(cannot(
                "binfmt_misc has no emulator, and namespaces are not permitted".to_owned(),
                REGISTER_HINT,
            ));
        }
        let registering = Self { emulator: Some(emulator), ..plain };
        match registering.probe(&program, &scratch, runner).await? {
            exit if exit.success() => Ok(registering),
            exit => Err(cannot(
                exit.output_tail.lines().next().map_or_else(|| exit.to_string(), str::to_owned),
                REGISTER_HINT,
            )),
        }
    }

    async fn probe(&self, program: &Utf8Path, scratch: &Utf8Path, runner: &dyn ToolRunner) -> Result<ToolExit, Error> {
        let script = "cp \"$2\" \"$1/program\"\nexec chroot \"$1\" /program";
        let command = self.command("emulation probe", &Scratch::at(scratch), script, &[program.to_string()]);
        let exit = runner.run(command.deadline(PROBE_DEADLINE)).await;
        exit.map_err(|source| Error::Tool { doing: format!("run a program for {}", self.arch), source })
    }

    /// As [`Builder::command`].
    pub(crate) fn command(&self, name: &str, scratch: &Scratch<'_>, script: &str, args: &[String]) -> ToolCommand {
        let mut script = script.to_owned();
        if let Some(emulator) = &self.emulator {
            let (folder, entry) =
                ("/proc/sys/fs/binfmt_misc", shell_words::quote(&entry(self.arch, emulator)).into_owned());
            script =
                format!("mount -t binfmt_misc binfmt_misc {folder}\nprintf %s {entry} > {folder}/register\n{script}");
            // The binfmt_misc that root mounts is the host's, unless it has a user namespace.
            if self.builder != Builder::User {
                script = format!("script={}\n{IN_USER_NAMESPACE}", shell_words::quote(&script));
            }
        }
        let mut command = self.builder.command(name, scratch, &script, args);
        if self.arch.is_foreign() {
            command.env.push(("QEMU_CPU".to_owned(), self.arch.spec().emulated_cpu.to_owned()));
        }
        command
    }
}

/// The entry for executables and shared objects of an architecture (Linux, `Documentation/admin-guide/binfmt-misc.rst`). With
/// `F`, the emulator is opened at once, and so also works in a chroot.
fn entry(arch: Arch, emulator: &Utf8Path) -> String {
    let escaped = |bytes: &[u8]| bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect::<Vec<_>>().concat();
    let mut mask = [0xff; 20];
    // Any ABI, and both kinds of file.
    (mask[7], mask[16]) = (0, 0xfe);
    format!(":harness:M::{}:{}:{emulator}:PF", escaped(&crate::elf::empty_program(arch)[..20]), escaped(&mask))
}
