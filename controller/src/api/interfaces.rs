//! Creates and deletes the network interfaces that workers have in private networks (VPCs). The
//! rules are in `hearth_core::vpc`. Any controller serves these calls, and commits the changes
//! through the Raft log.

use hearth_core::ids::NodeId;
use hearth_core::store::Transaction;
use hearth_core::vpc::{self, InterfaceSpec, InterfacesReply, InterfacesRequest};
use hearth_proto::internal::v1 as pb;
use tonic::Status;

use super::authorizer::{WorkerAccess, authorize};
use crate::machine::ReplicatedState;
use crate::raft::Consensus;
use crate::state::command::Command;

/// Maximum transaction attempts to create one interface. An attempt fails when another worker has
/// just taken IP addresses in the same subnet.
const ATTEMPTS: usize = 16;
/// Maximum number of interfaces that one call deletes. The worker asks again to delete the rest.
const CLOSED_MAX: usize = 16;

type MetadataLog = Consensus<ReplicatedState>;

/// Applies the changes that a worker requests, and returns all its interfaces.
pub(super) async fn sync_interfaces(
    log: &MetadataLog,
    caller: Option<NodeId>,
    call: pb::InterfacesRequest,
) -> Result<pb::InterfacesReply, Status> {
    let worker = NodeId(call.node_id);
    let request: InterfacesRequest = serde_json::from_slice(&call.request)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    for (account, id) in request.close.iter().take(CLOSED_MAX) {
        commit(log, vpc::close(worker, account, id)).await?;
    }
    // Catch up with the leader first, so that a partitioned controller does not respond with stale
    // firewall rules.
    catch_up(log).await?;
    let rejection = match &request.open {
        Some(requested) => {
            authorize(log, caller, WorkerAccess::Interface(requested)).await?;
            open(log, worker, requested).await?.err()
        }
        None => None,
    };
    let reply = log.read(|machine| InterfacesReply {
        interfaces: vpc::assigned(&machine.state().documents, worker),
        refusal: rejection,
    });
    let reply = serde_json::to_vec(&reply).map_err(|error| Status::internal(error.to_string()))?;
    Ok(pb::InterfacesReply {
        reply: reply.into(),
    })
}

/// Deletes all interfaces of a worker that is dead.
pub(super) async fn close_all(log: &MetadataLog, worker: NodeId) -> Result<(), Status> {
    for one in log.read(|machine| vpc::assigned(&machine.state().documents, worker)) {
        commit(log, vpc::close(worker, &one.account, &one.interface.id)).await?;
    }
    Ok(())
}

/// Creates an interface, and waits until it is in this controller's state. The inner error is the
/// reason why the interface was rejected.
async fn open(
    log: &MetadataLog,
    worker: NodeId,
    requested: &InterfaceSpec,
) -> Result<Result<(), String>, Status> {
    for _ in 0..ATTEMPTS {
        let planned = log.read(|machine| {
            let state = machine.state();
            let is_member = |id| id == worker || state.nodes.worker(id).is_some();
            vpc::open(&state.documents, worker, requested, is_member)
        });
        match planned {
            Ok(Some(transaction)) => commit(log, transaction).await?,
            Ok(None) => return Ok(Ok(())),
            Err(rejection) => return Ok(Err(rejection)),
        }
        catch_up(log).await?;
    }
    Err(Status::aborted(
        "other workers allocated the same IP addresses; try again",
    ))
}

/// Commits a transaction. Success does not mean that its checks held: the caller must read the
/// state to find out.
async fn commit(log: &MetadataLog, transaction: Transaction) -> Result<(), Status> {
    let committed = log.commit(&Command::Transact { transaction }).await;
    committed.map(drop).map_err(unavailable)
}

async fn catch_up(log: &MetadataLog) -> Result<(), Status> {
    log.read_index().await.map(drop).map_err(unavailable)
}

fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}
