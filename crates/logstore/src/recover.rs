//! The recovery of a store when it is opened. For a closed segment only the footer is read. An open
//! segment is read in full, truncated after its last complete record, and closed.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use hearth_core::ids::AccountId;
use hearth_core::logs::{GroupName, StreamName};
use tracing::warn;

use crate::error::StoreError;
use crate::event::GroupKey;
use crate::files;
use crate::id_filter::{has_id_filter, id_hashes};
use crate::index::{Segment, StoreIndex};
use crate::path::{CONTINUED, name_of, seq_of};
use crate::record::{HEADER_BYTES, Header, Record, Scanner};
use crate::table::{StreamRow, StreamTable};

/// The maximum folder depth that recovery searches. Deeper folders cannot belong to the store,
/// because a group's encoded name has at most 1,536 bytes and is split into folders of 200 bytes.
const DEPTH_MAX: usize = 9;

/// The result of the recovery.
#[derive(Debug, Default)]
pub(crate) struct RecoveredStore {
    pub(crate) index: StoreIndex,
    /// The largest segment number found, including those of segments that could not be read.
    pub(crate) last_seq: u64,
}

fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StoreError {
    let path = path.to_owned();
    move |source| StoreError::Io {
        operation,
        path,
        source,
    }
}

/// Returns the entries of a folder by name. Names that are not UTF-8 do not belong to the store, so
/// they are skipped.
fn entries(folder: &Path) -> Result<Vec<(String, PathBuf, bool)>, StoreError> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).map_err(failed("list", folder))? {
        let entry = entry.map_err(failed("list", folder))?;
        let kind = entry
            .file_type()
            .map_err(failed("inspect", &entry.path()))?;
        // Harmless: The store creates only UTF-8 names.
        if let Ok(name) = entry.file_name().into_string() {
            found.push((name, entry.path(), kind.is_dir()));
        }
    }
    found.sort();
    Ok(found)
}

/// Reads the directory of a store.
pub(crate) fn recover(root: &Path) -> Result<RecoveredStore, StoreError> {
    files::create_folder(root).map_err(failed("make", root))?;
    let mut found = RecoveredStore::default();
    for (name, path, is_folder) in entries(root)? {
        match name.parse::<AccountId>() {
            Ok(account) if is_folder => {
                for (group, folder) in groups(&path)? {
                    let account = account.clone();
                    read_group(&GroupKey { account, group }, &folder, &mut found)?;
                }
            }
            _ => warn!(path = %path.display(), "an unknown file in the log store is ignored"),
        }
    }
    Ok(found)
}

/// Returns the groups below an account's folder, with their paths.
fn groups(account: &Path) -> Result<Vec<(GroupName, PathBuf)>, StoreError> {
    let mut found = Vec::new();
    let mut open = vec![(Vec::new(), account.to_owned())];
    while let Some((folders, path)) = open.pop() {
        for (name, path, is_folder) in entries(&path)? {
            let is_continued = name.ends_with(CONTINUED);
            let mut folders = folders.clone();
            folders.push(name);
            if is_folder && is_continued && folders.len() < DEPTH_MAX {
                open.push((folders, path));
            } else if let Some(group) = name_of(&folders).filter(|_| is_folder) {
                found.push((group, path));
            } else {
                warn!(path = %path.display(), "an unknown file in the log store is ignored");
            }
        }
    }
    Ok(found)
}

fn read_group(key: &GroupKey, folder: &Path, found: &mut RecoveredStore) -> Result<(), StoreError> {
    for (name, path, is_folder) in entries(folder)? {
        let Some(seq) = seq_of(&name).filter(|_| !is_folder) else {
            warn!(path = %path.display(), "an unknown file in the log store is ignored");
            continue;
        };
        found.last_seq = found.last_seq.max(seq);
        match read_segment(key, &path) {
            Ok(Some(segment)) => found.index.insert(key, seq, segment),
            Ok(None) => {}
            // One damaged file must not prevent the store from opening.
            Err(error) => {
                warn!(path = %path.display(), %error, "a log segment cannot be read; it is ignored");
            }
        }
    }
    Ok(())
}

