//! The work that no request waits for: building indexes, copying snapshots, deleting the rows of
//! deleted tables, and expiry. Each step is a small transaction, so any server can continue where
//! another one stopped.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hearth_dynamodb::StoredItem;
use hearth_dynamodb::keys::Range;
use tracing::warn;

use super::catalog::{Table, lock_name};
use super::history::{self, SnapshotPage};
use super::items::item_lock;
use super::jobs::{self, CopyStep, Job, Work};
use super::rows::{self, OldItem, PageLimits, Writer};
use super::streams::{self, Origin};
use super::{Result, Tables, backups, idempotency, no_space};
use crate::space::Space;
use crate::store::{BACKGROUND, Lock, StoreError, Transaction, params};

/// The interval at which data expires. AWS may take days.
const ROUND_MS: u64 = 60_000;
/// The items that one step adds to an index. The table's writers wait for it.
pub(super) const BUILT_AT_ONCE: PageLimits = PageLimits {
    items: 100,
    bytes: 256 << 10,
};
/// The same for a background step on a store with one writer, where all tables' writers wait.
const BUILT_BY_ONLY_WRITER: PageLimits = PageLimits {
    items: 25,
    ..BUILT_AT_ONCE
};
/// The rows of deleted tables that one step deletes.
const DELETED_AT_ONCE: usize = 200;
/// The most steps for one table's expiry in a round, so that it cannot delay other tables for long.
const STEPS_MAX: usize = 2_000;
/// The most tables whose indexes are built at a time.
const BUILDS_MAX: usize = 100;
/// AWS keeps an item whose expiry time is more than five years old, and applications use that to
/// mean "never expires". Source:
/// <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/ttl-expired-items.html>
const IGNORED_AFTER_S: u64 = 5 * 365 * 86_400;

/// Adds the next items to the unfinished indexes of a locked table. The caller saves the table.
pub(super) fn build(
    tx: &Transaction<'_>,
    table: &mut Table,
    space: &Space,
    limits: PageLimits,
) -> Result<()> {
    for at in 0..table.indexes.len() {
        let mut index = table.indexes[at].clone();
        let Some(after) = index.built_until.take() else {
            continue;
        };
        let mut range = Range::all();
        range.resume(&after, true);
        let (items, is_cut) = rows::page(tx, table.id, &range, true, limits)?;
        let built_until = items.last().filter(|_| is_cut).map(|row| row.0.clone());
        let mut writer = Writer::new(tx, table);
        for (position, size, json) in items {
            let item = StoredItem::new(size, json);
            writer.update_index(&index, &position, None, Some(item.attributes()?))?;
        }
        if writer.written_bytes > 0 {
            // The quota was checked for the whole index when it was requested.
            let reservation = space.reserve(&table.owner).replacing();
            reservation.check(writer.written_bytes).map_err(no_space)?;
        }
        table.indexes[at].built_until = built_until;
    }
    Ok(())
}

/// Returns a deleted container that no job reads.
fn next_garbage(tx: &Transaction<'_>) -> Result<Option<i64>, StoreError> {
    let sql = "SELECT container FROM dynamodb_garbage
        WHERE (SELECT id FROM dynamodb_jobs WHERE source = container LIMIT 1) IS NULL
            AND (SELECT id FROM dynamodb_jobs WHERE history = container LIMIT 1) IS NULL
        ORDER BY container LIMIT 1";
    Ok(tx.first(sql, params![])?.map(|(container,)| container))
}

/// Deletes some rows of a deleted container. Returns whether there may be more.
fn collect_garbage(tx: &Transaction<'_>) -> Result<bool, StoreError> {
    tx.lock([Lock::exclusive("dynamodb garbage")]);
    let Some(container) = next_garbage(tx)? else {
        return Ok(false);
    };
    if history::delete_oldest(tx, container, u64::MAX)?.0 > 0 {
        return Ok(true);
    }
    for (table, key) in [("dynamodb_items", "position"), ("dynamodb_records", "id")] {
        let sql = format!(
            "DELETE FROM {table} WHERE container = $1 AND {key} <= (SELECT {key} FROM
                (SELECT {key} FROM {table} WHERE container = $1 ORDER BY {key} LIMIT $2) AS oldest
                ORDER BY {key} DESC LIMIT 1) RETURNING size"
        );
        if tx
            .modify::<(i64,)>(&sql, params![container, DELETED_AT_ONCE])?
            .len()
            >= DELETED_AT_ONCE
        {
            return Ok(true);
        }
    }
    tx.execute(
        "DELETE FROM dynamodb_garbage WHERE container = $1",
        params![container],
    )?;
    Ok(true)
}

