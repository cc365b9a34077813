//! Campaigns of `harness detect`: which attempts of a test to run, and what to conclude from their results. The
//! attempts themselves are run by the `runner` crate.
//!
//! | file | concern |
//! |---|---|
//! | `attempt` | an attempt: its number, its seed, and how each try of it ended |
//! | `conclusion` | rate, severity, decision and kinds of failure, over attempts in their order |
//! | `next_state` | which recorded state to try next |
//! | `render` | renders a conclusion as text |
//! | `manifest` | a campaign that is divided among machines: which shard runs which attempts |
//! | `merge` | merges the results of all shards |
//!
//! Architecture invariant: pure. The same results give the same answer, whether the attempts ran in one process or on
//! fifty machines, and in whatever order the results arrive.

mod attempt;
mod conclusion;
mod manifest;
mod merge;
mod next_state;
mod raw_writes;
mod render;

pub use attempt::{AttemptResult, End, PlannedAttempt, Try, seed_of};
pub use conclusion::{Conclusion, FailureKind, Goal, Recordings, Rules, conclude, conclude_early, is_outage};
pub use manifest::{
    Assigned, CampaignError, Judging, KnownFailure, Manifest, SHARDS_MAX, Shard, Test, UNKNOWN_MS, What,
};
pub use merge::{Merged, Returned, merge};
pub use next_state::StateQueue;
