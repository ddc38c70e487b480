//! Worker health: a gateway's assessment of whether a worker keeps up, based on the worker's own
//! responses. Only the platform's share counts. It is the time until an invocation is acknowledged,
//! or until its response if it is short, and the regularity of heartbeats. The run time of a
//! function is up to the user and does not count.
//!
//! ```text
//!                slow, and it can be spared           well for a while
//!     Healthy ---------------------------> Ejected --------------------> Probing --> Healthy
//!       ^                                    ^                              |   well for longer
//!       +------ cannot be spared any more ---+------------- slow -----------+
//! ```
//!
//! The second rule here is the lease under which a worker starts invocations. A worker that was
//! stopped finds old frames when it resumes. Another worker may run their invocations sooner, or no
//! client waits for them any more. So a worker starts an invocation only if the gateway
//! acknowledged a heartbeat that was sent within the lease. It rejects the frames that it reads
//! without a lease, and a rejected invocation definitely did not run. A missing acknowledgement
//! proves nothing: it may be on its way.
//!
//! The gateway sets the interval of the heartbeats, from the number of its workers
//! ([`HeartbeatInterval`]). A thousand workers with ten heartbeats a second each would keep a core
//! busy with nothing else.

use std::cmp::Reverse;

use crate::Backoff;
use crate::ids::{MonotonicMs, NodeId};

/// The shortest interval between a worker's heartbeats to a gateway, in milliseconds. Workers use
/// it until the gateway requests another interval.
pub const HEARTBEAT_MS: u64 = 100;

/// The longest interval between heartbeats, in milliseconds. It is bounded so that gateways stop
/// sending to a frozen worker within two seconds.
const HEARTBEAT_MAX_MS: u64 = 500;

/// The length of a worker's lease, in heartbeat intervals. A worker may start invocations for this
/// long after it sent the newest heartbeat that the gateway acknowledged. Four intervals are enough
/// that a short scheduling delay does not end the lease.
const LEASE_HEARTBEATS: u64 = 4;

/// The lease at the shortest time between heartbeats, milliseconds.
pub const LEASE_MS: u64 = HEARTBEAT_MS * LEASE_HEARTBEATS;

/// The target for the number of heartbeats that a gateway receives per second from all workers. It
/// is exceeded only if the interval would otherwise be longer than [`HEARTBEAT_MAX_MS`]. This many
/// heartbeats and their replies cost a tenth of a core.
const HEARTBEATS_PER_S: u64 = 2_000;

/// The interval of a worker's heartbeats to a gateway, and the lease that a reply grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeartbeatInterval {
    /// The time between two heartbeats, milliseconds.
    pub interval_ms: u64,
    /// The length of the lease from the sending of a heartbeat, milliseconds.
    pub lease_ms: u64,
}

impl Default for HeartbeatInterval {
    fn default() -> Self {
        Self::of_interval(HEARTBEAT_MS)
    }
}

impl HeartbeatInterval {
    fn of_interval(interval_ms: u64) -> Self {
        Self {
            interval_ms,
            lease_ms: interval_ms * LEASE_HEARTBEATS,
        }
    }

    /// Returns the interval that a gateway with this number of workers asks for.
    pub fn for_worker_count(count: usize) -> Self {
        let count = u64::try_from(count).unwrap_or(u64::MAX);
        let expected = count.saturating_mul(1_000) / HEARTBEATS_PER_S;
        Self::of_interval(expected.clamp(HEARTBEAT_MS, HEARTBEAT_MAX_MS))
    }

    /// Returns the heartbeat interval that a gateway requested, clamped to the valid range.
    pub fn requested(interval_ms: u64) -> Self {
        Self::of_interval(interval_ms.clamp(HEARTBEAT_MS, HEARTBEAT_MAX_MS))
    }
}

/// The time that a gateway waits beyond the lease, because clocks differ. Milliseconds.
const LEASE_MARGIN_MS: u64 = 100;

