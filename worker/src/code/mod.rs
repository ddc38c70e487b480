//! The deployment packages on this worker. Each is fetched and unpacked once for its digest, and
//! kept while it is used and while there is room. Unpacking is in [`unpack`], the transfer in
//! [`fetch`], and container images are in [`image`].

mod cleanup;
mod derived;
mod error;
pub(crate) mod fetch;
pub(crate) mod image;
mod merge;
mod paths;
mod size;
pub(crate) mod unpack;

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use cleanup::remove_all;
pub use error::CodeError;
pub(crate) use error::causes;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use hearth_core::function::CodeRef;
use hearth_core::ids::{AccountId, Digest};
use hearth_core::image::{Descriptor, Reference};
use hearth_node::disk::DiskBudget;
use hearth_node::slots::Slots;
use hearth_oci_registry::Image;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use parking_lot::Mutex;
use size::TreeSize;
use tracing::{Instrument, debug_span, warn};
use unpack::UnpackLimits;

use crate::metrics::WorkerMetrics;
use crate::rules::cache::{CacheItem, next_victim};

/// The staging directory. Its old contents are removed at startup.
const BUILDING: &str = ".making";

/// The number of archives processed concurrently. The limit is Hearth-specific. It is large, so
/// that a slow controller does not delay the other archives. Each archive takes disk space in
/// addition to the cache.
const ARCHIVES_AT_A_TIME: usize = 32;

/// Unpacked code at a path. It is not evicted while a reference to it exists.
#[derive(Debug)]
pub(crate) struct CodeDir {
    /// The path of the tree.
    pub(crate) path: PathBuf,
    /// The number of disk bytes that become free when the tree is removed.
    bytes: AtomicU64,
    /// The number of bytes in its files, when it was created.
    content_bytes: u64,
    /// The trees with which this tree shares files by hard links. Holding them here prevents their
    /// eviction while this tree exists.
    _parts: Vec<Arc<Self>>,
}

/// A source of packages and images.
#[async_trait]
pub(crate) trait PackageSource: Send + Sync + std::fmt::Debug {
    /// Writes the package to `file` and verifies its digest.
    async fn fetch(&self, code: &CodeRef, file: &Path) -> Result<(), CodeError>;

    /// Returns the manifest and configuration of a pinned image.
    async fn image(&self, reference: &Reference, architecture: &str) -> Result<Image, CodeError>;

    /// Writes a layer's blob to `file` and verifies its digest.
    async fn layer(
        &self,
        reference: &Reference,
        blob: &Descriptor,
        file: &Path,
    ) -> Result<(), CodeError>;
}

type SharedBuild = Shared<BoxFuture<'static, Result<Arc<CodeDir>, Arc<CodeError>>>>;

/// The cache of unpacked code.
#[derive(Debug)]
pub(crate) struct CodeStore {
    dir: PathBuf,
    capacity_bytes: u64,
    disk: DiskBudget,
    source: Arc<dyn PackageSource>,
    metrics: WorkerMetrics,
    next: AtomicU64,
    /// Slots for archives in progress, from the first byte to the finished tree.
    archives: Slots,
    /// Slots for unpacking and merging archives, which needs CPU and disk.
    unpacking_archives: Slots,
    /// Slots for unpacking image layers.
    unpacking: Slots,
    /// Slots for assembling images.
    assembling: Slots,
    state: Mutex<State>,
}

#[derive(Default, derive_more::Debug)]
#[debug("State {{ ready: {:?}, making: {:?}, bytes: {bytes:?} }}", self.ready.len(), self.building.len())]
struct State {
    /// The finished trees by key. Every sandbox start takes this lock, so no disk access happens
    /// under it. A tree is renamed into place before it is added here, and moved away after it is
    /// removed from here.
    ready: HashMap<Digest, CacheEntry>,
    /// The builds in progress, by task key.
    building: HashMap<Digest, SharedBuild>,
    bytes: u64,
    /// A counter that increases with each use of a tree. An entry records the counter's value when
    /// it is used, so the entry with the smallest value is the least recently used.
    uses: u64,
}

