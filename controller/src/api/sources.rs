//! The readers of event sources: the gateways that ask the leader for work. Each gateway finds its
//! own mappings by the list that the leader gives.

use std::sync::{Arc, Mutex, PoisonError};

use hearth_core::ids::{MonotonicMs, NodeId};
use hearth_core::source_assignment::GatewayRoster;
use hearth_proto::internal::v1 as pb;
use tonic::Status;

/// The gateways that ask for sources, while this controller leads. Clones share them.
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
        let mut gateways = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !gateways.record_poll(term, NodeId(request.node_id), request.leaves, now) {
            return Err(Status::unavailable(
                "the leader is new and does not know all gateways yet",
            ));
        }
        let all = gateways.all();
        Ok(pb::EventSourcesReply {
            gateways: all.map(|id| id.0).collect(),
        })
    }
}
