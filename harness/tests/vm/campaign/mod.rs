//! Campaigns with the manifests of `ci/kubernetes` on a real kubelet. `image` builds their image, and `cluster` starts a cluster in
//! namespaces on this host. Needs root. The logs and packs stay in `target/tmp/campaign`.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::lab::{REPOSITORY, output_of, standin};

const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/vm/campaign");
const IMAGE: &str = "registry.example.org/harness";
const EXIT_CODE: &str = "status.containerStatuses[0].state.terminated.exitCode";

/// The cluster can be reached only from its own namespaces, so this test starts itself again in them.
#[test]
fn a_deleted_pod_is_replaced_and_a_shard_that_cannot_run_is_not() {
    if std::env::var("KUBECONFIG").is_ok_and(|path| path == "/run/cluster/kubeconfig") {
        std::env::set_current_dir("/run/work").unwrap();
        prepare_cluster();
        edit_manifests();
        a_scenario_that_is_not_in_the_image_fails_the_merge();
        return each_attempt_counts_once_after_a_pod_was_deleted();
    }
    output_of(Command::new(format!("{REPOSITORY}/ci/setup")).arg("--campaign"));
    let work = Path::new(env!("CARGO_TARGET_TMPDIR")).join("campaign");
    // The folder does not exist on the first run.
    let _ = fs::remove_dir_all(&work);
    fs::create_dir_all(work.join("scenarios")).unwrap();
    fs::copy(env!("CARGO_BIN_EXE_harness"), work.join("harness")).unwrap();
    fs::copy(std::env::current_exe().unwrap(), work.join("test")).unwrap();
    let mut image = Command::new(format!("{HERE}/image"));
    output_of(image.arg(&work).env("HARNESS", work.join("harness")).env("HARNESS_STANDIN", standin()));
    let mut cluster = Command::new("setpriv");
    cluster.args(["--pdeathsig", "KILL", &format!("{HERE}/cluster")]).arg(&work).arg("/run/work/test");
    let status = cluster.args(["--exact", std::thread::current().name().unwrap(), "--nocapture"]).status().unwrap();
    for large in ["harness", "test", "harness.tar", "pause.tar"] {
        fs::remove_file(work.join(large)).unwrap();
    }
    assert!(status.success(), "the logs are in {}", work.display());
    assert!(work.join("campaign.json").exists(), "the test did not run in the cluster");
}

fn shell(script: &str) -> Command {
    let mut bash = Command::new("bash");
    bash.args(["-e", "-o", "pipefail", "-c", script]);
    bash
}

#[track_caller]
fn sh(script: &str) -> String {
    output_of(&mut shell(script))
}

fn job_status(field: &str) -> String {
    sh(&format!("kubectl get job/campaign --output 'jsonpath={{.status.{field}}}'"))
}

fn exit_codes(job: &str) -> String {
    sh(&format!("kubectl get pods --selector job-name={job} --output 'jsonpath={{.items[*].{EXIT_CODE}}}'"))
}

/// What the cluster's administrator provides. The node claims to have the device, but pods get none, so their guests are emulated.
fn prepare_cluster() {
    let capacity = json!({"status": {"capacity": {"squat.ai/kvm": "2"}}});
    let spec = json!({"accessModes": ["ReadWriteMany"], "capacity": {"storage": "10Gi"}, "hostPath": {"path": "/run/work/packs"}});
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "packs"}, "spec": spec});
    fs::create_dir("packs").unwrap();
    sh("kubectl label namespace default pod-security.kubernetes.io/enforce=baseline");
    sh(&format!("kubectl patch node node --subresource status --type merge --patch '{capacity}'"));
    sh(&format!("kubectl create --filename - <<< '{volume}'"));
}

/// What a user changes: the image, the number of shards, and the pods' size.
fn edit_manifests() {
    let listed = sh(&format!("ctr --namespace k8s.io images list name=={IMAGE}:latest"));
    let pinned = format!("{IMAGE}@{}", listed.split_whitespace().find(|word| word.starts_with("sha256:")).unwrap());
    // Pulling it would have given it this name.
    sh(&format!("ctr --namespace k8s.io images tag {IMAGE}:latest {pinned}"));
    for file in ["campaign.yaml", "merge.yaml"] {
        let text = fs::read_to_string(format!("/run/repository/ci/kubernetes/{file}")).unwrap();
        let text = text.replace(&format!("image: {IMAGE}"), &format!("image: {pinned}"));
        let text = text.replace("completions: 10", "completions: 2").replace("parallelism: 10", "parallelism: 2");
        fs::write(file, text.replace("cpu: \"4\"", "cpu: 500m").replace("memory: 8Gi", "memory: 1Gi")).unwrap();
    }
}

