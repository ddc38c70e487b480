//! An action on one item. Single operations, batches, transactions and PartiQL all become these.

use std::ops::Range;
use std::sync::Arc;

use serde_json::value::RawValue;

use crate::error::{invalid, invalid_parameter};
use crate::expression::{Condition, Projection, Statement, Update, Verb};
use crate::keys::{KeyAttribute, KeyComparison, KeyOperator, KeySchema};
use crate::response::to_raw;
use crate::schema::{check_key_values, statement_key_mismatch};
use crate::search::key_comparisons;
use crate::value::ITEM_MAX_BYTES;
use crate::{Item, RequestError, Result, StoredItem, TableSchema};

const KEY_MISMATCH: &str = "The provided key element does not match the schema";

/// The value of `ReturnValues`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReturnValues {
    None,
    AllOld,
    AllNew,
    UpdatedOld,
    UpdatedNew,
}

#[derive(Debug)]
pub(crate) enum ActionKind {
    /// The actions of a batch share their projection.
    Get(Option<Arc<Projection>>),
    Put(Arc<Item>),
    /// A put that fails if the item exists.
    Insert(Arc<Item>),
    Update(Update),
    Delete,
    /// Only the condition.
    Check,
}

#[derive(Debug)]
pub struct ItemAction {
    /// The name or the ARN of the table.
    pub table: String,
    /// The bytes of the statement that name the table. `None` if the action is not from PartiQL.
    pub(crate) table_span: Option<Range<usize>>,
    pub(crate) kind: ActionKind,
    /// `None` if the key is in the new item, or in the condition of a statement.
    pub(crate) key: Option<Item>,
    pub(crate) condition: Option<Condition>,
    pub(crate) return_values: ReturnValues,
    /// Whether the error for a false condition has the item.
    pub(crate) returns_item_on_failure: bool,
    pub(crate) is_consistent: bool,
}

/// The effect of an action on its item.
#[derive(Debug)]
pub enum ItemChange {
    None,
    Put(StoredItem),
    Delete,
}

impl ItemAction {
    pub(crate) fn new(table: String, kind: ActionKind, key: Option<Item>) -> Result<Self> {
        if let ActionKind::Put(item) | ActionKind::Insert(item) = &kind {
            check_item(item)?;
        }
        Ok(Self {
            table,
            table_span: None,
            kind,
            key,
            condition: None,
            return_values: ReturnValues::None,
            returns_item_on_failure: false,
            is_consistent: false,
        })
    }

    /// Translates a statement that names one item.
    pub(crate) fn from_statement(statement: Statement) -> Result<Self> {
        let kind = match statement.verb {
            Verb::Select(select) if select.index.is_some() => {
                return Err(invalid(
                    "Reads on indices are not supported within batches and transactions.",
                ));
            }
            Verb::Select(select) => ActionKind::Get(select.projection.map(Arc::new)),
            Verb::Exists => ActionKind::Check,
            Verb::Insert(item) => ActionKind::Insert(item.into()),
            Verb::Update(update) => ActionKind::Update(update),
            Verb::Delete => ActionKind::Delete,
        };
        Ok(Self {
            condition: statement.condition,
            return_values: statement.return_values,
            table_span: Some(statement.table.span),
            ..Self::new(statement.table.name, kind, None)?
        })
    }

    pub(crate) fn is_read(&self) -> bool {
        matches!(self.kind, ActionKind::Get(_))
    }

    /// Whether the action needs the stored item's attributes, and not only its size.
    pub fn reads_item(&self) -> bool {
        !matches!(self.kind, ActionKind::Put(_) | ActionKind::Delete)
            || self.condition.is_some()
            || self.return_values != ReturnValues::None
    }

    /// Returns the key of the action's item, and checks all that depends only on the table.
    pub(crate) fn key(&self, table: TableSchema<'_>) -> Result<Item> {
        let keys = table.keys;
        let key = match (&self.kind, &self.key) {
            (ActionKind::Put(item) | ActionKind::Insert(item), _) => {
                check_new_key(keys, item)?;
                table.check_index_keys(None, item)?;
                keys.key_of(item)
            }
            (_, Some(key)) => {
                let is_complete = keys.attributes().all(|one| key.get(&one.name).is_some());
                if !is_complete || key.len() != keys.attributes().count() {
                    return Err(invalid(KEY_MISMATCH));
                }
                check_key_values(keys, |name| key.get(name), |_, _| invalid(KEY_MISMATCH))?;
                key.clone()
            }
            (_, None) => {
                let key = self.key_in_condition(keys)?;
                check_key_values(keys, |name| key.get(name), statement_key_mismatch)?;
                key
            }
        };
        if let ActionKind::Update(update) = &self.kind
            && let Some(name) = update.attributes().find(|name| keys.has(name))
        {
            return Err(invalid_parameter(format!(
                "Cannot update attribute {name}. This attribute is part of the key"
            )));
        }
        Ok(key)
    }

