//! The path of a request to S3, with CORS. A browser first sends a preflight to ask whether a page
//! may send its request, and the bucket's rules decide. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/userguide/cors.html>

use std::sync::Arc;

use hearth_aws_protocol::cors::{CorsRequest, CorsRule};
use hearth_aws_protocol::other_service::UnmodeledService;
use http::header::CONNECTION;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use s3s::dto::CORSConfiguration;
use s3s::path::check_bucket_name;
use s3s::service::S3Service;
use s3s::xml::{Deserialize as _, Deserializer};
use s3s::{Body, S3Error, s3_error};
use tracing::warn;

use super::body::RequestBody;
use super::call::{S3Call, S3Operation};
use super::ownership::Requester;
use super::responses::{RequestSubject, take_headers};
use super::store::{BucketStore, REQUEST, RequestScope};
use super::{download, error, settings};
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
        let id = self.store.node_env.random.uuid();
        let call = match S3Call::of(&head) {
            Ok(call) => call,
            Err(error) => {
                let response = UnmodeledService::s3().error_response(&error, &id);
                return response.map(|document| boxed(Body::from(document)));
            }
        };
        take_headers(&call, &mut head.headers);
        let subject = RequestSubject::of(&call, &head.headers);
        let scope = RequestScope {
            owner: self.store.space.owner(&head.headers),
            requester: Requester::from_headers(&head.headers),
        };

        let responding = REQUEST.scope(scope, self.respond(&call, head, body));
        let mut response = responding.await;
        if call.operation.method() == Method::HEAD || response.status() == StatusCode::NOT_MODIFIED
        {
            *response.body_mut() = Body::empty();
        }
        subject.complete(response, &id).map(boxed)
    }

    async fn respond(&self, call: &S3Call, head: Parts, body: StorageBody) -> Response<Body> {
        let cors = CorsRequest::new(&head.method, &head.headers);
        let allowed = match &cors {
            Some(cors) => Box::pin(self.headers(call.bucket.clone(), cors)).await,
            None => None,
        };
        let mut response = if call.operation == S3Operation::Preflight {
            let method = cors.as_ref().map_or("OPTIONS", |cors| &cors.method);
            match allowed {
                Some(_) => Response::new(Body::empty()),
                None => error_response(cors_rejection(method)),
            }
        } else if !call.bucket.is_empty() && !check_bucket_name(&call.bucket) {
            error_response(s3_error!(
                InvalidBucketName,
                "The specified bucket is not valid."
            ))
        } else if call.operation.is_download() {
            let response = download::respond(&self.store, call, &head.headers).await;
            response.unwrap_or_else(error_response)
        } else {
            Box::pin(self.respond_with_body(call, head, body)).await
        };
        if let Some(allowed) = allowed {
            response.headers_mut().extend(allowed);
        }
        response
    }

    /// Executes an operation, and reads the rest of its body if it fails.
    async fn respond_with_body(
        &self,
        call: &S3Call,
        mut head: Parts,
        body: StorageBody,
    ) -> Response<Body> {
        let (mut response, is_read) = match RequestBody::new(&mut head.headers, body) {
            Ok(body) => {
                let response = self.execute(call, head, Body::http_body(body.clone()));
                let response = response.await.unwrap_or_else(error_response);
                let is_read = response.status().is_success() || body.drain().await;
                (response, is_read)
            }
            Err(error) => (error_response(error), false),
        };
        if !is_read {
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(CONNECTION, close);
        }
        response
    }
}

fn cors_rejection(method: &str) -> S3Error {
    let text = "CORSResponse: This CORS request is not allowed. This is usually because the \
        evalution of Origin, request method / Access-Control-Request-Method or \
        Access-Control-Request-Headers are not whitelisted by the resource's CORS spec.";
    let rejected = error::custom_error("AccessForbidden", StatusCode::FORBIDDEN, text);
    error::with(rejected, [("Method", method), ("ResourceType", "OBJECT")])
}
