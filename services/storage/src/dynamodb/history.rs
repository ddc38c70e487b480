//! The past states of a table (ADR 79). Each write records the item that it replaces. So the state
//! of an item at a time is in its first record after that time, or else in the table.
//!
//! A table has a history while it has point-in-time recovery, or while a job reads it. Times are in
//! microseconds since 1970. They grow with each change of an item, whatever the servers' clocks say.

use std::collections::BTreeMap;

use hearth_dynamodb::StoredItem;
use hearth_dynamodb::keys::Range;
use serde::{Deserialize, Serialize};

use super::catalog::{Table, lock_name};
use super::jobs;
use super::rows::{self, ItemSizes, PageLimits, ROW_BYTES, signed};
use crate::store::{Lock, StoreError, ToValue as _, Transaction, internal, params};

pub(super) const DAY_MS: u64 = 86_400_000;
/// The time for which records outlast their period, because the clocks of servers differ.
const TRIM_MARGIN_MS: u64 = 300_000;
/// The records that one transaction deletes.
const DELETED_MAX: usize = 500;
/// The records whose keys one page examines.
const EXAMINED_MAX: usize = 256;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct History {
    /// The container of its records.
    pub(super) id: i64,
    /// The latest time of a snapshot. New changes get later times.
    sealed_us: u64,
    pub(super) recovery: Option<Recovery>,
}

/// The setting of point-in-time recovery.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Recovery {
    /// The time from which the records are complete.
    pub(super) since_ms: u64,
    pub(super) period_days: u64,
}

impl Recovery {
    /// Returns the first and the last time that can be restored, in milliseconds. The first is a
    /// whole second, because some SDKs drop the fraction when they send it back.
    pub(super) fn window(self, now_ms: u64) -> std::ops::RangeInclusive<u64> {
        let oldest_ms = now_ms.saturating_sub(self.period_days * DAY_MS);
        let earliest_ms = self.since_ms.max(oldest_ms).next_multiple_of(1_000);
        earliest_ms..=now_ms.max(earliest_ms)
    }
}

/// Returns the history of a locked table, and starts one if it has none. The caller saves the table.
pub(super) fn start<'a>(
    tx: &Transaction<'_>,
    table: &'a mut Table,
) -> Result<&'a mut History, StoreError> {
    let history = match table.history.take() {
        Some(history) => history,
        None => History {
            id: tx.next_id()?,
            sealed_us: 0,
            recovery: None,
        },
    };
    Ok(table.history.insert(history))
}

/// Ends the history of a locked table if nothing needs it. The caller saves the table.
pub(super) fn release(tx: &Transaction<'_>, table: &mut Table) -> Result<(), StoreError> {
    if let Some(History {
        id, recovery: None, ..
    }) = table.history
        && jobs::oldest_read_us(tx, table.id)?.is_none()
    {
        table.history = None;
        table.discard(tx, id)?;
    }
    Ok(())
}

/// Returns a time that is later than the last change of some locked items, and than `earliest_us`.
/// The items of a transaction share it, so that no snapshot has only some of their changes.
pub(super) fn next_time(
    tx: &Transaction<'_>,
    table: &Table,
    positions: &[&[u8]],
    earliest_us: u64,
) -> Result<u64, StoreError> {
    let Some(history) = &table.history else {
        return Ok(earliest_us);
    };
    let mut values = params![history.id];
    values.extend(positions.iter().map(|position| position.to_value()));
    let selects = (2..=values.len()).map(|at| {
        format!(
            "SELECT coalesce((SELECT changed FROM dynamodb_history
                WHERE container = $1 AND position = ${at} ORDER BY changed DESC LIMIT 1), 0)"
        )
    });
    let last = tx.query::<(u64,)>(&selects.collect::<Vec<_>>().join(" UNION ALL "), values)?;
    let last_us = last
        .iter()
        .map(|row| row.0)
        .fold(history.sealed_us, u64::max);
    Ok(earliest_us.max(last_us + 1))
}

/// Records the stored item at a position, before it is replaced. Returns the record's bytes.
pub(super) fn append(
    tx: &Transaction<'_>,
    table: &Table,
    position: &[u8],
    old: Option<ItemSizes>,
    earliest_us: u64,
) -> Result<u64, StoreError> {
    let Some(history) = &table.history else {
        return Ok(0);
    };
    let bytes = ROW_BYTES + 2 * position.len() + old.map_or(0, |old| old.json);
    tx.count(&table.stored(history.id), 0, signed(bytes));
    let sql = "INSERT INTO dynamodb_history VALUES ($1, $2,
        coalesce((SELECT changed + 1 FROM dynamodb_history
            WHERE container = $1 AND position = $2 AND changed >= $3
            ORDER BY changed DESC LIMIT 1), $3),
        $1, $4, (SELECT item FROM dynamodb_items WHERE container = $5 AND position = $2))";
    let (time_us, size) = (
        earliest_us.max(history.sealed_us + 1),
        old.map(|old| old.on_aws),
    );
    tx.execute(sql, params![history.id, position, time_us, size, table.id])?;
    Ok(bytes as u64)
}

