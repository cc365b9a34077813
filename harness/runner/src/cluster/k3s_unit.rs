//! Configures and starts the systemd unit of k3s on a node, and follows its start in the node's journal.

use std::sync::Arc;
use std::time::Duration;

use guest::answers::journal::{Exits, JournalEntry};
use guest::answers::token::JoinToken;
use guest::answers::units::{ActiveState, UnitState};
use guest::{ExecOutput, Guest, GuestError};
use jiff::Timestamp;
use k3s::paths::{CONFIG, DATA_DIR, DROP_IN};
use k3s::pitfalls::{NEEDED_LATER, SNAPSHOTS_FLAG};
use lab::evidence::NodeJournalEntry;
use model::plan::{DATASTORE_PLACEHOLDER, NodePlan, TOKEN_PLACEHOLDER};
use model::scenario::{ExpectedOutcome, Role, Token};
use record::event::Part;
use record::exit::Blame;
use record::failure::Failure;
use support::text::{human_ms, millis};
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

use crate::cluster::kubelet_restart::Kubelet;
use crate::context::machines::keep;
use crate::context::{Context, DependsOn, guest_failure};

/// How often systemd is asked for the unit's state while the journal is silent.
const ASK_EVERY: Duration = Duration::from_secs(15);
/// How long a file and a short command may take.
const WRITE_MAX: Duration = Duration::from_secs(10);
/// How long a k3s may take to stop: systemd kills it after 90 seconds.
pub(crate) const STOP_MAX: Duration = Duration::from_secs(100);
/// Resolution of a guest's uptime, which is rounded down.
const UPTIME_UNIT: Duration = Duration::from_millis(10);
/// How often the progress of a start is shown.
const PROGRESS_EVERY: Duration = Duration::from_secs(20);

/// A subscription to the nodes' journals.
pub(crate) type Entries = broadcast::Receiver<Arc<NodeJournalEntry>>;

/// A started k3s unit, watched through the journal until its node is Ready.
pub(crate) struct UnitWatch<'a> {
    cx: &'a Context,
    guest: &'a Guest,
    unit: &'a str,
    entries: Entries,
    /// Entries before this guest uptime belong to an earlier start.
    started_at_us: u64,
    /// Exits so far; each was followed by a restart.
    exits: u32,
    exit_tracker: Exits,
    /// When the previous k3s process exited.
    last_end: Timestamp,
    kubelet: Kubelet,
}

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
    let unit = &node.k3s_unit;
    let kubelet = Kubelet::default();
    let last_end = Timestamp::now();
    let exit_tracker = Exits::default();
    Ok(UnitWatch { cx, guest, unit, entries, started_at_us, exits: 0, exit_tracker, last_end, kubelet })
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
fn restart_command(unit: &str) -> String {
    format!("systemctl stop {unit}; read -r up _ </proc/uptime; systemctl start --no-block {unit} && echo $up")
}

