//! The timeouts after which a controller believes that its leader is lost. All times are derived
//! from the duration of a log flush. Each controller measures that time when it starts, and
//! continuously after that. The times are short on fast disks and longer on slow ones, but never
//! longer than a user waits.
//!
//! ```text
//! last leader heartbeat           lease over          votes asked for            votes in, first entry durable
//!         |------- lease_ms --------|--- vote_ms ..lease_ms ---|--- ~4 flushes ---|
//!         |-------------------- leader_timeout_ms at least ----------|
//! ```
//!
//! A vote takes two flushes (the candidate's and the voter's) and may last
//! [`ElectionTiming::vote_ms`]. A flush or other work of its machine can delay a controller. It
//! then misses heartbeats of a healthy leader. So the longest pause between two heartbeats is
//! measured too. A controller asks for votes only after a silence of at least three times that
//! pause.
//!
//! The first measurements set the lease and the random waits, since Raft cannot change these while
//! it runs. Later measurements set the shortest silence before a vote. On a fast machine, votes are
//! requested 850 to 1,200 ms after the last heartbeat. On the slowest one, this takes 1,350 to
//! 1,700 ms.
//!
//! These are the default times. [`TimingOptions::election_ms`] stretches the lease and the random
//! waits in proportion.
//!
//! Shorter times were tried: leases of 400 and 500 ms, and 150 ms for a vote. Where ten processes
//! waited for each processor, responses took longer than that. Leaders lost their leases and votes
//! were not counted. Elections of such a cluster continued for 20 s at a time.

use hearth_core::ids::MonotonicMs;

/// The default of [`TimingOptions::heartbeat_ms`].
const HEARTBEAT_MS: u64 = 100;
/// The default and the minimum of [`TimingOptions::election_ms`]: a lease and a vote.
const ELECTION_MS: u64 = 2 * VOTE_MIN_MS + SPREAD_MS;
/// The network round trip of a vote request on a busy host, milliseconds. A vote takes this long
/// plus two log flushes.
const VOTE_WAY_MS: u64 = 100;
/// The bounds of [`ElectionTiming::vote_ms`], milliseconds.
const VOTE_MIN_MS: u64 = 250;
const VOTE_MAX_MS: u64 = 500;
/// The width of the range of random election timeouts, from `vote_ms` to `lease_ms`, in
/// milliseconds. It is wide enough that one candidate usually starts well before the others.
const SPREAD_MS: u64 = 350;
/// How long a leader that has lost its majority stays silent, as a multiple of the lease. Its
/// followers may have heard from it until its lease ended. Before they can elect a new leader, they
/// must wait for that lease, a random election timeout, and perhaps a second one. An earlier
/// heartbeat would restart these waits.
const PROBE_LEASES: u64 = 3;
/// Upper bound on how long a controller waits without a heartbeat before it starts an election,
/// milliseconds, however high the measured latencies are.
const TIMEOUT_MAX_MS: u64 = 1_200;
/// Length of a measurement window, milliseconds. A measurement is remembered for between one and
/// two windows.
const WINDOW_MS: u64 = 10_000;

/// The time without a new log entry after which a Raft group is idle, milliseconds.
const IDLE_AFTER_MS: u64 = 2_000;

/// Returns the interval of a leader's heartbeats, `quiet_ms` after its last log entry. An idle group
/// has half as many, if three still fit into a lease. A follower's timeout counts from the last
/// heartbeat, so a longer interval does not delay an election.
pub(crate) fn heartbeat_interval_ms(heartbeat_ms: u64, lease_ms: u64, quiet_ms: u64) -> u64 {
    let idle_ms = 2 * heartbeat_ms;
    if quiet_ms >= IDLE_AFTER_MS && 3 * idle_ms <= lease_ms {
        idle_ms
    } else {
        heartbeat_ms
    }
}

/// The operator's choice of Raft's times, milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimingOptions {
    /// The interval between a leader's heartbeats. It is also the timeout for a heartbeat's
    /// response, so it must be long enough for a slow response.
    pub heartbeat_ms: u64,
    /// The shortest time from the last heartbeat to an election.
    pub election_ms: u64,
}

impl Default for TimingOptions {
    fn default() -> Self {
        Self {
            heartbeat_ms: HEARTBEAT_MS,
            election_ms: ELECTION_MS,
        }
    }
}