/// Deletes some expired items of a table. Returns whether there may be more.
fn expire_items(tx: &Transaction<'_>, name: &str, unix_ms: u64) -> Result<bool> {
    tx.lock([Lock::shared(lock_name(name))]);
    let table = Table::find(tx, name)?;
    let Some((table, index)) = table
        .as_ref()
        .and_then(|one| Some((one, one.expiry_index()?)))
    else {
        return Ok(false);
    };
    let (keys, now_s) = (&index.definition.keys, unix_ms / 1_000);
    let Some(expired) = keys.range_between(now_s.saturating_sub(IGNORED_AFTER_S), now_s) else {
        return Ok(false);
    };
    let limits = PageLimits {
        items: Lock::ITEMS_MAX,
        bytes: u64::MAX,
    };
    let (entries, is_cut) = rows::page(tx, index.id, &expired, true, limits)?;
    let mut positions = Vec::new();
    for (_, size, json) in entries {
        positions.extend(
            table
                .keys
                .position(StoredItem::new(size, json).attributes()?),
        );
    }
    tx.lock(positions.iter().map(|position| item_lock(table, position)));
    let positions: Vec<&[u8]> = positions.iter().map(Vec::as_slice).collect();
    let mut writer = Writer::new(tx, table);
    let origin = Origin {
        is_expiry: true,
        ..Origin::client(unix_ms)
    };
    for (position, item) in rows::get(tx, table, &positions)? {
        // A client may have changed the item before it was locked.
        let entry = keys.index_position(item.attributes()?, &position);
        if entry.is_some_and(|entry| expired.contains(&entry)) {
            writer.replace(&position, Some(&OldItem::Whole(item)), None, origin)?;
        }
    }
    Ok(is_cut)
}

/// Ends the history that a table has had only for a job.
fn release_history(tx: &Transaction<'_>, name: &str) -> Result<bool> {
    Table::lock(tx, name);
    if let Some(mut table) = Table::find(tx, name)? {
        history::release(tx, &mut table)?;
        table.save(tx)?;
    }
    Ok(false)
}

impl Tables {
    /// Copies the next page of a job.
    pub(super) async fn copy_page(&self, id: i64, limits: PageLimits) -> Result<()> {
        let read = self.store.read(BACKGROUND, move |tx| {
            let Some(Job {
                source,
                work: Work::Copy { start, steps, .. },
                ..
            }) = Job::find(tx, id)?
            else {
                return Ok::<_, StoreError>(None);
            };
            let page = match source {
                Some(snapshot) => snapshot.page(tx, &start, limits)?,
                None => SnapshotPage {
                    entries: Vec::new(),
                    next: None,
                },
            };
            Ok(Some(CopyStep {
                job: id,
                number: steps,
                page,
            }))
        });
        if let Some(step) = read.await? {
            let space = self.store.space().clone();
            self.step(move |tx| step.write(tx, &space).map(|()| true))
                .await?;
        }
        Ok(())
    }

