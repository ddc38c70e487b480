//! Forwards requests to the external S3 server, and delivers the bucket events that they cause. The
//! rules for events are in `services/s3events`.

use std::borrow::Cow;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::FutureExt as _;
use hearth_aws_client::{Body, Service};
use hearth_aws_protocol::sigv4::{BodyDigest, CONTENT_SHA256, UNSIGNED_PAYLOAD, digest};
use hearth_aws_protocol::{ApiError, ErrorCode, codes};
use hearth_core::ids::AccountId;
use hearth_core::policy::Policy;
use hearth_kit::Context;
use hearth_s3events::{FormUpload, TrackedRequest, configure, is_configuration};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderValue, TRANSFER_ENCODING};
use http::request::Parts;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Limited};
use tokio::sync::oneshot;
use tracing::error;

use crate::ProxyHost;
use crate::s3::{Object, PermissionDocument, S3Target, encoded_key};
use crate::xml::{Element, malformed, partial_escape};
use crate::{
    PolicyWork, RequiredPermission, bucket_owners, bucket_tags, keys, lookup, public_access,
    public_acls,
};

/// The maximum size of an S3 request or response document that the gateway buffers. It fits a
/// `DeleteObjects` request with 1,000 keys of 1,024 bytes, even if each character is escaped as an
/// XML entity.
const DOCUMENT_MAX_BYTES: usize = 8 << 20;

/// The maximum number of objects in `DeleteObjects`.
const DELETIONS_MAX: usize = 1_000;
/// The maximum number of XML tags in a document. The size limit alone does not bound memory,
/// because a parsed empty element is much larger than its text.
const XML_TAGS_MAX: usize = 50_000;
const CONTENT_MD5: &str = "content-md5";

/// The target bucket and key of a request whose head is canonical and authorized.
#[derive(Debug)]
pub struct AuthorizedS3Target {
    address: S3Target,
    /// The bucket's owner at that time.
    owner: AccountId,
    /// The permissions that only an ACL grants.
    by_acl: Vec<RequiredPermission>,
}

impl AuthorizedS3Target {
    /// Returns a check of whether the authorization still holds. Each part of a body needs it.
    pub fn validity(&self, app: Arc<dyn ProxyHost>) -> ValidityFn {
        let (bucket, owner) = (self.address.bucket.clone(), self.owner.clone());
        Box::new(move || bucket_owners::is_still_owner(&*app, &bucket, &owner))
    }
}

pub type ValidityFn = Box<dyn Fn() -> bool + Send + Sync>;

/// Rewrites the head of a request to its canonical form, and authorizes it. If the permissions
/// depend on the body, [`send`] checks them.
pub async fn authorize(
    app: &dyn ProxyHost,
    cx: &Context,
    mut address: S3Target,
    head: &mut Parts,
) -> Result<AuthorizedS3Target, ApiError> {
    address.canonicalize(head)?;
    let owner = bucket_owners::find(app, &address.bucket).await?;
    let needed = match address.document(&head.method) {
        Some(_) => address
            .validate_operation(&head.method)
            .map(|()| Vec::new()),
        None => address.required_permissions(head),
    };
    // The root of the management account may send requests whose permissions are not known, but
    // not for the buckets of other accounts.
    let is_restricted = has_conditions(app, cx, &address, head).await?;
    let is_unchecked = !is_restricted && !needed.as_ref().is_ok_and(|all| !all.is_empty());
    let needed = crate::unless_owner(is_restricted, needed)?;
    if is_unchecked && address.document(&head.method).is_none() {
        bucket_owners::require_own(app, cx, &address, head).await?;
    }
    let by_acl = crate::authorize_part(app, cx, needed, &mut PolicyWork::default()).await?;
    bucket_owners::check_expected(app, &address, head).await?;
    Ok(AuthorizedS3Target {
        address,
        owner,
        by_acl,
    })
}

