//! Layers: Publish, Get, List and Delete. The permissions of other accounts are in
//! [`super::layer_policy`].

use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_aws_protocol::ApiError;
use hearth_core::error::{Error, ErrorCode};
use hearth_core::function::CodeRef;
use hearth_core::ids::{IdError, UnixMs};
use hearth_core::layer::{
    self, Layer, LayerArn, LayerDescription, LayerFilter, LayerName, LayerPolicy, LayerVersion,
};
use hearth_kit::{Caller, Context, NewDocument, StoredDocument, transact};

use super::code_source::{ArchiveMembers, ArchiveSource};
use super::errors::{api_error, from_kit_error};
use super::resources::{self, find};
use super::{documents, page, public_layers};
use crate::errors::invalid;
use crate::part::lambda;
use crate::{
    DeleteLayerVersionRequest, GetLayerVersionByArnRequest, GetLayerVersionRequest,
    GetLayerVersionResponse, LayerVersionContentInput, LayerVersionContentOutput,
    LayerVersionsListItem, LayersListItem, ListLayerVersionsRequest, ListLayerVersionsResponse,
    ListLayersRequest, ListLayersResponse, PublishLayerVersionRequest, codes,
};

pub(super) async fn publish(
    cx: &Context,
    input: PublishLayerVersionRequest,
) -> Result<GetLayerVersionResponse, ApiError> {
    let layer = own_layer(cx, "PublishLayerVersion", &input.layer_name)?;
    let archive = archive_of(input.content)?;
    let content = archive.take(cx, true).await?;
    let description = LayerDescription {
        text: input.description.unwrap_or_default(),
        license: input.license_info,
        runtimes: input.compatible_runtimes,
        architectures: input.compatible_architectures,
    };
    let new = LayerVersion {
        account: layer.account,
        name: layer.name,
        version: 0,
        content,
        description,
        created: UnixMs(cx.platform.unix_ms()),
        policy: LayerPolicy::default(),
    };
    let created = store(&cx.in_account(&new.account), new).await?;
    Ok(document(cx, &created))
}

/// Stores a version under the layer's next version number.
async fn store(cx: &Context, mut new: LayerVersion) -> Result<LayerVersion, ApiError> {
    transact!(cx, |plan| {
        let known = find::<Layer>(cx, new.name.as_str()).await?;
        new.version = known.as_ref().map_or(0, |known| known.value.last_version) + 1;
        let last_version = new.version;
        let counted = match known {
            Some(known) => plan.replace(&StoredDocument {
                value: Layer { last_version },
                ..known
            }),
            None => plan.create(NewDocument::new(new.name.as_str(), &Layer { last_version })),
        };
        counted.map_err(from_kit_error)?;
        let written = plan.create(NewDocument::new(
            &LayerVersion::document_name(&new.name, new.version),
            &new,
        ));
        written.map_err(from_kit_error)?;
    })
    .map_err(from_kit_error)?;
    Ok(new)
}

pub(super) async fn get(
    cx: &Context,
    input: GetLayerVersionRequest,
) -> Result<GetLayerVersionResponse, ApiError> {
    let layer = parse_layer_name(cx, &input.layer_name)?;
    let version = version_number(input.version_number)?;
    to_output(cx, layer, version).await
}

pub(super) async fn get_by_arn(
    cx: &Context,
    input: GetLayerVersionByArnRequest,
) -> Result<GetLayerVersionResponse, ApiError> {
    let layer = by_arn(&input.arn)?;
    if *layer.region != *cx.region {
        return Err(ApiError::new(
            codes::RESOURCE_NOT_FOUND,
            "The resource you requested does not exist.",
        ));
    }
    // Harmless: `version_number` rejects zero.
    let version = version_number(
        layer
            .version
            .and_then(|n| i64::try_from(n).ok())
            .unwrap_or(0),
    )?;
    to_output(cx, layer, version).await
}

async fn to_output(
    cx: &Context,
    layer: LayerArn,
    version: u64,
) -> Result<GetLayerVersionResponse, ApiError> {
    let found = read(cx, &layer, version).await?;
    Ok(document(cx, &found))
}

/// Describes a layer version. The operations that return a single version share this function,
/// because their responses have the same members.
fn document(cx: &Context, version: &LayerVersion) -> GetLayerVersionResponse {
    let item = listed(cx, version);
    GetLayerVersionResponse {
        content: Some(content_of(cx, version)),
        layer_arn: Some(layer_arn(&cx.region, version)),
        layer_version_arn: item.layer_version_arn,
        description: item.description,
        created_date: item.created_date,
        version: item.version,
        compatible_architectures: item.compatible_architectures,
        compatible_runtimes: item.compatible_runtimes,
        license_info: item.license_info,
    }
}

