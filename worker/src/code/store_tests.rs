//! Tests of the code cache: one fetch for many callers, eviction of unused code, restarts, broken
//! packages.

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

fn package(byte: u8) -> Vec<u8> {
    zip_of(&[("app.py", &[byte; 1_000])])
}

#[tokio::test]
async fn many_callers_share_one_fetch_and_a_restart_needs_none() {
    let fixture = Fixture::new(&[package(1)]);
    let code = code_of(&package(1));
    let store = fixture.open(1 << 20);
    let (a, b) = tokio::join!(store.ensure(&code), store.ensure(&code));
    let (a, b) = (a.unwrap(), b.unwrap());
    assert_eq!(a.path, b.path);
    assert_eq!(fs::read(a.path.join("app.py")).unwrap(), [1; 1_000]);
    assert_eq!(fixture.fetches(), 1);
    drop((a, b, store));
    fixture.open(1 << 20).ensure(&code).await.unwrap();
    assert_eq!(fixture.fetches(), 1);
}

#[tokio::test]
async fn least_recently_used_code_is_evicted_and_code_in_use_never() {
    let packages = [package(1), package(2), package(3)];
    let fixture = Fixture::new(&packages);
    let [one, two, three] = packages.each_ref().map(|p| code_of(p));
    // Each package takes a directory and a file, with one block each.
    let store = fixture.open(20_000);
    let held = store.ensure(&one).await.unwrap();
    drop(store.ensure(&two).await.unwrap());
    drop(store.ensure(&three).await.unwrap());
    assert!(held.path.exists(), "in use");
    drop(store.ensure(&three).await.unwrap());
    assert_eq!(fixture.fetches(), 3, "the newest stayed");
    drop(store.ensure(&two).await.unwrap());
    assert_eq!(fixture.fetches(), 4, "the oldest unused one was evicted");
}

/// On this single thread, removal from the disk starts only when the test awaits. Until then the
/// disk appears stalled.
#[tokio::test]
async fn evicted_code_can_be_made_again_at_once() {
    let fixture = Fixture::new(&[package(1)]);
    let code = code_of(&package(1));
    let store = fixture.open(1 << 20);
    let old = store.ensure(&code).await.unwrap().path.clone();
    store.shrink(u64::MAX);
    assert!(old.exists());
    assert!(store.state().ready.is_empty());
    let new = store.ensure(&code).await.unwrap();
    assert_eq!(fixture.fetches(), 2);
    assert_eq!(fs::read(new.path.join("app.py")).unwrap(), [1; 1_000]);
}

/// Early releases support no other names, and an operator may downgrade to one.
#[tokio::test]
async fn a_tree_is_named_by_its_key_alone_unless_that_name_is_taken() {
    let fixture = Fixture::new(&[package(1)]);
    let code = code_of(&package(1));
    let store = fixture.open(1 << 20);
    let plain = store.dir.join(code.digest.to_string());
    for _ in 0..2 {
        assert_eq!(store.ensure(&code).await.unwrap().path, plain);
        let evicted = store.state().remove_oldest_unused().unwrap();
        let new = store.ensure(&code).await.unwrap().path.clone();
        assert_ne!(new, plain, "the disk still has the one before");
        remove_all(&store.with_removal_paths(vec![evicted]));
        assert!(new.exists() && !plain.exists());
        let evicted = store.state().remove_oldest_unused().unwrap();
        remove_all(&store.with_removal_paths(vec![evicted]));
    }
    // An empty tree is a tree too.
    let new = store.new_file();
    fs::create_dir(&plain).unwrap();
    fs::create_dir(&new).unwrap();
    assert!(rename_to_free(&new, &plain).is_err());
}

#[tokio::test]
async fn a_start_takes_names_of_earlier_releases_and_one_tree_of_each() {
    let fixture = Fixture::new(&[package(1)]);
    let code = code_of(&package(1));
    let dir = fixture.dir.path().join("code");
    // The first name is from an earlier release. The second is from an evicted tree that still
    // existed when the process exited.
    for name in [code.digest.to_string(), format!("{}.7", code.digest)] {
        fs::create_dir_all(dir.join(&name)).unwrap();
        fs::write(dir.join(&name).join("app.py"), "x = 1").unwrap();
    }
    let store = fixture.open(1 << 20);
    let found = store.ensure(&code).await.unwrap();
    assert_eq!(fixture.fetches(), 0);
    assert!(found.path.join("app.py").exists());
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 2, "it and {MAKING}");
    assert_eq!(store.state().bytes, found.bytes.load(Ordering::SeqCst));
    assert!(store.next.load(Ordering::SeqCst) > 7);
}

/// The semaphores are closed, so a step that needs a slot fails immediately. The test then need not
/// detect a wait.
#[tokio::test]
async fn only_new_packages_wait_for_a_fetch_or_unpacking_place() {
    let packages = [package(1), package(2)];
    let fixture = Fixture::new(&packages);
    let [here, new] = packages.each_ref().map(|p| code_of(p));
    let store = fixture.open(1 << 20);
    store.ensure(&here).await.unwrap();
    store.unpacking_archives.close();
    assert!(store.ensure(&new).await.is_err());
    assert_eq!(fixture.fetches(), 2, "a fetch needs no place to unpack");
    store.archives.close();
    assert!(store.ensure(&new).await.is_err());
    assert_eq!(fixture.fetches(), 2);
    store.ensure(&here).await.unwrap();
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
        store.ensure(&code_of(package)).await.unwrap();
    }
    assert_eq!(store.state().ready.len(), 2);
}

#[tokio::test]
async fn a_tree_that_cannot_be_read_is_fetched_again() {
    let fixture = Fixture::new(&[package(1)]);
    let code = code_of(&package(1));
    drop(fixture.open(1 << 20));
    // This is not a directory, and so not a tree.
    let name = code.digest.to_string();
    let damaged = fixture.dir.path().join("code").join(name);
    fs::write(&damaged, "").unwrap();
    for _ in 0..2 {
        let tree = fixture.open(1 << 20).ensure(&code).await.unwrap();
        assert_eq!(fs::read(tree.path.join("app.py")).unwrap(), [1; 1_000]);
    }
    assert_eq!(fixture.fetches(), 1, "the new one is found");
    assert!(damaged.exists());
}

#[tokio::test]
async fn a_broken_package_leaves_nothing_and_says_whose_fault_it_is() {
    let fixture = Fixture::new(&[b"not a zip".to_vec()]);
    let store = fixture.open(1 << 20);
    let error = store.ensure(&code_of(b"not a zip")).await.unwrap_err();
    assert_eq!(error.reason_code(), ("InvalidZipFileException", true));
    let missing = store.ensure(&code_of(b"missing")).await.unwrap_err();
    assert_eq!(missing.reason_code(), ("InternalError", false));
    let making = fixture.dir.path().join("code").join(MAKING);
    assert_eq!(fs::read_dir(making).unwrap().count(), 0);
}
