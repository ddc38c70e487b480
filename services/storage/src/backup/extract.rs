//! Reads one table or bucket out of a backup, in bounded memory. It stops when it has what it needs,
//! so the caller must have verified the backup. All functions block.

use std::io::{self, BufRead, Read};

use hearth_core::account::storage_prefix;
use hearth_core::ids::AccountId;
use hearth_node::config::Secret;
use hearth_node::credentials::Vault;
use serde_json::Value as Json;

use super::{BackupReader, CONTENTS, ROWS, damaged, rows, tables};
use crate::dynamodb;
use crate::s3::extract::{BackupObject, BucketDecoder};
use crate::store::{FromRow, Value};

/// A part of a table in a backup.
#[derive(Debug)]
pub enum TablePart {
    /// The input of `CreateTable`, without the name. It comes first.
    Definition(Json),
    /// An item in DynamoDB's JSON.
    Item(String),
}

fn missing(kind: &str, name: &str, others: &[String]) -> io::Error {
    let text = match others {
        [] => format!("the backup has no {kind} {name}, and no other"),
        _ => format!(
            "the backup has no {kind} {name}; its {kind}s include {}",
            others.join(", ")
        ),
    };
    io::Error::new(io::ErrorKind::NotFound, text)
}

/// The most names that the error for a missing one lists.
const OTHERS_MAX: usize = 20;

impl<R: BufRead> BackupReader<R> {
    /// Passes each row of some tables to `each`, with the table's name. It returns at the first entry
    /// after the last of these tables.
    fn read_rows(
        &mut self,
        wanted: &[&str],
        mut each: impl FnMut(&str, Vec<Value>) -> io::Result<()>,
    ) -> io::Result<()> {
        while let Some(entry) = self.next_entry()? {
            let name = entry
                .strip_prefix(ROWS)
                .and_then(|rest| rest.strip_prefix('/'));
            let mut remaining = tables()
                .skip_while(|table| Some(table.name) != name)
                .peekable();
            let Some(&table) = remaining.peek() else {
                break;
            };
            if wanted.contains(&table.name) {
                let rows = rows::decode(table, &self.read_entry()?);
                let rows = rows.ok_or_else(|| damaged("damaged: it has an invalid row"))?;
                rows.into_iter().try_for_each(|row| each(table.name, row))?;
            } else if !remaining.any(|table| wanted.contains(&table.name)) {
                break;
            }
        }
        Ok(())
    }

    /// Advances to the contents with a name, which must come after the current entry.
    fn seek_contents(&mut self, name: &str) -> io::Result<()> {
        let wanted = format!("{CONTENTS}/{name}");
        while let Some(entry) = self.next_entry()? {
            if entry == wanted {
                return Ok(());
            }
        }
        Err(damaged("incomplete: it lacks the content of an object"))
    }
}

fn typed<T: FromRow>(row: Vec<Value>) -> io::Result<T> {
    T::from_row(row).map_err(io::Error::other)
}

/// Passes the definition and the items of a table to `each`. `account` is `None` for the management
/// account.
///
/// # Errors
/// The backup is damaged or lacks the table, or `each` fails.
pub fn read_table(
    input: impl BufRead,
    account: Option<&AccountId>,
    name: &str,
    each: &mut dyn FnMut(TablePart) -> io::Result<()>,
) -> io::Result<()> {
    let (mut reader, origin) = BackupReader::open(input)?;
    let member = account.filter(|account| !origin.scope.ends_with(account.as_str()));
    let prefix = member.map_or_else(String::new, |account| storage_prefix(account.as_str()));
    let (mut container, mut others) = (None, Vec::new());
    reader.read_rows(&["dynamodb_tables", "dynamodb_items"], |table, row| {
        if table == "dynamodb_items" {
            let (id, _, _, item): (i64, Vec<u8>, i64, String) = typed(row)?;
            return if container == Some(id) {
                each(TablePart::Item(item))
            } else {
                Ok(())
            };
        }
        let (stored_name, owner, _, _, definition): (String, String, i64, i64, String) =
            typed(row)?;
        if owner != member.map_or(crate::MANAGEMENT, AccountId::as_str) {
            return Ok(());
        }
        let found = stored_name.strip_prefix(&prefix).unwrap_or(&stored_name);
        if found == name {
            let (id, input) = dynamodb::creation_input(&definition).map_err(io::Error::other)?;
            container = Some(id);
            return each(TablePart::Definition(input));
        }
        others.extend((others.len() < OTHERS_MAX).then(|| found.to_owned()));
        Ok(())
    })?;
    container
        .map(drop)
        .ok_or_else(|| missing("table", name, &others))
}

/// A part of a bucket in a backup.
#[derive(derive_more::Debug)]
pub enum BucketPart<'a> {
    /// It comes first.
    Start,
    /// The current version of an object, and its content.
    Object(BackupObject, #[debug(skip)] &'a mut dyn Read),
    /// The key of an object that only its client's key decrypts (SSE-C).
    Unreadable(String),
}

/// Passes the objects of a bucket to `each`. The rows of all objects come before their contents, so
/// it needs two inputs with the same backup. `keys` are those of the backup's cluster.
///
/// # Errors
/// The backup is damaged or lacks the bucket, the keys are wrong, or `each` fails.
pub fn read_bucket<R: BufRead>(
    inputs: [R; 2],
    keys: &[Secret],
    name: &str,
    each: &mut dyn FnMut(BucketPart<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let [rows, contents] = inputs.map(BackupReader::open);
    let (mut rows, mut contents) = (rows?.0, contents?.0);
    let vault = Vault::new(keys.iter().map(|key| key.0.as_str()), "");
    let (mut exists, mut decoder, mut others) = (false, None, Vec::new());
    rows.read_rows(
        &["s3_buckets", "s3_settings", "s3_versions"],
        |table, row| {
            let (bucket,): (String,) = typed(row[..1].to_vec())?;
            match (table, &decoder) {
                ("s3_buckets", _) if bucket == name => exists = true,
                ("s3_buckets", _) => others.extend((others.len() < OTHERS_MAX).then_some(bucket)),
                ("s3_settings", None) if exists => {
                    decoder = BucketDecoder::from_setting(&vault, typed(row)?)?;
                    if decoder.is_some() {
                        each(BucketPart::Start)?;
                    }
                }
                ("s3_versions", Some(decoder)) if bucket == name => {
                    let Some(object) = decoder.current_object(row)? else {
                        return Ok(());
                    };
                    if object.has_customer_key {
                        return each(BucketPart::Unreadable(object.key));
                    }
                    let mut content =
                        decoder.content(&object, &mut contents, BackupReader::seek_contents);
                    each(BucketPart::Object(object, &mut content))?;
                }
                _ => {}
            }
            Ok(())
        },
    )?;
    decoder
        .map(drop)
        .ok_or_else(|| missing("bucket", name, &others))
}
