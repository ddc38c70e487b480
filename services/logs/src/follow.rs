//! Reads new log events for metric filters and subscriptions.
//!
//! For each account, one gateway reads the events and sends a heartbeat every few seconds. If the
//! heartbeats stop, another gateway resumes from the stored position. So no event is lost, and
//! events are forwarded twice only after a gateway failure. Events older than a day are not
//! forwarded.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::{Either, join_all, select};
use futures::stream::FuturesUnordered;
use hearth_aws_protocol::ApiError;
use hearth_core::ids::AccountId;
use hearth_core::logs::GroupName;
use hearth_core::store::DocumentType;
use hearth_kit::deliveries::DeliveryOutcome;
use hearth_kit::{BackgroundTaskFuture, Context, Counters, NewDocument};
use hearth_node::blocking;
use hearth_proto::internal::v1 as pb;
use serde::{Deserialize, Serialize};
use tonic::Status;
use tracing::{info, warn};

use super::deliver;
use super::filtering::{AccountFilters, FilterMinute, FilterOutput, SubscriberBatch};
use super::merge::LogEvent;
use super::metric_filters::MetricFilter;
use super::subscriptions::Subscription;
use super::workers::{LogReaders, WorkerReader, with_deadline};
use crate::codes;

/// The name of the document that records which gateway reads an account's new log events.
const DOCUMENT: &str = "reader";
/// The interval between checks of all accounts, and between queries to the workers.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The heartbeat interval.
const BEAT_EVERY: Duration = Duration::from_secs(3);
/// The number of checks after which a silent gateway counts as lost.
const SILENT_POLLS: u32 = 10;
/// The age at which events are no longer forwarded.
const DAY_MS: u64 = 86_400_000;
/// If a round of reading returns this many events, the next round starts without a pause.
const MANY: usize = 1_000;
/// The number of workers read concurrently. Each response is a few megabytes.
const WORKERS_AT_ONCE: usize = 4;
/// The number of subscribers that receive documents concurrently.
const AT_ONCE: usize = 16;
/// The longest wait for a subscriber to accept documents. After that, the documents are queued in
/// the message log for later delivery.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// The position up to which a worker's events have been forwarded.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct ReadPosition {
    after: u64,
    at_ms: u64,
}

/// The gateway that reads for an account, and the positions that it has reached.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ReaderState {
    /// The random process id of the gateway that reads the account's events. Empty: no gateway
    /// does.
    owner: String,
    /// A counter that the reading gateway increments with each heartbeat.
    heartbeat: u64,
    /// The positions by worker id.
    workers: BTreeMap<u64, ReadPosition>,
}

impl DocumentType for ReaderState {
    const KIND: &'static str = "logs/reader";
}

hearth_kit::watched_as_is!(ReaderState);

/// Returns the accounts with filters.
fn accounts(cx: &Context) -> BTreeSet<AccountId> {
    let mirror = cx.platform.mirror();
    let counting = mirror.all_accounts_documents::<MetricFilter>().into_iter();
    let subscribed = mirror.all_accounts_documents::<Subscription>().into_iter();
    let counting = counting.map(|(account, _)| account);
    counting
        .chain(subscribed.map(|(account, _)| account))
        .collect()
}

/// Returns the clients for the workers, unless this node has none or is shutting down.
fn readers(cx: &Context) -> Option<&LogReaders> {
    let readers = cx.platform.parts().get::<LogReaders>();
    readers.filter(|readers| !readers.drain.is_draining())
}

