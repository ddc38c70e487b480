//! The permissions for requests to S3, with their condition keys. Source:
//! <https://docs.aws.amazon.com/service-authorization/latest/reference/list_amazons3.html>

use std::collections::BTreeSet;

use hearth_aws_protocol::ApiError;
use hearth_core::Arn;
use hearth_core::ids::AccountId;
use hearth_storage::{COPY_SOURCE, ResourceLevel, S3Operation, canonical_user_id};
use http::header::IF_MATCH;
use http::{HeaderMap, HeaderValue};

use super::acls::AclHolder;
use super::resource::Resource;
use super::s3::{self, Object, S3Target};
use super::xml::{Element, malformed};
use super::{REQUEST_TAGS, RequiredPermission, TagKeys, Tags, query_pairs};

/// The condition keys that come from the request. The first ones are headers with their names.
const REQUEST_KEYS: [&str; 18] = [
    "s3:if-match",
    "s3:if-none-match",
    "s3:x-amz-acl",
    "s3:x-amz-content-sha256",
    "s3:x-amz-grant-full-control",
    "s3:x-amz-grant-read",
    "s3:x-amz-grant-read-acp",
    "s3:x-amz-grant-write",
    "s3:x-amz-grant-write-acp",
    "s3:x-amz-metadata-directive",
    "s3:x-amz-object-ownership",
    "s3:x-amz-server-side-encryption",
    "s3:x-amz-server-side-encryption-aws-kms-key-id",
    "s3:x-amz-server-side-encryption-customer-algorithm",
    "s3:x-amz-storage-class",
    "s3:x-amz-website-redirect-location",
    "s3:x-amz-copy-source",
    "s3:versionid",
];
const HEADER_KEY_COUNT: usize = 16;
/// The headers of new objects that need an action besides `s3:PutObject`, by the starts of their
/// names.
const OF_HEADERS: [(&str, &str); 6] = [
    ("x-amz-acl", "s3:PutObjectAcl"),
    ("x-amz-grant-", "s3:PutObjectAcl"),
    ("x-amz-object-lock-legal-hold", "s3:PutObjectLegalHold"),
    ("x-amz-object-lock-mode", "s3:PutObjectRetention"),
    (
        "x-amz-object-lock-retain-until-date",
        "s3:PutObjectRetention",
    ),
    ("x-amz-tagging", "s3:PutObjectTagging"),
];
/// The Object Lock headers of a new object, without their `x-amz-` prefix. These are also the names
/// of their condition keys.
const LOCK_KEYS: [&str; 3] = [
    "object-lock-legal-hold",
    "object-lock-mode",
    "object-lock-retain-until-date",
];
const OBJECT_TAGS: TagKeys = TagKeys {
    family: "s3:requestobjecttag/",
    keys: "s3:requestobjecttagkeys",
};

/// Returns the permission to write an object without any options.
pub(super) fn new_object_permission(arn: &str) -> Result<RequiredPermission, ApiError> {
    let path = Arn::parts(arn).resource;
    let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
    s3::validate(bucket, key)?;
    let object = Object {
        bucket: bucket.to_owned(),
        key: key.to_owned(),
        version: None,
    };
    let mut needed = object.needed("s3:PutObject", &HeaderMap::new());
    // The cluster writes for the role, so the storage could not keep it from replacing objects.
    needed.acl = None;
    add_upload_keys(&mut needed, &HeaderMap::new())?;
    Ok(needed)
}

fn header(headers: &HeaderMap, name: &str) -> Option<String> {
    Some(String::from_utf8_lossy(headers.get(name)?.as_bytes()).into_owned())
}

