//! The leaders of the Raft groups, as far as this gateway knows them. Each response to a batch names
//! the leader, and a batch that goes there saves a hop. Any controller can still serve it.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use hearth_proto::internal::v1 as pb;

/// The response to one request of a batch.
#[derive(Debug)]
pub(crate) struct BatchResponse<T> {
    /// `None` if the request had no effect, and needs a call of its own.
    pub(crate) result: Option<T>,
    pub(crate) leader: Arc<pb::GroupLeader>,
}

impl<T> BatchResponse<T> {
    /// Returns the responses to `count` requests, from the outcome of their call.
    pub(crate) fn for_each_request(
        count: usize,
        reply: Result<(Vec<Option<T>>, Option<pb::GroupLeader>), tonic::Status>,
    ) -> Result<Vec<Self>, tonic::Status> {
        use tonic::Code::{PermissionDenied, Unimplemented};
        let (results, leader) = match reply {
            // A controller of an earlier release does not know the method.
            Err(status) if matches!(status.code(), Unimplemented | PermissionDenied) => {
                tracing::warn!(
                    error = %status,
                    "a controller rejects batches, which is normal only during an upgrade; requests are sent one by one"
                );
                (Vec::from_iter((0..count).map(|_| None)), None)
            }
            reply => reply?,
        };
        let leader = Arc::new(leader.unwrap_or_default());
        let response = |result| Self {
            result,
            leader: Arc::clone(&leader),
        };
        Ok(results.into_iter().map(response).collect())
    }
}

/// The position of a group's leader among the known controllers. It may be out of date.
#[derive(Debug)]
pub(crate) struct LeaderHint(AtomicUsize);

impl Default for LeaderHint {
    fn default() -> Self {
        Self(AtomicUsize::new(usize::MAX))
    }
}

impl LeaderHint {
    /// Returns the position. It is out of range until a leader is known.
    pub(crate) fn get(&self) -> usize {
        self.0.load(Relaxed)
    }

    pub(crate) fn set(&self, position: usize) {
        self.0.store(position, Relaxed);
    }
}
