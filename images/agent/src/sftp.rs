//! A server for SFTP version 3 (draft-ietf-secsh-filexfer-02), which scp and Ansible use. Many images have none.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, FileTimes, Metadata, Permissions, ReadDir};
use std::io::{self, BufReader, Read, Write};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{
    DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, chown, symlink,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::{Duration, UNIX_EPOCH};

use crate::command::User;
use crate::protocol::{Frame, Kind};
use crate::server::{Stream, background};

/// The limit of OpenSSH.
const PACKET_MAX_BYTES: u32 = 256 * 1024;
const READ_MAX_BYTES: u32 = 128 * 1024;
const NAMES_PER_REPLY: usize = 100;

/// The types of packets.
mod packet {
    pub(super) const INIT: u8 = 1;
    pub(super) const VERSION: u8 = 2;
    pub(super) const OPEN: u8 = 3;
    pub(super) const CLOSE: u8 = 4;
    pub(super) const READ: u8 = 5;
    pub(super) const WRITE: u8 = 6;
    pub(super) const LSTAT: u8 = 7;
    pub(super) const FSTAT: u8 = 8;
    pub(super) const SETSTAT: u8 = 9;
    pub(super) const FSETSTAT: u8 = 10;
    pub(super) const OPENDIR: u8 = 11;
    pub(super) const READDIR: u8 = 12;
    pub(super) const REMOVE: u8 = 13;
    pub(super) const MKDIR: u8 = 14;
    pub(super) const RMDIR: u8 = 15;
    pub(super) const REALPATH: u8 = 16;
    pub(super) const STAT: u8 = 17;
    pub(super) const RENAME: u8 = 18;
    pub(super) const READLINK: u8 = 19;
    pub(super) const SYMLINK: u8 = 20;
    pub(super) const STATUS: u8 = 101;
    pub(super) const HANDLE: u8 = 102;
    pub(super) const DATA: u8 = 103;
    pub(super) const NAME: u8 = 104;
    pub(super) const ATTRS: u8 = 105;
}

pub(crate) fn run(stream: &Arc<Stream>, input: &Receiver<Frame>) -> io::Result<()> {
    let ((requests, to_server), (from_server, replies)) = (io::pipe()?, io::pipe()?);
    // An error means that the client has gone, or has not spoken SFTP.
    background(move || drop(serve(BufReader::new(requests), replies)))?;
    let own = Arc::clone(stream);
    background(move || {
        own.send_all(Kind::Data, from_server);
        own.send(Kind::Exited, b"0");
        own.send(Kind::Close, b"");
    })?;
    stream.receive_all(input, to_server, |_| ());
    Ok(())
}

fn serve(mut requests: impl Read, mut replies: impl Write) -> io::Result<()> {
    let mut session = Session { home: User::current().home, files: HashMap::new(), folders: HashMap::new() };
    loop {
        let mut length = [0; 4];
        requests.read_exact(&mut length)?;
        let length = Some(u32::from_be_bytes(length)).filter(|length| *length <= PACKET_MAX_BYTES);
        let mut request = vec![0; length.ok_or(io::ErrorKind::InvalidData)? as usize];
        requests.read_exact(&mut request)?;
        let mut fields = Fields(&request);
        let ([kind], id) = (fields.array()?, fields.array::<4>()?);
        let reply = if kind == packet::INIT {
            vec![packet::VERSION, 0, 0, 0, 3]
        } else {
            let (kind, body) = session.answer(kind, id, fields).unwrap_or_else(|error| failure(&error));
            [&[kind][..], &id, &body].concat()
        };
        replies.write_all(&string(&reply))?;
    }
}

/// The type of a reply, and what follows its id.
type Reply = (u8, Vec<u8>);

fn status(code: u32, text: &str) -> Reply {
    (packet::STATUS, [&code.to_be_bytes()[..], &string(text.as_bytes()), &string(b"")].concat())
}

fn failure(error: &io::Error) -> Reply {
    let code = match error.kind() {
        io::ErrorKind::UnexpectedEof => 1,
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => 2,
        io::ErrorKind::PermissionDenied => 3,
        io::ErrorKind::InvalidData => 5,
        io::ErrorKind::Unsupported => 8,
        _ => 4,
    };
    status(code, &error.to_string())
}

/// A number in four bytes. The protocol has no room for more.
fn word(number: impl TryInto<u32>) -> [u8; 4] {
    number.try_into().unwrap_or(0).to_be_bytes()
}

fn string(bytes: &[u8]) -> Vec<u8> {
    [&word(bytes.len())[..], bytes].concat()
}

/// The size, the owner, the mode and the times.
fn attributes(of: &Metadata) -> Vec<u8> {
    let rest = [word(of.uid()), word(of.gid()), word(of.mode()), word(of.atime()), word(of.mtime())].concat();
    [&word(0xf)[..], &of.len().to_be_bytes(), &rest].concat()
}

fn names(all: &[(PathBuf, Option<Metadata>)]) -> Reply {
    let mut body = word(all.len()).to_vec();
    for (name, metadata) in all {
        // The second one is the line for `ls -l`.
        body.extend(string(name.as_os_str().as_bytes()).repeat(2));
        body.extend(metadata.as_ref().map_or_else(|| word(0).to_vec(), attributes));
    }
    (packet::NAME, body)
}

/// The rest of a request.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let (first, rest) = self.0.split_first_chunk().ok_or(io::ErrorKind::InvalidData)?;
        self.0 = rest;
        Ok(*first)
    }

    fn u32(&mut self) -> io::Result<u32> {
        self.array().map(u32::from_be_bytes)
    }

    fn u64(&mut self) -> io::Result<u64> {
        self.array().map(u64::from_be_bytes)
    }

    fn string(&mut self) -> io::Result<&'a [u8]> {
        let length = self.u32()? as usize;
        let (first, rest) = self.0.split_at_checked(length).ok_or(io::ErrorKind::InvalidData)?;
        self.0 = rest;
        Ok(first)
    }

    fn path(&mut self) -> io::Result<&'a Path> {
        self.string().map(|bytes| Path::new(OsStr::from_bytes(bytes)))
    }

    fn changes(&mut self) -> io::Result<Changes> {
        let flags = self.u32()?;
        let has = |flag: u32| flags & flag != 0;
        let pair = |fields: &mut Self| io::Result::Ok((fields.u32()?, fields.u32()?));
        Ok(Changes {
            size: has(1).then(|| self.u64()).transpose()?,
            owner: has(2).then(|| pair(self)).transpose()?,
            mode: has(4).then(|| self.u32()).transpose()?.map(|mode| mode & 0o7777),
            times: has(8).then(|| pair(self)).transpose()?,
        })
    }
}

