//! The decisions along the invoke path. The code here is pure, as `hearth_core` is: it has no IO,
//! no async, no clock and no randomness.

pub(crate) mod burst;
pub(crate) mod choice;
pub(crate) mod demand;
pub(crate) mod hedge;
pub(crate) mod overload;
pub(crate) mod placement;
pub(crate) mod queue;
pub(crate) mod rate;
pub(crate) mod retry;
pub(crate) mod write_window;
