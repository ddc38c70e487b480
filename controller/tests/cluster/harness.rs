//! The test cluster: controllers, a network with names, and clients.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hearth_controller::{Controller, NodeEnv, Options};
use hearth_core::control::{ControlReply, ControlRequest};
use hearth_core::error::{Error, Result};
use hearth_core::function::{CodeRef, Function, FunctionConfig};
use hearth_core::ids::{AccountId, Digest};
use hearth_node::clock::{Clock, SharedClock, SystemClock};
use hearth_node::grpc::{self, ChannelOptions, ClusterChannel, ClusterIdentity};
use hearth_node::listen::ListenError;
use hearth_node::net::{Net, NetListener, NetStream, SharedNet, TcpNet};
use hearth_proto::convert;
use hearth_proto::internal::v1 as pb;
use hearth_proto::internal::v1::blobs_client::BlobsClient;
use hearth_proto::internal::v1::cluster_admin_client::ClusterAdminClient;
use hearth_proto::internal::v1::control_client::ControlClient;
use parking_lot::Mutex;
use pb::put_blob_request::Part;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Runtime;

/// Timeout of a step. It is longer than any step of a test takes, two elections included, on a busy
/// machine.
const TIMEOUT: Duration = Duration::from_secs(60);
const CLUSTER: &str = "test";
/// The seed bytes for which the test cluster stores the blob of [`code`].
const CODES: [u8; 2] = [1, 2];

/// The loopback network with name resolution. Controllers listen on arbitrary free ports, so they
/// refer to each other by name before the ports are known.
#[derive(Debug, Clone, Default)]
pub(crate) struct NamedNetwork(Arc<Mutex<BTreeMap<String, SocketAddr>>>);

#[async_trait]
impl Net for NamedNetwork {
    async fn connect(&self, addr: &str) -> io::Result<NetStream> {
        let known = self.0.lock().get(addr).copied();
        match known {
            Some(known) => TcpNet.connect(&known.to_string()).await,
            None => Err(io::Error::new(io::ErrorKind::ConnectionRefused, addr)),
        }
    }

    async fn listen(&self, addr: SocketAddr) -> Result<Box<dyn NetListener>, ListenError> {
        TcpNet.listen(addr).await
    }
}

/// The system clock, skewed by this many milliseconds.
#[derive(Debug)]
struct SkewedClock(i64);

impl Clock for SkewedClock {
    fn unix_ms(&self) -> u64 {
        SystemClock.unix_ms().saturating_add_signed(self.0)
    }

    fn monotonic_ms(&self) -> u64 {
        SystemClock.monotonic_ms()
    }
}

