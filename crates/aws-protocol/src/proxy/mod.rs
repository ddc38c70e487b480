//! Converts HTTP requests to function events, and function results to HTTP responses. Function URLs
//! and API Gateway APIs share these rules.
//!
//! - [`request`] has the parts of an event.
//! - [`reply`] parses the function's response, and [`prelude`] the start of a streamed response.

pub mod prelude;
pub mod reply;
pub mod request;
