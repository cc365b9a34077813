//! The FUSE file system of `StallFs`: it serves the files of a folder, and asks the gate before each request.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fuser::{
    BsdFileFlags, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner,
    OpenFlags, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen,
    ReplyStatfs, ReplyWrite, Request, TimeOrNow, WriteFlags,
};

use super::{Gate, Kind};

/// The kernel caches nothing, so that every file access is a request.
const TTL: Duration = Duration::ZERO;

/// The paths and inode numbers of the files that were looked up.
#[derive(Debug, Default)]
struct Table {
    paths: HashMap<u64, PathBuf>,
    numbers: HashMap<PathBuf, u64>,
}

impl Table {
    fn path(&self, number: INodeNo) -> Result<PathBuf, Errno> {
        if number == INodeNo::ROOT {
            return Ok(PathBuf::new());
        }
        self.paths.get(&number.0).cloned().ok_or(Errno::ENOENT)
    }

    fn number(&mut self, path: &Path) -> u64 {
        if path.as_os_str().is_empty() {
            return INodeNo::ROOT.0;
        }
        if let Some(number) = self.numbers.get(path) {
            return *number;
        }
        let number = self.paths.len() as u64 + 2;
        self.paths.insert(number, path.to_owned());
        self.numbers.insert(path.to_owned(), number);
        number
    }

    fn renamed(&mut self, from: &Path, to: &Path) {
        self.numbers.remove(to);
        for (number, path) in &mut self.paths {
            let Ok(below) = path.strip_prefix(from) else { continue };
            // A removed file keeps its number, and its path may belong to another file by now.
            if self.numbers.get(path.as_path()) != Some(number) {
                continue;
            }
            let moved = if below.as_os_str().is_empty() { to.to_owned() } else { to.join(below) };
            self.numbers.remove(path.as_path());
            self.numbers.insert(moved.clone(), *number);
            *path = moved;
        }
    }
}

pub(super) struct Files {
    root: PathBuf,
    gate: Arc<Gate>,
    table: Mutex<Table>,
    open: Mutex<HashMap<u64, Arc<File>>>,
    next: AtomicU64,
}

impl Files {
    pub(super) fn new(root: &Path, gate: Arc<Gate>) -> Self {
        let (table, open, next) = (Mutex::default(), Mutex::default(), AtomicU64::new(1));
        Self { root: root.to_owned(), gate, table, open, next }
    }

    /// The path below the root, once the gate lets the request pass.
    fn path(&self, request: &Request, number: INodeNo, kind: Kind) -> Result<PathBuf, Errno> {
        let path = self.table.lock().unwrap().path(number)?;
        self.gate.pass(request, &path, kind)?;
        Ok(path)
    }

    fn child(&self, request: &Request, parent: INodeNo, name: &OsStr, kind: Kind) -> Result<PathBuf, Errno> {
        let path = self.table.lock().unwrap().path(parent)?.join(name);
        self.gate.pass(request, &path, kind)?;
        Ok(path)
    }

    fn file(&self, handle: FileHandle) -> Result<Arc<File>, Errno> {
        self.open.lock().unwrap().get(&handle.0).cloned().ok_or(Errno::EBADF)
    }

    fn opened(&self, file: File) -> FileHandle {
        let handle = self.next.fetch_add(1, Ordering::Relaxed);
        self.open.lock().unwrap().insert(handle, Arc::new(file));
        FileHandle(handle)
    }

    fn attr(&self, path: &Path) -> Result<FileAttr, Errno> {
        let meta = fs::symlink_metadata(self.root.join(path))?;
        Ok(attr(self.table.lock().unwrap().number(path), &meta))
    }

    fn changed(&self, number: INodeNo, path: &Path, size: Option<u64>, mode: Option<u32>) -> Result<FileAttr, Errno> {
        let real = self.root.join(path);
        if let Some(size) = size {
            OpenOptions::new().write(true).open(&real)?.set_len(size)?;
        }
        if let Some(mode) = mode {
            fs::set_permissions(&real, fs::Permissions::from_mode(mode & 0o7777))?;
        }
        Ok(attr(number.0, &fs::symlink_metadata(&real)?))
    }
}

