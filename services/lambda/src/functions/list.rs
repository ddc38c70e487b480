//! ListFunctions, page by page. A marker is the last name of the previous page in base64. In a list
//! with all versions it is `name:version`.

use hearth_aws_protocol::ApiError;
use hearth_core::control::{ControlReply, ControlRequest};
use hearth_core::function::Function;
use hearth_core::ids::Version;
use hearth_core::name::{FunctionName, FunctionRef};
use hearth_kit::{Context, TaggedResource};

use super::super::errors::api_error;
use super::super::versions::versions_after;
use super::super::{documents, page};
use crate::control::{read, unexpected};
use crate::part::lambda;
use crate::{ListFunctionsRequest, ListFunctionsResponse, codes, keys};

pub(crate) async fn handle(
    cx: &Context,
    input: ListFunctionsRequest,
) -> Result<ListFunctionsResponse, ApiError> {
    if input.master_region.is_some() {
        // Return an empty list, because the request is "to include only Lambda@Edge functions
        // replicated from a master function", and Hearth has none.
        return Ok(ListFunctionsResponse {
            functions: Some(Vec::new()),
            next_marker: None,
        });
    }
    let size = page::size(input.max_items);
    let after = input.marker.as_deref().map(from_marker).transpose()?;
    let region = &cx.region;
    if input.function_version.as_deref() == Some("ALL") {
        let (functions, more) = functions_from(cx, after.as_ref(), size).await?;
        let versions = functions.iter().flat_map(|function| {
            let started = after.as_ref().filter(|(name, _)| *name == function.name);
            let version = started.map(|(_, version)| *version);
            versions_after(function, version).map(move |version| (function, version))
        });
        let versions: Vec<(&Function, Version)> = versions.collect();
        let key = |function: &Function, version: Version| format!("{}:{version}", function.name);
        // Base the marker on `more`, not on the page being full, because the controllers may have
        // returned fewer functions to fit the size limit of a message.
        let last = versions.last().filter(|_| more);
        let last = last.map(|&(function, version)| page::marker(&key(function, version)));
        let documents = versions.into_iter().map(|(function, version)| {
            let document = documents::version_document(function, version, region);
            (key(function, version), documents::to_list_item(document))
        });
        let (functions, next_marker) = page::paginate(documents, size);
        let next_marker = next_marker.or(last);
        return Ok(ListFunctionsResponse {
            next_marker,
            functions: Some(keys::redact_all(cx, functions).await?),
        });
    }
    let after = after.map(|(name, _)| name);
    let (functions, more) = page_after(cx, after, size).await?;
    let last = functions.last().filter(|_| more);
    let listed =
        |function| documents::to_list_item(documents::configuration(function, region, None));
    let listed = functions.iter().map(listed).collect();
    Ok(ListFunctionsResponse {
        next_marker: last.map(|function| page::marker(function.name.as_str())),
        functions: Some(keys::redact_all(cx, listed).await?),
    })
}

/// Reads the functions for a page of versions: the function in which the previous page ended,
/// because it may have versions left, and the functions after it. It reads enough functions for one
/// version more than a page holds, which shows whether another page follows.
async fn functions_from(
    cx: &Context,
    after: Option<&(FunctionName, Version)>,
    size: usize,
) -> Result<(Vec<Function>, bool), ApiError> {
    let Some((name, version)) = after else {
        return page_after(cx, None, size + 1).await;
    };
    let started = FunctionRef {
        account: cx.account().clone(),
        name: name.clone(),
        qualifier: None,
    };
    let started = unless_deleted(read(cx, &started).await)?;
    let needed = needed(started.as_ref(), *version, size);
    let mut functions = Vec::from_iter(started);
    if needed == 0 {
        return Ok((functions, false));
    }
    let (further, more) = page_after(cx, Some(name.clone()), needed).await?;
    functions.extend(further);
    Ok((functions, more))
}

/// Returns how many functions to read after the one in which the previous page ended. Each function
/// has at least one version, so this many are enough for a page. Reading more would be costly,
/// because a function with all its versions may take megabytes.
fn needed(started: Option<&Function>, after: Version, size: usize) -> usize {
    let left = started.map_or(0, |function| versions_after(function, Some(after)).count());
    (size + 1).saturating_sub(left)
}

