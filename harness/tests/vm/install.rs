//! The harness is installed into an empty home folder, and runs with the stand-in that came with it. The release workflows call
//! the same script, without a run.

use std::path::Path;
use std::process::Command;

use crate::lab::{REPOSITORY, output_of, standin};

fn assert_installs_and_runs(package: Option<&str>) {
    let standin = standin();
    let harness = Path::new(env!("CARGO_BIN_EXE_harness"));

    let text = output_of(Command::new(format!("{REPOSITORY}/ci/installed")).arg("--run").args(package));
    assert!(text.contains("with its stand-in") && text.contains("\nPASS"), "{text}");

    for program in [harness, &standin] {
        assert!(program.exists(), "the installation removed {}, which other tests need", program.display());
    }
}

mod from_git {
    #[test]
    fn the_commands_of_the_readme_install_both_programs() {
        super::assert_installs_and_runs(None);
    }
}

mod package {
    use super::*;

    #[test]
    fn the_single_file_has_its_standin() {
        let built = output_of(&mut Command::new(format!("{REPOSITORY}/ci/package")));
        assert_installs_and_runs(Some(built.lines().last().unwrap()));
    }
}
