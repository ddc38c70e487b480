//! Sends and receives queue messages in SQS's JSON protocol.
//!
//! Callers name a queue by its ARN, but requests need the queue's URL, which is looked up from SQS.
//! That URL is only a request parameter and is never contacted: all requests go to the configured
//! endpoint, so the URL's host need not be reachable.

use std::borrow::Cow;
use std::time::Duration;

use hearth_core::Arn;
use hearth_kit::requests::{
    BatchEntry, BatchResponse, DeleteMessageBatch, GetQueueAttributes, GetQueueUrl, QueueMessage,
    QueueUrl, Receipt, ReceiveMessage, Request, SendMessage,
};
use hearth_kit::{Context, TargetMessage};
use serde::Serialize;

use crate::arn::{self, Target};
use crate::client::{Endpoint, UnsignedRequest};
use crate::error::ServiceError;
use crate::error_response;
use crate::role::Sender;
use crate::service::Service;
use crate::services::Services;

/// The maximum number of messages that SQS returns or deletes at a time.
pub const RECEIVED_MAX: usize = 10;
/// The longest wait for messages. "Enter a value from 0 to 20 seconds."
const RECEIVE_WAIT_MAX_S: u64 = 20;
/// Maximum attempts to delete a batch of messages. A retry is useful because SQS may delete only
/// some of them.
const DELETE_TRIES: u32 = 2;
/// The largest response with messages: ten messages of 1 MiB each, as JSON.
const MESSAGES_MAX_BYTES: usize = 32 * 1024 * 1024;

/// The service that receives messages for functions and pipes.
const READER: &str = "lambda.amazonaws.com";

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ChangeMessageVisibilityBatch<'a> {
    queue_url: &'a str,
    entries: Vec<BatchEntry<VisibilityChange<'a>>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct VisibilityChange<'a> {
    receipt_handle: &'a str,
    visibility_timeout: u64,
}

impl Request for ChangeMessageVisibilityBatch<'_> {
    const SERVICE: &'static str = "sqs";
    const OPERATION: &'static str = "ChangeMessageVisibilityBatch";
    type Response = BatchResponse;
}

/// A queue, with the connection through which a sender is authorized to perform one action on it.
struct Queue<'a> {
    services: &'a Services,
    sender: &'a Sender<'a>,
    arn: &'a str,
    url: String,
    /// The external server, or `None` for the cluster's own service.
    endpoint: Option<Cow<'a, Endpoint>>,
}

impl Services {
    /// Sends a message to a queue of an external server.
    pub(crate) async fn send_to_queue(
        &self,
        sender: &Sender<'_>,
        queue_arn: &str,
        message: &TargetMessage<'_>,
    ) -> Result<(), ServiceError> {
        let send = || async {
            let queue = self.queue(sender, "sqs:SendMessage", queue_arn).await?;
            let request = SendMessage {
                queue_url: &queue.url,
                message: message.for_queue(),
            };
            queue.call(&request, Duration::ZERO).await.map(drop)
        };
        let is_cached = self.queue_urls.get(queue_arn).is_some();
        match send().await {
            // Retry once if the cached queue URL was not found, because the queue may have been
            // recreated with another URL.
            Err(error) if is_cached && error.is_queue_not_found() => send().await,
            result => result,
        }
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
        max_messages: usize,
        wait: Duration,
    ) -> Result<Vec<QueueMessage>, ServiceError> {
        let wait_s = wait.as_secs().min(RECEIVE_WAIT_MAX_S);
        let queue = self
            .queue(receiver, "sqs:ReceiveMessage", queue_arn)
            .await?;
        let request = ReceiveMessage {
            queue_url: &queue.url,
            max_number_of_messages: max_messages.clamp(1, RECEIVED_MAX),
            wait_time_seconds: wait_s,
            // Request the attributes with the older `AttributeNames` parameter, because
            // SQS-compatible servers of other vendors do not know its replacement.
            attribute_names: &["All"],
            message_attribute_names: &["All"],
        };
        let response = queue.call(&request, Duration::from_secs(wait_s)).await?;
        Ok(response.messages.unwrap_or_default())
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
        let queue = self.queue(receiver, "sqs:DeleteMessage", queue_arn).await?;
        let mut all = Ok(());
        for some in receipt_handles.chunks(RECEIVED_MAX) {
            let deleted = queue.delete(some).await;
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

    /// Hides at most [`RECEIVED_MAX`] received messages for `timeout` from now on.
    ///
    /// This is part of receiving them, and needs no permission of its own, because
    /// `AWSLambdaSQSQueueExecutionRole` has none. Only a server with `as_role` requires
    /// `sqs:ChangeMessageVisibility`.
    ///
    /// # Errors
    /// See [`ServiceError`]. If some messages could not be hidden, the first error is returned.
    pub async fn hide_in_queue(
        &self,
        receiver: &Sender<'_>,
        queue_arn: &str,
        receipt_handles: &[&str],
        timeout: Duration,
    ) -> Result<(), ServiceError> {
        // The cluster's own SQS accepts only the handles that it gave to a receiver of the queue.
        let as_service = |role: Context| {
            let owner = Arn::parts(queue_arn).owner();
            let owner = role.in_account(owner.as_ref().unwrap_or_else(|| role.account()));
            owner.service_linked(READER, &["sqs:ChangeMessageVisibility"], queue_arn)
        };
        let service = Sender {
            token: Box::new(|| None),
            session: receiver.session.clone().map(as_service),
            ..*receiver
        };
        let sender = if self.is_external(Service::Sqs) {
            receiver
        } else {
            &service
        };

        let queue = self.queue(sender, "sqs:ReceiveMessage", queue_arn).await?;
        let changes = receipt_handles
            .iter()
            .map(|receipt_handle| VisibilityChange {
                receipt_handle,
                visibility_timeout: timeout.as_secs(),
            });
        let request = ChangeMessageVisibilityBatch {
            queue_url: &queue.url,
            entries: BatchEntry::numbered(changes),
        };
        first_failure(&queue.call(&request, Duration::ZERO).await?)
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
        let queue = self
            .queue(receiver, "sqs:GetQueueAttributes", queue_arn)
            .await?;
        let request = GetQueueAttributes {
            queue_url: &queue.url,
            attribute_names: &["VisibilityTimeout"],
        };
        let attributes = queue.call(&request, Duration::ZERO).await?.attributes;
        let seconds = attributes
            .get("VisibilityTimeout")
            .and_then(|text| text.parse().ok());
        seconds
            .map(Duration::from_secs)
            .ok_or_else(|| ServiceError::Protocol {
                service: Service::Sqs,
                reason: "it has no VisibilityTimeout".to_owned(),
            })
    }

    async fn queue<'a>(
        &'a self,
        sender: &'a Sender<'a>,
        action: &'static str,
        arn: &'a str,
    ) -> Result<Queue<'a>, ServiceError> {
        let name = arn::parse(arn, Service::Sqs)?;
        let mut queue = Queue {
            services: self,
            sender,
            arn,
            url: hearth_kit::Target::new(arn).queue_url(),
            endpoint: None,
        };
        if self.is_external(Service::Sqs) {
            let endpoint = self.endpoint_as(Service::Sqs, sender, action, arn).await?;
            queue.url = match self.queue_urls.get(arn) {
                Some(url) => url,
                None => {
                    let url = self.queue_url(&endpoint, name).await?;
                    self.queue_urls.insert(arn.to_owned(), url.clone());
                    url
                }
            };
            queue.endpoint = Some(endpoint);
        }
        Ok(queue)
    }

