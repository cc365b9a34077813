//! Plans with guests of the other architecture.

use machine::{Accel, Arch, Calibration};

use crate::plan::testing::{guests, inputs, shipped};
use crate::plan::{Inputs, Phase, Plan, plan};
use crate::scenario::{Firmware, ImageSource, OwnImage, Role, Scenario};

/// A server under KVM, and an agent that is emulated.
fn mixed(change: impl Fn(&mut Scenario)) -> Plan {
    let mut loaded = shipped("simple-agent");
    loaded.scenario.nodes[1].arch = Some(Arch::HOST.other());
    change(&mut loaded.scenario);
    let emulated = Calibration { tsc_khz: None, ..guests(Accel::Tcg, 8.0) };
    let inputs = Inputs { calibration: guests(Accel::Kvm, 1.0), second_calibration: Some(emulated), ..inputs() };
    plan(&loaded.scenario, &loaded.profile, &inputs).unwrap()
}

#[test]
fn an_arm64_node_has_its_own_machine_and_console() {
    let mut loaded = shipped("smoke");
    loaded.replace_arch(Arch::Arm64);
    let text = plan(&loaded.scenario, &loaded.profile, &inputs()).unwrap().render_text();
    insta::assert_snapshot!(text[text.find("server-1: server").unwrap()..text.find("\nphases").unwrap()]);
}

#[test]
fn a_node_boots_at_its_own_speed_and_the_cluster_forms_at_the_slowest() {
    let plan = mixed(|_| ());
    assert_eq!(plan.nodes.iter().map(|node| node.vm.accel).collect::<Vec<_>>(), [Accel::Kvm, Accel::Tcg]);
    let deadlines =
        |phase| [Some("server-1"), Some("agent-1"), None].map(|node| plan.deadline_ms(phase, node).unwrap());
    assert_eq!(deadlines(Phase::Boot), [30_000, 240_000, 240_000]);
    assert_eq!(deadlines(Phase::Primary), [960_000; 3]);
    assert_eq!(plan.timing.factor, 8);
    assert_eq!(serde_json::from_value::<Plan>(serde_json::to_value(&plan).unwrap()).unwrap(), plan);
}

#[test]
fn each_architecture_has_an_image_of_its_own() {
    let other = Arch::HOST.other();
    let plan = mixed(|_| ());
    assert_eq!([&plan.nodes[0].recipe, &plan.nodes[1].recipe], [&None, &Some(format!("debian-k3s@{other}"))]);
    assert_ne!(plan.nodes[0].vm.kernel, plan.nodes[1].vm.kernel);

    let mut scenario = shipped("simple-agent").scenario;
    scenario.nodes[1].arch = Some(other);
    assert_eq!(scenario.k3s_architectures(), Arch::ALL.into());
    scenario.nodes[1].role = Role::Helper;
    assert_eq!((scenario.k3s_architectures(), scenario.second_arch()), ([Arch::HOST].into(), Some(other)));
}

#[test]
fn an_arm64_disk_gets_uefi_without_the_devices_of_a_pc() {
    let argv = |firmware, kernel: Option<&str>| {
        let own = OwnImage { firmware, kernel: kernel.map(Into::into), ..OwnImage::of("a.wic".into()) };
        let plan = mixed(|scenario| {
            let node = &mut scenario.nodes[1];
            (node.arch, node.image) = (Some(Arch::Arm64), Some(ImageSource::Own(Box::new(own.clone()))));
        });
        plan.nodes[1].argv.join(" ")
    };
    for line in [argv(None, None), argv(None, Some("Image")), argv(Some(Firmware::UefiSecureBoot), None)] {
        assert!(line.contains("if=pflash"), "{line}");
        assert!(["smm", "-global", "VGA"].iter().all(|of_pc| !line.contains(of_pc)), "{line}");
    }
    assert!(!argv(Some(Firmware::Bios), Some("Image")).contains("if=pflash"));
}
