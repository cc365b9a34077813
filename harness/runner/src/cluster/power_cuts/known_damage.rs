//! The damaged files of a recorded state. They are known from the recording, so the guest is only asked which of them
//! have not been repaired since.

use std::fmt::Write as _;
use std::time::Duration;

use guest::{Guest, GuestError, quote};
use record::moment::DamagedFile;
use record::recording::{Damage, FileAtRisk};

use super::damage::IMAGE_FILES;
use crate::context::Context;
use crate::context::recorded::StateToBoot;

/// How long the guest may take, on hardware.
const CHECK_MAX: Duration = Duration::from_secs(30);
/// How many files are checked. Their paths have to fit into one command.
const FILES_MAX: usize = 200;

/// The damaged files that matter most: programs first, and the many other files of container images last.
pub(super) fn most_important<'a>(files: impl Iterator<Item = &'a FileAtRisk>) -> Vec<&'a FileAtRisk> {
    let mut files: Vec<&FileAtRisk> = files.collect();
    files.sort_by_key(|file| (!file.is_program, !file.is_program && file.path.contains(IMAGE_FILES), file.from_ms));
    files.truncate(FILES_MAX);
    files
}

/// A script that prints the index of each file that still has the size of its damaged version.
pub(crate) fn check_script(files: &[&FileAtRisk]) -> String {
    let mut script = r#"check() { [ "$(wc -c 2>/dev/null <"$3" || echo missing)" != "$2" ] || echo "$1"; }"#.to_owned();
    for (index, file) in files.iter().enumerate() {
        let size = if file.damage == Damage::Missing { "missing".to_owned() } else { file.size_bytes.to_string() };
        let _ = write!(script, "\ncheck {index} {size} {}", quote(&file.path));
    }
    script
}

pub(super) async fn not_repaired<'a>(
    cx: &Context,
    guest: &Guest,
    files: &[&'a FileAtRisk],
) -> Result<Vec<&'a FileAtRisk>, GuestError> {
    if files.is_empty() {
        return Ok(Vec::new());
    }
    let output = guest.exec_ok(&check_script(files), cx.limit(CHECK_MAX)).await?;
    let indices = guest::answers::probe::numbers(&output.stdout)
        .map_err(|refused| GuestError::malformed(guest.node(), "the list of damaged files", &refused))?;
    Ok(files.iter().zip(0..).filter(|(_, index)| indices.contains(index)).map(|(file, _)| *file).collect())
}

pub(super) fn as_damaged(state: &StateToBoot, node: &str, file: &FileAtRisk) -> DamagedFile {
    DamagedFile {
        node: node.to_owned(),
        path: file.path.clone(),
        size_bytes: file.size_bytes,
        cut: state.recording.place.clone(),
        damage: Some(file.damage),
    }
}
