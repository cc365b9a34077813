//! Saves the memory of a paused VM to a file, and starts another QEMU from that file, in which the guest continues.
//!
//! QEMU calls both directions migration. It is handed the open file, as it opens none itself.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt as _;
use std::time::Duration;

use camino::Utf8Path;
use serde_json::{Value, json};
use tokio::sync::broadcast::error::RecvError;

use crate::VmSpec;
use crate::error::Error;
use crate::vm::{QMP_TIMEOUT, Vm, VmEvent, VmExit, VmHost};

/// The migration bandwidth limit in bytes per second. QEMU's default is meant for networks.
const BYTES_PER_S_MAX: u64 = 64 << 30;
/// How soon QEMU is asked again whether a migration has ended.
const ASK_AGAIN: Duration = Duration::from_millis(2);
/// From this version on, plain files are handed over as a set of descriptors (QEMU, `docs/about/deprecated.rst`).
const FILES_BY_SET: (u64, u64) = (9, 1);
/// The number of that set: those of the VM's own files begin at 0 and are no more than a few dozen.
const SET: u64 = 1000;
/// How long a migration may take to end once it is cancelled. It may be in the middle of a write to a slow disk.
const CANCEL_MAX: Duration = Duration::from_secs(60);
/// How long a QEMU that has failed to load a state may take to exit.
const STOP_GRACE: Duration = Duration::from_secs(1);
/// The options of a QEMU that waits for a saved state, with its virtual CPUs stopped.
pub(crate) const INCOMING: [&str; 3] = ["-S", "-incoming", "defer"];

/// Where the RAM of a saved guest is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ram {
    /// In the migration stream, with the state of the devices.
    InStream,
    /// In a separate file: see [`crate::clone`].
    InOwnFile,
}

