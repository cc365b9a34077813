//! Runs the commands of the CI templates in `ci/` the way a runner does.

use std::os::unix::fs::symlink;
use std::path::Path;

use super::*;
use crate::scripts::write_script;

/// A shell as a runner starts it, with the harness on its `PATH`.
fn shell(dir: &tempfile::TempDir, script: &str) -> Command {
    let programs = Path::new(env!("CARGO_BIN_EXE_harness")).parent().unwrap();
    let mut bash = Command::new("bash");
    bash.args(["-e", "-o", "pipefail", "-c", script]).current_dir(dir.path()).env_clear().env("HOME", dir.path());
    bash.env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()));
    bash
}

/// The commands of GitLab's template in this section of a job.
fn gitlab_commands(job: &str, section: &str) -> String {
    let template = include_str!("../../../ci/gitlab/harness.yml");
    let jobs: serde_json::Value = support::text::yaml::parse(template, "harness.yml").unwrap();
    let commands = jobs[job][section].as_array().unwrap().iter();
    commands.map(|command| command.as_str().unwrap()).collect::<Vec<_>>().join("\n")
}

/// A step of GitHub's action.
fn github_step(dir: &tempfile::TempDir, step: &str) -> Command {
    let program = concat!(env!("CARGO_MANIFEST_DIR"), "/../ci/github/step");
    let mut command = shell(dir, &format!("exec bash '{program}' {step}"));
    command.env("RUNNER_TEMP", dir.path()).env("GITHUB_OUTPUT", dir.path().join("output"));
    command.env("HARNESS_SCENARIO", "smoke").env("INPUT_K3S", "");
    command
}

/// In GitLab, a project's variables override those of the template.
#[test]
fn a_gitlab_job_leaves_a_state_folder_of_the_project_alone() {
    let dir = dir();
    let (checkout, shared) = (dir.path().join("mine"), dir.path().join("shared"));
    std::fs::create_dir(&checkout).unwrap();
    std::fs::create_dir_all(shared.join("runs/theirs")).unwrap();
    for (job, section) in [(".harness", "before_script"), (".runs", "after_script")] {
        let mut commands = shell(&dir, &gitlab_commands(job, section));
        commands.current_dir(&checkout).env("CI_PROJECT_DIR", &checkout).env("HARNESS_STATE_DIR", &shared);
        commands.assert().success();
        assert!(shared.join("runs/theirs").exists(), "{section}");
    }
}

/// Pull requests can read the cache that a job on the default branch has saved.
#[test]
fn githubs_action_keeps_images_and_downloads_but_no_frozen_cluster() {
    let dir = dir();
    github_step(&dir, "key").assert().success();
    let output = std::fs::read_to_string(dir.path().join("output")).unwrap();
    let kept = output.lines().skip_while(|line| *line != "folder<<END").skip(1).take_while(|line| *line != "END");
    let cache = dir.path().join(".cache/harness");
    let expected = ["images/images", "images/rootfs", "k3s", "standin"];
    assert_eq!(kept.collect::<Vec<_>>(), expected.map(|folder| format!("{}/{folder}", cache.display())));
}

/// In a job with `container:`, steps run as root, `/proc/sys` is read-only, and jq is often missing.
#[test]
fn githubs_action_installs_in_a_container_what_is_missing() {
    let jq = which::which("jq").expect("this test needs jq, which ci/setup installs");
    let dir = dir();
    let bin = dir.path().join("bin");
    std::fs::create_dir(&bin).unwrap();
    for tool in ["bash", "env", "sort"] {
        symlink(which::which(tool).unwrap(), bin.join(tool)).unwrap();
    }
    let apt_get =
        format!("echo \"$*\" >> installed; case \"$*\" in *' jq') /bin/ln -s '{}' bin/jq ;; esac", jq.display());
    for (tool, script) in [
        ("id", "echo 0"),
        ("sysctl", "exit 1"),
        ("apt-get", apt_get.as_str()),
        ("harness", r#"echo '{"findings": [{"level": "problem", "package": "vde2"}]}'; exit 3"#),
        // The action uses these to grant access to /dev/kvm if the test's user cannot open it.
        ("tee", "exec /bin/cat > /dev/null"),
        ("udevadm", "exit 0"),
    ] {
        write_script(&bin.join(tool), script);
    }
    github_step(&dir, "machine").env("PATH", &bin).env("RUNNER_ENVIRONMENT", "github-hosted").assert().success();
    let installed = std::fs::read_to_string(dir.path().join("installed")).unwrap();
    assert!(installed.ends_with(" debian-archive-keyring vde2\n"), "{installed}");
}

#[test]
fn a_run_waits_longer_for_other_jobs_unless_the_project_says_how_long() {
    for (variable, config, in_gitlab, in_github) in [
        ("", "run: {}", "4h", "30m"),
        ("1m", "run: {}", "1m", "1m"),
        // The harness reads this setting itself.
        ("", "run: {wait_for_host: 2m}", "", ""),
    ] {
        let dir = dir();
        let (project, work) = (dir.path().join("mine"), dir.path().join("harness"));
        for folder in [&project, &work] {
            std::fs::create_dir(folder).unwrap();
        }
        std::fs::write(project.join("harness.yaml"), config).unwrap();
        let echo = "echo \"waits $HARNESS_WAIT_FOR_HOST.\"";
        let mut job = shell(&dir, &format!("{}\n{echo}", gitlab_commands(".harness", "before_script")));
        job.current_dir(&project).env("CI_PROJECT_DIR", &project).env("HARNESS_WAIT_FOR_HOST", variable);
        job.assert().success().stdout(predicate::str::contains(format!("waits {in_gitlab}.")));

        // Replace the run with a script that prints how long it would wait.
        let real = env!("CARGO_BIN_EXE_harness");
        write_script(&work.join("harness"), &format!("[ \"$1\" = run ] || exec '{real}' \"$@\"; {echo}"));
        let path = format!("{}:{}", work.display(), std::env::var("PATH").unwrap());
        let mut job = github_step(&dir, "run");
        job.current_dir(&project).env("PATH", path).env("HARNESS_WAIT_FOR_HOST", variable);
        job.env("RUNNER_ENVIRONMENT", "self-hosted").env("HARNESS_COMMAND", "run").env("HARNESS_ARGUMENTS", "");
        job.assert().success().stdout(predicate::str::contains(format!("waits {in_github}.")));
    }
}
