//! Tests of the messages for a scenario that does not fit the k3s it runs with.

use super::*;

/// Returns the findings for a scenario with this line and this k3s. `extra_file` is the content of `laid.yaml` next to
/// it.
fn checked(line: &str, extra_file: &str, k3s: &str) -> String {
    let scenario = SCENARIO.replace("server-2, role: server", "agent-1, role: agent").replace("settle_ms: 5000", line);
    let folder = Folder::new(&scenario, None);
    std::fs::write(folder.path().join("scenarios/laid.yaml"), extra_file).unwrap();
    let found = match folder.load().unwrap().check_for(&k3s.parse().unwrap()) {
        Ok(warnings) if warnings.is_empty() => "nothing".to_owned(),
        Ok(warnings) => warnings.iter().map(|warning| format!("warning: {warning}")).collect::<Vec<_>>().join("\n"),
        Err(error) => error.to_string(),
    };
    found.replace(folder.path().as_str(), ".")
}

const RELEASE: &str = "release:v1.34.3+k3s1";

#[test]
fn a_flag_that_this_k3s_does_not_have() {
    let flags = "k3s_config: {kubelets-arg: [max-pods=50]}";
    let found = [
        checked(flags, "", RELEASE),
        checked("k3s_args: [--kubelet-arg=max-pods=50, --nodelabel=a=b]", "", RELEASE),
        checked("k3s_config: {no-deploy: traefik}", "", RELEASE),
        // The flag may be new in this release.
        checked(flags, "", "release:v1.99.0+k3s1"),
        checked(flags, "", "standin"),
        checked("k3s_config: {kubelet-arg: [max-pods=50], default-runtime: runc, tls-san: a}", "", RELEASE),
    ];
    insta::assert_snapshot!(found.join("\n\n"));
    let with_node_flag = SCENARIO.replace("role: server, vcpus: 2", "role: agent, k3s_args: [--tls-san=a]");
    let warnings = Folder::new(&with_node_flag, None).load().unwrap().check_for(&RELEASE.parse().unwrap()).unwrap();
    assert!(warnings[0].contains(":6:") && warnings[0].contains("`k3s agent` is not known to have"), "{warnings:?}");
}

#[test]
fn what_steps_set_is_held_to_the_same() {
    let configure = "{k3s: configure, config: {kubelets-arg: [max-pods=50]}}";
    let files_line = "{files: [{path: /etc/rancher/k3s/config.yaml, from: laid.yaml}]}";
    let steps =
        |steps: &[&str], extra_file: &str| checked(&format!("steps: [{}]", steps.join(", ")), extra_file, RELEASE);
    let manifest =
        "before_k3s:\n  - files: [{path: /var/lib/rancher/k3s/server/manifests/a.yaml, content: 'kind: Job'}]";
    let found = [
        steps(&[configure], ""),
        steps(&["{include: laid.yaml}"], &format!("steps:\n  - k3s: restart\n  - {configure}\n")),
        steps(&["{k3s: configure, config: {tls-san: a}}"], ""),
        steps(&[files_line], "debug: true\ntoken: secret\n"),
        steps(&["{files: [{path: /etc/rancher/k3s/config.yaml, content: 'datastore-endpoint: mysql://db'}]}"], ""),
        checked(manifest, "", RELEASE),
        // The flag may be for the new k3s.
        steps(&[configure, "{k3s: upgrade, to: 'release:v1.99.0+k3s1'}"], ""),
    ];
    insta::assert_snapshot!(found.join("\n\n"));
    // Settings that k3s is expected to refuse are not checked.
    assert_eq!(steps(&[files_line, "{k3s: restart, expect: {failure: ''}}"], "kubelets-arg: a\ntoken: b\n"), "nothing");
    assert_eq!(steps(&["{k3s: configure, config: {a: b}, expect: {failure: ''}}"], ""), "nothing");
    assert_eq!(steps(&["{k3s: configure, on: server-1, config: {tls-san: a}}"], ""), "nothing");
}

#[test]
fn a_k3s_on_a_machine_outside_the_cluster_may_have_any_configuration() {
    let config = "[{path: /etc/rancher/k3s/config.yaml, content: 'token: a'}]";
    let files = format!("files: {config}\nsteps: [{{files: {config}, on: helpers}}]");
    let helpers = SCENARIO.replace("role: server", "role: helper").replace("settle_ms: 5000", &files);
    let found = Folder::new(&helpers, None).load().unwrap().check_for(&RELEASE.parse().unwrap());
    assert_eq!(found, Ok(Vec::new()));
}

