//! The AWS APIs on the wire: models, routing, typed input and output, validation, errors and
//! signatures.
//!
//! This crate does no IO and reads no clock. A caller passes a request's head, its body and the
//! time. The crate knows no service: the model of a service is data beside the service's code, and
//! its types are generated from it (`cargo xtask models`).
//!
//! - [`model`]: the content of a service's model, and the traits of typed inputs and outputs.
//! - [`wire`]: requests to members, outputs and errors to responses, in any protocol.
//! - [`protocol`]: one module for each protocol.
//! - [`validate`]: the constraints of the model, with AWS's error messages.
//! - [`error`]: [`ApiError`]. [`codes`]: the codes that all services share.
//! - [`sigv4`]: signatures. [`sigv4::Verifier`] checks the head before the body is read.
//! - [`proxy`]: HTTP requests as events of functions.
//! - [`cors`]: requests from web pages, and the rules that allow them.
//! - [`cbor`]: documents of the JSON protocol in CBOR.
//! - [`event_stream`]: the messages of a streamed response.
//! - [`xml`]: XML documents and their escapes.
//! - [`other_service`]: rejects requests for services that Hearth does not have.

pub mod cbor;
pub mod codes;
pub mod cors;
mod enumeration;
pub mod error;
pub mod event_stream;
mod member_value;
pub mod model;
pub mod other_service;
pub mod pattern;
pub mod protocol;
pub mod proxy;
pub mod router;
pub mod shape;
pub mod sigv4;
#[cfg(test)]
pub(crate) mod tests;
pub mod types;
pub mod validate;
pub mod wire;
pub mod xml;

pub use enumeration::in_hash_set_order;
pub use error::{ApiError, ErrorCode, FailureCause};
pub use member_value::from_member;
pub use types::{Blob, Timestamp};
