//! Reads and writes the ledger's files. A [`LockedLedger`] holds this user's lock and, if available, the lock shared by
//! all users.
//!
//! Reading the ledger takes bounded time, whatever other users have put there: the number of folder entries, the number
//! of claims and the size of each claim are limited, and opening another user's file never blocks. Anything skipped is
//! reported as a warning.
//!
//! A user's folder contains the user's lock, `lock`, and a file `NUMBER-LAB` for each claim. NUMBER is one more than
//! the highest number among the live claims seen when the claim was made.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use jiff::Timestamp;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use super::folders::{self, Places};
use super::lock::{LockedClaim, is_held};
use super::{Claim, Entry, Ledger, LedgerError, MAX_CLAIMS};

/// Maximum size of a claim file.
const MAX_CLAIM_BYTES: u64 = 64 * 1024;

/// How long to wait for this user's lock. A process holds it for milliseconds, unless it was stopped or is stuck.
const OWN_LOCK_MAX: Duration = Duration::from_secs(5);

/// Maximum number of entries scanned in a user's folder.
const MAX_ENTRIES: usize = 1024;
/// Maximum number of claims read from one folder of another user.
const MAX_CLAIMS_OF_OTHER: usize = 32;

/// The largest number that another user's claim can have, so that the number after it cannot overflow.
const MAX_NUMBER: u64 = 1 << 48;
/// Maximum vCPUs that a lab can request: the maximum nodes per scenario times the maximum vCPUs per node.
const MAX_VCPUS: u32 = 9 * 64;
/// Maximum memory that a lab can request, in MiB: the maximum nodes per scenario times the maximum memory per node.
const MAX_MEMORY_MIB: u64 = 9 * 65_536;

/// The sort key of a claim: its number, its user's id, and its file's path.
pub(super) type Order<'a> = (u64, u32, &'a str);

/// A claim in the ledger whose owner is running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Claimed {
    pub(super) number: u64,
    pub(super) path: Utf8PathBuf,
    pub(super) entry: Entry,
    pub(super) user: u32,
}

impl Claimed {
    /// Its sort key. Two claims that could not see each other may have the same number; the user id then breaks the
    /// tie.
    pub(super) fn order(&self) -> Order<'_> {
        (self.number, self.user, self.path.as_str())
    }

    pub(super) fn open(&self) -> io::Result<File> {
        if self.entry.user.is_some() {
            folders::open_owned_by(self.user, &self.path)
        } else {
            open_claim(&self.path, false)
        }
    }
}

/// A claim that is in force for as long as this value lives.
#[derive(Debug)]
pub struct Ticket {
    claim: Claim,
    /// The claim's entry in the ledger; `None` if the run continues without the ledger.
    entered: Option<Entered>,
}

/// This process's entry in the ledger, with its locked file.
#[derive(Debug)]
struct Entered {
    number: u64,
    path: Utf8PathBuf,
    entry: Entry,
    file: LockedClaim,
}

impl Ticket {
    #[must_use]
    pub fn claim(&self) -> &Claim {
        &self.claim
    }

    /// Whether the claim is in the ledger, where other labs see it. It is not if the ledger could not be used.
    #[must_use]
    pub fn is_entered(&self) -> bool {
        self.entered.is_some()
    }

    /// A ticket for a run that continues without the ledger.
    pub(super) fn alone(claim: Claim) -> Self {
        Self { claim, entered: None }
    }

    /// Its sort key, as a claim of `user`. A claim that is not in the ledger sorts last.
    pub(super) fn order(&self, user: u32) -> Order<'_> {
        self.entered.as_ref().map_or(Self::LAST, |entered| (entered.number, user, entered.path.as_str()))
    }

    /// The key that sorts after all claims.
    pub(super) const LAST: Order<'static> = (u64::MAX, u32::MAX, "");

    #[cfg(test)]
    pub(super) fn number(&self) -> u64 {
        self.order(0).0
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        // The file is removed before its lock is released: a process that is woken by the lock finds the claim gone.
        if let Err(error) = fs::remove_file(&self.path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %self.path, %error, "failed to remove a claim from the ledger; it will be ignored");
        }
    }
}

/// The ledger, locked against this user's other processes and, where possible, against those of all users
/// ([`folders::common_lock`]).
pub(super) struct LockedLedger {
    ledger: Ledger,
    dir: Utf8PathBuf,
    user: u32,
    /// Why the common lock could not be acquired.
    unlocked: Option<String>,
    // Declared before `_lock`, so that it is released first.
    _common: Option<Flock<File>>,
    _lock: Flock<File>,
}

