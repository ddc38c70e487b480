//! Runs each source with each target, and checks that every accepted record is delivered, filtered,
//! discarded with a reason, or still pending. The readers' rules and the pipe are the real ones. The
//! loops around them are not, because the readers need a cluster: `tests/e2e/events/test_targets.py`
//! runs them with real targets.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hearth_core::ids::{MonotonicMs, UnixMs};
use hearth_core::limits::{ASYNC_REQUEST_MAX_BYTES, SYNC_REQUEST_MAX_BYTES};
use hearth_kit::requests::{Invoke, QueueMessage};
use hearth_kit::testing::fake_service;
use hearth_kit::{CallError, Context, InMemoryPlatform, run};
use hearth_lambda::mapping::Pipe;
use hearth_lambda::mapping::delivery::{RecordOutcomes, SourceBatch};
use hearth_lambda::mapping::queue::{self, QueueRules};
use hearth_lambda::mapping::stream::{
    BatchAction, BatchOutcome, ClockReading, DynamoDbRecord, KinesisRecord, Record, RecordOrigin,
    ShardLanes, ShardProgress, StreamRules,
};
use http::{Response, StatusCode};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{FUNCTION, MEMBERS, QUEUE, ROLE, STREAM};

const NOW_S: u64 = 1_700_000_000;
const FIFO: &str = "arn:aws:sqs:us-east-1:123456789012:q.fifo";
const TABLE: &str =
    "arn:aws:dynamodb:us-east-1:123456789012:table/tab/stream/2026-01-01T00:00:00.000";
/// The record that the filter removes.
const FILTERED: usize = 1;
/// The record for which the target rejects the whole request.
const POISON: usize = 99_999;

/// The receiver of the records of a source.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Receiver {
    /// The function of an event source mapping.
    Mapping,
    /// A pipe to this target.
    Pipe(&'static str),
    /// A pipe that invokes a function asynchronously.
    FireAndForget,
    /// A pipe to a queue, with an enrichment that returns its input.
    Enriched,
}

const RECEIVERS: [Receiver; 11] = [
    Receiver::Mapping,
    Receiver::FireAndForget,
    Receiver::Enriched,
    Receiver::Pipe(FUNCTION),
    Receiver::Pipe("arn:aws:sqs:us-east-1:123456789012:target"),
    Receiver::Pipe("arn:aws:sns:us-east-1:123456789012:target"),
    Receiver::Pipe("arn:aws:events:us-east-1:123456789012:event-bus/target"),
    Receiver::Pipe("arn:aws:kinesis:us-east-1:123456789012:stream/target"),
    Receiver::Pipe("arn:aws:firehose:us-east-1:123456789012:deliverystream/target"),
    Receiver::Pipe("arn:aws:logs:us-east-1:123456789012:log-group:target"),
    Receiver::Pipe("arn:aws:execute-api:us-east-1:123456789012:api/stage/POST/target"),
];

/// Returns the id of a record, which can be found in any text that contains it.
fn id(number: usize) -> String {
    format!("@{number};")
}

/// Returns the numbers of the records in a text.
fn numbers(text: &str) -> BTreeSet<usize> {
    let ids = text.split('@').skip(1);
    ids.map(|rest| rest.split_once(';').unwrap().0.parse().unwrap())
        .collect()
}

/// The records that the target has accepted.
#[derive(Clone, Default)]
struct DeliveredRecords(Arc<Mutex<BTreeSet<usize>>>);

impl DeliveredRecords {
    /// Accepts the records of a request, unless one of them is the poison.
    fn accept(&self, request: &str) -> bool {
        let numbers = numbers(request);
        let is_accepted = !numbers.contains(&POISON);
        if is_accepted {
            self.0.lock().extend(numbers);
        }
        is_accepted
    }

    /// Responds as any service that is a target.
    fn respond(&self, input: &Value) -> Result<Value, hearth_kit::Error> {
        let text = if let Some(payload) = input["Payload"].as_str() {
            let is_async = input["InvocationType"] == "Event";
            let max = if is_async {
                ASYNC_REQUEST_MAX_BYTES
            } else {
                SYNC_REQUEST_MAX_BYTES
            };
            assert!(payload.len() <= max, "{} bytes", payload.len());
            if input["FunctionName"].as_str().unwrap().ends_with("enrich") {
                return Ok(json!({ "Payload": payload }));
            }
            payload.to_owned()
        } else if let Some(records) = input["Records"].as_array() {
            let data = records.iter().map(|one| one["Data"].as_str().unwrap());
            let data = data.map(|data| String::from_utf8(STANDARD.decode(data).unwrap()).unwrap());
            data.collect::<String>()
        } else {
            input.to_string()
        };
        if self.accept(&text) {
            Ok(json!({"FailedEntryCount": 0}))
        } else {
            Err(crate::invalid("The request has the poison."))
        }
    }

