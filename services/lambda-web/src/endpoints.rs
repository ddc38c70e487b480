//! The operations on endpoints.

use std::collections::BTreeMap;

use hearth_kit::{Context, Error, timestamp};

use crate::documents::{Endpoint, State, WebFunction, Weights};
use crate::lists::{ListItem, ListRequest};
use crate::model::{
    CreateWebFunctionEndpointRequest, CreateWebFunctionEndpointResponse,
    DeleteWebFunctionEndpointRequest, EndpointConfig, FunctionEndpointSummary,
    GetWebFunctionEndpointRequest, GetWebFunctionEndpointResponse, ListWebFunctionEndpointsRequest,
    ListWebFunctionEndpointsResponse, RegionalEndpoint, RevisionWeight, ScalingConfig,
    ThrottleConfig, UpdateWebFunctionEndpointRequest, UpdateWebFunctionEndpointResponse,
};
use crate::{functions, invalid, jobs, names};

const HOME_REGION: &str = "HomeRegion";
const IAM_AUTH: &str = "IamAuth";
const LATEST_REVISION: &str = "LatestRevision";

fn rate_limit(config: &ThrottleConfig) -> Result<Option<u32>, Error> {
    match config.rate_limit.map(i32::unsigned_abs) {
        Some(rate) if rate > 10_000 || rate % if rate > 1_000 { 1_000 } else { 100 } != 0 => Err(
            invalid("rateLimit must be a multiple of 100 up to 1,000, or of 1,000 up to 10,000."),
        ),
        rate => Ok(rate),
    }
}

fn max_environments(config: &ScalingConfig) -> Option<u32> {
    config.max_environments.map(i32::unsigned_abs)
}

/// Returns a new endpoint with its name. If its routing is fixed, its weights are still empty.
pub(crate) fn new(cx: &Context, config: EndpointConfig) -> Result<(String, Endpoint), Error> {
    names::check(&config.endpoint_name)?;
    let has_others = config
        .regions
        .iter()
        .flatten()
        .any(|one| **one != *cx.region);
    if config.endpoint_type != HOME_REGION || has_others {
        return Err(invalid(format!(
            "The cluster has only the region {}. Use the endpoint type {HOME_REGION}.",
            cx.region
        )));
    }
    let is_fixed = config.auto_deployment_mode.as_deref() != Some(LATEST_REVISION);
    let endpoint = Endpoint {
        id: names::random_id(cx),
        description: config.description,
        needs_iam: config.auth_type == IAM_AUTH,
        weights: is_fixed.then(Vec::new),
        max_environments: max_environments(&config.scaling_config.unwrap_or_default()),
        rate_limit: rate_limit(&config.throttle_config.unwrap_or_default())?,
        created_ms: cx.platform.unix_ms(),
        updated_ms: None,
    };
    Ok((config.endpoint_name, endpoint))
}

/// Returns the weights that a request gives an endpoint, if it has any.
fn requested_weights(
    function: &WebFunction,
    is_fixed: bool,
    requested: Option<&[RevisionWeight]>,
) -> Result<Option<Weights>, Error> {
    let Some(requested) = requested else {
        return Ok(None);
    };
    if !is_fixed {
        return Err(invalid(
            "revisionWeights needs the autoDeploymentMode Disabled.",
        ));
    }
    let pair = |one: &RevisionWeight| (one.revision_id.clone(), one.weight.unsigned_abs());
    let weights = requested.iter().map(pair).collect();
    function.check_weights(&weights)?;
    Ok(Some(weights))
}

