//! HTTP requests as events of functions, and functions' answers as HTTP responses. URLs of
//! functions and the APIs of API Gateway share these rules.
//!
//! - [`request`] has the parts of an event.
//! - [`reply`] reads the function's answer, and [`prelude`] the beginning of a streamed answer.

pub mod prelude;
pub mod reply;
pub mod request;
