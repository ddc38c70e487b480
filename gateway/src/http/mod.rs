//! The only public port, for HTTP/1.1 and HTTP/2, with AWS's REST API and gRPC.
//! - `server` accepts connections.
//! - `service` has the steps of a request in their order, `url` those of a request at a function's
//!   URL, and `grpc` those of a gRPC call.
//! - `reported` receives an S3 server's write reports.
//! - `outside` forwards requests to external servers, and `fronts` serves the services' own
//!   endpoints.
//! - `public` has the unsigned requests to S3: public objects, upload forms and websites.
//! - `domains` decides which requests a custom domain receives.
//! - `sockets` has the WebSockets at these endpoints.
//! - `authorization_cache` has the invocations that policies have allowed.
//! - `body` reads bodies within their limits.
//! - `cors` allows calls from web pages.
//! - `header_timeout` disconnects slow clients.
//! - `sending` is a response being sent.
//! - `exchanges` has the state of a connection.
//! - `counted` records a request in the metrics and in the audit log (`audit`).

pub(crate) mod audit;
pub(crate) mod authorization_cache;
mod body;
mod cors;
pub(crate) mod counted;
pub(crate) mod discovery;
mod domains;
mod exchanges;
mod fronts;
mod grpc;
mod header_timeout;
pub(crate) mod invoke;
mod invoke_stream;
pub(crate) mod metrics;
mod origin;
mod outside;
mod public;
mod reported;
mod sending;
pub(crate) mod server;
mod service;
mod services;
mod signed;
pub(crate) mod sockets;
pub(crate) mod trace;
mod url;
