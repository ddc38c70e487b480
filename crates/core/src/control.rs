//! Metadata operations that gateways request from controllers, and the replies. They travel as JSON
//! inside one gRPC method (docs/internals/adr/0002). The commands in the log are internal to the
//! controller.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::attached::FunctionSettingsChange;
use crate::capacity::{Capacity, UnbackedReservation};
use crate::function::{CodeRef, ConfigPatch, Function, FunctionConfig, State};
use crate::ids::{AccountId, Version};
use crate::name::{FunctionName, Qualifier};
use crate::provider::{Labels, WorkerPlacement};
use crate::store::{Conflict, DocumentQuery, Page, Transaction};
use crate::versions::{ProvisionedStatus, Scaling, Weight};

/// A metadata operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ControlRequest {
    /// Creates a function. The reply is [`ControlReply::Function`].
    CreateFunction {
        /// The owner.
        account: AccountId,
        /// The name, which must not be in use.
        name: FunctionName,
        /// The complete configuration.
        config: FunctionConfig,
        /// The code, already in the blob store.
        code: CodeRef,
        tags: BTreeMap<String, String>,
        /// ARN of the code signing configuration that the function's code has to satisfy.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        code_signing: Option<String>,
    },
    /// Changes a function's code. The reply is [`ControlReply::Function`].
    UpdateFunctionCode {
        /// The owner.
        account: AccountId,
        /// The function.
        name: FunctionName,
        /// The code, already in the blob store.
        code: CodeRef,
        /// The instruction sets, if the request has them.
        architectures: Option<Vec<String>>,
        /// The expected revision. The request is rejected for any other one.
        revision_id: Option<String>,
        /// Whether the controller only validates the request, without applying it.
        dry_run: bool,
    },
    /// Changes a function's configuration. The reply is [`ControlReply::Function`].
    UpdateFunctionConfiguration {
        /// The owner.
        account: AccountId,
        /// The function.
        name: FunctionName,
        /// The configuration fields to change.
        patch: ConfigPatch,
        /// The expected revision. The request is rejected for any other one.
        revision_id: Option<String>,
    },
    /// Deletes a function. The reply is [`ControlReply::Done`].
    DeleteFunction {
        /// The owner.
        account: AccountId,
        /// The function.
        name: FunctionName,
    },
    /// Returns a function, with a linearizable read. The reply is [`ControlReply::Function`].
    GetFunction {
        /// The owner.
        account: AccountId,
        /// The function.
        name: FunctionName,
    },
    /// Lists functions by name. The reply is [`ControlReply::Functions`].
    ListFunctions {
        /// The owner.
        account: AccountId,
        /// List only names after this one.
        after: Option<FunctionName>,
        /// The maximum number of functions in the reply.
        limit: usize,
    },
    /// Sets the reserved concurrency; `None` removes the reservation. The reply is
    /// [`ControlReply::Function`].
    SetReservedConcurrency {
        /// The owner.
        account: AccountId,
        /// The function.
        name: FunctionName,
        /// The number of concurrent executions to reserve, or `None` to remove the reservation.
        reserved: Option<u32>,
    },
    /// Changes a function's tags. The reply is the function.
    TagFunction {
        /// The owner.
        account: AccountId,
        /// The function.
        name: FunctionName,
        /// Tags to set.
        set: BTreeMap<String, String>,
        /// Tags to remove.
        remove: Vec<String>,
    },
    /// Creates or updates a function, and then publishes a version of it. The reply is the same as
    /// for the inner request `first`.
    ThenPublish {
        /// The request to apply before publishing: `CreateFunction` or `UpdateFunctionCode`.
        first: Box<Self>,
    },
    /// Changes a function's versions, aliases or provisioned concurrency. The reply is
    /// [`ControlReply::Function`].
    ChangeVersions {
        /// The owner.
        account: AccountId,
        /// The function.
        name: FunctionName,
        change: VersionChange,
    },
    /// Changes a function's settings other than code and configuration, such as its resource policy
    /// or URL. The reply is [`ControlReply::Function`].
    ChangeAttached {
        /// The owner.
        account: AccountId,
        /// The function.
        name: FunctionName,
        change: Box<FunctionSettingsChange>,
    },
    /// Applies a transaction to the document store. The reply is [`ControlReply::Transacted`].
    Transact {
        /// The checks and writes.
        transaction: Transaction,
    },
    /// Applies a function write and a document transaction together. The function write is applied
    /// only if the transaction's checks pass, and the transaction's writes only if the function
    /// write is accepted. The reply is that of `first`, or [`ControlReply::Transacted`] with the
    /// check that failed.
    WithDocuments {
        /// The function write.
        first: Box<Self>,
        /// The checks and writes.
        transaction: Transaction,
    },
    /// Copies a capacity provider's current worker selector into the functions that reference the
    /// provider. The reply is [`ControlReply::Done`].
    PlaceFunctions {
        /// The owner.
        account: AccountId,
        /// The provider and its selector.
        placement: WorkerPlacement,
    },
    /// Lists the function versions that reference an ARN, such as that of a capacity provider. They
    /// are sorted by function, with `$LATEST` first. The reply is [`ControlReply::Dependents`].
    ListDependents {
        /// The owner.
        account: AccountId,
        /// The ARN of the referenced resource.
        arn: String,
        /// The pagination cursor: only versions after this function and version are listed.
        after: Option<(FunctionName, Version)>,
        /// The maximum number of versions.
        limit: usize,
    },
    /// Reads documents, with a linearizable read. The reply is [`ControlReply::Documents`].
    QueryDocuments {
        /// The owner.
        account: AccountId,
        /// The documents to read.
        query: DocumentQuery,
    },
    /// Returns the status of a function's provisioned concurrency, based on the reports that
    /// workers have sent to the leader. The reply is [`ControlReply::Provisioned`].
    GetProvisioned {
        /// The owner.
        account: AccountId,
        /// The function.
        name: FunctionName,
    },
    /// Returns limits and usage of an account. The reply is [`ControlReply::Account`].
    GetAccount { account: AccountId },
    /// Returns the state of the cluster. The reply is [`ControlReply::Cluster`].
    ClusterStatus,
    /// Asks the leader which reserved concurrency lacks memory. The reply is
    /// [`ControlReply::UnbackedReservations`].
    ListUnbackedReservations {
        /// The owner. `None` stands for all accounts.
        account: Option<AccountId>,
    },
}