pub(super) async fn delete(cx: &Context, input: DeleteLayerVersionRequest) -> Result<(), ApiError> {
    let layer = own_layer(cx, "DeleteLayerVersion", &input.layer_name)?;
    let version = version_number(input.version_number)?;
    // Delete without further checks: functions that use the version keep it, and deleting a version
    // that does not exist is not an error.
    let cx = &cx.in_account(&layer.account);
    let mut plan = cx.plan();
    plan.remove::<LayerVersion>(&LayerVersion::document_name(&layer.name, version));
    resources::commit(cx, plan).await?;
    Ok(())
}

pub(super) async fn list_versions(
    cx: &Context,
    input: ListLayerVersionsRequest,
) -> Result<ListLayerVersionsResponse, ApiError> {
    let layer = own_layer(cx, "ListLayerVersions", &input.layer_name)?;
    let filter = LayerFilter {
        runtime: input.compatible_runtime,
        architecture: input.compatible_architecture,
    };
    let below: Option<u64> = input.marker.as_deref().map(page::from_marker).transpose()?;
    let after = below.map(|below| LayerVersion::document_name(&layer.name, below));
    let limit = page::size(input.max_items);
    let cx = &cx.in_account(&layer.account);
    let take =
        |found: StoredDocument<LayerVersion>| Some(found.value).filter(|one| filter.matches(one));
    let prefix = LayerVersion::prefix(&layer.name);
    let found = cx.list(&prefix, after, limit, take).await;
    let (versions, next) = found.map_err(from_kit_error)?;
    Ok(ListLayerVersionsResponse {
        next_marker: next.as_deref().and_then(numbered),
        layer_versions: Some(versions.iter().map(|v| listed(cx, v)).collect()),
    })
}

/// Converts a pagination token of the document store to Lambda's marker, which holds only the layer
/// version's number.
fn numbered(token: &str) -> Option<String> {
    let name = hearth_kit::page::after(token)?;
    let version = LayerVersion::number(&name)?;
    Some(page::marker(&version.to_string()))
}

/// A position in the list of layers at which the next page resumes.
#[derive(Debug, PartialEq, derive_more::Display)]
enum LayerCursor {
    /// Resume after all versions of this layer, because the layer has already been listed.
    After(LayerName),
    /// Resume after this version's document, within a layer whose newer versions did not match the
    /// filter.
    Within(String),
}

impl LayerCursor {
    /// Returns the cursor that resumes after a version's document. `listed` is the last layer that
    /// the page included.
    fn after_document(document: String, listed: Option<&LayerName>) -> Self {
        let layer = document.split_once('/').map(|(layer, _)| layer);
        match listed {
            Some(name) if layer == Some(name.as_str()) => Self::After(name.clone()),
            _ => Self::Within(document),
        }
    }
}

impl FromStr for LayerCursor {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        match LayerVersion::number(text) {
            Some(_) => Ok(Self::Within(text.to_owned())),
            None => text.parse().map(Self::After),
        }
    }
}

/// Lists layers, each with its newest version that matches the request's filter.
pub(super) async fn list(
    cx: &Context,
    input: ListLayersRequest,
) -> Result<ListLayersResponse, ApiError> {
    let cursor: Option<LayerCursor> = input.marker.as_deref().map(page::from_marker).transpose()?;
    let filter = LayerFilter {
        runtime: input.compatible_runtime,
        architecture: input.compatible_architecture,
    };
    let (after, mut last) = match cursor {
        // A layer's versions are listed newest first, so resuming after version 0 skips all of
        // them.
        Some(LayerCursor::After(name)) => (Some(LayerVersion::document_name(&name, 0)), Some(name)),
        Some(LayerCursor::Within(document)) => (Some(document), None),
        None => (None, None),
    };
    let take = |found: StoredDocument<LayerVersion>| {
        let is_next = last.as_ref() != Some(&found.value.name) && filter.matches(&found.value);
        is_next.then(|| {
            last = Some(found.value.name.clone());
            found.value
        })
    };
    let limit = page::size(input.max_items);
    let (newest, next) = cx
        .list("", after, limit, take)
        .await
        .map_err(from_kit_error)?;
    let next = next.as_deref().and_then(hearth_kit::page::after);
    let next =
        next.map(|document| LayerCursor::after_document(document, last.as_ref()).to_string());
    let item = |version: &LayerVersion| LayersListItem {
        // AWS returns these members only for layers that were created without a version.
        description: None,
        state: None,
        layer_name: Some(version.name.to_string()),
        layer_arn: Some(layer_arn(&cx.region, version)),
        latest_matching_version: Some(listed(cx, version)),
    };
    Ok(ListLayersResponse {
        next_marker: next.as_deref().map(page::marker),
        layers: Some(newest.iter().map(item).collect()),
    })
}

