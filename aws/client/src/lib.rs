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
//! goes to the cluster's own service, if there is one ([`Own`]). Each request for a function needs
//! the permission of its role ([`Own::authorize`]).
//!
//! A call is tried up to three times if its error may pass, and each attempt has the endpoint's
//! timeout. An attempt without an answer may still have had an effect. So a receiver can get a
//! message twice.
//!
//! ```no_run
//! # async fn tell() -> Result<(), Box<dyn std::error::Error>> {
//! use hearth_node::Seams;
//! use hearth_aws_client::{Sender, Services, ServicesOptions};
//!
//! let mut options = ServicesOptions::default();
//! options.sqs.url = "http://127.0.0.1:9324".to_owned();
//! let services = Services::new(&options, "eu-west-1", "123456789012", &Seams::system())?;
//! let queue = "arn:aws:sqs:eu-west-1:123456789012:ended";
//! let role = "arn:aws:iam::123456789012:role/r";
//! let sender = Sender { account: "123456789012", role, function: "f", token: &|| None, trace: "" };
//! services.send_to_queue(&sender, queue, "{}", &[]).await?;
//! # Ok(())
//! # }
//! ```

mod arn;
mod client;
mod error;
mod events;
mod kms;
mod options;
mod own;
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
pub use events::BusEvent;
pub use kms::Kms;
pub use options::{EndpointOptions, ServicesOptions, ServicesOptionsError};
pub use own::{Own, OwnCaller};
pub use reqwest::Body;
pub use role::Sender;
pub use s3::ObjectName;
pub use service::Service;
pub use services::Services;
pub use sqs::RECEIVED_MAX;
pub use streams::{RECORDS_WAIT, RecordPage};
