//! Guest images: recipes, the builder, the content-addressed store, overlays, seeds and k3s downloads.
//!
//! A [`recipe`] says what an image is made of, the [`store`] builds each image once and keeps it by digest, and a
//! [`seed`] holds what differs from node to node. [`model::contract`] has the names and paths on which images and the code
//! that boots them rely. This crate starts no process itself: its caller's [`tool::ToolRunner`] runs the tools.
//!
//! Images that were built elsewhere come in through [`disk`].
//!
//! Container images for pods come through the mirror in [`registry`].

pub mod agent_disk;
pub mod airgap;
mod build;
pub mod cidata;
mod cluster_archive;
mod cpio;
pub mod disk;
pub mod download;
pub mod elf;
mod emulation;
mod error;
pub mod file_system;
mod frozen_clusters;
pub mod guest_programs;
mod initrd;
pub mod k3s;
mod k3s_data;
mod lock;
mod manifest;
pub mod namespaces;
pub mod overlay;
pub mod ovmf;
pub mod payload;
pub mod recipe;
pub mod registry;
pub mod release;
pub mod release_cache;
mod rootfs;
mod rootfs_tar;
pub mod seed;
mod shared_libraries;
pub mod sparse;
pub mod standin;
pub mod store;
mod temp_folder;
pub mod tool;
mod units;

pub use build::BuildEvent;
pub use emulation::emulator;
pub use error::Error;
pub use frozen_clusters::{ClusterName, FrozenCluster, NewCluster};
pub use k3s::K3sBinary;
pub use payload::GuestBinary;
pub use recipe::{Recipe, Recipes};
pub use rootfs::archive_keyring;
pub use store::{Image, ImageFiles, Store};
pub use tool::{ToolCommand, ToolError, ToolExit, ToolRunner};

pub(crate) use support::text::hex;