impl LockedLedger {
    /// Acquires the ledger's locks. Blocks while another process holds them: usually for milliseconds, at most for a
    /// few seconds.
    pub(super) fn open(ledger: &Ledger) -> Result<Self, LedgerError> {
        folders::prepare(&ledger.root)?;
        let dir = folders::own(ledger)?;
        let path = dir.join("lock");
        let file = open_claim(&path, true).map_err(|source| io_error("open", &path, source))?;
        let lock = folders::lock_within(file, OWN_LOCK_MAX).map_err(|source| io_error("lock", &path, source))?;
        let (common, unlocked) = match folders::common_lock(&ledger.root) {
            Ok(lock) => (Some(lock), None),
            Err(why) => (None, Some(why)),
        };
        let user = nix::unistd::geteuid().as_raw();
        Ok(Self { ledger: ledger.clone(), dir, user, unlocked, _common: common, _lock: lock })
    }

    /// The user whose lock this is.
    pub(super) fn user(&self) -> u32 {
        self.user
    }

    /// The claims whose owners are running, in order.
    pub(super) fn living(&self) -> Result<LivingClaims, LedgerError> {
        let mut read = with_others(self.own_living()?, folders::places(&self.ledger)?);
        read.warnings.extend(self.unlocked.clone());
        Ok(read)
    }

    /// This user's claims whose owners are running. Stale claims are removed.
    fn own_living(&self) -> Result<Vec<Claimed>, LedgerError> {
        let entries = self.dir.read_dir_utf8().map_err(|source| io_error("read", &self.dir, source))?;
        let mut living = Vec::new();
        let named = entries.take(MAX_ENTRIES).filter_map(|entry| {
            let entry = entry.ok()?;
            Some((parse_claim_number(entry.file_name())?, entry.into_path()))
        });
        for (number, path) in named.take(MAX_CLAIMS) {
            let mut file = match open_claim(&path, false) {
                Ok(file) => file,
                // Its owner has just exited.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(source) => return Err(io_error("open", &path, source)),
            };
            let mut text = String::new();
            let read = (&mut file).take(MAX_CLAIM_BYTES).read_to_string(&mut text);
            if !is_held(&file).map_err(|source| io_error("check the lock on", &path, source))? {
                // The claim's owner has exited. Only remove a file that contains a claim, in case this is not the
                // ledger's folder.
                if read.is_ok() && is_claim(&path, &text) {
                    remove(&path)?;
                }
                continue;
            }
            read.map_err(|source| io_error("read", &path, source))?;
            let mut entry: Entry =
                serde_json::from_str(&text).map_err(|error| io_error("parse", &path, io::Error::other(error)))?;
            entry.user = None;
            living.push(Claimed { number, path, entry, user: self.user });
        }
        Ok(living)
    }

    /// Adds a claim after `others`, which must have been read under this lock.
    pub(super) fn enter(&self, claim: Claim, admitted: bool, others: &[Claimed]) -> Result<Ticket, LedgerError> {
        // Do not continue from a very high number in another user's claim, since other users ignore claims above
        // MAX_NUMBER.
        let is_trusted = |claimed: &Claimed| claimed.entry.user.is_none() || claimed.number < MAX_NUMBER / 2;
        let last = others.iter().filter(|claimed| is_trusted(claimed)).map(|claimed| claimed.number).max();
        let number = last.unwrap_or(0) + 1;
        let path = self.dir.join(format!("{number:010}-{}", claim.lab));
        let file = open_claim(&path, true).map_err(|source| io_error("create", &path, source))?;
        let file = LockedClaim::take(file).map_err(|source| io_error("lock", &path, source))?;
        // Other users must be able to read the claim, whatever the umask.
        file.set_permissions(fs::Permissions::from_mode(0o644))
            .map_err(|source| io_error("set the permissions of", &path, source))?;
        let (pid, since) = (std::process::id(), Timestamp::now());
        let entry = Entry {
            claim: claim.clone(),
            admitted,
            pid,
            since,
            memory_used_mib: None,
            user: None,
            waits_in_group: false,
            outside: Vec::new(),
        };
        let mut entered = Entered { number, path, entry, file };
        entered.write()?;
        Ok(Ticket { claim, entered: Some(entered) })
    }

    /// Marks a waiting claim as admitted. `self` is only needed as proof that the ledger is locked.
    pub(super) fn admit(&self, ticket: &mut Ticket) -> Result<(), LedgerError> {
        let _ = self;
        let Some(entered) = &mut ticket.entered else { return Ok(()) };
        entered.entry.admitted = true;
        entered.write()
    }

