//! The parts that all AWS services of Hearth share. A service is one crate beside this one.
//!
//! - [`Service`]: the table of a service, from operation to handler. A handler is a typed function:
//!   `async fn get_parameter(cx: &Context, input: GetParameterRequest) ->
//!   Result<GetParameterResult, Error>`. It knows nothing of HTTP, so gateways, other services and
//!   tests call it in the same way.
//! - [`Context`]: the caller of one request, and the platform: documents, functions, time and
//!   random numbers.
//! - [`Admission`]: the entrance that each call passes, from a client or from a service.
//! - [`DocumentType`], [`StoredDocument`], [`TransactionBuilder`]: typed documents in the
//!   replicated store, read and changed by transactions (`hearth_core::store`).
//! - [`Context::update`], [`Context::list`]: one changed document, one page of a list.
//! - [`WatchedDocument`], [`Mirror`]: documents that each gateway has in its memory, for lookups
//!   without IO.
//! - [`TagRules`], [`Service::on_tags`]: the limits of tags, and their operations.
//! - [`page`]: pagination and its tokens.
//! - [`Context::send`], [`requests`]: an operation of another service, for the same caller.
//! - [`Context::assume_role`], [`Context::as_service_principal`]: the identities of work without a
//!   caller.
//! - [`Target`]: messages to the resource of an ARN.
//! - [`Context::deliver`]: deliveries that survive the loss of any machine.
//! - [`consumer`]: the loop that processes the message log, and the outcomes of messages.
//! - [`timers`]: delayed messages that are rebuilt from their documents.
//! - [`durable`]: executions with a journal, and their jobs.
//! - [`messages`]: the message log, for services that store messages themselves.
//! - [`Context::compute`], [`Context::reservation`]: CPU time and memory in an account's share.
//! - [`Context::count`]: CloudWatch metrics.
//! - [`HttpFrontend`]: URLs that a service serves itself, such as those of APIs.
//! - [`WebSocketUpgrade`], [`Socket`]: WebSockets at such URLs. [`StreamedInvocation`]: streamed
//!   responses.
//! - [`cloudformation`]: the resource types of a service.
//! - [`InMemoryPlatform`]: an in-memory platform, on which a service is tested without a cluster.
//!   [`testing`] has fake services for it.
//!
//! A service never reads a clock, draws a random number or opens a connection by itself.

mod admission;
pub mod authority;
mod authorization;
mod caller;
pub mod cloudformation;
mod components;
mod conditions;
pub mod consumer;
mod context;
mod counters;
pub mod deliveries;
mod directory;
mod documents;
pub mod durable;
mod failure;
mod frontend;
mod journal;
mod keys;
mod locks;
mod memory;
mod memory_log;
pub mod messages;
mod mirror;
pub mod page;
pub mod pattern;
mod permissions;
mod platform;
mod principals;
mod raw_input;
pub mod requests;
mod reservation;
pub mod schedule;
mod secret_members;
mod service;
mod socket;
mod source;
mod steps;
mod stored_caller;
mod tagged;
mod tags;
mod target;
pub mod testing;
#[cfg(test)]
mod tests;
pub mod throttle;
pub mod timers;
mod usage;
pub mod uuid;

pub use admission::{Admission, WorkKind};
pub use authorization::{
    AuthorizeFn, AuthorizeFuture, ReadResourceTagsFn, ResourceArnsFn, TagsFuture,
};
pub use caller::{Caller, Identity, LongTermKey, SessionPolicies};
pub use components::NodeComponents;
pub use conditions::{ConditionKeys, Tags};
pub use context::{Context, RequestInfo, timestamp, too_many_writers, unavailable};
pub use counters::{Counters, MetricScope};
pub use directory::{Directory, DirectoryEntry};
pub use documents::{DocumentType, NewDocument, StoredDocument, TransactionBuilder};
pub use failure::CallError;
pub use frontend::{FrontendFuture, HttpFrontend, RawRequestHead, Signer, StreamedInvocation};
pub use hearth_aws_protocol::wire::{InputMembers, SerializedOutput};
pub use hearth_aws_protocol::{ApiError as Error, ErrorCode};
pub use keys::KeyUse;
pub use locks::{KeyedGuard, KeyedLocks};
pub use memory::{InMemoryPlatform, run};
pub use mirror::{Mirror, Update, VersionMarker, WatchedDocument, WatchedKind};
pub use permissions::{AccessQuery, PermissionEvaluator, Permissions};
pub use platform::{Invocation, InvocationOutput, Platform, ResponsePrefix, ServiceCall};
pub use raw_input::InputWithMembers;
pub use reservation::{MemoryShare, Reservation};
pub use service::{
    ArnScope, BackgroundTaskFn, BackgroundTaskFuture, BodyLimit, EventStreamBody, HandlerFuture,
    HandlerResult, PeriodicTaskFn, PeriodicTaskFuture, Service, StreamHandlerFuture, ValidateFn,
};
pub use socket::{Message, Socket, SocketSessionFuture, WebSocketUpgrade};
pub use source::RequestSource;
pub use stored_caller::StoredCaller;
pub use tagged::{TagCalls, TagCallsFn, TaggedFuture, TaggedResource};
pub use tags::{TagChange, TagError, TagHandler, TagRequest, TagRules};
pub use target::{Target, TargetKind, TargetMessage};
pub use usage::UsageBuffer;
