//! Runs the actions of a request one by one, and builds its response. The caller reads each item,
//! stores each change, and rolls all of them back if a step fails.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::value::RawValue;

use crate::action::ActionKind;
use crate::capacity::{CapacityLedger, TRANSACTION_FACTOR, UnitKind, read_units, write_units};
use crate::error::{Reason, invalid};
use crate::model::{ConsumedCapacity, ItemCollectionMetrics, KeysAndAttributes};
use crate::requests::RequestKind;
use crate::response::Response;
use crate::{
    Index, IndexKind, Item, ItemAction, ItemChange, ItemRequest, RequestError, Result, StoredItem,
    TableSchema,
};

/// The most bytes of items that a transaction reads, or that it puts or adds to stored items.
const TRANSACTION_MAX_BYTES: usize = 4 << 20;
/// The bytes of JSON after which a response gets no more items.
const RESPONSE_MAX_BYTES: usize = 16 << 20;

/// The capacity units for reading a transaction's items, by table. A retry consumes them.
pub type ReadUnits = BTreeMap<String, f64>;

/// An action whose table exists and whose key is valid.
#[derive(Clone, Debug)]
pub struct Step<'a> {
    number: usize,
    pub action: &'a ItemAction,
    pub table: TableSchema<'a>,
    key: Item,
    /// The position of the item in its table.
    pub position: Vec<u8>,
}

/// The state of a request that is being executed.
#[derive(Debug)]
pub struct Execution<'a> {
    request: &'a ItemRequest,
    /// For each action, the attributes that it returns, or its error.
    results: Vec<Result<Option<Box<RawValue>>>>,
    has_failed: bool,
    response_bytes: usize,
    transaction_bytes: usize,
    unprocessed: BTreeMap<&'a str, Vec<Item>>,
    capacity: CapacityLedger,
    retry_units: ReadUnits,
    collections: BTreeMap<&'a str, Vec<ItemCollectionMetrics>>,
}

impl<'a> Execution<'a> {
    /// Returns the execution with the steps that the caller must [apply](Self::apply). `find` returns
    /// the table of an action, if it exists.
    ///
    /// # Errors
    /// A table is missing, a key is invalid, or two actions have the same item.
    pub fn start(
        request: &'a ItemRequest,
        find: impl Fn(&str) -> Option<TableSchema<'a>>,
    ) -> Result<(Self, Vec<Step<'a>>)> {
        let mut execution = Self {
            request,
            results: Vec::new(),
            has_failed: false,
            response_bytes: 0,
            transaction_bytes: 0,
            unprocessed: BTreeMap::new(),
            capacity: CapacityLedger::default(),
            retry_units: ReadUnits::new(),
            collections: BTreeMap::new(),
        };
        if matches!(request.kind, RequestKind::StatementTransaction) {
            check_where_clauses(request, &find)?;
        }
        let mut steps = Vec::new();
        for (number, action) in request.actions.iter().enumerate() {
            let step = action.as_ref().map_err(Clone::clone).and_then(|action| {
                let table = find(&action.table).ok_or_else(RequestError::resource_not_found)?;
                let key = action.key(table)?;
                let position = table.keys.position(&key).expect("the key was checked");
                Ok(Step {
                    number,
                    action,
                    table,
                    key,
                    position,
                })
            });
            execution.results.push(Ok(None));
            match step {
                Ok(step) => steps.push(step),
                Err(error) => execution.fail(number, error)?,
            }
        }

        let items: BTreeSet<_> = steps
            .iter()
            .map(|step| (step.table.name, &step.position))
            .collect();
        if items.len() < steps.len() {
            return Err(invalid(if execution.is_transaction() {
                "Transaction request cannot include multiple operations on one item"
            } else {
                "Provided list of item keys contains duplicates"
            }));
        }
        Ok((execution, steps))
    }

