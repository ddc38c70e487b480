//! The table of bucket settings. A setting that restricts access or protects data is enforced, by
//! the gateway or by the server, or else rejected. Sources:
//! <https://docs.aws.amazon.com/AmazonS3/latest/API/API_Operations_Amazon_Simple_Storage_Service.html>
//! and <https://docs.aws.amazon.com/AmazonS3/latest/API/ErrorResponses.html>

use std::collections::BTreeSet;

use hearth_aws_protocol::ApiError;
use http::HeaderMap;

use self::Keeper::{Either, Hearth, Server};
use self::Unset::{Content, List, NotFound};
use super::{error, header, not_implemented};
use crate::xml::{Element, malformed};

/// The component that stores a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keeper {
    /// The gateway enforces the setting, and the server never gets it. The server sees only the
    /// operator's key, so it would apply the setting to the wrong caller.
    Hearth,
    /// Only the server can enforce the setting. If the server lacks it, it is rejected.
    Server,
    /// The setting protects nothing. If the server lacks it, Hearth keeps it without any effect.
    Either,
}

/// The response for a setting that a bucket does not have.
#[derive(Clone, Copy, Debug)]
pub(super) enum Unset {
    /// An error with status 404 and this code.
    NotFound(&'static str),
    /// A document with this content. Such a setting cannot be deleted.
    Content(&'static str),
    /// The setting exists once for each id. This is the root element of their list.
    List(&'static str),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Kind {
    /// The subresource.
    pub(super) name: &'static str,
    /// The root element of the document. It is empty for the policy, which is JSON.
    pub(super) root: &'static str,
    pub(super) keeper: Keeper,
    pub(super) unset: Unset,
}

#[rustfmt::skip]
const KINDS: [(&str, &str, Keeper, Unset); 19] = [
    ("cors", "CORSConfiguration", Hearth, NotFound("NoSuchCORSConfiguration")),
    ("ownershipControls", "OwnershipControls", Hearth, NotFound("OwnershipControlsNotFoundError")),
    ("policy", "", Hearth, NotFound("NoSuchBucketPolicy")),
    ("publicAccessBlock", "PublicAccessBlockConfiguration", Hearth, NotFound("NoSuchPublicAccessBlockConfiguration")),
    ("requestPayment", "RequestPaymentConfiguration", Hearth, Content("<Payer>BucketOwner</Payer>")),
    ("tagging", "Tagging", Hearth, NotFound("NoSuchTagSet")),
    ("website", "WebsiteConfiguration", Hearth, NotFound("NoSuchWebsiteConfiguration")),
    ("acl", "AccessControlPolicy", Server, Content("<AccessControlList/>")),
    ("encryption", "ServerSideEncryptionConfiguration", Server, NotFound("ServerSideEncryptionConfigurationNotFoundError")),
    ("lifecycle", "LifecycleConfiguration", Server, NotFound("NoSuchLifecycleConfiguration")),
    ("object-lock", "ObjectLockConfiguration", Server, NotFound("ObjectLockConfigurationNotFoundError")),
    ("replication", "ReplicationConfiguration", Server, NotFound("ReplicationConfigurationNotFoundError")),
    ("versioning", "VersioningConfiguration", Server, Content("")),
    ("accelerate", "AccelerateConfiguration", Either, Content("")),
    ("analytics", "AnalyticsConfiguration", Either, List("ListBucketAnalyticsConfigurationResult")),
    ("intelligent-tiering", "IntelligentTieringConfiguration", Either, List("ListBucketIntelligentTieringConfigurationsOutput")),
    ("inventory", "InventoryConfiguration", Either, List("ListInventoryConfigurationsResult")),
    ("logging", "BucketLoggingStatus", Either, Content("")),
    ("metrics", "MetricsConfiguration", Either, List("ListMetricsConfigurationsResult")),
];

const BLOCKS: [&str; 4] = [
    "BlockPublicAcls",
    "IgnorePublicAcls",
    "BlockPublicPolicy",
    "RestrictPublicBuckets",
];
const OWNERSHIPS: [&str; 3] = [
    "BucketOwnerEnforced",
    "BucketOwnerPreferred",
    "ObjectWriter",
];
pub(super) const OWNERSHIP_HEADER: &str = "x-amz-object-ownership";
const TAGS_MAX: usize = 50;

impl Kind {
    /// Whether the server may get this setting of a bucket. Some settings make it write to another
    /// bucket with the operator's rights, so only the management account has them.
    pub(super) fn may_reach_server(self, is_management_account: bool) -> bool {
        let writes = ["analytics", "inventory", "logging", "replication"].contains(&self.name);
        self.keeper != Hearth && (is_management_account || !writes)
    }

    pub(super) fn find(subresource: &str) -> Option<Self> {
        let (name, root, keeper, unset) = KINDS.into_iter().find(|one| one.0 == subresource)?;
        Some(Self {
            name,
            root,
            keeper,
            unset,
        })
    }

    /// Whether S3 has an operation that deletes the setting.
    pub(super) fn is_deletable(self) -> bool {
        !matches!(self.unset, Content(_)) && self.name != "object-lock"
    }

    /// Validates a document that Hearth is to keep, and returns the text to store. `None` unsets
    /// the setting.
    pub(super) fn validate(self, body: &[u8]) -> Result<Option<String>, ApiError> {
        if self.root.is_empty() {
            // The policy is parsed when it is stored.
            return Ok(Some(String::from_utf8_lossy(body).into_owned()));
        }
        let mut document = Element::parse(body)?;
        require(document.name == self.root)?;
        match self.name {
            "cors" => hearth_storage::validate_cors(&document)?,
            "ownershipControls" => {
                require(ownership(&document).is_some_and(|one| OWNERSHIPS.contains(&one)))?;
            }
            "publicAccessBlock" => document.children = blocks(&document)?,
            "requestPayment" if document.member("Payer")? != Some("BucketOwner") => {
                return Err(not_implemented("Hearth does not implement Requester Pays."));
            }
            "tagging" if validate_tags(&document)? == 0 => return Ok(None),
            "website" => hearth_storage::validate_website(&document)?,
            _ => {}
        }
        Ok(Some(document.document()))
    }
}

pub(super) fn require(is_valid: bool) -> Result<(), ApiError> {
    is_valid.then_some(()).ok_or_else(malformed)
}

/// Returns the value of an `OwnershipControls` document.
pub(super) fn ownership(document: &Element) -> Option<&str> {
    match &document.children[..] {
        // Harmless: a document without a value is rejected before it is stored.
        [rule] if rule.name == "Rule" => rule.member("ObjectOwnership").ok()?,
        _ => None,
    }
}

/// Returns all members of a public access block. Those that a client omits are false.
fn blocks(document: &Element) -> Result<Vec<Element>, ApiError> {
    document.check_child_names(&BLOCKS)?;
    let all = BLOCKS.into_iter().map(|name| {
        let value = document.member(name)?.unwrap_or("false");
        let value = value.trim().to_ascii_lowercase();
        require(value == "true" || value == "false")?;
        Ok(Element::leaf(name, &value))
    });
    all.collect()
}

/// Validates the tags of a bucket, and returns their number.
fn validate_tags(document: &Element) -> Result<usize, ApiError> {
    let tags = document.tags()?;
    let keys: BTreeSet<&String> = tags.iter().map(|(key, _)| key).collect();
    let fits = |(key, value): &(String, String)| {
        (1..=128).contains(&key.chars().count()) && value.chars().count() <= 256
    };
    let own = keys.iter().filter(|key| !key.starts_with("aws:")).count();
    if keys.len() < tags.len() || own > TAGS_MAX || !tags.iter().all(fits) {
        let text = "A bucket can have up to 50 tags with distinct keys of 1 to 128 characters, \
                    and values of up to 256.";
        return Err(error("InvalidTag", 400, text));
    }
    Ok(tags.len())
}

/// Returns the settings in a `CreateBucket` request.
pub(super) fn of_new_bucket(
    headers: &HeaderMap,
    configuration: Element,
) -> Result<Vec<(&'static str, Option<String>)>, ApiError> {
    let wrapped = |name: &str, child: Element| Element {
        children: vec![child],
        ..Element::leaf(name, "")
    };
    let mut documents = Vec::new();
    if let Some(value) = header(headers, OWNERSHIP_HEADER) {
        let rule = wrapped("Rule", Element::leaf("ObjectOwnership", value));
        documents.push(wrapped("OwnershipControls", rule));
    }
    for mut tags in configuration.children {
        if tags.name == "Tags" {
            "TagSet".clone_into(&mut tags.name);
            documents.push(wrapped("Tagging", tags));
        }
    }
    let all = documents.iter().filter_map(|document| {
        let kind = Kind::find(KINDS.iter().find(|one| one.1 == document.name)?.0)?;
        let text = kind.validate(document.document().as_bytes());
        Some(text.map(|text| (kind.name, text)))
    });
    all.collect()
}

/// Removes the transitions between storage classes from lifecycle rules, and then the rules
/// without an action.
pub(super) fn remove_transitions(lifecycle: &mut Element) {
    let is_action = |child: &Element| {
        child.name.ends_with("Expiration") || child.name == "AbortIncompleteMultipartUpload"
    };
    lifecycle.children.retain_mut(|rule| {
        rule.children
            .retain(|one| !one.name.ends_with("Transition"));
        rule.children.iter().any(is_action)
    });
}

#[cfg(test)]
mod tests {
    use hearth_storage::{ResourceLevel, S3Operation};
    use http::Method;

    use super::*;

    fn validate(name: &str, content: &str) -> Result<Option<String>, ApiError> {
        let kind = Kind::find(name).unwrap();
        kind.validate(format!("<{0}>{content}</{0}>", kind.root).as_bytes())
    }

    #[test]
    fn every_subresource_that_can_be_written_is_in_the_table() {
        let all = S3Operation::ALL.iter();
        let all = all.filter(|one| one.level() == ResourceLevel::Bucket);
        for name in all
            .clone()
            .map(|one| one.subresource())
            .filter(|name| !name.is_empty())
        {
            let has = |method: Method| {
                let mut all = all.clone();
                all.any(|one| one.subresource() == name && one.method() == method)
            };
            let kind = Kind::find(name);
            // `hearth_s3events` serves the notifications.
            let is_setting = has(Method::PUT) && name != "notification";
            assert_eq!(kind.is_some(), is_setting, "{name}");
            let is_deletable = kind.is_some_and(Kind::is_deletable);
            assert_eq!(is_deletable, has(Method::DELETE), "{name}");
        }
    }

    #[test]
    fn a_setting_that_would_not_be_enforced_is_rejected() {
        let tag = "<Tag><Key>a</Key><Value>b</Value></Tag>";
        let repeated = format!("<TagSet>{tag}{tag}</TagSet>");
        for (name, content) in [
            ("publicAccessBlock", "<BlockPublicAcls>1</BlockPublicAcls>"),
            ("publicAccessBlock", "<BlockAll>true</BlockAll>"),
            ("ownershipControls", "<Rule/>"),
            ("requestPayment", "<Payer>Requester</Payer>"),
            ("tagging", &repeated),
            ("website", ""),
            ("cors", ""),
        ] {
            assert!(validate(name, content).is_err(), "{name}: {content}");
        }
        let block = validate("publicAccessBlock", "").unwrap().unwrap();
        assert_eq!(block.matches("false").count(), 4);
        assert_eq!(validate("tagging", "<TagSet/>").unwrap(), None);
    }

    #[test]
    fn lifecycle_rules_keep_their_expirations_without_transitions() {
        let rules = b"<L><Rule><Transition/></Rule><Rule><Transition/><Expiration/></Rule></L>";
        let mut rules = Element::parse(rules).unwrap();
        remove_transitions(&mut rules);
        let expected = "<L><Rule><Expiration></Expiration></Rule></L>";
        assert_eq!(rules.plain_document(), expected);
    }

    #[test]
    fn a_member_cannot_make_the_server_write_to_another_bucket() {
        let reaches = |name: &str| {
            [true, false]
                .map(|is_management| Kind::find(name).unwrap().may_reach_server(is_management))
        };
        assert_eq!(reaches("logging"), [true, false]);
        assert_eq!(reaches("replication"), [true, false]);
        assert_eq!(reaches("versioning"), [true, true]);
        assert_eq!(reaches("policy"), [false, false]);
    }
}
