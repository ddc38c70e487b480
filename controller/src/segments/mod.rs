//! Logs, metrics and usage in the blob store (docs/internals/adr/0051). Each segment is a blob, and
//! a document of its account refers to it. So replication, backups and garbage collection treat
//! segments as they treat code.
//!
//! - [`service`]: the calls of workers and gateways.
//! - [`logs`], [`totals`]: queries.
//! - [`compactor`]: the leader's task that merges and deletes segments, by the rules in [`plan`].

pub(crate) mod compactor;
mod logs;
mod plan;
pub(crate) mod service;
mod totals;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt as _;
use hearth_core::account::AccountRecord;
use hearth_core::bounded::cache::{Cache, Weighter};
use hearth_core::ids::AccountId;
use hearth_core::logs::LogGroup;
use hearth_core::store::{
    Blob, DocumentContent, DocumentQuery, DocumentType as _, DocumentWrite, JsonBody, Key,
    KeyPrefix, Transaction, TransactionCheck, UnreadableDocument,
};
use hearth_logstore::segment::{self, FULL_BYTES, SegmentIndex, SegmentKind};
use hearth_node::blocking;
use hearth_node::clock::SharedClock;
use hearth_node::slots::Slots;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tonic::Status;

use crate::blobs::{BlobError, BlobStore, Digest};
use crate::machine::ReplicatedState;
use crate::options::SegmentOptions;
use crate::raft::Consensus;
use crate::skipped::ok_or_warn;
use crate::state::command::Command;
use crate::state::reply::Reply;
use crate::state::segments::{KINDS, SegmentInfo};

/// The prefix of the names of segments that are not full, which compaction merges.
const SMALL: &str = "small/";
/// The maximum number of such segments of one account and kind. If compaction falls this far
/// behind, uploads are rejected and the records wait on the workers.
const SMALL_MAX: u32 = 2_000;
/// The time limit for reading a blob. It is shorter than the deadlines of gateways.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// The time limit for storing a blob.
const PUT_TIMEOUT: Duration = Duration::from_secs(20);
/// The memory for each cache of indexes.
const CACHE_BYTES: usize = 64 << 20;
/// The memory of an index entry in addition to its key and label.
const ENTRY_BYTES: usize = 128;
/// The maximum number of segments that are decoded at a time, so that queries leave CPUs for Raft.
const DECODERS: usize = 2;

/// The segments of all accounts.
#[derive(Debug)]
pub(crate) struct SegmentStore {
    consensus: Consensus<ReplicatedState>,
    blobs: Arc<dyn BlobStore>,
    clock: SharedClock,
    options: SegmentOptions,
    indexes: IndexCache,
    /// The indexes for searches. They are much larger, and must not evict those that each sweep reads.
    indexes_with_ids: IndexCache,
    decoders: Slots,
    /// The accounts whose logs had no space left at the last sweep.
    full_accounts: Mutex<BTreeSet<AccountId>>,
}

type IndexCache = Cache<Digest, Arc<SegmentIndex>, CACHE_BYTES, IndexBytes>;

#[derive(Clone, Default)]
struct IndexBytes;

impl Weighter<Digest, Arc<SegmentIndex>> for IndexBytes {
    fn weight(&self, _: &Digest, index: &Arc<SegmentIndex>) -> u64 {
        let entries = index.entries.iter();
        let sizes = entries
            .map(|one| ENTRY_BYTES + one.key.len() + one.label.len() + size_of_val(&one.ids[..]));
        (sizes.sum::<usize>() + ENTRY_BYTES) as u64
    }
}

fn document_kind(kind: SegmentKind) -> &'static str {
    match kind {
        SegmentKind::Usage => KINDS[0],
        SegmentKind::Metrics => KINDS[1],
        SegmentKind::Logs => KINDS[2],
        SegmentKind::Failures => KINDS[3],
        SegmentKind::Records => KINDS[4],
    }
}

fn document_key(kind: SegmentKind, info: &SegmentInfo) -> Key {
    let prefix = if info.bytes < FULL_BYTES { SMALL } else { "" };
    Key::new(document_kind(kind), format!("{prefix}{}", info.digest))
}

fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

/// Returns the result of a read, which is `NotFound` only if the blob is certainly missing. A blob is
/// also not found if the controllers that have it do not respond.
pub(crate) async fn confirm_loss<T>(
    blobs: &dyn BlobStore,
    read: Result<T, BlobError>,
) -> Result<T, BlobError> {
    match read {
        Err(BlobError::NotFound(digest)) if blobs.exists(digest).await? => {
            Err(BlobError::Unsure(digest))
        }
        read => read,
    }
}