/// The lag at or above which a worker counts as slow, even if the other workers are slow too.
/// Milliseconds.
const SLOW_MS: u64 = 250;

/// The lag below which a worker never counts as slow, even if the other workers are much faster.
/// Milliseconds.
const OUTLIER_MIN_MS: u64 = 50;

/// A worker is a slow outlier if its lag is this many times the median lag of the other workers.
const OUTLIER_FACTOR: u64 = 5;

/// The minimum number of recently measured workers from which the typical acknowledgement delay is
/// computed, so that a few slow workers cannot dominate it.
const USUAL_WORKERS_MIN: usize = 8;

/// The time for which the delay of an acknowledgement counts as recent, milliseconds.
const RECENT_MS: u64 = 1_000;

/// The largest lag that is tolerated because the typical delay of all busy workers is just as high,
/// in milliseconds.
const EXCUSED_MAX_MS: u64 = 1_000;

/// How long an ejected worker must look healthy before it gets probe invocations.
/// The time doubles each time the worker is ejected again.
const REST: Backoff = Backoff::from_millis(250, 8_000);

/// The time that a worker must be healthy while it is probed, before the gateway trusts it again.
/// Milliseconds.
const PROBE_MS: u64 = 500;

/// How long a worker must be healthy before its earlier ejections are forgotten, in milliseconds.
const FORGIVEN_AFTER_MS: u64 = 30_000;

/// The interval at which a worker checks for running invocations to acknowledge, in milliseconds.
/// Each check acknowledges those that were already running at the previous check. For a shorter
/// invocation, the response serves as the acknowledgement.
pub const TAKEN_CHECK_MS: u64 = 4;

// A healthy worker acknowledges an invocation within two checks. That delay must be so far below
// the outlier threshold that it cannot make a worker look slow.
const _: () = assert!(2 * TAKEN_CHECK_MS * OUTLIER_FACTOR < OUTLIER_MIN_MS);

/// The health of a worker, which decides whether a gateway sends to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WorkerHealth {
    /// The worker gets invocations like any other.
    #[default]
    Healthy,
    /// The worker gets one invocation at a time, as a test.
    Probing,
    /// The worker gets no invocations.
    Ejected,
}

/// A gateway's measurements of a worker's response times on one stream. Averages are kept in
/// sixteenths of a millisecond.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResponseStats {
    heard_at: MonotonicMs,
    /// The time of the last heartbeat, or `None` before the first. A worker in the gateway's
    /// process sends no heartbeats, so for it this stays `None`.
    heartbeat_at: Option<MonotonicMs>,
    /// The latest expiry time of any lease that the gateway's heartbeat replies have granted.
    lease_until: MonotonicMs,
    /// The heartbeat intervals that the gateway requested in its last two replies. The worker may
    /// be using either one.
    intervals: [HeartbeatInterval; 2],
    lateness: u64,
    taken: u64,
    /// Whether acknowledgements arrived since the last heartbeat.
    is_sampled: bool,
    /// The time of the last acknowledgement, and its delay in milliseconds.
    last_delay: Option<(MonotonicMs, u64)>,
}

impl ResponseStats {
    /// Starts the measurements of a new stream.
    pub fn new(now: MonotonicMs) -> Self {
        Self {
            heard_at: now,
            heartbeat_at: None,
            lease_until: now,
            intervals: [HeartbeatInterval::default(); 2],
            lateness: 0,
            taken: 0,
            is_sampled: false,
            last_delay: None,
        }
    }

    /// Records that a frame arrived.
    pub fn on_frame(&mut self, now: MonotonicMs) {
        self.heard_at = now;
    }

