//! The events that functions get for requests to HTTP APIs, in the payload formats 2.0 and 1.0.
//! Source: <https://docs.aws.amazon.com/apigateway/latest/developerguide/http-api-develop-integrations-lambda.html>

use std::collections::BTreeMap;

use hearth_aws_protocol::proxy::request::{self, Connection};
use hearth_kit::Signer;
use http::header::COOKIE;
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};

use super::asked::{Asked, Client};

/// Builds the event in the given payload format.
pub(crate) fn document(asked: &Asked<'_>, is_new: bool) -> Value {
    let (body, is_base64) = request::body(&asked.parts.headers, &asked.body);
    let mut event = match is_new {
        true => new(asked),
        false => old(asked),
    };
    event["body"] = json!(body);
    event["isBase64Encoded"] = is_base64.into();
    if is_new {
        without_nulls(&mut event);
    }
    event
}

/// Removes the null members that format 2.0 omits.
pub(crate) fn without_nulls(event: &mut Value) {
    if let Value::Object(members) = event {
        members.retain(|_, value| !value.is_null());
    }
}

/// Returns a map, or null instead of an empty one.
fn filled(map: &BTreeMap<String, String>) -> Value {
    match map.is_empty() {
        true => Value::Null,
        false => json!(map),
    }
}

fn headers<'a>(asked: &'a Asked<'_>, hidden: &[http::HeaderName]) -> BTreeMap<&'a str, String> {
    let connection = Connection {
        domain: &asked.address.domain,
        port: asked.address.port,
        source: asked.source(),
    };
    request::headers(&asked.parts.headers, connection, hidden)
}

/// Returns the members of format 2.0 that authorizer events share.
pub(crate) fn new(asked: &Asked<'_>) -> Value {
    let query = asked.parts.uri.query().unwrap_or_default();
    let cookies = request::cookies(&asked.parts.headers);
    let now = asked.cx.platform.unix_ms();
    let mut context = json!({
        "accountId": asked.address.account,
        "apiId": asked.address.api.id,
        "authorizer": authorizer(&asked.client),
        "domainName": asked.address.domain,
        "domainPrefix": asked.domain_prefix(),
        "http": {
            "method": asked.parts.method.as_str(),
            "path": asked.path(),
            "protocol": request::protocol(asked.parts.version),
            "sourceIp": asked.source(),
            "userAgent": asked.user_agent(),
        },
        "requestId": asked.cx.asked.id,
        "routeKey": asked.route_key,
        "stage": asked.stage.name,
        "time": request::written(now),
        "timeEpoch": now,
    });
    without_nulls(&mut context);
    json!({
        "version": "2.0",
        "routeKey": asked.route_key,
        "rawPath": asked.path(),
        "rawQueryString": query,
        "cookies": (!cookies.is_empty()).then_some(cookies),
        "headers": headers(asked, &[COOKIE]),
        "queryStringParameters": filled(&request::parameters(query)),
        "requestContext": context,
        "pathParameters": filled(&asked.path_parameters),
        "stageVariables": filled(&asked.stage.variables),
    })
}

fn authorizer(client: &Client) -> Value {
    match client {
        Client::Unknown => Value::Null,
        Client::Jwt { claims, scopes } => {
            let scopes = (!scopes.is_empty()).then_some(scopes);
            json!({"jwt": {"claims": claims, "scopes": scopes}})
        }
        Client::Function { context, .. } => json!({"lambda": context}),
        Client::Signer(signer) => json!({"iam": iam(signer)}),
    }
}

fn iam(signer: &Signer) -> Value {
    let caller = &signer.caller;
    json!({
        "accessKey": signer.access_key_id,
        "accountId": caller.account,
        "callerId": caller.user_id(),
        "cognitoIdentity": null,
        "principalOrgId": null,
        "userArn": caller.arn(),
        "userId": caller.user_id(),
    })
}

