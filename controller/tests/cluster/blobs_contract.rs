//! Contract tests that run against every blob store implementation, and tests specific to the local
//! and the replicated store.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use hearth_controller::blobs::{
    BlobError, BlobInfo, BlobPeerService, BlobPeers, BlobStore, CHUNK_BYTES, Digest, LocalBlobs,
    MAX_BLOB_BYTES, ObjectBlobs, ReplicatedBlobs, S3Options, gc, in_chunks,
};
use hearth_controller::raft::{Dialer as _, PlainDialer};
use hearth_proto::internal::v1 as pb;
use object_store::memory::InMemory;
use pb::blob_peer_client::BlobPeerClient;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::Code;
use tonic::transport::Server;

fn content(length: usize) -> Bytes {
    (0..length)
        .map(|i| u8::try_from(i * 31 % 251).unwrap())
        .collect()
}

async fn contract(store: &dyn BlobStore) {
    stored_blobs_can_be_read(store).await;
    nothing_wrong_is_stored(store).await;
    deleting_and_listing(store).await;
}

async fn stored_blobs_can_be_read(store: &dyn BlobStore) {
    // The lengths cover an empty blob, a small one, one slightly larger than a chunk, and one
    // larger than a part of a multipart upload.
    for length in [0, 5, 200_000, 12_000_000] {
        let bytes = content(length);
        let digest = Digest::of(&bytes);
        assert!(matches!(store.get(digest).await, Err(BlobError::NotFound(d)) if d == digest));
        assert!(!store.exists(digest).await.unwrap());
        // Putting the same blob again must succeed too.
        for _ in 0..2 {
            store.put(digest, bytes.clone()).await.unwrap();
        }
        assert!(store.exists(digest).await.unwrap());
        assert_eq!(store.get(digest).await.unwrap(), bytes);
    }
}

async fn nothing_wrong_is_stored(store: &dyn BlobStore) {
    let before = store.list().await.unwrap();
    for length in [10, 12_000_000] {
        let digest = Digest::of(b"something else");
        let error = store.put(digest, content(length)).await.unwrap_err();
        assert!(matches!(error, BlobError::Mismatch { .. }), "{error}");
        assert!(!store.exists(digest).await.unwrap());
    }
    // An upload that the sender aborts midway.
    let bytes = content(300_000);
    let digest = Digest::of(&bytes);
    let broken = in_chunks(bytes).take(2).chain(futures::stream::once(async {
        Err(BlobError::NotFound(Digest::of(b"gone")))
    }));
    store.put_stream(digest, broken.boxed()).await.unwrap_err();
    assert!(!store.exists(digest).await.unwrap());
    // The content is larger than the limit.
    let chunk = content(1024 * 1024);
    let count = usize::try_from(MAX_BLOB_BYTES).unwrap() / chunk.len() + 1;
    let huge = futures::stream::iter(std::iter::repeat_with(move || Ok(chunk.clone())).take(count));
    let error = store.put_stream(digest, huge.boxed()).await.unwrap_err();
    assert!(matches!(error, BlobError::TooLarge { .. }), "{error}");
    assert_eq!(store.list().await.unwrap(), before);
}