/// Parses the uptime at which a unit was started, and tells the recorder to watch its starts from then on.
fn started(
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

/// What a line of the journal means for the wait.
enum UnitNote {
    Started,
    Nothing,
}

impl UnitWatch<'_> {
    /// Completes when systemd says that the unit has started (for `Type=notify`: when k3s says it is up).
    pub(crate) async fn started(&mut self) -> Result<(), Failure> {
        while !matches!(self.next().await?, UnitNote::Started) {}
        Ok(())
    }

    /// Follows the k3s that the node starts when it boots. Call it while the machine is off.
    pub(crate) fn follow_next_boot(&mut self) {
        self.entries = self.cx.recorder.subscribe();
        self.started_at_us = 0;
        self.exit_tracker = Exits::default();
        self.kubelet = Kubelet::default();
        self.cx.recorder.expect_k3s(self.guest.node(), self.unit, 0);
    }

    /// Completes with `true` when k3s has exited before it was up, with `false` when it is up.
    pub(crate) async fn exits_before_start(&mut self) -> Result<bool, Failure> {
        let exits = self.exits;
        while self.exits == exits {
            if matches!(self.next().await?, UnitNote::Started) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Completes when k3s exits, whether it was up or not.
    pub(crate) async fn exits(&mut self) -> Result<(), Failure> {
        let exits = self.exits;
        while self.exits == exits {
            self.next().await?;
        }
        Ok(())
    }

    /// Completes only when the unit has failed permanently. Race it against whatever follows the start.
    pub(crate) async fn failed_for_good(&mut self) -> Failure {
        loop {
            if let Err(failure) = self.next().await {
                return failure;
            }
        }
    }

    /// Waits for the next update on the unit, from the journal or from systemd itself.
    ///
    /// An exit after which systemd restarts k3s is not a failure. A k3s that makes no progress across restarts raises
    /// the alarm, unless a step is disturbing the cluster ([`lab::evidence::Recorder::k3s_is_stuck`]).
    ///
    /// # Errors
    /// A product failure if the unit has failed permanently; an environment failure if the kubelet gave up at every
    /// start.
    async fn next(&mut self) -> Result<UnitNote, Failure> {
        let due = self.kubelet.due_in();
        if due.is_some_and(|due| due.is_zero()) {
            return self.start_again().await;
        }
        let wait = due.unwrap_or(self.cx.limit(ASK_EVERY));
        let entry = entry_of(&mut self.entries, self.guest.node(), self.started_at_us);
        let received = tokio::time::timeout(wait, entry).await;
        let has_exited = matches!(&received, Ok(Ok(entry)) if self.exit_tracker.observe(&entry.entry, self.unit));
        let should_poll = match received {
            Ok(Ok(entry)) if entry.entry.unit_started(self.unit) => {
                self.kubelet.k3s_is_up();
                return Ok(UnitNote::Started);
            }
            Ok(Ok(_)) if has_exited => {
                self.kubelet.k3s_has_exited();
                self.exits += 1;
                self.last_end = Timestamp::now();
                false
            }
            Ok(Ok(entry)) if entry.entry.kubelet_gave_up() => {
                self.kubelet.gave_up();
                false
            }
            Err(_) if due.is_some() => false,
            Ok(Ok(entry)) => entry.entry.unit_failed(self.unit),
            Ok(Err(RecvError::Closed)) => std::future::pending().await,
            // Entries were missed, or there were none for a while, so systemd itself is asked.
            Ok(Err(RecvError::Lagged(_))) | Err(_) => true,
        };
        if !should_poll {
            return Ok(UnitNote::Nothing);
        }
        let note = self.ask().await?;
        if matches!(note, UnitNote::Started) {
            self.kubelet.k3s_is_up();
        }
        Ok(note)
    }

    /// Restarts k3s after its kubelet has given up on the node.
    ///
    /// # Errors
    /// An environment failure if earlier restarts have not helped.
    async fn start_again(&mut self) -> Result<UnitNote, Failure> {
        let node = self.guest.node();
        let unit = self.unit;
        let why = "k3s's embedded kubelet gave up because the API server did not register its node in time";
        if !self.kubelet.may_start_again() {
            return Err(Failure::environment(format!("{why} (on all {} starts of {unit})", self.starts())));
        }
        let start = restart_command(unit);
        let output = match self.guest.exec(&start, self.cx.limit(STOP_MAX)).await {
            Ok(output) if output.success() => output,
            Ok(_) | Err(_) => {
                self.kubelet.not_started_again();
                return Ok(UnitNote::Nothing);
            }
        };
        self.started_at_us = started(self.cx, self.guest, unit, &start, &output.stdout)?;
        self.last_end = Timestamp::now();
        self.kubelet.started_again();
        self.cx.sink.warn(format!("{node}: {why}; restarting {unit}"));
        Ok(UnitNote::Nothing)
    }

    /// How often the harness has started k3s.
    pub(crate) fn starts(&self) -> u32 {
        self.kubelet.again() + 1
    }

    /// When the previous k3s process exited, by the host's clock.
    pub(crate) fn last_end(&self) -> Timestamp {
        self.last_end
    }

    /// Whether k3s has exited or been restarted since the harness first started it.
    pub(crate) fn has_ended_before(&self) -> bool {
        self.exits > 0 || self.starts() > 1
    }

    /// A suffix for the phase's note that says how often k3s exited or was restarted.
    pub(crate) fn note(&self) -> String {
        let again = match self.kubelet.again() {
            0 => "",
            1 => "; k3s was restarted once because its kubelet gave up",
            _ => "; k3s was restarted more than once because its kubelet gave up",
        };
        format!("{}{again}", exits_note(self.exits))
    }

    /// Asks systemd once for the unit's state.
    async fn ask(&self) -> Result<UnitNote, Failure> {
        let ask = format!("{} {}", guest::answers::units::SHOW, self.unit);
        let output = match self.guest.exec(&ask, self.cx.limit(Duration::from_secs(10))).await {
            Ok(output) if output.success() => output,
            // No answer from a busy guest says nothing about the unit's state.
            Ok(_) | Err(_) => return Ok(UnitNote::Nothing),
        };
        let state = UnitState::read(&output.stdout).map_err(|refused| {
            let error = GuestError::malformed(self.guest.node(), format!("`{ask}`"), &refused);
            guest_failure(DependsOn::Nothing, format!("failed to query systemd for the state of {}", self.unit), &error)
        })?;
        match state.active {
            ActiveState::Active => Ok(UnitNote::Started),
            ActiveState::Failed => Err(Failure::product(format!(
                "{} failed (result {}) and systemd will not restart it",
                self.unit, state.result
            ))),
            ActiveState::Other => Ok(UnitNote::Nothing),
        }
    }
}

/// The next entry of a node's journal from uptime `since_us` on. Entries of other nodes are skipped here, so that they
/// do not delay polling systemd.
async fn entry_of(entries: &mut Entries, node: &str, since_us: u64) -> Result<Arc<NodeJournalEntry>, RecvError> {
    loop {
        let entry = entries.recv().await?;
        if entry.node == node && entry.entry.monotonic_us >= since_us {
            return Ok(entry);
        }
    }
}

/// Waits for the next entry of a node's journal that `is_wanted`.
pub(super) async fn next_entry(
    entries: &mut Entries,
    node: &str,
    is_wanted: impl Fn(&JournalEntry) -> bool,
) -> Arc<NodeJournalEntry> {
    loop {
        match entry_of(entries, node, 0).await {
            Ok(found) if is_wanted(&found.entry) => return found,
            Ok(_) | Err(RecvError::Lagged(_)) => {}
            Err(RecvError::Closed) => std::future::pending().await,
        }
    }
}

/// Waits for `start`, and meanwhile shows what the k3s of a node is busy with.
pub(crate) async fn with_progress<T>(cx: &Context, part: &Part, node: &str, start: impl Future<Output = T>) -> T {
    let mut start = std::pin::pin!(start);
    let began = tokio::time::Instant::now();
    loop {
        if let Ok(done) = tokio::time::timeout(PROGRESS_EVERY, &mut start).await {
            return done;
        }
        let activity = cx.recorder.k3s_activity(node).unwrap_or_else(|| "nothing logged yet".to_owned());
        let on = if part.node.is_some() { String::new() } else { format!(" on {node}") };
        // Not through the context, which shows a message only once a minute, and takes it for progress of the phase.
        cx.sink.progress(part.clone(), format!("k3s{on} after {}: {activity}", human_ms(millis(began.elapsed()))));
    }
}

/// `; k3s exited N times on the way`, or empty if it never exited.
fn exits_note(exits: u32) -> String {
    match exits {
        0 => String::new(),
        1 => "; k3s exited once during startup and recovered".to_owned(),
        n => format!("; k3s exited {n} times during startup and recovered"),
    }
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

    #[tokio::test(start_paused = true)]
    async fn entries_of_other_nodes_do_not_delay_polling_systemd() {
        let (log, mut entries) = broadcast::channel(8);
        let entry = |node: &str, monotonic_us| {
            let mut entry = JournalEntry::default();
            entry.monotonic_us = monotonic_us;
            log.send(Arc::new(NodeJournalEntry { node: node.to_owned(), entry })).unwrap();
        };
        let others = async {
            for _ in 0..3 {
                tokio::time::sleep(ASK_EVERY / 2).await;
                entry("server-2", 9);
                entry("server-1", 4);
            }
        };
        let waited = tokio::time::timeout(ASK_EVERY, entry_of(&mut entries, "server-1", 5));
        let (waited, ()) = tokio::join!(waited, others);
        assert!(waited.is_err(), "an entry of another node, or of an earlier k3s, was taken");
        entry("server-1", 5);
        assert_eq!(entry_of(&mut entries, "server-1", 5).await.unwrap().entry.monotonic_us, 5);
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
