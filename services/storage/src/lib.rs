//! The embedded S3, DynamoDB and Kinesis servers. Each stores everything in one directory, without
//! replicas. Gateways forward client requests to them. For `hearth up`, each listens on loopback.
//! - `node` is the storage role: all three servers behind one port with mutual TLS.
//! - `backup` writes and reads the backups of all three.
//! - `s3` stores buckets and objects.
//! - `dynamodb` stores tables and their streams.
//! - `kinesis` stores data streams.
//! - `limits` bounds a request before a parser gets it.
//! - `space` divides the disk among the accounts.
//! - `json` is what DynamoDB and Kinesis share, and `server` accepts connections for all.

pub mod backup;
mod dynamodb;
mod json;
mod kinesis;
pub mod limits;
pub mod node;
mod s3;
mod server;
mod space;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use hearth_node::NodeEnv;
use hearth_node::config::Secret;
use hearth_node::listen::ListenError;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use self::space::Space;

/// The options that all servers share.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Options {
    /// The port on loopback. 0 picks a free one.
    pub port: u16,
    /// The directory of a server. It is created if it is missing.
    pub dir: PathBuf,
    /// The region and the account in ARNs.
    pub region: String,
    pub account: String,
    /// The only access key that the servers accept. The next field is its secret.
    pub access_key_id: String,
    pub secret_access_key: Secret,
    /// The keys that protect the secret from which file encryption keys are derived. The first key
    /// encrypts that secret, and any of them can decrypt it.
    pub sealing_keys: Vec<Secret>,
}

/// A service that a server of this crate offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Service {
    S3,
    DynamoDb,
    Kinesis,
}

/// The reason why a server cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("its directory")]
    Directory(#[from] io::Error),
    #[error("its address")]
    Address(#[from] ListenError),
    #[error("its database: {0}")]
    Database(String),
}

/// A running server.
#[derive(Debug)]
pub struct Server {
    /// The address on loopback.
    pub addr: SocketAddr,
    token: CancellationToken,
    tasks: TaskTracker,
    frontends: backup::Frontends,
}

/// Starts the server of a service.
///
/// # Errors
/// The directory cannot be used, or no port is free.
pub async fn start(
    service: Service,
    options: Options,
    space: &Space,
    node_env: &NodeEnv,
) -> Result<Server, StartError> {
    let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, options.port));
    let listener = node_env.net.listen(addr).await?;
    let addr = listener.local_addr();
    let (token, tasks) = (CancellationToken::new(), TaskTracker::new());
    let mut frontends = backup::Frontends::default();
    match service {
        Service::S3 => {
            let service = s3::open(options, space, node_env).await?;
            frontends.s3 = Some(service.clone());
            tasks.spawn(service.clone().tidy(token.clone()));
            tasks.spawn(server::run(
                listener,
                move |_| service.clone(),
                token.clone(),
            ));
        }
        Service::DynamoDb => {
            let service = dynamodb::open(options, space, node_env).await?;
            frontends.dynamodb = Some(service.clone());
            tasks.spawn(service.clone().tidy(token.clone()));
            tasks.spawn(server::run(
                listener,
                move |_| service.clone(),
                token.clone(),
            ));
        }
        Service::Kinesis => {
            let service = kinesis::open(options, space, node_env).await?;
            tasks.spawn(service.clone().tidy(token.clone()));
            tasks.spawn(server::run(
                listener,
                move |_| service.clone(),
                token.clone(),
            ));
        }
    }
    tasks.close();
    Ok(Server {
        addr,
        token,
        tasks,
        frontends,
    })
}

impl Server {
    /// Shuts the server down. Running requests get a few seconds to finish.
    pub async fn shutdown(self) {
        self.token.cancel();
        self.tasks.wait().await;
    }
}
