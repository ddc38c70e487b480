//! Tracks a request that is forwarded to S3, and produces its events. The gateway delivers or
//! queues the events before it responds, so a client never gets a response whose events could still
//! be lost.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hearth_aws_protocol::sigv4::{BodyDigest, digest};
use hearth_core::bounded::cache::Cache;
use hearth_kit::{CallError, Context, Error};
use http::header::{CONTENT_LENGTH, ETAG, HeaderName, HeaderValue};
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response};
use serde::{Deserialize, Serialize};
use time::PrimitiveDateTime;
use time::macros::format_description;

use crate::Sequence;
use crate::change::{ACL, COMPLETED, DELETED, MARKED, PUT, RESTORE, RESTORED, S3Change, parameter};
use crate::configuration::BucketNotifications;
use crate::deliver::{await_restoration, deliver_events, targets};
use crate::policy::{self, BucketPolicy, policy_of};
use crate::record::{EventCause, ObjectEvent, ObjectState, encoded};

const CONTENT_MD5: HeaderName = HeaderName::from_static("content-md5");
const TRACE: HeaderName = HeaderName::from_static("x-amzn-trace-id");
/// The XML element with which a multi-object delete asks for a response that lists only the
/// failures.
const QUIET: &str = "<Quiet>true</Quiet>";

/// The multipart uploads whose event this gateway has delivered, so that a repeated completion
/// sends no second one. The server's knowledge of a repetition would not do: the first response may
/// have been lost before it reached a gateway, and the event with it.
#[derive(Debug, Default)]
pub(crate) struct AnnouncedUploads(Cache<BodyDigest, (), 4_096>);

/// A request extension that marks a read of an object's details for its event. The object may
/// belong to another account than the bucket.
#[derive(Clone, Copy, Debug)]
pub struct EventLookup;

/// An S3 request that the gateway tracks, because it causes events or changes what is stored about
/// its bucket.
#[derive(Debug)]
pub struct TrackedRequest {
    name: String,
    bucket: Arc<BucketNotifications>,
    key: String,
    change: S3Change,
    /// The version that the request names.
    version: Option<String>,
    /// The digest of the path and the id of the multipart upload that the request completes.
    upload: Option<BodyDigest>,
    /// The length of the request body, if the headers declare it.
    length: Option<u64>,
    trace: String,
    /// The access control list before the request.
    acl: Option<Bytes>,
    /// The new policy of the bucket.
    policy: Option<BucketPolicy>,
    is_quiet: bool,
}

/// The response to a multi-object delete.
#[derive(Serialize, Deserialize)]
#[serde(rename = "DeleteResult")]
struct DeleteResultBody {
    #[serde(rename = "$value", default)]
    all: Vec<DeleteResultEntry>,
}

#[derive(Serialize, Deserialize)]
enum DeleteResultEntry {
    Deleted(DeletedEntry),
    Error(FailedEntry),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[derive(Default)]
struct DeletedEntry {
    key: String,
    version_id: Option<String>,
    delete_marker: bool,
    delete_marker_version_id: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[derive(Default)]
struct FailedEntry {
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    version_id: Option<String>,
    code: String,
    message: String,
}

impl TrackedRequest {
    /// Returns the request, if it must be tracked. For a bucket without a configuration this is a
    /// single in-memory lookup.
    ///
    /// # Errors
    /// The gateway has just started, and cannot learn whether the bucket has a configuration.
    pub async fn from_request(
        cx: &Context,
        head: &Parts,
        name: &str,
        key: &str,
    ) -> Result<Option<Self>, Error> {
        let Some(change) = S3Change::from_request(head, key) else {
            return Ok(None);
        };
        let mut bucket = BucketNotifications::load(cx, name).await?;
        let is_about_policy = match change {
            S3Change::Policy => true,
            S3Change::Bucket => policy_of(cx, name).await?.is_some(),
            S3Change::Object(_) | S3Change::Objects => false,
        };
        if is_about_policy {
            // A change of the policy must be tracked even if the bucket has no notification
            // configuration.
            bucket = Some(bucket.unwrap_or_default());
        }
        Ok(bucket.and_then(|bucket| Self::new(head, name, bucket, key, change)))
    }

