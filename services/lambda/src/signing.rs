//! Code signing configurations (Create, Get, Update, List, Delete) and the functions that use them
//! (Put-, Get-, DeleteFunctionCodeSigningConfig, ListFunctionsByCodeSigningConfig).

use hearth_aws_protocol::ApiError;
use hearth_core::attached::FunctionSettingsChange;
use hearth_core::function::{CodeRef, Function, PackageType};
use hearth_core::ids::{UnixMs, Version};
use hearth_core::name::{FunctionRef, function_arn};
use hearth_core::signing::{SigningConfig, SigningFields, signing_arn, signing_not_found};
use hearth_kit::{Context, StoredDocument, TransactionBuilder, transact};

use super::errors::{api_error, from_kit_error};
use super::resources::{self, NamedResource, find};
use super::{attached, documents, page};
use crate::control::read;
use crate::errors::invalid;
use crate::names::unqualified;
use crate::resources::TAGS;
use crate::{
    AllowedPublishers, CodeSigningConfig, CodeSigningPolicies, CreateCodeSigningConfigRequest,
    CreateCodeSigningConfigResponse, DeleteCodeSigningConfigRequest,
    DeleteFunctionCodeSigningConfigRequest, GetCodeSigningConfigRequest,
    GetCodeSigningConfigResponse, GetFunctionCodeSigningConfigRequest,
    GetFunctionCodeSigningConfigResponse, ListCodeSigningConfigsRequest,
    ListCodeSigningConfigsResponse, ListFunctionsByCodeSigningConfigRequest,
    ListFunctionsByCodeSigningConfigResponse, PutFunctionCodeSigningConfigRequest,
    PutFunctionCodeSigningConfigResponse, UpdateCodeSigningConfigRequest,
    UpdateCodeSigningConfigResponse, codes,
};

pub(super) async fn create(
    cx: &Context,
    input: CreateCodeSigningConfigRequest,
) -> Result<CreateCodeSigningConfigResponse, ApiError> {
    let members = members(
        input.description,
        Some(input.allowed_publishers),
        input.code_signing_policies,
    );
    let tags = TAGS.create(input.tags)?;
    let config = SigningConfig::new(&cx.uuid(), &members, UnixMs(cx.platform.unix_ms()));
    resources::store(cx, &config.id, &config, &tags).await?;
    Ok(CreateCodeSigningConfigResponse {
        code_signing_config: Some(document(cx, config)),
    })
}

pub(super) async fn update(
    cx: &Context,
    input: UpdateCodeSigningConfigRequest,
) -> Result<UpdateCodeSigningConfigResponse, ApiError> {
    let arn = input.code_signing_config_arn;
    let id = id(cx, &arn)?;
    let members = members(
        input.description,
        input.allowed_publishers,
        input.code_signing_policies,
    );
    let now = UnixMs(cx.platform.unix_ms());
    let change = |found: &mut StoredDocument<SigningConfig>| {
        found.value.update(&members, now);
        Ok(())
    };
    let changed = resources::change(cx, &id, || missing(&arn), change).await?;
    Ok(UpdateCodeSigningConfigResponse {
        code_signing_config: Some(document(cx, changed.value)),
    })
}

pub(super) async fn get(
    cx: &Context,
    input: GetCodeSigningConfigRequest,
) -> Result<GetCodeSigningConfigResponse, ApiError> {
    let arn = input.code_signing_config_arn;
    let found = config(cx, &arn).await?;
    Ok(GetCodeSigningConfigResponse {
        code_signing_config: Some(document(cx, found.value)),
    })
}

