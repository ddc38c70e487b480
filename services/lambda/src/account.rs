//! GetAccountSettings.

use hearth_aws_protocol::ApiError;
use hearth_core::control::{AccountSummary, ControlReply, ControlRequest};
use hearth_core::limits::{UNZIPPED_MAX_BYTES, ZIPPED_MAX_BYTES};
use hearth_kit::Context;

use super::errors::api_error;
use crate::control::unexpected;
use crate::part::lambda;
use crate::{AccountLimit, AccountUsage, GetAccountSettingsRequest, GetAccountSettingsResponse};

pub(super) async fn get(
    cx: &Context,
    _: GetAccountSettingsRequest,
) -> Result<GetAccountSettingsResponse, ApiError> {
    let request = ControlRequest::GetAccount {
        account: cx.account().clone(),
    };
    match lambda(cx)
        .controllers
        .execute(&request)
        .await
        .map_err(api_error)?
    {
        ControlReply::Account(summary) => Ok(document(&summary)),
        other => Err(unexpected(&other)),
    }
}

fn document(summary: &AccountSummary) -> GetAccountSettingsResponse {
    let long = |value: u64| i64::try_from(value).ok();
    let integer = |value: u32| i32::try_from(value).ok();
    GetAccountSettingsResponse {
        account_limit: Some(AccountLimit {
            total_code_size: long(summary.code_storage_limit_bytes),
            code_size_unzipped: long(UNZIPPED_MAX_BYTES),
            code_size_zipped: i64::try_from(ZIPPED_MAX_BYTES).ok(),
            concurrent_executions: integer(summary.concurrency_limit),
            unreserved_concurrent_executions: integer(summary.unreserved),
        }),
        account_usage: Some(AccountUsage {
            total_code_size: long(summary.code_bytes),
            function_count: long(summary.functions),
        }),
    }
}
