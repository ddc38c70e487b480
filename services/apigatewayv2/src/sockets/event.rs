//! The events that functions receive from WebSocket APIs. Source:
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/apigateway-websocket-api-mapping-template-reference.html>

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_aws_protocol::proxy::request;
use hearth_kit::Context;
use serde_json::{Map, Value, json};

use super::connections::Connection;
use crate::frontend::event;
use crate::frontend::request::{ClientIdentity, RoutedRequest};

/// Returns the members of the context that all events have.
fn context(
    cx: &Context,
    connection: &Connection,
    key: &str,
    kind: &str,
    request_id: &str,
) -> Value {
    let now = cx.platform.unix_ms();
    let mut context = json!({
        "routeKey": key,
        "authorizer": connection.authorizer,
        "eventType": kind,
        "extendedRequestId": request_id,
        "requestTime": request::format_request_time(now),
        "messageDirection": "IN",
        "stage": connection.stage,
        "connectedAt": connection.connected_ms,
        "requestTimeEpoch": now,
        "identity": {"sourceIp": connection.source, "userAgent": connection.user_agent},
        "requestId": request_id,
        "domainName": connection.domain,
        "connectionId": connection.id,
        "apiId": connection.api.id,
    });
    event::without_nulls(&mut context);
    context
}

/// Returns the event of `$connect`, with the headers and the query of the request.
pub(super) fn connect(request: &RoutedRequest<'_>, connection: &Connection) -> Value {
    let mut event = event::payload_v1(request);
    let id = &request.cx.request.id;
    event["requestContext"] = context(request.cx, connection, "$connect", "CONNECT", id);
    event["isBase64Encoded"] = false.into();
    if let Value::Object(members) = &mut event {
        for name in [
            "version",
            "resource",
            "path",
            "httpMethod",
            "pathParameters",
        ] {
            members.remove(name);
        }
    }
    event::without_nulls(&mut event);
    event
}

/// Returns the event of a message.
pub(super) fn message(
    cx: &Context,
    connection: &Connection,
    key: &str,
    request_id: &str,
    body: &[u8],
    is_binary: bool,
) -> Value {
    let mut context = context(cx, connection, key, "MESSAGE", request_id);
    context["messageId"] = request_id.into();
    let body = if is_binary {
        STANDARD.encode(body)
    } else {
        String::from_utf8_lossy(body).into_owned()
    };
    json!({"requestContext": context, "body": body, "isBase64Encoded": is_binary})
}

/// Returns the event of `$disconnect`.
pub(super) fn disconnect(cx: &Context, connection: &Connection) -> Value {
    let mut context = context(cx, connection, "$disconnect", "DISCONNECT", &cx.uuid());
    context["disconnectStatusCode"] = 1005.into();
    context["disconnectReason"] = "".into();
    let headers = json!({"Host": connection.domain, "x-api-key": "", "x-restapi": ""});
    let lists = json!({"Host": [connection.domain], "x-api-key": [""], "x-restapi": [""]});
    json!({
        "headers": headers, "multiValueHeaders": lists, "requestContext": context,
        "isBase64Encoded": false,
    })
}

/// Returns the authorizer data included in all events of a connection.
pub(super) fn authorizer(client: &ClientIdentity) -> Option<Map<String, Value>> {
    let ClientIdentity::Function { principal, context } = client else {
        return None;
    };
    let mut context = context.clone();
    if let Some(principal) = principal {
        context.insert("principalId".to_owned(), principal.clone().into());
    }
    Some(context)
}
