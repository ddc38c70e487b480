//! Sends a leader's entries or heartbeats to one follower as messages of a stream, which cost much
//! less than a call each. The gRPC method is named after its first use.

use hearth_proto::internal::v1 as pb;
use hearth_proto::internal::v1::raft_peer_client::RaftPeerClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

#[derive(Debug)]
struct OpenStream {
    requests: mpsc::Sender<pb::AppendEntriesRequest>,
    replies: Streaming<pb::AppendEntriesReply>,
}

/// A stream of append requests to one follower. It opens at its first use.
#[derive(Debug, Default)]
pub(super) struct AppendStream {
    open: Option<OpenStream>,
}

impl AppendStream {
    /// Sends a request and returns its reply. After `None`, the caller sends it as a plain call.
    /// Dropping the future closes the stream, so a late reply never confirms a later request.
    // Harmless: after a failure, the plain call reports the error.
    pub(super) async fn send(
        &mut self,
        client: &mut RaftPeerClient<Channel>,
        request: pb::AppendEntriesRequest,
    ) -> Option<pb::AppendEntriesReply> {
        let mut open = match self.open.take() {
            Some(open) => {
                open.requests.try_send(request).ok()?;
                open
            }
            None => {
                let (requests, queued) = mpsc::channel(1);
                requests.try_send(request).ok()?;
                let opened = client.heartbeats(ReceiverStream::new(queued)).await;
                let replies = opened.ok()?.into_inner();
                OpenStream { requests, replies }
            }
        };
        let reply = open.replies.message().await.ok()??;
        self.open = Some(open);
        Some(reply)
    }
}
