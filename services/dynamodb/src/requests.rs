//! Turns the input of each operation on items into actions, and checks all that needs no table.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::action::{ActionKind, ReturnValues};
use crate::capacity::CapacityDetail;
use crate::error::invalid;
use crate::expression::{ExpressionMembers, Statement, Verb};
use crate::model::{
    BatchExecuteStatementInput, BatchGetItemInput, BatchWriteItemInput, DeleteItemInput,
    ExecuteStatementInput, ExecuteTransactionInput, GetItemInput, KeysAndAttributes, PutItemInput,
    TransactGetItemsInput, TransactWriteItem, TransactWriteItemsInput, UpdateItemInput,
};
use crate::{Item, ItemAction, Result, SearchRequest, decode};

const BATCH_KEYS_MAX: usize = 100;
const BATCH_WRITES_MAX: usize = 25;

/// A request that reads or writes items.
#[derive(Debug)]
pub enum DataRequest {
    Items(ItemRequest),
    Search(Box<SearchRequest>),
}

/// The operation of an [`ItemRequest`], as far as it decides the response.
#[derive(Debug)]
pub(crate) enum RequestKind {
    /// `GetItem`, `PutItem`, `UpdateItem` or `DeleteItem`.
    Single,
    Statement,
    /// It has each table's members without the keys, for `UnprocessedKeys`.
    BatchGet(BTreeMap<String, KeysAndAttributes>),
    BatchWrite,
    StatementBatch,
    Transaction,
    StatementTransaction,
}

/// A request that names each of its items by its key.
#[derive(Debug)]
pub struct ItemRequest {
    pub(crate) kind: RequestKind,
    /// There is at least one. Only a batch of statements has errors here, which fail alone.
    pub(crate) actions: Vec<Result<ItemAction>>,
    pub(crate) capacity: CapacityDetail,
    pub(crate) returns_collection_metrics: bool,
    /// The `ClientRequestToken` of a transaction.
    pub token: Option<String>,
}

impl DataRequest {
    /// The operations on items.
    pub const OPERATIONS: [&str; 13] = [
        "BatchExecuteStatement",
        "BatchGetItem",
        "BatchWriteItem",
        "DeleteItem",
        "ExecuteStatement",
        "ExecuteTransaction",
        "GetItem",
        "PutItem",
        "Query",
        "Scan",
        "TransactGetItems",
        "TransactWriteItems",
        "UpdateItem",
    ];

    /// Decodes and validates a request. Returns `None` for an operation that is not on items.
    ///
    /// # Errors
    /// The request would be invalid for any table.
    pub fn parse(operation: &str, body: &[u8]) -> Result<Option<Self>> {
        let search = |request| Self::Search(Box::new(request));
        Ok(Some(match operation {
            "BatchExecuteStatement" => Self::Items(batch_statements(decode(body)?)?),
            "BatchGetItem" => Self::Items(batch_get(decode(body)?)?),
            "BatchWriteItem" => Self::Items(batch_write(decode(body)?)?),
            "DeleteItem" => Self::Items(delete(decode(body)?)?),
            "ExecuteStatement" => statement(decode(body)?)?,
            "ExecuteTransaction" => Self::Items(transact_statements(decode(body)?)?),
            "GetItem" => Self::Items(get(decode(body)?)?),
            "PutItem" => Self::Items(put(decode(body)?)?),
            "Query" => search(SearchRequest::query(decode(body)?)?),
            "Scan" => search(SearchRequest::scan(decode(body)?)?),
            "TransactGetItems" => Self::Items(transact_get(decode(body)?)?),
            "TransactWriteItems" => Self::Items(transact_write(decode(body)?)?),
            "UpdateItem" => Self::Items(update(decode(body)?)?),
            _ => return Ok(None),
        }))
    }
}

impl ItemRequest {
    /// Returns the actions that are valid so far.
    pub fn actions(&self) -> impl Iterator<Item = &ItemAction> {
        self.actions.iter().flatten()
    }

    /// Whether the request only reads.
    pub fn is_read(&self) -> bool {
        self.actions().all(ItemAction::is_read)
    }

