//! Adapts requests to an S3 server that is not the embedded one. Such servers implement different
//! parts of S3, and some treat a subresource that they do not know as if it were absent: to
//! SeaweedFS, `DELETE /bucket?website` deletes the bucket with all its objects. So the gateway does
//! not rely on a server to reject a request.
//! - `kinds` is the table of bucket settings, which says who keeps each of them.
//! - `settings` serves the requests for them.
//! - `cors`, `acls` and `encryption` apply settings to other requests.
//! - This file guards the creation and the deletion of buckets.

mod acls;
mod cors;
mod encryption;
mod kinds;
mod settings;

use std::sync::Arc;

use hearth_aws_client::{Body, Service};
use hearth_aws_protocol::{ApiError, ErrorCode};
use hearth_kit::Context;
use hearth_s3events::{BucketSettings, forget_bucket};
use hearth_storage::{S3Call, S3Operation};
use http::header::{CONTENT_TYPE, HeaderValue, ORIGIN};
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response, StatusCode};

use super::lookup::s3_request;
use super::xml::Element;
use crate::ProxyHost;
use crate::buckets::{read_document, read_request_document};

/// The header with an object's redirect for websites. Not all servers store it, so it is also
/// stored as metadata.
const REDIRECT: &str = "x-amz-website-redirect-location";
const REDIRECT_COPY: &str = "x-amz-meta-hearth-website-redirect-location";

/// Whether a server could resolve a key to one that was not authorized. Servers with a file system
/// resolve dots, drop empty segments and read a backslash as a slash. SeaweedFS also keeps parts
/// and versions in folders next to the objects.
pub(super) fn is_ambiguous_key(key: &str) -> bool {
    let (folders, _) = key.rsplit_once('/').unzip();
    let mut folders = folders.into_iter().flat_map(|folders| folders.split('/'));
    hearth_aws_client::has_dot_segment(key)
        || key.contains('\\')
        || key.starts_with(".uploads/")
        || folders.any(|folder| folder.is_empty() || folder.ends_with(".versions"))
}

/// The bucket that a request is for.
struct Bucket<'a> {
    app: &'a dyn ProxyHost,
    /// A context in the account that owns the bucket.
    cx: Context,
    target: Arc<S3Call>,
    settings: Arc<BucketSettings>,
    /// Whether the bucket was created or configured through Hearth, which proves that it exists.
    is_known: bool,
}

/// Serves an authorized request with a canonical head.
pub(super) async fn send(
    app: &dyn ProxyHost,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let (mut head, body) = request.into_parts();
    let target = S3Call::of(&head)?;
    if target.bucket.is_empty() {
        return super::pass(app, Service::S3, Request::from_parts(head, body)).await;
    }
    let cx = app.anonymous_context(super::bucket_owners::find(app, &target.bucket).await?)?;
    let settings = BucketSettings::load(&cx, &target.bucket).await?;
    let bucket = Bucket {
        app,
        cx,
        target,
        is_known: settings.is_some(),
        settings: settings.unwrap_or_default(),
    };
    let rules = match head.headers.get(ORIGIN) {
        Some(_) => setting(&bucket.settings, "cors")?,
        None => None,
    };
    let allowed = rules.and_then(|rules| cors::response_headers(&rules, &head));
    if head.method == Method::OPTIONS {
        return cors::preflight_response(allowed);
    }
    // Without an origin, the server adds no CORS headers of its own.
    head.headers.remove(ORIGIN);
    let mut response = bucket.serve(head, body).await?;
    response.headers_mut().extend(allowed.unwrap_or_default());
    Ok(response)
}

/// Returns a setting that Hearth keeps.
fn setting(settings: &BucketSettings, name: &str) -> Result<Option<Element>, ApiError> {
    let parsed = settings
        .0
        .get(name)
        .map(|text| Element::parse(text.as_bytes()));
    parsed.transpose().map_err(|_| {
        let text = format!("The bucket's stored {name} configuration is damaged. Set it again.");
        ApiError::internal_failure(text)
    })
}

fn error(code: &'static str, status: u16, text: &str) -> ApiError {
    ApiError::new(ErrorCode::new(code, status), text)
}