struct CacheEntry {
    code: Arc<CodeDir>,
    used: u64,
    /// The first account that this process needed the tree for.
    account: Option<AccountId>,
}

fn disk(path: &Path) -> impl FnOnce(io::Error) -> CodeError {
    let path = path.to_owned();
    move |source| CodeError::Disk { path, source }
}

impl CodeStore {
    /// Opens the cache. Reuses the complete trees of earlier processes. Must run inside a tokio
    /// runtime.
    pub(crate) fn open(
        dir: PathBuf,
        capacity_bytes: u64,
        source: Arc<dyn PackageSource>,
        metrics: WorkerMetrics,
    ) -> Result<Arc<Self>, CodeError> {
        let building = dir.join(BUILDING);
        let mut next = cleanup::clear(&building, cleanup::remove).map_err(disk(&building))?;
        let mut state = State::default();
        let (mut images, mut useless) = (Vec::new(), Vec::new());
        for entry in fs::read_dir(&dir).map_err(disk(&dir))? {
            let path = entry.map_err(disk(&dir))?.path();
            let name = path.file_name().and_then(|name| name.to_str());
            let Some((key, number)) = name.and_then(key_and_number) else {
                continue;
            };
            next = next.max(number.saturating_add(1));
            if let Ok(digest) = key.parse() {
                match TreeSize::measure(&path) {
                    Ok(size) => {
                        let code = Arc::new(CodeDir::new(path, size));
                        useless.extend(state.insert(digest, code));
                    }
                    // The damaged directory is left alone. If the code is needed, it is fetched
                    // again into a directory with another name.
                    Err(error) => warn!(?path, %error, "a damaged code directory is ignored"),
                }
            } else if let Some(key) = image::key_from_dir_name(key) {
                images.push((key, path));
            }
        }
        useless.extend(state.reopen_images(images));
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let store = Self {
            disk: DiskBudget::new(&dir),
            dir,
            capacity_bytes,
            source,
            metrics,
            next: AtomicU64::new(next),
            archives: Slots::new(ARCHIVES_AT_A_TIME),
            // There are at least two slots, so that a large package does not delay all others.
            unpacking_archives: Slots::new(cpus.max(2)),
            unpacking: Slots::new(image::UNPACKED_AT_A_TIME),
            assembling: Slots::new(image::ASSEMBLED_AT_A_TIME),
            state: Mutex::new(state),
        };
        remove_all(&store.with_removal_paths(useless));
        store.shrink(0);
        Ok(Arc::new(store))
    }

    /// Returns the unpacked code. Fetches it now if necessary, in the account's turn.
    pub(crate) async fn ensure(
        self: &Arc<Self>,
        account: &AccountId,
        code: &CodeRef,
    ) -> Result<Arc<CodeDir>, Arc<CodeError>> {
        let (this, owner, wanted) = (Arc::clone(self), account.clone(), code.clone());
        let fetch = async move { this.fetch_and_unpack(&owner, &wanted).await };
        self.ensure_with(account, code.digest, code.digest, fetch)
            .await
    }

    /// Returns the layers as one tree, or `None` when there are none.
    pub(crate) async fn ensure_layers(
        self: &Arc<Self>,
        account: &AccountId,
        layers: &[CodeRef],
    ) -> Result<Option<Arc<CodeDir>>, Arc<CodeError>> {
        let unpacked = layers.iter().map(|layer| self.ensure(account, layer));
        let mut unpacked = futures::future::try_join_all(unpacked).await?;
        if unpacked.len() < 2 {
            return Ok(unpacked.pop());
        }
        let digest = merge::merged_digest(layers);
        let (this, owner) = (Arc::clone(self), account.clone());
        let merge = async move { this.merge(&owner, digest, unpacked).await };
        self.ensure_with(account, digest, digest, merge)
            .await
            .map(Some)
    }

