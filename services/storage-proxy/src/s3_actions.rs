//! The actions of requests to S3, by method and subresource. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/API/API_Operations_Amazon_Simple_Storage_Service.html>

use http::Method;

/// An S3 subresource: its query parameter, and the suffixes of the IAM actions to read, write and
/// delete it. If it has no action for the request's method, servers ignore the parameter.
pub(super) type Subresource = (&'static str, &'static str, &'static str, &'static str);

pub(super) const OF_BUCKETS: [Subresource; 24] = [
    (
        "accelerate",
        "GetAccelerateConfiguration",
        "PutAccelerateConfiguration",
        "",
    ),
    ("acl", "GetBucketAcl", "PutBucketAcl", ""),
    (
        "analytics",
        "GetAnalyticsConfiguration",
        "PutAnalyticsConfiguration",
        "PutAnalyticsConfiguration",
    ),
    ("cors", "GetBucketCORS", "PutBucketCORS", "PutBucketCORS"),
    (
        "encryption",
        "GetEncryptionConfiguration",
        "PutEncryptionConfiguration",
        "PutEncryptionConfiguration",
    ),
    (
        "intelligent-tiering",
        "GetIntelligentTieringConfiguration",
        "PutIntelligentTieringConfiguration",
        "PutIntelligentTieringConfiguration",
    ),
    (
        "inventory",
        "GetInventoryConfiguration",
        "PutInventoryConfiguration",
        "PutInventoryConfiguration",
    ),
    (
        "lifecycle",
        "GetLifecycleConfiguration",
        "PutLifecycleConfiguration",
        "PutLifecycleConfiguration",
    ),
    ("location", "GetBucketLocation", "", ""),
    ("logging", "GetBucketLogging", "PutBucketLogging", ""),
    (
        "metrics",
        "GetMetricsConfiguration",
        "PutMetricsConfiguration",
        "PutMetricsConfiguration",
    ),
    (
        "notification",
        "GetBucketNotification",
        "PutBucketNotification",
        "",
    ),
    (
        "object-lock",
        "GetBucketObjectLockConfiguration",
        "PutBucketObjectLockConfiguration",
        "",
    ),
    (
        "ownershipControls",
        "GetBucketOwnershipControls",
        "PutBucketOwnershipControls",
        "PutBucketOwnershipControls",
    ),
    (
        "policy",
        "GetBucketPolicy",
        "PutBucketPolicy",
        "DeleteBucketPolicy",
    ),
    ("policyStatus", "GetBucketPolicyStatus", "", ""),
    (
        "publicAccessBlock",
        "GetBucketPublicAccessBlock",
        "PutBucketPublicAccessBlock",
        "PutBucketPublicAccessBlock",
    ),
    (
        "replication",
        "GetReplicationConfiguration",
        "PutReplicationConfiguration",
        "PutReplicationConfiguration",
    ),
    (
        "requestPayment",
        "GetBucketRequestPayment",
        "PutBucketRequestPayment",
        "",
    ),
    (
        "tagging",
        "GetBucketTagging",
        "PutBucketTagging",
        "PutBucketTagging",
    ),
    ("uploads", "ListBucketMultipartUploads", "", ""),
    (
        "versioning",
        "GetBucketVersioning",
        "PutBucketVersioning",
        "",
    ),
    ("versions", "ListBucketVersions", "", ""),
    (
        "website",
        "GetBucketWebsite",
        "PutBucketWebsite",
        "DeleteBucketWebsite",
    ),
];

pub(super) const OF_OBJECTS: [Subresource; 8] = [
    ("acl", "GetObjectAcl", "PutObjectAcl", ""),
    ("attributes", "GetObjectAttributes", "", ""),
    ("legal-hold", "GetObjectLegalHold", "PutObjectLegalHold", ""),
    ("retention", "GetObjectRetention", "PutObjectRetention", ""),
    (
        "tagging",
        "GetObjectTagging",
        "PutObjectTagging",
        "DeleteObjectTagging",
    ),
    ("torrent", "GetObjectTorrent", "", ""),
    (
        "uploadId",
        "ListMultipartUploadParts",
        "PutObject",
        "AbortMultipartUpload",
    ),
    (
        "versionId",
        "GetObjectVersion",
        "PutObject",
        "DeleteObjectVersion",
    ),
];

/// Subresources of objects for requests with the method POST.
pub(super) const OF_POSTS: [Subresource; 4] = [
    ("restore", "", "RestoreObject", ""),
    ("select", "", "GetObject", ""),
    ("uploadId", "", "PutObject", ""),
    ("uploads", "", "PutObject", ""),
];

/// The headers of new objects that need an action besides `s3:PutObject`. Source:
/// <https://docs.aws.amazon.com/service-authorization/latest/reference/list_s3.html>
pub(super) const OF_HEADERS: [(&str, &str); 10] = [
    ("x-amz-acl", "s3:PutObjectAcl"),
    ("x-amz-grant-full-control", "s3:PutObjectAcl"),
    ("x-amz-grant-read", "s3:PutObjectAcl"),
    ("x-amz-grant-read-acp", "s3:PutObjectAcl"),
    ("x-amz-grant-write", "s3:PutObjectAcl"),
    ("x-amz-grant-write-acp", "s3:PutObjectAcl"),
    ("x-amz-object-lock-legal-hold", "s3:PutObjectLegalHold"),
    ("x-amz-object-lock-mode", "s3:PutObjectRetention"),
    (
        "x-amz-object-lock-retain-until-date",
        "s3:PutObjectRetention",
    ),
    ("x-amz-tagging", "s3:PutObjectTagging"),
];

/// The suffixes of the IAM actions that have a separate name for object versions, such as
/// `s3:GetObjectVersionTagging`.
const OF_VERSIONS: [&str; 3] = ["Acl", "Attributes", "Tagging"];

/// Returns the IAM actions that a request needs: one for each subresource in its query, because the
/// server may act on any of them. `usual` has the actions for a request without a subresource.
pub(super) fn actions(
    subresources: &[Subresource],
    method: &Method,
    has: impl Fn(&str) -> bool,
    usual: Subresource,
) -> Vec<String> {
    let action = |(_, read, write, delete): Subresource| match *method {
        Method::GET | Method::HEAD => read,
        Method::DELETE => delete,
        _ => write,
    };
    let is_used = |one: &Subresource| {
        let is_known = *method != Method::HEAD || one.0 == "versionId";
        has(one.0) && is_known && !action(*one).is_empty()
    };
    let mut found = subresources.to_vec();
    found.retain(is_used);
    // Next to another subresource, `versionId` is not a subresource itself. It only selects the
    // object version.
    let is_of_version = found.len() > 1 && has("versionId");
    if is_of_version {
        found.retain(|(name, ..)| *name != "versionId");
    }
    if found.is_empty() {
        found.push(usual);
    }
    let actions = found.into_iter().map(action);
    // Some subresources of versions have actions of their own.
    let actions = actions.map(|action| {
        if is_of_version && OF_VERSIONS.iter().any(|of| action.ends_with(of)) {
            action.replacen("Object", "ObjectVersion", 1)
        } else {
            action.to_owned()
        }
    });
    actions.map(|action| format!("s3:{action}")).collect()
}
