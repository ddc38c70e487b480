//! The definitions of tables, and the store's tables for DynamoDB.

use dynoxide::Item;
use serde::{Deserialize, Serialize};

use super::evaluator::Metadata;
use super::keys::{KeySchema, POSITION_MAX_BYTES};
use super::streams::Stream;
use super::throughput::Settings;
use crate::store::schema::Type::{Bytes, Integer, Text};
use crate::store::usage::Resource;
use crate::store::{Lock, StoreError, Transaction, params, schema};

pub(crate) const TABLES: &[schema::Table] = &[
    schema::Table {
        name: "dynamodb_tables",
        key: &[("name", Text)],
        columns: &[
            ("owner", Text),
            ("is_building", Integer),
            ("has_expiring_data", Integer),
            ("definition", Text),
        ],
        indexes: &["owner", "is_building, name", "has_expiring_data, name"],
    },
    // The items of tables, and their projections in indexes. `size` is the size on AWS.
    schema::Table {
        name: "dynamodb_items",
        key: &[("container", Integer), ("position", Bytes)],
        columns: &[("size", Integer), ("item", Text)],
        indexes: &[],
    },
    // The records of a table's streams. `size` is their stored bytes.
    schema::Table {
        name: "dynamodb_records",
        key: &[("container", Integer), ("id", Integer)],
        columns: &[("created", Integer), ("size", Integer), ("record", Text)],
        indexes: &[],
    },
    schema::Table {
        name: "dynamodb_tokens",
        key: &[("owner", Text), ("token", Bytes)],
        columns: &[("expires", Integer), ("outcome", Text)],
        indexes: &["expires"],
    },
    // The deleted tables and indexes that still have rows.
    schema::Table {
        name: "dynamodb_garbage",
        key: &[("container", Integer)],
        columns: &[],
        indexes: &[],
    },
];

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Table {
    /// The container of its items and records.
    pub(super) id: i64,
    pub(super) name: String,
    pub(super) owner: String,
    pub(super) keys: KeySchema,
    pub(super) indexes: Vec<Index>,
    /// Its streams, the newest last.
    pub(super) streams: Vec<Stream>,
    pub(super) throughput: Settings,
    pub(super) metadata: Metadata,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum IndexKind {
    Global,
    Local,
    /// The items by their time to live. Clients do not see it.
    Expiry,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct IndexDefinition {
    pub(super) name: String,
    pub(super) kind: IndexKind,
    pub(super) keys: KeySchema,
    /// The attributes that it has besides the keys. `None` for all.
    pub(super) projection: Option<Vec<String>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Index {
    /// The container of its items.
    pub(super) id: i64,
    pub(super) definition: IndexDefinition,
    /// While it is built, the last position of the table that it covers.
    pub(super) built_until: Option<Vec<u8>>,
}

impl Index {
    /// Returns the position and the attributes of an item in this index, if it belongs there.
    pub(super) fn entry(
        &self,
        table: &Table,
        position: &[u8],
        item: &Item,
    ) -> Option<(Vec<u8>, Item)> {
        if self
            .built_until
            .as_deref()
            .is_some_and(|last| position > last)
        {
            return None;
        }
        let IndexDefinition {
            keys, projection, ..
        } = &self.definition;
        let position = keys.index_position(item, position)?;
        let is_projected = |name: &String| {
            let mut keys = keys.attributes().chain(table.keys.attributes());
            projection.as_ref().is_none_or(|all| all.contains(name))
                || keys.any(|key| key.name == *name)
        };
        let attributes = item.iter().filter(|(name, _)| is_projected(name));
        let attributes = attributes.map(|(name, value)| (name.clone(), value.clone()));
        // As on AWS, an index leaves out an older item whose key is too large for it.
        (position.len() <= POSITION_MAX_BYTES).then(|| (position, attributes.collect()))
    }
}

/// Returns the name of a table's lock, and the topic of its streams. Writers of items share the lock.
pub(super) fn lock_name(table: &str) -> String {
    format!("dynamodb/{table}")
}

impl Table {
    /// Finds a table of any account. Requests use `Request::find_table`, which checks the owner.
    pub(super) fn find(tx: &Transaction<'_>, name: &str) -> Result<Option<Self>, StoreError> {
        let sql = "SELECT definition FROM dynamodb_tables WHERE name = $1";
        let row = tx.first::<(String,)>(sql, params![name])?;
        Ok(row.map(|(text,)| serde_json::from_str(&text)).transpose()?)
    }

    /// Keeps all other writers out of the table with this name, which need not exist.
    pub(super) fn lock(tx: &Transaction<'_>, name: &str) {
        tx.lock([Lock::exclusive(lock_name(name))]);
    }

    /// Returns the next tables after a name that have a stream or a time to live.
    pub(super) fn with_expiring_data(
        tx: &Transaction<'_>,
        after: &str,
    ) -> Result<Vec<Self>, StoreError> {
        let sql = "SELECT definition FROM dynamodb_tables WHERE has_expiring_data = 1 AND name > $1
            ORDER BY name LIMIT 100";
        let rows = tx.query::<(String,)>(sql, params![after])?;
        rows.iter()
            .map(|(text,)| Ok(serde_json::from_str(text)?))
            .collect()
    }

    pub(super) fn save(&self, tx: &Transaction<'_>) -> Result<(), StoreError> {
        let is_building = self.indexes.iter().any(|index| index.built_until.is_some());
        let has_expiring_data = !self.streams.is_empty() || self.expiry_index().is_some();
        let definition = serde_json::to_string(self)?;
        tx.execute(
            "INSERT INTO dynamodb_tables VALUES ($1, $2, $3, $4, $5) ON CONFLICT (name)
            DO UPDATE SET is_building = $3, has_expiring_data = $4, definition = $5",
            params![
                self.name,
                self.owner,
                is_building,
                has_expiring_data,
                definition
            ],
        )
    }

    /// Returns the index that clients know by a name.
    pub(super) fn index(&self, name: &str) -> Option<&Index> {
        let mut visible = self
            .indexes
            .iter()
            .filter(|one| one.definition.kind != IndexKind::Expiry);
        visible.find(|index| index.definition.name == name)
    }

    pub(super) fn expiry_index(&self) -> Option<&Index> {
        self.indexes
            .iter()
            .find(|one| one.definition.kind == IndexKind::Expiry)
    }

    /// Returns the usage of the table or one of its indexes that counts for the account.
    pub(super) fn stored(&self, container: i64) -> Resource {
        Resource {
            owner: self.owner.clone(),
            ..reported(container)
        }
    }

    /// Forgets the table's or an index's rows. They are deleted in the background.
    pub(super) fn discard(&self, tx: &Transaction<'_>, container: i64) -> Result<(), StoreError> {
        tx.uncount(&self.stored(container))?;
        tx.uncount(&reported(container))?;
        tx.execute(
            "INSERT INTO dynamodb_garbage VALUES ($1)",
            params![container],
        )
    }
}

/// Returns the usage that `DescribeTable` reports for a table or an index.
pub(super) fn reported(container: i64) -> Resource {
    Resource {
        name: format!("dynamodb/{container}"),
        owner: String::new(),
    }
}