    fn platform(&self) -> Arc<InMemoryPlatform> {
        let operations = [
            ("lambda", "Invoke"),
            ("sqs", "SendMessageBatch"),
            ("sns", "PublishBatch"),
            ("events", "PutEvents"),
            ("kinesis", "PutRecords"),
            ("firehose", "PutRecordBatch"),
            ("logs", "PutLogEvents"),
        ];
        let mut services = vec![crate::service()];
        for (name, operation) in operations {
            let delivered = self.clone();
            services.push(fake_service(name, operation, MEMBERS, move |input| {
                delivered.respond(&input)
            }));
        }
        let delivered = self.clone();
        InMemoryPlatform::serving(NOW_S * 1_000, services, move |_, request| {
            let mut response = Response::new(Bytes::new());
            if !delivered.accept(std::str::from_utf8(request.body()).unwrap()) {
                *response.status_mut() = StatusCode::BAD_REQUEST;
            }
            response
        })
    }
}

/// Returns the input of `CreatePipe`, with the source's largest batch size.
fn pipe_input(source: &str, receiver: Receiver) -> Value {
    let others = json!([{"anything-but": id(FILTERED)}]);
    let stream = json!({
        "StartingPosition": "TRIM_HORIZON", "BatchSize": 10_000, "MaximumBatchingWindowInSeconds": 1,
        "MaximumRetryAttempts": 0, "OnPartialBatchItemFailure": "AUTOMATIC_BISECT",
    });
    let standard = json!({"BatchSize": 10_000, "MaximumBatchingWindowInSeconds": 1});
    let (mut parameters, pattern) = match source {
        QUEUE => (
            json!({"SqsQueueParameters": standard}),
            json!({"messageId": others}),
        ),
        FIFO => (
            json!({"SqsQueueParameters": {"BatchSize": 10}}),
            json!({"messageId": others}),
        ),
        STREAM => (
            json!({"KinesisStreamParameters": stream}),
            json!({"partitionKey": others}),
        ),
        _ => (
            json!({"DynamoDBStreamParameters": stream}),
            json!({"dynamodb": {"Keys": {"id": {"S": others}}}}),
        ),
    };
    parameters["FilterCriteria"] = json!({"Filters": [{"Pattern": pattern.to_string()}]});
    let mut input = json!({
        "Name": "p", "RoleArn": ROLE, "Source": source, "SourceParameters": parameters, "Target": FUNCTION,
    });
    match receiver {
        Receiver::Mapping => {}
        Receiver::Pipe(target) => {
            input["Target"] = json!(target);
            if target.contains(":kinesis:") {
                input["TargetParameters"] =
                    json!({"KinesisStreamParameters": {"PartitionKey": "k"}});
            }
        }
        Receiver::FireAndForget => {
            input["TargetParameters"] =
                json!({"LambdaFunctionParameters": {"InvocationType": "FIRE_AND_FORGET"}});
        }
        Receiver::Enriched => {
            input["Enrichment"] = json!(format!("{FUNCTION}-enrich"));
            input["Target"] = json!(format!("{QUEUE}2"));
        }
    }
    input
}

/// The records that a source has accepted. All have the same content.
struct Workload {
    numbers: BTreeSet<usize>,
    content: Value,
}

/// The records that were not delivered.
#[derive(Debug, Default)]
struct Ledger {
    filtered: BTreeSet<usize>,
    discarded: BTreeSet<usize>,
    pending: BTreeSet<usize>,
}

struct Scenario {
    cx: Context,
    pipe: Pipe,
    receiver: Receiver,
}

impl Scenario {
    fn deliver(&self, batch: &SourceBatch, ids: &[&str]) -> Result<RecordOutcomes, CallError> {
        if self.receiver != Receiver::Mapping {
            return run(crate::pass(&self.cx, &self.pipe, batch));
        }
        let event = batch.text();
        let response = run(self.cx.send(&Invoke::new(FUNCTION, &event)))?;
        Ok(RecordOutcomes::from_response(
            response.payload.as_bytes(),
            ids,
            true,
        ))
    }