/// Whether the caller's access to the buckets that a request names is restricted.
async fn has_conditions(
    app: &dyn ProxyHost,
    cx: &Context,
    target: &S3Target,
    head: &Parts,
) -> Result<bool, ApiError> {
    if crate::has_conditions(app, cx) {
        return Ok(true);
    }

    let source = Object::from_copy_source(&head.headers)?.map(|source| source.bucket);
    for bucket in source.iter().chain([&target.bucket]) {
        let policy = hearth_s3events::policy_of(cx, bucket).await?;
        if policy.is_some_and(|policy| policy.has_deny()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Sends a request to the S3 server. If it causes bucket events, this returns only after they have
/// been delivered to their targets or queued in the message log.
pub async fn send(
    app: &dyn ProxyHost,
    cx: &Context,
    AuthorizedS3Target {
        address, by_acl, ..
    }: &AuthorizedS3Target,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let (mut head, mut body) = request.into_parts();
    let is_write = matches!(head.method, Method::PUT | Method::DELETE);
    let _change = (is_write && address.key.is_empty()).then(|| lookup::CacheInvalidationGuard(app));
    if head.method == Method::PUT && address.key.is_empty() && address.parameter("policy").is_some()
    {
        let (text, bucket) = (
            read_request_document(app, &head.headers, body).await?,
            &address.bucket,
        );
        let arn = format!("arn:aws:s3:::{bucket}");
        // Harmless: `TrackedRequest` rejects a malformed policy later.
        if let Ok(policy) = Policy::parse_bucket(&String::from_utf8_lossy(&text), &arn) {
            public_access::check(app, bucket, &policy, public_access::BLOCK_POLICY).await?;
        }
        body = Body::from(text);
    }
    let document = address.document(&head.method);
    if document == Some(PermissionDocument::NewBucket) {
        return Box::pin(create(app, cx, address, head, body)).await;
    }
    let is_checked = document.is_some()
        && (has_conditions(app, cx, address, &head).await?
            || bucket_owners::find(app, &address.bucket).await? != *cx.account());
    if let Some(kind) = document.filter(|_| is_checked) {
        let document = Element::parse(&read_request_document(app, &head.headers, body).await?)?;
        if kind == PermissionDocument::Deletions {
            return Box::pin(delete_objects(app, cx, address, head, document)).await;
        }
        crate::authorize(app, cx, address.needed_for_tags(&head, &document)?).await?;
        body = rewritten(&mut head.headers, &document);
    }
    Box::pin(keys::check_upload(app, cx, address, &mut head)).await?;
    let is_download = head.method == Method::GET;
    let is_read = is_download || head.method == Method::HEAD;
    let is_completion = head.method == Method::POST && address.parameter("uploadId").is_some();
    if address.bucket.is_empty() {
        return Box::pin(bucket_owners::list(
            app,
            cx,
            address,
            Request::from_parts(head, body),
        ))
        .await;
    }
    let change = Box::pin(bucket_owners::begin_change(app, cx, address, &head.method)).await?;
    let response = with_events(app, cx, address, head, body).await;
    if let Some(change) = change {
        Box::pin(change.finish(app, &response)).await?;
    }
    let response = response?;
    // A private object may have replaced the public one since its ACL was read.
    for needed in by_acl.iter().filter(|_| is_read) {
        if !Box::pin(public_acls::grant(app, cx, needed)).await? {
            return Err(ApiError::access_denied("Access Denied"));
        }
    }
    if is_download {
        return Box::pin(keys::check_download(app, cx, address, response)).await;
    }
    if is_completion && response.status().is_success() {
        return Box::pin(with_location(response, &address.url(&cx.request.origin))).await;
    }
    Ok(response)
}

/// Replaces the `Location` of a completed upload, because the server does not know the URL at which
/// the client reaches the cluster.
async fn with_location(response: Response<Body>, url: &str) -> Result<Response<Body>, ApiError> {
    let (mut head, body) = response.into_parts();
    let document = read_document(body).await?;
    let text = String::from_utf8_lossy(&document);
    let changed = text.split_once("<Location>").and_then(|(before, rest)| {
        let ((_, after), url) = (rest.split_once("</Location>")?, partial_escape(url));
        Some(format!("{before}<Location>{url}</Location>{after}"))
    });
    head.headers.remove(CONTENT_LENGTH);
    head.headers.remove(TRANSFER_ENCODING);
    let document = changed.map_or(document, Bytes::from);
    Ok(Response::from_parts(head, Body::from(document)))
}

/// Authorizes and executes `CreateBucket`.
async fn create(
    app: &dyn ProxyHost,
    cx: &Context,
    address: &S3Target,
    head: Parts,
    body: Body,
) -> Result<Response<Body>, ApiError> {
    // Read the body before the name is claimed, so that a client cannot hold a claim by delaying it.
    let text = read_request_document(app, &head.headers, body).await?;
    let tags = bucket_tags::from_document(&text)?;
    let is_restricted = has_conditions(app, cx, address, &head).await?;
    let needed = crate::unless_owner(is_restricted, address.needed_to_create(&head, &tags))?;
    crate::authorize(app, cx, needed).await?;
    // `external` stores the tags for other servers. A repeated creation changes no tags.
    let is_tagged = !tags.is_empty()
        && app.is_embedded(Service::S3)
        && !bucket_owners::exists(app, &address.bucket).await?;
    let change = bucket_owners::begin_change(app, cx, address, &head.method).await?;
    let response = with_events(app, cx, address, head, Body::from(text)).await;
    if let Some(change) = change {
        change.finish(app, &response).await?;
    }
    let response = response?;
    if is_tagged && response.status().is_success() {
        bucket_tags::replace(app, &address.bucket, tags).await?;
    }
    Ok(response)
}

/// A request that the gateway builds for an upload form or a website.
#[derive(Clone, Debug)]
pub struct ObjectRequest<'a> {
    pub method: Method,
    pub bucket: &'a str,
    pub key: &'a str,
    /// The encoded query.
    pub query: &'a str,
    pub headers: HeaderMap,
}

impl ObjectRequest<'_> {
    /// Returns the HTTP request. If it creates an object, its event is `ObjectCreated:Post`.
    pub fn with_body(&self, body: Bytes) -> Result<Request<Body>, ApiError> {
        let mark = if self.query.is_empty() { "" } else { "?" };
        let url = format!(
            "/{}/{}{mark}{}",
            self.bucket,
            encoded_key(self.key),
            self.query
        );
        let mut request = Request::builder()
            .method(&self.method)
            .uri(url)
            .extension(FormUpload);
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }
        let request = request
            .header(CONTENT_SHA256, UNSIGNED_PAYLOAD)
            .header(CONTENT_LENGTH, body.len());
        request
            .body(body.into())
            .map_err(|error| ApiError::validation(error.to_string()))
    }

    /// Checks that the caller may send the request.
    pub async fn authorize(&self, app: &dyn ProxyHost, cx: &Context) -> Result<(), ApiError> {
        let (mut head, _) = self.with_body(Bytes::new())?.into_parts();
        authorize(app, cx, S3Target::from_request(&head, None)?, &mut head)
            .await
            .map(drop)
    }

    /// Authorizes and sends the request.
    pub async fn send(
        &self,
        app: &dyn ProxyHost,
        cx: &Context,
        body: Bytes,
    ) -> Result<Response<Body>, ApiError> {
        let (mut head, body) = self.with_body(body)?.into_parts();
        let address = Box::pin(authorize(
            app,
            cx,
            S3Target::from_request(&head, None)?,
            &mut head,
        ))
        .await?;
        Box::pin(send(app, cx, &address, Request::from_parts(head, body))).await
    }
}

