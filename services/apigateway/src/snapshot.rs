//! A deployment's snapshot of an API.

use serde::{Deserialize, Serialize};

use crate::definition::Definition;
use crate::entity::Entity;

/// An API as it was when it was deployed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    /// The settings.
    pub(crate) api: Entity,
    /// The definition.
    pub(crate) definition: Definition,
}