/// Deletes some records up to a time. Returns their number and their stored bytes.
pub(super) fn delete_oldest(
    tx: &Transaction<'_>,
    history: i64,
    until_us: u64,
) -> Result<(usize, i64), StoreError> {
    let sql = "DELETE FROM dynamodb_history WHERE log = $1 AND changed <= (SELECT max(changed) FROM
            (SELECT changed FROM dynamodb_history WHERE log = $1 AND changed <= $2
            ORDER BY changed LIMIT $3) AS oldest)
        RETURNING CAST(2 * octet_length(position) + coalesce(octet_length(item), 0) AS BIGINT)";
    let deleted = tx.modify::<(usize,)>(sql, params![history, until_us, DELETED_MAX])?;
    let bytes = deleted.iter().map(|(bytes,)| ROW_BYTES + bytes).sum();
    Ok((deleted.len(), signed(bytes)))
}

/// Deletes some of a table's records that nothing needs. Returns whether there may be more.
pub(super) fn trim(tx: &Transaction<'_>, name: &str, now_ms: u64) -> Result<bool, StoreError> {
    tx.lock([Lock::shared(lock_name(name))]);
    let Some(table) = Table::find(tx, name)? else {
        return Ok(false);
    };
    let Some(History {
        id,
        recovery: Some(recovery),
        ..
    }) = table.history
    else {
        return Ok(false);
    };
    let until_us = recovery
        .window(now_ms)
        .start()
        .saturating_sub(TRIM_MARGIN_MS)
        * 1_000;
    let until_us = until_us.min(jobs::oldest_read_us(tx, table.id)?.unwrap_or(u64::MAX));
    let (count, bytes) = delete_oldest(tx, id, until_us)?;
    tx.count(&table.stored(id), 0, -bytes);
    Ok(count >= DELETED_MAX)
}

/// The state of a table or a backup at one time. It stays readable while a job has it, also if its
/// table is deleted.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Snapshot {
    pub(super) items: i64,
    /// A backup has none, because its items do not change.
    pub(super) history: Option<i64>,
    pub(super) at_us: u64,
}

/// The first record of an item after a time.
struct FirstChange {
    position: Vec<u8>,
    changed_us: u64,
    /// The size of the item before it, if there was one.
    size: Option<usize>,
}

/// A part of a snapshot. It may be empty although more follows.
pub(super) struct SnapshotPage<T> {
    pub(super) entries: Vec<T>,
    /// The position at which the next page starts.
    pub(super) next: Option<Vec<u8>>,
}

/// The states of an item at the start and at the end of a period.
pub(super) struct ItemVersions {
    pub(super) old: Option<StoredItem>,
    pub(super) new: Option<StoredItem>,
    pub(super) written_us: u64,
}

fn successor(position: &[u8]) -> Vec<u8> {
    [position, &[0]].concat()
}

impl Snapshot {
    /// Takes a snapshot of a locked table. Without `at_ms`, it has all writes so far. The caller
    /// saves the table, and a job with the snapshot.
    pub(super) fn take(
        tx: &Transaction<'_>,
        table: &mut Table,
        at_ms: Option<u64>,
        now_ms: u64,
    ) -> Result<Self, StoreError> {
        let items = table.id;
        let history = start(tx, table)?;
        // The first restorable second may not have come yet, and writes until then belong to it.
        let at_ms = at_ms.filter(|at_ms| *at_ms <= now_ms);
        let mut at_us = at_ms.unwrap_or(now_ms) * 1_000;
        if at_ms.is_none() {
            let sql =
                "SELECT changed FROM dynamodb_history WHERE log = $1 ORDER BY changed DESC LIMIT 1";
            let last = tx.first::<(u64,)>(sql, params![history.id])?;
            at_us = at_us.max(last.map_or(0, |(changed,)| changed));
        }
        history.sealed_us = history.sealed_us.max(at_us);
        let history = Some(history.id);
        Ok(Self {
            items,
            history,
            at_us,
        })
    }

    /// Returns the first change after a time of each item from `start` on, as far as one page reaches.
    fn first_changes(
        self,
        tx: &Transaction<'_>,
        start: &[u8],
        after_us: u64,
    ) -> Result<SnapshotPage<FirstChange>, StoreError> {
        let mut records = Vec::new();
        if let Some(history) = self.history {
            let sql = "SELECT position, changed, size FROM dynamodb_history
                WHERE container = $1 AND (position, changed) > ($2, $3)
                ORDER BY position, changed LIMIT $4";
            let values = params![history, start, after_us, EXAMINED_MAX];
            records = tx.query::<(Vec<u8>, u64, Option<usize>)>(sql, values)?;
        }
        // The next page skips the older records of its first item, however many there are.
        let next = records
            .get(EXAMINED_MAX - 1)
            .map(|(position, changed_us, _)| {
                if *changed_us > after_us {
                    successor(position)
                } else {
                    position.clone()
                }
            });

        records.retain(|(_, changed_us, _)| *changed_us > after_us);
        records.dedup_by(|later, first| later.0 == first.0);
        let entries = records.into_iter();
        let entries = entries.map(|(position, changed_us, size)| FirstChange {
            position,
            changed_us,
            size,
        });
        Ok(SnapshotPage {
            entries: entries.collect(),
            next,
        })
    }

