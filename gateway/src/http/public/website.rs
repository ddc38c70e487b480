//! The website endpoint of a bucket, such as `BUCKET.s3-website.localhost`. It serves only the objects
//! that the bucket's policy makes public.

use std::sync::Arc;

use hearth_aws_client::Body;
use hearth_aws_protocol::xml::escape;
use hearth_aws_protocol::{ApiError, ErrorCode};
use hearth_kit::Context;
use http::header::{CONTENT_TYPE, HeaderValue, LOCATION};
use http::request::Parts;
use http::{HeaderMap, Method, Response, StatusCode};

use crate::app::App;
use crate::buckets::ObjectRequest;
use crate::proxy::lookup;
use crate::proxy::s3::{S3Url, encoded_key};
use crate::proxy::website::{PageRequest, Website};

/// The client headers that are forwarded in the object request.
const FORWARDED: [&str; 7] = [
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
    "origin",
    "range",
];

/// Serves one request. `cx` is the context of the anonymous client, if the bucket can be public.
pub(in crate::http) async fn serve(
    app: &Arc<App>,
    cx: Result<Context, ApiError>,
    request: PageRequest<'_>,
    address: &S3Url,
    head: &Parts,
) -> Response<Body> {
    let page = async {
        if !matches!(head.method, Method::GET | Method::HEAD) {
            let text = "The specified method is not allowed against this resource.";
            return Err(ApiError::new(ErrorCode::new("MethodNotAllowed", 405), text));
        }
        let document = lookup::s3_document(&**app, &format!("/{}?website", address.bucket)).await?;
        let document = document
            .filter(|document| !document.children.is_empty())
            .ok_or_else(|| {
                let text = "The specified bucket does not have a website configuration";
                ApiError::new(ErrorCode::new("NoSuchWebsiteConfiguration", 404), text)
            })?;
        let site = WebsiteRequest {
            app,
            cx,
            website: Website(document),
            bucket: &address.bucket,
            method: &head.method,
        };
        site.page(request, &head.headers).await
    };
    page.await.unwrap_or_else(|error| error_page(&error))
}

struct WebsiteRequest<'a> {
    app: &'a Arc<App>,
    cx: Result<Context, ApiError>,
    website: Website,
    bucket: &'a str,
    method: &'a Method,
}

impl WebsiteRequest<'_> {
    async fn page(
        &self,
        request: PageRequest<'_>,
        headers: &HeaderMap,
    ) -> Result<Response<Body>, ApiError> {
        if let Some((status, location)) = self.website.redirect(request, None) {
            return redirect(status, location.as_bytes());
        }
        let forwarded = headers
            .iter()
            .filter(|(name, _)| FORWARDED.contains(&name.as_str()));
        let forwarded = forwarded.map(|(name, value)| (name.clone(), value.clone()));
        let key = self.website.object_key(request.key);
        let error = match self.object(&key, forwarded.collect()).await {
            Ok(response) => {
                return match response.headers().get("x-amz-website-redirect-location") {
                    Some(location) => redirect(StatusCode::MOVED_PERMANENTLY, location.as_bytes()),
                    None => Ok(response),
                };
            }
            Err(error) if error.status().is_client_error() => error,
            Err(error) => return Err(error),
        };
        let folder = format!("{}/", request.key);
        if key == request.key
            && self
                .object(&self.website.object_key(&folder), HeaderMap::new())
                .await
                .is_ok()
        {
            // Keep only one leading slash, because browsers read `//name` in a redirect as another
            // host.
            let path = format!("/{}", encoded_key(&folder).trim_start_matches('/'));
            return redirect(StatusCode::FOUND, path.as_bytes());
        }
        if let Some((status, location)) = self.website.redirect(request, Some(error.status())) {
            return redirect(status, location.as_bytes());
        }
        // Harmless: if the error page cannot be read, the client gets the original error.
        if let Some(key) = self.website.error_key()
            && let Ok(mut response) = self.object(key, HeaderMap::new()).await
        {
            *response.status_mut() = error.status();
            return Ok(response);
        }
        Err(error)
    }

    /// Reads an object as the anonymous client. A missing or private one is an error.
    async fn object(&self, key: &str, headers: HeaderMap) -> Result<Response<Body>, ApiError> {
        let cx = self
            .cx
            .as_ref()
            .map_err(|error| ApiError::new(error.code(), error.message()))?;
        let missing = || {
            ApiError::new(
                ErrorCode::new("NoSuchKey", 404),
                "The specified key does not exist.",
            )
        };
        if key.is_empty() {
            return Err(missing());
        }
        let request = ObjectRequest {
            method: self.method.clone(),
            bucket: self.bucket,
            key,
            query: "",
            headers,
        };
        let response = request.send(&**self.app, cx, bytes::Bytes::new()).await?;
        match response.status() {
            StatusCode::NOT_FOUND => Err(missing()),
            _ => Ok(response),
        }
    }
}

fn redirect(status: StatusCode, location: &[u8]) -> Result<Response<Body>, ApiError> {
    let response = Response::builder()
        .status(status)
        .header(LOCATION, location);
    response
        .body(Body::from(""))
        .map_err(|_| ApiError::validation("The location of the redirect is invalid."))
}

fn error_page(error: &ApiError) -> Response<Body> {
    let (status, message) = (error.status(), escape(error.message()));
    let code = error.code().name.trim_end_matches("Exception");
    let page = format!(
        "<html>\n<head><title>{status}</title></head>\n<body>\n<h1>{status}</h1>\n<ul>\n<li>Code: {code}</li>\n<li>Message: {message}</li>\n</ul>\n<hr/>\n</body>\n</html>\n"
    );
    let mut response = Response::new(Body::from(page));
    *response.status_mut() = status;
    response.headers_mut().insert(
        CONTENT_TYPE,
        HeaderValue::from_static("text/html; charset=utf-8"),
    );
    response
}
