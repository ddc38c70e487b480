//! The part of a gateway that finds, queues, runs and feeds functions. This crate knows neither
//! HTTP requests nor AWS's API. Services say in Hearth's own terms what to run, and translate the
//! results into AWS's.
//!
//! - [`Routing`] is a gateway's copy of its cluster's state: functions, workers, controllers and
//!   identities. It follows a controller's catalog.
//! - [`Functions`] has all that an invocation needs: [`Lookups::find`] returns the function,
//!   [`Invoker::invoke`] runs it.
//! - [`Controllers`] executes control operations, [`Blobs`] stores code packages.
//! - [`Events`] runs functions without a client: for events of the log, messages of queues and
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

pub use blobs::Blobs;
pub use budget::{Budget, Share};
pub use catalog::{Catalog, Entry, FunctionKey, Lookups, Record, Url, not_found};
pub use channel::{Dialer, MESSAGE_MAX_BYTES};
pub use controllers::Controllers;
pub use drain::Drain;
pub use events::{EventOptions, Events, Feeding, Found, NewEvent};
pub use functions::Functions;
pub use identity_tokens::TokenIssuer;
pub use invoke::{InvokeCall, InvokeError, InvokeOutcome, Invoker, or_empty, parts};
pub use messages::MessageLog;
pub use metrics::Metrics;
pub use routing::{Routing, Setup};
pub use sources::{BrokerOptions, Brokers, Unreadable, watched as watched_sources};
pub use support::{Passed, PipeBatch, SourceSupport};
