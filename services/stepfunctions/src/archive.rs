//! The archive of closed executions (docs/internals/adr/0073).
//!
//! Shortly after an execution has ended, it moves from the controllers' memory into a segment of its
//! state machine: two blobs, with the summaries and the histories of many executions. The segment's
//! document has a Bloom filter of their names, so an execution takes about four bytes of memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::try_join_all;
use hearth_core::bounded::cache::Cache;
use hearth_core::store::{Blob, JsonBody};
use hearth_kit::durable::journal::{self, Page};
use hearth_kit::durable::{Content, EncryptedBlob};
use hearth_kit::{Context, DocumentType, Error, NewDocument, StoredDocument, TransactionBuilder};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::DAY_MS;
use crate::documents::Machine;
use crate::execution::{Execution, ExecutionRecord, ListEntry, Summary};
use crate::language::history::Event;
use crate::language::run::Status;
use crate::memory::{self, STORED_COPIES};

/// The interval at which the closed executions of a state machine are archived.
pub(crate) const PERIOD_MS: u64 = 30_000;
/// "Execution history retention time: 90 days after an execution is closed."
const RETENTION_MS: u64 = 90 * DAY_MS;
/// The limits of a segment. A lookup reads a whole segment.
const SEGMENT_BYTES: usize = 4 << 20;
const SEGMENT_EXECUTIONS: usize = 2_000;
const SEGMENT_BLOBS: usize = 300;
/// A segment below this size is rewritten with the next executions, for up to a day.
const SMALL_BYTES: usize = 256 << 10;
/// The size of the pages of an archived history. A page above the second size has its own blob.
pub(crate) const PAGE_BYTES: usize = 2 << 20;
const PAGE_INLINE_BYTES: usize = 256 << 10;
/// With these, one of 100,000 lookups reads a segment in vain.
const FILTER_BYTES_PER_KEY: usize = 3;
const FILTER_HASHES: u64 = 16;
/// The number of executions that one transaction deletes.
pub(crate) const DELETED: usize = 24;
/// The number of such transactions at a time. One transaction deletes all their journals' marks.
const CONCURRENT_DELETIONS: usize = 4;

/// The document of a segment. Its name is `MACHINE:NUMBER`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Segment {
    /// A map from the keys of the executions to their [`Summary`].
    pub(crate) summaries: EncryptedBlob,
    /// A map from the keys to their [`ArchivedExecution`].
    executions: EncryptedBlob,
    /// The blobs that the executions refer to.
    blobs: Vec<Blob>,
    bytes: usize,
    /// The Bloom filter of the keys, in base64.
    filter: String,
    pub(crate) statuses: BTreeSet<Status>,
    /// The first and the last start, and the first and the last end of the executions.
    pub(crate) starts_ms: (u64, u64),
    stops_ms: (u64, u64),
    /// The keys of the executions that were redriven after they were archived here.
    pub(crate) superseded: BTreeSet<String>,
}

impl DocumentType for Segment {
    const KIND: &'static str = "states/archive";

    fn blobs(&self) -> Vec<Blob> {
        [
            &[self.summaries.blob, self.executions.blob],
            self.blobs.as_slice(),
        ]
        .concat()
    }
}

#[derive(Serialize, Deserialize)]
struct ArchivedExecution {
    record: ExecutionRecord,
    pages: Vec<Page<Event>>,
}

/// Returns the bits of a key in a filter of some bytes.
fn filter_bits(digest: &[u8], bytes: usize) -> impl Iterator<Item = usize> + use<> {
    let word = |at: usize| {
        u64::from(u32::from_le_bytes(std::array::from_fn(|index| {
            digest[at + index]
        })))
    };
    let (first, step, cube) = (word(0), word(4), word(8));
    // Harmless: the remainder is less than a length.
    (0..FILTER_HASHES).filter_map(move |n| {
        usize::try_from((first + n * step + n * n * cube) % (bytes as u64 * 8)).ok()
    })
}

fn filter_of<'a>(keys: impl ExactSizeIterator<Item = &'a String>) -> String {
    let mut filter = vec![0_u8; keys.len() * FILTER_BYTES_PER_KEY + 13];
    for key in keys {
        for bit in filter_bits(&Sha256::digest(key), filter.len()) {
            filter[bit / 8] |= 1 << (bit % 8);
        }
    }
    STANDARD.encode(filter)
}

/// The segments of a state machine, newest first, each with its decoded filter.
pub(crate) type Segments = Arc<Vec<(StoredDocument<Segment>, Vec<u8>)>>;

/// The node component with the segments of some state machines, and the revisions of the state
/// machines' documents at which they were read.
#[derive(Debug, Default)]
pub(crate) struct SegmentCache(Cache<String, (u64, Segments), 256>);

