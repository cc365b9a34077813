//! The manifests in `ci/kubernetes`.

use super::Cluster;

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../ci/kubernetes");

/// The Pod Security level that `docs/ci.md` promises.
const NAMESPACE: &str =
    "{apiVersion: v1, kind: Namespace, metadata: {name: ci, labels: {pod-security.kubernetes.io/warn: baseline}}}";

#[tokio::test]
async fn the_api_server_accepts_the_manifests_of_a_campaign() {
    let cluster = Cluster::without_controllers().await;
    cluster.apply(NAMESPACE).await;
    // Pod Security rejects only pods. For a Job's template, it warns.
    let create = async |path: &str| {
        let options = "--namespace=ci --dry-run=server --validate=strict --warnings-as-errors --output=name";
        cluster.control_plane.try_kubectl(&format!("create {options} --filename {}", shell_words::quote(path))).await
    };
    assert_eq!(create(FOLDER).await.unwrap(), "job.batch/campaign\npersistentvolumeclaim/packs\njob.batch/merge");

    let shipped = std::fs::read_to_string(format!("{FOLDER}/campaign.yaml")).unwrap();
    for (from, to, message) in [
        ("volumeMounts:", "volumeMount:", "unknown field \"spec.template.spec.containers[0].volumeMount\""),
        ("containerName: harness", "containerName: other", "must be one of the container or initContainer names"),
        ("configMap: {name: campaign}", "hostPath: {path: /dev/kvm}", "would violate PodSecurity \"baseline:latest\""),
    ] {
        cluster.write("wrong.yaml", &shipped.replace(from, to));
        let error = create(cluster.folder.path().join("wrong.yaml").to_str().unwrap()).await.expect_err(to);
        assert!(error.contains(message), "{error}");
    }
}
