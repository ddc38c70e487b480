//! Capacity providers: Create, Get, Update, Delete and List, and the list of function versions that
//! use one. `hearth_core::provider` selects the workers of a provider.
//!
//! A change is already complete when its response is sent. To match AWS, that response still shows
//! the transitional state, and the next request shows the final state.

use hearth_aws_protocol::{ApiError, codes as shared};
use hearth_core::control::{ControlReply, ControlRequest};
use hearth_core::fields::ModelFields;
use hearth_core::function::State;
use hearth_core::ids::{AccountId, UnixMs, Version};
use hearth_core::name::{FunctionName, function_arn};
use hearth_core::provider::{
    CapacityProvider, DEFAULT_PROVIDER, STORED_FIELDS, Selector, WorkerPlacement, check_selector,
    own_provider, provider_arn, provider_not_found,
};
use hearth_kit::{
    Context, InputWithMembers, NewDocument, StoredDocument, TransactionBuilder, too_many_writers,
    transact,
};

use super::errors::{api_error, from_kit_error, invalid};
use super::resources::{self, NamedResource, find, with_documents};
use super::{documents, page};
use crate::control::unexpected;
use crate::part::lambda;
use crate::resources::TAGS;
use crate::{
    CapacityProvider as Document, CreateCapacityProviderRequest, CreateCapacityProviderResponse,
    DeleteCapacityProviderRequest, DeleteCapacityProviderResponse,
    FunctionVersionsByCapacityProviderListItem, GetCapacityProviderRequest,
    GetCapacityProviderResponse, ListCapacityProvidersRequest, ListCapacityProvidersResponse,
    ListFunctionVersionsByCapacityProviderRequest, ListFunctionVersionsByCapacityProviderResponse,
    UpdateCapacityProviderRequest, UpdateCapacityProviderResponse, codes,
};

/// The state that is reported for every existing capacity provider.
const ACTIVE: &str = "Active";
/// The maximum number of capacity providers per account.
const PROVIDERS_MAX: u32 = 1_000;

pub(super) async fn create(
    cx: &Context,
    sent: InputWithMembers<CreateCapacityProviderRequest>,
) -> Result<CreateCapacityProviderResponse, ApiError> {
    let InputWithMembers {
        input,
        members: sent,
    } = sent;
    let tags = TAGS.create(input.tags)?;
    let members = resources::passthrough_members(&sent, &STORED_FIELDS);
    check_selector(&members).map_err(api_error)?;
    let name = name(cx, &input.capacity_provider_name)?;
    let now = UnixMs(cx.platform.unix_ms());
    let provider = CapacityProvider::new(&name, &members, now).map_err(api_error)?;
    for mut plan in cx.attempts() {
        if find::<CapacityProvider>(cx, &name).await?.is_some() {
            let arn = provider_arn(&cx.region, cx.account(), &name);
            let text = format!("Capacity provider already exists: {arn}");
            return Err(ApiError::new(codes::RESOURCE_CONFLICT, text));
        }
        let text = format!("An account has at most {PROVIDERS_MAX} capacity providers.");
        let full = hearth_kit::Error::new(shared::LIMIT_EXCEEDED, text);
        plan.require_fewer_than::<CapacityProvider>("", PROVIDERS_MAX, full);
        let new = NewDocument::new(&name, &provider).with_tags(&tags);
        plan.create(new).map_err(from_kit_error)?;
        // If the cluster has no room for more metadata, report the limit error that is specific to
        // capacity providers instead of the generic one that other operations use.
        let is_created = if name == DEFAULT_PROVIDER {
            // Functions may use it already.
            place_functions(cx, cx.account(), &provider, plan).await?
        } else {
            cx.commit(plan).await.map_err(|error| {
                if error.code() == shared::LIMIT_EXCEEDED {
                    ApiError::new(codes::CAPACITY_PROVIDER_LIMIT_EXCEEDED, error.message())
                } else {
                    from_kit_error(error)
                }
            })?
        };
        if is_created {
            return Ok(CreateCapacityProviderResponse {
                capacity_provider: Some(document(cx, &provider, "Pending")),
            });
        }
    }
    Err(from_kit_error(too_many_writers()))
}

pub(super) async fn update(
    cx: &Context,
    sent: InputWithMembers<UpdateCapacityProviderRequest>,
) -> Result<UpdateCapacityProviderResponse, ApiError> {
    let InputWithMembers {
        input,
        members: sent,
    } = sent;
    let updated = [
        "CapacityProviderScalingConfig",
        "PropagateTags",
        "TelemetryConfig",
    ];
    // Validate only the members in this request, because the others were validated when they were
    // sent.
    let members = resources::passthrough_members(&sent, &updated);
    check_selector(&members).map_err(api_error)?;
    let name = name(cx, &input.capacity_provider_name)?;
    let account = cx.account();
    for mut plan in cx.attempts() {
        let mut found = provider(cx, &name).await?;
        let now = UnixMs(cx.platform.unix_ms());
        found.value = found.value.updated(&members, now).map_err(api_error)?;
        plan.replace(&found).map_err(from_kit_error)?;
        if place_functions(cx, account, &found.value, plan).await? {
            return Ok(UpdateCapacityProviderResponse {
                capacity_provider: Some(document(cx, &found.value, ACTIVE)),
            });
        }
    }
    Err(from_kit_error(too_many_writers()))
}

