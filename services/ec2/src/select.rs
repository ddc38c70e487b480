//! Selection by id, filtering and pagination, which all operations that describe resources share.

use hearth_kit::{Error, page};
use serde::Serialize;
use serde_json::Value;

use crate::errors::{ResourceNoun, invalid};
use crate::model::Filter;

/// Describes how one kind of resource is listed and filtered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListSpec {
    pub(crate) noun: ResourceNoun,
    /// The name of the member that holds a resource's id.
    pub(crate) id: &'static str,
    /// The supported filters: each filter's name, and the path of the member that it tests. A path
    /// through a list tests all items of the list. Tag filters need no entry.
    pub(crate) filters: &'static [(&'static str, &'static str)],
}

/// The members of a request that select resources.
#[derive(Debug, Default)]
pub(crate) struct Selection {
    pub(crate) ids: Option<Vec<String>>,
    pub(crate) filters: Option<Vec<Filter>>,
    pub(crate) token: Option<String>,
    pub(crate) limit: Option<i32>,
}

/// Builds the [`Selection`] of a paginated request.
macro_rules! selection {
    ($input:ident.$ids:ident) => {
        $crate::select::Selection {
            ids: $input.$ids,
            filters: $input.filters,
            token: $input.next_token,
            limit: $input.max_results,
        }
    };
}
pub(crate) use selection;

impl ListSpec {
    /// Returns a page of the selected resources in the order of their ids, and the next token.
    ///
    /// # Errors
    /// An id does not exist, a filter is unknown, or the token is invalid.
    pub(crate) fn select<T: Serialize>(
        &self,
        all: impl IntoIterator<Item = T>,
        selection: Selection,
    ) -> Result<(Option<Vec<T>>, Option<String>), Error> {
        let filters = selection.filters.unwrap_or_default();
        // Validate the filter names first, so that an unknown filter is rejected even if there are
        // no resources.
        for filter in &filters {
            self.matches_filter(&Value::Null, filter)?;
        }
        let limit = selection
            .limit
            .and_then(|limit| usize::try_from(limit).ok());
        let limit = limit.unwrap_or(usize::MAX - 1);
        let page = page::SortedPage::new(selection.token.as_deref(), false, limit);
        let mut page = page.ok_or_else(|| invalid("Unable to parse pagination token"))?;
        let ids = selection.ids.unwrap_or_default();
        let mut missing = ids.clone();
        for item in all {
            let shown = serde_json::to_value(&item).map_err(|error| {
                Error::internal_failure("A resource cannot be serialized.").with_source(error)
            })?;
            let id = text(&shown[self.id]);
            missing.retain(|requested| *requested != id);
            // Harmless: the filters were validated above.
            let passes = |filter| self.matches_filter(&shown, filter).unwrap_or(false);
            if (ids.is_empty() || ids.contains(&id)) && filters.iter().all(passes) {
                page.push(id, item);
            }
        }
        if let Some(id) = missing.first() {
            return Err(self.noun.missing(id));
        }
        let (items, next) = page.finish();
        Ok((Some(items), next))
    }

    /// Whether a resource matches any value of a filter.
    fn matches_filter(&self, shown: &Value, filter: &Filter) -> Result<bool, Error> {
        let name = filter.name.as_deref().unwrap_or_default();
        let actual = if let Some(key) = name.strip_prefix("tag:") {
            let tags = at(shown, "Tags").into_iter();
            let tags = tags.filter(|tag| tag["Key"] == key);
            tags.map(|tag| &tag["Value"]).collect()
        } else {
            let mut known = self.filters.iter().chain(&[("tag-key", "Tags.Key")]);
            // Compare filter names without hyphens and case, because CDK writes `isDefault` for
            // `is-default`.
            let letters = |name: &str| name.replace('-', "").to_ascii_lowercase();
            let known = known.find(|(known, _)| letters(known) == letters(name));
            let unknown = || invalid(format!("The filter '{name}' is invalid"));
            at(shown, known.ok_or_else(unknown)?.1)
        };
        let is_selected = |actual: &Value| {
            let mut requested = filter.values.iter().flatten();
            requested.any(|pattern| hearth_core::policy::is_like(pattern, &text(actual)))
        };
        Ok(actual.into_iter().any(is_selected))
    }
}

fn text(value: &Value) -> String {
    let string = value.as_str().map(str::to_owned);
    string.unwrap_or_else(|| value.to_string())
}

/// Returns the values at a path.
fn at<'a>(value: &'a Value, path: &str) -> Vec<&'a Value> {
    path.split('.').fold(vec![value], |values, name| {
        let members = values.into_iter().filter_map(|value| value.get(name));
        let items = |value: &'a Value| match value {
            Value::Array(items) => items.iter().collect(),
            one => vec![one],
        };
        members.flat_map(items).collect()
    })
}
