//! The permissions for requests to S3, with their condition keys. Source:
//! <https://docs.aws.amazon.com/service-authorization/latest/reference/list_amazons3.html>

use hearth_aws_protocol::ApiError;
use hearth_core::Arn;
use http::request::Parts;
use http::{HeaderMap, Method};

use super::resource::Resource;
use super::s3::{self, Object, S3Target};
use super::s3_actions::{OF_BUCKETS, OF_HEADERS, OF_OBJECTS, OF_POSTS, Subresource, actions};
use super::xml::{Element, malformed};
use super::{REQUEST_TAGS, RequiredPermission, TagKeys, Tags, query_pairs};

/// The query parameters that are known not to be subresources. Any other parameter may select a
/// different operation on the S3 server.
const PARAMETERS: &str = "bucket-region continuation-token delete delimiter encoding-type \
    fetch-owner id key-marker list-type marker max-buckets max-keys max-parts max-uploads \
    part-number-marker partNumber prefix select-type start-after upload-id-marker \
    version-id-marker";

/// The headers that are condition keys with the same name.
const HEADER_KEYS: &str = "if-match if-none-match x-amz-acl x-amz-content-sha256 \
    x-amz-grant-full-control x-amz-grant-read x-amz-grant-read-acp x-amz-grant-write \
    x-amz-grant-write-acp x-amz-metadata-directive x-amz-object-ownership \
    x-amz-server-side-encryption x-amz-server-side-encryption-aws-kms-key-id \
    x-amz-server-side-encryption-customer-algorithm x-amz-storage-class \
    x-amz-website-redirect-location";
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

/// The kind of XML request body that must be parsed to determine a request's permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PermissionDocument {
    /// The list of objects in a `DeleteObjects` request.
    Deletions,
    /// The new tags of a bucket or an object.
    Tags,
    /// The configuration in a `CreateBucket` request, which may have tags.
    NewBucket,
}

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
fn in_bucket(action: &str, bucket: &str, path: &str, headers: &HeaderMap) -> RequiredPermission {
    let mut needed = RequiredPermission {
        tagged: Some(Resource::Bucket(bucket.to_owned())),
        ..RequiredPermission::new(action, format!("arn:aws:s3:::{bucket}{path}"))
    };
    for name in HEADER_KEYS.split(' ') {
        needed.set(&format!("s3:{name}"), header(headers, name));
    }
    // Decode the copy source, because the header is percent-encoded but policies contain the plain
    // text.
    // Harmless: a copy with a malformed source is rejected when its permissions are determined.
    let source = Object::from_copy_source(headers).ok().flatten();
    let source = source.map(|source| match source.version {
        Some(version) => format!("{}/{}?versionId={version}", source.bucket, source.key),
        None => format!("{}/{}", source.bucket, source.key),
    });
    needed.set("s3:x-amz-copy-source", source);
    needed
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
    let is_copied =
        headers.contains_key(s3::COPY_SOURCE) && directive.as_deref() != Some("REPLACE");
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
        let mut needed = in_bucket(action, &self.bucket, &format!("/{}", self.key), headers);
        needed.set("s3:versionid", self.version.as_deref());
        needed.acl = Some(format!("/{}", self.path(Some("acl"))));
        // "PUT Object and DELETE Object" have no `s3:ExistingObjectTag`.
        if action.starts_with("s3:Get") || action.ends_with("Tagging") || action.ends_with("Acl") {
            needed.object_tags = Some(format!("/{}", self.path(Some("tagging"))));
        }
        needed
    }

    /// Returns the permission to bypass the object's retention, if a request asks for that.
    fn bypass(&self, headers: &HeaderMap) -> Option<RequiredPermission> {
        let is_requested = is_true(headers, "x-amz-bypass-governance-retention");
        is_requested.then(|| self.needed("s3:BypassGovernanceRetention", headers))
    }
}

impl S3Target {
    fn has(&self, name: &str) -> bool {
        self.parameter(name).is_some()
    }

