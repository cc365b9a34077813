//! Entries of `journalctl -o export`: a line for each field, and an empty line between two entries.

use std::borrow::Cow;

use jiff::Timestamp;

use super::time;

/// Search range for the fields of an entry, in bytes before and after its message.
const ENTRY_BYTES_MAX: usize = 16 << 10;

/// An entry of `journalctl -o export` around its message.
pub(crate) struct ExportEntry<'a> {
    pub(crate) message: &'a [u8],
    pub(crate) node: Option<Cow<'a, str>>,
    pub(crate) at: Option<Timestamp>,
}

/// Parses the entry whose message, or first line of it, is `block[start..end]`.
pub(crate) fn export_entry(block: &[u8], start: usize, end: usize) -> Option<ExportEntry<'_>> {
    let message = block[start..end].strip_prefix(b"MESSAGE=").or_else(|| export_binary(block, start, end))?;
    let low = start.saturating_sub(ENTRY_BYTES_MAX);
    let from = block[low..start].windows(2).rposition(|w| w == b"\n\n").map_or(low, |n| low + n + 2);
    let high = (end + ENTRY_BYTES_MAX).min(block.len());
    let to = block[end..high].windows(2).position(|w| w == b"\n\n").map_or(high, |n| end + n);
    let field = |key: &[u8]| block[from..to].split(|&b| b == b'\n').find_map(|l| l.strip_prefix(key));
    let node = field(b"_HOSTNAME=").map(String::from_utf8_lossy);
    let at = field(b"_SOURCE_REALTIME_TIMESTAMP=")
        .or_else(|| field(b"__REALTIME_TIMESTAMP="))
        .and_then(|t| std::str::from_utf8(t).ok())
        .and_then(time::realtime_us);
    Some(ExportEntry { message, node, at })
}

/// The first line of a message in binary form: `MESSAGE`, a newline, the length as eight little-endian bytes, then the
/// data (systemd, Journal Export Formats).
fn export_binary(block: &[u8], start: usize, end: usize) -> Option<&[u8]> {
    block[..start].strip_suffix(b"MESSAGE\n").filter(|before| before.is_empty() || before.ends_with(b"\n"))?;
    let (length, message) = block[start..end].split_first_chunk::<8>()?;
    (message.len() as u64 <= u64::from_le_bytes(*length)).then_some(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_export_entry_is_read_with_a_message_of_either_form() {
        let show = |block: &[u8], what: &[u8]| {
            let at = block.windows(what.len()).position(|w| w == what).unwrap();
            let start = block[..at].iter().rposition(|&b| b == b'\n').map_or(0, |n| n + 1);
            let end = block[at..].iter().position(|&b| b == b'\n').map_or(block.len(), |n| at + n);
            export_entry(block, start, end).map(|e| {
                format!("{} {} {}", String::from_utf8_lossy(e.message), e.node.unwrap_or_default(), e.at.is_some())
            })
        };
        let plain = b"__REALTIME_TIMESTAMP=1795228957000000\n_HOSTNAME=h\nMESSAGE=panic: x\n\n";
        assert_eq!(show(plain, b"panic").as_deref(), Some("panic: x h true"));
        let binary = b"_HOSTNAME=h\nMESSAGE\n\x0d\0\0\0\0\0\0\0panic: x\nmore\n_PID=1\n\n";
        assert_eq!(show(binary, b"panic").as_deref(), Some("panic: x h false"));
        assert_eq!(show(b"MESSAGE\nshort\n", b"short"), None);
        assert_eq!(show(b"THE MESSAGE\n\x0d\0\0\0\0\0\0\0panic: x\n", b"panic"), None);
    }
}
