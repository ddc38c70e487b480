//! The storage of `hearth up`: a SQLite store in this process. A port on loopback serves it to the
//! controllers' backups, and to gateways in other processes.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use hearth_node::NodeEnv;
use hearth_node::config::Secret;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::router::Router;
use crate::services::Options;
use crate::{ContentOptions, OBJECTS, StartError, Storage, Store, StoreIdentity, server};

/// The directory of the store, in the data directory of `hearth up`.
pub const DIR: &str = "storage";

/// The options of the embedded storage.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EmbeddedOptions {
    /// The directory of the store. It is created if it is missing.
    pub dir: PathBuf,
    /// The region and the account in ARNs.
    pub region: String,
    pub account: String,
    /// The keys that protect the secret of the objects' files. The first one encrypts it.
    pub sealing_keys: Vec<Secret>,
    /// The port on loopback. 0 picks a free one.
    pub port: u16,
    /// The bearer token of that port.
    pub token: Secret,
    /// Whether the data is only inspected, so that none of it expires.
    pub is_inspected: bool,
}

/// The running storage.
#[derive(Debug)]
pub struct EmbeddedStorage {
    pub services: Storage,
    /// The port on loopback.
    pub port: u16,
    token: CancellationToken,
    tasks: TaskTracker,
}

/// Opens the store, and starts its background work and its port.
///
/// # Errors
/// The store cannot be used, or the port is not free.
pub async fn start(
    options: EmbeddedOptions,
    node_env: &NodeEnv,
) -> Result<EmbeddedStorage, StartError> {
    let identity = StoreIdentity {
        scope: format!("{}:{}", options.region, options.account),
        id: None,
    };
    let store = Store::open_embedded(&options.dir, identity, node_env).await?;
    let common = Options {
        region: options.region,
        account: options.account,
        sealing_keys: options.sealing_keys,
        contents: ContentOptions::Directory(options.dir.join(OBJECTS)),
    };
    let services = Storage::open(&common, store, node_env).await?;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, options.port));
    let listener = node_env.net.listen(address).await?;
    let port = listener.local_addr().port();

    let router = Router {
        storage: services.clone(),
        token: Some(options.token),
        requests: Default::default(),
    };
    let (token, tasks) = (CancellationToken::new(), TaskTracker::new());
    if options.is_inspected {
        tasks.spawn(services.clone().maintain_without_expiry(token.clone()));
    } else {
        tasks.spawn(services.clone().maintain(token.clone()));
    }
    tasks.spawn(server::run(listener, router, token.clone()));
    tasks.close();
    Ok(EmbeddedStorage {
        services,
        port,
        token,
        tasks,
    })
}

impl EmbeddedStorage {
    /// Shuts the storage down. Running requests on its port get a few seconds to finish.
    pub async fn shutdown(self) {
        self.token.cancel();
        self.tasks.wait().await;
    }
}