    /// Records a heartbeat. The gateway replies immediately and requests this interval.
    pub fn on_heartbeat(&mut self, interval: HeartbeatInterval, now: MonotonicMs) {
        if let Some(before) = self.heartbeat_at {
            let late = now.since(before).saturating_sub(self.late_after_ms());
            self.lateness = average(self.lateness, late, 4);
        }
        // Let the old measurements decay if there are no new ones, because a worker that gets no
        // invocations cannot be measured.
        if !std::mem::take(&mut self.is_sampled) {
            self.taken = average(self.taken, 0, 4);
        }
        self.heartbeat_at = Some(now);
        self.lease_until = self.lease_until.max(now.plus(interval.lease_ms));
        self.intervals = [self.intervals[1], interval];
    }

    /// Returns the gap between two heartbeats beyond which a worker counts as late. A busy machine
    /// occasionally delays all heartbeats. At the shortest interval that affects every worker, so
    /// none stands out. At a longer interval it affects only the workers whose heartbeat was due,
    /// so longer intervals get extra tolerance.
    fn late_after_ms(&self) -> u64 {
        let interval_ms = self.intervals[0]
            .interval_ms
            .max(self.intervals[1].interval_ms);
        interval_ms + interval_ms.saturating_sub(HEARTBEAT_MS) / 2
    }

    /// Records the time from sending an invocation to its acknowledgement, milliseconds.
    pub fn on_acknowledged(&mut self, after_ms: u64) {
        self.taken = average(self.taken, after_ms, 8);
        self.is_sampled = true;
        self.last_delay = Some((self.heard_at, after_ms));
    }

    /// Returns the delay of the last acknowledgement in milliseconds, if that is recent.
    pub fn recent_delay_ms(&self, now: MonotonicMs) -> Option<u64> {
        let (at, delay_ms) = self.last_delay?;
        (now.since(at) < RECENT_MS).then_some(delay_ms)
    }

    /// Records the time from sending an invocation to its response, when there was no earlier
    /// acknowledgement. The run time of the function does not count as lag.
    pub fn on_response(&mut self, after_ms: u64, ran_ms: u64) {
        self.on_acknowledged(after_ms.saturating_sub(ran_ms));
    }

    /// Whether the worker sends heartbeats and acknowledgements.
    pub fn sends_heartbeats(&self) -> bool {
        self.heartbeat_at.is_some()
    }

    /// Whether the worker's lease has definitely expired, whatever the state of the worker and the
    /// network. The worker then cannot start any invocation that it has not read yet.
    pub fn is_lease_expired(&self, now: MonotonicMs) -> bool {
        self.sends_heartbeats() && now.0 >= self.lease_until.plus(LEASE_MARGIN_MS).0
    }

    /// Returns how far the worker is behind with its heartbeats and acknowledgements, in
    /// milliseconds. `oldest_untaken_ms` is the age of the oldest invocation that was sent in full
    /// and is not acknowledged.
    pub fn lag_ms(&self, oldest_untaken_ms: u64, now: MonotonicMs) -> u64 {
        if !self.sends_heartbeats() {
            return 0;
        }
        let silent = now
            .since(self.heard_at)
            .saturating_sub(self.late_after_ms());
        let averages = self.lateness.max(self.taken) / 16;
        oldest_untaken_ms.max(silent).max(averages)
    }
}

/// Updates a moving average over about `weight` samples. The average is in sixteenths of a
/// millisecond.
fn average(before: u64, sample_ms: u64, weight: u64) -> u64 {
    let sample = sample_ms.saturating_mul(16);
    (before.saturating_mul(weight - 1)).saturating_add(sample) / weight
}

/// The lease that one gateway's heartbeat replies grant, on the worker's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lease(Option<MonotonicMs>);

impl Lease {
    /// Records that the gateway replied to the heartbeat sent at `sent_at`.
    pub fn on_reply(&mut self, sent_at: MonotonicMs, interval: HeartbeatInterval) {
        self.0 = self.0.max(Some(sent_at.plus(interval.lease_ms)));
    }

    /// Whether a worker may start an invocation that it reads at `now`.
    pub fn holds(self, now: MonotonicMs) -> bool {
        self.0.is_some_and(|until| now.0 < until.0)
    }
}

