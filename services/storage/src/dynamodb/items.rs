//! The operations that name their items by key: single items, batches, transactions and most of
//! PartiQL. They lock the items, load them into an evaluator, and store what it has changed.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;

use dynoxide::Item;
use dynoxide::types::{TRANSACTIONAL_CAPACITY_FACTOR, item_size, read_capacity_units};
use serde::de::{Deserializer as _, IgnoredAny, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

use super::catalog::{IndexKind, Table, lock_name};
use super::conditions::{Statement, attribute_value};
use super::evaluator::Evaluator;
use super::idempotency::Token;
use super::keys::{Key, KeyAttribute, KeySchema};
use super::rows::{self, StoredItem, Writer};
use super::streams::Origin;
use super::{Request, Result, copies, invalid, parse};
use crate::space::BLOCK_BYTES;
use crate::store::{Lock, Transaction, internal};

/// The most parts of any valid request. The evaluator rejects a longer one before it reads an item.
const PARTS_MAX: usize = 100;

/// A part of a request that concerns one item.
pub(super) struct Part<'a> {
    table: String,
    /// The object with the part's members.
    pub(super) members: &'a Value,
    pub(super) statement: Option<Statement<'a>>,
    /// The item or its key. An item may be the text that [`parse_input`] has left.
    key: &'a Value,
}

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

impl<'a> Part<'a> {
    fn new(table: &str, members: &'a Value, key: &'a Value) -> Self {
        Self {
            table: table.to_owned(),
            members,
            statement: None,
            key,
        }
    }

    /// Reads an action such as `Put` or `DeleteRequest`.
    fn of_action(table: Option<&str>, action: &str, members: &'a Value) -> Self {
        let table = table.or_else(|| members["TableName"].as_str());
        let key = if action.starts_with("Put") {
            "Item"
        } else {
            "Key"
        };
        Self::new(table.unwrap_or_default(), members, &members[key])
    }

    fn of_statement(members: &'a Value) -> Self {
        let statement = Statement::of(members);
        let target = statement.as_ref().and_then(Statement::target);
        let part = Self::new(target.map_or("", |(table, _)| table), members, &Value::Null);
        Self { statement, ..part }
    }

    /// Returns the parts of a request, in their order.
    fn all(operation: &str, input: &'a Value) -> Vec<Self> {
        let actions = |table: Option<&'a str>, list: &'a Value| {
            let actions = elements(list)
                .flat_map(members)
                .filter(|(_, one)| !one.is_null());
            actions.map(move |(action, members)| Self::of_action(table, action, members))
        };
        let statements = |list: &'a Value| elements(list).map(Self::of_statement).collect();
        let tables = members(&input["RequestItems"]);
        match operation {
            "BatchGetItem" => {
                let of_table = |(table, members): (&'a String, &'a Value)| {
                    elements(&members["Keys"]).map(move |key| Self::new(table, members, key))
                };
                tables.flat_map(of_table).collect()
            }
            "BatchWriteItem" => tables
                .flat_map(|(table, list)| actions(Some(table), list))
                .collect(),
            "TransactGetItems" | "TransactWriteItems" => {
                actions(None, &input["TransactItems"]).collect()
            }
            "ExecuteStatement" => vec![Self::of_statement(input)],
            "BatchExecuteStatement" => statements(&input["Statements"]),
            "ExecuteTransaction" => statements(&input["TransactStatements"]),
            _ => vec![Self::of_action(None, operation, input)],
        }
    }

    /// Returns the keys of the items that this part can read or write. `None` if they are not known.
    fn keys(&self, schema: &KeySchema) -> Option<Vec<Key>> {
        match &self.statement {
            Some(statement) => statement
                .keys(schema)
                .filter(|keys| keys.len() <= PARTS_MAX),
            None => {
                let key = match self.key {
                    Value::String(item) => &key_members(item, schema)?,
                    key => key,
                };
                Some(vec![schema.key_of(&key_attributes(key, [schema]))?])
            }
        }
    }
}

/// Parses a request, but leaves the items that it puts as strings of JSON. Only their keys are
/// needed, and a tree of small values is fifty times as large as its text.
pub(super) fn parse_input(operation: &str, text: &str) -> Result<Value> {
    match operation {
        "PutItem" => parse_above(text, &["Item"]),
        "BatchWriteItem" => parse_above(text, &["RequestItems", "*", "*", "PutRequest", "Item"]),
        "TransactWriteItems" => parse_above(text, &["TransactItems", "*", "Put", "Item"]),
        _ => parse(text),
    }
}

