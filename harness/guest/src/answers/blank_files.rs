//! Lists the files that have changed lately, and are empty or all zeros.

use super::output::GuestOutput;
use crate::quote;

/// How many files are listed for each folder.
const FILES_MAX: usize = 1000;
const PATH_BYTES_MAX: usize = 512;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlankFile {
    pub path: String,
    pub size_bytes: u64,
    /// When it was last written, by the guest's clock. Unlike the modification time, unpacking an image cannot set this.
    pub changed_s: u64,
}

/// A command that searches these files and folders for those that have changed in the last `minutes`.
#[must_use]
pub fn command(paths: &[&str], minutes: u64) -> String {
    let paths: Vec<String> = paths.iter().map(|path| quote(path)).collect();
    // With -z, lines end in a zero byte, so a blank file has only empty lines.
    format!(
        "export LC_ALL=C; for path in {}; do [ -e \"$path\" ] || continue; \
         find -H \"$path\" -type f ! -name '*lock' -cmin -{minutes} -exec grep -Lz . {{}} + | head -n {FILES_MAX} | \
         tr '\\n' '\\0' | xargs -0 -r stat -L -c '%Z %s %n'; done",
        paths.join(" ")
    )
}

/// Reads the command's output. A file with an unusual name is left out.
#[must_use]
pub fn read(output: &GuestOutput) -> Vec<BlankFile> {
    let file = |line: &str| {
        let mut fields = line.splitn(3, ' ');
        let changed_s = fields.next()?.parse().ok()?;
        let size_bytes = fields.next()?.parse().ok()?;
        let path = fields.next().filter(|path| path.len() <= PATH_BYTES_MAX && !path.contains(char::is_control))?;
        Some(BlankFile { path: path.to_owned(), size_bytes, changed_s })
    };
    String::from_utf8_lossy(output.bytes()).lines().filter_map(file).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_without_any_other_byte_than_zero_are_listed() {
        let folder = tempfile::tempdir().unwrap();
        let files = [("an empty one", ""), ("zeros", "\0\0\0"), ("sparse", "\0\0a"), ("line", "\n"), ("db.lock", "")];
        for (name, content) in files {
            std::fs::write(folder.path().join(name), content).unwrap();
        }
        std::os::unix::fs::symlink("an empty one", folder.path().join("link")).unwrap();
        let script = command(&["missing", ".", "link"], 5);
        let output = std::process::Command::new("sh").args(["-c", &script]).current_dir(&folder).output().unwrap();

        let mut found: Vec<_> = read(&output.stdout.into()).into_iter().map(|one| (one.path, one.size_bytes)).collect();
        found.sort();
        assert_eq!(found, [("./an empty one".to_owned(), 0), ("./zeros".to_owned(), 3), ("link".to_owned(), 0)]);
    }
}
