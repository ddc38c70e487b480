//! DescribeLogStreams.

use std::collections::BTreeMap;

use hearth_aws_protocol::ApiError;
use hearth_kit::Context;
use hearth_logstore::page::{DescribeEntry, DescribeQuery, DescribeRequest, OrderBy, TokenScope};

use super::errors::from_core;
use super::groups::signed;
use super::workers::WorkerLogStream;
use super::{group_arn, named_group, put, settings};
use crate::{DescribeLogStreamsRequest, DescribeLogStreamsResponse, LogStream};

impl DescribeEntry for WorkerLogStream {
    fn name(&self) -> &str {
        self.name.as_str()
    }
    fn last_event_ms(&self) -> Option<u64> {
        Some(self.last_event_ms)
    }
}

/// Deduplicates streams. A stream on several workers spans from its first event to its last.
fn merged(found: Vec<WorkerLogStream>) -> Vec<WorkerLogStream> {
    let mut by_name = BTreeMap::<_, WorkerLogStream>::new();
    for stream in found {
        let Some(known) = by_name.get_mut(&stream.name) else {
            by_name.insert(stream.name.clone(), stream);
            continue;
        };
        known.first_event_ms = known.first_event_ms.min(stream.first_event_ms);
        known.last_event_ms = known.last_event_ms.max(stream.last_event_ms);
        known.last_ingested_ms = known.last_ingested_ms.max(stream.last_ingested_ms);
    }
    by_name.into_values().collect()
}

pub(super) async fn describe(
    cx: &Context,
    input: DescribeLogStreamsRequest,
) -> Result<DescribeLogStreamsResponse, ApiError> {
    let name = named_group(
        cx,
        input.log_group_name.as_deref(),
        input.log_group_identifier.as_deref(),
    )?;
    let prefix = input.log_stream_name_prefix.as_deref();
    let request = DescribeRequest {
        prefix,
        pattern: None,
        order: OrderBy::parse(input.order_by.as_deref()).map_err(from_core)?,
        is_descending: input.descending.unwrap_or_default(),
        token: input.next_token.as_deref(),
        limit: input.limit.map(i64::from),
    };
    let query = DescribeQuery::new(TokenScope::group(&name), &request).map_err(from_core)?;
    let group = settings::group(cx, name).await?;
    let prefix = prefix.unwrap_or_default();
    let found = group.streams(cx, prefix).await?.into_listed()?;
    let created = put::created_streams(cx, &group, prefix).await?;
    if found.is_empty() && created.is_empty() {
        group.check(cx).await?;
    }
    let mut streams = merged(found);
    let expired_ms = group.expired(cx).timestamp_ms();
    streams.retain(|stream| stream.last_event_ms >= expired_ms);
    for (name, created) in created {
        if !streams.iter().any(|stream| stream.name == name) {
            streams.push(WorkerLogStream {
                name,
                first_event_ms: created.0,
                last_event_ms: 0,
                last_ingested_ms: 0,
            });
        }
    }
    let page = query.page(&streams);
    let arn = group_arn(cx, group.name);
    // A stream without events has only a creation time.
    let time = |stream: &WorkerLogStream, ms| (stream.last_event_ms > 0).then(|| signed(ms));
    let document = |stream: &&WorkerLogStream| LogStream {
        log_stream_name: Some(stream.name.to_string()),
        creation_time: Some(signed(stream.first_event_ms)),
        first_event_timestamp: time(stream, stream.first_event_ms),
        last_event_timestamp: time(stream, stream.last_event_ms),
        last_ingestion_time: time(stream, stream.last_ingested_ms),
        arn: Some(arn.clone().with_stream(stream.name.clone()).to_string()),
        // "As of June 17, 2019, this parameter is no longer supported for log streams, and is
        // always reported as zero."
        stored_bytes: Some(0),
        ..LogStream::default()
    };
    Ok(DescribeLogStreamsResponse {
        log_streams: Some(page.entries.iter().map(document).collect()),
        next_token: page.next,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_of_two_workers_is_one() {
        let found = |name: &str, first, last| WorkerLogStream {
            name: name.parse().unwrap(),
            first_event_ms: first,
            last_event_ms: last,
            last_ingested_ms: last,
        };
        let all = vec![found("b", 4, 5), found("a", 1, 2), found("b", 3, 9)];
        assert_eq!(merged(all), [found("a", 1, 2), found("b", 3, 9)]);
    }
}
