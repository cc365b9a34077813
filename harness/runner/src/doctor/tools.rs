//! The programs a run and an image build start.

use std::time::Duration;

use camino::Utf8PathBuf;
use images::tool::{ToolCommand, ToolError, ToolRunner};
use serde::Serialize;

use crate::formation::preflight::run_tools;

/// Time allowed for a program to print its version.
pub(super) const VERSION_DEADLINE: Duration = Duration::from_secs(15);

/// Folders that an image build searches in addition to `PATH`, which lacks `sbin` for unprivileged users.
const SBIN: [&str; 2] = ["/usr/sbin", "/sbin"];

/// Programs needed in addition to [`run_tools`] to check a run's folders on network file systems.
const MORE_RUN_TOOLS: [(&str, &str); 1] = [("sync", "coreutils")];

/// Programs an image build starts, and the Debian package each is in.
const BUILD_TOOLS: [(&str, &str); 6] = [
    ("unshare", "util-linux"),
    ("mount", "mount"),
    ("mmdebstrap", "mmdebstrap"),
    ("tar", "tar"),
    ("mkfs.ext4", "e2fsprogs"),
    ("apt-config", "apt"),
];

/// Additional programs that an unprivileged user needs to build an image.
const USER_BUILD_TOOLS: [(&str, &str); 2] = [("newuidmap", "uidmap"), ("newgidmap", "uidmap")];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Purpose {
    /// Every run.
    Run,
    /// Building an image.
    Build,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Tool {
    pub name: &'static str,
    /// The Debian package it is in.
    pub package: &'static str,
    pub purpose: Purpose,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ToolSeen {
    pub tool: Tool,
    /// Its path, or `None` if it was not found.
    pub path: Option<Utf8PathBuf>,
    /// The version that it prints, or `None` if it has no option for that.
    pub version: Option<String>,
    /// Why it failed to print its version.
    pub fault: Option<String>,
}

/// All programs this user needs.
pub(super) fn needed(root: bool) -> Vec<Tool> {
    let of_runs = run_tools(kvm::Arch::HOST);
    let run = of_runs.iter().chain(&MORE_RUN_TOOLS).map(|tool| (Purpose::Run, tool));
    let more = if root { &[][..] } else { &USER_BUILD_TOOLS[..] };
    let build = BUILD_TOOLS.iter().chain(more).map(|tool| (Purpose::Build, tool));
    run.chain(build).map(|(purpose, &(name, package))| Tool { name, package, purpose }).collect()
}

/// Locates a program and queries its version.
pub(super) async fn find(tool: Tool, runner: &dyn ToolRunner) -> ToolSeen {
    let Some(path) = locate(tool) else { return ToolSeen { tool, path: None, version: None, fault: None } };
    let (version, fault) = match version_option(tool.name) {
        None => (None, None),
        Some(option) => match query_version(tool.name, &path, option, runner).await {
            Ok(version) => (Some(version), None),
            Err(fault) => (None, Some(fault)),
        },
    };
    ToolSeen { tool, path: Some(path), version, fault }
}

fn locate(tool: Tool) -> Option<Utf8PathBuf> {
    let found = kvm::find_program(tool.name).or_else(|| {
        let sbin = (tool.purpose == Purpose::Build).then(|| std::env::join_paths(SBIN).ok()).flatten()?;
        which::which_in(tool.name, Some(sbin), "/").ok()
    })?;
    Utf8PathBuf::from_path_buf(found).ok()
}

/// The option that makes a program print its version and exit, if it has one.
fn version_option(name: &str) -> Option<&'static str> {
    match name {
        "newuidmap" | "newgidmap" => None,
        "mkfs.ext4" => Some("-V"),
        _ => Some("--version"),
    }
}

async fn query_version(
    name: &str,
    path: &Utf8PathBuf,
    option: &str,
    runner: &dyn ToolRunner,
) -> Result<String, String> {
    let command = ToolCommand::new(format!("{name} version"), path.as_str()).args([option]).deadline(VERSION_DEADLINE);
    match runner.run(command).await {
        Ok(exit) if exit.success() => Ok(first_line(&exit.output_tail)),
        Ok(exit) => Err(format!("`{name} {option}` {exit}: {}", first_line(&exit.output_tail))),
        Err(ToolError::DeadlineExceeded { deadline, .. }) => {
            Err(format!("`{name} {option}` timed out after {} s", deadline.as_secs()))
        }
        Err(error) => Err(error.to_string()),
    }
}

/// The first non-empty line, without any parenthesis after the version.
fn first_line(text: &str) -> String {
    let line = text.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
    // A parenthesis after the version comes from the distribution; one before it is part of the name.
    let line = line
        .split_once(" (")
        .map_or(line, |(head, _)| if head.contains(|c: char| c.is_ascii_digit()) { head } else { line });
    line.chars().filter(|c| !c.is_control()).take(80).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_cut_to_what_matters() {
        assert_eq!(
            first_line("QEMU emulator version 7.2.22 (Debian 1:7.2)\nCopyright"),
            "QEMU emulator version 7.2.22"
        );
        assert_eq!(first_line("\nmke2fs 1.47.0 (5-Feb-2023)\n"), "mke2fs 1.47.0");
        assert_eq!(first_line("unshare from util-linux 2.38.1\n"), "unshare from util-linux 2.38.1");
        assert_eq!(first_line("tar (GNU tar) 1.34\n"), "tar (GNU tar) 1.34");
        assert_eq!(first_line(""), "");
    }

    #[test]
    fn root_needs_no_id_maps() {
        let names = |root| needed(root).iter().map(|tool| tool.name).collect::<Vec<_>>();
        assert!(!names(true).contains(&"newuidmap"));
        assert!(names(false).contains(&"newuidmap"));
        for (tool, _) in run_tools(kvm::Arch::HOST) {
            assert!(names(true).contains(&tool));
        }
    }
}
