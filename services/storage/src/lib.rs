//! The S3, DynamoDB and Kinesis servers. They keep everything in one store, which is a SQLite file
//! or PostgreSQL. Gateways forward client requests to them.
//! - `node` is the storage role: all three servers behind one port with mutual TLS.
//! - `embedded` runs them for `hearth up`, each on a port on loopback.
//! - `store` is the database below all three, and `backup` writes and reads its backups.
//! - `s3` stores buckets and objects.
//! - `dynamodb` stores tables and their streams.
//! - `kinesis` stores data streams.
//! - `limits` bounds a request before a parser gets it.
//! - `space` divides the disk among the accounts.
//! - `json` is what DynamoDB and Kinesis share, and `server` accepts connections for all.

pub mod backup;
mod dynamodb;
pub mod embedded;
mod json;
mod kinesis;
pub mod limits;
pub mod node;
mod s3;
mod server;
mod space;
mod store;

use std::io;

use hearth_node::config::Secret;
use hearth_node::listen::ListenError;
use serde::{Deserialize, Serialize};

pub use self::s3::{ContentOptions, ObjectServerOptions};
pub use self::store::restore::StoreState;
pub use self::store::{PostgresOptions, Store, StoreError, StoreIdentity};

/// The directory of the objects' contents, beside a SQLite store.
const OBJECTS: &str = "objects";

/// The options that all servers share.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Options {
    /// The port on loopback. 0 picks a free one.
    pub port: u16,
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
    #[error(transparent)]
    Store(#[from] StoreError),
}
