//! The choice of firmware, and the architecture of loaders and kernels.

use fatfs::FatType;
use machine::Arch;

use super::*;
use crate::disk::contents::Contents;
use crate::disk::kernel::kernel_machine;
use crate::disk::{Firmware, check_kernel};
use crate::elf::ElfMachine;

fn firmware(disk: &[u8], guest: Arch) -> Result<Option<Firmware>, String> {
    Contents::read(&file_with(disk)).and_then(|contents| contents.firmware(guest)).map_err(|fault| fault.to_string())
}

fn with_boot_code(mut disk: Vec<u8>) -> Vec<u8> {
    put(&mut disk, 0, b"\xeb\x63\x90");
    disk
}

#[test]
fn the_loader_is_found_in_every_kind_of_fat_and_table() {
    for (kind, mib) in [(FatType::Fat12, 1), (FatType::Fat16, 4), (FatType::Fat32, 34)] {
        let esp = esp_of(mib, kind, &[("bootx64.efi", X64)]);
        for disk in [gpt(&esp), mbr(&esp), with_boot_code(gpt(&esp)), esp] {
            assert_eq!(firmware(&disk, Arch::Amd64), Ok(Some(Firmware::Uefi)), "{kind:?}");
        }
    }
}

#[test]
fn without_a_loader_boot_code_decides() {
    for disk in [mbr(&esp(&[])), gpt(&esp(&[("grubx64.efi", X64)]))] {
        assert_eq!(firmware(&disk, Arch::Amd64), Ok(None));
        assert_eq!(firmware(&with_boot_code(disk), Arch::Amd64), Ok(Some(Firmware::Bios)));
    }
    let for_old_pcs = with_boot_code(gpt(&esp(&[("BOOTIA32.EFI", 0x14c)])));
    assert_eq!(firmware(&for_old_pcs, Arch::Amd64), Ok(Some(Firmware::Bios)));
}

#[test]
fn a_loader_for_another_architecture_is_refused_whatever_its_name() {
    for name in ["BOOTAA64.EFI", "BOOTX64.EFI"] {
        let message = format!("its loader EFI/BOOT/{name} has the wrong architecture: expected x86_64, found aarch64");
        assert_eq!(firmware(&with_boot_code(gpt(&esp(&[(name, AA64)]))), Arch::Amd64), Err(message));
    }
    let both = gpt(&esp(&[("BOOTAA64.EFI", AA64), ("BOOTX64.EFI", X64)]));
    for guest in Arch::ALL {
        assert_eq!(firmware(&both, guest), Ok(Some(Firmware::Uefi)));
    }
    assert!(firmware(&disk(), Arch::Arm64).unwrap_err().ends_with("expected aarch64, found x86_64"));
}

#[test]
fn the_second_copy_of_a_gpt_replaces_a_damaged_first() {
    let mut disk = disk();
    disk[1024 + 32] ^= 1;
    assert_eq!(firmware(&disk, Arch::Amd64), Ok(Some(Firmware::Uefi)));
    let last = disk.len() - 512;
    disk[last + 40] ^= 1;
    assert_eq!(firmware(&disk, Arch::Amd64).unwrap_err(), "the file is damaged: both copies of its GPT are invalid");
}

#[tokio::test]
async fn a_bare_file_system_is_stored_but_needs_a_kernel() {
    let bench = Bench::new();
    let disk = bench.ensure(&bench.file("root.ext4", &ext4())).await.unwrap();
    for error in [disk.firmware(Arch::Amd64).unwrap_err(), disk.check_bootable(Arch::Amd64).unwrap_err()] {
        assert!(error.to_string().contains("root.ext4: it is a bare ext2/3/4 file system"), "{error}");
        assert!(error.is_configuration() && error.hint().unwrap().contains("`kernel`"));
    }
}

#[test]
fn kernels_say_their_architecture() {
    let bzimage = |flags: u8| bytes_with(1024, &[(0, &pe(X64)), (0x202, b"HdrS"), (0x236, &[flags])]);
    let arm64 = bytes_with(1024, &[(56, b"ARM\x64")]);
    let elf = bytes_with(64, &[(0, b"\x7fELF\x02\x01"), (18, &[62])]);
    let found = [&bzimage(0x7f), &bzimage(0), &arm64, &pe(AA64), &elf, &disk()].map(|head| kernel_machine(head));
    let (x64, aa64) = (Some(ElfMachine::X86_64), Some(ElfMachine::AARCH64));
    assert_eq!(found, [x64, Some(ElfMachine::X86), aa64, aa64, x64, None]);

    let bench = Bench::new();
    let check = |bytes: &[u8], arch| {
        check_kernel(&bench.file("kernel", bytes), arch, false).map_err(|error| error.fault.to_string())
    };
    for (arch, kernel) in
        [(Arch::Amd64, bzimage(1)), (Arch::Arm64, compress("gzip", &arm64)), (Arch::Arm64, arm64.clone())]
    {
        assert_eq!(check(&kernel, arch), Ok(()));
        assert!(check(&kernel, arch.other()).unwrap_err().starts_with("the kernel has the wrong architecture"));
    }
    assert!(check(&compress("zstd", &arm64), Arch::Arm64).unwrap_err().ends_with("QEMU can only unpack gzip"));
    let under_uefi = |bytes: &[u8]| check_kernel(&bench.file("kernel", bytes), Arch::Arm64, true);
    assert!(under_uefi(&arm64).unwrap_err().hint().unwrap().contains("`firmware: bios`"));
    under_uefi(&pe(AA64)).unwrap();
    assert_eq!(check(b"hello", Arch::HOST).unwrap_err(), "it is not a Linux kernel");
}
