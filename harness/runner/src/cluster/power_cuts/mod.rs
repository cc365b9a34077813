//! Power cuts. Read the files in this order:
//!
//! | file | concern |
//! |---|---|
//! | `prepare` | sets a guest up beforehand, so that nothing has to run in it between the moment and the cut |
//! | `trigger` | waits for the moment, and records it |
//! | `cut` | switches machines off |
//! | `machine` | switches a machine on again |
//! | `damage` | finds the files that a cut has emptied |
//! | `first_start` | puts these together for `cut_first_start` |
//!
//! With `any` for the moment, three runs each make a recording, and each further run boots one of their states:
//!
//! | file | concern |
//! |---|---|
//! | `capture` | records the writes to a machine's disks, in place of a cut |
//! | `kernel_timers` | meanwhile, decides when the guest commits its journal and writes data back |
//! | `recorded_state` | gives a machine the disks of a state, which the crate `disk-states` has found |
//! | `known_damage` | the damaged files of that state |
//!
//! The step `node: off` calls all this from `steps/faults`, like every fault. The lines that a trigger waits for come
//! from the evidence of the crate `lab`, and `driver/recording_store.rs` keeps recordings in the store.

pub(crate) mod capture;
pub(crate) mod cut;
pub(crate) mod damage;
pub(crate) mod first_start;
pub(crate) mod kernel_timers;
pub(crate) mod known_damage;
pub(crate) mod machine;
pub(crate) mod prepare;
pub(crate) mod recorded_state;
pub(crate) mod trigger;
