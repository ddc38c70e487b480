//! The commands of the log. Each variant is one change of the replicated state, stored as JSON in
//! the log entry.
//!
//! Invariant: a variant and its fields keep their meaning for as long as any log holds them.
//! Variants, and fields with a serde default, are only ever added, and proposed only when every
//! member knows them ([`Command::since_level`]): a controller that encounters a command that it
//! cannot read must exit. Times, ids and revision ids are assigned by the proposer.

use std::collections::BTreeMap;

use hearth_core::attached::FunctionSettingsChange;
use hearth_core::control::VersionChange;
use hearth_core::function::{CodeRef, ConfigPatch, FunctionConfig, StateReason};
use hearth_core::ids::{AccountId, Incarnation, NodeId, UnixMs};
use hearth_core::name::FunctionName;
use hearth_core::permits::GrantChange;
use hearth_core::provider::WorkerPlacement;
use hearth_core::store::Transaction;
use serde::{Deserialize, Serialize};

/// The newest level of commands that this release can read.
pub const LEVEL: u32 = 1;
/// The level of the first release. Every controller can read its commands.
pub const FIRST_LEVEL: u32 = 1;

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Sets the operator's settings. A new leader proposes them when they differ. The region is set
    /// once.
    Configure {
        /// The region that ARNs carry.
        region: String,
        /// The most concurrent executions of an account.
        concurrency_limit: u32,
        /// The most code storage of an account, in bytes.
        code_storage_bytes: u64,
    },
    /// Creates a function in the state `Pending`.
    CreateFunction {
        /// The owner.
        account: AccountId,
        /// The function's name, which must be free.
        name: FunctionName,
        /// The complete configuration.
        config: Box<FunctionConfig>,
        /// The code, which is already in the blob store.
        code: CodeRef,
        tags: BTreeMap<String, String>,
        /// The ARN of the code signing configuration that the function's code must satisfy.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        code_signing: Option<String>,
        /// The function's first revision.
        revision_id: String,
        /// The time of the proposal.
        at: UnixMs,
    },
    /// Starts an update of a function's code.
    UpdateFunctionCode {
        /// The owner.
        account: AccountId,
        name: FunctionName,
        /// The code, which is already in the blob store.
        code: CodeRef,
        /// The instruction sets, if the request has them.
        architectures: Option<Vec<String>>,
        /// The expected revision: the update is rejected if the function has a different one.
        expected_revision: Option<String>,
        /// The next revision.
        revision_id: String,
        /// The time of the proposal.
        at: UnixMs,
    },
    /// Starts an update of a function's configuration.
    UpdateFunctionConfiguration {
        /// The owner.
        account: AccountId,
        name: FunctionName,
        /// The fields that the request sets.
        patch: Box<ConfigPatch>,
        /// The expected revision: the update is rejected if the function has a different one.
        expected_revision: Option<String>,
        /// The next revision.
        revision_id: String,
        /// The time of the proposal.
        at: UnixMs,
    },
    /// Deletes a function.
    DeleteFunction {
        /// The owner.
        account: AccountId,
        name: FunctionName,
    },
    /// Completes a creation or update. The command has no effect unless that change is still the
    /// newest.
    SettleFunction {
        /// The owner.
        account: AccountId,
        name: FunctionName,
        /// The generation of the change that completes.
        generation: u64,
        outcome: SettleOutcome,
        /// The next revision.
        revision_id: String,
    },
    /// Sets or removes a function's reserved concurrency.
    SetReservedConcurrency {
        /// The owner.
        account: AccountId,
        name: FunctionName,
        /// The reserved executions; `None` removes the reservation.
        reserved: Option<u32>,
        /// The next revision.
        revision_id: String,
    },
    /// Changes a function's tags.
    TagFunction {
        /// The owner.
        account: AccountId,
        name: FunctionName,
        /// The tags to set.
        set: BTreeMap<String, String>,
        /// The tags to remove, before `set` is applied.
        remove: Vec<String>,
        /// The next revision.
        revision_id: String,
    },
    /// Creates a function or updates its code, then publishes the result as a version.
    ThenPublish {
        /// The first command: `CreateFunction` or `UpdateFunctionCode`.
        first: Box<Self>,
        /// The version's revision.
        revision_id: String,
    },
    /// Changes a function's versions, aliases or provisioned concurrency.
    ChangeVersions {
        /// The owner.
        account: AccountId,
        name: FunctionName,
        change: Box<VersionChange>,
        /// The next revision of the version or alias that is created or changed.
        revision_id: String,
        /// The next revision of `$LATEST`, if `$LATEST` changes too.
        latest_revision_id: String,
        /// The time of the proposal.
        at: UnixMs,
    },
    /// Starts a worker's incarnation, or confirms it. The grants of the worker's earlier
    /// incarnations become free.
    RegisterWorker {
        /// The worker's id.
        worker: NodeId,
        registration: Registration,
    },
    /// Changes the worker health: a worker fell silent, came back, or started to drain.
    SetWorkerHealth {
        /// The worker's id.
        worker: NodeId,
        /// The worker's incarnation that the change is about.
        incarnation: Incarnation,
        /// Whether the leader hears from the worker.
        reachable: bool,
        /// Whether the worker finishes its work and accepts no more.
        draining: bool,
    },
    /// Removes a worker that the operator declared dead.
    ForgetWorker {
        /// The worker's id.
        worker: NodeId,
    },
    /// Starts a leader's term. From here on, changes of grants by earlier leaders are void. Without
    /// this command, a deposed leader could forward a reclaim to its successor. That reclaim could
    /// take the share of a worker that the successor has heard from meanwhile.
    BeginTerm {
        /// The leader's Raft term.
        term: u64,
    },
    /// Applies all grant changes of one tick.
    ChangeGrants {
        /// The proposing leader's term. The changes are void unless it is the newest term that has
        /// started.
        term: u64,
        /// The changes, each with its own result.
        changes: Vec<GrantChange>,
    },
    /// Creates a token with which one node may join.
    CreateJoinToken {
        /// The SHA-256 of the token's secret, in hex.
        hash: String,
        /// The role that the token is for: `controller`, `worker` or `gateway`.
        role: String,
        /// The only node that may use the token, if the token names one.
        node: Option<u64>,
        /// The time at which the token expires.
        expires_at: UnixMs,
        /// The time of the proposal.
        at: UnixMs,
    },
    /// Lets a node join with a token. The command is rejected if the token is for another node, was
    /// used, or has expired.
    UseJoinToken {
        /// The SHA-256 of the token's secret, in hex.
        hash: String,
        /// The node's role: `controller`, `worker` or `gateway`.
        role: String,
        /// The node's id.
        node: u64,
        /// The SHA-256 of the node's certificate request, in hex.
        request: String,
        /// The time of the proposal.
        at: UnixMs,
    },
    /// Executes a client's command once, however often the command is proposed.
    Once {
        /// The token that the client chose, different for each of its operations.
        token: String,
        command: Box<Command>,
    },
    /// Records the operator's request that a node drains, or accepts work again. A node that drains
    /// finishes its work and accepts no more.
    SetDrain {
        /// The node's role.
        role: ClusterRole,
        /// The node's id.
        node: NodeId,
        /// Whether the node is to drain.
        drain: bool,
    },
    /// Changes the settings attached to a function.
    ChangeAttached {
        /// The owner.
        account: AccountId,
        name: FunctionName,
        change: Box<FunctionSettingsChange>,
        /// The next revision of a changed setting, and the id of a new one.
        revision_id: String,
        /// The time of the proposal.
        at: UnixMs,
    },
    /// Changes documents of an account, if all checks hold.
    Transact { transaction: Transaction },
    /// Executes a command about a function, if the checks of a transaction hold. Its writes are
    /// applied if the command is accepted.
    WithDocuments {
        /// The command.
        first: Box<Self>,
        /// Checks and writes.
        transaction: Transaction,
    },
    /// Tells the functions that reference a capacity provider which workers it selects now.
    PlaceFunctions {
        /// The owner.
        account: AccountId,
        /// The provider and its selector.
        place: WorkerPlacement,
    },
    /// Raises the level of commands. All members can read commands of the new level, and a node
    /// that cannot read them will never be a member.
    RaiseLevel {
        /// The level of commands.
        level: u32,
    },
    /// Gives the cluster an id under which it owns a blob store, unless the cluster has one.
    OwnBlobs {
        /// The id, a UUID.
        id: String,
    },
}

