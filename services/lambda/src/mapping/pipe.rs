//! Pipes (Amazon EventBridge Pipes) as seen by event source readers. A pipe's source is configured
//! and read like an event source mapping, but the events go to the Pipes service instead of a
//! function.

use hearth_core::store::{DocumentType, JsonBody};
use serde::{Deserialize, Serialize};

use super::Mapping;

/// A pipe, as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pipe {
    /// The pipe's source, expressed as an event source mapping. The mapping has the pipe's id, and
    /// its function name only identifies the pipe in logs.
    pub source: Mapping,
    pub arn: String,
    /// The ARN of the role that reads the source and calls the target.
    pub role: String,
    /// The pipe's other settings, which only the Pipes service interprets.
    pub settings: JsonBody,
}

impl Pipe {
    /// Returns the name of the pipe, which is the name of its document too.
    pub fn name(&self) -> &str {
        self.arn.rsplit('/').next().unwrap_or_default()
    }
}

impl DocumentType for Pipe {
    const KIND: &'static str = "pipes/pipe";
}