    /// Applies a step to its item, and returns the change to store. `old_size` is 0 if there is no
    /// item. `old` may also be `None` if the action does not [read it](ItemAction::reads_item).
    ///
    /// # Errors
    /// The action has failed, and with it the request.
    pub fn apply(
        &mut self,
        step: &Step<'a>,
        old: Option<&StoredItem>,
        old_size: usize,
    ) -> Result<ItemChange> {
        let has_room =
            self.response_bytes + old.map_or(0, |old| old.json.len()) <= RESPONSE_MAX_BYTES;
        if !has_room && matches!(self.request.kind, RequestKind::BatchGet(_)) {
            self.unprocessed
                .entry(&step.action.table)
                .or_default()
                .push(step.key.clone());
            return Ok(ItemChange::None);
        }
        let (change, returned) = match step.action.apply(step.table, &step.key, old) {
            Ok(applied) => applied,
            Err(RequestError::ConditionalCheckFailed(_)) if !has_room => {
                let error = RequestError::ConditionalCheckFailed(None);
                return self.fail(step.number, error).map(|()| ItemChange::None);
            }
            Err(error) => return self.fail(step.number, error).map(|()| ItemChange::None),
        };

        let new_size = match &change {
            ItemChange::Put(new) => new.size,
            ItemChange::None | ItemChange::Delete => 0,
        };
        self.charge(step, old_size.max(new_size));
        self.transaction_bytes += match step.action.kind {
            ActionKind::Get(_) => old_size,
            ActionKind::Update(_) => new_size.saturating_sub(old_size),
            _ => new_size,
        };
        if self.is_transaction() && self.transaction_bytes > TRANSACTION_MAX_BYTES {
            return Err(invalid(
                "The aggregate size of the items in the transaction exceeds the 4MB limit",
            ));
        }
        self.response_bytes += returned.as_ref().map_or(0, |item| item.get().len());
        self.results[step.number] = Ok(returned);
        // A cancelled transaction goes through its other actions only for their reasons.
        let is_cancelled = self.has_failed && self.is_transaction();
        Ok(if is_cancelled {
            ItemChange::None
        } else {
            change
        })
    }

    /// Adds the capacity units of a step's write to an index.
    pub fn charge_index(&mut self, step: &Step<'a>, index: &Index, units: f64) {
        self.capacity.charge(step.table.name, Some(index), units);
    }

    /// Whether the response needs [`Self::add_collection`] for a step.
    pub fn reports_collection(&self, step: &Step<'a>) -> bool {
        let is_local = |index: &Index| index.definition.kind == IndexKind::Local;
        self.request.returns_collection_metrics && step.table.indexes.iter().any(is_local)
    }

    /// Reports the item collection of a step. The size of the whole table is its upper bound.
    pub fn add_collection(&mut self, step: &Step<'a>, table_bytes: u64) {
        let mut key = step.key.clone();
        step.table
            .keys
            .sort
            .iter()
            .for_each(|sort| key.remove(&sort.name));
        let metrics = ItemCollectionMetrics {
            item_collection_key: Some(key),
            size_estimate_range_gb: Some(vec![0.0, table_bytes.div_ceil(1 << 30).max(1) as f64]),
        };
        let of_table = self.collections.entry(&step.action.table).or_default();
        if !of_table.contains(&metrics) {
            of_table.push(metrics);
        }
    }

    /// Returns the body of the response, and the units that a retry of a transaction consumes.
    ///
    /// # Errors
    /// The request is a transaction of which an action has failed.
    pub fn finish(self) -> Result<(String, ReadUnits)> {
        if self.has_failed && self.is_transaction() {
            let errors = self.results.into_iter().map(Result::err);
            return Err(RequestError::TransactionCanceled(errors.collect()));
        }
        let (request, is_read) = (self.request, self.request.is_read());
        let kind = match (self.is_transaction(), is_read) {
            (false, _) => UnitKind::Unnamed,
            (true, true) => UnitKind::Read,
            (true, false) => UnitKind::Write,
        };
        let capacity = self
            .capacity
            .report(request.capacity, kind)
            .filter(|all| !all.is_empty());
        let (response, returned) = (Response::default(), self.returned().next().flatten());

        let response = match &request.kind {
            RequestKind::Single => {
                let collection = self.collections.values().flatten().next();
                let response =
                    response.with_optional(if is_read { "Item" } else { "Attributes" }, returned);
                response.with_optional("ItemCollectionMetrics", collection)
            }
            RequestKind::Statement => response.with("Items", Vec::from_iter(returned)),
            RequestKind::BatchGet(tables) => self.batch_get_response(tables),
            RequestKind::BatchWrite => response.with("UnprocessedItems", Response::default()),
            RequestKind::StatementBatch => response.with("Responses", self.statement_responses()),
            RequestKind::Transaction if !is_read => response,
            RequestKind::Transaction | RequestKind::StatementTransaction => {
                let items = self.returned().filter(|_| is_read);
                let items = items.map(|item| Response::default().with_optional("Item", item));
                response.with("Responses", items.collect::<Vec<_>>())
            }
        };
        let response = if matches!(request.kind, RequestKind::Single | RequestKind::Statement) {
            response.with_optional(
                "ConsumedCapacity",
                capacity.as_ref().and_then(|all| all.first()),
            )
        } else {
            let collections = Some(&self.collections).filter(|all| !all.is_empty());
            let response = response.with_optional("ItemCollectionMetrics", collections);
            response.with_optional("ConsumedCapacity", capacity)
        };
        Ok((response.to_json(), self.retry_units))
    }

