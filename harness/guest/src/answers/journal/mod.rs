//! Parses lines of `journalctl -o json`, and determines who wrote each entry.
//!
//! Field names, message ids and the JSON format are systemd's: `systemd.journal-fields(7)`, `sd-messages.h` /
//! `systemd.catalog`, `journalctl(1)`. With `-o json`, text fields are strings, non-UTF-8 fields are byte arrays,
//! fields over 4096 bytes are null unless `--all` is given, and repeated fields are arrays of these.
//!
//! Fields that begin with `_` are trusted: journald sets them from the sender's kernel credentials, and strips them
//! from what a client sends. The client controls all other fields. An entry's writer is derived from trusted fields,
//! and for kernel messages also from the facility, which no process can forge there. Known limitation: a process with
//! CAP_SYS_ADMIN can send another process's credentials, and journald believes the kernel. Such a process could just as
//! well stop and start the unit.

use serde_json::{Map, Value};

/// Maximum length of a message. With the queue and the other field limits, this bounds the memory of a node's journal.
pub const MESSAGE_MAX_BYTES: usize = 16 * 1024;
/// Maximum length of any other field. Programs choose their own identifier.
const FIELD_MAX_BYTES: usize = 256;
/// Maximum length of a cursor (systemd's take about 200 bytes). Longer ones are rejected, since a truncated cursor is
/// useless.
const CURSOR_MAX_BYTES: usize = 1024;
/// Maximum length of an entry's display name. systemd's unit names are only longer if they are escaped paths.
const DISPLAY_NAME_MAX_CHARS: usize = 64;

/// The fields to request with journalctl's `--output-fields`.
pub const FIELDS: &str = "MESSAGE,MESSAGE_ID,PRIORITY,SYSLOG_IDENTIFIER,SYSLOG_FACILITY,UNIT,_SYSTEMD_UNIT,_PID,\
_UID,_COMM,_TRANSPORT,EXIT_CODE,EXIT_STATUS,COMMAND,N_RESTARTS,JOB_RESULT,UNIT_RESULT";

/// Message ids of the manager's own messages (`sd-messages.h`; the same in `systemd.catalog` of systemd 252).
pub mod message_id {
    /// A start of a unit has begun.
    pub const UNIT_STARTING: &str = "7d4958e842da4a758f6c1cdc7b36dcc5";
    /// A running unit is being stopped on request. An exit that systemd answers with a restart has no such message.
    pub const UNIT_STOPPING: &str = "de5b426a63be47a7b6ac3eaac82e2f6f";
    /// A start job has finished successfully.
    pub const UNIT_STARTED: &str = "39f53479d3a045ac8e11786248231fbf";
    /// A start job has failed.
    pub const UNIT_FAILED: &str = "be02cf6855d2428ba40df7e9d022f03d";
    /// A unit has entered the failed state, by itself.
    pub const UNIT_FAILURE_RESULT: &str = "d9b373ed55a64feb8242e02dbe79a49c";
    /// A process of a unit has exited (`EXIT_CODE`, `EXIT_STATUS`).
    pub const UNIT_PROCESS_EXIT: &str = "98e322203f7a4ed290d09fe03c09fe15";
    /// An automatic restart has been scheduled (`N_RESTARTS`).
    pub const UNIT_RESTART_SCHEDULED: &str = "5eb03494b6584870a536b337290809b3";
}

/// Who wrote an entry, as far as journald and the kernel vouch for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Origin {
    /// PID 1 of the guest, via journald's native protocol. Its messages in the kernel log from before journald runs are
    /// [`Origin::Other`], since any process can write there.
    Systemd,
    /// The kernel itself: not a process that has written to `/dev/kmsg`.
    Kernel,
    /// A process of this unit.
    Unit(String),
    /// Neither journald nor the kernel vouches for the writer.
    #[default]
    Other,
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Systemd => f.write_str("systemd"),
            Self::Kernel => f.write_str("the kernel"),
            Self::Unit(unit) => f.write_str(&sanitize_name(unit)),
            Self::Other => f.write_str("other sources"),
        }
    }
}