pub(crate) fn summary(
    cx: &Context,
    function_name: &str,
    function: &WebFunction,
    name: &str,
    endpoint: &Endpoint,
) -> FunctionEndpointSummary {
    let routes = function.routes(endpoint).into_iter();
    let weights = routes.map(|(revision, weight)| RevisionWeight {
        revision_id: revision.id.clone(),
        weight: weight.cast_signed(),
    });
    let (state, newest) = (function.endpoint_state(endpoint), function.revisions.last());
    let followed = newest.filter(|_| endpoint.weights.is_none() && state == State::Active);
    let update_status = match followed.map(|revision| revision.state) {
        Some(State::Pending) => Some("InProgress"),
        Some(State::Failed) => Some("Failed"),
        Some(State::Active) => Some("Successful"),
        None => endpoint.updated_ms.map(|_| "Successful"),
    };
    let url = cx.urls().web_endpoint(&endpoint.id);
    let mode = endpoint
        .weights
        .as_ref()
        .map_or(LATEST_REVISION, |_| "Disabled");
    FunctionEndpointSummary {
        endpoint_arn: Some(names::arn(
            cx.scope(),
            &format!("{function_name}/endpoint/{name}"),
        )),
        endpoint_name: Some(name.to_owned()),
        description: endpoint.description.clone(),
        endpoint_type: Some(HOME_REGION.to_owned()),
        domain_name: url.split_once("://").map(|(_, host)| host.to_owned()),
        auth_type: Some(
            if endpoint.needs_iam {
                IAM_AUTH
            } else {
                "ApplicationManaged"
            }
            .to_owned(),
        ),
        auto_deployment_mode: Some(mode.to_owned()),
        revision_weights: Some(weights.collect()),
        regions: Some(vec![cx.region.to_string()]),
        scaling_config: endpoint.max_environments.map(|max| ScalingConfig {
            max_environments: Some(max.cast_signed()),
        }),
        throttle_config: endpoint.rate_limit.map(|rate| ThrottleConfig {
            rate_limit: Some(rate.cast_signed()),
        }),
        state: Some(state.to_string()),
        state_reason: Some(format!(
            "The endpoint's revision is {}.",
            state.to_string().to_lowercase()
        )),
        update_status: update_status.map(str::to_owned),
        update_status_reason: followed.and_then(|revision| revision.problem.clone()),
        created_at: Some(timestamp(endpoint.created_ms)),
        updated_at: Some(timestamp(
            endpoint.updated_ms.unwrap_or(endpoint.created_ms),
        )),
    }
}

/// Returns the description of an endpoint as one of the three responses that have the same members.
macro_rules! describe {
    ($response:ident, $cx:expr, $function_name:expr, $function:expr, $name:expr) => {{
        let endpoint = $function.endpoint($name)?;
        let own = summary($cx, $function_name, $function, $name, endpoint);
        $response {
            function_arn: Some(names::arn($cx.scope(), $function_name)),
            regional_endpoints: Some(regional_endpoints($cx, own.clone())),
            endpoint_arn: own.endpoint_arn,
            endpoint_name: own.endpoint_name,
            description: own.description,
            endpoint_type: own.endpoint_type,
            domain_name: own.domain_name,
            auth_type: own.auth_type,
            auto_deployment_mode: own.auto_deployment_mode,
            revision_weights: own.revision_weights,
            regions: own.regions,
            scaling_config: own.scaling_config,
            throttle_config: own.throttle_config,
            state: own.state,
            state_reason: own.state_reason,
            update_status: own.update_status,
            update_status_reason: own.update_status_reason,
            created_at: own.created_at,
            updated_at: own.updated_at,
        }
    }};
}

fn regional_endpoints(
    cx: &Context,
    own: FunctionEndpointSummary,
) -> BTreeMap<String, RegionalEndpoint> {
    let regional = RegionalEndpoint {
        domain_name: own.domain_name,
        auth_type: own.auth_type,
        revision_weights: own.revision_weights,
        scaling_config: own.scaling_config,
        throttle_config: own.throttle_config,
        state: own.state,
        state_reason: own.state_reason,
        update_status: own.update_status,
        update_status_reason: own.update_status_reason,
    };
    [(cx.region.to_string(), regional)].into()
}

pub(crate) async fn create(
    cx: &Context,
    input: CreateWebFunctionEndpointRequest,
) -> Result<CreateWebFunctionEndpointResponse, Error> {
    let config = EndpointConfig {
        endpoint_name: input.endpoint_name,
        description: input.description,
        endpoint_type: input.endpoint_type,
        auth_type: input.auth_type,
        auto_deployment_mode: input.auto_deployment_mode,
        regions: input.regions,
        scaling_config: input.scaling_config,
        throttle_config: input.throttle_config,
    };
    let (name, endpoint) = new(cx, config)?;
    let (is_fixed, requested) = (
        endpoint.weights.is_some(),
        input.revision_weights.as_deref(),
    );
    if is_fixed && requested.is_none() {
        return Err(invalid(
            "Set revisionWeights, or the autoDeploymentMode LatestRevision.",
        ));
    }

    let add = |function_name: &str, function: &mut WebFunction| {
        let weights = requested_weights(function, is_fixed, requested)?;
        function.add_endpoint(
            &name,
            Endpoint {
                weights,
                ..endpoint.clone()
            },
        )?;
        Ok(describe!(
            CreateWebFunctionEndpointResponse,
            cx,
            function_name,
            function,
            &name
        ))
    };
    let response = functions::change(cx, &input.function_name, add).await?;
    jobs::apply_limits(cx, &input.function_name).await?;
    Ok(response)
}

