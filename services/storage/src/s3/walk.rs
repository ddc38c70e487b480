//! A page of a bucket's list: the keys in their order, with those below a delimiter grouped into
//! common prefixes. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/userguide/using-prefixes.html>

use rusqlite::{Transaction, params};

use super::error::StoreError;
use super::versions::{COLUMNS, Version};

/// The maximum number of entries per page.
const PAGE_MAX: i32 = 1_000;
/// The character that sorts after all others. Appending it to a prefix gives the upper bound of the
/// keys with that prefix.
const LAST: char = char::MAX;

/// The requested part of a listing.
#[derive(Clone, Debug, Default)]
pub(super) struct ListQuery {
    pub(super) prefix: String,
    pub(super) delimiter: Option<String>,
    /// The list continues after this key or common prefix.
    pub(super) after: String,
    /// The listing continues after this version of the key `after`. The version is given by its row
    /// id in the index.
    pub(super) after_version: Option<i64>,
    pub(super) max_entries: i32,
    /// Whether old versions and delete markers are listed, too.
    pub(super) has_versions: bool,
}

/// A page of a list.
#[derive(Debug, Default)]
pub(super) struct Page {
    /// The versions, each with whether it is the newest of its key.
    pub(super) versions: Vec<(Version, bool)>,
    pub(super) prefixes: Vec<String>,
    /// The markers for the next page, if there is one: the last key or common prefix on this page,
    /// and the last version id.
    pub(super) next: Option<(String, Option<String>)>,
}

impl ListQuery {
    pub(super) fn page_size(max_entries: Option<i32>) -> i32 {
        max_entries.unwrap_or(PAGE_MAX).clamp(0, PAGE_MAX)
    }

    /// Returns the common prefix that a key is grouped under.
    pub(super) fn common_prefix(&self, key: &str) -> Option<String> {
        let delimiter = self.delimiter.as_deref().filter(|text| !text.is_empty())?;
        let rest = key.strip_prefix(&self.prefix)?;
        let end = self.prefix.len() + rest.find(delimiter)? + delimiter.len();
        Some(key[..end].to_owned())
    }
}

/// Reads a page of a bucket's versions.
pub(super) fn page(
    tx: &Transaction<'_>,
    bucket: &str,
    wanted: &ListQuery,
) -> Result<Page, StoreError> {
    let mut page = Page::default();
    let max_entries = usize::try_from(wanted.max_entries).unwrap_or(0);
    if max_entries == 0 {
        return Ok(page);
    }
    let query = format!(
        "SELECT {COLUMNS} FROM versions WHERE bucket = ?1 AND key >= ?2 AND key < ?3 ORDER BY \
            key, id DESC"
    );
    let mut query = tx.prepare_cached(&query)?;
    let end = format!("{}{LAST}", wanted.prefix);
    let mut start = wanted.prefix.clone().max(wanted.after.clone());
    // The last key whose newest version has been read. Further rows with that key are older
    // versions.
    let mut seen: Option<String> = None;
    let mut last = None;
    'seek: loop {
        let mut rows = query.query(params![bucket, start, end])?;
        while let Some(row) = rows.next()? {
            let version = Version::read(row)?;
            let is_newest = seen.as_ref() != Some(&version.key);
            seen = Some(version.key.clone());
            let is_before = wanted.after_version.is_none_or(|last| version.id >= last);
            if version.key == wanted.after && is_before {
                continue;
            }
            let is_hidden = !wanted.has_versions && (version.file.is_none() || !is_newest);
            let prefix = wanted.common_prefix(&version.key);
            // If the start marker lies within a common prefix, that prefix counts as already listed
            // and is not returned again.
            let is_listed = prefix
                .as_ref()
                .is_some_and(|prefix| wanted.after.starts_with(prefix));
            if is_hidden && !is_listed {
                continue;
            }
            if !is_listed && page.versions.len() + page.prefixes.len() == max_entries {
                page.next = last;
                return Ok(page);
            }
            let Some(prefix) = prefix else {
                last = Some((version.key.clone(), Some(version.version.clone())));
                page.versions.push((version, is_newest));
                continue;
            };
            start = format!("{prefix}{LAST}");
            if !is_listed {
                last = Some((prefix.clone(), None));
                page.prefixes.push(prefix);
            }
            // Seek past the common prefix instead of reading its remaining keys.
            continue 'seek;
        }
        return Ok(page);
    }
}
