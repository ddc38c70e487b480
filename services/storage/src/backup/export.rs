//! Writes a backup from one snapshot of the store, while clients continue to write.

use std::collections::HashSet;
use std::io::{self, Write};

use super::{BackupWriter, CONTENTS, DAMAGED, ORIGIN, ROWS, UNCHANGED, is_plain, rows, tables};
use crate::s3::{Contents, ExportedFile};
use crate::store::schema::{Table, Type};
use crate::store::{Page, Store, StoreError, Transaction, Value};

/// A page ends with the row that exceeds this size.
const PAGE_BYTES: u64 = 4 << 20;
/// The mean number of rows in an entry.
const ENTRY_ROWS: u16 = 512;

/// Writes a backup without the `known` contents. `out` is first flushed when the snapshot exists.
/// This function blocks.
pub(super) fn write(
    store: &Store,
    contents: &Contents,
    known: &HashSet<String>,
    out: impl Write,
) -> io::Result<()> {
    // The contents that the snapshot refers to must outlive their objects.
    let _retained = contents.retain()?;
    let mut out = BackupWriter::new(out)?;
    let exported =
        store.export(|tx| Ok::<_, StoreError>(write_entries(store, contents, known, tx, &mut out)));
    // The checksum is written only now, because the transaction's end may find it outdated.
    exported.map_err(io::Error::other)??;
    out.finish()
}

fn write_entries(
    store: &Store,
    contents: &Contents,
    known: &HashSet<String>,
    tx: &Transaction<'_>,
    out: &mut BackupWriter<impl Write>,
) -> io::Result<()> {
    let origin = store.origin(tx).map_err(io::Error::other)?;
    out.add_bytes(ORIGIN, &serde_json::to_vec(&origin)?)?;
    out.flush()?;
    for table in tables() {
        write_rows(table, tx, out)?;
    }
    contents.export(tx, known, &mut |name, file| {
        if !is_plain(name) {
            return Err(io::Error::other(format!(
                "contents have the invalid name {name}"
            )));
        }
        match file {
            ExportedFile::Contents { size, bytes } => {
                out.add(&format!("{CONTENTS}/{name}"), size, bytes)
            }
            ExportedFile::Unchanged => out.add_bytes(&format!("{UNCHANGED}/{name}"), b""),
            ExportedFile::Damaged { object } => {
                out.add_bytes(&format!("{DAMAGED}/{name}"), object.as_bytes())
            }
        }
    })
}

/// Whether an entry ends after a row. That depends only on the row's key, so a new or deleted row
/// changes only its own entry, and an incremental backup recognizes the others.
fn ends_entry(table: &Table, row: &[Value]) -> io::Result<bool> {
    let key = rows::encode(table, &[&row[..table.key.len()]])?;
    let [first, second, ..] = md5::compute(key).0;
    Ok(u16::from_be_bytes([first, second]).is_multiple_of(ENTRY_ROWS))
}

/// Writes the rows of a table in the order of their primary key.
fn write_rows(
    table: &Table,
    tx: &Transaction<'_>,
    out: &mut BackupWriter<impl Write>,
) -> io::Result<()> {
    let names: Vec<&str> = table.all_columns().map(|(name, _)| *name).collect();
    let (columns, key) = (names.join(", "), names[..table.key.len()].join(", "));
    let sizes = table.all_columns().map(|(name, kind)| match kind {
        Type::Integer => "8".to_owned(),
        _ => format!("coalesce(octet_length({name}), 0)"),
    });
    let size = sizes.collect::<Vec<_>>().join(" + ");
    let places: Vec<String> = (1..=table.key.len()).map(|n| format!("${n}")).collect();
    let (name, places) = (table.name, places.join(", "));
    let first = format!("FROM {name} ORDER BY {key}");
    let next = format!("FROM {name} WHERE ({key}) > ({places}) ORDER BY {key}");

    let (mut after, entry_name) = (Vec::<Value>::new(), format!("{ROWS}/{name}"));
    let (mut entry, mut count) = (Vec::new(), 0);
    loop {
        let page = tx.page::<Vec<Value>>(Page {
            columns: &columns,
            size: &size,
            source: if after.is_empty() { &first } else { &next },
            params: after,
            rows_max: rows::ROWS_MAX,
            bytes_max: PAGE_BYTES,
        });
        let (page, is_cut) = page.map_err(io::Error::other)?;
        for row in &page {
            entry.extend(rows::encode(table, &[row])?);
            count += 1;
            if count == rows::ROWS_MAX || entry.len() as u64 > PAGE_BYTES || ends_entry(table, row)?
            {
                out.add_bytes(&entry_name, &std::mem::take(&mut entry))?;
                count = 0;
            }
        }
        match page.last() {
            Some(last) if is_cut => after = last[..table.key.len()].to_vec(),
            _ if count == 0 => return Ok(()),
            _ => return out.add_bytes(&entry_name, &entry),
        }
    }
}