    /// Returns the tree with the cache key `digest`, and runs `build` if it is not cached.
    ///
    /// Concurrent callers with the same task key `work` share one build, which continues if they
    /// are cancelled. If `build` can fail because of one caller's own input, `work` must depend on
    /// that input, so that other callers do not get that failure.
    async fn ensure_with(
        self: &Arc<Self>,
        account: &AccountId,
        digest: Digest,
        work: Digest,
        build: impl Future<Output = Result<Arc<CodeDir>, CodeError>> + Send + 'static,
    ) -> Result<Arc<CodeDir>, Arc<CodeError>> {
        let building = {
            let mut state = self.state.lock();
            if let Some(ready) = state.use_ready(digest) {
                state.assign(digest, account);
                self.metrics.cache.hits.inc();
                return Ok(ready);
            }
            let begin = || {
                self.metrics.cache.misses.inc();
                let task = tokio::spawn(
                    Arc::clone(self)
                        .finish_build(account.clone(), digest, work, build)
                        .instrument(debug_span!("code_fetch", %digest)),
                );
                let joined = async move {
                    task.await.unwrap_or_else(|error| {
                        let reason = error.to_string();
                        Err(Arc::new(CodeError::Fetch { digest, reason }))
                    })
                };
                joined.boxed().shared()
            };
            state.building.entry(work).or_insert_with(begin).clone()
        };
        building.await
    }

    async fn finish_build(
        self: Arc<Self>,
        account: AccountId,
        digest: Digest,
        work: Digest,
        build: impl Future<Output = Result<Arc<CodeDir>, CodeError>>,
    ) -> Result<Arc<CodeDir>, Arc<CodeError>> {
        let result = build.await.map_err(Arc::new);
        self.state.lock().assign(digest, &account);
        self.state.lock().building.remove(&work);
        self.shrink(0);
        result
    }

    /// Renames a finished tree into place. If another run finished the same tree first, that tree
    /// stays and is used.
    fn keep(
        &self,
        digest: Digest,
        tree: &Path,
        mut dir: CodeDir,
    ) -> Result<Arc<CodeDir>, CodeError> {
        if rename_to_free(tree, &dir.path).is_err() {
            // The name is taken, so a numeric suffix is added. Either an evicted tree with this key
            // has not been removed yet, or another build finished first.
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            dir.path = dir.path.with_added_extension(number.to_string());
            fs::rename(tree, &dir.path).map_err(disk(&dir.path))?;
        }
        let mut state = self.state.lock();
        if let Some(ready) = state.use_ready(digest) {
            drop(state);
            remove_all(&self.with_removal_paths(vec![dir.path]));
            return Ok(ready);
        }
        let dir = Arc::new(dir);
        state.insert(digest, Arc::clone(&dir));
        Ok(dir)
    }

    /// Pairs each unused tree with a new path in the staging directory, to which it is moved for
    /// removal. The paths are unique, because several trees with the same key may await removal.
    fn with_removal_paths(&self, trees: Vec<PathBuf>) -> Vec<(PathBuf, PathBuf)> {
        let with_grave = |tree| (tree, self.new_file());
        trees.into_iter().map(with_grave).collect()
    }

    /// Returns an unused path in the staging directory, outside all trees. The caller must remove
    /// the file.
    pub(crate) fn new_file(&self) -> PathBuf {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.dir.join(BUILDING).join(format!("{number}.new"))
    }

    async fn fetch_and_unpack(
        self: &Arc<Self>,
        account: &AccountId,
        code: &CodeRef,
    ) -> Result<Arc<CodeDir>, CodeError> {
        let digest = code.digest;
        let _slot = self.archives.acquire(account.as_str()).await;
        self.shrink(code.size_bytes);
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let building = StagingArea::new(self.dir.join(BUILDING), number);
        self.source.fetch(code, &building.archive).await?;
        let this = Arc::clone(self);
        let unpack = move || building.unpack(&this, digest);
        run_in_slot(&self.unpacking_archives, account, digest, unpack).await
    }

