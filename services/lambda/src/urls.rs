//! URLs of functions: Create-, Get-, Update-, List- and DeleteFunctionUrlConfig.

use hearth_aws_protocol::ApiError;
use hearth_core::attached::{
    Cors, FunctionSettingsChange, InvokeMode, LATEST, NO_FUNCTION, NO_URL, UrlAuth, UrlConfig,
    UrlFields,
};
use hearth_core::function::Function;
use hearth_core::ids::UnixMs;
use hearth_core::name::{FunctionRef, Qualifier};
use hearth_kit::Context;
use time::OffsetDateTime;
use time::macros::format_description;

use super::attached::{change, check_shared, if_missing, read_or};
use super::page;
use crate::errors::invalid;
use crate::names::{function_named, unsigned};
use crate::part::lambda;
use crate::{
    Cors as WireCors, CreateFunctionUrlConfigRequest, CreateFunctionUrlConfigResponse,
    DeleteFunctionUrlConfigRequest, FunctionUrlConfig, GetFunctionUrlConfigRequest,
    GetFunctionUrlConfigResponse, ListFunctionUrlConfigsRequest, ListFunctionUrlConfigsResponse,
    UpdateFunctionUrlConfigRequest, UpdateFunctionUrlConfigResponse, codes,
};

const BUFFERED: &str = "BUFFERED";

pub(super) async fn create(
    cx: &Context,
    input: CreateFunctionUrlConfigRequest,
) -> Result<CreateFunctionUrlConfigResponse, ApiError> {
    let name = input.function_name.as_str();
    let function = function_named(cx, name, input.qualifier.as_deref())?;
    check_shared(cx, &function, "Function URL").await?;
    let invoke_mode = input.invoke_mode.clone();
    let create = FunctionSettingsChange::CreateUrl {
        qualifier: function.qualifier.clone(),
        members: members(Some(input.auth_type), input.cors, input.invoke_mode)?,
    };
    let created = change(cx, &function, create).await;
    let created = created.map_err(|error| if_missing(error, NO_FUNCTION))?;
    let output = to_output(cx, &created, &function)?;
    Ok(CreateFunctionUrlConfigResponse {
        function_url: output.function_url,
        function_arn: output.function_arn,
        auth_type: output.auth_type,
        cors: output.cors,
        creation_time: output.creation_time,
        invoke_mode: mode_of_change(invoke_mode, output.invoke_mode),
    })
}

/// Returns the `InvokeMode` for the response to a create or update request. AWS omits it until a
/// request has set one.
///
/// A stored `BUFFERED` is omitted unless this request set it, because the stored state does not
/// distinguish an explicit `BUFFERED` from the default.
fn mode_of_change(invoke_mode: Option<String>, holds: Option<String>) -> Option<String> {
    invoke_mode.or_else(|| holds.filter(|mode| mode != BUFFERED))
}

pub(super) async fn update(
    cx: &Context,
    input: UpdateFunctionUrlConfigRequest,
) -> Result<UpdateFunctionUrlConfigResponse, ApiError> {
    let name = input.function_name.as_str();
    let function = function_named(cx, name, input.qualifier.as_deref())?;
    let invoke_mode = input.invoke_mode.clone();
    let update = FunctionSettingsChange::UpdateUrl {
        qualifier: function.qualifier.clone(),
        members: members(input.auth_type, input.cors, input.invoke_mode)?,
    };
    let changed = change(cx, &function, update).await;
    let changed = changed.map_err(|error| if_missing(error, NO_FUNCTION))?;
    let output = to_output(cx, &changed, &function)?;
    Ok(UpdateFunctionUrlConfigResponse {
        function_url: output.function_url,
        function_arn: output.function_arn,
        auth_type: output.auth_type,
        cors: output.cors,
        creation_time: output.creation_time,
        last_modified_time: output.last_modified_time,
        invoke_mode: mode_of_change(invoke_mode, output.invoke_mode),
    })
}

pub(super) async fn get(
    cx: &Context,
    input: GetFunctionUrlConfigRequest,
) -> Result<GetFunctionUrlConfigResponse, ApiError> {
    let name = input.function_name.as_str();
    let function = function_named(cx, name, input.qualifier.as_deref())?;
    let found = read_or(cx, &function, NO_URL).await?;
    let output = to_output(cx, &found, &function)?;
    Ok(GetFunctionUrlConfigResponse {
        function_url: output.function_url,
        function_arn: output.function_arn,
        auth_type: output.auth_type,
        cors: output.cors,
        creation_time: output.creation_time,
        last_modified_time: output.last_modified_time,
        invoke_mode: output.invoke_mode,
    })
}

