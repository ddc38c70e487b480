//! Draining a controller. A draining controller does not lead: it transfers leadership as soon as
//! it gets it. It still votes and keeps its copy of all data, so draining does not reduce safety.

use std::time::Duration;

use hearth_core::ids::NodeId;
use tokio_util::sync::CancellationToken;

use crate::machine::ReplicatedState;
use crate::raft::Consensus;
use crate::state::command::ClusterRole;

/// Interval at which a draining controller checks whether it leads and must transfer leadership. It
/// is also the pause after a failed transfer.
const EVERY: Duration = Duration::from_millis(500);

/// Transfers leadership away whenever this controller leads while it is draining. Runs until `stop`
/// is cancelled.
pub(crate) async fn run(consensus: Consensus<ReplicatedState>, stop: CancellationToken) {
    let local_id = NodeId(consensus.node_id());
    let (mut changes, mut is_wanted) = (consensus.watch_changes(), true);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = changes.next_check(EVERY, is_wanted) => {}
        }
        let nodes_are_left = || {
            let voters = consensus.members().voters;
            consensus.read(|m| {
                let nodes = &m.state().nodes;
                let is_free =
                    |id: &u64| !nodes.is_drain_requested(ClusterRole::Controller, NodeId(*id));
                voters.keys().any(is_free)
            })
        };
        is_wanted = consensus.read(|m| {
            m.state()
                .nodes
                .is_drain_requested(ClusterRole::Controller, local_id)
        });
        // Keep the leadership if all other controllers are draining too, because one of them has to
        // lead.
        if is_wanted && consensus.leadership().is_leader && nodes_are_left() {
            tracing::info!("the leadership is handed over: the operator drains this controller");
            consensus.hand_over().await;
        }
    }
}
