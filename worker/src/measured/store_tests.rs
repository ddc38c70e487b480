//! Tests of the metric store.

use hearth_core::metrics::NO_UNIT;

use super::*;

const NOW_S: u64 = 1_700_000_100;

fn point(name: &str, at_s: u64, value: f64) -> Point {
    Point {
        metric: Metric {
            namespace: "n".to_owned(),
            name: name.to_owned(),
            ..Metric::default()
        },
        unit: NO_UNIT.to_owned(),
        at_s,
        stats: Stats::from_value(value, 1.0),
    }
}

#[test]
fn values_are_merged_summed_listed_and_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("m");
    let options = MetricsOptions::default();
    let account: AccountId = "123456789012".parse().unwrap();
    let points = [
        point("a", NOW_S - 700, 1.0),
        point("a", NOW_S, 2.0),
        point("a", NOW_S, 3.0),
        point("b", NOW_S, 4.0),
        // Values older than the retention period are not stored, and neither are those from a wrong
        // clock.
        point("c", 0, 5.0),
        point("d", u64::MAX, 6.0),
    ];
    let store = MetricDatabase::open(&file, &options).unwrap();
    assert_eq!(store.add(&account, &points, NOW_S).unwrap(), 0);
    drop(store);
    let store = MetricDatabase::open(&file, &options).unwrap();
    let sums = |period_s: u64, from_s: u64, to_s: u64| {
        let query = Query {
            wanted: vec![RequestedMetric {
                metric: points[0].metric.clone(),
                period_s,
                has_distribution: false,
            }],
            from_s,
            to_s,
            origin_s: 0,
        };
        let rows = store.read(&account, &query).unwrap();
        let sums = rows.iter().map(|row| row.stats.sum);
        sums.collect::<Vec<_>>()
    };
    assert_eq!(sums(60, NOW_S - 3_601, NOW_S + 1), [1.0, 5.0]);
    // A query over all time completes quickly.
    assert_eq!(sums(60, 0, u64::MAX), [1.0, 5.0]);
    assert_eq!(
        sums(
            3_600,
            NOW_S - NOW_S % 300 - 3_600,
            NOW_S - NOW_S % 300 + 300
        ),
        [6.0]
    );
    let listing = |namespace: &str, after: &str| MetricListQuery {
        namespace: Some(namespace.to_owned()),
        after: after.to_owned(),
        limit: 9,
        ..MetricListQuery::default()
    };
    let list = |listing: &MetricListQuery| {
        let found = store.list(&account, listing).unwrap();
        found
            .into_iter()
            .map(|metric| metric.name)
            .collect::<Vec<_>>()
    };
    assert_eq!(list(&listing("n", "")), ["a", "b"]);
    assert_eq!(list(&listing("n", &points[0].metric.key())), ["b"]);
    assert_eq!(list(&listing("m", "")), [""; 0]);
    store.clean(NOW_S + 16 * DAY_S).unwrap();
    assert_eq!(list(&listing("n", "")), [""; 0]);
    assert_eq!(sums(60, NOW_S - 3_600, NOW_S + 60), [0.0; 0]);
}

#[test]
fn a_broken_file_is_replaced_and_a_full_one_takes_no_values() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("m");
    std::fs::write(&file, "x".repeat(10_000)).unwrap();
    let options = MetricsOptions {
        max_size: hearth_node::config::HumanSize(1),
        ..MetricsOptions::default()
    };
    let store = MetricDatabase::open(&file, &options).unwrap();
    assert!(dir.path().join("m.broken").exists());
    let account: AccountId = "123456789012".parse().unwrap();
    let points = [point("a", NOW_S, 1.0)];
    let rejected = [(); 2].map(|()| store.add(&account, &points, NOW_S).unwrap());
    // Today's values are kept, and there is no room for others.
    assert_eq!(rejected, [0, 1]);
}

#[test]
fn sums_give_the_same_responses_as_single_values() {
    let dir = tempfile::tempdir().unwrap();
    let store = MetricDatabase::open(&dir.path().join("m"), &MetricsOptions::default()).unwrap();
    let account: AccountId = "123456789012".parse().unwrap();
    let times = (NOW_S - 2 * DAY_S..NOW_S).step_by(420);
    let points: Vec<Point> = times.map(|at_s| point("a", at_s, 1.0)).collect();
    store.add(&account, &points, NOW_S).unwrap();
    let hour_s = NOW_S - NOW_S % 3_600;
    for period_s in [60, 300, 900, 3_600, DAY_S] {
        for (from_s, to_s) in [
            (NOW_S - DAY_S - 60, NOW_S - 120),
            (hour_s - DAY_S, hour_s),
            (hour_s - 480, hour_s + 480),
            (0, u64::MAX),
        ] {
            for origin_s in [0, from_s] {
                let query = Query {
                    wanted: vec![RequestedMetric {
                        metric: points[0].metric.clone(),
                        period_s,
                        has_distribution: false,
                    }],
                    from_s,
                    to_s,
                    origin_s,
                };
                let mut expected: BTreeMap<u64, f64> = BTreeMap::new();
                for one in points
                    .iter()
                    .filter(|one| (from_s..to_s).contains(&one.at_s))
                {
                    *expected
                        .entry(query.period_of(one.at_s, period_s))
                        .or_default() += 1.0;
                }
                let rows = store.read(&account, &query).unwrap();
                let found = rows.iter().map(|row| (row.at_s, row.stats.sum));
                assert_eq!(found.collect::<BTreeMap<_, _>>(), expected, "{query:?}");
            }
        }
    }
}