/// Stores a capacity provider, and updates the functions that use it with the workers that it now
/// selects.
async fn place_functions(
    cx: &Context,
    account: &AccountId,
    provider: &CapacityProvider,
    plan: TransactionBuilder,
) -> Result<bool, ApiError> {
    let first = ControlRequest::PlaceFunctions {
        account: account.clone(),
        placement: WorkerPlacement {
            provider: provider_arn(&cx.region, account, &provider.name),
            selector: provider.selector(),
        },
    };
    let reply = lambda(cx)
        .controllers
        .execute(&with_documents(first, plan))
        .await;
    match reply.map_err(api_error)? {
        ControlReply::Done => Ok(true),
        // Harmless: the error is a write conflict, after which the caller retries.
        ControlReply::Transacted(Err(_)) => Ok(false),
        other => Err(unexpected(&other)),
    }
}

/// Returns the placement (the eligible workers) of a version whose configuration names a capacity
/// provider. The transaction fails if the provider changes in the meantime.
pub(super) async fn place(
    cx: &Context,
    arn: String,
    plan: &mut TransactionBuilder,
) -> Result<Box<WorkerPlacement>, ApiError> {
    let name = own_provider(&cx.region, cx.account(), &arn).map_err(api_error)?;
    let selector = match stored_or_default(cx, name).await? {
        Some(found) => {
            plan.unchanged(&found);
            found.value.selector()
        }
        None => {
            plan.require_revision::<CapacityProvider>(name, None);
            Selector::default()
        }
    };
    let provider = arn;
    Ok(Box::new(WorkerPlacement { provider, selector }))
}

async fn provider(cx: &Context, name: &str) -> Result<StoredDocument<CapacityProvider>, ApiError> {
    stored_or_default(cx, name).await?.ok_or_else(|| {
        invalid(
            "The built-in capacity provider default cannot be changed or deleted. To choose its workers, create a provider with that name.",
        )
    })
}

/// Returns a provider that the account has created, or `None` for the built-in one.
async fn stored_or_default(
    cx: &Context,
    name: &str,
) -> Result<Option<StoredDocument<CapacityProvider>>, ApiError> {
    let found = find(cx, name).await?;
    if found.is_none() && name != DEFAULT_PROVIDER {
        let arn = provider_arn(&cx.region, cx.account(), name);
        return Err(api_error(provider_not_found(&arn)));
    }
    Ok(found)
}

pub(super) async fn get(
    cx: &Context,
    input: GetCapacityProviderRequest,
) -> Result<GetCapacityProviderResponse, ApiError> {
    let name = name(cx, &input.capacity_provider_name)?;
    let provider = match stored_or_default(cx, &name).await? {
        Some(found) => found.value,
        None => {
            CapacityProvider::new(&name, &ModelFields::default(), UnixMs(0)).map_err(api_error)?
        }
    };
    Ok(GetCapacityProviderResponse {
        capacity_provider: Some(document(cx, &provider, ACTIVE)),
    })
}

/// "You cannot delete a capacity provider that is currently being used by Lambda functions."
pub(super) async fn delete(
    cx: &Context,
    input: DeleteCapacityProviderRequest,
) -> Result<DeleteCapacityProviderResponse, ApiError> {
    let request = input.capacity_provider_name;
    let name = name(cx, &request)?;
    let account = cx.account();
    let arn = provider_arn(&cx.region, account, &name);
    let found = transact!(cx, |plan| {
        let found = provider(cx, &name).await;
        let found = found.map_err(|error| with_requested_name(error, &request))?;
        let (users, _) = resources::dependents(cx, account, &arn, None, usize::MAX).await?;
        if let Some(text) = used_by(&users, |name| function_arn(&cx.region, account, name)) {
            return Err(ApiError::new(codes::RESOURCE_CONFLICT, text));
        }
        plan.delete(&found);
        plan.unused(&arn);
        found
    })
    .map_err(from_kit_error)?;
    Ok(DeleteCapacityProviderResponse {
        capacity_provider: Some(document(cx, &found.value, "Deleting")),
    })
}

/// AWS's message for a provider that function versions still use.
fn used_by(
    users: &[(FunctionName, Version, State)],
    arn: impl Fn(&FunctionName) -> String,
) -> Option<String> {
    let (function, latest, _) = users.first()?;
    let count = users.chunk_by(|one, next| one.0 == next.0).count();
    // Like AWS, name a published version of the function in the message if one uses the provider,
    // rather than `$LATEST`.
    let second = users.get(1).filter(|(name, ..)| name == function);
    let version = second.map_or(latest, |(_, version, _)| version);
    let user = arn(function);
    Some(format!(
        "The capacity provider is currently in use by {count} function. To delete this capacity provider, first remove its association with {user}:{version}."
    ))
}

