//! UpdateFunctionCode and UpdateFunctionConfiguration.

use hearth_aws_protocol::ApiError;
use hearth_core::control::ControlRequest;
use hearth_core::function::{CodeRef, ConfigPatch, PackageType};
use hearth_core::ids::Version;
use hearth_core::image::{IMAGE_FOR_ZIP, ZIP_FOR_IMAGE};
use hearth_core::name::{FunctionRef, Qualifier};
use hearth_core::provider::PUBLISH_TO_NEEDS_PROVIDER;
use hearth_kit::{Context, TransactionBuilder};

use super::super::attached::check_shared;
use super::super::code_source::{self, ArchiveMembers};
use super::super::resources::with_documents;
use super::super::{configuration as configurations, dependent_members, documents, image};
use crate::compatibility;
use crate::control::{control_function, read};
use crate::errors::invalid;
use crate::names::{function_named, owned, without_qualifier};
use crate::part::lambda;
use crate::{
    FunctionConfiguration, UpdateFunctionCodeRequest, UpdateFunctionConfigurationRequest, keys,
    layers, providers, roles, sharing, signing, versions, vpc,
};

pub(crate) async fn code(
    cx: &Context,
    mut input: UpdateFunctionCodeRequest,
) -> Result<FunctionConfiguration, ApiError> {
    let function = to_update(function_named(cx, &input.function_name, None)?)?;
    check_source(&input)?;
    let dry_run = input.dry_run.unwrap_or_default();
    let publishes_latest = input.publish_to.is_some();
    let publish = input.publish.unwrap_or_default() && !publishes_latest;
    let kms_key = keys::source_key(cx, input.source_kms_key_arn.take())?;
    let mut code = new_code(cx, &function, &mut input).await?;
    code.kms_key = kms_key;
    let owner = cx.in_account(&function.account);
    let known = read(cx, &function).await?;
    signing::check(&owner, &known, std::slice::from_ref(&code)).await?;
    let mut config = known.latest.config;
    if publishes_latest && config.provider().is_none() {
        return Err(invalid(PUBLISH_TO_NEEDS_PROVIDER));
    }
    if let Some(architectures) = &input.architectures {
        config.architectures.clone_from(architectures);
    }
    compatibility::check_architecture(cx, &function.name, &config, &code).await?;
    let (account, name) = owned(&function);
    let request = ControlRequest::UpdateFunctionCode {
        account,
        name,
        code,
        architectures: input.architectures,
        revision_id: input.revision_id,
        dry_run,
    };
    let request = if publish {
        let first = Box::new(request);
        ControlRequest::ThenPublish { first }
    } else {
        request
    };
    let updated = control_function(cx, &request, &function).await?;
    if publishes_latest {
        return versions::publish_latest(cx, &function, &updated).await;
    }
    let region = &cx.region;
    if publish {
        let newest = Version::Number(updated.last_version);
        return keys::redact(cx, documents::version_document(&updated, newest, region)).await;
    }
    keys::redact(cx, documents::configuration(&updated, region, None)).await
}

/// Validates the reference to the function to update. A published version is rejected with AWS's
/// specific message.
fn to_update(function: FunctionRef) -> Result<FunctionRef, ApiError> {
    if let Some(Qualifier::Version(Version::Number(_))) = function.qualifier {
        return Err(invalid(
            "Current operation does not support versions other than $LATEST. Please set the version to $LATEST or do not set a version in your request.",
        ));
    }
    without_qualifier(function)
}

/// Returns the new code. An archive is stored unless the request is a dry run. An image's reference
/// is resolved to the image that it names now.
async fn new_code(
    cx: &Context,
    function: &FunctionRef,
    input: &mut UpdateFunctionCodeRequest,
) -> Result<CodeRef, ApiError> {
    if let Some(uri) = input.image_uri.take() {
        let config = read(cx, function).await?.latest.config;
        let rejected = match config.package_type {
            PackageType::Zip => IMAGE_FOR_ZIP,
            PackageType::Image if input.zip_file.is_some() => ZIP_FOR_IMAGE,
            PackageType::Image => {
                let architectures = input
                    .architectures
                    .as_ref()
                    .unwrap_or(&config.architectures);
                return image::resolve(cx, &uri, architectures).await;
            }
        };
        return Err(invalid(rejected));
    }
    let archive = ArchiveMembers {
        zip: input.zip_file.take().map(|zip| zip.0),
        bucket: input.s3_bucket.take(),
        key: input.s3_key.take(),
        version: input.s3_object_version.take(),
    };
    let archive = archive.into_source("Please provide a source for function code.")?;
    let is_stored = !input.dry_run.unwrap_or_default();
    archive.take(cx, is_stored).await
}