/// Returns the layer that a request names, by name or ARN.
fn parse_layer_name(cx: &Context, name: &str) -> Result<LayerArn, ApiError> {
    let text = name;
    // Harmless: any other text is parsed as an ARN below.
    if let Ok(name) = text.parse::<LayerName>() {
        return Ok(LayerArn {
            region: cx.region.to_string(),
            account: cx.account().clone(),
            name,
            version: None,
        });
    }
    let arn = by_arn(text)?;
    if *arn.region != *cx.region {
        let text = format!("Invalid Layer name: {text}");
        return Err(invalid(text));
    }
    Ok(arn)
}

fn by_arn(text: &str) -> Result<LayerArn, ApiError> {
    let arn = text.parse::<LayerArn>();
    arn.map_err(|_| invalid(format!("Invalid Layer Arn: {text}")))
}

/// Returns the caller's own layer that a request names.
pub(super) fn own_layer(cx: &Context, action: &str, name: &str) -> Result<LayerArn, ApiError> {
    let layer = parse_layer_name(cx, name)?;
    if layer.account == *cx.account() {
        Ok(layer)
    } else {
        Err(not_allowed(cx, action, &layer))
    }
}

fn not_allowed(cx: &Context, action: &str, layer: &LayerArn) -> ApiError {
    denied(&cx.caller, action, layer)
}

/// The action of a caller that reads a version or uses it in a function.
const GET: &str = "GetLayerVersion";

fn denied(caller: &Caller, action: &str, layer: &LayerArn) -> ApiError {
    ApiError::access_denied(denial(caller, action, layer))
}

fn denial(caller: &Caller, action: &str, layer: &LayerArn) -> String {
    format!(
        "User: {} is not authorized to perform: lambda:{action} on resource: {layer} because no resource-based policy allows the lambda:{action} action",
        caller.arn()
    )
}

/// Returns the archives of the layers that a function of the caller's account uses, in the order of
/// `arns`.
pub(super) async fn contents(cx: &Context, arns: &[String]) -> Result<Vec<CodeRef>, ApiError> {
    let region = &cx.region;
    check_foreign(&cx.caller, region, arns)?;
    let mut found: Vec<LayerVersion> = Vec::new();
    // Harmless: `layer::resolve` rejects an invalid ARN.
    for arn in arns.iter().filter_map(|arn| arn.parse::<LayerArn>().ok()) {
        found.extend(public_layers::find_or_build(cx, &arn).await?);
    }
    layer::resolve(region, arns, |arn| {
        let mut all = found.iter();
        match all.find(|version| version.arn(region) == *arn) {
            Some(found) if found.allows(cx.account()) => Ok(found),
            // Callers that may not use another account's version must not learn whether it exists.
            _ if arn.account != *cx.account() => {
                let text = foreign_denial(&cx.caller, arn);
                Err(Error::new(ErrorCode::AccessDenied, text))
            }
            Some(_) | None => Err(Error::invalid(format!(
                "Layer version {arn} does not exist."
            ))),
        }
    })
    .map_err(api_error)
}

/// Denies access to a layer that belongs to another account and is in another region. Only the
/// account's own layers get the error that layers must be in the function's region.
fn check_foreign(caller: &Caller, region: &str, layers: &[String]) -> Result<(), ApiError> {
    // Harmless: `layer::resolve` rejects an invalid ARN afterwards.
    let mut layers = layers.iter().filter_map(|arn| arn.parse::<LayerArn>().ok());
    let foreign = layers.find(|arn| arn.region != region && arn.account != caller.account);
    foreign.map_or(Ok(()), |arn| {
        let mut text = denial(caller, GET, &arn);
        if hearth_core::public_layer::recipe(&arn).is_some() {
            text = format!("{text}. Use the layer's ARN with this cluster's region, {region}.");
        }
        Err(ApiError::access_denied(text))
    })
}

/// Returns the message for a layer of another account that a function may not use. It is AWS's
/// message, followed by the remedy for the most common cause.
fn foreign_denial(caller: &Caller, layer: &LayerArn) -> String {
    format!(
        "{}. {}",
        denial(caller, GET, layer),
        hearth_core::public_layer::import_advice(layer)
    )
}

pub(super) fn version_number(request: i64) -> Result<u64, ApiError> {
    let number = u64::try_from(request).ok().filter(|n| *n > 0);
    number.ok_or_else(|| invalid("Layer Version Cannot be less than 1"))
}

fn archive_of(content: LayerVersionContentInput) -> Result<ArchiveSource, ApiError> {
    let archive = ArchiveMembers {
        zip: content.zip_file.map(|zip| zip.0),
        bucket: content.s3_bucket,
        key: content.s3_key,
        version: content.s3_object_version,
    };
    archive.into_source("Please provide a source for layer content.")
}

