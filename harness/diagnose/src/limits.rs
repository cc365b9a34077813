//! Limits on the resources (files, memory, disk space) that reading any input may use.

use std::cell::{Cell, RefCell};
use std::io::{self, Read};
use std::rc::Rc;

#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Maximum number of files read from all folders and archives together. Also limits the archive members visited.
    pub files_max: usize,
    /// Maximum folder depth below an input.
    pub depth_max: usize,
    /// Maximum decompressed bytes, across all inputs.
    pub expanded_bytes_max: u64,
    /// Maximum compression ratio, checked once [`Limits::ratio_from_bytes`] have been decompressed. Deflate reaches
    /// 1,032 at most.
    pub ratio_max: u64,
    /// See [`Limits::ratio_max`].
    pub ratio_from_bytes: u64,
    /// Maximum size in bytes of an archive that must be copied to a temporary file for random access, because it is
    /// compressed, nested or on standard input.
    pub spool_bytes_max: u64,
    /// Maximum size of an archive's table of contents, in bytes.
    pub index_bytes_max: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            files_max: 10_000,
            depth_max: 16,
            expanded_bytes_max: 16 << 30,
            ratio_max: 1_100,
            ratio_from_bytes: 256 << 20,
            spool_bytes_max: 4 << 30,
            index_bytes_max: 32 << 20,
        }
    }
}

/// A reader that counts bytes and turns errors into EOF, since the data before an error is still a usable log.
///
/// The reason why it ended early is kept for the notes.
pub(super) struct LenientReader<R> {
    inner: R,
    count: Rc<Cell<u64>>,
    fault: Rc<RefCell<Option<String>>>,
    bound: Option<Bound>,
}

/// The limits at which a compressed stream is ended early.
pub(super) struct Bound {
    /// Bytes that went into the decoder.
    pub(super) compressed: Rc<Cell<u64>>,
    /// Remaining decompressed bytes allowed, across all inputs.
    pub(super) budget: Rc<Cell<u64>>,
    pub(super) limits: Limits,
}

impl Bound {
    /// Accounts for `fresh` more bytes. Returns a message if they exceed a limit.
    fn excess(&self, so_far: u64, fresh: u64) -> Option<String> {
        let left = self.budget.get();
        self.budget.set(left.saturating_sub(fresh));
        if fresh > left {
            return Some(format!(
                "compressed files expand to more than {}; skipped the rest",
                mib(self.limits.expanded_bytes_max)
            ));
        }
        let out = so_far + fresh;
        let over = out > self.limits.ratio_from_bytes && out / self.compressed.get().max(1) > self.limits.ratio_max;
        over.then(|| {
            format!(
                "expanded to {} from {} KiB, which looks like a decompression bomb; skipped the rest",
                mib(out),
                self.compressed.get().div_ceil(1024)
            )
        })
    }
}

pub(super) fn mib(bytes: u64) -> String {
    format!("{} MiB", bytes >> 20)
}

impl<R: Read> LenientReader<R> {
    pub(super) fn new(inner: R) -> Self {
        Self { inner, count: Rc::default(), fault: Rc::default(), bound: None }
    }

    pub(super) fn bounded(inner: R, bound: Bound) -> Self {
        Self { inner, count: Rc::default(), fault: Rc::default(), bound: Some(bound) }
    }

    /// A shared counter of the bytes read, accessible while the reader is borrowed.
    pub(super) fn count(&self) -> Rc<Cell<u64>> {
        Rc::clone(&self.count)
    }

    /// Why the stream ended early, once it has.
    pub(super) fn fault(&self) -> Rc<RefCell<Option<String>>> {
        Rc::clone(&self.fault)
    }
}

impl<R: Read> Read for LenientReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.fault.borrow().is_some() {
            return Ok(0);
        }
        let count = match self.inner.read(buffer) {
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Err(error),
            Err(error) => {
                self.fault.replace(Some(format!("truncated: {error}")));
                return Ok(0);
            }
        };
        let fresh = count as u64;
        if let Some(excess) = self.bound.as_ref().and_then(|bound| bound.excess(self.count.get(), fresh)) {
            self.fault.replace(Some(excess));
            return Ok(0);
        }
        self.count.set(self.count.get() + fresh);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Broken;
    impl Read for Broken {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::Error::new(io::ErrorKind::UnexpectedEof, "cut"))
        }
    }

    #[test]
    fn read_error_becomes_eof_and_is_recorded() {
        let mut lenient = LenientReader::new(b"abc".chain(Broken));
        let mut out = String::new();
        lenient.read_to_string(&mut out).unwrap();
        assert_eq!((out.as_str(), lenient.count().get()), ("abc", 3));
        assert_eq!(lenient.fault().borrow().as_deref(), Some("truncated: cut"));
    }

    #[test]
    fn a_stream_ends_at_its_ratio_and_at_the_common_budget() {
        let limits = Limits { ratio_max: 10, ratio_from_bytes: 1000, expanded_bytes_max: 1 << 20, ..Limits::default() };
        let run = |compressed: u64, budget: u64| {
            let bound =
                Bound { compressed: Rc::new(Cell::new(compressed)), budget: Rc::new(Cell::new(budget)), limits };
            let mut lenient = LenientReader::bounded(io::repeat(b'x').take(100_000), bound);
            let read = io::copy(&mut lenient, &mut io::sink()).unwrap();
            let fault = lenient.fault().borrow().clone();
            (read, fault.unwrap_or_default())
        };
        assert_eq!(run(50_000, 1 << 20), (100_000, String::new()));
        let (read, fault) = run(200, 1 << 20);
        assert!(read < 20_000 && fault.contains("bomb"), "{read} {fault}");
        let (read, fault) = run(50_000, 30_000);
        assert!(read <= 30_000 && fault.contains("more than 1 MiB"), "{read} {fault}");
    }
}
