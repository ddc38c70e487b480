//! Documents that an account has besides functions: code signing configurations, event source
//! mappings, capacity providers and layers. This module has the steps that their handlers share.

use std::collections::BTreeMap;

use hearth_aws_protocol::ApiError;
use hearth_core::Arn;
use hearth_core::control::{ControlReply, ControlRequest};
use hearth_core::fields::ModelFields;
use hearth_core::function::State;
use hearth_core::ids::{AccountId, Version};
use hearth_core::name::FunctionName;
use hearth_core::provider::CapacityProvider;
use hearth_core::signing::SigningConfig;
use hearth_kit::{
    Context, DocumentType, NewDocument, StoredDocument, TagChange, TagError, TagRequest, TagRules,
    Tags, TransactionBuilder, transact,
};
use serde_json::{Map, Value};

use super::errors::{api_error, from_kit_error};
use crate::codes;
use crate::control::{control, read, unexpected};
use crate::errors::invalid;
use crate::mapping::Mapping;
use crate::names::{function_named, owned};
use crate::part::lambda;

/// Reads a document.
pub(super) async fn find<T: DocumentType>(
    cx: &Context,
    name: &str,
) -> Result<Option<StoredDocument<T>>, ApiError> {
    cx.get(name).await.map_err(from_kit_error)
}

/// Commits a transaction. Returns false if a document has changed since it was read.
pub(super) async fn commit(cx: &Context, plan: TransactionBuilder) -> Result<bool, ApiError> {
    cx.commit(plan).await.map_err(from_kit_error)
}

/// Stores a new document whose name is unique, so that it cannot conflict with another document.
pub(super) async fn store<T: DocumentType + Sync>(
    cx: &Context,
    name: &str,
    value: &T,
    tags: &BTreeMap<String, String>,
) -> Result<(), ApiError> {
    let mut plan = cx.plan();
    let secret = None;
    plan.create(NewDocument {
        name,
        value,
        tags,
        secret,
    })
    .map_err(from_kit_error)?;
    if commit(cx, plan).await? {
        Ok(())
    } else {
        Err(ApiError::new(
            codes::SERVICE,
            "The id of the new resource is taken.",
        ))
    }
}

/// Updates a document. `change` computes the update, and runs again after a write conflict.
pub(super) async fn change<T: DocumentType + Sync>(
    cx: &Context,
    name: &str,
    missing: impl Fn() -> ApiError + Send,
    mut change: impl FnMut(&mut StoredDocument<T>) -> Result<(), ApiError> + Send,
) -> Result<StoredDocument<T>, ApiError> {
    transact!(cx, |plan| {
        let mut found = find(cx, name).await?.ok_or_else(&missing)?;
        change(&mut found)?;
        plan.replace(&found).map_err(from_kit_error)?;
        found
    })
    .map_err(from_kit_error)
}

/// Combines a request that changes a function with the checks and writes of a document transaction,
/// so that the controllers apply them together.
pub(super) fn with_documents(first: ControlRequest, plan: TransactionBuilder) -> ControlRequest {
    let transaction = plan.into_transaction();
    if transaction.checks.is_empty() && transaction.writes.is_empty() {
        return first;
    }
    ControlRequest::WithDocuments {
        first: Box::new(first),
        transaction,
    }
}

/// A page of the function versions that use a resource, each with its state, and whether more pages
/// follow.
pub(super) type Dependents = (Vec<(FunctionName, Version, State)>, bool);

/// Lists the function versions that refer to the resource with this ARN.
pub(super) async fn dependents(
    cx: &Context,
    account: &AccountId,
    arn: &str,
    after: Option<(FunctionName, Version)>,
    limit: usize,
) -> Result<Dependents, ApiError> {
    let request = ControlRequest::ListDependents {
        account: account.clone(),
        arn: arn.to_owned(),
        after,
        limit,
    };
    match lambda(cx)
        .controllers
        .execute(&request)
        .await
        .map_err(api_error)?
    {
        ControlReply::Dependents { versions, more } => Ok((versions, more)),
        other => Err(unexpected(&other)),
    }
}

