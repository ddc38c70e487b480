//! "No event of one account enters another's sandbox", nor one of another function of the same
//! account.

use crate::ledger::{AccountFunction, Observations};

/// Checks an event that is about to enter a sandbox: the event's function must be the sandbox's.
pub fn on_enter(
    seen: &mut Observations,
    sandbox_of: &AccountFunction,
    meant_for: &AccountFunction,
    at_ms: u64,
) {
    if sandbox_of != meant_for {
        let detail = format!("an event for {meant_for:?} in a sandbox of {sandbox_of:?}");
        seen.violate(
            "no event enters a sandbox of another account or function",
            at_ms,
            &detail,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_of_another_account_is_a_violation() {
        let mut seen = Observations::default();
        let key = |account: &str| (account.to_owned(), "f".to_owned());
        on_enter(&mut seen, &key("a"), &key("a"), 1);
        assert!(seen.broken.violations.is_empty());
        on_enter(&mut seen, &key("a"), &key("b"), 1);
        assert_eq!(seen.broken.violations.len(), 1);
    }
}