pub(crate) async fn get(
    cx: &Context,
    input: GetWebFunctionEndpointRequest,
) -> Result<GetWebFunctionEndpointResponse, Error> {
    let found = functions::read(cx, &input.function_name).await?;
    let name = names::part(cx.scope(), &found.name, "endpoint", &input.endpoint_name);
    Ok(describe!(
        GetWebFunctionEndpointResponse,
        cx,
        &found.name,
        &found.value,
        name
    ))
}

pub(crate) async fn list(
    cx: &Context,
    input: ListWebFunctionEndpointsRequest,
) -> Result<ListWebFunctionEndpointsResponse, Error> {
    const FIELDS: [&str; 5] = [
        "authType",
        "autoDeploymentMode",
        "endpointType",
        "state",
        "updateStatus",
    ];
    let found = functions::read(cx, &input.function_name).await?;
    let items = found.value.endpoints.iter().map(|(name, endpoint)| {
        let own = summary(cx, &found.name, &found.value, name, endpoint);
        let fields = [
            &own.auth_type,
            &own.auto_deployment_mode,
            &own.endpoint_type,
            &own.state,
            &own.update_status,
        ];
        ListItem {
            order_ms: endpoint.created_ms,
            name: name.clone(),
            fields: fields.map(|field| field.clone().unwrap_or_default()).into(),
            summary: own,
        }
    });
    let request = ListRequest {
        filters: input.filters,
        max_results: input.max_results,
        next_token: input.next_token,
    };
    let (endpoints, next_token) = request.page(&FIELDS, items.collect())?;
    Ok(ListWebFunctionEndpointsResponse {
        endpoints: Some(endpoints),
        next_token,
    })
}

/// Returns an endpoint after an update. One that no longer follows the newest revision keeps the
/// one that it serves.
fn updated(
    function: &WebFunction,
    old: &Endpoint,
    input: &UpdateWebFunctionEndpointRequest,
) -> Result<Endpoint, Error> {
    let mode = input.auto_deployment_mode.as_deref();
    let is_fixed = mode.map_or_else(|| old.weights.is_some(), |mode| mode != LATEST_REVISION);
    let requested = requested_weights(function, is_fixed, input.revision_weights.as_deref())?;
    let current = function.routes(old).into_iter();
    let current = current.map(|(revision, weight)| (revision.id.clone(), weight));
    let (scaling, throttle) = (
        input.scaling_config.as_ref(),
        input.throttle_config.as_ref(),
    );
    Ok(Endpoint {
        description: input
            .description
            .clone()
            .or_else(|| old.description.clone()),
        needs_iam: input
            .auth_type
            .as_ref()
            .map_or(old.needs_iam, |auth| auth == IAM_AUTH),
        weights: requested.or_else(|| is_fixed.then(|| current.collect())),
        max_environments: scaling.map_or(old.max_environments, max_environments),
        rate_limit: throttle.map_or(Ok(old.rate_limit), rate_limit)?,
        ..old.clone()
    })
}

pub(crate) async fn update(
    cx: &Context,
    input: UpdateWebFunctionEndpointRequest,
) -> Result<UpdateWebFunctionEndpointResponse, Error> {
    let replace = |function_name: &str, function: &mut WebFunction| {
        let name = names::part(cx.scope(), function_name, "endpoint", &input.endpoint_name);
        let mut endpoint = updated(function, function.endpoint(name)?, &input)?;
        endpoint.updated_ms = Some(cx.platform.unix_ms());
        function.endpoints.insert(name.to_owned(), endpoint);
        Ok(describe!(
            UpdateWebFunctionEndpointResponse,
            cx,
            function_name,
            function,
            name
        ))
    };
    let response = functions::change(cx, &input.function_name, replace).await?;
    jobs::apply_limits(cx, &input.function_name).await?;
    Ok(response)
}

pub(crate) async fn delete(
    cx: &Context,
    input: DeleteWebFunctionEndpointRequest,
) -> Result<(), Error> {
    let remove = |function_name: &str, function: &mut WebFunction| {
        let name = names::part(cx.scope(), function_name, "endpoint", &input.endpoint_name);
        function.endpoint(name)?;
        function.endpoints.remove(name);
        Ok(())
    };
    functions::change(cx, &input.function_name, remove).await?;
    jobs::apply_limits(cx, &input.function_name).await
}
