//! Hearth's domain types and decision logic. The code here is pure: it has no IO, no async, no
//! clock and no randomness. Time and random numbers are arguments. Other crates execute the
//! decisions.

pub mod account;
pub mod architecture;
pub mod arn;
pub mod attached;
mod backoff;
pub mod capacity;
pub mod control;
pub mod custom_domains;
pub mod error;
pub mod events;
pub mod fields;
pub mod file_system;
pub mod function;
pub mod hosts;
pub mod iam;
pub mod ids;
pub mod image;
pub mod isolation;
pub mod layer;
pub mod limits;
pub mod logs;
pub mod messages;
pub mod metrics;
pub mod name;
pub mod names;
pub mod permits;
pub mod planted;
pub mod policy;
pub mod provider;
pub mod public_layer;
pub mod rendezvous;
pub mod runtime;
pub mod share;
pub mod sharing;
pub mod signing;
pub mod source_assignment;
pub mod staleness;
pub mod store;
pub mod tenant;
pub mod usage;
pub mod versions;
pub mod vpc;
pub mod web;
pub mod worker_health;

pub use arn::Arn;
pub use backoff::Backoff;
pub use error::{Error, ErrorCode, Result};
pub use hearth_bounded::{self as bounded, json};
