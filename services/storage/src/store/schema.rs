//! The tables as data, from which both engines create them and backups copy them.

use self::Type::{Integer, Text};
use super::usage;

/// The version of the tables and of the documents in them. A server uses only its own version.
/// A new table needs no new version: each engine creates the tables that a store lacks.
pub(crate) const VERSION: i64 = 1;

/// The type of a column. All columns outside the primary key can be null.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Type {
    Integer,
    /// A validated name, or JSON.
    Text,
    Bytes,
    /// Bytes that are encrypted, so that compressing them would waste time.
    Ciphertext,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Table {
    pub(crate) name: &'static str,
    /// The first columns, which are the primary key. In PostgreSQL an entry of an index has at most
    /// 2,704 bytes.
    pub(crate) key: &'static [(&'static str, Type)],
    /// The other columns. Large ones come last, because SQLite reads a row from its start.
    pub(crate) columns: &'static [(&'static str, Type)],
    /// The columns of each secondary index, such as `bucket, key, id DESC`.
    pub(crate) indexes: &'static [&'static str],
}

/// The one row that identifies the data. `last_id` is SQLite's state of `next_id()`, and `timeline`
/// is PostgreSQL's last primary that is known to be the only one.
const STORE: Table = Table {
    name: "store",
    key: &[("id", Text)],
    columns: &[
        ("version", Integer),
        ("scope", Text),
        ("last_id", Integer),
        ("timeline", Integer),
    ],
    indexes: &[],
};

/// The next time of each periodic job, in milliseconds since 1970.
const SCHEDULE: Table = Table {
    name: "schedule",
    key: &[("job", Text)],
    columns: &[("due", Integer)],
    indexes: &[],
};

/// The bytes that are available on the disk of each copy, and the time until which that counts.
const DISKS: Table = Table {
    name: "disks",
    key: &[("node", Text)],
    columns: &[("available", Integer), ("expires", Integer)],
    indexes: &[],
};

/// Returns the tables with the data of the services.
pub(crate) fn data_tables() -> impl Iterator<Item = &'static Table> {
    let services = [
        crate::s3::TABLES,
        crate::dynamodb::TABLES,
        crate::kinesis::TABLES,
    ];
    services.into_iter().flatten().chain([&usage::TABLE])
}

pub(super) fn all_tables() -> impl Iterator<Item = &'static Table> {
    data_tables().chain([&STORE, &SCHEDULE, &DISKS])
}

impl Table {
    pub(crate) fn all_columns(&self) -> impl Iterator<Item = &'static (&'static str, Type)> {
        self.key.iter().chain(self.columns)
    }

    /// Returns the statements that create the table. `options` follow its columns.
    pub(super) fn definition(&self, type_name: fn(Type) -> &'static str, options: &str) -> String {
        let name = self.name;
        let columns = self.all_columns();
        let columns = columns.map(|(column, kind)| format!("{column} {}, ", type_name(*kind)));
        let key: Vec<_> = self.key.iter().map(|(column, _)| *column).collect();
        let (columns, key) = (columns.collect::<String>(), key.join(", "));
        let mut sql = format!("CREATE TABLE {name} ({columns}PRIMARY KEY ({key})) {options};");
        for (number, columns) in self.indexes.iter().enumerate() {
            sql += &format!("CREATE INDEX {name}_{number} ON {name} ({columns});");
        }
        sql
    }
}
