//! A function that fails in several ways, and the records that it gets.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::*;
use crate::mapping::{Mapping, MappingRequestFields};

const ORIGIN: RecordOrigin<'_> = RecordOrigin {
    source_arn: "arn:aws:kinesis:eu-west-1:123456789012:stream/s",
    shard: "shard",
    role: "role",
};

fn rules(members: Value) -> Arc<StreamRules> {
    let mut said = MappingRequestFields {
        source_arn: Some(ORIGIN.source_arn.to_owned()),
        ..MappingRequestFields::default()
    };
    said.members.put("StartingPosition", Some("TRIM_HORIZON"));
    for (name, value) in members.as_object().unwrap() {
        said.members.put(name, Some(value));
    }
    let mapping = Mapping::new("id", &"f".parse().unwrap(), &said, UnixMs(1));
    Arc::new(StreamRules::from_mapping(&mapping.unwrap()))
}

fn lanes(members: Value) -> ShardLanes {
    let begin = ShardProgress {
        position: ShardPosition::Oldest,
        is_ok: None,
        problem: None,
    };
    ShardLanes::new(rules(members), begin)
}

/// Records by their numbers, which are also their times in seconds and their keys.
fn records(numbers: impl IntoIterator<Item = u64>) -> Vec<Record> {
    let record = |number: u64| Record {
        sequence: number.to_string(),
        at: UnixMs(number * 1_000),
        key: number,
        json: number.to_string(),
    };
    numbers.into_iter().map(record).collect()
}

fn at(ms: u64) -> ClockReading {
    ClockReading {
        monotonic: MonotonicMs(ms),
        unix: UnixMs(ms),
    }
}

fn sequences(batch: &Batch) -> Vec<u64> {
    batch
        .records()
        .map(|r| r.sequence.parse().unwrap())
        .collect()
}

fn after(number: u64) -> ShardPosition {
    ShardPosition::After(number.to_string())
}

/// Runs the batches one after the other as soon as they are due, for at most a minute. Returns the
/// records of each run, and those that were discarded.
fn play(
    lanes: &mut ShardLanes,
    mut response: impl FnMut(&[u64]) -> BatchOutcome,
) -> (Vec<Vec<u64>>, Vec<Vec<u64>>) {
    let (mut runs, mut given_up) = (Vec::new(), Vec::new());
    let mut now = 0;
    while now < 60_000 {
        let Some(job) = lanes.next(at(now)) else {
            match lanes.wait_ms(at(now)) {
                Some(wait) => now += wait.max(1),
                None => break,
            }
            continue;
        };
        let records = sequences(&job.batch);
        let verdict = if job.task == BatchAction::Run {
            let verdict = response(&records);
            runs.push(records);
            verdict
        } else {
            given_up.push(records);
            DONE
        };
        lanes.complete_job(job, verdict, at(now));
    }
    (runs, given_up)
}

const DONE: BatchOutcome = BatchOutcome::Done { state: None };

#[test]
fn a_failing_batch_is_tried_again_halved_or_given_up() {
    let poison = |records: &[u64]| {
        if records.contains(&3) {
            BatchOutcome::FAILED
        } else {
            DONE
        }
    };
    let table = [
        (
            json!({"MaximumRetryAttempts": 1}),
            json!([[1, 2, 3, 4], [1, 2, 3, 4]]),
            json!([[1, 2, 3, 4]]),
        ),
        (
            json!({"MaximumRetryAttempts": 1, "BisectBatchOnFunctionError": true}),
            json!([[1, 2, 3, 4], [1, 2], [3, 4], [3], [3], [4]]),
            json!([[3]]),
        ),
        (
            json!({"MaximumRetryAttempts": 0, "BatchSize": 2}),
            json!([[1, 2], [3, 4]]),
            json!([[3, 4]]),
        ),
    ];
    for (members, wanted, wanted_up) in table {
        let mut lanes = lanes(members.clone());
        lanes.take(records(1..=4), at(0));
        let (runs, given_up) = play(&mut lanes, poison);
        assert_eq!(json!(runs), wanted, "{members}");
        assert_eq!(json!(given_up), wanted_up, "{members}");
        assert_eq!(lanes.progress().position, after(4));
        assert_eq!((lanes.bytes(), lanes.is_finished()), (0, false));
        lanes.end();
        assert_eq!(lanes.progress().position, ShardPosition::End);
    }
}

