//! AWS Cloud Control API: one set of operations for the resources of all services.
//!
//! The resource types are those of CloudFormation, and `hearth_cloudformation::requests` applies
//! the changes. This crate has the API: its patches, errors and responses.

pub mod model;
#[cfg(test)]
mod tests;

use std::sync::LazyLock;

use hearth_aws_protocol::model::Model;
use hearth_cloudformation::requests::{
    self, Change, RequestProgress, RequestRejection, ResourceState, Schema,
};
use hearth_core::bounded::{Allowance, json};
use hearth_kit::{CallError, Context, Error, Service, timestamp};
use json_patch::Patch;
use serde_json::{Map, Value};

use crate::model::{
    CancelResourceRequestInput, CancelResourceRequestOutput, CreateResourceInput,
    CreateResourceOutput, DeleteResourceInput, DeleteResourceOutput, GetResourceInput,
    GetResourceOutput, GetResourceRequestStatusInput, GetResourceRequestStatusOutput,
    ListResourceRequestsInput, ListResourceRequestsOutput, ListResourcesInput, ListResourcesOutput,
    ProgressEvent, ResourceDescription, UpdateResourceInput, UpdateResourceOutput, codes,
};

/// The default page size: "The default is 20."
const PAGE: usize = 20;

/// The API as AWS's model describes it.
static MODEL: LazyLock<Model> = LazyLock::new(|| Model::read(include_str!("../model.json")));

/// Returns the service with its operations and their handlers.
pub fn service() -> Service {
    Service::new(&MODEL, |_, _, _| Vec::new())
        .on(cancel_resource_request)
        .on(create_resource)
        .on(delete_resource)
        .on(get_resource)
        .on(get_resource_request_status)
        .on(list_resource_requests)
        .on(list_resources)
        .on(update_resource)
}

/// Returns the schema of a type.
///
/// # Errors
/// Hearth does not have the type, or it has no resources that can be read.
fn schema(cx: &Context, kind: &str, action: &str) -> Result<&'static Schema, Error> {
    let (is_known, schema) = requests::lookup_type(cx, kind);
    if !is_known {
        let text = format!("The type '{kind}' cannot be found.");
        return Err(Error::new(codes::TYPE_NOT_FOUND, text));
    }
    schema.ok_or_else(|| {
        let text = format!("Resource type {kind} does not support {action} action");
        Error::new(codes::UNSUPPORTED_ACTION, text)
    })
}

fn invalid(text: impl Into<String>) -> Error {
    Error::new(codes::INVALID_REQUEST, text)
}

/// Converts the failure of a resource's service to a Cloud Control error.
fn from_service_failure(failure: CallError) -> Error {
    let code = match failure.status {
        _ if failure.is_not_found() => codes::RESOURCE_NOT_FOUND,
        _ if failure.code.contains("AccessDenied") => {
            return Error::access_denied(failure.message);
        }
        500.. => codes::SERVICE_INTERNAL_ERROR,
        _ => codes::INVALID_REQUEST,
    };
    Error::new(code, failure.message)
}

fn rejection_error(rejection: RequestRejection) -> Error {
    match rejection {
        RequestRejection::TokenConflict => Error::new(
            codes::CLIENT_TOKEN_CONFLICT,
            "The specified client token has already been used in another resource request.",
        ),
        RequestRejection::Other(error) if error.code().name == "ValidationError" => {
            invalid(error.message())
        }
        RequestRejection::Other(error) => error,
    }
}

/// Reads a JSON object.
fn object(text: &str, member: &str) -> Result<Map<String, Value>, Error> {
    let parsed = hearth_core::json::from_str(text);
    parsed.map_err(|error| invalid(format!("{member} is not a JSON object: {error}")))
}

/// Returns the progress of a request in response format.
fn event(progress: RequestProgress) -> ProgressEvent {
    let (message, code) = progress.failure.unzip();
    ProgressEvent {
        type_name: Some(progress.kind),
        identifier: progress.identifier,
        request_token: Some(progress.token),
        operation: Some(progress.action.to_owned()),
        operation_status: Some(progress.status.to_owned()),
        event_time: Some(timestamp(progress.started_ms)),
        status_message: message,
        error_code: code,
        ..ProgressEvent::default()
    }
}

