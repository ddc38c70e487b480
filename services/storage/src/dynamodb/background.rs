//! The work that no request waits for: building indexes, deleting the rows of deleted tables, and
//! expiry. Each step is a small transaction, so any server can continue where another one stopped.

use std::sync::Arc;
use std::time::Duration;

use hearth_dynamodb::StoredItem;
use hearth_dynamodb::keys::Range;
use tracing::warn;

use super::catalog::{Table, lock_name};
use super::items::item_lock;
use super::rows::{self, OldItem, PageLimits, Writer};
use super::streams::{self, Origin};
use super::{Result, Tables, idempotency, no_space};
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

/// Deletes some rows of a deleted table or index. Returns whether there may be more.
fn collect_garbage(tx: &Transaction<'_>) -> Result<bool, StoreError> {
    tx.lock([Lock::exclusive("dynamodb garbage")]);
    let sql = "SELECT container FROM dynamodb_garbage ORDER BY container LIMIT 1";
    let Some((container,)) = tx.first::<(i64,)>(sql, params![])? else {
        return Ok(false);
    };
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
    let (mut writer, is_expiry) = (Writer::new(tx, table), true);
    for (position, item) in rows::get(tx, table, &positions)? {
        // A client may have changed the item before it was locked.
        let entry = keys.index_position(item.attributes()?, &position);
        if entry.is_some_and(|entry| expired.contains(&entry)) {
            let origin = Origin { unix_ms, is_expiry };
            writer.replace(&position, Some(&OldItem::Whole(item)), None, origin)?;
        }
    }
    Ok(is_cut)
}

impl Tables {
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

    /// Builds all indexes and deletes all garbage, a step of each in turn.
    pub(super) async fn finish_changes(&self) -> Result<()> {
        let mut stalled = Vec::new();
        let limits = if self.store.has_one_writer() {
            BUILT_BY_ONLY_WRITER
        } else {
            BUILT_AT_ONCE
        };
        loop {
            let building = self.store.read(BACKGROUND, |tx| {
                let sql =
                    "SELECT name FROM dynamodb_tables WHERE is_building = 1 ORDER BY name LIMIT $1";
                let garbage = "SELECT container FROM dynamodb_garbage ORDER BY container LIMIT 1";
                let has_garbage = tx.first::<(i64,)>(garbage, params![])?.is_some();
                Ok::<_, StoreError>((
                    tx.query::<(String,)>(sql, params![BUILDS_MAX])?,
                    has_garbage,
                ))
            });
            let (mut building, has_garbage) = building.await?;
            building.retain(|(name,)| !stalled.contains(name));
            if building.is_empty() && !has_garbage {
                return Ok(());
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

    /// Deletes expired tokens, items and records.
    pub(super) async fn expire(&self) -> Result<()> {
        self.repeat(idempotency::expire).await?;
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
                let expired = self.repeat(move |tx, now_ms| {
                    Ok(expire_items(tx, &table.name, now_ms)?
                        || streams::trim(tx, &table.name, now_ms)?)
                });
                if let Err(error) = expired.await {
                    warn!(%error, table = after, "the expired data of a table cannot be deleted");
                }
            }
        }
    }

    pub(super) async fn work(self: Arc<Self>) {
        let round = Duration::from_millis(ROUND_MS);
        let changes = async {
            loop {
                if let Err(error) = self.finish_changes().await {
                    warn!(%error, "the changes of DynamoDB's tables cannot be finished now");
                }
                // Harmless: after the timeout, this server continues the work of a lost one.
                let _ = tokio::time::timeout(round, self.has_changes.notified()).await;
            }
        };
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
        tokio::join!(changes, expiry);
    }
}
