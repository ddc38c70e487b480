//! Pagination of IAM's lists. A page has at most `MaxItems` items. The marker of the next page is
//! the last item's name in base64.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hearth_aws_protocol::ApiError;
use hearth_core::limits::IAM_LIST_DEFAULT;

use super::Members;
use crate::codes;

/// The page that a request asks for.
pub(super) struct PageParams {
    /// The page starts after this name. Empty for the first page.
    pub(super) after: String,
    /// The maximum number of items.
    pub(super) size: usize,
}

impl Members {
    /// Returns the page that the request asks for.
    pub(super) fn page(&self) -> Result<PageParams, ApiError> {
        page(self.optional("Marker"), self.number("MaxItems"))
    }
}

/// Like [`Members::page`], but takes the marker and the page size from a typed request.
pub(super) fn page(marker: Option<String>, size: Option<i32>) -> Result<PageParams, ApiError> {
    let after = marker.map(|marker| {
        let bytes = URL_SAFE_NO_PAD.decode(&marker).ok();
        let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
        text.ok_or_else(|| {
            let text = format!("Invalid Marker: {marker}");
            ApiError::new(codes::VALIDATION, text)
        })
    });
    let size = size.and_then(|size| usize::try_from(size).ok());
    Ok(PageParams {
        after: after.transpose()?.unwrap_or_default(),
        size: size.unwrap_or(IAM_LIST_DEFAULT).max(1),
    })
}

/// Encodes the name of a page's last item as the marker of the next page.
pub(super) fn marker(name: &str) -> String {
    URL_SAFE_NO_PAD.encode(name)
}

impl PageParams {
    /// Sorts a complete list by its names and extracts a page from it. Also returns the marker for
    /// the rest.
    pub(super) fn cut<T>(
        &self,
        all: impl IntoIterator<Item = (String, T)>,
    ) -> (Vec<T>, Option<String>) {
        let mut found = Vec::new();
        let mut last = None;
        let rest = all.into_iter().filter(|(name, _)| *name > self.after);
        let mut rest: Vec<_> = rest.collect();
        rest.sort_by(|(a, _), (b, _)| a.cmp(b));
        for (name, item) in rest {
            if found.len() == self.size {
                return (found, last);
            }
            last = Some(marker(&name));
            found.push(item);
        }
        (found, None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_follow_each_other() {
        let all = || ["b", "c", "a"].map(|name| (name.to_owned(), name));
        let first = page(None, Some(2)).unwrap();
        let (found, next) = first.cut(all());
        assert_eq!(found, ["a", "b"]);
        let second = page(next, Some(2)).unwrap();
        assert_eq!(second.cut(all()), (vec!["c"], None));
        assert_eq!(page(None, Some(3)).unwrap().cut(all()).1, None);
        assert_eq!(page(None, None).unwrap().size, 100);
        assert!(page(Some("%".into()), None).is_err());
    }
}