/// A change of a function's versions, aliases or provisioned concurrency. This type is serialized
/// into the Raft log, so variants and fields may be added, but never removed or given another
/// meaning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VersionChange {
    /// Publishes `$LATEST` as a new version, unless it is unchanged since the last published
    /// version.
    Publish {
        /// The expected digest of the code, in base64. The request is rejected for any other one.
        code_sha256: Option<String>,
        /// The description of the new version. If it is `None`, the function's description is used.
        description: Option<String>,
        /// The expected revision. The request is rejected for any other one.
        revision_id: Option<String>,
    },
    /// Creates or replaces `$LATEST.PUBLISHED`. The fields are those of [`Self::Publish`].
    PublishLatest {
        code_sha256: Option<String>,
        description: Option<String>,
        revision_id: Option<String>,
    },
    /// Deletes a version. Deleting a version that does not exist is not an error.
    Delete {
        /// The version's number.
        version: u64,
    },
    CreateAlias {
        /// The name, which must not be in use.
        alias: String,
        /// The version that the alias points to.
        version: Version,
        /// Free text.
        description: String,
        /// The share of the alias's invocations that goes to each additional version, by version
        /// number.
        weights: BTreeMap<u64, Weight>,
    },
    /// Updates the alias fields that the request sets.
    UpdateAlias {
        /// The alias's name.
        alias: String,
        /// The version that the alias points to.
        version: Option<Version>,
        /// Free text.
        description: Option<String>,
        /// The share of the alias's invocations that goes to each additional version, by version
        /// number.
        weights: Option<BTreeMap<u64, Weight>>,
        /// The expected revision. The request is rejected for any other one.
        revision_id: Option<String>,
    },
    /// Deletes an alias. Deleting an alias that does not exist is not an error.
    DeleteAlias {
        /// The alias's name.
        alias: String,
    },
    /// Sets the provisioned concurrency of a version: the number of sandboxes that are kept
    /// initialised.
    PutProvisioned {
        /// The version or alias.
        qualifier: Qualifier,
        /// The number of sandboxes.
        requested: u32,
    },
    /// Removes the provisioned concurrency.
    DeleteProvisioned {
        /// The version or alias.
        qualifier: Qualifier,
    },
    /// Sets the number of sandboxes that a published version may have.
    Scale {
        /// The version's number.
        version: u64,
        /// The limits; `None` sets no limit.
        scaling: Option<Scaling>,
    },
}