    async fn merge(
        self: &Arc<Self>,
        account: &AccountId,
        digest: Digest,
        layers: Vec<Arc<CodeDir>>,
    ) -> Result<Arc<CodeDir>, CodeError> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let building = StagingArea::new(self.dir.join(BUILDING), number);
        let this = Arc::clone(self);
        let merge = move || building.merge(&this, digest, &layers);
        run_in_slot(&self.unpacking_archives, account, digest, merge).await
    }

    /// Records that a tree has grown by `bytes`. That tree cannot be evicted as a result, because
    /// the caller holds a reference to it.
    pub(crate) fn on_grown(&self, code: &CodeDir, bytes: u64) {
        let mut state = self.state.lock();
        code.bytes.fetch_add(bytes, Ordering::Relaxed);
        state.bytes += bytes;
        drop(state);
        self.shrink(0);
    }

    /// Evicts unreferenced trees, those of the largest account first, until the rest plus `extra`
    /// bytes fit in the cache. The cache keeps no more than the disk has available besides it.
    fn shrink(&self, extra: u64) {
        let mut evicted = Vec::new();
        let available_bytes = self.disk.space().available_bytes();
        let mut state = self.state.lock();
        let capacity_bytes = self
            .capacity_bytes
            .min(state.bytes.midpoint(available_bytes));
        while state.bytes.saturating_add(extra) > capacity_bytes {
            let Some(path) = state.evict_one() else {
                break;
            };
            evicted.push(path);
        }
        self.metrics
            .cache
            .bytes
            .set(i64::try_from(state.bytes).unwrap_or(i64::MAX));
        drop(state);
        if !evicted.is_empty() {
            let evicted = self.with_removal_paths(evicted);
            // Removing large trees is slow, so it runs in the background on a blocking thread.
            tokio::spawn(hearth_node::blocking::run(move || remove_all(&evicted)));
        }
    }
}

/// Runs CPU- and disk-heavy work in one of the slots. Waiting for a registry or a
/// controller holds no slot, so a slow one does not delay the unpacking of other packages.
async fn run_in_slot(
    slots: &Slots,
    account: &AccountId,
    digest: Digest,
    work: impl FnOnce() -> Result<Arc<CodeDir>, CodeError> + Send + 'static,
) -> Result<Arc<CodeDir>, CodeError> {
    let _slot = slots.acquire(account.as_str()).await;
    match hearth_node::blocking::run(work).await {
        Ok(result) => result,
        Err(error) => Err(CodeError::Fetch {
            digest,
            reason: error.to_string(),
        }),
    }
}

impl CodeDir {
    fn new(path: PathBuf, size: TreeSize) -> Self {
        Self {
            path,
            bytes: AtomicU64::new(size.disk),
            content_bytes: size.content,
            _parts: Vec::new(),
        }
    }
}

impl State {
    /// Opens the images of an earlier process. Their layers must be in the cache already. Returns
    /// the paths of unusable images.
    fn reopen_images(&mut self, images: Vec<(Digest, PathBuf)>) -> Vec<PathBuf> {
        let mut useless = Vec::new();
        for (key, path) in images {
            let find = |layer| self.ready.get(&layer).map(|entry| Arc::clone(&entry.code));
            match image::reopen(path.clone(), find) {
                Some(image) => useless.extend(self.insert(key, Arc::new(image))),
                None => useless.push(path),
            }
        }
        useless
    }

    fn use_ready(&mut self, digest: Digest) -> Option<Arc<CodeDir>> {
        self.uses += 1;
        let entry = self.ready.get_mut(&digest)?;
        entry.used = self.uses;
        Some(Arc::clone(&entry.code))
    }

    /// Adds a tree to the cache. If another tree has the same key, returns that tree's path for
    /// removal. This happens when an earlier process exited before it removed an evicted tree.
    fn insert(&mut self, digest: Digest, code: Arc<CodeDir>) -> Option<PathBuf> {
        self.uses += 1;
        self.bytes += code.bytes.load(Ordering::Relaxed);
        let used = self.uses;
        let old = self.ready.insert(
            digest,
            CacheEntry {
                code,
                used,
                account: None,
            },
        )?;
        self.bytes -= old.code.bytes.load(Ordering::Relaxed);
        Some(old.code.path.clone())
    }

    /// Counts a tree for an account, unless it counts for one already.
    fn assign(&mut self, digest: Digest, account: &AccountId) {
        if let Some(entry) = self.ready.get_mut(&digest) {
            entry.account.get_or_insert_with(|| account.clone());
        }
    }