    fn new(
        head: &Parts,
        name: &str,
        bucket: Arc<BucketNotifications>,
        key: &str,
        change: S3Change,
    ) -> Option<Self> {
        if let S3Change::Object(event) = change {
            let other = match event {
                DELETED => MARKED,
                RESTORE => RESTORED,
                event => event,
            };
            let mut events = [event, other].into_iter();
            events.find(|event| targets(&bucket, event, key).next().is_some())?;
        }
        let text = |name| head.headers.get(name)?.to_str().ok();
        let upload = parameter(head, "uploadId").filter(|_| change == S3Change::Object(COMPLETED));
        Some(Self {
            name: name.to_owned(),
            bucket,
            key: key.to_owned(),
            change,
            version: parameter(head, "versionId").map(str::to_owned),
            upload: upload.map(|id| digest(format!("{}?{id}", head.uri.path()).as_bytes())),
            // Harmless: without a length, S3 is asked for the size of the object.
            length: text(CONTENT_LENGTH).and_then(|length| length.parse().ok()),
            trace: text(TRACE).unwrap_or_default().to_owned(),
            acl: None,
            policy: None,
            is_quiet: false,
        })
    }

    /// Whether [`Self::before`] needs the body of the request.
    pub fn takes_body(&self) -> bool {
        matches!(self.change, S3Change::Objects | S3Change::Policy)
    }

    /// Records what the request is about to change. Returns the body for S3.
    ///
    /// # Errors
    /// The request has a policy that cannot be evaluated.
    pub async fn before(
        &mut self,
        cx: &Context,
        head: &mut Parts,
        body: Bytes,
    ) -> Result<Bytes, Error> {
        if self.change == S3Change::Object(ACL) {
            self.acl = self.acl(cx).await;
        }
        if self.change == S3Change::Policy && head.method == Method::PUT {
            self.policy = Some(BucketPolicy::read(&body, &self.name)?);
        }
        let text = match std::str::from_utf8(&body) {
            Ok(text) if self.change == S3Change::Objects && text.contains(QUIET) => text,
            _ => return Ok(body),
        };
        // A quiet response omits the deleted versions and delete markers, which the events need. So
        // S3 is asked for the full response, and the client gets it reduced to the failures.
        self.is_quiet = true;
        let body = Bytes::from(text.replace(QUIET, ""));
        let headers = &mut head.headers;
        let old: Vec<HeaderName> = headers.keys().cloned().collect();
        let is_digest = |name: &&HeaderName| {
            let name = name.as_str();
            name.starts_with("x-amz-checksum-") || name == "x-amz-sdk-checksum-algorithm"
        };
        for name in old.iter().filter(is_digest) {
            headers.remove(name);
        }
        let digest = STANDARD.encode(md5::compute(&body).0);
        headers.extend(HeaderValue::from_str(&digest).map(|digest| (CONTENT_MD5, digest)));
        headers.insert(CONTENT_LENGTH, body.len().into());
        Ok(body)
    }

    // Harmless: if the ACL is unknown, it counts as changed, so the event is delivered.
    async fn acl(&self, cx: &Context) -> Option<Bytes> {
        let (_, body) = query_object(
            cx,
            Method::GET,
            &self.name,
            &self.key,
            self.of_version(),
            "acl",
        )
        .await
        .ok()??;
        Some(body)
    }

    fn of_version(&self) -> Option<&str> {
        self.version.as_deref()
    }

