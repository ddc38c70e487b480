//! Calls from services of this cluster to external servers. Clients' own requests are forwarded by
//! `http/proxy.rs`.

use bytes::Bytes;
use hearth_aws_client::{Body, Service};
use hearth_aws_protocol::ApiError;
use hearth_aws_protocol::sigv4::{self, CONTENT_SHA256, digest};
use hearth_cloudtrail::ApiCall;
use hearth_kit::{Admission, CallError, Context, Identity, ServiceCall};
use hearth_node::credentials::{Session, SessionOwner};
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt as _, Limited};
use serde_json::{Map, Value};

use crate::app::App;
use crate::platform::audited_call;
use crate::proxy::{json, s3};
use crate::{buckets, proxy};

/// The response size limit, in bytes. It leaves ample room for a CloudFormation template, which has
/// up to 1 MB.
const RESPONSE_MAX_BYTES: usize = 32 << 20;
/// The lifetime of the credentials with which a service signs one request as a role.
const SIGNING_SESSION_MS: u64 = 60_000;

/// Calls an operation of an external service, with the permissions of the caller.
pub(crate) async fn call_external(
    app: &App,
    cx: &Context,
    admission: &Admission,
    call: ServiceCall<'_>,
) -> Result<Map<String, Value>, CallError> {
    let known =
        proxy::service_by_name(call.service).and_then(|(_, service)| json::protocol(service));
    let Some((content_type, [prefix, ..])) = known else {
        let text = format!("Hearth does not have the service {}.", call.service);
        return Err(CallError::new("NotImplemented", text, 501));
    };
    let body = Bytes::from(Value::Object(call.input).to_string());
    let target = format!("{prefix}.{}", call.operation);
    let request = Request::post("/")
        .header(CONTENT_TYPE, content_type)
        .header("x-amz-target", target)
        .body(body);
    let request =
        request.map_err(|error| CallError::new("InternalFailure", error.to_string(), 500))?;
    let response = send(app, cx, admission, call.service, request).await?;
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

/// Sends a request to an external service, signed with the operator's key.
pub(crate) async fn send(
    app: &App,
    cx: &Context,
    _admission: &Admission,
    service: &str,
    request: Request<Bytes>,
) -> Result<Response<Bytes>, CallError> {
    let Some((name, service)) = proxy::service_by_name(service) else {
        let text = format!("Hearth does not have the service {service}.");
        return Err(CallError::new("NotImplemented", text, 501));
    };
    let (parts, body) = request.into_parts();
    let audited = audited_request(cx, name, &parts, &body);
    let response = forward(app, &cx.within_call(), service, parts, body).await;
    if let Some(call) = audited {
        let status = response.as_ref().map_or_else(
            |failure| failure.status,
            |response| response.status().as_u16(),
        );
        app.record_call(&call, &cx.request.id, status);
    }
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

/// Starts the CloudTrail event of a request that changes a resource.
fn audited_request(
    cx: &Context,
    service: &'static str,
    parts: &Parts,
    body: &[u8],
) -> Option<Box<ApiCall>> {
    if service == "s3" {
        // Harmless: `forward` parses the request again and returns the error.
        let target = s3::S3Target::from_request(&mut parts.clone()).ok()?;
        let mut call = audited_call(cx, service, target.management_operation()?)?;
        call.parameters = serde_json::json!({ "bucketName": target.bucket });
        return Some(call);
    }
    let target = parts.headers.get("x-amz-target")?.to_str().ok()?;
    let mut call = audited_call(cx, service, target.rsplit_once('.')?.1)?;
    call.set_resource_names(body);
    Some(call)
}

async fn forward(
    app: &App,
    cx: &Context,
    service: Service,
    mut parts: Parts,
    body: Bytes,
) -> Result<Response<Bytes>, CallError> {
    let prefix = parts.extensions.get().copied();
    let response = if service == Service::S3 {
        let value = HeaderValue::try_from(hex::encode(digest(&body)));
        parts
            .headers
            .insert(CONTENT_SHA256, value.expect("a digest is ASCII"));
        let address = s3::S3Target::from_request(&mut parts)?;
        let address = Box::pin(buckets::authorize(app, cx, address, &mut parts)).await?;
        let request = Request::from_parts(parts, Body::from(body));
        Box::pin(buckets::send(app, cx, &address, request)).await?
    } else {
        Box::pin(json::send(app, cx, service, parts, body)).await?
    };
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
