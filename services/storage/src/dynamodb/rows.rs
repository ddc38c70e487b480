//! Reads items from the store, and writes them together with their indexes, records, history and usage.

use std::collections::BTreeMap;

use hearth_dynamodb::keys::Range;
use hearth_dynamodb::{Index, Item, StoredItem, index_write_units};

use super::catalog::{Table, reported};
use super::streams::{self, Origin};
use super::{Result, history};
use crate::store::{FromRow, Page, StoreError, ToValue as _, Transaction, params};

/// The bytes that a row takes besides its position and its item.
pub(super) const ROW_BYTES: usize = 64;
/// The most positions in one statement. A connection prepares a statement for each number.
pub(super) const BATCH_MAX: usize = 16;

/// An item of a table or an index, as JSON, with its position and its size on AWS.
pub(super) type Row = (Vec<u8>, usize, String);

/// The sizes of a row's item, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct ItemSizes {
    pub(super) on_aws: usize,
    pub(super) json: usize,
}

/// The item that a write replaces, as far as it was read.
#[derive(Debug)]
pub(super) enum OldItem {
    Whole(StoredItem),
    /// This is enough unless the table [needs items](needs_items).
    Sizes(ItemSizes),
}

impl OldItem {
    pub(super) fn item(&self) -> Option<&StoredItem> {
        match self {
            Self::Whole(item) => Some(item),
            Self::Sizes(_) => None,
        }
    }

    pub(super) fn sizes(&self) -> ItemSizes {
        match self {
            Self::Whole(item) => sizes(item.size, &item.json),
            Self::Sizes(sizes) => *sizes,
        }
    }
}

fn sizes(on_aws: usize, json: &str) -> ItemSizes {
    let json = json.len();
    ItemSizes { on_aws, json }
}

/// Whether each write to a table must read the item that it replaces.
pub(super) fn needs_items(table: &Table) -> bool {
    !table.indexes.is_empty() || streams::enabled(table).is_some()
}

/// Returns the items at some positions of a table.
pub(super) fn get(
    tx: &Transaction<'_>,
    table: &Table,
    positions: &[&[u8]],
) -> Result<BTreeMap<Vec<u8>, StoredItem>, StoreError> {
    let rows = select::<Row>(tx, table, "item", positions)?.into_iter();
    Ok(rows
        .map(|(position, size, json)| (position, StoredItem::new(size, json)))
        .collect())
}

/// Returns the sizes of the items at some positions of a table.
pub(super) fn get_sizes(
    tx: &Transaction<'_>,
    table: &Table,
    positions: &[&[u8]],
) -> Result<BTreeMap<Vec<u8>, ItemSizes>, StoreError> {
    let rows = select(tx, table, JSON_BYTES, positions)?.into_iter();
    Ok(rows
        .map(|(position, on_aws, json)| (position, ItemSizes { on_aws, json }))
        .collect())
}

/// The length of a row's JSON. Neither engine reads the text for it.
const JSON_BYTES: &str = "CAST(octet_length(item) AS BIGINT)";

