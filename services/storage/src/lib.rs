//! S3, DynamoDB and Kinesis. They keep everything in one store, which is a SQLite file or PostgreSQL.
//! - `services` is the three together. A gateway calls them after it has authorized a request.
//! - `embedded` opens them for `hearth up`, and `node` for the storage role.
//! - `server` and `router` serve them to other processes.
//! - `store` is the database below all three, and `backup` writes and reads its backups.
//! - `s3` stores buckets and objects.
//! - `dynamodb` stores tables and their streams.
//! - `kinesis` stores data streams.
//! - `limits` bounds a request before a parser gets it.
//! - `space` divides the disk among the accounts.
//! - `json` is what DynamoDB and Kinesis share.

pub mod backup;
mod dynamodb;
pub mod embedded;
mod json;
mod kinesis;
mod limits;
pub mod node;
mod router;
mod s3;
mod server;
mod services;
mod space;
mod store;

use std::io;

use hearth_node::listen::ListenError;

pub use self::dynamodb::TableOwner;
pub use self::json::ParsedInput;
pub use self::router::FAILOVER;
pub use self::s3::{
    COPY_SOURCE, ContentMove, ContentOptions, ObjectServerOptions, QueryParameters, Requester,
    RequesterIdentity, ResourceLevel, S3Call, S3Operation, canonical_user_id, validate_cors,
    validate_website,
};
pub use self::services::{ResponseBody, Storage};
pub use self::space::MANAGEMENT;
pub use self::store::restore::StoreState;
pub use self::store::{PostgresOptions, Store, StoreError, StoreIdentity};

/// The directory of the objects' contents, beside a SQLite store.
const OBJECTS: &str = "objects";

/// A service of this crate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    S3,
    DynamoDb,
    Kinesis,
}

/// The reason why the services cannot start.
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
