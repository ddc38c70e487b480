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
//! Shorter times were tried: leases of 400 and 500 ms, and 150 ms for a vote. Where ten processes
//! waited for each processor, responses took longer than that. Leaders lost their leases and votes
//! were not counted. Elections of such a cluster continued for 20 s at a time.

use hearth_core::ids::MonotonicMs;

/// The time between two heartbeats of a leader, milliseconds. It is also the leader's deadline for
/// the response, so it is not shorter than a slow response.
pub(crate) const HEARTBEAT_MS: u64 = 100;
/// The time of a vote besides its two flushes: the round trip on a busy machine. Milliseconds.
const VOTE_WAY_MS: u64 = 100;
/// The bounds of [`ElectionTiming::vote_ms`], milliseconds.
const VOTE_MIN_MS: u64 = 250;
const VOTE_MAX_MS: u64 = 500;
/// The difference between the lease and the time of a vote, milliseconds. Random waits differ by up
/// to this much, so that one candidate is usually first.
const SPREAD_MS: u64 = 350;
/// The silence of a leader that lost its majority, in leases. Its followers may have heard from it
/// as late as the end of its lease. They then wait for the lease, for their random wait, and
/// perhaps for a second one. An earlier heartbeat would restart all these waits.
const PROBE_LEASES: u64 = 3;
/// The longest silence that any controller waits for before it asks for votes, milliseconds. The
/// limit holds even after the worst measurements.
const TIMEOUT_MAX_MS: u64 = 1_200;
/// How long a measurement counts, milliseconds: between one and two times this value.
const WINDOW_MS: u64 = 10_000;

/// Election timeouts, milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ElectionTiming {
    /// The shortest random wait after the lease, and the longest time of a vote.
    pub(crate) vote_ms: u64,
    /// The lease. A follower that heard from its leader denies votes for this time. A leader that
    /// does not hear from a majority for this time accepts no writes. The lease is also the longest
    /// random wait after it.
    pub(crate) lease_ms: u64,
    /// The silence of a leader without a majority. A controller with better connections can be
    /// elected in this time. Then the leader tries again.
    pub(crate) probe_ms: u64,
}

/// Returns the times of a controller with flushes of up to `flush_ms`.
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

/// The recent measurements of a controller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RecentLatencies {
    /// Longest flush of its log, milliseconds.
    pub(crate) flush_ms: u64,
    /// Longest pause between two heartbeats of one leader, milliseconds.
    pub(crate) gap_ms: u64,
}

/// The shortest time from a controller's start until it asks for votes, milliseconds. At that time
/// the others may be about to elect a leader, or have one that will soon find this controller. A
/// vote request of the new controller would end a term that it does not know yet.
pub(crate) const START_TIMEOUT_MS: u64 = 1_000;

/// Returns the silence that a follower must have observed before it asks for votes, for any random
/// wait.
pub(crate) fn leader_timeout_ms(measured: RecentLatencies) -> u64 {
    let gaps = measured.gap_ms.saturating_mul(3);
    let flushes = measured.flush_ms.saturating_mul(2);
    gaps.saturating_add(flushes).min(TIMEOUT_MAX_MS)
}

/// Returns the time for which a controller requests no votes after it has cast one, to itself or
/// another. In this time the elected leader has to learn of the vote, persist that, and announce
/// it. Each new term in between makes all controllers write again.
pub(crate) fn after_vote_ms(measured: RecentLatencies) -> u64 {
    let flushes = measured.flush_ms.saturating_mul(3);
    flushes
        .saturating_add(2 * VOTE_WAY_MS)
        .clamp(VOTE_MIN_MS, TIMEOUT_MAX_MS)
}

/// The largest recent measurement. A single event is forgotten after a while.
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

    /// The conditions that openraft checks at its start, and the longest wait of a user.
    #[test]
    fn all_times_fit_each_other() {
        for flush in 0..1_000 {
            let times = timing(flush);
            assert!(HEARTBEAT_MS < times.vote_ms && times.vote_ms < times.lease_ms);
            assert!(times.probe_ms >= 2 * times.lease_ms);
            // A leader may lose five heartbeat responses before it doubts its majority.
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
