//! The operations that name their items by key: single items, batches, transactions and most of
//! PartiQL. They lock the items, and then read, evaluate and write a few at a time.

use std::collections::BTreeMap;

use hearth_dynamodb::{Execution, ItemChange, ItemRequest, Step};

use super::catalog::{Table, lock_name, reported};
use super::idempotency::Token;
use super::rows::{self, OldItem, Writer};
use super::streams::Origin;
use super::{Request, Result, history};
use crate::space::BLOCK_BYTES;
use crate::store::{Lock, Transaction, usage};

pub(super) fn item_lock(table: &Table, position: &[u8]) -> Lock {
    Lock::exclusive([b"dynamodb item/", &table.id.to_be_bytes()[..], position].concat())
}

pub(super) fn execute(
    request: &Request,
    tx: &Transaction<'_>,
    input: &ItemRequest,
    token: Option<&Token>,
) -> Result<String> {
    if let Some(token) = token
        && let Some(response) = token.replay(request, tx, input)?
    {
        return Ok(response);
    }
    let locks_items = input.actions().count() <= Lock::ITEMS_MAX;
    let tables = find_tables(request, tx, input, locks_items)?;
    let (mut execution, steps) = Execution::start(input, |text| {
        tables.get(text).map(|table| request.schema(table))
    })?;
    let table_of = |step: &Step<'_>| &tables[&*step.action.table];
    if locks_items && !input.is_read() {
        tx.lock(
            steps
                .iter()
                .map(|step| item_lock(table_of(step), &step.position)),
        );
    }

    let runs = steps.chunk_by(|one, next| one.action.table == next.action.table);
    let batches = runs.flat_map(|run| run.chunks(rows::BATCH_MAX));
    let mut origin = Origin::client(request.now_ms);
    for batch in batches
        .clone()
        .filter(|_| steps.len() > 1 && !input.is_read())
    {
        let positions: Vec<&[u8]> = batch.iter().map(|step| &step.position[..]).collect();
        origin.earliest_us =
            history::next_time(tx, table_of(&batch[0]), &positions, origin.earliest_us)?;
    }

    // Deletions need no space, although they add records to a stream and a history.
    let mut added_bytes = BTreeMap::<&str, u64>::new();
    for batch in batches {
        let table = table_of(&batch[0]);
        let mut found = read_items(tx, table, batch)?;
        for step in batch {
            let bytes = apply(
                origin,
                tx,
                &mut execution,
                table,
                step,
                found.remove(&step.position),
            )?;
            *added_bytes.entry(&table.owner).or_default() += bytes;
        }
    }

    let (response, read_units) = execution.finish()?;
    for (owner, bytes) in added_bytes.into_iter().filter(|(_, bytes)| *bytes > 0) {
        request.check_space(owner, BLOCK_BYTES + bytes)?;
    }
    if let Some(token) = token {
        token.record(request, tx, &response, read_units)?;
    }
    Ok(response)
}

/// Returns the tables that exist, by the texts that name them. A write locks them first.
fn find_tables<'a>(
    request: &Request,
    tx: &Transaction<'_>,
    input: &'a ItemRequest,
    locks_items: bool,
) -> Result<BTreeMap<&'a str, Table>> {
    let names = input
        .actions()
        .map(|action| Ok((&*action.table, request.table_key(&action.table)?)));
    let names: BTreeMap<&str, String> = names.collect::<Result<_>>()?;
    if !input.is_read() {
        let lock = if locks_items {
            Lock::shared
        } else {
            Lock::exclusive
        };
        tx.lock(names.values().map(|name| lock(lock_name(name))));
    }
    let mut tables = BTreeMap::new();
    for (text, name) in names {
        tables.extend(
            request
                .find_active_table(tx, &name)?
                .map(|table| (text, table)),
        );
    }
    Ok(tables)
}

/// Reads the items of some steps. Of those that are only replaced, it reads the sizes.
fn read_items(
    tx: &Transaction<'_>,
    table: &Table,
    steps: &[Step<'_>],
) -> Result<BTreeMap<Vec<u8>, OldItem>> {
    let positions: Vec<&[u8]> = steps.iter().map(|step| &step.position[..]).collect();
    Ok(
        if rows::needs_items(table) || steps.iter().any(|step| step.action.reads_item()) {
            let found = rows::get(tx, table, &positions)?.into_iter();
            found
                .map(|(position, item)| (position, OldItem::Whole(item)))
                .collect()
        } else {
            let found = rows::get_sizes(tx, table, &positions)?.into_iter();
            found
                .map(|(position, sizes)| (position, OldItem::Sizes(sizes)))
                .collect()
        },
    )
}

/// Evaluates a step and stores its change. Returns the bytes that it wrote, unless it is a deletion.
fn apply<'a>(
    origin: Origin,
    tx: &Transaction<'_>,
    execution: &mut Execution<'a>,
    table: &Table,
    step: &Step<'a>,
    old: Option<OldItem>,
) -> Result<u64> {
    let old_size = old.as_ref().map_or(0, |old| old.sizes().on_aws);
    let new = match execution.apply(step, old.as_ref().and_then(OldItem::item), old_size)? {
        ItemChange::None => return Ok(0),
        ItemChange::Put(item) => Some(item),
        ItemChange::Delete => None,
    };
    let mut writer = Writer::new(tx, table);
    writer.replace(&step.position, old.as_ref(), new.as_ref(), origin)?;

    for (index, units) in &writer.index_units {
        execution.charge_index(step, index, *units);
    }
    if execution.reports_collection(step) {
        let mut bytes = 0;
        for container in table.indexes.iter().map(|index| index.id).chain([table.id]) {
            bytes += usage::of(tx, &reported(container))?.bytes.unsigned_abs();
        }
        execution.add_collection(step, bytes);
    }
    Ok(new.map_or(0, |_| writer.written_bytes))
}
