//! The leader's task that merges small segments, deletes expired and deleted records, and enforces
//! the size limits. It proposes nothing while there is nothing to change. On the other controllers
//! it only finds the accounts that have no space left.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hearth_core::ids::{AccountId, Digest};
use hearth_core::logs::LogGroup;
use hearth_logstore::segment::{IndexEntry, Segment, SegmentKind, SegmentRecord, USAGE_STEPS};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};
use tracing::{Instrument as _, debug_span, warn};

use super::plan::{self, Cutoff, DAY_MS};
use super::{SMALL, SegmentChange, SegmentStore};
use crate::skipped::ok_or_warn;
use crate::state::segments::SegmentInfo;

/// The pause after a round that merged nothing.
const PAUSE: Duration = Duration::from_secs(5);
/// The maximum number of segments of one account and kind that a sweep rewrites, so that a large
/// deletion does not delay merges.
const REWRITES_MAX: usize = 64;

/// The rules by which the records of one account and kind expire.
#[derive(Clone, Debug)]
struct Retention {
    kind: SegmentKind,
    now_ms: u64,
    metrics_ms: u64,
    groups: Arc<BTreeMap<String, LogGroup>>,
    /// Whether space is short, so that only log groups with a retention policy keep their events.
    is_evicting: bool,
    /// The log group whose retention policy does not protect it from eviction.
    unprotected: Option<String>,
}

impl Retention {
    /// Whether a user has asked to keep the records with this key, so that they are never evicted.
    fn protects(&self, key: &str) -> bool {
        let group = self.groups.get(key);
        group.is_some_and(|group| group.retention.is_some())
            && self.unprotected.as_deref() != Some(key)
    }

    fn cutoff(&self, key: &str, label: &str) -> Cutoff {
        if self.is_evicting && !self.protects(key) {
            return Cutoff {
                expired_ms: u64::MAX,
                deleted_ms: 0,
            };
        }
        let older_than = |age_ms: u64| Cutoff {
            expired_ms: self.now_ms.saturating_sub(age_ms),
            deleted_ms: 0,
        };
        let cutoff = match self.kind {
            SegmentKind::Logs => Cutoff::for_stream(self.groups.get(key), label, self.now_ms),
            SegmentKind::Failures | SegmentKind::Records => {
                Cutoff::for_records(&self.groups, label, self.now_ms)
            }
            SegmentKind::Metrics => older_than(self.metrics_ms),
            SegmentKind::Usage => {
                let mut steps = USAGE_STEPS.into_iter();
                let step = steps.find(|(step_s, _)| key.parse() == Ok(*step_s));
                older_than(step.map_or(u64::MAX, |(_, keep_s)| keep_s * 1_000))
            }
        };
        cutoff.by_day()
    }

    /// Whether a segment's index must be read to find out if it has records to delete.
    fn may_apply_to(&self, info: &SegmentInfo) -> bool {
        match self.kind {
            SegmentKind::Failures | SegmentKind::Records
                if info.first_ms < self.cutoff("", "").expired_ms =>
            {
                true
            }
            SegmentKind::Logs | SegmentKind::Failures | SegmentKind::Records => {
                self.groups.values().any(|group| {
                    let cutoff = Cutoff::for_stream(Some(group), "", self.now_ms);
                    let has_deletions = cutoff.deleted_ms > 0 || !group.deleted_streams.is_empty();
                    has_deletions || info.first_ms < cutoff.expired_ms
                })
            }
            SegmentKind::Metrics => info.first_ms < self.cutoff("", "").expired_ms,
            SegmentKind::Usage => true,
        }
    }
}

/// The logs or the metrics of one account that take more than their space.
#[derive(Debug)]
struct Surplus {
    account: AccountId,
    kind: SegmentKind,
    bytes: u64,
}

#[derive(Debug)]
struct Compactor {
    store: Arc<SegmentStore>,
    /// The segments that could not be read since the last sweep. Merges leave them out.
    unreadable: BTreeSet<Digest>,
    swept_ms: u64,
}

/// Runs until `stop` is cancelled.
pub(crate) async fn run(store: Arc<SegmentStore>, stop: CancellationToken) {
    let mut compactor = Compactor {
        swept_ms: store.clock.monotonic_ms(),
        store,
        unreadable: BTreeSet::new(),
    };
    let mut has_failed = false;
    let rounds = async {
        loop {
            let round = compactor.round().await;
            if let (Err(status), false) = (&round, has_failed) {
                warn!(error = status.message(), "segments cannot be compacted");
            }
            has_failed = round.is_err();
            if !matches!(round, Ok(true)) {
                let sweep_every = compactor.store.options.sweep_every.0;
                tokio::time::sleep(PAUSE.min(sweep_every)).await;
            }
        }
    };
    stop.run_until_cancelled(rounds).await;
}

