//! The Insights queries that this gateway runs, and their results.
//!
//! The controllers store the query itself (`queries`). So a client may request the results from any
//! gateway. A gateway that does not have them runs the query again.

use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::select;
use futures::stream::FuturesUnordered;
use hearth_aws_protocol::ApiError;
use hearth_core::ids::AccountId;
use hearth_core::logs::GroupName;
use hearth_kit::{Context, page};
use hearth_logstore::page::EventPosition;
use hearth_logstore::selection::StreamSelection;
use hearth_node::blocking;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::warn;

use super::insights::{Event, Query, QueryRun, ResultRow};
use super::merge::{EventSelection, LogEvent};
use super::queries::{self, QueryParams, QueryState};
use super::settings::{self, Group};
use super::workers;

/// The number of queries that run concurrently. Each takes at most 64 MiB.
const RUNNING_MAX: usize = 4;
/// The number of queries whose results are retained, and the estimated total size of these results
/// in bytes.
const RETAINED_MAX: usize = 100;
const RETAINED_MAX_BYTES: usize = 256 << 20;
/// The number of events per page.
const PAGE: usize = 10_000;
/// The maximum run time of a query. The limit is Hearth's own.
const RUN_MS: u64 = 15 * 60_000;
/// The number of attempts to read a page, and the delay between them.
const ATTEMPTS: u32 = 5;
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default)]
pub(super) struct QueryProgress {
    pub(super) status: QueryState,
    pub(super) results: Arc<Vec<ResultRow>>,
    /// The estimated size of the final results in bytes.
    size: usize,
    pub(super) matched: usize,
    pub(super) scanned: usize,
    pub(super) bytes: usize,
}

/// A query on this gateway.
#[derive(Debug)]
struct LocalQuery {
    account: AccountId,
    id: String,
    params: QueryParams,
    progress: Mutex<QueryProgress>,
}

/// The node component that holds this gateway's queries, oldest first.
#[derive(Debug, Default)]
pub(super) struct LocalQueries {
    all: Mutex<Vec<Arc<LocalQuery>>>,
    added: Notify,
}

impl LocalQuery {
    fn status(&self) -> QueryState {
        self.progress.lock().status
    }
}

impl LocalQueries {
    /// Returns the progress of a query, and starts running it if this gateway does not know it yet.
    /// `status` is the query's status as stored by the controllers. A query that ended without
    /// results is not run again.
    pub(super) fn progress(
        &self,
        account: &AccountId,
        id: &str,
        params: &QueryParams,
        status: QueryState,
    ) -> QueryProgress {
        let mut all = self.all.lock();
        let mut known = all.iter();
        let known = known.find(|one| one.id == id && one.account == *account);
        if let Some(known) = known {
            return known.progress.lock().clone();
        }
        let progress = QueryProgress {
            status: match status {
                QueryState::Scheduled | QueryState::Running | QueryState::Complete => {
                    QueryState::Scheduled
                }
                completed => completed,
            },
            ..QueryProgress::default()
        };
        all.push(Arc::new(LocalQuery {
            account: account.clone(),
            id: id.to_owned(),
            params: params.clone(),
            progress: Mutex::new(progress.clone()),
        }));
        evict_oldest(&mut all);
        self.added.notify_one();
        progress
    }

    /// Stops a query that runs here.
    pub(super) fn stop(&self, account: &AccountId, id: &str) {
        let all = self.all.lock();
        let mut known = all.iter();
        if let Some(known) = known.find(|one| one.id == id && one.account == *account) {
            known.progress.lock().status = QueryState::Cancelled;
        }
    }

    /// Returns the next waiting query.
    fn next(&self) -> Option<Arc<LocalQuery>> {
        let all = self.all.lock();
        let mut all = all.iter();
        let next = all
            .find(|one| one.status() == QueryState::Scheduled)
            .cloned();
        if let Some(next) = &next {
            next.progress.lock().status = QueryState::Running;
        }
        next
    }
}