    /// Receives each message of a queue up to twice.
    fn read_queue(&self, arn: &str, workload: &Workload) -> Ledger {
        let rules = QueueRules::from_mapping(&self.pipe.source);
        let body = workload.content.to_string();
        let mut ledger = Ledger {
            pending: workload.numbers.clone(),
            ..Ledger::default()
        };
        for _ in 0..2 {
            let visible: Vec<usize> = ledger.pending.iter().copied().collect();
            for received in visible.chunks(rules.batch_size) {
                let received = received.iter().map(|number| QueueMessage {
                    message_id: id(*number),
                    body: body.clone(),
                    ..QueueMessage::default()
                });
                let mut batch = queue::Batch::default();
                for message in batch.add(received.collect(), &rules.filters, arn) {
                    ledger.filtered.extend(numbers(&message.message_id));
                }
                let deleted = self.run_messages(&rules, batch);
                ledger.pending = &(&ledger.pending - &deleted) - &ledger.filtered;
            }
        }
        ledger
    }

    /// Delivers a batch of a queue, and returns the messages to delete.
    fn run_messages(&self, rules: &QueueRules, batch: queue::Batch) -> BTreeSet<usize> {
        let (records, messages): (Vec<String>, Vec<QueueMessage>) =
            batch.messages.into_iter().unzip();
        let (mut begin, mut deleted) = (0, BTreeSet::new());
        for (end, event) in queue::events(&records) {
            let ids: Vec<&str> = messages[begin..end]
                .iter()
                .map(|one| one.message_id.as_str())
                .collect();
            // A batch that failed has no outcomes.
            let outcomes = self
                .deliver(&event, &ids)
                .unwrap_or_else(|_| RecordOutcomes::default());
            for index in (0..ids.len()).filter(|index| outcomes.is_processed(*index)) {
                deleted.extend(numbers(ids[index]));
            }
            let is_done = outcomes.retried(ids.len()).count() == 0;
            if !rules.should_continue(is_done, Duration::from_secs(1)) {
                break;
            }
            begin = end;
        }
        deleted
    }

    /// Reads a shard to its end.
    fn read_stream(&self, arn: &str, workload: &Workload) -> Ledger {
        let rules = Arc::new(StreamRules::from_mapping(&self.pipe.source));
        let origin = RecordOrigin {
            source_arn: arn,
            shard: "shard",
            role: ROLE,
        };
        let records = stream_records(origin, &rules, workload);
        let number = |record: &Record| record.sequence.parse::<usize>().unwrap();
        let mut ledger = Ledger {
            filtered: records
                .iter()
                .filter(|one| one.json.is_empty())
                .map(number)
                .collect(),
            ..Ledger::default()
        };
        let at = |minute: u64| ClockReading {
            monotonic: MonotonicMs(minute * 60_000),
            unix: UnixMs(NOW_S * 1_000),
        };
        let mut lanes = ShardLanes::new(rules, ShardProgress::result(None, None));
        lanes.take(records, at(0));
        lanes.end();
        for minute in 1..100 {
            let Some(job) = lanes.next(at(minute)) else {
                break;
            };
            let ids: Vec<&str> = job
                .batch
                .records()
                .map(|one| one.sequence.as_str())
                .collect();
            let outcome = match job.task {
                BatchAction::GiveUp(_) => {
                    ledger.discarded.extend(job.batch.records().map(number));
                    BatchOutcome::Done { state: None }
                }
                BatchAction::Run => match self.deliver(&job.event(origin), &ids) {
                    Ok(outcomes) => BatchOutcome::from_outcomes(&outcomes, &job.batch, None),
                    Err(failure) if failure.is_retryable() => BatchOutcome::Rejected,
                    Err(_) => BatchOutcome::FAILED,
                },
            };
            lanes.complete_job(job, outcome, at(minute));
        }
        assert!(lanes.is_finished(), "{arn} to {:?}", self.receiver);
        ledger
    }
}