    /// Records, for other labs to see, whether a claim is waiting for memory that only its own control group lacks.
    pub(super) fn set_waits_in_group(&self, ticket: &mut Ticket, waits_in_group: bool) -> Result<(), LedgerError> {
        let _ = self;
        let Some(entered) = ticket.entered.as_mut().filter(|entered| entered.entry.waits_in_group != waits_in_group)
        else {
            return Ok(());
        };
        entered.entry.waits_in_group = waits_in_group;
        entered.write()
    }
}

impl Entered {
    /// Writes the entry in place, since a new file would need a new lock. A process that reads without the ledger's
    /// locks (because it has claimed nothing, or timed out on the common lock) may see a partial entry, and then
    /// ignores the claim for that read.
    fn write(&mut self) -> Result<(), LedgerError> {
        let io = |source| io_error("write", &self.path, source);
        let bytes = serde_json::to_vec(&self.entry).map_err(|error| io(io::Error::other(error)))?;
        let file: &mut File = &mut self.file;
        file.set_len(0).and_then(|()| file.rewind()).and_then(|()| file.write_all(&bytes)).map_err(io)
    }
}

/// The result of reading the ledger once.
#[derive(Debug, Default)]
pub(super) struct LivingClaims {
    /// The claims whose owners are running, in order.
    pub(super) claims: Vec<Claimed>,
    /// Warnings about what was ignored or left out.
    pub(super) warnings: Vec<String>,
}

/// Merges this user's claims with those of all other users, sorts them, and fills in the memory that their VMs use.
pub(super) fn with_others(own: Vec<Claimed>, places: Places) -> LivingClaims {
    let mut read = LivingClaims { claims: own, warnings: places.warnings };
    for (user, folder) in places.others {
        if read.claims.len() >= MAX_CLAIMS {
            read.warnings
                .push(format!("the ledger has more than {MAX_CLAIMS} active claims; the rest are not counted"));
            break;
        }
        add_claims_of_user(user, &folder, &mut read);
    }
    read.claims.sort_by(|a, b| a.order().cmp(&b.order()));
    if !read.claims.is_empty() {
        let taken = rss_mib_by_parent();
        for claimed in &mut read.claims {
            let pid = claimed.entry.pid;
            claimed.entry.memory_used_mib = user_of(pid).map(|_| taken.get(&pid).copied().unwrap_or(0));
        }
    }
    read
}

/// Adds another user's claims whose owners are running. Invalid claims are ignored with a warning, so that no user can
/// claim more than a lab can request.
fn add_claims_of_user(user: u32, folder: &Utf8Path, read: &mut LivingClaims) {
    let entries = match folder.read_dir_utf8() {
        Ok(entries) => entries,
        // The folder has just been removed.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return,
        Err(error) => {
            read.warnings.push(format!("the labs of user {user} are not counted: {folder}: {error}"));
            return;
        }
    };
    let (mut scanned, mut claims, mut ignored) = (0, 0, Vec::new());
    for entry in entries.filter_map(Result::ok) {
        scanned += 1;
        let number = parse_claim_number(entry.file_name());
        claims += usize::from(number.is_some());
        if scanned > MAX_ENTRIES || claims > MAX_CLAIMS_OF_OTHER {
            read.warnings.push(format!(
                "user {user} exceeds the ledger's limits ({MAX_ENTRIES} entries, {MAX_CLAIMS_OF_OTHER} claims); the \
                 rest of {folder} is not counted"
            ));
            break;
        }
        let Some(number) = number else { continue };
        let path = entry.into_path();
        match read_foreign_claim(user, number, &path) {
            Ok(Some(entry)) => read.claims.push(Claimed { number, path, entry, user }),
            Ok(None) => {}
            // Its owner has just exited.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => ignored.push(format!("{path}: {error}")),
        }
    }
    if let Some(first) = ignored.first() {
        let more = ignored.len() - 1;
        let more = if more == 0 { String::new() } else { format!(" (and {more} more)") };
        read.warnings.push(format!("ignoring a claim by user {user}: {first}{more}"));
    }
}

