//! The Telemetry API of a sandbox: subscriptions ([`subscription`]), events ([`event`],
//! [`runtime`]) and batches ([`batch`]). The module is pure: the calling code does the network IO
//! and reads the clock.

pub(crate) mod batch;
pub(crate) mod event;
pub(crate) mod level;
pub(crate) mod runtime;
pub(crate) mod subscription;
