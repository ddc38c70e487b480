//! The events that an S3 server reports by webhooks: writes that did not pass through Hearth. MinIO
//! and RustFS use AWS's record format with a few names of their own. Source:
//! <https://min.io/docs/minio/linux/administration/monitoring/publish-events-to-webhook.html>

use hearth_kit::{Context, Error};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::configuration::{BucketNotifications, is_known};
use crate::deliver::deliver_events;
use crate::record::{EventCause, ObjectEvent, ObjectState};

/// MinIO's event names, mapped to AWS's.
const NAMES: [(&str, &str); 2] = [
    ("ObjectCreated:PutTagging", "ObjectTagging:Put"),
    ("ObjectCreated:DeleteTagging", "ObjectTagging:Delete"),
];

/// The body of a webhook. Members that are missing are empty.
#[derive(Default, Deserialize)]
#[serde(default)]
struct WebhookBody {
    #[serde(rename = "Records")]
    records: Vec<WebhookRecord>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WebhookRecord {
    event_name: String,
    event_time: String,
    user_identity: WebhookPrincipal,
    request_parameters: WebhookRequestParams,
    response_elements: WebhookResponseElements,
    s3: WebhookS3Entity,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WebhookPrincipal {
    principal_id: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct WebhookRequestParams {
    #[serde(rename = "sourceIPAddress")]
    source: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct WebhookResponseElements {
    #[serde(rename = "x-amz-request-id")]
    request_id: String,
    #[serde(rename = "x-amz-id-2")]
    host_id: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct WebhookS3Entity {
    bucket: WebhookBucket,
    object: WebhookObject,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct WebhookBucket {
    name: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WebhookObject {
    key: String,
    size: Option<u64>,
    e_tag: Option<String>,
    version_id: Option<String>,
    sequencer: String,
}

impl WebhookRecord {
    fn event(self) -> Option<ObjectEvent> {
        let name = self.event_name.trim_start_matches("s3:");
        let known = NAMES.iter().find(|(own, _)| *own == name);
        let name = known.map_or(name, |(_, name)| name);
        // Skip event types that this server has but AWS does not.
        if !is_known(&format!("s3:{name}")) {
            return None;
        }
        let at = OffsetDateTime::parse(&self.event_time, &Rfc3339).ok()?;
        let key = self.s3.object.key.replace('+', " ");
        let is_version = |version: &String| !version.is_empty() && version != "null";
        Some(ObjectEvent {
            name: name.to_owned(),
            key: percent_decode_str(&key).decode_utf8().ok()?.into_owned(),
            object: ObjectState {
                size: self.s3.object.size,
                etag: self.s3.object.e_tag,
                version: self.s3.object.version_id.filter(is_version),
                ..ObjectState::default()
            },
            sequencer: self.s3.object.sequencer,
            at_ms: u64::try_from(at.unix_timestamp_nanos() / 1_000_000).ok()?,
            cause: EventCause {
                principal: self.user_identity.principal_id,
                source: self.request_parameters.source,
                request_id: self.response_elements.request_id,
                host_id: self.response_elements.host_id,
                trace: String::new(),
            },
        })
    }
}

/// Delivers the events of a webhook. `own_key` is the access key of the gateways: the events of
/// their requests were delivered already.
///
/// # Errors
/// The body is not a report, or neither the targets nor the log accept the events.
pub async fn report(cx: &Context, body: &[u8], own_key: &str) -> Result<(), Error> {
    let report: WebhookBody = hearth_core::json::from_slice(body)
        .map_err(|error| Error::validation(format!("The report cannot be read: {error}")))?;
    for record in report.records {
        if record.user_identity.principal_id == own_key {
            continue;
        }
        let name = record.s3.bucket.name.clone();
        let Some(event) = record.event() else {
            continue;
        };
        let owner = crate::BucketOwner::find(cx, &name).await?;
        let cx = &cx.in_account(owner.as_ref().unwrap_or_else(|| cx.account()));
        if let Some(bucket) = BucketNotifications::load(cx, &name).await? {
            deliver_events(cx, &name, &bucket, &[event]).await?;
        }
    }
    Ok(())
}
