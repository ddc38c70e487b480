//! `Query`, `Scan` and PartiQL's `SELECT`. This module chooses the items of a page and where the next
//! one starts. The evaluator filters and projects them.

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::catalog::{Index, IndexKind, Table};
use super::conditions::{Statement, query_range};
use super::evaluator::Evaluator;
use super::items::key_attributes;
use super::keys::{Key, KeySchema, Range};
use super::rows::{self, PageLimits, Row, StoredItem};
use super::{Request, Result, copies, invalid};
use crate::store::{Transaction, internal};

/// A page ends after this many bytes of examined items, as on AWS.
const PAGE_BYTES: u64 = 1 << 20;
const PAGE_ITEMS: usize = 50_000;
/// The number of items that a local index fetches from its table at a time.
const FETCHED_ITEMS: usize = 8;

/// The table or index that a request reads.
struct Source<'a> {
    table: &'a Table,
    index: Option<&'a Index>,
    /// Whether the evaluator reads the table's items for those of a local index.
    fetches: bool,
}

/// The examined items of a page.
#[derive(Default)]
struct Window {
    rows: Vec<Row>,
    /// The number of the range of the last row, if more rows may follow.
    cut_in: Option<usize>,
    /// Whether the rows are in ascending order.
    is_forward: bool,
}

impl<'a> Source<'a> {
    /// Returns `None` if the table or the index does not exist.
    fn new(table: Option<&'a Table>, index: Option<&str>, may_fetch: bool) -> Option<Self> {
        let table = table?;
        let index = match index {
            Some(name) => Some(table.index(name)?),
            None => None,
        };
        let is_partial = |index: &Index| {
            index.definition.kind == IndexKind::Local && index.definition.projection.is_some()
        };
        let fetches = may_fetch && index.is_some_and(is_partial);
        Some(Self {
            table,
            index,
            fetches,
        })
    }

