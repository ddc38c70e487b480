//! Uploads from browser forms (`PostObject`). The gateway checks the form's signature and policy, and
//! uploads the file as its signer. A server needs the length of a request in advance, so a large file
//! becomes a multipart upload.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt as _};
use hearth_aws_client::{Body, Service};
use hearth_aws_protocol::{ApiError, ErrorCode};
use hearth_kit::{Context, RequestInfo};
use hearth_lambda::errors::too_busy;
use hearth_routing::BudgetShare;
use http::header::{CONTENT_TYPE, ETAG, LOCATION};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use multer::{Field, Multipart};
use parking_lot::Mutex;

use super::AnonymousClient;
use crate::app::App;
use crate::buckets::{self, ObjectRequest};
use crate::http::audit::AuditRecord;
use crate::http::handler::Client;
use crate::proxy::encoded;
use crate::proxy::form::FormFields;
use crate::proxy::s3::{encoded_key, invalid_argument};
use crate::proxy::xml::Element;
use crate::{platform, proxy};

/// The maximum number of bytes that are read before the file. AWS allows 20 KB of fields; this
/// includes their headers and the start of the file.
const FIELDS_MAX_BYTES: usize = 1 << 20;
const FIELD_MAX_BYTES: usize = 20 << 10;
const FIELDS_MAX: usize = 200;
/// The part size of a multipart upload. A smaller file is uploaded in a single request.
const PART_BYTES: usize = 8 << 20;

/// Returns the multipart boundary if the request is a form upload.
pub(in crate::http) fn boundary(head: &Parts) -> Option<String> {
    let content_type = head
        .headers
        .get(CONTENT_TYPE)
        .filter(|_| head.method == Method::POST)?;
    multer::parse_boundary(content_type.to_str().ok()?).ok()
}

fn malformed<E>(_: E) -> ApiError {
    let text = "The body of your POST request is not well-formed multipart/form-data.";
    ApiError::new(ErrorCode::new("MalformedPOSTRequest", 400), text)
}

/// A form that a client is sending.
pub(in crate::http) struct FormRequest<'a> {
    pub(in crate::http) app: &'a Arc<App>,
    pub(in crate::http) client: Client<'a>,
    pub(in crate::http) head: &'a Parts,
    pub(in crate::http) bucket: &'a str,
    pub(in crate::http) request_info: RequestInfo,
}

impl FormRequest<'_> {
    /// Stores the file of the form.
    pub(in crate::http) async fn upload(
        &self,
        boundary: String,
        body: &mut Incoming,
        audit: &mut AuditRecord,
    ) -> Result<Response<Body>, ApiError> {
        let app = self.app;
        let (admission, ip) = (&app.admission, self.client.source.ip);
        let memory = admission.anonymous_memory(&admission.unauthenticated, ip);
        let field_memory = &Mutex::new(Some(memory.empty_share()));
        let allowance = &AtomicUsize::new(FIELDS_MAX_BYTES);
        let frames = frames(body, allowance, app.options.body_idle_timeout.0).map(|frame| {
            let (frame, share) = (frame?, field_memory.lock());
            let is_charged = share.as_ref().is_none_or(|share| share.grow(frame.len()));
            is_charged.then_some(frame).ok_or_else(too_busy)
        });
        let mut form = Multipart::new(frames, boundary);
        let fields = tokio::time::timeout(app.options.body_timeout.0, read_fields(&mut form));
        let (mut fields, file) = fields.await.map_err(malformed)??;
        let key = fields.resolve(self.bucket, file.file_name().unwrap_or_default())?;
        let cx = match app.auth.form_signer(&fields, app.unix_ms())? {
            Some(mut caller) => {
                caller.source = Some(self.client.source);
                audit.set_caller(&caller);
                let _admission = app.admit_request(&caller, 0).await?;
                platform::context(app, &caller, self.request_info.clone())
            }
            None => {
                let client = AnonymousClient {
                    source: self.client.source,
                    head: self.head,
                    bucket: self.bucket,
                };
                client.context(app, self.request_info.clone()).await?
            }
        };
        self.client.admit(app, cx.account())?;
        let sizes = fields.check_policy(app.unix_ms())?;
        let request = ObjectRequest {
            method: Method::PUT,
            bucket: self.bucket,
            key: &key,
            query: "",
            headers: fields.headers()?,
        };
        request.authorize(&**app, &cx).await?;
        *field_memory.lock() = None;
        let file = FileReader {
            field: file,
            allowance,
            memory: self.client.memory.empty_share(),
            sizes,
            bytes: 0,
            is_complete: false,
        };
        let response = Upload {
            app,
            cx: &cx,
            request,
        }
        .store(file)
        .await?;
        if !response.status().is_success() {
            return Ok(response);
        }
        Ok(self.success(&fields, &key, response.into_parts().0.headers))
    }

    fn success(&self, fields: &FormFields, key: &str, mut headers: HeaderMap) -> Response<Body> {
        // Harmless: the object is stored already, and entity tags are ASCII.
        let etag = headers
            .get(ETAG)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
            .to_owned();
        let folder = self.head.uri.path().trim_end_matches('/');
        let mut location = format!("{}{folder}/{}", self.request_info.origin, encoded_key(key));
        let redirect = fields.redirect(&etag);
        for name in [
            "connection",
            "content-length",
            "content-type",
            "transfer-encoding",
        ] {
            headers.remove(name);
        }
        let (status, body) = match (redirect, fields.get("success_action_status")) {
            (Some(url), _) => {
                location = url;
                (StatusCode::SEE_OTHER, String::new())
            }
            (None, Some("200")) => (StatusCode::OK, String::new()),
            (None, Some("201")) => {
                let mut result = Element::leaf("PostResponse", "");
                let members = [
                    ("Location", &*location),
                    ("Bucket", self.bucket),
                    ("Key", key),
                    ("ETag", &etag),
                ];
                result.children = members.map(|(name, text)| Element::leaf(name, text)).into();
                headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
                (StatusCode::CREATED, result.plain_document())
            }
            (None, _) => (StatusCode::NO_CONTENT, String::new()),
        };
        headers.extend(HeaderValue::from_bytes(location.as_bytes()).map(|value| (LOCATION, value)));
        let mut response = Response::new(Body::from(body));
        (*response.status_mut(), *response.headers_mut()) = (status, headers);
        response
    }
}