/// Returns the values of a query by their names.
fn queries(query: &str) -> BTreeMap<String, Vec<String>> {
    let decoded = |text: &str| {
        let spaced = text.replace('+', " ");
        percent_decode_str(&spaced).decode_utf8_lossy().into_owned()
    };
    let mut found: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        found.entry(decoded(name)).or_default().push(decoded(value));
    }
    found
}

/// Returns the last value of each list, and the lists. Both are null if there are none.
fn both(lists: BTreeMap<String, Vec<String>>) -> (Value, Value) {
    if lists.is_empty() {
        return (Value::Null, Value::Null);
    }
    let last = lists
        .iter()
        .map(|(name, values)| (name.clone(), json!(values.last())));
    (last.collect::<Map<_, _>>().into(), json!(lists))
}

/// Returns the members of format 1.0.
pub(crate) fn old(asked: &Asked<'_>) -> Value {
    let sent = &asked.parts.headers;
    let all = headers(asked, &[]);
    let lists = all.into_iter().map(|(name, joined)| {
        let values = sent.get_all(name).into_iter();
        let values: Vec<_> = values
            .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
            .collect();
        // The gateway itself adds some headers.
        let is_added = values.len() < 2;
        (
            name.to_owned(),
            if is_added { vec![joined] } else { values },
        )
    });
    let (single, multiple) = both(lists.collect());
    let (query, queries) = both(queries(asked.parts.uri.query().unwrap_or_default()));
    let resource = asked
        .route_key
        .split_once(' ')
        .map_or(asked.route_key, |(_, path)| path);
    json!({
        "version": "1.0",
        "resource": resource,
        "path": asked.path(),
        "httpMethod": asked.parts.method.as_str(),
        "headers": single,
        "multiValueHeaders": multiple,
        "queryStringParameters": query,
        "multiValueQueryStringParameters": queries,
        "requestContext": old_context(asked, resource),
        "pathParameters": filled(&asked.path_parameters),
        "stageVariables": filled(&asked.stage.variables),
    })
}

fn old_context(asked: &Asked<'_>, resource: &str) -> Value {
    let now = asked.cx.platform.unix_ms();
    let signer = match &asked.client {
        Client::Signer(signer) => Some(signer),
        _ => None,
    };
    let authorizer = match &asked.client {
        Client::Jwt { claims, scopes } => json!({"claims": claims, "scopes": scopes}),
        Client::Function { principal, context } => {
            let mut context = context.clone();
            if let Some(principal) = principal {
                context.insert("principalId".to_owned(), principal.clone().into());
            }
            context.into()
        }
        Client::Signer(_) | Client::Unknown => json!({}),
    };
    json!({
        "accountId": asked.address.account,
        "apiId": asked.address.api.id,
        "authorizer": authorizer,
        "domainName": asked.address.domain,
        "domainPrefix": asked.domain_prefix(),
        "extendedRequestId": asked.cx.asked.id,
        "httpMethod": asked.parts.method.as_str(),
        "identity": {
            "accessKey": signer.map(|signer| &signer.access_key_id),
            "accountId": signer.map(|signer| &signer.caller.account),
            "caller": signer.map(|signer| signer.caller.user_id()),
            "cognitoAmr": null,
            "cognitoAuthenticationProvider": null,
            "cognitoAuthenticationType": null,
            "cognitoIdentityId": null,
            "cognitoIdentityPoolId": null,
            "principalOrgId": null,
            "sourceIp": asked.source(),
            "user": signer.map(|signer| signer.caller.user_id()),
            "userAgent": asked.user_agent(),
            "userArn": signer.map(|signer| signer.caller.arn()),
        },
        "path": asked.path(),
        "protocol": request::protocol(asked.parts.version),
        "requestId": asked.cx.asked.id,
        "requestTime": request::written(now),
        "requestTimeEpoch": now,
        "resourceId": asked.route_key,
        "resourcePath": resource,
        "stage": asked.stage.name,
    })
}
