//! The hardware that a guest gets if its image was not built for the harness: firmware, SMBIOS strings, and consoles
//! that the host can type on.

use camino::Utf8PathBuf;
use serde::{Deserialize, Serialize};

/// The firmware and the consoles of a VM that starts like a physical machine, from its first disk or from a kernel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PlatformSpec {
    /// The UEFI firmware. Without it, a PC has QEMU's BIOS, and other machines have no firmware.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uefi: Option<UefiSpec>,
    /// A file with an SMBIOS structure of type 11, OEM strings. It must exist when QEMU starts.
    #[schemars(with = "String")]
    pub smbios: Utf8PathBuf,
    /// Where QEMU listens for one client of the serial console. The output is logged with or without a
    /// client, but a client that stops reading blocks it.
    #[schemars(with = "String")]
    pub serial_socket: Utf8PathBuf,
    /// Where QEMU listens for one client of the virtio console (`hvc0`). Without a client, its output is lost.
    #[schemars(with = "String")]
    pub virtio_console_socket: Utf8PathBuf,
    /// Where QEMU listens for one client of the guest agent's port. Labs that were frozen before there was an agent
    /// have none.
    #[schemars(with = "Option<String>")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent_socket: Option<Utf8PathBuf>,
}

/// UEFI firmware in two flash devices.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UefiSpec {
    /// The firmware's code, which is only read.
    #[schemars(with = "String")]
    pub code: Utf8PathBuf,
    /// This VM's variables, which the guest writes to.
    #[schemars(with = "String")]
    pub vars: Utf8PathBuf,
    /// Whether it is for Secure Boot. On a PC, only System Management Mode may then write the variables.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub secure_boot: bool,
}

/// The content of the file [`PlatformSpec::smbios`] for these strings (DMTF DSP0134, sections 6.1.3 and 7.12). `None`
/// if there are more than 255, or one is empty or contains a NUL.
#[must_use]
pub fn oem_strings<S: AsRef<str>>(strings: &[S]) -> Option<Vec<u8>> {
    // Type, length without the strings, the handle that QEMU reserves for this type, and the number of strings.
    let mut structure = vec![11, 5, 0x00, 0x0e, u8::try_from(strings.len()).ok()?];
    for string in strings.iter().map(AsRef::as_ref) {
        if string.is_empty() || string.contains('\0') {
            return None;
        }
        structure.extend(string.bytes().chain([0]));
    }
    structure.extend_from_slice(if strings.is_empty() { &[0, 0] } else { &[0] });
    Some(structure)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oem_strings_end_with_two_nuls() {
        assert_eq!(oem_strings(&["a=b", "c"]).unwrap(), b"\x0b\x05\x00\x0e\x02a=b\0c\0\0");
        assert_eq!(oem_strings::<&str>(&[]).unwrap(), b"\x0b\x05\x00\x0e\x00\0\0");
        for refused in [vec![""], vec!["a\0b"], vec!["a"; 256]] {
            assert_eq!(oem_strings(&refused), None);
        }
    }
}