/// Parses JSON, except for the values at a path. The step `*` matches any member or element.
fn parse_above(text: &str, path: &[&str]) -> Result<Value> {
    let Some((step, rest)) = path.split_first() else {
        return Ok(text.into());
    };
    let member = |(name, value): (String, &RawValue)| {
        let value = if *step == "*" || *step == name {
            parse_above(value.get(), rest)
        } else {
            parse(value.get())
        };
        Ok((name, value?))
    };
    let element = |value: &RawValue| parse_above(value.get(), rest);
    match text.trim_start().as_bytes().first() {
        Some(b'{') => {
            let members = parse::<BTreeMap<String, &RawValue>>(text)?;
            members.into_iter().map(member).collect()
        }
        Some(b'[') if *step == "*" => {
            let elements = parse::<Vec<&RawValue>>(text)?;
            elements.into_iter().map(element).collect()
        }
        _ => parse(text),
    }
}

/// Reads an object with the key attributes of an item, and skips its other attributes.
struct KeyVisitor<'a>(&'a KeySchema);

impl<'de> Visitor<'de> for KeyVisitor<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an item")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut item: A) -> Result<Value, A::Error> {
        let mut members = serde_json::Map::new();
        while let Some(name) = item.next_key::<String>()? {
            if self.0.attributes().any(|key| key.name == name) {
                members.insert(name, item.next_value()?);
            } else {
                item.next_value::<IgnoredAny>()?;
            }
        }
        Ok(members.into())
    }
}

/// Returns an object with the key attributes of an item in JSON.
fn key_members(item: &str, schema: &KeySchema) -> Option<Value> {
    let mut input = serde_json::Deserializer::from_str(item);
    // Harmless: the evaluator rejects the request with the reason.
    input.deserialize_map(KeyVisitor(schema)).ok()
}

/// Returns the valid key attributes of an item in a request.
pub(super) fn key_attributes<'a>(
    item: &Value,
    schemas: impl IntoIterator<Item = &'a KeySchema>,
) -> Item {
    let names = schemas
        .into_iter()
        .flat_map(KeySchema::attributes)
        .map(|key| &key.name);
    names
        .filter_map(|name| Some((name.clone(), attribute_value(&item[name])?)))
        .collect()
}

/// Whether a request only reads.
pub(super) fn is_read(operation: &str, input: &Value) -> bool {
    let selects = |part: &Part<'_>| {
        part.statement
            .as_ref()
            .is_some_and(|one| one.has_verb("SELECT"))
    };
    match operation {
        "GetItem" | "BatchGetItem" | "TransactGetItems" => true,
        _ => operation.contains("Execute") && Part::all(operation, input).iter().all(selects),
    }
}

/// The items of one table that a request concerns, as JSON, before the request.
type Items = BTreeMap<Key, Option<String>>;

/// Locks and reads the items that a request can touch.
fn read_items<'a>(
    tx: &Transaction<'_>,
    tables: &BTreeMap<&'a str, Table>,
    keys: BTreeMap<&'a str, BTreeSet<Key>>,
    locks_items: bool,
) -> Result<BTreeMap<&'a str, Items>> {
    if locks_items {
        let all = keys
            .iter()
            .flat_map(|(name, keys)| keys.iter().map(move |key| (name, key)));
        tx.lock(all.map(|(name, key)| item_lock(&tables[name], &key.position)));
    }
    let read = |(name, keys): (&'a str, BTreeSet<Key>)| {
        let positions: Vec<&[u8]> = keys.iter().map(|key| &key.position[..]).collect();
        let mut found = rows::get(tx, &tables[name], &positions)?;
        let with_item = |key: Key| {
            let item = found.remove(&key.position);
            (key, item)
        };
        Ok((name, keys.into_iter().map(with_item).collect()))
    };
    keys.into_iter().map(read).collect()
}

pub(super) fn item_lock(table: &Table, position: &[u8]) -> Lock {
    Lock::exclusive([b"dynamodb item/", &table.id.to_be_bytes()[..], position].concat())
}

