//! Unpacks a container image into a single directory tree outside the code cache, to serve as the
//! root of a runtime pack.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use hearth_oci_registry::Image;

use super::layer::{self, LayerError, UnpackBudget};
use super::{overlay, root};

/// The directories that functions' code and layers are mounted on. Each comes after its parent.
const MOUNTED_ON: [&str; 3] = ["var", "var/task", "opt"];

/// Unpacks an image into the existing, empty directory `tree`. Each layer is a file in `blobs` with
/// its digest as its name. `scratch` is an unused path in the same file system. Blocks.
pub(crate) fn unpack(
    image: &Image,
    blobs: &Path,
    scratch: &Path,
    tree: &Path,
) -> Result<(), LayerError> {
    let budget = UnpackBudget::default();
    let layers = image.manifest.layers.iter().zip(&image.file.diff_ids);
    for (layer, diff_id) in layers {
        let path = blobs.join(layer.blob.digest.to_string());
        let blob = File::open(&path).map_err(disk(&path))?;
        fs::create_dir(scratch).map_err(disk(scratch))?;
        layer::unpack(blob, layer.is_gzip, *diff_id, scratch, &budget)?;
        overlay::apply_layer(scratch, tree).map_err(disk(tree))?;
        fs::remove_dir_all(scratch).map_err(disk(scratch))?;
    }
    root::add_missing_files(tree).map_err(disk(tree))?;
    root::create_directories(tree, &MOUNTED_ON).map_err(disk(tree))
}

fn disk(path: &Path) -> impl FnOnce(io::Error) -> LayerError {
    let path = path.to_owned();
    move |source| LayerError::Disk { path, source }
}
