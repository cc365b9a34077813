//! Finds the file of a program.

use std::path::PathBuf;

use crate::Arch;

/// Programs that a distribution installs under another name or outside `PATH`. RHEL and its rebuilds do so with QEMU,
/// and on Debian only root has `sbin` on its `PATH`.
const ELSEWHERE: [(&str, &str); 3] = [
    (Arch::HOST.spec().qemu, "/usr/libexec/qemu-kvm"),
    ("mkfs.ext4", "/usr/sbin/mkfs.ext4"),
    ("mkfs.ext4", "/sbin/mkfs.ext4"),
];

/// The file that a [`super::Supervisor`] starts for a program's name or path; `None` if it is not installed.
#[must_use]
pub fn find_program(program: &str) -> Option<PathBuf> {
    find(program, &ELSEWHERE)
}

fn find(program: &str, elsewhere: &[(&str, &str)]) -> Option<PathBuf> {
    let others = elsewhere.iter().filter(|(name, _)| *name == program).map(|(_, path)| *path);
    std::iter::once(program).chain(others).find_map(|candidate| which::which(candidate).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_looked_for_elsewhere_only_if_it_is_not_in_the_path() {
        let own = std::env::current_exe().unwrap();
        let own_path = own.to_str().unwrap();
        let elsewhere = [("sh", own_path), ("not-in-path", own_path), ("nowhere", "/nonexistent")];
        assert_eq!(find("sh", &elsewhere), Some(which::which("sh").unwrap()));
        assert_eq!(find("not-in-path", &elsewhere).as_ref(), Some(&own));
        assert_eq!((find("nowhere", &elsewhere), find("not-listed", &elsewhere)), (None, None));
    }
}
