//! Counts each account's Live Tail sessions on this gateway, so that one account cannot use them
//! all. A worker serves only a limited number of concurrent sessions across all gateways, and
//! sessions beyond that limit get no events from it.

use std::collections::HashMap;
use std::sync::Arc;

use hearth_core::ids::AccountId;
use parking_lot::{Mutex, MutexGuard};

/// The maximum number of sessions of one account. This is Hearth's own limit: a quarter of the
/// sessions that a worker serves.
pub(super) const SESSIONS_MAX: usize = 16;

/// The counts of sessions by account.
#[derive(Debug, Default)]
pub(super) struct SessionCounts(Mutex<HashMap<AccountId, usize>>);

/// A session of an account. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct SessionSlot {
    sessions: Arc<SessionCounts>,
    account: AccountId,
}

impl SessionCounts {
    fn counts(&self) -> MutexGuard<'_, HashMap<AccountId, usize>> {
        self.0.lock()
    }

    /// Starts a session. Returns `None` if the account has the maximum number.
    pub(super) fn begin(self: &Arc<Self>, account: &AccountId) -> Option<SessionSlot> {
        let mut counts = self.counts();
        let count = counts.entry(account.clone()).or_default();
        if *count == SESSIONS_MAX {
            return None;
        }
        *count += 1;
        Some(SessionSlot {
            sessions: Arc::clone(self),
            account: account.clone(),
        })
    }
}

impl Drop for SessionSlot {
    fn drop(&mut self) {
        let mut counts = self.sessions.counts();
        if let Some(count) = counts.get_mut(&self.account) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.account);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_with_many_sessions_leaves_others_theirs() {
        let sessions = Arc::new(SessionCounts::default());
        let ids = ["111111111111", "222222222222"];
        let [greedy, other] = ids.map(|id| id.parse::<AccountId>().unwrap());
        let all = (0..=SESSIONS_MAX).filter_map(|_| sessions.begin(&greedy));
        let mut seats: Vec<SessionSlot> = all.collect();
        assert_eq!(seats.len(), SESSIONS_MAX);
        assert!(sessions.begin(&other).is_some());
        seats.pop();
        assert!(sessions.begin(&greedy).is_some());
        drop(seats);
        assert!(sessions.counts().is_empty());
    }
}
