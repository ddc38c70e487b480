//! The filters and pages of the three lists.

use hearth_core::ids::Digest;
use hearth_kit::Error;

use crate::invalid;
use crate::model::Filter;

/// The largest time in a token, which has 12 hexadecimal digits for it.
pub(crate) const TIME_MAX_MS: u64 = (1 << 48) - 1;

/// One item of a list.
pub(crate) struct ListItem<T> {
    /// The position in the list, as a time.
    pub(crate) order_ms: u64,
    pub(crate) name: String,
    /// The values of the list's filter fields, in their order.
    pub(crate) fields: Vec<String>,
    pub(crate) summary: T,
}

/// The members of a list request.
pub(crate) struct ListRequest {
    pub(crate) filters: Option<Vec<Filter>>,
    pub(crate) max_results: Option<i32>,
    pub(crate) next_token: Option<String>,
}

impl ListRequest {
    /// Returns a page and the token of the next one. `fields` are the names that a filter may have.
    /// The model allows only tokens of 36 hexadecimal digits, so a token is a time and a digest.
    pub(crate) fn page<T>(
        self,
        fields: &[&str],
        mut items: Vec<ListItem<T>>,
    ) -> Result<(Vec<T>, Option<String>), Error> {
        for filter in self.filters.iter().flatten() {
            let unknown = || invalid(format!("A filter's name must be {}.", fields.join(" or ")));
            let index = fields.iter().position(|name| *name == filter.name);
            let index = index.ok_or_else(unknown)?;
            items.retain(|item| filter.values.contains(&item.fields[index]));
        }

        let with_token = |item: ListItem<T>| {
            let digest = Digest::of(item.name.as_bytes()).to_string();
            (
                format!("{:012x}{}", item.order_ms, &digest[..24]),
                item.summary,
            )
        };
        let mut items = Vec::from_iter(items.into_iter().map(with_token));
        items.retain(|(token, _)| Some(token) > self.next_token.as_ref());
        items.sort_by(|one, other| one.0.cmp(&other.0));
        let size = self.max_results.map_or(50, i32::unsigned_abs) as usize;
        let has_more = items.len() > size;
        items.truncate(size);
        let token = items.last().filter(|_| has_more).map(|last| last.0.clone());
        Ok((
            items.into_iter().map(|(_, summary)| summary).collect(),
            token,
        ))
    }
}
