//! Table-driven tests of health evaluation, and tests of a worker's ejection and return.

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
        })
        .collect()
}

/// Returns the ids of the ejected workers after one evaluation.
fn ejected(lags: &[u64]) -> Vec<u64> {
    let mut cases = cases(lags);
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
    for (name, lags, wanted) in table {
        assert_eq!(ejected(lags), wanted, "{name}");
    }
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
        let begun = self.now;
        for _ in 0..1_000 {
            self.second().lag_ms = lag_ms;
            evaluate_health(&mut self.cases, self.now);
            if self.second().record.health == health {
                return self.now.since(begun);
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
    assert_eq!(two.until(WorkerHealth::Probing, 0), REST_MS);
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
    assert_eq!(two.until(WorkerHealth::Probing, 0), REST_MS);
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
                let kept = known.iter_mut().find(|k| k.worker == case.worker);
                *kept.expect("known") = case;
            }
        }
    }

    /// The most important property: an invocation is never both given to another worker and started
    /// later. It holds for any delays of heartbeats, replies and frames, and for any intervals.
    /// Real time is the gateway's clock; the worker's clock has an offset.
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
    for (workers, wanted) in [
        (0, 100),
        (1, 100),
        (200, 100),
        (600, 300),
        (1_000, 500),
        (9_000, 500),
    ] {
        assert_eq!(
            HeartbeatInterval::for_worker_count(workers),
            interval(wanted),
            "{workers}"
        );
    }
    for (wanted_ms, wanted) in [(0, 100), (100, 100), (300, 300), (u64::MAX, 500)] {
        assert_eq!(
            HeartbeatInterval::requested(wanted_ms),
            interval(wanted),
            "{wanted_ms}"
        );
    }
}

/// A slower interval is neither lateness nor silence. A stopped worker is still detected within two
/// seconds.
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

/// On a busy machine no heartbeat arrives for a moment. Only a few of many workers had to send one
/// in that time.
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
