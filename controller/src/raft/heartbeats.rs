//! Sends a leader's heartbeats to one follower as messages of a stream, which cost much less than
//! a call each.

use hearth_proto::internal::v1 as pb;
use hearth_proto::internal::v1::raft_peer_client::RaftPeerClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

/// The number of heartbeats after which a new stream is opened. A follower without streams is then
/// asked again, because it may have been upgraded.
const STREAM_HEARTBEATS: u32 = 100;

#[derive(Debug)]
struct OpenStream {
    requests: mpsc::Sender<pb::AppendEntriesRequest>,
    replies: Streaming<pb::AppendEntriesReply>,
}

/// The heartbeat stream to one follower. It opens at its first use.
#[derive(Debug, Default)]
pub(super) struct HeartbeatStream {
    open: Option<OpenStream>,
    /// Whether the follower runs an earlier release.
    is_unsupported: bool,
    sent: u32,
}

impl HeartbeatStream {
    /// Sends a heartbeat and returns its reply. After `None`, the caller sends it as a plain call.
    /// Dropping the future closes the stream, so a late reply never confirms a later heartbeat.
    pub(super) async fn send(
        &mut self,
        client: &mut RaftPeerClient<Channel>,
        heartbeat: pb::AppendEntriesRequest,
    ) -> Option<pb::AppendEntriesReply> {
        if self.sent == STREAM_HEARTBEATS {
            *self = Self::default();
        }
        self.sent += 1;
        let mut open = match self.open.take() {
            Some(open) => {
                open.requests.try_send(heartbeat).ok()?;
                open
            }
            None if self.is_unsupported => return None,
            None => {
                let (requests, queued) = mpsc::channel(1);
                requests.try_send(heartbeat).ok()?;
                let opened = client.heartbeats(ReceiverStream::new(queued)).await;
                let note =
                    |status: &Status| self.is_unsupported = status.code() == Code::Unimplemented;
                let replies = opened.inspect_err(note).ok()?.into_inner();
                OpenStream { requests, replies }
            }
        };
        let reply = open.replies.message().await.ok()??;
        self.open = Some(open);
        Some(reply)
    }
}
