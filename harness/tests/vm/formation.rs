//! Every shipped scenario forms its cluster.

use std::path::Path;

use crate::lab::{Bench, Run};
use crate::steps;

/// Asserts that a run has passed, has left nothing behind, and has written all its records.
#[track_caller]
fn assert_passed(bench: &Bench, run: &Run, nodes: &[&str]) {
    run.assert_exit(0);
    bench.assert_clean();
    let verdict = run.json("verdict.json");
    assert_eq!(verdict["passed"], true);
    assert_eq!(verdict["exit_code"], 0);
    // A run that did not test real k3s says so in every output.
    for text in [run.stdout(), run.json("run.json").to_string(), run.json("plan.json").to_string(), verdict.to_string()]
    {
        assert!(text.contains("NOT real k3s"), "{text}");
    }
    let events = std::fs::read_to_string(run.dir.join("events.ndjson")).unwrap();
    assert!(events.lines().last().unwrap().contains("run-finished"), "{events}");
    for node in nodes {
        let records = run.dir.join("nodes").join(node);
        for file in ["console.log", "qemu.log", "journal.log"] {
            assert!(records.join(file).exists(), "{node} has no {file}");
        }
        let journal = std::fs::read_to_string(records.join("journal.log")).unwrap();
        assert!(journal.contains("k3s"), "{node}: the journal has no k3s line");
        // A guest's clock that runs too fast would be minutes off by now.
        let clock = run.json(&format!("nodes/{node}/clock.json"));
        assert!(clock["offset_us"].as_i64().unwrap().abs() < 5_000_000, "{node}: {clock}");
        assert!(journal.contains("kernel: Linux version"), "{node}: the journal has no kernel line");
        assert_no_token(&records.join("journal.log"));
    }
    assert_no_token(&run.dir.join("events.ndjson"));
    assert_no_token(&run.dir.join("plan.json"));
}

#[track_caller]
fn assert_no_token(path: &Path) {
    let text = String::from_utf8_lossy(&std::fs::read(path).unwrap()).into_owned();
    assert!(!text.contains("::server:"), "{} holds a token", path.display());
}

/// The completed phases, in the order they ended. Per-node phases are sorted by name.
fn phases(run: &Run) -> Vec<String> {
    let mut seen: Vec<String> = Vec::new();
    for record in run.json("verdict.json")["phases"].as_array().unwrap() {
        let phase = record["phase"].as_str().unwrap().to_owned();
        if record["outcome"] != "skipped" && !seen.contains(&phase) {
            seen.push(phase);
        }
    }
    let beside = |phase: &String| matches!(phase.as_str(), "identify" | "sanitize");
    if let Some(first) = seen.iter().position(beside) {
        let also = seen.iter().skip(first).filter(|phase| beside(phase)).count();
        seen[first..first + also].sort_unstable();
    }
    seen
}

/// Its steps restore a snapshot: what was applied before it comes back, and what came later is gone. Then each server leaves the
/// cluster, and joins it again through the other one.
#[test]
fn simple_forms_and_is_restored_from_a_snapshot() {
    let bench = Bench::new();
    let shipped = include_str!("../../../scenarios/simple.yaml");
    bench.write("scenarios/simple.yaml", &steps::added_to(shipped, steps::ON_OBJECTS));
    bench.write("scenarios/before.yaml", steps::BEFORE);
    bench.write("scenarios/after.yaml", &steps::BEFORE.replace("before", "after"));
    let run = bench.run("simple", &[]);
    assert_passed(&bench, &run, &["server-1", "server-2"]);
    assert_eq!(run.json("plan.json")["steps"].as_array().unwrap().len(), 16);
}

/// A run with `--warm` that is one of several attempts, as `harness detect` starts them.
fn attempt(bench: &Bench, scenario: &str, options: &[&str], seed: &str) -> Run {
    let args = [&["run", scenario, "--k3s", "standin", "--format", "plain"], options].concat();
    bench.finish(bench.harness(&args).env("HARNESS_ATTEMPT", "1").env("HARNESS_SEED", seed))
}