async fn deleting_and_listing(store: &dyn BlobStore) {
    let old = store.list().await.unwrap();
    let bytes = content(77);
    let digest = Digest::of(&bytes);
    store.put(digest, bytes).await.unwrap();
    let listed = store.list().await.unwrap();
    assert!(listed.is_sorted_by_key(|info| info.digest));
    let info = listed.iter().find(|info| info.digest == digest).unwrap();
    assert_eq!(info.length, 77);
    let hour = Duration::from_secs(3_600);
    assert!(
        gc::collect(
            store,
            async || Ok(BTreeSet::new()),
            info.modified + hour,
            2 * hour
        )
        .await
        .unwrap()
        .deleted
        .is_empty()
    );
    // A blob that was put again after it was listed must not be deleted. File times have a limited
    // resolution, so the test fakes an older listing.
    let stale = BlobInfo {
        modified: info.modified - hour,
        ..*info
    };
    assert!(!store.delete_unchanged(&stale).await.unwrap());
    assert!(store.exists(digest).await.unwrap());
    for _ in 0..2 {
        store.delete(digest).await.unwrap();
    }
    assert!(!store.exists(digest).await.unwrap());
    assert_eq!(store.list().await.unwrap(), old);
    // All blobs but one are deleted.
    let retained = old[0].digest;
    let referenced = async || Ok(BTreeSet::from([retained]));
    let later = SystemTime::UNIX_EPOCH + Duration::from_secs(1 << 40);
    let collected = gc::collect(store, referenced, later, hour).await.unwrap();
    assert_eq!(collected.deleted.len(), old.len() - 1);
    assert_eq!(store.list().await.unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn local_files_keep_the_contract() {
    let dir = tempfile::tempdir().unwrap();
    contract(&LocalBlobs::open(dir.path()).unwrap()).await;
    assert!(files(&dir.path().join("tmp")).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn object_stores_keep_the_contract() {
    for prefix in ["", "some/prefix"] {
        contract(&ObjectBlobs::from_object_store(
            Arc::new(InMemory::new()),
            prefix,
        ))
        .await;
    }
}

#[tokio::test]
async fn an_object_store_belongs_to_the_first_cluster_that_asks() {
    let bucket = Arc::new(InMemory::new());
    let store = ObjectBlobs::from_object_store(bucket.clone(), "some/prefix");
    for (id, is_owner) in [("a", true), ("b", false), ("a", true)] {
        assert_eq!(store.is_owned_by(id).await.unwrap(), is_owner);
    }
    assert!(store.list().await.unwrap().is_empty(), "that is no blob");
    let beside = ObjectBlobs::from_object_store(bucket, "other/prefix");
    assert!(beside.is_owned_by("b").await.unwrap());
}

/// Starts a fake S3 endpoint that stores one object, and returns its address. It responds to a
/// conditional put with `rejection`.
async fn endpoint(rejection: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let mut retained: Option<String> = None;
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = String::new();
            // Read until the end of the headers, and for a PUT until the body has arrived. The body
            // is a single byte, so it cannot arrive in part.
            while !request.contains("\r\n\r\n")
                || (request.starts_with("PUT") && request.ends_with("\r\n\r\n"))
            {
                let mut part = [0; 4096];
                let length = stream.read(&mut part).await.unwrap();
                assert_ne!(length, 0, "the request ends early: {request}");
                request.push_str(std::str::from_utf8(&part[..length]).unwrap());
            }
            let (head, body) = request.split_once("\r\n\r\n").unwrap();
            let is_put = head.starts_with("PUT");
            let has_condition = head.to_lowercase().contains("if-none-match");
            if is_put && !has_condition {
                retained = Some(body.to_owned());
            }
            let status = match &retained {
                _ if has_condition => rejection,
                None => "404 Not Found",
                Some(_) => "200 OK",
            };
            let response = retained.as_deref().filter(|_| !is_put).unwrap_or_default();
            let response = format!(
                "HTTP/1.1 {status}\r\netag: \"e\"\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{response}",
                response.len()
            );
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    format!("http://{addr}")
}

#[tokio::test]
async fn an_owner_is_written_unconditionally_only_if_necessary() {
    for (rejection, is_named) in [("501 Not Implemented", true), ("400 Bad Request", false)] {
        let store = ObjectBlobs::s3(&s3_options(endpoint(rejection).await)).unwrap();
        let owned = store.is_owned_by("a").await;
        assert_eq!(
            matches!(owned, Ok(true)),
            is_named,
            "{rejection}: {owned:?}"
        );
    }
}

fn s3_options(endpoint: String) -> S3Options {
    S3Options {
        endpoint: Some(endpoint),
        region: "us-east-1".to_owned(),
        bucket: "hearth".to_owned(),
        prefix: "blobs".to_owned(),
        access_key_id: Some("id".to_owned()),
        secret_access_key: Some("secret".to_owned()),
        allow_http: true,
    }
}

#[test]
fn an_s3_endpoint_can_be_configured() {
    let options = s3_options("http://127.0.0.1:9000".to_owned());
    assert!(!format!("{options:?}").contains("secret"));
    ObjectBlobs::s3(&options).unwrap();
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for item in fs::read_dir(dir).unwrap() {
        let path = item.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.push(path);
        }
    }
    found
}

fn corrupt(dir: &Path) {
    let [path] = files(dir).try_into().unwrap();
    let path: PathBuf = path;
    let mut bytes = fs::read(&path).unwrap();
    bytes[1_000] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupted_file_is_put_aside_and_can_be_put_again() {
    let dir = tempfile::tempdir().unwrap();
    let store = LocalBlobs::open(dir.path()).unwrap();
    let bytes = content(200_000);
    let digest = Digest::of(&bytes);
    store.put(digest, bytes.clone()).await.unwrap();
    corrupt(dir.path());
    assert!(matches!(
        store.get(digest).await,
        Err(BlobError::Corrupted(_))
    ));
    assert!(matches!(
        store.get(digest).await,
        Err(BlobError::NotFound(_))
    ));
    assert_eq!(files(&dir.path().join("quarantine")).len(), 1);

    store.put(digest, bytes.clone()).await.unwrap();
    fs::remove_dir_all(dir.path().join("quarantine")).unwrap();
    fs::create_dir(dir.path().join("quarantine")).unwrap();
    corrupt(dir.path());
    // A put also detects the corrupted copy.
    store.put(digest, bytes.clone()).await.unwrap();
    assert_eq!(store.get(digest).await.unwrap(), bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_files_of_a_crash_are_removed_on_open() {
    let dir = tempfile::tempdir().unwrap();
    drop(LocalBlobs::open(dir.path()).unwrap());
    fs::write(dir.path().join("tmp/half"), b"half").unwrap();
    let store = LocalBlobs::open(dir.path()).unwrap();
    assert!(files(dir.path()).is_empty());
    assert!(store.list().await.unwrap().is_empty());
}

#[derive(Debug)]
struct StaticPeers(BTreeMap<u64, String>);

impl BlobPeers for StaticPeers {
    fn controllers(&self) -> BTreeMap<u64, String> {
        self.0.clone()
    }
}

struct TestControllers {
    dirs: Vec<TempDir>,
    servers: Vec<JoinHandle<()>>,
    stores: Vec<ReplicatedBlobs>,
}

fn serve(listener: TcpListener, local: LocalBlobs, shared: Option<ObjectBlobs>) -> JoinHandle<()> {
    let service = BlobPeerService::server("c", local, shared);
    let router = Server::builder().add_service(service);
    let incoming = TcpListenerStream::new(listener);
    tokio::spawn(async move {
        router.serve_with_incoming(incoming).await.unwrap();
    })
}

/// Starts controllers of which only the first `up` respond.
async fn controllers(count: usize, up: usize) -> TestControllers {
    let mut listeners = Vec::new();
    let mut peers = BTreeMap::new();
    for id in (1_u64..).take(count) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        peers.insert(id, listener.local_addr().unwrap().to_string());
        listeners.push(listener);
    }
    let peers = Arc::new(StaticPeers(peers));
    let mut all = TestControllers {
        dirs: Vec::new(),
        servers: Vec::new(),
        stores: Vec::new(),
    };
    for (id, listener) in (1_u64..).zip(listeners).take(up) {
        let dir = tempfile::tempdir().unwrap();
        let local = LocalBlobs::open(dir.path()).unwrap();
        all.servers.push(serve(listener, local.clone(), None));
        let dialer = Arc::new(PlainDialer);
        all.stores
            .push(ReplicatedBlobs::new(id, "c", local, peers.clone(), dialer));
        all.dirs.push(dir);
    }
    all
}

async fn holders(controllers: &TestControllers, digest: Digest) -> usize {
    let mut count = 0;
    for store in &controllers.stores {
        count += usize::from(store.local().exists(digest).await.unwrap());
    }
    count
}

#[tokio::test(flavor = "multi_thread")]
async fn a_put_succeeds_only_with_a_majority_of_the_controllers() {
    for (count, up) in [(1, 1), (2, 2), (3, 2), (3, 3), (5, 3)] {
        let all = controllers(count, up).await;
        let bytes = content(1_000_000);
        let digest = Digest::of(&bytes);
        all.stores[0].put(digest, bytes.clone()).await.unwrap();
        assert!(holders(&all, digest).await > count / 2);
        for store in &all.stores {
            assert_eq!(store.get(digest).await.unwrap(), bytes);
        }
    }
    for (count, up) in [(2, 1), (3, 1), (5, 2)] {
        let all = controllers(count, up).await;
        let bytes = content(1_000);
        let error = all.stores[0].put(Digest::of(&bytes), bytes).await;
        let Err(BlobError::NoMajority { stored, needed, .. }) = error else {
            panic!("{error:?}");
        };
        assert_eq!((stored, needed), (up, count / 2 + 1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_or_corrupted_copy_is_repaired_from_a_peer() {
    let all = controllers(3, 3).await;
    let bytes = content(1_000_000);
    let digest = Digest::of(&bytes);
    all.stores[1]
        .local()
        .put(digest, bytes.clone())
        .await
        .unwrap();
    assert!(all.stores[0].exists(digest).await.unwrap());
    assert_eq!(all.stores[0].get(digest).await.unwrap(), bytes);
    assert_eq!(holders(&all, digest).await, 2);

    corrupt(all.dirs[0].path());
    assert_eq!(all.stores[0].get(digest).await.unwrap(), bytes);
    assert_eq!(all.stores[0].local().get(digest).await.unwrap(), bytes);

    let unknown = Digest::of(b"unknown");
    assert!(matches!(
        all.stores[0].get(unknown).await,
        Err(BlobError::NotFound(_))
    ));
    assert!(!all.stores[0].exists(unknown).await.unwrap());
}

/// Workers always fetch code from controllers, so a controller must also serve blobs from the
/// shared store.
#[tokio::test(flavor = "multi_thread")]
async fn a_controller_hands_out_what_the_shared_store_has() {
    let dir = tempfile::tempdir().unwrap();
    let local = LocalBlobs::open(dir.path()).unwrap();
    let shared = ObjectBlobs::from_object_store(Arc::new(InMemory::new()), "blobs");
    let bytes = content(1_000_000);
    let digest = Digest::of(&bytes);
    shared.put(digest, bytes.clone()).await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    serve(listener, local, Some(shared));

    let mut client = BlobPeerClient::new(PlainDialer.dial(&address).unwrap());
    let expected = |digest: Digest| pb::GetBlobRequest {
        cluster_id: "c".to_owned(),
        sha256: Bytes::copy_from_slice(&digest.0),
    };
    let chunks = client
        .get_blob(expected(digest))
        .await
        .unwrap()
        .into_inner();
    let chunks: Vec<pb::BlobChunk> = chunks.try_collect().await.unwrap();
    assert!(chunks.iter().all(|chunk| chunk.data.len() <= CHUNK_BYTES));
    let got: Bytes = chunks.into_iter().flat_map(|chunk| chunk.data).collect();
    assert_eq!(got, bytes);
    let unknown = client.get_blob(expected(Digest::of(b"unknown"))).await;
    assert_eq!(unknown.unwrap_err().code(), Code::NotFound);
}

const SMALL_DIR: &str = "HEARTH_TEST_BLOBS_SMALL_DIR";

/// The child process of the next test, which runs it on a small disk in its own mount namespace.
#[tokio::test(flavor = "multi_thread")]
async fn child_on_a_small_disk() {
    let Some(dir) = std::env::var_os(SMALL_DIR) else {
        return;
    };
    let store = LocalBlobs::open(&dir).unwrap();
    let small = content(200_000);
    store.put(Digest::of(&small), small.clone()).await.unwrap();
    let large = content(2_000_000);
    let error = store.put(Digest::of(&large), large).await.unwrap_err();
    assert!(matches!(error, BlobError::Full(_)), "{error}");
    assert_eq!(files(Path::new(&dir)).len(), 1);
    // There is room again for a blob that fits.
    let fits = content(500_000);
    store.put(Digest::of(&fits), fits).await.unwrap();
    assert_eq!(store.get(Digest::of(&small)).await.unwrap(), small);
}

/// The disk is a tmpfs of 1 MiB, mounted where no other process sees it. The test is skipped where
/// user namespaces are forbidden.
#[test]
fn a_full_disk_keeps_nothing_of_the_blob() {
    let unshare = || std::process::Command::new("unshare");
    let possible = unshare().args(["-rm", "true"]).status();
    if !possible.is_ok_and(|status| status.success()) {
        println!("skipped: no user namespaces here");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let script = format!(
        r#"mount -t tmpfs -o size=1m none "${SMALL_DIR}" && exec "$0" --exact blobs_contract::child_on_a_small_disk"#
    );
    let status = unshare()
        .args(["-rm", "sh", "-c", &script])
        .arg(std::env::current_exe().unwrap())
        .env(SMALL_DIR, dir.path())
        .status()
        .unwrap();
    assert!(status.success());
}