/// Starts the commands at the top of `campaign.yaml`.
fn start_campaign(scenario: &str) -> Child {
    let text = include_str!("scenario.yaml").replace("name: campaign", &format!("name: {scenario}"));
    fs::write(format!("scenarios/{scenario}.yaml"), text).unwrap();
    sh(&format!("./harness shards {scenario} --runs 2 --shards 2"));
    let manifest = fs::read_to_string("campaign.yaml").unwrap();
    let commands: Vec<_> = manifest.lines().filter_map(|line| line.strip_prefix("#   ")).collect();
    shell(&format!("exec 2>&1\n{}", commands.join("\n"))).stdout(Stdio::piped()).spawn().unwrap()
}

#[track_caller]
fn assert_ends(campaign: Child, is_success: bool, expected: &str) {
    let output = campaign.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let pods = sh("kubectl get jobs,pods; kubectl get events --field-selector type=Warning");
    assert!(output.status.success() == is_success && text.contains(expected), "{text}\n{pods}");
}

fn a_scenario_that_is_not_in_the_image_fails_the_merge() {
    assert_ends(start_campaign("absent"), false, "INCOMPLETE: no results for 2 of 2 attempts");
    assert_eq!([exit_codes("campaign"), job_status("failedIndexes"), exit_codes("merge")], ["2 2", "0,1", "6"]);
    let logs = sh("kubectl logs --selector job-name=campaign --prefix");
    assert!(logs.contains("a test cannot be run"), "{logs}");
}

/// Deletes the pod of the second shard once its guest runs, and checks how it ends.
fn delete_a_pod(campaign: &mut Child) {
    let find = "pod=$(kubectl get pods --selector batch.kubernetes.io/job-completion-index=1 --output name)
        kubectl exec $pod -- sh -c \"grep --quiet --text 'qemu-system.*server-[1]' /proc/[0-9]*/cmdline\"; echo -n $pod";
    let pod = loop {
        let found = shell(find).output().unwrap();
        if found.status.success() {
            break String::from_utf8(found.stdout).unwrap();
        }
        assert!(campaign.try_wait().unwrap().is_none(), "the campaign ended before a pod was deleted");
        std::thread::sleep(Duration::from_secs(2));
    };
    let watch = format!("get {pod} --watch --output 'jsonpath={{.{EXIT_CODE}}}{{\"\\n\"}}'");
    // Both end with the cluster at the latest. Their first lines show that they are connected.
    let [mut log, mut codes] = [format!("logs --follow {pod}"), watch].map(|args| {
        let output = shell(&format!("kubectl {args} &")).stdout(Stdio::piped()).spawn().unwrap().stdout.unwrap();
        let mut lines = BufReader::new(output).lines().map(Result::unwrap);
        lines.next().unwrap();
        lines
    });
    sh(&format!("kubectl delete {pod}"));
    assert_eq!(codes.find(|code| !code.is_empty()).unwrap(), "130");
    assert!(log.any(|line| line.contains("shard records: ")), "the deleted pod wrote no pack");
}

fn each_attempt_counts_once_after_a_pod_was_deleted() {
    let mut campaign = start_campaign("campaign");
    delete_a_pod(&mut campaign);
    assert_ends(campaign, true, "no failures: 2 runs");
    assert_eq!([job_status("completedIndexes"), job_status("failed")], ["0,1", "1"]);
    assert_eq!([exit_codes("campaign"), exit_codes("merge")], ["0 0", "0"]);
    let merged = sh("./harness merge --campaign campaign.json packs/$(jq -r .campaign campaign.json)-* --json");
    let merged: Value = serde_json::from_str(&merged).unwrap();
    assert_eq!(merged["conclusions"][0]["tally"], json!({"runs": 2, "failures": 0}));
    assert_eq!(merged["missing"], json!([]));
}
