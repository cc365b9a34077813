//! What the user asks for, and what follows from it: [`config`] is `harness.yaml`, [`scenario`] reads and checks
//! scenarios, and [`plan`] derives everything that a run will do.

pub mod config;
mod examples;
pub mod plan;
pub mod scenario;