/// Returns the segments that a state machine has at its revision, or later ones.
pub(crate) async fn segments(
    cx: &Context,
    machine: &StoredDocument<Machine>,
) -> Result<Segments, Error> {
    let (cache, key) = (
        &cx.part::<SegmentCache>().0,
        format!("{}/{}", cx.account(), machine.name),
    );
    if machine.value.segments == 0 {
        return Ok(Segments::default());
    }
    if let Some((_, segments)) = cache
        .get(&key)
        .filter(|(revision, _)| *revision == machine.revision)
    {
        return Ok(segments);
    }
    let mut found: Vec<StoredDocument<Segment>> = Vec::new();
    cx.each(&format!("{}:", machine.name), |segment| found.push(segment))
        .await?;
    let mut all = Vec::new();
    for mut segment in found.into_iter().rev() {
        let filter = STANDARD.decode(std::mem::take(&mut segment.value.filter));
        all.push((segment, filter.map_err(unreadable)?));
    }
    let all = Arc::new(all);
    cache.insert(key, (machine.revision, Arc::clone(&all)));
    Ok(all)
}

fn unreadable(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::internal_failure("The archive of executions cannot be read or written.")
        .with_source(error)
}

/// Returns the segments that may have an execution.
fn candidates<'a>(segments: &'a Segments, key: &str) -> Vec<&'a StoredDocument<Segment>> {
    let digest = Sha256::digest(key);
    let may_have = |filter: &[u8]| {
        filter_bits(&digest, filter.len()).all(|bit| filter[bit / 8] & (1 << (bit % 8)) != 0)
    };
    let all = segments
        .iter()
        .filter(|(segment, filter)| may_have(filter) && !segment.value.superseded.contains(key));
    all.map(|(segment, _)| segment).collect()
}

/// Returns an archived execution with the pages of its history.
pub(crate) async fn find(
    cx: &Context,
    machine: &StoredDocument<Machine>,
    key: &str,
) -> Result<Option<(Execution, Vec<Page<Event>>)>, Error> {
    for segment in candidates(&segments(cx, machine).await?, key) {
        let _memory = memory::reserve(cx, STORED_COPIES * segment.value.bytes)?;
        let all: BTreeMap<String, JsonBody> = segment.value.executions.load(cx).await?;
        if let Some(found) = all.get(key) {
            let ArchivedExecution { record, pages } = found.read().map_err(unreadable)?;
            return Ok(Some((Execution::read(cx, key, record).await?, pages)));
        }
    }
    Ok(None)
}

/// Adds the pages of an archived history to a transaction, as the journal of a redriven execution.
pub(crate) async fn restore(
    cx: &Context,
    execution: &mut Execution,
    pages: Vec<Page<Event>>,
    plan: &mut TransactionBuilder,
) -> Result<(), Error> {
    // A new journal is safe from the archiver, which may still delete the old one.
    execution.record.id = cx.uuid().replace('-', "");
    (execution.record.pages, execution.snapshot.tail) = (0, Vec::new());
    for page in pages {
        let page = match page.entries {
            Content::Inline(entries) => Page::new(cx, page.number, entries).await?,
            Content::Blob(_) => page,
        };
        // The pages of a long history do not fit into the execution's transaction.
        let mut own = cx.plan();
        let is_first = execution.record.pages == 0;
        page.append_to(
            &execution.record.id,
            if is_first { &mut *plan } else { &mut own },
        )?;
        if !is_first {
            cx.commit(own).await?;
        }
        execution.record.pages += 1;
    }
    Ok(())
}

/// Adds to a transaction that the archived copies of an execution are out of date.
pub(crate) async fn supersede(
    cx: &Context,
    machine: &StoredDocument<Machine>,
    key: &str,
    plan: &mut TransactionBuilder,
) -> Result<(), Error> {
    plan.replace(machine)?;
    for cached in candidates(&segments(cx, machine).await?, key) {
        if let Some(mut segment) = cx.get::<Segment>(&cached.name).await? {
            segment.value.superseded.insert(key.to_owned());
            plan.replace(&segment)?;
        }
    }
    Ok(())
}

/// The content of a new segment.
#[derive(Default)]
struct SegmentBuilder {
    summaries: BTreeMap<String, Summary>,
    executions: BTreeMap<String, JsonBody>,
    blobs: Vec<Blob>,
    bytes: usize,
    /// The documents that the segment replaces.
    moved: Vec<StoredDocument<ExecutionRecord>>,
}

impl SegmentBuilder {
    fn is_full(&self) -> bool {
        self.bytes >= SEGMENT_BYTES
            || self.summaries.len() >= SEGMENT_EXECUTIONS
            || self.blobs.len() >= SEGMENT_BLOBS
    }

