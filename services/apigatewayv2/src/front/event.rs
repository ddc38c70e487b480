//! The events that functions get for requests to HTTP APIs, in the payload formats 2.0 and 1.0.
//! Source: <https://docs.aws.amazon.com/apigateway/latest/developerguide/http-api-develop-integrations-lambda.html>

use std::collections::BTreeMap;

use hearth_aws_protocol::proxy::request::{self, Connection};
use hearth_kit::Signer;
use http::header::COOKIE;
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};

use super::asked::{ClientIdentity, RoutedRequest};

/// Builds the event in the given payload format.
pub(crate) fn document(asked: &RoutedRequest<'_>, is_new: bool) -> Value {
    let (body, is_base64) = request::body(&asked.parts.headers, &asked.body);
    let mut event = if is_new {
        payload_v2(asked)
    } else {
        payload_v1(asked)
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
fn null_if_empty(map: &BTreeMap<String, String>) -> Value {
    if map.is_empty() {
        Value::Null
    } else {
        json!(map)
    }
}

fn headers<'a>(
    asked: &'a RoutedRequest<'_>,
    hidden: &[http::HeaderName],
) -> BTreeMap<&'a str, String> {
    let connection = Connection {
        domain: &asked.address.domain,
        port: asked.address.port,
        source: asked.source(),
    };
    request::headers(&asked.parts.headers, connection, hidden)
}

/// Returns the members of format 2.0 that authorizer events share.
pub(crate) fn payload_v2(asked: &RoutedRequest<'_>) -> Value {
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
        "time": request::format_request_time(now),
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
        "queryStringParameters": null_if_empty(&request::parameters(query)),
        "requestContext": context,
        "pathParameters": null_if_empty(&asked.path_parameters),
        "stageVariables": null_if_empty(&asked.stage.variables),
    })
}

fn authorizer(client: &ClientIdentity) -> Value {
    match client {
        ClientIdentity::Unknown => Value::Null,
        ClientIdentity::Jwt { claims, scopes } => {
            let scopes = (!scopes.is_empty()).then_some(scopes);
            json!({"jwt": {"claims": claims, "scopes": scopes}})
        }
        ClientIdentity::Function { context, .. } => json!({"lambda": context}),
        ClientIdentity::Signer(signer) => json!({"iam": iam(signer)}),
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
fn single_and_multi_values(lists: BTreeMap<String, Vec<String>>) -> (Value, Value) {
    if lists.is_empty() {
        return (Value::Null, Value::Null);
    }
    let last = lists
        .iter()
        .map(|(name, values)| (name.clone(), json!(values.last())));
    (last.collect::<Map<_, _>>().into(), json!(lists))
}

/// Returns the members of format 1.0.
pub(crate) fn payload_v1(request: &RoutedRequest<'_>) -> Value {
    let sent = &request.parts.headers;
    let all = headers(request, &[]);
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
    let (single, multiple) = single_and_multi_values(lists.collect());
    let (query, queries) =
        single_and_multi_values(queries(request.parts.uri.query().unwrap_or_default()));
    let resource = request
        .route_key
        .split_once(' ')
        .map_or(request.route_key, |(_, path)| path);
    json!({
        "version": "1.0",
        "resource": resource,
        "path": request.path(),
        "httpMethod": request.parts.method.as_str(),
        "headers": single,
        "multiValueHeaders": multiple,
        "queryStringParameters": query,
        "multiValueQueryStringParameters": queries,
        "requestContext": old_context(request, resource),
        "pathParameters": null_if_empty(&request.path_parameters),
        "stageVariables": null_if_empty(&request.stage.variables),
    })
}

fn old_context(asked: &RoutedRequest<'_>, resource: &str) -> Value {
    let now = asked.cx.platform.unix_ms();
    let signer = match &asked.client {
        ClientIdentity::Signer(signer) => Some(signer),
        _ => None,
    };
    let authorizer = match &asked.client {
        ClientIdentity::Jwt { claims, scopes } => json!({"claims": claims, "scopes": scopes}),
        ClientIdentity::Function { principal, context } => {
            let mut context = context.clone();
            if let Some(principal) = principal {
                context.insert("principalId".to_owned(), principal.clone().into());
            }
            context.into()
        }
        ClientIdentity::Signer(_) | ClientIdentity::Unknown => json!({}),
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
        "requestTime": request::format_request_time(now),
        "requestTimeEpoch": now,
        "resourceId": asked.route_key,
        "resourcePath": resource,
        "stage": asked.stage.name,
    })
}