    /// Delivers the events of a request, and returns the response for the client.
    ///
    /// # Errors
    /// Neither the targets nor the log accept the events, or a document cannot be changed.
    pub async fn after(
        &self,
        cx: &Context,
        response: Response<Bytes>,
    ) -> Result<Response<Bytes>, Error> {
        // S3 may report a failed copy or upload in the body of a successful response, because it
        // sends the status before it has finished.
        let is_error = |body: &[u8]| String::from_utf8_lossy(body).contains("<Error>");
        let is_single = matches!(self.change, S3Change::Object(_));
        if !response.status().is_success() || is_single && is_error(response.body()) {
            return Ok(response);
        }
        let announced = || &cx.part::<AnnouncedUploads>().0;
        if self.upload.is_some_and(|id| announced().contains_key(&id)) {
            return Ok(response);
        }
        let (head, mut body) = response.into_parts();
        match self.change {
            S3Change::Bucket => crate::forget_bucket(cx, &self.name).await?,
            S3Change::Policy => policy::store_policy(cx, &self.name, self.policy.as_ref()).await?,
            S3Change::Object(event) => {
                if let Some((event, object)) = self.changed(cx, event, &head.headers).await {
                    let event = self.event(cx, &head.headers, event, &self.key, object);
                    self.hand_over(cx, event).await?;
                }
                if let Some(id) = self.upload {
                    announced().insert(id, ());
                }
            }
            S3Change::Objects => {
                let reply = String::from_utf8_lossy(&body);
                let reply: Result<DeleteResultBody, _> = quick_xml::de::from_str(&reply);
                let reply = reply.map_err(|error| {
                    Error::internal_failure(format!("The response of S3 cannot be read: {error}"))
                })?;
                let deleted = reply.all.iter().filter_map(|one| match one {
                    DeleteResultEntry::Deleted(one) => {
                        let (name, key, object) = one.event();
                        Some(self.event(cx, &head.headers, name, key, object))
                    }
                    DeleteResultEntry::Error(_) => None,
                });
                let events: Vec<ObjectEvent> = deleted.collect();
                deliver_events(cx, &self.name, &self.bucket, &events).await?;
                if self.is_quiet {
                    body = quiet(reply)?;
                }
            }
        }
        let mut response = Response::from_parts(head, body);
        if self.is_quiet {
            response.headers_mut().remove(CONTENT_LENGTH);
        }
        Ok(response)
    }

    /// Returns the event that happened, with the object as it is now. `None`: nothing changed.
    async fn changed(
        &self,
        cx: &Context,
        event: &'static str,
        response: &HeaderMap,
    ) -> Option<(&'static str, ObjectState)> {
        let of_response = |name: &str| text(response, name);
        let version = of_response("x-amz-version-id").or_else(|| self.version.clone());
        let version = version.filter(|version| version != "null");
        let known = ObjectState {
            size: self.length,
            etag: of_response(ETAG.as_str()).map(|etag| etag.trim_matches('"').to_owned()),
            version,
            ..ObjectState::default()
        };
        match event {
            DELETED => {
                let is_marker = of_response("x-amz-delete-marker").is_some_and(|is| is == "true");
                let is_new = is_marker && self.version.is_none();
                return Some((if is_new { MARKED } else { DELETED }, known));
            }
            PUT if known.size.is_some() && known.etag.is_some() => return Some((PUT, known)),
            // "An event is not generated when a request results in no change to an object's ACL."
            ACL if self.acl.is_some() && self.acl == self.acl(cx).await => return None,
            _ => {}
        }
        let now = object(cx, &self.name, &self.key, known.version.as_deref()).await;
        // Harmless: the change has happened, so its event is delivered with what is known.
        Some((event, now.ok().flatten().unwrap_or(known)))
    }

    async fn hand_over(&self, cx: &Context, event: ObjectEvent) -> Result<(), Error> {
        let is_restore = event.name == RESTORE;
        let is_restored = event.object.restored_until_ms.is_some();
        deliver_events(cx, &self.name, &self.bucket, std::slice::from_ref(&event)).await?;
        match (is_restore, is_restored) {
            (false, _) => Ok(()),
            (true, false) => await_restoration(cx, &self.name, &event).await,
            (true, true) => {
                let name = RESTORED.to_owned();
                deliver_events(
                    cx,
                    &self.name,
                    &self.bucket,
                    &[ObjectEvent { name, ..event }],
                )
                .await
            }
        }
    }