    /// Adds an execution, unless it has work left.
    async fn add(
        &mut self,
        cx: &Context,
        stored: StoredDocument<ExecutionRecord>,
        journal: Vec<Page<Event>>,
    ) -> Result<(), Error> {
        if stored.value.wakeup.is_some() {
            return Ok(());
        }
        let execution = Execution::read(cx, &stored.name, stored.value.clone()).await?;
        let (mut pages, mut events, mut bytes) = (Vec::new(), Vec::new(), 0);
        let mut remaining = journal
            .into_iter()
            .chain([execution.snapshot.tail_page()])
            .peekable();
        while let Some(page) = remaining.next() {
            let entries = page.entries.load(cx).await?;
            bytes += entries.iter().map(Event::bytes).sum::<usize>();
            events.extend(entries);
            if bytes >= PAGE_BYTES || (remaining.peek().is_none() && bytes > 0) {
                let entries =
                    Content::store(cx, std::mem::take(&mut events), PAGE_INLINE_BYTES).await?;
                pages.push(Page {
                    number: page.number,
                    entries,
                });
                bytes = 0;
            }
        }
        let mut record = stored.value.clone();
        if let Content::Inline(snapshot) = &mut record.state {
            snapshot.tail.clear();
        }
        self.blobs.extend(
            record
                .blobs()
                .into_iter()
                .chain(pages.iter().flat_map(DocumentType::blobs)),
        );
        self.summaries
            .insert(stored.name.clone(), record.summary.clone());
        let archived =
            JsonBody::from_value(&ArchivedExecution { record, pages }).map_err(unreadable)?;
        self.bytes += archived.len();
        self.executions.insert(stored.name.clone(), archived);
        self.moved.push(stored);
        Ok(())
    }

    /// Adds the executions of an earlier segment.
    async fn merge(&mut self, cx: &Context, earlier: &Segment) -> Result<(), Error> {
        let mut summaries: BTreeMap<String, Summary> = earlier.summaries.load(cx).await?;
        let executions: BTreeMap<String, JsonBody> = earlier.executions.load(cx).await?;
        for (key, execution) in executions
            .into_iter()
            .filter(|(key, _)| !earlier.superseded.contains(key))
        {
            if let Some(summary) = summaries
                .remove(&key)
                .filter(|_| !self.summaries.contains_key(&key))
            {
                self.summaries.insert(key.clone(), summary);
                self.executions.insert(key, execution);
            }
        }
        self.blobs.extend(&earlier.blobs);
        self.bytes += earlier.bytes;
        Ok(())
    }

    async fn store(&self, cx: &Context) -> Result<Segment, Error> {
        let range = |time: fn(&Summary) -> u64| {
            self.summaries
                .values()
                .map(time)
                .fold((u64::MAX, 0), |(min, max), at| (min.min(at), max.max(at)))
        };
        Ok(Segment {
            summaries: EncryptedBlob::store(cx, &self.summaries).await?,
            executions: EncryptedBlob::store(cx, &self.executions).await?,
            blobs: self.blobs.clone(),
            bytes: self.bytes,
            filter: filter_of(self.summaries.keys()),
            statuses: self
                .summaries
                .values()
                .map(|summary| summary.status)
                .collect(),
            starts_ms: range(|summary| summary.start_ms),
            stops_ms: range(|summary| summary.stop_ms.unwrap_or(summary.start_ms)),
            superseded: BTreeSet::new(),
        })
    }
}

/// Reads the closed executions of a state machine and of its Map Runs, until the segment is full.
async fn collect(cx: &Context, machine: &str) -> Result<SegmentBuilder, Error> {
    let mut builder = SegmentBuilder::default();
    for prefix in [format!("{machine}:"), format!("{machine}/")] {
        let mut after = None::<String>;
        loop {
            let (entries, more) = cx
                .scan::<ListEntry<false>>(&prefix, after.as_deref(), DELETED)
                .await?;
            let keys: Vec<&str> = entries
                .iter()
                .map(|entry| entry.value.0.key_in(&entry.name))
                .collect();
            let records = cx.get_all::<ExecutionRecord>(&keys).await?;
            // Many executions end at once, so a read for each in turn would never catch up.
            let reads = records
                .iter()
                .map(|stored| journal::pages(cx, &stored.value.id, stored.value.pages));
            let journals = try_join_all(reads).await?;
            for (stored, journal) in records.into_iter().zip(journals) {
                builder.add(cx, stored, journal).await?;
                if builder.is_full() {
                    return Ok(builder);
                }
            }
            after = entries
                .last()
                .map(|last| last.name.clone())
                .filter(|_| more);
            if after.is_none() {
                break;
            }
        }
    }
    Ok(builder)
}

fn turn_name(cx: &Context, machine: &str) -> String {
    format!("{}/archive/{machine}", cx.account())
}