impl Compactor {
    /// Gives each account one merge of each kind. Returns whether there was any.
    async fn round(&mut self) -> Result<bool, Status> {
        let store = Arc::clone(&self.store);
        let now_ms = store.clock.monotonic_ms();
        let is_sweep = now_ms - self.swept_ms >= store.options.sweep_every.as_millis();
        let mut surpluses = Vec::new();
        if is_sweep {
            self.swept_ms = now_ms;
            self.unreadable.clear();
            store.prune_indexes();
            surpluses = self.measure();
        }
        if !store.consensus.leadership().is_leader {
            return Ok(false);
        }
        for surplus in surpluses {
            self.evict(surplus).await?;
        }
        let mut has_merged = false;
        for account in store.accounts() {
            for kind in SegmentKind::ALL {
                if is_sweep {
                    self.expire(&account, kind).await?;
                }
                let small = store.segments(&account, kind, SMALL).into_iter();
                let mut small: Vec<SegmentInfo> = small.flatten().collect();
                small.retain(|info| !self.unreadable.contains(&info.digest));
                if let Some(merge) = plan::next_merge(small)
                    && let Some(retention) = self.retention(&account, kind)
                {
                    let span = debug_span!("compaction", %account, segments = merge.len());
                    self.rewrite(&account, &retention, &merge)
                        .instrument(span)
                        .await?;
                    has_merged = true;
                }
            }
        }
        Ok(has_merged)
    }

    /// Returns `None` if a log group is unreadable. Its retention policy is then unknown, so no
    /// events of the account may be deleted.
    fn retention(&self, account: &AccountId, kind: SegmentKind) -> Option<Retention> {
        let groups = kind
            .has_events()
            .then(|| self.store.log_groups(account, ""));
        let groups = ok_or_warn(
            groups.transpose(),
            "the logs of an account are not compacted",
        )?;
        Some(Retention {
            kind,
            now_ms: self.store.clock.unix_ms(),
            metrics_ms: u64::from(self.store.options.metrics_days) * DAY_MS,
            groups: Arc::new(groups.unwrap_or_default()),
            is_evicting: false,
            unprotected: None,
        })
    }

    /// Returns `None` for a segment that is missing or damaged, and remembers it.
    fn if_readable<T>(
        &mut self,
        info: &SegmentInfo,
        read: Result<T, Status>,
    ) -> Result<Option<T>, Status> {
        match read {
            Err(status) if status.code() == Code::DataLoss => {
                warn!(error = status.message(), "a segment cannot be read");
                self.unreadable.insert(info.digest);
                Ok(None)
            }
            read => read.map(Some),
        }
    }

    /// Replaces segments with one that has the records that are retained.
    async fn rewrite(
        &mut self,
        account: &AccountId,
        retention: &Retention,
        removed: &[SegmentInfo],
    ) -> Result<(), Status> {
        let (store, kind) = (Arc::clone(&self.store), retention.kind);
        let mut merged = Segment::default();
        for info in removed {
            let retention = retention.clone();
            let adding = async {
                let content = store.content(info).await?;
                let add = move || {
                    let retains = |key: &str, record: &SegmentRecord| {
                        retention.cutoff(key, &record.label).retains(record)
                    };
                    merged.add_encoded(&content, |_| true, retains)?;
                    Ok(merged)
                };
                store.decode(account, add).await
            };
            match self.if_readable(info, adding.await)? {
                Some(added) => merged = added,
                None => return Ok(()),
            }
        }
        let added = if merged.is_empty() {
            None
        } else {
            let content = store.decode(account, move || Ok(merged.encode())).await?;
            Some(store.put(kind, content).await?)
        };
        let change = SegmentChange {
            account,
            kind,
            removed,
            added,
        };
        store.commit(change).await
    }

