//! The rules for requests to function URLs. Nothing here does IO. `http/url.rs` uses the modules
//! for the steps of a request.
//! - `address` finds the URL of a request.
//! - `access` has the permission to call.
//! - `cors` has the headers for browsers.
//! - `event` is the function's input.
//!
//! `hearth_aws_protocol::proxy` reads the function's response.

pub mod access;
pub mod address;
pub mod cors;
pub mod event;
