//! Aliases: Create, Get, List, Update and Delete. The controllers check the versions that an alias
//! points to.

use std::collections::BTreeMap;

use hearth_aws_protocol::ApiError;
use hearth_core::control::VersionChange;
use hearth_core::function::Function;
use hearth_core::ids::Version;
use hearth_core::name::{FunctionRef, Qualifier, function_arn};
use hearth_core::versions::{Alias, Weight};
use hearth_kit::Context;

use super::page;
use crate::control::{change_versions, read};
use crate::errors::invalid;
use crate::names::unqualified;
use crate::{
    AliasConfiguration, AliasRoutingConfiguration, CreateAliasRequest, DeleteAliasRequest,
    GetAliasRequest, ListAliasesRequest, ListAliasesResponse, UpdateAliasRequest, codes,
};

pub(super) async fn create(
    cx: &Context,
    input: CreateAliasRequest,
) -> Result<AliasConfiguration, ApiError> {
    let function = unqualified(cx, &input.function_name)?;
    let alias = input.name;
    let target = input.function_version;
    let change = VersionChange::CreateAlias {
        alias: alias.clone(),
        version: version(cx, &function, &target)?,
        description: input.description.unwrap_or_default(),
        weights: weights(cx, &function, input.routing_config)?,
    };
    // Include the alias's target version in the reference, so that the error for a missing function
    // names the version too.
    let named = FunctionRef {
        qualifier: target.parse().ok().map(Qualifier::Version),
        ..function
    };
    let changed = change_versions(cx, &named, change).await;
    show(cx, &changed.map_err(translate_create_error)?, &alias)
}

/// Translates an error of CreateAlias, which has its own error for a function that has reached its
/// alias limit.
fn translate_create_error(error: ApiError) -> ApiError {
    if error.code() == codes::CODE_STORAGE_EXCEEDED {
        return ApiError::new(codes::ALIAS_LIMIT_EXCEEDED, error.message());
    }
    error
}

pub(super) async fn update(
    cx: &Context,
    input: UpdateAliasRequest,
) -> Result<AliasConfiguration, ApiError> {
    let function = unqualified(cx, &input.function_name)?;
    let alias = input.name;
    let target = input.function_version.as_deref();
    let routing = input.routing_config;
    let change = VersionChange::UpdateAlias {
        alias: alias.clone(),
        version: target
            .map(|text| version(cx, &function, text))
            .transpose()?,
        description: input.description,
        weights: routing
            .map(|routing| weights(cx, &function, Some(routing)))
            .transpose()?,
        revision_id: input.revision_id,
    };
    let changed = change_versions(cx, &function, change).await?;
    show(cx, &changed, &alias)
}

pub(super) async fn delete(cx: &Context, input: DeleteAliasRequest) -> Result<(), ApiError> {
    let function = unqualified(cx, &input.function_name)?;
    let change = VersionChange::DeleteAlias { alias: input.name };
    change_versions(cx, &function, change).await?;
    Ok(())
}

pub(super) async fn get(
    cx: &Context,
    input: GetAliasRequest,
) -> Result<AliasConfiguration, ApiError> {
    let function = unqualified(cx, &input.function_name)?;
    let found = read(cx, &function).await?;
    show(cx, &found, &input.name)
}

pub(super) async fn list(
    cx: &Context,
    input: ListAliasesRequest,
) -> Result<ListAliasesResponse, ApiError> {
    let function = unqualified(cx, &input.function_name)?;
    let after = input.marker.as_deref().map(page::from_marker).transpose()?;
    let found = read(cx, &function).await?;
    let of = input.function_version;
    let remaining = page::after(found.aliases.iter(), after).filter(|(_, alias)| {
        of.as_ref()
            .is_none_or(|of| alias.version.to_string() == *of)
    });
    let region = &cx.region;
    let documents =
        remaining.map(|(name, alias)| (name.clone(), document(&found, name, alias, region)));
    let (aliases, next_marker) = page::paginate(documents, page::size(input.max_items));
    Ok(ListAliasesResponse {
        next_marker,
        aliases: Some(aliases),
    })
}

