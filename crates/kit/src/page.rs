//! Pagination. A token is the name of the last item of the previous page, in base64. So a list
//! continues where it ended, even if items were created or deleted meanwhile.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

/// Returns the token for the page that follows the item named `last`.
pub fn token(last: &str) -> String {
    URL_SAFE_NO_PAD.encode(last)
}

/// Returns the name of the last item of the previous page, or `None` if the token is invalid.
pub fn after(token: &str) -> Option<String> {
    String::from_utf8(URL_SAFE_NO_PAD.decode(token).ok()?).ok()
}

/// Returns the name after which a page starts, or `None` for the first page, which has no token.
///
/// # Errors
/// The error of `invalid`, if the token is invalid.
pub fn start<E>(token: Option<&str>, invalid: impl FnOnce() -> E) -> Result<Option<String>, E> {
    token
        .map(|token| after(token).ok_or_else(invalid))
        .transpose()
}

/// A builder for one page of a list that is sorted by something other than the document name. It
/// accepts the items in any order and keeps only those that belong on the page.
#[derive(Debug)]
pub struct SortedPage<T> {
    after: Option<String>,
    is_descending: bool,
    limit: usize,
    /// Sort keys and items, in page order, with one extra item beyond the page.
    items: Vec<(String, T)>,
}

impl<T> SortedPage<T> {
    /// Creates an empty page for at most `limit` items that come after the position in `token`.
    /// Returns `None` if the token is invalid.
    pub fn new(token: Option<&str>, is_descending: bool, limit: usize) -> Option<Self> {
        let after = match token {
            Some(token) => Some(after(token)?),
            None => None,
        };
        Some(Self {
            after,
            is_descending,
            limit: limit.max(1),
            items: Vec::new(),
        })
    }

    /// Adds an item. Its key determines its position, and no two items have the same key.
    pub fn push(&mut self, key: String, item: T) {
        let is_before = |one: &str, other: &str| {
            if self.is_descending {
                one > other
            } else {
                one < other
            }
        };
        let after = self.after.as_deref();
        if after.is_some_and(|after| !is_before(after, &key)) {
            return;
        }
        let position = self.items.partition_point(|(one, _)| is_before(one, &key));
        if position <= self.limit {
            self.items.insert(position, (key, item));
            self.items.truncate(self.limit + 1);
        }
    }

    /// Returns the items of the page, and the token of the next page, if there is one.
    pub fn finish(mut self) -> (Vec<T>, Option<String>) {
        let more = self.items.len() > self.limit;
        self.items.truncate(self.limit);
        let last = self.items.last().filter(|_| more);
        let next = last.map(|(key, _)| token(key));
        (self.items.into_iter().map(|(_, item)| item).collect(), next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(token: Option<&str>, is_descending: bool) -> (Vec<u8>, Option<String>) {
        let mut page = SortedPage::new(token, is_descending, 2).unwrap();
        for item in [3_u8, 1, 5, 4, 2] {
            page.push(item.to_string(), item);
        }
        page.finish()
    }

    #[test]
    fn pages_follow_each_other_in_both_orders() {
        for (is_descending, expected) in [
            (false, [vec![1, 2], vec![3, 4], vec![5]]),
            (true, [vec![5, 4], vec![3, 2], vec![1]]),
        ] {
            let mut next = None;
            for expected in &expected {
                let (items, token) = page(next.as_deref(), is_descending);
                assert_eq!(&items, expected);
                next = token;
            }
            assert_eq!(next, None);
        }
        assert!(SortedPage::<u8>::new(Some("?"), false, 2).is_none());
    }
}
