//! The timers of a node: the heartbeats of a leader, and the time from which a follower asks for
//! votes.
//!
//! openraft checks both by a tick every 20 ms. A controller is a node of five groups, and these
//! ticks were most of its CPU time without load. So the tick runs only while this node may ask for
//! votes, and a leader has a timer of its own.

use std::sync::Arc;

use hearth_node::clock::{SharedClock, next_multiple};

use super::consensus::ConsensusInner;
use super::machine::Machine;
use crate::rules::election::HEARTBEAT_MS;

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
            // This delays votes if the node recently missed heartbeats of a healthy leader.
            // openraft alone would wait for a shorter time.
            () = inner.measurements.gate_elections(|may| allow_elections(&inner, may)), if !is_leader => {}
        }
    }
}

fn allow_elections<M: Machine>(inner: &ConsensusInner<M>, may_elect: bool) {
    let config = inner.raft.runtime_config();
    config.elect(may_elect);
    config.tick(may_elect);
}

/// Sends heartbeats until Raft stops. The first one is sent immediately: the first entry of a term
/// waits for a disk, and a follower that knows no leader may ask for votes meanwhile.
async fn lead<M: Machine>(inner: &ConsensusInner<M>, clock: &SharedClock) {
    allow_elections(inner, false);
    while inner.raft.trigger().heartbeat().await.is_ok() {
        next_multiple(clock, HEARTBEAT_MS).await;
    }
}
