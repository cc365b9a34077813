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
        ("partition: server-1, from: $A", "no earlier step saves $A"),
        ("partition: server-1, on: server-2", "`on` cannot be used with `partition`"),
        ("drop: storge, on: all", "the profile has no NIC, bond or network `storge`"),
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
        ("disk: errors, free_mib: 1, on: all", "can only be used with `disk: full`"),
        ("disk: hang, requests: all, on: all", "`requests` can only be used with `disk: errors`"),
        ("disk: full, disks: root, on: all", "`disks` cannot be used with `disk: full`"),
        ("disk: errors, disks: extra-1, on: client", "`client` has no disk `extra-1`"),
        ("disk: hang, disks: [], on: client", "`disks` is empty"),
        ("node: reboot, on: all", "`during` can only be used with `node: off`, `pause`, `may-reboot` and"),
        ("node: pause, on: client", "`client` is paused at this step"),
        ("node: off, on: client", "`client` is powered off at this step"),
    ] {
        let error = load_steps(&format!("- {{{step}, during: [{{run: a, on: client}}]}}")).expect_err(step);
        assert!(error.contains(expected) && error.contains(".yaml:5:"), "{step}\n{error}");
    }
}

#[test]
fn disks_change_only_while_their_machine_is_off_and_no_fault_uses_them() {
    let off = "- {node: off, on: server-2}\n";
    for (steps, expected) in [
        ("- {node: save-disks, on: server-1}", "`server-1` is powered on at this step"),
        ("- {node: restore-disks, on: server-2}", "the disks of `server-2` have not been saved"),
        ("- {node: save-disks, disks: root, on: server-2}", "`disks` can only be used with `node: replace-disks`"),
        ("- {node: replace-disks, on: leader}", "a server that is off is not among `leader`"),
        ("- {node: off, on: all}\n- {node: replace-disks, on: all}", "the cluster would lose its last server"),
        ("- {disk: hang, on: all, during: [{node: save-disks, on: server-2}]}", "that `disk hang` is already changing"),
        ("- {slow: disk, iops: 5, on: client, during: [{disk: errors, on: client, for: 1s}]}", "already changing"),
    ] {
        let error = load_steps(&[off, steps].concat()).expect_err(steps);
        assert!(error.contains(expected), "{steps}\n{error}");
    }
    load_steps("- {disk: hang, on: client, during: [{disk: errors, on: server-1, for: 1s}]}").unwrap();
}

