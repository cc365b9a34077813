//! The shipped scenarios that provoke each failure mode, and their twins that prevent it. Each states its expected verdict.

use crate::lab::Bench;

fn assert_passes(scenario: &str) {
    let bench = Bench::new();
    let k3s = std::env::var("HARNESS_REAL_K3S").unwrap_or_else(|_| "standin".to_owned());
    let run = bench.finish(&mut bench.harness(&["run", scenario, "--k3s", &k3s, "--format", "plain"]));
    run.assert_exit(0);
    bench.assert_clean();
}

macro_rules! scenarios {
    ($($name:ident)*) => {$(
        #[test]
        fn $name() {
            assert_passes(&stringify!($name).replace('_', "-"));
        }
    )*};
}

scenarios!(fm_1 fm_2 fm_3 fm_4 fm_5 fm_6 fm_7);
scenarios!(fm_1_prevented fm_2_prevented fm_3_prevented fm_4_prevented fm_5_prevented fm_6_prevented fm_7_prevented);
