//! The event of an object, in the format of each target. Sources:
//! - <https://docs.aws.amazon.com/AmazonS3/latest/userguide/notification-content-structure.html>
//! - <https://docs.aws.amazon.com/AmazonS3/latest/userguide/ev-events.html>

use hearth_aws_protocol::Timestamp;
use hearth_core::ids::AccountId;
use hearth_kit::{Context, timestamp};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use time::macros::format_description;

use crate::change::{DELETED, MARKED, RESTORED};

/// The key characters that are not encoded in events.
const KEY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'*')
    .remove(b'/');
/// The entity tag of a delete marker: that of an empty object.
const EMPTY: &str = "d41d8cd98f00b204e9800998ecf8427e";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ObjectEvent {
    /// The name, such as `ObjectCreated:Put`.
    pub(crate) name: String,
    pub(crate) key: String,
    pub(crate) object: ObjectState,
    /// The string by which the events of a key are ordered.
    pub(crate) sequencer: String,
    pub(crate) at_ms: u64,
    pub(crate) cause: EventCause,
}

/// The object as it is after the event.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ObjectState {
    pub(crate) size: Option<u64>,
    pub(crate) etag: Option<String>,
    pub(crate) version: Option<String>,
    pub(crate) storage_class: Option<String>,
    /// The time until which the restored copy of an archived object exists.
    pub(crate) restored_until_ms: Option<u64>,
}

/// The request that caused an event.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct EventCause {
    /// The id of the caller.
    pub(crate) principal: String,
    /// The IP address of the client.
    pub(crate) source: String,
    pub(crate) request_id: String,
    /// S3's extended request id (`x-amz-id-2`).
    pub(crate) host_id: String,
    /// The trace in the format of the header `X-Amzn-Trace-Id`.
    pub(crate) trace: String,
}

/// Derives the opaque customer id that S3 events show in place of the account id.
fn owner(account: &AccountId) -> String {
    let digest = md5::compute(account.as_str());
    format!("A{}", &format!("{digest:X}")[..13])
}

/// Returns a key in the event format: "URL encoded", with `+` for spaces.
pub(crate) fn encoded(key: &str) -> String {
    utf8_percent_encode(key, KEY)
        .to_string()
        .replace("%20", "+")
}

/// Returns a time with milliseconds.
pub(crate) fn time(unix_ms: u64) -> String {
    let form =
        format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");
    let Timestamp(at) = timestamp(unix_ms);
    at.format(form)
        .expect("a timestamp has all parts of the format")
}

/// Builds a JSON object from the given members, leaving out those without a value.
fn present<const N: usize>(members: [(&str, Value); N]) -> Map<String, Value> {
    let members = members.into_iter().filter(|(_, value)| !value.is_null());
    members
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}

impl ObjectEvent {
    fn is_of(&self, groups: &[&str]) -> bool {
        groups.iter().any(|group| self.name.starts_with(group))
    }

    /// Returns the object attributes that this kind of event has: size, tag and sequencer.
    fn object_attributes(&self) -> (Value, Value, Value) {
        let ObjectState { size, etag, .. } = &self.object;
        let is_setting = self.is_of(&["ObjectTagging", "ObjectAcl"]);
        let (size, etag) = match self.name.as_str() {
            DELETED => (Value::Null, Value::Null),
            MARKED => (Value::Null, EMPTY.into()),
            _ if is_setting => (Value::Null, json!(etag)),
            _ => (json!(size), json!(etag)),
        };
        let sequencer = if is_setting {
            Value::Null
        } else {
            self.sequencer.as_str().into()
        };
        (size, etag, sequencer)
    }

