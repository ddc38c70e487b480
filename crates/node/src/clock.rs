//! The only place where Hearth reads a clock. Pure rules take times as arguments, and IO code asks
//! a [`Clock`].
//!
//! This module has no timers, for which tokio is used, and no date formatting.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::time::{ClockId, clock_gettime};

/// A source of time, shared by all parts of one node.
pub trait Clock: Debug + Send + Sync + 'static {
    /// Returns the wall clock's time in milliseconds since 1970-01-01T00:00:00Z. The wall clock may
    /// jump forward or back.
    fn unix_ms(&self) -> u64;

    /// Returns the wall clock's time in microseconds, for traces.
    fn unix_us(&self) -> u64 {
        self.unix_ms() * 1000
    }

    /// Returns the milliseconds since some fixed moment. This clock never goes back. It keeps
    /// running while the machine sleeps (CLOCK_BOOTTIME), so that a lease cannot outlive a
    /// suspended laptop.
    fn monotonic_ms(&self) -> u64;

    /// Returns the monotonic time in microseconds, for durations that are reported to users.
    fn monotonic_us(&self) -> u64 {
        self.monotonic_ms() * 1000
    }
}

/// A clock that the parts of a node share.
pub type SharedClock = Arc<dyn Clock>;

/// Sleeps until the monotonic time reaches the next multiple of the period, so that periodic tasks
/// wake up together. That saves CPU on an idle machine, where a wake-up costs more than the work of
/// most such tasks.
pub async fn next_multiple(clock: &SharedClock, period_ms: u64) {
    let past_ms = clock.monotonic_ms() % period_ms.max(1);
    tokio::time::sleep(Duration::from_millis(period_ms - past_ms)).await;
}

/// Like [`next_multiple`], for a period that is a `Duration`.
pub async fn tick(clock: &SharedClock, period: Duration) {
    next_multiple(clock, u64::try_from(period.as_millis()).unwrap_or(u64::MAX)).await;
}

/// The machine's clocks.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl SystemClock {
    /// Returns the machine's clocks, ready to be shared.
    pub fn shared() -> SharedClock {
        Arc::new(Self)
    }
}

impl Clock for SystemClock {
    fn unix_ms(&self) -> u64 {
        self.unix_us() / 1000
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "this is the clock all other code uses"
    )]
    fn unix_us(&self) -> u64 {
        // Harmless: a wall clock that is set to before 1970 reads as 1970.
        let since = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or(Duration::ZERO);
        u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
    }

    fn monotonic_ms(&self) -> u64 {
        self.monotonic_us() / 1000
    }

    fn monotonic_us(&self) -> u64 {
        let now = clock_gettime(ClockId::CLOCK_BOOTTIME)
            .expect("CLOCK_BOOTTIME exists since Linux 2.6.39");
        let seconds = u64::try_from(now.tv_sec()).unwrap_or(0);
        let nanoseconds = u64::try_from(now.tv_nsec()).unwrap_or(0);
        seconds * 1_000_000 + nanoseconds / 1000
    }
}

/// A clock for tests. It moves only when the test moves it.
#[derive(Debug)]
pub struct ManualClock {
    unix_ms: AtomicU64,
    monotonic_ms: AtomicU64,
}

impl ManualClock {
    /// Returns a clock with the given wall time and the monotonic time 0.
    pub fn new(unix_ms: u64) -> Self {
        Self {
            unix_ms: AtomicU64::new(unix_ms),
            monotonic_ms: AtomicU64::new(0),
        }
    }

    /// Moves both clocks forward.
    pub fn advance_ms(&self, ms: u64) {
        self.unix_ms.fetch_add(ms, Ordering::SeqCst);
        self.monotonic_ms.fetch_add(ms, Ordering::SeqCst);
    }

    /// Sets only the wall clock, as an operator or NTP would.
    pub fn set_unix_ms(&self, unix_ms: u64) {
        self.unix_ms.store(unix_ms, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn unix_ms(&self) -> u64 {
        self.unix_ms.load(Ordering::SeqCst)
    }

    fn monotonic_ms(&self) -> u64 {
        self.monotonic_ms.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_clock_is_after_2020_and_never_goes_back() {
        let clock = SystemClock;
        assert!(clock.unix_ms() > 1_577_836_800_000);
        let first = clock.monotonic_ms();
        assert!(clock.monotonic_ms() >= first);
    }

    #[test]
    fn manual_clock_moves_only_by_its_methods() {
        let clock = ManualClock::new(1000);
        clock.advance_ms(5);
        assert_eq!((clock.unix_ms(), clock.monotonic_ms()), (1005, 5));
        clock.set_unix_ms(1);
        assert_eq!((clock.unix_ms(), clock.monotonic_ms()), (1, 5));
    }
}