/// Reads from the blob store. The status is `DataLoss` if only this blob is affected.
async fn read_blob<T>(
    blobs: &dyn BlobStore,
    read: impl Future<Output = Result<T, BlobError>>,
) -> Result<T, Status> {
    let read = async { confirm_loss(blobs, read.await).await };
    match tokio::time::timeout(READ_TIMEOUT, read).await {
        Ok(Ok(read)) => Ok(read),
        Ok(Err(error @ (BlobError::NotFound(_) | BlobError::Corrupted(_)))) => {
            Err(Status::data_loss(error.to_string()))
        }
        Ok(Err(error)) => Err(unavailable(error)),
        Err(_) => Err(unavailable("the blob store does not respond")),
    }
}

/// A change to the segments of one account and kind, which is applied atomically.
struct SegmentChange<'a> {
    account: &'a AccountId,
    kind: SegmentKind,
    removed: &'a [SegmentInfo],
    added: Option<SegmentInfo>,
}

impl SegmentStore {
    pub(crate) fn new(
        consensus: Consensus<ReplicatedState>,
        blobs: Arc<dyn BlobStore>,
        clock: SharedClock,
        options: SegmentOptions,
    ) -> Self {
        Self {
            consensus,
            blobs,
            clock,
            options,
            indexes: Cache::default(),
            indexes_with_ids: Cache::default(),
            decoders: Slots::new(DECODERS),
            full_accounts: Mutex::default(),
        }
    }

    fn accounts(&self) -> Vec<AccountId> {
        let accounts = |m: &ReplicatedState| m.state().documents.accounts().cloned().collect();
        self.consensus.read(accounts)
    }

    /// Returns the documents with a prefix, all from one version of the state.
    fn documents<T: DeserializeOwned>(
        &self,
        account: &AccountId,
        prefix: &KeyPrefix,
    ) -> Vec<Result<T, UnreadableDocument>> {
        let found = self.consensus.read(|machine| {
            let (mut found, mut after) = (Vec::new(), None);
            loop {
                let query = DocumentQuery::Scan {
                    prefix: prefix.clone(),
                    after: after.take(),
                    limit: usize::MAX,
                };
                let page = machine.state().documents.query(account, &query);
                for (key, document) in page.documents {
                    after = Some(key.name.clone());
                    found.push((key, document));
                }
                if !page.more {
                    return found;
                }
            }
        });
        found
            .iter()
            .map(|(key, document)| document.read(key))
            .collect()
    }

    /// Returns the segments whose names start with `prefix`, with `None` for each unreadable document.
    fn segments(
        &self,
        account: &AccountId,
        kind: SegmentKind,
        prefix: &str,
    ) -> Vec<Option<SegmentInfo>> {
        let found = self.documents(account, &KeyPrefix::new(document_kind(kind), prefix));
        let checked = |info| ok_or_warn(info, "a segment of logs, metrics or usage is skipped");
        found.into_iter().map(checked).collect()
    }

    fn list(&self, account: &AccountId, kind: SegmentKind) -> Vec<SegmentInfo> {
        self.segments(account, kind, "")
            .into_iter()
            .flatten()
            .collect()
    }

    /// Returns the log groups with settings whose names start with `prefix`, by name.
    fn log_groups(
        &self,
        account: &AccountId,
        prefix: &str,
    ) -> Result<BTreeMap<String, LogGroup>, UnreadableDocument> {
        let groups = self.documents::<LogGroup>(account, &KeyPrefix::new(LogGroup::KIND, prefix));
        let by_name = |one: LogGroup| (one.name.to_string(), one);
        groups.into_iter().map(|one| one.map(by_name)).collect()
    }

    /// Runs the decoding or encoding of a segment on a blocking thread.
    async fn decode<T: Send + 'static>(
        &self,
        account: &AccountId,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, Status> {
        let slot = self.decoders.acquire(account.as_str()).await;
        let done = blocking::run(move || {
            // The work continues if its query is cancelled, so it owns the slot.
            let _slot = slot;
            work()
        });
        let done = done.await.map_err(unavailable)?;
        done.map_err(|error| Status::data_loss(error.to_string()))
    }

    async fn content(&self, info: &SegmentInfo) -> Result<Bytes, Status> {
        read_blob(&*self.blobs, self.blobs.get(info.digest)).await
    }

    async fn index(
        &self,
        account: &AccountId,
        info: &SegmentInfo,
    ) -> Result<Arc<SegmentIndex>, Status> {
        self.read_index(account, info, false).await
    }