/// Reads another user's claim; `None` if its owner is not running.
fn read_foreign_claim(user: u32, number: u64, path: &Utf8Path) -> io::Result<Option<Entry>> {
    let invalid = |what: &str| Err(io::Error::new(io::ErrorKind::InvalidData, what.to_owned()));
    let mut file = folders::open_owned_by(user, path)?;
    let mut text = String::new();
    let read = (&mut file).take(MAX_CLAIM_BYTES).read_to_string(&mut text);
    if !is_held(&file)? {
        // Only its own user may remove it.
        return Ok(None);
    }
    read?;
    let mut entry: Entry = serde_json::from_str(&text)?;
    if number > MAX_NUMBER || entry.claim.vcpus > MAX_VCPUS || entry.claim.memory_mib > MAX_MEMORY_MIB {
        return invalid("the requested resources are implausibly large");
    }
    if !is_valid_name(&entry.claim.lab) || !is_valid_name(&entry.claim.scenario) {
        return invalid("invalid lab or scenario name");
    }
    // A process that cannot be seen may be in another PID namespace. One that can be seen must belong to that user.
    if user_of(entry.pid).is_some_and(|of| of != user) {
        return invalid("its process belongs to another user");
    }
    entry.user = Some(user);
    Ok(Some(entry))
}

pub(super) fn io_error(action: &'static str, path: &Utf8Path, source: io::Error) -> LedgerError {
    LedgerError::Io { action, path: path.to_owned(), source }
}

/// Opens a file of the ledger without following symlinks. The file is closed on exec (std sets O_CLOEXEC), so that a
/// lock is released when its owner exits and is not kept by the owner's children.
pub(super) fn open_claim(path: &Utf8Path, create: bool) -> io::Result<File> {
    fs::OpenOptions::new()
        .create(create)
        .truncate(false)
        .read(true)
        .write(true)
        .mode(0o600)
        .custom_flags(nix::fcntl::OFlag::O_NOFOLLOW.bits())
        .open(path)
}

/// Blocks until the lock is acquired, retrying on EINTR.
pub(super) fn lock_blocking(mut file: File, arg: FlockArg) -> io::Result<Flock<File>> {
    loop {
        match Flock::lock(file, arg) {
            Ok(lock) => return Ok(lock),
            Err((back, Errno::EINTR)) => file = back,
            Err((_, errno)) => return Err(errno.into()),
        }
    }
}

/// The user that a process runs as (`Uid` in proc_pid_status(5)); `None` if the process is not visible.
fn user_of(pid: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("Uid:"))?.split_whitespace().next()?.parse().ok()
}

/// Parses the claim number from a file name; `None` if it is not the name of a claim.
fn parse_claim_number(name: &str) -> Option<u64> {
    let (number, lab) = name.split_once('-')?;
    if is_valid_name(lab) { number.parse().ok() } else { None }
}

/// Whether a text can be a lab's id or a scenario's name.
fn is_valid_name(name: &str) -> bool {
    name.len() <= 63 && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
}

/// Whether a file contains the claim that its name refers to. An empty file also counts: its owner was killed before it
/// could write.
fn is_claim(path: &Utf8Path, text: &str) -> bool {
    let of_lab = |entry: Entry| path.file_name().is_some_and(|name| name.ends_with(&format!("-{}", entry.claim.lab)));
    text.is_empty() || serde_json::from_str(text).is_ok_and(of_lab)
}

fn remove(path: &Utf8Path) -> Result<(), LedgerError> {
    match fs::remove_file(path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => Err(io_error("remove", path, source)),
        _ => Ok(()),
    }
}

/// The memory used by the children of each process: the sum of their [`private_kib`], by parent. QEMU is a direct child
/// of its harness, so this is how much of its claimed memory a lab uses.
fn rss_mib_by_parent() -> BTreeMap<u32, u64> {
    let mut kib_by_parent: BTreeMap<u32, u64> = BTreeMap::new();
    let processes = fs::read_dir("/proc").into_iter().flatten().filter_map(Result::ok);
    for process in processes {
        if !process.file_name().to_string_lossy().starts_with(|c: char| c.is_ascii_digit()) {
            continue;
        }
        // The process may have exited meanwhile.
        let Ok(status) = fs::read_to_string(process.path().join("status")) else { continue };
        let parent = status_field(&status, "PPid:").and_then(|pid| u32::try_from(pid).ok());
        if let (Some(parent), Some(kib)) = (parent, private_kib(&status)) {
            *kib_by_parent.entry(parent).or_default() += kib;
        }
    }
    kib_by_parent.into_iter().map(|(parent, kib)| (parent, kib / 1024)).collect()
}

/// The resident memory of a process without the pages of files (proc_pid_status(5)). Those count as available memory,
/// and a clone that writes to a page of its frozen RAM needs a new one.
pub(super) fn private_kib(status: &str) -> Option<u64> {
    Some(status_field(status, "RssAnon:")? + status_field(status, "RssShmem:")?)
}

fn status_field(status: &str, name: &str) -> Option<u64> {
    status.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}
