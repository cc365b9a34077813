//! Tests of the HTML pages that the harness generates from run folders of every kind. `in_browser.py` opens them
//! in Chromium. They stay in `target/tmp/pages`. With `UPDATE_PICTURES=1`, the pictures in the docs are taken again.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod records;

use std::fs;
use std::path::{Path, PathBuf};

use assert_cmd::Command;
use jiff::{SignedDuration, Timestamp};
use records::{Failed, Run};
use serde_json::{Value, json};

/// Text with which a guest could try to make a browser run scripts or load files.
const HOSTILE: &str = "</pre></script><script>document.title='obeyed'</script><img src=http://127.0.0.1:9/i.png onerror=\"document.title='obeyed'\"> ]]> <!-- \" ' onload=x \x1b[31mred \u{202e}txt.exe &amp; javascript:alert(1)";
/// Length of a long journal, with which a page must stay responsive.
const LINES: usize = 50_000;

/// Creates an empty folder for one test below `target/tmp/pages`.
fn folder(name: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("pages").join(name);
    // The folder does not exist on the first run.
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder).unwrap();
    folder
}

fn harness(state: &Path, args: &[&str]) -> Vec<u8> {
    let mut command = Command::cargo_bin("harness").unwrap();
    command.current_dir(state).env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", state);
    let output = command.env("HARNESS_STATE_DIR", state).args(args).output().unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(String::from_utf8_lossy(&output.stderr), "", "{args:?}");
    output.stdout
}

/// Does with each page of this folder what a reader does.
fn assert_usable_in_a_browser(pages: &Path) {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let tools = Command::new(repository.join("ci/tools")).arg("browser").unwrap().stdout;
    let mut python = Command::new(Path::new(str::from_utf8(&tools).unwrap().trim_end()).join("python"));
    python.current_dir(repository).arg("harness/tests/pages/in_browser.py").arg(pages).assert().success();
}

