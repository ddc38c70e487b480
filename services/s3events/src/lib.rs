//! Events of the objects in S3 buckets, and the policies of the buckets. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/userguide/EventNotifications.html>
//!
//! S3 itself is a server outside the cluster, or the embedded one. Gateways forward requests to it,
//! and this crate adds the events:
//! - `configuration` has the configuration of a bucket with its rules, and `configure` the two
//!   requests for it.
//! - `change` finds the event in the request head, and `follow` completes it from the response.
//! - `record` writes the event as functions, queues, topics and EventBridge receive it.
//! - `deliver` delivers an event to its targets.
//! - `report` reads the events that other servers report by webhooks.
//! - `owner` records the account of each bucket.
//! - `policy` has the policies of buckets, which gateways evaluate.
//! - `settings` has the other settings that Hearth keeps in place of an external server.

mod change;
mod configuration;
mod configure;
mod deliver;
mod error_document;
mod follow;
mod owner;
mod policy;
mod record;
mod report;
mod settings;
#[cfg(test)]
mod tests;

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

pub use change::FormUpload;
pub use configure::configure;
pub use follow::{EventLookup, TrackedRequest};
use hearth_aws_protocol::model::Model;
use hearth_kit::{Context, Service};
pub use owner::BucketOwner;
pub use policy::policy_of;
pub use report::report;
pub use settings::{BucketSettings, forget_bucket};

/// The service principal of S3, as policies name it.
const S3: &str = "s3.amazonaws.com";

/// The service has no operations of its own. Its work is triggered by S3 requests.
static MODEL: LazyLock<Model> = LazyLock::new(|| {
    Model::read(
        r#"{
            "metadata": {
                "apiVersion": "2006-03-01", "endpointPrefix": "s3events", "protocol": "rest-json",
                "serviceId": "S3 Events"
            },
            "operations": {},
            "shapes": {}
        }"#,
    )
});

/// Returns the service with its documents and its deliveries.
pub fn service() -> Service {
    Service::new(&MODEL, |_, _, _| Vec::new())
        .with_watched::<configuration::BucketNotifications>()
        .with_watched::<policy::BucketPolicy>()
        .with_watched::<BucketSettings>()
        .with_watched::<BucketOwner>()
        .with_component::<Sequence>()
        .with_component::<follow::AnnouncedUploads>()
        .with_delivery_handler(deliver::deliver)
}

/// Returns the ARN of a bucket.
fn arn(bucket: &str) -> String {
    format!("arn:aws:s3:::{bucket}")
}

/// The last event sequence number of this gateway.
#[derive(Debug, Default)]
struct Sequence(AtomicU64);

impl Sequence {
    /// Returns a string that is greater than those of earlier events: "The sequencer key provides a
    /// way to determine the sequence of events."
    fn next(cx: &Context) -> String {
        let now = cx.platform.unix_ms() << 20;
        let Self(last) = cx.part::<Self>();
        let after = |last: u64| now.max(last.saturating_add(1));
        let update = last.try_update(Ordering::Relaxed, Ordering::Relaxed, |last| {
            Some(after(last))
        });
        let number = after(update.unwrap_or_else(|last| last));
        format!("00{number:016X}")
    }
}
