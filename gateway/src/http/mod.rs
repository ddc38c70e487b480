//! The public ports, for HTTP/1.1 and HTTP/2, with AWS's REST API and gRPC.
//! - `server` accepts connections, with or without TLS. `source` finds the client behind proxies.
//! - `stack` has the layers that a request passes, in their order. `router` finds its destination.
//! - The handlers of the destinations share the types in `handler`. They are `services` (AWS's API),
//!   `url` (function URLs), `frontends` (the services' own endpoints), `proxy` (external servers),
//!   `code` (downloads), `s3_events` (an S3 server's notifications) and `grpc`.
//! - `in_process` sends the requests that gRPC calls become to `services`.
//! - `public` has the unsigned requests to S3: public objects, upload forms and websites.
//! - `console` has the console's port: its files, its sign-in, and the requests that it accepts.
//! - `hosts` resolves a request's host to its owner.
//! - `sockets` has the WebSockets at these endpoints.
//! - `authorization_cache` has the invocations that policies have allowed.
//! - `body` reads bodies within their limits.
//! - `cors` allows calls from web pages.
//! - `header_timeout` disconnects slow clients.
//! - `outgoing_body` is a response being sent.
//! - `exchanges` has the state of a connection. `connections` chooses those to close at the limit.
//! - `tracking` records a request in the metrics and in the audit log (`audit`).
//! - `failures` logs the causes of server errors.

pub(crate) mod audit;
pub(crate) mod authorization_cache;
mod body;
mod code;
mod connections;
pub(crate) mod console;
mod cors;
pub(crate) mod discovery;
mod exchanges;
pub(crate) mod failures;
mod frontends;
mod function_calls;
mod grpc;
mod handler;
mod header_timeout;
mod hosts;
pub(crate) mod in_process;
pub(crate) mod invoke;
mod invoke_stream;
pub(crate) mod metrics;
mod origin;
mod otlp;
mod outgoing_body;
mod proxy;
mod public;
mod router;
mod s3_events;
pub(crate) mod server;
mod services;
mod signed;
mod sockets;
mod source;
mod stack;
pub(crate) mod trace;
pub(crate) mod tracking;
mod url;
mod web;
