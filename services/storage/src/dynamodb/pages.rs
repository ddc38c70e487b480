//! `Query`, `Scan` and PartiQL's `SELECT`: reads the rows of a plan until the page is full.

use std::collections::BTreeMap;

use hearth_dynamodb::{RequestError, ResultPage, SearchRequest, StoredItem};

use super::catalog::Table;
use super::rows::{self, PageLimits};
use super::{Request, Result};
use crate::store::{Transaction, internal};

/// The number of items that a local index fetches from its table at a time.
const FETCHED_ITEMS: usize = 8;

pub(super) fn read(
    request: &Request,
    tx: &Transaction<'_>,
    search: &SearchRequest,
) -> Result<String> {
    let table = request.find_active_table(tx, &request.table_key(&search.table)?)?;
    let table = table.ok_or_else(RequestError::resource_not_found)?;
    let plan = search.plan(request.schema(&table))?;
    let container = plan.index.map_or(table.id, |index| index.id);

    let mut page = ResultPage::new(search, &plan);
    for range in &plan.ranges {
        let Some((items, bytes)) = page.room() else {
            break;
        };
        let limits = PageLimits {
            items,
            bytes: bytes as u64,
        };
        let (found, _) = rows::page(tx, container, range, plan.is_forward, limits)?;
        let mut found = found
            .into_iter()
            .map(|(position, size, json)| (position, StoredItem::new(size, json)));
        if plan.fetches_items {
            add_with_items(tx, &table, &mut page, found)?;
        } else {
            found.try_for_each(|(position, row)| page.add(position, row, None))?;
        }
    }
    Ok(page.finish()?)
}

/// Adds the rows of a local index with their items from the table, as far as those fit.
fn add_with_items(
    tx: &Transaction<'_>,
    table: &Table,
    page: &mut ResultPage<'_>,
    rows: impl Iterator<Item = (Vec<u8>, StoredItem)>,
) -> Result<()> {
    let mut rows = rows.peekable();
    while rows.peek().is_some() && page.room().is_some() {
        let batch: Vec<_> = rows.by_ref().take(FETCHED_ITEMS).collect();
        let mut in_table = Vec::new();
        for (_, row) in &batch {
            let position = table.keys.position(row.attributes()?);
            in_table.push(position.ok_or_else(|| internal("an entry of an index has no key"))?);
        }
        let positions: Vec<&[u8]> = in_table.iter().map(Vec::as_slice).collect();
        let mut items: BTreeMap<_, _> = rows::get(tx, table, &positions)?;

        for ((position, row), in_table) in batch.into_iter().zip(&in_table) {
            let item = items.remove(in_table);
            let item = item.ok_or_else(|| internal("an entry of an index has no item"))?;
            page.add(position, row, Some(&item))?;
        }
    }
    Ok(())
}
