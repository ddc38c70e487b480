//! The calls to the metadata of a function are linearizable. Their responses fit a run in which the
//! calls are made sequentially, in an order that is consistent with their times. So every later
//! read sees an acknowledged write, and no read sees less than an earlier read.

use crate::history::{HistoryCheckResult, check_function};
use crate::ledger::Observations;

/// Checks the calls of the whole run.
pub fn check(seen: &mut Observations, at_ms: u64) {
    let calls = std::mem::take(&mut seen.calls);
    for (key, calls) in &calls {
        match check_function(calls) {
            Ok(HistoryCheckResult::Yes) => {}
            Ok(HistoryCheckResult::Undecided) => seen.broken.undecided += 1,
            Err(why) => {
                let promise = "acknowledged writes are never lost and reads never go back";
                seen.violate(promise, at_ms, &format!("{key:?}: {why}"));
            }
        }
    }
    seen.calls = calls;
}
