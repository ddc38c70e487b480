//! API destinations: HTTP endpoints that events are sent to.

use hearth_kit::{Context, Error, NewDocument, StoredDocument, timestamp};

use crate::documents::{Connection, Destination};
use crate::model::{
    ApiDestination, CreateApiDestinationRequest, CreateApiDestinationResponse,
    DeleteApiDestinationRequest, DeleteApiDestinationResponse, DescribeApiDestinationRequest,
    DescribeApiDestinationResponse, ListApiDestinationsRequest, ListApiDestinationsResponse,
    UpdateApiDestinationRequest, UpdateApiDestinationResponse, codes,
};
use crate::{after, limit, not_found, taken};

/// The maximum number of API destinations per account: "API destinations: 3,000".
const DESTINATIONS_MAX: u32 = 3_000;
/// The rate limit per second that AWS sets if a request specifies none. Hearth does not enforce the
/// limit: it sends as fast as the endpoint responds.
const RATE_DEFAULT: i32 = 300;

fn arn(cx: &Context, name: &str, destination: &Destination) -> String {
    cx.arn(
        "events",
        &format!("api-destination/{name}/{}", destination.id),
    )
}

fn missing(operation: &str, name: &str) -> Error {
    not_found(format!(
        "Failed to {operation} the api-destination(s). An api-destination '{name}' does not exist."
    ))
}

/// Returns the name of the connection in an ARN.
fn connection_name(arn: &str) -> &str {
    arn.rsplit('/').nth(1).unwrap_or_default()
}

/// Checks that a connection exists.
async fn check(cx: &Context, arn: &str) -> Result<(), Error> {
    let name = connection_name(arn);
    match cx.get::<Connection>(name).await? {
        Some(_) => Ok(()),
        None => Err(not_found(format!("Connection '{name}' does not exist."))),
    }
}

/// Returns the state of a destination, which follows from that of its connection.
async fn state(cx: &Context, destination: &Destination) -> Result<String, Error> {
    let connection = cx.get::<Connection>(connection_name(&destination.connection_arn));
    let is_ready = connection
        .await?
        .is_some_and(|found| found.value.state == "AUTHORIZED");
    Ok(if is_ready { "ACTIVE" } else { "INACTIVE" }.to_owned())
}

pub(crate) async fn create_api_destination(
    cx: &Context,
    input: CreateApiDestinationRequest,
) -> Result<CreateApiDestinationResponse, Error> {
    let name = input.name;
    let connection_arn = input.connection_arn;
    check(cx, &connection_arn).await?;
    let now = cx.platform.unix_ms();
    let destination = Destination {
        id: cx.uuid(),
        description: input.description,
        connection_arn,
        endpoint: input.invocation_endpoint,
        method: input.http_method,
        rate: input
            .invocation_rate_limit_per_second
            .unwrap_or(RATE_DEFAULT),
        created_ms: now,
        modified_ms: now,
    };
    let exists = || taken(format!("An api-destination '{name}' already exists."));
    if cx.get::<Destination>(&name).await?.is_some() {
        return Err(exists());
    }
    let mut plan = cx.plan();
    let full = Error::new(
        codes::LIMIT_EXCEEDED,
        "The account has too many API destinations.",
    );
    plan.require_fewer_than::<Destination>("", DESTINATIONS_MAX, full);
    plan.create(NewDocument::new(&name, &destination))?;
    if !cx.commit(plan).await? {
        return Err(exists());
    }
    Ok(CreateApiDestinationResponse {
        api_destination_arn: Some(arn(cx, &name, &destination)),
        api_destination_state: Some(state(cx, &destination).await?),
        creation_time: Some(timestamp(now)),
        last_modified_time: Some(timestamp(now)),
    })
}

pub(crate) async fn update_api_destination(
    cx: &Context,
    input: UpdateApiDestinationRequest,
) -> Result<UpdateApiDestinationResponse, Error> {
    let name = input.name;
    if let Some(arn) = &input.connection_arn {
        check(cx, arn).await?;
    }
    let changed = cx.update(&name, |found: &mut StoredDocument<Destination>| {
        let one = &mut found.value;
        let sent = [
            (&mut one.connection_arn, &input.connection_arn),
            (&mut one.endpoint, &input.invocation_endpoint),
            (&mut one.method, &input.http_method),
        ];
        for (member, value) in sent {
            if let Some(value) = value {
                member.clone_from(value);
            }
        }
        one.description = input.description.clone().or_else(|| one.description.take());
        one.rate = input.invocation_rate_limit_per_second.unwrap_or(one.rate);
        one.modified_ms = cx.platform.unix_ms();
        Ok(one.clone())
    });
    let destination = changed.await?.ok_or_else(|| missing("update", &name))?;
    Ok(UpdateApiDestinationResponse {
        api_destination_arn: Some(arn(cx, &name, &destination)),
        api_destination_state: Some(state(cx, &destination).await?),
        creation_time: Some(timestamp(destination.created_ms)),
        last_modified_time: Some(timestamp(destination.modified_ms)),
    })
}

pub(crate) async fn describe_api_destination(
    cx: &Context,
    input: DescribeApiDestinationRequest,
) -> Result<DescribeApiDestinationResponse, Error> {
    let name = input.name;
    let found = cx.get::<Destination>(&name).await?;
    let one = found.ok_or_else(|| missing("describe", &name))?.value;
    Ok(DescribeApiDestinationResponse {
        api_destination_arn: Some(arn(cx, &name, &one)),
        api_destination_state: Some(state(cx, &one).await?),
        name: Some(name),
        description: one.description,
        connection_arn: Some(one.connection_arn),
        invocation_endpoint: Some(one.endpoint),
        http_method: Some(one.method),
        invocation_rate_limit_per_second: Some(one.rate),
        creation_time: Some(timestamp(one.created_ms)),
        last_modified_time: Some(timestamp(one.modified_ms)),
    })
}

pub(crate) async fn list_api_destinations(
    cx: &Context,
    input: ListApiDestinationsRequest,
) -> Result<ListApiDestinationsResponse, Error> {
    let requested = input.connection_arn;
    let take = |found: StoredDocument<Destination>| {
        let is_selected = requested
            .as_ref()
            .is_none_or(|arn| *arn == found.value.connection_arn);
        is_selected.then_some(found)
    };
    let prefix = input.name_prefix.unwrap_or_default();
    let (after, limit) = (after(input.next_token.as_deref())?, limit(input.limit));
    let (found, next_token) = cx.list(&prefix, after, limit, take).await?;
    let mut listed = Vec::new();
    for StoredDocument {
        name, value: one, ..
    } in found
    {
        listed.push(ApiDestination {
            api_destination_arn: Some(arn(cx, &name, &one)),
            api_destination_state: Some(state(cx, &one).await?),
            name: Some(name),
            connection_arn: Some(one.connection_arn),
            invocation_endpoint: Some(one.endpoint),
            http_method: Some(one.method),
            invocation_rate_limit_per_second: Some(one.rate),
            creation_time: Some(timestamp(one.created_ms)),
            last_modified_time: Some(timestamp(one.modified_ms)),
        });
    }
    Ok(ListApiDestinationsResponse {
        api_destinations: Some(listed),
        next_token,
    })
}

pub(crate) async fn delete_api_destination(
    cx: &Context,
    input: DeleteApiDestinationRequest,
) -> Result<DeleteApiDestinationResponse, Error> {
    let name = input.name;
    let deleted = cx.delete::<Destination>(&name).await?;
    deleted.ok_or_else(|| missing("delete", &name))?;
    Ok(DeleteApiDestinationResponse {})
}
