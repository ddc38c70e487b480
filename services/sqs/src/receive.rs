//! Receiving messages, and moving them to dead-letter queues.

use std::collections::BTreeMap;
use std::time::Duration;

use hearth_core::error::ErrorCode;
use hearth_core::ids::UnixMs;
use hearth_kit::messages::{
    LeaseRequest, LeaseSource, MessageChange, MessageOptions, MessageStep, OutgoingMessage,
    QueueLease,
};
use hearth_kit::{Context, Error, KeyUse};

use crate::access::check_key;
use crate::address::QueueRef;
use crate::documents::{self, QueueView};
use crate::envelope::{self, Attributes, MessageMetadata};
use crate::errors::{from_log_error, invalid_parameter};
use crate::model::{Message, ReceiveMessageRequest, ReceiveMessageResult, codes};
use crate::send::{encoded, sequence};
use crate::{metrics, receipts};

/// The maximum number of messages per response.
const COUNT_MAX: i32 = 10;
/// The number of messages that one receive request moves to the dead-letter queue before it may
/// stop. Once its wait time is also over, it returns without a message.
const MOVED_MAX: usize = 10;
/// The maximum wait for messages, in seconds.
const WAIT_MAX: i32 = 20;
/// How long a receive request without long polling waits for the message log to elect a new leader,
/// in milliseconds.
const ELECTION_MS: u64 = 5_000;
/// The delay after a failed request to the log.
const PAUSE: Duration = Duration::from_millis(100);

/// Returns a numeric request parameter, checking its range.
fn within(value: Option<i32>, name: &str, min: i32, max: i32) -> Result<Option<u64>, Error> {
    let reject = |value| {
        let reason = match name {
            "WaitTimeSeconds" => format!("Must be >= {min} and <= {max}, if provided."),
            _ => format!("Must be between {min} and {max}, if provided."),
        };
        Err(invalid_parameter(value, name, &reason))
    };
    match value {
        Some(value) if !(min..=max).contains(&value) => reject(value),
        value => Ok(value.and_then(|value| u64::try_from(value).ok())),
    }
}

pub(crate) async fn receive_message(
    cx: &Context,
    input: ReceiveMessageRequest,
) -> Result<ReceiveMessageResult, Error> {
    let (address, view) = documents::queue_by_url(cx, &input.queue_url).await?;
    check_key(cx, &address, &view, KeyUse::Decrypt).await?;
    let received = receive(cx, &address, &view, &input).await?;
    let counted = match received.messages.as_ref().map_or(0, Vec::len) {
        0 => ("NumberOfEmptyReceives", "Count", 1.0),
        count => ("NumberOfMessagesReceived", "Count", metrics::number(count)),
    };
    metrics::count(cx, &address.account, &address.name, &[counted]);
    Ok(received)
}

async fn receive(
    cx: &Context,
    address: &QueueRef,
    view: &QueueView,
    input: &ReceiveMessageRequest,
) -> Result<ReceiveMessageResult, Error> {
    let queue = &view.queue;
    let count = within(
        input.max_number_of_messages,
        "MaxNumberOfMessages",
        1,
        COUNT_MAX,
    )?;
    let wait = within(input.wait_time_seconds, "WaitTimeSeconds", 0, WAIT_MAX)?;
    let wait_ms = wait.unwrap_or_else(|| queue.number("ReceiveMessageWaitTimeSeconds")) * 1_000;
    let hidden_ms = match input.visibility_timeout {
        Some(seconds) => receipts::hidden_ms(seconds)?,
        None => queue.number("VisibilityTimeout") * 1_000,
    };
    let begin = cx.platform.unix_ms();
    let requested = |wait_ms| LeaseRequest {
        from: LeaseSource::Target(queue.target(address)),
        // Harmless: the count was checked to be from 1 to 10.
        count: count
            .and_then(|count| u32::try_from(count).ok())
            .unwrap_or(1),
        lease: Duration::from_millis(hidden_ms),
        wait: Duration::from_millis(wait_ms),
    };
    let wishes = AttributeSelection::of(input);
    let mut moved = 0;
    loop {
        let passed = cx.platform.unix_ms().saturating_sub(begin);
        let request = requested(wait_ms.saturating_sub(passed));
        let leasing = cx.platform.messages().lease(request);
        let leased = match wait_ms {
            0 => leasing.await,
            _ => cx.until_interrupted(leasing).await?,
        };
        let leased = match leased {
            Ok(leased) => leased,
            Err(error) if error.code == ErrorCode::Throttled => {
                return Err(Error::new(codes::OVER_LIMIT, error.message));
            }
            Err(error) if passed > wait_ms.max(ELECTION_MS) => return Err(from_log_error(error)),
            // Harmless: this outlasts an election. A lasting error is returned above.
            Err(_) => {
                cx.platform.wait(PAUSE).await;
                continue;
            }
        };
        if leased.is_empty() {
            return Ok(ReceiveMessageResult::default());
        }
        let messages = wishes.messages(cx, address, view, &leased).await?;
        // If all leased messages went to the dead-letter queue, the loop leases more. They are
        // counted so that one request does not drain the whole queue.
        moved += leased.len();
        let passed = cx.platform.unix_ms().saturating_sub(begin);
        if !messages.is_empty() || passed >= wait_ms && moved >= MOVED_MAX {
            let messages = (!messages.is_empty()).then_some(messages);
            return Ok(ReceiveMessageResult { messages });
        }
    }
}

