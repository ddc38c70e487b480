//! Requests to the storage and to external servers: verify the signature, authorize, and pass on.
//! Bodies to and from S3 are streamed. The rules are in `crate::proxy`.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context as Polled, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hearth_aws_client::{Body, Service};
use hearth_aws_protocol::ApiError;
use hearth_aws_protocol::other_service::UnmodeledService;
use hearth_aws_protocol::protocol::set_request_id;
use hearth_aws_protocol::sigv4::{CONTENT_SHA256, StreamedBody, UNSIGNED_PAYLOAD};
use hearth_core::hosts::{Host, ResourceKind};
use hearth_core::names::host_name;
use hearth_kit::{BodyLimit, Context, RequestInfo};
use http::header::{CONNECTION, CONTENT_LENGTH, EXPECT, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Either};
use hyper::body::{Body as _, Frame, Incoming};

use super::audit::AuditRecord;
use super::handler::{Client, HandledResponse, full};
use super::public::form::{self, FormRequest};
use super::public::{self, AnonymousClient, website};
use super::signed::Signer;
use super::signed::{self, SignedRequestRejection};
use super::{body, hosts, origin, services};
use crate::app::App;
use crate::buckets::{self, AuthorizedS3Target, CrossOriginRequest};
use crate::proxy::bucket_tags::{ControlRequest, is_control_request};
use crate::proxy::chunked::{ChunkedUpload, incomplete_body};
use crate::proxy::json::JsonRequest;
use crate::proxy::s3;
use crate::proxy::website::PageRequest;
use crate::{platform, proxy};

/// The largest body of a request with JSON. `BatchWriteItem` has up to 16 MB.
const JSON_MAX_BYTES: usize = 17 << 20;
/// The largest body of a request to S3 Control, which has at most 50 tags.
const CONTROL_MAX_BYTES: usize = 256 << 10;
/// The time for the last chunk and the trailer of an empty object.
const EMPTY_UPLOAD_TIMEOUT: Duration = Duration::from_secs(20);
/// The header with the region of a bucket.
const BUCKET_REGION: HeaderName = HeaderName::from_static("x-amz-bucket-region");

/// The external server that a request is for.
#[derive(Debug)]
pub(super) struct ProxyTarget {
    /// The service's name in SigV4 credential scopes.
    name: &'static str,
    service: Service,
    /// The service's protocol, which determines the format of error responses.
    protocol: UnmodeledService,
}

/// The name of all proxied operations in metrics and the audit log.
pub(super) const OPERATION: &str = "PassedOn";

/// Returns the external server for a signed request.
///
/// # Errors
/// Returns `protocol` if the operator configured no server for the service.
pub(super) fn find_target(
    app: &App,
    parts: &Parts,
    protocol: UnmodeledService,
) -> Result<ProxyTarget, UnmodeledService> {
    let services = &app.lambda.events.services;
    match proxy::of(parts).filter(|(_, service)| services.has(*service)) {
        Some((name, service)) => Ok(ProxyTarget {
            name,
            service,
            protocol,
        }),
        None => Err(protocol),
    }
}

/// Returns S3 if a request without a signature names a bucket, by its host or its path.
pub(super) fn find_unsigned_s3(app: &App, parts: &Parts) -> Option<ProxyTarget> {
    let is_s3 = public::is_unsigned(parts)
        && app.lambda.events.services.has(Service::S3)
        && address(app, parts).is_ok_and(|address| public::is_bucket_name(&address.bucket));
    is_s3.then(|| ProxyTarget {
        name: "s3",
        service: Service::S3,
        protocol: UnmodeledService::s3(),
    })
}

/// Returns the bucket that a request's host stands for, and whether the host is its website.
fn bucket_host(app: &App, parts: &Parts) -> Option<(String, bool)> {
    let host = host_name(&origin::request_origin(parts));
    let Host::Resource(resource) = hosts::classify(app, &host) else {
        return None;
    };
    let is_website = resource.kind == ResourceKind::Website;
    (is_website || resource.kind == ResourceKind::Bucket)
        .then(|| (resource.id.to_owned(), is_website))
}

