//! The accounts' byte quotas. The embedded servers enforce them, since only they know what a write
//! adds. The gateway names the owner and its quota in each request.

use std::collections::BTreeMap;

use hearth_aws_client::{Body, Service};
use hearth_aws_protocol::ApiError;
use hearth_aws_protocol::sigv4::{CONTENT_SHA256, digest};
use hearth_core::ids::AccountId;
use hearth_s3events::BucketOwner;
use hearth_storage::{MANAGEMENT, Requester};
use http::{HeaderName, HeaderValue, Method, Request};
use http_body_util::{BodyExt as _, Limited};
use tracing::info;

use super::bucket_owners;
use super::lookup::unreadable;
use crate::ProxyHost;

/// The request header with `ACCOUNT` or `ACCOUNT:QUOTA`. With the value `*`, a server returns the
/// usage of all accounts, so a client's own value must never reach it.
const OWNER: HeaderName = HeaderName::from_static("x-hearth-owner");
const USAGE_MAX_BYTES: usize = 1 << 20;

/// The extension of a request with the account whose tables or streams it names.
#[derive(Clone, Debug)]
pub(super) struct ResourceOwner(pub(super) AccountId);

/// Names the owner of a request's resources, and its requester, for an embedded server.
pub(super) async fn name_owner(
    app: &dyn ProxyHost,
    service: Service,
    request: &mut Request<Body>,
) -> Result<(), ApiError> {
    request.headers_mut().remove(OWNER);
    request.headers_mut().remove(Requester::HEADER);
    let is_write = matches!(*request.method(), Method::PUT | Method::POST);
    if !app.is_embedded(service) {
        return Ok(());
    }
    let owner = if service == Service::S3 {
        if let Some(requester) = request.extensions_mut().remove::<Requester>() {
            let value = requester.to_header();
            request.headers_mut().insert(Requester::HEADER, value);
        }
        let bucket = request.uri().path().split('/').nth(1);
        let bucket = bucket.unwrap_or_default();
        if is_write {
            let bucket = bucket.to_owned();
            Box::pin(bucket_owners::find(app, &bucket)).await?
        } else {
            // Other requests only wait in the owner's turn, so they need no controller.
            let known = BucketOwner::in_mirror(app.mirror(), bucket);
            known.unwrap_or_else(|| app.management_account().clone())
        }
    } else if let Some(ResourceOwner(owner)) = request.extensions_mut().remove::<ResourceOwner>() {
        owner
    } else {
        return Ok(());
    };
    let record = app.mirror().account(&owner);
    let text = match record.and_then(|record| record.storage_bytes) {
        _ if owner == *app.management_account() => MANAGEMENT.to_owned(),
        Some(quota) => format!("{owner}:{quota}"),
        None => owner.to_string(),
    };
    let value = HeaderValue::try_from(text);
    let value = value.map_err(|error| ApiError::validation(error.to_string()))?;
    request.headers_mut().insert(OWNER, value);
    Ok(())
}

/// Returns the bytes of each account in the embedded servers. They share one process, so any of
/// them knows all. `None` if there is no such server, or if it does not respond.
pub async fn usage(app: &dyn ProxyHost) -> Option<BTreeMap<String, u64>> {
    let mut services = [Service::S3, Service::DynamoDb, Service::Kinesis].into_iter();
    let service = services.find(|service| app.is_embedded(*service))?;
    let mut usage = match read_usage(app, service).await {
        Ok(usage) => usage,
        Err(error) => {
            info!(%error, "the storage usage of the accounts cannot be read");
            return None;
        }
    };
    let own = usage.remove(MANAGEMENT).unwrap_or(0);
    usage.insert(app.management_account().to_string(), own);
    Some(usage)
}

async fn read_usage(
    app: &dyn ProxyHost,
    service: Service,
) -> Result<BTreeMap<String, u64>, ApiError> {
    let request = Request::get("/")
        .header(CONTENT_SHA256, hex::encode(digest(b"")))
        .header(OWNER, "*")
        .body(Body::from(""))
        .expect("the headers are valid");
    let response = super::pass(app, service, request).await?;
    let body = Limited::new(response.into_body(), USAGE_MAX_BYTES);
    let body = body.collect().await.map_err(|_| unreadable(service))?;
    hearth_core::json::from_slice(&body.to_bytes()).map_err(|_| unreadable(service))
}
