//! Queries of the metrics and usage in segments. A record is the running total of one worker's
//! database. A worker that responds has the same totals or newer ones, so its records are left out.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use hearth_core::ids::AccountId;
use hearth_core::metrics::{self, Metric, MetricListQuery, MetricRow};
use hearth_core::usage::{self, DAY_S, HOUR_S, UsageRecord};
use hearth_logstore::segment::{Segment, SegmentKind, SegmentRecord};
use tonic::{Code, Status};
use tracing::warn;

use super::SegmentStore;
use crate::skipped::ok_or_warn;
use crate::state::segments::SegmentInfo;

/// The maximum number of totals that one query holds in memory.
const RECORDS_MAX: usize = 500_000;

/// The number of minutes of all metrics that are read at a time. It leaves room for several workers.
const MINUTES_AT_A_TIME: u64 = 50_000;

/// The totals that a query has found.
#[derive(Debug, Default)]
pub(super) struct QueryResult<T> {
    pub(super) found: T,
    /// Whether a segment that may have more is missing or damaged.
    pub(super) is_incomplete: bool,
}

/// Returns `None` for a segment that is missing or damaged, because no retry repairs it.
fn unless_lost<T>(read: Result<T, Status>) -> Result<Option<T>, Status> {
    match read {
        Err(status) if status.code() == Code::DataLoss => {
            warn!(
                error = status.message(),
                "a query lacks a segment of metrics or usage"
            );
            Ok(None)
        }
        read => read.map(Some),
    }
}

/// The records that a query needs.
struct Selection {
    kind: SegmentKind,
    keys: BTreeSet<String>,
    span_s: Range<u64>,
    live_sources: Vec<u64>,
}

impl Selection {
    fn overlaps(&self, first_ms: u64, last_ms: u64) -> bool {
        first_ms / 1_000 < self.span_s.end && last_ms / 1_000 >= self.span_s.start
    }

    fn may_be_in(&self, info: &SegmentInfo) -> bool {
        let mut sources = info.sources.iter();
        self.overlaps(info.first_ms, info.last_ms)
            && sources.any(|source| !self.live_sources.contains(source))
    }

    fn includes(&self, record: &SegmentRecord) -> bool {
        self.overlaps(record.at_ms, record.at_ms) && !self.live_sources.contains(&record.source)
    }
}

impl SegmentStore {
    /// Returns the newest version of each selected total.
    async fn totals(
        &self,
        account: &AccountId,
        selection: &Arc<Selection>,
    ) -> Result<QueryResult<Segment>, Status> {
        let (mut found, mut is_incomplete) = (Segment::default(), false);
        for info in self.segments(account, selection.kind, "") {
            let Some(info) = info else {
                is_incomplete = true;
                continue;
            };
            if !selection.may_be_in(&info) {
                continue;
            }
            let Some(index) = unless_lost(self.index(account, &info).await)? else {
                is_incomplete = true;
                continue;
            };
            let has_key = |key: &String| index.entries_of(key).next().is_some();
            if !selection.keys.iter().any(has_key) {
                continue;
            }
            let Some(content) = unless_lost(self.content(&info).await)? else {
                is_incomplete = true;
                continue;
            };
            let selection = Arc::clone(selection);
            let add = move || {
                let wants_key = |key: &str| selection.keys.contains(key);
                found.add_encoded(&content, wants_key, |_, record| selection.includes(record))?;
                Ok(found)
            };
            found = self.decode(account, add).await?;
            if found.len() > RECORDS_MAX {
                return Err(Status::resource_exhausted("the response is too large"));
            }
        }
        Ok(QueryResult {
            found,
            is_incomplete,
        })
    }

    pub(super) async fn metric_rows(
        &self,
        account: &AccountId,
        query: metrics::Query,
        live_sources: Vec<u64>,
    ) -> Result<QueryResult<Vec<MetricRow>>, Status> {
        let mut wanted: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (index, requested) in query.wanted.iter().enumerate() {
            wanted
                .entry(requested.metric.key())
                .or_default()
                .push(index);
        }
        // Segments have single minutes whatever the period is, so a long query reads few metrics at a time.
        let minutes = query.to_s.saturating_sub(query.from_s) / 60 + 1;
        let at_a_time = (MINUTES_AT_A_TIME / minutes).max(1);
        let (query, mut all) = (Arc::new(query), QueryResult::<Vec<MetricRow>>::default());
        while !wanted.is_empty() {
            let some = (0..at_a_time).map_while(|_| wanted.pop_first()).collect();
            let rows = self
                .rows_of_keys(account, Arc::clone(&query), some, live_sources.clone())
                .await?;
            all.is_incomplete |= rows.is_incomplete;
            all.found.extend(rows.found);
            if all.found.len() > RECORDS_MAX {
                return Err(Status::resource_exhausted("the response is too large"));
            }
        }
        Ok(all)
    }

