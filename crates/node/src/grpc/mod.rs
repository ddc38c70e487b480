//! gRPC between nodes: one way to open a channel, one way to serve, and what every call needs
//! (cluster check, deadline, bounded retry).
//!
//! Services and messages are in `hearth-proto`. The map from errors to codes is in
//! `proto/src/status.rs`. This module itself returns a code only for an exceeded deadline, a peer
//! of another cluster and a caller without permission.

mod channel;
mod claim;
mod cluster;
mod gathered;
mod retry;
mod server;

use std::future::Future;
use std::time::Duration;

use tonic::Status;

pub use channel::{ChannelError, ChannelOptions, ClusterChannel, channel};
pub use claim::check_claim;
pub use cluster::{
    AddClusterId, CLUSTER_ID_HEADER, CheckClusterId, CheckClusterIdLayer, ClusterIdError,
    ClusterIdentity,
};
pub use gathered::BatchingStream;
pub use retry::{Backoff, retry};
pub use server::{ClusterRouter, ClusterServer, ServeError, ServerOptions, serve, server};

/// The largest HTTP/2 frame, in bytes. Each frame is one write, and a chunk of a payload fits into
/// one. The default is 16 KiB.
pub(crate) const FRAME_MAX_BYTES: u32 = 128 << 10;

/// Cancels a call that takes longer than `limit`. The caller does not learn how much of the work
/// was done by then.
pub async fn with_deadline<T>(
    call: impl Future<Output = Result<T, Status>>,
    limit: Duration,
) -> Result<T, Status> {
    match tokio::time::timeout(limit, call).await {
        Ok(response) => response.map_err(with_root_cause),
        Err(_) => Err(Status::deadline_exceeded(format!(
            "no answer within {} ms",
            limit.as_millis()
        ))),
    }
}

/// Adds the innermost cause to the message of a status. tonic only says `transport error` for every
/// problem with a connection. The innermost cause names the problem, such as a rejected certificate
/// or a refused connection.
pub fn with_root_cause(status: Status) -> Status {
    let mut cause = std::error::Error::source(&status);
    let mut innermost = None;
    while let Some(error) = cause {
        innermost = Some(error.to_string());
        cause = error.source();
    }
    match innermost {
        Some(reason) if !status.message().contains(&reason) => {
            let message = format!("{}: {reason}", status.message());
            let (details, metadata) = (status.details().to_vec(), status.metadata().clone());
            Status::with_details_and_metadata(status.code(), message, details.into(), metadata)
        }
        _ => status,
    }
}

/// Returns the size of a window or frame in HTTP/2's type.
fn window(size: crate::config::HumanSize) -> u32 {
    // RFC 9113, 6.9.1: a window must not exceed 2^31-1.
    const MAX: u32 = (1 << 31) - 1;
    u32::try_from(size.0).unwrap_or(MAX).min(MAX)
}

#[cfg(test)]
mod tests;
