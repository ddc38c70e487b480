//! WebSocket APIs: the routes `$connect` and `$disconnect`, and those of messages. Source:
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/apigateway-websocket-api-overview.html>
//!
//! - `connections` has the open connections, and the operations by which functions reach them.
//! - `event` is the function's input.
//! - `mapped` has the integrations with templates.

pub(crate) mod connections;
mod event;
pub(crate) mod mapped;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use hearth_apigateway_shared::access_log::{self, AccessLogs};
use hearth_aws_protocol::proxy::reply::ProxyResponse;
use hearth_core::usage::items::SOCKET_MESSAGES;
use hearth_kit::{Context, Message, Socket, WebSocketUpgrade};
use http::header::{SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use http::request::Parts;
use http::{Response, StatusCode};
use serde_json::{Value, json};

use self::connections::Connection;
use crate::documents::Stage;
use crate::front::address::RequestTarget;
use crate::front::asked::{ClientIdentity, RoutedRequest};
use crate::front::authorizer;
use crate::front::integration::call_function;
use crate::front::mapping::{expand, part_of_body};
use crate::front::{error_response, program_of};
use crate::program::{CompiledDeployment, Integration, Route, RouteAuthorization};
use crate::settings::StageView;

/// The maximum number of messages processed concurrently per connection. The limit is Hearth's own.
const AT_A_TIME: usize = 8;

/// Handles a request to a WebSocket API.
pub(crate) async fn serve(
    cx: &Context,
    address: RequestTarget,
    parts: Parts,
    body: Bytes,
) -> Response<Bytes> {
    if let Some(id) = connections::connection_id_from_path(&address.rest) {
        return connections::serve(cx, &address, &id, parts, body).await;
    }
    let Some((stage, program)) = program_of(cx, &address) else {
        return error_response(StatusCode::FORBIDDEN, "Forbidden");
    };
    let upgrade = parts.headers.get(UPGRADE);
    if !upgrade.is_some_and(|upgrade| upgrade.as_bytes().eq_ignore_ascii_case(b"websocket")) {
        return error_response(StatusCode::UPGRADE_REQUIRED, "Upgrade Required");
    }
    if !stage.admits("$connect", cx.platform.unix_ms()) {
        return error_response(StatusCode::TOO_MANY_REQUESTS, "Too Many Requests");
    }
    connect(cx, address, stage, program, parts, body).await
}

/// Runs the route `$connect`. The connection is open if the route allows it.
async fn connect(
    cx: &Context,
    address: RequestTarget,
    stage: Arc<StageView>,
    program: Arc<CompiledDeployment>,
    parts: Parts,
    body: Bytes,
) -> Response<Bytes> {
    let mut connection = Connection::new(cx, &address, &stage.name, &parts);
    let mut request = RoutedRequest {
        cx,
        parts,
        body,
        address,
        stage: &stage,
        route_key: "$connect",
        path_parameters: Default::default(),
        client: ClientIdentity::Unknown,
    };
    let mut accepted = Response::new(Bytes::new());
    if let Some(route) = program.find_by_key("$connect") {
        let identity = event::connect(&request, &connection);
        match authorizer::check_with(&request, route, Some(identity)).await {
            Ok(client) => request.client = client,
            Err(rejected) => return *rejected,
        }
        connection.authorizer = event::authorizer(&request.client);
        if let Some(integration) = &route.integration {
            let event = event::connect(&request, &connection);
            match run(cx, &connection, &stage, (route, integration), event).await {
                Ok(reply) if reply.head.status.is_success() => {
                    if let Some(protocol) = reply.head.headers.get(SEC_WEBSOCKET_PROTOCOL) {
                        let headers = accepted.headers_mut();
                        headers.insert(SEC_WEBSOCKET_PROTOCOL, protocol.clone());
                    }
                }
                Ok(reply) => {
                    let mut rejected = Response::new(reply.body);
                    *rejected.status_mut() = reply.head.status;
                    return rejected;
                }
                Err(IntegrationFailure) => {
                    return error_response(StatusCode::BAD_GATEWAY, "Internal server error");
                }
            }
        }
    }
    *accepted.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let talk =
        WebSocketUpgrade::new(move |cx, socket| Box::pin(serve_connection(cx, connection, socket)));
    accepted.extensions_mut().insert(talk);
    accepted
}

/// Counts a message for the bill.
fn count(cx: &Context, api: &str) {
    let api = format!("execute-api:{api}");
    cx.record_usage(cx.account(), SOCKET_MESSAGES, &api, 1);
}

/// Serves an open connection until it closes.
async fn serve_connection(cx: Context, connection: Connection, socket: Socket) {
    let Socket { incoming, outgoing } = socket;
    if !connections::open(&cx, &connection, outgoing.clone()).await {
        return;
    }
    let (cx, connection) = (&cx, &connection);
    let messages = incoming.for_each_concurrent(AT_A_TIME, |message| {
        let mut outgoing = outgoing.clone();
        async move {
            cx.part::<connections::Connections>()
                .touch(cx, &connection.id);
            if !matches!(message, Message::Close) {
                count(cx, &connection.api.id);
            }
            if let Some(response) = on_message(cx, connection, message).await {
                count(cx, &connection.api.id);
                // The client may have disconnected in the meantime.
                let _ = outgoing.send(response).await;
            }
        }
    });
    messages.await;
    connections::close(cx, connection).await;
    let current = current(cx, connection);
    let route = current
        .as_ref()
        .and_then(|(_, program)| program.find_by_key("$disconnect"));
    if let (Some((stage, _)), Some(route)) = (&current, route)
        && let Some(integration) = &route.integration
    {
        let event = event::disconnect(cx, connection);
        // "API Gateway makes its best effort to deliver the $disconnect event".
        let _ = run(cx, connection, stage, (route, integration), event).await;
    }
}

/// Returns the stage of a connection as it is now.
fn current(
    cx: &Context,
    connection: &Connection,
) -> Option<(Arc<StageView>, Arc<CompiledDeployment>)> {
    let (api, stage) = (&connection.api.id, &connection.stage);
    let stage = cx.watched::<Stage>(&format!("{api}/{stage}"))?;
    let program = format!("{api}/{}", stage.deployment);
    Some((stage, cx.watched::<crate::documents::Deployment>(&program)?))
}

/// Runs the route of a message. Returns the message for the client, if there is one.
async fn on_message(cx: &Context, connection: &Connection, message: Message) -> Option<Message> {
    let (body, is_binary) = match message {
        Message::Text(text) => (Bytes::from(text), false),
        Message::Binary(bytes) => (bytes, true),
        Message::Close => return None,
    };
    let request_id = cx.uuid();
    let rejected = |text: &str| {
        let rejected = json!({
            "message": text, "connectionId": connection.id, "requestId": request_id,
        });
        Some(Message::Text(rejected.to_string()))
    };
    let (stage, program) = current(cx, connection)?;
    let key = expand(&connection.api.selection, |name| {
        part_of_body(&body, name.strip_prefix("request.body.")?)
    });
    let Some(key) = key else {
        return rejected("Internal server error");
    };
    let own = |key: &str| !["$connect", "$disconnect"].contains(&key);
    let named = program.find_by_key(&key).filter(|route| own(&route.key));
    let route = named.or_else(|| program.find_by_key("$default"));
    // Only `$connect` can authorize a client. Earlier releases stored authorizers for other routes
    // too.
    let Some(route) = route.filter(|route| matches!(route.access, RouteAuthorization::Open)) else {
        return rejected("Forbidden");
    };
    if !stage.admits(&route.key, cx.platform.unix_ms()) {
        return rejected("Too Many Requests");
    }
    let Some(integration) = &route.integration else {
        return rejected("Internal server error");
    };
    let event = event::message(cx, connection, &route.key, &request_id, &body, is_binary);
    match run(cx, connection, &stage, (route, integration), event).await {
        Err(IntegrationFailure) => rejected("Internal server error"),
        Ok(reply) if route.has_response && !reply.body.is_empty() => {
            let text = String::from_utf8(reply.body.to_vec());
            Some(text.map_or_else(|_| Message::Binary(reply.body), Message::Text))
        }
        Ok(_) => None,
    }
}

/// The failure of an integration. The client learns nothing else about it.
struct IntegrationFailure;

/// Runs the integration of a route, and writes a line to the access log of the stage.
async fn run(
    cx: &Context,
    connection: &Connection,
    stage: &StageView,
    route: (&Route, &Integration),
    event: Value,
) -> Result<ProxyResponse, IntegrationFailure> {
    let log = stage.access_log.as_ref();
    let log = log.map(|log| (log, event["requestContext"].clone()));
    let answered = ask(cx, connection, stage, route, event).await;
    if let Some(((destination, format), mut context)) = log {
        let status = answered
            .as_ref()
            .map_or(500, |reply| reply.head.status.as_u16());
        context["status"] = status.into();
        let line = access_log::line(format, |name| access_log::member(&context, name));
        let stream = format!("{}/{}", connection.api.id, stage.name);
        cx.part::<AccessLogs>()
            .add(cx, destination, &stream, None, line);
    }
    answered
}

async fn ask(
    cx: &Context,
    connection: &Connection,
    stage: &StageView,
    (route, integration): (&Route, &Integration),
    event: Value,
) -> Result<ProxyResponse, IntegrationFailure> {
    let variable = |name: &str| {
        let name = name.strip_prefix("stageVariables.")?;
        stage.variables.get(name).cloned()
    };
    let uri = expand(&integration.uri, variable).ok_or(IntegrationFailure)?;
    let place = format!("{}/{}/{}", connection.api.id, connection.stage, route.key);
    let source_arn = cx.arn("execute-api", &place);
    if let Some(mapped) = &integration.mapped {
        let variables = stage.variables.iter();
        let message = mapped::Message {
            cx,
            api: &connection.api.id,
            source_arn,
            event: &event,
            variables: variables
                .map(|(name, value)| (name.clone(), value.as_str().into()))
                .collect(),
        };
        let answered = message.call_endpoint(integration, uri, mapped).await;
        return answered.ok_or(IntegrationFailure);
    }
    if integration.kind == "HTTP_PROXY" {
        let body = event["body"].as_str().unwrap_or_default().to_owned();
        let method = match integration.method.as_str() {
            "" | "ANY" => "POST",
            method => method,
        };
        let request = http::Request::builder().method(method).uri(uri);
        let request = request.header("connectionid", &connection.id);
        let request = request
            .body(Bytes::from(body))
            .map_err(|_| IntegrationFailure)?;
        let response = cx
            .platform
            .fetch(request)
            .await
            .map_err(|_| IntegrationFailure)?;
        let mut reply = ProxyResponse::plain(response.body().clone());
        reply.head.status = response.status();
        return Ok(reply);
    }
    let credentials = integration.credentials.as_deref();
    let payload = call_function(
        cx,
        (&uri, credentials),
        &source_arn,
        event.to_string().into(),
    );
    let payload = payload.await.ok_or(IntegrationFailure)?;
    ProxyResponse::from_payload_v1(&payload, "application/json").map_err(|_| IntegrationFailure)
}
