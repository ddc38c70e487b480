//! The Raft timers of a node: a leader's heartbeat timer, and a follower's election timeout.
//!
//! A leader does not use openraft's heartbeat timer, to save CPU time while it is idle. Its own
//! timer slows down in an idle group. It also fires together with the timers of the controller's
//! other Raft groups.

use std::sync::Arc;

use hearth_node::clock::{SharedClock, next_multiple};

use super::consensus::ConsensusInner;
use super::machine::Machine;
use crate::rules::election::heartbeat_interval_ms;

/// Runs the timers of this node's role until the node stops.
pub(super) async fn run<M: Machine>(inner: Arc<ConsensusInner<M>>, clock: SharedClock) {
    let mut leadership = inner.signals.leadership.clone();
    loop {
        let is_leader = leadership.borrow_and_update().is_leader;
        tokio::select! {
            () = inner.stop.cancelled() => return,
            changed = leadership.changed() => if changed.is_err() {
                return;
            },
            () = lead(&inner, &clock), if is_leader => return,
            // Postpone elections beyond openraft's own timeout if heartbeats of a healthy leader
            // were recently delayed.
            () = inner.measurements.gate_elections(|may| allow_elections(&inner, may)), if !is_leader => {}
        }
    }
}

fn allow_elections<M: Machine>(inner: &ConsensusInner<M>, may_elect: bool) {
    inner.raft.runtime_config().elect(may_elect);
    if may_elect && inner.signals.leadership.borrow().leader.is_some() {
        inner.signals.leader_silent.notify_one();
    }
}

/// Sends heartbeats until Raft stops. The first is sent immediately, because the term's first entry
/// has to wait for a disk flush, and a follower that has not heard from the new leader might start
/// an election in that time. A leader without followers sleeps.
async fn lead<M: Machine>(inner: &ConsensusInner<M>, clock: &SharedClock) {
    // A leader campaigns only if its leadership transfer has timed out. It serves nothing until then.
    inner.raft.runtime_config().elect(true);
    let lease_ms = u64::try_from(inner.limits.lease.as_millis()).unwrap_or(u64::MAX);
    let (mut applied, mut members) = (inner.cell.applied(), inner.signals.members.clone());
    let mut quiet_ms = 0;
    while members
        .wait_for(|ids| ids.iter().any(|id| *id != inner.peers.node_id))
        .await
        .is_ok()
        && inner.raft.trigger().heartbeat().await.is_ok()
    {
        if applied.borrow_and_update().has_changed() {
            quiet_ms = 0;
        }
        let interval_ms = heartbeat_interval_ms(inner.limits.heartbeat_ms, lease_ms, quiet_ms);
        next_multiple(clock, interval_ms).await;
        quiet_ms += interval_ms;
    }
}