/// Returns the position, the size and one more column of some rows.
fn select<R: FromRow>(
    tx: &Transaction<'_>,
    table: &Table,
    column: &str,
    positions: &[&[u8]],
) -> Result<Vec<R>, StoreError> {
    let mut found = Vec::new();
    for batch in positions.chunks(BATCH_MAX) {
        let mut values = params![table.id];
        values.extend(batch.iter().map(|position| position.to_value()));
        // For `position IN (...)`, PostgreSQL reads a whole table if it takes most tables for small.
        let selects = (2..=values.len()).map(|at| {
            format!("SELECT position, size, {column} FROM dynamodb_items WHERE container = $1 AND position = ${at}")
        });
        let sql = selects.collect::<Vec<_>>().join(" UNION ALL ");
        found.extend(tx.query(&sql, values)?);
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
    /// The capacity units of its writes to indexes.
    pub(super) index_units: Vec<(&'a Index, f64)>,
}

impl<'a, 't> Writer<'a, 't> {
    pub(super) fn new(tx: &'a Transaction<'t>, table: &'a Table) -> Self {
        Self {
            tx,
            table,
            written_bytes: 0,
            index_units: Vec::new(),
        }
    }

    /// Counts a row as added, with the sign 1, or as removed, with -1. Returns its stored bytes.
    fn count(&self, container: i64, position: &[u8], sizes: ItemSizes, sign: i64) -> usize {
        let bytes = ROW_BYTES + 2 * position.len() + sizes.json;
        self.tx
            .count(&reported(container), sign, sign * signed(sizes.on_aws));
        self.tx
            .count(&self.table.stored(container), 0, sign * signed(bytes));
        bytes
    }

    fn put(
        &mut self,
        container: i64,
        position: &[u8],
        size: usize,
        json: &str,
    ) -> Result<(), StoreError> {
        self.written_bytes += self.count(container, position, sizes(size, json), 1) as u64;
        self.tx.execute(
            "INSERT INTO dynamodb_items VALUES ($1, $2, $3, $4)
            ON CONFLICT (container, position) DO UPDATE SET size = $3, item = $4",
            params![container, position, size, json],
        )
    }

    fn delete(&self, container: i64, position: &[u8]) -> Result<(), StoreError> {
        let sql = "DELETE FROM dynamodb_items WHERE container = $1 AND position = $2";
        self.tx.execute(sql, params![container, position])
    }

    /// Brings an index from one state of an item to another. Returns the capacity units for that.
    pub(super) fn update_index(
        &mut self,
        index: &Index,
        position: &[u8],
        old: Option<&Item>,
        new: Option<&Item>,
    ) -> Result<f64, StoreError> {
        let schema = self.table.schema();
        let entry = |item: Option<&Item>| schema.entry(index, position, item?);
        let (old_entry, new_entry) = (entry(old), entry(new));
        if let (Some(old), None, None) = (old, &old_entry, &index.built_until) {
            self.delete_invalid_entry(index, position, old)?;
        }
        if old_entry == new_entry {
            return Ok(0.0);
        }

        if let Some(old) = &old_entry {
            self.count(index.id, &old.position, sizes(old.size, &old.json), -1);
            if new_entry
                .as_ref()
                .is_none_or(|new| new.position != old.position)
            {
                self.delete(index.id, &old.position)?;
            }
        }
        if let Some(new) = &new_entry {
            self.put(index.id, &new.position, new.size, &new.json)?;
        }
        Ok(index_write_units(old_entry.as_ref(), new_entry.as_ref()))
    }

    /// Deletes the entry that an earlier release may have built for an empty or oversized key.
    fn delete_invalid_entry(
        &self,
        index: &Index,
        position: &[u8],
        item: &Item,
    ) -> Result<(), StoreError> {
        let Some(position) = index.definition.keys.index_position(item, position) else {
            return Ok(());
        };
        let sql = format!(
            "DELETE FROM dynamodb_items WHERE container = $1 AND position = $2 RETURNING size, {JSON_BYTES}"
        );
        for (on_aws, json) in self.tx.modify(&sql, params![index.id, position])? {
            self.count(index.id, &position, ItemSizes { on_aws, json }, -1);
        }
        Ok(())
    }

    /// Replaces an item, which the transaction has locked. As on AWS, a write that changes nothing
    /// has no record in the stream.
    pub(super) fn replace(
        &mut self,
        position: &[u8],
        old: Option<&OldItem>,
        new: Option<&StoredItem>,
        origin: Origin,
    ) -> Result<()> {
        let (table, old_item) = (self.table, old.and_then(OldItem::item));
        let old_attributes = old_item.map(StoredItem::attributes).transpose()?;
        let new_attributes = new.map(StoredItem::attributes).transpose()?;
        if old_attributes == new_attributes && old.is_some() == new.is_some() {
            return Ok(());
        }

        let old_sizes = old.map(OldItem::sizes);
        self.written_bytes +=
            history::append(self.tx, table, position, old_sizes, origin.earliest_us)?;
        if let Some(old) = old {
            self.count(table.id, position, old.sizes(), -1);
        }
        match new {
            Some(new) => self.put(table.id, position, new.size, &new.json)?,
            None => self.delete(table.id, position)?,
        }
        for index in &table.indexes {
            let units = self.update_index(index, position, old_attributes, new_attributes)?;
            self.index_units.push((index, units));
        }
        self.written_bytes += streams::append(self.tx, table, old_item, new, origin)?;
        Ok(())
    }
}
