//! The storage role: the three services behind one port, which speaks HTTP/1.1 over the cluster's
//! mutual TLS. A header selects the API, and the caller's certificate decides whether it may use it.
//! `hearth_aws_client::StorageNodeClient` is the client.

mod options;

use std::net::SocketAddr;
use std::time::Duration;
use std::{fs, io};

use hearth_node::NodeEnv;
use hearth_node::admin::AdminServer;
use hearth_node::credentials::{ClusterKey, KeyPurpose};
use hearth_node::data_dir::{DataDir, DataDirError, DataDirOwner, write_atomic};
use hearth_node::disk::DiskBudget;
use hearth_node::health::Health;
use hearth_node::listen::ListenError;
use hearth_node::metrics::Metrics;
use hearth_node::net::SharedNet;
use hearth_node::shutdown::Shutdown;
use hearth_node::tls::{NodeRole, Tls, TlsError};
use tokio_util::sync::CancellationToken;
use tracing::warn;

pub use self::options::NodeOptions;
use crate::router::Router;
use crate::services::Options;
use crate::{StartError, Storage, Store, StoreError, StoreIdentity, server};

/// The directory, in a node's data directory, with the SQLite store and the objects' contents.
pub(crate) const DATA: &str = "data";
/// The directory that a restore fills, and then renames to [`DATA`].
pub(crate) const RESTORING: &str = "restoring";
/// The file with the id of the store that this node has used.
pub(crate) const STORE_ID: &str = "store-id";
/// The time that tasks get to finish on shutdown.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(10);

/// The keys of a storage node, which do not come from its options.
#[derive(Debug)]
pub struct NodeKeys {
    /// The cluster key. It protects the secret of the objects' keys.
    pub cluster_key: ClusterKey,
    /// The id of the store that the cluster remembers. It overrides the one that the node remembers.
    pub store_id: Option<String>,
}

/// The reason why a storage node does not start.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error("{0}")]
    Options(&'static str),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error("the data directory")]
    Io(#[from] io::Error),
    #[error("a restore into the data directory did not finish: run `hearth storage restore` again")]
    Restoring,
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("TLS between nodes cannot be set up")]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error("starting the server of S3")]
    S3(#[source] StartError),
}

/// A running storage node.
#[derive(Debug)]
pub struct StorageNode {
    pub addr: SocketAddr,
    store_id: String,
    shutdown: Shutdown,
    _data_dir: DataDir,
}

impl StorageNode {
    /// Returns the id of the data that this node serves.
    pub fn store_id(&self) -> &str {
        &self.store_id
    }

    /// Waits until this node cannot continue, and returns the reason.
    pub async fn failed(&self) -> String {
        self.shutdown.failed().await
    }

    /// Shuts the node down. Running requests get a few seconds to finish.
    pub async fn shutdown(self) {
        self.shutdown.start();
        if let Err(error) = self.shutdown.wait_with_deadline(SHUTDOWN_LIMIT).await {
            warn!(%error, "the storage node exited before all its tasks");
        }
    }
}

/// Starts a storage node that listens on `tcp`. It is ready when this returns.
pub async fn start(
    options: &NodeOptions,
    keys: NodeKeys,
    tcp: &SharedNet,
    node_env: &NodeEnv,
) -> Result<StorageNode, NodeError> {
    options.validate().map_err(NodeError::Options)?;
    let data_dir = open_data_dir(options)?;
    let tls = Tls::open(
        &options.tls,
        Some(&options.data_dir),
        &options.cluster_id,
        NodeRole::Storage,
        options.node_id,
        &node_env.clock,
    )?;
    let health = Health::default();
    health.set_ready("storage", false, "opening the database");
    let (shutdown, metrics) = (Shutdown::new(health.clone()), Metrics::new("storage"));
    tls.register(&metrics);
    DiskBudget::new(&options.data_dir).register(&metrics, &health);
    // The admin port opens first, so that liveness probes succeed during a long start.
    let admin = AdminServer {
        health: health.clone(),
        metrics: metrics.clone(),
    };
    admin.spawn(node_env.net.listen(options.admin_listen).await?, &shutdown);
    let store = Box::pin(open_store(options, keys.store_id, node_env)).await?;
    let common = Options {
        region: options.region.clone(),
        account: options.account_id.clone(),
        sealing_keys: keys.cluster_key.storage_keys(KeyPurpose::Objects),
        contents: options.contents(),
    };
    let storage = Storage::open(&common, store.clone(), node_env).await;
    let storage = storage.map_err(NodeError::S3)?;

    let listener = tls
        .net(tcp, NodeRole::Storage)
        .listen(options.listen)
        .await?;
    let addr = listener.local_addr();
    shutdown.spawn("tls", tls.watch(shutdown.token()));
    shutdown.spawn("storage", storage.clone().maintain(shutdown.token()));
    let help = "Requests to this storage node, by API and class of the status";
    let router = Router {
        storage,
        token: None,
        requests: metrics.register_counters("storage_requests", help),
    };
    shutdown.spawn("http", server::run(listener, router, shutdown.token()));
    health.set_ready("storage", true, "serving");
    let store_id = store.id().to_owned();
    shutdown.spawn(
        "readiness",
        report_readiness(store, health, shutdown.token()),
    );
    Ok(StorageNode {
        addr,
        store_id,
        shutdown,
        _data_dir: data_dir,
    })
}

