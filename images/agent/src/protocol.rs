//! The frames that the host and the agent exchange.
//!
//! Either end can be replaced in the middle of a frame: by a reboot, or when a frozen guest resumes under another
//! harness. So frames are delimited and escaped as in SLIP (RFC 1055), and one of the wrong length is dropped.
//!
//! The host opens all streams. The upper half of a stream's number is that of the agent's process, so that a request
//! which was left in the port does not run after a reboot. Frozen labs contain an agent: the format must stay compatible.

/// The most data in one frame.
pub const CHUNK_BYTES: usize = 32 * 1024;
/// How much may be under way in one direction of a stream, as [`cost`] counts it.
pub const WINDOW: usize = 512 * 1024;

const END: u8 = 0xc0;
const ESCAPE: u8 = 0xdb;
const ESCAPED_END: u8 = 0xdc;
const ESCAPED_ESCAPE: u8 = 0xdd;
/// The kind, the stream and the length of the payload.
const HEADER_BYTES: usize = 1 + 8 + 4;

/// What a payload takes of a [`WINDOW`]. Empty ones count, too, which limits the number of frames.
#[must_use]
pub const fn cost(payload_bytes: usize) -> usize {
    payload_bytes + 64
}

/// The kind of a frame. Numbers in payloads are decimal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// From the host, with its own number in place of a stream. The agent closes the streams of any earlier host.
    Ping,
    /// The answer, with the number of the agent's process in place of a stream.
    Pong,
    /// From the host, with a [`Request`].
    Open,
    /// The request was granted. A listener names its port.
    Opened,
    /// The request failed, with the reason.
    Refused,
    Data,
    Stderr,
    Eof,
    /// A command has exited with this status. More output may follow.
    Exited,
    /// A command was killed by the signal of this number.
    Killed,
    /// The last frame of a stream.
    Close,
    /// This much of the window is free again.
    Credit,
    /// From the host: the terminal's new columns and rows, separated by a space.
    Resize,
    /// A listener has accepted a connection, for [`Request::Take`] with this number.
    Accepted,
}

/// The kinds by their number.
const KINDS: [Kind; 14] = {
    use Kind::{Accepted, Close, Credit, Data, Eof, Exited, Killed, Open, Opened, Ping, Pong, Refused, Resize, Stderr};
    [Ping, Pong, Open, Opened, Refused, Data, Stderr, Eof, Exited, Killed, Close, Credit, Resize, Accepted]
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    pub kind: Kind,
    pub stream: u64,
    pub payload: Vec<u8>,
}

impl Frame {
    /// The number in the payload.
    #[must_use]
    pub fn number<T: std::str::FromStr>(&self) -> Option<T> {
        parse(&self.payload)
    }
}

fn parse<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// A frame as it is sent.
#[must_use]
pub fn encode(kind: Kind, stream: u64, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap_or(u32::MAX);
    let mut bytes = Vec::with_capacity(payload.len() + payload.len() / 32 + 32);
    bytes.push(END);
    for part in [&[kind as u8][..], &stream.to_be_bytes(), &length.to_be_bytes(), payload] {
        for &byte in part {
            match byte {
                END => bytes.extend([ESCAPE, ESCAPED_END]),
                ESCAPE => bytes.extend([ESCAPE, ESCAPED_ESCAPE]),
                plain => bytes.push(plain),
            }
        }
    }
    bytes.push(END);
    bytes
}

/// Finds the frames in what was received. It drops those that are damaged, too long or of an unknown kind.
#[derive(Debug)]
pub struct Decoder {
    frame: Vec<u8>,
    is_escaped: bool,
    max_bytes: usize,
}

impl Decoder {
    #[must_use]
    pub fn new(payload_max_bytes: usize) -> Self {
        Self { frame: Vec::new(), is_escaped: false, max_bytes: HEADER_BYTES + payload_max_bytes }
    }

    /// Returns the frames that these bytes complete.
    pub fn push(&mut self, bytes: &[u8]) -> Vec<Frame> {
        let mut frames = Vec::new();
        for &byte in bytes {
            let plain = match (byte, std::mem::take(&mut self.is_escaped)) {
                (END, _) => {
                    frames.extend(self.complete());
                    self.frame.clear();
                    continue;
                }
                (ESCAPE, _) => {
                    self.is_escaped = true;
                    continue;
                }
                (ESCAPED_END, true) => END,
                (ESCAPED_ESCAPE, true) => ESCAPE,
                (plain, _) => plain,
            };
            if self.frame.len() <= self.max_bytes {
                self.frame.push(plain);
            }
        }
        frames
    }

