//! The rules for batch requests.

use std::collections::BTreeSet;

use hearth_kit::Error;

use crate::errors::{empty_batch, invalid_entry_id, repeated_entry_id, too_many_entries};
use crate::model::BatchResultErrorEntry;

/// The maximum number of entries per request.
const ENTRIES_MAX: usize = 10;
/// The maximum length of an entry id.
const ID_MAX: usize = 80;

/// Checks the number of entries and their ids. `kind` is the name of the entries in AWS's messages.
pub(crate) fn check<'a>(
    kind: &str,
    ids: impl ExactSizeIterator<Item = Option<&'a str>>,
) -> Result<(), Error> {
    let count = ids.len();
    if count == 0 {
        return Err(empty_batch(kind));
    }
    if count > ENTRIES_MAX {
        return Err(too_many_entries(count));
    }
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    let mut known = BTreeSet::new();
    for id in ids {
        let id = id.unwrap_or_default();
        if !(1..=ID_MAX).contains(&id.len()) || !id.chars().all(is_part) {
            return Err(invalid_entry_id());
        }
        if !known.insert(id) {
            return Err(repeated_entry_id(id));
        }
    }
    Ok(())
}

/// Splits the results of entries into successes and failures.
pub(crate) fn split<T>(
    results: impl IntoIterator<Item = (Option<String>, Result<T, Error>)>,
) -> (Option<Vec<T>>, Option<Vec<BatchResultErrorEntry>>) {
    let (mut successful, mut failed) = (Vec::new(), Vec::new());
    for (id, result) in results {
        match result {
            Ok(done) => successful.push(done),
            Err(error) => failed.push(BatchResultErrorEntry {
                id,
                sender_fault: Some(error.status().is_client_error()),
                code: Some(error.code().query_name().to_owned()),
                message: Some(error.message().to_owned()),
            }),
        }
    }
    let some = |is_empty: bool| !is_empty;
    let is_any = (some(successful.is_empty()), some(failed.is_empty()));
    (is_any.0.then_some(successful), is_any.1.then_some(failed))
}
