//! The disk that the harness adds to a machine with a user's own image. It brings the guest agent, and keeps what the
//! harness sets up there, since nothing else in such a machine need survive a reboot.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::time::Duration;

use camino::Utf8Path;
use machine::Arch;

use crate::error::Error;
use crate::guest_programs::{self, NotFound, Place};
use crate::tool::{ToolCommand, ToolRunner};

/// The agent for the host's architecture, as `build.rs` has compiled it. Empty if the host had no static C library.
const AGENT: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/harness_agent"));
/// Room for several binaries of k3s and the scenario's files. Only what is used takes space on the host.
const SIZE: &str = "2048M";
/// Features that every kernel with ext4 has, whatever the defaults of this host's e2fsprogs.
const FEATURES: &str = "none,has_journal,ext_attr,dir_index,filetype,extent,sparse_super,large_file";
const DEADLINE: Duration = Duration::from_secs(60);

/// Looks for the agent for guests of an architecture.
pub fn find_agent(arch: Arch) -> Result<Place, NotFound> {
    if arch.is_foreign() || AGENT.is_empty() {
        guest_programs::find("harness-agent", arch).map(Place::File)
    } else {
        Ok(Place::Embedded)
    }
}

/// The agent's program for guests of an architecture.
///
/// # Errors
/// Fails if this host has none, or it cannot be read.
pub fn read_agent(arch: Arch) -> Result<Vec<u8>, Error> {
    match find_agent(arch)? {
        Place::Embedded => Ok(AGENT.to_vec()),
        Place::File(file) => {
            crate::elf::check(&file, arch)?;
            fs::read(&file).map_err(Error::io("read", &file))
        }
    }
}

/// Creates the qcow2 disk `path`, with an ext4 file system that has the program `agent` and these files.
///
/// # Errors
/// Fails if `path` exists or its folder cannot be written, or if `mkfs.ext4` or `qemu-img` is missing or fails.
pub async fn create(
    files: &[(&str, String)],
    arch: Arch,
    path: &Utf8Path,
    runner: &dyn ToolRunner,
) -> Result<(), Error> {
    let agent = read_agent(arch)?;
    let work = path.with_extension("parts");
    let (tree, raw) = (work.join("tree"), work.join("raw"));
    let created = async {
        fs::create_dir_all(&tree).map_err(Error::io("create folder", &tree))?;
        let texts = files.iter().map(|(name, text)| (tree.join(name), text.as_bytes(), 0o644));
        for (file, content, mode) in
            texts.chain([(tree.join("agent"), &agent[..], 0o755), (path.to_owned(), &[], 0o600)])
        {
            let opened = fs::File::options().write(true).create_new(true).mode(mode).open(&file);
            opened.and_then(|mut opened| opened.write_all(content)).map_err(Error::io("write", &file))?;
        }
        let options =
            ["-q", "-O", FEATURES, "-b", "4096", "-N", "4096", "-m", "0", "-J", "size=4", "-E", "root_owner=0:0"];
        let format = ToolCommand::new("agent disk", "mkfs.ext4").args(options);
        let convert = ToolCommand::new("agent disk", "qemu-img").args(["convert", "-f", "raw", "-O", "qcow2"]);
        for command in
            [format.args(["-d", tree.as_str(), raw.as_str(), SIZE]), convert.args([raw.as_str(), path.as_str()])]
        {
            let (doing, program) = (format!("create {path}"), command.program.clone());
            match runner.run(command.deadline(DEADLINE)).await {
                Ok(exit) if exit.success() => {}
                Ok(exit) => return Err(Error::ToolFailed { doing, program, exit }),
                Err(source) => return Err(Error::Tool { doing, source }),
            }
        }
        Ok(())
    };
    let created = created.await;
    // What is left is removed with the lab's folder.
    let _ = fs::remove_dir_all(&work);
    created
}
