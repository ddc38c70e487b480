//! One page of the result of `Query`, `Scan` or `SELECT`. The caller adds the rows of the plan's
//! ranges until the page is full.

use serde_json::value::RawValue;

use crate::capacity::{CapacityLedger, UnitKind, read_units};
use crate::expression::{Condition, Projection};
use crate::response::{Response, to_raw};
use crate::search::{NextToken, SearchKind, Selection};
use crate::{Result, SearchPlan, SearchRequest, StoredItem};

/// A page ends with the item that exceeds this many examined bytes, as on AWS.
const PAGE_BYTES: usize = 1 << 20;
const PAGE_ITEMS: usize = 50_000;
/// A page also ends when its items have this much JSON, or when its filter and projection have done
/// this much work that does not depend on the items. Only unusual requests get there.
const RESPONSE_MAX_BYTES: usize = 16 << 20;
const FIXED_WORK_MAX: usize = 64 << 20;

#[derive(Debug)]
pub struct ResultPage<'a> {
    request: &'a SearchRequest,
    plan: &'a SearchPlan<'a>,
    items: Vec<Box<RawValue>>,
    response_bytes: usize,
    rows_max: usize,
    matched: usize,
    examined: usize,
    /// The bytes of the examined rows.
    row_bytes: usize,
    /// The bytes of the items that were fetched for the rows of a local index, and their units.
    fetched_bytes: usize,
    fetched_units: f64,
    /// The last examined row with its position.
    last: Option<(Vec<u8>, StoredItem)>,
}

impl<'a> ResultPage<'a> {
    pub fn new(request: &'a SearchRequest, plan: &'a SearchPlan<'a>) -> Self {
        let work = request.filter.as_ref().map_or(0, Condition::fixed_work)
            + request
                .projection
                .as_ref()
                .map_or(0, Projection::fixed_work);
        let limit = request
            .limit
            .map_or(PAGE_ITEMS, |limit| limit.unsigned_abs() as usize);
        Self {
            request,
            plan,
            items: Vec::new(),
            response_bytes: 0,
            rows_max: limit
                .min(PAGE_ITEMS)
                .min(FIXED_WORK_MAX.div_ceil(work.max(1))),
            matched: 0,
            examined: 0,
            row_bytes: 0,
            fetched_bytes: 0,
            fetched_units: 0.0,
            last: None,
        }
    }

    /// Returns the number of rows that the page can still take, and the bytes that the last of them
    /// may exceed. `None` if it is full.
    pub fn room(&self) -> Option<(usize, usize)> {
        let rows = self.rows_max - self.examined;
        let bytes = PAGE_BYTES.checked_sub(self.row_bytes + self.fetched_bytes)?;
        (rows > 0 && self.response_bytes <= RESPONSE_MAX_BYTES).then_some((rows, bytes))
    }

    /// Examines a row, unless the page is full. `fetched` is its item in the table, if the plan
    /// fetches those.
    ///
    /// # Errors
    /// The row is not an item.
    pub fn add(
        &mut self,
        position: Vec<u8>,
        row: StoredItem,
        fetched: Option<&StoredItem>,
    ) -> Result<()> {
        if self.room().is_none() {
            return Ok(());
        }
        let request = self.request;
        self.examined += 1;
        self.row_bytes += row.size;
        if let Some(item) = fetched {
            self.fetched_bytes += item.size;
            self.fetched_units += read_units(item.size, request.is_consistent);
        }

        let item = fetched.unwrap_or(&row);
        let is_match = match &request.filter {
            Some(filter) => filter.holds(item.attributes()?),
            None => true,
        };
        if is_match {
            self.matched += 1;
            let returned = match (&request.projection, request.selection) {
                (Some(projection), _) => Some(to_raw(&projection.apply(item.attributes()?))),
                (None, Selection::AllAttributes) => Some(item.to_raw()?),
                (None, Selection::Default) => Some(row.to_raw()?),
                (None, Selection::Count) => None,
            };
            self.response_bytes += returned.as_ref().map_or(0, |item| item.get().len());
            self.items.extend(returned);
        }
        self.last = Some((position, row));
        Ok(())
    }

    /// Returns the body of the response. A full page has a continuation, even if no row follows.
    ///
    /// # Errors
    /// The last row is not an item.
    pub fn finish(self) -> Result<String> {
        let (request, SearchPlan { table, index, .. }) = (self.request, self.plan);
        let mut ledger = CapacityLedger::default();
        ledger.charge(
            table.name,
            *index,
            read_units(self.row_bytes, request.is_consistent),
        );
        ledger.charge(table.name, None, self.fetched_units);
        let capacity = ledger.report(request.capacity, UnitKind::Unnamed);
        let response = Response::default()
            .with_optional(
                "Items",
                (request.selection != Selection::Count).then_some(&self.items),
            )
            .with_optional(
                "ConsumedCapacity",
                capacity.as_ref().and_then(|all| all.first()),
            );

        let last = self.last.as_ref().filter(|_| self.room().is_none());
        if let SearchKind::Select { identity, .. } = &request.kind {
            let token = last.map(|(position, _)| NextToken::encode(identity, position));
            return Ok(response.with_optional("NextToken", token).to_json());
        }
        let last_key = last
            .map(|(_, row)| row.attributes())
            .transpose()?
            .map(|row| {
                let is_key = |name: &str| {
                    table.keys.has(name) || index.is_some_and(|one| one.definition.keys.has(name))
                };
                let keys = row.iter().filter(|(name, _)| is_key(name));
                keys.map(|(name, value)| (name, value.clone()))
                    .collect::<crate::Item>()
            });
        let response = response
            .with("Count", self.matched)
            .with("ScannedCount", self.examined);
        Ok(response
            .with_optional("LastEvaluatedKey", last_key)
            .to_json())
    }
}