fn address(app: &App, parts: &Parts) -> Result<s3::S3Url, ApiError> {
    let bucket = bucket_host(app, parts).map(|(bucket, _)| bucket);
    s3::S3Url::from_request(parts, bucket.as_deref())
}

/// The head of a request to S3, with its parsed URL.
struct S3Head {
    parts: Parts,
    url: s3::S3Url,
}

/// Serves an unsigned request to a website or an upload form. Returns `None` for all others.
async fn browser_request(
    app: &Arc<App>,
    client: Client<'_>,
    S3Head {
        parts: head,
        url: address,
    }: &S3Head,
    body: &mut Incoming,
    request_info: &RequestInfo,
    audit: &mut AuditRecord,
) -> Option<Response<Body>> {
    let bucket = &address.bucket;
    let is_website = bucket_host(app, head).is_some_and(|(_, is_website)| is_website);
    if is_website && head.method != Method::OPTIONS {
        audit.operation = Some("Website");
        let visitor = AnonymousClient {
            source: client.source,
            head,
            bucket,
        };
        let cx = visitor.context(app, request_info.clone()).await;
        let cx = cx.and_then(|cx| client.admit(app, cx.account()).map(|()| cx));
        let request = PageRequest {
            origin: &request_info.origin,
            key: &address.key,
        };
        return Some(website::serve(app, cx, request, address, head).await);
    }
    let boundary = form::boundary(head).filter(|_| address.key.is_empty())?;
    audit.operation = Some("PostObject");
    let request = FormRequest {
        app,
        client,
        head,
        bucket,
        request_info: request_info.clone(),
    };
    let response = request.upload(boundary, body, audit).await;
    let mut response = response.unwrap_or_else(|error| {
        UnmodeledService::s3()
            .error_response(&error, &request_info.id)
            .map(Body::from)
    });
    if let Some(page) = CrossOriginRequest::new(head, bucket) {
        page.add_headers(&**app, response.headers_mut()).await;
    }
    Some(response)
}

/// Handles one request.
pub(super) async fn handle(
    app: &Arc<App>,
    target: ProxyTarget,
    client: Client<'_>,
    parts: Parts,
    mut body: Incoming,
    request_id: &str,
    audit: &mut AuditRecord,
) -> HandledResponse {
    let ProxyTarget {
        name,
        service,
        mut protocol,
    } = target;
    (audit.service, audit.operation) = (name, Some(OPERATION));
    let (mut reads_bucket, mut page) = (false, None);
    let passed = if service == Service::S3 && is_control_request(&parts) {
        protocol = UnmodeledService::named(&parts, name);
        Box::pin(serve_s3_control(
            app, client, &parts, &mut body, request_id, audit,
        ))
        .await
    } else if service == Service::S3 {
        match address(app, &parts) {
            Ok(url) => {
                let is_read = matches!(parts.method, Method::GET | Method::HEAD);
                reads_bucket = is_read && !url.bucket.is_empty() && url.key.is_empty();
                page = CrossOriginRequest::new(&parts, &url.bucket).map(Box::new);
                let head = S3Head { parts, url };
                forward_s3_request(app, client, head, body, request_id, audit).await
            }
            Err(error) => Err(Box::pin(reject_unread(error, client, &parts, &mut body)).await),
        }
    } else {
        let limit = || Ok(BodyLimit::new(JSON_MAX_BYTES));
        match signed::read(app, name, client, &parts, &mut body, limit).await {
            Ok(signed::AdmittedRequest {
                signer, body: sent, ..
            }) => {
                audit.set_caller(&signer.caller);
                begin_json_call(audit, &signer, &parts);
                let mut cx = platform::context(app, &signer.caller, RequestInfo::default());
                audit.observe(app, &mut cx, &parts);
                let reply = async {
                    let request = JsonRequest::parse(&**app, &cx, service, parts, sent).await?;
                    if let Some(call) = &mut audit.call {
                        call.set_resource_names(|member| request.text(member));
                    }
                    request.send(&**app, &cx).await
                };
                let reply = reply.await.map(|mut response| {
                    set_request_id(response.headers_mut(), request_id);
                    response
                });
                reply.map_err(|error| reject(error, false))
            }
            Err(reject) => Err(reject),
        }
    };
    let page = page.filter(|_| passed.is_err());
    let mut handled = match passed.inspect_err(|rejection| audit.set_error(&rejection.error)) {
        Ok(response) => HandledResponse {
            response: response.map(|body| Either::Right(tonic::body::Body::new(body))),
            must_close: false,
        },
        Err(SignedRequestRejection { error, must_close }) => HandledResponse {
            response: protocol.error_response(&error, request_id).map(full),
            must_close,
        },
    };
    if let Some(page) = page {
        Box::pin(page.add_headers(&**app, handled.response.headers_mut())).await;
    }
    if reads_bucket {
        add_bucket_region(&mut handled.response, &app.options.region);
    }
    handled
}

