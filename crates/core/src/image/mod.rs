//! Container images: references, the choice of the manifest, and the process to run. Requests to
//! registries and unpacking are in other crates.

/// AWS's error message for a request that gives a container image to a function of package type
/// `Zip`.
pub const IMAGE_FOR_ZIP: &str =
    "Please don't provide ImageUri when updating a function with packageType Zip.";
/// AWS's error message for a request that gives a zip archive to a function of package type
/// `Image`.
pub const ZIP_FOR_IMAGE: &str =
    "Please provide ImageUri when updating a function with packageType Image.";

/// AWS's error message for a container image function with fields that only zip functions may have.
pub const NOT_FOR_IMAGES: &str = "Please don't provide Handler or Runtime or Layer when the intended function PackageType is Image.";

pub mod manifest;
pub mod process;
pub mod reference;

pub use manifest::{Descriptor, ImageConfigFile, Manifest, ManifestError};
pub use process::{ImageOverrides, Process};
pub use reference::{Reference, ReferenceError};
