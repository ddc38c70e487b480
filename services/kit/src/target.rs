//! Delivery of one message to the resource that an ARN names. Rules, topics, buckets, alarms and log
//! subscriptions use it, so that they all reach the same targets with the same permissions.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_core::Arn;
use serde_json::{Map, Value, json};

use crate::{Context, Failure};

/// A function, queue, topic, Kinesis stream, Firehose stream or log group.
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
    /// The message group of a queue or topic, the partition key of a Kinesis stream, or the log stream.
    pub key: Option<&'a str>,
    /// Further members of the target's operation, such as `Subject` or `MessageAttributes`.
    pub options: Map<String, Value>,
}

impl<'a> TargetMessage<'a> {
    /// Creates a message without a key and options.
    pub fn new(body: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        Self {
            body: body.as_ref(),
            ..Self::default()
        }
    }

    /// Adds a member of the target's operation.
    #[must_use]
    pub fn with(mut self, member: &str, value: impl Into<Value>) -> Self {
        self.options.insert(member.to_owned(), value.into());
        self
    }
}

impl<'a> Target<'a> {
    /// Creates a target. A text that names no supported resource fails when a message is sent.
    pub fn new(text: &'a str) -> Self {
        let arn = Arn::parts(text);
        Self { text, arn }
    }

    /// Returns the URL of a queue. Servers read only its path.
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
    ) -> Result<(), Failure> {
        let cx = match self.is_external_queue(cx) {
            true => cx.service_linked(service, &["sqs:SendMessage"], "*"),
            false => cx.of_service(service, source_arn),
        };
        self.send(&cx, message).await
    }

    /// Checks that the caller may configure this target for [`Self::send_as`]. Hearth cannot read the
    /// policies of an external SQS server, so the caller must be allowed to send to its queues.
    ///
    /// # Errors
    /// The caller's policies do not allow it.
    pub fn check_configurer(&self, cx: &Context) -> Result<(), crate::Error> {
        match self.is_external_queue(cx) {
            true => cx.permissions.check("sqs:SendMessage", self.text),
            false => Ok(()),
        }
    }

    fn is_external_queue(&self, cx: &Context) -> bool {
        self.arn.service == "sqs" && cx.platform.operation("sqs", "SendMessage").is_none()
    }

    /// Sends a message with the permissions of the context. Functions are invoked asynchronously.
    ///
    /// # Errors
    /// Those of the target's service, or `NotImplemented` for another kind of resource.
    pub async fn send(&self, cx: &Context, message: TargetMessage<'_>) -> Result<(), Failure> {
        let text = || String::from_utf8_lossy(message.body);
        let data = || STANDARD.encode(message.body);
        let (kind, name) = self.arn.typed();
        let (operation, mut input) = match (self.arn.service, kind) {
            ("lambda", _) => (
                "Invoke",
                json!({"FunctionName": self.text, "InvocationType": "Event", "Payload": text()}),
            ),
            ("sqs", _) => (
                "SendMessage",
                json!({"QueueUrl": self.queue_url(), "MessageBody": text()}),
            ),
            ("sns", _) => ("Publish", json!({"TopicArn": self.text, "Message": text()})),
            ("kinesis", "stream") => (
                "PutRecord",
                json!({"StreamName": name, "Data": data(), "PartitionKey": message.key}),
            ),
            ("firehose", "deliverystream") => (
                "PutRecord",
                json!({"DeliveryStreamName": name, "Record": {"Data": data()}}),
            ),
            ("logs", "log-group") => {
                let group = name.trim_end_matches(":*");
                let mut input = json!({"logGroupName": group, "logStreamName": message.key});
                match cx.call("logs", "CreateLogStream", input.clone()).await {
                    Err(failure) if !failure.is_taken() => return Err(failure),
                    _ => {}
                }
                input["logEvents"] =
                    json!([{"timestamp": cx.platform.unix_ms(), "message": text()}]);
                ("PutLogEvents", input)
            }
            _ => {
                let text = format!("Hearth cannot deliver messages to {}.", self.text);
                return Err(Failure::new("NotImplemented", text, 400));
            }
        };
        if let (Some(group), "sqs" | "sns") = (message.key, self.arn.service) {
            input["MessageGroupId"] = json!(group);
        }
        for (member, value) in message.options {
            input[member] = value;
        }
        cx.call(self.arn.service, operation, input).await.map(drop)
    }
}