    /// Returns the index of a segment, and reads only the start of its blob.
    async fn read_index(
        &self,
        account: &AccountId,
        info: &SegmentInfo,
        with_ids: bool,
    ) -> Result<Arc<SegmentIndex>, Status> {
        let cache = if with_ids {
            &self.indexes_with_ids
        } else {
            &self.indexes
        };
        if let Some(index) = cache.get(&info.digest) {
            return Ok(index);
        }
        let start = read_blob(&*self.blobs, async {
            let (mut chunks, mut start) = (self.blobs.get_stream(info.digest).await?, Vec::new());
            while segment::index_end(&start).is_none_or(|end| start.len() < end)
                && let Some(chunk) = chunks.try_next().await?
            {
                start.extend_from_slice(&chunk);
            }
            Ok(start)
        });
        let start = start.await?;
        let index = self.decode(account, move || SegmentIndex::decode_from(&start));
        let mut index = index.await?;
        if !with_ids {
            index
                .entries
                .iter_mut()
                .for_each(|one| one.ids = Vec::new());
        }
        let index = Arc::new(index);
        cache.insert(info.digest, Arc::clone(&index));
        Ok(index)
    }

    /// Drops the cached indexes of segments that were merged or deleted.
    fn prune_indexes(&self) {
        let blobs = self
            .consensus
            .read(|machine| machine.state().segment_blobs());
        let live: BTreeSet<Digest> = blobs.into_iter().map(|(digest, _)| digest).collect();
        for cache in [&self.indexes, &self.indexes_with_ids] {
            cache.retain(|digest, _| live.contains(digest));
        }
    }

    /// Stores a segment as a blob. No query reads it until it is committed.
    async fn put(&self, kind: SegmentKind, content: Bytes) -> Result<SegmentInfo, Status> {
        let bytes = content.clone();
        let read = move || (Digest::of(&bytes), SegmentIndex::decode_from(&bytes));
        // This takes no decoder, so that uploads do not wait for queries.
        let (digest, index) = blocking::run(read).await.map_err(unavailable)?;
        let index = index.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let entries = || index.entries.iter();
        let info = SegmentInfo {
            digest,
            stored_bytes: content.len() as u64,
            bytes: entries().fold(0, |sum, one| one.bytes.saturating_add(sum)),
            first_ms: entries().map(|one| one.first_ms).min().unwrap_or(0),
            last_ms: entries().map(|one| one.last_ms).max().unwrap_or(0),
            sources: if kind.has_events() {
                Vec::new()
            } else {
                index.sources
            },
        };
        let put = tokio::time::timeout(PUT_TIMEOUT, self.blobs.put(digest, content)).await;
        let put = put.map_err(|_| unavailable("the blob store does not respond"))?;
        put.map_err(unavailable)?;
        Ok(info)
    }

    async fn commit(&self, change: SegmentChange<'_>) -> Result<(), Status> {
        let write = |info: &SegmentInfo, content| DocumentWrite {
            key: document_key(change.kind, info),
            content,
        };
        let removed = change.removed.iter();
        let mut writes: Vec<DocumentWrite> = removed.map(|info| write(info, None)).collect();
        if let Some(info) = &change.added {
            let content = DocumentContent {
                schema: 1,
                tags: BTreeMap::new(),
                body: JsonBody::from_value(info).map_err(unavailable)?,
                secret: None,
                blobs: vec![Blob {
                    digest: info.digest,
                    size_bytes: 0,
                }],
            };
            writes.push(write(info, Some(content)));
        }
        let kind = document_kind(change.kind);
        let check = if change.removed.is_empty() {
            TransactionCheck::Fewer(KeyPrefix::new(kind, SMALL), SMALL_MAX)
        } else {
            // A merge must not bring back segments that were deleted with their account.
            let key = &writes[0].key;
            let revision = |m: &ReplicatedState| {
                let document = m.state().documents.get(change.account, key);
                document.map_or(0, |document| document.revision)
            };
            TransactionCheck::Revision(key.clone(), self.consensus.read(revision))
        };
        let mut checks = vec![check];
        let key = Key::new(AccountRecord::KIND, AccountRecord::NAME);
        let record = self.consensus.read(|machine| {
            let documents = &machine.state().documents;
            let revision = documents.get(change.account, &key)?.revision;
            let record = AccountRecord::read(documents, change.account).transpose()?;
            Some(record.map(|record| (record.state, revision)))
        });
        // Only the usage of a deleted account is kept. The workers' other records are discarded.
        if let Some(record) = record
            && change.kind != SegmentKind::Usage
            && change.removed.is_empty()
        {
            let (state, revision) = record.map_err(|error| Status::internal(error.to_string()))?;
            if state.is_deleted() {
                return Ok(());
            }
            checks.push(TransactionCheck::Revision(key, revision));
        }
        let transaction = Transaction {
            account: change.account.clone(),
            checks,
            writes,
        };
        let command = Command::Transact { transaction };
        match self.consensus.commit(&command).await.map_err(unavailable)? {
            Reply::Transacted(Ok(_)) => Ok(()),
            _ => Err(Status::resource_exhausted(
                "the segments have changed, or too many wait for compaction",
            )),
        }
    }
}
