//! The descriptions of an account's backups, exports and imports. They outlive their tables.

use hearth_dynamodb::RequestError;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Request, Result, invalid};
use crate::space::BLOCK_BYTES;
use crate::store::usage::Resource;
use crate::store::{Lock, Page, StoreError, Transaction, from_stored, params};

/// The entries that one request examines for a list. Its page may then be short.
const EXAMINED_MAX: usize = 1_000;
const EXAMINED_MAX_BYTES: u64 = 4 << 20;

/// A kind of description.
pub(super) trait ArchiveEntry: Serialize + DeserializeOwned {
    /// The kind, as in the ARN `table/NAME/KIND/ID`.
    fn kind(&self) -> &'static str;

    fn id(&self) -> &str;

    /// Returns the time at which it is deleted, in milliseconds since 1970.
    fn expires_ms(&self) -> Option<u64>;

    /// Stores a new entry, which counts for its owner.
    fn create(&self, tx: &Transaction<'_>, owner: &str) -> Result<(), StoreError> {
        tx.count(&usage(owner), 0, BLOCK_BYTES.cast_signed());
        self.save(tx, owner)
    }

    fn save(&self, tx: &Transaction<'_>, owner: &str) -> Result<(), StoreError> {
        let document = serde_json::to_string(self)?;
        tx.execute(
            "INSERT INTO dynamodb_archive VALUES ($1, $2, $3, $4)
            ON CONFLICT (owner, name) DO UPDATE SET expires = $3, document = $4",
            params![
                owner,
                name(self.kind(), self.id()),
                self.expires_ms(),
                document
            ],
        )
    }
}

fn usage(owner: &str) -> Resource {
    Resource {
        name: "dynamodb/archive".to_owned(),
        owner: owner.to_owned(),
    }
}

/// Returns the name of an entry's row.
pub(super) fn name(kind: &str, id: &str) -> String {
    format!("{kind}/{id}")
}

/// Returns the id of a new entry, in AWS's form. Ids sort by their times.
pub(super) fn new_id(request: &Request) -> String {
    let random = hex::encode(request.tables.node_env.random.bytes(4));
    format!("{:014}-{random}", request.now_ms)
}

/// The parts of an ARN that ends with `table/TABLE/KIND/ID`.
pub(super) struct EntryArn<'a> {
    pub(super) table: &'a str,
    pub(super) id: &'a str,
}

impl<'a> EntryArn<'a> {
    pub(super) fn parse(request: &Request, kind: &str, arn: &'a str) -> Result<Self> {
        let path = arn.strip_prefix(&request.scope.table_arn(""));
        match path
            .map(|path| path.split('/').collect::<Vec<_>>())
            .as_deref()
        {
            Some([table, found, id]) if *found == kind => Ok(Self { table, id }),
            _ => Err(invalid(format!(
                "Invalid ARN of a {kind} in this account and region: {arn}"
            ))),
        }
    }
}

pub(super) fn not_found(code: &'static str, kind: &str, arn: &str) -> RequestError {
    RequestError::Recovery(code, format!("{kind} not found: {arn}"))
}

pub(super) fn find<T: ArchiveEntry>(
    tx: &Transaction<'_>,
    owner: &str,
    name: &str,
) -> Result<Option<T>, StoreError> {
    let sql = "SELECT document FROM dynamodb_archive WHERE owner = $1 AND name = $2";
    let row = tx.first::<(String,)>(sql, params![owner, name])?;
    Ok(row.map(|(text,)| from_stored(&text)).transpose()?)
}

/// Locks an entry, which need not exist, and returns it. This lock comes after those of tables.
pub(super) fn lock<T: ArchiveEntry>(
    tx: &Transaction<'_>,
    owner: &str,
    name: &str,
) -> Result<Option<T>, StoreError> {
    tx.lock([Lock::exclusive(format!("dynamodb archive/{owner}/{name}"))]);
    find(tx, owner, name)
}

pub(super) fn delete(tx: &Transaction<'_>, owner: &str, name: &str) -> Result<(), StoreError> {
    let sql = "DELETE FROM dynamodb_archive WHERE owner = $1 AND name = $2 RETURNING name";
    if !tx
        .modify::<(String,)>(sql, params![owner, name])?
        .is_empty()
    {
        tx.count(&usage(owner), 0, -BLOCK_BYTES.cast_signed());
    }
    Ok(())
}

/// Returns the owner and the name of an entry that has expired.
pub(super) fn first_expired(
    tx: &Transaction<'_>,
    now_ms: u64,
) -> Result<Option<(String, String)>, StoreError> {
    let sql =
        "SELECT owner, name FROM dynamodb_archive WHERE expires <= $1 ORDER BY expires LIMIT 1";
    tx.first(sql, params![now_ms])
}

/// A page of an account's entries of one kind.
pub(super) struct Listing<T> {
    pub(super) entries: Vec<T>,
    /// The last entry that was examined, if more may follow.
    pub(super) last: Option<T>,
}

/// Returns up to `limit` entries after an id for which `is_wanted` holds, the oldest first.
pub(super) fn list<T: ArchiveEntry + Clone>(
    tx: &Transaction<'_>,
    owner: &str,
    kind: &str,
    after: &str,
    limit: usize,
    is_wanted: impl Fn(&T) -> bool,
) -> Result<Listing<T>, StoreError> {
    let (rows, is_cut) = tx.page::<(String,)>(Page {
        columns: "document",
        size: "CAST(octet_length(document) AS BIGINT)",
        source: "FROM dynamodb_archive WHERE owner = $1 AND name > $2 AND name < $3 ORDER BY name",
        params: params![owner, name(kind, after), name(kind, "~")],
        rows_max: EXAMINED_MAX,
        bytes_max: EXAMINED_MAX_BYTES,
    })?;
    let (mut entries, mut last) = (Vec::new(), None);
    for (text,) in rows {
        let entry: T = from_stored(&text)?;
        if is_wanted(&entry) {
            if entries.len() == limit {
                return Ok(Listing { entries, last });
            }
            entries.push(entry.clone());
        }
        last = Some(entry);
    }
    let last = last.filter(|_| is_cut);
    Ok(Listing { entries, last })
}