    /// Returns the change of the item, and the attributes for the response. `old` may be `None` for
    /// an item that exists, unless the action [reads it](Self::reads_item).
    pub(crate) fn apply(
        &self,
        table: TableSchema<'_>,
        key: &Item,
        old: Option<&StoredItem>,
    ) -> Result<(ItemChange, Option<Box<RawValue>>)> {
        let all_old = || {
            let wanted = old.filter(|_| self.return_values == ReturnValues::AllOld);
            wanted.map(StoredItem::to_raw).transpose()
        };
        let put = |item: &Arc<Item>| ItemChange::Put(StoredItem::from_attributes(Arc::clone(item)));
        match (&self.kind, old) {
            (ActionKind::Get(_), None) => Ok((ItemChange::None, None)),
            (ActionKind::Get(None), Some(old)) => Ok((ItemChange::None, Some(old.to_raw()?))),
            (ActionKind::Get(Some(projection)), Some(old)) => Ok((
                ItemChange::None,
                Some(to_raw(&projection.apply(old.attributes()?))),
            )),
            (ActionKind::Insert(_), Some(_)) => Err(RequestError::DuplicateItem),
            (ActionKind::Insert(item), None) => Ok((put(item), None)),
            // PartiQL's `DELETE` of a missing item succeeds, although its condition has the key.
            (ActionKind::Delete, None) if self.key.is_none() => Ok((ItemChange::None, None)),
            (ActionKind::Put(item), _) => {
                self.check(old).and_then(|()| Ok((put(item), all_old()?)))
            }
            (ActionKind::Delete, _) => self
                .check(old)
                .and_then(|()| Ok((ItemChange::Delete, all_old()?))),
            (ActionKind::Check, _) => self.check(old).map(|()| (ItemChange::None, None)),
            (ActionKind::Update(update), _) => {
                self.check(old)?;
                self.update(update, table, key, old)
            }
        }
    }

    fn check(&self, old: Option<&StoredItem>) -> Result<()> {
        let Some(condition) = &self.condition else {
            return Ok(());
        };
        let (attributes, empty) = (
            old.map(StoredItem::attributes).transpose()?,
            Item::default(),
        );
        if condition.holds(attributes.unwrap_or(&empty)) {
            return Ok(());
        }
        let item = old.filter(|_| self.returns_item_on_failure);
        Err(RequestError::ConditionalCheckFailed(
            item.map(StoredItem::to_raw).transpose()?,
        ))
    }

    fn update(
        &self,
        update: &Update,
        table: TableSchema<'_>,
        key: &Item,
        old: Option<&StoredItem>,
    ) -> Result<(ItemChange, Option<Box<RawValue>>)> {
        let old = old.map(StoredItem::attributes).transpose()?;
        if old.is_none() && update.only_removes() {
            return Ok((ItemChange::None, None));
        }
        let new = update.apply(old.unwrap_or(key))?;
        table.check_index_keys(old, &new)?;

        let updated = |item: &Item| Some(update.project(item)).filter(|part| !part.is_empty());
        let returned = match self.return_values {
            ReturnValues::None => None,
            ReturnValues::AllOld => old.map(to_raw),
            ReturnValues::AllNew => Some(to_raw(&new)),
            ReturnValues::UpdatedOld => old.and_then(updated).as_ref().map(to_raw),
            ReturnValues::UpdatedNew => updated(&new).as_ref().map(to_raw),
        };
        Ok((
            ItemChange::Put(StoredItem::from_attributes(new.into())),
            returned,
        ))
    }

    /// Returns the key that the equalities at the top of a `WHERE` clause give.
    pub(crate) fn key_in_condition(&self, keys: &KeySchema) -> Result<Item> {
        let mut key = Item::default();
        for term in self.condition.iter().flat_map(Condition::terms) {
            match key_comparisons(term).as_deref() {
                Some(
                    [
                        KeyComparison {
                            attribute,
                            operator: KeyOperator::Equal,
                            value,
                        },
                    ],
                ) if keys.has(attribute) => {
                    if key.get(attribute).is_some_and(|other| other != *value) {
                        return Err(invalid(format!(
                            "Multiple conditions on same key {attribute}. Only single item Update/Insert/Delete are supported"
                        )));
                    }
                    key.insert(attribute, (*value).clone());
                }
                _ if self.is_read() => {
                    return Err(invalid(
                        "Select statements within a batch or a transaction must specify only the primary key in the where clause.",
                    ));
                }
                _ => {}
            }
        }
        if key.len() < keys.attributes().count() {
            return Err(invalid(
                "Where clause does not contain a mandatory equality on all key attributes",
            ));
        }
        Ok(key)
    }
}

/// Checks the size, the depth and the names of a new item.
pub(crate) fn check_item(item: &Item) -> Result<()> {
    item.check(1)?;
    if item.size() > ITEM_MAX_BYTES {
        return Err(invalid("Item size has exceeded the maximum allowed size"));
    }
    Ok(())
}

pub(crate) fn check_new_key(keys: &KeySchema, item: &Item) -> Result<()> {
    if let Some(key) = keys.attributes().find(|key| item.get(&key.name).is_none()) {
        return Err(invalid_parameter(format!(
            "Missing the key {} in the item",
            key.name
        )));
    }
    let mismatch = |key: &KeyAttribute, actual: &str| {
        invalid_parameter(format!(
            "Type mismatch for key {} expected: {} actual: {actual}",
            key.name,
            key.kind.name()
        ))
    };
    check_key_values(keys, |name| item.get(name), mismatch)
}