/// One entry of a guest's journal.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct JournalEntry {
    /// Microseconds since the epoch, by the guest's clock.
    pub realtime_us: u64,
    /// Microseconds since the guest's boot.
    pub monotonic_us: u64,
    /// For systemd's entries, the unit they are about (`UNIT`). Otherwise, the unit that wrote it (`_SYSTEMD_UNIT`).
    pub unit: Option<String>,
    /// `SYSLOG_IDENTIFIER`: what the writer calls itself. See [`JournalEntry::display_name`].
    pub identifier: Option<String>,
    /// The process that wrote it.
    pub pid: Option<u32>,
    /// 0 (emergency) to 7 (debug).
    pub priority: Option<u8>,
    /// `MESSAGE_ID`, 32 hex digits: see [`message_id`].
    pub message_id: Option<String>,
    /// The text, with invalid UTF-8 replaced, truncated to 16 KiB.
    pub message: String,
    /// Whether the text was truncated, or omitted by journalctl because of its length.
    pub message_cut: bool,
    /// `exited`, `killed` or `dumped`, of a process of the unit.
    pub exit_code: Option<String>,
    /// Exit status or signal, of a process of the unit. systemd writes a number, or a name for a signal.
    pub exit_status: Option<String>,
    /// `N_RESTARTS`: how often the unit has been restarted.
    pub restarts: Option<u32>,
    /// `JOB_RESULT`: `done`, `failed`, `timeout`, ….
    pub job_result: Option<String>,
    /// `kernel`, `journal`, `stdout`, `syslog`, ….
    pub transport: Option<String>,
    /// The entry's place in the journal.
    pub cursor: String,
    /// Private, so that only this module decides who wrote an entry.
    origin: Origin,
}

impl JournalEntry {
    /// Reads one line of `journalctl -o json`.
    ///
    /// # Errors
    /// The line is not a JSON object, or lacks a cursor or a time.
    pub fn parse(line: &[u8]) -> Result<JournalEntry, String> {
        let value: Value = serde_json::from_slice(line).map_err(|e| e.to_string())?;
        let Value::Object(fields) = value else { return Err("not a JSON object".into()) };
        let field = |name: &str| fields.get(name).and_then(text);
        let short = |name: &str| field(name).map(shortened);
        let number = |name: &str| field(name).and_then(|t| t.parse::<u64>().ok());
        let cursor =
            field("__CURSOR").filter(|cursor| cursor.len() <= CURSOR_MAX_BYTES).ok_or("__CURSOR is missing")?;
        let realtime_us = number("__REALTIME_TIMESTAMP").ok_or("__REALTIME_TIMESTAMP is missing")?;
        let mut message = field("MESSAGE").unwrap_or_default();
        let mut message_cut = fields.get("MESSAGE").is_some_and(Value::is_null);
        if message.len() > MESSAGE_MAX_BYTES {
            message.truncate(message.floor_char_boundary(MESSAGE_MAX_BYTES));
            // Frees the memory of what was cut off.
            message.shrink_to_fit();
            message_cut = true;
        }
        let origin = origin(&fields);
        let unit = match &origin {
            Origin::Systemd => short("UNIT"),
            Origin::Unit(unit) => Some(unit.clone()),
            Origin::Kernel | Origin::Other => None,
        };
        Ok(JournalEntry {
            realtime_us,
            monotonic_us: number("__MONOTONIC_TIMESTAMP").unwrap_or_default(),
            unit,
            identifier: short("SYSLOG_IDENTIFIER"),
            pid: number("_PID").and_then(|n| u32::try_from(n).ok()),
            priority: number("PRIORITY").and_then(|n| u8::try_from(n).ok()),
            message_id: short("MESSAGE_ID"),
            message,
            message_cut,
            exit_code: short("EXIT_CODE"),
            exit_status: short("EXIT_STATUS"),
            restarts: number("N_RESTARTS").and_then(|n| u32::try_from(n).ok()),
            job_result: short("JOB_RESULT"),
            transport: short("_TRANSPORT"),
            cursor,
            origin,
        })
    }

