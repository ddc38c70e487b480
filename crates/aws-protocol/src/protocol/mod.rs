//! The protocols: each converts members to HTTP and back. There is one folder per protocol.

pub mod json;
pub mod query;
pub mod rest_json;
pub(crate) mod rpc_cbor;

use http::{HeaderMap, HeaderValue};

/// Sets the header that has the id of the request.
pub(crate) fn set_request_id(headers: &mut HeaderMap, request_id: &str) {
    // Harmless: the gateway generates the id, and a response is valid without it.
    if let Ok(id) = HeaderValue::from_str(request_id) {
        headers.insert("x-amzn-requestid", id);
    }
}