    fn keys(&self) -> &'a KeySchema {
        self.index
            .map_or(&self.table.keys, |index| &index.definition.keys)
    }

    /// Returns the position of an `ExclusiveStartKey`.
    fn position(&self, key: &Value) -> Option<Vec<u8>> {
        let item = key_attributes(key, [self.keys(), &self.table.keys]);
        let in_table = self.table.keys.key_of(&item)?.position;
        match self.index {
            Some(_) => self.keys().index_position(&item, &in_table),
            None => Some(in_table),
        }
    }

    fn read(
        &self,
        tx: &Transaction<'_>,
        ranges: &[Range],
        is_forward: bool,
        limit: &Value,
    ) -> Result<Window> {
        if let Some(index) = self.index.filter(|index| index.built_until.is_some()) {
            let name = &index.definition.name;
            return Err(invalid(format!(
                "Cannot read from backfilling global secondary index: {name}"
            )));
        }
        // Harmless: the evaluator rejects an invalid limit.
        let limit = limit.as_u64().and_then(|limit| usize::try_from(limit).ok());
        let mut limits = PageLimits {
            items: limit.unwrap_or(PAGE_ITEMS).clamp(1, PAGE_ITEMS),
            bytes: PAGE_BYTES,
        };
        let (container, mut window) = (
            self.index.map_or(self.table.id, |one| one.id),
            Window {
                is_forward,
                ..Window::default()
            },
        );
        for (number, range) in ranges.iter().enumerate() {
            let (rows, is_cut) = rows::page(tx, container, range, is_forward, limits)?;
            limits.items -= rows.len();
            limits.bytes = limits
                .bytes
                .saturating_sub(rows.iter().map(|row| row.1).sum());
            window.rows.extend(rows);
            if is_cut {
                window.cut_in = Some(number);
                break;
            }
        }
        Ok(window)
    }

    /// Returns the keys of rows in a schema.
    fn keys_of(schema: &KeySchema, rows: &[Row]) -> Result<Vec<Key>> {
        let key = |(.., json): &Row| {
            let key = schema.key_of(&serde_json::from_str(json)?);
            key.ok_or_else(|| internal("a stored item has no key").into())
        };
        rows.iter().map(key).collect()
    }

    /// Loads the table's items for the rows of a local index. Returns the number of rows whose items
    /// fit into a page.
    fn fetch(
        &self,
        tx: &Transaction<'_>,
        evaluator: &mut Evaluator,
        rows: &[Row],
    ) -> Result<usize> {
        let (mut count, mut bytes) = (0, 0);
        for batch in rows.chunks(FETCHED_ITEMS) {
            let keys = Self::keys_of(&self.table.keys, batch)?;
            let positions: Vec<&[u8]> = keys.iter().map(|key| &key.position[..]).collect();
            let found = rows::get(tx, self.table, &positions)?;
            let items = keys
                .iter()
                .filter_map(|key| Some((Some(key), &**found.get(&key.position)?)));
            evaluator.load(self.table, None, items)?;
            for json in found.into_values() {
                bytes += dynoxide::types::item_size(&StoredItem::parse(json)?.attributes) as u64;
            }
            count += batch.len();
            if bytes > PAGE_BYTES {
                break;
            }
        }
        Ok(count)
    }

    /// Loads a window into the evaluator, and shortens it if the items of a local index are too large.
    fn load(
        &self,
        tx: &Transaction<'_>,
        evaluator: &mut Evaluator,
        window: &mut Window,
        ranges: &[Range],
        has_keys: bool,
    ) -> Result<()> {
        if self.fetches {
            let count = self.fetch(tx, evaluator, &window.rows)?;
            if count < window.rows.len() {
                window.rows.truncate(count);
                let last = &window.rows[count - 1].0;
                window.cut_in = ranges
                    .iter()
                    .position(|one| (&one.start..&one.end).contains(&last));
            }
        }
        let keys = Self::keys_of(self.keys(), if has_keys { &window.rows } else { &[] })?;
        let items = window
            .rows
            .iter()
            .enumerate()
            .map(|(at, row)| (keys.get(at), row.2.as_str()));
        if window.is_forward {
            evaluator.load(self.table, self.index, items)
        } else {
            evaluator.load(self.table, self.index, items.rev())
        }
    }
}

/// Returns the range and the direction of a `Query` or `Scan`. `None` if the request is invalid.
fn plan(request: &Request, source: &Source<'_>) -> Option<(Range, bool)> {
    let input = &request.input;
    let is_forward = request.operation == "Scan" || input["ScanIndexForward"] != false;
    let mut range = match (input["Segment"].as_u64(), input["TotalSegments"].as_u64()) {
        _ if request.operation == "Query" => query_range(input, source.keys())?,
        (Some(number), Some(total @ ..=1_000_000)) if number < total => {
            Range::segment(number, total)
        }
        _ if input["Segment"].is_null() && input["TotalSegments"].is_null() => Range::all(),
        _ => return None,
    };
    if !input["ExclusiveStartKey"].is_null() {
        range.resume(&source.position(&input["ExclusiveStartKey"])?, is_forward);
    }
    Some((range, is_forward))
}

