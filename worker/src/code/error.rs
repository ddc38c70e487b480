//! Package and image errors, their AWS reason codes, and the messages for the function's developer.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use hearth_core::ids::Digest;
use hearth_oci_registry::RegistryError;

use super::image::LayerError;
use super::unpack::UnpackError;

/// The reason why a function's code is unavailable.
#[derive(Debug, thiserror::Error)]
pub enum CodeError {
    /// No controller sent the code.
    #[error("code {digest} could not be fetched: {reason}")]
    Fetch {
        digest: Digest,
        /// The error of each controller.
        reason: String,
    },
    /// The code was fetched and cannot be used.
    #[error("code {digest} is unusable")]
    Unpack {
        digest: Digest,
        #[source]
        source: UnpackError,
    },
    /// A registry did not send the image.
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// The image was fetched and cannot be used.
    #[error("image {digest} is unusable")]
    Image {
        /// The digest of the manifest, or that of a layer's plain tar.
        digest: Digest,
        #[source]
        source: LayerError,
    },
    /// A layer of the image could not be fetched or unpacked. This wraps the layer's error.
    #[error(transparent)]
    Part(Arc<Self>),
    /// The worker's disk failed.
    #[error("the code cache at {path} cannot be written")]
    Disk {
        /// The path that cannot be written.
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

impl CodeError {
    /// Returns AWS's reason code, and whether another worker would return the same error.
    pub(crate) fn reason_code(&self) -> (&'static str, bool) {
        match self {
            Self::Unpack { source, .. } if source.is_caused_by_archive() => {
                ("InvalidZipFileException", true)
            }
            Self::Registry(error) => match error {
                RegistryError::NotFound { .. } => ("ImageDeleted", true),
                RegistryError::Denied { .. } | RegistryError::NotAllowed { .. } => {
                    ("ImageAccessDenied", true)
                }
                RegistryError::Digest { .. }
                | RegistryError::Manifest(_)
                | RegistryError::Protocol { .. } => ("InvalidImage", true),
                RegistryError::Unreachable { .. }
                | RegistryError::Credentials { .. }
                | RegistryError::Disk { .. } => ("InternalError", false),
            },
            Self::Image { source, .. } if source.is_caused_by_image() => ("InvalidImage", true),
            Self::Part(part) => part.reason_code(),
            Self::Fetch { .. } | Self::Unpack { .. } | Self::Image { .. } | Self::Disk { .. } => {
                ("InternalError", false)
            }
        }
    }

    /// Returns the message for the function's developer: the problem and the remedy.
    pub(crate) fn user_message(&self) -> String {
        match self {
            // A registry error's own message tells the developer what to do. Its causes are left
            // out, because they are meant for the operator.
            Self::Registry(error) if !matches!(error, RegistryError::Disk { .. }) => {
                error.to_string()
            }
            Self::Image { source, .. } if source.is_caused_by_image() => source.to_string(),
            Self::Part(part) => part.user_message(),
            // Use the innermost cause. For an archive error it names the actual problem, and for a
            // disk error it omits the host paths, which are meant only for the operator.
            error => causes(error)
                .last()
                .map_or_else(String::new, ToString::to_string),
        }
    }
}

/// Returns an error and all its causes.
pub(crate) fn causes(
    error: &dyn std::error::Error,
) -> impl Iterator<Item = &dyn std::error::Error> {
    std::iter::successors(Some(error), |error| error.source())
}
