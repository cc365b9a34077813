//! 802.3ad bonds with the relay as their partner, as Linux's bonding driver sees them. And other settings of links.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;

use crate::lab::Bench;
use crate::receipts::Receipt;

const AGGREGATED: &str = "bond0 aggregates eth1 and eth2";

#[test]
fn an_lacp_bond_uses_both_members_fails_over_and_resumes() {
    let bench = Bench::booted().with_own_cache();
    bench.write("lacp.yaml", include_str!("lacp.yaml"));
    // This run boots the guests, and pauses them for freezing. The next one resumes them, with a new relay.
    let booted = bench.run("./lacp.yaml", &["--until-step", "2"]);
    booted.assert_exit(0);
    let resumed = bench.run("./lacp.yaml", &["--keep=frozen"]);
    resumed.assert_exit(0);
    assert!(resumed.stdout().contains("clock corrected"), "{}", resumed.stdout());
    for run in [&booted, &resumed] {
        assert_eq!(run.stdout().matches(AGGREGATED).count(), 2, "{}", run.stdout());
    }
    for fault in ["no carrier", "no LACP", "no switch"] {
        Receipt::complete(&resumed.dir, fault);
    }

    let thawed = bench.harness(&["thaw", "--format", "plain"]).output().unwrap();
    let used =
        bench.harness(&["exec", "left", "--", "timeout", "300", "uses", "right", "eth1", "eth2"]).output().unwrap();
    assert!(bench.harness(&["stop"]).output().unwrap().status.success());
    let printed = String::from_utf8_lossy(&thawed.stdout);
    assert!(thawed.status.success() && !printed.contains("differs from the plan"), "{thawed:?}");
    assert!(used.status.success(), "{used:?}");
    bench.assert_clean();
}

#[test]
fn a_relay_that_ends_raises_the_alarm() {
    let bench = Bench::booted();
    let machine = "nodes: [{name: box, role: helper, vcpus: 1, memory_mib: 512}]";
    bench.write(
        "one.yaml",
        &format!("name: one\nprofile: lacp-vlans\ndebian_defaults: false\n{machine}\nsteps: [{{host: sleep 600}}]\n"),
    );
    let mut run = bench.start("./one.yaml");
    run.wait_for_phase("steps");
    // The switch takes the relay's first port away.
    let plan = std::fs::read_to_string(bench.newest_run().join("plan.json")).unwrap();
    let plan: serde_json::Value = serde_json::from_str(&plan).unwrap();
    let mut switch = UnixStream::connect(plan["switches"][0]["mgmt_socket"].as_str().unwrap()).unwrap();
    switch.write_all(b"port/allprint 1\n").unwrap();
    let endpoint = |line: String| Some(line.split_once("endpoint ID ")?.1.split(' ').next()?.to_owned());
    let endpoint = BufReader::new(&switch).lines().map(Result::unwrap).find_map(endpoint).unwrap();
    switch.write_all(format!("port/epclose 1 {endpoint}\n").as_bytes()).unwrap();
    assert_eq!(run.finish().0, Some(3));
    let failure = bench.verdict()["failure"].to_string();
    assert!(failure.contains("relay") && failure.contains("access-a:1"), "{failure}");
    bench.assert_clean();
}

const LINK_SETTINGS: &str = r"
name: settings
profile: mtu
debian_defaults: false
nodes: [{name: box, role: helper, vcpus: 1, memory_mib: 512}]
steps:
  - run: cd /sys/class/net && test $(cat bond0/mtu bond0.100/mtu bond0/bonding/miimon | paste -s -d ,) = 1400,1280,0
    on: box
";

#[test]
fn a_profile_sets_mtus_and_turns_link_checks_off() {
    let bench = Bench::new();
    bench.write("profiles/mtu.yaml", include_str!("mtu-profile.yaml"));
    bench.write("settings.yaml", LINK_SETTINGS);
    let run = bench.run("./settings.yaml", &[]);
    bench.assert_clean();
    run.assert_exit(0);
    assert!(run.stdout().contains("bond0 has `miimon_ms: 0`"), "{}", run.stdout());
}
