//! The platform of a service: the cluster that it runs in.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use hearth_aws_protocol::model::{Model, Operation};
use hearth_core::Arn;
use hearth_core::error::Result;
use hearth_core::ids::AccountId;
use hearth_core::store::{Conflict, DocumentQuery, Page, Transaction};
use http::request::Parts as Head;
use http::{Request, Response};
use serde_json::{Map, Value};

use crate::cloudformation::ResourceTypes;
use crate::durable::EncryptedBlob;
use crate::messages::Messages;
use crate::{
    Admission, CallError, Caller, Context, Error, MemoryShare, Mirror, NodeComponents, Permissions,
    Service, Signer, Tags,
};

/// A cluster as services see it. Gateways implement this trait on the real cluster, and
/// [`crate::InMemoryPlatform`] in memory.
#[async_trait]
pub trait Platform: Debug + Send + Sync {
    /// Commits a transaction, and returns the revision of what it wrote.
    async fn transact(&self, transaction: Transaction) -> Result<Result<u64, Conflict>>;

    /// Reads documents. The result reflects all transactions that completed before the query.
    async fn documents(&self, account: &AccountId, query: DocumentQuery) -> Result<Page>;

    /// Compresses, encrypts and stores a blob. It is deleted unless a document refers to it soon.
    async fn write_blob(&self, account: &AccountId, content: Vec<u8>) -> Result<EncryptedBlob>;

    /// Returns the content that [`Self::write_blob`] stored.
    async fn read_blob(&self, blob: &EncryptedBlob) -> Result<Vec<u8>>;

    /// Runs a computation that may hold its thread for a second, without delaying other requests.
    /// The accounts share the threads for this.
    async fn compute(&self, _account: &AccountId, work: Box<dyn FnOnce() + Send>) {
        work();
    }

    /// Runs a future apart from the caller's task, until it completes or the returned future is
    /// dropped. The accounts take turns for the threads that poll such futures.
    async fn run_task(&self, _account: &AccountId, work: BoxFuture<'static, ()>) {
        work.await;
    }

    /// Returns an empty amount in an account's share of this node's memory. `None` if the platform
    /// has no budget.
    fn memory_share(&self, _account: &AccountId) -> Option<Box<dyn MemoryShare>> {
        None
    }

    /// Returns the watched documents, as last received by this node.
    fn mirror(&self) -> &Mirror;

    /// Returns this node's service-specific components.
    fn parts(&self) -> &NodeComponents;

    /// Returns how long to wait for a function: `usual`, unless a debugger may be attached.
    fn function_timeout(&self, usual: std::time::Duration) -> std::time::Duration {
        usual
    }

    /// Returns the message log.
    fn messages(&self) -> &dyn Messages;

    /// Admits a call with `bytes` of input, as the context's [`crate::WorkKind`] says.
    async fn admit(&self, cx: &Context, bytes: usize) -> std::result::Result<Admission, Error>;

    /// Admits an attempt of a delivery with `bytes` of payload, or returns the time by which to
    /// postpone it. `has_waited` says whether it comes from the message log.
    fn admit_attempt(
        &self,
        account: &AccountId,
        bytes: usize,
        has_waited: bool,
    ) -> std::result::Result<Admission, Duration>;

    /// Checks that a caller's key is not revoked, and that its user or role still exists.
    fn check_credentials(&self, caller: &Caller) -> std::result::Result<(), Error>;

    /// Returns the permissions of a caller.
    fn permissions(&self, caller: &Caller) -> Permissions;

    /// Authorizes an action on a resource of an external server, such as a bucket or a stream,
    /// taking the resource's policy and tags into account. This is for requests that do not pass
    /// through [`Self::send`].
    async fn authorize_external(
        &self,
        cx: &Context,
        action: &str,
        arn: &str,
    ) -> std::result::Result<(), Error>;

    /// Returns the caller and permissions with which a service acts when it assumes a role on
    /// behalf of the resource `source_arn`. Returns `None` if the account has no such role, or the
    /// role does not trust the service.
    fn assume_role(
        &self,
        account: &AccountId,
        role_arn: &str,
        service: &str,
        source_arn: &str,
    ) -> Option<(Caller, Permissions)>;

