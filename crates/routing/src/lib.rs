//! The part of a gateway that finds, queues, runs and feeds functions. This crate knows neither
//! HTTP requests nor AWS's API. Services say in Hearth's own terms what to run, and translate the
//! results into AWS's.
//!
//! - [`Routing`] is a gateway's copy of its cluster's state: functions, workers, controllers and
//!   identities. It follows a controller's catalog.
//! - [`FunctionContext`] has all that an invocation needs: [`FunctionLookup::find`] returns the
//!   function, [`Invoker::invoke`] runs it.
//! - [`ControllerClient`] executes control operations, [`BlobClient`] stores code packages.
//! - [`EventRunner`] runs functions without a client: for events of the log, messages of queues and
//!   records of streams.
//!
//! Nothing here is durable, and any number of gateways serve one cluster side by side.

mod blobs;
mod budget;
mod catalog;
mod channel;
mod controllers;
mod drain;
pub mod durable;
mod events;
mod functions;
mod identity_tokens;
mod invoke;
mod messages;
mod metrics;
mod refusals;
mod routing;
mod rules;
mod sharded;
mod sources;
mod support;
#[cfg(test)]
mod testing;

pub use blobs::BlobClient;
pub use budget::{Budget, BudgetShare};
pub use catalog::{
    Catalog, FunctionKey, FunctionLookup, FunctionRecord, FunctionUrlEntry, VersionEntry, not_found,
};
pub use channel::{Dialer, MESSAGE_MAX_BYTES};
pub use controllers::ControllerClient;
pub use drain::DrainHandle;
pub use events::{EventOptions, EventRunner, EventsConfig, NewEvent, ResolvedFunction};
pub use functions::FunctionContext;
pub use identity_tokens::TokenIssuer;
pub use invoke::{InvokeCall, InvokeError, InvokeOutcome, Invoker, parts, payload_or_empty_object};
pub use messages::MessageLog;
pub use metrics::Metrics;
pub use routing::{Routing, RoutingConfig};
pub use sources::{
    BrokerOptions, Brokers, UnreadableSourceError, watched_kinds as watched_sources,
};
pub use support::{PipeBatch, PipeBatchOutcome, SourceSupport};
