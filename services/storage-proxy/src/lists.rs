//! The lists of an account's tables and streams. A server lists those of all accounts, and its page
//! tokens would reveal their names. So the gateway reads all pages and builds its own.

use hearth_aws_client::{Body, Service};
use hearth_aws_protocol::ApiError;
use hearth_kit::Context;
use http::{HeaderMap, Response, StatusCode};
use serde_json::{Value, json};

use super::document::{Json, invalid};
use super::json::JsonCall;
use super::lookup::{self, fetch};
use super::namespace::{Namespace, has_members};
use crate::ProxyHost;

/// The page size, and the largest one that a client gets.
const PAGE_MAX: usize = 100;
const PAGES_MAX: usize = 1_000;

/// The members of a list operation.
struct ListShape {
    /// The list of names, or of objects with a `StreamArn`.
    items: &'static str,
    /// The request member with the item after which a page starts.
    start: &'static str,
    /// The response member that is set if there is another page.
    next: &'static str,
}

fn shape(call: &JsonCall) -> Option<ListShape> {
    let (items, start, next) = match (call.service, &*call.operation) {
        (Service::DynamoDb, "ListTables") => (
            "TableNames",
            "ExclusiveStartTableName",
            "LastEvaluatedTableName",
        ),
        (Service::DynamoDb, "ListStreams") => (
            "Streams",
            "ExclusiveStartStreamArn",
            "LastEvaluatedStreamArn",
        ),
        (Service::Kinesis, "ListStreams") => {
            ("StreamNames", "ExclusiveStartStreamName", "HasMoreStreams")
        }
        _ => return None,
    };
    Some(ListShape { items, start, next })
}

/// Returns the text by which an item is sorted and a page starts.
fn position(item: &Value) -> &str {
    item.as_str()
        .or_else(|| item["StreamArn"].as_str())
        .unwrap_or_default()
}

/// An account's items from all pages of the server, with the server's names.
#[derive(Default)]
struct Listing {
    items: Vec<Value>,
    /// The `StreamSummaries` of Kinesis.
    summaries: Vec<Value>,
}

/// Reads the pages. An error of the server is returned as its response.
async fn read(
    namespace: &Namespace<'_>,
    call: &JsonCall,
    shape: &ListShape,
) -> Result<Result<Listing, (StatusCode, Value)>, ApiError> {
    let mut input = json!({ "Limit": PAGE_MAX });
    if let Some(table) = call.input.text("TableName") {
        input["TableName"] = table.into();
    }
    // The embedded Kinesis lists names in their order, so those of a member account are one range.
    let is_range = call.service == Service::Kinesis
        && !namespace.prefix.is_empty()
        && namespace.app.is_embedded(call.service);
    if is_range {
        input[shape.start] = namespace.prefix.as_str().into();
    }
    let is_own = |item: &Value| {
        let name = item.as_str().or_else(|| item["TableName"].as_str());
        name.or_else(|| item["StreamName"].as_str())
            .is_some_and(|name| namespace.contains(name))
    };
    let mut listing = Listing::default();
    for _ in 0..PAGES_MAX {
        let page = JsonCall {
            prefix: call.prefix,
            ..JsonCall::new(
                call.service,
                &call.operation,
                Json::from_value(input.clone())?,
            )
        };
        let (status, body) = fetch(
            namespace.app,
            call.service,
            page.request(&HeaderMap::new())?,
        )
        .await?;
        let page = lookup::parse_json(call.service, &body)?;
        if !status.is_success() {
            return Ok(Err((status, page)));
        }
        let elements = |member: &str| page[member].as_array().cloned().unwrap_or_default();
        let items = elements(shape.items);
        let last = match &page[shape.next] {
            Value::Bool(true) => items.last().cloned(),
            Value::String(last) => Some(last.as_str().into()),
            _ => None,
        };
        listing.items.extend(items.into_iter().filter(is_own));
        listing
            .summaries
            .extend(elements("StreamSummaries").into_iter().filter(is_own));
        match last.filter(|last| !is_range || is_own(last)) {
            Some(last) => input[shape.start] = last,
            None => return Ok(Ok(listing)),
        }
    }
    Err(ApiError::service_unavailable(
        "The storage server's list has too many pages. Ask the operator to check that server.",
    ))
}

