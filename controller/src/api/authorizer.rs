//! Authorizes a worker's calls by its assignment. The rules are in `state::assignment`. Callers of
//! other roles are restricted only by the access table, and without TLS no caller is known.

use hearth_core::ids::{AccountId, Digest, NodeId};
use hearth_core::vpc::InterfaceSpec;
use hearth_node::net::{Caller, Peer};
use hearth_node::tls::NodeRole;
use tonic::{Request, Status};

use crate::machine::ReplicatedState;
use crate::raft::Consensus;

/// Returns the id in the caller's certificate, if the caller is a worker.
pub(crate) fn calling_worker<T>(request: &Request<T>) -> Option<NodeId> {
    match &request.extensions().get::<Peer>()?.caller {
        Caller::Node(name) if name.role == NodeRole::Worker => Some(NodeId(name.id)),
        Caller::Node(_) | Caller::Joining | Caller::Unknown => None,
    }
}

/// The thing that a worker asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WorkerAccess<'a> {
    /// The rules of log groups. A worker needs them for all logs on its disk, also for those from
    /// before it was reserved.
    LogGroups,
    /// An upload of an account's logs, metrics or usage.
    Upload(&'a AccountId),
    Blob(Digest),
    Interface(&'a InterfaceSpec),
}

impl WorkerAccess<'_> {
    fn is_allowed(self, machine: &ReplicatedState, worker: NodeId) -> bool {
        let assignment = machine.state().assignment(worker);
        let mut versions = machine.versions();
        match self {
            Self::LogGroups => assignment.is_some(),
            Self::Upload(account) => assignment.is_some_and(|own| own.allows_records(account)),
            Self::Blob(digest) => {
                assignment.is_some_and(|own| versions.any(|(f, v)| own.allows_code(f, v, digest)))
                    || machine.state().is_runtime_part(digest)
            }
            Self::Interface(spec) => assignment
                .is_some_and(|own| versions.any(|(f, v)| own.allows_interface(f, v, spec))),
        }
    }

    fn denial(self) -> &'static str {
        match self {
            Self::LogGroups => "is not registered",
            Self::Upload(_) => "is not registered, or is reserved for other accounts",
            Self::Blob(_) => "runs no function with this code",
            Self::Interface(_) => "runs no function in these subnets and security groups",
        }
    }
}

/// Checks that `worker` may have this access. `None` is the result of [`calling_worker`] for other
/// callers.
pub(crate) async fn authorize(
    consensus: &Consensus<ReplicatedState>,
    worker: Option<NodeId>,
    access: WorkerAccess<'_>,
) -> Result<(), Status> {
    let Some(worker) = worker else {
        return Ok(());
    };
    if consensus.read(|m| access.is_allowed(m, worker)) {
        return Ok(());
    }
    // The worker may know of a change that this controller has not applied yet.
    let caught_up = consensus.read_index().await;
    caught_up.map_err(|error| Status::unavailable(error.to_string()))?;
    if consensus.read(|m| access.is_allowed(m, worker)) {
        return Ok(());
    }
    let denial = access.denial();
    Err(Status::permission_denied(format!(
        "worker {worker} {denial}"
    )))
}