    /// Returns the rows of some metrics. `wanted` has their keys and their positions in the query.
    async fn rows_of_keys(
        &self,
        account: &AccountId,
        query: Arc<metrics::Query>,
        wanted: BTreeMap<String, Vec<usize>>,
        live_sources: Vec<u64>,
    ) -> Result<QueryResult<Vec<MetricRow>>, Status> {
        let selection = Arc::new(Selection {
            kind: SegmentKind::Metrics,
            keys: wanted.keys().cloned().collect(),
            span_s: query.from_s..query.to_s,
            live_sources,
        });
        let QueryResult {
            found,
            is_incomplete,
        } = self.totals(account, &selection).await?;
        if found.is_empty() {
            return Ok(QueryResult {
                found: Vec::new(),
                is_incomplete,
            });
        }
        let merge = move || {
            let (query, is_incomplete) = (&query, &Cell::new(is_incomplete));
            let rows = found.records().flat_map(|(key, record)| {
                let indexes = wanted.get(key).into_iter().flatten();
                indexes.filter_map(move |&index| {
                    let stats = serde_json::from_slice(&record.value);
                    is_incomplete.set(is_incomplete.get() || stats.is_err());
                    Some(MetricRow {
                        index,
                        unit: record.label.clone(),
                        at_s: query.period_of(record.at_ms / 1_000, query.wanted[index].period_s),
                        stats: ok_or_warn(stats, "a query skips an unreadable value of a metric")?,
                    })
                })
            });
            Ok(QueryResult {
                found: metrics::merge(rows),
                is_incomplete: is_incomplete.get(),
            })
        };
        self.decode(account, merge).await
    }

    pub(super) async fn metrics(
        &self,
        account: &AccountId,
        listing: &MetricListQuery,
        live_sources: Vec<u64>,
    ) -> Result<Vec<Metric>, Status> {
        let selection = Selection {
            kind: SegmentKind::Metrics,
            keys: BTreeSet::new(),
            span_s: listing.since_s..u64::MAX,
            live_sources,
        };
        let mut found = BTreeMap::new();
        for info in self.list(account, selection.kind) {
            if !selection.may_be_in(&info) {
                continue;
            }
            let Some(index) = unless_lost(self.index(account, &info).await)? else {
                continue;
            };
            for entry in &index.entries {
                if entry.key > listing.after
                    && selection.overlaps(entry.first_ms, entry.last_ms)
                    && !found.contains_key(&entry.key)
                    && let Some(metric) = Metric::from_key(&entry.key)
                    && listing.includes(&metric)
                {
                    found.insert(entry.key.clone(), metric);
                    if found.len() > listing.limit {
                        found.pop_last();
                    }
                }
            }
        }
        Ok(found.into_values().collect())
    }

    pub(super) async fn usage(
        &self,
        query: &usage::Query,
        live_sources: Vec<u64>,
    ) -> Result<QueryResult<Vec<UsageRecord>>, Status> {
        // As on a worker, a span of whole days is read from the sums of days.
        let step_of = |span: &[u64]| {
            let has_days = span.iter().all(|limit_s| limit_s.is_multiple_of(DAY_S));
            (if has_days { DAY_S } else { HOUR_S }).to_string()
        };
        let limits_s = &query.limits_s;
        let steps: Vec<String> = limits_s.windows(2).map(step_of).collect();
        let (Some(first_s), Some(last_s)) = (limits_s.first(), limits_s.last()) else {
            return Ok(QueryResult::default());
        };
        let selection = Arc::new(Selection {
            kind: SegmentKind::Usage,
            keys: steps.iter().cloned().collect(),
            span_s: *first_s..*last_s,
            live_sources,
        });
        let mut accounts = self.accounts();
        accounts.retain(|one| query.account.as_ref().is_none_or(|account| account == one));
        let mut all = QueryResult::<Vec<UsageRecord>>::default();
        for account in accounts {
            let totals = self.totals(&account, &selection).await?;
            all.is_incomplete |= totals.is_incomplete;
            let used = totals.found.records().filter_map(|(step, record)| {
                let at_s = record.at_ms / 1_000;
                let span = limits_s.partition_point(|limit_s| *limit_s <= at_s);
                let (item, resource) = record.label.split_once('\n')?;
                (steps.get(span.checked_sub(1)?)? == step).then(|| UsageRecord {
                    at_s,
                    account: account.clone(),
                    item: item.to_owned(),
                    resource: resource.to_owned(),
                    amount: record.version,
                })
            });
            all.found.extend(query.select(used));
            if all.found.len() > RECORDS_MAX {
                return Err(Status::resource_exhausted("the response is too large"));
            }
        }
        Ok(all)
    }
}
