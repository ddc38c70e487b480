//! The part of a gateway that finds, queues, runs and feeds functions. This crate knows neither
//! HTTP requests nor AWS's API. Services say in Hearth's own terms what to run, and translate the
//! results into AWS's.
//!
//! - [`Routing`] is a gateway's copy of its cluster's state: functions, workers, controllers and
//!   identities. It follows a controller's catalog.
//! - [`FunctionContext`] has all that an invocation needs: [`FunctionLookup::find`] returns the
//!   function, [`Invoker::invoke`] runs it.
//! - [`ControllerClient`] executes control operations, [`BlobClient`] stores code packages.
//!
//! Nothing here is durable, and any number of gateways serve one cluster side by side.

mod batcher;
mod blobs;
mod budget;
mod catalog;
mod channel;
mod controllers;
mod drain;
pub mod durable;
mod functions;
mod invoke;
mod leaders;
pub mod lineage;
mod messages;
mod metrics;
mod rejections;
mod request_rates;
mod routing;
mod rules;
mod sharded;
#[cfg(test)]
mod testing;
mod throttles;
mod write_scheduler;

pub use blobs::BlobClient;
pub use budget::{AccountShares, Budget, BudgetShare, client_address};
pub use catalog::{
    Catalog, FunctionKey, FunctionLookup, FunctionRecord, FunctionUrlEntry, VersionEntry, not_found,
};
pub use channel::{Dialer, MESSAGE_MAX_BYTES};
pub use controllers::ControllerClient;
pub use drain::DrainHandle;
pub use functions::FunctionContext;
pub use invoke::queue::counts::SandboxCounts;
pub use invoke::{
    InvocationOrigin, InvokeCall, InvokeError, InvokeOutcome, Invoker, VersionTelemetry, WaitGuard,
    WaitPolicy, WaitTracker, parts, payload_or_empty_object,
};
pub use messages::MessageLog;
pub use metrics::Metrics;
pub use request_rates::{BackgroundCall, RequestRates};
pub use routing::{Routing, RoutingConfig};
pub use throttles::GatewayLimit;
