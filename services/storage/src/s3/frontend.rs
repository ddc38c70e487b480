//! The path of a request to S3, with CORS. A browser first sends a preflight to ask whether a page
//! may send its request, and the bucket's rules decide. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/userguide/cors.html>

use std::sync::Arc;

use hearth_aws_protocol::cors::{CorsRequest, CorsRule};
use http::header::CONNECTION;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use s3s::dto::CORSConfiguration;
use s3s::service::S3Service;
use s3s::xml::{Deserialize as _, Deserializer};
use s3s::{Body, S3Error, S3Result};
use tracing::warn;

use super::body::RequestBody;
use super::responses::{RequestSubject, check_owner, take_headers};
use super::store::{BucketStore, REQUEST_OWNER};
use super::{error, settings};
use crate::services::{StorageBody, boxed};

/// The S3 service.
#[derive(Clone)]
pub(crate) struct S3Frontend {
    pub(super) s3: S3Service,
    pub(super) store: Arc<BucketStore>,
}

fn error_response(error: S3Error) -> Response<Body> {
    error.to_http_response().unwrap_or_else(|error| {
        warn!(%error, "an error of S3 cannot be written");
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        response
    })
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

    pub(crate) async fn call(&self, request: Request<StorageBody>) -> Response<StorageBody> {
        let (mut head, body) = request.into_parts();
        take_headers(&mut head);
        let (subject, is_head) = (RequestSubject::of(&head), head.method == Method::HEAD);
        let owner = self.store.space.owner(&head.headers);

        let (mut response, is_read) = match RequestBody::new(&mut head.headers, body) {
            Ok(body) => {
                let responding = Box::pin(self.respond(head, Body::http_body(body.clone())));
                let response = REQUEST_OWNER.scope(owner, responding).await;
                let response = response.unwrap_or_else(error_response);
                let is_read = response.status().is_success() || body.drain().await;
                (response, is_read)
            }
            Err(error) => (error_response(error), false),
        };

        if !is_read {
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(CONNECTION, close);
        }
        if is_head || response.status() == StatusCode::NOT_MODIFIED {
            *response.body_mut() = Body::empty();
        }
        let id = self.store.node_env.random.uuid();
        subject.complete(response, &id).map(boxed)
    }

    async fn respond(&self, head: Parts, body: Body) -> S3Result<Response<Body>> {
        check_owner(&head, &self.store.account)?;
        let bucket = head.uri.path().split('/').nth(1);
        let bucket = bucket.filter(|name| !name.is_empty()).map(str::to_owned);
        let Some((requested, bucket)) = CorsRequest::new(&head.method, &head.headers).zip(bucket)
        else {
            return self.execute(head, body).await;
        };

        let headers = self.headers(bucket, &requested).await;
        let mut response = match (requested.is_preflight, &headers) {
            (false, _) => self
                .execute(head, body)
                .await
                .unwrap_or_else(error_response),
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
                return Err(error::with(rejected, elements));
            }
        };
        response.headers_mut().extend(headers.unwrap_or_default());
        Ok(response)
    }
}