impl TimingOptions {
    /// Returns the problem of `election_ms`, if it has one.
    pub(crate) fn validate(self) -> Result<(), &'static str> {
        if !(ELECTION_MS..=60_000).contains(&self.election_ms) {
            return Err("must be 850ms to 60s");
        }
        if !(20..=self.election_ms / 4).contains(&self.heartbeat_ms) {
            return Err(
                "must be at least four times raft.heartbeat_interval, which must be at least 20ms",
            );
        }
        Ok(())
    }

    /// Returns the election timeouts for a controller whose log flushes take up to `flush_ms`.
    pub(crate) fn for_flush(self, flush_ms: u64) -> ElectionTiming {
        let base = timing(flush_ms);
        let stretch = |ms: u64| ms.saturating_mul(self.election_ms) / ELECTION_MS;
        ElectionTiming {
            vote_ms: stretch(base.vote_ms),
            lease_ms: stretch(base.lease_ms),
            probe_ms: stretch(base.probe_ms),
        }
    }
}

/// Election timeouts, milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ElectionTiming {
    /// The minimum random wait between the end of the lease and an election. It is also the timeout
    /// of a vote request.
    pub(crate) vote_ms: u64,
    /// The leader's lease. A follower denies votes for this long after hearing from its leader, and
    /// a leader accepts no writes if it has not heard from a majority for this long. It is also the
    /// maximum random wait between the end of the lease and an election.
    pub(crate) lease_ms: u64,
    /// How long a leader that has lost its majority stays silent before it tries again, so that a
    /// controller with better connectivity can be elected.
    pub(crate) probe_ms: u64,
}

/// Returns the default election timeouts for a controller whose log flushes take up to `flush_ms`.
pub(crate) fn timing(flush_ms: u64) -> ElectionTiming {
    let vote_ms = flush_ms
        .saturating_mul(2)
        .saturating_add(VOTE_WAY_MS)
        .clamp(VOTE_MIN_MS, VOTE_MAX_MS);
    let lease_ms = vote_ms + SPREAD_MS;
    ElectionTiming {
        vote_ms,
        lease_ms,
        probe_ms: PROBE_LEASES * lease_ms,
    }
}

/// A controller's worst recent latencies, from which its election timeout is derived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RecentLatencies {
    /// Longest flush of the Raft log, milliseconds.
    pub(crate) flush_ms: u64,
    /// Longest pause between two heartbeats of one leader, milliseconds.
    pub(crate) gap_ms: u64,
}

/// Minimum time from a controller's start until it may start an election, milliseconds. The other
/// controllers may be about to elect a leader, or have one that will soon contact this controller.
/// An earlier vote request would needlessly end that leader's term.
pub(crate) const START_TIMEOUT_MS: u64 = 1_000;

/// Returns the minimum time without a heartbeat before a follower may start an election, whatever
/// its random wait is.
pub(crate) fn leader_timeout_ms(measured: RecentLatencies) -> u64 {
    let gaps = measured.gap_ms.saturating_mul(3);
    let flushes = measured.flush_ms.saturating_mul(2);
    gaps.saturating_add(flushes).min(TIMEOUT_MAX_MS)
}

/// Returns how long a controller must not start an election after it has voted, for itself or
/// another. The candidate needs this time to learn of the vote, persist its victory and announce
/// it. A new term in between would force all controllers to write their votes again.
pub(crate) fn after_vote_ms(measured: RecentLatencies) -> u64 {
    let flushes = measured.flush_ms.saturating_mul(3);
    flushes
        .saturating_add(2 * VOTE_WAY_MS)
        .clamp(VOTE_MIN_MS, TIMEOUT_MAX_MS)
}

/// The maximum of the recent measurements. It uses time windows, so that a single outlier is
/// forgotten after a while.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WindowedMax {
    since: MonotonicMs,
    current: u64,
    previous: u64,
}

impl WindowedMax {
    /// Adds a measurement.
    pub(crate) fn add(&mut self, value: u64, now: MonotonicMs) {
        self.rotate(now);
        self.current = self.current.max(value);
    }

    /// Returns the largest measurement of this window and the one before.
    pub(crate) fn get(&mut self, now: MonotonicMs) -> u64 {
        self.rotate(now);
        self.current.max(self.previous)
    }

