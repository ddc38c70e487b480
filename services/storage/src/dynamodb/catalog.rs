//! The definitions of tables, and the store's tables for DynamoDB.

use hearth_dynamodb::keys::KeySchema;
use hearth_dynamodb::tables::TableDefinition;
use hearth_dynamodb::{Index, IndexKind, TableSchema};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::format::{self, ThroughputSettings};
use super::history::{History, Recovery};
use super::recovery::RestoreOrigin;
use super::streams::Stream;
use crate::store::schema::Type::{Bytes, Integer, Text};
use crate::store::usage::Resource;
use crate::store::{Lock, StoreError, Transaction, from_stored, params, schema};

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
    // The items that writes have replaced. `item` is null if there was none. `log` equals
    // `container`, so that a statement fits only one of the indexes.
    schema::Table {
        name: "dynamodb_history",
        key: &[
            ("container", Integer),
            ("position", Bytes),
            ("changed", Integer),
        ],
        columns: &[("log", Integer), ("size", Integer), ("item", Text)],
        indexes: &["log, changed"],
    },
    // A job keeps the containers `source` and `history`, and the records after the time `oldest`.
    schema::Table {
        name: "dynamodb_jobs",
        key: &[("id", Integer)],
        columns: &[
            ("owner", Text),
            ("source", Integer),
            ("history", Integer),
            ("oldest", Integer),
            ("is_transfer", Integer),
            ("due", Integer),
            ("document", Text),
        ],
        indexes: &["owner", "source", "history", "is_transfer, due"],
    },
    schema::Table {
        name: "dynamodb_archive",
        key: &[("owner", Text), ("name", Text)],
        columns: &[("expires", Integer), ("document", Text)],
        indexes: &["expires"],
    },
    // The deleted tables, indexes, histories and backups that still have rows.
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
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) history: Option<History>,
    /// Whether a restore or an import is filling it. Until then, clients cannot use it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_filling: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) origin: Option<RestoreOrigin>,
    /// This field and the next are the [definition](Self::definition). Operations on items need
    /// only `keys` and `indexes`, which are derived from it, and do not parse the rest.
    throughput: ThroughputSettings,
    metadata: Box<RawValue>,
}

/// The start of a stored definition that earlier builds must not read, because they would change the
/// table without its history, or show it half-filled.
const VERSION_2: &str = "2:";

/// Returns the name of a table's lock, and the topic of its streams. Writers of items share the lock.
pub(super) fn lock_name(table: &str) -> String {
    format!("dynamodb/{table}")
}

impl Table {
    /// Returns a table without indexes and streams.
    pub(super) fn new(id: i64, owner: &str, definition: &TableDefinition) -> super::Result<Self> {
        let (metadata, throughput) = format::write(definition, None)?;
        Ok(Self {
            id,
            name: definition.name.clone(),
            owner: owner.to_owned(),
            keys: definition.keys(&definition.key_schema)?,
            indexes: Vec::new(),
            streams: Vec::new(),
            history: None,
            is_filling: false,
            origin: None,
            throughput,
            metadata,
        })
    }

    /// Returns the table of a backup: this definition, with only the items in `container`.
    pub(super) fn for_backup(&self, container: i64) -> Self {
        Self {
            id: container,
            indexes: Vec::new(),
            streams: Vec::new(),
            history: None,
            origin: None,
            ..self.clone()
        }
    }

    pub(super) fn decode(text: &str) -> Result<Self, StoreError> {
        Ok(from_stored(text.strip_prefix(VERSION_2).unwrap_or(text))?)
    }

    /// Returns its setting of point-in-time recovery, if that is enabled.
    pub(super) fn recovery(&self) -> Option<Recovery> {
        self.history.as_ref()?.recovery
    }

    pub(super) fn schema(&self) -> TableSchema<'_> {
        TableSchema {
            name: &self.name,
            keys: &self.keys,
            indexes: &self.indexes,
        }
    }

    pub(super) fn definition(&self) -> Result<TableDefinition, StoreError> {
        Ok(format::read(&self.metadata, &self.throughput)?)
    }

    /// Replaces the definition, after the indexes and streams have followed it.
    pub(super) fn set_definition(
        &mut self,
        definition: &TableDefinition,
    ) -> Result<(), StoreError> {
        let label = self.streams.last().map(Stream::label);
        (self.metadata, self.throughput) = format::write(definition, label)?;
        Ok(())
    }

    /// Finds a table of any account. Requests use `Request::find_table`, which checks the owner.
    pub(super) fn find(tx: &Transaction<'_>, name: &str) -> Result<Option<Self>, StoreError> {
        let sql = "SELECT definition FROM dynamodb_tables WHERE name = $1";
        let row = tx.first::<(String,)>(sql, params![name])?;
        row.map(|(text,)| Self::decode(&text)).transpose()
    }

    /// Keeps all other writers out of the table with this name, which need not exist.
    pub(super) fn lock(tx: &Transaction<'_>, name: &str) {
        tx.lock([Lock::exclusive(lock_name(name))]);
    }

    /// Returns the next tables after a name that have a stream, a history or a time to live.
    pub(super) fn with_expiring_data(
        tx: &Transaction<'_>,
        after: &str,
    ) -> Result<Vec<Self>, StoreError> {
        let sql = "SELECT definition FROM dynamodb_tables WHERE has_expiring_data = 1 AND name > $1
            ORDER BY name LIMIT 100";
        let rows = tx.query::<(String,)>(sql, params![after])?;
        rows.iter().map(|(text,)| Self::decode(text)).collect()
    }

    pub(super) fn save(&self, tx: &Transaction<'_>) -> Result<(), StoreError> {
        let is_building = self.indexes.iter().any(|index| index.built_until.is_some());
        let has_expiring_data =
            !self.streams.is_empty() || self.history.is_some() || self.expiry_index().is_some();
        let mut definition = serde_json::to_string(self)?;
        if self.history.is_some() || self.is_filling {
            definition.insert_str(0, VERSION_2);
        }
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

    /// Deletes a locked table. The caller discards or keeps its items.
    pub(super) fn delete(&self, tx: &Transaction<'_>) -> Result<(), StoreError> {
        let history = self.history.iter().map(|history| history.id);
        for container in self.indexes.iter().map(|index| index.id).chain(history) {
            self.discard(tx, container)?;
        }
        tx.execute(
            "DELETE FROM dynamodb_tables WHERE name = $1",
            params![self.name],
        )
    }

    /// Forgets the rows of one of its containers. They are deleted in the background.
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
