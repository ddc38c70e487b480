//! The configuration of a bucket's events, and the rules for it. Sources:
//! - <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketNotificationConfiguration.html>
//! - <https://docs.aws.amazon.com/AmazonS3/latest/userguide/notification-how-to-filtering.html>

use std::sync::Arc;

use hearth_core::Arn;
use hearth_kit::{Context, DocumentType, Error};
use serde::{Deserialize, Serialize};

use crate::error_document::S3ErrorDocument;
use crate::record::encoded;

/// The maximum number of configurations per bucket: "Event notifications per bucket: 100".
const RULES_MAX: usize = 100;
/// The maximum length of a filter value.
const FILTER_MAX_BYTES: usize = 1_024;
/// The maximum document size. It fits the maximum number of rules with the longest filters. The
/// limit is Hearth's own.
const DOCUMENT_MAX_BYTES: usize = 512 << 10;
const NAMESPACE: &str = "xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"";

/// The categories of S3 events, each with its event types.
const EVENTS: [(&str, &[&str]); 10] = [
    ("ReducedRedundancyLostObject", &[]),
    (
        "ObjectCreated",
        &["*", "Put", "Post", "Copy", "CompleteMultipartUpload"],
    ),
    ("ObjectRemoved", &["*", "Delete", "DeleteMarkerCreated"]),
    ("ObjectRestore", &["*", "Post", "Completed", "Delete"]),
    (
        "Replication",
        &[
            "*",
            "OperationFailedReplication",
            "OperationNotTracked",
            "OperationMissedThreshold",
            "OperationReplicatedAfterThreshold",
        ],
    ),
    (
        "LifecycleExpiration",
        &["*", "Delete", "DeleteMarkerCreated"],
    ),
    ("LifecycleTransition", &[]),
    ("IntelligentTiering", &[]),
    ("ObjectTagging", &["*", "Put", "Delete"]),
    ("ObjectAcl", &["Put"]),
];

/// The event notification configuration of a bucket. Its document is named after the bucket.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct BucketNotifications {
    pub(crate) region: String,
    pub(crate) entries: Vec<NotificationEntry>,
}

impl DocumentType for BucketNotifications {
    const KIND: &'static str = "s3events/bucket";
}

hearth_kit::watched_as_is!(BucketNotifications);

impl BucketNotifications {
    /// Returns the notification configuration of a bucket, if it has one.
    pub(crate) async fn load(cx: &Context, name: &str) -> Result<Option<Arc<Self>>, Error> {
        cx.watched_or_read::<Self>(name).await
    }
}

/// The XML body of the requests that get and put a bucket's notification configuration.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename = "NotificationConfiguration")]
struct NotificationDocument {
    #[serde(rename = "$value", default)]
    entries: Vec<NotificationEntry>,
}

/// One entry of a bucket's notification configuration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum NotificationEntry {
    #[serde(rename = "TopicConfiguration")]
    Topic(NotificationRule),
    #[serde(rename = "QueueConfiguration")]
    Queue(NotificationRule),
    #[serde(rename = "CloudFunctionConfiguration")]
    Function(NotificationRule),
    #[serde(rename = "EventBridgeConfiguration")]
    EventBridge {},
}

/// The events that one target receives.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct NotificationRule {
    #[serde(rename = "Id", default, skip_serializing_if = "String::is_empty")]
    pub(crate) id: String,
    #[serde(rename = "Topic", default, skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
    #[serde(rename = "Queue", default, skip_serializing_if = "Option::is_none")]
    queue: Option<String>,
    #[serde(
        rename = "CloudFunction",
        default,
        skip_serializing_if = "Option::is_none"
    )]
    function: Option<String>,
    #[serde(rename = "Event", default)]
    events: Vec<String>,
    #[serde(rename = "Filter", default, skip_serializing_if = "Option::is_none")]
    filter: Option<Filter>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Filter {
    #[serde(rename = "S3Key", default)]
    key: KeyFilter,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct KeyFilter {
    #[serde(rename = "FilterRule", default)]
    parts: Vec<KeyFilterRule>,
}

/// A filter rule that matches object keys by prefix or suffix.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct KeyFilterRule {
    #[serde(rename = "Name")]
    name: String,
    #[serde(rename = "Value")]
    value: String,
}

