//! The keys and indexes of a table, which are all that operations on items need of its definition.

use serde::{Deserialize, Serialize, Serializer};

use crate::error::invalid_parameter;
use crate::keys::{
    KeyAttribute, KeySchema, KeyViolation, PARTITION_KEY_MAX_BYTES, POSITION_MAX_BYTES,
};
use crate::response::to_raw;
use crate::{AttributeValue, Item, RequestError, Result, ScalarType};

#[derive(Clone, Copy, Debug)]
pub struct TableSchema<'a> {
    pub name: &'a str,
    pub keys: &'a KeySchema,
    pub indexes: &'a [Index],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum IndexKind {
    Global,
    Local,
    /// The items by their time to live. Clients do not see it.
    Expiry,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct IndexDefinition {
    pub name: String,
    pub kind: IndexKind,
    pub keys: KeySchema,
    /// The attributes that it has besides the keys. `None` for all.
    pub projection: Option<Vec<String>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Index {
    /// The container of its entries in the store.
    pub id: i64,
    pub definition: IndexDefinition,
    /// While it is built, the last position of the table that it covers.
    pub built_until: Option<Vec<u8>>,
}

/// The projection of an item into an index.
#[derive(Debug, PartialEq, Eq)]
pub struct IndexEntry {
    pub position: Vec<u8>,
    /// The bytes for which it counts on AWS.
    pub size: usize,
    pub json: String,
}

impl<'a> TableSchema<'a> {
    /// Returns the index that clients know by a name.
    pub fn index(self, name: &str) -> Option<&'a Index> {
        self.visible_indexes()
            .find(|index| index.definition.name == name)
    }

    pub(crate) fn visible_indexes(self) -> impl Iterator<Item = &'a Index> {
        let all = self.indexes.iter();
        all.filter(|index| index.definition.kind != IndexKind::Expiry)
    }

    /// Whether an index has an attribute of the items.
    pub(crate) fn projects(self, index: &Index, name: &str) -> bool {
        let IndexDefinition {
            keys, projection, ..
        } = &index.definition;
        let is_listed = |all: &Vec<String>| all.iter().any(|one| one == name);
        projection.as_ref().is_none_or(is_listed) || keys.has(name) || self.keys.has(name)
    }

    /// Returns the entry of the item at a position of the table, if it belongs in the index. As on
    /// AWS, an item that is older than the index is left out if its key for it is invalid.
    pub fn entry(self, index: &Index, position: &[u8], item: &Item) -> Option<IndexEntry> {
        let keys = &index.definition.keys;
        let is_pending = index
            .built_until
            .as_deref()
            .is_some_and(|last| position > last);
        if is_pending || keys.check(|name| item.get(name)).is_err() {
            return None;
        }
        let position = keys.index_position(item, position)?;
        let attributes = item.iter().filter(|(name, _)| self.projects(index, name));
        (position.len() <= POSITION_MAX_BYTES).then(|| IndexEntry {
            position,
            size: attributes
                .clone()
                .map(|(name, value)| name.len() + value.size())
                .sum(),
            json: Box::<str>::from(to_raw(&Members(attributes))).into(),
        })
    }

    /// Rejects a write that sets an invalid key of an index. An older one may stay.
    pub(crate) fn check_index_keys(self, old: Option<&Item>, new: &Item) -> Result<()> {
        for Index {
            definition: index, ..
        } in self.visible_indexes()
        {
            let is_kept = |key: &KeyAttribute| {
                old.is_some_and(|old| old.get(&key.name) == new.get(&key.name))
            };
            let name = &index.name;
            match index.keys.check(|name| new.get(name)) {
                Ok(()) => {}
                // Harmless: the write has not caused the violation, and the index leaves the item out.
                Err(_) if index.keys.attributes().all(is_kept) => {}
                Err(KeyViolation::WrongType(key, _) | KeyViolation::Empty(key)) if is_kept(key) => {
                }
                Err(KeyViolation::WrongType(key, actual)) => {
                    return Err(invalid_parameter(format!(
                        "Type mismatch for Index Key {} Expected: {} Actual: {actual} IndexName: {name}",
                        key.name,
                        key.kind.name()
                    )));
                }
                Err(KeyViolation::Empty(key)) => {
                    return Err(RequestError::EmptyKeyValue(format!(
                        "A value specified for a secondary index key is not supported. {} IndexName: {name}, IndexKey: {}",
                        empty_value_message(key),
                        key.name
                    )));
                }
                Err(KeyViolation::TooLarge(key, limit)) => {
                    return Err(invalid_parameter(format!(
                        "Size limit exceeded for Index Key {} Max Size: {limit} bytes IndexName: {name}",
                        key.name
                    )));
                }
            }
        }
        Ok(())
    }
}

/// Checks the values with which a request names items. `mismatch` builds the error for a wrong type.
pub(crate) fn check_key_values<'v>(
    keys: &KeySchema,
    value_of: impl Fn(&str) -> Option<&'v AttributeValue>,
    mismatch: impl FnOnce(&KeyAttribute, &str) -> RequestError,
) -> Result<()> {
    keys.check(value_of).map_err(|violation| match violation {
        KeyViolation::WrongType(key, actual) => mismatch(key, actual),
        KeyViolation::Empty(key) => {
            RequestError::EmptyKeyValue(format!("{} Key: {}", empty_value_message(key), key.name))
        }
        KeyViolation::TooLarge(_, PARTITION_KEY_MAX_BYTES) => invalid_parameter(format!(
            "Size of hashkey has exceeded the maximum size limit of {PARTITION_KEY_MAX_BYTES} bytes"
        )),
        KeyViolation::TooLarge(_, limit) => invalid_parameter(format!(
            "Aggregated size of all range keys has exceeded the size limit of {limit} bytes"
        )),
    })
}

/// Returns PartiQL's error for a value of a key attribute that has a wrong type.
pub(crate) fn statement_key_mismatch(key: &KeyAttribute, _actual: &str) -> RequestError {
    RequestError::Validation(format!(
        "Key attribute's data type should match its data type in table's schema: Key {}",
        key.name
    ))
}

fn empty_value_message(key: &KeyAttribute) -> String {
    let kind = if key.kind == ScalarType::Binary {
        "binary"
    } else {
        "string"
    };
    format!("The AttributeValue for a key attribute cannot contain an empty {kind} value.")
}

/// Some attributes of an item, which are serialized without being copied.
struct Members<I>(I);

impl<'a, I: Iterator<Item = (&'a str, &'a AttributeValue)> + Clone> Serialize for Members<I> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.clone())
    }
}