/// Deletes the objects that the caller may delete. As on AWS, the response has an error for each
/// of the others.
async fn delete_objects(
    app: &dyn ProxyHost,
    cx: &Context,
    address: &S3Target,
    mut head: Parts,
    mut list: Element,
) -> Result<Response<Body>, ApiError> {
    list.check_child_names(&["Object", "Quiet"])?;
    let quiet = list
        .member("Quiet")?
        .map(|text| Element::leaf("Quiet", text));
    list.children.retain(|child| child.name == "Object");
    if list.name != "Delete" || !(1..=DELETIONS_MAX).contains(&list.children.len()) {
        return Err(malformed());
    }
    let (mut errors, mut work) = (Vec::new(), PolicyWork::default());
    for mut entry in std::mem::take(&mut list.children) {
        let needed = address.needed_to_delete(&head.headers, &entry)?;
        match crate::authorize_part(app, cx, needed, &mut work).await {
            Ok(_) => list.children.push(entry),
            Err(error) if error.code() == codes::ACCESS_DENIED => {
                let members = &mut entry.children;
                members.retain(|member| matches!(&*member.name, "Key" | "VersionId"));
                members.push(Element::leaf("Code", "AccessDenied"));
                members.push(Element::leaf("Message", error.message()));
                "Error".clone_into(&mut entry.name);
                errors.push(entry);
            }
            Err(error) => return Err(error),
        }
        tokio::task::yield_now().await;
    }
    if list.children.is_empty() {
        // No object is left to delete. If the caller lacks permission to delete any key (`*`) in
        // the bucket, fail the whole request instead of returning errors per object.
        let mut any = Element::leaf("Object", "");
        any.children.push(Element::leaf("Key", "*"));
        crate::authorize(app, cx, address.needed_to_delete(&head.headers, &any)?).await?;
        let mut result = Element::leaf("DeleteResult", "");
        result.children = errors;
        return Ok(Response::new(Body::from(result.document())));
    }
    list.children.extend(quiet);
    let body = rewritten(&mut head.headers, &list);
    let response = with_events(app, cx, address, head, body).await?;
    if errors.is_empty() || !response.status().is_success() {
        return Ok(response);
    }
    let (mut head, body) = response.into_parts();
    let mut result = Element::parse(&read_document(body).await?)?;
    result.children.extend(errors);
    head.headers.remove(CONTENT_LENGTH);
    Ok(Response::from_parts(head, Body::from(result.document())))
}

