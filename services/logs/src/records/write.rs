//! The task that moves a gateway's records to the workers' log stores.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use hearth_core::ids::AccountId;
use hearth_kit::Context;
use hearth_proto::internal::v1 as pb;
use hearth_records::{BufferedRecord, RecordBuffer};
use tracing::debug;

use crate::workers;

/// The pause after a round of writes, in which the next batches grow.
const PAUSE: Duration = Duration::from_millis(500);
/// The time that a worker has for one batch.
const DEADLINE: Duration = Duration::from_secs(2);
/// The size at which a batch is full.
const BATCH_BYTES: usize = 1 << 20;
/// The number of workers that are tried in one round.
const WORKERS_TRIED: usize = 3;

/// Stores records as they arrive. An idle gateway does not wake up.
pub(crate) async fn work(cx: Context) {
    let Some(buffer) = cx.platform.parts().get::<RecordBuffer>() else {
        return;
    };
    loop {
        buffer.wait().await;
        // Without workers, the records stay in the buffer: they explain why invocations failed.
        while workers(&cx).channels().is_empty() {
            cx.platform.wait(PAUSE).await;
        }
        flush(&cx).await;
        cx.platform.wait(PAUSE).await;
    }
}

/// Stores the buffered records. Those that no worker accepts are dropped and counted.
pub async fn flush(cx: &Context) {
    let mut accounts: BTreeMap<AccountId, Vec<BufferedRecord>> = BTreeMap::new();
    for one in cx.part::<RecordBuffer>().take() {
        accounts.entry(one.account.clone()).or_default().push(one);
    }
    let writes = accounts.into_iter();
    futures::future::join_all(writes.map(|(account, records)| store(cx, account, records))).await;
}

/// Sends the records of an account to one worker, so that few workers upload segments for it.
async fn store(cx: &Context, account: AccountId, records: Vec<BufferedRecord>) {
    // Late records must not outlive the deletion of their account.
    let owner = cx.platform.mirror().account(&account);
    if owner.is_some_and(|owner| owner.state.is_deleted()) {
        return;
    }
    let (mut readers, gateway) = (workers(cx).readers(&account), cx.platform.address());
    readers.sort_by_key(|reader| {
        let mut hasher = DefaultHasher::new();
        (&account, &gateway, reader.id.0).hash(&mut hasher);
        hasher.finish()
    });
    readers.truncate(WORKERS_TRIED);
    let mut missing = records.len() as u64;
    for batch in batches(records) {
        while let Some(reader) = readers.first_mut() {
            let append = reader.client.append_records(batch.clone());
            match hearth_node::grpc::with_deadline(append, DEADLINE).await {
                Ok(reply) => {
                    missing = missing.saturating_sub(reply.into_inner().accepted.into());
                    break;
                }
                Err(status) => debug!(worker = %reader.id, %status, "a worker stored no records"),
            }
            readers.remove(0);
        }
    }
    cx.part::<RecordBuffer>().count_dropped(missing);
}

/// Encodes the records of one account, failures first.
fn batches(mut records: Vec<BufferedRecord>) -> impl Iterator<Item = pb::AppendRecordsRequest> {
    records.sort_by_key(|one| one.record.group());
    let mut records = records.into_iter();
    std::iter::from_fn(move || {
        let (mut streams, mut bytes) = (BTreeMap::new(), 0);
        while bytes < BATCH_BYTES
            && let Some(one) = records.next()
        {
            let stream = streams.entry((one.record.group(), one.stream));
            let stream = stream.or_insert_with_key(|(group, stream)| pb::AppendLogEventsRequest {
                account: one.account.to_string(),
                group: group.name().into(),
                stream: stream.name().to_string(),
                events: Vec::new(),
            });
            let message = one.record.encode();
            bytes += message.len();
            stream.events.push(pb::NewLogEvent {
                timestamp_ms: one.record.end_ms(),
                message: message.into(),
            });
        }
        let streams: Vec<_> = streams.into_values().collect();
        (!streams.is_empty()).then_some(pb::AppendRecordsRequest { streams })
    })
}
