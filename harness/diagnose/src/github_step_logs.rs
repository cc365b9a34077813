//! Finds the files in a CI's log archive that repeat others, so that no line counts twice.

use std::collections::HashSet;

use crate::tree::Member;

/// Returns the keys of the step logs that duplicate a job log. In GitHub's log archives, `0_build.txt` is the log of
/// the job `build`, and the folder `build/` next to it has a file per step, such as `3_Run tests.txt`. The pair may be
/// in any folder.
pub(super) fn duplicate_step_logs(members: &[Member]) -> HashSet<usize> {
    let jobs = members.iter().filter_map(|one| {
        let (folder, file) = in_folder(&one.path);
        Some((folder, numbered(file)?))
    });
    let jobs: HashSet<(&str, &str)> = jobs.collect();
    let is_step = |path: &str| {
        let (folder, file) = in_folder(path);
        !folder.is_empty() && numbered(file).is_some() && jobs.contains(&in_folder(folder))
    };
    members.iter().filter(|one| is_step(&one.path)).map(|one| one.key).collect()
}

/// The folder of a path, and the name in it.
fn in_folder(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

/// `NAME` of `7_NAME.txt`.
fn numbered(file: &str) -> Option<&str> {
    let (number, name) = file.strip_suffix(".txt")?.split_once('_')?;
    (!number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit()) && !name.contains('/')).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_logs_are_skipped_only_if_the_job_log_exists() {
        let paths = [
            "0_build.txt",
            "build/1_Set up job.txt",
            "build/system.txt",
            "build/sub/1_x.txt",
            "vm/1_Run.txt",
            "notes.txt",
        ];
        let twice = |folder: &str| {
            let member = |(key, path): (usize, &&str)| Member { path: format!("{folder}{path}"), bytes: 1, key };
            duplicate_step_logs(&paths.iter().enumerate().map(member).collect::<Vec<_>>())
        };
        assert_eq!(twice(""), HashSet::from([1]));
        assert_eq!(twice("case/logs_123/"), HashSet::from([1]), "an unpacked archive");
    }
}
