//! The storage role: the three servers behind one port, which speaks HTTP/1.1 over the cluster's
//! mutual TLS. A header selects the API, and the caller's certificate decides whether it may use it.
//! `hearth_aws_client::StorageNodeClient` is the client.

mod options;
pub(crate) mod router;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use hearth_node::NodeEnv;
use hearth_node::admin::AdminServer;
use hearth_node::config::Secret;
use hearth_node::credentials::{ClusterKey, KeyPurpose};
use hearth_node::data_dir::{DataDir, DataDirError, DataDirOwner, write_atomic};
use hearth_node::disk::DiskBudget;
use hearth_node::health::Health;
use hearth_node::listen::ListenError;
use hearth_node::metrics::Metrics;
use hearth_node::net::SharedNet;
use hearth_node::shutdown::Shutdown;
use hearth_node::tls::{NodeRole, Tls, TlsError};
use tracing::warn;

pub use self::options::NodeOptions;
use self::router::Router;
use crate::backup::{BackupSender, DATA, Frontends, RESTORING, SCOPE, SNAPSHOT, StorageLayout};
use crate::{Options, Space, StartError, dynamodb, kinesis, s3, server};

/// The time that tasks get to finish on shutdown.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(10);

/// The keys of a storage node, which do not come from its options.
#[derive(Debug)]
pub struct NodeKeys {
    /// The cluster key. It protects the secret of the objects' keys.
    pub cluster_key: ClusterKey,
    /// The access key with which gateways sign their requests. The next field is its secret.
    pub access_key_id: String,
    pub secret_access_key: Secret,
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
    #[error("the data has the region and account {0}: set region and account_id to these")]
    Scope(String),
    #[error("TLS between nodes cannot be set up")]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error("starting the server of {0}")]
    Server(&'static str, #[source] StartError),
}

/// A running storage node.
#[derive(Debug)]
pub struct StorageNode {
    pub addr: SocketAddr,
    shutdown: Shutdown,
    _data_dir: DataDir,
}

impl StorageNode {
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
    let space = Space::open(&options.data_dir);
    let tls = Tls::open(
        &options.tls,
        Some(&options.data_dir),
        &options.cluster_id,
        NodeRole::Storage,
        options.node_id,
        &node_env.clock,
    )?;
    let health = Health::default();
    health.set_ready("storage", false, "opening the databases");
    let (shutdown, metrics) = (Shutdown::new(health.clone()), Metrics::new("storage"));
    tls.register(&metrics);
    DiskBudget::new(&options.data_dir).register(&metrics, &health);
    // The admin port opens first, so that liveness probes succeed during a long start.
    let admin = AdminServer {
        health: health.clone(),
        metrics: metrics.clone(),
    };
    admin.spawn(node_env.net.listen(options.admin_listen).await?, &shutdown);
    let of = |name: &str| Options {
        port: 0,
        dir: options.data_dir.join(DATA).join(name),
        region: options.region.clone(),
        account: options.account_id.clone(),
        access_key_id: keys.access_key_id.clone(),
        secret_access_key: keys.secret_access_key.clone(),
        sealing_keys: keys.cluster_key.storage_keys(KeyPurpose::Objects),
    };
    let failed = |name| move |error| NodeError::Server(name, error);
    let s3 = s3::open(of("s3"), &space, node_env).await;
    let s3 = s3.map_err(failed("S3"))?;
    let dynamodb = dynamodb::open(of("dynamodb"), &space, node_env).await;
    let dynamodb = dynamodb.map_err(failed("DynamoDB"))?;
    let kinesis = kinesis::open(of("kinesis"), &space, node_env).await;
    let kinesis = kinesis.map_err(failed("Kinesis"))?;
    let listener = tls
        .net(tcp, NodeRole::Storage)
        .listen(options.listen)
        .await?;
    let addr = listener.local_addr();
    shutdown.spawn("tls", tls.watch(shutdown.token()));
    shutdown.spawn("s3", s3.clone().tidy(shutdown.token()));
    shutdown.spawn("dynamodb", dynamodb.clone().tidy(shutdown.token()));
    shutdown.spawn("kinesis", kinesis.clone().tidy(shutdown.token()));
    let help = "Requests to this storage node, by API and class of the status";
    let router = Arc::new(Router {
        backups: backup_sender(options, &s3, &dynamodb),
        s3,
        dynamodb,
        kinesis,
        scope: options.scope(),
        requests: metrics.register_counters("storage_requests", help),
    });
    let service_for = move |caller| Arc::clone(&router).service_for(caller);
    shutdown.spawn("http", server::run(listener, service_for, shutdown.token()));
    health.set_ready("storage", true, "serving");
    Ok(StorageNode {
        addr,
        shutdown,
        _data_dir: data_dir,
    })
}

fn backup_sender(
    options: &NodeOptions,
    s3: &s3::S3Frontend,
    dynamodb: &crate::json::JsonFrontend<dynamodb::Tables>,
) -> BackupSender {
    BackupSender {
        frontends: Frontends {
            s3: Some(s3.clone()),
            dynamodb: Some(dynamodb.clone()),
        },
        layout: StorageLayout {
            data: options.data_dir.join(DATA),
            copies: options.data_dir.join(SNAPSHOT),
            scope: options.scope(),
        },
        running: Arc::default(),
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
    crate::backup::remove_dir(&dir.path().join(SNAPSHOT))?;
    check_scope(&dir.path().join(DATA), &options.scope())?;
    Ok(dir)
}

/// Checks that the region and the account have not changed, because stored ARNs contain them.
fn check_scope(data: &Path, scope: &str) -> Result<(), NodeError> {
    match fs::read_to_string(data.join(SCOPE)) {
        Ok(found) if found == scope => Ok(()),
        Ok(found) => Err(NodeError::Scope(found)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            fs::create_dir_all(data)?;
            Ok(write_atomic(&data.join(SCOPE), scope.as_bytes(), 0o600)?)
        }
        Err(error) => Err(error.into()),
    }
}
