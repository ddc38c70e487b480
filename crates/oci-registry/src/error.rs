//! The reasons why an image could not be pulled. Each text gives a remedy, because the owner of the
//! function reads it.

use std::io;
use std::path::PathBuf;

use hearth_core::image::ManifestError;

/// The reason why an image could not be pulled.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    /// The operator's options do not allow images from this registry.
    #[error(
        "images from {host} are not allowed in this cluster. Use a registry that is listed in the option registries.allow, or ask the operator to add this one"
    )]
    NotAllowed { host: String },
    /// The repository, tag or digest does not exist.
    #[error("{what} does not exist in {host}. Check the name, or push the image")]
    NotFound {
        host: String,
        /// The image or layer that was requested.
        what: String,
    },
    /// The registry does not allow the pull.
    #[error(
        "{host} does not allow {what} to be pulled. Check its permissions, and the credentials for {host} in the file of the option registries.credentials"
    )]
    Denied {
        host: String,
        /// The image or layer that was requested.
        what: String,
    },
    /// The registry did not respond, or it is out of service for now.
    #[error(
        "{host} cannot be queried for images: {reason}. Check the host name and the network. If the registry has no TLS, add it to the option registries.plain_http. If it has a private CA, set registries.ca"
    )]
    Unreachable {
        host: String,
        /// A description of the failure.
        reason: String,
    },
    /// The response is not a valid registry response.
    #[error("{host} sent an invalid registry response: {reason}")]
    Protocol {
        host: String,
        /// The problem with the response.
        reason: String,
    },
    /// The received bytes have a different digest than expected.
    #[error(
        "{host} returned {what} with content that does not match its digest. Push the image again"
    )]
    Digest {
        host: String,
        /// The image or layer that was requested.
        what: String,
    },
    /// The image cannot be used.
    #[error("the image cannot be used here: {0}")]
    Manifest(#[source] ManifestError),
    /// The operator's credentials file cannot be used.
    #[error("the file of the option registries.credentials cannot be used: {reason}")]
    Credentials {
        /// The reason. It never contains the content of the file.
        reason: String,
    },
    /// This node's disk returned an error.
    #[error("cannot write {path}")]
    Disk {
        /// The path of the file.
        path: PathBuf,
        /// The system's error.
        #[source]
        source: io::Error,
    },
}

impl RegistryError {
    /// Whether the same request may succeed a moment later.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Unreachable { .. })
    }

    /// Whether the error comes from this node itself, so that another registry would not help.
    pub(crate) fn is_local(&self) -> bool {
        matches!(
            self,
            Self::Disk { .. } | Self::Credentials { .. } | Self::NotAllowed { .. }
        )
    }
}
