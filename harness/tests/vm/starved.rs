//! A host that takes the CPU away from a guest: a k3s that cannot renew its leases in time exits (FM-1).

/// The peer is starved, since a renewal's deadline starts with the renewal: a server that hardly runs may begin none.
const STARVED_PEER: &str = "
name: starved
profile: simple
debian_defaults: false
timing: off
settle_ms: 0
nodes: [{name: server-1, role: server, vcpus: 1}, {name: server-2, role: server, vcpus: 1}]
steps:
  - starve: 0.1%
    on: server-2
    during: [run: 'until [ $(systemctl show -P NRestarts k3s-server) != 0 ]; do sleep 1; done']
  - run: until systemctl is-active --quiet k3s-server; do sleep 1; done
expect: {mode: FM-1}
";

mod essential {
    use crate::lab::Bench;

    #[test]
    fn a_starved_server_loses_its_leases_and_that_is_fm_1() {
        let bench = Bench::new();
        bench.write("starved.yaml", super::STARVED_PEER);
        // Under KVM, even this share could be enough for an idle etcd.
        let run = bench.run("./starved.yaml", &["--accel", "tcg"]);
        run.assert_exit(0);
        bench.assert_clean();
        assert!(run.events().iter().any(|event| event["event"]["unit-restarted"].is_object()), "k3s stayed");
        // The journal alone leads to the same verdict.
        let journal = run.dir.join("nodes/server-1/journal.log");
        let output = bench.harness(&["diagnose", journal.to_str().unwrap()]).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(printed.starts_with("FAILED: FM-1 "), "{printed}");
    }
}