    fn rotate(&mut self, now: MonotonicMs) {
        let age = now.since(self.since);
        if age < WINDOW_MS {
            return;
        }
        self.previous = if age < 2 * WINDOW_MS { self.current } else { 0 };
        self.current = 0;
        self.since = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_group_has_fewer_heartbeats_and_no_later_elections() {
        let lease_ms = timing(0).lease_ms;
        assert_eq!(heartbeat_interval_ms(100, lease_ms, 1_999), 100);
        assert_eq!(heartbeat_interval_ms(150, lease_ms, 2_000), 150);
        let gap_ms = heartbeat_interval_ms(HEARTBEAT_MS, lease_ms, 2_000);
        assert_eq!(gap_ms, 200);
        assert!(
            leader_timeout_ms(RecentLatencies {
                flush_ms: 75,
                gap_ms
            }) < ELECTION_MS
        );
    }

    #[test]
    fn the_options_stretch_the_timeouts_and_leave_room_for_heartbeats() {
        assert_eq!(TimingOptions::default().for_flush(90), timing(90));
        let options = |heartbeat_ms, election_ms| TimingOptions {
            heartbeat_ms,
            election_ms,
        };
        for election_ms in [850, 3_400, 59_500] {
            let slowest = options(election_ms / 4, election_ms);
            slowest.validate().unwrap();
            let times = slowest.for_flush(0);
            assert_eq!(times.lease_ms + times.vote_ms, election_ms);
            assert!(slowest.heartbeat_ms < times.vote_ms);
        }
        for (heartbeat_ms, election_ms) in [(0, 850), (300, 850), (100, 500), (100, 61_000)] {
            options(heartbeat_ms, election_ms).validate().unwrap_err();
        }
    }

    #[test]
    fn times_follow_the_disk_between_floor_and_ceiling() {
        let table = [
            (0, 250, 600),
            (75, 250, 600),
            (76, 252, 602),
            (150, 400, 750),
        ];
        for (flush, vote_ms, lease_ms) in table {
            let probe_ms = PROBE_LEASES * lease_ms;
            let expected = ElectionTiming {
                vote_ms,
                lease_ms,
                probe_ms,
            };
            assert_eq!(timing(flush), expected, "{flush}");
        }
        assert_eq!(timing(200), timing(u64::MAX));
    }

    /// For any flush duration, the timeouts must satisfy the conditions that openraft checks at
    /// startup, and must keep a fail-over within 1,700 ms.
    #[test]
    fn all_times_fit_each_other() {
        for flush in 0..1_000 {
            let times = timing(flush);
            assert!(HEARTBEAT_MS < times.vote_ms && times.vote_ms < times.lease_ms);
            assert!(times.probe_ms >= 2 * times.lease_ms);
            // The lease is long enough for a leader to miss five heartbeat responses without losing
            // it.
            assert!(times.lease_ms >= 6 * HEARTBEAT_MS);
            assert!(times.lease_ms + times.lease_ms <= 1_700);
        }
    }

    #[test]
    fn a_machine_that_keeps_up_waits_no_longer_than_its_draw() {
        let measured = |flush_ms, gap_ms| RecentLatencies { flush_ms, gap_ms };
        let soonest = timing(10).lease_ms + timing(10).vote_ms;
        assert!(leader_timeout_ms(measured(10, 125)) < soonest);
        assert_eq!(leader_timeout_ms(measured(20, 250)), 790);
        assert_eq!(leader_timeout_ms(measured(0, 20_000)), TIMEOUT_MAX_MS);
        assert_eq!(
            leader_timeout_ms(measured(u64::MAX, u64::MAX)),
            TIMEOUT_MAX_MS
        );
        assert_eq!(leader_timeout_ms(RecentLatencies::default()), 0);
        assert_eq!(after_vote_ms(measured(5, 100)), VOTE_MIN_MS);
        assert_eq!(after_vote_ms(measured(200, 100)), 800);
        assert_eq!(after_vote_ms(measured(9_000, 0)), TIMEOUT_MAX_MS);
    }

    #[test]
    fn the_worst_is_kept_for_a_while() {
        let mut worst = WindowedMax::default();
        let at = MonotonicMs;
        worst.add(7, at(5));
        worst.add(3, at(6));
        assert_eq!(worst.get(at(WINDOW_MS - 1)), 7);
        worst.add(2, at(WINDOW_MS));
        assert_eq!(worst.get(at(2 * WINDOW_MS - 1)), 7);
        assert_eq!(worst.get(at(2 * WINDOW_MS)), 2);
        assert_eq!(worst.get(at(9 * WINDOW_MS)), 0);
    }
}