fn check_source(input: &UpdateFunctionCodeRequest) -> Result<(), ApiError> {
    let publishes = input.publish == Some(true) || input.publish_to.is_some();
    if publishes && input.dry_run == Some(true) {
        return Err(invalid(
            "Publish and DryRun are mutually exclusive parameters",
        ));
    }
    code_source::check_storage(input.s3_object_storage_mode.as_deref())
}

/// Checks the dead-letter queue with the role that the function has after the update.
async fn check_dead_letter(
    cx: &Context,
    function: &FunctionRef,
    patch: &ConfigPatch,
) -> Result<(), ApiError> {
    let has_other_role = lambda(cx).enforce_roles && patch.role.is_some();
    if !patch.other_fields.contains_key("DeadLetterConfig") && !has_other_role {
        return Ok(());
    }
    let mut config = read(cx, function).await?.latest.config;
    patch.apply_to(&mut config);
    roles::check_dead_letter(cx, function, &config.role, config.dead_letter().as_deref())
}

/// Looks up what an update names: a VPC, layers, which the function's code signing configuration
/// has to allow, and a capacity provider. The transaction requires that the provider does not
/// change.
async fn resolve_references(
    cx: &Context,
    function: &FunctionRef,
    patch: &mut ConfigPatch,
) -> Result<TransactionBuilder, ApiError> {
    let owner = cx.in_account(&function.account);
    let mut plan = owner.plan();
    vpc::resolve(cx, &mut patch.other_fields).await?;
    if let Some(layers) = patch.layers.as_mut().filter(|l| !l.arns.is_empty()) {
        let known = read(cx, function).await?;
        layers.contents = layers::contents(cx, &layers.arns).await?;
        signing::check(&owner, &known, &layers.contents).await?;
        let mut latest = known.latest;
        latest.config.layer_contents.clone_from(&layers.contents);
        compatibility::check_architecture(cx, &function.name, &latest.config, &latest.code).await?;
    }
    if let Some(arn) = patch.provider() {
        patch.placement = Some(providers::place(&owner, arn, &mut plan).await?);
    }
    Ok(plan)
}

/// Checks a new timeout and memory size. A function with a capacity provider has higher limits.
async fn check_limits(
    cx: &Context,
    function: &FunctionRef,
    input: &UpdateFunctionConfigurationRequest,
) -> Result<(), ApiError> {
    let check = |is_managed| {
        let limits = sharing::Limits::new(is_managed, lambda(cx).timeout_max_s);
        configurations::check_limits(input.timeout, input.memory_size, limits)
    };
    let Err(error) = check(input.capacity_provider_config.is_some()) else {
        return Ok(());
    };
    match read(cx, function).await {
        Ok(known) => check(known.latest.config.is_managed()),
        // Harmless: AWS validates the request before it looks for the function.
        Err(_) => Err(error),
    }
}

pub(crate) async fn configuration(
    cx: &Context,
    mut input: UpdateFunctionConfigurationRequest,
) -> Result<FunctionConfiguration, ApiError> {
    let function = to_update(function_named(cx, &input.function_name, None)?)?;
    let revision_id = input.revision_id.take();
    if input.image_config.is_some() {
        let config = read(cx, &function).await?.latest.config;
        configurations::check_image_config(config.package_type)?;
    }
    if dependent_members::wants_snapshots(input.snap_start.as_ref()) {
        check_shared(cx, &function, "SnapStart").await?;
    }
    check_limits(cx, &function, &input).await?;
    let mut patch = configurations::from_update_request(input)?;
    compatibility::resolve_runtime(
        cx,
        &function.name,
        patch.runtime.as_deref(),
        &mut patch.other_fields,
    )?;
    if dependent_members::needs_cross_check(&patch) {
        let config = read(cx, &function).await?.latest.config;
        dependent_members::check_update(&config, &mut patch)?;
    }
    if sharing::is_affected_by(&patch) {
        let config = read(cx, &function).await?.latest.config;
        sharing::complete_update(config, &mut patch)?;
    }
    crate::file_systems::check(cx, &function, &patch.other_fields)?;
    if let Some(role) = &patch.role {
        roles::check_role(cx, &function, role)?;
    }
    check_dead_letter(cx, &function, &patch).await?;
    keys::check_update(cx, &function, &patch).await?;
    let plan = resolve_references(cx, &function, &mut patch).await?;
    let (account, name) = owned(&function);
    let request = ControlRequest::UpdateFunctionConfiguration {
        account,
        name,
        patch,
        revision_id,
    };
    let updated = control_function(cx, &with_documents(request, plan), &function).await?;
    keys::redact(cx, documents::configuration(&updated, &cx.region, None)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dry_run_publishes_nothing() {
        let rejected = |publish, dry_run| {
            let input = UpdateFunctionCodeRequest {
                publish: Some(publish),
                dry_run: Some(dry_run),
                ..UpdateFunctionCodeRequest::default()
            };
            check_source(&input).is_err()
        };
        assert!(rejected(true, true));
        assert!(!rejected(true, false) && !rejected(false, true));
    }
}
