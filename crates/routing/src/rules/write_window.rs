//! The window that limits a flooding account's writes to the controllers (ADR 69). A Raft log is
//! first in, first out, so a write waits for all bytes ahead of it, whatever their account is.
//!
//! An account is limited only while a much lighter one writes too. The window halves when a light
//! write is slow, and grows otherwise. A write that is larger than the window is followed by a
//! pause, as in Swift (Kumar and others, 2020). All times are monotonic microseconds.

use std::collections::BTreeMap;

use hearth_core::ids::AccountId;

/// The cost of a write in addition to its bytes. Only writes with at most this many bytes are timed.
const WRITE_BYTES: u64 = 8 << 10;
const WINDOW_MIN: u64 = 2 * WRITE_BYTES;
const WINDOW_MAX: u64 = 256 * WRITE_BYTES;
/// An account is limited if it has this many times as many concurrent writes as another one.
const HEAVY_FACTOR: u32 = 4;
/// How long an account's demand is remembered.
const RECENT_US: u64 = 1_000_000;
/// The time without a limited account after which the window starts again at its maximum.
const RESET_US: u64 = 60_000_000;
/// The longest wait of a write. It is sent then in any case, so the window causes no errors.
pub(crate) const WAIT_MAX_US: u64 = 1_000_000;
/// The delay that never counts as slow, however fast the controllers are.
const TOLERANCE_US: u64 = 500;

/// A number of concurrent writes, including those that wait, and when it was reached.
#[derive(Clone, Copy, Debug, Default)]
struct Demand {
    writes: u32,
    at: u64,
}

impl Demand {
    fn is_recent(self, now: u64) -> bool {
        now.saturating_sub(self.at) < RECENT_US
    }
}

#[derive(Debug, Default)]
struct AccountWrites {
    /// The writes that wait or run.
    open: u32,
    peak: Demand,
    running_cost: u64,
    paused_until: u64,
}

/// The writes of one gateway. Each call of `arrive` is followed by one of `leave`.
#[derive(Debug)]
pub(crate) struct WriteWindow {
    accounts: BTreeMap<AccountId, AccountWrites>,
    swept_at: u64,
    /// The account with the least demand among those that sent a small write recently.
    lightest: Option<(AccountId, Demand)>,
    /// The cost that each limited account may have in flight.
    window: u64,
    /// The average duration of a small write without a flood.
    baseline: Option<u64>,
    /// The last time at which a limited account tried to write.
    limited_at: Option<u64>,
    running: u32,
}

impl Default for WriteWindow {
    fn default() -> Self {
        Self {
            accounts: BTreeMap::new(),
            swept_at: 0,
            lightest: None,
            window: WINDOW_MAX,
            baseline: None,
            limited_at: None,
            running: 0,
        }
    }
}

impl WriteWindow {
    /// Records a new write.
    pub(crate) fn arrive(&mut self, account: &AccountId, bytes: u64, now: u64) {
        if now.saturating_sub(self.swept_at) >= RECENT_US {
            self.swept_at = now;
            self.accounts
                .retain(|_, writes| writes.open > 0 || writes.peak.is_recent(now));
        }
        let own = self.accounts.entry(account.clone()).or_default();
        own.open += 1;
        if own.open >= own.peak.writes || !own.peak.is_recent(now) {
            (own.peak.writes, own.peak.at) = (own.open, now);
        }
        let writes = own.peak.writes;
        let is_lightest = self.lightest.as_ref().is_none_or(|(other, demand)| {
            other == account || writes <= demand.writes || !demand.is_recent(now)
        });
        if is_lightest && bytes <= WRITE_BYTES {
            self.lightest = Some((account.clone(), Demand { writes, at: now }));
        }
    }

    fn is_limited(&self, account: &AccountId, now: u64) -> bool {
        let writes = self.accounts.get(account).map_or(0, |own| own.peak.writes);
        self.lightest.as_ref().is_some_and(|(other, demand)| {
            other != account && demand.is_recent(now) && writes / HEAVY_FACTOR >= demand.writes
        })
    }

    fn was_limited_within(&self, period: u64, now: u64) -> bool {
        self.limited_at
            .is_some_and(|at| now.saturating_sub(at) < period)
    }

    /// Returns how long a write must wait, unless another write of its account completes sooner.
    pub(crate) fn delay(&mut self, account: &AccountId, bytes: u64, now: u64) -> Option<u64> {
        if !self.is_limited(account, now) {
            return None;
        }
        if !self.was_limited_within(RESET_US, now) {
            self.window = WINDOW_MAX;
        }
        self.limited_at = Some(now);
        let own = self.accounts.get(account)?;
        if now < own.paused_until {
            return Some(own.paused_until - now);
        }
        let fits = own.running_cost == 0 || own.running_cost + WRITE_BYTES + bytes <= self.window;
        (!fits).then_some(WAIT_MAX_US)
    }

