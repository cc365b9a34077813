//! The writes that a disk has only in its cache. Until the next flush, it may store them in any order, or in part.

use crate::log::Entry;

/// A disk is taken to store this much as a whole, or not at all.
const PAGE_BYTES: u64 = 4096;

/// A write since the last flush.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CachedWrite {
    pub(crate) entry: Entry,
    /// Whether it has led to a new state. A file's new data does not, until a later write links it.
    pub(crate) has_effect: bool,
}

/// The writes that a later one with an effect may overtake. Without any other, the disk is as at an earlier point.
pub(crate) fn overtaken(cached: &[CachedWrite]) -> &[CachedWrite] {
    &cached[..cached.iter().rposition(|write| write.has_effect).unwrap_or(0)]
}

/// The size of the first half of a write, if it is long enough to be torn.
pub(crate) fn first_half(write: Entry) -> Option<u64> {
    let middle = (write.offset + write.bytes / 2) / PAGE_BYTES * PAGE_BYTES;
    middle.checked_sub(write.offset).filter(|bytes| *bytes > 0 && write.bytes > PAGE_BYTES)
}
