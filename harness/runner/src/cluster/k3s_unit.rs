//! Configures and starts the systemd unit of k3s on a node.

use std::time::Duration;

use guest::answers::token::JoinToken;
use guest::{ExecOutput, Guest, GuestError};
use k3s::paths::{CONFIG, DATA_DIR, DROP_IN};
use k3s::pitfalls::{NEEDED_LATER, SNAPSHOTS_FLAG};
use model::plan::{DATASTORE_PLACEHOLDER, NodePlan, TOKEN_PLACEHOLDER};
use model::scenario::{ExpectedOutcome, Role, Token};
use record::exit::Blame;
use record::failure::Failure;

use crate::cluster::unit_watch::{Entries, UnitWatch};
use crate::context::machines::keep;
use crate::context::{Context, DependsOn, guest_failure};

/// How long a file and a short command may take.
const WRITE_MAX: Duration = Duration::from_secs(10);
/// How long a k3s may take to stop: systemd kills it after 90 seconds.
pub(crate) const STOP_MAX: Duration = Duration::from_secs(100);
/// Resolution of a guest's uptime, which is rounded down.
const UPTIME_UNIT: Duration = Duration::from_millis(10);

/// Writes the unit's environment file, stops a k3s that runs, and enqueues the start of the next one.
pub(crate) async fn start<'a>(
    cx: &'a Context,
    guest: &'a Guest,
    node: &'a NodePlan,
    token: Option<&JoinToken>,
    entries: Entries,
) -> Result<UnitWatch<'a>, Failure> {
    // If sanitize was skipped, the image may have started the unit already, with another configuration.
    let start = restart_command(&node.k3s_unit);
    let output = write_environment(cx, guest, node, token, &start, WRITE_MAX + STOP_MAX).await?;
    let started_at_us = started(cx, guest, &node.k3s_unit, &start, &output.stdout)?;
    Ok(UnitWatch::new(cx, guest, &node.k3s_unit, entries, started_at_us))
}

/// Writes the unit's environment file, which takes effect at its next start.
pub(crate) async fn configure(
    cx: &Context,
    guest: &Guest,
    node: &NodePlan,
    token: Option<&JoinToken>,
) -> Result<(), Failure> {
    write_environment(cx, guest, node, token, "true", WRITE_MAX).await.map(drop)
}

/// Adds the registry mirror and the drop-in to k3s's configuration. Then writes the unit's environment file and runs a command; the
/// timeout covers both. A k3s that an installer has set up only gets the command.
async fn write_environment(
    cx: &Context,
    guest: &Guest,
    node: &NodePlan,
    token: Option<&JoinToken>,
    then: &str,
    within: Duration,
) -> Result<ExecOutput, Failure> {
    if !cx.plan.sets_up_k3s_on(node) {
        let failed = |error| guest_failure(DependsOn::Product, format!("failed to start {}", node.k3s_unit), &error);
        return guest.exec_ok(then, cx.limit(within)).await.map_err(failed);
    }
    let hidden = |placeholder: &str| match placeholder {
        TOKEN_PLACEHOLDER => token.map(JoinToken::expose).or(cx.plan.token.as_ref().map(Token::expose)),
        DATASTORE_PLACEHOLDER => cx.plan.datastore.endpoint(),
        _ => None,
    };
    let env = node
        .environment_file(hidden)
        .map_err(|placeholder| Failure::new(Blame::Harness, format!("{} has no value for {placeholder}", node.name)))?;
    crate::context::registries::configure(cx, guest, node).await?;
    let limit = cx.limit(within);
    // Not the folder of a step that expects k3s to refuse it.
    if let Some(folder) = cx.plan.node(&node.name).and_then(NodePlan::own_data_dir) {
        let linked = guest.exec_ok(&link_command(DATA_DIR, folder), limit).await;
        linked.map_err(|error| {
            guest_failure(DependsOn::Scenario, format!("failed to link {DATA_DIR} to {folder}"), &error)
        })?;
        cx.changed(&node.name, format!("made {DATA_DIR} a link to {folder}"));
    }
    let mut then = then.to_owned();
    if let Some(drop_in) = node.drop_in() {
        let failed = |error| guest_failure(DependsOn::Scenario, format!("failed to write {DROP_IN}"), &error);
        guest.exec_ok(&prepare_drop_in(node), limit).await.map_err(failed)?;
        guest.write_file_then(DROP_IN, 0o600, drop_in.as_bytes(), &keep(node, DROP_IN), limit).await.map_err(failed)?;
        cx.changed(&node.name, format!("wrote {DROP_IN}"));
    } else if node.own_image.is_none() {
        // It may have been written for flags that k3s has refused.
        then = format!("[ ! -e {DROP_IN} ] || echo {{}} >{DROP_IN}; {then}");
    }
    // The file contains the token, so only root can read it, and its content is never on a command line.
    let path = environment_path(node);
    let output = guest.write_file_then(path, 0o600, env.as_bytes(), &then, limit).await.map_err(|error| {
        guest_failure(DependsOn::Nothing, format!("failed to configure and start {}", node.k3s_unit), &error)
    })?;
    cx.changed(&node.name, format!("wrote the plan's flags for k3s to {path}"));
    Ok(output)
}

