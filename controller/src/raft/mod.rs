//! Consensus of the controllers: openraft on sled, over gRPC.
//!
//! Only this folder uses openraft and sled. Other code sees a [`Machine`] and a [`Consensus`]. The
//! machine is the replicated state, which the caller provides. `Consensus` is a clonable handle to
//! the running node:
//!
//! ```text
//! let consensus = Consensus::start(options, machine).await?;          // opens data, starts Raft
//! server.add_service(consensus.peer_service());                       // peers reach us
//! consensus.initialize(&members).await?;                              // safe on every start
//!
//! consensus.propose(command).await? -> Proposed { index, reply }      // on any controller
//! consensus.read_index().await?; consensus.read(|machine| ..)         // linearizable read
//! consensus.read(|machine| ..)                                        // local, perhaps stale
//! consensus.leadership(), consensus.watch_leadership()                // the leader and its term
//! consensus.applied_index(), consensus.watch_applied()                // wake when state changed
//! consensus.members(), add_learner, promote, change_membership, remove, transfer_leader
//! consensus.member_status(), consensus.progress(id)                        // voters and future voters
//! consensus.watch_fatal()                                             // Some(reason): exit the process
//! consensus.shutdown().await
//! ```
//!
//! The meaning of commands is in `crate::state`, and the permission to send them in `crate::api`.

mod append_stream;
mod codec;
mod config;
mod consensus;
mod error;
mod follow;
mod group;
mod machine;
mod measurements;
mod member_status;
mod members;
mod network;
mod options;
mod peers;
mod seed;
mod service;
mod snapshot;
mod snapshot_file;
mod state_machine;
pub mod storage;
mod store;
mod timers;
mod types;
mod watcher;

pub use consensus::{CommittedCommand, Consensus};
pub use error::{MembershipError, ProposeError, ReadError, StartError};
pub use group::GroupsService;
pub(crate) use machine::check_level;
pub use machine::{Machine, RestoreError, StateInstaller, StateSink, StateStream, WriteSnapshot};
pub use member_status::{MemberStatus, Progress};
pub use members::Members;
pub use options::{Dialer, Options, PlainDialer};
pub use peers::Channels;
pub use seed::{Seed, SeedError, seed};
pub use service::PeerService;
pub use snapshot::SnapshotError;
pub use store::OpenError;
pub use watcher::{ChangeWatcher, Leadership};

pub use crate::rules::election::TimingOptions;

/// Largest command that `propose` accepts, bytes. Larger documents are blobs, which the command
/// references by digest.
pub const MAX_COMMAND_BYTES: usize = hearth_core::limits::COMMAND_MAX_BYTES;
/// Largest command of any group, bytes: an event of
/// [`hearth_core::limits::ASYNC_REQUEST_MAX_BYTES`] with its metadata.
pub const MAX_LARGE_COMMAND_BYTES: usize = hearth_core::limits::ASYNC_REQUEST_MAX_BYTES + 16 * 1024;
