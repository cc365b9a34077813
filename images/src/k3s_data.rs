//! Unpacks the programs inside a k3s binary into an image, where k3s would put them at its first start.
//!
//! An emulated node needs up to a minute for that. k3s skips it if it finds its programs in a folder that is named
//! after the digest of their archive.

use std::io::{self, Write};
use std::path::{Component, Path, PathBuf};

use k3s::paths::DATA_DIR;
use memchr::memmem;
use sha2::{Digest, Sha256};
use tar::EntryType;

use crate::build::{append, append_link, header};
use crate::hex;

/// The size of the programs, for estimates of disk space.
pub(crate) const USUAL_MIB: u64 = 300;
const UNPACKED_MAX_MIB: u64 = 2048;
/// The program that is all CNI plugins in one, and the folder in which containerd looks for them.
const CNI: &str = "cni";

/// The archive inside a binary, and its digest: the zstd frame for which the binary has the name `DIGEST.tar.zst`.
fn find_archive(binary: &[u8]) -> Option<(&[u8], String)> {
    let names: Vec<&[u8]> =
        memmem::find_iter(binary, ".tar.zst").filter_map(|end| binary.get(end.checked_sub(64)?..end)).collect();
    let magic = zstd::zstd_safe::MAGICNUMBER.to_le_bytes();
    memmem::find_iter(binary, &magic).find_map(|start| {
        let rest = &binary[start..];
        let frame = rest.get(..zstd::zstd_safe::find_frame_compressed_size(rest).ok()?)?;
        let digest = hex(&Sha256::digest(frame));
        names.contains(&digest.as_bytes()).then_some((frame, digest))
    })
}

/// Adds the programs inside `binary` to the files of an image. Adds nothing if it has no such archive.
pub(crate) fn append_programs<W: Write>(overlay: &mut tar::Builder<W>, binary: &[u8]) -> io::Result<()> {
    let Some((archive, digest)) = find_archive(binary) else { return Ok(()) };
    let data = format!("{DATA_DIR}/data");
    let folder = format!("{data}/{digest}");
    let (mut plugins, mut bytes) = (vec![CNI.to_owned()], 0_u64);
    for entry in tar::Archive::new(zstd::Decoder::with_buffer(archive)?).entries()? {
        let entry = entry?;
        let name = relative(&entry.path()?)?;
        let path = format!("{folder}/{name}");
        bytes = bytes.saturating_add(entry.size());
        if bytes > UNPACKED_MAX_MIB << 20 {
            return Err(io::Error::other(format!("its programs are larger than {UNPACKED_MAX_MIB} MiB")));
        }
        if let Some(target) = entry.link_name()? {
            append_link(overlay, &path, &target)?;
            plugins.extend(name.strip_prefix("bin/").filter(|_| target == Path::new(CNI)).map(str::to_owned));
        } else if entry.header().entry_type().is_dir() {
            overlay.append_data(&mut header(EntryType::Directory, 0o755, 0), &path[1..], io::empty())?;
        } else {
            append(overlay, &path, entry.header().mode()? & 0o755, entry.size(), entry)?;
        }
    }
    for plugin in plugins {
        append_link(overlay, &format!("{data}/{CNI}/{plugin}"), format!("{folder}/bin/{CNI}"))?;
    }
    append_link(overlay, &format!("{data}/current"), folder)
}

/// The name of an archive's entry, without `./`.
fn relative(path: &Path) -> io::Result<String> {
    let name: PathBuf = path.components().filter(|part| *part != Component::CurDir).collect();
    match name.to_str() {
        Some(text) if name.components().all(|part| matches!(part, Component::Normal(_))) => Ok(text.to_owned()),
        _ => Err(io::Error::other(format!("expected a relative path, found {:?}", path.to_string_lossy()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A binary with this tar, after a frame that is something else, and the tar's digest.
    fn binary(tar: &[u8]) -> (Vec<u8>, String) {
        let [other, archive] = [b"other", tar].map(|bytes| zstd::encode_all(bytes, 1).unwrap());
        let digest = hex(&Sha256::digest(&archive));
        ([&other[..4], &other, format!("embed/{digest}.tar.zst").as_bytes(), &archive, b"end"].concat(), digest)
    }

    fn listing(binary: &[u8]) -> io::Result<Vec<String>> {
        let mut overlay = tar::Builder::new(Vec::new());
        append_programs(&mut overlay, binary)?;
        let overlay = overlay.into_inner()?;
        let line = |entry: tar::Entry<'_, &[u8]>| {
            let path = entry.path()?.display().to_string();
            Ok(match entry.link_name()? {
                Some(target) => format!("/{path} -> {}", target.display()),
                None => format!("/{path} {:o} {}", entry.header().mode()?, entry.size()),
            })
        };
        tar::Archive::new(&overlay[..]).entries()?.map(|entry| line(entry?)).collect()
    }

    #[test]
    fn programs_and_links_are_where_k3s_puts_them() {
        let mut tar = tar::Builder::new(Vec::new());
        append(&mut tar, "./bin/k3s", 0o755, 3, &b"elf"[..]).unwrap();
        append_link(&mut tar, "./bin/kubectl", "k3s").unwrap();
        append_link(&mut tar, "./bin/flannel", "cni").unwrap();
        tar.append_data(&mut header(EntryType::Directory, 0o700, 0), "./etc", io::empty()).unwrap();
        let (binary, digest) = binary(&tar.into_inner().unwrap());
        let short = |line: &String| line.replace("/var/lib/rancher/k3s/", "").replace(&digest, "DIGEST");
        assert_eq!(
            listing(&binary).unwrap().iter().map(short).collect::<Vec<_>>(),
            [
                "data/DIGEST/bin/k3s 755 3",
                "data/DIGEST/bin/kubectl -> k3s",
                "data/DIGEST/bin/flannel -> cni",
                "data/DIGEST/etc 755 0",
                "data/cni/cni -> data/DIGEST/bin/cni",
                "data/cni/flannel -> data/DIGEST/bin/cni",
                "data/current -> data/DIGEST",
            ]
        );
        assert_eq!(listing(&binary[..binary.len() - 10]).unwrap(), [""; 0], "the archive is cut short");
    }

    #[test]
    fn huge_programs_and_paths_outside_the_folder_are_refused() {
        for (name, size, why) in [("../k3s", 0, "expected a relative path"), ("k3s", 3 << 30, "larger than 2048 MiB")] {
            let mut header = header(EntryType::Regular, 0o755, size);
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_cksum();
            let error = listing(&binary(header.as_bytes()).0).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }
}
