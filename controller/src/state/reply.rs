//! The two results of applying a command: the reply for the proposer, and the effects, which tell
//! the local node what changed in the catalog. Followers need the effects too, because every
//! controller serves the catalog.

use hearth_core::Error;
use hearth_core::function::Function;
use hearth_core::ids::{AccountId, NodeId};
use hearth_core::name::FunctionName;
use hearth_core::permits::{GrantError, GrantOutcome};
use hearth_core::store::{Conflict, Key};
use serde::{Deserialize, Serialize};

/// The reply to a command. The reply travels as JSON from the leader to the controller that asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The function after the command.
    Function(Box<Function>),
    /// The result of a transaction: the new revision of the documents that it wrote, or the check
    /// that failed.
    Transacted(Result<u64, Conflict>),
    /// The result of each grant change, in the order of the command.
    Grants(Vec<Result<GrantOutcome, GrantError>>),
    /// The command was executed, or it had no effect. There is no result.
    Done,
    /// The command was rejected and changed nothing.
    Refused(Error),
    /// The command was ignored because its sender is out of date: an older incarnation of a worker,
    /// or the leader of an older term.
    Superseded,
    /// This controller is older than the proposer and does not know the command.
    Unreadable,
}

/// A part of the catalog that a command changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// A function was created, changed or deleted.
    Function(AccountId, FunctionName),
    /// A document was created, changed or deleted.
    Document(AccountId, Key),
    /// A worker appeared, changed or disappeared.
    Worker(NodeId),
    /// The operator wants a gateway or a controller to drain, or to stop draining.
    Drain,
}