/// Forwards the new log events of the accounts that this gateway reads for, until the gateway
/// exits.
pub(super) fn work(cx: Context) -> BackgroundTaskFuture {
    Box::pin(async move {
        let me = cx.uuid();
        let mut running: FuturesUnordered<Pin<Box<dyn Future<Output = AccountId> + Send>>> =
            FuturesUnordered::new();
        let mut own: BTreeSet<AccountId> = BTreeSet::new();
        // For each account, the last heartbeat counter seen from its reading gateway, and the
        // number of checks since that counter changed.
        let mut silent: BTreeMap<AccountId, (u64, u32)> = BTreeMap::new();
        loop {
            let accounts = match readers(&cx) {
                Some(_) => accounts(&cx),
                None => BTreeSet::new(),
            };
            silent.retain(|account, _| accounts.contains(account));
            for account in accounts {
                if own.contains(&account) {
                    continue;
                }
                let owner = cx.in_account(&account);
                let known = owner.watched::<ReaderState>(DOCUMENT);
                let beat = known.as_ref().map_or(0, |known| known.heartbeat);
                let polls = silent.entry(account.clone()).or_insert((beat, 0));
                *polls = if polls.0 == beat {
                    (beat, polls.1 + 1)
                } else {
                    (beat, 0)
                };
                let is_free = known.is_none_or(|known| known.owner.is_empty());
                if !is_free && polls.1 < SILENT_POLLS {
                    continue;
                }
                let result = take_over(&owner, beat, &me).await;
                if result
                    .inspect_err(|error| info!(%error, "a log reader did not start"))
                    .unwrap_or(false)
                {
                    own.insert(account);
                    running.push(Box::pin(follow(owner, me.clone())));
                }
            }
            let wait = pin!(cx.platform.tick(POLL_INTERVAL));
            if running.is_empty() {
                wait.await;
            } else if let Either::Left((Some(account), _)) = select(running.next(), wait).await {
                own.remove(&account);
                silent.remove(&account);
            }
        }
    })
}

/// Makes this gateway the reader of an account's log events. Returns `false` if another gateway
/// took over first.
async fn take_over(cx: &Context, beat: u64, me: &str) -> Result<bool, ApiError> {
    let mut plan = cx.plan();
    match cx.get::<ReaderState>(DOCUMENT).await? {
        Some(found) if found.value.heartbeat != beat => return Ok(false),
        Some(mut found) => {
            me.clone_into(&mut found.value.owner);
            found.value.heartbeat += 1;
            plan.replace(&found)?;
        }
        None => plan.create(NewDocument::new(
            DOCUMENT,
            &ReaderState {
                owner: me.to_owned(),
                heartbeat: 1,
                workers: BTreeMap::new(),
            },
        ))?,
    }
    cx.commit(plan).await
}

/// Updates the document that records the account's reader. Returns `false` if another gateway has
/// taken over.
async fn change(
    cx: &Context,
    me: &str,
    change: impl Fn(&mut ReaderState) + Send + Sync,
) -> Result<bool, ApiError> {
    let changed = cx.update::<ReaderState, _>(DOCUMENT, |found| {
        let is_own = found.value.owner == me;
        if is_own {
            change(&mut found.value);
        }
        Ok(is_own)
    });
    Ok(changed.await?.unwrap_or(false))
}

/// Reads and forwards an account's new log events, until the account has no filters or another
/// gateway takes over.
async fn follow(cx: Context, me: String) -> AccountId {
    {
        let reading = pin!(read_on(&cx, &me));
        let beating = pin!(send_heartbeats(&cx, &me));
        select(reading, beating).await;
    }
    cx.account().clone()
}

/// Sends heartbeats. Returns when another gateway has taken over.
async fn send_heartbeats(cx: &Context, me: &str) {
    loop {
        cx.platform.wait(BEAT_EVERY).await;
        match change(cx, me, |reading| reading.heartbeat += 1).await {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => info!(%error, "the heartbeat of a log reader was not stored"),
        }
    }
}

async fn read_on(cx: &Context, me: &str) {
    let found = cx.get::<ReaderState>(DOCUMENT).await;
    let Ok(Some(found)) = found.inspect_err(|error| info!(%error, "log positions cannot be read"))
    else {
        return;
    };
    let mut workers = found.value.workers;
    let mut minutes: BTreeMap<FilterMinute, bool> = BTreeMap::new();
    loop {
        let filters = AccountFilters::for_account(cx.platform.mirror(), cx.account());
        let readers = readers(cx).filter(|_| !filters.groups().is_empty());
        let Some(readers) = readers else {
            // Give up ownership, so that another gateway can take over without waiting for missed
            // heartbeats.
            // Harmless: without this write, the takeover only takes longer.
            drop(change(cx, me, |reading| reading.owner.clear()).await);
            return;
        };
        let filters = Arc::new(filters);
        let count = round(cx, readers, &filters, &mut workers, &mut minutes).await;
        if count > 0 && !save_positions(cx, me, &workers).await {
            return;
        }
        if count < MANY {
            cx.platform.wait(POLL_INTERVAL).await;
        }
    }
}