/// Evicts the oldest completed queries if there are too many results.
fn evict_oldest(all: &mut Vec<Arc<LocalQuery>>) {
    let size = |one: &Arc<LocalQuery>| one.progress.lock().size;
    let mut sum: usize = all.iter().map(size).sum();
    while all.len() > RETAINED_MAX || sum > RETAINED_MAX_BYTES {
        let Some(oldest) = all.iter().position(|one| one.status().is_finished()) else {
            return;
        };
        sum -= size(&all.remove(oldest));
    }
}

/// Runs queries until the gateway exits.
pub(super) async fn work(cx: Context) {
    let searches = cx.part::<LocalQueries>();
    let mut running: FuturesUnordered<Pin<Box<dyn Future<Output = ()> + Send>>> =
        FuturesUnordered::new();
    loop {
        while running.len() < RUNNING_MAX
            && let Some(next) = searches.next()
        {
            running.push(Box::pin(search(cx.in_account(&next.account), next)));
        }
        let added = pin!(searches.added.notified());
        if running.is_empty() {
            added.await;
        } else {
            select(running.next(), added).await;
        }
    }
}

/// Runs a query to completion.
async fn search(cx: Context, search: Arc<LocalQuery>) {
    let status = match run(&cx, &search).await {
        Ok(status) => status,
        Err(error) => {
            warn!(query = %search.id, %error, "a query of log events failed");
            QueryState::Failed
        }
    };
    {
        let mut progress = search.progress.lock();
        if progress.status == QueryState::Running {
            progress.status = status;
        }
    }
    queries::record_completion(&cx, &search.id, search.status()).await;
}

/// Reads the events of a query, group by group.
async fn run(cx: &Context, search: &Arc<LocalQuery>) -> Result<QueryState, ApiError> {
    let request = &search.params;
    let query = Query::parse(&request.text, request.groups.len() == 1);
    let query = query.map_err(|fault| queries::malformed(&request.text, &fault))?;
    let (is_ascending, began_ms) = (query.is_ascending, cx.platform.unix_ms());
    let mut run = QueryRun::new(query, request.limit, began_ms);
    for name in &request.groups {
        let group = settings::group(cx, name.clone()).await?;
        if request.to_ms >= began_ms {
            // Make the workers flush buffered function output first, so that the query sees the
            // latest lines.
            group.flush_output(cx).await?;
        }
        let from = EventPosition::start_of(request.from_ms).max(group.expired(cx));
        let mut bounds = from..EventPosition::start_of(request.to_ms.saturating_add(1));
        let (deleted, log) = (group.deleted_streams(), format!("{}:{name}", cx.account()));
        while bounds.start < bounds.end && !run.is_done() {
            let found = read(cx, &group, &bounds, is_ascending).await?;
            match found.last().map(|event| event.at) {
                Some(last) if is_ascending => bounds.start = last.next(),
                Some(last) => bounds.end = last,
                None => break,
            }
            let (deleted, log, group) = (deleted.clone(), log.clone(), name.clone());
            let (scanned, bytes) = (found.len(), found.iter().map(|one| one.message.len()).sum());
            let (search_here, platform) = (Arc::clone(search), Arc::clone(&cx.platform));
            let pushing = blocking::run(move || {
                let is_visible = |event: &LogEvent| {
                    let before = deleted.get(&event.stream);
                    before.is_none_or(|before| event.ingested_ms >= *before)
                };
                for event in found.into_iter().filter(is_visible) {
                    // Check the time limit before each event, because a regular expression can take
                    // seconds for a single event.
                    let is_late = platform.unix_ms().saturating_sub(began_ms) > RUN_MS;
                    if is_late || run.is_too_large() || search_here.status() != QueryState::Running
                    {
                        break;
                    }
                    run.push(to_query_event(&group, &log, event));
                }
                run
            });
            run = pushing
                .await
                .map_err(|error| ApiError::internal_failure(error.to_string()))?;
            let is_running = record_progress(search, &run, scanned, bytes);
            if !is_running || queries::is_stopped(cx, &search.id).await {
                return Ok(QueryState::Cancelled);
            }
            if run.is_too_large() {
                return Ok(QueryState::Failed);
            }
            if cx.platform.unix_ms().saturating_sub(began_ms) > RUN_MS {
                return Ok(QueryState::Timeout);
            }
        }
    }
    let finishing = blocking::run(move || {
        let results = run.finish();
        let sizes = results.iter().flatten();
        let sizes = sizes.map(|(name, value)| 50 + name.len() + value.len());
        let size: usize = sizes.sum();
        (results, size)
    });
    let finished = finishing.await;
    let (results, size) =
        finished.map_err(|error| ApiError::internal_failure(error.to_string()))?;
    let mut progress = search.progress.lock();
    (progress.results, progress.size) = (Arc::new(results), size);
    Ok(QueryState::Complete)
}