/// Serializes a parsed XML document as the request body for the S3 server, and updates the headers
/// that describe the body.
pub(crate) fn rewritten(headers: &mut HeaderMap, document: &Element) -> Body {
    let body = document.document();
    let names: Vec<_> = headers.keys().cloned().collect();
    for name in names {
        if name == TRANSFER_ENCODING || name.as_str().contains("checksum") {
            headers.remove(name);
        }
    }
    for (name, value) in [
        (CONTENT_MD5, STANDARD.encode(md5::compute(&body).0)),
        (CONTENT_SHA256, hex::encode(digest(body.as_bytes()))),
    ] {
        headers.insert(name, value.try_into().expect("a digest is ASCII"));
    }
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    headers.insert(CONTENT_LENGTH, body.len().into());
    Body::from(body)
}

/// Forwards an authorized request, and delivers its events.
async fn with_events(
    app: &dyn ProxyHost,
    cx: &Context,
    address @ S3Target { bucket, key, .. }: &S3Target,
    head: Parts,
    body: Body,
) -> Result<Response<Body>, ApiError> {
    // Use the context of the bucket's owner, because the stored bucket settings belong to that
    // account even if another account sends the request.
    let mut cx = Cow::Borrowed(cx);
    let owner = bucket_owners::find(app, bucket).await?;
    if *cx.account() != owner {
        cx = Cow::Owned(cx.in_account(&owner));
    }
    if is_configuration(&head, key) {
        let body = read_request_document(app, &head.headers, body).await?;
        let response = Box::pin(configure(&cx, &head, bucket, &body)).await;
        return Ok(response.map(Body::from));
    }
    let is_status = key.is_empty() && address.parameter("policyStatus").is_some();
    if is_status && head.method == Method::GET && app.is_embedded(Service::S3) {
        // The server knows whether the bucket exists, but only gateways evaluate its policy.
        let response = pass(app, Request::from_parts(head, body)).await?;
        if !response.status().is_success() {
            return Ok(response);
        }
        let document = public_access::status(&cx, bucket).await?;
        let (mut head, _) = response.into_parts();
        head.headers.remove(CONTENT_LENGTH);
        return Ok(Response::from_parts(head, Body::from(document)));
    }
    let Some(followed) = TrackedRequest::from_request(&cx, &head, bucket, key).await? else {
        return pass(app, Request::from_parts(head, body)).await;
    };
    // Run the request in a separate task, because the S3 server may execute it even if the client
    // disconnects. Its events must still be delivered then.
    let (sender, response) = oneshot::channel();
    let (shared_app, cx) = (app.shared()?, cx.into_owned());
    app.tasks().spawn("events of a bucket", async move {
        let following = AssertUnwindSafe(follow(&*shared_app, &cx, followed, head, body));
        match following.catch_unwind().await {
            Ok(response) => drop(sender.send(response)),
            Err(_) => error!("the handler of an S3 request with notifications panicked"),
        }
    });
    // Harmless: the closed channel becomes an error for the client.
    response.await.unwrap_or_else(|_| {
        let text = "The request terminated without a response.";
        Err(ApiError::internal_failure(text))
    })
}