/// Does one job's part of the archiving. Returns whether there may be more.
pub(crate) async fn move_some(cx: &Context, name: &str) -> Result<bool, Error> {
    match cx.part::<crate::Turns>().take(turn_name(cx, name)).await {
        Some(_turn) => write_segment(cx, name).await,
        None => Ok(false),
    }
}

/// Archives all closed executions of a state machine, in at most `segments` segments.
pub(crate) async fn catch_up(cx: &Context, name: &str, segments: usize) -> Result<(), Error> {
    let _turn = cx.part::<crate::Turns>().0.lock(turn_name(cx, name)).await;
    for _ in 0..segments {
        if !Box::pin(write_segment(cx, name)).await? {
            break;
        }
    }
    Ok(())
}

/// Moves closed executions into one segment. Returns whether there may be more.
async fn write_segment(cx: &Context, name: &str) -> Result<bool, Error> {
    let Some(mut machine) = cx
        .get::<Machine>(name)
        .await?
        .filter(|machine| !machine.value.is_deleting)
    else {
        return Ok(false);
    };
    let (mut builder, mut plan) = (collect(cx, name).await?, cx.plan());
    let is_full = builder.is_full();
    if builder.moved.is_empty() {
        return Ok(false);
    }
    let name_of = |number: u32| format!("{name}:{number:010}");
    let is_small = |last: &Segment| {
        last.bytes < SMALL_BYTES
            && last.blobs.len() < SEGMENT_BLOBS / 2
            && last.stops_ms.0 + DAY_MS > cx.platform.unix_ms()
    };
    if let Some(last) = cx
        .get::<Segment>(&name_of(machine.value.segments))
        .await?
        .filter(|last| is_small(&last.value))
    {
        builder.merge(cx, &last.value).await?;
        plan.delete(&last);
    }
    machine.value.segments += 1;
    plan.write(NewDocument::new(
        &name_of(machine.value.segments),
        &builder.store(cx).await?,
    ))?;
    plan.replace(&machine)?;
    if !cx.commit(plan).await? {
        return Ok(true);
    }
    // If this is interrupted, the remaining executions are archived again, and the copies are equal.
    let mut is_complete = true;
    for many in builder.moved.chunks(CONCURRENT_DELETIONS * DELETED) {
        let deletions = many
            .chunks(DELETED)
            .map(|some| delete_executions(cx, some, cx.plan()));
        is_complete &= !try_join_all(deletions).await?.contains(&false);
        delete_journals(cx).await?;
    }
    Ok(is_full || !is_complete)
}

/// Deletes the documents of executions with `plan`, and marks their journals for [`delete_journals`].
/// Returns `false` if one of them has changed.
pub(crate) async fn delete_executions(
    cx: &Context,
    all: &[StoredDocument<ExecutionRecord>],
    mut plan: TransactionBuilder,
) -> Result<bool, Error> {
    for stored in all {
        plan.unchanged(stored);
        stored.value.delete(&stored.name, &mut plan);
        if stored.value.pages > 0 {
            plan.write(NewDocument::new(&stored.value.id, &ObsoleteJournal {}))?;
        }
    }
    cx.commit(plan).await
}

/// The mark of a journal whose execution is deleted. Its name is the journal's id.
#[derive(Debug, Serialize, Deserialize)]
struct ObsoleteJournal {}

impl DocumentType for ObsoleteJournal {
    const KIND: &'static str = "states/obsolete-history";
}

/// Deletes the journals that are marked as obsolete.
pub(crate) async fn delete_journals(cx: &Context) -> Result<(), Error> {
    loop {
        let (marks, more) = cx
            .scan::<ObsoleteJournal>("", None, CONCURRENT_DELETIONS * DELETED)
            .await?;
        if marks.is_empty() {
            return Ok(());
        }
        let ids = marks.iter().map(|mark| mark.name.as_str()).collect();
        journal::delete_all::<Event>(cx, ids).await?;
        let mut plan = cx.plan();
        marks
            .iter()
            .for_each(|mark| plan.remove::<ObsoleteJournal>(&mark.name));
        cx.commit(plan).await?;
        if !more {
            return Ok(());
        }
    }
}

/// Deletes the segments whose executions are all older than the retention period.
pub(crate) async fn delete_expired(cx: &Context) -> Result<(), Error> {
    delete_journals(cx).await?;
    let (now_ms, mut expired) = (cx.platform.unix_ms(), Vec::new());
    let visit = |segment: StoredDocument<Segment>| {
        expired.extend((segment.value.stops_ms.1 + RETENTION_MS <= now_ms).then_some(segment.name))
    };
    cx.each("", visit).await?;
    for name in expired {
        let mut plan = cx.plan();
        plan.remove::<Segment>(&name);
        if let Some(machine) = cx.get::<Machine>(crate::names::machine_of(&name)).await? {
            plan.replace(&machine)?;
        }
        cx.commit(plan).await?;
    }
    Ok(())
}