/// Executes `Query` or `Scan`.
pub(super) fn query(request: &Request, tx: &Transaction<'_>) -> Result<String> {
    const PAGING: [&str; 3] = ["ExclusiveStartKey", "Segment", "TotalSegments"];
    let (operation, input) = (request.operation.as_str(), &request.input);
    let table = request.find_table(tx, input["TableName"].as_str().unwrap_or_default())?;
    let may_fetch = input["Select"] == "ALL_ATTRIBUTES";
    let source = Source::new(table.as_ref(), input["IndexName"].as_str(), may_fetch);
    let planned = source.and_then(|source| Some((plan(request, &source)?, source)));
    request.tables.evaluators.with(&table, |evaluator| {
        // The evaluator does not get the members about paging later, so it validates them now.
        if planned.is_none() || PAGING.iter().any(|member| !input[member].is_null()) {
            evaluator.run(operation, &request.text)?;
        }
        let Some(((range, is_forward), source)) = planned else {
            return Err(invalid(
                "The key condition, start key or segment is not supported.",
            ));
        };
        let ranges = [range];
        let mut window = source.read(tx, &ranges, is_forward, &input["Limit"])?;
        source.load(tx, evaluator, &mut window, &ranges, operation == "Query")?;
        let mut rest = input.as_object().cloned().unwrap_or_default();
        rest.retain(|member, _| !PAGING.contains(&member.as_str()));
        let is_valid = |limit: &Value| limit.is_null() || limit.as_u64().is_some_and(|n| n > 0);
        if window.cut_in.is_some() && is_valid(&input["Limit"]) {
            // The evaluator returns a `LastEvaluatedKey` when it reaches its limit.
            rest.insert("Limit".to_owned(), window.rows.len().into());
        }
        evaluator.run(operation, &Value::Object(rest).to_string())
    })
}

/// The content of a `NextToken`.
#[derive(Serialize, Deserialize)]
struct NextToken {
    /// A digest of the statement and its parameters.
    statement: String,
    range: usize,
    /// The position of the last examined item, in hexadecimal.
    after: String,
}

/// Removes what the earlier pages have read from the ranges. `None` if the token is invalid.
// Harmless: the caller rejects the token, and its details mean nothing to a client.
fn resume(token: &Value, statement: &str, ranges: &mut [Range], is_forward: bool) -> Option<()> {
    let bytes = BASE64_STANDARD.decode(token.as_str()?).ok()?;
    let token: NextToken = hearth_bounded::json::from_slice(&bytes).ok()?;
    let (current, earlier) = ranges.get_mut(..=token.range)?.split_last_mut()?;
    earlier.iter_mut().for_each(|range| range.end.clear());
    current.resume(&hex::decode(token.after).ok()?, is_forward);
    (token.statement == statement).then_some(())
}

/// Executes `ExecuteStatement` with a `SELECT`.
pub(super) fn select(request: &Request, tx: &Transaction<'_>) -> Result<String> {
    let input = &request.input;
    let statement = Statement::of(input).ok_or_else(|| internal("the request has no statement"))?;
    copies::check_projection(statement.tokens())?;
    let (name, index) = statement.target().unwrap_or_default();
    let table = request.find_table(tx, name)?;
    request.tables.evaluators.with(&table, |evaluator| {
        let Some(source) = Source::new(table.as_ref(), index, true) else {
            evaluator.statement(&request.text)?;
            return Err(invalid("The statement's table or index is not supported."));
        };
        let (mut ranges, is_forward) = statement.ranges(source.keys());
        let parameters = hearth_bounded::json::sorted_text(&input["Parameters"]);
        let identity = format!("{}{parameters}", input["Statement"]);
        let identity = hex::encode(&digest(&SHA256, identity.as_bytes()).as_ref()[..8]);
        let mut rest = input.as_object().cloned().unwrap_or_default();
        if let Some(token) = rest.remove("NextToken").filter(|token| !token.is_null()) {
            resume(&token, &identity, &mut ranges, is_forward)
                .ok_or_else(|| invalid("Invalid NextToken"))?;
        }
        let mut window = source.read(tx, &ranges, is_forward, &input["Limit"])?;
        source.load(tx, evaluator, &mut window, &ranges, true)?;
        let mut response = evaluator.statement(&Value::Object(rest).to_string())?;
        response.next_token = None;
        if let Some((range, last)) = window.cut_in.zip(window.rows.last()) {
            let token = NextToken {
                statement: identity,
                range,
                after: hex::encode(&last.0),
            };
            response.next_token = Some(BASE64_STANDARD.encode(serde_json::to_vec(&token)?));
        }
        Ok(serde_json::to_string(&response)?)
    })
}