/// The attributes that a request sets.
struct Changes {
    size: Option<u64>,
    owner: Option<(u32, u32)>,
    mode: Option<u32>,
    times: Option<(u32, u32)>,
}

impl Changes {
    fn apply(&self, path: &Path) -> io::Result<()> {
        if let Some(size) = self.size {
            File::options().write(true).open(path)?.set_len(size)?;
        }
        if let Some((user, group)) = self.owner {
            chown(path, Some(user), Some(group))?;
        }
        if let Some((accessed, modified)) = self.times {
            let time = |seconds: u32| UNIX_EPOCH + Duration::from_secs(seconds.into());
            File::open(path)?.set_times(FileTimes::new().set_accessed(time(accessed)).set_modified(time(modified)))?;
        }
        self.mode.map_or(Ok(()), |mode| fs::set_permissions(path, Permissions::from_mode(mode)))
    }
}

/// What a client has open. A handle is the id of the request that opened it.
struct Session {
    home: PathBuf,
    files: HashMap<Vec<u8>, File>,
    folders: HashMap<Vec<u8>, ReadDir>,
}

impl Session {
    fn answer(&mut self, kind: u8, id: [u8; 4], mut fields: Fields<'_>) -> io::Result<Reply> {
        let first = fields.string()?;
        let (path, handle) = (self.home.join(OsStr::from_bytes(first)), (packet::HANDLE, string(&id)));
        let file = self.files.get(first).ok_or(io::Error::other("invalid handle"));
        match kind {
            packet::OPEN => {
                let (flags, mode) = (fields.u32()?, fields.changes()?.mode.unwrap_or(0o666));
                let [read, write, append, create, truncate, new] = [1, 2, 4, 8, 16, 32].map(|flag| flags & flag != 0);
                let mut options = File::options();
                options.read(read).write(write).append(append).create(create).truncate(truncate).create_new(new);
                self.files.insert(id.to_vec(), options.mode(mode).open(path)?);
                return Ok(handle);
            }
            packet::OPENDIR => {
                self.folders.insert(id.to_vec(), fs::read_dir(path)?);
                return Ok(handle);
            }
            packet::READ => {
                let (offset, length) = (fields.u64()?, fields.u32()?.min(READ_MAX_BYTES));
                let mut data = vec![0; length as usize];
                return match file?.read_at(&mut data, offset)? {
                    0 => Err(io::ErrorKind::UnexpectedEof.into()),
                    length => Ok((packet::DATA, string(&data[..length]))),
                };
            }
            packet::READDIR => {
                let entries = self.folders.get_mut(first).ok_or(io::Error::other("invalid handle"))?.flatten();
                let entries = entries.map(|entry| (entry.file_name().into(), entry.metadata().ok()));
                let all: Vec<_> = entries.take(NAMES_PER_REPLY).collect();
                return if all.is_empty() { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(names(&all)) };
            }
            packet::STAT => return Ok((packet::ATTRS, attributes(&path.metadata()?))),
            packet::LSTAT => return Ok((packet::ATTRS, attributes(&path.symlink_metadata()?))),
            packet::FSTAT => return Ok((packet::ATTRS, attributes(&file?.metadata()?))),
            packet::REALPATH => return Ok(names(&[(real_path(&path)?, None)])),
            packet::READLINK => return Ok(names(&[(fs::read_link(path)?, None)])),
            packet::CLOSE => drop((self.files.remove(first), self.folders.remove(first))),
            packet::WRITE => {
                let offset = fields.u64()?;
                file?.write_all_at(fields.string()?, offset)?;
            }
            packet::SETSTAT => fields.changes()?.apply(&path)?,
            packet::FSETSTAT => fields.changes()?.apply(Path::new(&format!("/proc/self/fd/{}", file?.as_raw_fd())))?,
            packet::REMOVE => fs::remove_file(path)?,
            packet::MKDIR => DirBuilder::new().mode(fields.changes()?.mode.unwrap_or(0o777)).create(path)?,
            packet::RMDIR => fs::remove_dir(path)?,
            packet::RENAME => fs::rename(path, self.home.join(fields.path()?))?,
            // OpenSSH sends the target first, unlike the draft.
            packet::SYMLINK => symlink(OsStr::from_bytes(first), self.home.join(fields.path()?))?,
            _ => return Err(io::ErrorKind::Unsupported.into()),
        }
        Ok(status(0, "Success"))
    }
}

/// The path without links. Its last part need not exist: scp asks before it creates a folder.
fn real_path(path: &Path) -> io::Result<PathBuf> {
    path.canonicalize().or_else(|error| match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) => Ok(parent.canonicalize()?.join(name)),
        _ => Err(error),
    })
}
