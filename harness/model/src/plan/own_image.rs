//! Plans a node that boots a disk image of the user's own.

use camino::Utf8PathBuf;
use machine::{Arch, Bus, DiskFormat, DiskSpec, Mac, PlatformSpec, UefiSpec, VmSpec};
use serde::{Deserialize, Serialize};

use super::{Inputs, NodePlan, Plan};
use crate::contract::AGENT_SERIAL;
use crate::scenario::{Firmware, LoginSecrets, NetworkBy, OwnImage, Scenario, ScenarioNode, Wait};

/// What a run has found out about the files of a node's own image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskFacts {
    /// The SHA-256 of the disk's file, unless that has too many holes to be worth computing.
    pub sha256: Option<String>,
    /// The digest of the unpacked disk, by which the cache finds it.
    pub content: String,
    /// The firmware that the disk's boot loader is for.
    pub firmware: Option<Firmware>,
    /// The SHA-256 of the kernel beside the disk.
    pub kernel_sha256: Option<String>,
    /// The SHA-256 of its initrd.
    pub initrd_sha256: Option<String>,
}

/// The disk image of the user's own that a node boots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct OwnImagePlan {
    /// The disk's file.
    #[schemars(with = "String")]
    pub disk: Utf8PathBuf,
    /// The SHA-256 of that file. In a plan that is only shown, it is the one that the scenario expects, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sha256: Option<String>,
    /// The digest of the unpacked disk. A plan that is only shown has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content: Option<String>,
    /// The firmware.
    pub firmware: Firmware,
    /// Whether the firmware is only assumed, because the disk was not read.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub firmware_assumed: bool,
    /// The kernel that is booted instead of the disk's boot loader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kernel: Option<BootFile>,
    /// Its initrd.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub initrd: Option<BootFile>,
    /// The size of the node's disk, if it is larger than the image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_mib: Option<u32>,
    /// The account that the scenario names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login: Option<LoginPlan>,
    /// Who configures the node's networks, instead of the plan's `network`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<NetworkBy>,
    /// How long the first boot may take on hardware, if the scenario says so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_within: Option<Wait>,
    /// Units that the first boot does not wait for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignore_units: Vec<String>,
}

/// A kernel or an initrd beside a disk image. The VM gets a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct BootFile {
    /// The user's file.
    #[schemars(with = "String")]
    pub path: Utf8PathBuf,
    /// Its SHA-256. A plan that is only shown has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sha256: Option<String>,
}

/// An account in the user's own image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct LoginPlan {
    /// The user's name.
    pub user: String,
    /// Its key and password. They are never recorded, so a plan that was read back has none.
    #[serde(skip)]
    pub secrets: LoginSecrets,
}

impl OwnImagePlan {
    pub(super) fn of(node: &ScenarioNode, arch: Arch, own: &OwnImage, inputs: &Inputs) -> Self {
        let facts = inputs.disks.get(&node.name);
        // Only a firmware passes on the SMBIOS strings with systemd's credentials.
        let for_kernel = if arch.spec().is_pc { Firmware::Bios } else { Firmware::Uefi };
        let firmware = own.firmware.or(own.kernel.as_ref().map(|_| for_kernel));
        let firmware = firmware.or(facts.and_then(|facts| facts.firmware));
        let file = |path: &Option<Utf8PathBuf>, sha256| path.clone().map(|path| BootFile { path, sha256 });
        Self {
            disk: own.disk.clone(),
            sha256: facts.and_then(|facts| facts.sha256.clone()).or_else(|| own.sha256.clone()),
            content: facts.map(|facts| facts.content.clone()),
            firmware: firmware.unwrap_or(Firmware::Uefi),
            firmware_assumed: firmware.is_none(),
            kernel: file(&own.kernel, facts.and_then(|facts| facts.kernel_sha256.clone())),
            initrd: file(&own.initrd, facts.and_then(|facts| facts.initrd_sha256.clone())),
            disk_mib: node.disk_mib,
            network: node.network,
            boot_within: own.boot_within,
            ignore_units: own.ignore_units.clone(),
            login: own
                .login
                .as_ref()
                .map(|login| LoginPlan { user: login.user.clone(), secrets: login.secrets.clone() }),
        }
    }

