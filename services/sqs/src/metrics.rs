//! The metrics of queues in CloudWatch. Source:
//! <https://docs.aws.amazon.com/AWSSimpleQueueService/latest/SQSDeveloperGuide/sqs-available-cloudwatch-metrics.html>
//!
//! Requests are counted when they complete. Once a minute, one gateway counts the messages that are
//! in the queues: the message log has a delivery for each minute, and one gateway runs it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use hearth_core::ids::AccountId;
use hearth_core::store::JsonBody;
use hearth_core::usage::items::{FIFO_MESSAGES, QUEUE_MESSAGES, chunks};
use hearth_kit::deliveries::{Delivery, DeliveryAttempt, DeliveryFuture, DeliveryOutcome};
use hearth_kit::messages::QueueCounts;
use hearth_kit::{BackgroundTaskFuture, Context, Error, MetricScope};

use crate::address::QueueRef;
use crate::documents::{Queue, QueueView};
use crate::moves;

const MINUTE_MS: u64 = 60_000;
/// The receiver name of the deliveries that trigger the measurement of queue depths. It cannot
/// collide with a queue name.
const DEPTHS: &str = "*depths";
/// The number of queues whose messages are counted concurrently.
const AT_ONCE: usize = 16;

/// Records metrics for a queue. Each has a name, a unit and a value.
pub(crate) fn count(cx: &Context, account: &AccountId, queue: &str, values: &[(&str, &str, f64)]) {
    let counted = MetricScope {
        namespace: "AWS/SQS",
        dimensions: &[&[("QueueName", queue)]],
    };
    cx.count(account, counted, values);
}

/// Converts a count to a metric value, saturating at `u32::MAX`.
pub(crate) fn number<T: TryInto<u32>>(count: T) -> f64 {
    f64::from(count.try_into().unwrap_or(u32::MAX))
}

/// Counts the messages that a producer has sent, which have these sizes in bytes.
pub(crate) fn record_sent(cx: &Context, queue: &QueueRef, sizes: &[usize]) {
    if sizes.is_empty() {
        return;
    }
    let counts = sizes.iter().map(|_| ("NumberOfMessagesSent", "Count", 1.0));
    let bytes = sizes
        .iter()
        .map(|size| ("SentMessageSize", "Bytes", number(*size)));
    let values = Vec::from_iter(counts.chain(bytes));
    count(cx, &queue.account, &queue.name, &values);

    let item = if queue.is_fifo() {
        FIFO_MESSAGES
    } else {
        QUEUE_MESSAGES
    };
    let amount = sizes.iter().map(|size| chunks(*size)).sum();
    cx.record_usage(&queue.account, item, &format!("sqs:{}", queue.name), amount);
}

/// Records the depth metrics of a queue: its numbers of visible, hidden and delayed messages, and
/// the age of the oldest.
pub(crate) fn depths(cx: &Context, address: &QueueRef, counts: QueueCounts) {
    let [visible, hidden, delayed] = [counts.visible, counts.leased, counts.delayed].map(number);
    let age_s = number(counts.oldest_age_ms / 1_000);
    let values = [
        ("ApproximateNumberOfMessagesVisible", "Count", visible),
        ("ApproximateNumberOfMessagesNotVisible", "Count", hidden),
        ("ApproximateNumberOfMessagesDelayed", "Count", delayed),
        ("ApproximateAgeOfOldestMessage", "Seconds", age_s),
    ];
    count(cx, &address.account, &address.name, &values);
}

/// Schedules the measurement of queue depths for the current minute. Every gateway does so with the
/// same id, so the message log deduplicates them into one delivery.
async fn schedule_counts(cx: &Context) -> Result<(), Error> {
    let mirror = cx.platform.mirror();
    let mut accounts = mirror.accounts().into_iter();
    let Some(account) = accounts.find(|one| !mirror.all::<Queue>(one, "").is_empty()) else {
        return Ok(());
    };
    let details = JsonBody::from_value(&());
    let delivery = Delivery {
        service: crate::MODEL.client,
        to: DEPTHS.to_owned(),
        details: details.map_err(|error| Error::internal_failure(error.to_string()))?,
        payload: Bytes::new(),
    };
    let id = format!("depths/{}", cx.platform.unix_ms() / MINUTE_MS);
    let owner = cx.in_account(&account);
    owner
        .enqueue_delivery_once(id, Duration::ZERO, delivery)
        .await
}

/// The background task that schedules the measurement of queue depths once a minute.
pub(crate) fn work(cx: Context) -> BackgroundTaskFuture {
    Box::pin(async move {
        loop {
            let passed_ms = cx.platform.unix_ms() % MINUTE_MS;
            let pause = Duration::from_millis(MINUTE_MS - passed_ms);
            cx.platform.wait(pause).await;
            if let Err(error) = schedule_counts(&cx).await {
                tracing::info!(?error, "the depths of queues are not measured this minute");
            }
        }
    })
}

/// Counts the messages of all queues of all accounts.
async fn measure(cx: &Context) {
    let mirror = cx.platform.mirror();
    let mut queues: Vec<(QueueRef, Arc<QueueView>)> = Vec::new();
    for account in mirror.accounts() {
        for (name, view) in mirror.all::<Queue>(&account, "") {
            let account = account.clone();
            queues.push((QueueRef { account, name }, view));
        }
    }
    let counting = futures::stream::iter(queues);
    let counting = counting.for_each_concurrent(AT_ONCE, |(address, view)| async move {
        let target = view.queue.target(&address);
        // Harmless: the queue has no depth metrics for this minute.
        if let Ok(counts) = cx.platform.messages().count(&target).await {
            depths(cx, &address, counts);
        }
    });
    counting.await;
}

/// Handles a due delivery of SQS. It either measures the queue depths, continues a message move
/// task, or purges a deleted queue.
pub(crate) fn attempt<'a>(cx: &'a Context, attempt: &'a DeliveryAttempt) -> DeliveryFuture<'a> {
    if attempt.to != DEPTHS {
        return moves::attempt(cx, attempt);
    }
    Box::pin(async move {
        measure(cx).await;
        DeliveryOutcome::Done
    })
}
