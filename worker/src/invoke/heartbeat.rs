//! The heartbeats to one gateway, and the lease that their responses grant. Without a lease the
//! worker starts no invocation of that gateway, because the gateway may have reassigned it to
//! another worker. The rule is in `hearth_core::worker_health`.

use std::time::Duration;

use hearth_core::ids::MonotonicMs;
use hearth_core::worker_health::{HEARTBEAT_MS, HeartbeatInterval, Lease};
use hearth_link::Transport;
use hearth_node::clock::tick;
use hearth_proto::internal::v1 as pb;
use parking_lot::{Mutex, MutexGuard};
use pb::worker_frame::Frame;

use super::outbox::Outbox;
use crate::pool::Engine;

pub(super) fn send_heartbeat(engine: &Engine, outbox: &Outbox) {
    let sent_at_ms = engine.node_env.clock.monotonic_ms();
    outbox.send_frame(Frame::Heartbeat(pb::StreamHeartbeat { sent_at_ms }));
}

/// Sends heartbeats for as long as the stream lives, at the gateway's interval.
pub(super) async fn send(engine: &Engine, outbox: &Outbox, lease: &HeartbeatLease) {
    loop {
        match lease.until_next() {
            // One wake-up serves all gateways. The longer intervals of a large cluster stay spread.
            pause if pause == Duration::from_millis(HEARTBEAT_MS) => {
                tick(&engine.node_env.clock, pause).await
            }
            pause => tokio::time::sleep(pause).await,
        }
        // If the gateway does not read, more heartbeats would only fill the queue.
        if outbox.is_read() {
            send_heartbeat(engine, outbox);
        }
    }
}

/// The heartbeat interval that one gateway requests, and the lease granted by its responses.
#[derive(Debug)]
pub(super) struct HeartbeatLease(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// False for a gateway in this process, which cannot run while this worker is paused.
    is_lease_needed: bool,
    lease: Lease,
    interval: HeartbeatInterval,
}

impl HeartbeatLease {
    pub(super) fn new(transport: Transport) -> Self {
        Self(Mutex::new(State {
            is_lease_needed: transport != Transport::InProcess,
            ..State::default()
        }))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    fn until_next(&self) -> Duration {
        Duration::from_millis(self.lock().interval.interval_ms)
    }

    /// Handles the gateway's response to a heartbeat.
    pub(super) fn on_response(&self, response: &pb::HeartbeatReply) {
        let mut state = self.lock();
        state.interval = HeartbeatInterval::requested(response.interval_ms);
        let interval = state.interval;
        state
            .lease
            .on_reply(MonotonicMs(response.sent_at_ms), interval);
    }

    /// Whether an invocation can start.
    pub(super) fn allows_invocation(&self, now_ms: u64) -> bool {
        let state = self.lock();
        !state.is_lease_needed || state.lease.holds(MonotonicMs(now_ms))
    }
}

#[cfg(test)]
mod tests {
    use hearth_core::worker_health::LEASE_MS;

    use super::*;

    fn heartbeat_response(sent_at_ms: u64, interval_ms: u64) -> pb::HeartbeatReply {
        pb::HeartbeatReply {
            sent_at_ms,
            interval_ms,
        }
    }

    #[test]
    fn a_lease_lasts_from_the_newest_response_to_a_heartbeat() {
        assert!(HeartbeatLease::new(Transport::InProcess).allows_invocation(9_999));
        let lease = HeartbeatLease::new(Transport::Network);
        assert!(!lease.allows_invocation(0), "no answer yet");
        lease.on_response(&heartbeat_response(1_000, 0));
        lease.on_response(&heartbeat_response(900, 0));
        assert!(lease.allows_invocation(1_000 + LEASE_MS - 1));
        assert!(!lease.allows_invocation(1_000 + LEASE_MS));
    }

    #[test]
    fn longer_heartbeat_intervals_give_longer_leases() {
        let lease = HeartbeatLease::new(Transport::Network);
        lease.on_response(&heartbeat_response(0, 500));
        assert_eq!(lease.lock().interval.interval_ms, 500);
        assert!(lease.allows_invocation(1_999) && !lease.allows_invocation(2_000));
    }
}
