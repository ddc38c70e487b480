//! Clients of the AWS services around a cluster. The operator configures their endpoints: AWS's
//! own, or servers with the same protocols.
//!
//! Requests of clients to S3, DynamoDB, Kinesis and SQS can be passed on ([`Services::pass`]).
//!
//! Event sources are read from queues and streams (DynamoDB, Kinesis).
//!
//! The other clients are used at the end of an event. They can send a message to a queue (SQS) or a topic
//! (SNS). They can also put an object into a bucket (S3) or an event on a bus (EventBridge). Code
//! is read from buckets, and a key service (KMS) decrypts the keys of a node. `hearth_core::events`
//! makes the content of the messages. The gateway decides on the receiver and the time.
//!
//! An ARN names the target. The request always goes to the service's configured endpoint, even if
//! the ARN has another region. So no other host is ever contacted. Without an endpoint, the request
//! goes to the cluster's own service by the kit. Each request for a function needs the permission of
//! its role ([`Sender`]).
//!
//! A call is tried up to three times if its error may pass, and each attempt has the endpoint's
//! timeout. An attempt without an answer may still have had an effect. So a receiver can get a
//! message twice.

mod arn;
mod client;
mod error;
mod events;
mod kms;
mod options;
mod pass;
mod refusal;
mod remembered;
mod retry;
mod role;
mod s3;
mod service;
mod services;
mod sns;
mod sqs;
mod streams;
#[cfg(test)]
mod tests;

pub use error::ServiceError;
pub use kms::Kms;
pub use options::{EndpointOptions, ServicesOptions, ServicesOptionsError};
pub use pass::has_dot_segment;
pub use reqwest::Body;
pub use role::Sender;
pub use s3::ObjectName;
pub use service::Service;
pub use services::Services;
pub use sqs::RECEIVED_MAX;
pub use streams::{RECORDS_WAIT, RecordPage};
