//! Queries of CloudWatch Logs Insights: a pure function of a query and log events. Source:
//! <https://docs.aws.amazon.com/AmazonCloudWatch/latest/logs/CWL_QuerySyntax.html>
//!
//! - `read` parses expressions, and `commands` the commands around them.
//! - `event` finds the fields of events, and `value` compares and formats their values.
//! - `eval` evaluates an expression, with the functions of `call`.
//! - `run` passes events through the commands. `aggregate` has the functions of `stats`.

mod aggregate;
mod call;
mod commands;
mod eval;
mod event;
mod read;
mod run;
#[cfg(test)]
mod tests;
mod value;

pub(crate) use commands::{Query, RESULTS_MAX};
pub(crate) use event::{Event, fields};
pub(crate) use read::QuerySyntaxError;
pub(crate) use run::{QueryRun, ResultRow};