    fn complete(&self) -> Option<Frame> {
        let (kind, rest) = self.frame.split_first().filter(|_| self.frame.len() <= self.max_bytes)?;
        let (stream, rest) = rest.split_first_chunk()?;
        let (length, payload) = rest.split_first_chunk()?;
        let (kind, stream) = (*KINDS.get(usize::from(*kind))?, u64::from_be_bytes(*stream));
        let is_whole = usize::try_from(u32::from_be_bytes(*length)) == Ok(payload.len());
        is_whole.then(|| Frame { kind, stream, payload: payload.to_vec() })
    }
}

/// Counts what a receiver has consumed, and says when that is worth a [`Kind::Credit`].
#[derive(Debug, Default)]
pub struct Consumed(usize);

impl Consumed {
    /// Returns the payload of a credit, if one is due.
    pub fn add(&mut self, payload_bytes: usize) -> Option<String> {
        self.0 += cost(payload_bytes);
        (self.0 >= WINDOW / 4).then(|| std::mem::take(&mut self.0).to_string())
    }
}

/// A pseudo-terminal for a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Terminal {
    /// The value of `TERM`.
    pub name: String,
    pub columns: u16,
    pub rows: u16,
}

/// What a stream leads to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// A command line for the user's shell, or a login shell if that is empty.
    Run {
        command: Vec<u8>,
        terminal: Option<Terminal>,
    },
    Sftp,
    Tcp {
        host: String,
        port: u16,
    },
    Unix {
        path: String,
    },
    Listen {
        host: String,
        port: u16,
    },
    /// A connection that a listener has accepted.
    Take(u64),
}

impl Request {
    /// The payload of [`Kind::Open`]: fields that are separated by NUL.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Run { command, terminal: None } => [b"run\0", &command[..]].concat(),
            Self::Run { command, terminal: Some(Terminal { name, columns, rows }) } => {
                [format!("terminal\0{name}\0{columns}\0{rows}\0").as_bytes(), command].concat()
            }
            Self::Sftp => b"sftp".to_vec(),
            Self::Tcp { host, port } => format!("tcp\0{host}\0{port}").into_bytes(),
            Self::Unix { path } => format!("unix\0{path}").into_bytes(),
            Self::Listen { host, port } => format!("listen\0{host}\0{port}").into_bytes(),
            Self::Take(number) => format!("take\0{number}").into_bytes(),
        }
    }

    #[must_use]
    pub fn decode(payload: &[u8]) -> Option<Self> {
        Some(match payload.split(|byte| *byte == 0).collect::<Vec<_>>()[..] {
            [b"run", command] => Self::Run { command: command.to_vec(), terminal: None },
            [b"terminal", name, columns, rows, command] => {
                let terminal = Terminal { name: parse(name)?, columns: parse(columns)?, rows: parse(rows)? };
                Self::Run { command: command.to_vec(), terminal: Some(terminal) }
            }
            [b"sftp"] => Self::Sftp,
            [b"tcp", host, port] => Self::Tcp { host: parse(host)?, port: parse(port)? },
            [b"unix", path] => Self::Unix { path: parse(path)? },
            [b"listen", host, port] => Self::Listen { host: parse(host)?, port: parse(port)? },
            [b"take", number] => Self::Take(parse(number)?),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_the_one_that_frozen_labs_use() {
        let frame = encode(Kind::Data, 0x1_0000_00c0, b"a\xdb");
        assert_eq!(frame, b"\xc0\x05\0\0\0\x01\0\0\0\xdb\xdc\0\0\0\x02a\xdb\xdd\xc0");
        assert!(KINDS.iter().enumerate().all(|(number, kind)| *kind as usize == number));
    }

    #[test]
    fn a_frame_that_is_cut_anywhere_is_dropped_and_the_next_one_is_read() {
        let payload: Vec<u8> = (0..=255).collect();
        let (bytes, next) = (encode(Kind::Data, 7, &payload), encode(Kind::Eof, 8, b""));
        let eof = Frame { kind: Kind::Eof, stream: 8, payload: Vec::new() };
        for cut in 2..bytes.len() - 1 {
            for part in [&bytes[..cut], &bytes[cut..]] {
                assert_eq!(Decoder::new(256).push(&[part, &next].concat()), std::slice::from_ref(&eof), "{cut}");
            }
        }
        let mut decoder = Decoder::new(256);
        let frames: Vec<_> = bytes.iter().flat_map(|byte| decoder.push(&[*byte])).collect();
        assert_eq!(frames, [Frame { kind: Kind::Data, stream: 7, payload }]);
    }

    #[test]
    fn a_frame_above_the_limit_takes_no_more_memory_than_that() {
        let mut decoder = Decoder::new(100);
        assert_eq!(decoder.push(&encode(Kind::Data, 1, &[0; 101])), []);
        assert_eq!(decoder.push(&vec![1; 1 << 20]), []);
        assert!(decoder.frame.capacity() <= 256);
    }
}