    /// Returns the message for functions, queues and topics.
    pub(crate) fn message(&self, cx: &Context, bucket: &str, region: &str, id: &str) -> Value {
        let (size, etag, sequencer) = self.object_attributes();
        let cause = &self.cause;
        let is_setting = sequencer.is_null();
        let owner = owner(cx.account());
        // A restore is completed by S3 and not by a caller, so its event names the bucket owner as
        // the principal.
        let principal = if self.name == RESTORED {
            format!("AmazonCustomer:{owner}")
        } else {
            cause.principal.clone()
        };
        let mut record = json!({
            "eventVersion": if is_setting { "2.3" } else { "2.1" },
            "eventSource": "aws:s3",
            "awsRegion": region,
            "eventTime": time(self.at_ms),
            "eventName": self.name,
            "userIdentity": { "principalId": principal },
            "requestParameters": { "sourceIPAddress": cause.source },
            "responseElements": {
                "x-amz-request-id": cause.request_id,
                "x-amz-id-2": cause.host_id,
            },
            "s3": {
                "s3SchemaVersion": "1.0",
                "configurationId": id,
                "bucket": {
                    "name": bucket,
                    "ownerIdentity": { "principalId": owner },
                    "arn": crate::arn(bucket),
                },
                "object": present([
                    ("key", encoded(&self.key).into()),
                    ("size", size),
                    ("eTag", etag),
                    ("versionId", json!(self.object.version)),
                    ("sequencer", sequencer),
                ]),
            },
        });
        if self.name == RESTORED {
            record["glacierEventData"] = json!({
                "restoreEventData": {
                    "lifecycleRestorationExpiryTime": self.object.restored_until_ms.map(time),
                    "lifecycleRestoreStorageClass": self.object.storage_class,
                },
            });
        }
        json!({ "Records": [record] })
    }

    /// Returns the entry for EventBridge.
    pub(crate) fn entry(&self, cx: &Context, bucket: &str) -> Value {
        let (size, etag, sequencer) = self.object_attributes();
        let is_restore = self.is_of(&["ObjectRestore"]);
        let (_, action) = self.name.split_once(':').unwrap_or_default();
        let (kind, reason, deletion) = match self.name.as_str() {
            DELETED => ("Object Deleted", "DeleteObject", "Permanently Deleted"),
            MARKED => ("Object Deleted", "DeleteObject", "Delete Marker Created"),
            "ObjectTagging:Put" => ("Object Tags Added", "", ""),
            "ObjectTagging:Delete" => ("Object Tags Deleted", "", ""),
            "ObjectAcl:Put" => ("Object ACL Updated", "", ""),
            RESTORED => ("Object Restore Completed", "", ""),
            _ if is_restore => ("Object Restore Initiated", "", ""),
            "ObjectCreated:CompleteMultipartUpload" => ("Object Created", action, ""),
            "ObjectCreated:Copy" => ("Object Created", "CopyObject", ""),
            "ObjectCreated:Post" => ("Object Created", "PostObject", ""),
            _ => ("Object Created", "PutObject", ""),
        };
        let text = |text: &str| {
            if text.is_empty() {
                Value::Null
            } else {
                text.into()
            }
        };
        let only = |is_present: bool, value: Value| if is_present { value } else { Value::Null };
        let is_restored = self.name == RESTORED;
        let until = self.object.restored_until_ms.map(time);
        let detail = present([
            ("version", "0".into()),
            ("bucket", json!({ "name": bucket })),
            (
                "object",
                present([
                    ("key", self.key.as_str().into()),
                    ("size", size),
                    ("etag", etag),
                    ("version-id", json!(self.object.version)),
                    ("sequencer", only(!is_restore, sequencer)),
                ])
                .into(),
            ),
            ("request-id", self.cause.request_id.as_str().into()),
            ("requester", cx.account().as_str().into()),
            (
                "source-ip-address",
                only(!is_restored, self.cause.source.as_str().into()),
            ),
            ("reason", text(reason)),
            ("deletion-type", text(deletion)),
            ("restore-expiry-time", only(is_restored, json!(until))),
            (
                "source-storage-class",
                only(is_restore, json!(self.object.storage_class)),
            ),
        ]);
        let entry = present([
            ("Source", "aws.s3".into()),
            ("Time", (self.at_ms / 1_000).into()),
            ("Resources", json!([crate::arn(bucket)])),
            ("DetailType", kind.into()),
            ("Detail", Value::from(detail).to_string().into()),
            ("TraceHeader", text(&self.cause.trace)),
        ]);
        entry.into()
    }
}
