//! Tests of the errors for faults and probes that cannot work.

use super::*;

/// Loads a scenario of two servers and a client on bonds, with these steps.
fn load_steps(steps: &str) -> Result<Loaded, String> {
    let nodes = "[{name: server-1, role: server}, {name: server-2, role: server}, {name: client, role: helper}]";
    let text = format!("name: lab\nprofile: bonding-vlans\nnodes: {nodes}\nsteps:\n{steps}\n");
    Folder::new(&text, None).load().map_err(|error| error.to_string())
}

#[test]
fn faults_that_cannot_work_are_rejected() {
    for (step, expected) in [
        ("partition: server-3", "unknown node `server-3`"),
        ("partition: server-1, from: [clients]", "unknown node `clients`"),
        ("partition: all", "`partition` has no machine on the other side"),
        ("partition: agents", "`partition` matches no nodes at this step"),
        ("partition: server-1, from: $A", "`from` cannot be a saved value"),
        ("partition: server-1, on: server-2", "`on` cannot be used with `partition`"),
        ("drop: storge, on: all", "the profile has no NIC or network `storge`"),
        ("drop: eth1, only: lacp, on: all", "the nodes of this profile send no LACP frames"),
        ("switch: off, on: server-1", "the profile has no switch `server-1`"),
        ("mtu: 9000, on: all", "VDE carries no jumbo frames"),
        ("unplug: eth1, flap: 0s, on: all", "`flap` cannot be 0s"),
        ("slow: eth1, jitter: 5ms, loss: 1%, on: all", "`jitter` requires a `delay`"),
        ("slow: eth1, iops: 5, on: all", "can only be used with `slow: disk`"),
        ("slow: disk, delay: 5ms, on: all", "`slow: disk` has an option for NICs"),
        ("slow: disk, on: all", "`slow: disk` requires at least one of `sync_delay` and `iops`"),
        ("probe: a, every: 1s, outage_max: 2s", "`every` is too long"),
        ("starve: 0%, on: all", "invalid share of a CPU `0%`"),
        ("clock: soon, on: all", "invalid clock offset `soon`"),
        ("disk: full, path: var, on: all", "invalid path `var`"),
        ("node: reboot, on: all", "`during` can only be used with `node: off`, `node: pause` and"),
        ("node: pause, on: client", "`client` is paused at this step"),
        ("node: off, on: client", "`client` is powered off at this step"),
    ] {
        let error = load_steps(&format!("- {{{step}, during: [{{run: a, on: client}}]}}")).expect_err(step);
        assert!(error.contains(expected) && error.contains(".yaml:5:"), "{step}\n{error}");
    }
}

#[test]
fn a_machine_is_back_after_its_fault() {
    for action in ["pause", "off"] {
        let steps = format!("- {{node: {action}, on: server-2, during: [{{run: a}}]}}\n- {{wait: cluster}}");
        load_steps(&steps).unwrap();
    }
}

#[test]
fn a_partition_leaves_helpers_out_unless_it_names_them() {
    for (from, peers) in [("", ["server-2"]), (", from: client", ["client"])] {
        let loaded = load_steps(&format!("- {{partition: server-1{from}, during: [{{run: a}}]}}")).unwrap();
        let plan = crate::plan::plan(&loaded.scenario, &loaded.profile, &crate::plan::testing::inputs()).unwrap();
        assert_eq!(plan.formed().peers(&plan.steps[0].step), peers);
    }
}

#[test]
fn faults_nest_four_deep_and_an_inner_error_has_its_own_line() {
    let nested = |depth: usize, innermost: &str| {
        let level = |at: usize| format!("{0}- probe: a\n{0}  during:\n", "  ".repeat(at));
        load_steps(&format!("{}{}- {innermost}", (0..depth).map(level).collect::<String>(), "  ".repeat(depth)))
    };
    nested(4, "run: a").unwrap();
    assert!(nested(5, "run: a").unwrap_err().contains("`during` is nested too deeply"));
    let error = nested(2, "node: pause").unwrap_err();
    assert!(error.contains(".yaml:9:") && error.contains("`node` requires `on`"), "{error}");
}

#[test]
fn moments_and_rounds_that_cannot_work_are_rejected_by_line() {
    for (step, inner, expected) in [
        ("node: off, on: all, after: 20s..5s", "run: a", "invalid range `20s..5s`"),
        ("node: off, on: all, after: 1s..", "run: a", "invalid duration"),
        ("node: off, on: all, after: {log: 'a('}", "run: a", "invalid pattern `a(` (unclosed group)"),
        ("node: off, on: all, after: {log: ''}", "run: a", "matches an empty line"),
        ("node: off, on: all, for: 1s", "run: a", "`for` requires `after`"),
        ("node: may-reboot, on: all, after: 1s", "run: a", "`after` requires `node: off`"),
        ("partition: server-1, after: 1s", "run: a", "requires the fault's duration"),
        ("node: off, on: all, after: 1s", "k3s: restore", "cannot run under a fault with `after`"),
        ("node: off, on: all, after: 1s", "run: a, save_as: A", "cannot save a value"),
        ("node: off, on: server-1, after: any", "run: a", "`any` needs a lab of one machine"),
        ("node: off, on: all, after: any, for: 1s", "run: a", "`after: any` requires `node: off` without `for`"),
        ("node: pause, on: all, after: any", "run: a", "expected a range of moments"),
        ("probe: a", "node: off, on: all, after: any, during: [run: a]", "`any` cannot be used under `probe`"),
        ("repeat: 0", "run: a", "1 to 10000 rounds"),
        ("repeat: 10001", "run: a", "1 to 10000 rounds"),
        ("repeat: 0s", "run: a", "1 to 10000 rounds"),
        ("repeat: 2", "repeat: 2, during: [run: a]", "`repeat` cannot be nested"),
        ("repeat: 2", "k3s: leave, on: server-2", "cannot run twice: `server-2` is not in the cluster"),
    ] {
        let error = load_steps(&format!("- {{{step}, during: [{{{inner}}}]}}")).expect_err(step);
        assert!(error.contains(expected) && error.contains(".yaml:5:"), "{step}\n{error}");
    }
}

#[test]
fn steps_under_a_power_cut_with_after_may_use_its_node() {
    let cut = "{node: off, on: server-2, after: 0s..9s, during: [{k3s: join, on: server-2}]}";
    let loaded = load_steps(&format!("- {{repeat: 3, during: [{{k3s: leave, on: server-2}}, {cut}]}}")).unwrap();
    assert!(loaded.scenario.has_moment_range());
}