    async fn expire(&mut self, account: &AccountId, kind: SegmentKind) -> Result<(), Status> {
        let store = Arc::clone(&self.store);
        let Some(retention) = self.retention(account, kind) else {
            return Ok(());
        };
        let mut rewrites = 0;
        for info in store.list(account, kind) {
            if rewrites == REWRITES_MAX || !retention.may_apply_to(&info) {
                continue;
            }
            let Some(index) = self.if_readable(&info, store.index(account, &info).await)? else {
                continue;
            };
            let is_retained = |entry: &IndexEntry| {
                retention
                    .cutoff(&entry.key, &entry.label)
                    .retains_all(entry)
            };
            if !index.entries.iter().all(is_retained) {
                self.rewrite(account, &retention, &[info]).await?;
                rewrites += 1;
            }
        }
        Ok(())
    }

    /// Returns the logs and metrics that are above their limit, and records the accounts whose logs
    /// have no space left. Usage has no limit.
    fn measure(&self) -> Vec<Surplus> {
        let (store, mut all) = (&self.store, Vec::new());
        for account in store.accounts() {
            for kind in SegmentKind::ALL
                .into_iter()
                .filter(|kind| *kind != SegmentKind::Usage)
            {
                let segments = store.list(&account, kind);
                all.push(Surplus {
                    account: account.clone(),
                    kind,
                    bytes: segments.iter().map(|info| info.stored_bytes).sum(),
                });
            }
        }
        let sizes = all.iter().map(|one| one.bytes).collect();
        let (each, total) = (store.options.account_size.0, store.options.max_size.0);
        let limit = plan::space_limit(sizes, each, total);
        let logs = all.iter().filter(|one| one.kind == SegmentKind::Logs);
        let full = logs.filter(|one| plan::is_full(one.bytes, limit));
        *store.full_accounts.lock() = full.map(|one| one.account.clone()).collect();
        all.retain_mut(|one| {
            one.bytes = one.bytes.saturating_sub(limit);
            one.bytes > 0
        });
        all
    }

    async fn largest_group(&mut self, account: &AccountId) -> Result<Option<String>, Status> {
        let (store, mut sizes) = (Arc::clone(&self.store), BTreeMap::<String, u64>::new());
        for info in store.list(account, SegmentKind::Logs) {
            let index = self.if_readable(&info, store.index(account, &info).await)?;
            for entry in index.iter().flat_map(|index| &index.entries) {
                *sizes.entry(entry.key.clone()).or_default() += entry.bytes;
            }
        }
        let largest = sizes.into_iter().max_by_key(|(_, bytes)| *bytes);
        Ok(largest.map(|(name, _)| name))
    }

    /// Deletes the oldest records, except the events of log groups with a retention policy.
    async fn evict(&mut self, surplus: Surplus) -> Result<(), Status> {
        let (store, account, kind) = (Arc::clone(&self.store), &surplus.account, surplus.kind);
        let Some(mut retention) = self.retention(account, kind) else {
            return Ok(());
        };
        retention.is_evicting = true;
        // The platform's logs are the audit logs of all accounts. The largest one gives up its oldest
        // events, so that no account can stop the uploads of the others' events.
        if account.is_platform() && kind == SegmentKind::Logs {
            retention.unprotected = self.largest_group(account).await?;
            warn!(
                group = retention.unprotected,
                "the largest audit log loses its oldest events"
            );
        }
        let protects_any = retention.groups.keys().any(|key| retention.protects(key));
        let mut segments = store.list(account, kind);
        segments.sort_by_key(|info| info.last_ms);
        let (mut evicted, mut rewrites) = (0, 0);
        for info in segments {
            if evicted >= surplus.bytes || rewrites == REWRITES_MAX {
                break;
            }
            let mut is_mixed = false;
            if protects_any {
                let Some(index) = self.if_readable(&info, store.index(account, &info).await)?
                else {
                    continue;
                };
                let is_protected = |entry: &IndexEntry| retention.protects(&entry.key);
                if index.entries.iter().all(is_protected) {
                    continue;
                }
                is_mixed = index.entries.iter().any(is_protected);
            }
            // A rewrite frees less than this. The next sweep evicts the rest.
            evicted += info.stored_bytes;
            let removed = [info];
            if is_mixed {
                self.rewrite(account, &retention, &removed).await?;
                rewrites += 1;
            } else {
                let change = SegmentChange {
                    account,
                    kind,
                    removed: &removed,
                    added: None,
                };
                store.commit(change).await?;
            }
        }
        let outcome = match evicted {
            0 => {
                "log groups with a retention policy use up the space, and uploads will be rejected"
            }
            _ => "the oldest records without a retention policy are deleted for lack of space",
        };
        let kind = kind.name();
        warn!(%account, kind, "{outcome}: raise [segments] account_size and max_size");
        Ok(())
    }
}
