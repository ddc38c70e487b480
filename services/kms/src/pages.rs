//! Pagination of KMS's lists. KMS calls a pagination token a marker.

use hearth_kit::{Error, page};

use crate::model::codes;

/// The default page size for keys, aliases and rotations.
pub(crate) const LIST: usize = 100;
/// The default page size for grants and tags.
pub(crate) const SHORT_LIST: usize = 50;

/// Decodes a marker to the name after which the next page starts.
pub(crate) fn after(marker: Option<&str>) -> Result<Option<String>, Error> {
    let invalid = || Error::new(codes::INVALID_MARKER, "The marker is invalid.");
    page::start(marker, invalid)
}

/// Returns the page size that a request asks for, or `default`. The API model limits the size to
/// between 1 and 1,000.
pub(crate) fn limit(limit: Option<i32>, default: usize) -> usize {
    limit.map_or(default, |limit| usize::try_from(limit).unwrap_or(default))
}

/// Extracts one page from a complete list, and returns it with the marker of the next page. `name`
/// returns the name by which a marker identifies an item.
pub(crate) fn cut<T>(
    mut items: Vec<T>,
    name: impl Fn(&T) -> Option<&str>,
    marker: Option<&str>,
    limit: usize,
) -> Result<(Vec<T>, Option<String>), Error> {
    if let Some(after) = after(marker)? {
        let position = items
            .iter()
            .position(|item| name(item) == Some(after.as_str()));
        items.drain(..position.map_or(items.len(), |position| position + 1));
    }
    let is_last = items.len() <= limit;
    items.truncate(limit);
    let last = items.last().and_then(name).filter(|_| !is_last);
    let next = last.map(page::token);
    Ok((items, next))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_of_a_list_follow_each_other() {
        let (mut marker, mut seen) = (None, Vec::new());
        for _ in 0..3 {
            let all = vec!["a", "b", "c", "d", "e"];
            let (page, next) = cut(all, |item| Some(*item), marker.as_deref(), 2).unwrap();
            seen.extend(page);
            marker = next;
        }
        assert_eq!((seen, marker), (vec!["a", "b", "c", "d", "e"], None));
        assert!(after(Some("?")).is_err());
    }
}
