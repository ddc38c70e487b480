//! Container images on this worker. Layers are fetched and unpacked once for each content. An image
//! is built from its layers by hard links.
//!
//! ```text
//! CODE/<key of a diff id>          a layer as it was packed, with whiteouts; shared by its images
//! CODE/image-<key of a manifest>/  image.json (the configuration) and root/ (the sandbox's root)
//! ```
//!
//! An image holds references to its layers, so each byte is counted, and evicted, with its layer.
//! The image's own data (directories, links, copies) is counted with the image.

pub(crate) mod flat;
mod inside;
mod layer;
mod overlay;
mod root;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::{StreamExt as _, TryStreamExt as _};
use hearth_core::function::{CodeRef, FunctionConfig};
use hearth_core::ids::Digest;
use hearth_core::image::manifest::Layer;
use hearth_core::image::{ImageConfigFile, Reference, manifest};
use hearth_core::limits::IMAGE_MAX_BYTES;
use sha2::Digest as _;

use super::size::TreeSize;
use super::{CodeDir, CodeError, CodeStore, MAKING, StagingArea, disk, run_in_slot};
pub(crate) use inside::{find_program, has_directory};
pub use layer::LayerError;
use layer::UnpackBudget;

/// The prefix of an image's directory in the cache, before its key. It is not a digest, so no
/// archive can have the same name.
const PREFIX: &str = "image-";
/// The name of the configuration in an image's directory.
const FILE: &str = "image.json";
/// The name of the tree in an image's directory.
const ROOT: &str = "root";
/// The number of layers fetched at a time for one image.
const LAYERS_AT_A_TIME: usize = 3;
/// The maximum number of retries for a layer whose unpacking was started by another image that ran
/// out of budget.
const OTHERS_MAX: usize = 4;
/// The number of layers unpacked at a time by the whole worker, each for a different image. The
/// work needs CPU and disk, and each layer may have 70 MB of paths in memory.
pub(super) const UNPACKED_AT_A_TIME: usize = 4;
/// The number of images assembled at a time by the whole worker. They have their own limit, because
/// layers take far longer.
pub(super) const ASSEMBLED_AT_A_TIME: usize = 4;

fn key(domain: &[u8], digest: Digest) -> Digest {
    let mut hash = sha2::Sha256::new_with_prefix(domain);
    hash.update(digest.0);
    Digest(hash.finalize().into())
}

/// Returns the key of a layer's tree. It has its own hash domain, so that no archive can have the
/// key of a layer.
fn layer_key(diff_id: Digest) -> Digest {
    key(b"hearth image layer\n", diff_id)
}

fn image_key(digest: Digest) -> Digest {
    key(b"hearth image\n", digest)
}

/// Returns the key of the task that fetches an image or a layer. Besides the name, the task depends
/// on the registry and on the requested blob. A registry may be slow or serve different content,
/// and that must affect only its own images.
fn work_key(name: Digest, reference: &Reference, blob: Digest) -> Digest {
    let mut hash = sha2::Sha256::new_with_prefix(b"hearth image work\n");
    hash.update(name.0);
    hash.update(blob.0);
    hash.update(reference.host.as_bytes());
    hash.update(b"/");
    hash.update(reference.repository.as_bytes());
    Digest(hash.finalize().into())
}

/// Returns the architecture of a function's sandboxes, as container images name it.
fn architecture(config: &FunctionConfig) -> String {
    let first = config
        .architectures
        .first()
        .map_or("x86_64", String::as_str);
    manifest::architecture(first).to_owned()
}

/// An unpacked image.
#[derive(Clone, Debug)]
pub(crate) struct ImageDir(Arc<CodeDir>);

impl ImageDir {
    /// Returns the path of the tree.
    pub(crate) fn root(&self) -> PathBuf {
        self.0.path.join(ROOT)
    }

    /// Reads the configuration file. Blocks briefly.
    pub(crate) fn read_config(&self) -> Result<ImageConfigFile, CodeError> {
        read_file(&self.0.path)
    }
}

