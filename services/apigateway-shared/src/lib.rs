//! The parts that REST, HTTP and WebSocket APIs share.
//!
//! - [`vtl`]: mapping templates. [`mapping`]: parameter mappings.
//! - [`endpoint`]: requests to the endpoints of integrations, and their answers. [`services`] has
//!   the actions of AWS services, [`web`] the web servers, and [`functions`] the functions.
//! - [`roles`]: `iam:PassRole`, and the contexts of roles. [`authorization`]: clients' requests as
//!   policies see them. [`domains`]: the names of custom domains.
//! - [`openapi`]: the extensions that documents of both versions have.
//! - [`jwt`]: the tokens of clients. [`deflate`]: the compression of stored definitions.
//! - [`access_log`]: the lines of access logs, on their way to log groups. [`metrics`]: the values of
//!   CloudWatch.

pub mod access_log;
pub mod authorization;
pub mod deflate;
pub mod domains;
pub mod endpoint;
pub mod functions;
pub mod jwt;
pub mod mapping;
pub mod metrics;
pub mod openapi;
pub mod roles;
pub mod services;
pub mod vtl;
pub mod web;
