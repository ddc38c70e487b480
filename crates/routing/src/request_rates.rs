//! The request rate quotas of accounts. A request above the rate waits for its turn, because a client
//! that is rejected at once would only send more.
//!
//! An account's clients and its background work each have the rate. Neither can starve the other, so
//! a client can always stop a workflow, and a flood of requests loses no accepted message.

use std::sync::Arc;
use std::time::Duration;

use hearth_core::ids::{AccountId, MonotonicMs};
use parking_lot::Mutex;

use crate::rules::rate::{Nanos, Rate};
use crate::sharded::ShardedMap;

/// Each part of a body of this size counts as one request, as in the prices of SQS.
const UNIT_BYTES: usize = 64 << 10;
/// The longest wait of a client, and the most by which background calls may run ahead of the rate.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// The latest turn of a background call. Calls beyond it ask again then, so that a higher rate
/// applies soon, and a backlog in the message log is leased at most twice a minute.
const TURN_MAX: Duration = Duration::from_secs(30);

/// A call that a service makes for an account's background work.
#[derive(Clone, Copy, Debug)]
pub struct BackgroundCall {
    /// The size of the input.
    pub bytes: usize,
    /// Whether the call has waited for a turn already. It then goes before new calls.
    pub has_waited: bool,
}

/// The state of one account's quota.
#[derive(Debug, Default)]
struct AccountRate {
    /// The states of the limiters, as [`Rate`] defines them.
    clients: Nanos,
    background: Nanos,
    /// The end of the last turn that a background call was given. A turn reserves nothing, so a call
    /// that is cancelled while it waits costs nothing.
    turns_end: Nanos,
}

/// The state of the quotas. Only accounts with a quota have an entry.
#[derive(Debug, Default)]
pub struct RequestRates(ShardedMap<AccountId, Arc<Mutex<AccountRate>>>);

impl RequestRates {
    /// Counts a client's request, and returns how long it must wait. `None`: it must be rejected,
    /// and is not counted.
    pub fn reserve(
        &self,
        account: &AccountId,
        per_second: u32,
        body_bytes: usize,
        now: MonotonicMs,
    ) -> Option<Duration> {
        let (rate, now) = (Rate::new(per_second.into(), 1_000)?, now.0 * 1_000_000);
        let units = units(body_bytes, per_second);
        let state = self.0.get_or_insert_with(account, Arc::default);
        let mut state = state.lock();

        let delay = wait(rate, state.clients, now, units);
        if delay > DELAY_MAX {
            return None;
        }
        state.clients = rate.charge(state.clients, now, units);
        Some(delay)
    }

    /// Counts a background call if it may run now.
    ///
    /// # Errors
    /// The call is not counted, and must ask again after the returned time. Waiting calls get
    /// successive times, so each usually asks only once more.
    pub fn take_turn(
        &self,
        account: &AccountId,
        per_second: u32,
        call: BackgroundCall,
        now: MonotonicMs,
    ) -> Result<(), Duration> {
        let rate = Rate::new(per_second.into(), 1_000).ok_or(TURN_MAX)?;
        let (now, units) = (now.0 * 1_000_000, units(call.bytes, per_second));
        let state = self.0.get_or_insert_with(account, Arc::default);
        let mut state = state.lock();

        let delay = wait(rate, state.background, now, units);
        if delay.is_zero() || (call.has_waited && delay <= DELAY_MAX) {
            state.background = rate.charge(state.background, now, units);
            return Ok(());
        }

        let delay = delay.max(Duration::from_nanos(state.turns_end.saturating_sub(now)));
        if delay > TURN_MAX {
            return Err(TURN_MAX);
        }
        state.turns_end = now + u64::try_from(delay.as_nanos()).unwrap_or(0) + rate.time_of(units);
        Err(delay)
    }
}

/// Returns the number of requests that an input counts as. It is at most one second's worth.
fn units(bytes: usize, per_second: u32) -> u64 {
    (bytes.div_ceil(UNIT_BYTES) as u64).clamp(1, per_second.into())
}

/// Returns the time until a limiter has these units.
fn wait(rate: Rate, state: Nanos, now: Nanos, units: u64) -> Duration {
    let exceeded = rate.take(state, now, units).err();
    Duration::from_nanos(exceeded.map_or(0, |exceeded| exceeded.wait))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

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

    /// Each of 400 calls retries after the returned delay, as workflows and deliveries do.
    #[test]
    fn a_backlog_runs_at_the_rate_and_leaves_the_clients_theirs() {
        let (rates, account) = (RequestRates::default(), "111111111111".parse().unwrap());
        let mut due: BTreeSet<(u64, u32)> = (0..400).map(|number| (0, number)).collect();
        let (mut admitted_ms, mut requests) = (Vec::new(), 0);

        while let Some((now_ms, number)) = due.pop_first() {
            let call = BackgroundCall {
                bytes: 0,
                has_waited: now_ms > 0,
            };
            requests += 1;
            match rates.take_turn(&account, 5, call, MonotonicMs(now_ms)) {
                Ok(()) => admitted_ms.push(now_ms),
                Err(delay) => {
                    let later_ms = now_ms + u64::try_from(delay.as_millis()).unwrap();
                    due.insert((later_ms, number));
                }
            }
        }

        // A call runs at most a burst and an overdraft ahead of the rate, and never behind it.
        for (number, at_ms) in (0_u64..).zip(&admitted_ms) {
            assert!((number.saturating_sub(10) * 200..=number * 200).contains(at_ms));
        }
        assert!(requests < 3 * 400, "{requests}");
        let end = MonotonicMs(admitted_ms[399]);
        assert_eq!(rates.reserve(&account, 5, 0, end), Some(Duration::ZERO));
    }
}
