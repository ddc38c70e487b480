//! The states of a mapping, as AWS shows them.
//!
//! ```text
//! Create ----> Creating --+--> Enabled <---+--> Enabling, Disabling or Updating <-- Update
//!                         +--> Disabled <--+
//! Delete ----> Deleting ----> deleted
//! ```
//!
//! A step has its effect at once, and shows for a moment. Until then the mapping takes no other
//! step: "You tried to update an event source mapping in the CREATING state, or you tried to delete
//! an event source mapping currently UPDATING" is `ResourceInUseException`.

use serde::{Deserialize, Serialize};

use super::Mapping;
use crate::error::{Error, ErrorCode, Result};
use crate::ids::UnixMs;

/// A step shows for so long, as that of a function does: a client that asks straight after a change
/// sees it under way.
const SHOWN_MS: u64 = 250;

/// A change of a mapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// The mapping was made.
    Creating,
    /// The mapping is to be read, and was not.
    Enabling,
    /// The mapping is not to be read any more.
    Disabling,
    /// Another member of the mapping was changed.
    Updating,
    /// The mapping was deleted.
    Deleting,
}

impl Step {
    /// Returns AWS's name of the step.
    pub fn name(self) -> &'static str {
        match self {
            Self::Creating => "Creating",
            Self::Enabling => "Enabling",
            Self::Disabling => "Disabling",
            Self::Updating => "Updating",
            Self::Deleting => "Deleting",
        }
    }
}

impl Mapping {
    /// The step that still shows.
    pub fn under_way(&self, now: UnixMs) -> Option<Step> {
        // The clock of another gateway may be ahead.
        let is_shown = now.0.abs_diff(self.last_modified.0) < SHOWN_MS;
        self.last_step.filter(|_| is_shown)
    }

    /// Returns AWS's `State`.
    pub fn state(&self, now: UnixMs) -> &'static str {
        match self.under_way(now) {
            Some(step) => step.name(),
            None if self.enabled => "Enabled",
            None => "Disabled",
        }
    }

    /// Returns the step of an update that changes `self` to `next`.
    pub fn step_to(&self, next: &Self) -> Step {
        match (self.enabled, next.enabled) {
            (false, true) => Step::Enabling,
            (true, false) => Step::Disabling,
            (true, true) | (false, false) => Step::Updating,
        }
    }

    /// Checks that the next step may begin. `what` is the verb of AWS's text.
    ///
    /// # Errors
    /// [`ErrorCode::ResourceInUse`]
    pub fn check_settled(&self, what: &str, now: UnixMs) -> Result<()> {
        match self.under_way(now) {
            None => Ok(()),
            Some(_) => Err(Error::new(
                ErrorCode::ResourceInUse,
                format!("Cannot {what} the event source mapping because it is in use."),
            )),
        }
    }
}