/// Reads a page of a group. A busy worker is retried.
async fn read(
    cx: &Context,
    group: &Group,
    bounds: &std::ops::Range<EventPosition>,
    is_ascending: bool,
) -> Result<Vec<LogEvent>, ApiError> {
    let selection = EventSelection {
        account: cx.account(),
        group: &group.name,
        streams: &StreamSelection::All,
        bounds: bounds.clone(),
        is_ascending,
        count: PAGE,
        ingested_from_ms: group.deleted_ms(),
    };
    let mut attempt = 1;
    loop {
        match workers(cx).read(&selection).await {
            Ok(found) => return Ok(found.events),
            Err(error) if attempt == ATTEMPTS => return Err(error),
            // Harmless: the last attempt returns its error.
            Err(_) => cx.platform.wait(PAUSE).await,
        }
        attempt += 1;
    }
}

/// Records the progress of a run. Returns `false` if the query was stopped.
fn record_progress(search: &LocalQuery, run: &QueryRun, scanned: usize, bytes: usize) -> bool {
    let mut progress = search.progress.lock();
    progress.matched = run.matched();
    progress.scanned += scanned;
    progress.bytes += bytes;
    if progress.results.len() < run.results().len() {
        progress.results = Arc::new(run.results().to_vec());
    }
    progress.status == QueryState::Running
}

/// Converts a log event to the form that Logs Insights queries operate on.
pub(super) fn to_query_event(group: &GroupName, log: &str, event: LogEvent) -> Event {
    let at: String = event
        .at
        .to_bytes()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    Event {
        at_ms: event.at.timestamp_ms(),
        ingested_ms: event.ingested_ms,
        log: log.to_owned(),
        stream: event.stream,
        message: event.message,
        pointer: page::token(&format!("{at}:{group}")),
    }
}

/// Parses the pointer of a query result into the event's log group and its position in that group.
pub(super) fn parse_pointer(pointer: &str) -> Option<(GroupName, EventPosition)> {
    let text = page::after(pointer)?;
    let (digits, group) = text.split_once(':')?;
    let mut at = [0; 18];
    for (index, byte) in at.iter_mut().enumerate() {
        let digits = digits.get(2 * index..2 * index + 2)?;
        *byte = u8::from_str_radix(digits, 16).ok()?;
    }
    Some((group.parse().ok()?, EventPosition::from_bytes(at)))
}

/// Returns each field name with the percentage of the events that have the field, the most frequent
/// first.
pub(super) fn shares(events: Vec<Event>) -> Vec<(String, usize)> {
    let all = events.len().max(1);
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for event in events {
        for (name, _) in super::insights::fields(event) {
            *counts.entry(name).or_default() += 1;
        }
    }
    let shares = counts
        .into_iter()
        .map(|(name, count)| (name, 100 * count / all));
    let mut shares: Vec<(String, usize)> = shares.collect();
    shares.sort_by_key(|(_, share)| std::cmp::Reverse(*share));
    shares
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_found_again_by_its_pointer() {
        let (group, at) = (
            "/aws/lambda/f".parse().unwrap(),
            EventPosition::new(5, 6, 7),
        );
        let event = LogEvent {
            at,
            ingested_ms: 5,
            stream: "s".to_owned(),
            message: "m".to_owned(),
        };
        let event = to_query_event(&group, "l", event);
        assert_eq!(parse_pointer(&event.pointer), Some((group, at)));
        assert_eq!(parse_pointer("AAAA"), None);
        assert_eq!(shares(vec![event])[0].1, 100);
    }
}
