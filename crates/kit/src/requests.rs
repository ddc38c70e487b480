//! The typed requests that services send to each other with [`Context::send`].
//!
//! They are declared here so that no service depends on another service's crate. Each type has only
//! the members that its callers use. A test of the gateway compares [`samples`] with AWS's models.

use std::collections::BTreeMap;

use hearth_aws_protocol::types::Blob;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{CallError, Context};

/// The kinds of EventBridge's documents that consume events.
pub const EVENT_RULE_KIND: &str = "events/rule";
pub const EVENT_ARCHIVE_KIND: &str = "events/archive";

/// The input of one operation.
pub trait Request: Serialize + Sync {
    /// The service's name in credential scopes, such as `lambda`.
    const SERVICE: &'static str;
    /// The operation, such as `Invoke`.
    const OPERATION: &'static str;
    /// The members of the output that callers read.
    type Response: DeserializeOwned;

    /// Returns the input as a JSON object, without absent members.
    fn to_json(&self) -> Value {
        let mut input = serde_json::to_value(self).expect("requests have only text as keys");
        remove_nulls(&mut input);
        input
    }
}

fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.retain(|_, member| !member.is_null());
            members.values_mut().for_each(remove_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

/// Declares a request type for each `Operation { members } -> Response`. Declarations are grouped
/// by service and by the casing of member names. Requests do not implement `Debug`, because they
/// can contain secrets.
macro_rules! requests {
    ($($service:literal in $case:literal {
        $($name:ident { $($(#[$attribute:meta])* $member:ident: $kind:ty),* $(,)? } -> $response:ty;)*
    })*) => {
        $($(
            #[doc = concat!("The input of `", $service, ":", stringify!($name), "`.")]
            #[derive(Default, Serialize)]
            #[serde(rename_all = $case)]
            #[expect(missing_debug_implementations, reason = "requests can contain secrets")]
            pub struct $name<'a> {
                $($(#[$attribute])* pub $member: $kind),*
            }

            impl Request for $name<'_> {
                const SERVICE: &'static str = $service;
                const OPERATION: &'static str = stringify!($name);
                type Response = $response;
            }
        )*)*

        /// Returns the service, the operation and the default input of each request. Optional members
        /// are null.
        pub fn samples() -> Vec<(&'static str, &'static str, Value)> {
            vec![$($(($service, stringify!($name), serde_json::json!($name::default())),)*)*]
        }
    };
}

requests! {
    "ec2" in "PascalCase" {
        DescribeSecurityGroups { group_ids: &'a [String] } -> NetworkResources;
        DescribeSubnets { subnet_ids: &'a [String] } -> NetworkResources;
    }
    "events" in "PascalCase" {
        PutEvents { entries: &'a [BusEvent] } -> PutEventsResponse;
    }
    "firehose" in "PascalCase" {
        PutRecordBatch {
            delivery_stream_name: &'a str, records: Vec<StreamRecord<'a>>,
        } -> BatchResponse;
    }
    "iam" in "PascalCase" {
        CreateRole { role_name: &'a str, assume_role_policy_document: &'a str } -> IgnoredAny;
    }
    "kinesis" in "PascalCase" {
        PutRecord {
            stream_name: &'a str, #[serde(rename = "StreamARN")] stream_arn: Option<&'a str>,
            #[serde(flatten)] record: StreamRecord<'a>,
        } -> IgnoredAny;
        PutRecords {
            stream_name: &'a str, #[serde(rename = "StreamARN")] stream_arn: Option<&'a str>,
            records: Vec<StreamRecord<'a>>,
        } -> BatchResponse;
    }
    "kms" in "PascalCase" {
        Decrypt {
            key_id: &'a str, encryption_context: BTreeMap<&'a str, &'a str>, dry_run: bool,
            dry_run_modifiers: &'a [&'a str],
        } -> IgnoredAny;
        Encrypt {
            key_id: &'a str, encryption_context: BTreeMap<&'a str, &'a str>, dry_run: bool,
            plaintext: Blob,
        } -> IgnoredAny;
        GenerateDataKey {
            key_id: &'a str, encryption_context: BTreeMap<&'a str, &'a str>, dry_run: bool,
            key_spec: &'a str,
        } -> DataKey;
    }
    "lambda" in "PascalCase" {
        CreateFunction {
            function_name: &'a str, description: &'a str, runtime: &'a str, handler: &'a str,
            role: &'a str, memory_size: u32, timeout: u32, tenancy_config: TenancyConfig<'a>, code: FunctionCode<'a>,
        } -> IgnoredAny;
        DeleteFunction { function_name: &'a str } -> IgnoredAny;
        GetFunctionConfiguration { function_name: &'a str } -> FunctionConfiguration;
        Invoke {
            function_name: &'a str, invocation_type: InvocationType, payload: Option<&'a str>,
            tenant_id: Option<&'a str>,
        } -> InvokeResponse;
        ListTags { resource: &'a str } -> ListTagsResponse;
    }
    "logs" in "camelCase" {
        CreateLogGroup { log_group_name: &'a str } -> IgnoredAny;
        CreateLogStream { log_group_name: &'a str, log_stream_name: &'a str } -> IgnoredAny;
        DescribeLogStreams { log_group_name: &'a str, limit: u32 } -> IgnoredAny;
        GetLogEvents {
            log_group_name: &'a str, log_stream_name: &'a str, start_time: u64, end_time: u64,
            next_token: Option<String>,
        } -> LogEventPage;
        PutLogEvents {
            log_group_name: &'a str, log_stream_name: &'a str, log_events: &'a [LogEvent],
        } -> IgnoredAny;
    }
    "secretsmanager" in "PascalCase" {
        CreateSecret {
            name: &'a str, secret_string: &'a str, client_request_token: &'a str,
        } -> Secret;
        DeleteSecret { secret_id: &'a str, force_delete_without_recovery: bool } -> IgnoredAny;
        GetSecretValue {
            secret_id: &'a str, version_id: Option<&'a str>, version_stage: Option<&'a str>,
        } -> Secret;
        PutSecretValue {
            secret_id: &'a str, secret_string: &'a str, client_request_token: &'a str,
        } -> IgnoredAny;
    }
    "sns" in "PascalCase" {
        GetTopicAttributes { topic_arn: &'a str } -> IgnoredAny;
        Publish { topic_arn: &'a str, #[serde(flatten)] message: TopicMessage<'a> } -> IgnoredAny;
        PublishBatch {
            topic_arn: &'a str, publish_batch_request_entries: Vec<BatchEntry<TopicMessage<'a>>>,
        } -> BatchResponse;
    }
    "sqs" in "PascalCase" {
        DeleteMessageBatch {
            queue_url: &'a str, entries: Vec<BatchEntry<Receipt<'a>>>,
        } -> BatchResponse;
        GetQueueAttributes { queue_url: &'a str, attribute_names: &'a [&'a str] } -> QueueAttributes;
        GetQueueUrl {
            queue_name: &'a str, #[serde(rename = "QueueOwnerAWSAccountId")] account: &'a str,
        } -> QueueUrl;
        ReceiveMessage {
            queue_url: &'a str, max_number_of_messages: usize, wait_time_seconds: u64,
            attribute_names: &'a [&'a str], message_attribute_names: &'a [&'a str],
        } -> ReceiveMessageResponse;
        SendMessage {
            queue_url: &'a str, #[serde(flatten)] message: QueueEntry<'a>,
        } -> SendMessageResponse;
        SendMessageBatch {
            queue_url: &'a str, entries: Vec<BatchEntry<QueueEntry<'a>>>,
        } -> BatchResponse;
    }
    "ssm" in "PascalCase" {
        GetParameter { name: &'a str, with_decryption: bool } -> GetParameterResponse;
    }
    "states" in "camelCase" {
        StartExecution {
            state_machine_arn: &'a str, name: Option<&'a str>, input: &'a str,
        } -> IgnoredAny;
        StartSyncExecution { state_machine_arn: &'a str, input: &'a str } -> ExecutionResult;
    }
    "sts" in "PascalCase" {
        AssumeRole { role_arn: &'a str, role_session_name: &'a str, external_id: &'a str } -> IgnoredAny;
    }
    "xray" in "PascalCase" {
        PutTraceSegments { trace_segment_documents: Vec<&'a str> } -> IgnoredAny;
    }
}

/// The input of `firehose:PutRecord`. The type is not named after the operation, because Kinesis
/// has a `PutRecord` too.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct PutFirehoseRecord<'a> {
    pub(crate) delivery_stream_name: &'a str,
    pub(crate) record: StreamRecord<'a>,
}

impl Request for PutFirehoseRecord<'_> {
    const SERVICE: &'static str = "firehose";
    const OPERATION: &'static str = "PutRecord";
    type Response = IgnoredAny;
}

/// Declares structures with public members in PascalCase, and with the given derives.
macro_rules! structures {
    ($derives:tt $($(#[$doc:meta])* $name:ident $(<$generic:tt>)? {
        $($(#[$attribute:meta])* $member:ident: $kind:ty),* $(,)?
    })*) => {$(
        $(#[$doc])*
        #[derive $derives]
        #[serde(rename_all = "PascalCase")]
        pub struct $name $(<$generic>)? {
            $($(#[$attribute])* pub $member: $kind),*
        }
    )*};
}

structures! { (Clone, Debug, Default, Serialize)
    /// An entry of a batch for a queue or a topic.
    BatchEntry<T> { id: String, #[serde(flatten)] entry: T }
    /// The code of a function: a zip archive in base64.
    FunctionCode<'a> { zip_file: &'a str }
    /// An attribute of a message. `binary_value` is in base64.
    MessageAttribute {
        data_type: String, string_value: Option<String>, binary_value: Option<String>,
    }
    /// A message for a queue.
    QueueEntry<'a> {
        message_body: String, message_attributes: Option<Attributes>,
        message_system_attributes: Option<Attributes>, message_group_id: Option<&'a str>,
        message_deduplication_id: Option<&'a str>,
    }
    /// The receipt of a message that is to be deleted.
    Receipt<'a> { receipt_handle: &'a str }
    /// A record for Kinesis or, without a partition key, for Firehose.
    StreamRecord<'a> { data: Blob, partition_key: Option<&'a str> }
    /// The tenant isolation mode of a function.
    TenancyConfig<'a> { tenant_isolation_mode: &'a str }
    TopicMessage<'a> {
        message: String, subject: Option<&'a str>, message_attributes: Option<Attributes>,
        message_group_id: Option<&'a str>, message_deduplication_id: Option<&'a str>,
    }
}

structures! { (Clone, Debug, Default, Deserialize, Serialize)
    /// An event for a bus, by default for the account's default bus. `detail` is a JSON object.
    BusEvent {
        event_bus_name: Option<String>, source: String, detail_type: String, detail: String,
        resources: Vec<String>, time: Option<EventTime>, trace_header: Option<String>,
    }
}

structures! { (Debug, Default, Deserialize)
    /// The output of a batch operation. SQS and SNS list only the failed entries, in `failed`.
    /// Kinesis and Firehose list a result for every entry, in `records`.
    BatchResponse {
        failed: Option<Vec<BatchError>>,
        #[serde(default, alias = "RequestResponses")] records: Vec<EntryResult>,
    }
    /// An entry of a batch that a queue or a topic rejected.
    BatchError { id: String, code: Option<String>, message: Option<String> }
    /// A data key from KMS, in plaintext and encrypted, with the ARN of the KMS key that encrypted
    /// it.
    DataKey { plaintext: Blob, ciphertext_blob: Blob, key_id: String }
    /// The result of one entry for a bus or a stream.
    EntryResult { error_code: Option<String>, error_message: Option<String> }
    FunctionConfiguration { state: Option<String>, logging_config: Option<LoggingConfig> }
    /// The output of [`GetParameter`].
    GetParameterResponse { parameter: Parameter }
    /// The output of [`Invoke`]. The payload describes the error if the function failed.
    InvokeResponse { #[serde(default)] payload: String, function_error: Option<String> }
    /// The output of [`ListTags`].
    ListTagsResponse { #[serde(default)] tags: BTreeMap<String, String> }
    /// The log settings of a function.
    LoggingConfig { log_group: Option<String> }
    /// A subnet or a security group.
    NetworkResource { vpc_id: String }
    /// The output of [`DescribeSubnets`] or [`DescribeSecurityGroups`].
    NetworkResources {
        #[serde(default, rename = "Subnets", alias = "SecurityGroups")] all: Vec<NetworkResource>,
    }
    /// A parameter of SSM.
    Parameter { value: String, #[serde(rename = "Type")] kind: String }
    /// The output of [`PutEvents`].
    PutEventsResponse { failed_entry_count: u32, #[serde(default)] entries: Vec<EntryResult> }
    /// The output of [`GetQueueAttributes`].
    QueueAttributes { #[serde(default)] attributes: BTreeMap<String, String> }
    /// The output of [`GetQueueUrl`].
    QueueUrl { queue_url: String }
    /// The output of [`ReceiveMessage`]. `messages` is optional, because some SQS servers send null
    /// for an empty queue.
    ReceiveMessageResponse { messages: Option<Vec<QueueMessage>> }
    /// A secret of Secrets Manager. `secret_string` is absent for a binary secret.
    Secret { #[serde(rename = "ARN")] arn: String, secret_string: Option<String> }
    /// The output of [`SendMessage`].
    SendMessageResponse { message_id: String }
}

/// The attributes of a message, by name.
pub type Attributes = BTreeMap<String, MessageAttribute>;

/// The time of a [`BusEvent`].
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(untagged)]
pub enum EventTime {
    /// Seconds since 1970.
    Seconds(u64),
    /// A timestamp as text, taken unchecked from a tenant's configuration. The event bus validates
    /// it.
    Text(String),
}

/// How a function is invoked.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub enum InvocationType {
    /// Waits for the function's response.
    #[default]
    RequestResponse,
    /// Queues the event.
    Event,
    /// Only checks the permission and the function.
    DryRun,
}

/// The output of [`StartSyncExecution`]. Only a successful execution has an `output`.
#[derive(Debug, Deserialize)]
pub struct ExecutionResult {
    pub status: String,
    pub output: Option<String>,
    pub error: Option<String>,
}

/// The last events of a time range, and the token for those before them.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LogEventPage {
    pub events: Vec<LogEvent>,
    pub next_backward_token: String,
}

/// A line of a log stream.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogEvent {
    /// Milliseconds since 1970.
    pub timestamp: u64,
    pub message: String,
}

impl MessageAttribute {
    /// Creates an attribute of a type with a text form, such as `String` or `Number`.
    pub fn text(data_type: &str, value: impl Into<String>) -> Self {
        Self {
            data_type: data_type.to_owned(),
            string_value: Some(value.into()),
            binary_value: None,
        }
    }
}

impl<T> BatchEntry<T> {
    /// Builds the entries of a batch, and uses each entry's index as its id.
    pub fn numbered(entries: impl Iterator<Item = T>) -> Vec<Self> {
        let number = |(index, entry): (usize, T)| Self {
            id: index.to_string(),
            entry,
        };
        entries.enumerate().map(number).collect()
    }
}

impl BatchResponse {
    /// Returns the indices of the failed entries among the `count` that were sent. If a failure has
    /// no id from [`BatchEntry::numbered`], any entry may have failed, so all are returned.
    pub fn failed_indices(&self, count: usize) -> Vec<usize> {
        let ids = self.failed.iter().flatten();
        let ids = ids.map(|error| error.id.parse::<usize>().ok());
        let results = self.records.iter().enumerate();
        let results = results.filter(|(_, result)| result.error_code.is_some());
        let indices = ids.chain(results.map(|(index, _)| Some(index)));
        let known: Option<Vec<usize>> = indices
            .map(|index| index.filter(|index| *index < count))
            .collect();
        known.unwrap_or_else(|| (0..count).collect())
    }
}

impl<'a> Invoke<'a> {
    /// Creates a request that waits for the function's response.
    pub fn new(function_name: &'a str, payload: &'a str) -> Self {
        Self {
            function_name,
            payload: Some(payload),
            ..Self::default()
        }
    }

    /// Creates a request that only checks the permission and the function.
    pub fn dry_run(function_name: &'a str) -> Self {
        Self {
            function_name,
            invocation_type: InvocationType::DryRun,
            ..Self::default()
        }
    }
}

impl<'a> GetSecretValue<'a> {
    /// Creates a request for the current version of a secret.
    pub fn current(secret_id: &'a str) -> Self {
        Self {
            secret_id,
            ..Self::default()
        }
    }
}

impl Context {
    /// Sends a request to another service, with the caller's permissions.
    ///
    /// # Errors
    /// The operation's errors, or `InternalFailure` if the response lacks a member.
    pub async fn send<R: Request>(&self, request: &R) -> Result<R::Response, CallError> {
        let output = self.call(R::SERVICE, R::OPERATION, request.to_json());
        // The JSON parser's error is not passed to the caller, because it can quote a secret from
        // the response.
        serde_json::from_value(output.await?.into()).map_err(|_| {
            let text = format!("The response to {} is invalid.", R::OPERATION);
            CallError::new("InternalFailure", text, 500)
        })
    }

    /// Whether an event on one of this account's buses may reach a rule or an archive. Otherwise a
    /// service need not build it.
    pub fn may_have_event_consumers(&self) -> bool {
        let mirror = self.platform.mirror();
        let has_none = |kind: &&str| mirror.has_none(kind, self.account());
        ![EVENT_RULE_KIND, EVENT_ARCHIVE_KIND].iter().all(has_none)
    }

    /// Puts one event on a bus.
    ///
    /// # Errors
    /// The errors of `PutEvents`, or the error of the entry. `InternalFailure` has the status 500.
    pub async fn put_event(&self, event: BusEvent) -> Result<(), CallError> {
        let response = self.send(&PutEvents { entries: &[event] }).await?;
        let EntryResult {
            error_code: Some(code),
            error_message,
        } = response.entries.into_iter().next().unwrap_or_default()
        else {
            return Ok(());
        };
        let status = if code.starts_with("Internal") || code.starts_with("ServiceUnavailable") {
            500
        } else {
            400
        };
        Err(CallError::new(
            code,
            error_message.unwrap_or_default(),
            status,
        ))
    }

    /// Writes events to a log stream, which is created if it is missing.
    ///
    /// # Errors
    /// Either operation fails. The log group must exist.
    pub async fn put_log_events(&self, request: &PutLogEvents<'_>) -> Result<(), CallError> {
        match self.send(request).await {
            Err(failure) if failure.is_not_found() => {}
            result => return result.map(drop),
        }
        let stream = CreateLogStream {
            log_group_name: request.log_group_name,
            log_stream_name: request.log_stream_name,
        };
        match self.send(&stream).await {
            Err(failure) if !failure.is_already_exists() => Err(failure),
            _ => self.send(request).await.map(drop),
        }
    }
}

/// A message as SQS returns it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct QueueMessage {
    pub message_id: String,
    /// The handle with which the message is deleted.
    pub receipt_handle: String,
    #[serde(default)]
    pub body: String,
    #[serde(default, rename = "MD5OfBody")]
    pub md5_of_body: String,
    /// The attributes that SQS sets.
    #[serde(default)]
    pub attributes: BTreeMap<String, String>,
    /// The attributes that the sender sets.
    #[serde(default)]
    pub message_attributes: BTreeMap<String, QueueAttribute>,
    /// MD5 of the sender's attributes.
    #[serde(default, rename = "MD5OfMessageAttributes")]
    pub md5_of_attributes: Option<String>,
}

/// An attribute that a sender sets on its message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct QueueAttribute {
    /// The type: `String`, `Number`, `Binary` or a custom type.
    pub data_type: String,
    /// The value of string and number attributes.
    pub string_value: Option<String>,
    /// The value of other types, in base64.
    pub binary_value: Option<String>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn failed_entries_are_found_in_the_responses_of_all_services() {
        for (response, indices) in [
            (json!({"Failed": [{"Id": "2"}], "Successful": []}), vec![2]),
            (json!({"Failed": null}), vec![]),
            (json!({"Failed": [{"Id": "x"}]}), vec![0, 1, 2]),
            (json!({"Failed": [{"Id": "3"}]}), vec![0, 1, 2]),
            (
                json!({"Records": [{"ErrorCode": "X"}, {"ErrorCode": null}]}),
                vec![0],
            ),
            (
                json!({"RequestResponses": [{}, {"ErrorCode": "X"}]}),
                vec![1],
            ),
        ] {
            let parsed = BatchResponse::deserialize(&response).unwrap();
            assert_eq!(parsed.failed_indices(3), indices, "{response}");
        }
    }
}
