//! Lists the files that have changed lately, and are empty or all zeros.

use agent::BLANK_FILES_MAX;
use k3s::own_image::AGENT;

use super::output::{GuestOutput, quoted};
use crate::{ExecOutput, quote};

const PATH_BYTES_MAX: usize = 512;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlankFile {
    pub path: String,
    pub size_bytes: u64,
    /// When it was last written, by the guest's clock. Unlike the modification time, unpacking an image cannot set this.
    pub changed_s: u64,
}

/// The result of a search.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listing {
    pub files: Vec<BlankFile>,
    /// Why there may be more files.
    pub error: Option<String>,
}

/// The command with which the agent searches these files and folders for those that have changed in the last `minutes`.
#[must_use]
pub fn agent_command(paths: &[&str], minutes: u64) -> String {
    format!("exec {AGENT} --blank-files {minutes} {}", quoted_paths(paths))
}

/// The same for the harness's own images, which have GNU's programs and no agent.
#[must_use]
pub fn gnu_command(paths: &[&str], minutes: u64) -> String {
    // With -z, lines end in a zero byte, so a blank file has only empty lines. Unlike head, sed reads all of its input,
    // so that no program complains of a closed pipe.
    format!(
        "export LC_ALL=C; for path in {}; do [ -e \"$path\" ] || continue; \
         find -H \"$path\" -type f ! -name '*lock' -cmin -{minutes} -exec grep -Lz . {{}} + | \
         sed -n 1,{BLANK_FILES_MAX}p | tr '\\n' '\\0' | xargs -0 -r stat -L -c '%Z %s %n'; done; exit 0",
        quoted_paths(paths)
    )
}

fn quoted_paths(paths: &[&str]) -> String {
    paths.iter().map(|path| quote(path)).collect::<Vec<_>>().join(" ")
}

/// Reads the output of either command.
#[must_use]
pub fn read(output: &ExecOutput) -> Listing {
    // The exit status of a pipeline does not show the errors of its programs. Files may vanish during a search.
    let errors = String::from_utf8_lossy(output.stderr.bytes());
    let logged = errors.lines().find(|line| !line.ends_with(": No such file or directory") || !output.success());
    let failed = || (!output.success()).then(|| format!("the search {}", output.describe_exit()));
    Listing { files: files(&output.stdout), error: logged.map(quoted).or_else(failed) }
}

/// A file with an unusual name is left out.
fn files(output: &GuestOutput) -> Vec<BlankFile> {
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
    use std::path::Path;

    use super::*;

    fn run(script: &str) -> Listing {
        let output = std::process::Command::new("sh").args(["-c", script]).output().unwrap();
        let status = output.status.code().map(i32::cast_unsigned);
        read(&ExecOutput { status, stdout: output.stdout.into(), stderr: output.stderr.into(), ..Default::default() })
    }

    #[test]
    fn the_agent_and_gnus_programs_list_only_files_without_any_other_byte_than_zero() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| format!("{}/{name}", folder.path().display());
        std::fs::create_dir_all(path("all/below")).unwrap();
        let late_byte = "\0".repeat(100_000) + "a";
        let contents =
            [("an empty one", ""), ("below/zeros", "\0\0\0"), ("sparse", &late_byte), ("line", "\n"), ("db.lock", "")];
        for (name, content) in contents {
            std::fs::write(path(&format!("all/{name}")), content).unwrap();
        }
        std::os::unix::fs::symlink("an empty one", path("all/link")).unwrap();
        let roots = ["missing", "all", "all/link"].map(path);

        let by_gnu = run(&gnu_command(&roots.each_ref().map(String::as_str), 5));
        assert_eq!(by_gnu.error, None);
        let by_agent = |since_s: i64| {
            let mut output = Vec::new();
            for root in &roots {
                agent::list_blank(Path::new(root), since_s, &mut output).unwrap();
            }
            files(&output.into())
        };
        assert_eq!(by_agent(i64::MAX), []);

        for files in [by_gnu.files, by_agent(0)] {
            let mut found: Vec<_> = files.into_iter().map(|one| (one.path, one.size_bytes)).collect();
            found.sort();
            assert_eq!(found, [(path("all/an empty one"), 0), (path("all/below/zeros"), 3), (path("all/link"), 0)]);
        }
    }

    #[test]
    fn a_search_that_fails_says_why() {
        let without_programs = run(&format!("PATH=/nowhere; {}", gnu_command(&["/"], 5)));
        assert!(without_programs.error.unwrap().ends_with("not found"));

        let partial = run("echo 7 0 /a; echo '/b: Input/output error' >&2");
        assert_eq!((partial.files.len(), partial.error.as_deref()), (1, Some("/b: Input/output error")));
        assert_eq!(run("exit 3").error.as_deref(), Some("the search exited 3"));
        assert_eq!(run("echo 'grep: /a: No such file or directory' >&2").error, None);
    }
}