/// Adds the bucket's region, unless the server has named it. Rejections have it too, because tools
/// find the region with an unsigned `HeadBucket`.
fn add_bucket_region<B>(response: &mut Response<B>, region: &str) {
    // Harmless: the name of a region is ASCII.
    if let Ok(region) = HeaderValue::from_str(region)
        && response.status() != StatusCode::NOT_FOUND
    {
        response
            .headers_mut()
            .entry(BUCKET_REGION)
            .or_insert(region);
    }
}

async fn serve_s3_control(
    app: &Arc<App>,
    client: Client<'_>,
    parts: &Parts,
    body: &mut Incoming,
    request_id: &str,
    audit: &mut AuditRecord,
) -> Result<Response<Body>, SignedRequestRejection> {
    let limit = || Ok(BodyLimit::new(CONTROL_MAX_BYTES));
    let signed::AdmittedRequest {
        signer, body: sent, ..
    } = signed::read(app, "s3", client, parts, body, limit).await?;
    audit.set_caller(&signer.caller);
    let request = ControlRequest::parse(parts, &sent).map_err(|error| reject(error, false))?;
    audit.begin_call(&signer, request.name(), parts);
    if let Some(call) = &mut audit.call {
        call.parameters = serde_json::json!({ "bucketName": request.bucket });
    }
    let request_info = services::request_info(request_id, parts);
    let mut cx = platform::context(app, &signer.caller, request_info);
    audit.observe(app, &mut cx, parts);
    let response = request.send(&**app, &cx, parts).await;
    response.map_err(|error| reject(error, false))
}

/// Starts the CloudTrail event of a request to DynamoDB, Kinesis or SQS.
fn begin_json_call(audit: &mut AuditRecord, signer: &Signer, parts: &Parts) {
    let target = parts
        .headers
        .get("x-amz-target")
        .and_then(|target| target.to_str().ok());
    if let Some((_, operation)) = target.and_then(|target| target.rsplit_once('.')) {
        audit.begin_call(signer, operation, parts);
    }
}

fn reject(error: ApiError, must_close: bool) -> SignedRequestRejection {
    SignedRequestRejection { error, must_close }
}

/// Rejects a request whose body has not been read.
async fn reject_unread(
    error: ApiError,
    client: Client<'_>,
    parts: &Parts,
    body: &mut Incoming,
) -> SignedRequestRejection {
    let is_read = !parts.headers.contains_key(EXPECT) && body::drain(body, client.slot).await;
    reject(error, !is_read)
}