/// The verdict on a fixture of the classifier's tests, and the logs of its two nodes.
fn diagnosed_fixture(name: &str, state: &Path) -> (Value, Vec<(&'static str, String)>) {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("verdict/tests/fixtures").join(name);
    let verdict = harness(state, &["diagnose", "--json", fixture.to_str().unwrap()]);
    let logs = ["server-1/journal.log", "server-2/journal.log"];
    (
        serde_json::from_slice(&verdict).unwrap(),
        logs.map(|log| (log, fs::read_to_string(fixture.join(log)).unwrap())).into(),
    )
}

/// Writes the runs of `bonding-vlans` that precede the reported ones.
fn before(state: &Path, first: Timestamp) {
    for n in 0..40 {
        let mut run = Run::new(format!("before-{n:02}"), "bonding-vlans", first - SignedDuration::from_hours(40 - n));
        run.failed = match n {
            17 => Some(Failed {
                blame: "environment",
                mode: Some("DISK-FULL"),
                phase: "join",
                took_s: 20.0,
                note: "no space left",
            }),
            23 | 34 => {
                Some(Failed { blame: "product", mode: Some("GUEST-PANIC"), phase: "join", took_s: 9.0, note: "panic" })
            }
            _ => None,
        };
        run.write(state, None);
    }
}

/// Runs that each get a page.
struct Reported {
    pages: PathBuf,
    state: PathBuf,
    plan: Vec<u8>,
}

impl Reported {
    fn new() -> Self {
        let pages = folder("runs");
        let state = pages.join("state");
        before(&state, "2026-11-21T02:40:00Z".parse().unwrap());
        let plan = harness(&state, &["plan", "bonding-vlans", "--json", "--no-measure"]);
        Self { pages, state, plan }
    }

    /// Writes a run of this scenario that started at this minute, and returns its page.
    fn page(
        &self,
        name: &str,
        (scenario, minute): (&'static str, i64),
        failed: Option<Failed>,
        verdict: Option<&Value>,
        logs: &[(&str, String)],
    ) -> String {
        let started = "2026-11-21T02:40:00Z".parse::<Timestamp>().unwrap() + SignedDuration::from_mins(minute);
        let mut run =
            Run::new(format!("{}-{scenario}-kx3f7{minute}", started.strftime("%Y%m%dT%H%M%SZ")), scenario, started);
        run.failed = failed;
        run.write_all_files(&self.state, verdict, &self.plan, logs);
        let page = self.pages.join(format!("{name}.html"));
        harness(&self.state, &["report", &run.id, "--format", "html", "--out", page.to_str().unwrap()]);
        fs::read_to_string(page).unwrap()
    }
}

#[test]
fn pages_of_single_runs() {
    let reported = Reported::new();
    let joining = |blame, took_s, note| Some(Failed { blame, mode: None, phase: "join", took_s, note });

    let (verdict, logs) = diagnosed_fixture("fm1-journal-short", &reported.state);
    let healthy: String = logs[0].1.lines().take(2).map(|line| format!("{line}\n")).collect();
    let page = reported.page("pass", ("bonding-vlans", 0), None, None, &[("server-1/journal.log", healthy)]);
    assert!(page.contains("The last 30 runs on main: 27 of 29 passed"), "the strip");

    let failed =
        joining("environment", 64.0, "server-2 did not become Ready: no answer from https://192.168.200.1:6443");
    let page = reported.page("fm-1", ("bonding-vlans", 1), failed, Some(&verdict), &logs);
    assert!(page.contains("FM-1 etcd quorum loss"));
    assert!(page.contains("href=\"#run0-log0-line"), "a link to its evidence");

    // Another state folder has no history of the test, and the report does not create one.
    let (elsewhere, runs) = (folder("elsewhere"), reported.state.join("runs"));
    let any = fs::read_dir(runs).unwrap().map(|run| run.unwrap().path()).max().unwrap();
    let page = harness(&elsewhere, &["report", any.to_str().unwrap(), "--format", "html"]);
    assert!(!String::from_utf8(page).unwrap().contains("The last 30 runs"));
    assert_eq!(fs::read_dir(&elsewhere).unwrap().count(), 0);

    let (verdict, logs) = diagnosed_fixture("fm2-two-nodes", &reported.state);
    let failed = joining("harness", 12.0, "panic: bootstrap data already found and encrypted with different token");
    let page = reported.page("fm-2", ("bonding-vlans", 2), failed, Some(&verdict), &logs);
    assert!(page.contains("FM-2 stale bootstrap data"));

    let evidence = json!({"says": HOSTILE, "node": "server-1", "origin": "journal", "text": HOSTILE, "count": 1});
    let verdict = json!({"id": HOSTILE, "name": HOSTILE, "summary": HOSTILE, "evidence": [evidence]});
    let failed = joining("product", 5.0, HOSTILE);
    let log = format!("before\n{HOSTILE}\nafter\n");
    let page = reported.page("hostile", ("smoke", 0), failed, Some(&verdict), &[("server-1/journal.log", log)]);
    assert!(!page.contains("<script>document") && !page.contains("<img"), "obeyed");

    let line =
        |n: usize| format!("Nov 21 02:40:00 server-1 k3s[532]: I1121 line {n} of a journal that goes on, as they do\n");
    let log = (1..=LINES).map(line).collect();
    let page = reported.page("long", ("smoke", 1), None, None, &[("server-1/journal.log", log)]);
    assert!(page.contains(&format!("line {LINES} of")), "all lines are there");
    assert_usable_in_a_browser(&reported.pages);
}

/// A pseudo-random number below `of`, always the same for the same `n`.
fn chance(n: usize, of: usize) -> usize {
    n.wrapping_mul(2_654_435_761) % 4_294_967_296 / 65_536 % of
}

#[test]
fn the_page_of_the_history() {
    const RUNS: usize = 900;
    let pages = folder("history");
    let state = pages.join("state");
    let now = Timestamp::now();
    for n in 0..RUNS {
        let scenario = ["bonding-vlans", "vlans", "smoke", "dhcp-simple"][n % 4];
        // One every two hours.
        let hours_ago = (RUNS - n) * 2;
        let mut run = Run::new(format!("run-{n:04}"), scenario, now - SignedDuration::from_hours(hours_ago as i64));
        run.commit = format!("{:010x}", 0xc0_ffee_0000 + n / 24);
        run.runner = ["ci-1", "ci-2"][n / 4 % 2];
        run.slower = (if n > 600 { 1.5 } else { 1.0 }) + chance(n, 60) as f64 / 100.0;
        let failed = |blame, mode, phase| {
            Some(Failed { blame, mode, phase, took_s: 60.0 + chance(n, 90) as f64, note: "it took too long" })
        };
        run.failed = match (scenario, n) {
            // A night without disk space.
            (_, 400..412) => failed("environment", Some("DISK-FULL"), "primary"),
            // From a certain commit on, every third run of this scenario fails.
            ("vlans", 700..) if chance(n, 3) == 0 => failed("product", Some("API-SERVICE-503"), "verify"),
            ("bonding-vlans", _) if chance(n, 9) == 0 => failed("environment", Some("FM-1"), "join"),
            ("bonding-vlans", _) if chance(n, 14) == 1 => failed("product", Some("GUEST-PANIC"), "join"),
            ("bonding-vlans", _) if chance(n, 25) == 2 => failed("harness", Some("FM-2"), "join"),
            ("dhcp-simple", _) if chance(n, 20) == 3 => failed("configuration", Some("NO-LEASE"), "primary"),
            (_, 899) => failed("product", Some(HOSTILE), "join"),
            _ => None,
        };
        run.write(&state, None);
    }
    let page = pages.join("history.html");
    harness(&state, &["history", "page", "--out", page.to_str().unwrap()]);
    let all = fs::read_to_string(page).unwrap();
    for expected in [
        "900 runs of 4 tests",
        "▼1",
        "product: API-SERVICE-503",
        "<h2>Outages</h2>",
        "Phase durations",
        "environment: FM-1",
    ] {
        assert!(all.contains(expected), "{expected:?} is missing");
    }
    assert!(!all.contains("<script") && !all.contains("<img") && !all.contains('\x1b'), "obeyed");
    assert!(all.len() < 500_000, "{} bytes", all.len());
    // The flakiest test has its charts first, and the one that never failed comes last.
    let place = |test: &str| all.find(&format!("<summary><h2>{test}</h2>")).unwrap();
    assert!(place("bonding-vlans") < place("dhcp-simple") && place("dhcp-simple") < place("smoke"));

    let one = harness(&state, &["history", "page", "--scenario", "smoke", "--branch", "main", "--since", "7d"]);
    assert!(String::from_utf8(one).unwrap().contains("<h1>History of smoke on main</h1>"));
    let none = harness(&state, &["history", "page", "--scenario", "dual-stack"]);
    assert!(String::from_utf8(none).unwrap().contains("0 runs of 0 tests"));
    assert_usable_in_a_browser(&pages);
}