/// Whether an image ran out of budget for a layer. Such an error does not apply to other images.
fn is_limit_error(error: &CodeError) -> bool {
    let CodeError::Image { source, .. } = error else {
        return false;
    };
    matches!(source, LayerError::TooLarge | LayerError::TooManyEntries)
}

fn read_file(dir: &Path) -> Result<ImageConfigFile, CodeError> {
    let path = dir.join(FILE);
    let bytes = fs::read(&path).map_err(disk(&path))?;
    serde_json::from_slice(&bytes).map_err(|error| disk(&path)(error.into()))
}

impl CodeStore {
    /// Returns the unpacked image of a version. Fetches it now if necessary.
    pub(crate) async fn ensure_image(
        self: &Arc<Self>,
        code: &CodeRef,
        config: &FunctionConfig,
    ) -> Result<ImageDir, Arc<CodeError>> {
        let (digest, architecture) = (code.digest, architecture(config));
        let uri = code.image.as_deref().unwrap_or_default();
        let reference: Reference = uri.parse().map_err(|error| {
            let source = LayerError::Reference(error);
            Arc::new(CodeError::Image { digest, source })
        })?;
        let reference = Arc::new(reference.pinned(digest));
        let name = image_key(digest);
        let work = work_key(name, &reference, digest);
        let this = Arc::clone(self);
        let make = async move { this.make_image(digest, reference, &architecture).await };
        self.ensure_with(name, work, make).await.map(ImageDir)
    }

    async fn make_image(
        self: &Arc<Self>,
        digest: Digest,
        reference: Arc<Reference>,
        architecture: &str,
    ) -> Result<Arc<CodeDir>, CodeError> {
        let image = self.source.image(&reference, architecture).await?;
        let budget = Arc::new(UnpackBudget::default());
        let layers = image.manifest.layers.iter().zip(&image.file.diff_ids);
        let making: Vec<_> = layers
            .map(|(layer, diff_id)| {
                let (this, budget) = (Arc::clone(self), Arc::clone(&budget));
                let (reference, layer) = (Arc::clone(&reference), layer.clone());
                let diff_id = *diff_id;
                async move { this.ensure_layer(reference, layer, diff_id, budget).await }
            })
            .collect();
        let layers: Vec<Arc<CodeDir>> = futures::stream::iter(making)
            .buffered(LAYERS_AT_A_TIME)
            .try_collect()
            .await
            .map_err(CodeError::Part)?;
        let bytes = layers
            .iter()
            .fold(0_u64, |sum, layer| sum.saturating_add(layer.content_bytes));
        if bytes > IMAGE_MAX_BYTES {
            return Err(CodeError::Image {
                digest,
                source: LayerError::TooLarge,
            });
        }
        self.assemble(digest, layers, image.file).await
    }

    async fn ensure_layer(
        self: Arc<Self>,
        reference: Arc<Reference>,
        layer: Layer,
        diff_id: Digest,
        budget: Arc<UnpackBudget>,
    ) -> Result<Arc<CodeDir>, Arc<CodeError>> {
        let digest = layer_key(diff_id);
        let work = work_key(digest, &reference, layer.blob.digest);
        let make = || {
            let (this, reference) = (Arc::clone(&self), Arc::clone(&reference));
            this.make_layer(reference, layer.clone(), diff_id, Arc::clone(&budget))
        };
        let mut made = self.ensure_with(digest, work, make()).await;
        // The task may have been started by a larger image, whose other layers used up the budget.
        for _ in 0..OTHERS_MAX {
            if budget.is_exhausted() || !made.as_ref().is_err_and(|error| is_limit_error(error)) {
                break;
            }
            made = self.ensure_with(digest, work, make()).await;
        }
        made
    }

    async fn make_layer(
        self: Arc<Self>,
        reference: Arc<Reference>,
        layer: Layer,
        diff_id: Digest,
        budget: Arc<UnpackBudget>,
    ) -> Result<Arc<CodeDir>, CodeError> {
        self.shrink(layer.blob.size_bytes);
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let making = StagingArea::new(self.dir.join(MAKING), number);
        self.source
            .layer(&reference, &layer.blob, &making.archive)
            .await?;
        let (store, used) = (Arc::clone(&self), Arc::clone(&budget));
        let unpack = move || making.unpack_layer(&store, &layer, diff_id, &used);
        let digest = layer_key(diff_id);
        self.unpack_serially(&budget, digest, unpack).await
    }

