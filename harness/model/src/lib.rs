//! What the user asks for, and what follows from it: [`config`] is `harness.yaml`, [`scenario`] reads and checks
//! scenarios, and [`plan`] derives everything that a run will do.

pub mod config;
pub mod contract;
mod examples;
pub mod guest_files;
pub mod plan;
pub mod registry;
pub mod scenario;