/// Forwards a request to S3 while its body arrives.
async fn forward_s3_request(
    app: &Arc<App>,
    client: Client<'_>,
    head: S3Head,
    mut body: Incoming,
    request_id: &str,
    audit: &mut AuditRecord,
) -> Result<Response<Body>, SignedRequestRejection> {
    let request_info = services::request_info(request_id, &head.parts);
    if public::is_unsigned(&head.parts)
        && let Some(mut response) = Box::pin(browser_request(
            app,
            client,
            &head,
            &mut body,
            &request_info,
            audit,
        ))
        .await
    {
        if !body::drain(&mut body, client.slot).await {
            response
                .headers_mut()
                .insert(CONNECTION, HeaderValue::from_static("close"));
        }
        return Ok(response);
    }
    let S3Head { mut parts, url } = head;
    // A CORS preflight needs no signature, because browsers cannot sign it.
    if parts.method == Method::OPTIONS {
        let must_close = !body.is_end_stream();
        let responding =
            async { buckets::preflight(&**app, &url.resolve(&mut parts)?, parts).await };
        return Box::pin(responding)
            .await
            .map_err(|error| reject(error, must_close));
    }

    let prepared = prepare(app, client, url, &mut parts, request_info, audit).await;
    let (streamed, cx, target) = match prepared {
        Ok(prepared) => prepared,
        Err(error) => return Err(Box::pin(reject_unread(error, client, &parts, &mut body)).await),
    };
    let chunks = start_upload(streamed, &mut parts).map_err(|error| reject(error, true))?;
    let length = parts.headers.get(CONTENT_LENGTH);
    let is_empty_upload = target.operation.is_upload()
        && chunks.is_some()
        && length.is_some_and(|length| length == "0");
    let outcome = Arc::new(BodyOutcome::default());
    let has_body = !body.is_end_stream();
    let passed = ForwardedBody {
        body,
        chunks,
        rest: Bytes::new(),
        outcome: Arc::clone(&outcome),
        is_authorized: has_body.then(|| target.validity(Arc::<App>::clone(app))),
    };
    let reply = async {
        let mut passed = passed;
        // A server stores an empty object without reading the body, so its checks come first.
        if is_empty_upload {
            let end = tokio::time::timeout(EMPTY_UPLOAD_TIMEOUT, passed.frame()).await;
            if !matches!(end, Ok(None)) {
                return Err(incomplete_body());
            }
        }
        let request = Request::from_parts(parts, Body::wrap(passed));
        Box::pin(buckets::send(&**app, &cx, &target, request)).await
    };
    let reply = reply.await;
    // The server only knows that the body was cut off.
    let reply = outcome.error.lock().take().map_or(reply, Err);
    let must_close = has_body && !outcome.is_read.load(Ordering::Relaxed);
    reply.map_err(|error| reject(error, must_close))
}

/// Checks the caller and the permissions, and rewrites the head to its canonical form.
async fn prepare(
    app: &Arc<App>,
    client: Client<'_>,
    url: s3::S3Url,
    parts: &mut Parts,
    request: RequestInfo,
    audit: &mut AuditRecord,
) -> Result<(StreamedBody, Context, AuthorizedS3Target), ApiError> {
    if public::is_unsigned(parts) {
        let visitor = AnonymousClient {
            source: client.source,
            head: parts,
            bucket: &url.bucket,
        };
        let cx = Box::pin(visitor.context(app, request)).await?;
        let address = Box::pin(buckets::authorize(&**app, &cx, url.resolve(parts)?, parts)).await?;
        client.admit(app, cx.account())?;
        return Ok((
            StreamedBody::Plain(UNSIGNED_PAYLOAD.to_owned()),
            cx,
            address,
        ));
    }
    let old = app
        .auth
        .verify_presigned(parts, &url.sent_path, app.unix_ms());
    let claimed = old.unwrap_or_else(|| app.auth.begin("s3", parts, app.unix_ms()))?;
    let access_key_id = claimed.access_key_id().to_owned();
    let (mut caller, streamed) = claimed.streamed(parts)?;
    caller.source = Some(client.source);
    audit.set_caller(&caller);
    app.record_use(&caller, &access_key_id, "s3");
    client.connection.assign_verified(&caller.account);
    client.admit(app, &caller.account)?;
    let _admission = app.admit_request(&caller, 0).await?;
    let mut cx = platform::context(app, &caller, request);
    audit.observe(app, &mut cx, parts);
    let address = url.resolve(parts)?;
    if let Some(operation) = address.management_operation() {
        audit.begin_call(
            &Signer {
                caller,
                access_key_id,
            },
            operation,
            parts,
        );
        if let Some(call) = audit.call.as_mut().filter(|_| !address.bucket.is_empty()) {
            call.parameters = serde_json::json!({ "bucketName": address.bucket });
            if address.operation != s3::S3Operation::CreateBucket {
                // Harmless: authorization repeats the lookup and returns its error.
                call.bucket_owner = proxy::bucket_owners::find(&**app, &address.bucket)
                    .await
                    .ok();
            }
        }
    }
    let address = buckets::authorize(&**app, &cx, address, parts).await?;
    Ok((streamed, cx, address))
}