/// Waits until `condition` returns a value.
pub(crate) async fn until<T, F: Future<Output = Option<T>>>(
    what: &str,
    mut condition: impl FnMut() -> F,
) -> T {
    let tries = async {
        loop {
            if let Some(value) = condition().await {
                return value;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    match tokio::time::timeout(TIMEOUT, tries).await {
        Ok(value) => value,
        Err(_) => panic!("not within {TIMEOUT:?}: {what}"),
    }
}

/// A controller with its runtime and data.
pub(crate) struct Node {
    controller: Option<Controller>,
    runtime: Option<Runtime>,
}

impl Node {
    pub(crate) fn controller(&self) -> &Controller {
        self.controller.as_ref().expect("taken only when stopped")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

pub(crate) struct Cluster {
    pub(crate) names: NamedNetwork,
    pub(crate) nodes: BTreeMap<u64, Node>,
    pub(crate) dirs: BTreeMap<u64, tempfile::TempDir>,
    first: Vec<u64>,
    /// The clocks that are skewed, by controller.
    clocks: BTreeMap<u64, SharedClock>,
    edit: fn(&mut Options),
}

pub(crate) fn name(id: u64) -> String {
    format!("controller-{id}:1")
}

impl Cluster {
    /// Starts controllers 1 to `size`, and waits until the cluster is formed.
    pub(crate) async fn start(size: u64) -> Self {
        Self::start_with(size, |_| {}).await
    }

    /// Starts a cluster like `start`, after `edit` has changed each controller's options.
    pub(crate) async fn start_with(size: u64, edit: fn(&mut Options)) -> Self {
        let mut cluster = Self {
            edit,
            names: NamedNetwork::default(),
            nodes: BTreeMap::new(),
            dirs: BTreeMap::new(),
            clocks: BTreeMap::new(),
            first: (1..=size).collect(),
        };
        for id in 1..=size {
            cluster.start_node(id, true).await;
        }
        let leader = cluster.leader().await;
        for byte in CODES {
            cluster.put_code(leader, byte).await;
        }
        // A cluster tolerates a lost controller only once it is ready. Before that, the leader may
        // be the only one that knows the members of a message group.
        if size > 1 {
            for id in 1..=size {
                cluster.readiness(id, "HTTP/1.1 200").await;
            }
        }
        cluster
    }

    /// Returns a controller's `/readyz` page, once it contains the expected text.
    pub(crate) async fn readiness(&self, id: u64, expected: &str) -> String {
        let mut page = String::new();
        let polling = async {
            while !page.contains(expected) {
                tokio::time::sleep(Duration::from_millis(20)).await;
                page = self.admin_page(id, "/readyz").await;
            }
        };
        let result = tokio::time::timeout(TIMEOUT, polling).await;
        assert!(result.is_ok(), "no {expected:?} in {page}");
        page
    }

    /// Starts a controller, reusing its data directory if it has run before. If `first` is false,
    /// it is not an initial member and waits to be added to the cluster.
    pub(crate) async fn start_node(&mut self, id: u64, first: bool) {
        let dir = self
            .dirs
            .entry(id)
            .or_insert_with(|| tempfile::tempdir().unwrap());
        let peers = self.first.iter().map(|id| (*id, name(*id)));
        let mut options = Options {
            node_id: id,
            cluster_id: CLUSTER.into(),
            listen: "127.0.0.1:0".into(),
            advertise: name(id),
            admin_listen: "127.0.0.1:0".into(),
            data_dir: dir.path().join("data"),
            peers: if first {
                peers.collect()
            } else {
                BTreeMap::new()
            },
            ..Options::default()
        };
        (self.edit)(&mut options);
        let clock = self.clocks.get(&id).cloned();
        let node_env = NodeEnv {
            net: self.net(),
            clock: clock.unwrap_or_else(SystemClock::shared),
            ..NodeEnv::system()
        };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        let started = runtime.spawn(hearth_controller::start(options, node_env));
        let controller = started.await.unwrap().unwrap();
        self.names.0.lock().insert(name(id), controller.addr);
        let node = Node {
            controller: Some(controller),
            runtime: Some(runtime),
        };
        self.nodes.insert(id, node);
    }

    /// Deletes the groups of the message log from the disk of a stopped controller.
    pub(crate) fn delete_groups(&self, id: u64) {
        std::fs::remove_dir_all(self.dirs[&id].path().join("data/messages")).unwrap();
    }

    /// Stops a controller and starts it with a skewed wall clock.
    pub(crate) async fn restart_with_skew(&mut self, id: u64, by_ms: i64) {
        self.stop(id).await;
        self.clocks.insert(id, Arc::new(SkewedClock(by_ms)));
        self.start_node(id, true).await;
    }

    /// Returns the status and body of a page of the admin port.
    pub(crate) async fn admin_page(&self, id: u64, path: &str) -> String {
        let addr = self.nodes[&id].controller().admin_addr;
        let mut stream = tokio::net::TcpStream::connect(addr).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut page = String::new();
        stream.read_to_string(&mut page).await.unwrap();
        page
    }

    pub(crate) fn net(&self) -> SharedNet {
        Arc::new(self.names.clone())
    }

    /// Kills a controller as `kill -9` does, without a leadership transfer.
    pub(crate) fn kill(&mut self, id: u64) {
        self.names.0.lock().remove(&name(id));
        self.nodes.remove(&id);
    }

    /// Stops a controller gracefully.
    pub(crate) async fn stop(&mut self, id: u64) {
        let mut node = self.nodes.remove(&id).unwrap();
        let runtime = node.runtime.take().unwrap();
        let controller = node.controller.take().unwrap();
        let completed = runtime.spawn(controller.shutdown());
        completed.await.unwrap().unwrap();
        self.names.0.lock().remove(&name(id));
        runtime.shutdown_background();
    }

    /// Returns the leader that all living controllers agree on.
    pub(crate) async fn leader(&self) -> u64 {
        until("a leader all agree on", async || {
            let mut leaders = self
                .nodes
                .values()
                .map(|n| n.controller().leader().map(|(id, _)| id));
            let first = leaders.next()??;
            let is_alive = self.nodes.get(&first)?.controller().is_leader();
            (is_alive && leaders.all(|l| l == Some(first))).then_some(first)
        })
        .await
    }

    /// Returns a living controller that does not lead.
    pub(crate) async fn follower(&self) -> u64 {
        let leader = self.leader().await;
        *self.nodes.keys().find(|id| **id != leader).unwrap()
    }

    pub(crate) fn channel(&self, id: u64) -> ClusterChannel {
        let identity = ClusterIdentity::known(CLUSTER).unwrap();
        grpc::channel(
            &self.net(),
            &name(id),
            &ChannelOptions::default(),
            &identity,
        )
        .unwrap()
    }

    pub(crate) fn control(&self, id: u64) -> ControlClient<ClusterChannel> {
        ControlClient::new(self.channel(id))
    }

    pub(crate) fn admin(&self, id: u64) -> ClusterAdminClient<ClusterChannel> {
        ClusterAdminClient::new(self.channel(id))
    }

    /// Adds a controller as `hearth controllers add` does, retrying while the new controller still
    /// lacks log entries or code. Returns the resulting members.
    pub(crate) async fn add(&self, via: u64, id: u64) -> Vec<pb::Member> {
        until("a new voter", async || {
            let add = pb::AddControllerRequest { id, addr: name(id) };
            let reply = self.admin(via).add_controller(add).await.ok()?;
            Some(reply.into_inner().members)
        })
        .await
    }

    /// Returns the path at which a controller stores the blob of [`code`].
    pub(crate) fn blob_path(&self, id: u64, byte: u8) -> PathBuf {
        let digest = Digest::of(&content(byte)).to_string();
        let blobs = self.dirs[&id].path().join("data/blobs");
        blobs.join(&digest[..2]).join(&digest[2..])
    }

    /// Puts the blob of [`code`], as gateways do before a function references it.
    async fn put_code(&self, id: u64, byte: u8) {
        let start = Part::Start(pb::BlobStart {
            sha256: code(byte).digest.0.to_vec().into(),
            ..pb::BlobStart::default()
        });
        let parts = [start, Part::Chunk(content(byte).into())];
        let parts = parts.map(|part| pb::PutBlobRequest { part: Some(part) });
        let mut client = BlobsClient::new(self.channel(id));
        client.put(tokio_stream::iter(parts)).await.unwrap();
    }

    /// Runs one operation through controller `id`. Like a gateway, it retries after errors that
    /// guarantee that the operation had no effect, because a busy host may leave the cluster
    /// without a leader for a while.
    pub(crate) async fn execute(&self, id: u64, request: &ControlRequest) -> Result<ControlReply> {
        until("an operation that is done", async || {
            let call = convert::encode_request(request);
            let response = self.control(id).execute(call).await.unwrap();
            let response = convert::decode_response(response.get_ref());
            let is_not_done = response.as_ref().is_err_and(Error::is_not_done);
            (!is_not_done).then_some(response)
        })
        .await
    }

    pub(crate) async fn function(&self, id: u64, request: &ControlRequest) -> Function {
        match self.execute(id, request).await {
            Ok(ControlReply::Function(function)) => *function,
            other => panic!("{other:?}"),
        }
    }
}

pub(crate) fn account() -> AccountId {
    "123456789012".parse().unwrap()
}

pub(crate) fn code(byte: u8) -> CodeRef {
    CodeRef::archive(Digest::of(&content(byte)), 100)
}

/// Returns the content of the blob of [`code`].
fn content(byte: u8) -> Vec<u8> {
    vec![byte; 100]
}

pub(crate) fn create(name: &str) -> ControlRequest {
    let mut config = FunctionConfig::with_defaults("arn:aws:iam::123456789012:role/r".into());
    config.runtime = Some("python3.11".into());
    config.environment = Some(BTreeMap::from([("SECRET".into(), "s".into())]));
    ControlRequest::CreateFunction {
        account: account(),
        name: name.parse().unwrap(),
        config,
        code: code(1),
        tags: BTreeMap::new(),
        code_signing: None,
    }
}

pub(crate) fn get(name: &str) -> ControlRequest {
    ControlRequest::GetFunction {
        account: account(),
        name: name.parse().unwrap(),
    }
}

pub(crate) fn delete(name: &str) -> ControlRequest {
    ControlRequest::DeleteFunction {
        account: account(),
        name: name.parse().unwrap(),
    }
}

pub(crate) fn update_code(name: &str, byte: u8) -> ControlRequest {
    ControlRequest::UpdateFunctionCode {
        account: account(),
        name: name.parse().unwrap(),
        code: code(byte),
        architectures: None,
        revision_id: None,
        dry_run: false,
    }
}

pub(crate) fn reserve(name: &str, reserved: Option<u32>) -> ControlRequest {
    ControlRequest::SetReservedConcurrency {
        account: account(),
        name: name.parse().unwrap(),
        reserved,
    }
}
