//! restJson1: the members are in path, query, headers and a JSON body.

mod decode;
mod encode;
pub mod jackson;
mod names;
mod types;

pub(crate) use decode::{assemble, document};
pub use encode::{encode, encode_error};
pub(crate) use types::{check, from_text};
