//! CORS. A browser first sends a preflight to ask whether a page may send its request, and the
//! bucket's rules decide. Source: <https://docs.aws.amazon.com/AmazonS3/latest/userguide/cors.html>

use std::sync::Arc;

use futures::future::BoxFuture;
use hearth_aws_protocol::cors::{CorsRequest, CorsRule};
use http::header::CONNECTION;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::service::Service;
use s3s::dto::CORSConfiguration;
use s3s::service::S3Service;
use s3s::xml::{Deserialize as _, Deserializer};
use s3s::{Body, HttpError};
use tracing::warn;

use super::drain::SharedBody;
use super::responses::{RequestSubject, check_owner, take_headers};
use super::store::BucketStore;
use super::{error, settings};

/// The S3 service, wrapped to add CORS headers.
#[derive(Clone)]
pub(crate) struct S3Frontend {
    pub(super) s3: S3Service,
    pub(super) store: Arc<BucketStore>,
}

impl S3Frontend {
    /// Returns the CORS response headers from the bucket's first rule that matches the request.
    async fn headers(&self, bucket: String, request: &CorsRequest) -> Option<HeaderMap> {
        let read = self
            .store
            .read(move |_, tx| settings::read(tx, &bucket, "cors"));
        // Harmless: the store logs its failures, and a browser denies a request without these
        // headers.
        let document = read.await.ok()??;
        let rules = match CORSConfiguration::deserialize(&mut Deserializer::new(&document)) {
            Ok(rules) => rules,
            Err(error) => {
                warn!(%error, "the stored CORS rules of a bucket are damaged");
                return None;
            }
        };
        rules.cors_rules.into_iter().find_map(|rule| {
            let rule = CorsRule {
                origins: rule.allowed_origins,
                methods: rule.allowed_methods,
                headers: rule.allowed_headers.unwrap_or_default(),
                exposed: rule.expose_headers.unwrap_or_default(),
                has_credentials: false,
                max_age_s: rule.max_age_seconds.map(i64::from),
            };
            rule.bucket_headers(request)
        })
    }

    async fn respond(&self, request: Request<Body>) -> Result<Response<Body>, HttpError> {
        let (mut parts, body) = request.into_parts();
        take_headers(&mut parts);
        let (subject, id) = (
            RequestSubject::of(&parts),
            self.store.node_env.random.uuid(),
        );
        if let Err(rejected) = check_owner(&parts, &self.store.account) {
            let rejected = rejected.to_http_response();
            let rejected = rejected.map_err(|error| HttpError::new(Box::new(error)))?;
            return Ok(subject.complete(rejected, &id));
        }
        let bucket = parts.uri.path().split('/').nth(1);
        let bucket = bucket.filter(|name| !name.is_empty()).map(str::to_owned);
        let Some((requested, bucket)) = CorsRequest::new(&parts.method, &parts.headers).zip(bucket)
        else {
            let reply = Box::pin(self.s3.call(Request::from_parts(parts, body))).await?;
            return Ok(subject.complete(reply, &id));
        };
        let headers = self.headers(bucket, &requested).await;
        let mut response = match (requested.is_preflight, &headers) {
            (false, _) => Box::pin(self.s3.call(Request::from_parts(parts, body))).await?,
            (true, Some(_)) => Response::new(Body::empty()),
            (true, None) => {
                let text = "CORSResponse: This CORS request is not allowed. This is usually \
                    because the evalution of Origin, request method / \
                    Access-Control-Request-Method or Access-Control-Request-Headers are not \
                    whitelisted by the resource's CORS spec.";
                let rejected = error::custom_error("AccessForbidden", StatusCode::FORBIDDEN, text);
                let elements = [
                    ("Method", requested.method.as_str()),
                    ("ResourceType", "OBJECT"),
                ];
                let rejected = error::with(rejected, elements).to_http_response();
                rejected.map_err(|error| HttpError::new(Box::new(error)))?
            }
        };
        response.headers_mut().extend(headers.unwrap_or_default());
        Ok(subject.complete(response, &id))
    }
}

impl Service<Request<Incoming>> for S3Frontend {
    type Response = Response<Body>;
    type Error = HttpError;
    type Future = BoxFuture<'static, Result<Self::Response, HttpError>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let (frontend, request) = (self.clone(), request.map(SharedBody::new));
        let body = request.body().clone();
        Box::pin(async move {
            let mut response = frontend.respond(request.map(Body::http_body)).await?;
            if !response.status().is_success() && !body.drain().await {
                let close = HeaderValue::from_static("close");
                response.headers_mut().insert(CONNECTION, close);
            }
            Ok(response)
        })
    }
}