#[test]
fn a_disk_on_sata_or_nvme_cannot_hang() {
    let step: Step = serde_json::from_str(r#"{"disk": "hang", "on": "web", "for": "1s"}"#).unwrap();
    let on = |root_bus| step.disks("web", steps::NodeDisks { root_bus, extra: 1 }).map_err(|why| why.to_string());
    assert_eq!(on(machine::Bus::Scsi).unwrap(), ["root", "extra-1"]);
    for bus in [machine::Bus::Sata, machine::Bus::Nvme] {
        assert!(on(bus).unwrap_err().contains("expected `bus: scsi`"));
    }
}

#[test]
fn what_is_on_its_disks_makes_a_machine_a_member() {
    let is_member = |changes: &[&str]| {
        let actions = ["off"].iter().chain(changes).chain(&["on"]);
        let steps: String = actions.map(|action| format!("- {{node: {action}, on: server-2}}\n")).collect();
        load_steps(&format!("{steps}- {{k3s: restart, on: server-2}}")).is_ok()
    };
    assert!(is_member(&["save-disks"]));
    assert!(!is_member(&["replace-disks"]));
    assert!(is_member(&["save-disks", "replace-disks", "restore-disks"]));
    assert!(!is_member(&["replace-disks", "save-disks", "restore-disks"]));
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
        ("node: may-reboot, on: all, after: 1s", "run: a", "can only be used with `node: off` and `node: pause`"),
        ("node: may-reboot, on: all, failed_boots: 1", "run: a", "requires a step that waits for a boot"),
        ("node: must-reboot, on: all, failed_boots: 21", "run: a", "expected at most 20, found 21"),
        ("node: must-reboot, on: all", "node: reboot, on: all, failed_boots: 1", "cannot be nested"),
        ("partition: server-1, after: 1s", "run: a", "requires the fault's duration"),
        ("node: off, on: all, after: 1s", "k3s: restore", "cannot run under a fault with `after`"),
        ("node: off, on: all, after: 1s", "run: a, save_as: A", "cannot save a value"),
        ("node: off, on: server-1, after: any", "run: a", "`any` needs a lab of one machine"),
        ("node: off, on: all, after: any, for: 1s", "run: a", "`after: any` requires `node: off` without `for`"),
        ("node: pause, on: all, after: any", "run: a", "expected a range of moments"),
        ("probe: a", "node: off, on: all, after: any, during: [run: a]", "`any` cannot be used under `probe`"),
        ("node: pause, on: all, after: 1s, for: 1s", "node: reboot, on: all", "cannot come during a boot"),
        ("kill: k3s, on: all, after: 1s", "k3s: snapshot, save_as: A", "cannot save a value"),
        ("kill: k3s, on: client", "run: a", "`client` is a helper"),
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

#[test]
fn a_fault_can_stand_alone_or_meet_a_boot_or_a_join() {
    for steps in [
        "- {node: off, on: all, after: 0s..9s, for: 1s..1d, hardware_clock: lost}\n- wait: cluster",
        "- {node: pause, on: server-2, for: 1s}\n- wait: cluster",
        "- {partition: server-2, after: {log: a}, for: 1s..2s}",
        "- {node: off, on: server-2}\n- {node: off, on: server-2, after: 1s, during: [{node: on, on: server-2}]}",
        "- {k3s: leave, on: server-2}\n- {kill: k3s, on: server-2, after: 1s, during: [{k3s: join, on: server-2}]}",
    ] {
        load_steps(steps).expect(steps);
    }
    let error = load_steps("- {node: off, on: client}\n- {node: off, on: client, after: 1s}").unwrap_err();
    assert!(error.contains("`client` is powered off at this step"), "{error}");
}

#[test]
fn a_mistake_is_answered_with_a_form_that_works() {
    for (line, expected) in [
        ("- {node: off, on: all, after: 0-20s}", "two dots: 0s..20s"),
        ("- {node: off, on: all, after: 1..5s}", "two dots: 1s..5s"),
        ("- {node: off, on: all, for: 1-5m}", "two dots: 1m..5m"),
        ("- {node: off, on: all, for: 30}", "expected 30s or 30m"),
        ("- {node: off, on: all, after: Running kubelet}", "{log: \"Running kubelet\"}"),
        ("- {node: off, on: all, after: any}", "requires steps under `during` to record"),
        ("- {node: off, on: all, clock: -300d}", "expected `hardware_clock`"),
        ("- {node: reboot, on: all, hardware_clock: lost}", "can only be used with `node: off`"),
        ("- {node: off, on: all, hardware_clock: -1h}", "expected `lost`, or +1s to +360d"),
        ("- {node: off, on: all, repeat: 20}", "`{repeat: …, during: [{node: …}]}`"),
        ("- {node: off, on: all, read_back: a}", "(it belongs to `probe`)"),
        ("- {node: off, on: all, cut_first_start: 1s}", "`cut_first_start` on a node"),
        ("- {unplug: eth1, on: all}", "requires `during`, or a duration such as `for: 10s`"),
        ("- {k3s: kill}", "expected the fault `kill: k3s`"),
        ("- {wait: 30s}", "`host: sleep SECONDS`"),
        ("- {wait: node/x, for: 30s}", "with `within: 30s` as a deadline"),
        ("- {probe: a, loss_max: 1s, during: [run: a]}", "`loss_max` requires `read_back`"),
        ("repeat: 20", "`repeat` in a step: `steps: [{repeat: 20, during: […]}]`"),
        ("cut_first_start: any", "`cut_first_start` on a node: `nodes: [{cut_first_start: 0s..20s, …}]`"),
        ("node: a", "did you mean `nodes`?"),
    ] {
        let error = load_steps(line).expect_err(line);
        assert!(error.contains(expected) && error.contains(".yaml:5:"), "{line}\n{error}");
    }
}

#[test]
fn the_plan_shows_what_is_read_back_and_warns_of_what_has_no_effect() {
    let steps = "- {probe: a, read_back: cat numbers, loss_max: 1s, during: [run: a]}
- probe: a
  read_back:
  during: [{clock: -300d, on: client, during: [{node: reboot, on: client}]}]
verify_cluster:";
    let loaded = load_steps(steps).unwrap();
    let plan = crate::plan::plan(&loaded.scenario, &loaded.profile, &crate::plan::testing::inputs()).unwrap();

    assert!(plan.render_text().contains("probe a (read_back: cat numbers; loss_max: 1s)"), "{}", plan.render_text());
    for expected in [
        ".yaml:7: `steps[1].read_back` has no value, and is ignored",
        ".yaml:9: `verify_cluster` has no value",
        "`node reboot` undoes `clock -300d`",
    ] {
        assert!(plan.warnings.iter().any(|warning| warning.contains(expected)), "{expected}: {:?}", plan.warnings);
    }
}

#[test]
fn a_search_needs_a_later_check_and_cannot_restore_earlier_disks() {
    let load = |role: &str, steps: &[&str]| {
        let steps = steps.join(", ");
        let text = format!("name: a\nprofile: simple\nnodes: [{{name: web, role: {role}}}]\nsteps: [{steps}]\n");
        Folder::new(&text, None).load().map_err(|error| error.to_string())
    };
    let (search, check) = ("{node: off, on: web, after: any, during: [{run: a, on: web}]}", "{run: b, on: web}");
    let [off, save, restore, on] =
        ["off", "save-disks", "restore-disks", "on"].map(|what| format!("{{node: {what}, on: web}}"));

    for unchecked in [&[search][..], &[check, search, "{files: [{path: /a, content: b}], on: web}"]] {
        let error = load("helper", unchecked).unwrap_err();
        assert!(error.contains("no step checks the machine after this power cut"), "{error}");
    }
    load("helper", &[search, check]).unwrap();
    load("server", &[search]).unwrap();

    let error = load("helper", &[&off, &save, &on, search, &off, &restore]).unwrap_err();
    assert!(error.contains("saved before `after: any` cannot be restored"), "{error}");
    load("helper", &[&off, &save, &on, search, &off, &save, &restore]).unwrap();
}