impl NotificationRule {
    /// Returns the target's ARN.
    pub(crate) fn target(&self) -> &str {
        let all = [&self.topic, &self.queue, &self.function];
        all.into_iter().flatten().next().map_or("", String::as_str)
    }

    fn part(&self, name: &str) -> &str {
        let filter = self.filter.iter();
        let mut parts = filter.flat_map(|filter| &filter.key.parts);
        parts
            .find(|part| part.name == name)
            .map_or("", |part| part.value.as_str())
    }

    /// Whether the target receives an event for a key. Filters may give the key raw or encoded.
    pub(crate) fn matches_event(&self, event: &str, key: &str) -> bool {
        let (prefix, suffix) = (self.part("Prefix"), self.part("Suffix"));
        let has = |key: &str| key.starts_with(prefix) && key.ends_with(suffix);
        self.events.iter().any(|requested| covers(requested, event))
            && (has(key) || has(&encoded(key)))
    }

    /// Fills in a rule's defaults, and validates its format.
    fn check(&mut self, element: &str, service: &str) -> Result<(), S3ErrorDocument> {
        let target = self.target();
        let known = EVENTS.iter().map(|(_, kinds)| kinds.len().max(1));
        let is_valid = (1..=known.sum()).contains(&self.events.len());
        if target.is_empty() || !is_valid {
            return Err(S3ErrorDocument::malformed());
        }
        if Arn::parse_for(service, target).is_none() {
            let text = "The ARN could not be parsed";
            return Err(S3ErrorDocument::invalid(text, element, target));
        }
        if let Some(event) = self.events.iter().find(|event| !is_known(event)) {
            let text = "A specified event is not supported for notifications.";
            return Err(S3ErrorDocument::invalid(text, "Event", event));
        }
        let filter = self.filter.iter_mut();
        let mut seen = Vec::new();
        for part in filter.flat_map(|filter| &mut filter.key.parts) {
            let name = match part.name.to_ascii_lowercase().as_str() {
                "prefix" => "Prefix",
                "suffix" => "Suffix",
                _ => {
                    let text = "filter rule name must be either prefix or suffix";
                    return Err(S3ErrorDocument::invalid(
                        text,
                        "FilterRule.Name",
                        &part.name,
                    ));
                }
            };
            if seen.contains(&name) {
                let kind = name.to_ascii_lowercase();
                let text = format!("Cannot specify more than one {kind} rule in a filter.");
                return Err(S3ErrorDocument::invalid(
                    &text,
                    "FilterRule.Name",
                    &part.name,
                ));
            }
            if part.value.len() > FILTER_MAX_BYTES {
                let text = "Size of filter rule value cannot exceed 1024 bytes in UTF-8 \
                            representation";
                return Err(S3ErrorDocument::invalid(
                    text,
                    "FilterRule.Value",
                    &part.value,
                ));
            }
            seen.push(name);
            part.name = name.to_owned();
        }
        Ok(())
    }

    /// Returns the error for two rules that match the same event for the same key.
    fn overlap(&self, other: &Self) -> Option<S3ErrorDocument> {
        let both = |one: &str, two: &str, is_end: fn(&str, &str) -> bool| {
            is_end(one, two) || is_end(two, one)
        };
        let is_same = both(self.part("Prefix"), other.part("Prefix"), |one, two| {
            one.starts_with(two)
        }) && both(self.part("Suffix"), other.part("Suffix"), |one, two| {
            one.ends_with(two)
        });
        if !is_same {
            return None;
        }
        let pairs = self.events.iter();
        let mut pairs = pairs.flat_map(|one| other.events.iter().map(move |two| (one, two)));
        let (one, two) = pairs.find(|(one, two)| covers(one, two) || covers(two, one))?;
        let text = if self.filter.is_none() && other.filter.is_none() {
            "Configurations overlap. Configurations on the same bucket cannot share a common event \
             type."
        } else {
            "Configuration is ambiguously defined. Cannot have overlapping suffixes in two rules if \
             the prefixes are overlapping for the same event type."
        };
        Some(S3ErrorDocument::invalid(
            text,
            "Event",
            &format!("{one}, {two}"),
        ))
    }
}