/// Returns the 404 for reading a missing alias.
pub(super) fn not_found(function: &FunctionRef, alias: &str, region: &str) -> ApiError {
    let arn = function_arn(region, &function.account, &function.name);
    ApiError::new(
        codes::RESOURCE_NOT_FOUND,
        format!("Cannot find alias arn: {arn}:{alias}"),
    )
}

fn show(cx: &Context, function: &Function, name: &str) -> Result<AliasConfiguration, ApiError> {
    let region = &cx.region;
    let Some(alias) = function.aliases.get(name) else {
        let function = FunctionRef {
            account: function.account.clone(),
            name: function.name.clone(),
            qualifier: None,
        };
        return Err(not_found(&function, name, region));
    };
    Ok(document(function, name, alias, region))
}

fn document(function: &Function, name: &str, alias: &Alias, region: &str) -> AliasConfiguration {
    let arn = function_arn(region, &function.account, &function.name);
    let weights = alias.weights.iter();
    let weights: BTreeMap<String, f64> = weights
        .map(|(version, weight)| (version.to_string(), weight.share()))
        .collect();
    AliasConfiguration {
        alias_arn: Some(format!("{arn}:{name}")),
        name: Some(name.to_owned()),
        function_version: Some(alias.version.to_string()),
        description: Some(alias.description.clone()),
        routing_config: (!weights.is_empty()).then_some(AliasRoutingConfiguration {
            additional_version_weights: Some(weights),
        }),
        revision_id: Some(alias.revision_id.clone()),
    }
}

/// Parses a function version. The API model allows strings that are not valid versions, and those
/// are reported as nonexistent versions.
fn version(cx: &Context, function: &FunctionRef, text: &str) -> Result<Version, ApiError> {
    text.parse().map_err(|_| {
        let arn = function_arn(&cx.region, &function.account, &function.name);
        ApiError::new(
            codes::RESOURCE_NOT_FOUND,
            format!("Function not found: {arn}:{text}"),
        )
    })
}

fn weights(
    cx: &Context,
    function: &FunctionRef,
    routing: Option<AliasRoutingConfiguration>,
) -> Result<BTreeMap<u64, Weight>, ApiError> {
    let sent = routing.and_then(|routing| routing.additional_version_weights);
    let mut weights = BTreeMap::new();
    for (text, share) in sent.unwrap_or_default() {
        let weight = Weight::new(share).map_err(|error| invalid(error.to_string()))?;
        if let Version::Number(number) = version(cx, function, &text)? {
            weights.insert(number, weight);
        }
    }
    Ok(weights)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::function;

    #[test]
    fn too_many_aliases_have_an_error_of_their_own() {
        let full = translate_create_error(ApiError::new(codes::CODE_STORAGE_EXCEEDED, "full"));
        assert_eq!(full.code(), codes::ALIAS_LIMIT_EXCEEDED);
        assert_eq!(full.message(), "full");
        let other = translate_create_error(ApiError::new(codes::RESOURCE_CONFLICT, "there"));
        assert_eq!(other.code(), codes::RESOURCE_CONFLICT);
    }

    #[test]
    fn an_alias_is_shown_as_aws_shows_it() {
        let mut alias = Alias {
            version: Version::Number(1),
            description: String::new(),
            weights: BTreeMap::new(),
            revision_id: "r".into(),
        };
        let output = |alias: &Alias| {
            let document = document(&function("f", 1), "live", alias, "us-east-1");
            serde_json::to_value(document).unwrap()
        };
        let mut expected = json!({
            "AliasArn": "arn:aws:lambda:us-east-1:000000000000:function:f:live",
            "Name": "live",
            "FunctionVersion": "1",
            "Description": "",
            "RevisionId": "r",
        });
        assert_eq!(output(&alias), expected);
        alias.weights.insert(2, Weight::new(0.1).unwrap());
        expected["RoutingConfig"] = json!({ "AdditionalVersionWeights": { "2": 0.1 } });
        assert_eq!(output(&alias), expected);
    }
}
