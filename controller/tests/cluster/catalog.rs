//! Tests of the catalog's stream.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hearth_core::control::ControlRequest;
use hearth_core::function::{Function, State};
use hearth_core::store::{
    ChangedDocument, DocumentContent, DocumentWrite, JsonBody, Key, Transaction,
};
use hearth_node::grpc::ClusterChannel;
use hearth_proto::convert;
use hearth_proto::internal::v1 as pb;
use parking_lot::Mutex;
use pb::catalog_client::CatalogClient;
use sha2::Digest as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::Streaming;

use crate::harness::{Cluster, create, delete, reserve, until};
use crate::scripted_worker::ScriptedWorker;

/// The kind of documents that readers mirror here.
const WATCHED: &str = "test/watched";

/// The copy of the catalog that a test client builds from the stream.
#[derive(Default)]
pub(crate) struct CatalogCopy {
    pub(crate) functions: BTreeMap<String, Function>,
    pub(crate) workers: BTreeMap<u64, String>,
    /// Texts of documents by name, of one kind.
    pub(crate) documents: BTreeMap<String, String>,
    pub(crate) index: u64,
    pub(crate) is_complete: bool,
    pub(crate) idle_updates: u32,
}

pub(crate) struct CatalogReader {
    pub(crate) copy: Arc<Mutex<CatalogCopy>>,
    _task: AbortOnDropHandle<()>,
}

impl CatalogReader {
    pub(crate) fn start(channel: ClusterChannel) -> Self {
        let copy = Arc::<Mutex<CatalogCopy>>::default();
        let shared = Arc::clone(&copy);
        let task = tokio::spawn(async move {
            let request = pb::WatchCatalogRequest {
                node_id: 9,
                kinds: vec![WATCHED.to_owned()],
                ..pb::WatchCatalogRequest::default()
            };
            let mut updates = CatalogClient::new(channel)
                .watch(request)
                .await
                .unwrap()
                .into_inner();
            while let Ok(Some(update)) = updates.message().await {
                shared.lock().take(update);
            }
        });
        Self {
            copy,
            _task: AbortOnDropHandle::new(task),
        }
    }

    pub(crate) async fn until(&self, what: &str, condition: impl Fn(&CatalogCopy) -> bool) {
        until(what, async || condition(&self.copy.lock()).then_some(())).await;
    }
}

