//! The operations on web functions as a whole, and on the account.

use hearth_kit::{
    Context, Error, NewDocument, StoredDocument, TagRequest, Tags, timestamp, transact,
};

use crate::documents::{ENDPOINTS_MAX, REVISIONS_MAX, WebFunction};
use crate::lists::{ListItem, ListRequest};
use crate::model::{
    AccountQuotas, AccountUsage, CreateWebFunctionRequest, CreateWebFunctionResponse,
    DeleteWebFunctionRequest, FunctionSummary, GetWebAccountSettingsRequest,
    GetWebAccountSettingsResponse, GetWebFunctionRequest, GetWebFunctionResponse,
    ListWebFunctionsRequest, ListWebFunctionsResponse,
};
use crate::{TAGS, conflict, endpoints, invalid, jobs, names, not_found, over_quota, revisions};

/// The maximum number of web functions in an account. The limit is Hearth's own, because every
/// gateway has them in memory.
const FUNCTIONS_MAX: u32 = 1_000;

fn missing(name: &str) -> Error {
    not_found("web function", name)
}

/// Reads the function that a request names.
pub(crate) async fn read(cx: &Context, named: &str) -> Result<StoredDocument<WebFunction>, Error> {
    let name = names::function(cx.scope(), named)?;
    cx.get(name).await?.ok_or_else(|| missing(name))
}

/// Changes the function that a request names. Returns the result of `change`, which may run again.
pub(crate) async fn change<R>(
    cx: &Context,
    named: &str,
    mut change: impl FnMut(&str, &mut WebFunction) -> Result<R, Error>,
) -> Result<R, Error> {
    let name = names::function(cx.scope(), named)?;
    let apply = |found: &mut StoredDocument<WebFunction>| change(name, &mut found.value);
    cx.update(name, apply).await?.ok_or_else(|| missing(name))
}

pub(crate) async fn create(
    cx: &Context,
    input: CreateWebFunctionRequest,
) -> Result<CreateWebFunctionResponse, Error> {
    let name = names::function(cx.scope(), &input.function_name)?;
    let tags = TAGS.create(input.tags)?;
    let exists = || conflict(format!("The web function {name} already exists."));
    if input.endpoint_config.is_some() && input.revision_config.is_none() {
        return Err(invalid("endpointConfig needs a revisionConfig."));
    }
    let endpoint = input
        .endpoint_config
        .map(|config| endpoints::new(cx, config));
    let endpoint = endpoint.transpose()?;
    if cx.get::<WebFunction>(name).await?.is_some() {
        return Err(exists());
    }

    let mut function = WebFunction {
        created_ms: cx.platform.unix_ms(),
        ..WebFunction::default()
    };
    if let Some(config) = input.revision_config {
        let revision = revisions::create_runner(cx, name, config).await?;
        let id = revision.id.clone();
        function.add_revision(revision)?;
        if let Some((endpoint_name, mut endpoint)) = endpoint {
            endpoint.weights = endpoint.weights.map(|_| vec![(id, 100)]);
            function.add_endpoint(&endpoint_name, endpoint)?;
        }
    }
    transact!(cx, |plan| {
        if cx.get::<WebFunction>(name).await?.is_some() {
            return Err(exists());
        }
        let text = format!("An account has at most {FUNCTIONS_MAX} web functions.");
        plan.require_fewer_than::<WebFunction>("", FUNCTIONS_MAX, over_quota(text));
        plan.create(NewDocument::new(name, &function).with_tags(&tags))?;
    })?;
    cx.set_timers(name, &function).await?;

    let (own, mut endpoints) = (summary(cx, name, &function), function.endpoints.iter());
    Ok(CreateWebFunctionResponse {
        function_name: own.function_name,
        function_arn: own.function_arn,
        state: own.state,
        state_reason: own.state_reason,
        created_at: own.created_at,
        updated_at: own.updated_at,
        revision: function
            .revisions
            .first()
            .map(|one| revisions::summary(cx, name, one)),
        endpoint: endpoints
            .next()
            .map(|(key, endpoint)| endpoints::summary(cx, name, &function, key, endpoint)),
        tags: Some(tags),
    })
}

fn summary(cx: &Context, name: &str, function: &WebFunction) -> FunctionSummary {
    FunctionSummary {
        function_name: Some(name.to_owned()),
        function_arn: Some(names::arn(cx.scope(), name)),
        state: Some("Active".to_owned()),
        state_reason: Some("The function is active.".to_owned()),
        created_at: Some(timestamp(function.created_ms)),
        updated_at: Some(timestamp(function.created_ms)),
    }
}

pub(crate) async fn get(
    cx: &Context,
    input: GetWebFunctionRequest,
) -> Result<GetWebFunctionResponse, Error> {
    let found = read(cx, &input.function_name).await?;
    let own = summary(cx, &found.name, &found.value);
    Ok(GetWebFunctionResponse {
        function_name: own.function_name,
        function_arn: own.function_arn,
        state: own.state,
        state_reason: own.state_reason,
        created_at: own.created_at,
        updated_at: own.updated_at,
    })
}

pub(crate) async fn list(
    cx: &Context,
    input: ListWebFunctionsRequest,
) -> Result<ListWebFunctionsResponse, Error> {
    let mut items = Vec::new();
    let add = |found: StoredDocument<WebFunction>| {
        items.push(ListItem {
            order_ms: found.value.created_ms,
            fields: vec!["Active".to_owned()],
            summary: summary(cx, &found.name, &found.value),
            name: found.name,
        });
    };
    cx.each("", add).await?;
    let request = ListRequest {
        filters: input.filters,
        max_results: input.max_results,
        next_token: input.next_token,
    };
    let (functions, next_token) = request.page(&["state"], items)?;
    Ok(ListWebFunctionsResponse {
        functions: Some(functions),
        next_token,
    })
}

pub(crate) async fn delete(cx: &Context, input: DeleteWebFunctionRequest) -> Result<(), Error> {
    transact!(cx, |plan| {
        let found = read(cx, &input.function_name).await?;
        jobs::remove_later(cx, &found.name, &found.value.revisions).await?;
        plan.delete(&found);
    })
}

pub(crate) async fn tags(cx: &Context, request: TagRequest) -> Result<Tags, Error> {
    let name = names::function(cx.scope(), &request.resource)?;
    let tags = cx.apply_tags::<WebFunction>(name, &request).await?;
    tags.ok_or_else(|| missing(name))
}

/// Hearth has no quotas of vCPUs and request rates for an account, so the largest numbers stand for them.
pub(crate) async fn account_settings(
    cx: &Context,
    _: GetWebAccountSettingsRequest,
) -> Result<GetWebAccountSettingsResponse, Error> {
    let mut count = 0;
    cx.each("", |_: StoredDocument<WebFunction>| count += 1)
        .await?;
    Ok(GetWebAccountSettingsResponse {
        account_quotas: Some(AccountQuotas {
            max_total_arm_vcpus: Some(i32::MAX),
            max_total_rate_limit: Some(i32::MAX),
            max_revisions_per_function: Some(REVISIONS_MAX.into()),
            max_endpoints_per_function: Some(ENDPOINTS_MAX.into()),
        }),
        account_usage: Some(AccountUsage {
            function_count: Some(count),
        }),
    })
}
