//! The rules for a sandbox that runs several invocations at a time (ADR 84): how many it accepts,
//! and which part of its busy time each of them pays for.

/// The time for which an invocation waits for a runtime that has run several at a time.
pub(crate) const STALL_US: u64 = 250_000;
/// The same before the runtime has done so. Its first invocation may load code for long.
const FIRST_STALL_US: u64 = 1_000_000;
/// The same if the runtime has no invocation. It is then considered stuck.
const STUCK_US: u64 = 2_000_000;
/// The time for which code may run on after its timeout before its sandbox is replaced.
pub(crate) const ABANDONED_US: u64 = 15_000_000;
/// The number of responses after which a runtime that never asked for a second event gets one slot.
const SERIAL_RESPONSES: u32 = 3;
/// The share of the CPU quota or of the memory at which a sandbox is full, in percent.
const FULL_PERCENT: u64 = 90;

/// The number of invocations that a shared sandbox accepts now.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotLimit {
    max: u32,
    /// The limit that follows from the runtime's requests for events.
    by_runtime: u32,
    /// The limit that follows from the sandbox's CPU and memory.
    by_usage: u32,
    /// Whether the runtime has ever asked for a second event.
    is_concurrent: bool,
    responses: u32,
}

impl SlotLimit {
    /// `expected` is what earlier sandboxes of the version have accepted.
    pub(crate) fn new(max: u32, expected: u32) -> Self {
        Self {
            max,
            by_runtime: expected.min(max),
            by_usage: max,
            is_concurrent: false,
            responses: 0,
        }
    }

    pub(crate) fn current(&self) -> u32 {
        self.by_runtime.min(self.by_usage)
    }

    /// Returns the number of slots that the version's next sandbox will probably have.
    pub(crate) fn expected(&self) -> u32 {
        if self.is_concurrent {
            self.max
        } else {
            self.by_runtime
        }
    }

    /// Records a request for an event. `demand` counts such requests and the events that the runtime
    /// has. One request may stand for many, because Node.js asks again at once.
    pub(crate) fn on_poll(&mut self, demand: u32) {
        if demand > 1 && !std::mem::replace(&mut self.is_concurrent, true) {
            self.by_runtime = self.max;
        } else if demand > self.by_runtime {
            self.by_runtime = self.max.min(2 * demand);
        }
    }

    /// Records a response. Returns whether it shows that the runtime takes one event at a time.
    pub(crate) fn on_response(&mut self) -> bool {
        self.responses = self.responses.saturating_add(1);
        !self.is_concurrent && self.responses == SERIAL_RESPONSES
    }

    /// Returns how long an invocation may wait for the runtime, which has `occupied` slots.
    pub(crate) fn stall_us(&self, occupied: u32) -> u64 {
        match (occupied, self.is_concurrent) {
            (0, _) => STUCK_US,
            (_, true) => STALL_US,
            (_, false) => FIRST_STALL_US,
        }
    }

    /// Records that the runtime asks for no more events than it has.
    pub(crate) fn on_stall(&mut self, occupied: u32) {
        self.by_runtime = occupied.max(1);
    }

    /// Adapts the limit to the last second: by a multiplicative decrease if the sandbox was full, and
    /// else by an additive increase.
    pub(crate) fn on_usage(&mut self, is_full: bool, occupied: u32) {
        self.by_usage = if is_full {
            (occupied * 3 / 4).clamp(1, self.by_usage)
        } else {
            self.max.min(self.by_usage + self.max.div_ceil(8))
        };
    }

    /// Whether a timeout leaves so little of the sandbox that it is replaced at once. `active` counts
    /// the invocations that still run and the requests for events.
    pub(crate) fn is_exhausted(&self, abandoned: u32, active: u32) -> bool {
        active == 0 || 2 * abandoned > self.max
    }
}

/// Whether `used` is close to `limit`.
pub(crate) fn is_full(used: u64, limit: u64) -> bool {
    used * 100 >= limit * FULL_PERCENT
}

