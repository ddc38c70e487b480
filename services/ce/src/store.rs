//! Access to the usage data, which workers store. A gateway writes its own counts to one worker,
//! and reads query all workers and their uploaded segments.
//!
//! Without workers, as in tests, the usage stays in the node's memory.

use std::time::Duration;

use hearth_cloudwatch::{Client, QueryKind, query_all, with_deadline, workers};
use hearth_core::ids::NodeId;
use hearth_core::usage::{Query, UsageRecord, merge};
use hearth_kit::{BackgroundTaskFuture, Context, Error, UsageBuffer};
use hearth_proto::internal::v1 as pb;
use tracing::{debug, warn};

use crate::invalid;

/// The interval between writes of this gateway's counts.
const WRITE_EVERY: Duration = Duration::from_secs(1);
/// The time until the next write if no worker accepts the usage.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// The maximum number of usage amounts per message.
const PART: usize = 5_000;

/// Writes the usage that this gateway has counted. Returns whether workers have all of it now. The
/// rest is kept for the next time.
pub async fn write(cx: &Context) -> bool {
    let workers = workers(cx).unwrap_or_default();
    let unbilled: &UsageBuffer = cx.part();
    let mut is_written = true;
    for part in unbilled.take().chunks(PART) {
        // After one batch fails, put the remaining batches back without sending them, to avoid
        // waiting for the same unresponsive workers again.
        is_written = is_written && send(cx, &workers, part).await;
        if !is_written {
            part.iter().for_each(|used| unbilled.add(used.clone()));
        }
    }
    is_written
}

/// Sends usage to the first worker that accepts it.
async fn send(cx: &Context, workers: &[(NodeId, Client)], part: &[UsageRecord]) -> bool {
    // Usage always serializes to JSON.
    let used = serde_json::to_vec(part).unwrap_or_default();
    let request = pb::AddUsageRequest { used: used.into() };
    for (id, client) in workers {
        let mut client = client.clone();
        match with_deadline(cx, client.add_usage(request.clone())).await {
            Ok(_) => return true,
            Err(status) => debug!(worker = %id, %status, "a worker took no usage"),
        }
    }
    warn!("no worker takes the usage of this gateway: it is lost if the gateway ends now");
    false
}

/// Periodically writes this gateway's usage.
pub(crate) fn write_periodically(cx: Context) -> BackgroundTaskFuture {
    Box::pin(async move {
        loop {
            let pause = if write(&cx).await {
                WRITE_EVERY
            } else {
                RETRY_AFTER
            };
            cx.platform.tick(pause).await;
        }
    })
}

/// Returns the usage that matches a query, and whether it is complete, i.e. each worker has
/// responded or its uploads were read.
pub(crate) async fn read(cx: &Context, query: &Query) -> Result<(Vec<UsageRecord>, bool), Error> {
    // Usage that is still buffered locally is left out. A worker may be receiving it right now, and
    // it would then count twice.
    let is_written = workers(cx).is_none() || write(cx).await;
    let Some(all) = query_all::<UsageRecord>(cx, QueryKind::Usage, query).await? else {
        return Ok((query.select(cx.part::<UsageBuffer>().all()), true));
    };
    if all.is_too_large {
        let text = "The response is too large. Request a shorter time, or for months.";
        return Err(invalid(text));
    }
    Ok((merge(all.found), is_written && all.is_complete))
}
