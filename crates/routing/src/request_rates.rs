//! The request rate quotas of accounts. A request above the rate waits for its turn, because a client
//! that is rejected at once would only send more.

use std::sync::Arc;
use std::time::Duration;

use hearth_core::ids::{AccountId, MonotonicMs};
use parking_lot::Mutex;

use crate::rules::rate::{Nanos, Rate};
use crate::sharded::ShardedMap;

/// Each part of a body of this size counts as one request, as in the prices of SQS.
const UNIT_BYTES: usize = 64 << 10;
const DELAY_MAX: Duration = Duration::from_secs(1);

/// The state of the quotas. Only accounts with a quota have an entry.
#[derive(Debug, Default)]
pub struct RequestRates(ShardedMap<AccountId, Arc<Mutex<Nanos>>>);

impl RequestRates {
    /// Counts a request, and returns how long it must wait. `None`: it must be rejected, and is not
    /// counted.
    pub fn reserve(
        &self,
        account: &AccountId,
        per_second: u32,
        body_bytes: usize,
        now: MonotonicMs,
    ) -> Option<Duration> {
        let (rate, now) = (Rate::new(per_second.into(), 1_000)?, now.0 * 1_000_000);
        let units = (body_bytes.div_ceil(UNIT_BYTES) as u64).clamp(1, per_second.into());
        let state = self.0.get_or_insert_with(account, Arc::default);
        let mut full_at = state.lock();
        let exceeded = rate.take(*full_at, now, units).err();
        let delay = Duration::from_nanos(exceeded.map_or(0, |exceeded| exceeded.wait));
        if delay > DELAY_MAX {
            return None;
        }
        *full_at = rate.charge(*full_at, now, units);
        Some(delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_above_the_rate_wait_and_are_then_rejected() {
        let rates = RequestRates::default();
        let delay_ms = |account: &str, bytes, now_ms| {
            let delay = rates.reserve(&account.parse().unwrap(), 2, bytes, MonotonicMs(now_ms));
            delay.map(|delay| delay.as_millis())
        };
        let flood = [(); 5].map(|()| delay_ms("111111111111", 0, 0));
        assert_eq!(flood, [Some(0), Some(0), Some(500), Some(1_000), None]);
        assert_eq!(delay_ms("111111111111", 0, 1_500), Some(0));
        let large = [(); 2].map(|()| delay_ms("222222222222", 100 * UNIT_BYTES, 0));
        assert_eq!(large, [Some(0), Some(1_000)]);
    }
}