pub(super) async fn list(
    cx: &Context,
    input: ListCapacityProvidersRequest,
) -> Result<ListCapacityProvidersResponse, ApiError> {
    if input.state.is_some_and(|state| state != ACTIVE) {
        return Ok(ListCapacityProvidersResponse {
            capacity_providers: Some(Vec::new()),
            next_marker: None,
        });
    }
    let after: Option<String> = input.marker.as_deref().map(page::from_marker).transpose()?;
    let limit = page::size(input.max_items);
    let found = cx
        .scan::<CapacityProvider>("", after.as_deref(), limit)
        .await;
    let (found, more) = found.map_err(from_kit_error)?;
    let last = found.last().filter(|_| more);
    let all = found.iter();
    Ok(ListCapacityProvidersResponse {
        next_marker: last.map(|last| page::marker(&last.name)),
        capacity_providers: Some(all.map(|one| document(cx, &one.value, ACTIVE)).collect()),
    })
}

pub(super) async fn list_versions(
    cx: &Context,
    input: ListFunctionVersionsByCapacityProviderRequest,
) -> Result<ListFunctionVersionsByCapacityProviderResponse, ApiError> {
    let request = input.capacity_provider_name;
    let name = name(cx, &request)?;
    let (region, account) = (&cx.region, cx.account());
    let found = stored_or_default(cx, &name).await;
    found.map_err(|error| with_requested_name(error, &request))?;
    let arn = provider_arn(region, account, &name);
    let after = input.marker.as_deref().map(after).transpose()?;
    let limit = page::size(input.max_items);
    let (found, more) = resources::dependents(cx, account, &arn, after, limit).await?;
    let last = found.last().filter(|_| more);
    let next_marker = last.map(|(name, version, _)| page::marker(&format!("{name}:{version}")));
    let item = |(name, version, state): (FunctionName, Version, State)| {
        let arn = function_arn(region, account, &name);
        FunctionVersionsByCapacityProviderListItem {
            function_arn: Some(format!("{arn}:{version}")),
            state: documents::state(&state).0,
        }
    };
    Ok(ListFunctionVersionsByCapacityProviderResponse {
        capacity_provider_arn: Some(arn),
        function_versions: Some(found.into_iter().map(item).collect()),
        next_marker,
    })
}

/// Returns the function and version in a marker.
fn after(marker: &str) -> Result<(FunctionName, Version), ApiError> {
    let key: String = page::from_marker(marker)?;
    let parsed = key.split_once(':').and_then(|(name, version)| {
        let version = Version::try_from(version.to_owned()).ok()?;
        Some((name.parse().ok()?, version))
    });
    let invalid = || {
        ApiError::new(
            codes::INVALID_PARAMETER_VALUE,
            format!("Invalid marker: {marker}"),
        )
    };
    parsed.ok_or_else(invalid)
}

/// Extracts a capacity provider's name from a request, which gives either the name or an ARN of
/// this account.
fn name(cx: &Context, request: &str) -> Result<String, ApiError> {
    if !request.starts_with("arn:") {
        return Ok(request.to_owned());
    }
    match resources::named(cx, request) {
        Some(NamedResource::Provider(name)) => Ok(name),
        Some(_) | None => Err(api_error(provider_not_found(request))),
    }
}

/// Rewrites a not-found error so that it names the capacity provider as the request did. Other
/// operations name a missing provider by its ARN.
fn with_requested_name(error: ApiError, request: &str) -> ApiError {
    if error.code() == codes::RESOURCE_NOT_FOUND {
        return api_error(provider_not_found(request));
    }
    error
}

fn document(cx: &Context, provider: &CapacityProvider, state: &str) -> Document {
    let arn = provider_arn(&cx.region, cx.account(), &provider.name);
    to_output(provider, arn, state)
}

fn to_output(provider: &CapacityProvider, arn: String, state: &str) -> Document {
    let members = &provider.members;
    Document {
        capacity_provider_arn: Some(arn),
        state: Some(state.to_owned()),
        vpc_config: members.get("VpcConfig"),
        permissions_config: members.get("PermissionsConfig"),
        instance_requirements: members.get("InstanceRequirements"),
        capacity_provider_scaling_config: members.get("CapacityProviderScalingConfig"),
        kms_key_arn: members.get("KmsKeyArn"),
        last_modified: Some(documents::last_modified(provider.last_modified)),
        propagate_tags: members.get("PropagateTags"),
        telemetry_config: members.get("TelemetryConfig"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_provider_in_use_names_a_published_version_of_the_first_function() {
        let user = |name: &str, version| (name.parse().unwrap(), version, State::Active);
        let (latest, first) = (Version::Latest, Version::Number(1));
        let used = |users: &[_]| used_by(users, ToString::to_string);
        assert_eq!(used(&[]), None);
        let text = used(&[user("f", latest), user("g", latest), user("g", first)]).unwrap();
        assert!(
            text.contains("by 2 function.") && text.ends_with("with f:$LATEST."),
            "{text}"
        );
        let text = used(&[user("f", latest), user("f", first)]).unwrap();
        assert!(
            text.contains("by 1 function.") && text.ends_with("with f:1."),
            "{text}"
        );
    }
}