/// Rewrites the head for the body that the server gets. Returns the decoder of a chunked body.
fn start_upload(body: StreamedBody, parts: &mut Parts) -> Result<Option<ChunkedUpload>, ApiError> {
    let (digest, chunks) = match body {
        StreamedBody::Plain(digest) => (digest, None),
        StreamedBody::Chunked(chunks) => (UNSIGNED_PAYLOAD.to_owned(), Some(chunks)),
    };
    // Harmless: it is a hex digest, a constant, or the value of a header.
    if let Ok(digest) = HeaderValue::from_str(&digest) {
        parts.headers.insert(CONTENT_SHA256, digest);
    }
    let start = |chunks| ChunkedUpload::start(chunks, &mut parts.headers);
    chunks.map(start).transpose()
}

/// A body being forwarded from the client to the storage or an external server.
struct ForwardedBody {
    body: Incoming,
    chunks: Option<ChunkedUpload>,
    /// Bytes of the last frame that are not read yet.
    rest: Bytes,
    outcome: Arc<BodyOutcome>,
    is_authorized: Option<buckets::ValidityFn>,
}

#[derive(Default)]
struct BodyOutcome {
    is_read: AtomicBool,
    /// The response to a body with a wrong framing, signature, length or checksum.
    error: parking_lot::Mutex<Option<ApiError>>,
}

/// The reason why a body ends early. The external server must not store a partial object.
#[derive(Debug, thiserror::Error)]
enum ForwardError {
    #[error("the client's connection ended")]
    Client(#[source] hyper::Error),
    #[error("the body's chunks are invalid")]
    Chunks,
    #[error("the body ended before its last chunk")]
    Cut,
    #[error("the bucket was deleted or its account was suspended during the request")]
    OwnerChanged,
}

impl hyper::body::Body for ForwardedBody {
    type Data = Bytes;
    type Error = ForwardError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Polled<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ForwardError>>> {
        let this = &mut *self;
        loop {
            let chunks = this.chunks.as_mut();
            match chunks.map_or(Ok(None), |chunks| chunks.next(&mut this.rest)) {
                Ok(Some(content)) => return Poll::Ready(Some(Ok(Frame::data(content)))),
                Ok(None) => {}
                Err(error) => {
                    this.outcome.error.lock().get_or_insert(error);
                    return Poll::Ready(Some(Err(ForwardError::Chunks)));
                }
            }
            let frame = ready!(Pin::new(&mut this.body).poll_frame(cx));
            if this.is_authorized.as_ref().is_some_and(|check| !check()) {
                return Poll::Ready(Some(Err(ForwardError::OwnerChanged)));
            }
            let Some(frame) = frame.transpose().map_err(ForwardError::Client)? else {
                this.outcome.is_read.store(true, Ordering::Relaxed);
                if this.chunks.as_ref().is_none_or(ChunkedUpload::is_verified) {
                    return Poll::Ready(None);
                }
                this.outcome
                    .error
                    .lock()
                    .get_or_insert_with(incomplete_body);
                return Poll::Ready(Some(Err(ForwardError::Cut)));
            };
            // Harmless: the other frames are HTTP trailers, which are not part of the object.
            let Ok(data) = frame.into_data() else {
                continue;
            };
            match this.chunks {
                Some(_) => this.rest = data,
                None => return Poll::Ready(Some(Ok(Frame::data(data)))),
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.chunks.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> hyper::body::SizeHint {
        match self.chunks {
            Some(_) => hyper::body::SizeHint::default(),
            None => self.body.size_hint(),
        }
    }
}
