//! A full worker terminates no invocation of an account that uses less than its share of the memory.

use crate::ledger::Observations;

/// Checks that each event of `function`, which ran without faults and within its account's share,
/// has entered only one sandbox.
pub fn check(seen: &mut Observations, function: &str, at_ms: u64) {
    let mut events = seen.events.iter();
    let repeated = events.find(|(_, event)| event.function.1 == function && event.runs > 1);
    if let Some((nonce, event)) = repeated {
        let detail = format!("event {nonce} {event:?}");
        let promise = "an account below its share loses no invocation";
        seen.violate(promise, at_ms, &detail);
    }
}