/// A worker's health and its history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HealthRecord {
    /// The current health.
    pub health: WorkerHealth,
    since: MonotonicMs,
    /// The start of the current period in which the worker has not been slow.
    well_since: Option<MonotonicMs>,
    relapses: u32,
}

/// A worker's inputs to the next health evaluation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HealthSample {
    pub worker: NodeId,
    /// The record after the last evaluation.
    pub record: HealthRecord,
    /// See [`ResponseStats::lag_ms`].
    pub lag_ms: u64,
    /// See [`ResponseStats::recent_delay_ms`].
    pub recent_delay_ms: Option<u64>,
    /// Whether the worker is finishing its work and accepts no more.
    pub is_draining: bool,
}

/// Updates the health of all workers that are connected to a gateway, and reorders `cases`.
///
/// Draining workers cannot replace an ejected one, so they are compared only with each other. Of
/// each kind, at most half are ejected, those with the largest lag. So a problem of the gateway
/// itself or of the whole network ejects no worker for long, and the only worker that accepts work
/// always gets invocations.
pub fn evaluate_health(cases: &mut [HealthSample], now: MonotonicMs) {
    cases.sort_by_key(|case| (case.is_draining, Reverse(case.lag_ms), case.worker));
    for peers in cases.chunk_by_mut(|a, b| a.is_draining == b.is_draining) {
        evaluate_peers(peers, now);
    }
}

/// Compares workers that can replace each other. `cases` are sorted by lag, the largest first.
fn evaluate_peers(cases: &mut [HealthSample], now: MonotonicMs) {
    let lags: Vec<u64> = cases.iter().map(|case| case.lag_ms).collect();
    let excused_ms = excused_ms(cases);
    let mut spared = cases.len() / 2;
    for (index, case) in cases.iter_mut().enumerate() {
        let is_slow = case.lag_ms >= excused_ms && is_slow(&lags, index);
        case.record.note(is_slow, now);
        let wants_out = match case.record.health {
            WorkerHealth::Healthy | WorkerHealth::Probing => is_slow,
            WorkerHealth::Ejected => is_slow || !case.record.is_rested(now),
        };
        if wants_out && spared > 0 {
            spared -= 1;
            case.record.eject(now);
        } else {
            case.record.admit(wants_out, now);
        }
    }
}

/// Returns the lag up to which no worker counts as slow because all busy workers are that late,
/// which means that the gateway or the network is overloaded. Without this allowance, any worker
/// with an invocation would look slow compared to the idle ones, which have no lag. Ejecting it
/// would move permits and start sandboxes, and so add to the load.
fn excused_ms(cases: &[HealthSample]) -> u64 {
    let mut delays: Vec<u64> = cases.iter().filter_map(|c| c.recent_delay_ms).collect();
    if delays.len() < USUAL_WORKERS_MIN {
        return 0;
    }
    delays.sort_unstable();
    let usual_ms = delays[(delays.len() - 1) / 2];
    usual_ms.saturating_mul(OUTLIER_FACTOR).min(EXCUSED_MAX_MS)
}

/// Whether a worker is slow. `lags` are sorted, the largest first.
fn is_slow(lags: &[u64], index: usize) -> bool {
    let lag = lags[index];
    if lag >= SLOW_MS {
        return true;
    }
    // Take the median lag of the other workers. Of two middle values use the lower one, because
    // with only two other workers, one of them may be slow as well.
    let middle = (lags.len() - 1) / 2;
    let Some(median) = lags.get(if middle < index { middle } else { middle + 1 }) else {
        return false;
    };
    lag >= OUTLIER_MIN_MS && lag >= median.saturating_mul(OUTLIER_FACTOR)
}

