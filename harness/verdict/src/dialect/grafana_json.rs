//! Grafana's JSON log export: an array of rows on a single line.

use std::io::{self, BufRead as _, BufReader, Read};

/// The prefix of such an export.
pub(crate) const BEGINNING: &[u8] = b"[{\"line\":";
/// Maximum buffered part of a row, in bytes.
const PIECE_BYTES: u64 = 64 << 10;

/// A reader that puts each row on its own line. The array's brackets stay on the first and last line.
pub(crate) struct Rows<R> {
    text: BufReader<R>,
    piece: Vec<u8>,
    /// Bytes of `piece` already returned.
    consumed: usize,
}

impl<R: Read> Rows<R> {
    pub(crate) fn new(text: R) -> Self {
        Self { text: BufReader::new(text), piece: Vec::new(), consumed: 0 }
    }
}

impl<R: Read> Read for Rows<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.consumed == self.piece.len() {
            self.piece.clear();
            self.consumed = 0;
            self.text.by_ref().take(PIECE_BYTES).read_until(b'{', &mut self.piece)?;
            // Inside a string, this quote would be preceded by a backslash.
            if self.piece.ends_with(b"},{") && self.text.fill_buf()?.first() == Some(&b'"') {
                let comma = self.piece.len() - 2;
                self.piece[comma] = b'\n';
            }
        }
        let count = buffer.len().min(self.piece.len() - self.consumed);
        buffer[..count].copy_from_slice(&self.piece[self.consumed..self.consumed + count]);
        self.consumed += count;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_becomes_a_line() {
        let rows = [
            r#"{"line":"[{\"a\":1},{\"b\":2}]","fields":{}}"#,
            r#"{"line":"two },{ braces","fields":{"node":"a"}}"#,
            r#"{"line":"three","fields":{}}"#,
        ];
        let mut out = String::new();
        Rows::new(format!("[{}]", rows.join(",")).as_bytes()).read_to_string(&mut out).unwrap();
        assert_eq!(out, format!("[{}]", rows.join("\n")));
    }
}