/// Serves an authorized request for a list or a count. Returns `None` for other requests, and for a
/// list if the cluster has only one account.
pub(super) async fn respond(
    namespace: &Namespace<'_>,
    call: &JsonCall,
) -> Result<Option<Response<Body>>, ApiError> {
    if call.service == Service::Kinesis && call.operation == "DescribeLimits" {
        let limits = stream_limits(namespace).await?;
        return Ok(Some(call.response(StatusCode::OK, &limits)));
    }
    let Some(shape) = shape(call) else {
        return Ok(None);
    };
    let (app, names) = (namespace.app, namespace.client_names());
    if namespace.prefix.is_empty() && !has_members(app) {
        return Ok(None);
    }
    let (status, output) = match read(namespace, call, &shape).await? {
        Ok(mut listing) => {
            let all = listing.items.iter_mut().chain(&mut listing.summaries);
            all.for_each(|item| names.map(item));
            (StatusCode::OK, page(call, &shape, listing)?)
        }
        Err((status, mut error)) => {
            names.map(&mut error);
            (status, error)
        }
    };
    Ok(Some(call.response(status, &output)))
}

/// Returns the output of Kinesis's `DescribeLimits`, with the counts of one account.
async fn stream_limits(namespace: &Namespace<'_>) -> Result<Value, ApiError> {
    let (app, service) = (namespace.app, Service::Kinesis);
    let limits = lookup::call(app, service, "DescribeLimits", &json!({})).await?;
    let limits =
        limits.ok_or_else(|| ApiError::validation("The server does not report its limits."))?;
    let (mut shards, mut on_demand) = (0, 0);
    for name in all_names(app, namespace.cx, service).await? {
        let input = json!({ "StreamName": namespace.server_name(&name).await? });
        let output = lookup::call(app, service, "DescribeStreamSummary", &input).await?;
        let stream = &output.unwrap_or_default()["StreamDescriptionSummary"];
        shards += stream["OpenShardCount"].as_u64().unwrap_or(0);
        on_demand += u64::from(stream["StreamModeDetails"]["StreamMode"] == "ON_DEMAND");
    }
    Ok(json!({
        "ShardLimit": limits["ShardLimit"],
        "OpenShardCount": shards,
        "OnDemandStreamCount": on_demand,
        "OnDemandStreamCountLimit": limits["OnDemandStreamCountLimit"],
    }))
}

/// Returns the page that a request asks for.
fn page(call: &JsonCall, shape: &ListShape, listing: Listing) -> Result<Value, ApiError> {
    let Listing {
        mut items,
        mut summaries,
    } = listing;
    let limit = match call.input.get("Limit") {
        Json::Null => Some(PAGE_MAX),
        Json::Number(limit) => limit.as_u64().and_then(|limit| usize::try_from(limit).ok()),
        _ => None,
    };
    let limit = limit
        .filter(|limit| *limit > 0)
        .ok_or_else(|| invalid("Limit"))?
        .min(PAGE_MAX);
    let after = call
        .input
        .text("NextToken")
        .or_else(|| call.input.text(shape.start));
    items.retain(|item| position(item) > after.unwrap_or_default());
    items.sort_by(|one, other| position(one).cmp(position(other)));
    let last = (items.len() > limit).then(|| position(&items[limit - 1]).to_owned());
    items.truncate(limit);
    let mut output = json!({});
    let mut next = shape.next;
    if call.service == Service::Kinesis {
        summaries.retain(|summary| items.contains(&summary["StreamName"]));
        output = json!({ "StreamSummaries": summaries, shape.next: last.is_some() });
        next = "NextToken";
    }
    if let Some(last) = last {
        output[next] = last.into();
    }
    output[shape.items] = items.into();
    Ok(output)
}

/// Returns the names of all tables or streams in the account of `cx`.
pub async fn all_names(
    app: &dyn ProxyHost,
    cx: &Context,
    service: Service,
) -> Result<Vec<String>, ApiError> {
    let operation = if service == Service::Kinesis {
        "ListStreams"
    } else {
        "ListTables"
    };
    let (call, namespace) = (
        JsonCall::new(service, operation, Json::Null),
        Namespace::new(app, cx),
    );
    let shape = shape(&call).ok_or_else(|| invalid("Service"))?;
    let listing = read(&namespace, &call, &shape).await?;
    let listing = listing.map_err(|(_, error)| {
        ApiError::service_unavailable(format!("{operation} failed: {error}"))
    })?;
    let names = namespace.client_names();
    Ok(listing
        .items
        .iter()
        .map(|item| names.text(position(item)))
        .collect())
}