/// "You can delete the code signing configuration only if no function is using it."
pub(super) async fn delete(
    cx: &Context,
    input: DeleteCodeSigningConfigRequest,
) -> Result<(), ApiError> {
    let arn = input.code_signing_config_arn;
    let account = cx.account();
    transact!(cx, |plan| {
        let found = config(cx, &arn).await?;
        let own = signing_arn(&cx.region, account, &found.value.id);
        let (users, _) = resources::dependents(cx, account, &own, None, 1).await?;
        if !users.is_empty() {
            return Err(ApiError::new(
                codes::RESOURCE_CONFLICT,
                format!(
                    "The code signing configuration {own} is used by functions and can not be deleted."
                ),
            ));
        }
        plan.delete(&found);
        plan.unused(&own);
    })
    .map_err(from_kit_error)
}

pub(super) async fn list(
    cx: &Context,
    input: ListCodeSigningConfigsRequest,
) -> Result<ListCodeSigningConfigsResponse, ApiError> {
    let after: Option<String> = input.marker.as_deref().map(page::from_marker).transpose()?;
    let limit = page::size(input.max_items);
    let found = cx.scan::<SigningConfig>("", after.as_deref(), limit).await;
    let (found, more) = found.map_err(from_kit_error)?;
    let last = found.last().filter(|_| more);
    let next_marker = last.map(|last| page::marker(&last.name));
    let documents = found.into_iter().map(|one| document(cx, one.value));
    Ok(ListCodeSigningConfigsResponse {
        next_marker,
        code_signing_configs: Some(documents.collect()),
    })
}

pub(super) async fn list_functions(
    cx: &Context,
    input: ListFunctionsByCodeSigningConfigRequest,
) -> Result<ListFunctionsByCodeSigningConfigResponse, ApiError> {
    let arn = input.code_signing_config_arn;
    let (region, account) = (&cx.region, cx.account());
    let own = signing_arn(region, account, &config(cx, &arn).await?.value.id);
    let after = input.marker.as_deref().map(page::from_marker).transpose()?;
    // A code signing configuration applies to a whole function, so each function is listed only
    // once, as `$LATEST`.
    let after = after.map(|name| (name, Version::Latest));
    let limit = page::size(input.max_items);
    let (found, more) = resources::dependents(cx, account, &own, after, limit).await?;
    let last = found.last().filter(|_| more);
    let arns = found.iter();
    Ok(ListFunctionsByCodeSigningConfigResponse {
        next_marker: last.map(|(name, ..)| page::marker(name.as_str())),
        function_arns: Some(
            arns.map(|(name, ..)| function_arn(region, account, name))
                .collect(),
        ),
    })
}

pub(super) async fn put_function(
    cx: &Context,
    input: PutFunctionCodeSigningConfigRequest,
) -> Result<PutFunctionCodeSigningConfigResponse, ApiError> {
    let arn = input.code_signing_config_arn;
    let mut plan = cx.plan();
    // Look up the code signing configuration first, so that a missing configuration is reported
    // before a missing function.
    require(cx, &arn, &mut plan).await?;
    let function = zip_function(cx, &input.function_name).await?.0;
    let set = FunctionSettingsChange::SetCodeSigning { arn: Some(arn) };
    let changed = attached::change_with(cx, &function, set, plan).await?;
    Ok(PutFunctionCodeSigningConfigResponse {
        code_signing_config_arn: changed.attached.code_signing,
        function_name: Some(changed.name.to_string()),
    })
}

/// Reads the code signing configuration that a function will have. The transaction `plan` fails if
/// the configuration changes in the meantime.
pub(super) async fn require(
    cx: &Context,
    arn: &str,
    plan: &mut TransactionBuilder,
) -> Result<SigningConfig, ApiError> {
    let found = config(cx, arn).await;
    let found = found.map_err(|error| match error.code() {
        code if code == codes::RESOURCE_NOT_FOUND => api_error(signing_not_found(arn)),
        _ => error,
    })?;
    plan.unchanged(&found);
    Ok(found.value)
}

/// Checks that a function's code signing configuration allows these archives.
pub(super) async fn check(
    cx: &Context,
    function: &Function,
    archives: &[CodeRef],
) -> Result<(), ApiError> {
    let id = function.attached.code_signing.as_deref();
    let Some(id) = id.and_then(|arn| arn.rsplit(':').next()) else {
        return Ok(());
    };
    match find::<SigningConfig>(cx, id).await? {
        Some(found) => check_all(&found.value, archives),
        None => Ok(()),
    }
}