    /// Returns the `ConsumedCapacity` for the retry of a transaction that has committed.
    pub fn retry_capacity(
        request: &ItemRequest,
        units: &ReadUnits,
    ) -> Option<Vec<ConsumedCapacity>> {
        let mut ledger = CapacityLedger::default();
        units
            .iter()
            .for_each(|(table, units)| ledger.charge(table, None, *units));
        ledger.report(request.capacity, UnitKind::Read)
    }

    fn is_transaction(&self) -> bool {
        matches!(
            self.request.kind,
            RequestKind::Transaction | RequestKind::StatementTransaction
        )
    }

    /// Records the error of an action, or returns it if it is that of the whole request.
    fn fail(&mut self, number: usize, error: RequestError) -> Result<()> {
        let is_recorded = match &error {
            RequestError::Internal(_) => false,
            RequestError::EmptyKeyValue(_) | RequestError::ResourceNotFound(_) => {
                matches!(self.request.kind, RequestKind::StatementBatch)
            }
            _ => self.is_transaction() || matches!(self.request.kind, RequestKind::StatementBatch),
        };
        if !is_recorded {
            return Err(error);
        }
        self.response_bytes += error.item().map_or(0, |item| item.get().len());
        (self.results[number], self.has_failed) = (Err(error), true);
        Ok(())
    }

    fn charge(&mut self, step: &Step<'a>, bytes: usize) {
        let is_transaction = self.is_transaction();
        let mut units = if step.action.is_read() {
            read_units(bytes, step.action.is_consistent || is_transaction)
        } else {
            write_units(bytes)
        };
        if is_transaction {
            units *= TRANSACTION_FACTOR;
            let retry_units = self
                .retry_units
                .entry(step.table.name.to_owned())
                .or_default();
            *retry_units += TRANSACTION_FACTOR * read_units(bytes, true);
        }
        self.capacity.charge(step.table.name, None, units);
    }

    /// Returns the attributes that each action returns.
    fn returned(&self) -> impl Iterator<Item = Option<&RawValue>> {
        let all = self.results.iter();
        all.map(|result| result.iter().flatten().next().map(|item| &**item))
    }

    fn batch_get_response(&self, tables: &BTreeMap<String, KeysAndAttributes>) -> Response {
        let mut items: BTreeMap<&str, Vec<&RawValue>> =
            tables.keys().map(|name| (&**name, Vec::new())).collect();
        for (action, item) in self.request.actions().zip(self.returned()) {
            items.entry(&action.table).or_default().extend(item);
        }
        let unprocessed = self.unprocessed.iter().map(|(name, keys)| {
            let keys = keys.clone();
            (
                name,
                KeysAndAttributes {
                    keys,
                    ..tables[*name].clone()
                },
            )
        });
        Response::default()
            .with("Responses", items)
            .with("UnprocessedKeys", unprocessed.collect::<BTreeMap<_, _>>())
    }

    fn statement_responses(&self) -> Vec<Response> {
        let response = |(action, result): (&Result<ItemAction>, &Result<Option<Box<RawValue>>>)| {
            let (response, has_run) = match result {
                Ok(item) => (
                    Response::default().with_optional("Item", item.as_ref()),
                    true,
                ),
                Err(error) => (
                    Response::default().with("Error", Reason::new(Some(error))),
                    matches!(
                        error,
                        RequestError::ConditionalCheckFailed(_) | RequestError::DuplicateItem
                    ),
                ),
            };
            let table = action.iter().find(|_| has_run).map(|action| &action.table);
            response.with_optional("TableName", table)
        };
        self.request
            .actions
            .iter()
            .zip(&self.results)
            .map(response)
            .collect()
    }
}

/// Rejects a transaction with a statement that does not name one item. Other errors only cancel it.
fn check_where_clauses<'a>(
    request: &ItemRequest,
    find: impl Fn(&str) -> Option<TableSchema<'a>>,
) -> Result<()> {
    for (number, action) in request.actions().enumerate() {
        if let Some(table) = find(&action.table)
            && !matches!(action.kind, ActionKind::Insert(_))
            && let Err(error) = action.key_in_condition(table.keys)
        {
            return Err(invalid(format!(
                "Validation failed in TransactStatements[{number}]: {error}"
            )));
        }
    }
    Ok(())
}