impl HealthRecord {
    fn note(&mut self, is_slow: bool, now: MonotonicMs) {
        if is_slow {
            self.well_since = None;
        } else if self.well_since.is_none() {
            self.well_since = Some(now);
        }
        let is_forgiven = self
            .well_since
            .is_some_and(|since| now.since(since) >= FORGIVEN_AFTER_MS);
        if is_forgiven {
            self.relapses = 0;
        }
    }

    fn well_ms(&self, now: MonotonicMs) -> u64 {
        self.well_since.map_or(0, |since| now.since(since))
    }

    fn is_rested(&self, now: MonotonicMs) -> bool {
        let doublings = self.relapses.saturating_sub(1);
        self.well_since.is_some() && self.well_ms(now) >= REST.delay_ms(doublings)
    }

    fn eject(&mut self, now: MonotonicMs) {
        if self.health != WorkerHealth::Ejected {
            self.relapses = self.relapses.saturating_add(1);
            self.become_now(WorkerHealth::Ejected, now);
        }
    }

    /// Moves a worker that is not to be ejected towards `Healthy`. If `cannot_be_spared` is set,
    /// the worker is or recently was slow but the others are worse, so it becomes healthy without
    /// probing.
    fn admit(&mut self, cannot_be_spared: bool, now: MonotonicMs) {
        let next = match self.health {
            _ if cannot_be_spared => WorkerHealth::Healthy,
            WorkerHealth::Ejected => WorkerHealth::Probing,
            WorkerHealth::Probing if now.since(self.since) >= PROBE_MS => WorkerHealth::Healthy,
            WorkerHealth::Probing => WorkerHealth::Probing,
            WorkerHealth::Healthy => WorkerHealth::Healthy,
        };
        if next != self.health {
            self.become_now(next, now);
        }
    }

