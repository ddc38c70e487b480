//! GetParametersByPath and DescribeParameters.

use hearth_kit::{Context, Error, StoredDocument, timestamp};

use crate::documents::{Parameter, versions};
use crate::filters::{FilterSet, ListKind};
use crate::model::{
    DescribeParametersRequest, DescribeParametersResult, GetParametersByPathRequest,
    GetParametersByPathResult, ParameterMetadata, ParameterStringFilter, ParametersFilter,
};
use crate::names::{ParameterName, ParameterPath};
use crate::read::to_response;
use crate::{after, invalid, limit};

/// The default page size.
const PAGE: usize = 10;

/// Reads the parameters below a path.
pub(crate) async fn get_parameters_by_path(
    cx: &Context,
    input: GetParametersByPathRequest,
) -> Result<GetParametersByPathResult, Error> {
    let path = ParameterPath::new(&input.path)?;
    let filters = FilterSet::new(ListKind::ByPath, input.parameter_filters)?;
    let after = after(input.next_token.as_deref())?;
    let is_recursive = input.recursive == Some(true);
    let take = |found: StoredDocument<Parameter>| {
        let is_below = path.contains(&found.name, is_recursive);
        (is_below && filters.match_parameter(&found)).then_some(found)
    };
    let limit = limit(input.max_results, PAGE);
    let (found, next_token) = cx.list(path.prefix(), after, limit, take).await?;
    let requested = found
        .iter()
        .map(|found| (found, filters.version(&found.value)));
    let read = versions(cx, &requested.collect::<Vec<_>>()).await?;
    let mut parameters = Vec::new();
    for (found, revealed) in found.iter().zip(read) {
        if let Some(revealed) = revealed {
            let name = ParameterName::stored(&found.name);
            parameters.push(to_response(cx, &name, &revealed, input.with_decryption).await?);
        }
    }
    Ok(GetParametersByPathResult {
        parameters: Some(parameters),
        next_token,
    })
}

/// Lists parameters without their values.
pub(crate) async fn describe_parameters(
    cx: &Context,
    input: DescribeParametersRequest,
) -> Result<DescribeParametersResult, Error> {
    let old = input.filters.unwrap_or_default();
    if !old.is_empty() && input.parameter_filters.is_some() {
        let text = "You can use either Filters or ParameterFilters in a single request.";
        return Err(invalid(text));
    }
    let filters = input.parameter_filters;
    let filters = filters.unwrap_or_else(|| old.into_iter().map(from_legacy_filter).collect());
    let filters = FilterSet::new(ListKind::Described, Some(filters))?;
    let after = after(input.next_token.as_deref())?;
    let take = |found: StoredDocument<Parameter>| {
        let matches = filters.match_parameter(&found);
        matches.then(|| metadata(cx, found))
    };
    // The list of shared parameters is always empty, because accounts cannot share parameters in
    // Hearth.
    let (parameters, next_token) = match input.shared {
        Some(true) => (Vec::new(), None),
        _ => {
            let limit = limit(input.max_results, PAGE);
            cx.list(&filters.prefix(), after, limit, take).await?
        }
    };
    Ok(DescribeParametersResult {
        parameters: Some(parameters),
        next_token,
    })
}

/// Converts a filter of the deprecated member `Filters`, in which names match by prefix.
fn from_legacy_filter(filter: ParametersFilter) -> ParameterStringFilter {
    let is_name = filter.key == "Name";
    ParameterStringFilter {
        key: filter.key,
        option: is_name.then(|| "BeginsWith".to_owned()),
        values: Some(filter.values),
    }
}

fn metadata(cx: &Context, found: StoredDocument<Parameter>) -> ParameterMetadata {
    let name = ParameterName::stored(&found.name);
    let version = found.value.latest;
    ParameterMetadata {
        name: Some(name.display_name().to_owned()),
        arn: Some(name.arn(cx.scope())),
        type_: Some(version.kind),
        key_id: version.key_id,
        last_modified_date: Some(timestamp(version.modified_ms)),
        last_modified_user: Some(version.modified_by),
        description: version.description,
        allowed_pattern: version.allowed_pattern,
        version: Some(version.number),
        tier: Some(version.tier),
        policies: Some(Vec::new()),
        data_type: Some(version.data_type),
    }
}
