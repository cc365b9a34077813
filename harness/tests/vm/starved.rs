//! A host that takes the CPU away from its guests: a k3s that cannot renew its leases in time exits (FM-1).

mod essential {
    use crate::lab::Bench;
    use crate::starver::K3s;

    #[test]
    fn a_starved_server_loses_its_leases_and_that_is_fm_1() {
        let (bench, k3s) = (Bench::new(), K3s::wanted());
        let ended = k3s.run_starved(&bench, "starved", 1, &format!("image: {}\ntiming: off\n", k3s.image));
        bench.assert_clean();
        assert!(ended.exits > 0, "k3s stayed: {:#}", ended.verdict);
        assert!(ended.names_fm_1(), "{:#}", ended.verdict);
        // The journal alone leads to the same verdict.
        let journal = bench.newest_run().join("nodes/server-1/journal.log");
        let output = bench.harness(&["diagnose", journal.to_str().unwrap()]).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(printed.starts_with("FAILED: FM-1 "), "{printed}");
    }
}