/// Stores the positions of the workers. Returns whether this gateway still reads the events.
async fn save_positions(cx: &Context, me: &str, workers: &BTreeMap<u64, ReadPosition>) -> bool {
    loop {
        let store = |reading: &mut ReaderState| reading.workers.clone_from(workers);
        match change(cx, me, store).await {
            Ok(is_retained) => return is_retained,
            Err(error) => {
                info!(%error, "log positions were not stored");
                cx.platform.wait(POLL_INTERVAL).await;
            }
        }
    }
}

/// Reads the new events of all workers once, and forwards them. Returns their number.
async fn round(
    cx: &Context,
    readers: &LogReaders,
    filters: &Arc<AccountFilters>,
    workers: &mut BTreeMap<u64, ReadPosition>,
    minutes: &mut BTreeMap<FilterMinute, bool>,
) -> usize {
    let now_ms = cx.platform.unix_ms();
    let day_ago_ms = now_ms.saturating_sub(DAY_MS);
    workers.retain(|_, position| position.at_ms >= day_ago_ms);
    let request = pb::ReadNewLogEventsRequest {
        account: cx.account().to_string(),
        groups: filters.groups(),
        after: 0,
        since_ms: filters.since_ms().max(day_ago_ms),
    };
    let (mut readers, mut count) = (readers.readers(cx.account()).into_iter(), 0);
    while readers.len() > 0 {
        let some = readers.by_ref().take(WORKERS_AT_ONCE);
        let reading = some.map(|reader| {
            let position = workers.get(&reader.id.0);
            let request = pb::ReadNewLogEventsRequest {
                after: position.map_or(0, |position| position.after),
                ..request.clone()
            };
            follow_worker(cx, filters, reader, request)
        });
        for done in join_all(reading).await {
            count += done.count;
            merge(minutes, done.minutes);
            if let Some(after) = done.until {
                let at_ms = now_ms;
                workers.insert(done.worker, ReadPosition { after, at_ms });
            }
        }
    }
    let over = minutes.extract_if(.., |minute, _| minute.is_over(now_ms));
    let quiet = over.filter(|(_, is_matched)| !is_matched);
    let defaults = quiet.filter_map(|(minute, _)| filters.default_of(&minute));
    count_all(
        cx,
        &FilterOutput {
            points: defaults.collect(),
            ..FilterOutput::default()
        },
    );
    count
}

/// Merges per-minute results. One matching event is enough to mark a minute as matched.
fn merge(minutes: &mut BTreeMap<FilterMinute, bool>, more: BTreeMap<FilterMinute, bool>) {
    for (minute, is_matched) in more {
        *minutes.entry(minute).or_default() |= is_matched;
    }
}

/// The result of reading and forwarding one worker's new events in a round.
struct WorkerProgress {
    worker: u64,
    /// The position up to which all events have been forwarded. `None`: the next round retries
    /// them.
    until: Option<u64>,
    count: usize,
    minutes: BTreeMap<FilterMinute, bool>,
}

/// Reads the new events of a worker, and forwards them.
async fn follow_worker(
    cx: &Context,
    filters: &Arc<AccountFilters>,
    reader: WorkerReader,
    request: pb::ReadNewLogEventsRequest,
) -> WorkerProgress {
    let worker = reader.id;
    let nothing = WorkerProgress {
        worker: worker.0,
        until: None,
        count: 0,
        minutes: BTreeMap::new(),
    };
    let (events, until) = match read(reader, request).await {
        Ok(read) => read,
        Err(status) => {
            info!(%worker, %status, "new log events cannot be read yet");
            return nothing;
        }
    };
    let count = events.len();
    // If the filters changed during the read, discard the events and read them again in the next
    // round. Otherwise a new filter would miss events written after its creation.
    if count > 0 && AccountFilters::marks(cx.platform.mirror(), cx.account()) != filters.marks {
        return nothing;
    }
    match forward_events(cx, filters, events).await {
        Ok(minutes) => WorkerProgress {
            until: Some(until),
            count,
            minutes,
            ..nothing
        },
        Err(error) => {
            warn!(%worker, %error, "new log events were not forwarded, and will be retried");
            nothing
        }
    }
}