/// Whether `requested` covers `event`. `requested` is one event type, or a category such as
/// `s3:ObjectCreated:*`.
fn covers(requested: &str, event: &str) -> bool {
    let group = requested.strip_suffix('*');
    requested == event || group.is_some_and(|group| event.starts_with(group))
}

/// Whether S3 defines an event, or a group of events.
pub(crate) fn is_known(event: &str) -> bool {
    let Some(name) = event.strip_prefix("s3:") else {
        return false;
    };
    let (group, kind) = name.split_once(':').unwrap_or((name, ""));
    let found = EVENTS.iter().find(|(known, _)| *known == group);
    found.is_some_and(|(_, kinds)| {
        if kinds.is_empty() {
            kind.is_empty() && !name.contains(':')
        } else {
            kinds.contains(&kind)
        }
    })
}

/// Parses the document of a new configuration, and checks everything but the targets. `new_id`
/// generates the id of a configuration without one.
pub(crate) fn read(
    document: &[u8],
    new_id: impl Fn() -> String,
) -> Result<Vec<NotificationEntry>, S3ErrorDocument> {
    if document.len() > DOCUMENT_MAX_BYTES {
        return Err(S3ErrorDocument::malformed());
    }
    let document = std::str::from_utf8(document).map_err(|_| S3ErrorDocument::malformed())?;
    let document: Result<NotificationDocument, _> = quick_xml::de::from_str(document);
    let mut entries = document.map_err(|_| S3ErrorDocument::malformed())?.entries;
    if entries.len() > RULES_MAX {
        let text = "A bucket has at most 100 event notification configurations.";
        let count = entries.len().to_string();
        return Err(S3ErrorDocument::invalid(
            text,
            "NotificationConfiguration",
            &count,
        ));
    }
    for entry in &mut entries {
        let (rule, element, service) = match entry {
            NotificationEntry::Topic(rule) => (rule, "Topic", "sns"),
            NotificationEntry::Queue(rule) => (rule, "Queue", "sqs"),
            NotificationEntry::Function(rule) => (rule, "CloudFunction", "lambda"),
            NotificationEntry::EventBridge {} => continue,
        };
        rule.check(element, service)?;
        if rule.id.is_empty() {
            rule.id = new_id();
        }
    }
    let rules: Vec<&NotificationRule> = rules(&entries).collect();
    for (index, rule) in rules.iter().enumerate() {
        for other in &rules[index + 1..] {
            if rule.id == other.id {
                let text = "Same ID used for multiple configurations. IDs must be unique";
                return Err(S3ErrorDocument::invalid(text, "Id", &rule.id));
            }
            rule.overlap(other).map_or(Ok(()), Err)?;
        }
    }
    Ok(entries)
}

/// Returns the rules of a configuration.
pub(crate) fn rules(entries: &[NotificationEntry]) -> impl Iterator<Item = &NotificationRule> {
    entries.iter().filter_map(|entry| match entry {
        NotificationEntry::Topic(rule)
        | NotificationEntry::Queue(rule)
        | NotificationEntry::Function(rule) => Some(rule),
        NotificationEntry::EventBridge {} => None,
    })
}

