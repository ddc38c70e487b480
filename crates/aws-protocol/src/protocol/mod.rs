//! The protocols: each converts members to HTTP and back. There is one folder per protocol.

pub mod json;
pub mod query;
pub mod rest_json;
pub(crate) mod rpc_cbor;
