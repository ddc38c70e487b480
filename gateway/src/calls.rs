//! Calls from other services to the storage and to external servers. They are authorized and
//! executed like the requests of clients in `http/proxy.rs`, but they have no signature.

use bytes::Bytes;
use hearth_aws_client::{Body, Service};
use hearth_aws_protocol::ApiError;
use hearth_aws_protocol::sigv4::{self, CONTENT_SHA256, digest};
use hearth_cloudtrail::ApiCall;
use hearth_kit::{Admission, CallError, Context, Identity, ResponsePrefix, ServiceCall};
use hearth_node::credentials::{Session, SessionOwner};
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt as _, Limited};
use serde_json::{Map, Value};

use crate::app::App;
use crate::platform::audited_call;
use crate::proxy::json::JsonRequest;
use crate::proxy::s3::S3Target;
use crate::{buckets, proxy};

/// The response size limit, in bytes. It leaves ample room for a CloudFormation template, which has
/// up to 1 MB.
const RESPONSE_MAX_BYTES: usize = 32 << 20;
/// The lifetime of the credentials with which a service signs one request as a role.
const SIGNING_SESSION_MS: u64 = 60_000;

/// Calls an operation of DynamoDB, Kinesis or an external SQS, with the permissions of the caller.
pub(crate) async fn call_external(
    app: &App,
    cx: &Context,
    _admission: &Admission,
    call: ServiceCall<'_>,
) -> Result<Map<String, Value>, CallError> {
    let known = proxy::service_by_name(call.service).filter(|(_, one)| *one != Service::S3);
    let (name, service) = known.ok_or_else(|| unknown_service(call.service))?;
    let mut audited = audited_call(cx, name, call.operation);
    let sending = async {
        let cx = &cx.within_call();
        let request = JsonRequest::from_members(app, cx, service, call.operation, call.input)?;
        if let Some(audited) = &mut audited {
            audited.set_resource_names(|member| request.text(member));
        }
        read_response(Box::pin(request.send(app, cx)).await?, None).await
    };
    let response = sending.await;
    record(app, cx, audited, &response);

    let response = response?;
    let (status, body) = (response.status(), response.into_body());
    let members: Map<String, Value> = match serde_json::from_slice(&body) {
        Ok(members) => members,
        // Harmless: an operation without output has no body, and an error's status is enough.
        Err(_) if body.is_empty() || !status.is_success() => Map::new(),
        Err(_) => {
            let text = format!("The response to {} is not a JSON object.", call.operation);
            return Err(CallError::new("InternalFailure", text, 500));
        }
    };
    if status.is_success() {
        return Ok(members);
    }
    let text = |names: [&str; 2]| {
        let found = names.iter().find_map(|name| members.get(*name)?.as_str());
        found.unwrap_or_default()
    };
    // Older servers prefix the error code with its namespace and `#`, so strip that prefix.
    let code = text(["__type", "code"]);
    let code = code.rsplit('#').next().unwrap_or_default();
    Err(CallError::new(
        code,
        text(["message", "Message"]),
        status.as_u16(),
    ))
}

fn unknown_service(name: &str) -> CallError {
    let text = format!("Hearth does not have the service {name}.");
    CallError::new("NotImplemented", text, 501)
}

/// Sends a request to S3, with the permissions of the caller.
pub(crate) async fn send(
    app: &App,
    cx: &Context,
    _admission: &Admission,
    service: &str,
    request: Request<Bytes>,
) -> Result<Response<Bytes>, CallError> {
    if service != "s3" {
        return Err(unknown_service(service));
    }
    let (mut parts, body) = request.into_parts();
    let target = S3Target::from_request(&mut parts)?;
    let operation = target.management_operation();
    let mut audited = operation.and_then(|operation| audited_call(cx, "s3", operation));
    if let Some(call) = &mut audited {
        call.parameters = serde_json::json!({ "bucketName": target.bucket });
    }

    let sending = async {
        let (cx, prefix) = (&cx.within_call(), parts.extensions.get().copied());
        let value = HeaderValue::try_from(hex::encode(digest(&body)));
        let value = value.expect("a digest is ASCII");
        parts.headers.insert(CONTENT_SHA256, value);
        let target = Box::pin(buckets::authorize(app, cx, target, &mut parts)).await?;
        let request = Request::from_parts(parts, Body::from(body));
        let response = Box::pin(buckets::send(app, cx, &target, request)).await?;
        read_response(response, prefix).await
    };
    let response = sending.await;
    record(app, cx, audited, &response);
    response
}

/// Signs a request with a session of the context's role that expires with the request.
pub(crate) fn sign(
    app: &App,
    cx: &Context,
    service: &str,
    request: &mut Request<Bytes>,
) -> Result<(), ApiError> {
    let failed = || ApiError::internal_failure("The request cannot be signed.");
    let Identity::Role {
        name,
        id,
        session,
        policies: None,
        ..
    } = cx.caller.identity.clone()
    else {
        return Err(failed());
    };
    let owner = SessionOwner::Role {
        name,
        id,
        session,
        policy: None,
        arns: Vec::new(),
        attributes: Value::Null,
    };
    let (now_ms, vault, random) = (
        cx.platform.unix_ms(),
        &app.iam.vaults.sessions,
        &app.node_env.random,
    );
    let issued = Session::issue(
        cx.account().to_string(),
        owner,
        None,
        now_ms,
        now_ms + SIGNING_SESSION_MS,
        vault,
        random,
    );
    let issued = issued.ok_or_else(failed)?;
    let signer = sigv4::Signer {
        access_key_id: &issued.access_key_id,
        secret: &sigv4::SecretKey::new(&*issued.secret),
        session_token: Some(&issued.token),
        region: &cx.region,
        service,
    };
    let (mut parts, body) = std::mem::take(request).into_parts();
    sigv4::sign(&mut parts, &body, signer, cx.now().0)
        .map_err(|error| failed().with_source(error))?;
    *request = Request::from_parts(parts, body);
    Ok(())
}

/// Completes the CloudTrail event of a call, if it has one.
fn record(
    app: &App,
    cx: &Context,
    audited: Option<Box<ApiCall>>,
    response: &Result<Response<Bytes>, CallError>,
) {
    if let Some(call) = audited {
        let status = response.as_ref().map_or_else(
            |failure| failure.status,
            |response| response.status().as_u16(),
        );
        app.record_call(&call, &cx.request.id, status);
    }
}

/// Reads the body of a response, or only its start.
async fn read_response(
    response: Response<Body>,
    prefix: Option<ResponsePrefix>,
) -> Result<Response<Bytes>, CallError> {
    let (parts, body) = response.into_parts();
    let body = Limited::new(body, RESPONSE_MAX_BYTES);
    let read = match prefix {
        Some(prefix) => crate::web::read_prefix(body, prefix).await,
        None => body.collect().await.map(|read| read.to_bytes()),
    };
    let read =
        read.map_err(|error| CallError::new("ServiceUnavailable", error.to_string(), 503))?;
    Ok(Response::from_parts(parts, read))
}