/// Reads all new events of a worker into memory, so that the worker does not have to wait for slow
/// subscribers. One response is small enough for that.
async fn read(
    mut reader: WorkerReader,
    request: pb::ReadNewLogEventsRequest,
) -> Result<(Vec<pb::TailedLogEvent>, u64), Status> {
    let mut parts = with_deadline(reader.client.read_new(request))
        .await?
        .into_inner();
    let mut events = Vec::new();
    loop {
        let part = with_deadline(parts.message()).await?;
        let part = part.ok_or_else(|| Status::aborted("it broke off"))?;
        if part.last {
            return Ok((events, part.until));
        }
        events.extend(part.events);
    }
}

/// Applies the filters to events: records the metric values and delivers the subscribers'
/// documents. Returns, for each minute of a metric filter with a default value, whether any event
/// matched.
async fn forward_events(
    cx: &Context,
    filters: &Arc<AccountFilters>,
    events: Vec<pb::TailedLogEvent>,
) -> Result<BTreeMap<FilterMinute, bool>, ApiError> {
    let (filters, owner) = (Arc::clone(filters), cx.account().to_string());
    // Run this on a blocking thread, because matching patterns against megabytes of events may be
    // slow.
    let sifting = blocking::run(move || {
        let mut groups: BTreeMap<GroupName, Vec<LogEvent>> = BTreeMap::new();
        for event in events {
            let group = event.group.parse::<GroupName>().ok();
            if let Some((group, event)) = group.zip(event.event.and_then(LogEvent::read)) {
                groups.entry(group).or_default().push(event);
            }
        }
        let sifted = groups.iter();
        let sifted = sifted.map(|(group, events)| filters.sift(&owner, group, events));
        sifted.collect::<Vec<FilterOutput>>()
    });
    let sifted = sifting.await;
    let sifted = sifted.map_err(|error| ApiError::internal_failure(error.to_string()))?;
    let mut minutes = BTreeMap::new();
    let is_slow = AtomicBool::new(false);
    for of_group in sifted {
        count_all(cx, &of_group);
        for some in of_group.parcels.chunks(AT_ONCE) {
            let sending = some.iter().map(|parcel| send(cx, parcel, &is_slow));
            join_all(sending).await;
        }
        merge(&mut minutes, of_group.minutes);
    }
    Ok(minutes)
}

/// Sends a subscriber's documents in order. One is dropped if the message log rejects it because
/// too many are already queued for this subscriber. Other subscribers are unaffected.
async fn send(cx: &Context, parcel: &SubscriberBatch, is_slow: &AtomicBool) {
    for document in &parcel.documents {
        while let Err(error) = deliver_or_enqueue(cx, parcel, document, is_slow).await {
            if error.code() != codes::SERVICE_UNAVAILABLE {
                let reporter = cx.reporter(crate::MODEL.client, &parcel.log_delivery.target.arn);
                reporter.outcome(&DeliveryOutcome::dropped(error));
                break;
            }
            cx.platform.wait(POLL_INTERVAL).await;
        }
    }
}

/// Delivers a document to its subscriber directly, or queues it in the message log if a subscriber
/// has been slow.
async fn deliver_or_enqueue(
    cx: &Context,
    parcel: &SubscriberBatch,
    document: &Bytes,
    is_slow: &AtomicBool,
) -> Result<(), ApiError> {
    let delivery = parcel.log_delivery.delivery(document.clone())?;
    if !is_slow.load(Ordering::Relaxed) {
        let sending = pin!(cx.deliver(delivery.clone(), deliver::attempt));
        match select(sending, pin!(cx.platform.wait(SEND_TIMEOUT))).await {
            Either::Left((sent, _)) => return sent,
            Either::Right(_) => is_slow.store(true, Ordering::Relaxed),
        }
    }
    cx.enqueue_delivery(delivery).await
}

/// Adds the values from metric filters to this gateway's counters, which are written to the workers
/// shortly afterwards.
fn count_all(cx: &Context, sifted: &FilterOutput) {
    let counters = cx.platform.parts().get::<Counters>();
    let Some(counters) = counters.filter(|_| !sifted.points.is_empty()) else {
        return;
    };
    counters.with(|table| {
        for point in &sifted.points {
            table.add(cx.account(), point);
        }
    });
}
