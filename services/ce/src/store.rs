//! Access to the usage data, which workers store. A gateway writes its own counts to one worker,
//! and reads query all workers and their uploaded segments.
//!
//! Without workers, as in tests, the usage stays in the node's memory.

use std::time::Duration;

use hearth_cloudwatch::{Client, QueryKind, may_store, query_all, with_deadline, workers};
use hearth_core::ids::NodeId;
use hearth_core::usage::{Query, UsageRecord, merge};
use hearth_kit::{BackgroundTaskFuture, Context, Error, UsageBuffer};
use hearth_proto::internal::v1 as pb;
use tracing::{info, warn};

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
    let unbilled: &UsageBuffer = cx.part();
    let mut pending = unbilled.take();
    for (id, mut client) in workers(cx).unwrap_or_default() {
        let is_allowed = |used: &UsageRecord| may_store(cx, id, Some(&used.account));
        let (allowed, rest): (Vec<_>, Vec<_>) = pending.into_iter().partition(is_allowed);
        pending = rest;
        let mut is_responding = true;
        for part in allowed.chunks(PART) {
            // After one batch fails, do not wait for the same unresponsive worker again.
            is_responding = is_responding && send(cx, id, &mut client, part).await;
            if !is_responding {
                pending.extend_from_slice(part);
            }
        }
    }
    if pending.is_empty() {
        return true;
    }
    warn!("no worker accepted this gateway's usage records: they are lost if it exits now");
    for used in pending {
        unbilled.add(used);
    }
    false
}

/// Sends usage to a worker, and returns whether the worker accepted it.
async fn send(cx: &Context, worker: NodeId, client: &mut Client, part: &[UsageRecord]) -> bool {
    let used = serde_json::to_vec(part).expect("usage has only strings and numbers");
    let request = pb::AddUsageRequest {
        records: used.into(),
    };
    let response = with_deadline(cx, client.add_usage(request)).await;
    let response =
        response.inspect_err(|status| info!(%worker, %status, "a worker did not accept usage"));
    response.is_ok()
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
    let account = query.account.as_ref();
    let Some(all) = query_all::<UsageRecord>(cx, account, QueryKind::Usage, query).await? else {
        return Ok((query.select(cx.part::<UsageBuffer>().all()), true));
    };
    if all.is_too_large {
        let text = "The response is too large. Use a shorter time period or MONTHLY granularity.";
        return Err(invalid(text));
    }
    Ok((merge(all.found), is_written && all.is_complete))
}
