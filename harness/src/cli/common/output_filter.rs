//! Filters a guest's output for display: removes secrets (see [`support::text::redact`]) and terminal control sequences (see
//! [`support::text::printable`]).

use std::io::{IsTerminal, Write};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use support::text::printable::{defuse_ci_commands, printable};
use support::text::redact::Redactor;
use tokio::io::AsyncWrite;

/// The longest piece of a line that is filtered at once.
const LINE_BYTES_MAX: usize = 64 * 1024;

/// Filters bytes line by line, because secrets can only be recognised in a complete line.
#[derive(Debug)]
struct Lines {
    redactor: Redactor,
    for_terminal: bool,
    /// The incomplete last line. At most [`LINE_BYTES_MAX`] long after a push.
    held: Vec<u8>,
}

impl Lines {
    fn new(redactor: Redactor, for_terminal: bool) -> Self {
        Self { redactor, for_terminal, held: Vec::new() }
    }

    /// Appends bytes, and returns the filtered output that is ready.
    fn push(&mut self, bytes: &[u8]) -> Vec<u8> {
        self.held.extend_from_slice(bytes);
        let ready_len = match self.held.iter().rposition(|&byte| byte == b'\n') {
            Some(end) => end + 1,
            // Hold back a trailing `#`: `##` starts a CI runner command and has to be filtered as a whole.
            None if self.held.len() > LINE_BYTES_MAX => self.held.len() - usize::from(self.held.ends_with(b"#")),
            None => 0,
        };
        let rest = self.held.split_off(ready_len);
        let lines = std::mem::replace(&mut self.held, rest);
        self.clean(lines)
    }

    /// Returns the unterminated last line.
    fn finish(&mut self) -> Vec<u8> {
        let rest = std::mem::take(&mut self.held);
        self.clean(rest)
    }

    /// Unless the output is a terminal, lines without secrets or CI runner commands pass through byte for byte.
    fn clean(&self, lines: Vec<u8>) -> Vec<u8> {
        let text = String::from_utf8_lossy(&lines);
        let clean = self.redactor.clean(&text);
        if self.for_terminal {
            return printable(&clean).into_owned().into_bytes();
        }
        let clean = defuse_ci_commands(&clean);
        if clean == text { lines } else { clean.into_owned().into_bytes() }
    }
}

/// A stream that is either filtered line by line or passed through unchanged.
#[derive(Debug)]
pub(in crate::cli) struct FilteredStream<W> {
    to: W,
    filter: Option<Lines>,
    pending: Vec<u8>,
    written: usize,
}

impl<W: AsyncWrite + Unpin> FilteredStream<W> {
    /// Creates a stream that is filtered only if it is a terminal.
    pub(in crate::cli) fn new(to: W, is_terminal: bool, redactor: Redactor) -> Self {
        Self { filter: is_terminal.then(|| Lines::new(redactor, true)), ..Self::raw(to) }
    }

    /// Creates a stream that is always filtered.
    pub(in crate::cli) fn filtered(to: W, is_terminal: bool, redactor: Redactor) -> Self {
        Self { filter: Some(Lines::new(redactor, is_terminal)), ..Self::raw(to) }
    }

    fn raw(to: W) -> Self {
        Self { to, filter: None, pending: Vec::new(), written: 0 }
    }