/// The cluster is frozen once it has formed. Other runs resume it, with other steps, and other attempts.
#[test]
fn vlans_forms_and_is_resumed() {
    let bench = Bench::new().with_own_cache();
    let scenario = steps::added_to(include_str!("../../../scenarios/vlans.yaml"), "");
    bench.write("scenarios/vlans.yaml", &scenario);
    let run = attempt(&bench, "vlans", &["--warm"], "21");
    assert_passed(&bench, &run, &["server-1", "server-2"]);
    let steps = "steps:\n  - {run: k3s kubectl get nodes, on: server-2}\n  \
                 - {run: grep -x HARNESS_SEED=22 /etc/harness/attempt, on: all}\n";
    bench.write("scenarios/vlans.yaml", &format!("{scenario}{steps}"));
    let warm = attempt(&bench, "vlans", &["--warm"], "22");
    warm.assert_exit(0);
    bench.write("scenarios/vlans.yaml", &scenario.replace("expect: {outcome: pass}", steps::ON_VLANS));
    let joined = bench.run("vlans", &["--warm"]);
    joined.assert_exit(0);
    assert_eq!(joined.json("verdict.json")["failure"]["step"], "12 nothing crosses from one VLAN to another");
    // The scenario's expectation applies to its steps, which this run omits.
    crate::keep::freeze_and_thaw_by_name(&bench, "vlans");
    bench.assert_clean();
    let outcome = |phase: &str| {
        let verdict = warm.json("verdict.json");
        let phases = verdict["phases"].as_array().unwrap();
        phases.iter().find(|part| part["phase"] == phase).unwrap()["outcome"].clone()
    };
    assert_eq!(["primary", "join", "verify", "steps"].map(outcome), ["skipped", "skipped", "ok", "ok"]);
    assert!(warm.stdout().contains("note: cluster formation is not tested"), "{}", warm.stdout());
    // The paths between guests are tried before anything else connects through these.
    let verdict = warm.json("verdict.json");
    let phases = verdict["phases"].as_array().unwrap();
    let paths = phases.iter().position(|part| part["note"].as_str().unwrap().ends_with("paths verified over TCP"));
    let resumed = phases.iter().position(|part| part["phase"] == "primary");
    assert!(paths.unwrap() < resumed.unwrap(), "{phases:?}");
    assert!(!warm.stdout().contains("the guest's clock is"), "{}", warm.stdout());
    assert!(!warm.stdout().contains("same random numbers"), "{}", warm.stdout());
}

/// The second run resumes booted VMs and forms a new cluster on them, with different k3s flags. The `before_k3s` step
/// would fail on VMs that have already run it. Finally, the cluster migrates from SQLite to etcd.
#[test]
fn machines_that_have_booted_are_resumed() {
    let bench = Bench::new().with_own_cache();
    let scenario = "name: early\ndescription: machines that are frozen before k3s starts\nprofile: simple\ndebian_defaults: false\nsettle_ms: 2000\n\
         datastore: sqlite\nnodes: [{name: server-1, role: server, vcpus: 1}]\nbefore_k3s: [{run: mkdir /run/once}]\n";
    // The k3s of each attempt has its own seed.
    let with_seed = |seed: &str, options: &[&str], more: &str| {
        let k3s = "/proc/$(systemctl show --property MainPID --value k3s-server)/environ";
        let steps = format!("steps:\n  - run: grep -qzx HARNESS_SEED={seed} {k3s}\n{more}");
        bench.write("early.yaml", &format!("{scenario}{steps}"));
        let run = attempt(&bench, "./early.yaml", options, seed);
        run.assert_exit(0);
        run
    };
    let booted = with_seed("31", &["--warm=booted"], "");
    let to_etcd = "  - {k3s: configure, config: {cluster-init: true}}\n  - wait: cluster\n  - k3s: snapshot\n";
    let warm = with_seed("32", &["--warm=booted", "--lean"], to_etcd);
    bench.assert_clean();
    let note = "note: booting is not tested: the machines were frozen at ";
    assert_eq!([&booted, &warm].map(|run| run.stdout().contains(note)), [false, true]);
    let verdict = warm.json("verdict.json");
    let primary = verdict["phases"].as_array().unwrap().iter().find(|part| part["phase"] == "primary");
    assert_eq!(primary.unwrap()["outcome"], "ok");
    assert_verified(&warm, "datastore sqlite");
}