/// Converts a not-found error to `None`, because a function that was deleted in the meantime has no
/// more versions to list. Other errors are returned, because the function may still have some.
fn unless_deleted(read: Result<Function, ApiError>) -> Result<Option<Function>, ApiError> {
    match read {
        Ok(function) => Ok(Some(function)),
        Err(error) if error.code() == codes::RESOURCE_NOT_FOUND => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the account's functions that have tags.
pub(crate) async fn tagged(cx: &Context) -> Result<Vec<TaggedResource>, ApiError> {
    const PAGE: usize = 50;
    let (mut all, mut after) = (Vec::new(), None);
    loop {
        let (functions, more) = page_after(cx, after, PAGE).await?;
        after = functions.last().map(|last| last.name.clone());
        for function in functions.into_iter().filter(|one| !one.tags.is_empty()) {
            let arn = cx.arn("lambda", &format!("function:{}", function.name));
            all.push(TaggedResource::new(arn, function.tags));
        }
        if !more || after.is_none() {
            return Ok(all);
        }
    }
}

/// Reads the next functions, without those that run the revisions of web functions.
async fn page_after(
    cx: &Context,
    mut after: Option<FunctionName>,
    limit: usize,
) -> Result<(Vec<Function>, bool), ApiError> {
    /// The smallest page for skipping revisions, of which one web function has 50.
    const SKIP: usize = 50;
    let (mut visible, mut size) = (Vec::new(), limit);
    loop {
        let (page, more) = read_page(cx, after, size).await?;
        after = page.last().map(|last| last.name.clone());
        let (length, before) = (page.len(), visible.len());
        visible.extend(
            page.into_iter()
                .filter(|one| one.name.web_function().is_none()),
        );
        if !more || visible.len() >= limit || visible.len() - before == length {
            let more = more || visible.len() > limit;
            visible.truncate(limit);
            return Ok((visible, more));
        }
        size = limit.max(SKIP);
    }
}

async fn read_page(
    cx: &Context,
    after: Option<FunctionName>,
    limit: usize,
) -> Result<(Vec<Function>, bool), ApiError> {
    let request = ControlRequest::ListFunctions {
        account: cx.account().clone(),
        after,
        limit,
    };
    let reply = lambda(cx)
        .controllers
        .execute(&request)
        .await
        .map_err(api_error)?;
    match reply {
        ControlReply::Functions { functions, more } => Ok((functions, more)),
        other => Err(unexpected(&other)),
    }
}

/// Parses a pagination marker into a function name and a version. In a list without all versions,
/// the marker has only a name, and the version is `$LATEST`.
fn from_marker(marker: &str) -> Result<(FunctionName, Version), ApiError> {
    let key: String = page::from_marker(marker)?;
    let (name, version) = key.split_once(':').unwrap_or((&key, "$LATEST"));
    let invalid = || {
        ApiError::new(
            codes::INVALID_PARAMETER_VALUE,
            format!("Invalid marker: {marker}"),
        )
    };
    Ok((
        name.parse().map_err(|_| invalid())?,
        version.parse().map_err(|_| invalid())?,
    ))
}

#[cfg(test)]
mod tests {
    use hearth_core::function::State;
    use hearth_core::versions::PublishedVersion;

    use super::*;
    use crate::testing::function;

    #[test]
    fn markers_are_read_back_and_made_up_ones_rejected() {
        for (key, name, version) in [
            ("f-1", "f-1", Version::Latest),
            ("f:$LATEST", "f", Version::Latest),
            ("f:7", "f", Version::Number(7)),
        ] {
            let read = from_marker(&page::marker(key)).unwrap();
            assert_eq!((read.0.as_str(), read.1), (name, version));
        }
        assert!(from_marker("%%%").is_err());
        assert!(from_marker(&page::marker("a b")).is_err());
        assert!(from_marker(&page::marker("f:live")).is_err());
    }

    #[test]
    fn no_further_functions_are_asked_for_when_the_versions_of_one_fill_the_page() {
        let mut started = function("f", 1);
        for n in 1..=3 {
            let version = PublishedVersion {
                snapshot: started.latest.clone(),
                source: 1,
                state: State::Active,
                scaling: None,
            };
            started.versions.insert(n, version);
        }
        let needed = |after, size| needed(Some(&started), after, size);
        assert_eq!(needed(Version::Latest, 2), 0);
        assert_eq!(needed(Version::Latest, 3), 1, "is there another page?");
        assert_eq!(needed(Version::Number(3), 2), 3);
        assert_eq!(super::needed(None, Version::Latest, 2), 3, "deleted");
    }

    #[test]
    fn a_page_is_an_error_when_the_function_it_goes_on_with_cannot_be_read() {
        assert!(unless_deleted(Ok(function("f", 1))).unwrap().is_some());
        let deleted = unless_deleted(Err(ApiError::new(codes::RESOURCE_NOT_FOUND, "f")));
        assert!(deleted.unwrap().is_none());
        let unread = unless_deleted(Err(ApiError::service_unavailable("no leader")));
        assert_eq!(unread.unwrap_err().status(), 503);
    }
}