    fn new(kind: RequestKind, actions: Vec<ItemAction>, capacity: Option<&str>) -> Self {
        Self {
            kind,
            actions: actions.into_iter().map(Ok).collect(),
            capacity: CapacityDetail::new(capacity),
            returns_collection_metrics: false,
            token: None,
        }
    }

    fn with_collection_metrics(mut self, requested: Option<&str>) -> Self {
        self.returns_collection_metrics = requested == Some("SIZE");
        self
    }

    fn check_not_mixed(self, operation: &str) -> Result<Self> {
        if !self.is_read() && self.actions().any(ItemAction::is_read) {
            return Err(invalid(format!(
                "{operation} does not support both read and write operations in the same request."
            )));
        }
        Ok(self)
    }
}

/// The kind of a write, with its item or its key.
enum Write {
    Put(Item),
    Update(Item),
    Delete(Item),
    Check(Item),
}

/// Builds the action of an input that has a table and a condition. `$more` are its other members.
macro_rules! write_action {
    ($input:ident, $write:expr $(, $name:ident: $more:expr)*) => {
        write_action(
            $input.table_name,
            $write,
            ExpressionMembers {
                names: $input.expression_attribute_names,
                values: $input.expression_attribute_values,
                condition: $input.condition_expression.into(),
                $($name: $more.into(),)*
                ..ExpressionMembers::default()
            },
            $input.return_values_on_condition_check_failure.as_deref(),
        )
    };
}

/// Builds the request of `PutItem`, `UpdateItem` or `DeleteItem`.
macro_rules! single_write {
    ($input:ident, $write:expr $(, $name:ident: $more:expr)*) => {{
        let action = write_action!(
            $input,
            $write,
            expected: $input.expected,
            conditional_operator: $input.conditional_operator
            $(, $name: $more)*
        )?;
        let action = with_return_values(action, $input.return_values.as_deref())?;
        let request = ItemRequest::new(RequestKind::Single, vec![action], $input.return_consumed_capacity.as_deref());
        Ok(request.with_collection_metrics($input.return_item_collection_metrics.as_deref()))
    }};
}

fn write_action(
    table: String,
    write: Write,
    members: ExpressionMembers,
    on_failure: Option<&str>,
) -> Result<ItemAction> {
    let expressions = members.parse()?;
    let (kind, key) = match write {
        Write::Put(item) => (ActionKind::Put(item.into()), None),
        Write::Update(key) => (
            ActionKind::Update(expressions.update.unwrap_or_default()),
            Some(key),
        ),
        Write::Delete(key) => (ActionKind::Delete, Some(key)),
        Write::Check(key) => (ActionKind::Check, Some(key)),
    };
    Ok(ItemAction {
        condition: expressions.condition,
        returns_item_on_failure: on_failure == Some("ALL_OLD"),
        ..ItemAction::new(table, kind, key)?
    })
}

fn with_return_values(mut action: ItemAction, requested: Option<&str>) -> Result<ItemAction> {
    action.return_values = match (requested, &action.kind) {
        (None | Some("NONE"), _) => ReturnValues::None,
        (Some("ALL_OLD"), _) => ReturnValues::AllOld,
        (Some("ALL_NEW"), ActionKind::Update(_)) => ReturnValues::AllNew,
        (Some("UPDATED_OLD"), ActionKind::Update(_)) => ReturnValues::UpdatedOld,
        (Some("UPDATED_NEW"), ActionKind::Update(_)) => ReturnValues::UpdatedNew,
        _ => return Err(invalid("ReturnValues can only be ALL_OLD or NONE")),
    };
    Ok(action)
}

fn put(input: PutItemInput) -> Result<ItemRequest> {
    single_write!(input, Write::Put(input.item))
}

fn update(input: UpdateItemInput) -> Result<ItemRequest> {
    single_write!(input, Write::Update(input.key), update: input.update_expression, attribute_updates: input.attribute_updates)
}

