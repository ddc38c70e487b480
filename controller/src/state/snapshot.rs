//! The snapshot format of the replicated state, with a format version. Every version that was ever
//! released must stay readable, so each has a golden file.

use serde::{Deserialize, Serialize};

use super::State;

/// The version of the snapshot format. It must be raised for any change that cannot be expressed by
/// adding fields with defaults.
pub const FORMAT_VERSION: u32 = 1;

/// The content of a snapshot file, as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The [`FORMAT_VERSION`] of the writer.
    pub format_version: u32,
    pub state: State,
}

/// The error for a snapshot of a later release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("snapshot has format version {found}, newest known is {FORMAT_VERSION}")]
pub struct UnknownFormat {
    /// The format version that the snapshot names.
    pub found: u32,
}

impl Snapshot {
    /// Returns a snapshot of the state as it is now.
    pub fn from_state(state: &State) -> Self {
        Self {
            format_version: FORMAT_VERSION,
            state: state.clone(),
        }
    }

    /// Returns the state, if this release can read it.
    pub fn into_state(self) -> Result<State, UnknownFormat> {
        if self.format_version == FORMAT_VERSION {
            Ok(self.state)
        } else {
            Err(UnknownFormat {
                found: self.format_version,
            })
        }
    }
}