    /// Changes a VM that would boot a recipe's image into one that boots this image. Every file but the unpacked disk is
    /// in the lab's folder, so that a frozen lab depends neither on the user's files nor on the host's firmware.
    pub(super) fn adapt(&self, vm: &mut VmSpec, own: &OwnImage, inputs: &Inputs) {
        let (paths, name) = (&inputs.paths, vm.name.clone());
        let file = |end: &str| paths.disks.join(format!("{name}.{end}"));
        let socket = |end: &str| paths.sockets.join(format!("{name}.{end}"));
        vm.kernel = self.kernel.as_ref().map(|_| file("kernel"));
        vm.initrd = self.initrd.as_ref().map(|_| file("initrd"));
        vm.cmdline = own.cmdline.clone().unwrap_or_default();
        for root in vm.disks.iter_mut().filter(|disk| disk.backing.is_some()) {
            (root.backing, root.bus) = (Some(paths.base_of(&name)), own.bus);
        }
        // The harness's disks come last, so that the first extra disk is /dev/vdb.
        vm.disks.sort_by_key(|disk| disk.read_only);
        // The seed is cloud-init's volume. It erases itself if the image has data of its own.
        vm.disks.iter_mut().for_each(|disk| disk.read_only = false);
        let (path, serial) = (file("agent.qcow2"), AGENT_SERIAL.to_owned());
        vm.disks.push(DiskSpec {
            path,
            backing: None,
            format: DiskFormat::Qcow2,
            read_only: false,
            serial,
            bus: Bus::Virtio,
        });
        let secure_boot = self.firmware == Firmware::UefiSecureBoot;
        let uefi = || UefiSpec { code: file("uefi-code"), vars: file("uefi-vars"), secure_boot };
        vm.platform = Some(PlatformSpec {
            uefi: (self.firmware != Firmware::Bios).then(uefi),
            smbios: file("smbios"),
            // These names are no longer than that of the QMP socket.
            serial_socket: socket("tty"),
            virtio_console_socket: socket("hvc"),
            agent_socket: Some(socket("agt")),
        });
    }

    /// The disk in one line: `out/a.wic (sha256 0123456789ab)`.
    #[must_use]
    pub fn describe(&self) -> String {
        let digest = self.sha256.as_ref().map(|hex| format!(" (sha256 {})", hex.get(..12).unwrap_or(hex)));
        format!("{}{}", self.disk, digest.unwrap_or_default())
    }
}

/// The MAC of NIC `nic`, from 0 for the management NIC, of node `node`, from 1. An image may match on it, so it is the
/// same in every lab. Derived MACs have another prefix.
pub(super) fn fixed_mac(node: u8, nic: u8) -> Mac {
    Mac::new([0x52, 0x54, 0x01, 0x00, node, nic])
}

/// The plan's `image`: the recipe, or the first node's disk if no node boots a recipe.
pub(super) fn image_name(scenario: &Scenario) -> String {
    let first = || scenario.nodes.first().map_or(&scenario.image, |node| scenario.image_of(node)).to_string();
    scenario.recipe().map_or_else(first, str::to_owned)
}

impl NodePlan {
    /// Whether the harness reaches the node through its agent, and keeps its files on the agent's disk.
    #[must_use]
    pub fn has_agent(&self) -> bool {
        self.vm.agent_socket().is_some()
    }
}

impl Plan {
    /// Who configures a node's networks.
    #[must_use]
    pub fn network_of(&self, node: &NodePlan) -> NetworkBy {
        node.own_image.as_ref().map_or(NetworkBy::Harness, |own| own.network.unwrap_or(self.network))
    }

    /// Whether the harness removes a k3s that a node's image has started. An installer has to cope with that itself.
    #[must_use]
    pub fn sanitizes(&self, node: &NodePlan) -> bool {
        self.sets_up_k3s_on(node) && !self.without.contains(&super::Phase::Sanitize)
    }

    /// Why QEMU cannot save the state of these machines, if it cannot.
    #[must_use]
    pub fn why_not_freezable(&self) -> Option<String> {
        let node = self.nodes.iter().find(|node| node.vm.disks.iter().any(|disk| disk.bus == Bus::Nvme))?;
        Some(format!("QEMU cannot save the state of the NVMe disk of {}", node.name))
    }

