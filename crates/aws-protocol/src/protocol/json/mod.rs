//! The JSON protocols (awsJson1.0 and awsJson1.1). The header `X-Amz-Target` names the operation,
//! the members are a JSON body, and the response is JSON.

mod decode;
mod encode;
#[cfg(test)]
mod tests;

pub use decode::targets_service;
pub(crate) use decode::{members, operation};
pub(crate) use encode::{QUERY_ERROR, encode, encode_error, query_error};
