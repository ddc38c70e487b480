//! The customer managed key of a function's environment variables. As on AWS, a caller needs the key
//! to set the variables and to read them. Invocations do not use the key.

use hearth_aws_protocol::ApiError;
use hearth_core::function::{ConfigPatch, FunctionConfig};
use hearth_core::name::{FunctionRef, function_arn};
use hearth_kit::{Context, KeyUse};

use crate::control::read;
use crate::errors::invalid;
use crate::{EnvironmentError, FunctionConfiguration, documents};

/// The name of the entry in the KMS encryption context whose value is the function's ARN.
const CONTEXT: &str = "aws:lambda:FunctionArn";

/// Returns the key that a request names for a function's archive. Hearth cannot enforce it, so it must
/// be a placeholder.
pub(crate) fn source_key(cx: &Context, key: Option<String>) -> Result<Option<String>, ApiError> {
    let key = key.filter(|key| !key.is_empty());
    cx.check_placeholder_key(
        "AWS::Lambda::Function",
        "Code.SourceKMSKeyArn",
        key.as_deref(),
    )
    .map_err(invalid)?;
    Ok(key)
}

/// Checks that the caller can encrypt with the key, if the function has a key and variables.
pub(crate) async fn check_write(
    cx: &Context,
    function: &FunctionRef,
    config: &FunctionConfig,
) -> Result<(), ApiError> {
    let has_variables = config.environment.iter().any(|all| !all.is_empty());
    let Some(key) = documents::key(config).filter(|_| has_variables) else {
        return Ok(());
    };
    let arn = function_arn(&cx.region, &function.account, &function.name);
    let context = [(CONTEXT, arn.as_str())];
    match cx
        .check_key("lambda", &key, KeyUse::Encrypt, &context)
        .await
    {
        Ok(()) => Ok(()),
        Err(failure) if failure.is_retryable() => {
            Err(ApiError::service_unavailable(failure.message))
        }
        Err(failure) => Err(invalid(format!(
            "Lambda was unable to encrypt your environment variables because the KMS key cannot be used. KMS Exception: {} KMS Message: {}",
            failure.code, failure.message
        ))),
    }
}

/// Replaces the environment variables in a function's description with an error if the caller may
/// not decrypt with the function's KMS key.
pub(crate) async fn redact(
    cx: &Context,
    mut document: FunctionConfiguration,
) -> Result<FunctionConfiguration, ApiError> {
    let (Some(key), Some(environment)) = (&document.kms_key_arn, &mut document.environment) else {
        return Ok(document);
    };
    if environment.variables.iter().all(|all| all.is_empty()) {
        return Ok(document);
    }
    let arn = document.function_arn.as_deref().unwrap_or_default();
    // Strip the qualifier, which is the eighth field in the ARN of a version or an alias.
    let unqualified = arn
        .match_indices(':')
        .nth(6)
        .map_or(arn, |(at, _)| &arn[..at]);
    let context = [(CONTEXT, unqualified)];
    match cx.check_key("lambda", key, KeyUse::Decrypt, &context).await {
        Ok(()) => {}
        Err(failure) if failure.is_retryable() => {
            return Err(ApiError::service_unavailable(failure.message));
        }
        Err(failure) => {
            environment.variables = None;
            environment.error = Some(EnvironmentError {
                message: Some(format!(
                    "Lambda was unable to decrypt your environment variables because the KMS key cannot be used. KMS Exception: {} KMS Message: {}",
                    failure.code, failure.message
                )),
                error_code: Some(failure.code),
            });
        }
    }
    Ok(document)
}

/// Applies [`redact`] to a page of a list.
pub(crate) async fn redact_all(
    cx: &Context,
    documents: Vec<FunctionConfiguration>,
) -> Result<Vec<FunctionConfiguration>, ApiError> {
    let mut all = Vec::with_capacity(documents.len());
    for document in documents {
        all.push(redact(cx, document).await?);
    }
    Ok(all)
}

/// Checks the caller's KMS permissions for an update that changes the key or the environment
/// variables. Changing the key re-encrypts the existing variables, so the caller must also be
/// allowed to decrypt them.
pub(crate) async fn check_update(
    cx: &Context,
    function: &FunctionRef,
    patch: &ConfigPatch,
) -> Result<(), ApiError> {
    if patch.environment.is_none() && !patch.other_fields.contains_key("KMSKeyArn") {
        return Ok(());
    }
    let known = read(cx, function).await?;
    let mut config = known.latest.config.clone();
    patch.apply_to(&mut config);
    if patch.environment.is_none() {
        if documents::key(&config) == documents::key(&known.latest.config) {
            return Ok(());
        }
        let old = redact(cx, documents::configuration(&known, &cx.region, None)).await?;
        if let Some(text) = old.environment.and_then(|one| one.error?.message) {
            return Err(invalid(text));
        }
    }
    check_write(cx, function, &config).await
}
