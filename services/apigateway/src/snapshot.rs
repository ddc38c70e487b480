//! A deployment's snapshot of an API.

use serde::{Deserialize, Serialize};

use crate::definition::RestApiDefinition;
use crate::entity::Entity;

/// An API as it was when it was deployed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    /// The API's settings at the time of the deployment.
    pub(crate) api: Entity,
    /// The API's resources, models and other parts at the time of the deployment.
    pub(crate) definition: RestApiDefinition,
}
