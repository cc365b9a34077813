//! Which parts `ci/test` and `.ci/run` run, with stubs in place of the programs that they call.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use super::scripts::{REPOSITORY, write_script};
use super::*;

const STUBS: [&str; 7] = [
    "bin/chrt",
    "bin/rustc",
    "ci/kubernetes/as-pod",
    "ci/lint",
    "ci/needs",
    "harness/tests/vm/own_images/build-disks",
    "target/debug/harness",
];

/// Fails if its arguments contain `$FAIL_ON`, and then leaves a folder as a VM test does, and `$REPORT` as nextest does.
const CARGO: &str = r#"case "$*" in *"${FAIL_ON:-nothing fails}"*)
    mkdir -p target/tmp/failed target/nextest/default
    printf '%s' "${REPORT:-}" > target/nextest/default/junit.xml
    exit 100
esac"#;

fn with_stubs(root: &Path, script: &str) -> Command {
    for stub in STUBS {
        write_script(&root.join(stub), "");
    }
    write_script(&root.join("bin/cargo"), CARGO);
    write_script(&root.join("ci/setup"), r#"echo "ci/setup $*""#);

    fs::create_dir(root.join(".ci")).unwrap();
    for file in [".ci/run", "ci/test", "ci/steps.bash", "ci/static.bash"] {
        symlink(Path::new(REPOSITORY).join(file), root.join(file)).unwrap();
    }

    let mut command = Command::new(root.join(script));
    command.env_clear().env("PATH", format!("{}/bin:{}", root.display(), std::env::var("PATH").unwrap()));
    command
}

/// The names in the headings of the output.
fn steps(output: &str) -> Vec<&str> {
    output.lines().filter_map(|line| line.strip_prefix("== ")?.split(" (").next()).collect()
}

#[test]
fn the_quick_parts_end_with_what_was_left_out() {
    let dir = dir();
    let done = with_stubs(dir.path(), "ci/test").assert().success();
    let output = String::from_utf8_lossy(&done.get_output().stdout);

    assert_eq!(
        steps(&output),
        ["setup", "build", "stand-in", "unit", "guest-image", "formation", "where the time went"]
    );
    assert!(output.contains("ci/setup --quick\n"), "{output}");
    let last_line = output.lines().last().unwrap();
    assert!(last_line.starts_with("ci/test: left out: lint slow templates pages vm n3x "), "{output}");
}

#[test]
fn ci_runs_each_check_once_even_after_a_failure() {
    let dir = dir();
    let done = with_stubs(dir.path(), ".ci/run").env("FAIL_ON", "-E ((not (").assert().code(1);
    let output = String::from_utf8_lossy(&done.get_output().stdout);

    for check in "unit formation lint advisories clippy rustdoc slow templates pages vm n3x".split(' ') {
        let count = steps(&output).into_iter().filter(|step| *step == check).count();
        assert_eq!(count, 1, "{check}: {output}");
    }
    assert!(output.contains("ci/test: failed: unit\n"), "{output}");
    assert!(dir.path().join("target/tmp/failed").exists());
}

/// A CI service may show only the end of a long log.
#[test]
fn the_closing_lines_say_where_each_test_has_failed() {
    let report = r#"
        <testcase name="panics" classname="kvm" time="0.262">
            <failure message="panicked" type="test failure with exit code 101">panicked at src/lib.rs:1:33:
expected &quot;&lt;a&gt;&quot; &amp; &apos;b&apos;
stack backtrace:
   0: __rustc::rust_begin_unwind</failure>
        </testcase>
        <testcase name="passes" classname="kvm" time="0.023"/>
        <testcase name="hangs" classname="lab" time="1.005">
            <failure type="test timeout"/>
            <system-out>running 1 test</system-out>
        </testcase>"#;
    let expected = r#"
failed tests:
  kvm panics
      panicked at src/lib.rs:1:33:
      expected "<a>" & 'b'
  lab hangs
      test timeout

ci/test: failed: unit
"#;
    let dir = dir();
    let mut command = with_stubs(dir.path(), "ci/test");
    let done = command.env("FAIL_ON", "-E ((not (").env("REPORT", report).assert().code(1);
    let output = String::from_utf8_lossy(&done.get_output().stdout);
    assert!(output.contains(expected), "{output}");
}
