//! The controller's decisions outside the replicated state. The code here is pure, as `hearth_core`
//! is: it has no IO, no async, no clock and no randomness.

pub(crate) mod election;
pub(crate) mod reservations;
