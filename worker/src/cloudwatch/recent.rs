//! The metric values of about the last minute, which are in the database's journal and not yet in
//! its table of points. A point changes many times in its minute, and each change of the table
//! rewrites three pages. The code does no IO.

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _};
use hearth_core::ids::AccountId;
use hearth_core::metrics::Stats;
use hearth_logstore::segment::SegmentRecord;

use super::changes::ChangedRows;

/// The age and the estimated size at which the values move to the table.
const AGE_MAX_S: u64 = 60;
const BYTES_MAX: usize = 32 << 20;
/// The estimated memory of a point in addition to its key and histogram.
const POINT_BYTES: usize = 256;

/// The identity of a point within its account.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PointKey {
    pub(super) at_s: u64,
    pub(super) metric: String,
    pub(super) unit: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UploadState {
    Changed,
    Uploading,
    Uploaded,
}

#[derive(Debug)]
struct RecentPoint {
    metric_id: i64,
    /// The values in the table, and those in the journal. They are added in the same order here and
    /// in the table, so that rounding cannot make a total shrink.
    stored: Stats,
    added: Stats,
    upload: UploadState,
}

/// Values that were written to the journal.
#[derive(Debug)]
pub(super) struct Addition<'a> {
    pub(super) key: PointKey,
    pub(super) metric_id: i64,
    /// The point's values in the table. They matter only if the point is not a recent one yet.
    pub(super) stored: Stats,
    pub(super) added: &'a Stats,
}

/// Returns a row of the journal. It is binary, because parsing decimals may change their last digit.
pub(super) fn encode(additions: &[Addition<'_>]) -> Vec<u8> {
    let mut out = Vec::new();
    for one in additions {
        let stats = one.added;
        out.put_i64(one.metric_id);
        out.put_u64(one.key.at_s);
        for value in [stats.count, stats.sum, stats.min, stats.max] {
            out.put_f64(value);
        }
        out.put_u64(stats.bins().len() as u64);
        for (bin, count) in stats.bins() {
            out.put_i32(*bin);
            out.put_f64(*count);
        }
    }
    out
}

/// Returns the metric ids, times and values in a row of the journal.
pub(super) fn decode(mut row: &[u8]) -> impl Iterator<Item = (i64, u64, Stats)> {
    std::iter::from_fn(move || {
        let (id, at_s) = (row.try_get_i64().ok()?, row.try_get_u64().ok()?);
        let mut value = || row.try_get_f64().ok();
        let stats = Stats::from_statistic_set(value()?, value()?, value()?, value()?);
        let bins = 0..row.try_get_u64().ok()?;
        let bins = bins.map(|_| row.try_get_i32().ok().zip(row.try_get_f64().ok()));
        Some((id, at_s, stats.with_bins(bins.collect::<Option<_>>()?)))
    })
}

/// The running totals of the points in the journal, for uploads.
#[derive(Debug, Default)]
pub(super) struct RecentPoints {
    accounts: BTreeMap<AccountId, BTreeMap<PointKey, RecentPoint>>,
    /// An upper bound on the memory, and on the size of the journal.
    bytes: usize,
    since_s: Option<u64>,
}

impl RecentPoints {
    pub(super) fn metric_id(&self, account: &AccountId, key: &PointKey) -> Option<i64> {
        Some(self.accounts.get(account)?.get(key)?.metric_id)
    }

    pub(super) fn add(&mut self, account: &AccountId, additions: Vec<Addition<'_>>, now_s: u64) {
        self.since_s.get_or_insert(now_s);
        let points = self.accounts.entry(account.clone()).or_default();
        for one in additions {
            let bins = size_of_val(one.stored.bins()) + size_of_val(one.added.bins());
            self.bytes += POINT_BYTES + one.key.metric.len() + bins;
            let point = points.entry(one.key).or_insert_with(|| RecentPoint {
                metric_id: one.metric_id,
                stored: one.stored,
                added: Stats::default(),
                upload: UploadState::Changed,
            });
            point.added.merge(one.added);
            point.upload = UploadState::Changed;
        }
    }

    /// Whether the values must move to the table before more are added.
    pub(super) fn is_due(&self, now_s: u64) -> bool {
        let is_old = |since_s: u64| now_s.abs_diff(since_s) >= AGE_MAX_S;
        self.bytes >= BYTES_MAX || self.since_s.is_some_and(is_old)
    }

    /// Returns the accounts with points that are not uploaded.
    pub(super) fn changed_accounts(&self) -> impl Iterator<Item = &AccountId> {
        let is_changed = |point: &RecentPoint| point.upload != UploadState::Uploaded;
        let all = self.accounts.iter();
        all.filter_map(move |(account, points)| points.values().any(is_changed).then_some(account))
    }

    /// Adds an account's changed points to an upload, until its segment is full.
    pub(super) fn begin_upload(
        &mut self,
        account: &AccountId,
        source: u64,
        rows: &mut ChangedRows,
    ) {
        let points = self.accounts.get_mut(account).into_iter().flatten();
        for (key, point) in points.filter(|(_, point)| point.upload != UploadState::Uploaded) {
            if rows.has_more {
                // The point may have been part of an upload that failed.
                point.upload = UploadState::Changed;
                continue;
            }
            let mut total = point.stored.clone();
            total.merge(&point.added);
            let record = SegmentRecord::from_stats(source, key.unit.clone(), key.at_s, &total);
            rows.add(&key.metric, record);
            point.upload = UploadState::Uploading;
        }
    }

    /// Records that the account's last upload has succeeded.
    pub(super) fn finish_upload(&mut self, account: &AccountId) {
        for (_, point) in self.accounts.get_mut(account).into_iter().flatten() {
            if point.upload == UploadState::Uploading {
                point.upload = UploadState::Uploaded;
            }
        }
    }
}