/// The reply to a [`ControlRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ControlReply {
    /// The function after the operation.
    Function(Box<Function>),
    /// A page of functions.
    Functions {
        functions: Vec<Function>,
        /// Whether more functions follow after this page.
        more: bool,
    },
    /// Versions of functions that reference an ARN.
    Dependents {
        /// The versions with their states.
        versions: Vec<(FunctionName, Version, State)>,
        /// Whether more versions follow after this page.
        more: bool,
    },
    /// The revision of all documents that the transaction wrote, or the check that failed.
    Transacted(Result<u64, Conflict>),
    /// A page of documents.
    Documents(Page),
    /// Provisioned concurrency.
    Provisioned {
        /// The function, with the requested provisioned concurrency.
        function: Box<Function>,
        /// The status of each version's provisioned concurrency.
        status: BTreeMap<u64, ProvisionedStatus>,
    },
    /// Account limits and usage.
    Account(AccountSummary),
    /// The state of the cluster.
    Cluster(ClusterSummary),
    /// The reservations that lack memory. `None` until a new leader has planned them.
    UnbackedReservations(Option<Vec<UnbackedReservation>>),
    /// A reply without contents.
    Done,
}

impl ControlReply {
    /// Returns only the variant's name, for logs and errors. The fields are left out because they
    /// may contain functions' environment variables.
    pub fn variant(&self) -> String {
        let shown = format!("{self:?}");
        shown.chars().take_while(|c| c.is_alphanumeric()).collect()
    }
}

/// Limits and usage of an account.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountSummary {
    /// Concurrent executions the account may have.
    pub concurrency_limit: u32,
    /// The part of the limit that is not reserved.
    pub unreserved: u32,
    /// Code storage the account may use, bytes.
    pub code_storage_limit_bytes: u64,
    /// Code storage that the account uses, bytes.
    pub code_bytes: u64,
    /// The number of functions of the account.
    pub functions: u64,
}

/// The cluster state as seen by the responding controller.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSummary {
    pub cluster_id: String,
    /// The leader's node id, if it is known.
    pub leader: Option<u64>,
    /// The Raft term.
    pub term: u64,
    /// The applied log index.
    pub applied: u64,
    pub nodes: Vec<NodeSummary>,
}

/// One node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSummary {
    pub id: u64,
    /// `controller`, `worker` or `gateway`.
    pub role: String,
    /// The address on which the node listens.
    pub addr: String,
    /// Whether the leader has heard from the node recently.
    pub alive: bool,
    /// The number of running sandboxes. Only workers report it.
    pub sandboxes: u32,
    /// The memory that is neither charged nor reserved, in MB. Only workers report it.
    pub free_memory_mib: u64,
    /// The total memory for sandboxes, in MB. Only workers report it.
    #[serde(default)]
    pub memory_mib: u64,
    /// The number of invocations in flight. Only workers report it.
    #[serde(default)]
    pub in_flight: u32,
    /// Whether the node is draining or about to drain: it finishes its current work and accepts no
    /// more.
    #[serde(default)]
    pub draining: bool,
    /// Milliseconds since the leader last heard from the node. `None` if the leader has not heard
    /// from it in the current Raft term, and for nodes that are not workers.
    #[serde(default)]
    pub silent_ms: Option<u64>,
    /// The Hearth release that the node runs, if it is known.
    #[serde(default)]
    pub release: String,
    /// The labels by which capacity providers select the node. Only workers have labels.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    /// The runtimes of the node. Only workers have them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runtimes: Option<crate::runtime::WorkerRuntimes>,
    /// The latest report of a worker that has a session with the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<Capacity>,
}
