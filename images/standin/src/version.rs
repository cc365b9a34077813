//! The version that this program reports.
//!
//! A test of upgrades needs two k3s binaries with different versions. A line at the end of a copy of this program gives
//! that copy another version; no environment variable or file is needed for it:
//!
//! ```sh
//! cp k3s-standin k3s-standin-2 && printf '\nk3s-standin-version=v0.0.2-standin\n' >>k3s-standin-2
//! ```
//!
//! The version has to end in `-standin`, so that no copy can be mistaken for a real k3s.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::sync::OnceLock;

const BUILT: &str = "v0.0.0-standin";
const MARK: &str = "\nk3s-standin-version=";

/// The architecture of this program, as Go and Kubernetes name it.
pub(crate) const ARCH: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };

/// Enough for the mark, the longest version and a newline.
const TAIL_BYTES: i64 = 64;

static VERSION: OnceLock<String> = OnceLock::new();

/// An invalid version line at the end of the program.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("invalid version at the end of this executable: expected vN.N.N-standin, found {0:?}")]
pub(crate) struct VersionError(String);

/// The version everything reports.
pub(crate) fn version() -> &'static str {
    VERSION.get().map_or(BUILT, String::as_str)
}

/// Version and what k3s prints as its commit.
pub(crate) fn version_line() -> String {
    format!("{} (not real k3s)", version())
}

/// Reads the version at this program's end, if there is one. If the program cannot be read, it keeps the built-in one.
pub(crate) fn find() -> Result<(), VersionError> {
    let tail = || -> std::io::Result<Vec<u8>> {
        let mut tail = Vec::new();
        let mut program = File::open("/proc/self/exe")?;
        program.seek(SeekFrom::End(-TAIL_BYTES))?;
        program.read_to_end(&mut tail)?;
        Ok(tail)
    };
    if let Some(found) = parse(&tail().unwrap_or_default())? {
        // It is set once, before anything asks for it.
        let _ = VERSION.set(found);
    }
    Ok(())
}

fn parse(tail: &[u8]) -> Result<Option<String>, VersionError> {
    let tail = String::from_utf8_lossy(tail);
    let Some((_, version)) = tail.rsplit_once(MARK) else { return Ok(None) };
    let version = version.trim_end_matches('\n');
    let numbers = version.strip_prefix('v').and_then(|v| v.strip_suffix("-standin"));
    let valid = numbers.is_some_and(|numbers| {
        let numbers: Vec<&str> = numbers.split('.').collect();
        numbers.len() == 3 && numbers.iter().all(|n| !n.is_empty() && n.bytes().all(|b| b.is_ascii_digit()))
    });
    if valid { Ok(Some(version.to_owned())) } else { Err(VersionError(version.to_owned())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copys_version_is_the_line_at_its_end() {
        assert_eq!(parse(b"\x00\xff the program itself"), Ok(None));
        let marked = |version: &str| parse(format!("\u{0}{MARK}{version}\n").as_bytes());
        assert_eq!(marked("v1.2.30-standin"), Ok(Some("v1.2.30-standin".to_owned())));
        for wrong in ["v1.2.3+k3s1", "1.2.3-standin", "v1.2-standin", "v1..3-standin", ""] {
            assert!(marked(wrong).is_err(), "{wrong}");
        }
    }
}
