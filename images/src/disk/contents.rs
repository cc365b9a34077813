//! What a raw disk offers to a firmware.

use std::fs::File;

use machine::Arch;

use super::bytes::{le, read_at};
use super::error::Fault;
use super::format::{self, Format, HEAD_BYTES};
use super::{Firmware, fat, kernel, partitions};
use crate::elf::ElfMachine;

#[derive(Debug, Clone, Default)]
pub(super) struct Contents {
    /// The file system that fills a disk without a boot sector.
    bare: Option<&'static str>,
    has_boot_code: bool,
    /// The programs in `EFI/BOOT`. Firmware looks for them in every FAT partition, not only in the ESP.
    loaders: Vec<(String, ElfMachine)>,
}

impl Contents {
    /// Fails if the file is not a disk, or is shorter than it says.
    pub(super) fn read(file: &File) -> Result<Self, Fault> {
        let (head, size) = (read_at(file, 0, HEAD_BYTES)?, file.metadata()?.len());
        if format::recognise(&head)? != Format::Raw {
            return Err(Fault::Unsupported { found: "an image within an image", hint: format::UNPACK });
        }
        let require = |what: &str, needed: u64| {
            if needed <= size {
                return Ok(());
            }
            Err(Fault::Truncated(format!("its {what} describes {needed} bytes, but the disk has {size}")))
        };
        if !format::has_boot_sector(&head) {
            let bare = format::file_system(&head);
            if bare == Some(format::EXT) {
                // The superblock has the number of blocks, and their size as a power of two.
                require("file system", le(&head, 1028, 4) << (10 + le(&head, 1048, 4).min(6)))?;
            }
            return Ok(Self { bare, ..Self::default() });
        }
        let table = partitions::read(file, &head)?;
        require("partition table", table.needed_bytes)?;
        let mut loaders = Vec::new();
        for start in partitions::volume_starts(&table.partitions) {
            let found = fat::default_loaders(file, start)?.into_iter();
            loaders.extend(found.filter_map(|(name, head)| Some((name, kernel::pe_machine(&head)?))));
        }
        Ok(Self { bare: None, has_boot_code: head.iter().take(440).any(|byte| *byte != 0), loaders })
    }

    /// The firmware with which a guest boots the disk, if one is evident.
    pub(super) fn firmware(&self, arch: Arch) -> Result<Option<Firmware>, Fault> {
        let guest = ElfMachine::of(arch);
        if let Some(file_system) = self.bare {
            return Err(Fault::NeedsKernel(file_system));
        }
        let has_bios = self.has_boot_code && arch.spec().is_pc;
        let own = self.loaders.iter().find(|(name, _)| name == arch.spec().efi_loader);
        // A disk for 64-bit PCs may have a loader for their 32-bit firmware.
        let foreign =
            self.loaders.iter().find(|(_, found)| *found != guest && !(has_bios && *found == ElfMachine::X86));
        match own.or(foreign) {
            Some((_, found)) if *found == guest => Ok(Some(Firmware::Uefi)),
            Some((name, found)) => {
                Err(Fault::WrongMachine { what: format!("its loader EFI/BOOT/{name}"), expected: guest, found: *found })
            }
            None => Ok(has_bios.then_some(Firmware::Bios)),
        }
    }
}