/// The parts of messages that a consumer asks for.
struct AttributeSelection<'a> {
    system: Vec<&'a str>,
    attributes: Vec<&'a str>,
}

impl<'a> AttributeSelection<'a> {
    fn of(input: &'a ReceiveMessageRequest) -> Self {
        let names = |names: &'a Option<Vec<String>>| names.iter().flatten().map(String::as_str);
        let system = names(&input.attribute_names);
        Self {
            system: system
                .chain(names(&input.message_system_attribute_names))
                .collect(),
            attributes: names(&input.message_attribute_names).collect(),
        }
    }

    /// Whether an attribute is requested. `foo.*` stands for all attributes with that prefix.
    fn has_attribute(&self, name: &str) -> bool {
        self.attributes
            .iter()
            .any(|requested| match requested.strip_suffix(".*") {
                Some(prefix) => name.starts_with(prefix),
                None => ["All", "*", name].contains(requested),
            })
    }

    /// Converts leased messages for the response, except those that are moved to the dead-letter
    /// queue. A message that cannot be processed becomes visible again. Its error fails the request
    /// only if there is no other message to return.
    async fn messages(
        &self,
        cx: &Context,
        address: &QueueRef,
        view: &QueueView,
        leased: &[QueueLease],
    ) -> Result<Vec<Message>, Error> {
        let (mut messages, mut failure) = (Vec::new(), None);
        for one in leased {
            let message = match dead_letter_if_exhausted(cx, address, view, one).await {
                Ok(true) => continue,
                Ok(false) => self.message(one, view, address.is_fifo()),
                Err(error) => Err(error),
            };
            match message {
                Ok(message) => messages.push(message),
                Err(error) => {
                    release(cx, one).await;
                    failure = Some(error);
                }
            }
        }
        match failure {
            Some(error) if messages.is_empty() => Err(error),
            _ => Ok(messages),
        }
    }

    fn message(
        &self,
        leased: &QueueLease,
        view: &QueueView,
        is_fifo: bool,
    ) -> Result<Message, Error> {
        let details = details(leased)?;
        let content = &leased.payload;
        let (body, attributes) = content.split_at(details.body.min(content.len()));
        let attributes = envelope::decode(content.slice_ref(attributes));
        let requested = attributes
            .into_iter()
            .filter(|(name, _)| self.has_attribute(name));
        let requested: Attributes = requested.collect();
        let digest = if requested.is_empty() {
            None
        } else {
            Some(envelope::md5(&envelope::encode(&requested)?))
        };
        let mut system = system(leased, &details, is_fifo);
        system.retain(|name, _| self.system.iter().any(|one| one == name || *one == "All"));
        Ok(Message {
            message_id: Some(details.id),
            receipt_handle: Some(receipts::handle(leased, &view.queue.id)),
            md5_of_body: Some(envelope::md5(body)),
            body: Some(String::from_utf8_lossy(body).into_owned()),
            attributes: (!system.is_empty()).then_some(system),
            md5_of_message_attributes: digest,
            message_attributes: (!requested.is_empty()).then_some(requested),
        })
    }
}

