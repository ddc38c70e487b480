//! Provisioned concurrency: Put, Get, List and Delete. The controllers check the requested values,
//! and the leader reports the status.

use std::collections::BTreeMap;

use hearth_aws_protocol::ApiError;
use hearth_core::control::{ControlReply, ControlRequest, VersionChange};
use hearth_core::error::NO_FUNCTION;
use hearth_core::function::Function;
use hearth_core::ids::{UnixMs, Version};
use hearth_core::name::{FunctionRef, Qualifier, function_arn};
use hearth_core::versions::{AllocationStatus, ProvisionedConcurrency, ProvisionedStatus};
use hearth_kit::Context;

use super::attached::check_shared;
use super::{aliases, documents, page};
use crate::control::{change_versions, control, unexpected};
use crate::errors::invalid;
use crate::names::{function_named, owned, unqualified, unsigned};
use crate::{
    DeleteProvisionedConcurrencyConfigRequest, GetProvisionedConcurrencyConfigRequest,
    GetProvisionedConcurrencyConfigResponse, ListProvisionedConcurrencyConfigsRequest,
    ListProvisionedConcurrencyConfigsResponse, ProvisionedConcurrencyConfigListItem,
    PutProvisionedConcurrencyConfigRequest, PutProvisionedConcurrencyConfigResponse, codes,
};

pub(super) async fn put(
    cx: &Context,
    input: PutProvisionedConcurrencyConfigRequest,
) -> Result<PutProvisionedConcurrencyConfigResponse, ApiError> {
    let (function, qualifier) = qualified(cx, &input.function_name, &input.qualifier)?;
    check_shared(cx, &function, "Provisioned concurrency").await?;
    let requested = unsigned(input.provisioned_concurrent_executions);
    let change = VersionChange::PutProvisioned {
        qualifier: qualifier.clone(),
        requested,
    };
    let changed = self::change(cx, &function, change).await?;
    let last_modified = changed
        .provisioned
        .get(&qualifier)
        .map(|desired| last_modified(desired.last_modified));
    Ok(PutProvisionedConcurrencyConfigResponse {
        requested_provisioned_concurrent_executions: to_output(requested),
        available_provisioned_concurrent_executions: Some(0),
        allocated_provisioned_concurrent_executions: Some(0),
        status: Some("IN_PROGRESS".to_owned()),
        status_reason: None,
        last_modified,
    })
}

pub(super) async fn delete(
    cx: &Context,
    input: DeleteProvisionedConcurrencyConfigRequest,
) -> Result<(), ApiError> {
    let (function, qualifier) = qualified(cx, &input.function_name, &input.qualifier)?;
    check_published(&qualifier)?;
    let change = VersionChange::DeleteProvisioned { qualifier };
    self::change(cx, &function, change).await?;
    Ok(())
}

pub(super) async fn get(
    cx: &Context,
    input: GetProvisionedConcurrencyConfigRequest,
) -> Result<GetProvisionedConcurrencyConfigResponse, ApiError> {
    let (function, qualifier) = qualified(cx, &input.function_name, &input.qualifier)?;
    check_published(&qualifier)?;
    let (found, status) = provisioned(cx, &function).await?;
    if found.version_named(Some(&qualifier)).is_none() {
        return Err(not_found(cx, &function, &qualifier));
    }
    let Some(desired) = found.provisioned.get(&qualifier) else {
        return Err(ApiError::new(
            codes::PROVISIONED_CONCURRENCY_CONFIG_NOT_FOUND,
            "No Provisioned Concurrency Config found for this function",
        ));
    };
    let item = item(&found, &qualifier, desired, &status, &cx.region);
    Ok(GetProvisionedConcurrencyConfigResponse {
        requested_provisioned_concurrent_executions: item
            .requested_provisioned_concurrent_executions,
        available_provisioned_concurrent_executions: item
            .available_provisioned_concurrent_executions,
        allocated_provisioned_concurrent_executions: item
            .allocated_provisioned_concurrent_executions,
        status: item.status,
        status_reason: item.status_reason,
        last_modified: item.last_modified,
    })
}

pub(super) async fn list(
    cx: &Context,
    input: ListProvisionedConcurrencyConfigsRequest,
) -> Result<ListProvisionedConcurrencyConfigsResponse, ApiError> {
    let function = unqualified(cx, &input.function_name)?;
    let after = input.marker.as_deref().map(page::from_marker).transpose()?;
    let (found, status) = provisioned(cx, &function).await?;
    let desired = page::after(found.provisioned.iter(), after);
    let items = desired.map(|(qualifier, desired)| {
        let item = item(&found, qualifier, desired, &status, &cx.region);
        (qualifier.to_string(), item)
    });
    let (configs, next_marker) = page::paginate(items, page::size(input.max_items));
    Ok(ListProvisionedConcurrencyConfigsResponse {
        provisioned_concurrency_configs: Some(configs),
        next_marker,
    })
}