/// Reads the resource that a request names.
async fn read(
    cx: &Context,
    kind: &str,
    action: &str,
    identifier: &str,
) -> Result<(&'static Schema, ResourceState), Error> {
    let schema = schema(cx, kind, action)?;
    let parts = schema.read_identifier(identifier).ok_or_else(|| {
        let text = format!(
            "Identifier {identifier} is not valid for identifier [{}]",
            schema.identifier.join(", ")
        );
        invalid(text)
    })?;
    let found = requests::read(cx, kind, &parts)
        .await
        .map_err(from_service_failure)?;
    let missing = || {
        let text =
            format!("Resource of type '{kind}' with identifier '{identifier}' was not found.");
        Error::new(codes::RESOURCE_NOT_FOUND, text)
    };
    Ok((schema, found.ok_or_else(missing)?))
}

async fn create_resource(
    cx: &Context,
    input: CreateResourceInput,
) -> Result<CreateResourceOutput, Error> {
    let kind = input.type_name;
    let schema = schema(cx, &kind, "CREATE")?;
    let properties = object(&input.desired_state, "DesiredState")?;
    let unknown = properties
        .keys()
        .find(|name| !schema.properties.contains_key(*name));
    if let Some(name) = unknown {
        let text = format!("Model validation failed (#: extraneous key [{name}] is not permitted)");
        return Err(invalid(text));
    }
    let missing = schema
        .required
        .iter()
        .find(|name| !properties.contains_key(*name));
    if let Some(name) = missing {
        let text = format!("Model validation failed (#: required key [{name}] not found)");
        return Err(invalid(text));
    }
    requests::role_or_caller_context(cx, input.role_arn.as_ref())?;
    let progress = requests::begin(
        cx,
        &kind,
        Change::Create(properties),
        input.role_arn,
        input.client_token,
    )
    .await;
    Ok(CreateResourceOutput {
        progress_event: Some(event(progress.map_err(rejection_error)?)),
    })
}

/// The maximum depth and size of a resource's properties during a patch. The limits are Hearth's
/// own.
const PATCHED_DEPTH_MAX: usize = 64;
const PATCHED_MAX_BYTES: usize = 4 << 20;
/// The maximum total bytes that the checks after all operations of a patch may read.
const PATCH_WORK_MAX_BYTES: usize = 256 << 20;

/// Applies a patch operation by operation, because each `copy` may double the document.
fn apply(patch: &Patch, state: &mut Value) -> Result<(), Error> {
    let work = Allowance::new(PATCH_WORK_MAX_BYTES);
    for operation in patch.0.chunks(1) {
        json_patch::patch(state, operation)
            .map_err(|error| invalid(format!("PatchDocument cannot be applied: {error}")))?;
        let (size, depth) = (json::size_of(state), json::depth_of(state));
        if size > PATCHED_MAX_BYTES || depth > PATCHED_DEPTH_MAX || work.spend(size).is_err() {
            return Err(invalid("PatchDocument makes the resource too large."));
        }
    }
    Ok(())
}

async fn update_resource(
    cx: &Context,
    input: UpdateResourceInput,
) -> Result<UpdateResourceOutput, Error> {
    let (kind, role) = (input.type_name, input.role_arn);
    let identifier = input.identifier;
    let acting = requests::role_or_caller_context(cx, role.as_ref())?;
    let (_, found) = read(&acting, &kind, "UPDATE", &identifier).await?;
    let patch: Patch = hearth_core::json::from_str(&input.patch_document)
        .map_err(|error| invalid(format!("PatchDocument is not a JSON patch: {error}")))?;
    let before = found.properties.clone();
    let mut state = Value::Object(before.clone());
    apply(&patch, &mut state)?;
    let Value::Object(properties) = state else {
        return Err(invalid("The properties of a resource are a JSON object."));
    };
    let names = before.keys().chain(properties.keys());
    let mut changed = names.filter(|name| before.get(*name) != properties.get(*name));
    if let Some(name) = changed.find(|name| requests::requires_replacement(cx, &kind, name)) {
        let text = format!(
            "Invalid patch update: createOnlyProperties [/properties/{name}] cannot be updated"
        );
        return Err(Error::new(codes::NOT_UPDATABLE, text));
    }
    let change = Change::Update(found, properties);
    let progress = requests::begin(cx, &kind, change, role, input.client_token).await;
    Ok(UpdateResourceOutput {
        progress_event: Some(event(progress.map_err(rejection_error)?)),
    })
}

