//! Clients for the AWS services around a cluster. The operator configures their endpoints: AWS
//! itself, or servers with the same protocols.
//!
//! Client requests to S3, DynamoDB, Kinesis and SQS can be forwarded ([`Services::pass`]). The
//! first three go to Hearth's own storage unless they have an endpoint.
//!
//! Lambda reads queues and streams (DynamoDB, Kinesis) with these clients.
//!
//! The other clients are used when an event completes. They can send a message to a queue (SQS) or
//! a topic (SNS). They can also put an object into a bucket (S3) or an event on a bus
//! (EventBridge). Code is read from buckets, and a key service (KMS) decrypts a node's keys.
//! `hearth_lambda::events` builds the message contents. The gateway decides where and when to send
//! them.
//!
//! An ARN names the target. The request always goes to the service's configured endpoint, even if
//! the ARN has another region, so no other host is ever contacted. Without an endpoint, the request
//! goes to the cluster's own service through the kit. Each request on behalf of a function must be
//! allowed by its role ([`Sender`]).
//!
//! A call is attempted up to three times on transient errors, each time with the endpoint's
//! timeout. An attempt that got no response may still have had an effect, so a receiver can get a
//! message twice. A write to the storage node is the exception: it is never repeated.

mod accounts;
mod arn;
mod client;
mod earlier_node;
mod error;
mod error_response;
mod events;
mod forward;
mod hold;
mod kms;
mod options;
mod retry;
mod role;
mod s3;
mod service;
mod services;
mod sns;
mod sqs;
mod storage;
mod storage_node;
#[cfg(test)]
mod tests;

pub use client::UnsignedRequest;
pub use error::ServiceError;
pub use error_response::error_message;
pub use forward::has_dot_segment;
pub use kms::Kms;
pub use options::{EndpointOptions, ServicesOptions, ServicesOptionsError};
pub use reqwest::Body;
pub use role::Sender;
pub use s3::ObjectName;
pub use service::Service;
pub use services::Services;
pub use sqs::RECEIVED_MAX;
pub use storage::{ItemsRequest, LocalStorage};
pub use storage_node::{StorageNodeClient, StorageTcp};