    pub(super) fn object(&self) -> Object {
        Object {
            bucket: self.bucket.clone(),
            key: self.key.clone(),
            version: self.parameter("versionId").map(str::to_owned),
        }
    }

    /// Whether a request is authorized as `CreateBucket`. Servers may ignore a subresource that
    /// cannot be written, such as `location`.
    pub fn creates_bucket(&self, method: &Method) -> bool {
        let is_written = |one: &Subresource| self.has(one.0) && !one.2.is_empty();
        method == Method::PUT && self.key.is_empty() && !OF_BUCKETS.iter().any(is_written)
    }

    /// Whether a write to an object may be an upload, a copy or the start of a multipart upload.
    pub(super) fn creates_object(&self, method: &Method) -> bool {
        let is_part = self.has("uploadId") && self.has("partNumber");
        let settings = ["acl", "legal-hold", "retention", "tagging"];
        match *method {
            Method::POST => self.has("uploads"),
            _ => !is_part && !settings.iter().any(|name| self.has(name)),
        }
    }

    /// Returns the kind of the request's body, if the permissions depend on it.
    pub(crate) fn document(&self, method: &Method) -> Option<PermissionDocument> {
        match *method {
            Method::POST if self.key.is_empty() && self.has("delete") => {
                Some(PermissionDocument::Deletions)
            }
            Method::PUT if self.has("tagging") => Some(PermissionDocument::Tags),
            Method::PUT
                if self.creates_bucket(method) && self.validate_operation(method).is_ok() =>
            {
                Some(PermissionDocument::NewBucket)
            }
            _ => None,
        }
    }

    /// Returns the permissions for a request with a canonical head. A request with a
    /// [`PermissionDocument`] needs those of [`Self::needed_for_tags`],
    /// [`Self::needed_to_create`] or [`Self::needed_to_delete`] instead.
    pub(crate) fn required_permissions(
        &self,
        parts: &Parts,
    ) -> Result<Vec<RequiredPermission>, ApiError> {
        self.validate_operation(&parts.method)?;
        if self.bucket.is_empty() {
            Ok(vec![RequiredPermission::untagged(
                "s3:ListAllMyBuckets",
                "*",
            )])
        } else if self.key.is_empty() {
            self.needed_for_bucket(parts)
        } else {
            self.needed_for_object(parts)
        }
    }

    /// Rejects a request that may select an operation for which the tables in `s3_actions` have no
    /// IAM action.
    pub(crate) fn validate_operation(&self, method: &Method) -> Result<(), ApiError> {
        let is_read = matches!(*method, Method::GET | Method::HEAD);
        let is_write = matches!(*method, Method::DELETE | Method::POST | Method::PUT);
        // Objects and buckets have different subresources with the same name, such as `encryption`.
        let subresources: [&[_]; 2] = if self.key.is_empty() {
            [&OF_BUCKETS, &[]]
        } else {
            [&OF_OBJECTS, &OF_POSTS]
        };
        let subresources = subresources.into_iter().flatten();
        let known = subresources.map(|one| one.0).chain(PARAMETERS.split(' '));
        let is_known = |(name, _): &(String, _)| {
            let is_extension = name.starts_with("x-") || name.starts_with("X-");
            is_extension || known.clone().any(|known| known == name)
        };
        // Allow unknown query parameters on object downloads, because browsers add their own.
        let is_download = is_read && !self.key.is_empty() && !self.has("annotation");
        let is_valid = is_read || (is_write && !self.bucket.is_empty());
        if is_valid && (is_download || self.parameters.iter().all(is_known)) {
            return Ok(());
        }
        Err(ApiError::not_implemented("The operation is not supported."))
    }