/// Returns a version that the caller may read.
pub(super) async fn read(
    cx: &Context,
    layer: &LayerArn,
    version: u64,
) -> Result<LayerVersion, ApiError> {
    let arn = LayerArn {
        version: Some(version),
        ..layer.clone()
    };
    let found = public_layers::find_or_build(cx, &arn).await?;
    let is_own = layer.account == *cx.account();
    match found {
        Some(found) if found.allows(cx.account()) => Ok(found),
        None if is_own => Err(ApiError::new(
            codes::RESOURCE_NOT_FOUND,
            "The resource you requested does not exist.",
        )),
        // Callers that may not use another account's version must not learn whether it exists.
        Some(_) | None => Err(not_allowed(cx, GET, &arn)),
    }
}

fn layer_arn(region: &str, version: &LayerVersion) -> String {
    let arn = version.arn(region);
    LayerArn {
        version: None,
        ..arn
    }
    .to_string()
}

fn content_of(cx: &Context, version: &LayerVersion) -> LayerVersionContentOutput {
    let code = &version.content;
    LayerVersionContentOutput {
        location: Some(lambda(cx).code.links.sign_url(
            &cx.urls().service("lambda"),
            cx.account(),
            &code.digest,
            cx.platform.unix_ms(),
        )),
        code_sha256: Some(STANDARD.encode(code.digest.0)),
        code_size: i64::try_from(code.size_bytes).ok(),
        signing_profile_version_arn: documents::signed_by(code),
        ..LayerVersionContentOutput::default()
    }
}

fn listed(cx: &Context, version: &LayerVersion) -> LayerVersionsListItem {
    let description = &version.description;
    LayerVersionsListItem {
        layer_version_arn: Some(version.arn(&cx.region).to_string()),
        version: i64::try_from(version.version).ok(),
        description: Some(description.text.clone()),
        created_date: Some(documents::last_modified(version.created)),
        compatible_architectures: description.architectures.clone(),
        compatible_runtimes: description.runtimes.clone(),
        license_info: description.license.clone(),
    }
}

#[cfg(test)]
mod tests {
    use hearth_kit::{InMemoryPlatform, run};

    use super::*;

    #[test]
    fn a_list_goes_on_within_a_layer_of_which_nothing_matched_yet() {
        let (a, b): (LayerName, LayerName) = ("a".parse().unwrap(), "b".parse().unwrap());
        let document = || LayerVersion::document_name(&b, 7);
        let within = LayerCursor::Within(document());
        for (listed, expected) in [
            (None, &within),
            (Some(&a), &within),
            (Some(&b), &LayerCursor::After(b.clone())),
        ] {
            let cursor = LayerCursor::after_document(document(), listed);
            assert_eq!(cursor, *expected);
            assert_eq!(cursor.to_string().parse::<LayerCursor>().unwrap(), cursor);
        }
        assert!("a b".parse::<LayerCursor>().is_err());
    }

    #[test]
    fn layers_of_others_elsewhere_are_rejected_as_others() {
        let caller = Caller::root("000000000000".parse().unwrap());
        let checked = |arn: &str| check_foreign(&caller, "r", &[arn.to_owned()]);
        assert!(checked("arn:aws:lambda:r:111111111111:layer:l:1").is_ok());
        assert!(checked("arn:aws:lambda:q:000000000000:layer:l:1").is_ok());
        let arn = "arn:aws:lambda:q:111111111111:layer:l:1";
        let text = checked(arn).unwrap_err().message().to_owned();
        let expected = format!("lambda:GetLayerVersion on resource: {arn} because");
        assert!(text.contains(&expected), "{text}");
    }

    #[test]
    fn versions_get_the_next_number_and_the_newest_comes_first() {
        let cx = InMemoryPlatform::new(0).context(&"000000000000".parse().unwrap());
        let new = LayerVersion {
            account: cx.account().clone(),
            name: "l".parse().unwrap(),
            version: 0,
            content: crate::testing::function("f", 1).latest.code,
            description: LayerDescription::default(),
            created: UnixMs(0),
            policy: LayerPolicy::default(),
        };
        let store = || run(store(&cx, new.clone())).unwrap().version;
        assert_eq!((store(), store()), (1, 2));
        let mut plan = cx.plan();
        plan.remove::<LayerVersion>(&LayerVersion::document_name(&new.name, 2));
        assert!(run(cx.commit(plan)).unwrap());
        assert_eq!(store(), 3, "no number is given twice");
        let (found, _) = run(cx.scan::<LayerVersion>("l/", None, 9)).unwrap();
        let numbers: Vec<u64> = found.iter().map(|one| one.value.version).collect();
        assert_eq!(numbers, [3, 1]);
    }
}
