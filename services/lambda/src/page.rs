//! Pagination on the gateway, for lists of one function's items that the controllers return in
//! full. A marker is the last item's key in base64.

use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hearth_aws_protocol::ApiError;
use hearth_core::limits::LIST_DEFAULT;

use crate::errors::invalid;

/// Decodes the key in a pagination marker. An invalid marker is rejected rather than treated as the
/// first page, because clients would then never reach the end of the list.
pub(super) fn from_marker<K: FromStr>(marker: &str) -> Result<K, ApiError> {
    let bytes = URL_SAFE_NO_PAD.decode(marker).ok();
    let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    let text = text.filter(|text| !text.is_empty());
    text.and_then(|text| text.parse().ok())
        .ok_or_else(|| invalid(format!("Invalid marker: {marker}")))
}

/// Encodes the key of a page's last item as the marker of the next page.
pub(super) fn marker(key: &str) -> String {
    URL_SAFE_NO_PAD.encode(key)
}

/// Returns the number of items on a page: "a maximum of 50 items in each response, even if you set
/// the number higher."
pub(super) fn size(request: Option<i32>) -> usize {
    let request = request.and_then(|n| usize::try_from(n).ok());
    request.unwrap_or(LIST_DEFAULT).clamp(1, LIST_DEFAULT)
}

/// Returns the items after the key of a marker, in the order of the map.
pub(super) fn after<'a, K: Ord + 'a, V: 'a>(
    items: impl Iterator<Item = (&'a K, &'a V)>,
    after: Option<K>,
) -> impl Iterator<Item = (&'a K, &'a V)> {
    items.filter(move |(key, _)| after.as_ref().is_none_or(|after| *key > after))
}

/// Returns at most `size` of the items, and the marker for the rest.
pub(super) fn paginate<T>(
    items: impl Iterator<Item = (String, T)>,
    size: usize,
) -> (Vec<T>, Option<String>) {
    let mut page = Vec::new();
    let mut last = None;
    for (key, item) in items {
        if page.len() == size {
            return (page, last);
        }
        last = Some(marker(&key));
        page.push(item);
    }
    (page, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn items(from: u32) -> impl Iterator<Item = (String, u32)> {
        (from..5).map(|n| (n.to_string(), n))
    }

    #[test]
    fn pages_follow_each_other_and_the_last_has_no_marker() {
        let (first, marker) = paginate(items(0), 3);
        assert_eq!(first, [0, 1, 2]);
        let last: u32 = from_marker(&marker.unwrap()).unwrap();
        assert_eq!(paginate(items(last + 1), 3), (vec![3, 4], None));
        assert_eq!(paginate(items(0), 5).1, None);
    }

    #[test]
    fn a_marker_without_a_key_of_the_list_is_rejected() {
        assert_eq!(from_marker::<String>(&marker("a")).unwrap(), "a");
        assert!(from_marker::<String>("%%%").is_err());
        assert!(from_marker::<String>("").is_err());
        assert!(from_marker::<u32>(&marker("a")).is_err());
    }
}
