//! The stored settings of a pipe that only the Pipes service uses. The settings that event source
//! readers need are in `hearth_lambda::mapping::Pipe`.

use hearth_core::store::JsonBody;
use hearth_kit::Error;
use hearth_lambda::mapping::Pipe;
use serde::{Deserialize, Serialize};

use crate::model::{PipeEnrichmentParameters, PipeSourceParameters, PipeTargetParameters};

/// The maximum number of pipes per account: "Pipes per account: 1,000".
pub(crate) const PIPES_MAX: u32 = 1_000;

/// The settings of a pipe, as the client sent them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PipeSettings {
    pub(crate) created_ms: u64,
    pub(crate) modified_ms: u64,
    pub(crate) description: Option<String>,
    /// The source as the request named it: an ARN, except for a self-managed Kafka cluster.
    pub(crate) source: String,
    pub(crate) source_parameters: Option<PipeSourceParameters>,
    pub(crate) enrichment: Option<String>,
    pub(crate) enrichment_parameters: Option<PipeEnrichmentParameters>,
    pub(crate) target: String,
    pub(crate) target_parameters: Option<PipeTargetParameters>,
    pub(crate) log: Option<PipeLogSettings>,
    /// The KMS key that the caller named. It is not used for encryption, because the cluster's own
    /// key encrypts all documents.
    pub(crate) kms_key: Option<String>,
}

/// The log configuration of a pipe.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PipeLogSettings {
    /// The ARN of the log group.
    pub(crate) group: Option<String>,
    pub(crate) level: Option<String>,
    pub(crate) data: Option<Vec<String>>,
}

impl PipeSettings {
    /// Reads the settings of a pipe.
    pub(crate) fn from_pipe(pipe: &Pipe) -> Result<Self, Error> {
        let unreadable = |error: serde_json::Error| Error::internal_failure(error.to_string());
        pipe.settings.read().map_err(unreadable)
    }

    /// Returns the settings in their stored form.
    pub(crate) fn body(&self) -> Result<JsonBody, Error> {
        JsonBody::from_value(self).map_err(|error| Error::internal_failure(error.to_string()))
    }
}
