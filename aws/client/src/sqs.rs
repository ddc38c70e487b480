//! Messages to queues and from them, in SQS's JSON protocol.
//!
//! An ARN names a queue, but a request needs the queue's URL, which SQS returns. The URL is only a
//! value in requests to the configured endpoint. Its host is the server's own name for itself, and
//! need not be reachable from here.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use hearth_core::events::document::MessageAttribute;
use hearth_core::mapping::queue::QueueMessage;
use http::HeaderValue;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::arn::{self, Target};
use crate::client::{Call, Endpoint};
use crate::error::ServiceError;
use crate::refusal;
use crate::role::Sender;
use crate::service::Service;
use crate::services::Services;

const CONTENT_TYPE: &str = "application/x-amz-json-1.0";
/// The most messages that SQS returns or deletes at a time.
pub const RECEIVED_MAX: usize = 10;
/// The longest wait for messages. "Enter a value from 0 to 20 seconds."
const RECEIVE_WAIT_MAX_S: u64 = 20;
/// The number of attempts to delete the same messages. SQS may delete some of them and fail at
/// others.
const DELETE_TRIES: u32 = 2;
/// The largest answer with messages: ten messages of 1 MiB each, as JSON.
const MESSAGES_MAX_BYTES: usize = 32 * 1024 * 1024;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct GetQueueUrl<'a> {
    queue_name: &'a str,
    #[serde(rename = "QueueOwnerAWSAccountId")]
    account: &'a str,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct QueueUrl {
    queue_url: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct SendMessage<'a> {
    queue_url: &'a str,
    message_body: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    message_attributes: BTreeMap<&'a str, AttributeValue<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AttributeValue<'a> {
    data_type: &'a str,
    string_value: &'a str,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Sent {
    #[serde(rename = "MessageId")]
    _message_id: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ReceiveMessage<'a> {
    queue_url: &'a str,
    max_number_of_messages: usize,
    wait_time_seconds: u64,
    /// The attributes of a message that SQS returns. This is the field's older name, because other
    /// vendors' servers do not know the newer one.
    attribute_names: [&'static str; 1],
    message_attribute_names: [&'static str; 1],
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Received {
    /// The messages. If the queue is empty, some servers send null, and SQS leaves the field out.
    messages: Option<Vec<QueueMessage>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct DeleteMessageBatch<'a> {
    queue_url: &'a str,
    entries: Vec<DeletedEntry<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct DeletedEntry<'a> {
    id: String,
    receipt_handle: &'a str,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Deleted {
    failed: Option<Vec<NotDeleted>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NotDeleted {
    id: String,
    code: Option<String>,
    message: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct GetQueueAttributes<'a> {
    queue_url: &'a str,
    attribute_names: [&'static str; 1],
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct QueueAttributes {
    #[serde(default)]
    attributes: BTreeMap<String, String>,
}

impl Services {
    /// Sends a message of a function to a queue.
    ///
    /// # Errors
    /// See [`ServiceError`].
    pub async fn send_to_queue(
        &self,
        sender: &Sender<'_>,
        queue_arn: &str,
        body: &str,
        attributes: &[MessageAttribute],
    ) -> Result<(), ServiceError> {
        let queue = arn::parse(queue_arn, Service::Sqs)?;
        let access = ("sqs:SendMessage", queue_arn);
        let endpoint = &*self.endpoint_as(Service::Sqs, sender, access).await?;
        if let Some(url) = self.queue_urls.known(queue_arn) {
            match self.send_message(endpoint, &url, body, attributes).await {
                // The queue may have been made again in the meantime, with another URL.
                Err(error) if error.names_no_queue() => self.queue_urls.forget(queue_arn),
                answer => return answer,
            }
        }
        let url = self.queue_url(endpoint, queue).await?;
        self.send_message(endpoint, &url, body, attributes).await?;
        self.queue_urls.learn(queue_arn, url);
        Ok(())
    }

    /// Returns at most ten messages for a function. It waits for the first message for `wait`, but
    /// at most 20 seconds.
    ///
    /// # Errors
    /// See [`ServiceError`].
    pub async fn receive_from_queue(
        &self,
        receiver: &Sender<'_>,
        queue_arn: &str,
        (most, wait): (usize, Duration),
    ) -> Result<Vec<QueueMessage>, ServiceError> {
        let wait_s = wait.as_secs().min(RECEIVE_WAIT_MAX_S);
        let (endpoint, url) = self
            .queue(receiver, "sqs:ReceiveMessage", queue_arn)
            .await?;
        let question = ReceiveMessage {
            queue_url: &url,
            max_number_of_messages: most.clamp(1, RECEIVED_MAX),
            wait_time_seconds: wait_s,
            attribute_names: ["All"],
            message_attribute_names: ["All"],
        };
        let timeout = Duration::from_secs(wait_s) + endpoint.timeout();
        let call =
            call("AmazonSQS.ReceiveMessage", &question).answered_with(MESSAGES_MAX_BYTES, timeout);
        let received = self.ask_queue::<Received>(&endpoint, queue_arn, &call);
        Ok(received.await?.messages.unwrap_or_default())
    }

    /// Deletes messages from a queue, as many of them as possible.
    ///
    /// # Errors
    /// See [`ServiceError`]. If some messages could not be deleted, the first error is returned.
    pub async fn delete_from_queue(
        &self,
        receiver: &Sender<'_>,
        queue_arn: &str,
        receipt_handles: &[&str],
    ) -> Result<(), ServiceError> {
        let (endpoint, url) = self.queue(receiver, "sqs:DeleteMessage", queue_arn).await?;
        let mut all = Ok(());
        for some in receipt_handles.chunks(RECEIVED_MAX) {
            let deleted = self.delete_some(&endpoint, queue_arn, &url, some).await;
            // If the service cannot be reached, the other messages are not tried.
            let is_unreachable =
                all.is_err() && matches!(deleted, Err(ServiceError::Unreachable { .. }));
            all = all.and(deleted);
            if is_unreachable {
                break;
            }
        }
        all
    }

    /// Deletes the messages of one request.
    async fn delete_some(
        &self,
        endpoint: &Endpoint,
        queue_arn: &str,
        queue_url: &str,
        receipt_handles: &[&str],
    ) -> Result<(), ServiceError> {
        let mut left = receipt_handles.to_vec();
        let mut last = Ok(());
        for _ in 0..DELETE_TRIES {
            let call = deletion(queue_url, &left);
            let answer = self.ask_queue::<Deleted>(endpoint, queue_arn, &call);
            let failed = answer.await?.failed.unwrap_or_default();
            let Some(first) = failed.first() else {
                return Ok(());
            };
            let code = first.code.as_deref().unwrap_or_default();
            let message = first.message.as_deref().unwrap_or_default();
            last = Err(refusal::refused(Service::Sqs, 200, code, message));
            let numbers = failed.iter().filter_map(|one| one.id.parse::<usize>().ok());
            let handles = numbers.filter_map(|number| left.get(number).copied());
            left = handles.collect();
        }
        last
    }

    /// Returns the time for which a received message is hidden from other receivers.
    ///
    /// # Errors
    /// See [`ServiceError`].
    pub async fn queue_visibility(
        &self,
        receiver: &Sender<'_>,
        queue_arn: &str,
    ) -> Result<Duration, ServiceError> {
        let action = "sqs:GetQueueAttributes";
        let (endpoint, url) = self.queue(receiver, action, queue_arn).await?;
        let question = GetQueueAttributes {
            queue_url: &url,
            attribute_names: ["VisibilityTimeout"],
        };
        let call = call("AmazonSQS.GetQueueAttributes", &question);
        let answer = self.ask_queue::<QueueAttributes>(&endpoint, queue_arn, &call);
        let answer = answer.await?.attributes.remove("VisibilityTimeout");
        let seconds = answer.and_then(|text| text.parse().ok());
        let missing = || endpoint.protocol("it tells no VisibilityTimeout");
        seconds.map(Duration::from_secs).ok_or_else(missing)
    }

    /// Returns the endpoint for a queue, and the queue's URL there.
    async fn queue(
        &self,
        who: &Sender<'_>,
        action: &'static str,
        queue_arn: &str,
    ) -> Result<(Cow<'_, Endpoint>, String), ServiceError> {
        let queue = arn::parse(queue_arn, Service::Sqs)?;
        let endpoint = self
            .endpoint_as(Service::Sqs, who, (action, queue_arn))
            .await?;
        let url = match self.queue_urls.known(queue_arn) {
            Some(url) => url,
            None => {
                let url = self.queue_url(&endpoint, queue).await?;
                self.queue_urls.learn(queue_arn, url.clone());
                url
            }
        };
        Ok((endpoint, url))
    }

    async fn ask_queue<T: DeserializeOwned>(
        &self,
        endpoint: &Endpoint,
        queue_arn: &str,
        call: &Call,
    ) -> Result<T, ServiceError> {
        let understand = |answer: Vec<u8>| {
            serde_json::from_slice(&answer)
                .map_err(|error| endpoint.protocol(format!("it cannot be read: {error}")))
        };
        let answer = self.client.call(endpoint, call, understand).await;
        if answer.as_ref().is_err_and(ServiceError::names_no_queue) {
            // The queue may have been made again in the meantime, with another URL.
            self.queue_urls.forget(queue_arn);
        }
        answer
    }

    /// Returns the queue's URL from SQS. If that request is refused, returns the URL that the queue
    /// has at AWS. There a role may use a queue without the permission to ask for its URL, as with
    /// `AWSLambdaSQSQueueExecutionRole`.
    async fn queue_url(
        &self,
        endpoint: &Endpoint,
        queue: Target<'_>,
    ) -> Result<String, ServiceError> {
        let question = GetQueueUrl {
            queue_name: queue.name,
            account: queue.account,
        };
        let call = call("AmazonSQS.GetQueueUrl", &question);
        let understand = |answer: Vec<u8>| {
            let answer: QueueUrl = serde_json::from_slice(&answer)
                .map_err(|_| endpoint.protocol("it tells no QueueUrl"))?;
            Ok(answer.queue_url)
        };
        match self.client.call(endpoint, &call, understand).await {
            Err(error) if endpoint.is_of_role() && error.is_denial() => {
                Ok(endpoint.below(&format!("/{}/{}", queue.account, queue.name)))
            }
            result => result,
        }
    }

    async fn send_message(
        &self,
        endpoint: &Endpoint,
        queue_url: &str,
        body: &str,
        attributes: &[MessageAttribute],
    ) -> Result<(), ServiceError> {
        let attributes = attributes.iter().map(|attribute| {
            let value = AttributeValue {
                data_type: attribute.data_type,
                string_value: &attribute.value,
            };
            (attribute.name, value)
        });
        let message = SendMessage {
            queue_url,
            message_body: body,
            message_attributes: attributes.collect(),
        };
        let call = call("AmazonSQS.SendMessage", &message);
        let understand = |answer: Vec<u8>| match serde_json::from_slice::<Sent>(&answer) {
            Ok(_) => Ok(()),
            Err(_) => Err(endpoint.protocol("it tells no MessageId")),
        };
        self.client.call(endpoint, &call, understand).await
    }
}

fn deletion(queue_url: &str, receipt_handles: &[&str]) -> Call {
    let numbered = receipt_handles.iter().enumerate();
    let entries = numbered.map(|(number, receipt_handle)| DeletedEntry {
        id: number.to_string(),
        receipt_handle,
    });
    let question = DeleteMessageBatch {
        queue_url,
        entries: entries.collect(),
    };
    call("AmazonSQS.DeleteMessageBatch", &question)
}

fn call(operation: &'static str, input: &impl Serialize) -> Call {
    let body = serde_json::to_vec(input).expect("texts can be written as JSON");
    Call::post(CONTENT_TYPE, body).with("x-amz-target", HeaderValue::from_static(operation))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_a_missing_queue_is_recognized() {
        for (code, wanted) in [
            ("QueueDoesNotExist", true),
            ("AWS.SimpleQueueService.NonExistentQueue", true),
            ("AccessDenied", false),
        ] {
            let error = crate::refusal::refused(Service::Sqs, 400, code, "");
            assert_eq!(error.names_no_queue(), wanted, "{code}");
        }
    }
}