    /// Returns the tags of a resource of any service. `owner` is a context of the account that owns
    /// the resource. Returns `None` if the resource's service does not know its tags.
    async fn tags(&self, owner: &Context, arn: Arn<'_>)
    -> std::result::Result<Option<Tags>, Error>;

    /// Invokes a function for a service, and waits for the response. The function's resource policy
    /// must allow the service to invoke it.
    async fn invoke(&self, invocation: Invocation<'_>, payload: Bytes) -> Result<InvocationOutput>;

    /// Calls an operation of any service for the caller of a context, with the caller's
    /// permissions. The service may be one of this cluster or an external server.
    async fn call(
        &self,
        cx: &Context,
        admission: &Admission,
        call: ServiceCall<'_>,
    ) -> std::result::Result<Map<String, Value>, CallError>;

    /// Returns an operation of a service of this cluster, with the shapes of its members.
    fn operation(&self, service: &str, operation: &str) -> Option<&'static Operation>;

    /// Returns the services of this cluster, without those at external servers.
    fn services(&self) -> Vec<&Service>;

    /// Returns the model of a service by its signing name, even if an external server provides it.
    fn model(&self, service: &str) -> Option<&'static Model>;

    /// Returns the resource types of all services, including those at external servers.
    fn resource_types(&self) -> &ResourceTypes;

    /// Returns the caller and permissions of the user or role session that an ARN names. Returns
    /// `None` if the account has no such user or role.
    fn identity(&self, account: &AccountId, arn: &str) -> Option<(Caller, Permissions)>;

    /// Sends a request to S3, on the cluster's storage or on an external server. Any other service
    /// than `s3` is rejected. The request's URI is a path. The caller of the context needs the
    /// permissions for the request.
    async fn send(
        &self,
        cx: &Context,
        service: &str,
        request: Request<Bytes>,
    ) -> std::result::Result<Response<Bytes>, CallError>;

    /// Sends a request to a web server that an account specified, such as a token issuer. The
    /// operator decides which hosts may be reached. Redirects are not followed.
    async fn fetch(
        &self,
        cx: &Context,
        request: Request<Bytes>,
    ) -> std::result::Result<Response<Bytes>, CallError>;

    /// Returns the address by which other gateways reach this node.
    fn address(&self) -> String;

    /// Forwards a client's request to another gateway, which authenticates the client again.
    async fn relay(
        &self,
        cx: &Context,
        gateway: &str,
        request: Request<Bytes>,
    ) -> std::result::Result<Response<Bytes>, CallError>;

    /// Signs a request to a service's frontend with short-lived credentials of the context's role.
    fn sign(
        &self,
        _cx: &Context,
        _service: &str,
        _request: &mut Request<Bytes>,
    ) -> std::result::Result<(), Error> {
        Ok(())
    }

    /// Checks the signature of a request to a service's frontend.
    fn signer(
        &self,
        service: &str,
        head: &Head,
        body: &Bytes,
    ) -> std::result::Result<Signer, Error>;

    /// Sleeps for the given time. Returns immediately in [`crate::InMemoryPlatform`].
    async fn wait(&self, time: Duration);

    /// Sleeps for at most `period`, until the other periodic tasks of the node wake up.
    async fn tick(&self, period: Duration) {
        self.wait(period).await;
    }

    /// Returns the bytes in the embedded S3, DynamoDB and Kinesis, by account id. `None` if the
    /// cluster has none of them, or if they do not respond.
    async fn storage_usage(&self) -> Option<BTreeMap<String, u64>> {
        None
    }

    /// Returns the time of the wall clock in milliseconds since 1970.
    fn unix_ms(&self) -> u64;

    /// Fills a buffer with random bytes that are suitable for secrets.
    fn fill_random(&self, buffer: &mut [u8]);
}

/// An extension of a request for [`Platform::fetch`], [`Platform::relay`] or [`Platform::send`]: the
/// response's body is cut off after this many bytes.
#[derive(Clone, Copy, Debug)]
pub struct ResponsePrefix(pub usize);

/// A call from one service to another one.
#[derive(Clone, Debug)]
pub struct ServiceCall<'a> {
    /// The called service's name in credential scopes, such as `lambda`.
    pub service: &'a str,
    /// The operation, such as `CreateFunction`.
    pub operation: &'a str,
    /// The members of the input by their names.
    pub input: Map<String, Value>,
}

/// A service's request to invoke a Lambda function.
#[derive(Clone, Copy, Debug)]
pub struct Invocation<'a> {
    /// The service as policies name it: `secretsmanager.amazonaws.com`.
    pub service: &'a str,
    /// The account that owns the source resource.
    pub account: &'a AccountId,
    /// ARN of the resource that the function is invoked for.
    pub source_arn: &'a str,
    pub function_arn: &'a str,
    /// The tenant, for a function with tenant isolation.
    pub tenant_id: Option<&'a str>,
    /// The request that the service is handling. The invocation continues its trace.
    pub request: &'a crate::RequestInfo,
}

/// A function's response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvocationOutput {
    /// The function's response, or its error document if it failed.
    pub payload: Bytes,
    /// Whether the function failed.
    pub is_error: bool,
}