impl Command {
    /// The first level of releases that can read the command. A new variant, or a new field that
    /// must not be overlooked, needs a new level: [`LEVEL`] is raised by one.
    pub fn since_level(&self) -> u32 {
        match self {
            Self::Once { command: first, .. }
            | Self::ThenPublish { first, .. }
            | Self::WithDocuments { first, .. } => first.since_level(),
            Self::RaiseLevel { level } => *level,
            _ => FIRST_LEVEL,
        }
    }
}

/// A role of a node. Ids of different roles may be equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ClusterRole {
    Controller,
    Worker,
    Gateway,
}

/// The outcome of a creation or update.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettleOutcome {
    /// A worker holds the code, unpacked and valid.
    Successful,
    /// The code cannot be run.
    Failed(StateReason),
}

/// The data that a worker sends when it registers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    /// The worker's incarnation.
    pub incarnation: Incarnation,
    /// The address at which gateways reach the worker.
    pub addr: String,
    /// The memory that the worker gives to sandboxes, in MB.
    pub memory_mib: u64,
    /// The runtimes that the worker has.
    pub runtimes: Vec<String>,
    /// The operator's labels for the worker.
    pub labels: BTreeMap<String, String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_of_the_level_of_what_it_holds() {
        let raise = Command::RaiseLevel { level: 7 };
        let once = Command::Once {
            token: "t".into(),
            command: Box::new(raise.clone()),
        };
        assert_eq!((raise.since_level(), once.since_level()), (7, 7));
        let forget = Command::ForgetWorker { worker: NodeId(1) };
        assert_eq!(forget.since_level(), FIRST_LEVEL);
    }
}
