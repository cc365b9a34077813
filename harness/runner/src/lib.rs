//! Runs scenarios.

pub mod attempts;
pub mod doctor;
pub mod formation;
pub mod git;
pub mod origin;
pub mod secrets;
pub mod steps;
