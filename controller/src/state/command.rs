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
use hearth_core::isolation::MinimumSandbox;
use hearth_core::name::FunctionName;
use hearth_core::permits::GrantChange;
use hearth_core::provider::WorkerPlacement;
use hearth_core::store::Transaction;
use serde::{Deserialize, Serialize};

/// The newest command level (version of the command set) that this release can read.
pub const LEVEL: u32 = SHARING_LEVEL;
/// The level that added `$LATEST.PUBLISHED`, and the names of web functions' revisions.
const SHARING_LEVEL: u32 = 2;
/// The level of the first release. Every controller can read its commands.
pub const FIRST_LEVEL: u32 = 1;

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Stores the operator's settings. A new leader proposes this command if its settings differ
    /// from the stored ones. The region never changes once it is set.
    Configure {
        /// The region that ARNs carry.
        region: String,
        /// Maximum number of concurrent executions per account.
        concurrency_limit: u32,
        /// Maximum total size of code per account, in bytes.
        code_storage_bytes: u64,
        /// The weakest sandbox of all accounts.
        #[serde(default, skip_serializing_if = "MinimumSandbox::is_native")]
        sandbox: MinimumSandbox,
    },
    /// Creates a function in the state `Pending`.
    CreateFunction {
        /// The owner.
        account: AccountId,
        /// The function's name. The account must not have a function with this name yet.
        name: FunctionName,
        /// The complete configuration.
        config: Box<FunctionConfig>,
        /// The code, which is already in the blob store.
        code: CodeRef,
        tags: BTreeMap<String, String>,
        /// The ARN of the code signing configuration that the function's code must satisfy.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        code_signing: Option<String>,
        /// The revision id of the new function.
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
        /// The instruction set architectures, if the request specifies them.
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
    DeleteFunction {
        /// The owner.
        account: AccountId,
        name: FunctionName,
    },
    /// Completes a function's creation or update. It has no effect if a newer change of the
    /// function has started since.
    SettleFunction {
        /// The owner.
        account: AccountId,
        name: FunctionName,
        /// The generation that identifies the creation or update to complete.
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
        /// The revision id of the published version.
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
    /// Registers a worker's incarnation (one run of its process), or confirms a known one. Permits
    /// granted to the worker's earlier incarnations become free.
    RegisterWorker {
        worker: NodeId,
        registration: Registration,
    },
    /// Records a change in a worker's health: it stopped responding, came back, or started to
    /// drain.
    SetWorkerHealth {
        worker: NodeId,
        /// The worker's incarnation that the change is about.
        incarnation: Incarnation,
        /// Whether the leader currently receives the worker's heartbeats.
        reachable: bool,
        /// Whether the worker is draining: it finishes its work and accepts no more.
        draining: bool,
    },
    /// Removes a worker that the operator declared dead.
    ForgetWorker { worker: NodeId },
    /// Removes a worker that has been silent for long. It has no effect if the worker has returned
    /// since, or holds permits.
    ForgetSilentWorker {
        worker: NodeId,
        /// The worker's incarnation that is silent.
        incarnation: Incarnation,
    },
    /// Starts a leader's term, after which grant changes proposed by earlier leaders are ignored.
    /// Without this command, a deposed leader could forward a command that reclaims a silent
    /// worker's permits, although the new leader has heard from that worker in the meantime.
    BeginTerm {
        /// The leader's Raft term.
        term: u64,
    },
    /// Applies a batch of changes to the permits granted to workers.
    ChangeGrants {
        /// The proposing leader's term. The changes are ignored if a newer term has started.
        term: u64,
        /// The grant changes. Each succeeds or fails on its own.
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
        /// The roles that a machine may have with the token. It is empty for a node's token.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        machine_roles: Vec<String>,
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
        node: u64,
        /// The SHA-256 of the node's certificate request, in hex.
        request: String,
        /// The time of the proposal.
        at: UnixMs,
    },
    /// Wraps a client's command so that it is executed only once, however often it is proposed.
    Once {
        /// The idempotency token, which the client chooses anew for each operation.
        token: String,
        command: Box<Command>,
    },
    /// Records the operator's request that a node drains, or accepts work again. A node that drains
    /// finishes its work and accepts no more.
    SetDrain {
        /// The node's role.
        role: ClusterRole,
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
        /// The new revision id of a setting that is changed, or the id of a setting that is
        /// created.
        revision_id: String,
        /// The time of the proposal.
        at: UnixMs,
    },
    /// Applies a transaction to an account's documents, if all of the transaction's checks hold.
    Transact { transaction: Transaction },
    /// Executes a function command and a document transaction atomically. The command runs only if
    /// the transaction's checks hold, and the transaction's writes are applied only if the command
    /// is accepted.
    WithDocuments {
        /// The function command to execute.
        first: Box<Self>,
        /// The checks and writes on documents that accompany the command.
        transaction: Transaction,
    },
    /// Copies a capacity provider's current worker selector into all functions that reference that
    /// provider.
    PlaceFunctions {
        /// The owner.
        account: AccountId,
        /// The provider and its selector.
        placement: WorkerPlacement,
    },
    /// Raises the cluster's command level. It is proposed once all controllers can read commands of
    /// the new level, and a node that cannot read them is never admitted afterwards.
    RaiseLevel {
        /// The new command level.
        level: u32,
    },
    /// Sets the id by which this cluster marks a shared blob store as its own. It has no effect if
    /// the cluster already has such an id.
    OwnBlobs {
        /// The id, a UUID.
        id: String,
    },
    /// Completes a published version that waits for its SnapStart snapshot.
    SettleVersion {
        /// The owner.
        account: AccountId,
        name: FunctionName,
        /// The generation that identifies the version.
        generation: u64,
        outcome: SettleOutcome,
        /// The reason why the version runs without a snapshot. It is empty if there is one.
        fallback: String,
    },
    /// Revokes the certificates of a node or an operator, or accepts them again.
    SetRevoked {
        /// The role in the certificates.
        role: String,
        /// The id in the certificates.
        id: u64,
        /// Whether the certificates are rejected from now on.
        revoked: bool,
    },
    /// Sets the labels with which a worker may register next.
    ApproveLabels {
        worker: NodeId,
        /// All labels. The architecture may be omitted.
        labels: BTreeMap<String, String>,
    },
}

impl Command {
    /// Returns the lowest command level that a release needs to read this command. Adding a
    /// variant, or a field that older releases must not ignore, requires raising [`LEVEL`] by one.
    pub fn since_level(&self) -> u32 {
        match self {
            Self::Once { command: first, .. }
            | Self::ThenPublish { first, .. }
            | Self::WithDocuments { first, .. } => first.since_level(),
            Self::RaiseLevel { level } => *level,
            Self::ChangeVersions { change, .. }
                if matches!(**change, VersionChange::PublishLatest { .. }) =>
            {
                SHARING_LEVEL
            }
            Self::CreateFunction { name, .. } if name.web_function().is_some() => SHARING_LEVEL,
            _ => FIRST_LEVEL,
        }
    }
}

/// The role of a node in the cluster. Node ids are unique only within one role.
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
