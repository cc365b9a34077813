//! The commands that people and scenario steps run on a node, besides `server` and `agent`.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::common::{Node, START_TIMEOUT};

/// Runs `k3s kubectl` against a node. A failure is its exit status and its standard error.
fn kubectl(node: &Node, line: &str, input: &str) -> Result<String, (i32, String)> {
    let mut command = Command::new(crate::common::BIN);
    command.args(["kubectl", "--kubeconfig"]).arg(node.path("etc/k3s/k3s.yaml")).args(line.split(' '));
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let out = child.wait_with_output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if out.status.success() { Ok(text(&out.stdout)) } else { Err((out.status.code().unwrap(), text(&out.stderr))) }
}

const MANIFEST: &str = "\
# Two documents, as people write them.
apiVersion: v1
kind: Namespace
metadata:
  name: shop
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: shop}
data:
  colour: \"blue\"
  lines: |
    a
    b
";

#[test]
fn kubectl_applies_gets_waits_and_deletes() {
    let mut node = Node::new(11, 1);
    node.start("server", &["--cluster-init"]);
    node.wait_ready();
    let run = |line: &str| kubectl(&node, line, "");

    let applied = kubectl(&node, "apply -f -", MANIFEST).unwrap();
    assert_eq!(applied, "namespace/shop created\nconfigmap/settings created\n");
    let again = kubectl(&node, "apply -f -", &MANIFEST.replace("blue", "red")).unwrap();
    assert_eq!(again, "namespace/shop unchanged\nconfigmap/settings configured\n");
    assert_eq!(run("-n shop get cm settings -o jsonpath={.data.colour}").unwrap(), "red");
    assert_eq!(run("get cm/settings -n shop -o jsonpath={.data.lines}").unwrap(), "a\nb\n");
    assert_eq!(run("get nodes -o name").unwrap(), "node/node-1\n");
    assert_eq!(run("wait --for=condition=Ready node/node-1 --timeout=30s").unwrap(), "node/node-1 condition met\n");
    assert!(run("get nodes").unwrap().starts_with("NAME     STATUS   ROLES"));
    assert_eq!(run("wait ns/shop --for=jsonpath={.status.phase}=Active").unwrap(), "namespace/shop condition met\n");
    let late = run("wait ns/shop --for=jsonpath={.status.phase}=Gone --timeout=50ms").unwrap_err();
    assert_eq!(late, (1, "error: timed out waiting for the condition on namespaces/shop\n".to_owned()));

    assert_eq!(run("delete ns shop --timeout=30s").unwrap(), "namespace \"shop\" deleted\n");
    let missing = run("get cm settings -n shop").unwrap_err();
    assert_eq!(missing, (1, "Error from server (NotFound): configmaps \"settings\" not found\n".to_owned()));
    assert_eq!(run("get cm settings -n shop --ignore-not-found -o name").unwrap(), "");
    assert!(run("get sprockets").unwrap_err().1.contains("doesn't have a resource type \"sprockets\""));
}

#[test]
fn images_are_listed_on_a_server_with_a_configuration() {
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("config.yaml");
    fs::write(&config, format!("cluster-init: true\ndata-dir: {}\n", dir.path().display())).unwrap();
    let mut command = Command::new(crate::common::BIN);
    let out = command.args(["ctr", "images", "ls", "-q"]).env("K3S_CONFIG_FILE", config).output().unwrap();
    assert!(out.status.success() && out.stdout.is_empty(), "{out:?}");
}

/// The VM tests check the data and the members of a restored cluster.
#[test]
fn snapshots_are_saved_listed_restored_and_deleted() {
    let mut node = Node::new(12, 1);
    node.start("server", &["--cluster-init"]);
    node.wait_ready();

    let (code, output) = node.run(&["etcd-snapshot", "save", "--name", "mine"]);
    assert_eq!(code, 0, "{output}");
    let snapshots: Vec<_> = fs::read_dir(node.server("db/snapshots")).unwrap().map(|e| e.unwrap().path()).collect();
    let [snapshot] = snapshots.as_slice() else { panic!("{snapshots:?}") };
    let name = snapshot.file_name().unwrap().to_str().unwrap().to_owned();
    let time = name.strip_prefix("mine-node-1-").unwrap();
    assert!(time.parse::<u64>().is_ok() && output.contains(&format!("Snapshot {name} saved.")), "{output}");
    assert!(node.run(&["etcd-snapshot", "ls"]).1.contains(&name));

    let token = node.token();
    assert_eq!(node.stop().code(), Some(0));

    let restore = format!("--cluster-reset-restore-path={}", snapshot.display());
    assert_refused(&mut node, &[&restore], "--cluster-reset required with --cluster-reset-restore-path");
    let damaged = node.path("damaged");
    let mut bytes = fs::read(snapshot).unwrap();
    bytes[5000] ^= 1;
    fs::write(&damaged, bytes).unwrap();
    let wrong = format!("--cluster-reset-restore-path={}", damaged.display());
    assert_refused(&mut node, &["--cluster-reset", &wrong], "the snapshot is damaged");

    node.start("server", &["--cluster-reset", &restore]);
    assert_eq!(node.wait_exit(START_TIMEOUT).code(), Some(0), "{}", node.log());
    let done = "level=error msg=\"Shutdown request received: \\\"Managed etcd cluster membership has been reset";
    assert!(node.log().contains(done), "{}", node.log());
    // Like k3s, it stops etcd without logging a signal, which would mark the stop as deliberate.
    assert!(node.log().contains("Stopping etcd server..."), "{}", node.log());
    assert!(!node.log().contains("received signal"), "{}", node.log());
    assert!(backup(&node.server("")).join("server-ca.key").exists());
    assert_refused(&mut node, &["--cluster-reset"], "membership was previously reset");
    node.start("server", &["--cluster-init"]);
    node.wait_ready();
    assert_eq!(node.token(), token);

    assert_eq!(node.run(&["etcd-snapshot", "delete", &name]).0, 0);
    assert!(!snapshot.exists());
}