    /// Parses a line that was too long to be read completely. Only the entry's cursor and timestamps are known.
    pub fn of_cut_line(line: &[u8]) -> Option<JournalEntry> {
        let head = String::from_utf8_lossy(line);
        let value = |name: &str| {
            let rest = head.split_once(&format!("\"{name}\":\""))?.1;
            rest.split_once('"').map(|(value, _)| value.to_owned())
        };
        let number = |name: &str| value(name).and_then(|text| text.parse::<u64>().ok());
        Some(JournalEntry {
            cursor: value("__CURSOR").filter(|cursor| cursor.len() <= CURSOR_MAX_BYTES)?,
            realtime_us: number("__REALTIME_TIMESTAMP")?,
            monotonic_us: number("__MONOTONIC_TIMESTAMP").unwrap_or_default(),
            message_cut: true,
            ..JournalEntry::default()
        })
    }

    /// Who wrote the entry.
    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    /// The entry's display name: the writer's own identifier, unless that belongs to another program.
    ///
    /// Only systemd and the kernel are shown as `systemd` and `kernel`. No guest program is shown under the name of a
    /// host program (QEMU, the switches, this harness). The name is always one word.
    pub fn display_name(&self) -> String {
        match &self.origin {
            Origin::Systemd => "systemd".to_owned(),
            Origin::Kernel => "kernel".to_owned(),
            origin => {
                let unit = match origin {
                    Origin::Unit(unit) => Some(unit.as_str()),
                    _ => None,
                };
                let names = [self.identifier.as_deref(), unit].into_iter().flatten().map(sanitize_name);
                let mut own = names.filter(|name| !name.is_empty() && !is_reserved_name(name, unit));
                let unnamed = if self.transport.as_deref() == Some("kernel") { "kmsg" } else { "unknown" };
                own.next().unwrap_or_else(|| unnamed.to_owned())
            }
        }
    }

    /// Whether this is a fatal message (klog severity F) with which a Kubernetes program exits:
    /// `F1121 02:44:00.872970       1 server.go:205] leaderelection lost`.
    pub fn is_klog_fatal(&self) -> bool {
        let head = self.message.as_bytes().get(..6);
        head.is_some_and(|head| head[0] == b'F' && head[1..5].iter().all(u8::is_ascii_digit) && head[5] == b' ')
    }

    /// Whether the kubelet in k3s reports here that it has given up on its node, which will then never become Ready.
    ///
    /// A kubelet tries for about 25 s to create its node's CSINode object, which fails while an overloaded API server
    /// has not registered the node. It then exits in order to be restarted (`csi_plugin.go`). Inside k3s this is a
    /// panic, which the kubelet catches (`--really-crash-for-testing` is off), so k3s keeps running.
    pub fn kubelet_gave_up(&self) -> bool {
        self.is_klog_fatal() && self.k3s_says(k3s::log_lines::KUBELET_GAVE_UP)
    }

    /// Whether a process of a k3s unit wrote this.
    pub fn is_from_k3s(&self) -> bool {
        matches!(&self.origin, Origin::Unit(unit) if k3s::units::is_k3s(unit))
    }

    /// Whether a process of a k3s unit wrote this, and it contains `text`.
    pub fn k3s_says(&self, text: &str) -> bool {
        self.is_from_k3s() && self.message.contains(text)
    }

    /// Whether this is a message with which a Go program exits.
    pub fn is_fatal(&self) -> bool {
        self.is_klog_fatal() || k3s::log_lines::is_fatal(&self.message)
    }

    fn about(&self, id: &str, unit: &str) -> bool {
        self.origin == Origin::Systemd && self.message_id.as_deref() == Some(id) && self.unit.as_deref() == Some(unit)
    }

    /// Whether this is systemd's message that it is starting `unit`.
    pub fn unit_starting(&self, unit: &str) -> bool {
        self.about(message_id::UNIT_STARTING, unit)
    }

    /// Whether this is systemd's message that it is stopping `unit` on request.
    pub fn unit_stopping(&self, unit: &str) -> bool {
        self.about(message_id::UNIT_STOPPING, unit)
    }

    /// Whether this is systemd's message that `unit` has started.
    pub fn unit_started(&self, unit: &str) -> bool {
        self.about(message_id::UNIT_STARTED, unit)
    }