impl CatalogCopy {
    fn take(&mut self, update: pb::CatalogUpdate) {
        if update.restart {
            *self = Self::default();
        }
        assert!(update.index >= self.index, "updates are in log order");
        self.index = update.index;
        self.is_complete |= update.complete;
        let is_idle = !update.complete && update.functions.is_empty() && update.workers.is_empty();
        self.idle_updates += u32::from(is_idle);
        for bytes in update.functions {
            let function = convert::decode_function(&bytes).unwrap();
            self.functions.insert(function.name.to_string(), function);
        }
        for key in update.deleted_functions {
            self.functions.remove(&key.name);
        }
        for bytes in update.documents {
            let changed: ChangedDocument = serde_json::from_slice(&bytes).unwrap();
            assert_eq!(changed.key.kind, WATCHED);
            match changed.content {
                Some(content) => {
                    let text = content.body.read().unwrap();
                    self.documents.insert(changed.key.name, text);
                }
                None => {
                    self.documents.remove(&changed.key.name);
                }
            }
        }
        for worker in update.workers {
            self.workers.insert(worker.id, worker.addr);
        }
        for id in update.deleted_workers {
            self.workers.remove(&id);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_see_the_snapshot_and_then_every_change() {
    let cluster = Cluster::start(3).await;
    cluster.function(1, &create("old")).await;
    let reader = CatalogReader::start(cluster.channel(2));
    let other = CatalogReader::start(cluster.channel(3));
    reader
        .until("the snapshot", |c| {
            c.is_complete && c.functions.contains_key("old")
        })
        .await;

    cluster.function(3, &create("new")).await;
    cluster.execute(1, &delete("old")).await.unwrap();
    cluster.function(1, &reserve("new", Some(5))).await;
    for reader in [&reader, &other] {
        reader
            .until("the newest word", |c| {
                let new = c.functions.get("new");
                !c.functions.contains_key("old")
                    && new.is_some_and(|f| f.reserved_concurrency == Some(5))
            })
            .await;
    }
    let environment = |reader: &CatalogReader| {
        let copy = reader.copy.lock();
        copy.functions["new"].latest.config.environment.is_some()
    };
    assert!(!environment(&reader), "gateways learn no environments");
    reader.until("a sign of life", |c| c.idle_updates > 0).await;
}

/// Returns the request that writes a document, or deletes it.
pub(crate) fn write(kind: &str, name: &str, text: Option<&str>) -> ControlRequest {
    let content = text.map(|text| DocumentContent {
        schema: 1,
        tags: BTreeMap::new(),
        body: JsonBody::from_value(&text).unwrap(),
        secret: None,
        blobs: Vec::new(),
    });
    let key = Key::new(kind, name);
    ControlRequest::Transact {
        transaction: Transaction {
            account: "123456789012".parse().unwrap(),
            checks: Vec::new(),
            writes: vec![DocumentWrite { key, content }],
        },
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_see_documents_of_the_kinds_that_they_mirror() {
    let cluster = Cluster::start(3).await;
    for request in [
        write(WATCHED, "old", Some("1")),
        write("test/other", "never", Some("1")),
    ] {
        cluster.execute(1, &request).await.unwrap();
    }
    let reader = CatalogReader::start(cluster.channel(2));
    let sees = async |what, expected: &[(&str, &str)]| {
        let owned = |(name, text): &(&str, &str)| ((*name).to_owned(), (*text).to_owned());
        let expected: BTreeMap<String, String> = expected.iter().map(owned).collect();
        let is_there = |c: &CatalogCopy| c.is_complete && c.documents == expected;
        reader.until(what, is_there).await;
    };
    sees("the snapshot", &[("old", "1")]).await;
    for request in [
        write(WATCHED, "new", Some("2")),
        write("test/other", "never", Some("2")),
        write(WATCHED, "old", Some("3")),
    ] {
        cluster.execute(3, &request).await.unwrap();
    }
    sees("the changes", &[("new", "2"), ("old", "3")]).await;
    cluster
        .execute(1, &write(WATCHED, "new", None))
        .await
        .unwrap();
    sees("the deletion", &[("old", "3")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_worker_leaves_the_catalog_and_comes_back() {
    let cluster = Cluster::start(1).await;
    let reader = CatalogReader::start(cluster.channel(1));
    let worker = ScriptedWorker::start(&cluster, 11, 1).await;
    reader
        .until("the worker", |c| {
            c.workers.get(&11).is_some_and(|a| a == "worker-11:1")
        })
        .await;
    drop(worker);
    reader.until("its absence", |c| c.workers.is_empty()).await;
    let _worker = ScriptedWorker::start(&cluster, 11, 2).await;
    reader
        .until("its return", |c| c.workers.contains_key(&11))
        .await;
    cluster.function(1, &create("f")).await;
    reader
        .until("an active function", |c| {
            c.functions
                .get("f")
                .is_some_and(|f| f.state == State::Active)
        })
        .await;
}

/// A test client that subscribes to functions by name, as a worker does, and receives their
/// updates.
struct Follower {
    request_sender: mpsc::Sender<pb::FollowRequest>,
    update_stream: Streaming<pb::FollowUpdate>,
}

impl Follower {
    async fn start(channel: ClusterChannel) -> Self {
        let (request_sender, requests) = mpsc::channel(8);
        let mut client = CatalogClient::new(channel);
        let follow = client.follow(ReceiverStream::new(requests));
        let update_stream = follow.await.unwrap().into_inner();
        Self {
            request_sender,
            update_stream,
        }
    }

    async fn follow(&self, name: &str, digest: &[u8]) {
        let key = Some(named(name));
        let digest = digest.to_vec().into();
        let request = pb::FollowRequest {
            follow: vec![pb::FollowedFunction { key, digest }],
            ..pb::FollowRequest::default()
        };
        self.request_sender.send(request).await.unwrap();
    }

    /// Returns the next update with content.
    async fn next(&mut self) -> pb::FollowUpdate {
        loop {
            let next = tokio::time::timeout(Duration::from_secs(30), self.update_stream.message());
            let update = next.await.expect("an update in time").unwrap().unwrap();
            if !update.functions.is_empty() || !update.absent.is_empty() {
                return update;
            }
        }
    }

    async fn next_document(&mut self) -> bytes::Bytes {
        self.next().await.functions.pop().expect("a document")
    }
}

fn named(name: &str) -> pb::FunctionKey {
    pb::FunctionKey {
        account: crate::harness::account().as_str().to_owned(),
        name: name.to_owned(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_hears_of_what_it_follows_and_of_nothing_else() {
    let cluster = Cluster::start(3).await;
    cluster.function(1, &create("f")).await;
    let mut worker = Follower::start(cluster.channel(2)).await;
    worker.follow("f", &[]).await;
    let mut document = worker.next().await.functions;
    // The first update may lack the function, if the controller had not yet applied its creation.
    if document.is_empty() {
        document = worker.next().await.functions;
    }
    let first = convert::decode_function(&document[0]).unwrap();
    assert!(first.latest.config.environment.is_some());

    cluster.function(1, &create("g")).await;
    cluster.function(1, &reserve("f", Some(5))).await;
    let reserved = worker.next_document().await;
    let function = convert::decode_function(&reserved).unwrap();
    assert_eq!(
        (function.name.as_str(), function.reserved_concurrency),
        ("f", Some(5))
    );

    // A reader that has the document does not get it again, but gets the next change.
    let mut other = Follower::start(cluster.channel(2)).await;
    let digest = sha2::Sha256::digest(&reserved);
    other.follow("f", &digest).await;
    other.follow("missing", &[]).await;
    let update = other.next().await;
    assert_eq!(
        (update.functions.len(), update.absent),
        (0, vec![named("missing")])
    );
    cluster.function(1, &create("missing")).await;
    assert_eq!(
        convert::decode_function(&other.next_document().await)
            .unwrap()
            .name
            .as_str(),
        "missing"
    );

    cluster.execute(1, &delete("f")).await.unwrap();
    for follower in [&mut worker, &mut other] {
        assert_eq!(follower.next().await.absent, [named("f")]);
    }
}