async fn follow(
    app: &dyn ProxyHost,
    cx: &Context,
    mut followed: TrackedRequest,
    mut head: Parts,
    mut body: Body,
) -> Result<Response<Body>, ApiError> {
    if followed.takes_body() {
        let sent = read_request_document(app, &head.headers, body).await?;
        let sent = followed.before(cx, &mut head, sent).await?;
        let value = HeaderValue::try_from(hex::encode(digest(&sent)));
        head.headers
            .insert(CONTENT_SHA256, value.expect("a digest is ASCII"));
        body = Body::from(sent);
    } else {
        followed.before(cx, &mut head, Bytes::new()).await?;
    }
    let response = pass(app, Request::from_parts(head, body)).await?;
    let (head, body) = response.into_parts();
    // Reserve memory for the response even if that exceeds the budget, because the S3 server has
    // already executed the request.
    let _room = app.hold_memory(length(&body));
    let response = Response::from_parts(head, read_document(body).await?);
    Ok(followed.after(cx, response).await?.map(Body::from))
}

async fn pass(app: &dyn ProxyHost, request: Request<Body>) -> Result<Response<Body>, ApiError> {
    crate::forward(app, Service::S3, request).await
}

/// Returns an upper bound for the size of a document body in bytes, capped at the document size
/// limit.
fn length(body: &Body) -> usize {
    let length = http_body::Body::size_hint(body).upper();
    let length = length.and_then(|length| usize::try_from(length).ok());
    length.map_or(DOCUMENT_MAX_BYTES, |length| length.min(DOCUMENT_MAX_BYTES))
}

/// Reads the document in a request's body, if the memory budget has room for it.
pub(crate) async fn read_request_document(
    app: &dyn ProxyHost,
    headers: &HeaderMap,
    body: Body,
) -> Result<Bytes, ApiError> {
    let _room = app.take_memory(None, length(&body))?;
    let body = read_document(body).await?;
    check_digest(headers, &body)?;
    let declared = headers.get(CONTENT_MD5);
    if declared.is_some_and(|declared| *declared != STANDARD.encode(md5::compute(&body).0)) {
        let text = "The Content-MD5 you specified did not match what we received.";
        return Err(ApiError::new(ErrorCode::new("BadDigest", 400), text));
    }
    if body.iter().filter(|byte| **byte == b'<').count() > XML_TAGS_MAX {
        return Err(malformed());
    }
    Ok(body)
}

/// Checks the body against the SHA-256 digest in the request's headers. This is needed because only
/// the request head was verified against the client's signature.
fn check_digest(headers: &HeaderMap, body: &[u8]) -> Result<(), ApiError> {
    let mut declared = BodyDigest::default();
    let text = headers.get(CONTENT_SHA256).map(HeaderValue::as_bytes);
    // A value that is not a hex digest means that the body is unsigned or has per-chunk signatures,
    // so there is nothing to compare.
    let is_declared = text.is_some_and(|text| hex::decode_to_slice(text, &mut declared).is_ok());
    if !is_declared || declared == digest(body) {
        return Ok(());
    }
    let text = "The provided 'x-amz-content-sha256' header does not match what was computed.";
    let code = ErrorCode::new("XAmzContentSHA256Mismatch", 400);
    Err(ApiError::new(code, text))
}

/// Reads a document from the server or from a client.
pub async fn read_document(body: Body) -> Result<Bytes, ApiError> {
    let read = Limited::new(body, DOCUMENT_MAX_BYTES).collect().await;
    let read = read.map_err(|error| {
        let text = format!("A document for S3 cannot be read: {error}");
        if error.is::<http_body_util::LengthLimitError>() {
            ApiError::new(codes::REQUEST_ENTITY_TOO_LARGE, text)
        } else {
            ApiError::new(ErrorCode::new("IncompleteBody", 400), text)
        }
    })?;
    Ok(read.to_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signed_head_belongs_to_one_body() {
        let of_body = hex::encode(digest(b"body"));
        for (declared, is_valid) in [
            (of_body.to_uppercase(), true),
            (of_body, true),
            (hex::encode(digest(b"other")), false),
            ("UNSIGNED-PAYLOAD".to_owned(), true),
        ] {
            let value = HeaderValue::from_str(&declared).unwrap();
            let headers = HeaderMap::from_iter([(CONTENT_SHA256.parse().unwrap(), value)]);
            let checked = check_digest(&headers, b"body");
            assert_eq!(checked.is_ok(), is_valid, "{declared}");
        }
    }
}