    /// Whether this is systemd's message that a start of `unit` failed, or that `unit` failed by itself.
    pub fn unit_failed(&self, unit: &str) -> bool {
        self.about(message_id::UNIT_FAILED, unit) || self.about(message_id::UNIT_FAILURE_RESULT, unit)
    }

    /// Whether this is systemd's message that a process of `unit` exited: see [`JournalEntry::exit_status`].
    pub fn process_exited(&self, unit: &str) -> bool {
        self.about(message_id::UNIT_PROCESS_EXIT, unit)
    }

    /// Whether this is systemd's message that `unit` will be restarted: see [`JournalEntry::restarts`].
    pub fn restart_scheduled(&self, unit: &str) -> bool {
        self.about(message_id::UNIT_RESTART_SCHEDULED, unit)
    }
}

/// Detects from systemd's messages when a unit's program has exited.
///
/// systemd only logs a process exit if it failed. k3s exits with status 0 if one of its components fails (since 1.32.10
/// and 1.34.2). The scheduled restart is then the first sign of the exit.
#[derive(Clone, Copy, Debug, Default)]
pub struct Exits {
    /// Whether the exit that precedes the next restart has been seen.
    exit_seen: bool,
}

impl Exits {
    /// Whether this entry is the first to show that the program of `unit` has exited.
    pub fn observe(&mut self, entry: &JournalEntry, unit: &str) -> bool {
        if entry.process_exited(unit) {
            self.exit_seen = true;
            return true;
        }
        let restarts = entry.restart_scheduled(unit);
        let is_first = restarts && !self.exit_seen;
        self.exit_seen &= !restarts && !entry.unit_started(unit);
        is_first
    }
}

/// Determines the writer from the fields that journald sets. A missing or repeated field proves nothing.
fn origin(fields: &Map<String, Value>) -> Origin {
    let trusted = |name: &str| fields.get(name).and_then(Value::as_str);
    let is = |name: &str, value: &str| trusted(name) == Some(value);
    match trusted("_TRANSPORT") {
        // The kernel keeps facility 0 for itself: what a process writes to /dev/kmsg gets another one.
        Some("kernel") if is("SYSLOG_FACILITY", "0") && is("SYSLOG_IDENTIFIER", "kernel") => return Origin::Kernel,
        Some("kernel") => return Origin::Other,
        Some("journal") if is("_PID", "1") && is("_UID", "0") && is("_COMM", "systemd") => return Origin::Systemd,
        _ => {}
    }
    trusted("_SYSTEMD_UNIT").map_or(Origin::Other, |unit| Origin::Unit(shortened(unit.to_owned())))
}

/// Reduces an identifier to one short word, so that no log reader mistakes it for more than a name.
fn sanitize_name(chosen: &str) -> String {
    let plain = |c: char| if c.is_alphanumeric() || "._@+()/-".contains(c) { c } else { '_' };
    chosen.chars().take(DISPLAY_NAME_MAX_CHARS).map(plain).collect()
}

/// Whether a name belongs to systemd, the kernel or a host program, or to k3s or etcd while the entry is from another
/// unit.
fn is_reserved_name(name: &str, unit: Option<&str>) -> bool {
    use verdict::SourceKind::{Etcd, Harness, K3s, Kernel, Qemu, Systemd, Vde};
    let of = verdict::dialect::program::of_unit;
    match of(name) {
        Some(Systemd | Kernel | Qemu | Vde | Harness) => true,
        claimed @ Some(K3s | Etcd) => {
            unit.and_then(|unit| of(unit.strip_suffix(".service").unwrap_or(unit))) != claimed
        }
        _ => false,
    }
}

/// Truncates a field that is shown next to a message to one line of at most 256 bytes.
fn shortened(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(FIELD_MAX_BYTES));
    text.replace(['\n', '\r'], " ")
}

/// A field's text: a string, an array of bytes, or the first of several values.
fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Array(items) if items.iter().all(Value::is_number) && !items.is_empty() => {
            let bytes: Vec<u8> = items.iter().filter_map(|n| n.as_u64().and_then(|n| u8::try_from(n).ok())).collect();
            Some(String::from_utf8_lossy(&bytes).into_owned())
        }
        Value::Array(items) => items.first().and_then(text),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