/// Returns the document of a configuration.
pub(crate) fn write(entries: Vec<NotificationEntry>) -> Result<String, S3ErrorDocument> {
    let text = quick_xml::se::to_string(&NotificationDocument { entries });
    let text = text.map_err(|_| S3ErrorDocument::malformed())?;
    let root = "<NotificationConfiguration";
    Ok(text.replacen(root, &format!("{root} {NAMESPACE}"), 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(entries: &str) -> Result<Vec<NotificationEntry>, S3ErrorDocument> {
        let text = format!(
            "<?xml version=\"1.0\"?><NotificationConfiguration {NAMESPACE}>{entries}</NotificationConfiguration>"
        );
        read(text.as_bytes(), || "new".to_owned())
    }

    fn queue(id: &str, event: &str, prefix: &str, suffix: &str) -> String {
        let part = |name: &str, value: &str| {
            format!("<FilterRule><Name>{name}</Name><Value>{value}</Value></FilterRule>")
        };
        let filter = format!("{}{}", part("prefix", prefix), part("SUFFIX", suffix));
        format!(
            "<QueueConfiguration><Id>{id}</Id><Queue>arn:aws:sqs:r:1:q</Queue><Event>s3:{event}</Event>\
             <Filter><S3Key>{filter}</S3Key></Filter></QueueConfiguration>"
        )
    }

    #[test]
    fn a_configuration_is_shown_as_it_was_sent() {
        let function = "<CloudFunctionConfiguration><CloudFunction>arn:aws:lambda:r:1:function:f</CloudFunction>\
                        <Event>s3:ObjectRemoved:*</Event><Event>s3:ObjectAcl:Put</Event></CloudFunctionConfiguration>";
        let mixed = queue("a", "ObjectCreated:*", "in/", "")
            + function
            + &queue("b", "ObjectCreated:Put", "out/", ".txt")
            + "<EventBridgeConfiguration></EventBridgeConfiguration>";
        let entries = sent(&mixed).unwrap();
        assert_eq!(entries.len(), 4);
        let rules: Vec<_> = rules(&entries).collect();
        assert_eq!(rules[1].id, "new");
        assert!(rules[0].matches_event("s3:ObjectCreated:Copy", "in/x"));
        assert!(!rules[0].matches_event("s3:ObjectCreated:Copy", "x"));
        assert!(!rules[0].matches_event("s3:ObjectRemoved:Delete", "in/x"));
        assert!(rules[2].matches_event("s3:ObjectCreated:Put", "out/a b.txt"));
        let stored = serde_json::to_string(&entries).unwrap();
        assert_eq!(
            serde_json::from_str::<Vec<NotificationEntry>>(&stored).unwrap(),
            entries
        );
        let output = write(entries.clone()).unwrap();
        assert!(output.contains("<Name>Suffix</Name>") && output.contains(NAMESPACE));
        assert!(output.contains("EventBridgeConfiguration"));
        assert_eq!(read(output.as_bytes(), String::new).unwrap(), entries);
        assert_eq!(sent("").unwrap(), []);
    }

    #[test]
    fn a_configuration_that_aws_rejects_is_rejected() {
        let put = |prefix, suffix| queue("a", "ObjectCreated:Put", prefix, suffix);
        let all = |prefix, suffix| queue("b", "ObjectCreated:*", prefix, suffix);
        for (entries, rejection) in [
            (put("a", "") + &all("b", ""), ""),
            (put("a", ".x") + &all("a", ".y"), ""),
            (put("a", "") + &queue("b", "ObjectRemoved:*", "a", ""), ""),
            (put("a", "") + &all("", "x"), "ambiguously defined"),
            (put("ab", "x") + &all("a", "yx"), "ambiguously defined"),
            (put("a", "") + &put("b", ""), "Same ID"),
            (queue("a", "ObjectCreated", "", ""), "not supported"),
            (queue("a", "ObjectAcl:*", "", ""), "not supported"),
            (
                put("", "").replace("SUFFIX", "infix"),
                "either prefix or suffix",
            ),
            (
                put("", "").replace("SUFFIX", "Prefix"),
                "more than one prefix",
            ),
            (
                put("", "").replace("arn:aws:sqs", "arn:aws:sns"),
                "could not be parsed",
            ),
            (
                put("", "").replace("Queue>", "Function>"),
                "not well-formed",
            ),
            (
                put("", "").replace(
                    "<Event>",
                    &("<Event>s3:ObjectCreated:Put</Event>".repeat(99) + "<Event>"),
                ),
                "not well-formed",
            ),
            ("<Other/>".to_owned(), "not well-formed"),
        ] {
            let text =
                sent(&entries).map_or_else(|rejection| format!("{rejection:?}"), |_| String::new());
            let is_expected = text.contains(rejection) && text.is_empty() == rejection.is_empty();
            assert!(is_expected, "{entries}: {text}");
        }
    }
}
