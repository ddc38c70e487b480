//! The probe of event source mappings: messages arrive while a neighbour fills all workers for longer
//! than their visibility timeout. Each must run exactly once. A second receive runs a message of the
//! standard queue twice, and moves one of the FIFO queue to its dead-letter queue.

use serde_json::json;

use super::client::ClientResponse;
use super::load::{Users, pause};
use super::script::ScriptedAction;
use super::{client, events, now_ms};
use crate::invariants::an_accepted_event_is_run_to_its_end as run_once;
use crate::plan::{ACCOUNTS, FunctionPlan};

const ACCOUNT: &str = ACCOUNTS[0];
const GATEWAY: &str = "g1";
/// The memory of both functions. A worker has room for five sandboxes of one.
const LIMIT_MIB: u64 = 10_240;
const FILLERS_PER_WORKER: u64 = 6;
const VISIBILITY_S: u64 = 6;
/// Half of the time for which an invocation of the neighbour runs, in milliseconds.
const FILL_MS: u64 = 9_000;
const MESSAGES_PER_QUEUE: u64 = 8;
/// The maximum duration of the probe, in milliseconds.
const WITHIN_MS: u64 = 90_000;

pub(crate) async fn probe(users: &Users) {
    let begin = now_ms();
    client::create_role(GATEWAY, ACCOUNT).await;
    let filler = create_function(users, "filler", 30).await;
    let consumer = create_function(users, "consumer", VISIBILITY_S - 1).await;
    create_queues(users, &consumer).await;

    // The workers first learn that the neighbour needs all of its memory, so none is terminated.
    let action = ScriptedAction::FillMemory(LIMIT_MIB);
    for _ in 0..4 {
        users.invoke_through(GATEWAY, &filler, 300, action).await;
    }
    let fill = |_| events::send(users, GATEWAY, &filler, FILL_MS, action);
    futures::future::join_all((0..FILLERS_PER_WORKER * users.plan.size.workers).map(fill)).await;
    pause(2_000).await;

    for number in 0..MESSAGES_PER_QUEUE {
        for queue in ["jobs", "jobs.fifo"] {
            send(users, &consumer, queue, number).await;
        }
    }
    while !run_once::holds(&users.ledger.seen()) && now_ms() < begin + WITHIN_MS {
        pause(500).await;
    }
    // A copy of a message may still be on its way.
    pause(VISIBILITY_S * 1_000).await;
    run_once::check(&mut users.ledger.seen(), begin, now_ms());
}

async fn create_function(users: &Users, name: &'static str, timeout_s: u64) -> FunctionPlan {
    let environment = client::environment(ACCOUNT, name, 1, 10);
    let mut body = client::creation(name, &environment, timeout_s, &users.zip);
    body["MemorySize"] = json!(LIMIT_MIB);
    let created = client::call(GATEWAY, ACCOUNT, "POST", "/2015-03-31/functions", &body).await;
    expect_success(users, created);
    pause(1_000).await;
    FunctionPlan {
        account: ACCOUNT,
        name,
        is_aliased: false,
        ..users.plan.load.functions[0].clone()
    }
}

async fn create_queues(users: &Users, consumer: &FunctionPlan) {
    let arn = |queue| format!("arn:aws:sqs:us-east-1:{ACCOUNT}:{queue}");
    let timeout = VISIBILITY_S.to_string();
    let redrive = json!({"deadLetterTargetArn": arn("dead.fifo"), "maxReceiveCount": 1});
    let fifo = json!({
        "FifoQueue": "true", "VisibilityTimeout": timeout, "RedrivePolicy": redrive.to_string(),
    });
    for (queue, attributes) in [
        ("dead.fifo", json!({"FifoQueue": "true"})),
        ("jobs.fifo", fifo),
        ("jobs", json!({"VisibilityTimeout": timeout})),
    ] {
        let body = json!({"QueueName": queue, "Attributes": attributes});
        let created = client::queues(GATEWAY, ACCOUNT, "CreateQueue", &body).await;
        expect_success(users, created);
    }
    for queue in ["jobs", "jobs.fifo"] {
        let body =
            json!({"FunctionName": consumer.name, "EventSourceArn": arn(queue), "BatchSize": 1});
        let path = "/2015-03-31/event-source-mappings/";
        let created = client::call(GATEWAY, ACCOUNT, "POST", path, &body).await;
        expect_success(users, created);
    }
}

async fn send(users: &Users, consumer: &FunctionPlan, queue: &str, number: u64) {
    let event = events::record(users, consumer, 500, ScriptedAction::Answer);
    let text = serde_json::to_string(&event).expect("an event is JSON");
    let url = format!("http://sqs/{ACCOUNT}/{queue}");
    let mut body = json!({"QueueUrl": url, "MessageBody": text});
    if queue.ends_with(".fifo") {
        body["MessageGroupId"] = json!((number % 2).to_string());
        body["MessageDeduplicationId"] = json!(number.to_string());
    }
    let response = client::queues(GATEWAY, ACCOUNT, "SendMessage", &body).await;
    expect_success(users, response);
    if let Some(sent) = users.ledger.seen().events.get_mut(&event.nonce) {
        sent.accepted_ms = Some(now_ms());
    }
}

fn expect_success(users: &Users, response: Option<ClientResponse>) {
    if response.as_ref().is_none_or(|one| one.status >= 300) {
        let (promise, detail) = ("the healed cluster serves queues", format!("{response:?}"));
        users.ledger.seen().violate(promise, now_ms(), &detail);
    }
}
