//! The load on two SQS queues. Each message group has one sender, and each queue has two consumers.
//! A consumer leaves some messages undeleted, so that they are received again.

use serde_json::{Value, json};

use super::client::{self, ClientResponse};
use super::load::{Users, pause};
use super::now_ms;
use crate::invariants::{
    a_group_keeps_its_order as order, a_message_has_one_holder_at_a_time as holder,
};
use crate::ledger::{MessagePosition, QueuedMessage};
use crate::plan::ACCOUNTS;
use crate::rng::SimRng;

/// One unordered queue and one ordered queue.
const QUEUES: [&str; 2] = ["q", "q.fifo"];
const GROUPS: [&str; 2] = ["a", "b"];
/// The mean pause between two messages of a group, in milliseconds.
const PAUSE_MS: u64 = 300;
/// The delay before a request without a response is resent, in milliseconds.
const AGAIN_MS: u64 = 250;
/// The probability in percent that a consumer leaves a received message undeleted, so that it is
/// received again.
const LEFT_PERCENT: u64 = 15;

/// Sends and receives until the load is over and all messages have been received.
pub(super) async fn load(users: Users) {
    let mut rng = SimRng::new(users.plan.seed ^ 0x5052);
    for queue in QUEUES {
        let timeout = (holder::HIDDEN_MS / 1_000).to_string();
        let mut attributes = json!({"VisibilityTimeout": timeout});
        if queue.ends_with(".fifo") {
            attributes["FifoQueue"] = json!("true");
        }
        let queue_of = json!({"QueueName": queue, "Attributes": attributes});
        until_done(&users, &mut rng, "CreateQueue", &queue_of).await;
        for group in GROUPS {
            tokio::spawn(send(users.clone(), queue, group, rng.fork()));
            tokio::spawn(receive(users.clone(), queue, rng.fork()));
        }
    }
}

fn url(queue: &str) -> String {
    format!("http://sqs/{}/{queue}", ACCOUNTS[0])
}

async fn call(
    users: &Users,
    rng: &mut SimRng,
    operation: &str,
    body: &Value,
) -> Option<ClientResponse> {
    let gateway = users.gateway(rng);
    client::queues(&gateway, ACCOUNTS[0], operation, body).await
}

/// Sends a request until it succeeds.
async fn until_done(users: &Users, rng: &mut SimRng, operation: &str, body: &Value) {
    while call(users, rng, operation, body)
        .await
        .is_none_or(|response| response.status != 200)
    {
        pause(AGAIN_MS).await;
    }
}

/// Sends the messages of a group, one after the other.
async fn send(users: Users, queue: &'static str, group: &'static str, mut rng: SimRng) {
    for number in 1.. {
        pause(rng.pause_ms(PAUSE_MS)).await;
        if users.control.phase().is_load_over {
            return;
        }
        let place = MessagePosition {
            queue,
            group,
            number,
        };
        users
            .ledger
            .seen()
            .queued
            .insert(place, QueuedMessage::default());
        let mut body = json!({"QueueUrl": url(queue), "MessageBody": format!("{group} {number}")});
        if queue.ends_with(".fifo") {
            body["MessageGroupId"] = json!(group);
            body["MessageDeduplicationId"] = json!(format!("{group}{number}"));
        }
        until_done(&users, &mut rng, "SendMessage", &body).await;
        let mut seen = users.ledger.seen();
        seen.trace(now_ms(), &format!("{place:?} sent"));
        seen.queued.entry(place).or_default().is_accepted = true;
    }
}

/// Receives messages, and deletes most of them a moment later.
async fn receive(users: Users, queue: &'static str, mut rng: SimRng) {
    while !users.control.phase().may_probe {
        let request = now_ms();
        let body = json!({"QueueUrl": url(queue), "MaxNumberOfMessages": 5, "WaitTimeSeconds": 1});
        let response = call(&users, &mut rng, "ReceiveMessage", &body).await;
        let response = response.map(|response| response.json()).unwrap_or_default();
        let messages = response["Messages"].as_array().cloned().unwrap_or_default();
        let received = messages.iter().filter_map(|message| {
            let id = message["MessageId"].as_str()?.to_owned();
            let (group, number) = message["Body"].as_str()?.split_once(' ')?;
            let group = GROUPS.into_iter().find(|known| *known == group)?;
            let number = number.parse().ok()?;
            let place = MessagePosition {
                queue,
                group,
                number,
            };
            Some((place, id))
        });
        let received: Vec<(MessagePosition, String)> = received.collect();
        let places: Vec<MessagePosition> = received.iter().map(|(place, _)| *place).collect();
        {
            let (mut seen, now) = (users.ledger.seen(), now_ms());
            seen.trace(now, &format!("{places:?} received"));
            holder::on_receive(&mut seen, &received, request, now);
            if queue.ends_with(".fifo") {
                order::on_receive(&mut seen, &places, now);
            }
        }
        pause(rng.pause_ms(AGAIN_MS)).await;
        for (message, known) in messages.iter().zip(&received) {
            // Leave this message and the rest of the batch undeleted, because later messages of a
            // group must not be deleted before it.
            if rng.percent(LEFT_PERCENT) {
                break;
            }
            holder::on_delete(&mut users.ledger.seen(), known);
            let body = json!({"QueueUrl": url(queue), "ReceiptHandle": message["ReceiptHandle"]});
            call(&users, &mut rng, "DeleteMessage", &body).await;
        }
    }
}
