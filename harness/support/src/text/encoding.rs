//! Decodes text files, as editors and shells save them, to UTF-8.
//!
//! `encoding_rs` decodes and `chardetng` guesses the encoding. Firefox uses both, and they are maintained with it.

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// A file that is not UTF-8. Its encoding could only be guessed, and a wrong guess would change names and paths silently.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column} is not UTF-8{}: save it as UTF-8", looks_like.map_or_else(String::new, |name| format!(", and the file looks like {name}")))]
pub struct NotUtf8 {
    /// Line, counted from 1.
    pub line: usize,
    /// Column in characters, counted from 1.
    pub column: usize,
    /// The probable encoding.
    pub looks_like: Option<&'static str>,
}

/// Decodes a file as UTF-8, or as UTF-16 if its byte-order mark or first characters indicate that. Removes the mark,
/// and converts classic Mac line endings (a lone carriage return) to line feeds.
///
/// # Errors
/// Returns [`NotUtf8`] with the position of the first invalid byte.
pub fn decode(bytes: Vec<u8>) -> Result<String, NotUtf8> {
    let text = match encoding(&bytes) {
        (encoding, mark_bytes) if encoding != UTF_8 => {
            encoding.decode_without_bom_handling(&bytes[mark_bytes..]).0.into_owned()
        }
        (_, 0) => String::from_utf8(bytes)
            .map_err(|error| not_utf8_error(error.as_bytes(), error.utf8_error().valid_up_to()))?,
        (_, mark_bytes) => return decode(bytes[mark_bytes..].to_vec()),
    };
    Ok(if text.contains('\r') && !text.contains('\n') { text.replace('\r', "\n") } else { text })
}

/// Detects the encoding from the start of a file, and returns it with the length of the byte-order mark. UTF-16 without
/// a mark is recognised by a zero byte in each of its first two characters, which is rare in other text.
fn encoding(bytes: &[u8]) -> (&'static Encoding, usize) {
    match (Encoding::for_bom(bytes), bytes) {
        (Some(found), _) => found,
        (None, [first, 0, second, 0, ..]) if *first != 0 && *second != 0 => (UTF_16LE, 0),
        (None, [0, first, 0, second, ..]) if *first != 0 && *second != 0 => (UTF_16BE, 0),
        _ => (UTF_8, 0),
    }
}

fn not_utf8_error(bytes: &[u8], at: usize) -> NotUtf8 {
    let before = String::from_utf8_lossy(&bytes[..at]);
    let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
    // If most non-ASCII characters are valid UTF-8, the rest are stray bytes rather than another encoding. A few valid
    // ones prove nothing: some byte pairs in Chinese encodings look like UTF-8.
    let text = String::from_utf8_lossy(bytes);
    let beyond_ascii = text.chars().filter(|c| !c.is_ascii());
    let (unread, read): (Vec<char>, Vec<char>) = beyond_ascii.partition(|c| *c == char::REPLACEMENT_CHARACTER);
    let is_mixed = read.len() >= unread.len();
    NotUtf8 {
        line: before.matches('\n').count() + 1,
        column: before[line_start..].chars().count() + 1,
        looks_like: (!is_mixed).then(|| guess(bytes)),
    }
}

/// Guesses the encoding of a text, and returns the name that editors use for it.
fn guess(bytes: &[u8]) -> &'static str {
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    detector.feed(bytes, true);
    match detector.guess(None, Utf8Detection::Deny).name() {
        "windows-1250" => "Windows-1250",
        "windows-1251" => "Windows-1251",
        "windows-1252" => "Windows-1252",
        name => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name: büro\ndescription: drei Geräte für Köln\n";

    #[test]
    fn utf8_and_utf16_are_decoded_with_or_without_bom() {
        let little: Vec<u8> = "\u{feff}".encode_utf16().chain(TEXT.encode_utf16()).flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = "\u{feff}".encode_utf16().chain(TEXT.encode_utf16()).flat_map(u16::to_be_bytes).collect();
        for bytes in [
            TEXT.as_bytes().to_vec(),
            format!("\u{feff}{TEXT}").into_bytes(),
            little[2..].to_vec(),
            big[2..].to_vec(),
            little,
            big,
            TEXT.replace('\n', "\r").into_bytes(),
        ] {
            assert_eq!(decode(bytes).as_deref(), Ok(TEXT));
        }
        assert_eq!(decode(Vec::new()).as_deref(), Ok(""));
        assert_eq!(decode(b"a\r\nb".to_vec()).as_deref(), Ok("a\r\nb"));
    }

    #[test]
    fn legacy_encoding_is_reported_with_its_position() {
        let refused = |text: &str, encoding: &'static Encoding| {
            decode(encoding.encode(text).0.into_owned()).map_err(|error| error.to_string()).unwrap_err()
        };
        assert_eq!(
            refused(TEXT, encoding_rs::WINDOWS_1252),
            "line 1, column 8 is not UTF-8, and the file looks like Windows-1252: save it as UTF-8"
        );
        let cyrillic = refused("name: lab\ndescription: три сервера и агент в цеху\n", encoding_rs::WINDOWS_1251);
        assert_eq!(cyrillic, "line 2, column 14 is not UTF-8, and the file looks like Windows-1251: save it as UTF-8");
        let chinese = refused("name: lab\ndescription: 三台服务器和一个代理节点\n", encoding_rs::GBK);
        assert!(chinese.contains("looks like GBK"), "{chinese}");
        let mut slip = "name: büro\nrole: ".as_bytes().to_vec();
        slip.extend(b"\xe9\n");
        assert_eq!(decode(slip).unwrap_err().to_string(), "line 2, column 7 is not UTF-8: save it as UTF-8");
    }
}