    /// Looks up the queue's URL from SQS. If the lookup is denied, falls back to the URL that the
    /// queue would have at AWS. The fallback is needed because AWS lets a role use a queue without
    /// permission to look up its URL, as with `AWSLambdaSQSQueueExecutionRole`.
    async fn queue_url(
        &self,
        endpoint: &Endpoint,
        queue: Target<'_>,
    ) -> Result<String, ServiceError> {
        let call = UnsignedRequest::json(&GetQueueUrl {
            queue_name: queue.name,
            account: queue.account,
        });
        let parse = |body: Vec<u8>| endpoint.parse::<QueueUrl>(&body);
        match self.client.call(endpoint, &call, parse).await {
            Err(error) if endpoint.as_role && error.is_access_denied() => {
                Ok(endpoint.url_for(&format!("/{}/{}", queue.account, queue.name)))
            }
            result => Ok(result?.queue_url),
        }
    }
}

impl Queue<'_> {
    /// Sends a request for this queue. `wait` is the long-polling time for which the server may
    /// delay its response.
    async fn call<R: Request>(
        &self,
        request: &R,
        wait: Duration,
    ) -> Result<R::Response, ServiceError> {
        let client = &self.services.client;
        let Some(endpoint) = &self.endpoint else {
            return client
                .call_internal(Service::Sqs, self.sender, |cx| cx.send(request))
                .await;
        };
        let mut call = UnsignedRequest::json(request);
        if R::OPERATION == ReceiveMessage::OPERATION {
            call = call.with_response_limits(MESSAGES_MAX_BYTES, wait + endpoint.timeout());
        }
        let response = client
            .call(endpoint, &call, |body| endpoint.parse(&body))
            .await;
        if response
            .as_ref()
            .is_err_and(ServiceError::is_queue_not_found)
        {
            // Drop the cached queue URL, because the queue may be recreated with another URL.
            self.services.queue_urls.remove(self.arn);
        }
        response
    }

    /// Deletes the messages of one batch.
    async fn delete(&self, receipt_handles: &[&str]) -> Result<(), ServiceError> {
        let mut left = receipt_handles.to_vec();
        let mut last = Ok(());
        for _ in 0..DELETE_TRIES {
            let receipts = left.iter().map(|receipt_handle| Receipt { receipt_handle });
            let request = DeleteMessageBatch {
                queue_url: &self.url,
                entries: BatchEntry::numbered(receipts),
            };
            let response = self.call(&request, Duration::ZERO).await?;
            last = first_failure(&response);
            if last.is_ok() {
                break;
            }
            let indices = response.failed_indices(left.len()).into_iter();
            left = indices
                .filter_map(|index| left.get(index).copied())
                .collect();
        }
        last
    }
}

/// Returns the error of the first entry of a batch that failed.
fn first_failure(response: &BatchResponse) -> Result<(), ServiceError> {
    let Some(first) = response.failed.iter().flatten().next() else {
        return Ok(());
    };
    let code = first.code.as_deref().unwrap_or_default();
    let message = first.message.as_deref().unwrap_or_default();
    Err(error_response::rejected(Service::Sqs, 200, code, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_a_missing_queue_is_recognized() {
        for (code, expected) in [
            ("QueueDoesNotExist", true),
            ("AWS.SimpleQueueService.NonExistentQueue", true),
            ("AccessDenied", false),
        ] {
            let error = crate::error_response::rejected(Service::Sqs, 400, code, "");
            assert_eq!(error.is_queue_not_found(), expected, "{code}");
        }
    }
}