#[test]
fn records_after_a_reported_failure_get_attempts_of_their_own() {
    let mut lanes = lanes(json!({"MaximumRetryAttempts": 1}));
    lanes.take(records(1..=4), at(0));
    let mut job = lanes.next(at(0)).unwrap();
    let rules = rules(json!({"FunctionResponseTypes": ["ReportBatchItemFailures"]}));
    let response = br#"{"batchItemFailures":[{"itemIdentifier":"4"},{"itemIdentifier":"3"}]}"#;
    let verdict = BatchOutcome::from_response(response, &job.batch, &rules);
    let state = None;
    assert_eq!(verdict, BatchOutcome::Failed { done: 2, state });
    job.batch.attempts = 1;
    lanes.complete_job(job, verdict, at(0));
    assert_eq!(lanes.progress().position, after(2));
    let (runs, given_up) = play(&mut lanes, |_| BatchOutcome::FAILED);
    assert_eq!((runs.len(), given_up), (2, vec![vec![3, 4]]));
}

#[test]
fn throttles_do_not_count_and_age_ends_them() {
    let mut lanes = lanes(json!({"MaximumRetryAttempts": 0, "MaximumRecordAgeInSeconds": 60}));
    lanes.take(records([1, 2, 50]), at(0));
    for pause in [100, 200, 400] {
        let now = at(lanes.wait_ms(at(0)).unwrap());
        let job = lanes.next(now).unwrap();
        assert_eq!(job.task, BatchAction::Run);
        lanes.complete_job(job, BatchOutcome::Refused, now);
        assert_eq!(lanes.wait_ms(now), Some(pause));
    }
    let job = lanes.next(at(62_001)).unwrap();
    let task = BatchAction::GiveUp(DiscardReason::RecordAgeExceeded);
    assert_eq!((&job.task, sequences(&job.batch)), (&task, vec![1, 2]));
    assert!(lanes.next(at(62_001)).is_none(), "the lane is busy");
    lanes.complete_job(job, DONE, at(62_001));
    assert_eq!(sequences(&lanes.next(at(62_001)).unwrap().batch), [50]);
}

#[test]
fn a_batch_waits_for_more_records_as_long_as_its_window() {
    let mut lanes = lanes(json!({"BatchSize": 3, "MaximumBatchingWindowInSeconds": 5}));
    lanes.take(records([1, 2]), at(1_000));
    assert!(lanes.next(at(5_999)).is_none());
    assert_eq!(lanes.wait_ms(at(5_999)), Some(1));
    lanes.take(records([3, 4]), at(5_999));
    let job = lanes.next(at(5_999)).unwrap();
    assert_eq!(sequences(&job.batch), [1, 2, 3]);
    lanes.complete_job(job, DONE, at(6_000));
    assert!(lanes.next(at(6_000)).is_none());
    lanes.end();
    assert_eq!(sequences(&lanes.next(at(6_000)).unwrap().batch), [4]);
}

#[test]
fn records_of_a_key_stay_in_order_while_other_keys_go_on() {
    let mut lanes = lanes(json!({"ParallelizationFactor": 2, "BatchSize": 2}));
    lanes.take(records(1..=8), at(0));
    let (even, odd) = (lanes.next(at(0)).unwrap(), lanes.next(at(0)).unwrap());
    assert_eq!(
        [&even, &odd].map(|job| sequences(&job.batch)),
        [[2, 4], [1, 3]]
    );
    assert!(lanes.next(at(0)).is_none());
    lanes.complete_job(even, DONE, at(0));
    assert_eq!(
        lanes.progress().position,
        ShardPosition::Oldest,
        "1 is not settled"
    );
    let even = lanes.next(at(0)).unwrap();
    assert_eq!(sequences(&even.batch), [6, 8]);
    lanes.complete_job(odd, DONE, at(0));
    assert_eq!(lanes.progress().position, after(4));
}