    /// Records that a write is sent.
    pub(crate) fn start(&mut self, account: &AccountId, bytes: u64) {
        self.running += 1;
        if let Some(own) = self.accounts.get_mut(account) {
            own.running_cost += WRITE_BYTES + bytes;
        }
    }

    /// Records that a write that was sent has succeeded after `took`. Call it before `stop`.
    pub(crate) fn observe(&mut self, account: &AccountId, bytes: u64, took: u64, now: u64) {
        if self.is_limited(account, now) {
            let excess = (WRITE_BYTES + bytes).saturating_sub(self.window);
            let pause = (took.saturating_mul(excess) / self.window).min(WAIT_MAX_US);
            if let Some(own) = self.accounts.get_mut(account) {
                own.paused_until = own.paused_until.max(now + pause);
            }
        } else if bytes <= WRITE_BYTES {
            self.adapt(took, now);
        }
    }

    fn adapt(&mut self, took: u64, now: u64) {
        let baseline = *self.baseline.get_or_insert(took);
        let average = |samples: u64| Some((baseline * (samples - 1) + took) / samples);
        if !self.was_limited_within(RECENT_US, now) {
            if self.running == 1 {
                self.baseline = average(8);
            }
            return;
        }
        // A delay that remains at the smallest window has another cause than the flood.
        if self.window == WINDOW_MIN {
            self.baseline = average(64);
        }
        let is_slow = took > baseline + baseline / 2 + TOLERANCE_US;
        let window = if is_slow {
            self.window / 2
        } else {
            self.window + self.window / 32
        };
        self.window = window.clamp(WINDOW_MIN, WINDOW_MAX);
    }

    /// Records that a write that was sent is no longer in flight.
    pub(crate) fn stop(&mut self, account: &AccountId, bytes: u64) {
        self.running -= 1;
        if let Some(own) = self.accounts.get_mut(account) {
            own.running_cost -= WRITE_BYTES + bytes;
        }
    }

    /// Removes a write, whether it was sent or not.
    pub(crate) fn leave(&mut self, account: &AccountId) {
        if let Some(own) = self.accounts.get_mut(account) {
            own.open -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn red() -> AccountId {
        "111111111111".parse().unwrap()
    }

    /// Runs small writes of another account, one after the other.
    fn light_writes(window: &mut WriteWindow, count: u32, took: u64) {
        let blue: AccountId = "222222222222".parse().unwrap();
        for _ in 0..count {
            window.arrive(&blue, 0, 0);
            assert_eq!(window.delay(&blue, 0, 0), None);
            window.start(&blue, 0);
            window.observe(&blue, 0, took, 0);
            window.stop(&blue, 0);
            window.leave(&blue);
        }
    }

    /// Returns how many of 100 small writes of red could be in flight.
    fn concurrency(window: &mut WriteWindow, now: u64) -> u32 {
        let mut started = 0;
        while started < 100 && window.delay(&red(), 0, now).is_none() {
            window.start(&red(), 0);
            started += 1;
        }
        (0..started).for_each(|_| window.stop(&red(), 0));
        started
    }

    /// Returns a window with a baseline of 2 ms, at which red has some writes.
    fn with_demand(writes: u32) -> WriteWindow {
        let mut window = WriteWindow::default();
        light_writes(&mut window, 1, 2_000);
        (0..writes).for_each(|_| window.arrive(&red(), 0, 0));
        light_writes(&mut window, 1, 2_000);
        concurrency(&mut window, 0);
        window
    }

    #[test]
    fn a_flood_is_limited_only_while_it_delays_a_lighter_account() {
        let mut window = with_demand(100);
        light_writes(&mut window, 10, 3_000);
        assert_eq!(concurrency(&mut window, 0), 100);
        light_writes(&mut window, 10, 9_000);
        assert_eq!(concurrency(&mut window, 0), 2);
        assert_eq!(concurrency(&mut window, RECENT_US), 100, "red is alone");
        light_writes(&mut window, 200, 2_000);
        assert_eq!(concurrency(&mut window, 0), 100);
    }

    #[test]
    fn accounts_with_similar_demand_are_not_limited() {
        let mut window = with_demand(3);
        light_writes(&mut window, 10, 9_000);
        assert_eq!(concurrency(&mut window, 0), 100);
    }

    #[test]
    fn a_write_above_the_window_is_followed_by_a_pause() {
        let (mut window, bytes) = (with_demand(100), 7 * WRITE_BYTES);
        light_writes(&mut window, 10, 9_000);
        assert_eq!(window.delay(&red(), bytes, 0), None);
        window.start(&red(), bytes);
        window.observe(&red(), bytes, 5_000, 5_000);
        window.stop(&red(), bytes);
        assert_eq!(window.delay(&red(), 0, 5_000), Some(15_000));
        assert_eq!(window.delay(&red(), 0, 20_000), None);
    }
}