    fn evict_one(&mut self) -> Option<PathBuf> {
        let (mut digests, mut items) = (Vec::new(), Vec::new());
        for (digest, entry) in &self.ready {
            digests.push(*digest);
            items.push(CacheItem {
                account: entry.account.as_ref(),
                size: entry.code.bytes.load(Ordering::Relaxed),
                last_used: (Arc::strong_count(&entry.code) == 1).then_some(entry.used),
            });
        }
        let victim = digests[next_victim(&items)?];
        let entry = self.ready.remove(&victim)?;
        self.bytes -= entry.code.bytes.load(Ordering::Relaxed);
        Some(entry.code.path.clone())
    }
}

/// The temporary files of a package being processed. All are removed in any case, except for the
/// finished tree.
struct StagingArea {
    archive: PathBuf,
    tree: PathBuf,
}

impl StagingArea {
    fn new(dir: PathBuf, number: u64) -> Self {
        Self {
            archive: dir.join(format!("{number}.zip")),
            tree: dir.join(number.to_string()),
        }
    }

    fn unpack(&self, store: &CodeStore, digest: Digest) -> Result<Arc<CodeDir>, CodeError> {
        fs::create_dir(&self.tree).map_err(disk(&self.tree))?;
        let archive = File::open(&self.archive).map_err(disk(&self.archive))?;
        let archive = io::BufReader::new(archive);
        unpack::unpack(archive, &self.tree, UnpackLimits::default())
            .map_err(|source| CodeError::Unpack { digest, source })?;
        self.finish(store, digest)
    }

    fn merge(
        &self,
        store: &CodeStore,
        digest: Digest,
        layers: &[Arc<CodeDir>],
    ) -> Result<Arc<CodeDir>, CodeError> {
        fs::create_dir(&self.tree).map_err(disk(&self.tree))?;
        let trees: Vec<PathBuf> = layers.iter().map(|layer| layer.path.clone()).collect();
        merge::merge(&trees, &self.tree).map_err(disk(&self.tree))?;
        self.finish(store, digest)
    }

    /// Moves the finished tree into the cache, in a directory named after `digest`.
    fn finish(&self, store: &CodeStore, digest: Digest) -> Result<Arc<CodeDir>, CodeError> {
        let size = TreeSize::measure(&self.tree).map_err(disk(&self.tree))?;
        let path = store.dir.join(digest.to_string());
        self.keep_in(store, digest, CodeDir::new(path, size))
    }

    fn keep_in(
        &self,
        store: &CodeStore,
        digest: Digest,
        dir: CodeDir,
    ) -> Result<Arc<CodeDir>, CodeError> {
        unpack::sync_tree(&self.tree).map_err(disk(&self.tree))?;
        store.keep(digest, &self.tree, dir)
    }
}

impl Drop for StagingArea {
    // Harmless: The files may be renamed or not yet created. The next start removes leftovers.
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.archive);
        let _ = fs::remove_dir_all(&self.tree);
    }
}

/// Renames a tree, and fails if the new name exists. A plain rename would replace an empty
/// directory, which may be another cached tree.
fn rename_to_free(tree: &Path, name: &Path) -> nix::Result<()> {
    let flags = RenameFlags::RENAME_NOREPLACE;
    renameat2(AT_FDCWD, tree, AT_FDCWD, name, flags)
}

/// Splits a tree's directory name into its cache key and its numeric suffix, which is 0 if absent.
fn key_and_number(name: &str) -> Option<(&str, u64)> {
    let (key, number) = name.split_once('.').unwrap_or((name, "0"));
    Some((key, number.parse().ok()?))
}

#[cfg(test)]
mod tests {
    //! Tests of the code cache: one fetch for many callers, eviction of unused code, restarts,
    //! broken packages.

    use std::sync::atomic::Ordering;

    use hearth_node::metrics::Metrics;

    use super::*;
    use crate::test_support::{FakePackageSource, code_of, zip_of};

    struct Fixture {
        dir: tempfile::TempDir,
        packages: Arc<FakePackageSource>,
    }

    impl Fixture {
        fn new(archives: &[Vec<u8>]) -> Self {
            Self {
                dir: tempfile::tempdir().unwrap(),
                packages: Arc::new(FakePackageSource::of(archives)),
            }
        }

