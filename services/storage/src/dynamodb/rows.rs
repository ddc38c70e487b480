//! Reads items from the store, and writes them together with their indexes, records and usage.

use std::collections::BTreeMap;

use dynoxide::Item;
use dynoxide::types::item_size;

use super::catalog::{Index, Table, reported};
use super::keys::Range;
use super::streams::{self, Origin};
use crate::store::{Page, StoreError, ToValue as _, Transaction, params};

/// The bytes that a row takes besides its position and its item.
const ROW_BYTES: usize = 64;
/// The most positions in one statement. A connection prepares a statement for each number.
const BATCH_MAX: usize = 16;

/// An item as it is stored.
#[derive(Clone, Debug)]
pub(super) struct StoredItem {
    pub(super) attributes: Item,
    pub(super) json: String,
}

impl StoredItem {
    pub(super) fn parse(json: String) -> Result<Self, StoreError> {
        let attributes = serde_json::from_str(&json)?;
        Ok(Self { attributes, json })
    }

    fn new(attributes: Item) -> Result<Self, StoreError> {
        let json = serde_json::to_string(&attributes)?;
        Ok(Self { attributes, json })
    }
}

/// An item of a table or an index, as JSON, with its position and its size on AWS.
pub(super) type Row = (Vec<u8>, u64, String);

/// Returns the items at some positions of a table, as JSON.
pub(super) fn get(
    tx: &Transaction<'_>,
    table: &Table,
    positions: &[&[u8]],
) -> Result<BTreeMap<Vec<u8>, String>, StoreError> {
    let mut found = BTreeMap::new();
    for batch in positions.chunks(BATCH_MAX) {
        let mut values = params![table.id];
        values.extend(batch.iter().map(|position| position.to_value()));
        // For `position IN (...)`, PostgreSQL reads a whole table if it takes most tables for small.
        let select =
            "SELECT position, item FROM dynamodb_items WHERE container = $1 AND position =";
        let selects = (2..=values.len()).map(|at| format!("{select} ${at}"));
        let sql = selects.collect::<Vec<_>>().join(" UNION ALL ");
        found.extend(tx.query::<(Vec<u8>, String)>(&sql, values)?);
    }
    Ok(found)
}

/// The limits of a page. It ends with the item that exceeds `bytes`.
#[derive(Clone, Copy, Debug)]
pub(super) struct PageLimits {
    pub(super) items: usize,
    pub(super) bytes: u64,
}

/// Returns the first items of a range, and whether it stopped at a limit.
pub(super) fn page(
    tx: &Transaction<'_>,
    container: i64,
    range: &Range,
    is_forward: bool,
    limits: PageLimits,
) -> Result<(Vec<Row>, bool), StoreError> {
    let source = format!(
        "FROM dynamodb_items WHERE container = $1 AND position >= $2 AND position < $3
        ORDER BY position {}",
        if is_forward { "ASC" } else { "DESC" }
    );
    tx.page(Page {
        columns: "position, size, item",
        size: "size",
        source: &source,
        params: params![container, range.start, range.end],
        rows_max: limits.items,
        bytes_max: limits.bytes,
    })
}

pub(super) fn signed(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Writes the rows of one table.
pub(super) struct Writer<'a, 't> {
    tx: &'a Transaction<'t>,
    table: &'a Table,
    /// The bytes of all rows that it has written.
    pub(super) written_bytes: u64,
}

impl<'a, 't> Writer<'a, 't> {
    pub(super) fn new(tx: &'a Transaction<'t>, table: &'a Table) -> Self {
        Self {
            tx,
            table,
            written_bytes: 0,
        }
    }

    /// Counts a row as added, with the sign 1, or as removed, with -1.
    fn count(&self, container: i64, position: &[u8], item: &StoredItem, sign: i64) {
        let size = signed(item_size(&item.attributes));
        self.tx.count(&reported(container), sign, sign * size);
        let bytes = signed(stored_bytes(position, item));
        self.tx
            .count(&self.table.stored(container), 0, sign * bytes);
    }

    fn put(
        &mut self,
        container: i64,
        position: &[u8],
        item: &StoredItem,
    ) -> Result<(), StoreError> {
        self.count(container, position, item, 1);
        self.written_bytes += stored_bytes(position, item) as u64;
        self.tx.execute(
            "INSERT INTO dynamodb_items VALUES ($1, $2, $3, $4)
            ON CONFLICT (container, position) DO UPDATE SET size = $3, item = $4",
            params![container, position, item_size(&item.attributes), item.json],
        )
    }

    fn delete(&self, container: i64, position: &[u8]) -> Result<(), StoreError> {
        let sql = "DELETE FROM dynamodb_items WHERE container = $1 AND position = $2";
        self.tx.execute(sql, params![container, position])
    }

    /// Brings an index from one state of an item to another.
    pub(super) fn update_index(
        &mut self,
        index: &Index,
        position: &[u8],
        [old, new]: [Option<&StoredItem>; 2],
    ) -> Result<(), StoreError> {
        let entry =
            |item: Option<&StoredItem>| index.entry(self.table, position, &item?.attributes);
        let (old, new) = (entry(old), entry(new));
        if old == new {
            return Ok(());
        }
        if let Some((position, item)) = old {
            self.count(index.id, &position, &StoredItem::new(item)?, -1);
            if new.as_ref().is_none_or(|(other, _)| *other != position) {
                self.delete(index.id, &position)?;
            }
        }
        match new {
            Some((position, item)) => self.put(index.id, &position, &StoredItem::new(item)?),
            None => Ok(()),
        }
    }

    /// Replaces an item, which the transaction has locked. As on AWS, a write that changes nothing
    /// has no record in the stream.
    pub(super) fn replace(
        &mut self,
        position: &[u8],
        states @ [old, new]: [Option<&StoredItem>; 2],
        origin: Origin,
    ) -> Result<(), StoreError> {
        let table = self.table;
        if old.map(|item| &item.attributes) == new.map(|item| &item.attributes) {
            return Ok(());
        }
        if let Some(old) = old {
            self.count(table.id, position, old, -1);
        }
        match new {
            Some(new) => self.put(table.id, position, new)?,
            None => self.delete(table.id, position)?,
        }
        for index in &table.indexes {
            self.update_index(index, position, states)?;
        }
        self.written_bytes += streams::append(self.tx, table, states, origin)?;
        Ok(())
    }
}

/// Returns the bytes for which a row counts.
fn stored_bytes(position: &[u8], item: &StoredItem) -> usize {
    ROW_BYTES + 2 * position.len() + item.json.len()
}
