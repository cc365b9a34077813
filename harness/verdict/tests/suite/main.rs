//! The tests of the classifier over whole logs.
#![expect(clippy::unwrap_used, reason = "a test that cannot go on says so")]

mod advice;
mod catalogue;
mod classifier;
mod corpus;
mod effects;
mod endings;
mod etcd_members;
mod fixtures;
mod folding;
mod logs;
mod of_runs;
mod robust;
mod slow_hosts;
mod symptoms;