/// A command after which a node's k3s reads [`DROP_IN`].
fn prepare_drop_in(node: &NodePlan) -> String {
    let mut command = format!("mkdir -p {CONFIG}.d");
    if node.own_image.is_some() {
        return command;
    }
    if node.k3s_value("prefer-bundled-bin").is_some() {
        // Before August 2024, k3s looked for this key in drop-ins only if the file itself exists.
        command += &format!(" && {{ [ -e {CONFIG} ] || echo {{}} >{CONFIG}; }}");
    }
    // A recipe may name another file: in the unit, in its environment file, or in a script that it starts.
    let unit = &node.k3s_unit;
    command
        + &format!(
            r#" && files=$(systemctl show --value -p FragmentPath,DropInPaths,EnvironmentFiles,ExecStart {unit} | tr ' =' '\n\n' | grep ^/)
            for config in $(grep -Ihs -v '^ *#' $files </dev/null | tr -d "\"'\\\\" | tr '\n\t' '  ' |
                grep -oE '(--config[= ]|K3S_CONFIG_FILE=) */[^ ;]+| -c +/[^ ;]+ml' | grep -o '/.*'); do
                mkdir -p $config.d && {{ [ $config.d -ef {CONFIG}.d ] || ln -sf {DROP_IN} $config.d; }} || exit
            done"#
        )
}

/// A command that makes k3s's default folder a link to the scenario's `data-dir`, and moves its images and manifests there.
/// The harness and k3s's subcommands then find the state in either place.
fn link_command(default: &str, own: &str) -> String {
    let own = guest::quote(own);
    format!(
        "mkdir -p {default} {own} && if ! [ {default} -ef {own} ]; then \
         cp -a {default}/. {own} && rm -rf {default} && ln -s {own} {default}; fi"
    )
}

/// The path of the environment file of a node's unit.
pub(crate) fn environment_path(node: &NodePlan) -> &'static str {
    match node.role {
        _ if node.has_agent() => k3s::own_image::ENV_PATH,
        _ if node.own_image.is_some() => k3s::own_image::without_disk::ENV_PATH,
        Role::Server => k3s::units::SERVER_ENV_PATH,
        Role::Agent | Role::Helper => k3s::units::AGENT_ENV_PATH,
    }
}

/// A command that stops a unit, enqueues its next start, and prints when that was, as the guest's time since boot.
///
/// The time is read once the unit has stopped, so that its end does not count as an exit of the next k3s. Nothing is printed before
/// the start, so that a lost connection cannot keep the unit from being started.
pub(super) fn restart_command(unit: &str) -> String {
    format!("systemctl stop {unit}; read -r up _ </proc/uptime; systemctl start --no-block {unit} && echo $up")
}

/// Parses the uptime at which a unit was started, and tells the recorder to watch its starts from then on.
pub(super) fn started(
    cx: &Context,
    guest: &Guest,
    unit: &str,
    command: &str,
    output: &guest::answers::output::GuestOutput,
) -> Result<u64, Failure> {
    let started_at = guest::answers::clock::uptime(output).map_err(|refused| {
        let error = GuestError::malformed(guest.node(), format!("`{command}`"), &refused);
        guest_failure(DependsOn::Nothing, format!("failed to start {unit}"), &error)
    })?;
    let started_at_us = u64::try_from((started_at + UPTIME_UNIT).as_micros()).unwrap_or(u64::MAX);
    cx.recorder.expect_k3s(guest.node(), unit, started_at_us);
    Ok(started_at_us)
}

/// Checks that a node has the files that its flags name. Without one, k3s would fail minutes later, and less clearly.
pub(crate) async fn check_named_files(cx: &Context, guest: &Guest, node: &NodePlan) -> Result<(), Failure> {
    // That later failure may be what the scenario is about.
    if cx.plan.expect.outcome != ExpectedOutcome::Pass {
        return Ok(());
    }
    for (key, path) in
        node.named_files(!cx.plan.registries.is_empty()).filter(|(key, _)| !NEEDED_LATER.contains(&key.as_str()))
    {
        require_path(cx, guest, &key, path).await?;
    }
    Ok(())
}

/// Checks that a node has the file or folder that a flag of its k3s names.
pub(crate) async fn require_path(cx: &Context, guest: &Guest, key: &str, path: &str) -> Result<(), Failure> {
    let found = guest.exec(&format!("test -e {}", guest::quote(path)), cx.limit(WRITE_MAX)).await;
    if found.map_err(|error| guest_failure(DependsOn::Nothing, format!("failed to look for {path}"), &error))?.success()
    {
        return Ok(());
    }
    let hint = match key {
        SNAPSHOTS_FLAG => "k3s does not create this folder; create it in your image, or in a step under `before_k3s`",
        _ => "add the file to `files`, or to the folder that `k3s_config` names with `from`",
    };
    let message = format!("`{key}` names {path}, which does not exist on {}", guest.node());
    Err(Failure::new(Blame::Configuration, message).hint(hint).on(guest.node()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_folder_is_moved_into_the_own_one_once() {
        let root = tempfile::tempdir().unwrap();
        let [default, own] = ["k3s", "own folder"].map(|name| root.path().join(name));
        std::fs::create_dir_all(default.join("agent")).unwrap();
        std::fs::write(default.join("agent/app.tar"), "").unwrap();
        let command = link_command(default.to_str().unwrap(), own.to_str().unwrap());
        for _ in 0..2 {
            assert!(std::process::Command::new("sh").args(["-c", &command]).status().unwrap().success());
            assert!(std::fs::read_link(&default).unwrap() == own && own.join("agent/app.tar").exists());
        }
    }

    #[test]
    fn start_time_is_read_after_the_previous_k3s_has_stopped() {
        // It takes a while to stop, as k3s does.
        let systemctl = r#"systemctl() { [ "$1" != stop ] || { sleep 0.3; read -r ended _ </proc/uptime; }; }"#;
        let script = format!("{systemctl}; {}; echo $ended", restart_command("k3s-server.service"));
        let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let times: Vec<f64> = text.lines().map(|line| line.parse().unwrap()).collect();
        assert!(times.len() == 2 && times[0] >= times[1], "started at {}, ended at {}", times[0], times[1]);
    }
}
