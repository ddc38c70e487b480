//! Delivery of messages to the resource that an ARN names. Rules, pipes, schedules, topics, buckets,
//! alarms, log subscriptions and Lambda's destinations use it, so they all reach the same targets with
//! the same permissions.

use hearth_aws_protocol::types::Blob;
use hearth_core::Arn;

use crate::requests::{
    Attributes, BatchEntry, BatchResponse, BusEvent, InvocationType, Invoke, LogEvent,
    MessageAttribute, Publish, PublishBatch, PutEvents, PutFirehoseRecord, PutLogEvents, PutRecord,
    PutRecordBatch, PutRecords, QueueEntry, SendMessage, SendMessageBatch, StartExecution,
    StreamRecord, TopicMessage,
};
use crate::{CallError, Context};

/// The maximum batch size in bytes. This is the limit of SNS; the other services accept more.
const BATCH_MAX_BYTES: usize = 256 * 1_024;
/// The bytes that a target service may count for each batch entry in addition to its content.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// The kinds of resources that accept messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetKind {
    /// A function, which is invoked asynchronously.
    Function,
    /// An SQS queue.
    Queue,
    /// An SNS topic.
    Topic,
    /// An EventBridge bus.
    Bus,
    KinesisStream,
    FirehoseStream,
    LogGroup,
    /// A state machine, of which each message starts an execution.
    StateMachine,
}

/// The resource that receives messages. See [`TargetKind`].
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    text: &'a str,
    arn: Arn<'a>,
}

/// A message for a [`Target`].
#[derive(Clone, Debug, Default)]
pub struct TargetMessage<'a> {
    /// The content. Only streams accept bytes that are not UTF-8.
    pub body: &'a [u8],
    /// A key whose meaning depends on the target: the message group for a queue or topic, the
    /// partition key for a Kinesis stream, or the log stream's name for a log group.
    pub key: Option<&'a str>,
    /// The deduplication id for a FIFO queue or topic, or the name of a state machine's execution.
    pub deduplication_id: Option<&'a str>,
    /// The subject for a topic.
    pub subject: Option<&'a str>,
    /// The attributes for a queue or topic.
    pub attributes: Attributes,
    /// The `AWSTraceHeader` for a queue.
    pub trace_header: Option<&'a str>,
    /// The time of a log event in milliseconds since 1970. The default is the current time.
    pub unix_ms: Option<u64>,
    /// The event fields that are used if the target is an event bus. The bus name is replaced by
    /// the target, and the detail by the message's body.
    pub envelope: BusEvent,
}

impl<'a> TargetMessage<'a> {
    /// Creates a message that has only a body.
    pub fn new(body: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        Self {
            body: body.as_ref(),
            ..Self::default()
        }
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(self.body).into_owned()
    }

    fn attributes(&self) -> Option<Attributes> {
        (!self.attributes.is_empty()).then(|| self.attributes.clone())
    }

    /// Returns the message in SQS format.
    pub fn for_queue(&self) -> QueueEntry<'a> {
        let trace = |header| {
            let value = MessageAttribute::text("String", header);
            Attributes::from([("AWSTraceHeader".to_owned(), value)])
        };
        QueueEntry {
            message_body: self.text(),
            message_attributes: self.attributes(),
            message_system_attributes: self.trace_header.map(trace),
            message_group_id: self.key,
            message_deduplication_id: self.deduplication_id,
        }
    }

    fn for_topic(&self) -> TopicMessage<'a> {
        TopicMessage {
            message: self.text(),
            subject: self.subject,
            message_attributes: self.attributes(),
            message_group_id: self.key,
            message_deduplication_id: self.deduplication_id,
        }
    }

    /// Returns the message as an event for the bus with this ARN.
    pub fn for_bus(&self, bus: &str) -> BusEvent {
        BusEvent {
            event_bus_name: Some(bus.to_owned()),
            detail: self.text(),
            ..self.envelope.clone()
        }
    }

    fn for_stream(&self, kind: TargetKind) -> StreamRecord<'a> {
        StreamRecord {
            data: Blob(self.body.to_vec().into()),
            partition_key: self.key.filter(|_| kind == TargetKind::KinesisStream),
        }
    }

    /// Returns an upper bound of the message's size as the batch size limit counts it, assuming
    /// that the message has no attributes.
    fn size(&self) -> usize {
        let event = &self.envelope;
        let texts = event.resources.iter();
        let texts = texts.chain([&event.source, &event.detail_type]);
        self.body.len() + texts.map(String::len).sum::<usize>() + ENTRY_OVERHEAD_BYTES
    }
}