pub(crate) fn details(leased: &QueueLease) -> Result<MessageMetadata, Error> {
    leased.message.details.read().map_err(|error| {
        Error::internal_failure("A message of the queue cannot be read.").with_source(error)
    })
}

/// Returns the attributes that SQS itself gives a message.
fn system(
    leased: &QueueLease,
    details: &MessageMetadata,
    is_fifo: bool,
) -> BTreeMap<String, String> {
    let message = &leased.message;
    let first = message.first_leased.map(|at| at.0.to_string());
    let all = [
        ("SenderId", Some(details.sender.clone())),
        ("SentTimestamp", Some(details.sent_ms.to_string())),
        (
            "ApproximateReceiveCount",
            Some(message.progress.attempts.to_string()),
        ),
        ("ApproximateFirstReceiveTimestamp", first),
        ("SequenceNumber", is_fifo.then(|| sequence(message.number))),
        ("MessageDeduplicationId", details.deduplication.clone()),
        ("MessageGroupId", details.group.clone()),
        ("AWSTraceHeader", details.trace.clone()),
        ("DeadLetterQueueSourceArn", details.source.clone()),
    ];
    let present = all
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)));
    present.collect()
}

/// Sends a message to the dead-letter queue if consumers have received it too often. Returns
/// whether it has left the queue.
async fn dead_letter_if_exhausted(
    cx: &Context,
    address: &QueueRef,
    view: &QueueView,
    leased: &QueueLease,
) -> Result<bool, Error> {
    let Some(redrive) = &view.redrive else {
        return Ok(false);
    };
    if leased.message.progress.attempts <= redrive.max_receive_count {
        return Ok(false);
    }
    let Some(target) = QueueRef::from_arn(&redrive.dead_letter_target_arn) else {
        return Ok(false);
    };
    // If the dead-letter queue no longer exists, the message stays in its queue.
    let Some(other) = documents::view(cx, &target).await? else {
        return Ok(false);
    };
    let mut details = details(leased)?;
    details.source = Some(address.arn(cx));
    // "the expiration of a message is always based on its original enqueue timestamp"
    let age_ms = cx.platform.unix_ms().saturating_sub(details.sent_ms);
    forward(cx, leased, details, age_ms, &target, &other).await?;
    Ok(true)
}

/// Makes a message visible again. If the log does not respond, this happens when the lease expires.
pub(crate) async fn release(cx: &Context, leased: &QueueLease) {
    let until = UnixMs(cx.platform.unix_ms());
    let step = MessageStep::Hold { until };
    let reporter = cx.reporter("sqs", &leased.message.target.key.name);
    // Harmless: `settle` reports its failure, and the lease then expires.
    drop(reporter.settle(std::slice::from_ref(leased), &step).await);
}

/// Moves a message to another queue. It is added there before it is deleted here, so it may arrive
/// twice but is never lost. A retried move uses the same id, so it yields the same message.
/// `age_ms` is subtracted from the retention period in the new queue.
pub(crate) async fn forward(
    cx: &Context,
    leased: &QueueLease,
    mut details: MessageMetadata,
    age_ms: u64,
    address: &QueueRef,
    view: &QueueView,
) -> Result<(), Error> {
    details.moves += 1;
    let retention_ms = view.queue.number("MessageRetentionPeriod") * 1_000;
    let message = OutgoingMessage {
        id: format!("{}/{}", details.id, details.moves),
        target: view.queue.target(address),
        details: encoded(&details)?,
        payload: leased.payload.clone(),
        delay: Duration::ZERO,
    };
    let options = MessageOptions {
        keep: Duration::from_millis(retention_ms.saturating_sub(age_ms)),
        group: details.group.filter(|_| address.is_fifo()),
        unique: None,
    };
    let log = cx.platform.messages();
    log.send(message, options).await.map_err(from_log_error)?;
    let change = [MessageChange {
        lease: leased.message.lease_id(),
        step: MessageStep::Delete { in_time: false },
    }];
    log.change(leased.group, &change)
        .await
        .map_err(from_log_error)?;
    Ok(())
}