    fn event(
        &self,
        cx: &Context,
        response: &HeaderMap,
        name: &str,
        key: &str,
        object: ObjectState,
    ) -> ObjectEvent {
        let id = |name: &str| text(response, name).unwrap_or_else(|| cx.request.id.clone());
        let source = cx.caller.source;
        ObjectEvent {
            name: name.to_owned(),
            key: key.to_owned(),
            object,
            sequencer: Sequence::next(cx),
            at_ms: cx.platform.unix_ms(),
            cause: EventCause {
                principal: format!("AWS:{}", cx.caller.user_id()),
                source: source
                    .map_or_else(|| "127.0.0.1".to_owned(), |source| source.ip.to_string()),
                request_id: id("x-amz-request-id"),
                host_id: id("x-amz-id-2"),
                trace: self.trace.clone(),
            },
        }
    }
}

impl DeletedEntry {
    fn event(&self) -> (&'static str, &str, ObjectState) {
        let (name, version) = match (self.delete_marker, &self.version_id) {
            (true, None) => (MARKED, &self.delete_marker_version_id),
            (_, version) => (DELETED, version),
        };
        let object = ObjectState {
            version: version.clone().filter(|version| version != "null"),
            ..ObjectState::default()
        };
        (name, &self.key, object)
    }
}

/// Reduces the response of a multi-object delete to its failures, for a client that asked for quiet
/// mode.
fn quiet(mut response: DeleteResultBody) -> Result<Bytes, Error> {
    response
        .all
        .retain(|one| matches!(one, DeleteResultEntry::Error(_)));
    let text = quick_xml::se::to_string(&response);
    let text = text.map_err(|error| Error::internal_failure(error.to_string()))?;
    Ok(text.into())
}

fn text(headers: &HeaderMap, name: &str) -> Option<String> {
    Some(headers.get(name)?.to_str().ok()?.to_owned())
}

/// Returns an object as it is now, if it exists.
pub(crate) async fn object(
    cx: &Context,
    bucket: &str,
    key: &str,
    version: Option<&str>,
) -> Result<Option<ObjectState>, CallError> {
    let Some((headers, _)) = query_object(cx, Method::HEAD, bucket, key, version, "").await? else {
        return Ok(None);
    };
    let text = |name: &str| text(&headers, name);
    Ok(Some(ObjectState {
        size: text(CONTENT_LENGTH.as_str()).and_then(|length| length.parse().ok()),
        etag: text(ETAG.as_str()).map(|etag| etag.trim_matches('"').to_owned()),
        version: text("x-amz-version-id").filter(|version| version != "null"),
        storage_class: text("x-amz-storage-class"),
        restored_until_ms: text("x-amz-restore").and_then(|restore| expiry(&restore)),
    }))
}

/// Returns the time in `ongoing-request="false", expiry-date="Fri, 21 Dec 2012 00:00:00 GMT"`.
fn expiry(restore: &str) -> Option<u64> {
    let (_, date) = restore.split_once("expiry-date=\"")?;
    let form = format_description!(
        "[weekday repr:short], [day] [month repr:short] [year] [hour]:[minute]:[second] GMT"
    );
    let date = PrimitiveDateTime::parse(date.trim_end_matches('"'), form).ok()?;
    let seconds = date.assume_utc().unix_timestamp();
    u64::try_from(seconds.saturating_mul(1_000)).ok()
}

/// Queries S3 about an object.
async fn query_object(
    cx: &Context,
    method: Method,
    bucket: &str,
    key: &str,
    version: Option<&str>,
    subresource: &str,
) -> Result<Option<(HeaderMap, Bytes)>, CallError> {
    let version = version.map(|version| format!("versionId={version}"));
    let query = [Some(subresource), version.as_deref()];
    let query: Vec<&str> = query
        .into_iter()
        .flatten()
        .filter(|part| !part.is_empty())
        .collect();
    let key = encoded(key).replace('+', "%20");
    let request = Request::builder()
        .method(method)
        .extension(EventLookup)
        .uri(format!("/{bucket}/{key}?{}", query.join("&")));
    let request = request.body(Bytes::new());
    let request = request.map_err(|error| Error::internal_failure(error.to_string()))?;
    let owner = crate::deliver::reader(cx, bucket);
    let response = cx.platform.send(&owner, "s3", request).await?;
    let status = response.status();
    if status.is_server_error() {
        let text = format!("The S3 server responded with {status}.");
        return Err(Error::service_unavailable(text).into());
    }
    let (head, body) = response.into_parts();
    Ok(status.is_success().then_some((head.headers, body)))
}
