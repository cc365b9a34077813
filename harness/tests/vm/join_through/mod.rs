//! Nodes join through a virtual address or a load balancer, with Debian's keepalived and HAProxy.

use crate::lab::{Bench, output_of};

#[test]
fn the_api_comes_back_at_its_virtual_address_after_a_power_cut() {
    let bench = Bench::new();
    bench.write("keepalived.conf", include_str!("../../../../scenarios/example/keepalived.conf"));
    let scenario = include_str!("../../../../scenarios/example/virtual-address.yaml");
    let joined = "  - {run: grep -e '--server https://192.168.200.100:6443' /etc/default/k3s-agent, on: agent-1}\n";
    let waits_for_vlan = "  - {run: systemctl show -p After keepalived | grep -F bond0.200.device, on: server-1}\n";
    bench.write("cluster.yaml", &format!("settle_ms: 2000\n{scenario}{joined}{waits_for_vlan}"));
    let run = bench.run("./cluster.yaml", &[]);
    run.assert_exit(0);
    let probed =
        run.events().into_iter().map(|event| event["event"]["probe-finished"].clone()).find(|one| one.is_object());
    assert!(probed.as_ref().is_some_and(|one| one["longest_ms"].as_u64() > Some(1000)), "{probed:?}");
    bench.assert_clean();
}

/// The configuration is one of another site, and the helper has a recipe of its own.
#[test]
fn an_agent_joins_through_haproxy_and_the_lab_thaws_on_another_host() {
    let bench = Bench::new();
    bench.write("images/recipes/haproxy.yaml", "name: haproxy\nextends: debian-k3s\npackages: [haproxy]\n");
    bench.write("config.yaml", include_str!("config.yaml"));
    bench.write("cluster.yaml", include_str!("haproxy.yaml"));
    let run = bench.run("./cluster.yaml", &["--keep=frozen"]);
    run.assert_exit(0);
    run.assert_said(&["with its own: `cluster-init`, `node-ip`, `server`, `token`", "joining agent-1 through lb"]);

    output_of(&mut bench.harness(&["bundle", "last", "--out", "run.zip", "--with-lab"]));
    let mut files = std::fs::read_dir(bench.path()).unwrap().map(|file| file.unwrap().path());
    let archive = files.find(|file| file.extension().is_some_and(|end| end == "zst")).unwrap();
    let (other, cache) = (Bench::new(), tempfile::tempdir_in(bench.cache()).unwrap());
    let there = |args: &[&str]| output_of(other.harness(args).env("HARNESS_CACHE_DIR", cache.path()));
    there(&["thaw", archive.to_str().unwrap()]);
    assert_eq!(there(&["exec", "lb", "--", "command -v haproxy"]), "/usr/sbin/haproxy\n");
    there(&["stop"]);
}