/// Returns the records that a reader parses from a stream's response.
fn stream_records(
    origin: RecordOrigin<'_>,
    rules: &StreamRules,
    workload: &Workload,
) -> Vec<Record> {
    let content = workload.content.to_string();
    let data = STANDARD.encode(&content);
    let records = workload.numbers.iter().map(|number| {
        let id = id(*number);
        if origin.source_arn == STREAM {
            let text = format!(
                r#"{{"SequenceNumber":"{number}","ApproximateArrivalTimestamp":{NOW_S},"PartitionKey":"{id}","Data":"{data}"}}"#
            );
            let record: KinesisRecord = serde_json::from_str(&text).unwrap();
            return record.record(origin, &rules.filters);
        }
        let header = format!(r#""SequenceNumber":"{number}","ApproximateCreationDateTime":{NOW_S}"#);
        let item = format!(r#""Keys":{{"id":{{"S":"{id}"}}}},"NewImage":{content}"#);
        let text = format!(r#"{{"eventID":"{number}","dynamodb":{{{header},{item}}}}}"#);
        let record: DynamoDbRecord = serde_json::from_str(&text).unwrap();
        record.record(origin, &rules.filters)
    });
    records.collect()
}

/// Runs a scenario in which one call may fail, and checks where each record is. Returns the number
/// of calls.
fn check(source: &str, receiver: Receiver, workload: &Workload, failing_call: Option<u64>) -> u64 {
    let delivered = DeliveredRecords::default();
    let platform = delivered.platform();
    let cx = platform.context(&"123456789012".parse().unwrap());
    run(cx.call("pipes", "CreatePipe", pipe_input(source, receiver))).unwrap();
    let pipe = run(cx.get::<Pipe>("p")).unwrap().unwrap().value;
    let scenario = Scenario { cx, pipe, receiver };
    let before = platform.calls();
    if let Some(call) = failing_call {
        platform.fail_call(call);
    }
    let is_queue = [QUEUE, FIFO].contains(&source);
    let ledger = if is_queue {
        scenario.read_queue(source, workload)
    } else {
        scenario.read_stream(source, workload)
    };
    let delivered = delivered.0.lock();
    let case = format!("{source} to {receiver:?}, failing call {failing_call:?}: {ledger:?}");
    let outcomes = [
        &*delivered,
        &ledger.filtered,
        &ledger.discarded,
        &ledger.pending,
    ];
    let found: BTreeSet<usize> = outcomes.into_iter().flatten().copied().collect();
    assert_eq!(found, workload.numbers, "{case}");
    assert_eq!(ledger.filtered, BTreeSet::from([FILTERED]), "{case}");
    assert!(!delivered.contains(&FILTERED), "{case}");
    let poison = &workload.numbers & &BTreeSet::from([POISON]);
    if is_queue {
        // A poisoned message keeps the others of its request in the queue.
        assert_eq!(ledger.pending.is_empty(), poison.is_empty(), "{case}");
    } else {
        assert_eq!(ledger.discarded, poison, "{case}");
    }
    platform.calls() - before
}

fn check_source(source: &str) {
    let workload = |count: usize, content: Value| Workload {
        numbers: (0..count).collect(),
        content,
    };
    let small = workload(13, json!({"a": {"S": "x"}}));
    let mut poisoned = workload(13, json!({"a": {"S": "x"}}));
    poisoned.numbers.insert(POISON);
    // The largest batch exceeds an event. The densest one exceeds the memory limit of a parser.
    let largest = workload(36, json!({"a": {"S": "x".repeat(185_000)}}));
    let densest = workload(100, json!({"a": {"L": vec![json!({"N": "1"}); 250]}}));
    for receiver in RECEIVERS {
        // For the other receivers, a large batch needs too many requests to fail each one.
        let is_function = [Receiver::Mapping, Receiver::Pipe(FUNCTION)].contains(&receiver);
        for (workload, fails_each_call) in [
            (&small, true),
            (&poisoned, true),
            (&largest, is_function),
            (&densest, is_function),
        ] {
            let calls = if fails_each_call {
                0..check(source, receiver, workload, None)
            } else {
                1..2
            };
            for call in calls {
                check(source, receiver, workload, Some(call));
            }
        }
    }
    let longest = workload(10_000, json!({}));
    if source != FIFO {
        check(source, Receiver::Pipe(FUNCTION), &longest, Some(0));
    }
}

#[test]
fn no_message_of_a_queue_is_lost() {
    check_source(QUEUE);
}

#[test]
fn no_message_of_a_fifo_queue_is_lost() {
    check_source(FIFO);
}

#[test]
fn no_record_of_kinesis_is_lost() {
    check_source(STREAM);
}

#[test]
fn no_record_of_a_table_is_lost() {
    check_source(TABLE);
}
