//! `ListSecrets`: filters, order and pages.

use hearth_kit::page::SortedPage;
use hearth_kit::{Context, Error, StoredDocument};

use crate::documents::Secret;
use crate::filters;
use crate::model::{Filter, ListSecretsRequest, ListSecretsResponse, codes};
use crate::secrets::entry;

/// A query for a list of secrets.
#[derive(Debug, Default)]
pub(crate) struct SecretsQuery {
    filters: Vec<Filter>,
    limit: usize,
    pub(crate) token: Option<String>,
    with_deleted: bool,
    /// Defaults to `created-date`.
    sort_by: Option<String>,
    is_ascending: bool,
}

impl SecretsQuery {
    /// Creates a query for the newest secrets first.
    pub(crate) fn new(filters: Vec<Filter>, limit: Option<i32>, default: usize) -> Self {
        Self {
            filters,
            limit: self::limit(limit, default),
            ..Self::default()
        }
    }
}

/// Returns the size of a page.
pub(crate) fn limit(request: Option<i32>, default: usize) -> usize {
    request.map_or(default, |request| usize::try_from(request).unwrap_or(1))
}

pub(crate) fn no_token() -> Error {
    let text = "The NextToken value is invalid.";
    Error::new(codes::INVALID_NEXT_TOKEN, text)
}

/// Returns the key by which a list is sorted by time. The id is appended to make the key unique.
pub(crate) fn by_time(unix_ms: u64, id: &str) -> String {
    format!("{unix_ms:020} {id}")
}

pub(crate) async fn list_secrets(
    cx: &Context,
    input: ListSecretsRequest,
) -> Result<ListSecretsResponse, Error> {
    let mut query = SecretsQuery::new(input.filters.unwrap_or_default(), input.max_results, 100);
    query.token = input.next_token;
    query.with_deleted = input.include_planned_deletion.unwrap_or_default();
    query.sort_by = input.sort_by;
    query.is_ascending = input.sort_order.as_deref() == Some("asc");
    let (found, next_token) = page(cx, query).await?;
    Ok(ListSecretsResponse {
        secret_list: Some(found.into_iter().map(|secret| entry(cx, secret)).collect()),
        next_token,
    })
}

/// Returns a page of the secrets that match a query, and the token of the next page.
///
/// # Errors
/// A filter or the token is invalid, or the documents cannot be read.
pub(crate) async fn page(
    cx: &Context,
    query: SecretsQuery,
) -> Result<(Vec<StoredDocument<Secret>>, Option<String>), Error> {
    filters::check(&query.filters)?;
    let page = SortedPage::new(query.token.as_deref(), !query.is_ascending, query.limit);
    let mut page = page.ok_or_else(no_token)?;
    let now_ms = cx.platform.unix_ms();
    cx.each("", |found: StoredDocument<Secret>| {
        let secret = &found.value;
        let is_listed = match secret.deletion_ms {
            None => true,
            Some(_) => query.with_deleted && !secret.is_deleted(now_ms),
        };
        if is_listed && filters::matches(&query.filters, &found, &cx.region) {
            page.push(sort_key(query.sort_by.as_deref(), &found), found);
        }
    })
    .await?;
    Ok(page.finish())
}

fn sort_key(sort_by: Option<&str>, found: &StoredDocument<Secret>) -> String {
    let time = match sort_by {
        Some("name") => return found.name.clone(),
        Some("last-changed-date") => found.value.changed_ms,
        Some("last-accessed-date") => found.value.accessed_ms.unwrap_or_default(),
        _ => found.value.created_ms,
    };
    by_time(time, &found.name)
}