    fn needed_for_bucket(&self, parts: &Parts) -> Result<Vec<RequiredPermission>, ApiError> {
        let headers = &parts.headers;
        if parts.method == Method::POST {
            let text =
                "An upload form has its signature in its fields, not in a header or the URL.";
            return Err(ApiError::not_implemented(text));
        }
        let usual = ("", "ListBucket", "CreateBucket", "DeleteBucket");
        let mut actions = actions(&OF_BUCKETS, &parts.method, |name| self.has(name), usual);
        let is_new_bucket = self.creates_bucket(&parts.method);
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
            actions.extend(implied.map(|(_, action)| action.to_owned()));
        }
        let all = actions.iter().map(|action| {
            let mut needed = in_bucket(action, &self.bucket, "", headers);
            needed.is_new_bucket = is_new_bucket;
            needed.acl = Some(format!("/{}?acl", self.bucket));
            for name in ["delimiter", "max-keys", "prefix"] {
                needed.set(&format!("s3:{name}"), self.parameter(name));
            }
            needed
        });
        Ok(all.collect())
    }

    fn needed_for_object(&self, parts: &Parts) -> Result<Vec<RequiredPermission>, ApiError> {
        let headers = &parts.headers;
        let object = self.object();
        let known: &[_] = match parts.method {
            Method::POST => &OF_POSTS,
            _ => &OF_OBJECTS,
        };
        let usual = ("", "GetObject", "PutObject", "DeleteObject");
        let mut actions = actions(known, &parts.method, |name| self.has(name), usual);
        let is_upload = actions.iter().any(|action| action == "s3:PutObject");
        if is_upload {
            // These two ACLs grant no access to other accounts, so they need no extra permission.
            let needs_permission = |name: &str| {
                let is_exempt = |value: &http::HeaderValue| {
                    name == "x-amz-acl"
                        && (value == "private" || value == "bucket-owner-full-control")
                };
                !headers.get_all(name).iter().all(is_exempt)
            };
            let sent = OF_HEADERS.iter().filter(|one| needs_permission(one.0));
            actions.extend(sent.map(|(_, action)| (*action).to_owned()));
        }
        // "You must have READ access to the object" to get its attributes.
        let reads = actions
            .iter()
            .filter_map(|one| one.strip_suffix("Attributes"));
        let reads: Vec<String> = reads.map(str::to_owned).collect();
        actions.extend(reads);
        let mut all = Vec::new();
        for action in actions {
            let mut needed = object.needed(&action, headers);
            if is_upload {
                add_upload_keys(&mut needed, headers)?;
            }
            all.push(needed);
        }
        all.extend(object.bypass(headers));
        if let Some(source) = Object::from_copy_source(headers)? {
            let action = match source.version {
                Some(_) => "s3:GetObjectVersion",
                None => "s3:GetObject",
            };
            all.push(source.needed(action, &HeaderMap::new()));
        }
        Ok(all)
    }

    /// Returns the permissions to set the tags in a `Tagging` document.
    pub(crate) fn needed_for_tags(
        &self,
        parts: &Parts,
        document: &Element,
    ) -> Result<Vec<RequiredPermission>, ApiError> {
        let (mut all, tags) = (self.required_permissions(parts)?, document.tags()?);
        let keys = if self.key.is_empty() {
            REQUEST_TAGS
        } else {
            OBJECT_TAGS
        };
        // With a second subresource, the server may not read the document as tags.
        if all.iter().any(|one| !one.action.ends_with("Tagging")) {
            return Err(ApiError::not_implemented("The operation is not supported."));
        }
        for needed in &mut all {
            needed.set_new_tags(keys, &tags)?;
        }
        Ok(all)
    }

    /// Returns the permissions to create a bucket with tags.
    pub(crate) fn needed_to_create(
        &self,
        parts: &Parts,
        tags: &Tags,
    ) -> Result<Vec<RequiredPermission>, ApiError> {
        let mut all = self.required_permissions(parts)?;
        if !tags.is_empty() {
            all.push(RequiredPermission {
                is_new_bucket: true,
                ..in_bucket("s3:TagResource", &self.bucket, "", &parts.headers)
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
        Ok(all.chain(object.bypass(headers)).collect())
    }
}
