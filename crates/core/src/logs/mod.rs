//! Rules of the logs API, as `aws logs`, `sam logs` and Live Tail use it. The storage of lines and
//! the handling of requests are in other crates. The modules are:
//!
//! - [`pattern`]: filter patterns.
//! - [`name`] and [`arn`]: the names of groups and streams.
//! - [`group`]: replicated group metadata.
//! - [`config`]: the logging configuration of a function.
//! - [`select`]: the streams that a request selects.
//! - [`retention`]: how long lines are retained.
//! - [`page`]: pages of results and their tokens.
//! - [`tail`]: Live Tail.
//!
//! The contract is CloudWatch Logs' service model of 2014-03-28. Sentences in quotation marks are
//! from its documentation, or from the page "Filter pattern syntax for metric filters, subscription
//! filters, filter log events, and Live Tail"
//! (<https://docs.aws.amazon.com/AmazonCloudWatch/latest/logs/FilterAndPatternSyntax.html>).

pub mod config;
pub mod group;
pub mod level;
pub mod name;
pub mod retention;
mod violation;

pub use config::{LogFormat, LoggingConfig};
pub use group::{LogGroup, LogGroupChange, LogGroupRule};
pub use level::{ApplicationLevel, SystemLevel};
pub use name::{GroupName, StreamName};
pub use retention::RetentionDays;
pub use violation::ConstraintViolation;