fn delete(input: DeleteItemInput) -> Result<ItemRequest> {
    single_write!(input, Write::Delete(input.key))
}

/// Returns the actions that read some keys of a table.
fn read_actions(table: &str, members: KeysAndAttributes) -> Result<Vec<ItemAction>> {
    let expressions = ExpressionMembers {
        names: members.expression_attribute_names,
        projection: members.projection_expression,
        attributes_to_get: members.attributes_to_get,
        ..ExpressionMembers::default()
    };
    let projection = expressions.parse()?.projection.map(Arc::new);
    let action = |key| {
        Ok(ItemAction {
            is_consistent: members.consistent_read == Some(true),
            ..ItemAction::new(
                table.to_owned(),
                ActionKind::Get(projection.clone()),
                Some(key),
            )?
        })
    };
    members.keys.into_iter().map(action).collect()
}

fn get(input: GetItemInput) -> Result<ItemRequest> {
    let members = KeysAndAttributes {
        keys: vec![input.key],
        attributes_to_get: input.attributes_to_get,
        consistent_read: input.consistent_read,
        projection_expression: input.projection_expression,
        expression_attribute_names: input.expression_attribute_names,
    };
    let actions = read_actions(&input.table_name, members)?;
    Ok(ItemRequest::new(
        RequestKind::Single,
        actions,
        input.return_consumed_capacity.as_deref(),
    ))
}

fn batch_get(input: BatchGetItemInput) -> Result<ItemRequest> {
    let (mut actions, mut tables) = (Vec::new(), BTreeMap::new());
    for (table, mut members) in input.request_items {
        let keys = std::mem::take(&mut members.keys);
        actions.extend(read_actions(
            &table,
            KeysAndAttributes {
                keys,
                ..members.clone()
            },
        )?);
        if actions.len() > BATCH_KEYS_MAX {
            return Err(invalid(
                "Too many items requested for the BatchGetItem call",
            ));
        }
        tables.insert(table, members);
    }
    Ok(ItemRequest::new(
        RequestKind::BatchGet(tables),
        actions,
        input.return_consumed_capacity.as_deref(),
    ))
}

fn batch_write(input: BatchWriteItemInput) -> Result<ItemRequest> {
    let mut actions = Vec::new();
    for (table, writes) in input.request_items {
        for write in writes {
            let (kind, key) = match (write.put_request, write.delete_request) {
                (Some(put), None) => (ActionKind::Put(put.item.into()), None),
                (None, Some(delete)) => (ActionKind::Delete, Some(delete.key)),
                _ => {
                    return Err(invalid(
                        "A WriteRequest must contain exactly one of PutRequest and DeleteRequest",
                    ));
                }
            };
            actions.push(ItemAction::new(table.clone(), kind, key)?);
        }
    }
    if actions.len() > BATCH_WRITES_MAX {
        return Err(invalid(
            "Too many items requested for the BatchWriteItem call",
        ));
    }
    let request = ItemRequest::new(
        RequestKind::BatchWrite,
        actions,
        input.return_consumed_capacity.as_deref(),
    );
    Ok(request.with_collection_metrics(input.return_item_collection_metrics.as_deref()))
}

fn transact_get(input: TransactGetItemsInput) -> Result<ItemRequest> {
    let mut actions = Vec::new();
    for get in input.transact_items.into_iter().map(|item| item.get) {
        let members = KeysAndAttributes {
            keys: vec![get.key],
            projection_expression: get.projection_expression,
            expression_attribute_names: get.expression_attribute_names,
            ..KeysAndAttributes::default()
        };
        actions.extend(read_actions(&get.table_name, members)?);
    }
    Ok(ItemRequest::new(
        RequestKind::Transaction,
        actions,
        input.return_consumed_capacity.as_deref(),
    ))
}

