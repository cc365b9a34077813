//! Power cuts. Read the files in this order:
//!
//! | file | concern |
//! |---|---|
//! | `prepare` | sets a guest up beforehand, so that nothing has to run in it between the moment and the cut |
//! | `trigger` | waits for the moment, and records it |
//! | `cut` | switches machines off |
//! | `machine` | switches a machine on again |
//! | `damage` | finds the files that a cut has emptied |
//! | `capture` | for `any`: records the writes to a machine's disks, in place of a cut |
//! | `known_damage` | for `any`: the damaged files of a recorded state |
//!
//! Two callers put these together: `steps/faults/power.rs` for `node: off`, and `formation/first_start.rs` for
//! `cut_first_start`. The lines that a trigger waits for come from `evidence/moments.rs` of the crate `lab`.

pub(crate) mod capture;
pub(crate) mod cut;
pub(crate) mod damage;
pub(crate) mod known_damage;
pub(crate) mod machine;
pub(crate) mod prepare;
pub(crate) mod trigger;