        fn open(&self, capacity: u64) -> Arc<CodeStore> {
            let metrics = WorkerMetrics::new(&Metrics::new("worker"));
            let source = Arc::clone(&self.packages);
            CodeStore::open(self.dir.path().join("code"), capacity, source, metrics).unwrap()
        }

        fn fetches(&self) -> usize {
            self.packages.fetches.load(Ordering::SeqCst)
        }
    }

    fn blue() -> AccountId {
        "111111111111".parse().unwrap()
    }

    fn package(byte: u8) -> Vec<u8> {
        zip_of(&[("app.py", &[byte; 1_000])])
    }

    #[tokio::test]
    async fn many_callers_share_one_fetch_and_a_restart_needs_none() {
        let fixture = Fixture::new(&[package(1)]);
        let code = code_of(&package(1));
        let store = fixture.open(1 << 20);
        let blue = blue();
        let (a, b) = tokio::join!(store.ensure(&blue, &code), store.ensure(&blue, &code));
        let (a, b) = (a.unwrap(), b.unwrap());
        assert_eq!(a.path, b.path);
        assert_eq!(fs::read(a.path.join("app.py")).unwrap(), [1; 1_000]);
        assert_eq!(fixture.fetches(), 1);
        drop((a, b, store));
        fixture.open(1 << 20).ensure(&blue, &code).await.unwrap();
        assert_eq!(fixture.fetches(), 1);
    }

    #[tokio::test]
    async fn least_recently_used_code_is_evicted_and_code_in_use_never() {
        let packages = [package(1), package(2), package(3)];
        let fixture = Fixture::new(&packages);
        let [one, two, three] = packages.each_ref().map(|p| code_of(p));
        // Each package takes a directory and a file, with one block each.
        let store = fixture.open(20_000);
        let held = store.ensure(&blue(), &one).await.unwrap();
        drop(store.ensure(&blue(), &two).await.unwrap());
        drop(store.ensure(&blue(), &three).await.unwrap());
        assert!(held.path.exists(), "in use");
        drop(store.ensure(&blue(), &three).await.unwrap());
        assert_eq!(fixture.fetches(), 3, "the newest stayed");
        drop(store.ensure(&blue(), &two).await.unwrap());
        assert_eq!(fixture.fetches(), 4, "the oldest unused one was evicted");
    }

    /// On this single thread, removal from the disk starts only when the test awaits. Until then
    /// the disk appears stalled.
    #[tokio::test]
    async fn evicted_code_can_be_made_again_at_once() {
        let fixture = Fixture::new(&[package(1)]);
        let code = code_of(&package(1));
        let store = fixture.open(1 << 20);
        let old = store.ensure(&blue(), &code).await.unwrap().path.clone();
        store.shrink(u64::MAX);
        assert!(old.exists());
        assert!(store.state.lock().ready.is_empty());
        let new = store.ensure(&blue(), &code).await.unwrap();
        assert_eq!(fixture.fetches(), 2);
        assert_eq!(fs::read(new.path.join("app.py")).unwrap(), [1; 1_000]);
    }

    #[tokio::test]
    async fn a_tree_is_named_by_its_key_alone_unless_that_name_is_taken() {
        let fixture = Fixture::new(&[package(1)]);
        let code = code_of(&package(1));
        let store = fixture.open(1 << 20);
        let plain = store.dir.join(code.digest.to_string());
        for _ in 0..2 {
            assert_eq!(store.ensure(&blue(), &code).await.unwrap().path, plain);
            let evicted = store.state.lock().evict_one().unwrap();
            let new = store.ensure(&blue(), &code).await.unwrap().path.clone();
            assert_ne!(new, plain, "the disk still has the one before");
            remove_all(&store.with_removal_paths(vec![evicted]));
            assert!(new.exists() && !plain.exists());
            let evicted = store.state.lock().evict_one().unwrap();
            remove_all(&store.with_removal_paths(vec![evicted]));
        }
        // An empty directory may be a valid cached tree, so a rename must not replace it.
        let new = store.new_file();
        fs::create_dir(&plain).unwrap();
        fs::create_dir(&new).unwrap();
        assert!(rename_to_free(&new, &plain).is_err());
    }