/// Divides a sandbox's busy time among its invocations, as in processor sharing: each of `n`
/// concurrent invocations pays for an `n`th of the time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BusyClock {
    at_us: u64,
    /// The share of an invocation that ran since the start, in nanoseconds.
    share_ns: u64,
    /// The amount by which rounding up has overcharged the invocations so far.
    credit_ns: u64,
}

impl BusyClock {
    /// Adds the time in which `running` invocations ran. Returns the reading for [`Self::bill`].
    pub(crate) fn advance(&mut self, now_us: u64, running: usize) -> u64 {
        let elapsed_ns = now_us.saturating_sub(self.at_us) * 1_000;
        self.share_ns += elapsed_ns.checked_div(running as u64).unwrap_or(0);
        self.at_us = self.at_us.max(now_us);
        self.share_ns
    }

    /// Returns the milliseconds for an invocation that began at the reading `since_ns`. All results
    /// add up to the busy time, rounded up once.
    pub(crate) fn bill(&mut self, since_ns: u64) -> u64 {
        let owed_ns = self.share_ns - since_ns;
        let billed_ms = owed_ns.saturating_sub(self.credit_ns).div_ceil(1_000_000);
        self.credit_ns = self.credit_ns + billed_ms * 1_000_000 - owed_ns;
        billed_ms
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_runtime_that_asks_for_one_event_at_a_time_gets_one() {
        let mut limit = SlotLimit::new(16, 16);
        let is_serial = [(); 4].map(|()| {
            limit.on_poll(1);
            limit.on_response()
        });
        assert_eq!(is_serial, [false, false, true, false]);
        limit.on_stall(0);
        limit.on_poll(1);
        assert_eq!((limit.current(), limit.expected()), (1, 1));

        let mut next = SlotLimit::new(16, limit.expected());
        assert_eq!(next.current(), 1);
        next.on_poll(2);
        assert_eq!((next.current(), next.expected()), (16, 16));
    }

    #[test]
    fn a_runtime_that_stalls_gets_its_slots_back_when_it_asks_again() {
        let mut limit = SlotLimit::new(64, 64);
        limit.on_poll(2);
        limit.on_stall(10);
        assert_eq!((limit.current(), limit.expected()), (10, 64));
        let limits = [10, 11, 23, 47].map(|demand| {
            limit.on_poll(demand);
            limit.current()
        });
        assert_eq!(limits, [10, 22, 46, 64]);
    }

    #[test]
    fn a_full_sandbox_accepts_less_and_recovers_in_eight_seconds() {
        let mut limit = SlotLimit::new(64, 64);
        let limits = [40, 60, 1, 0].map(|occupied| {
            limit.on_usage(true, occupied);
            limit.current()
        });
        assert_eq!(limits, [30, 30, 1, 1]);
        (0..8).for_each(|_| limit.on_usage(false, 0));
        assert_eq!(limit.current(), 64);
    }

    #[test]
    fn concurrent_invocations_split_their_common_time() {
        let mut clock = BusyClock::default();
        let first = clock.advance(1_000_000, 0);
        let second = clock.advance(1_100_000, 1);
        clock.advance(1_300_000, 2);
        assert_eq!(clock.bill(first), 200);
        clock.advance(1_350_000, 1);
        assert_eq!(clock.bill(second), 150);
    }

    proptest! {
        #[test]
        fn the_bills_add_up_to_the_busy_time(steps in prop::collection::vec((0..5_000_u64, any::<bool>(), any::<usize>()), 0..300)) {
            let (mut clock, mut running) = (BusyClock::default(), Vec::new());
            let (mut now_us, mut busy_us, mut billed_ms) = (0, 0, 0);
            for (pause_us, is_start, choice) in steps {
                now_us += pause_us;
                busy_us += if running.is_empty() { 0 } else { pause_us };
                let reading = clock.advance(now_us, running.len());
                if is_start || running.is_empty() {
                    running.push(reading);
                } else {
                    billed_ms += clock.bill(running.swap_remove(choice % running.len()));
                }
            }
            billed_ms += running.into_iter().map(|since| clock.bill(since)).sum::<u64>();
            prop_assert!((billed_ms * 1_000).abs_diff(busy_us) < 1_000);
        }
    }
}
