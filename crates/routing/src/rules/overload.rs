//! Rules for how many requests may wait in a queue. A request that cannot be served in time is
//! rejected on arrival, not after it has waited. The queue itself is in `queue`; the rate at which
//! sandboxes are added is in `rate`.

use hearth_core::ids::MonotonicMs;
use hearth_core::limits::QUEUE_PER_FUNCTION;

/// The longest expected wait that a new request is admitted with while all sandboxes are busy, in
/// milliseconds. The value is Hearth's own. It is long enough that no sandbox is ever idle, and
/// short enough that the queue drains within two seconds after a burst, at 80 % load.
pub(crate) const WAIT_MAX_MS: u64 = 500;

/// How long the throughput from before a pause is remembered, in milliseconds.
const REMEMBERED_MS: u64 = 60_000;

/// The number of requests served recently. It is counted in two windows of `WINDOW_MS`
/// milliseconds: the current one and the one before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServiceRate<const WINDOW_MS: u64 = 500> {
    /// Number of the current window.
    window: u64,
    current: u64,
    previous: u64,
    /// The throughput before the last pause: the larger count of the last two windows, and the
    /// number of the later window.
    before_pause: (u64, u64),
    /// The time of the first request after the last pause.
    resumed_at: MonotonicMs,
}

impl<const WINDOW_MS: u64> ServiceRate<WINDOW_MS> {
    fn rotate(&mut self, now: MonotonicMs) {
        let window = now.0 / WINDOW_MS;
        // Only move forward. Callers read the clock before they take the queue's lock, so times may
        // arrive out of order.
        if window > self.window {
            if self.current > 0 {
                self.before_pause = (self.current.max(self.previous), self.window);
            }
            self.previous = if window == self.window + 1 {
                self.current
            } else {
                0
            };
            self.current = 0;
            self.window = window;
        }
    }

    /// Records that a request was served.
    pub(crate) fn on_served(&mut self, now: MonotonicMs) {
        self.rotate(now);
        if self.current + self.previous == 0 {
            self.resumed_at = now;
        }
        self.current += 1;
    }

    /// Returns the time since the last pause, milliseconds.
    pub(crate) fn busy_ms(&self, now: MonotonicMs) -> u64 {
        now.since(self.resumed_at)
    }

    /// Returns the requests served per second. The previous window counts for the part of it that
    /// is within the last `WINDOW_MS`.
    pub(crate) fn per_second(&mut self, now: MonotonicMs) -> u64 {
        self.rotate(now);
        let into = now.0 % WINDOW_MS;
        let weighted = self.current * WINDOW_MS + self.previous * (WINDOW_MS - into);
        weighted * 1_000 / (WINDOW_MS * WINDOW_MS)
    }

    /// Returns the expected requests per second. This is normally the measured rate. Shortly after
    /// a pause, when little has been served yet, the throughput from before the pause is used
    /// instead, assuming that the function is still as fast.
    pub(crate) fn expected_per_second(&mut self, now: MonotonicMs, waited_ms: u64) -> u64 {
        let measured = self.per_second(now);
        let (count, window) = self.before_pause;
        let is_recent =
            waited_ms < WINDOW_MS && (self.window - window) * WINDOW_MS <= REMEMBERED_MS;
        let remembered = if is_recent {
            count * 1_000 / WINDOW_MS
        } else {
            0
        };
        if self.previous > 0 {
            measured
        } else {
            measured.max(remembered)
        }
    }
}

/// The time for which a queue may exceed its target before its trend is measured, and then the least
/// time over which that is done, in milliseconds.
const INTERVAL_MS: u64 = 1_000;

/// Tells a standing queue from a burst, after CoDel (RFC 8289): a standing queue stays above its
/// target for an interval. It must also still grow, because new sandboxes drain a queue by
/// themselves, and clients that wait for their responses cannot overload it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StandingQueue {
    /// The first and the last arrival that found the queue above its target.
    above: Option<[MonotonicMs; 2]>,
    /// The shortest length after the first interval.
    shortest: Option<usize>,
    is_standing: bool,
}

impl StandingQueue {
    /// Whether a request that finds `waiting` others must be rejected, so that the queue drains to
    /// `target`.
    pub(crate) fn rejects(&mut self, waiting: usize, target: usize, now: MonotonicMs) -> bool {
        let is_over = self
            .above
            .is_some_and(|[_, last]| now.since(last) >= INTERVAL_MS);
        if is_over || (waiting < target && !self.is_standing) {
            *self = Self::default();
        }
        if waiting < target {
            return false;
        }
        let since = self.above.map_or(now, |[first, _]| first);
        self.above = Some([since, now]);
        if now.since(since) >= INTERVAL_MS {
            let shortest = self.shortest.map_or(waiting, |length| length.min(waiting));
            self.shortest = Some(shortest);
            let has_grown = waiting >= (shortest + shortest / 4 + target).min(QUEUE_PER_FUNCTION);
            self.is_standing |= has_grown && now.since(since) >= 2 * INTERVAL_MS;
        }
        self.is_standing
    }
}

