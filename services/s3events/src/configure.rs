//! The requests for the configuration of a bucket's events.

use std::collections::BTreeMap;

use bytes::Bytes;
use hearth_core::Arn;
use hearth_kit::{Context, New};
use http::request::Parts;
use http::{Method, Request, Response};
use serde::Deserialize;

use crate::configuration::{self, Bucket, Entry, rules};
use crate::deliver;
use crate::refusal::{Refusal, document};

/// The header that stores a configuration even if its targets do not accept events.
const SKIPS_TARGETS: &str = "x-amz-skip-destination-validation";
/// The header with the account that a client expects to own the bucket.
const EXPECTED_OWNER: &str = "x-amz-expected-bucket-owner";

/// Whether a request is for the configuration of a bucket's events.
pub fn is_configuration(head: &Parts, key: &str) -> bool {
    let query = head.uri.query().unwrap_or_default();
    let mut names = query.split('&').filter_map(|pair| pair.split('=').next());
    let is_method = matches!(head.method, Method::GET | Method::PUT);
    key.is_empty() && is_method && names.any(|name| name == "notification")
}

/// Handles a request for the configuration of a bucket's events.
pub async fn configure(cx: &Context, head: &Parts, bucket: &str, body: &[u8]) -> Response<Bytes> {
    let region = match region(cx, head, bucket).await {
        Ok(region) => region,
        Err(answer) => return *answer,
    };
    let done = match head.method {
        Method::PUT => put(cx, head, (bucket, region), body).await,
        _ => get(cx, bucket).await,
    };
    done.unwrap_or_else(|refusal| refusal.answer(&cx.asked.id))
}

/// The S3 response with the region of a bucket. A text alone would be the line break after the XML
/// declaration.
#[derive(Default, Deserialize)]
struct Location {
    #[serde(rename = "$text", default)]
    region: String,
}

/// Asks S3 for the region of a bucket. The error is S3's response for a bucket that does not exist.
async fn region(cx: &Context, head: &Parts, bucket: &str) -> Result<String, Box<Response<Bytes>>> {
    let mut request = Request::get(format!("/{bucket}?location"));
    if let Some(owner) = head.headers.get(EXPECTED_OWNER) {
        request = request.header(EXPECTED_OWNER, owner);
    }
    let refused = |refusal: Refusal| Box::new(refusal.answer(&cx.asked.id));
    let request = request.body(Bytes::new());
    let request = request.map_err(|_| refused(Refusal::malformed()))?;
    let owner = deliver::reader(cx, bucket);
    let answer = cx.platform.send(&owner, "s3", request).await;
    let answer = answer.map_err(|failure| refused(failure.into()))?;
    if !answer.status().is_success() {
        return Err(Box::new(answer));
    }
    let text = String::from_utf8_lossy(answer.body());
    let location: Location = quick_xml::de::from_str(&text).unwrap_or_default();
    // "Buckets in Region us-east-1 have a LocationConstraint of null."
    Ok(match location.region.is_empty() {
        true => "us-east-1".to_owned(),
        false => location.region,
    })
}

async fn get(cx: &Context, bucket: &str) -> Result<Response<Bytes>, Refusal> {
    let found = cx.get::<Bucket>(bucket).await?;
    let entries = found.map_or_else(Vec::new, |found| found.value.entries);
    Ok(document(configuration::write(entries)?))
}

async fn put(
    cx: &Context,
    head: &Parts,
    (bucket, region): (&str, String),
    body: &[u8],
) -> Result<Response<Bytes>, Refusal> {
    let entries = configuration::read(body, || cx.uuid())?;
    let skips = head.headers.get(SKIPS_TARGETS);
    if skips.is_none_or(|skips| !skips.as_bytes().eq_ignore_ascii_case(b"true")) {
        check_targets(cx, bucket, &entries).await?;
    }
    let mut plan = cx.plan();
    if entries.is_empty() {
        plan.remove::<Bucket>(bucket);
    } else {
        plan.write(New {
            name: bucket,
            value: &Bucket { region, entries },
            tags: &BTreeMap::new(),
            secret: None,
        })?;
    }
    cx.commit(plan).await?;
    Ok(Response::new(Bytes::new()))
}

/// Checks that all targets accept events from the bucket.
async fn check_targets(cx: &Context, bucket: &str, entries: &[Entry]) -> Result<(), Refusal> {
    let mut refused = Vec::new();
    for rule in rules(entries) {
        let target = rule.target();
        let Err(failure) = deliver::test(cx, bucket, target).await else {
            continue;
        };
        if failure.is_passing() {
            return Err(failure.into());
        }
        let kind = match Arn::parts(target).service {
            "lambda" => {
                let reason = format!("Not authorized to invoke function [{target}]");
                refused.push((format!("{target}, null"), reason));
                continue;
            }
            "sqs" => "queue",
            _ => "topic",
        };
        let is_missing = failure.is_missing() || !deliver::exists(cx, target).await;
        let reason = match is_missing {
            true => format!("The destination {kind} does not exist"),
            false => format!(
                "Permissions on the destination {kind} do not allow S3 to publish notifications \
                 from this bucket"
            ),
        };
        refused.push((target.to_owned(), reason));
    }
    match refused.is_empty() {
        true => Ok(()),
        false => Err(Refusal::of_targets(refused)),
    }
}