    /// Runs a step, and then pauses for as long as it took, to leave the database to requests.
    async fn step(
        &self,
        work: impl FnMut(&Transaction<'_>) -> Result<bool> + Send + 'static,
    ) -> Result<bool> {
        let started = self.node_env.clock.monotonic_us();
        let has_more = self.store.write(BACKGROUND, work).await?;
        if has_more {
            tokio::time::sleep(Duration::from_micros(
                self.node_env.clock.monotonic_us() - started,
            ))
            .await;
        }
        Ok(has_more)
    }

    /// Builds all indexes, finishes all copies and deletes all garbage, a step of each in turn.
    pub(super) async fn finish_changes(&self) -> Result<()> {
        let (mut stalled, mut stalled_copies) = (Vec::new(), Vec::new());
        let limits = if self.store.has_one_writer() {
            BUILT_BY_ONLY_WRITER
        } else {
            BUILT_AT_ONCE
        };
        loop {
            let now_ms = self.node_env.clock.unix_ms();
            let pending = self.store.read(BACKGROUND, move |tx| {
                let sql =
                    "SELECT name FROM dynamodb_tables WHERE is_building = 1 ORDER BY name LIMIT $1";
                Ok::<_, StoreError>((
                    tx.query::<(String,)>(sql, params![BUILDS_MAX])?,
                    jobs::due(tx, false, now_ms)?,
                    next_garbage(tx)?.is_some(),
                ))
            });
            let (mut building, mut copies, has_garbage) = pending.await?;
            building.retain(|(name,)| !stalled.contains(name));
            copies.retain(|(id, _)| !stalled_copies.contains(id));
            if building.is_empty() && copies.is_empty() && !has_garbage {
                return Ok(());
            }

            // One copy of each account has a turn.
            let mut owners = BTreeSet::new();
            for (id, owner) in copies
                .iter()
                .filter(|(_, owner)| owners.insert(owner.clone()))
            {
                if let Err(error) = self.copy_page(*id, limits).await {
                    warn!(%error, owner, "a restore or a backup of a table cannot continue now");
                    stalled_copies.push(*id);
                }
            }
            for (name,) in building {
                let (own_name, space) = (name.clone(), self.store.space().clone());
                let built = self.step(move |tx| {
                    Table::lock(tx, &own_name);
                    if let Some(mut table) = Table::find(tx, &own_name)? {
                        build(tx, &mut table, &space, limits)?;
                        table.save(tx)?;
                    }
                    Ok(true)
                });
                if let Err(error) = built.await {
                    warn!(%error, table = name, "an index cannot be built now");
                    stalled.push(name);
                }
                self.store.checkpoint().await;
            }
            if has_garbage {
                self.step(|tx| Ok(collect_garbage(tx)?)).await?;
            }
        }
    }

    /// Repeats a step with the current time until it has no more work.
    async fn repeat(
        &self,
        work: impl Fn(&Transaction<'_>, u64) -> Result<bool> + Clone + Send + 'static,
    ) -> Result<()> {
        for _ in 0..STEPS_MAX {
            let (work, now_ms) = (work.clone(), self.node_env.clock.unix_ms());
            if !self.step(move |tx| work(tx, now_ms)).await? {
                break;
            }
        }
        Ok(())
    }

    /// Deletes expired tokens, backups, items and records.
    pub(super) async fn expire(&self) -> Result<()> {
        self.repeat(idempotency::expire).await?;
        self.repeat(backups::expire).await?;
        let mut after = String::new();
        loop {
            let start = after.clone();
            let tables = self
                .store
                .read(BACKGROUND, move |tx| Table::with_expiring_data(tx, &start));
            let tables = tables.await?;
            if tables.is_empty() {
                return Ok(());
            }
            for table in tables {
                after.clone_from(&table.name);
                if table.history.is_some() && table.recovery().is_none() {
                    let name = table.name.clone();
                    self.step(move |tx| release_history(tx, &name)).await?;
                }
                let expired = self.repeat(move |tx, now_ms| {
                    let has_items = expire_items(tx, &table.name, now_ms)?;
                    let has_records = streams::trim(tx, &table.name, now_ms)?;
                    Ok(history::trim(tx, &table.name, now_ms)? || has_items || has_records)
                });
                if let Err(error) = expired.await {
                    warn!(%error, table = after, "the expired data of a table cannot be deleted");
                }
            }
        }
    }

    /// Finishes the changes that requests start, forever.
    pub(crate) async fn follow_changes(&self) {
        let round = Duration::from_millis(ROUND_MS);
        loop {
            if let Err(error) = self.finish_changes().await {
                warn!(%error, "the changes of DynamoDB's tables cannot be finished now");
            }
            // Harmless: after the timeout, this server continues the work of a lost one.
            let _ = tokio::time::timeout(round, self.has_changes.notified()).await;
        }
    }

    pub(super) async fn work(self: Arc<Self>) {
        let round = Duration::from_millis(ROUND_MS);
        let expiry = async {
            loop {
                tokio::time::sleep(round).await;
                let expired = match self.store.claim("dynamodb expiry", ROUND_MS).await {
                    Ok(true) => self.expire().await,
                    claimed => claimed.map(drop).map_err(Into::into),
                };
                if let Err(error) = expired {
                    warn!(%error, "the expired data of DynamoDB cannot be deleted");
                }
            }
        };
        tokio::join!(self.follow_changes(), expiry);
    }
}