fn is_true(headers: &HeaderMap, name: &str) -> bool {
    header(headers, name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

/// Returns a permission in a bucket, with the condition keys of headers.
fn in_bucket(action: &str, bucket: &str, key: &str, headers: &HeaderMap) -> RequiredPermission {
    let slash = if key.is_empty() { "" } else { "/" };
    let mut needed = RequiredPermission {
        tagged: Some(Resource::Bucket(bucket.to_owned())),
        known_keys: &REQUEST_KEYS,
        ..RequiredPermission::new(action, ["arn:aws:s3:::", bucket, slash, key].concat())
    };
    for (name, value) in headers {
        let mut keys = REQUEST_KEYS[..HEADER_KEY_COUNT].iter();
        if let Some(key) = keys.find(|key| key.strip_prefix("s3:") == Some(name.as_str())) {
            needed.add(key, String::from_utf8_lossy(value.as_bytes()));
        }
    }
    needed
}

/// Returns the action that a header of a new object needs. An ACL for the bucket's `owner` alone
/// opens nothing, so it needs none.
fn action_for_header(name: &str, value: &HeaderValue, owner: &AccountId) -> Option<&'static str> {
    let is_exempt = match name {
        "x-amz-acl" => value == "private" || value == "bucket-owner-full-control",
        "x-amz-grant-full-control" => {
            let grantee = String::from_utf8_lossy(value.as_bytes()).replace('"', "");
            grantee.strip_prefix("id=") == Some(&canonical_user_id(owner.as_str()))
        }
        _ => name == "x-amz-tagging-directive",
    };
    let (_, action) = OF_HEADERS.iter().find(|one| name.starts_with(one.0))?;
    (!is_exempt).then_some(action)
}

/// Adds the tags and the lock of a new object.
fn add_upload_keys(needed: &mut RequiredPermission, headers: &HeaderMap) -> Result<(), ApiError> {
    for name in LOCK_KEYS {
        let value = header(headers, &format!("x-amz-{name}"));
        needed.set(&format!("s3:{name}"), value);
    }
    let tags = header(headers, "x-amz-tagging").unwrap_or_default();
    let tags = query_pairs(&tags.replace('+', " "))?.into_iter();
    let tags: Tags = tags.map(|(k, v)| (k, v.unwrap_or_default())).collect();
    // A copy keeps the tags of its source unless it replaces them.
    let directive = header(headers, "x-amz-tagging-directive");
    let is_copied = headers.contains_key(COPY_SOURCE) && directive.as_deref() != Some("REPLACE");
    needed.set_new_tags(
        OBJECT_TAGS,
        if is_copied {
            const { &Tags::new() }
        } else {
            &tags
        },
    )
}

impl Object {
    fn needed(&self, action: &str, headers: &HeaderMap) -> RequiredPermission {
        let mut needed = in_bucket(action, &self.bucket, &self.key, headers);
        if let Some(version) = &self.version {
            needed.add("s3:versionid", version);
        }
        needed.acl = AclHolder::for_action(action);
        needed.object = Some(self.clone());
        needed
    }

    /// Returns the permission to list the object. It decides whether the caller learns that the
    /// object is missing.
    pub(super) fn needed_to_list(&self) -> RequiredPermission {
        let mut needed = in_bucket("s3:ListBucket", &self.bucket, "", &HeaderMap::new());
        needed.acl = Some(AclHolder::Bucket);
        needed.set("s3:prefix", [&self.key]);
        needed
    }

    /// Returns the permission to read the object or its version.
    fn needed_to_read(&self) -> RequiredPermission {
        let action = S3Operation::GetObject.action(self.version.is_some());
        self.needed(action, &HeaderMap::new())
    }

    /// Returns the permission to bypass the object's retention, if a request asks for that.
    fn bypass(&self, headers: &HeaderMap) -> Option<RequiredPermission> {
        let is_requested = is_true(headers, "x-amz-bypass-governance-retention");
        is_requested.then(|| self.needed("s3:BypassGovernanceRetention", headers))
    }
}

impl S3Target {
    /// Whether the permissions depend on the request's body. Such a request needs those of
    /// [`Self::needed_for_tags`], [`Self::needed_to_create`] or [`Self::needed_to_delete`].
    pub(crate) fn has_permission_document(&self) -> bool {
        use S3Operation::{CreateBucket, DeleteObjects, PutBucketTagging, PutObjectTagging};
        matches!(
            self.operation,
            CreateBucket | DeleteObjects | PutBucketTagging | PutObjectTagging
        )
    }

    /// Returns the permissions that follow from the head. `owner` is the account of the bucket.
    pub(crate) fn required_permissions(
        &self,
        headers: &HeaderMap,
        owner: &AccountId,
    ) -> Result<Vec<RequiredPermission>, ApiError> {
        let action = self.operation.action(self.parameter("versionId").is_some());
        match self.operation.level() {
            ResourceLevel::Service => Ok(vec![RequiredPermission::untagged(action, "*")]),
            ResourceLevel::Bucket => Ok(self.needed_for_bucket(action, headers)),
            ResourceLevel::Object => self.needed_for_object(action, headers, owner),
        }
    }

    fn needed_for_bucket(&self, action: &str, headers: &HeaderMap) -> Vec<RequiredPermission> {
        let mut actions = vec![action];
        let is_new_bucket = self.operation == S3Operation::CreateBucket;
        if is_new_bucket {
            let is_granted = |name: &http::HeaderName| name.as_str().starts_with("x-amz-grant-");
            let is_shared = header(headers, "x-amz-acl").is_some_and(|acl| acl != "private");
            let is_locked = is_true(headers, "x-amz-bucket-object-lock-enabled");
            let has_ownership = headers.contains_key("x-amz-object-ownership");
            let implied = [
                (
                    is_shared || headers.keys().any(is_granted),
                    "s3:PutBucketAcl",
                ),
                (is_locked, "s3:PutBucketObjectLockConfiguration"),
                (is_locked, "s3:PutBucketVersioning"),
                (has_ownership, "s3:PutBucketOwnershipControls"),
            ];
            let implied = implied.into_iter().filter(|(is_implied, _)| *is_implied);
            actions.extend(implied.map(|(_, action)| action));
        }
        let all = actions.into_iter().map(|action| {
            let mut needed = in_bucket(action, &self.bucket, "", headers);
            needed.is_new_bucket = is_new_bucket;
            needed.acl = AclHolder::for_action(action).filter(|_| !is_new_bucket);
            for name in ["delimiter", "max-keys", "prefix"] {
                needed.set(&format!("s3:{name}"), self.parameter(name));
            }
            needed
        });
        all.collect()
    }

    fn needed_for_object(
        &self,
        action: &str,
        headers: &HeaderMap,
        owner: &AccountId,
    ) -> Result<Vec<RequiredPermission>, ApiError> {
        let (object, operation) = (self.object(), self.operation);
        let mut all = vec![object.needed(action, headers)];
        if operation.creates_object() {
            let sent = headers.iter();
            let sent =
                sent.filter_map(|(name, value)| action_for_header(name.as_str(), value, owner));
            for action in BTreeSet::from_iter(sent) {
                // The object does not exist yet. A caller that may create it may choose its ACL.
                all.push(RequiredPermission {
                    acl: (action == "s3:PutObjectAcl").then_some(AclHolder::BucketOfNewObject),
                    ..object.needed(action, headers)
                });
            }
        }
        for needed in all.iter_mut().filter(|_| action == "s3:PutObject") {
            add_upload_keys(needed, headers)?;
        }
        if let Some(source) = &self.source {
            // Policies have the plain text, and not the encoded header.
            let version = source.version.as_ref().map(|id| format!("?versionId={id}"));
            let text = format!(
                "{}/{}{}",
                source.bucket,
                source.key,
                version.unwrap_or_default()
            );
            for needed in &mut all {
                needed.add("s3:x-amz-copy-source", &text);
            }
            all.push(source.needed_to_read());
        }

        // "You must have READ access to the object" to get its attributes, or to compare its ETag.
        let is_conditional = matches!(action, "s3:PutObject" | "s3:DeleteObject")
            && headers.get(IF_MATCH).is_some_and(|etag| etag != "*");
        if is_conditional || operation == S3Operation::GetObjectAttributes {
            all.push(object.needed_to_read());
        }
        if !operation.is_download() {
            all.extend(object.bypass(headers));
        }
        Ok(all)
    }

    /// Returns the permissions to set the tags in a `Tagging` document.
    pub(crate) fn needed_for_tags(
        &self,
        headers: &HeaderMap,
        document: &Element,
    ) -> Result<Vec<RequiredPermission>, ApiError> {
        let action = self.operation.action(self.parameter("versionId").is_some());
        let (mut all, keys) = match self.operation.level() {
            ResourceLevel::Object => (vec![self.object().needed(action, headers)], OBJECT_TAGS),
            _ => (self.needed_for_bucket(action, headers), REQUEST_TAGS),
        };
        let tags = document.tags()?;
        for needed in &mut all {
            needed.set_new_tags(keys, &tags)?;
        }
        Ok(all)
    }

    /// Returns the permissions to create a bucket with tags.
    pub(crate) fn needed_to_create(
        &self,
        headers: &HeaderMap,
        tags: &Tags,
    ) -> Result<Vec<RequiredPermission>, ApiError> {
        let mut all = self.needed_for_bucket(self.operation.action(false), headers);
        if !tags.is_empty() {
            all.push(RequiredPermission {
                is_new_bucket: true,
                ..in_bucket("s3:TagResource", &self.bucket, "", headers)
            });
        }
        for needed in &mut all {
            needed.set_new_tags(REQUEST_TAGS, tags)?;
        }
        Ok(all)
    }

    /// Returns the permissions for one `Object` of `DeleteObjects`.
    pub(crate) fn needed_to_delete(
        &self,
        headers: &HeaderMap,
        entry: &Element,
    ) -> Result<Vec<RequiredPermission>, ApiError> {
        entry.check_child_names(&["ETag", "Key", "LastModifiedTime", "Size", "VersionId"])?;
        let key = entry.member("Key")?.filter(|key| !key.is_empty());
        let object = Object {
            bucket: self.bucket.clone(),
            key: key.ok_or_else(malformed)?.to_owned(),
            version: entry.member("VersionId")?.map(str::to_owned),
        };
        s3::validate(&object.bucket, &object.key)?;
        let actions: &[&str] = match object.version.as_deref() {
            None => &["s3:DeleteObject"],
            // Require both permissions for an empty version id, because some servers treat it as
            // absent and others as a version.
            Some("") => &["s3:DeleteObject", "s3:DeleteObjectVersion"],
            Some(_) => &["s3:DeleteObjectVersion"],
        };
        let all = actions.iter().map(|action| object.needed(action, headers));
        let is_conditional = entry.member("ETag")?.is_some_and(|etag| etag != "*");
        let read = is_conditional.then(|| object.needed_to_read());
        Ok(all.chain(read).chain(object.bypass(headers)).collect())
    }
}