fn assert_refused(node: &mut Node, args: &[&str], why: &str) {
    node.start("server", args);
    assert_eq!(node.wait_exit(START_TIMEOUT).code(), Some(1), "{}", node.log());
    let log = node.log();
    let last = log.lines().next_back().unwrap();
    assert!(last.contains("level=fatal") && last.contains(why), "{last}");
}

/// The folder `tls-<time>` in `parent`.
fn backup(parent: &Path) -> std::path::PathBuf {
    let is_backup = |name: &str| name.strip_prefix("tls-").is_some_and(|time| time.parse::<u64>().is_ok());
    let mut entries = fs::read_dir(parent).unwrap().map(Result::unwrap);
    entries.find(|entry| is_backup(entry.file_name().to_str().unwrap())).expect("no backup").path()
}

#[test]
fn an_agent_rotates_its_certificates() {
    let (mut server, mut agent) = (Node::new(24, 1), Node::new(24, 2));
    server.start("server", &["--cluster-init"]);
    server.wait_ready();
    let joining = ["--server", &server.url(), "--token", &server.token()];
    agent.start("agent", &joining);
    agent.wait_ready();
    assert_eq!(agent.stop().code(), Some(0));
    let folder = agent.path("data/agent");
    let files = ["client-kube-proxy.key", "client-kubelet.crt", "serving-kubelet.crt", "client-k3s-controller.crt"];
    let present = || files.map(|file| folder.join(file).exists());

    let (code, output) = agent.run(&["certificate", "rotate", "--service", "kubelets"]);
    assert!(code == 1 && output.contains("Error: service kubelets is not recognized"), "{output}");
    assert_eq!(agent.run(&["certificate", "rotate", "-s", "kube-proxy"]).0, 0);
    assert_eq!(present(), [false, true, true, true]);
    assert!(backup(&folder).join(files[0]).exists());

    let (code, output) = agent.run(&["certificate", "rotate"]);
    assert!(code == 0 && output.contains("Agent detected, rotating agent certificates"), "{output}");
    assert_eq!((present(), agent.server("").exists()), ([false; 4], false));
    agent.start("agent", &joining);
    agent.wait_ready();
    assert_eq!(present(), [true; 4]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotated_certificates_are_new_and_their_authority_is_not() {
    let mut node = Node::new(13, 1);
    node.start("server", &["--cluster-init"]);
    node.wait_ready();
    assert_eq!(node.stop().code(), Some(0));
    let files = ["client-admin.crt", "etcd/server-client.crt", "server-ca.crt", "client-ca.key"];
    let read = |node: &Node| files.map(|file| fs::read_to_string(node.server("tls").join(file)).unwrap_or_default());
    let before = read(&node);
    let (code, output) = node.run(&["certificate", "rotate"]);
    assert!(code == 0 && output.contains("Successfully backed up certificates to "), "{output}");
    assert!(output.contains("msg=\"Rotating certificates for api-server\""), "{output}");
    let backup = backup(&node.server(""));
    assert!(["server-ca.key", "etcd/peer-ca.key", "client-kubelet.crt"].iter().all(|file| backup.join(file).exists()));
    assert!(node.server("tls/dynamic-cert-regenerate").exists());
    node.start("server", &["--cluster-init"]);
    node.wait_ready();
    assert!(!node.server("tls/dynamic-cert-regenerate").exists());
    let after = read(&node);
    let changed: Vec<bool> = before.iter().zip(&after).map(|(a, b)| a != b).collect();
    assert_eq!(changed, [true, true, false, false]);
    assert_eq!(node.api().get("/api/v1/nodes").await["items"].as_array().unwrap().len(), 1);
}

/// Writes a copy of the program that has another version at its end.
fn copy_of_version(version: &str, path: &Path) {
    let mut program = fs::read(crate::common::BIN).unwrap();
    program.extend(format!("\nk3s-standin-version={version}\n").as_bytes());
    fs::write(path, program).unwrap();
    fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
}

#[test]
fn a_copy_of_the_program_can_have_another_version() {
    let mut node = Node::new(14, 1);
    let newer = node.path("k3s");
    copy_of_version("v0.1.0-standin", &newer);
    node.program = newer;
    assert!(node.run(&["--version"]).1.starts_with("k3s version v0.1.0-standin (not real k3s)"));

    let wrong = node.path("wrong");
    copy_of_version("v1.30.0+k3s1", &wrong);
    node.program = wrong;
    let (code, output) = node.run(&["--version"]);
    assert!(code == 1 && output.contains("expected vN.N.N-standin"), "{output}");
}
