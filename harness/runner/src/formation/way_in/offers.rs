//! The ways in that an image takes by itself at boot: systemd credentials, and cloud-init's NoCloud volume.

use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use camino::Utf8Path;
use kvm::Arch;
use record::exit::Blame;
use record::failure::Failure;

use super::Way;
use super::scripts::{PATH, SetupScript};

/// The lines around the setup script in the SMBIOS strings.
const BEGIN: &str = "# begin harness";
const END: &str = "# end harness";
const UNIT: &str = "harness-install.service";
/// The unit that pulls it in. Services start after this target, whatever else the image waits for.
const TARGET: &str = "basic.target";

/// Answers for systemd-firstboot, which would otherwise wait for someone at the console. It takes them only for what
/// the image has not set.
const FIRST_BOOT: [(&str, &str); 4] = [
    ("firstboot.locale", "C.UTF-8"),
    ("firstboot.timezone", "UTC"),
    ("firstboot.keymap", "us"),
    ("passwd.hashed-password.root", "!*"),
];

/// Writes the SMBIOS structure with the credentials. `authorized` is the harness's public key. Blocks.
pub(super) fn write_credentials(arch: Arch, authorized: &str, smbios: &Utf8Path) -> Result<(), Failure> {
    let structure = kvm::oem_strings(&smbios_strings(&SetupScript::of(arch), authorized))
        .ok_or_else(|| Failure::new(Blame::Harness, "the credentials do not fit into SMBIOS"))?;
    record::private_file(smbios)
        .and_then(|mut file| file.write_all(&structure))
        .map_err(|error| Failure::from_error(Blame::Environment, format!("failed to write {smbios}"), &error))
}

/// Writes the NoCloud volume. Blocks.
pub(super) fn write_volume(arch: Arch, node: &str, volume: &Utf8Path) -> Result<(), images::Error> {
    let (meta_data, user_data) =
        (format!("instance-id: harness-{node}\nlocal-hostname: {node}\n"), user_data(&SetupScript::of(arch)));
    images::cidata::write(&[("meta-data", meta_data.as_bytes()), ("user-data", user_data.as_bytes())], volume)
}

/// The credentials, and then the setup script. That is no credential, because systemd 252 reads only the first 4 KiB.
pub(super) fn smbios_strings(setup_script: &SetupScript<'_>, authorized: &str) -> Vec<String> {
    let encoded = |(name, value)| format!("io.systemd.credential.binary:{name}={}", STANDARD.encode::<String>(value));
    let script = format!("\n{BEGIN}\n{}{END}\n", setup_script.for_root(Way::Credentials));
    let answers = FIRST_BOOT.map(|(name, value)| (name.to_owned(), value.to_owned()));
    credentials(authorized).into_iter().chain(answers).map(encoded).chain([script]).collect()
}

/// The command that runs the setup script from the files that hold SMBIOS strings.
pub(super) fn run_setup_script(files: &str) -> String {
    format!("sed -n '/^{BEGIN}/,/^{END}/p' {files} | sh")
}

/// The credentials, by name (systemd.system-credentials(7)).
///
/// systemd 256 takes units from credentials. Earlier versions only create files, after they have planned the boot. They
/// are made to read the new unit as `telinit q` would, and start it because an active target upholds it. If that is not
/// possible either, root's key remains, for the image's own SSH server.
///
/// That reload takes an emulated guest seconds. Where units come from credentials, a drop-in therefore creates
/// `/run/initctl` only after the files. The files themselves are needed there too: SELinux policies from before 2025 let
/// only the initrd read credentials.
fn credentials(authorized: &str) -> [(String, String); 5] {
    let unit = format!(
        "[Unit]\nDescription=Install the agent of the test harness\nConditionPathExists=!/etc/initrd-release\nBefore={}\n\n\
         [Service]\nType=oneshot\nRemainAfterExit=yes\nEnvironment=PATH={PATH}\nExecStart=-/bin/sh -c \"{}\"\n",
        k3s::units::ALL.join(" "),
        run_setup_script("/sys/firmware/dmi/entries/11-*/raw"),
    );
    let drop_in = format!("[Unit]\nWants={UNIT}\nUpholds={UNIT}\n");
    let file = |path: &str, text: &str| format!("f+~ {path} 0644 - - - {}\n", STANDARD.encode(text));
    let tmpfiles = [
        file(&format!("/run/systemd/system/{UNIT}"), &unit),
        file(&format!("/run/systemd/system/{TARGET}.d/harness.conf"), &drop_in),
        format!("w~ /run/initctl - - - - {}\n", STANDARD.encode(reload_request())),
    ];
    [
        ("tmpfiles.extra".to_owned(), tmpfiles.concat()),
        (format!("systemd.extra-unit.{UNIT}"), unit),
        (format!("systemd.unit-dropin.{TARGET}"), drop_in),
        (
            "systemd.unit-dropin.systemd-initctl.socket".to_owned(),
            "[Unit]\nAfter=systemd-tmpfiles-setup.service\n".to_owned(),
        ),
        ("ssh.authorized_keys.root".to_owned(), format!("{authorized}\n")),
    ]
}

/// `struct init_request` of initctl(5) for a little-endian guest: the magic number, "change the runlevel", and `q`.
fn reload_request() -> Vec<u8> {
    let mut request = [0x0309_1969, 1, u32::from(b'q')].map(u32::to_le_bytes).concat();
    request.resize(384, 0);
    request
}

/// A boot hook runs at every boot, and before all of cloud-init's modules. It overrides none of the image's settings.
pub(super) fn user_data(setup_script: &SetupScript<'_>) -> String {
    format!("#cloud-boothook\n#!/bin/sh\n{}", setup_script.for_root(Way::CloudInit))
}
