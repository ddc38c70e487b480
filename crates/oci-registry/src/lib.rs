//! Container images from registries (OCI distribution specification 1.1, Docker's token
//! authentication). A reference is resolved to a digest, and a digest to bytes. All bytes of a
//! registry are checked against their digest.
//!
//! Manifests are parsed in `hearth_core::image`. The worker unpacks the layers.

mod challenge;
mod client;
mod credentials;
mod error;
mod options;
mod pull;
#[cfg(test)]
mod tests;

pub use client::Registry;
pub use error::RegistryError;
pub use options::{RegistryOptions, RegistryOptionsError};
pub use pull::Image;