/// Streams the body to the multipart parser, one frame per poll and at most `allowance` bytes.
/// These limits are needed because the parser buffers all data that is ready, and accepts headers
/// of any length.
fn frames<'a>(
    body: &'a mut Incoming,
    allowance: &'a AtomicUsize,
    idle: Duration,
) -> impl Stream<Item = Result<Bytes, ApiError>> + 'a {
    futures::stream::unfold(body.into_data_stream(), move |mut frames| async move {
        tokio::task::yield_now().await;
        let frame = match tokio::time::timeout(idle, frames.next()).await {
            Ok(frame) => frame?.map_err(malformed),
            Err(elapsed) => Err(malformed(elapsed)),
        };
        let spend = |bytes| allowance.try_update(Relaxed, Relaxed, |left| left.checked_sub(bytes));
        let frame = frame.and_then(|frame| spend(frame.len()).map(|_| frame).map_err(malformed));
        Some((frame, frames))
    })
}

/// Reads the fields up to the file. "Any fields after the file are ignored."
async fn read_fields<'a>(form: &mut Multipart<'a>) -> Result<(FormFields, Field<'a>), ApiError> {
    let mut fields = FormFields::default();
    for _ in 0..FIELDS_MAX {
        let Some(field) = form.next_field().await.map_err(malformed)? else {
            break;
        };
        let name = field.name().unwrap_or_default().to_owned();
        if name.eq_ignore_ascii_case("file") {
            return Ok((fields, field));
        }
        let value = field.bytes().await.map_err(malformed)?;
        if value.len() > FIELD_MAX_BYTES {
            let text = "Your POST request fields preceding the upload file were too large.";
            return Err(ApiError::new(
                ErrorCode::new("MaxPostPreDataLengthExceeded", 400),
                text,
            ));
        }
        fields.add(&name, String::from_utf8(value.into()).map_err(malformed)?)?;
    }
    Err(invalid_argument(
        "POST requires exactly one file upload per request.",
    ))
}

/// The file of a form.
struct FileReader<'a, 'b> {
    field: Field<'a>,
    allowance: &'b AtomicUsize,
    /// The memory reservation for the largest part so far and for its copy. It grows only as bytes
    /// arrive, so that an idle client holds none.
    memory: BudgetShare,
    /// The range of allowed file sizes, in bytes.
    sizes: RangeInclusive<u64>,
    bytes: u64,
    is_complete: bool,
}