    fn become_now(&mut self, health: WorkerHealth, now: MonotonicMs) {
        self.health = health;
        self.since = now;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn cases(lags: &[u64]) -> Vec<HealthSample> {
        (1..)
            .zip(lags)
            .map(|(id, lag_ms)| HealthSample {
                worker: NodeId(id),
                record: HealthRecord::default(),
                lag_ms: *lag_ms,
                recent_delay_ms: None,
                is_draining: false,
            })
            .collect()
    }

    /// Returns the ids of the ejected workers after one evaluation.
    fn ejected(mut cases: Vec<HealthSample>) -> Vec<u64> {
        evaluate_health(&mut cases, MonotonicMs(0));
        let mut ids: Vec<u64> = cases
            .iter()
            .filter(|case| case.record.health == WorkerHealth::Ejected)
            .map(|case| case.worker.0)
            .collect();
        ids.sort_unstable();
        ids
    }

    #[test]
    fn table_of_judgements() {
        let table: [(&str, &[u64], &[u64]); 9] = [
            ("nobody", &[], &[]),
            ("the only one stays", &[9_000], &[]),
            ("all are well", &[0, 3, 20, 40], &[]),
            ("one is stopped", &[0, 400], &[2]),
            ("one lags far behind the others", &[4, 60, 5], &[2]),
            ("all are loaded alike", &[80, 100, 120], &[]),
            ("both are stopped: the worse goes", &[300, 900], &[2]),
            (
                "three of four are stopped: half go",
                &[600, 0, 900, 700],
                &[3, 4],
            ),
            ("noise is not lag", &[0, 49], &[]),
        ];
        for (name, lags, expected) in table {
            assert_eq!(ejected(cases(lags)), expected, "{name}");
        }
    }

    #[test]
    fn draining_workers_are_compared_only_with_each_other() {
        let ejected_of = |serving: &[u64], draining: &[u64]| {
            let mut all = cases(&[serving, draining].concat());
            for case in &mut all[serving.len()..] {
                case.is_draining = true;
            }
            ejected(all)
        };
        assert!(ejected_of(&[400], &[0, 0]).is_empty());
        assert!(ejected_of(&[80, 100], &[0, 0]).is_empty());
        assert_eq!(ejected_of(&[0, 400], &[900, 0]), [2, 3]);
    }

    #[test]
    fn workers_at_work_are_not_slow_only_because_most_others_are_idle() {
        let ejected_of_100 = |at_work: &[(usize, u64)]| {
            let mut all = cases(&[0; 100]);
            let lags = at_work.iter().flat_map(|(count, lag)| vec![*lag; *count]);
            for (case, lag_ms) in all.iter_mut().zip(lags) {
                (case.lag_ms, case.recent_delay_ms) = (lag_ms, Some(lag_ms));
            }
            evaluate_health(&mut all, MonotonicMs(0));
            let is_ejected = |case: &&HealthSample| case.record.health == WorkerHealth::Ejected;
            all.iter().filter(is_ejected).count()
        };
        assert_eq!(ejected_of_100(&[(20, 90)]), 0, "all are late alike");
        assert_eq!(ejected_of_100(&[(20, 90), (2, 450)]), 2, "two lag far more");
        assert_eq!(ejected_of_100(&[(12, 1), (8, 90)]), 8, "most are quick");
        assert_eq!(ejected_of_100(&[(7, 90)]), 7, "too few to be the rule");
        assert_eq!(
            ejected_of_100(&[(20, 600), (1, 1_000)]),
            1,
            "one is stopped"
        );
    }

    #[test]
    fn the_delay_of_an_acknowledgement_counts_for_a_second() {
        let mut responses = ResponseStats::new(MonotonicMs(0));
        assert_eq!(responses.recent_delay_ms(MonotonicMs(0)), None);
        responses.on_frame(MonotonicMs(500));
        responses.on_response(90, 20);
        assert_eq!(responses.recent_delay_ms(MonotonicMs(1_499)), Some(70));
        assert_eq!(responses.recent_delay_ms(MonotonicMs(1_500)), None);
    }

    /// Two workers that are evaluated every 50 ms. The second has a given lag.
    struct WorkerPair {
        cases: Vec<HealthSample>,
        now: MonotonicMs,
    }

    impl WorkerPair {
        fn new() -> Self {
            Self {
                cases: cases(&[0, 0]),
                now: MonotonicMs(0),
            }
        }

        fn second(&mut self) -> &mut HealthSample {
            let second = self.cases.iter_mut().find(|case| case.worker.0 == 2);
            second.expect("there are two")
        }

        /// Returns the milliseconds until the second worker has this health.
        fn until(&mut self, health: WorkerHealth, lag_ms: u64) -> u64 {
            let started = self.now;
            for _ in 0..1_000 {
                self.second().lag_ms = lag_ms;
                evaluate_health(&mut self.cases, self.now);
                if self.second().record.health == health {
                    return self.now.since(started);
                }
                self.now = self.now.plus(50);
            }
            panic!("never {health:?}");
        }
    }

    #[test]
    fn a_worker_that_is_well_again_is_probed_and_then_trusted() {
        let mut two = WorkerPair::new();
        assert_eq!(two.until(WorkerHealth::Ejected, 300), 0);
        assert_eq!(two.until(WorkerHealth::Probing, 0), REST.delay_ms(0));
        assert_eq!(two.until(WorkerHealth::Healthy, 0), PROBE_MS);
    }

    #[test]
    fn repeated_ejections_double_the_rest_until_a_healthy_period() {
        let mut two = WorkerPair::new();
        let mut rests = Vec::new();
        for _ in 0..8 {
            two.until(WorkerHealth::Ejected, 300);
            rests.push(two.until(WorkerHealth::Probing, 0));
        }
        assert_eq!(rests, [250, 500, 1_000, 2_000, 4_000, 8_000, 8_000, 8_000]);
        two.until(WorkerHealth::Healthy, 0);
        let later = two.now.plus(FORGIVEN_AFTER_MS);
        while two.now < later {
            evaluate_health(&mut two.cases, two.now);
            two.now = two.now.plus(50);
        }
        two.until(WorkerHealth::Ejected, 300);
        assert_eq!(two.until(WorkerHealth::Probing, 0), REST.delay_ms(0));
    }

    #[test]
    fn only_a_worker_with_heartbeats_can_lag() {
        let mut responses = ResponseStats::new(MonotonicMs(0));
        assert_eq!(responses.lag_ms(9_000, MonotonicMs(9_000)), 0);
        responses.on_heartbeat(HeartbeatInterval::default(), MonotonicMs(1_000));
        responses.on_frame(MonotonicMs(1_000));
        assert_eq!(responses.lag_ms(0, MonotonicMs(1_100)), 0);
        assert_eq!(responses.lag_ms(0, MonotonicMs(1_350)), SLOW_MS);
        assert_eq!(responses.lag_ms(260, MonotonicMs(1_010)), 260);
    }

    /// A worker without enough CPU time still responds, but late.
    #[test]
    fn late_responses_show_in_the_averages_and_fade() {
        let mut responses = ResponseStats::new(MonotonicMs(0));
        let mut now = MonotonicMs(0);
        for _ in 0..20 {
            now = now.plus(HEARTBEAT_MS + 80);
            responses.on_frame(now);
            responses.on_heartbeat(HeartbeatInterval::default(), now);
            responses.on_acknowledged(120);
        }
        assert!(
            (100..=120).contains(&responses.lag_ms(0, now)),
            "{responses:?}"
        );
        for _ in 0..20 {
            now = now.plus(HEARTBEAT_MS);
            responses.on_frame(now);
            responses.on_heartbeat(HeartbeatInterval::default(), now);
        }
        assert!(responses.lag_ms(0, now) < 5, "{responses:?}");
    }

    /// Short invocations are acknowledged only by their responses.
    #[test]
    fn responses_that_come_late_show_and_the_time_of_the_function_does_not() {
        let (late, long) = ((120, 2), (120, 120));
        let lag_after = |(after_ms, ran_ms)| {
            let mut responses = ResponseStats::new(MonotonicMs(0));
            responses.on_heartbeat(HeartbeatInterval::default(), MonotonicMs(0));
            for _ in 0..40 {
                responses.on_response(after_ms, ran_ms);
            }
            responses.lag_ms(0, MonotonicMs(0))
        };
        assert!((100..=120).contains(&lag_after(late)));
        assert_eq!(lag_after(long), 0);
    }

    proptest! {
        #[test]
        fn at_most_half_are_ejected_whatever_happens(
            rounds in prop::collection::vec(prop::collection::vec(0_u64..1_000, 1..9), 1..20),
        ) {
            let mut known = cases(&[0; 8]);
            for (round, lags) in (0_u64..).zip(&rounds) {
                let mut now: Vec<HealthSample> = known.iter().take(lags.len()).copied().collect();
                for (case, lag) in now.iter_mut().zip(lags) {
                    case.lag_ms = *lag;
                }
                evaluate_health(&mut now, MonotonicMs(round * 50));
                let out = now.iter().filter(|c| c.record.health == WorkerHealth::Ejected).count();
                prop_assert!(out <= now.len() / 2);
                for case in now {
                    let retained = known.iter_mut().find(|k| k.worker == case.worker);
                    *retained.expect("known") = case;
                }
            }
        }

        /// Tests the most important property: an invocation that was given to another worker is
        /// never also started by the first. This holds for any delays of heartbeats, replies and
        /// frames, and for any intervals. The test uses the gateway's clock as real time, and the
        /// worker's clock has an offset.
        #[test]
        fn an_invocation_given_to_another_worker_never_begins_here(
            offset in 0_u64..1_000_000,
            heartbeats in prop::collection::vec((0_u64..3_000, 0_u64..2_000, 0_u64..2_000, 0_usize..2_000), 1..4),
            given_away_at in 0_u64..9_000,
            read_after in 0_u64..10_000,
        ) {
            let given_away = MonotonicMs(given_away_at);
            let read = MonotonicMs(given_away_at + read_after);
            let (mut responses, mut lease) = (ResponseStats::new(MonotonicMs(0)), Lease::default());
            let (mut sent, mut came) = (0, 0);
            for (gap, delay, response_delay, workers) in heartbeats {
                sent += gap;
                // Frames arrive in order, as on a stream.
                came = came.max(sent + delay);
                if came > given_away_at {
                    break;
                }
                let interval = HeartbeatInterval::for_worker_count(workers);
                responses.on_heartbeat(interval, MonotonicMs(came));
                if came + response_delay <= read.0 {
                    lease.on_reply(MonotonicMs(sent + offset), HeartbeatInterval::requested(interval.interval_ms));
                }
            }
            if responses.sends_heartbeats() && responses.is_lease_expired(given_away) {
                prop_assert!(!lease.holds(read.plus(offset)));
            }
        }
    }

    #[test]
    fn nothing_is_begun_before_a_heartbeat_was_answered() {
        let mut lease = Lease::default();
        assert!(!lease.holds(MonotonicMs(0)));
        lease.on_reply(MonotonicMs(5), HeartbeatInterval::default());
        assert!(lease.holds(MonotonicMs(4 + LEASE_MS)));
        assert!(!lease.holds(MonotonicMs(5 + LEASE_MS)));
    }

    #[test]
    fn table_of_intervals() {
        let interval = |interval_ms| HeartbeatInterval {
            interval_ms,
            lease_ms: 4 * interval_ms,
        };
        for (workers, expected) in [
            (0, 100),
            (1, 100),
            (200, 100),
            (600, 300),
            (1_000, 500),
            (9_000, 500),
        ] {
            assert_eq!(
                HeartbeatInterval::for_worker_count(workers),
                interval(expected),
                "{workers}"
            );
        }
        for (expected_ms, expected) in [(0, 100), (100, 100), (300, 300), (u64::MAX, 500)] {
            assert_eq!(
                HeartbeatInterval::requested(expected_ms),
                interval(expected),
                "{expected_ms}"
            );
        }
    }

    /// A longer heartbeat interval does not count as lag. A stopped worker is still detected within
    /// two seconds.
    #[test]
    fn the_lag_depends_on_the_heartbeat_interval() {
        let slow = HeartbeatInterval::for_worker_count(1_000);
        let mut responses = ResponseStats::new(MonotonicMs(0));
        let mut now = MonotonicMs(0);
        for _ in 0..10 {
            responses.on_frame(now);
            responses.on_heartbeat(slow, now);
            now = now.plus(slow.interval_ms);
            assert_eq!(responses.lag_ms(0, now), 0);
        }
        assert!(responses.lag_ms(0, now.plus(2 * SLOW_MS)) >= SLOW_MS);
    }

    /// On a busy machine no heartbeat arrives for a moment. With a long interval, only a few of the
    /// many workers were due to send one in that time, and they must not be ejected.
    #[test]
    fn a_moment_without_heartbeats_ejects_nobody_at_a_slow_interval() {
        let interval = HeartbeatInterval::for_worker_count(1_000);
        let mut all = cases(&[0; 1_000]);
        let mut responses = vec![ResponseStats::new(MonotonicMs(0)); all.len()];
        for round in 0..3 {
            for (index, one) in (0_u64..).zip(&mut responses) {
                let now = MonotonicMs(round * interval.interval_ms + index / 2);
                one.on_frame(now);
                one.on_heartbeat(interval, now);
            }
        }
        let now = MonotonicMs(3 * interval.interval_ms + 120);
        for (case, one) in all.iter_mut().zip(&responses) {
            case.lag_ms = one.lag_ms(0, now);
        }
        evaluate_health(&mut all, now);
        let is_well = |case: &HealthSample| case.record.health == WorkerHealth::Healthy;
        assert!(all.iter().all(is_well));
    }
}
