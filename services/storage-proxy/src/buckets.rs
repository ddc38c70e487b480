//! The path of a request to S3: authorizes it, passes it on, and delivers the bucket events that it
//! causes. The rules for events are in `services/s3events`.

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
use hearth_s3events::{EventLookup, FormUpload, TrackedRequest, configure};
use http::header::{
    ACCESS_CONTROL_REQUEST_METHOD, CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderValue, ORIGIN,
    TRANSFER_ENCODING, VARY,
};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use tokio::sync::oneshot;
use tracing::error;

use crate::ProxyHost;
use crate::acls::AclPermission;
use crate::s3::{S3Operation, S3Target, encoded_key};
use crate::xml::{Element, malformed, partial_escape};
use crate::{
    PolicyWork, RequiredPermission, acls, bucket_owners, bucket_tags, keys, lookup, public_access,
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
#[derive(Debug, derive_more::Deref)]
pub struct AuthorizedS3Target {
    #[deref]
    address: S3Target,
    /// The bucket's owner at that time.
    owner: AccountId,
    /// The permissions that only an ACL grants.
    by_acl: Vec<AclPermission>,
}

impl AuthorizedS3Target {
    /// Returns a check of whether the authorization still holds. Each part of a body needs it.
    pub fn validity(&self, app: Arc<dyn ProxyHost>) -> ValidityFn {
        let (bucket, owner) = (self.address.bucket.clone(), self.owner.clone());
        Box::new(move || bucket_owners::is_still_owner(&*app, &bucket, &owner))
    }
}

pub type ValidityFn = Box<dyn Fn() -> bool + Send + Sync>;

/// Authorizes a request. If the permissions depend on the body, [`send`] checks them.
pub async fn authorize(
    app: &dyn ProxyHost,
    cx: &Context,
    address: S3Target,
    head: &mut Parts,
) -> Result<AuthorizedS3Target, ApiError> {
    let owner = bucket_owners::find(app, &address.bucket).await?;
    let needed = match address.required_permissions(&head.headers, &owner) {
        _ if address.has_permission_document() => Vec::new(),
        Ok(needed) => needed,
        // The root of the management account gets the server's own error for invalid tags, but
        // not in the buckets of other accounts.
        Err(error) => {
            crate::unless_owner(
                Box::pin(has_conditions(app, cx, &address)).await?,
                Err(error),
            )?;
            Box::pin(bucket_owners::require_own(app, cx, &address)).await?;
            Vec::new()
        }
    };
    let by_acl = match crate::authorize_part(app, cx, needed, &mut PolicyWork::default()).await {
        Ok(by_acl) => by_acl,
        Err(error) if error.code() == codes::ACCESS_DENIED && address.operation.is_download() => {
            let needed = address.required_permissions(&head.headers, &owner)?;
            let is_missing = Box::pin(is_visibly_missing(app, cx, &address, &needed)).await?;
            if !is_missing {
                return Err(error);
            }
            bucket_owners::check_expected(app, &address, head).await?;
            return Err(no_such_key());
        }
        Err(error) => return Err(error),
    };
    bucket_owners::check_expected(app, &address, head).await?;
    Ok(AuthorizedS3Target {
        address,
        owner,
        by_acl,
    })
}

fn no_such_key() -> ApiError {
    let code = ErrorCode::new("NoSuchKey", 404);
    ApiError::new(code, "The specified key does not exist.")
}

/// Whether the object of a denied download does not exist, and the caller may know that.
async fn is_visibly_missing(
    app: &dyn ProxyHost,
    cx: &Context,
    address: &S3Target,
    needed: &[RequiredPermission],
) -> Result<bool, ApiError> {
    let object = address.object();
    for one in needed {
        if object.version.is_some() || crate::is_forbidden(app, cx, one).await? {
            return Ok(false);
        }
    }
    match crate::authorize(app, cx, vec![object.needed_to_list()]).await {
        Err(error) if error.code() == codes::ACCESS_DENIED => return Ok(false),
        other => other?,
    }
    Ok(lookup::s3_head(app, &object).await?.status == StatusCode::NOT_FOUND)
}

/// Whether the caller's access to the buckets that a request names is restricted.
async fn has_conditions(
    app: &dyn ProxyHost,
    cx: &Context,
    target: &S3Target,
) -> Result<bool, ApiError> {
    if crate::has_conditions(app, cx) {
        return Ok(true);
    }
    for bucket in target.buckets() {
        let policy = hearth_s3events::policy_of(cx, bucket).await?;
        if policy.is_some_and(|policy| policy.has_deny()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Executes an authorized request. If it causes bucket events, this returns only after they have
/// been delivered to their targets or queued in the message log.
pub async fn send(
    app: &dyn ProxyHost,
    cx: &Context,
    target: &AuthorizedS3Target,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let (mut head, mut body) = request.into_parts();
    let (address, operation) = (&target.address, target.operation);
    let is_pending = !operation.is_upload() && !http_body::Body::is_end_stream(&body);
    if is_pending && operation.has_document() && !address.has_permission_document() {
        return Box::pin(send_with_document(app, cx, address, head, body)).await;
    }
    if is_pending && !operation.has_document() {
        // A server might wait for this body, and read the object long after its authorization.
        let unsigned = HeaderValue::from_static(UNSIGNED_PAYLOAD);
        head.headers.insert(CONTENT_SHA256, unsigned);
        head.headers.insert(CONTENT_LENGTH, 0.into());
        body = Body::from("");
    }

    let response = execute(app, cx, target, Request::from_parts(head, body)).await?;
    if response.status() == StatusCode::NOT_FOUND {
        Box::pin(hide_missing_key(app, cx, address)).await?;
    }
    Ok(response)
}

/// Reads a request's document, and then authorizes the request again. A client can delay its body
/// until a grant is revoked, or until the object has other tags.
async fn send_with_document(
    app: &dyn ProxyHost,
    cx: &Context,
    address: &S3Target,
    mut head: Parts,
    body: Body,
) -> Result<Response<Body>, ApiError> {
    let _room = app.take_memory(Some(cx.account()), length(&body))?;
    let body = match read_document(body).await {
        Err(error) if error.code() == codes::REQUEST_ENTITY_TOO_LARGE => return Err(malformed()),
        document => Body::from(document?),
    };
    let target = authorize(app, cx, address.clone(), &mut head).await?;
    execute(app, cx, &target, Request::from_parts(head, body)).await
}

/// Fails if a request has read a key that is missing, and the caller may not know that: "If you don't
/// have the s3:ListBucket permission, Amazon S3 returns an HTTP status code 403."
async fn hide_missing_key(
    app: &dyn ProxyHost,
    cx: &Context,
    address: &S3Target,
) -> Result<(), ApiError> {
    use S3Operation::{GetObject, GetObjectAcl, GetObjectAttributes, GetObjectTagging, HeadObject};
    let object = match (&address.source, address.operation) {
        (Some(source), _) => source.clone(),
        (_, GetObject | GetObjectAcl | GetObjectAttributes | GetObjectTagging | HeadObject) => {
            address.object()
        }
        _ => return Ok(()),
    };
    let Err(error) = crate::authorize(app, cx, vec![object.needed_to_list()]).await else {
        return Ok(());
    };
    // A copy may instead lack its target's bucket or upload.
    let is_missing = address.source.is_none()
        || lookup::s3_head(app, &object).await?.status == StatusCode::NOT_FOUND;
    if is_missing && bucket_owners::exists(app, &object.bucket).await? {
        return Err(error);
    }
    Ok(())
}

async fn execute(
    app: &dyn ProxyHost,
    cx: &Context,
    target: &AuthorizedS3Target,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let (address, (mut head, body)) = (&target.address, request.into_parts());
    head.extensions.insert(Arc::clone(&address.call));
    if head.extensions.get::<EventLookup>().is_none() {
        head.extensions.insert(acls::requester(cx, &target.by_acl));
    }
    let response = if address.operation.is_download() {
        pass(app, Request::from_parts(head, body)).await?
    } else {
        Box::pin(execute_with_body(app, cx, address, head, body)).await?
    };

    // A private object may have replaced the public one since its ACL was read, and only Hearth's
    // own storage checks that.
    let is_read = matches!(*address.operation.method(), Method::GET | Method::HEAD);
    for AclPermission { needed, .. } in target.by_acl.iter().filter(|_| is_read) {
        if !Box::pin(acls::grant(app, cx, needed)).await? {
            return Err(ApiError::access_denied("Access Denied"));
        }
    }
    match address.operation {
        S3Operation::GetObject => keys::check_download(app, cx, address, response).await,
        S3Operation::CompleteMultipartUpload if response.status().is_success() => {
            Box::pin(with_location(response, &address.url(&cx.request.origin))).await
        }
        _ => Ok(response),
    }
}

/// Executes any operation but a download, and checks the permissions that depend on its body.
async fn execute_with_body(
    app: &dyn ProxyHost,
    cx: &Context,
    address: &S3Target,
    mut head: Parts,
    mut body: Body,
) -> Result<Response<Body>, ApiError> {
    let is_write = matches!(head.method, Method::PUT | Method::DELETE);
    let _change = (is_write && address.key.is_empty()).then(|| lookup::CacheInvalidationGuard(app));
    match address.operation {
        S3Operation::CreateBucket => return Box::pin(create(app, cx, address, head, body)).await,
        S3Operation::ListBuckets => {
            let request = Request::from_parts(head, body);
            return Box::pin(bucket_owners::list(app, cx, address, request)).await;
        }
        S3Operation::PutBucketPolicy => {
            let text = read_request_document(app, &head.headers, body).await?;
            let (bucket, setting) = (&address.bucket, public_access::BLOCK_POLICY);
            let arn = format!("arn:aws:s3:::{bucket}");
            // Harmless: `TrackedRequest` rejects a malformed policy later.
            if let Ok(policy) = Policy::parse_bucket(&String::from_utf8_lossy(&text), &arn) {
                Box::pin(public_access::check(app, bucket, &policy, setting)).await?;
            }
            body = Body::from(text);
        }
        _ => {}
    }

    let is_checked = address.has_permission_document()
        && (has_conditions(app, cx, address).await?
            || bucket_owners::find(app, &address.bucket).await? != *cx.account());
    if is_checked {
        let document = Element::parse(&read_request_document(app, &head.headers, body).await?)?;
        if address.operation == S3Operation::DeleteObjects {
            return Box::pin(delete_objects(app, cx, address, head, document)).await;
        }
        let needed = address.needed_for_tags(&head.headers, &document)?;
        Box::pin(crate::authorize(app, cx, needed)).await?;
        body = rewritten(&mut head.headers, &document);
    }
    Box::pin(keys::check_upload(app, cx, address, &mut head)).await?;

    let change = Box::pin(bucket_owners::begin_change(app, cx, address)).await?;
    let response = with_events(app, cx, address, head, body).await;
    if let Some(change) = change {
        Box::pin(change.finish(app, &response)).await?;
    }
    response
}

/// Responds to a browser's preflight request, which has no caller.
pub async fn preflight(
    app: &dyn ProxyHost,
    address: &S3Target,
    mut head: Parts,
) -> Result<Response<Body>, ApiError> {
    if !head.headers.contains_key(ORIGIN) {
        let text = "Insufficient information. Origin request header needed.";
        return Err(ApiError::new(ErrorCode::new("BadRequest", 400), text));
    }
    head.extensions.insert(Arc::clone(&address.call));
    let unsigned = HeaderValue::from_static(UNSIGNED_PAYLOAD);
    head.headers.insert(CONTENT_SHA256, unsigned);
    pass(app, Request::from_parts(head, Body::from(""))).await
}

/// A request of a web page to a bucket.
#[derive(Debug)]
pub struct CrossOriginRequest(Request<()>);

impl CrossOriginRequest {
    /// Returns `None` if a request has no origin, or is a preflight.
    pub fn new(head: &Parts, bucket: &str) -> Option<Self> {
        let origin = head.headers.get(ORIGIN);
        let origin = origin.filter(|_| head.method != Method::OPTIONS && !bucket.is_empty())?;
        let preflight = Request::options(format!("/{bucket}"))
            .header(ORIGIN, origin)
            .header(ACCESS_CONTROL_REQUEST_METHOD, head.method.as_str())
            .header(CONTENT_SHA256, UNSIGNED_PAYLOAD);
        // Harmless: the name of a bucket is valid in a URL.
        preflight.body(()).ok().map(Self)
    }

    /// Adds the CORS headers to a response that the gateway makes itself, such as a denial. The
    /// server has the bucket's rules, and evaluates them for a preflight request.
    pub async fn add_headers(self, app: &dyn ProxyHost, headers: &mut HeaderMap) {
        // Harmless: without CORS headers, a browser only hides the response from the page.
        let Ok(allowed) = pass(app, self.0.map(|()| Body::from(""))).await else {
            return;
        };
        for (name, value) in allowed.headers() {
            if name.as_str().starts_with("access-control-") || name == VARY {
                headers.append(name, value.clone());
            }
        }
    }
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
    let is_restricted = has_conditions(app, cx, address).await?;
    let needed = crate::unless_owner(
        is_restricted,
        address.needed_to_create(&head.headers, &tags),
    )?;
    crate::authorize(app, cx, needed).await?;
    // `external` stores the tags for other servers. A repeated creation changes no tags.
    let is_tagged = !tags.is_empty()
        && app.is_embedded(Service::S3)
        && !bucket_owners::exists(app, &address.bucket).await?;
    let change = bucket_owners::begin_change(app, cx, address).await?;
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
            request = request.header(name, value.as_bytes());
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
        let address = S3Target::from_request(&mut head)?;
        authorize(app, cx, address, &mut head).await.map(drop)
    }

    /// Authorizes and sends the request. A website tells every visitor that a page is missing.
    pub async fn send(
        &self,
        app: &dyn ProxyHost,
        cx: &Context,
        body: Bytes,
    ) -> Result<Response<Body>, ApiError> {
        let (mut head, body) = self.with_body(body)?.into_parts();
        let address = S3Target::from_request(&mut head)?;
        let address = Box::pin(authorize(app, cx, address, &mut head)).await?;
        Box::pin(execute(app, cx, &address, Request::from_parts(head, body))).await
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
    // Bucket events need to recognize a quiet request, so it gets one spelling.
    let quiet = list
        .member("Quiet")?
        .map(|text| text.trim().to_ascii_lowercase());
    let quiet = match quiet.as_deref() {
        None | Some("false" | "0") => None,
        Some("true" | "1") => Some(Element::leaf("Quiet", "true")),
        Some(_) => return Err(malformed()),
    };
    list.children.retain(|child| child.name == "Object");
    if list.name != "Delete" || !(1..=DELETIONS_MAX).contains(&list.children.len()) {
        return Err(malformed());
    }
    let (mut errors, mut by_acl, mut work) = (Vec::new(), Vec::new(), PolicyWork::default());
    for mut entry in std::mem::take(&mut list.children) {
        let needed = address.needed_to_delete(&head.headers, &entry)?;
        match crate::authorize_part(app, cx, needed, &mut work).await {
            Ok(granted) => {
                by_acl.extend(granted);
                list.children.push(entry);
            }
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
    head.extensions.insert(acls::requester(cx, &by_acl));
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
    address: &S3Target,
    head: Parts,
    body: Body,
) -> Result<Response<Body>, ApiError> {
    let (bucket, key) = (&address.bucket, &address.key);
    // Use the context of the bucket's owner, because the stored bucket settings belong to that
    // account even if another account sends the request.
    let mut cx = Cow::Borrowed(cx);
    let owner = bucket_owners::find(app, bucket).await?;
    if *cx.account() != owner {
        cx = Cow::Owned(cx.in_account(&owner));
    }
    if address.operation.subresource() == "notification" {
        let body = read_request_document(app, &head.headers, body).await?;
        let response = Box::pin(configure(&cx, &head, bucket, &body)).await;
        return Ok(response.map(Body::from));
    }
    if address.operation == S3Operation::GetBucketPolicyStatus && app.is_embedded(Service::S3) {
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
