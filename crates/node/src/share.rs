//! An account's share of the disk and of slots (docs/operate/resources.md).
//!
//! An account may hold a multiple of what stays free. It can therefore never use all of it (dynamic
//! thresholds: Choudhury and Hahne, 1998).

/// An account may hold this multiple of what stays free: four fifths of the whole if it is alone.
pub const SHARE_FACTOR: u64 = 4;

/// Returns the most that one account may hold while `free` stays free.
pub fn share_of(free: u64) -> u64 {
    free.saturating_mul(SHARE_FACTOR)
}