fn attr(number: u64, meta: &fs::Metadata) -> FileAttr {
    let at = |time: std::io::Result<std::time::SystemTime>| time.unwrap_or(std::time::UNIX_EPOCH);
    FileAttr {
        ino: INodeNo(number),
        size: meta.len(),
        blocks: meta.blocks(),
        atime: at(meta.accessed()),
        mtime: at(meta.modified()),
        ctime: at(meta.modified()),
        crtime: at(meta.modified()),
        kind: FileType::from_std(meta.file_type()).unwrap_or(FileType::RegularFile),
        perm: (meta.mode() & 0o7777) as u16,
        nlink: meta.nlink() as u32,
        uid: meta.uid(),
        gid: meta.gid(),
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}

/// Replies with the value, or with the error.
macro_rules! answer {
    ($reply:ident, $result:expr, |$value:pat_param| $good:expr) => {{
        let result: Result<_, Errno> = $result;
        match result {
            Ok($value) => $good,
            Err(errno) => $reply.error(errno),
        }
    }};
}

impl Filesystem for Files {
    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let look = || self.attr(&self.child(request, parent, name, Kind::Reads)?);
        answer!(reply, look(), |attr| { reply.entry(&TTL, &attr, Generation(0)) });
    }

    fn getattr(&self, request: &Request, number: INodeNo, handle: Option<FileHandle>, reply: ReplyAttr) {
        let look = || {
            let path = self.path(request, number, Kind::Reads)?;
            match handle.and_then(|handle| self.file(handle).ok()) {
                Some(file) => Ok(attr(number.0, &file.metadata()?)),
                None => Ok(attr(number.0, &fs::symlink_metadata(self.root.join(path))?)),
            }
        };
        answer!(reply, look(), |attr| reply.attr(&TTL, &attr));
    }

    fn setattr(
        &self,
        request: &Request,
        number: INodeNo,
        mode: Option<u32>,
        _uid: Option<u32>,
        _gid: Option<u32>,
        size: Option<u64>,
        _atime: Option<TimeOrNow>,
        _mtime: Option<TimeOrNow>,
        _ctime: Option<std::time::SystemTime>,
        _handle: Option<FileHandle>,
        _crtime: Option<std::time::SystemTime>,
        _chgtime: Option<std::time::SystemTime>,
        _bkuptime: Option<std::time::SystemTime>,
        _flags: Option<BsdFileFlags>,
        reply: ReplyAttr,
    ) {
        let change = || self.changed(number, &self.path(request, number, Kind::Writes)?, size, mode);
        answer!(reply, change(), |attr| reply.attr(&TTL, &attr));
    }

    fn symlink(&self, request: &Request, parent: INodeNo, name: &OsStr, target: &Path, reply: ReplyEntry) {
        let make = || {
            let path = self.child(request, parent, name, Kind::Writes)?;
            std::os::unix::fs::symlink(target, self.root.join(&path))?;
            self.attr(&path)
        };
        answer!(reply, make(), |attr| reply.entry(&TTL, &attr, Generation(0)));
    }

    fn readlink(&self, request: &Request, number: INodeNo, reply: ReplyData) {
        let read = || Ok(fs::read_link(self.root.join(self.path(request, number, Kind::Reads)?))?);
        answer!(reply, read(), |target| reply.data(target.as_os_str().as_encoded_bytes()));
    }

    fn mkdir(&self, request: &Request, parent: INodeNo, name: &OsStr, mode: u32, _umask: u32, reply: ReplyEntry) {
        let make = || {
            let path = self.child(request, parent, name, Kind::Writes)?;
            fs::create_dir(self.root.join(&path))?;
            fs::set_permissions(self.root.join(&path), fs::Permissions::from_mode(mode & 0o7777))?;
            self.attr(&path)
        };
        answer!(reply, make(), |attr| reply.entry(&TTL, &attr, Generation(0)));
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let remove = || {
            let path = self.child(request, parent, name, Kind::Writes)?;
            fs::remove_file(self.root.join(&path))?;
            self.table.lock().unwrap().numbers.remove(&path);
            Ok(())
        };
        answer!(reply, remove(), |()| reply.ok());
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let remove = || {
            let path = self.child(request, parent, name, Kind::Writes)?;
            fs::remove_dir(self.root.join(&path))?;
            self.table.lock().unwrap().numbers.remove(&path);
            Ok(())
        };
        answer!(reply, remove(), |()| reply.ok());
    }

    fn rename(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        _flags: RenameFlags,
        reply: ReplyEmpty,
    ) {
        let rename = || {
            let from = self.child(request, parent, name, Kind::Writes)?;
            let to = self.table.lock().unwrap().path(new_parent)?.join(new_name);
            fs::rename(self.root.join(&from), self.root.join(&to))?;
            self.table.lock().unwrap().renamed(&from, &to);
            Ok(())
        };
        answer!(reply, rename(), |()| reply.ok());
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        _umask: u32,
        flags: i32,
        reply: ReplyCreate,
    ) {
        let create = || {
            let path = self.child(request, parent, name, Kind::Writes)?;
            let exclusive = flags & nix::libc::O_EXCL != 0;
            let mut how = OpenOptions::new();
            how.read(true).write(true).create(true).create_new(exclusive).mode(mode & 0o7777);
            let file = how.truncate(flags & nix::libc::O_TRUNC != 0).open(self.root.join(&path))?;
            Ok((self.attr(&path)?, self.opened(file)))
        };
        answer!(reply, create(), |(attr, handle)| {
            reply.created(&TTL, &attr, Generation(0), handle, FopenFlags::empty())
        });
    }

    fn open(&self, request: &Request, number: INodeNo, flags: OpenFlags, reply: ReplyOpen) {
        let open = || {
            let writes = flags.0 & nix::libc::O_ACCMODE != nix::libc::O_RDONLY;
            let truncates = flags.0 & nix::libc::O_TRUNC != 0;
            let path = self.path(request, number, if truncates { Kind::Writes } else { Kind::Reads })?;
            let file = OpenOptions::new().read(true).write(writes).truncate(truncates).open(self.root.join(path))?;
            Ok(self.opened(file))
        };
        answer!(reply, open(), |handle| reply.opened(handle, FopenFlags::empty()));
    }

    fn read(
        &self,
        request: &Request,
        number: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        _owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let read = || {
            self.path(request, number, Kind::Reads)?;
            let (file, mut bytes) = (self.file(handle)?, vec![0; size as usize]);
            let mut filled = 0;
            while filled < bytes.len() {
                match file.read_at(&mut bytes[filled..], offset + filled as u64)? {
                    0 => break,
                    read => filled += read,
                }
            }
            bytes.truncate(filled);
            Ok(bytes)
        };
        answer!(reply, read(), |bytes| reply.data(&bytes));
    }

    fn write(
        &self,
        request: &Request,
        number: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        _write_flags: WriteFlags,
        _flags: OpenFlags,
        _owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let write = || {
            self.path(request, number, Kind::Writes)?;
            self.file(handle)?.write_all_at(data, offset)?;
            Ok(data.len() as u32)
        };
        answer!(reply, write(), |written| reply.written(written));
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn fsync(&self, request: &Request, number: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        answer!(reply, self.path(request, number, Kind::Writes), |_| reply.ok());
    }

    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.open.lock().unwrap().remove(&handle.0);
        reply.ok();
    }

    fn readdir(&self, request: &Request, number: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let list = || {
            let path = self.path(request, number, Kind::Reads)?;
            let mut entries = vec![(".".into(), FileType::Directory), ("..".into(), FileType::Directory)];
            for entry in fs::read_dir(self.root.join(path))? {
                let entry = entry?;
                let kind = FileType::from_std(entry.file_type()?).unwrap_or(FileType::RegularFile);
                entries.push((entry.file_name(), kind));
            }
            Ok(entries)
        };
        answer!(reply, list(), |entries| {
            for (at, (name, kind)) in entries.into_iter().enumerate().skip(offset as usize) {
                // readdir only shows this number. To use the file, the kernel looks it up.
                if reply.add(INodeNo(u64::MAX), at as u64 + 1, kind, name) {
                    break;
                }
            }
            reply.ok()
        });
    }

    fn statfs(&self, request: &Request, number: INodeNo, reply: ReplyStatfs) {
        let ask = || {
            self.path(request, number, Kind::Statfs)?;
            nix::sys::statvfs::statvfs(&self.root).map_err(|errno| Errno::from_i32(errno as i32))
        };
        answer!(reply, ask(), |stat| reply.statfs(
            stat.blocks(),
            stat.blocks_free(),
            stat.blocks_available(),
            stat.files(),
            stat.files_free(),
            stat.block_size() as u32,
            255,
            stat.fragment_size() as u32
        ));
    }
}