impl Vm {
    /// Starts QEMU with the memory that [`Vm::save_memory`] has written for the same machine. Its virtual CPUs stay
    /// stopped until [`Vm::resume`].
    ///
    /// # Errors
    /// As [`Vm::start`]; [`Error::StateRejected`] if the saved memory does not match the machine or the host.
    pub async fn start_with_memory<'a>(
        spec: VmSpec,
        memory: &Utf8Path,
        host: impl Into<VmHost<'a>>,
    ) -> Result<Self, Error> {
        let stream = open_file(memory, OpenOptions::new().read(true)).await?;
        Self::launch(spec, host.into(), INCOMING.map(String::from).into(), None)
            .await?
            .load(stream, Ram::InStream)
            .await
    }

    /// Loads a saved state into a QEMU that was started with [`INCOMING`].
    pub(crate) async fn load(self, stream: File, ram: Ram) -> Result<Self, Error> {
        match self.migrate("migrate-incoming", stream, ram).await {
            Ok(()) => Ok(self),
            Err(error) => {
                // The caller may start another VM on the same sockets.
                let _ = self.stop(STOP_GRACE).await;
                Err(refused(error))
            }
        }
    }

    /// Stops the virtual CPUs. All guest writes have then reached the disk files. Returns whether the CPUs were
    /// running. A limit on its CPU time ends, since it would slow down saving.
    pub async fn pause(&self) -> Result<bool, Error> {
        self.limiter.end();
        let ran = self.execute("query-status", Value::Null).await?["running"] == true;
        self.execute("stop", Value::Null).await?;
        Ok(ran)
    }

    /// Resumes the virtual CPUs. A save in progress is cancelled first, since QEMU would stop them again when it
    /// completes.
    pub async fn resume(&self) -> Result<(), Error> {
        self.stop_saving().await?;
        self.execute("cont", Value::Null).await.map(drop)
    }

    /// Cancels a memory save that is in progress. The virtual CPUs stay stopped.
    ///
    /// # Errors
    /// As [`Vm::execute`]; [`Error::Memory`] if the save does not stop in time.
    pub async fn stop_saving(&self) -> Result<(), Error> {
        let result = tokio::time::timeout(CANCEL_MAX, self.cancel_migration()).await;
        result.unwrap_or_else(|_| Err(self.migration_timeout(CANCEL_MAX)))
    }

    /// Cancels a migration that is under way, and waits for its end.
    async fn cancel_migration(&self) -> Result<(), Error> {
        // Subscribed before QEMU is asked, so that no change is missed in between.
        let mut events = self.events.subscribe();
        let mut cancelled = false;
        while is_under_way(&self.execute("query-migrate", Value::Null).await?) {
            self.execute("migrate_cancel", Value::Null).await?;
            cancelled = true;
            loop {
                match events.recv().await {
                    Ok(VmEvent::Exited(exit)) => return Err(exit.into()),
                    Ok(event) if migration_status(&event).is_none() => {}
                    // The status has changed, or events were lost. Either way, query again.
                    _ => break,
                }
            }
        }
        if cancelled { self.migration_ended().await } else { Ok(()) }
    }

    fn migration_timeout(&self, limit: Duration) -> Error {
        let what = format!("did not finish a migration within {} s", limit.as_secs());
        Error::Memory { vm: self.name().to_owned(), what }
    }

    /// Writes the memory and the devices' state into a new file. The VM must be paused.
    ///
    /// # Errors
    /// [`Error::Memory`] with QEMU's reason; otherwise as [`Vm::execute`].
    pub async fn save_memory(&self, memory: &Utf8Path) -> Result<(), Error> {
        self.save(memory, Ram::InStream).await
    }

    /// Writes a migration stream into a new file.
    pub(crate) async fn save(&self, path: &Utf8Path, ram: Ram) -> Result<(), Error> {
        let file = open_file(path, OpenOptions::new().write(true).create_new(true).mode(0o600)).await?;
        self.execute("migrate-set-parameters", json!({ "max-bandwidth": BYTES_PER_S_MAX })).await?;
        self.migrate("migrate", file, ram).await?;
        self.migration_ended().await
    }

    /// Waits until the VM can be resumed. That is a moment after QEMU has reported the migration as completed, and no event announces it.
    async fn migration_ended(&self) -> Result<(), Error> {
        let ended = async {
            while self.execute("query-status", Value::Null).await?["status"] == "finish-migrate" {
                tokio::time::sleep(ASK_AGAIN).await;
            }
            Ok(())
        };
        tokio::time::timeout(QMP_TIMEOUT, ended).await.unwrap_or_else(|_| Err(self.migration_timeout(QMP_TIMEOUT)))
    }

    /// Runs a migration to or from a file, and waits for it to finish.
    async fn migrate(&self, command: &str, file: File, ram: Ram) -> Result<(), Error> {
        // A capability persists across migrations, so it is always set explicitly.
        let capabilities = json!({ "capabilities": [
            { "capability": "events", "state": true },
            { "capability": "x-ignore-shared", "state": ram == Ram::InOwnFile },
        ] });
        self.execute("migrate-set-capabilities", capabilities).await?;
        let uri = self.hand_over(file).await?;
        let mut events = self.events.subscribe();
        let begun = self.execute(command, json!({ "uri": uri })).await;
        if uri == file_of_set() {
            // The migration now has its own descriptor. The one left in the set would keep the file's space from being
            // freed.
            self.execute("remove-fd", json!({ "fdset-id": SET })).await?;
        }
        begun?;
        loop {
            let event = match events.recv().await {
                Ok(VmEvent::Exited(exit)) => return Err(exit.into()),
                Err(RecvError::Closed) => return Err(self.died().await.into()),
                Err(RecvError::Lagged(_)) => continue,
                Ok(event) => event,
            };
            match migration_status(&event) {
                Some("completed") => return Ok(()),
                Some("failed" | "cancelled") => {
                    let answer = self.execute("query-migrate", Value::Null).await?;
                    let why = answer["error-desc"].as_str().unwrap_or("no reason given");
                    return Err(Error::Memory {
                        vm: self.name().to_owned(),
                        what: format!("aborted {command}: {why}"),
                    });
                }
                _ => {}
            }
        }
    }

    /// Passes an open file to QEMU, and returns its migration URI.
    async fn hand_over(&self, file: File) -> Result<String, Error> {
        let version = &self.qmp().greeting()["QMP"]["version"]["qemu"];
        let number = |part: &str| version[part].as_u64().unwrap_or_default();
        let (command, arguments, uri) = if (number("major"), number("minor")) >= FILES_BY_SET {
            ("add-fd", json!({ "fdset-id": SET }), file_of_set())
        } else {
            ("getfd", json!({ "fdname": "memory" }), "fd:memory".to_owned())
        };
        let handed = self.qmp().hand_over(command, arguments, Some(file), QMP_TIMEOUT).await;
        handed.map_err(|source| Error::Qmp { vm: self.name().to_owned(), source })?;
        Ok(uri)
    }
}

