//! The requests for the configuration of a bucket's events.

use bytes::Bytes;
use hearth_core::Arn;
use hearth_kit::{Context, NewDocument};
use http::request::Parts;
use http::{Method, Request, Response};
use serde::Deserialize;

use crate::configuration::{self, BucketNotifications, NotificationEntry, rules};
use crate::deliver;
use crate::error_document::{S3ErrorDocument, document};

/// The request header that skips the validation of targets, so that a configuration is stored even
/// if they do not accept events.
const SKIPS_TARGETS: &str = "x-amz-skip-destination-validation";
/// The header with the account that a client expects to own the bucket.
const EXPECTED_OWNER: &str = "x-amz-expected-bucket-owner";

/// Handles a request for the configuration of a bucket's events.
pub async fn configure(cx: &Context, head: &Parts, bucket: &str, body: &[u8]) -> Response<Bytes> {
    let region = match region(cx, head, bucket).await {
        Ok(region) => region,
        Err(response) => return *response,
    };
    let done = match head.method {
        Method::PUT => put(cx, head, bucket, region, body).await,
        _ => get(cx, bucket).await,
    };
    done.unwrap_or_else(|rejection| rejection.to_response(&cx.request.id))
}

/// S3's response to GetBucketLocation. It is parsed as a struct, because a plain string would yield
/// the line break after the XML declaration instead of the region.
#[derive(Deserialize)]
struct BucketLocation {
    #[serde(rename = "$text", default)]
    region: String,
}

/// Asks S3 for the region of a bucket. The error is S3's response for a bucket that does not exist.
async fn region(cx: &Context, head: &Parts, bucket: &str) -> Result<String, Box<Response<Bytes>>> {
    let mut request = Request::get(format!("/{bucket}?location"));
    if let Some(owner) = head.headers.get(EXPECTED_OWNER) {
        request = request.header(EXPECTED_OWNER, owner);
    }
    let rejected = |rejection: S3ErrorDocument| Box::new(rejection.to_response(&cx.request.id));
    let request = request.body(Bytes::new());
    let request = request.map_err(|_| rejected(S3ErrorDocument::malformed()))?;
    let owner = deliver::reader(cx, bucket);
    let response = cx.platform.send(&owner, "s3", request).await;
    let response = response.map_err(|failure| rejected(failure.into()))?;
    if !response.status().is_success() {
        return Err(Box::new(response));
    }
    let text = String::from_utf8_lossy(response.body());
    let location: BucketLocation = quick_xml::de::from_str(&text).map_err(|error| {
        let text = format!("The S3 server's location of the bucket cannot be read: {error}");
        rejected(hearth_kit::Error::internal_failure(text).into())
    })?;
    // "Buckets in Region us-east-1 have a LocationConstraint of null."
    Ok(if location.region.is_empty() {
        "us-east-1".to_owned()
    } else {
        location.region
    })
}

async fn get(cx: &Context, bucket: &str) -> Result<Response<Bytes>, S3ErrorDocument> {
    let found = cx.get::<BucketNotifications>(bucket).await?;
    let entries = found.map_or_else(Vec::new, |found| found.value.entries);
    Ok(document(configuration::write(entries)?))
}

async fn put(
    cx: &Context,
    head: &Parts,
    bucket: &str,
    region: String,
    body: &[u8],
) -> Result<Response<Bytes>, S3ErrorDocument> {
    let entries = configuration::read(body, || cx.uuid())?;
    let skips = head.headers.get(SKIPS_TARGETS);
    if skips.is_none_or(|skips| !skips.as_bytes().eq_ignore_ascii_case(b"true")) {
        check_targets(cx, bucket, &entries).await?;
    }
    let mut plan = cx.plan();
    if entries.is_empty() {
        plan.remove::<BucketNotifications>(bucket);
    } else {
        plan.write(NewDocument::new(
            bucket,
            &BucketNotifications { region, entries },
        ))?;
    }
    cx.commit(plan).await?;
    Ok(Response::new(Bytes::new()))
}

/// Checks that all targets accept events from the bucket.
async fn check_targets(
    cx: &Context,
    bucket: &str,
    entries: &[NotificationEntry],
) -> Result<(), S3ErrorDocument> {
    let mut rejected = Vec::new();
    for rule in rules(entries) {
        let target = rule.target();
        let Err(failure) = deliver::test(cx, bucket, target).await else {
            continue;
        };
        if failure.is_retryable() {
            return Err(failure.into());
        }
        let kind = match Arn::parts(target).service {
            "lambda" => {
                let reason = format!("Not authorized to invoke function [{target}]");
                rejected.push((format!("{target}, null"), reason));
                continue;
            }
            "sqs" => "queue",
            _ => "topic",
        };
        let is_missing = failure.is_not_found() || !deliver::exists(cx, target).await;
        let reason = if is_missing {
            format!("The destination {kind} does not exist")
        } else {
            format!(
                "Permissions on the destination {kind} do not allow S3 to publish notifications \
                 from this bucket"
            )
        };
        rejected.push((target.to_owned(), reason));
    }
    if rejected.is_empty() {
        Ok(())
    } else {
        Err(S3ErrorDocument::invalid_targets(rejected))
    }
}