fn not_implemented(text: &str) -> ApiError {
    error("NotImplemented", 501, text)
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    // Harmless: a header that is not text stays present, and equals no valid value.
    Some(headers.get(name)?.to_str().unwrap_or(""))
}

fn response(status: StatusCode, document: impl Into<String>) -> Response<Body> {
    let document: String = document.into();
    let content_type = match document.trim_start().chars().next() {
        Some('{') => "application/json",
        _ => "application/xml",
    };
    let mut response = Response::new(Body::from(document));
    *response.status_mut() = status;
    let content_type = HeaderValue::from_static(content_type);
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

/// Returns an error as S3 would send it, for callers that expect a server's response.
fn error_response(status: StatusCode, code: &str, message: &str) -> Response<Body> {
    let mut document = Element::leaf("Error", "");
    document.children = vec![
        Element::leaf("Code", code),
        Element::leaf("Message", message),
    ];
    response(status, document.plain_document())
}

fn no_such_bucket() -> Response<Body> {
    let text = "The specified bucket does not exist";
    error_response(StatusCode::NOT_FOUND, "NoSuchBucket", text)
}

impl Bucket<'_> {
    async fn serve(&self, mut head: Parts, mut body: Body) -> Result<Response<Body>, ApiError> {
        let is_write = !matches!(head.method, Method::GET | Method::HEAD);
        if is_write {
            body = acls::check(self, &head, body).await?;
        }
        if !self.target.key.is_empty() {
            if matches!(head.method, Method::PUT | Method::POST) {
                // SeaweedFS would create a missing bucket, for a caller who may only write objects.
                if !self.exists().await? {
                    return Ok(no_such_bucket());
                }
                encryption::adapt_headers(&self.cx, &mut head.headers).await?;
            }
            return self.pass_for_object(head, body).await;
        }
        match (self.target.operation, self.target.operation.subresource()) {
            (S3Operation::CreateBucket, _) => self.create(head, body).await,
            (S3Operation::DeleteBucket, _) => self.delete(head, body).await,
            (S3Operation::DeleteObjects, _) | (_, "") => self.pass(head, body).await,
            (_, name) => self.serve_subresource(name, head, body).await,
        }
    }

    async fn pass(&self, head: Parts, body: Body) -> Result<Response<Body>, ApiError> {
        super::pass(self.app, Service::S3, Request::from_parts(head, body)).await
    }

    async fn pass_for_object(
        &self,
        mut head: Parts,
        body: Body,
    ) -> Result<Response<Body>, ApiError> {
        // A client must not avoid a policy about redirects by writing the metadata itself.
        head.headers.remove(REDIRECT_COPY);
        if let Some(location) = head.headers.get(REDIRECT).cloned() {
            head.headers.insert(REDIRECT_COPY, location);
        }
        let download = (head.method == Method::GET).then(|| head.clone());
        let mut response = self.pass(head, body).await?;
        if let Some(location) = response.headers_mut().remove(REDIRECT_COPY) {
            response.headers_mut().insert(REDIRECT, location);
        }
        // SeaweedFS serves a folder as an empty object. Only `HEAD` tells them apart.
        let is_empty = header(response.headers(), "content-length") == Some("0");
        if let Some(mut head) = download.filter(|_| is_empty && response.status().is_success()) {
            head.method = Method::HEAD;
            if self.pass(head, Body::from("")).await?.status() == StatusCode::NOT_FOUND {
                let text = "The specified key does not exist.";
                return Ok(error_response(StatusCode::NOT_FOUND, "NoSuchKey", text));
            }
        }
        Ok(response)
    }

    /// Sends a request for the bucket without a body. Returns the status and the document of the
    /// response. A failure of the server is an error, so that the client retries.
    async fn query(&self, method: Method, query: &str) -> Result<(StatusCode, Element), ApiError> {
        let request = s3_request(method, &format!("/{}{query}", self.target.bucket))?;
        let response = super::pass(self.app, Service::S3, request).await?;
        let status = response.status();
        if status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED {
            let text = format!("The S3 server responded with {status}.");
            return Err(ApiError::service_unavailable(text));
        }
        let document = Element::parse(&read_document(response.into_body()).await?);
        // Harmless: an unreadable body gives a document without a name, which callers check.
        Ok((status, document.unwrap_or_else(|_| Element::default())))
    }

    async fn is_on_server(&self) -> Result<bool, ApiError> {
        match self.query(Method::HEAD, "").await?.0 {
            StatusCode::NOT_FOUND => Ok(false),
            status if status.is_success() => Ok(true),
            status => Err(ApiError::access_denied(format!(
                "The S3 server responds with {status} for this bucket. Check the key in \
                 endpoints.s3."
            ))),
        }
    }

    async fn exists(&self) -> Result<bool, ApiError> {
        Ok(self.is_known || self.is_on_server().await?)
    }

    async fn create(&self, head: Parts, body: Body) -> Result<Response<Body>, ApiError> {
        let text = read_request_document(self.app, &head.headers, body).await?;
        let configuration = match text.trim_ascii() {
            [] => Element::default(),
            text => Element::parse(text)?,
        };
        if self.is_on_server().await? {
            // In us-east-1, AWS reports success when an owner creates a bucket again.
            if &*self.cx.region == "us-east-1" && configuration.children.is_empty() {
                return Ok(response(StatusCode::OK, ""));
            }
            let text = "Your previous request to create the named bucket succeeded and you \
                        already own it.";
            return Err(error("BucketAlreadyOwnedByYou", 409, text));
        }
        let settings = kinds::of_new_bucket(&head.headers, configuration)?;
        // An earlier bucket of this name may have been deleted at the server. The new one must not
        // inherit its policy.
        forget_bucket(&self.cx, &self.target.bucket).await?;
        let response = self.pass(head, Body::from(text)).await?;
        if response.status().is_success() {
            BucketSettings::change(&self.cx, &self.target.bucket, &settings).await?;
        }
        Ok(response)
    }

    async fn delete(&self, head: Parts, body: Body) -> Result<Response<Body>, ApiError> {
        if !self.is_empty().await? {
            let text = "The bucket you tried to delete is not empty";
            return Ok(error_response(StatusCode::CONFLICT, "BucketNotEmpty", text));
        }
        let response = self.pass(head, body).await?;
        if response.status().is_success() || response.status() == StatusCode::NOT_FOUND {
            forget_bucket(&self.cx, &self.target.bucket).await?;
        }
        Ok(response)
    }

    /// Whether the bucket has no objects and no versions. SeaweedFS deletes a bucket with both.
    async fn is_empty(&self) -> Result<bool, ApiError> {
        // A server without versioning cannot list versions, but every server must list objects.
        for (query, is_optional) in [
            ("?list-type=2&max-keys=1", false),
            ("?versions&max-keys=1", true),
        ] {
            let (status, list) = self.query(Method::GET, query).await?;
            let is_entry = |child: &Element| match &*child.name {
                "Contents" | "DeleteMarker" | "Version" => true,
                name => name == "IsTruncated" && child.text == "true",
            };
            match status {
                StatusCode::OK if list.children.iter().any(is_entry) => return Ok(false),
                StatusCode::OK if !list.name.is_empty() => {}
                StatusCode::NOT_FOUND => {}
                StatusCode::NOT_IMPLEMENTED if is_optional => {}
                _ => {
                    return Err(ApiError::service_unavailable(
                        "The bucket cannot be listed.",
                    ));
                }
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::{BucketSettings, is_ambiguous_key, setting};

    #[test]
    fn a_damaged_setting_is_an_error() {
        let mut settings = BucketSettings::default();
        assert!(matches!(setting(&settings, "cors"), Ok(None)));
        settings.0.insert("publicAccessBlock".into(), "<a".into());
        assert!(setting(&settings, "publicAccessBlock").is_err());
    }

    #[test]
    fn keys_that_a_server_may_resolve_to_others_are_ambiguous() {
        for key in [
            "",
            "a",
            "a/b",
            "a/",
            "a..b/.c",
            "a.versions",
            "a/.uploads/b",
        ] {
            assert!(!is_ambiguous_key(key), "{key}");
        }
        let internal = [".uploads/a/0001.part", "a/b.versions/v_1"];
        let resolved = ["/", "/a", "a//b", "a//", "a\\b", "a/../b", "."];
        for key in resolved.into_iter().chain(internal) {
            assert!(is_ambiguous_key(key), "{key}");
        }
    }
}
