//! The controller: the replicated control plane of a cluster. Raft replicates functions, limits,
//! grants and workers. Workers hold a session with the leader. Gateways and workers follow the
//! catalog.
//!
//! | module | contents |
//! |---|---|
//! | `state` | the replicated state, pure |
//! | `machine` | the state in the form for Raft: JSON, snapshots, the feed of changes |
//! | `shares` | the shares of accounts and services in the replicated state |
//! | `raft` | openraft on sled, and on fjall for messages |
//! | `encryption` | encryption of logs and snapshots on disk |
//! | `keys` | the key ring, and rotations of the master key |
//! | `store_id` | the id of the database of S3, DynamoDB and Kinesis |
//! | `blobs` | code blobs |
//! | `segments` | logs, metrics and usage in the blob store |
//! | `backup` | the file of a backup: writing, checking, restoring |
//! | `messages` | the message log, in Raft groups of its own |
//! | `leader` | the leader's soft state: sessions, permits, capacity |
//! | `enrollment` | the rules by which whole machines join |
//! | `membership` | the check of every caller against the revoked certificates |
//! | `promotion` | the promotion of added controllers to voters |
//! | `rules` | pure decisions outside the state: the times of elections |
//! | `reconcile` | desired versus observed state: pure plan, execution |
//! | `api` | gRPC services |
//!
//! Invocations do not pass through controllers: with all controllers stopped, invocations continue.

mod api;
pub mod backup;
mod blob_gc;
pub mod blobs;
mod checksum;
mod document;
mod drain;
mod encryption;
pub mod enrollment;
pub mod keys;
mod leader;
mod machine;
mod membership;
mod messages;
mod metrics;
mod mirror;
mod net_dialer;
mod options;
mod promotion;
mod proposals;
pub mod raft;
mod reconcile;
mod rules;
mod segments;
mod shares;
mod skipped;
mod start;
pub mod state;
pub mod store_id;
mod watch;

pub use encryption::KeyError;
pub use hearth_node::NodeEnv;
pub use options::{
    AccountOptions, BackupOptions, BlobOptions, BlobStoreKind, IamOptions, MessageOptions, Options,
    OptionsError, RaftOptions, S3, SegmentOptions, WorkerLabels, WorkerOptions,
};
pub use start::{Controller, StartError, start, start_on};
