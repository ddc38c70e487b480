//! The query protocol: the operation and its members are a form, and the response is XML.

mod decode;
pub(crate) mod ec2;
mod encode;
#[cfg(test)]
mod tests;

pub use decode::Form;
pub use encode::encode_json;
pub(crate) use encode::{encode, encode_error, fault};
