//! The services that the cluster has itself. Requests to them never leave the process, and the
//! function's role is the caller.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use hearth_aws_protocol::ApiError;
use http::{Request, Response};

use crate::role::Sender;

/// The cluster's own services.
#[async_trait]
pub trait Own: Debug + Send + Sync {
    /// Whether the cluster has a service, by the service's name in ARNs.
    fn has(&self, service: &str) -> bool;

    /// Checks that the caller's role may run an action, such as `s3:PutObject`, on a resource.
    ///
    /// # Errors
    /// The role does not exist or lacks the permission, or its policies are not known yet.
    async fn authorize(&self, caller: &OwnCaller, action: &str, arn: &str) -> Result<(), ApiError>;

    /// Answers a request of a function.
    async fn answer(&self, caller: &OwnCaller, request: Request<Bytes>) -> Response<Bytes>;
}

/// The caller of an own service.
#[derive(Clone, Debug)]
pub struct OwnCaller {
    /// The name of the service in ARNs.
    pub service: &'static str,
    /// The account of the function.
    pub account: String,
    /// The name of the function or pipe.
    pub name: String,
    /// The ARN of the function's role.
    pub role: String,
    /// The trace that the request belongs to. It may be empty.
    pub trace: String,
}

/// An own service with its caller.
#[derive(Clone, Debug)]
pub(crate) struct OwnEndpoint {
    pub(crate) services: Arc<dyn Own>,
    pub(crate) caller: OwnCaller,
}

impl OwnCaller {
    pub(crate) fn new(service: &'static str, sender: &Sender<'_>) -> Self {
        Self {
            service,
            account: sender.account.to_owned(),
            name: sender.function.to_owned(),
            role: sender.role.to_owned(),
            trace: sender.trace.to_owned(),
        }
    }
}