    #[tokio::test]
    async fn a_start_reuses_one_tree_of_each_package() {
        let fixture = Fixture::new(&[package(1)]);
        let code = code_of(&package(1));
        let dir = fixture.dir.path().join("code");
        // One of the trees was evicted, and still existed
        // when the process exited.
        for name in [code.digest.to_string(), format!("{}.7", code.digest)] {
            fs::create_dir_all(dir.join(&name)).unwrap();
            fs::write(dir.join(&name).join("app.py"), "x = 1").unwrap();
        }
        let store = fixture.open(1 << 20);
        let found = store.ensure(&blue(), &code).await.unwrap();
        assert_eq!(fixture.fetches(), 0);
        assert!(found.path.join("app.py").exists());
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 2, "it and {BUILDING}");
        assert_eq!(store.state.lock().bytes, found.bytes.load(Ordering::SeqCst));
        assert!(store.next.load(Ordering::SeqCst) > 7);
    }

    #[tokio::test]
    async fn only_new_packages_of_the_same_account_wait_for_its_share_of_slots() {
        let packages = [package(1), package(2), package(3)];
        let fixture = Fixture::new(&packages);
        let [here, new, of_blue] = packages.each_ref().map(|p| code_of(p));
        let (store, red) = (fixture.open(1 << 20), "222222222222".parse().unwrap());
        store.ensure(&red, &here).await.unwrap();
        let take = || store.archives.try_acquire("222222222222");
        let held: Vec<_> = std::iter::from_fn(take).collect();
        let mut waiting = Box::pin(store.ensure(&red, &new));
        assert!(waiting.as_mut().now_or_never().is_none());
        store.ensure(&red, &here).await.unwrap();
        store.ensure(&blue(), &of_blue).await.unwrap();
        assert_eq!(fixture.fetches(), 2);
        drop(held);
        waiting.await.unwrap();
    }

    #[tokio::test]
    async fn files_without_content_fill_the_cache_too() {
        let names: Vec<String> = (0..20).map(|number| number.to_string()).collect();
        let packages = ["a", "b", "c", "d"].map(|own| {
            let names = names.iter().map(String::as_str).chain([own]);
            zip_of(&names.map(|name| (name, &b""[..])).collect::<Vec<_>>())
        });
        let fixture = Fixture::new(&packages);
        let store = fixture.open(200_000);
        for package in &packages {
            store.ensure(&blue(), &code_of(package)).await.unwrap();
        }
        assert_eq!(store.state.lock().ready.len(), 2);
    }

    #[tokio::test]
    async fn a_tree_that_cannot_be_read_is_fetched_again() {
        let fixture = Fixture::new(&[package(1)]);
        let code = code_of(&package(1));
        drop(fixture.open(1 << 20));
        // Simulate a damaged cache entry: a regular file where the tree's directory should be.
        let name = code.digest.to_string();
        let damaged = fixture.dir.path().join("code").join(name);
        fs::write(&damaged, "").unwrap();
        for _ in 0..2 {
            let tree = fixture.open(1 << 20).ensure(&blue(), &code).await.unwrap();
            assert_eq!(fs::read(tree.path.join("app.py")).unwrap(), [1; 1_000]);
        }
        assert_eq!(fixture.fetches(), 1, "the new one is found");
        assert!(damaged.exists());
    }

    #[tokio::test]
    async fn a_broken_package_leaves_nothing_and_says_whose_fault_it_is() {
        let fixture = Fixture::new(&[b"not a zip".to_vec()]);
        let store = fixture.open(1 << 20);
        let error = store
            .ensure(&blue(), &code_of(b"not a zip"))
            .await
            .unwrap_err();
        assert_eq!(error.reason_code(), ("InvalidZipFileException", true));
        let missing = store
            .ensure(&blue(), &code_of(b"missing"))
            .await
            .unwrap_err();
        assert_eq!(missing.reason_code(), ("InternalError", false));
        let building = fixture.dir.path().join("code").join(BUILDING);
        assert_eq!(fs::read_dir(building).unwrap().count(), 0);
    }
}