/// With IPv6 first, so that nodes join, and etcd's members reach each other, by IPv6.
#[test]
fn dual_stack_forms_by_ipv6() {
    let bench = Bench::new();
    let shipped = include_str!("../../../scenarios/profiles/dual-stack.yaml");
    let ipv6_first = shipped.replace("[192.168.200.0/24, fd00:200::/64]", "[fd00:200::/64, 192.168.200.0/24]");
    assert_ne!(ipv6_first, shipped);
    bench.write("scenarios/profiles/dual-stack.yaml", &ipv6_first);
    let shipped = include_str!("../../../scenarios/dual-stack.yaml");
    bench.write("scenarios/dual-stack.yaml", &steps::added_to(shipped, steps::ON_BOTH_FAMILIES));
    let run = bench.run("dual-stack", &[]);
    assert_passed(&bench, &run, &["server-1", "server-2"]);
    assert_verified(&run, "2 etcd members");
}

/// Addresses by DHCP, from the harness's own server. Leases are so short that the guests renew theirs in the run: by unicast,
/// after they have asked for the server's hardware address. Then one of the servers is lost.
#[test]
fn dhcp_simple_forms_on_reserved_addresses_that_are_renewed() {
    let bench = Bench::new();
    let shipped = include_str!("../../../scenarios/profiles/dhcp-simple.yaml");
    bench.write(
        "scenarios/profiles/dhcp-simple.yaml",
        &shipped.replace("addresses: dhcp", "addresses: dhcp, lease_s: 30"),
    );
    let shipped = include_str!("../../../scenarios/dhcp-simple.yaml");
    bench.write("scenarios/dhcp-simple.yaml", &steps::added_to(shipped, steps::ON_A_LOST_SERVER));
    bench.write("scenarios/before.yaml", steps::BEFORE);
    let run = bench.run("dhcp-simple", &[]);
    assert_passed(&bench, &run, &["server-1", "server-2"]);
    assert!(run.stdout().contains("eth1 192.168.1.2 by DHCP in "), "the network phase does not tell of the lease");
    let log = std::fs::read_to_string(run.dir.join("dhcp.log")).unwrap();
    for (node, address) in [("server-1", "192.168.1.1"), ("server-2", "192.168.1.2")] {
        for entry in [
            "DISCOVER: OFFER ADDRESS",
            "REQUEST for ADDRESS: ACK ADDRESS for 30 s",
            "REQUEST to renew ADDRESS: ACK ADDRESS for 30 s",
        ] {
            let entry = entry.replace("ADDRESS", address);
            let seen =
                log.lines().any(|line| line.contains(&format!(" network cluster: {node} (")) && line.ends_with(&entry));
            assert!(seen, "{node}: no {entry} in\n{log}");
        }
    }
    assert!(!log.contains("NAK") && !log.contains("not answered"), "{log}");
}

/// The first server runs only etcd, and an agent starts before it. Once the server that runs both has left, etcd and
/// the control plane are on different servers. A snapshot is then restored.
#[test]
fn split_role_servers_form_and_survive_losing_the_full_server() {
    let bench = Bench::new();
    bench.write("scenarios/split.yaml", steps::SPLIT);
    let run = bench.run("split", &[]);
    assert_passed(&bench, &run, &["etcd-1", "agent-1", "server-1", "control-1"]);
    assert_verified(&run, "agent-1 Ready; control-1 Ready (control-plane); etcd-1 Ready (etcd); server-1 Ready");
    assert_verified(&run, "2 etcd members");
}

