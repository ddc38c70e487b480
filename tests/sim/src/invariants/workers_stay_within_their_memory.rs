//! The running sandboxes of a worker exceed its memory and tolerance only until its next measurement.

use std::collections::BTreeMap;

use crate::ledger::Observations;

/// The memory of each worker, in MB.
pub const WORKER_MIB: u64 = 64 * 1_024;
/// The use above that for which a worker terminates nothing.
const TOLERANCE_MIB: u64 = WORKER_MIB / 32;
/// The longest time between two measurements, with a margin for slow clocks.
const NOTICED_WITHIN_MS: u64 = 1_200;

/// Checks the memory of the events that have run for long enough to be measured.
pub fn check(seen: &mut Observations, at_ms: u64) {
    let mut used_mib = BTreeMap::new();
    for event in seen.running.values() {
        if let Some((mib, since_ms)) = event.filled
            && since_ms + NOTICED_WITHIN_MS <= at_ms
        {
            *used_mib.entry(event.worker.clone()).or_insert(0) += mib;
        }
    }
    if used_mib
        .values()
        .any(|mib| *mib > WORKER_MIB + TOLERANCE_MIB)
    {
        seen.violate(
            "workers stay within their memory",
            at_ms,
            &format!("{used_mib:?}"),
        );
    }
}