    async fn assemble(
        self: &Arc<Self>,
        digest: Digest,
        layers: Vec<Arc<CodeDir>>,
        file: ImageConfigFile,
    ) -> Result<Arc<CodeDir>, CodeError> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let making = StagingArea::new(self.dir.join(MAKING), number);
        let this = Arc::clone(self);
        run_in_slot(&self.assembling, digest, move || {
            making.assemble(&this, image_key(digest), layers, &file)
        })
        .await
    }

    /// Unpacks one layer of an image at a time, so that a large image leaves some slots for others.
    async fn unpack_serially(
        &self,
        budget: &UnpackBudget,
        digest: Digest,
        work: impl FnOnce() -> Result<Arc<CodeDir>, CodeError> + Send + 'static,
    ) -> Result<Arc<CodeDir>, CodeError> {
        let _lock = budget.lock.lock().await;
        run_in_slot(&self.unpacking, digest, work).await
    }

    /// Whether images are being written to the disk.
    pub(crate) fn is_unpacking_images(&self) -> bool {
        self.unpacking.available_permits() < UNPACKED_AT_A_TIME
            || self.assembling.available_permits() < ASSEMBLED_AT_A_TIME
    }
}

impl StagingArea {
    fn unpack_layer(
        &self,
        store: &CodeStore,
        layer: &Layer,
        diff_id: Digest,
        budget: &UnpackBudget,
    ) -> Result<Arc<CodeDir>, CodeError> {
        fs::create_dir(&self.tree).map_err(disk(&self.tree))?;
        let archive = fs::File::open(&self.archive).map_err(disk(&self.archive))?;
        layer::unpack(archive, layer.is_gzip, diff_id, &self.tree, budget).map_err(|source| {
            CodeError::Image {
                digest: diff_id,
                source,
            }
        })?;
        self.finish(store, layer_key(diff_id))
    }

    fn assemble(
        &self,
        store: &CodeStore,
        name: Digest,
        layers: Vec<Arc<CodeDir>>,
        file: &ImageConfigFile,
    ) -> Result<Arc<CodeDir>, CodeError> {
        let root = self.tree.join(ROOT);
        fs::create_dir_all(&root).map_err(disk(&root))?;
        for layer in &layers {
            overlay::apply_layer(&layer.path, &root).map_err(disk(&root))?;
        }
        root::add_missing_files(&root).map_err(disk(&root))?;
        let text = serde_json::to_vec(file).map_err(|error| disk(&self.tree)(error.into()))?;
        let path = self.tree.join(FILE);
        fs::write(&path, text).map_err(disk(&path))?;
        let size = TreeSize::measure_exclusive(&self.tree).map_err(disk(&self.tree))?;
        let dir = CodeDir {
            _parts: layers,
            ..CodeDir::new(store.dir.join(format!("{PREFIX}{name}")), size)
        };
        self.keep_in(store, name, dir)
    }
}

/// Returns the key of an image from the name of its directory, without the number.
pub(super) fn key_from_dir_name(name: &str) -> Option<Digest> {
    name.strip_prefix(PREFIX)?.parse().ok()
}

/// Opens an image that an earlier process left, if it is complete. `find` returns layers by their
/// keys. An earlier release may have built the image, and its sandboxes needed fewer files in their
/// root.
pub(super) fn reopen(
    path: PathBuf,
    find: impl Fn(Digest) -> Option<Arc<CodeDir>>,
) -> Option<CodeDir> {
    let file = read_file(&path).ok()?;
    let layers = file
        .diff_ids
        .iter()
        .map(|diff_id| find(layer_key(*diff_id)));
    let layers = layers.collect::<Option<Vec<_>>>()?;
    root::add_missing_files(&path.join(ROOT)).ok()?;
    let size = TreeSize::measure_exclusive(&path).ok()?;
    Some(CodeDir {
        _parts: layers,
        ..CodeDir::new(path, size)
    })
}

#[cfg(test)]
#[path = "store_tests.rs"]
mod tests;