    /// The nodes that boot a disk image of the user's own, each with its image.
    pub fn own_images(&self) -> impl Iterator<Item = (&NodePlan, &OwnImagePlan)> {
        self.nodes.iter().filter_map(|node| Some((node, node.own_image.as_ref()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::testing::{inputs, shipped};
    use crate::plan::{Paths, plan};
    use crate::scenario::{ImageSource, WarmStart};

    /// A plan whose first node boots a disk, and whose second boots the recipe.
    fn planned(inputs: &Inputs, change: impl Fn(&mut OwnImage)) -> Plan {
        let mut loaded = shipped("vlans");
        let mut own = OwnImage::of("out/a.wic".into());
        change(&mut own);
        let first = &mut loaded.scenario.nodes[0];
        (first.image, first.disk_mib) = (Some(ImageSource::Own(Box::new(own))), Some(8192));
        loaded.scenario.nodes.iter_mut().for_each(|node| node.extra_disks_mib = vec![64]);
        plan(&loaded.scenario, &loaded.profile, inputs).unwrap()
    }

    fn with_kernel(own: &mut OwnImage) {
        (own.kernel, own.initrd, own.cmdline) = (Some("k".into()), Some("i".into()), Some("root=/dev/vda".to_owned()));
    }

    fn found(content: &str, firmware: Option<Firmware>) -> Inputs {
        let (sha256, content) = (Some("ab".repeat(32)), content.to_owned());
        let facts = DiskFacts { sha256, content, firmware, kernel_sha256: None, initrd_sha256: None };
        Inputs { warm: WarmStart::Formed, disks: [("server-1".to_owned(), facts)].into(), ..inputs() }
    }

    #[test]
    fn a_plan_needs_no_disk() {
        let text = planned(&inputs(), |_| ()).render_text();
        let node = text.find("server-1: server").unwrap()..text.find("server-2: server").unwrap();
        insta::assert_snapshot!(text[node]);
    }

    #[test]
    fn the_scenario_decides_the_firmware_then_a_kernel_then_the_disk() {
        let firmware = |detected, change: fn(&mut OwnImage)| {
            let node = planned(&found("c", detected), change).nodes.remove(0);
            (node.own_image.unwrap().firmware, node.vm.uefi().map(|uefi| uefi.secure_boot))
        };
        assert_eq!(firmware(Some(Firmware::Bios), |_| ()), (Firmware::Bios, None));
        assert_eq!(firmware(Some(Firmware::Uefi), |_| ()), (Firmware::Uefi, Some(false)));
        assert_eq!(firmware(Some(Firmware::Uefi), with_kernel), (Firmware::Bios, None));
        let secure = |own: &mut OwnImage| own.firmware = Some(Firmware::UefiSecureBoot);
        assert_eq!(firmware(Some(Firmware::Bios), secure), (Firmware::UefiSecureBoot, Some(true)));
    }

    #[test]
    fn a_node_may_differ_in_who_configures_its_network() {
        let mut loaded = shipped("vlans");
        let scenario = &mut loaded.scenario;
        (scenario.image, scenario.network) = ("disk:a.wic".parse().unwrap(), NetworkBy::Image);
        scenario.nodes[1].network = Some(NetworkBy::Harness);
        let plan = plan(&loaded.scenario, &loaded.profile, &inputs()).unwrap();
        assert_eq!([0, 1].map(|node| plan.network_of(&plan.nodes[node])), [NetworkBy::Image, NetworkBy::Harness]);
    }

    #[test]
    fn only_the_users_disk_is_on_its_bus() {
        for (bus, device) in [(Bus::Sata, "ide-hd"), (Bus::Scsi, "scsi-hd"), (Bus::Nvme, "nvme")] {
            let plan = planned(&inputs(), |own| own.bus = bus);
            let argv = machine::argv(&plan.nodes[0].vm);
            let disks: Vec<_> = argv.iter().filter(|word| word.contains(",drive=disk-")).collect();
            assert!(disks[0].starts_with(device) && disks[0].ends_with(",bootindex=0"), "{disks:?}");
            assert!(disks[1..].iter().all(|disk| disk.starts_with("virtio-blk-pci")), "{disks:?}");
            assert_eq!(plan.why_not_freezable().is_some(), bus == Bus::Nvme);
        }
    }

    #[test]
    fn the_scenario_can_allow_a_longer_boot() {
        let boot_ms = |plan: Plan| plan.phase(crate::plan::Phase::Boot).unwrap().base_ms;
        assert_eq!(boot_ms(planned(&inputs(), |_| ())), 120_000);
        assert_eq!(boot_ms(planned(&inputs(), |own| own.boot_within = "10m".parse().ok())), 615_000);
    }

    #[test]
    fn macs_are_the_same_in_every_lab() {
        let node = planned(&Inputs { lab: "other2".to_owned(), ..inputs() }, |_| ()).nodes.remove(0);
        let macs: Vec<String> = node.vm.nics.iter().map(|nic| nic.mac.to_string()).collect();
        assert_eq!(macs, ["52:54:01:00:01:00", "52:54:01:00:01:01"]);
    }

    #[test]
    fn a_moved_plan_names_no_file_of_the_old_lab() {
        let uefi_kernel = |own: &mut OwnImage| {
            with_kernel(own);
            own.firmware = Some(Firmware::Uefi);
        };
        let bases = [("server-1".to_owned(), "/cache/ab/disk.raw".into())].into();
        let paths = Paths { disks: "/d".into(), sockets: "/s".into(), bases, ..Paths::placeholders() };
        let there = Inputs { lab: "other2".to_owned(), paths: paths.clone(), ..found("c", None) };
        let (here, there) = (planned(&found("c", None), uefi_kernel), planned(&there, uefi_kernel));
        assert_eq!(here.guests_digest(WarmStart::Formed), there.guests_digest(WarmStart::Formed));
        assert_eq!(here.moved("other2", &paths), there);
    }

    #[test]
    fn guests_depend_on_the_content_of_a_disk_and_not_on_its_path() {
        let digest = |plan: Plan| plan.guests_digest(WarmStart::Formed);
        let plain = planned(&found("c", None), |_| ());
        assert_eq!(digest(plain.clone()), digest(planned(&found("c", None), |own| own.disk = "b.wic.zst".into())));
        assert_ne!(digest(plain.clone()), digest(planned(&found("d", None), |_| ())));
        assert_ne!(digest(plain.clone()), digest(Plan { network: NetworkBy::Image, ..plain }));
    }
}