/// Returns the number of requests that may wait while no sandbox can be added. It is the number
/// served within `wait_ms` at the measured throughput. It is at least one for each sandbox that is
/// busy or starting, so that the next requests of a slow function may wait. It is never zero: after
/// the loss of the last sandbox, one request must be able to ask for another.
pub(crate) fn max_waiting(under_way: u32, served_per_second: u64, wait_ms: u64) -> usize {
    let in_time = served_per_second.saturating_mul(wait_ms) / 1_000;
    let max = in_time.max(u64::from(under_way)).max(1);
    usize::try_from(max).unwrap_or(usize::MAX)
}

/// Returns the number of requests that can be served within `left_ms`. Without a measured
/// throughput there is no limit, since no request is known to be too late.
pub(crate) fn servable_in_time(served_per_second: u64, left_ms: u64) -> usize {
    let max = match served_per_second {
        0 => u64::MAX,
        rate => rate.saturating_mul(left_ms) / 1_000,
    };
    usize::try_from(max).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const WINDOW_MS: u64 = 500;

    #[test]
    fn an_earlier_time_does_not_reset_the_rate() {
        let mut rate = <ServiceRate>::default();
        rate.on_served(MonotonicMs(2 * WINDOW_MS));
        let earlier = MonotonicMs(2 * WINDOW_MS - 1);
        assert_eq!(rate.expected_per_second(earlier, 0), 2);
    }

    #[test]
    fn the_number_of_waiting_requests_follows_the_measured_speed() {
        let table = [
            ("nothing known", 0, 0, 1),
            ("slow function: one behind each", 8, 0, 8),
            ("fast function: half a second of it", 8, 640, 320),
            ("more sandboxes than that", 400, 640, 400),
        ];
        for (name, under_way, rate, expected) in table {
            assert_eq!(
                max_waiting(under_way, rate, WAIT_MAX_MS),
                expected,
                "{name}"
            );
        }
    }

    #[test]
    fn requests_that_would_be_served_too_late_do_not_wait() {
        assert_eq!(servable_in_time(100, 50), 5);
        assert_eq!(servable_in_time(100, 0), 0);
        assert_eq!(servable_in_time(0, 0), usize::MAX, "nothing is known");
    }

    #[test]
    fn after_a_pause_the_speed_before_it_is_expected() {
        let mut rate = <ServiceRate>::default();
        assert_eq!(rate.expected_per_second(MonotonicMs(10_000), 0), 0);
        for at in 10_000..11_000 {
            rate.on_served(MonotonicMs(at));
        }
        let mut expected = |at, waited_ms| rate.expected_per_second(MonotonicMs(at), waited_ms);
        assert_eq!((expected(13_000, 0), expected(60_000, 0)), (1_000, 1_000));
        assert_eq!(expected(60_000, 500), 0, "nothing was served meanwhile");
        assert_eq!(expected(71_500, 0), 0);
        // A function that has become slow counts as slow after one window.
        rate.on_served(MonotonicMs(80_100));
        assert!(rate.expected_per_second(MonotonicMs(80_600), 0) < 5);
    }

    #[test]
    fn old_requests_do_not_count_for_the_measured_speed() {
        let mut rate = <ServiceRate>::default();
        for _ in 0..100 {
            rate.on_served(MonotonicMs(10_100));
        }
        assert!(rate.per_second(MonotonicMs(10_400)) >= 200);
        assert_eq!(rate.per_second(MonotonicMs(10_750)), 100);
        assert_eq!(rate.per_second(MonotonicMs(11_000)), 0);
        assert_eq!(rate.per_second(MonotonicMs(99_000)), 0);
    }

    proptest! {
        #[test]
        fn a_steady_stream_is_measured_as_what_it_is(every in 1_u64..100, for_ms in 1_000_u64..3_000) {
            let mut rate = <ServiceRate>::default();
            let mut at = 5_000;
            while at < 5_000 + for_ms {
                rate.on_served(MonotonicMs(at));
                at += every;
            }
            let measured = rate.per_second(MonotonicMs(5_000 + for_ms));
            let exact = 1_000 / every;
            // The tolerance allows each window's count to be off by one request.
            let off = exact / 5 + 1_000 / WINDOW_MS + 2;
            prop_assert!(measured.abs_diff(exact) <= off, "{} for {}", measured, exact);
        }
    }
}