/// The URI by which a migration finds the file in the set of descriptors.
fn file_of_set() -> String {
    format!("file:/dev/fdset/{SET}")
}

/// The new status of a migration, if the event reports one.
fn migration_status(event: &VmEvent) -> Option<&str> {
    match event {
        VmEvent::Other { name, data } if name == "MIGRATION" => data["status"].as_str(),
        _ => None,
    }
}

/// Whether the answer to `query-migrate` shows a migration in progress (QAPI `MigrationStatus`). There is no status
/// before the first migration.
fn is_under_way(answer: &Value) -> bool {
    !matches!(answer["status"].as_str(), None | Some("none" | "completed" | "failed" | "cancelled"))
}

/// Converts an error from loading saved memory into a rejection. QEMU exits with an error if it finds a mismatch itself,
/// and fails an assertion if KVM refuses a register (QEMU, `target/i386/kvm/kvm.c`). A QEMU that another process has
/// ended did not reject anything: it was killed, or has exited with code 0.
fn refused(error: Error) -> Error {
    match error {
        Error::VmExited(exit) if exit.exit.is_crash() || exit.exit.code.is_some_and(|code| code != 0) => {
            Error::StateRejected { why: last_words(&exit), vm: exit.name }
        }
        Error::Memory { vm, what } => Error::StateRejected { vm, why: what },
        other => other,
    }
}

/// QEMU's messages without their times and the program's name, and how it ended, in one line.
fn last_words(exit: &VmExit) -> String {
    let messages = exit.stderr_tail.lines().map(|line| match line.split_once(": ") {
        Some((program, message)) if program.contains("qemu") => message.trim(),
        _ => line.trim(),
    });
    let ending = exit.exit.to_string();
    messages.filter(|message| !message.is_empty()).chain([ending.as_str()]).collect::<Vec<_>>().join("; ")
}

/// Opens a file on a blocking thread, since its disk may stall.
pub(crate) async fn open_file(path: &Utf8Path, options: &mut OpenOptions) -> Result<File, Error> {
    let (path, options) = (path.to_owned(), options.clone());
    let open = move || options.open(&path).map_err(|source| Error::Io { action: "open", path, source });
    let opened = tokio::task::spawn_blocking(open).await;
    opened.unwrap_or_else(|_| Err(Error::ShuttingDown { name: "a file reader".to_owned() }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::ExitInfo;

    #[test]
    fn migration_status_decides_whether_it_is_in_progress() {
        for over in [json!({}), json!({ "status": "completed" }), json!({ "status": "cancelled" })] {
            assert!(!is_under_way(&over), "{over}");
        }
        for going_on in ["setup", "active", "device", "cancelling"] {
            assert!(is_under_way(&json!({ "status": going_on })), "{going_on}");
        }
    }

    #[test]
    fn a_qemu_that_fails_or_aborts_has_rejected_its_memory_but_not_one_that_was_ended() {
        let ended = |code, signal| {
            let stderr_tail = "2026-01-02T03:04:05.678Z qemu-kvm: error: failed to set MSR 0x345\n".to_owned();
            refused(VmExit { name: "a".to_owned(), exit: ExitInfo { code, signal }, stderr_tail }.into())
        };
        let rejected = "VM a: QEMU rejected the saved memory state: error: failed to set MSR 0x345";
        assert_eq!(ended(Some(1), None).to_string(), format!("{rejected}; exited 1"));
        assert_eq!(ended(None, Some(6)).to_string(), format!("{rejected}; killed by signal 6"));
        assert!(matches!(ended(None, Some(9)), Error::VmExited(_)));
        assert!(matches!(ended(Some(0), None), Error::VmExited(_)), "as after SIGTERM");
    }
}