/// Returns the function with the version or alias that the request names.
fn qualified(
    cx: &Context,
    name: &str,
    qualifier: &str,
) -> Result<(FunctionRef, Qualifier), ApiError> {
    let named = function_named(cx, name, Some(qualifier))?;
    let latest = Qualifier::Version(Version::Latest);
    let qualifier = named.qualifier.clone().unwrap_or(latest);
    Ok((named, qualifier))
}

fn check_published(qualifier: &Qualifier) -> Result<(), ApiError> {
    if *qualifier == Qualifier::Version(Version::Latest) {
        return Err(invalid(
            "The function resource provided must be an alias or a published version.",
        ));
    }
    Ok(())
}

fn not_found(cx: &Context, function: &FunctionRef, qualifier: &Qualifier) -> ApiError {
    let region = &cx.region;
    match qualifier {
        Qualifier::Alias(alias) => aliases::not_found(function, alias, region),
        Qualifier::Version(version) => {
            let arn = function_arn(region, &function.account, &function.name);
            ApiError::new(
                codes::RESOURCE_NOT_FOUND,
                format!("Function not found: {arn}:{version}"),
            )
        }
    }
}

async fn change(
    cx: &Context,
    function: &FunctionRef,
    change: VersionChange,
) -> Result<Function, ApiError> {
    let changed = change_versions(cx, function, change).await;
    changed.map_err(|error| translate_not_found(cx, function, error))
}

/// Translates the error for a missing function or alias. AWS names the alias in both cases.
fn translate_not_found(cx: &Context, function: &FunctionRef, error: ApiError) -> ApiError {
    let is_missing = error.reason() == Some(NO_FUNCTION);
    match &function.qualifier {
        Some(qualifier @ Qualifier::Alias(_)) if is_missing => not_found(cx, function, qualifier),
        _ => error,
    }
}

/// Returns the function, and the status of its provisioned concurrency by version.
pub(super) async fn provisioned(
    cx: &Context,
    function: &FunctionRef,
) -> Result<(Function, BTreeMap<u64, ProvisionedStatus>), ApiError> {
    let (account, name) = owned(function);
    let request = ControlRequest::GetProvisioned { account, name };
    match control(cx, &request, function).await {
        Ok(ControlReply::Provisioned { function, status }) => Ok((*function, status)),
        Ok(other) => Err(unexpected(&other)),
        Err(error) => Err(translate_not_found(cx, function, error)),
    }
}

fn item(
    function: &Function,
    qualifier: &Qualifier,
    desired: &ProvisionedConcurrency,
    status: &BTreeMap<u64, ProvisionedStatus>,
    region: &str,
) -> ProvisionedConcurrencyConfigListItem {
    let arn = function_arn(region, &function.account, &function.name);
    let status = match function.version_named(Some(qualifier)) {
        Some(Version::Number(version)) => status.get(&version),
        Some(Version::Latest) | None => None,
    };
    let allocation = status.map_or(AllocationStatus::InProgress, |s| {
        s.status_for(desired.requested)
    });
    let (text, reason) = match allocation {
        AllocationStatus::InProgress => ("IN_PROGRESS", None),
        AllocationStatus::Ready => ("READY", None),
        AllocationStatus::Failed => ("FAILED", status.and_then(|s| s.failure.clone())),
    };
    ProvisionedConcurrencyConfigListItem {
        function_arn: Some(format!("{arn}:{qualifier}")),
        requested_provisioned_concurrent_executions: to_output(desired.requested),
        available_provisioned_concurrent_executions: to_output(status.map_or(0, |s| s.available)),
        allocated_provisioned_concurrent_executions: to_output(status.map_or(0, |s| s.allocated)),
        status: Some(text.to_owned()),
        status_reason: reason,
        last_modified: Some(last_modified(desired.last_modified)),
    }
}

fn to_output(number: u32) -> Option<i32> {
    i32::try_from(number).ok()
}

/// Returns a time in the form `2020-01-01T00:00:00+0000`. Here AWS omits the milliseconds.
fn last_modified(at: UnixMs) -> String {
    documents::last_modified(UnixMs(at.0 / 1_000 * 1_000)).replacen(".000", "", 1)
}
