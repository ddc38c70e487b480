//! Deletes the records and the closed shards that are older than their stream's retention period,
//! and the records of deleted streams. Each transaction is small, so writers wait only briefly.

use std::time::Duration;

use tracing::warn;

use super::records::OVERHEAD_BYTES;
use super::{HOUR_MS, Stream, Streams, stream_key};
use crate::store::{BACKGROUND, Lock, Page, Store, StoreError, Transaction, from_stored, params};

const SWEEP_EVERY_MS: u64 = 60_000;
/// The most rows and bytes that one transaction reads or deletes.
const ROWS_MAX: usize = 500;
const BYTES_MAX: u64 = 8 << 20;

/// Sweeps periodically on one server, and on this one after a request that leaves garbage.
pub(super) async fn run(streams: &Streams) {
    loop {
        let is_due = tokio::select! {
            () = streams.has_garbage.notified() => Ok(true),
            () = tokio::time::sleep(Duration::from_millis(SWEEP_EVERY_MS)) => {
                streams.store.claim("kinesis", SWEEP_EVERY_MS).await
            }
        };
        let swept = match is_due {
            Ok(true) => sweep(streams).await,
            other => other.map(drop),
        };
        if let Err(error) = swept {
            warn!(%error, "old records of Kinesis cannot be deleted");
        }
    }
}

/// Deletes all that has expired by now.
pub(super) async fn sweep(streams: &Streams) -> Result<(), StoreError> {
    let (store, now) = (&streams.store, streams.now());
    while store.write(BACKGROUND, purge_deleted).await? {}
    let mut next = Some(String::new());
    while let Some(after) = next {
        let find = move |tx: &Transaction<'_>| find_expired(tx, &after, now);
        let found = store.read(BACKGROUND, find).await?;
        for name in found.with_old_records {
            trim_all(store, &name, now).await?;
        }
        for name in found.with_old_shards {
            let remove = move |tx: &Transaction<'_>| remove_shards(tx, &name, now);
            store.write(BACKGROUND, remove).await?;
        }
        next = found.continues_after;
    }
    Ok(())
}

/// Returns the time before which the records of a stream have expired.
fn horizon(stream: &Stream, now: i64) -> i64 {
    now - stream.retention_hours * HOUR_MS
}

/// Removes the closed shards whose records have expired, and returns whether there were any.
fn expire_shards(stream: &mut Stream, now: i64) -> bool {
    let (before, count) = (horizon(stream, now), stream.shards.len());
    let shards = &mut stream.shards;
    shards.retain(|shard| shard.closed.is_none_or(|closed| closed.at >= before));
    shards.len() < count
}

/// The names of the streams of one page that have something to delete.
#[derive(Default)]
struct ExpiredStreams {
    with_old_records: Vec<String>,
    with_old_shards: Vec<String>,
    /// The last name of the page, if there is another page.
    continues_after: Option<String>,
}

fn find_expired(tx: &Transaction<'_>, after: &str, now: i64) -> Result<ExpiredStreams, StoreError> {
    let (rows, is_cut) = tx.page::<(String, Option<i64>)>(Page {
        columns: "document,
            (SELECT min(arrived) FROM kinesis_records WHERE stream = kinesis_streams.id)",
        size: "octet_length(document)",
        source: "FROM kinesis_streams WHERE name > $1 ORDER BY name",
        params: params![after],
        rows_max: ROWS_MAX,
        bytes_max: BYTES_MAX,
    })?;
    let mut found = ExpiredStreams::default();
    for (document, oldest) in rows {
        let mut stream: Stream = from_stored(&document)?;
        if oldest.is_some_and(|oldest| oldest < horizon(&stream, now)) {
            found.with_old_records.push(stream.name.clone());
        }
        if expire_shards(&mut stream, now) {
            found.with_old_shards.push(stream.name.clone());
        }
        found.continues_after = is_cut.then_some(stream.name);
    }
    Ok(found)
}

fn remove_shards(tx: &Transaction<'_>, name: &str, now: i64) -> Result<(), StoreError> {
    tx.lock([Lock::exclusive(stream_key(name))]);
    if let Some((id, mut stream)) = Stream::load(tx, name)?
        && expire_shards(&mut stream, now)
    {
        stream.save(tx, id)?;
    }
    Ok(())
}

async fn trim_all(store: &Store, name: &str, now: i64) -> Result<(), StoreError> {
    loop {
        let name = name.to_owned();
        let step = move |tx: &Transaction<'_>| trim(tx, &name, now);
        if !store.write(BACKGROUND, step).await? {
            return Ok(());
        }
    }
}

/// Deletes some expired records of a stream, and returns whether more may be left.
fn trim(tx: &Transaction<'_>, name: &str, now: i64) -> Result<bool, StoreError> {
    // The lock keeps the stream from being deleted, and its retention period from being raised.
    tx.lock([Lock::shared(stream_key(name))]);
    let Some((id, stream)) = Stream::load(tx, name)? else {
        return Ok(false);
    };
    let (sizes, has_more) = delete_records(tx, id, horizon(&stream, now))?;
    let resource = stream.resource(id);
    for bytes in sizes {
        tx.count(&resource, -1, -bytes);
    }
    Ok(has_more)
}

/// Deletes some records of a deleted stream, which count for no account. Returns whether it found one.
fn purge_deleted(tx: &Transaction<'_>) -> Result<bool, StoreError> {
    let sql = "SELECT stream FROM kinesis_deleted ORDER BY stream LIMIT 1";
    let Some((id,)) = tx.first::<(i64,)>(sql, params![])? else {
        return Ok(false);
    };
    let (_, has_more) = delete_records(tx, id, i64::MAX)?;
    if !has_more {
        tx.execute("DELETE FROM kinesis_deleted WHERE stream = $1", params![id])?;
    }
    Ok(true)
}

/// Deletes the oldest records that arrived before a time. Returns their sizes, and whether more
/// may be left.
fn delete_records(
    tx: &Transaction<'_>,
    stream: i64,
    before: i64,
) -> Result<(Vec<i64>, bool), StoreError> {
    // Two servers that sweep at once would otherwise subtract a record twice.
    tx.lock([Lock::exclusive(format!("kinesis/retention/{stream}"))]);
    let size = format!("{OVERHEAD_BYTES} + octet_length(partition_key) + octet_length(data)");
    let (rows, has_more) = tx.page::<(i64, i64, i64)>(Page {
        columns: &format!("shard, id, {size}"),
        size: &size,
        source: "FROM kinesis_records WHERE stream = $1 AND arrived < $2 ORDER BY arrived",
        params: params![stream, before],
        rows_max: ROWS_MAX,
        bytes_max: BYTES_MAX,
    })?;
    let mut sizes = Vec::with_capacity(rows.len());
    for (shard, id, bytes) in rows {
        let sql = "DELETE FROM kinesis_records WHERE stream = $1 AND shard = $2 AND id = $3";
        tx.execute(sql, params![stream, shard, id])?;
        sizes.push(bytes);
    }
    Ok((sizes, has_more))
}