/// Returns the members that are stored unchanged. They were checked when the input was decoded.
pub(super) fn passthrough_members(sent: &Map<String, Value>, names: &[&str]) -> ModelFields {
    let mut members = ModelFields::default();
    for name in names {
        members.put(name, sent.get(*name).filter(|value| !value.is_null()));
    }
    members
}

/// A resource of this account that an ARN names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NamedResource {
    /// A code signing configuration, by its id.
    Signing(String),
    /// An event source mapping, by its id.
    Mapping(String),
    /// A capacity provider, by its name.
    Provider(String),
}

/// The resource that an ARN of this account names.
pub(super) fn named(cx: &Context, arn: &str) -> Option<NamedResource> {
    let arn = Arn::parse_for("lambda", arn)?;
    let is_own = arn.region == &*cx.region && arn.account == cx.account().as_str();
    let (kind, id) = arn.resource.split_once(':').filter(|_| is_own)?;
    match kind {
        "code-signing-config" => Some(NamedResource::Signing(id.to_owned())),
        "event-source-mapping" => Some(NamedResource::Mapping(id.to_owned())),
        "capacity-provider" => Some(NamedResource::Provider(id.to_owned())),
        _ => None,
    }
}

pub(crate) const TAGS: TagRules = TagRules::new(|error| match error {
    TagError::TooMany => invalid("Number of tags exceeds resource tag limit."),
    _ => invalid(error.to_string()),
});

/// Changes or lists the tags of a function, or of a resource that is a document.
pub(crate) async fn tags(cx: &Context, request: TagRequest) -> Result<Tags, ApiError> {
    let kind = request.resource.split(':').nth(5);
    if kind.is_none_or(|kind| kind == "function") {
        return function_tags(cx, &request).await;
    }
    let named = named(cx, &request.resource).ok_or_else(no_resource)?;
    reject_empty(&request)?;
    match named {
        NamedResource::Signing(id) => document_tags::<SigningConfig>(cx, &id, &request).await,
        NamedResource::Mapping(id) => document_tags::<Mapping>(cx, &id, &request).await,
        NamedResource::Provider(name) => {
            document_tags::<CapacityProvider>(cx, &name, &request).await
        }
    }
}

async fn document_tags<T: DocumentType + Sync>(
    cx: &Context,
    name: &str,
    request: &TagRequest,
) -> Result<Tags, ApiError> {
    let found: StoredDocument<T> = match request.change {
        Some(_) => {
            change(cx, name, no_resource, |found| {
                request.apply(&mut found.tags)
            })
            .await?
        }
        None => find(cx, name).await?.ok_or_else(no_resource)?,
    };
    Ok(found.tags)
}

async fn function_tags(cx: &Context, request: &TagRequest) -> Result<Tags, ApiError> {
    let function = function_named(cx, &request.resource, None)?;
    if function.qualifier.is_some() {
        let text = "Tags on function aliases and versions are not supported. Please specify a function ARN.";
        return Err(invalid(text));
    }
    if request.change.is_none() {
        return Ok(read(cx, &function).await?.tags);
    }
    reject_empty(request)?;
    let ((account, name), (set, remove)) = (owned(&function), request.set_and_remove()?);
    let change = ControlRequest::TagFunction {
        account,
        name,
        set,
        remove,
    };
    control(cx, &change, &function).await?;
    Ok(Tags::new())
}

fn reject_empty(request: &TagRequest) -> Result<(), ApiError> {
    if request.change == Some(TagChange::Set(Vec::new())) {
        let text = "An error occurred and the request cannot be processed.";
        return Err(invalid(text));
    }
    Ok(())
}

/// Returns the 404 of the tag operations, which has one message for all kinds of resources.
fn no_resource() -> ApiError {
    ApiError::new(
        codes::RESOURCE_NOT_FOUND,
        "The resource you requested does not exist.",
    )
}
