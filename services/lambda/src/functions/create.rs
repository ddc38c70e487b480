//! CreateFunction. The handler checks the request. Then it stores the code on a majority of the
//! controllers, or resolves the image's reference. Finally the controllers create the function.

use hearth_aws_protocol::ApiError;
use hearth_core::control::ControlRequest;
use hearth_core::function::{CodeRef, FunctionConfig, PackageType};
use hearth_core::ids::Version;
use hearth_core::name::FunctionRef;
use hearth_core::provider::PUBLISH_TO_NEEDS_PROVIDER;
use hearth_kit::{Context, TransactionBuilder};

use super::super::code_source::{self, ArchiveMembers, ArchiveSource};
use super::super::resources::with_documents;
use super::super::{configuration, documents, image, signing};
use crate::compatibility;
use crate::control::control_function;
use crate::errors::invalid;
use crate::names::{function_named, owned};
use crate::part::lambda;
use crate::resources::TAGS;
use crate::{
    CreateFunctionRequest, FunctionCode, FunctionConfiguration, keys, layers, providers, roles,
    sharing, versions, vpc,
};

pub(crate) async fn handle(
    cx: &Context,
    input: CreateFunctionRequest,
) -> Result<FunctionConfiguration, ApiError> {
    let function = function_named(cx, &input.function_name, None)?;
    if function.qualifier.is_some() {
        let name = input.function_name.as_str();
        return Err(crate::rules::qualified_name(name));
    }
    Box::pin(create(cx, function, input)).await
}

/// Creates `function`, whatever name the request has.
pub(crate) async fn create(
    cx: &Context,
    function: FunctionRef,
    mut input: CreateFunctionRequest,
) -> Result<FunctionConfiguration, ApiError> {
    let publishes_latest = input.publish_to.is_some();
    if publishes_latest && input.capacity_provider_config.is_none() {
        return Err(invalid(PUBLISH_TO_NEEDS_PROVIDER));
    }
    let publish = input.publish.unwrap_or_default() && !publishes_latest;
    let code = &mut input.code;
    let source = source_of(input.package_type.as_deref(), code)?;
    let kms_key = keys::source_key(cx, code.source_kms_key_arn.take())?;
    let tags = TAGS.create(input.tags.take())?;
    let code_signing = input.code_signing_config_arn.take();
    let is_managed = input.capacity_provider_config.is_some();
    let limits = sharing::Limits::new(is_managed, lambda(cx).timeout_max_s);
    configuration::check_limits(input.timeout, input.memory_size, limits)?;
    let mut config = configuration::from_create_request(input)?;
    compatibility::resolve_runtime(
        cx,
        &function.name,
        config.runtime.as_deref(),
        &mut config.other_fields,
    )?;
    sharing::complete_creation(&mut config)?;
    crate::file_systems::check(cx, &function, &config.other_fields)?;
    roles::check_role(cx, &function, &config.role)?;
    roles::check_dead_letter(cx, &function, &config.role, config.dead_letter().as_deref())?;
    keys::check_write(cx, &function, &config).await?;
    if code_signing.is_some() && config.package_type == PackageType::Image {
        return Err(signing::not_for_images());
    }
    let mut code = match source {
        CodeSource::Zip(archive) => archive.take(cx, true).await?,
        CodeSource::Image(uri) => image::resolve(cx, &uri, &config.architectures).await?,
    };
    code.kms_key = kms_key;
    let plan = resolve_references(cx, &mut config, &code, code_signing.as_deref()).await?;
    compatibility::check_architecture(cx, &function.name, &config, &code).await?;
    let (account, name) = owned(&function);
    let request = ControlRequest::CreateFunction {
        account,
        name,
        config,
        code,
        tags,
        code_signing,
    };
    let request = if publish {
        ControlRequest::ThenPublish {
            first: Box::new(request),
        }
    } else {
        request
    };
    let created = control_function(cx, &with_documents(request, plan), &function).await?;
    if publishes_latest {
        return versions::publish_latest(cx, &function, &created).await;
    }
    // If the request also published a version, the response describes that version but has the
    // function's unqualified ARN, as on AWS.
    let version = match created.last_version {
        0 => Version::Latest,
        number => Version::Number(number),
    };
    let region = &cx.region;
    keys::redact(
        cx,
        documents::qualified_document(&created, version, region, None),
    )
    .await
}

/// Looks up the resources that the configuration refers to: a VPC, layers, a capacity provider, and
/// the code signing configuration that the code must satisfy. The transaction fails if the capacity
/// provider or the code signing configuration changes in the meantime.
async fn resolve_references(
    cx: &Context,
    config: &mut FunctionConfig,
    code: &CodeRef,
    code_signing: Option<&str>,
) -> Result<TransactionBuilder, ApiError> {
    let mut plan = cx.plan();
    let signing = match code_signing {
        Some(arn) => Some(signing::require(cx, arn, &mut plan).await?),
        None => None,
    };
    vpc::resolve(cx, &mut config.other_fields).await?;
    config.layer_contents = layers::contents(cx, &config.layers).await?;
    if let Some(signing) = signing {
        signing::check_all(&signing, std::slice::from_ref(code))?;
        signing::check_all(&signing, &config.layer_contents)?;
    }
    if let Some(arn) = config.provider() {
        config.placement = Some(providers::place(cx, arn, &mut plan).await?);
    }
    Ok(plan)
}

enum CodeSource {
    Zip(ArchiveSource),
    /// A container image, by its reference in a registry.
    Image(String),
}

/// Takes the source of the code out of `code`. The other members of `code` belong to the
/// configuration.
fn source_of(package_type: Option<&str>, code: &mut FunctionCode) -> Result<CodeSource, ApiError> {
    code_source::check_storage(code.s3_object_storage_mode.as_deref())?;
    let missing = "Please provide a source for function code.";
    let archive = ArchiveMembers {
        zip: code.zip_file.take().map(|zip| zip.0),
        bucket: code.s3_bucket.take(),
        key: code.s3_key.take(),
        version: code.s3_object_version.take(),
    };
    if package_type == Some("Image") {
        if archive.is_on_s3() || archive.zip.is_some() {
            return Err(invalid(
                "Please do not provide other FunctionCode parameters when an ImageUri is provided.",
            ));
        }
        let image = code.image_uri.take().map(CodeSource::Image);
        return image.ok_or_else(|| invalid(missing));
    }
    archive.into_source(missing).map(CodeSource::Zip)
}