#[test]
fn records_that_do_not_pass_the_filters_are_settled_at_once() {
    let mut lanes = lanes(json!({}));
    let mut some = records(1..=3);
    some[0].json.clear();
    some[2].json.clear();
    lanes.take(some, at(0));
    assert_eq!(lanes.progress().position, after(1));
    let job = lanes.next(at(0)).unwrap();
    assert_eq!(job.event(ORIGIN), r#"{"Records":[2]}"#);
    lanes.complete_job(job, DONE, at(0));
    assert_eq!(lanes.progress().position, after(3));
}

#[test]
fn records_from_before_the_mapping_are_left_out() {
    let mut lanes =
        lanes(json!({"StartingPosition": "AT_TIMESTAMP", "StartingPositionTimestamp": 2.5}));
    lanes.take(records(1..=3), at(0));
    assert_eq!(sequences(&lanes.next(at(0)).unwrap().batch), [2, 3]);
}

#[test]
fn a_key_that_fails_does_not_fill_the_memory_with_others() {
    let mut lanes = lanes(json!({"ParallelizationFactor": 2}));
    let mut read = 0;
    let mut stuck = None;
    while lanes.has_room() && read < 100_000 {
        lanes.take(records(read..read + 500), at(0));
        read += 500;
        while let Some(job) = lanes.next(at(0)) {
            if job.lane == 0 {
                stuck = Some(job);
            } else {
                lanes.complete_job(job, DONE, at(0));
            }
        }
    }
    assert!(stuck.is_some());
    assert_eq!(read, 10_000);
}

/// Windows of ten seconds. The state counts the records.
#[test]
fn the_state_of_a_window_passes_on_until_its_end() {
    let members = json!({"TumblingWindowInSeconds": 10, "BatchSize": 2});
    let rules = rules(members.clone());
    let mut lanes = lanes(members);
    lanes.take(records([1, 2, 3, 11]), at(0));
    let mut seen = Vec::new();
    for _ in 0..4 {
        let job = lanes.next(at(4_000)).unwrap();
        let event: BTreeMap<String, Value> = serde_json::from_str(&job.event(ORIGIN)).unwrap();
        let count = event["Records"].as_array().unwrap().len() as u64;
        let state = event["state"]["n"].as_u64().unwrap_or_default() + count;
        seen.push((count, state, event["isFinalInvokeForWindow"] == true));
        assert_eq!(event["shardId"], "shard");
        let start = if seen.len() < 4 {
            "1970-01-01T00:00:00Z"
        } else {
            "1970-01-01T00:00:10Z"
        };
        assert_eq!(event["window"]["start"], start);
        assert_eq!(
            BatchOutcome::from_response(b"{}", &job.batch, &rules) == BatchOutcome::FAILED,
            count > 0
        );
        let response = json!({"state": {"n": state}}).to_string();
        let verdict = BatchOutcome::from_response(response.as_bytes(), &job.batch, &rules);
        let position = if seen.len() < 4 {
            ShardPosition::Oldest
        } else {
            after(3)
        };
        assert_eq!(lanes.progress().position, position, "the window is open");
        lanes.complete_job(job, verdict, at(4_000));
    }
    assert_eq!(
        seen,
        [(2, 2, false), (1, 3, false), (0, 3, true), (1, 1, false)]
    );
    assert!(lanes.next(at(20_999)).is_none());
    assert_eq!(
        lanes.wait_ms(at(20_000)),
        Some(1_000),
        "late records may come"
    );
    let last = lanes.next(at(21_000)).unwrap();
    lanes.complete_job(last, DONE, at(21_000));
    assert_eq!(lanes.progress().position, after(11));
}

#[test]
fn a_state_that_is_too_large_ends_early() {
    let mut lanes = lanes(json!({"TumblingWindowInSeconds": 10}));
    lanes.take(records([1]), at(0));
    let job = lanes.next(at(0)).unwrap();
    let state = Some(format!("{:?}", "x".repeat(STATE_MAX_BYTES)));
    lanes.complete_job(job, BatchOutcome::Done { state }, at(0));
    lanes.take(records([2]), at(0));
    let early = lanes.next(at(0)).unwrap().event(ORIGIN);
    assert!(early.contains(r#""isFinalInvokeForWindow":false,"isWindowTerminatedEarly":true"#));
}

#[test]
fn the_record_of_a_failure_has_the_form_of_aws() {
    let mut lanes = lanes(json!({"MaximumRetryAttempts": 0}));
    lanes.take(records([1, 2]), at(0));
    let mut job = lanes.next(at(0)).unwrap();
    job.batch.last = Some(LastResponse {
        request_id: "r".to_owned(),
        executed_version: "$LATEST".to_owned(),
        function_error: None,
    });
    lanes.complete_job(job, BatchOutcome::FAILED, at(0));
    let job = lanes.next(at(500)).unwrap();
    let singles = job.batch.split_into_single_records();
    let singles = singles.map(|one| (one.records().count(), one.attempts()));
    assert_eq!(singles.collect::<Vec<_>>(), [(1, 1), (1, 1)]);
    let mut failure = super::super::DiscardedBatch {
        at: UnixMs(1_573_692_000_000),
        condition: DiscardReason::RetryAttemptsExhausted,
        batch: &job.batch,
        origin: ORIGIN,
        receiver_arn: "f",
        request_id: "none",
        topic: None,
    };
    let info = |first: &str, last: &str| {
        json!({
            "shardId": "shard", "startSequenceNumber": "1", "endSequenceNumber": "2", "approximateArrivalOfFirstRecord": first,
            "approximateArrivalOfLastRecord": last, "batchSize": 2, "streamArn": failure.origin.source_arn,
        })
    };
    let read = |text: String| serde_json::from_str::<Value>(&text).unwrap();
    let wanted = json!({
        "requestContext": {"requestId": "r", "functionArn": "f", "condition": "RetryAttemptsExhausted", "approximateInvokeCount": 1},
        "responseContext": {"statusCode": 200, "executedVersion": "$LATEST", "functionError": null},
        "version": "1.0", "timestamp": "2019-11-14T00:40:00.000Z",
        "KinesisBatchInfo": info("1970-01-01T00:00:01.000Z", "1970-01-01T00:00:02.000Z"),
    });
    assert_eq!(read(failure.document(None)), wanted);
    failure.origin.source_arn = "arn:aws:dynamodb:r:1:table/t/stream/s";
    failure.condition = DiscardReason::RecordAgeExceeded;
    let document = read(failure.document(Some("{}")));
    let first = &document["DDBStreamBatchInfo"]["approximateArrivalOfFirstRecord"];
    assert_eq!(
        (first, &document["payload"]),
        (&json!("1970-01-01T00:00:01Z"), &json!("{}"))
    );
    assert!(document.get("responseContext").is_none());
    let pipe = "arn:aws:pipes:r:1:pipe/p";
    failure.receiver_arn = pipe;
    let document = read(failure.document(None));
    let context = json!({"partnerResourceArn": pipe, "condition": "RecordAgeExceeded"});
    assert_eq!(document["context"], context);
    assert!(document.get("requestContext").is_none());
    assert_eq!(
        super::super::object_key("m", "s", failure.at, "x"),
        "aws/lambda/m/s/2019/11/14/2019-11-14T00.40.00-x"
    );
}