/// Reads a segment. Returns `None` if it has no events.
fn read_segment(key: &GroupKey, path: &Path) -> io::Result<Option<Segment>> {
    let file = files::reopen(path)?;
    let length = file.metadata()?.len();
    let Some(mut scanner) = Scanner::new(BufReader::new(file.try_clone()?), length)? else {
        return without_header(path, length);
    };
    let header @ Header { salt, .. } = scanner.header();
    if let Some((end, table)) = scanner.footer()?
        && let Some(table) = StreamTable::decode(table)
    {
        return Ok(Some(Segment::new(header, end, table)));
    }
    let (end, table) = scan(&mut scanner, has_id_filter(key.group.as_str()))?;
    let table = close(path, &file, salt, end, length, table)?;
    Ok(table.map(|table| Segment::new(header, end, table)))
}

/// Deletes a file if its header was never completely written. A file with an unknown header stays,
/// because it may be from a later release.
fn without_header(path: &Path, length: u64) -> io::Result<Option<Segment>> {
    if length < HEADER_BYTES {
        fs::remove_file(path)?;
    } else {
        warn!(path = %path.display(), "a file is not a log segment; it is ignored");
    }
    Ok(None)
}

/// Closes a segment that a crash left open.
fn close(
    path: &Path,
    file: &File,
    salt: u64,
    end: u64,
    length: u64,
    table: StreamTable,
) -> io::Result<Option<StreamTable>> {
    if table.total().events == 0 {
        fs::remove_file(path)?;
        return Ok(None);
    }
    if end < length {
        warn!(path = %path.display(), cut = length - end, "the incomplete end of a log segment was removed");
    }
    if let Err(error) = files::seal(file, path, salt, end, &table) {
        // Writing the footer can fail if the disk is full. The segment is readable without it, and
        // the next start tries again.
        warn!(path = %path.display(), %error, "a log segment cannot be closed");
    }
    Ok(Some(table))
}

/// Reads all complete records. Returns the offset at which they end, and their table.
fn scan(
    scanner: &mut Scanner<BufReader<File>>,
    has_filter: bool,
) -> io::Result<(u64, StreamTable)> {
    let mut table = StreamTable::default();
    let mut names: Vec<StreamName> = Vec::new();
    let mut end = scanner.offset();
    while let Some(record) = scanner.next()? {
        match record {
            Record::Stream { number, name } => {
                let is_next = usize::try_from(number).is_ok_and(|number| number == names.len());
                match name.parse() {
                    Ok(name) if is_next => names.push(name),
                    _ => break,
                }
            }
            Record::Event {
                timestamp_ms,
                ingested,
                stream,
                message,
            } => {
                let Some(name) = usize::try_from(stream).ok().and_then(|n| names.get(n)) else {
                    break;
                };
                let row = StreamRow::from_event(stream, timestamp_ms, ingested, message.len());
                table.add(name, &row);
                if has_filter {
                    id_hashes(message).for_each(|hash| table.add_id(hash));
                }
            }
            // The file lost its trailer, but has a complete footer.
            Record::Footer(_) => break,
        }
        end = scanner.offset();
    }
    Ok((end, table))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_that_cannot_be_closed_is_used_all_the_same() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("segment");
        fs::write(&path, "").unwrap();
        // Open the file read-only, so that writes fail as they would on a full disk.
        let file = File::open(&path).unwrap();
        let mut table = StreamTable::default();
        table.add(&"s".parse().unwrap(), &StreamRow::from_event(0, 1, 1, 1));
        let found = close(&path, &file, 0, 0, 0, table.clone()).unwrap();
        assert_eq!(found, Some(table));
    }
}