    /// Returns the items that some changes have replaced, by their positions.
    fn replaced_items(
        self,
        tx: &Transaction<'_>,
        changes: &[FirstChange],
    ) -> Result<BTreeMap<Vec<u8>, StoredItem>, StoreError> {
        let existing: Vec<_> = changes.iter().filter(|one| one.size.is_some()).collect();
        let mut items = BTreeMap::new();
        for batch in existing.chunks(rows::BATCH_MAX) {
            let (mut values, mut selects) = (params![self.history], Vec::new());
            for change in batch {
                values.extend(params![change.position, change.changed_us]);
                let (position, changed) = (values.len() - 1, values.len());
                selects.push(format!(
                    "SELECT position, size, item FROM dynamodb_history
                    WHERE container = $1 AND position = ${position} AND changed = ${changed}"
                ));
            }
            for (position, size, json) in tx.query(&selects.join(" UNION ALL "), values)? {
                items.insert(position, StoredItem::new(size, json));
            }
        }
        Ok(items)
    }

    /// Returns the items from a position on, with their positions. It needs a reading transaction,
    /// and has at most twice the items of `limits`.
    pub(super) fn page(
        self,
        tx: &Transaction<'_>,
        start: &[u8],
        limits: PageLimits,
    ) -> Result<SnapshotPage<(Vec<u8>, StoredItem)>, StoreError> {
        let mut changes = self.first_changes(tx, start, self.at_us)?;
        changes.limit(limits);
        let range = Range {
            start: start.to_vec(),
            end: changes.next.clone().unwrap_or_else(|| Range::all().end),
        };
        let (current, is_cut) = rows::page(tx, self.items, &range, true, limits)?;
        if let Some((last, ..)) = current.last().filter(|_| is_cut) {
            changes.entries.retain(|change| change.position <= *last);
            changes.next = Some(successor(last));
        }

        let mut items = self.replaced_items(tx, &changes.entries)?;
        for (position, size, json) in current {
            if !changes
                .entries
                .iter()
                .any(|change| change.position == position)
            {
                items.insert(position, StoredItem::new(size, json));
            }
        }
        Ok(SnapshotPage {
            entries: items.into_iter().collect(),
            next: changes.next,
        })
    }

    /// Like [`Self::page`], for the items that have changed between `after_us` and the snapshot.
    pub(super) fn changes(
        self,
        tx: &Transaction<'_>,
        start: &[u8],
        after_us: u64,
        limits: PageLimits,
    ) -> Result<SnapshotPage<ItemVersions>, StoreError> {
        let mut changes = self.first_changes(tx, start, after_us)?;
        changes
            .entries
            .retain(|change| change.changed_us <= self.at_us);
        changes.limit(limits);
        let mut old_items = self.replaced_items(tx, &changes.entries)?;

        let (mut entries, mut bytes) = (Vec::new(), 0);
        for FirstChange { position, .. } in changes.entries {
            if bytes > limits.bytes {
                return Ok(SnapshotPage {
                    entries,
                    next: Some(position),
                });
            }
            let sql = "SELECT changed FROM dynamodb_history
                WHERE container = $1 AND position = $2 AND changed <= $3 ORDER BY changed DESC LIMIT 1";
            let last = tx.first(sql, params![self.history, position, self.at_us])?;
            let (written_us,) = last.ok_or_else(|| internal("a change has no record"))?;
            let (old, new) = (old_items.remove(&position), self.item(tx, &position)?);
            bytes += new.as_ref().map_or(0, |new| new.size as u64);
            entries.push(ItemVersions {
                old,
                new,
                written_us,
            });
        }
        Ok(SnapshotPage {
            entries,
            next: changes.next,
        })
    }

    fn item(self, tx: &Transaction<'_>, position: &[u8]) -> Result<Option<StoredItem>, StoreError> {
        let sql = "SELECT size, item FROM dynamodb_history
            WHERE container = $1 AND position = $2 AND changed > $3 ORDER BY changed LIMIT 1";
        let values = params![self.history, position, self.at_us];
        let mut row = tx.first::<(Option<usize>, Option<String>)>(sql, values)?;
        if row.is_none() {
            let sql =
                "SELECT size, item FROM dynamodb_items WHERE container = $1 AND position = $2";
            row = tx.first(sql, params![self.items, position])?;
        }
        Ok(row.and_then(|(size, json)| Some(StoredItem::new(size?, json?))))
    }
}

impl SnapshotPage<FirstChange> {
    /// Ends the page with the item that reaches a limit.
    fn limit(&mut self, limits: PageLimits) {
        let mut bytes = 0;
        let exceeds = |change: &FirstChange| {
            bytes += change.size.unwrap_or(0) as u64;
            bytes > limits.bytes
        };
        let last = self.entries.iter().position(exceeds);
        let count = last.map_or(limits.items, |last| limits.items.min(last + 1));
        if let Some(first_excluded) = self.entries.drain(count.min(self.entries.len())..).next() {
            self.next = Some(first_excluded.position);
        }
    }
}