fn transact_write(input: TransactWriteItemsInput) -> Result<ItemRequest> {
    let action = |item: TransactWriteItem| match (
        item.condition_check,
        item.put,
        item.update,
        item.delete,
    ) {
        (Some(check), None, None, None) => write_action!(check, Write::Check(check.key)),
        (None, Some(put), None, None) => write_action!(put, Write::Put(put.item)),
        (None, None, Some(update), None) => {
            write_action!(update, Write::Update(update.key), update: update.update_expression)
        }
        (None, None, None, Some(delete)) => write_action!(delete, Write::Delete(delete.key)),
        _ => Err(invalid(
            "TransactItems can only contain one of Check, Put, Update or Delete",
        )),
    };
    let actions = input
        .transact_items
        .into_iter()
        .map(action)
        .collect::<Result<_>>()?;
    let request = ItemRequest {
        token: input.client_request_token,
        ..ItemRequest::new(
            RequestKind::Transaction,
            actions,
            input.return_consumed_capacity.as_deref(),
        )
    };
    Ok(request.with_collection_metrics(input.return_item_collection_metrics.as_deref()))
}

/// Returns the action of a statement outside of a transaction.
fn statement_action(statement: Statement, on_failure: Option<&str>) -> Result<ItemAction> {
    if matches!(statement.verb, Verb::Exists) {
        return Err(invalid(
            "EXISTS can only be used in ExecuteTransaction write requests.",
        ));
    }
    Ok(ItemAction {
        returns_item_on_failure: on_failure == Some("ALL_OLD"),
        ..ItemAction::from_statement(statement)?
    })
}

fn statement(mut input: ExecuteStatementInput) -> Result<DataRequest> {
    let identity = SearchRequest::identity(&input);
    let statement = Statement::parse(
        &input.statement,
        input.parameters.take().unwrap_or_default(),
    )?;
    if let Verb::Select(select) = statement.verb {
        let (table, filter) = (statement.table, statement.condition);
        let search = SearchRequest::select(table, select, filter, identity, input);
        return Ok(DataRequest::Search(search.into()));
    }
    if input.next_token.is_some() {
        return Err(invalid("NextToken is only valid on a SELECT statement"));
    }
    let action = statement_action(
        statement,
        input.return_values_on_condition_check_failure.as_deref(),
    )?;
    let capacity = input.return_consumed_capacity.as_deref();
    Ok(DataRequest::Items(ItemRequest::new(
        RequestKind::Statement,
        vec![action],
        capacity,
    )))
}

fn batch_statements(input: BatchExecuteStatementInput) -> Result<ItemRequest> {
    let mut request = ItemRequest::new(
        RequestKind::StatementBatch,
        Vec::new(),
        input.return_consumed_capacity.as_deref(),
    );
    for one in input.statements {
        let on_failure = one.return_values_on_condition_check_failure.as_deref();
        let statement = Statement::parse(&one.statement, one.parameters.unwrap_or_default());
        let action = statement.and_then(|statement| statement_action(statement, on_failure));
        request.actions.push(action.map(|action| ItemAction {
            is_consistent: one.consistent_read == Some(true),
            ..action
        }));
    }
    request.check_not_mixed("BatchExecuteStatement")
}

fn transact_statements(input: ExecuteTransactionInput) -> Result<ItemRequest> {
    let mut actions = Vec::new();
    for (number, one) in input.transact_statements.into_iter().enumerate() {
        let failed = |reason: &dyn std::fmt::Display| {
            invalid(format!(
                "Validation failed in TransactStatements[{number}]: {reason}"
            ))
        };
        let statement = Statement::parse(&one.statement, one.parameters.unwrap_or_default());
        let mut action = statement
            .and_then(ItemAction::from_statement)
            .map_err(|error| failed(&error))?;
        if action.return_values != ReturnValues::None {
            return Err(failed(
                &"RETURNING clause is not supported in ExecuteTransaction.",
            ));
        }
        action.returns_item_on_failure =
            one.return_values_on_condition_check_failure.as_deref() == Some("ALL_OLD");
        actions.push(action);
    }
    let request = ItemRequest {
        token: input.client_request_token,
        ..ItemRequest::new(
            RequestKind::StatementTransaction,
            actions,
            input.return_consumed_capacity.as_deref(),
        )
    };
    request.check_not_mixed("ExecuteTransaction")
}