/// Executes a request. `is_write` tells that the transaction can write.
pub(super) fn execute(request: &Request, tx: &Transaction<'_>, is_write: bool) -> Result<String> {
    let parts = Part::all(&request.operation, &request.input);
    let known_parts = &parts[..parts.len().min(PARTS_MAX)];
    let token = Token::of(request)?.filter(|_| is_write);
    if let Some(token) = &token
        && let Some(response) = token.replay(request, tx)?
    {
        return Ok(response);
    }
    let names: BTreeSet<&str> = known_parts.iter().map(|part| part.table.as_str()).collect();
    let locks_items = is_write && parts.len() <= Lock::ITEMS_MAX;
    if is_write {
        let lock = if locks_items {
            Lock::shared
        } else {
            Lock::exclusive
        };
        tx.lock(names.iter().map(|name| lock(lock_name(name))));
    }
    let mut tables = BTreeMap::new();
    for name in names {
        tables.extend(request.find_table(tx, name)?.map(|table| (name, table)));
    }
    let keys_of = |part: &Part<'_>| part.keys(&tables.get(part.table.as_str())?.keys);
    // A valid part has one key. One with more is among those that the evaluator must reject.
    let part_keys: Vec<Option<Key>> = known_parts
        .iter()
        .map(|part| only(keys_of(part)?))
        .collect();
    let mut keys = BTreeMap::<&str, BTreeSet<Key>>::new();
    for (part, key) in known_parts.iter().zip(&part_keys) {
        if let Some(key) = key {
            keys.entry(&part.table).or_default().insert(key.clone());
        }
    }
    let items = read_items(tx, &tables, keys, locks_items)?;
    let stored = |part: &Part<'_>, key: &Option<Key>| {
        items
            .get(part.table.as_str())?
            .get(key.as_ref()?)?
            .as_deref()
    };
    copies::check(
        known_parts
            .iter()
            .zip(&part_keys)
            .map(|(part, key)| (part, stored(part, key))),
    )?;
    request
        .tables
        .evaluators
        .with(tables.values(), |evaluator| {
            for (name, items) in &items {
                let present = items
                    .iter()
                    .filter_map(|(key, item)| Some((Some(key), item.as_deref()?)));
                evaluator.load(&tables[name], None, present)?;
            }
            let response = evaluator.run(&request.operation, &request.text)?;
            let unknown =
                (0..parts.len()).filter(|at| part_keys.get(*at).is_none_or(Option::is_none));
            check_rejected(request, unknown.collect(), &response)?;
            if is_write {
                let mut read_units = HashMap::new();
                for (name, table) in &tables {
                    let units = store_changes(request, tx, evaluator, table, items.get(name))?;
                    read_units.insert(table.name.clone(), units);
                }
                if let Some(token) = token {
                    token.record(request, tx, &response, read_units)?;
                }
            }
            Ok(response)
        })
}

fn only(keys: Vec<Key>) -> Option<Key> {
    let mut keys = BTreeSet::from_iter(keys);
    keys.pop_first().filter(|_| keys.is_empty())
}

/// Fails unless the evaluator has rejected the parts whose items were not loaded.
fn check_rejected(request: &Request, unknown: Vec<usize>, response: &str) -> Result<()> {
    if unknown.is_empty() {
        return Ok(());
    }
    let response: Value = serde_json::from_str(response)?;
    let is_rejected = |at: &usize| {
        request.operation == "BatchExecuteStatement"
            && response["Responses"][at]["Error"].is_object()
    };
    if unknown.iter().all(is_rejected) {
        return Ok(());
    }
    Err(invalid(
        "The request must name each item by one value for each attribute of its primary key.",
    ))
}

/// Rejects a write that sets an index key which is too large. The evaluator checks only a table's
/// keys. An item that is older than the index may keep such a key.
fn check_index_keys(table: &Table, old: Option<&StoredItem>, new: &StoredItem) -> Result<()> {
    let indexes = table.indexes.iter().map(|index| &index.definition);
    for index in indexes.filter(|index| index.kind != IndexKind::Expiry) {
        let is_kept = |key: &KeyAttribute| {
            old.is_some_and(|old| old.attributes.get(&key.name) == new.attributes.get(&key.name))
        };
        if let Some((key, limit)) = index.keys.oversized_key(&new.attributes)
            && !index.keys.attributes().all(is_kept)
        {
            return Err(invalid(format!(
                "One or more parameter values were invalid: Size limit exceeded for Index Key {key} \
                 Max Size: {limit} bytes IndexName: {}",
                index.name
            )));
        }
    }
    Ok(())
}

/// Stores the evaluator's changes of a table. Returns the capacity units for reading its items.
fn store_changes(
    request: &Request,
    tx: &Transaction<'_>,
    evaluator: &Evaluator,
    table: &Table,
    before: Option<&Items>,
) -> Result<f64> {
    let (mut after, mut writer) = (evaluator.items(table)?, Writer::new(tx, table));
    let (mut adds_data, mut read_units) = (false, 0.0);
    for (key, old) in before.into_iter().flatten() {
        let new = after.remove(&(key.partition.clone(), key.sort.clone()));
        adds_data |= new.is_some() && new != *old;
        let parse = |json: Option<String>| json.map(StoredItem::parse).transpose();
        let (old, new) = (parse(old.clone())?, parse(new)?);
        if let Some(new) = &new {
            check_index_keys(table, old.as_ref(), new)?;
        }
        let sizes = old
            .iter()
            .chain(&new)
            .map(|item| item_size(&item.attributes));
        read_units += TRANSACTIONAL_CAPACITY_FACTOR * read_capacity_units(sizes.max().unwrap_or(0));
        let origin = Origin::client(request.now_ms);
        writer.replace(&key.position, [old.as_ref(), new.as_ref()], origin)?;
    }
    if !after.is_empty() {
        return Err(internal("the evaluator wrote an item that was not locked").into());
    }
    // Deletions need no space, although they add records to a stream.
    if adds_data {
        request.check_space(&table.owner, BLOCK_BYTES + writer.written_bytes)?;
    }
    Ok(read_units)
}