/// Returns how many of the leading messages fit into one batch. The result is at least one.
fn batch_len(kind: TargetKind, messages: &[TargetMessage<'_>]) -> usize {
    let max_entries = match kind {
        TargetKind::Function | TargetKind::StateMachine => 1,
        TargetKind::Queue | TargetKind::Topic | TargetKind::Bus => 10,
        TargetKind::KinesisStream | TargetKind::FirehoseStream => 500,
        TargetKind::LogGroup => 10_000,
    };
    let mut bytes = 0;
    let batch = messages.iter().take(max_entries).take_while(|message| {
        bytes += message.size();
        bytes <= BATCH_MAX_BYTES
    });
    batch.count().max(1)
}

impl<'a> Target<'a> {
    /// Creates a target from an ARN, without validating it. If the ARN names no supported resource,
    /// sending a message fails.
    pub fn new(text: &'a str) -> Self {
        let arn = Arn::parts(text);
        Self { text, arn }
    }

    /// Returns the kind of the resource.
    ///
    /// # Errors
    /// `NotImplemented` for a resource that accepts no messages.
    pub fn kind(&self) -> Result<TargetKind, CallError> {
        Ok(match (self.arn.service, self.arn.type_and_id().0) {
            ("lambda", _) => TargetKind::Function,
            ("sqs", _) => TargetKind::Queue,
            ("sns", _) => TargetKind::Topic,
            ("events", "event-bus") => TargetKind::Bus,
            ("kinesis", "stream") => TargetKind::KinesisStream,
            ("firehose", "deliverystream") => TargetKind::FirehoseStream,
            ("logs", "log-group") => TargetKind::LogGroup,
            ("states", "stateMachine") => TargetKind::StateMachine,
            _ => {
                let text = format!("Hearth cannot deliver messages to {}.", self.text);
                return Err(CallError::new("NotImplemented", text, 400));
            }
        })
    }

    /// Returns the URL of the target queue. The host name is always AWS's, which is harmless
    /// because SQS servers read only the path.
    pub fn queue_url(&self) -> String {
        let Arn {
            region,
            account,
            resource,
            ..
        } = self.arn;
        format!("https://sqs.{region}.amazonaws.com/{account}/{resource}")
    }

    /// Sends a message as a service principal, which the target's resource policy must allow.
    ///
    /// # Errors
    /// See [`Self::send`].
    pub async fn send_as(
        &self,
        cx: &Context,
        service: &str,
        source_arn: &str,
        message: TargetMessage<'_>,
    ) -> Result<(), CallError> {
        let cx = if self.is_external_queue(cx) {
            cx.service_linked(service, &["sqs:SendMessage"], "*")
        } else {
            cx.as_service_principal(service, source_arn)
        };
        self.send(&cx, message).await
    }

    /// Checks that the caller may configure this resource as a target of [`Self::send_as`]. For a
    /// queue on an external SQS server, the caller needs `sqs:SendMessage`, because Hearth cannot
    /// read that queue's policy at delivery. Other targets need no check.
    ///
    /// # Errors
    /// The caller's policies do not allow it.
    pub fn check_configurer(&self, cx: &Context) -> Result<(), crate::Error> {
        if self.is_external_queue(cx) {
            cx.permissions.check("sqs:SendMessage", self.text)
        } else {
            Ok(())
        }
    }

    /// Returns the ARN if the resource belongs to another account than that of `cx`.
    fn foreign_arn(&self, cx: &Context) -> Option<&'a str> {
        let (mirror, owner) = (cx.platform.mirror(), self.arn.account.parse().ok()?);
        mirror
            .are_separate_accounts(cx.account(), &owner)
            .then_some(self.text)
    }

    /// Returns the name for a request that has no member for an ARN. Such a request always selects
    /// a resource of the caller's account, so that of another account is rejected.
    fn own_name(&self, cx: &Context) -> Result<&'a str, CallError> {
        if let Some(arn) = self.foreign_arn(cx) {
            let text = format!("{arn} cannot receive messages from another account.");
            return Err(CallError::new("AccessDeniedException", text, 403));
        }
        Ok(self.arn.type_and_id().1)
    }

    fn is_external_queue(&self, cx: &Context) -> bool {
        self.arn.service == "sqs" && cx.platform.operation("sqs", "SendMessage").is_none()
    }

    /// Sends a message with the permissions of the context.
    ///
    /// # Errors
    /// The errors of [`Self::kind`] and of the target's service.
    pub async fn send(&self, cx: &Context, message: TargetMessage<'_>) -> Result<(), CallError> {
        let name = self.arn.type_and_id().1;
        match self.kind()? {
            TargetKind::Function => {
                let payload = message.text();
                let request = Invoke {
                    invocation_type: InvocationType::Event,
                    ..Invoke::new(self.text, &payload)
                };
                cx.send(&request).await.map(drop)
            }
            TargetKind::Queue => {
                let request = SendMessage {
                    queue_url: &self.queue_url(),
                    message: message.for_queue(),
                };
                cx.send(&request).await.map(drop)
            }
            TargetKind::Topic => {
                let request = Publish {
                    topic_arn: self.text,
                    message: message.for_topic(),
                };
                cx.send(&request).await.map(drop)
            }
            TargetKind::Bus => cx.put_event(message.for_bus(self.text)).await,
            kind @ TargetKind::KinesisStream => {
                let request = PutRecord {
                    stream_name: name,
                    stream_arn: self.foreign_arn(cx),
                    record: message.for_stream(kind),
                };
                cx.send(&request).await.map(drop)
            }
            kind @ TargetKind::FirehoseStream => {
                let request = PutFirehoseRecord {
                    delivery_stream_name: self.own_name(cx)?,
                    record: message.for_stream(kind),
                };
                cx.send(&request).await.map(drop)
            }
            TargetKind::LogGroup => self.write_log(cx, &[message]).await,
            TargetKind::StateMachine => {
                let request = StartExecution {
                    state_machine_arn: self.text,
                    name: message.deduplication_id,
                    input: &message.text(),
                };
                // Harmless: an earlier attempt has started the execution with this name.
                match cx.send(&request).await {
                    Err(failure) if !failure.is_already_exists() => Err(failure),
                    Ok(_) | Err(_) => Ok(()),
                }
            }
        }
    }

    /// Sends messages in as few requests as possible, and returns the indices of those that the
    /// target did not accept. Sending stops after the first failed request, so that messages keep
    /// their order.
    ///
    /// # Errors
    /// The errors of [`Self::send`], if the first request fails.
    pub async fn send_all(
        &self,
        cx: &Context,
        messages: &[TargetMessage<'_>],
    ) -> Result<Vec<usize>, CallError> {
        let (kind, mut start, mut failed) = (self.kind()?, 0, Vec::new());
        while start < messages.len() {
            let end = start + batch_len(kind, &messages[start..]);
            match self.send_batch(cx, kind, &messages[start..end]).await {
                Ok(response) => {
                    let indices = response.failed_indices(end - start).into_iter();
                    failed.extend(indices.map(|index| start + index));
                }
                Err(failure) if start == 0 => return Err(failure),
                // Harmless: the caller gets these messages as failed, and a retry returns the
                // cause.
                Err(_) => {
                    failed.extend(start..messages.len());
                    break;
                }
            }
            start = end;
        }
        Ok(failed)
    }

    async fn send_batch(
        &self,
        cx: &Context,
        kind: TargetKind,
        batch: &[TargetMessage<'_>],
    ) -> Result<BatchResponse, CallError> {
        let (name, messages) = (self.arn.type_and_id().1, batch.iter());
        let records = || batch.iter().map(|one| one.for_stream(kind)).collect();
        match kind {
            TargetKind::Function | TargetKind::StateMachine => {
                self.send(cx, batch[0].clone()).await?
            }
            TargetKind::LogGroup => self.write_log(cx, batch).await?,
            TargetKind::Queue => {
                let request = SendMessageBatch {
                    queue_url: &self.queue_url(),
                    entries: BatchEntry::numbered(messages.map(TargetMessage::for_queue)),
                };
                return cx.send(&request).await;
            }
            TargetKind::Topic => {
                let entries = BatchEntry::numbered(messages.map(TargetMessage::for_topic));
                let request = PublishBatch {
                    topic_arn: self.text,
                    publish_batch_request_entries: entries,
                };
                return cx.send(&request).await;
            }
            TargetKind::Bus => {
                let entries: &Vec<_> = &messages.map(|one| one.for_bus(self.text)).collect();
                return Ok(BatchResponse {
                    failed: None,
                    records: cx.send(&PutEvents { entries }).await?.entries,
                });
            }
            TargetKind::KinesisStream => {
                let request = PutRecords {
                    stream_name: name,
                    stream_arn: self.foreign_arn(cx),
                    records: records(),
                };
                return cx.send(&request).await;
            }
            TargetKind::FirehoseStream => {
                let request = PutRecordBatch {
                    delivery_stream_name: self.own_name(cx)?,
                    records: records(),
                };
                return cx.send(&request).await;
            }
        }
        Ok(BatchResponse::default())
    }

    /// Writes all messages of a batch to the log stream that the first message names.
    async fn write_log(&self, cx: &Context, batch: &[TargetMessage<'_>]) -> Result<(), CallError> {
        let now_ms = cx.platform.unix_ms();
        let events = batch.iter().map(|message| LogEvent {
            timestamp: message.unix_ms.unwrap_or(now_ms),
            message: message.text(),
        });
        let request = PutLogEvents {
            log_group_name: self.own_name(cx)?.trim_end_matches(":*"),
            log_stream_name: batch[0].key.unwrap_or_default(),
            log_events: &events.collect::<Vec<_>>(),
        };
        cx.put_log_events(&request).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_limited_by_entries_and_bytes_and_is_never_empty() {
        let len = |kind, count, bytes| {
            let body = vec![0; bytes];
            batch_len(kind, &vec![TargetMessage::new(&body); count])
        };
        assert_eq!(len(TargetKind::Queue, 11, 1), 10);
        assert_eq!(len(TargetKind::FirehoseStream, 501, 1), 500);
        assert_eq!(len(TargetKind::Topic, 10, 100_000), 2);
        assert_eq!(len(TargetKind::Bus, 2, 300_000), 1);
        assert_eq!(len(TargetKind::Function, 2, 1), 1);
    }
}
