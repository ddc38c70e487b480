//! Pipes (Amazon EventBridge Pipes) as seen by event source readers. A pipe has a source with the
//! settings of a mapping, and its service forwards the events.

use hearth_core::store::{DocumentType, JsonBody};
use serde::{Deserialize, Serialize};

use super::Mapping;

/// A pipe, as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pipe {
    /// The source. Its id is that of the pipe, and its function stands for the pipe in logs.
    pub source: Mapping,
    /// The ARN of the pipe.
    pub arn: String,
    /// The ARN of the role that reads the source and calls the target.
    pub role: String,
    /// The settings that only the service reads.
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