    fn drain(&mut self, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        while self.written < self.pending.len() {
            let n = ready!(Pin::new(&mut self.to).poll_write(cx, &self.pending[self.written..]))?;
            if n == 0 {
                return Poll::Ready(Err(std::io::ErrorKind::WriteZero.into()));
            }
            self.written += n;
        }
        self.pending.clear();
        self.written = 0;
        Poll::Ready(Ok(()))
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for FilteredStream<W> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<std::io::Result<usize>> {
        ready!(self.drain(cx))?;
        match &mut self.filter {
            None => Pin::new(&mut self.to).poll_write(cx, bytes),
            Some(filter) => {
                self.pending = filter.push(bytes);
                Poll::Ready(Ok(bytes.len()))
            }
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        ready!(self.drain(cx))?;
        Pin::new(&mut self.to).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        if let Some(filter) = &mut self.filter {
            let rest = filter.finish();
            self.pending.extend_from_slice(&rest);
        }
        ready!(self.drain(cx))?;
        Pin::new(&mut self.to).poll_shutdown(cx)
    }
}

/// Like [`FilteredStream`], for blocking writes. Secrets are always redacted.
#[derive(Debug)]
pub(in crate::cli) struct FilteredWriter<W> {
    to: W,
    filter: Lines,
}

impl<W: Write + IsTerminal> FilteredWriter<W> {
    /// Creates a writer that also escapes control characters if `to` is a terminal.
    pub(in crate::cli) fn new(to: W, redactor: Redactor) -> Self {
        let filter = Lines::new(redactor, to.is_terminal());
        Self { to, filter }
    }

    /// Writes any buffered bytes.
    pub(in crate::cli) fn finish(&mut self) -> std::io::Result<()> {
        let rest = self.filter.finish();
        self.to.write_all(&rest).and_then(|()| self.to.flush())
    }
}

impl<W: Write> Write for FilteredWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let filtered = self.filter.push(bytes);
        self.to.write_all(&filtered).map(|()| bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.to.flush()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    /// A colour, a title, the C1 form of CSI, a bell, a backspace, NUL, DEL, a lone CR, and a right-to-left override.
    const HOSTILE: &str =
        "a\x1b[31mred\x1b]0;title\x07 \u{9b}2J \x08\0\x7f over\rwritten \u{202e}cod.exe\r\nnext\tline\n";
    const SHOWN: &str =
        "a\\x1b[31mred\\x1b]0;title\\x07 \\x9b2J \\x08\\x00\\x7f over\\x0dwritten \\u{202e}cod.exe\nnext\tline\n";

    #[tokio::test]
    async fn a_stream_is_filtered_only_for_a_terminal() {
        for (is_terminal, expected) in [(true, SHOWN), (false, HOSTILE)] {
            let mut out = std::io::Cursor::new(Vec::new());
            let mut shown = FilteredStream::new(&mut out, is_terminal, Redactor::new());
            for piece in HOSTILE.as_bytes().chunks(3) {
                shown.write_all(piece).await.unwrap();
            }
            shown.shutdown().await.unwrap();
            assert_eq!(String::from_utf8(out.into_inner()).unwrap(), expected);
        }
    }

    #[tokio::test]
    async fn only_tokens_and_runner_commands_are_removed() {
        let token = format!("K10{}::server:{}", "a1".repeat(32), "0f".repeat(16));
        let mut out = std::io::Cursor::new(Vec::new());
        let mut shown = FilteredStream::filtered(&mut out, false, Redactor::new());
        shown.write_all(format!("one ##[x]\ntoken {token} here\nlast without an end").as_bytes()).await.unwrap();
        shown.shutdown().await.unwrap();
        let out = String::from_utf8(out.into_inner()).unwrap();
        assert!(out.starts_with("one # #[x]\ntoken ") && out.ends_with(" here\nlast without an end"), "{out}");
        assert!(!out.contains("::server:"));
    }

    #[test]
    fn a_secret_split_across_writes_is_redacted() {
        let mut file = Lines::new(Redactor::new(), false);
        let mut out = Vec::new();
        for piece in [&b"\xff\x1b[1m\nK3S_TO"[..], b"KEN=abc", b"def x\n", b"##[x]\n", b"--token l", b"ast"] {
            out.extend(file.push(piece));
        }
        out.extend(file.finish());
        assert_eq!(out, b"\xff\x1b[1m\nK3S_TOKEN=[redacted] x\n# #[x]\n--token [redacted]");
        let mut endless = Lines::new(Redactor::new(), true);
        assert_eq!(endless.push(&vec![b'x'; LINE_BYTES_MAX + 1]).len(), LINE_BYTES_MAX + 1);
        let mut piped = Lines::new(Redactor::new(), false);
        assert_eq!(piped.push(&vec![b'#'; LINE_BYTES_MAX + 1]).len(), LINE_BYTES_MAX);
        assert_eq!(piped.push(b"#[x]\n"), b"# #[x]\n");
    }
}