/// Keeps the node unready while its database cannot be used. During a failover it stays ready,
/// because it serves some reads and holds the other requests.
async fn report_readiness(store: Store, health: Health, token: CancellationToken) {
    let mut problem = store.problem();
    while let Some(Ok(())) = token.run_until_cancelled(problem.changed()).await {
        let current = problem.borrow_and_update().clone();
        let reason = match current {
            Some(error) if !store.is_failing_over(&error).await => Some(error.to_string()),
            _ => None,
        };
        health.set_ready(
            "storage",
            reason.is_none(),
            reason.as_deref().unwrap_or("serving"),
        );
    }
}

/// Locks the data directory, and checks that it is complete and belongs to this node.
fn open_data_dir(options: &NodeOptions) -> Result<DataDir, NodeError> {
    let dir = DataDir::open(&options.data_dir)?;
    if dir.path().join(RESTORING).exists() {
        return Err(NodeError::Restoring);
    }
    dir.claim(&DataDirOwner {
        cluster_id: options.cluster_id.clone(),
        role: NodeRole::Storage.to_string(),
        node: options.node_id.to_string(),
    })?;
    Ok(dir)
}

/// Opens the store, and remembers its id. If the cluster or the node knows an id, a database that is
/// empty or has other data is rejected.
async fn open_store(
    options: &NodeOptions,
    id_of_cluster: Option<String>,
    node_env: &NodeEnv,
) -> Result<Store, NodeError> {
    let file = options.data_dir.join(STORE_ID);
    let remembered = match fs::read_to_string(&file) {
        Ok(id) => Some(id),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error.into()),
    };
    let identity = StoreIdentity {
        scope: options.scope(),
        id: id_of_cluster.or_else(|| remembered.clone()),
    };
    let store = if options.postgres.is_set() {
        Store::open_postgres(&options.postgres, identity, node_env).await?
    } else {
        Store::open_embedded(&options.data_dir.join(DATA), identity, node_env).await?
    };
    if remembered.as_deref() != Some(store.id()) {
        write_atomic(&file, store.id().as_bytes(), 0o600)?;
    }
    Ok(store)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_rejects_a_store_that_has_lost_its_data() {
        let (dir, node_env) = (tempfile::tempdir().unwrap(), NodeEnv::system());
        let options = NodeOptions {
            data_dir: dir.path().to_owned(),
            ..NodeOptions::default()
        };
        let open = async |id: Option<String>| {
            let opened = Box::pin(open_store(&options, id, &node_env)).await;
            opened
                .map(|store| store.id().to_owned())
                .map_err(|error| error.to_string())
        };
        let id = open(None).await.unwrap();
        assert_eq!(open(None).await.unwrap(), id);
        fs::write(dir.path().join(STORE_ID), "outdated").unwrap();
        assert!(open(None).await.unwrap_err().contains("another cluster"));
        assert_eq!(open(Some(id.clone())).await.unwrap(), id);
        assert_eq!(open(None).await.unwrap(), id);
        fs::remove_dir_all(dir.path().join(DATA)).unwrap();
        assert!(open(None).await.unwrap_err().contains("it is empty"));
    }
}
