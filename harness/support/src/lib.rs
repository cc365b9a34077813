//! General-purpose code that knows nothing about labs or k3s.

pub mod files;
pub mod loopback;
pub mod retry;
pub mod stats;
pub mod text;
pub mod web;
