//! Every invocation that was sent has completed, with a response unless something failed along the
//! way. No invocation was run more often than allowed. An event is not run again after the loss of
//! its sandbox, as its function may have done its work.

use crate::ledger::{InvocationOutcome, Observations};

/// Checks all invocations when nothing runs any more. An invocation that was sent after `healed_ms`
/// must have a response.
pub fn check(seen: &mut Observations, healed_ms: u64, at_ms: u64) {
    let mut broken = Vec::new();
    for (nonce, invocation) in &seen.invocations {
        let problem = match &invocation.ending {
            None => Some("has not ended"),
            Some(InvocationOutcome::NoResponse) if invocation.began_ms >= healed_ms => {
                Some("had no response")
            }
            Some(InvocationOutcome::Ran { .. }) if invocation.runs == 0 => {
                Some("got a response and never ran")
            }
            Some(_) if invocation.runs > 1 => Some("was run more than once"),
            Some(_) => None,
        };
        if let Some(problem) = problem {
            broken.push(format!("invocation {nonce} {problem}: {invocation:?}"));
        }
    }
    if let Some(first) = broken.first() {
        let detail = format!("{first} and {} more", broken.len() - 1);
        seen.violate("every invocation gets one response", at_ms, &detail);
    }
    let running = seen.running.len();
    if running > 0 {
        let detail = format!(
            "{running} events are in sandboxes: {:?}",
            seen.running.values().next()
        );
        seen.violate("nothing runs when nothing was requested", at_ms, &detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::Invocation;

    fn with(runs: u32, ending: Option<InvocationOutcome>) -> usize {
        let mut seen = Observations::default();
        let invocation = Invocation {
            gateway: "g1".into(),
            function: ("a".into(), "f".into()),
            target: ("a".into(), "f".into()),
            began_ms: 100,
            runs,
            ending,
        };
        seen.invocations.insert(1, invocation);
        check(&mut seen, 50, 1_000);
        seen.broken.violations.len()
    }

    #[test]
    fn one_run_and_one_response_is_what_is_wanted() {
        assert_eq!(with(1, Some(InvocationOutcome::Ran { value: 1 })), 0);
        assert_eq!(with(0, Some(InvocationOutcome::Rejected(429))), 0);
        assert_eq!(with(1, None), 1);
        assert_eq!(
            with(1, Some(InvocationOutcome::NoResponse)),
            1,
            "sent after healing"
        );
        assert_eq!(with(0, Some(InvocationOutcome::Ran { value: 1 })), 1);
        assert_eq!(with(2, Some(InvocationOutcome::Failed)), 1);
    }
}