#[test]
fn flags_that_match_the_plan_are_allowed() {
    let same = "https-listen-port: 6443\ndata-dir: /var/lib/rancher/k3s\nservice-cidr: 10.43.0.0/16\nrootless: false\n";
    let files_line = "steps: [{files: [{path: /etc/rancher/k3s/config.yaml, from: laid.yaml}], on: server-1}]";
    assert_eq!(checked(files_line, same, RELEASE), "nothing");
    let other = same.replace("6443", "6444");
    assert!(
        checked(files_line, &other, RELEASE).contains("`https-listen-port` may conflict with the harness's settings")
    );

    let in_scenario = |line: &str| Folder::new(&SCENARIO.replace("settle_ms: 5000", line), None).load();
    let config = in_scenario("k3s_config: {data-dir: /var/lib/rancher/k3s, service-cidr: 10.43.0.0/16}").unwrap();
    assert_eq!(config.scenario.k3s_flags().all(), [], "it would override what the plan has for IPv6");
    assert!(in_scenario("k3s_args: [--data-dir=/var/lib/rancher/k3s]").is_ok());
    assert!(in_scenario("k3s_args: [--https-listen-port=6444]").is_err());
}

#[test]
fn a_component_that_k3s_does_not_deploy() {
    let own = "disable: [metricsserver, servicelb, mine]\n\
        files: [{path: /var/lib/rancher/k3s/server/manifests/mine.yaml, content: '{}'}]";
    insta::assert_snapshot!(checked(own, "", RELEASE));
}

#[test]
fn a_manifest_that_k3s_could_not_deploy() {
    let manifest = |extra_file| {
        checked("files: [{path: /var/lib/rancher/k3s/server/manifests/a.yaml, from: laid.yaml}]", extra_file, RELEASE)
    };
    let inline = "files:\n  - path: /var/lib/rancher/k3s/server/manifests/a.yml\n    content: |\n      kind: Job\n";
    let found = [
        manifest("kind: [Job\n"),
        manifest("apiVersion: v1\nkind: Namespace\n---\n# nothing\n---\nkind: Job\nmetadata: {name: a}\n"),
        manifest("- apiVersion: v1\n  kind: Namespace\n"),
        checked(inline, "", RELEASE),
        manifest("apiVersion: v1\nkind: Namespace\nmetadata:\n  name: a\n---\n---\napiVersion: batch/v1\nkind: Job\n"),
        checked("files: [{path: /var/lib/rancher/k3s/server/manifests/notes.txt, from: laid.yaml}]", "a: [", RELEASE),
    ];
    insta::assert_snapshot!(found.join("\n\n"));
}

#[test]
fn a_configuration_of_k3s_may_be_the_products_own() {
    let config =
        |extra_file| checked("files: [{path: /etc/rancher/k3s/config.yaml, from: laid.yaml}]", extra_file, RELEASE);
    let inline = "files: [{path: /etc/rancher/k3s/config.yaml.d/10.yaml, content: 'disable-etcd: true'}]";
    let found = [
        config("debug: true\ndatastore-endpoint: mysql://db\n"),
        config("t: secret\nserver: https://a:6443\nno-deploy: traefik\n"),
        config("kubelet-arg+:\n  - max-pods=50\n  - hostname-override=x\n"),
        config("kubelets-arg: [max-pods=50]\n"),
        config("debug: [\n"),
        checked(inline, "", RELEASE),
        config("write-kubeconfig-mode: '0644'\ntls-san: a\ndisable: [traefik, metricsserver]\n"),
        config("# nothing\n"),
        config("debug: true\nnode-label+: [a=b]\nkubelet-arg: max-pods=50\nprivate-registry:\n"),
    ];
    insta::assert_snapshot!(found.join("\n\n"));
}

#[test]
fn invalid_settings_only_warn_if_a_failure_is_expected() {
    let expect = "expect: {outcome: failure}\n";
    let unknown = checked(&format!("{expect}k3s_args: [--no-such-flag]"), "", RELEASE);
    let expected = format!("warning: ./scenarios/lab.yaml:8:12: {RELEASE} has no flag `no-such-flag`");
    assert!(unknown.starts_with(&expected), "{unknown}");
    let files_line = "files: [{path: /etc/rancher/k3s/config.yaml, from: laid.yaml}]";
    let broken = checked(&format!("{expect}{files_line}"), "debug: [\n", RELEASE);
    assert!(broken.starts_with("warning: ./scenarios/laid.yaml:2:1: invalid YAML"), "{broken}");
}

/// A flag's location is only resolved if there is something to report.
#[test]
fn checking_time_is_linear_in_the_number_of_flags() {
    let step = "  - k3s: configure\n    config: {kubelet-arg: [max-pods=50], debug: true, node-label: [a=b]}\n";
    let folder = Folder::new(&(SCENARIO.to_owned() + "steps:\n" + &step.repeat(200)), None);
    // The CPU time of this thread: other load on the machine does not count.
    let cpu_ns = || {
        let schedstat = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
        schedstat.split(' ').next().unwrap().parse::<u64>().unwrap()
    };
    let began = cpu_ns();
    folder.load().unwrap().check_for(&RELEASE.parse().unwrap()).unwrap();
    let took_ms = (cpu_ns() - began) / 1_000_000;
    // Resolving all 600 locations takes 3 s; this takes a hundredth of that.
    assert!(took_ms < 1000, "{took_ms} ms");
}
