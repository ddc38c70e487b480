//! The states of a mapping, as AWS shows them.
//!
//! ```text
//! Create ----> Creating --+--> Enabled <---+--> Enabling, Disabling or Updating <-- Update
//!                         +--> Disabled <--+
//! Delete ----> Deleting ----> deleted
//! ```
//!
//! A transition takes effect immediately, but its state is reported briefly. During that time the
//! mapping accepts no other transition: "You tried to update an event source mapping in the
//! CREATING state, or you tried to delete an event source mapping currently UPDATING" is
//! `ResourceInUseException`.

use hearth_core::error::{Error, ErrorCode, Result};
use hearth_core::ids::UnixMs;
use serde::{Deserialize, Serialize};

use super::Mapping;

/// How long a mapping is reported as being in a transition, in milliseconds. It is the same as for
/// functions, and lets a client that polls right after a change see the change in progress.
const REPORT_INTERVAL_MS: u64 = 250;

/// A state transition of a mapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MappingTransition {
    /// The mapping was created.
    Creating,
    /// The mapping was disabled and is being enabled.
    Enabling,
    /// The mapping is being disabled.
    Disabling,
    /// A setting other than `enabled` was changed.
    Updating,
    /// The mapping was deleted.
    Deleting,
}

impl MappingTransition {
    /// Returns AWS's name for the transition.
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
    /// The transition that is still reported as in progress.
    pub fn transition_in_progress(&self, now: UnixMs) -> Option<MappingTransition> {
        // Use the absolute difference, because the clock of the gateway that changed the mapping
        // may be ahead of this one.
        let is_visible = now.0.abs_diff(self.last_modified.0) < REPORT_INTERVAL_MS;
        self.last_step.filter(|_| is_visible)
    }

    /// Returns AWS's `State`.
    pub fn state(&self, now: UnixMs) -> &'static str {
        match self.transition_in_progress(now) {
            Some(step) => step.name(),
            None if self.enabled => "Enabled",
            None => "Disabled",
        }
    }

    /// Returns the transition of an update that changes `self` to `next`.
    pub fn step_to(&self, next: &Self) -> MappingTransition {
        match (self.enabled, next.enabled) {
            (false, true) => MappingTransition::Enabling,
            (true, false) => MappingTransition::Disabling,
            (true, true) | (false, false) => MappingTransition::Updating,
        }
    }

    /// Checks that the next transition may start. `what` is the verb in AWS's message.
    ///
    /// # Errors
    /// [`ErrorCode::ResourceInUse`]
    pub fn check_settled(&self, what: &str, now: UnixMs) -> Result<()> {
        match self.transition_in_progress(now) {
            None => Ok(()),
            Some(_) => Err(Error::new(
                ErrorCode::ResourceInUse,
                format!("Cannot {what} the event source mapping because it is in use."),
            )),
        }
    }
}