/// Checks that a configuration allows archives.
pub(super) fn check_all(config: &SigningConfig, archives: &[CodeRef]) -> Result<(), ApiError> {
    let mut all = archives.iter();
    all.try_for_each(|archive| config.check(archive.signed.as_ref()))
        .map_err(api_error)
}

pub(super) async fn get_function(
    cx: &Context,
    input: GetFunctionCodeSigningConfigRequest,
) -> Result<GetFunctionCodeSigningConfigResponse, ApiError> {
    let (_, found) = zip_function(cx, &input.function_name).await?;
    // For a function without a code signing configuration, the response is an empty JSON object.
    let arn = found.attached.code_signing;
    Ok(GetFunctionCodeSigningConfigResponse {
        function_name: arn.as_ref().map(|_| found.name.to_string()),
        code_signing_config_arn: arn,
    })
}

pub(super) async fn delete_function(
    cx: &Context,
    input: DeleteFunctionCodeSigningConfigRequest,
) -> Result<(), ApiError> {
    let function = zip_function(cx, &input.function_name).await?.0;
    let unset = FunctionSettingsChange::SetCodeSigning { arn: None };
    attached::change(cx, &function, unset).await?;
    Ok(())
}

/// Returns the function, and rejects container image functions.
async fn zip_function(cx: &Context, name: &str) -> Result<(FunctionRef, Function), ApiError> {
    let function = unqualified(cx, name)?;
    let found = read(cx, &function).await?;
    match found.latest.config.package_type {
        PackageType::Zip => Ok((function, found)),
        PackageType::Image => Err(not_for_images()),
    }
}

/// Returns the error for a function of a container image. Images are signed in another way.
pub(super) fn not_for_images() -> ApiError {
    invalid("Code signing is not supported for functions created with container images.")
}

fn missing(arn: &str) -> ApiError {
    let text = format!("The Lambda code signing configuration {arn} can not be found.");
    ApiError::new(codes::RESOURCE_NOT_FOUND, text).without_type()
}

fn id(cx: &Context, arn: &str) -> Result<String, ApiError> {
    match resources::named(cx, arn) {
        Some(NamedResource::Signing(id)) => Ok(id),
        Some(_) | None => Err(missing(arn)),
    }
}

/// The configuration with an ARN.
async fn config(cx: &Context, arn: &str) -> Result<StoredDocument<SigningConfig>, ApiError> {
    let id = id(cx, arn)?;
    find(cx, &id).await?.ok_or_else(|| missing(arn))
}

fn members(
    description: Option<String>,
    publishers: Option<AllowedPublishers>,
    policies: Option<CodeSigningPolicies>,
) -> SigningFields {
    let policy = policies.and_then(|p| p.untrusted_artifact_on_deployment);
    SigningFields {
        description,
        publishers: publishers.map(|p| p.signing_profile_version_arns),
        enforces: policy.map(|policy| policy == "Enforce"),
    }
}

fn document(cx: &Context, config: SigningConfig) -> CodeSigningConfig {
    let account = cx.account();
    let arn = signing_arn(&cx.region, account, &config.id);
    to_output(config, arn)
}

fn to_output(config: SigningConfig, arn: String) -> CodeSigningConfig {
    let policy = if config.enforces { "Enforce" } else { "Warn" };
    CodeSigningConfig {
        code_signing_config_id: Some(config.id),
        code_signing_config_arn: Some(arn),
        description: config.description,
        allowed_publishers: Some(AllowedPublishers {
            signing_profile_version_arns: config.publishers,
        }),
        code_signing_policies: Some(CodeSigningPolicies {
            untrusted_artifact_on_deployment: Some(policy.to_owned()),
        }),
        last_modified: Some(documents::last_modified(config.last_modified)),
    }
}
