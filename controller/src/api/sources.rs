//! Tracks which gateways read event sources. Each of them polls the leader for the list of all such
//! gateways, and derives from that list which event source mappings it serves.

use std::sync::Arc;

use hearth_core::ids::{MonotonicMs, NodeId};
use hearth_core::source_assignment::GatewayRoster;
use hearth_proto::internal::v1 as pb;
use parking_lot::Mutex;
use tonic::Status;

/// The gateways that have polled for event sources while this controller leads. Clones share the
/// list.
#[derive(Clone, Debug, Default)]
pub(crate) struct SourceReaders(Arc<Mutex<GatewayRoster>>);

impl SourceReaders {
    /// Records that a gateway polled in this term, and lists all polling gateways.
    pub(super) fn record_poll(
        &self,
        request: &pb::EventSourcesRequest,
        term: u64,
        now: MonotonicMs,
    ) -> Result<pb::EventSourcesReply, Status> {
        let mut gateways = self.0.lock();
        if !gateways.record_poll(term, NodeId(request.node_id), request.is_leaving, now) {
            return Err(Status::unavailable(
                "the leader has just started, and not all gateways have connected yet; try again",
            ));
        }
        let all = gateways.all();
        Ok(pb::EventSourcesReply {
            gateways: all.map(|id| id.0).collect(),
        })
    }
}