async fn delete_resource(
    cx: &Context,
    input: DeleteResourceInput,
) -> Result<DeleteResourceOutput, Error> {
    let (kind, role) = (input.type_name, input.role_arn);
    let identifier = input.identifier;
    let acting = requests::role_or_caller_context(cx, role.as_ref())?;
    let (_, found) = read(&acting, &kind, "DELETE", &identifier).await?;
    let change = Change::Delete(found);
    let progress = requests::begin(cx, &kind, change, role, input.client_token).await;
    Ok(DeleteResourceOutput {
        progress_event: Some(event(progress.map_err(rejection_error)?)),
    })
}

fn description(schema: &Schema, properties: Map<String, Value>) -> ResourceDescription {
    ResourceDescription {
        identifier: Some(schema.identifier(&properties)),
        properties: Some(Value::Object(properties).to_string()),
    }
}

async fn get_resource(cx: &Context, input: GetResourceInput) -> Result<GetResourceOutput, Error> {
    let kind = input.type_name;
    let acting = requests::role_or_caller_context(cx, input.role_arn.as_ref())?;
    let identifier = input.identifier;
    let (schema, found) = read(&acting, &kind, "READ", &identifier).await?;
    Ok(GetResourceOutput {
        resource_description: Some(description(schema, found.properties)),
        type_name: Some(kind),
    })
}

async fn list_resources(
    cx: &Context,
    input: ListResourcesInput,
) -> Result<ListResourcesOutput, Error> {
    let kind = input.type_name;
    let schema = schema(cx, &kind, "LIST")?;
    let acting = requests::role_or_caller_context(cx, input.role_arn.as_ref())?;
    let model = match input.resource_model {
        Some(model) => object(&model, "ResourceModel")?,
        None => Map::new(),
    };
    let (found, next_token) = requests::list(&acting, &kind, &model, input.next_token.as_deref())
        .await
        .map_err(from_service_failure)?;
    let found = found.into_iter();
    Ok(ListResourcesOutput {
        resource_descriptions: Some(found.map(|one| description(schema, one)).collect()),
        type_name: Some(kind),
        next_token,
    })
}

fn no_such_request(token: &str) -> Error {
    let text = format!("Request with token {token} was not found");
    Error::new(codes::REQUEST_TOKEN_NOT_FOUND, text)
}

async fn get_resource_request_status(
    cx: &Context,
    input: GetResourceRequestStatusInput,
) -> Result<GetResourceRequestStatusOutput, Error> {
    let token = input.request_token;
    let progress = requests::progress(cx, &token).await?;
    let progress = progress.ok_or_else(|| no_such_request(&token))?;
    Ok(GetResourceRequestStatusOutput {
        progress_event: Some(event(progress)),
        ..GetResourceRequestStatusOutput::default()
    })
}

async fn list_resource_requests(
    cx: &Context,
    input: ListResourceRequestsInput,
) -> Result<ListResourceRequestsOutput, Error> {
    let filter = input.resource_request_status_filter.unwrap_or_default();
    let has = |requested: &Option<Vec<String>>, value: &str| {
        let requested = requested.as_ref().filter(|requested| !requested.is_empty());
        requested.is_none_or(|requested| requested.iter().any(|one| one == value))
    };
    let is_selected = |progress: &RequestProgress| {
        has(&filter.operations, progress.action) && has(&filter.operation_statuses, progress.status)
    };
    let limit = input
        .max_results
        .and_then(|limit| usize::try_from(limit).ok());
    let found = requests::requests(
        cx,
        input.next_token.as_deref(),
        limit.unwrap_or(PAGE),
        is_selected,
    )
    .await?;
    let (found, next_token) =
        found.ok_or_else(|| invalid("The next token was not returned by this operation."))?;
    Ok(ListResourceRequestsOutput {
        resource_request_status_summaries: Some(found.into_iter().map(event).collect()),
        next_token,
    })
}

async fn cancel_resource_request(
    cx: &Context,
    input: CancelResourceRequestInput,
) -> Result<CancelResourceRequestOutput, Error> {
    let token = input.request_token;
    let progress = requests::cancel(cx, &token).await?;
    Ok(CancelResourceRequestOutput {
        progress_event: Some(event(progress.ok_or_else(|| no_such_request(&token))?)),
    })
}
