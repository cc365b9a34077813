//! A profile with two bonds, whose default route is not on the cluster network.

use record::fault::FaultStage::{Applied, Gone, Observed};

use crate::lab::Bench;
use crate::receipts::Receipt;

#[test]
fn a_machine_comes_back_with_its_bonds() {
    let bench = Bench::booted();
    bench.write("profiles/rack.yaml", include_str!("profile.yaml"));
    bench.write("comeback.yaml", include_str!("comeback.yaml"));
    let run = bench.run("./comeback.yaml", &[]);
    run.assert_exit(0);
    bench.assert_clean();
    let events = serde_json::to_string(&run.events()).unwrap();
    assert!(!events.contains("does not match the plan"), "{events}");
}

#[test]
fn each_of_two_bonds_fails_alone_and_takes_its_routes_along() {
    let bench = Bench::booted();
    bench.write("profiles/rack.yaml", include_str!("profile.yaml"));
    bench.write("two-bonds.yaml", include_str!("scenario.yaml"));
    let run = bench.run("./two-bonds.yaml", &[]);
    run.assert_exit(0);
    bench.assert_clean();
    run.assert_said(&["bond-mgmt aggregates eth1 and eth2, bond-data aggregates data-a and data-b"]);

    let unplug = Receipt::complete(&run.dir, "no management");
    assert_eq!(unplug.detail(Applied), "bond-mgmt on client unplugged");
    assert_eq!(unplug.detail(Observed), "carrier down on 2 of 2 NICs (eth1 on client, eth2 on client)");
    assert!(!unplug.detail(Gone).contains("out of the bond"), "{unplug:#?}");

    let drop = Receipt::complete(&run.dir, "no data");
    assert_eq!(drop.detail(Applied), "bond-data on client blocked");
    assert!(drop.figure(Observed, "dropped ") >= 1.0, "{drop:#?}");
}
