//! Locates a Go panic by searching the following goroutine dump for the first calls in the program's own code.

use crate::catalogue::Kind;
use crate::classify::Classifier;
use crate::dialect::goroutine_dump::{Frames, starts_dump};

/// Maximum number of lines read after a panic, including those of other programs.
pub(crate) const LINES_MAX: usize = 200;

/// A panic whose dump is being read.
#[derive(Debug, Clone)]
pub(crate) struct Panicked {
    node: usize,
    /// The signs that match the panic's line.
    signs: Vec<usize>,
    frames: Frames,
    lines: usize,
}

impl Classifier {
    /// Begins to read a goroutine dump if one follows `message`, the line that `signs` match.
    pub(crate) fn begin_dump(&mut self, message: &[u8], node: usize, signs: &[usize]) {
        // Only shared signs need the location of the panic. A mode's own sign already identifies the cause.
        let shared = |sign: &&usize| self.compiled.modes[self.compiled.signs[**sign].mode].kind == Kind::Shared;
        let signs: Vec<usize> = signs.iter().filter(shared).copied().collect();
        if starts_dump(message) && !signs.is_empty() {
            self.end_dump();
            self.panicked = Some(Panicked { node, signs, frames: Frames::default(), lines: 0 });
        }
    }

    /// Whether the next lines may be those of a dump.
    pub(crate) fn expects_dump(&self) -> bool {
        self.panicked.is_some()
    }

    /// Reads one more line, which may come from another program.
    pub(crate) fn read_dump_line(&mut self, raw: &[u8]) {
        let line = self.reader.read(raw);
        let Some(panicked) = &mut self.panicked else { return };
        panicked.lines += 1;
        panicked.frames.push_line(&line.message);
        if panicked.frames.is_done() || panicked.lines >= LINES_MAX {
            self.end_dump();
        }
    }

    /// Ends the dump, and adds the calls found in it to the kept lines of the panic.
    pub(crate) fn end_dump(&mut self) {
        if let Some(Panicked { node, signs, frames, .. }) = self.panicked.take() {
            for sign in signs {
                self.tally.add_to_last(node, sign, &frames.calls_text());
            }
        }
    }
}