/// The scenario's token is in no record, although nodes print it. The scenario's CA signs the API's certificate.
#[test]
fn servers_form_on_an_external_datastore() {
    let bench = Bench::new();
    bench.write("scenarios/outside.yaml", steps::OUTSIDE);
    let key = rcgen::KeyPair::generate().unwrap();
    let mut authority = rcgen::CertificateParams::default();
    authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    bench.write("scenarios/server-ca.crt", &authority.self_signed(&key).unwrap().pem());
    bench.write("scenarios/server-ca.key", &key.serialize_pem());
    let run = bench.run("outside", &[]);
    assert_passed(&bench, &run, &["server-1", "server-2"]);
    assert_verified(&run, "server-2 Ready (control-plane); datastore http://db:2379");
    let found = std::process::Command::new("grep").args(["-rl", "a-token-of-ours"]).arg(&run.dir).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&found.stdout), "");
    assert!(run.dir.join("nodes/db/journal.log").exists());
    let parts = run.json("verdict.json")["phases"].as_array().unwrap().clone();
    assert!(!parts.iter().any(|part| part["phase"] == "sanitize" && part["node"] == "db"), "{parts:#?}");
}

/// The steps upgrade both nodes to another version, the server first. Then the agent leaves, and joins with a token of its own.
#[test]
fn simple_agent_joins_a_worker_and_is_upgraded() {
    let bench = Bench::new();
    let shipped = include_str!("../../../scenarios/simple-agent.yaml");
    bench.write("scenarios/simple-agent.yaml", &steps::added_to(shipped, steps::UPGRADE_AND_LEAVE));
    // The shipped steps are for releases.
    let upgrade = include_str!("../../../scenarios/steps/upgrade.yaml").replace("release:v1.35.1+k3s1", "file:k3s-2");
    bench.write("scenarios/steps/upgrade.yaml", &upgrade);
    let newer = bench.path().join("scenarios/steps/k3s-2");
    std::fs::copy(crate::lab::standin(), &newer).unwrap();
    let mut newer = std::fs::OpenOptions::new().append(true).open(newer).unwrap();
    std::io::Write::write_all(&mut newer, b"\nk3s-standin-version=v0.0.2-standin\n").unwrap();
    drop(newer);
    let (manifest, tarball) = (bench.path().join("manifest.json"), bench.path().join("scenarios/images.tar"));
    std::fs::write(&manifest, r#"[{"RepoTags":["docker.io/library/app:1"]}]"#).unwrap();
    let mut tar = std::process::Command::new("tar");
    assert!(tar.arg("-cf").arg(tarball).arg("-C").arg(bench.path()).arg("manifest.json").status().unwrap().success());
    let run = bench.run("simple-agent", &["--from-step", "2", "--timing", "scaled"]);
    assert_passed(&bench, &run, &["server-1", "agent-1"]);
}

/// The joiner's cluster VLAN is not on the trunk: the run fails in the network phase, long before k3s would give up,
/// and that is what the scenario expects.
#[test]
fn vlans_broken_fails_fast_and_as_expected() {
    let bench = Bench::new();
    let run = bench.run("vlans-broken", &[]);
    run.assert_exit(0);
    bench.assert_clean();
    let verdict = run.json("verdict.json");
    assert_eq!(verdict["passed"], true);
    assert_eq!(verdict["failure"]["phase"], "network");
    assert_eq!(verdict["failure"]["blame"], "configuration");
    // A missing VLAN is not a slow first connection.
    assert_eq!(verdict["verdict"]["id"], serde_json::Value::Null, "{verdict:#}");
    assert_eq!(verdict["verdict"]["look_alike"]["id"], "NET-VLAN", "{verdict:#}");
    assert_eq!(verdict["verdict"]["attribution"], "configuration");
}

fn in_pod(bench: &Bench, args: &[&str]) -> std::process::Command {
    bench.harness_under(concat!(env!("CARGO_MANIFEST_DIR"), "/../ci/kubernetes/as-pod"), &[], args)
}

/// Copies files as a container image would: their times have whole seconds.
fn copy_as_a_layer(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    let script = "tar --create --format ustar --directory \"$1\" . | tar --extract --directory \"$2\"";
    let copied = std::process::Command::new("sh").args(["-c", script, "sh"]).args([from, to]).status().unwrap();
    assert!(copied.success());
}

#[test]
fn bonding_vlans_3_forms_one_joiner_after_the_other() {
    let bench = Bench::new().with_own_cache();
    let shipped = include_str!("../../../scenarios/bonding-vlans-3.yaml");
    bench.write("scenarios/bonding-vlans-3.yaml", &steps::added_to(shipped, steps::WITHOUT_THE_FIRST));
    bench.write("scenarios/before.yaml", steps::BEFORE);
    let run = bench.run("bonding-vlans-3", &["--keep=frozen"]);
    assert_passed(&bench, &run, &["server-1", "server-2", "server-3"]);
    assert_verified(&run, "3 etcd members");
    let phases = run.json("verdict.json")["phases"].as_array().unwrap().clone();
    let formed = phases.iter().filter(|p| matches!(p["phase"].as_str(), Some("join" | "settle")));
    let order = formed.map(|p| format!("{} {}", p["phase"], p["node"]).replace('"', "")).collect::<Vec<_>>();
    assert_eq!(order, ["settle server-1", "join server-2", "settle server-2", "join server-3", "settle server-3"]);
    crate::keep::thaw_with_machine_off(&bench, "server-1");
}

#[track_caller]
fn assert_verified(run: &Run, what: &str) {
    let phases = run.json("verdict.json")["phases"].as_array().unwrap().clone();
    let verify = phases.iter().find(|p| p["phase"] == "verify").unwrap();
    assert!(verify["note"].as_str().unwrap().contains(what), "{verify}");
}

mod essential {
    use super::*;

    /// Then runs steps as a team would write them, which pull cables of the bonds.
    #[test]
    fn bonding_vlans_forms_phase_by_phase_and_goes_through_steps() {
        let bench = Bench::new();
        let shipped = include_str!("../../../scenarios/bonding-vlans.yaml");
        bench.write("scenarios/bonding-vlans.yaml", &(steps::with_short_settle(shipped) + steps::ON_BONDS));
        let run = bench.run("bonding-vlans", &[]);
        assert_passed(&bench, &run, &["server-1", "server-2"]);
        assert_eq!(
            phases(&run),
            [
                "preflight",
                "image",
                "network",
                "boot",
                "identify",
                "sanitize",
                "primary",
                "settle",
                "prewarm",
                "join",
                "verify",
                "steps",
                "teardown"
            ]
        );
        assert_verified(&run, "2 etcd members");
        steps::assert_steps_recorded(&run);
        println!("bonding-vlans took {:.1} s", run.elapsed.as_secs_f64());
    }
}

mod any_qemu {
    use super::*;

    /// One run uses the newest QEMU, under `ci/test qemu`. The other one runs as in a plain pod: with a pod's rights, and
    /// with a cache that has the guests' packages and nothing else.
    #[test]
    fn smoke_forms_a_cluster_of_one_twice_at_once() {
        let (newest, pod) = (Bench::with_newest_qemu(), Bench::new());
        let layer = pod.path().join("cache");
        let packages = ["image", "build", "--packages-only", "--k3s", "standin"];
        assert!(in_pod(&pod, &packages).status().unwrap().success());
        copy_as_a_layer(&pod.cache().join("images/rootfs"), &layer.join("images/rootfs"));
        let runs = std::thread::scope(|scope| {
            let other = scope.spawn(|| newest.run("smoke", &[]));
            let mut command = in_pod(&pod, &["run", "smoke", "--k3s", "standin", "--format", "plain"]);
            [pod.finish(command.env("HARNESS_CACHE_DIR", &layer)), other.join().unwrap()]
        });
        for (bench, run) in [&pod, &newest].into_iter().zip(&runs) {
            assert_passed(bench, run, &["server-1"]);
        }
        assert_ne!(runs[0].json("run.json")["lab"], runs[1].json("run.json")["lab"]);
        let built = runs[0].stdout();
        assert!(!built.contains("install "), "the packages are there: {built}");
    }
}