impl FileReader<'_, '_> {
    /// Reads at least [`PART_BYTES`], or the rest. The size is checked before the last part is returned.
    async fn next_part(&mut self) -> Result<Bytes, ApiError> {
        let mut part = BytesMut::new();
        while part.len() < PART_BYTES && !self.is_complete {
            self.allowance.store(FIELDS_MAX_BYTES, Relaxed);
            match self.field.chunk().await.map_err(malformed)? {
                Some(chunk) => {
                    if self.bytes < PART_BYTES as u64 && !self.memory.grow(2 * chunk.len()) {
                        return Err(too_busy());
                    }
                    self.bytes += chunk.len() as u64;
                    part.extend_from_slice(&chunk);
                }
                None => self.is_complete = true,
            }
            if self.bytes > *self.sizes.end() {
                let text = "Your proposed upload exceeds the maximum allowed size";
                return Err(ApiError::new(ErrorCode::new("EntityTooLarge", 400), text));
            }
        }
        if self.is_complete && self.bytes < *self.sizes.start() {
            let text = "Your proposed upload is smaller than the minimum allowed size";
            return Err(ApiError::new(ErrorCode::new("EntityTooSmall", 400), text));
        }
        Ok(part.freeze())
    }
}

/// The upload of a file, whose `PutObject` is authorized.
struct Upload<'a> {
    app: &'a Arc<App>,
    cx: &'a Context,
    request: ObjectRequest<'a>,
}

impl Upload<'_> {
    fn request<'a>(&'a self, method: Method, query: &'a str) -> ObjectRequest<'a> {
        ObjectRequest {
            method,
            query,
            ..self.request.clone()
        }
    }

    /// Returns the server's response, whose headers describe the object if it is a success.
    async fn store(&self, mut file: FileReader<'_, '_>) -> Result<Response<Body>, ApiError> {
        let first = file.next_part().await?;
        if file.is_complete {
            return self.request.send(&**self.app, self.cx, first).await;
        }
        let created = self
            .request(Method::POST, "uploads")
            .send(&**self.app, self.cx, Bytes::new())
            .await?;
        if !created.status().is_success() {
            return Ok(created);
        }
        let created = Element::parse(&buckets::read_document(created.into_body()).await?)?;
        let query = format!(
            "uploadId={}",
            encoded(created.member("UploadId")?.unwrap_or_default())
        );
        let result = self.store_parts(&query, first, file).await;
        if !result
            .as_ref()
            .is_ok_and(|response| response.status().is_success())
            && let Err(error) = self.forward(Method::DELETE, &query, Bytes::new()).await
        {
            tracing::warn!(%error, "the parts of a failed form upload remain");
        }
        result
    }

    async fn store_parts(
        &self,
        upload: &str,
        mut part: Bytes,
        mut file: FileReader<'_, '_>,
    ) -> Result<Response<Body>, ApiError> {
        let mut parts = Element::leaf("CompleteMultipartUpload", "");
        while !part.is_empty() {
            let number = (parts.children.len() + 1).to_string();
            let response = self
                .forward(Method::PUT, &format!("partNumber={number}&{upload}"), part)
                .await?;
            let Some(etag) = response
                .headers()
                .get(ETAG)
                .and_then(|value| value.to_str().ok())
            else {
                return Ok(response);
            };
            let mut entry = Element::leaf("Part", "");
            entry.children = vec![
                Element::leaf("PartNumber", &number),
                Element::leaf("ETag", etag),
            ];
            parts.children.push(entry);
            part = file.next_part().await?;
        }
        let completed = self
            .request(Method::POST, upload)
            .send(&**self.app, self.cx, parts.document().into())
            .await?;
        let (mut head, body) = completed.into_parts();
        let body = buckets::read_document(body).await?;
        // S3 may report an error in the body of a 200 response, so check that the body has an ETag.
        match Element::parse(&body)?
            .member("ETag")?
            .map(HeaderValue::try_from)
        {
            Some(Ok(etag)) => drop(head.headers.insert(ETAG, etag)),
            _ if head.status.is_success() => head.status = StatusCode::INTERNAL_SERVER_ERROR,
            _ => {}
        }
        Ok(Response::from_parts(head, body.into()))
    }

    /// Sends a request about the parts of the upload, which needs no further permission.
    async fn forward(
        &self,
        method: Method,
        query: &str,
        body: Bytes,
    ) -> Result<Response<Body>, ApiError> {
        let mut request = self.request(method, query);
        let headers = self
            .request
            .headers
            .iter()
            .filter(|(name, _)| name.as_str().contains("-encryption-customer-"));
        request.headers = headers
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        proxy::forward(&**self.app, Service::S3, request.with_body(body)?).await
    }
}