pub(super) async fn delete(
    cx: &Context,
    input: DeleteFunctionUrlConfigRequest,
) -> Result<(), ApiError> {
    let name = input.function_name.as_str();
    let function = function_named(cx, name, input.qualifier.as_deref())?;
    let delete = FunctionSettingsChange::DeleteUrl {
        qualifier: function.qualifier.clone(),
    };
    let deleted = change(cx, &function, delete).await;
    deleted.map_err(|error| if_missing(error, NO_URL))?;
    Ok(())
}

pub(super) async fn list(
    cx: &Context,
    input: ListFunctionUrlConfigsRequest,
) -> Result<ListFunctionUrlConfigsResponse, ApiError> {
    let function = function_named(cx, &input.function_name, None)?;
    let after = input.marker.as_deref().map(page::from_marker).transpose()?;
    let found = read_or(cx, &function, NO_FUNCTION).await?;
    let remaining = page::after(found.attached.urls.iter(), after);
    let documents = remaining.map(|(qualifier, url)| {
        let document = document(cx, &found, qualifier, url);
        (qualifier.to_string(), document)
    });
    let (configs, next_marker) = page::paginate(documents, page::size(input.max_items));
    Ok(ListFunctionUrlConfigsResponse {
        function_url_configs: Some(configs),
        next_marker,
    })
}

fn members(
    auth: Option<String>,
    cors: Option<WireCors>,
    mode: Option<String>,
) -> Result<UrlFields, ApiError> {
    let origins = cors.as_ref().and_then(|cors| cors.allow_origins.as_ref());
    if origins.is_some_and(Vec::is_empty) {
        return Err(invalid(
            "You can't leave AllowOrigins as empty when Cors is enabled.",
        ));
    }
    Ok(UrlFields {
        auth: auth.map(|auth| match auth.as_str() {
            "NONE" => UrlAuth::None,
            _ => UrlAuth::AwsIam,
        }),
        cors: cors.map(|cors| Cors {
            credentials: cors.allow_credentials,
            headers: cors.allow_headers,
            methods: cors.allow_methods,
            origins: cors.allow_origins,
            exposed: cors.expose_headers,
            max_age_s: cors.max_age.map(unsigned),
        }),
        mode: mode.map(|mode| match mode.as_str() {
            "RESPONSE_STREAM" => InvokeMode::ResponseStream,
            _ => InvokeMode::Buffered,
        }),
    })
}

fn to_output(
    cx: &Context,
    found: &Function,
    function: &FunctionRef,
) -> Result<FunctionUrlConfig, ApiError> {
    let key = function.qualifier.as_ref().unwrap_or(&LATEST);
    let url = found.attached.urls.get(key);
    let url = url.ok_or_else(|| ApiError::new(codes::RESOURCE_NOT_FOUND, NO_URL))?;
    Ok(document(cx, found, key, url))
}

fn document(
    cx: &Context,
    function: &Function,
    qualifier: &Qualifier,
    url: &UrlConfig,
) -> FunctionUrlConfig {
    let qualifier = Some(qualifier).filter(|q| **q != LATEST);
    let auth = match url.auth {
        UrlAuth::None => "NONE",
        UrlAuth::AwsIam => "AWS_IAM",
    };
    let mode = match url.mode {
        InvokeMode::Buffered => BUFFERED,
        InvokeMode::ResponseStream => "RESPONSE_STREAM",
    };
    FunctionUrlConfig {
        function_url: Some(url_of_function(cx, &url.id)),
        function_arn: Some(function.arn_named(qualifier, &cx.region)),
        creation_time: Some(format_timestamp(url.created)),
        last_modified_time: Some(format_timestamp(url.last_modified)),
        cors: url.cors().cloned().map(cors),
        auth_type: Some(auth.to_owned()),
        invoke_mode: Some(mode.to_owned()),
    }
}

fn cors(cors: Cors) -> WireCors {
    WireCors {
        allow_credentials: cors.credentials,
        allow_headers: cors.headers,
        allow_methods: cors.methods,
        allow_origins: cors.origins,
        expose_headers: cors.exposed,
        max_age: cors.max_age_s.and_then(|s| i32::try_from(s).ok()),
    }
}

/// Returns a function's URL. A separate domain for function URLs takes precedence over the cluster's.
fn url_of_function(cx: &Context, id: &str) -> String {
    let domain = &lambda(cx).url_domain;
    if !domain.is_empty() {
        let region = &cx.region;
        return format!("https://{id}.lambda-url.{region}.{domain}/");
    }
    cx.urls().function(id)
}

/// Returns a time in the form `2020-01-01T00:00:00.000000Z`.
// Harmless: only a time after the year 9999 has no such form.
fn format_timestamp(at: UnixMs) -> String {
    let format =
        format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:6]Z");
    OffsetDateTime::from_unix_timestamp_nanos(i128::from(at.0) * 1_000_000)
        .ok()
        .and_then(|time| time.format(format).ok())
        .unwrap_or_default()
}
