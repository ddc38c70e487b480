//! The operation that a request to S3 selects. A gateway determines it once and authorizes it, and
//! the storage executes that operation and no other. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/API/API_Operations_Amazon_Simple_Storage_Service.html>

use std::sync::Arc;

use hearth_aws_protocol::{ApiError, ErrorCode};
use http::request::Parts;
use http::{HeaderMap, Method};
use percent_encoding::percent_decode_str;

/// The header with the object to copy.
pub const COPY_SOURCE: &str = "x-amz-copy-source";

const UNSUPPORTED: &str = "The operation is not supported.";

/// The decoded query of a request, as names and values.
pub type QueryParameters = Vec<(String, Option<String>)>;

/// The kind of resource that a URL names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResourceLevel {
    Service,
    Bucket,
    Object,
}

/// The parts of a request that select an operation, and the operation's IAM action.
struct Route {
    level: ResourceLevel,
    method: Method,
    subresource: &'static str,
    name: &'static str,
    action: &'static str,
}

macro_rules! operations {
    ($($level:ident { $($name:ident = $method:ident $subresource:literal, $action:literal;)* })*) => {
        /// An operation of S3. Those on buckets have their names in CloudTrail.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum S3Operation {
            $($($name,)*)*
        }

        impl S3Operation {
            pub const ALL: &[Self] = &[$($(Self::$name,)*)*];
        }

        /// The routes, in the order of the operations.
        static ROUTES: [Route; S3Operation::ALL.len()] = [$($(Route {
            level: ResourceLevel::$level,
            method: Method::$method,
            subresource: $subresource,
            name: stringify!($name),
            action: concat!("s3:", $action),
        },)*)*];
    };
}

// Of two operations with the same method and subresource, `variant` chooses the second by a header
// or a parameter.
operations! {
    Object {
        GetObject = GET "", "GetObject";
        HeadObject = HEAD "", "GetObject";
        PutObject = PUT "", "PutObject";
        CopyObject = PUT "", "PutObject";
        DeleteObject = DELETE "", "DeleteObject";
        GetObjectAcl = GET "acl", "GetObjectAcl";
        PutObjectAcl = PUT "acl", "PutObjectAcl";
        GetObjectAttributes = GET "attributes", "GetObjectAttributes";
        GetObjectLegalHold = GET "legal-hold", "GetObjectLegalHold";
        PutObjectLegalHold = PUT "legal-hold", "PutObjectLegalHold";
        RestoreObject = POST "restore", "RestoreObject";
        GetObjectRetention = GET "retention", "GetObjectRetention";
        PutObjectRetention = PUT "retention", "PutObjectRetention";
        SelectObjectContent = POST "select", "GetObject";
        GetObjectTagging = GET "tagging", "GetObjectTagging";
        PutObjectTagging = PUT "tagging", "PutObjectTagging";
        DeleteObjectTagging = DELETE "tagging", "DeleteObjectTagging";
        GetObjectTorrent = GET "torrent", "GetObjectTorrent";
        CreateMultipartUpload = POST "uploads", "PutObject";
        UploadPart = PUT "uploadId", "PutObject";
        UploadPartCopy = PUT "uploadId", "PutObject";
        ListParts = GET "uploadId", "ListMultipartUploadParts";
        CompleteMultipartUpload = POST "uploadId", "PutObject";
        AbortMultipartUpload = DELETE "uploadId", "AbortMultipartUpload";
    }
    Bucket {
        ListObjects = GET "", "ListBucket";
        ListObjectsV2 = GET "", "ListBucket";
        HeadBucket = HEAD "", "ListBucket";
        CreateBucket = PUT "", "CreateBucket";
        DeleteBucket = DELETE "", "DeleteBucket";
        Preflight = OPTIONS "", "Preflight";
        DeleteObjects = POST "delete", "DeleteObject";
        ListMultipartUploads = GET "uploads", "ListBucketMultipartUploads";
        ListObjectVersions = GET "versions", "ListBucketVersions";
        GetAccelerateConfiguration = GET "accelerate", "GetAccelerateConfiguration";
        PutAccelerateConfiguration = PUT "accelerate", "PutAccelerateConfiguration";
        GetBucketAcl = GET "acl", "GetBucketAcl";
        PutBucketAcl = PUT "acl", "PutBucketAcl";
        GetBucketAnalyticsConfiguration = GET "analytics", "GetAnalyticsConfiguration";
        PutBucketAnalyticsConfiguration = PUT "analytics", "PutAnalyticsConfiguration";
        DeleteBucketAnalyticsConfiguration = DELETE "analytics", "PutAnalyticsConfiguration";
        GetBucketCors = GET "cors", "GetBucketCORS";
        PutBucketCors = PUT "cors", "PutBucketCORS";
        DeleteBucketCors = DELETE "cors", "PutBucketCORS";
        GetBucketEncryption = GET "encryption", "GetEncryptionConfiguration";
        PutBucketEncryption = PUT "encryption", "PutEncryptionConfiguration";
        DeleteBucketEncryption = DELETE "encryption", "PutEncryptionConfiguration";
        GetBucketIntelligentTieringConfiguration = GET "intelligent-tiering",
            "GetIntelligentTieringConfiguration";
        PutBucketIntelligentTieringConfiguration = PUT "intelligent-tiering",
            "PutIntelligentTieringConfiguration";
        DeleteBucketIntelligentTieringConfiguration = DELETE "intelligent-tiering",
            "PutIntelligentTieringConfiguration";
        GetBucketInventoryConfiguration = GET "inventory", "GetInventoryConfiguration";
        PutBucketInventoryConfiguration = PUT "inventory", "PutInventoryConfiguration";
        DeleteBucketInventoryConfiguration = DELETE "inventory", "PutInventoryConfiguration";
        GetBucketLifecycle = GET "lifecycle", "GetLifecycleConfiguration";
        PutBucketLifecycle = PUT "lifecycle", "PutLifecycleConfiguration";
        DeleteBucketLifecycle = DELETE "lifecycle", "PutLifecycleConfiguration";
        GetBucketLocation = GET "location", "GetBucketLocation";
        GetBucketLogging = GET "logging", "GetBucketLogging";
        PutBucketLogging = PUT "logging", "PutBucketLogging";
        GetBucketMetricsConfiguration = GET "metrics", "GetMetricsConfiguration";
        PutBucketMetricsConfiguration = PUT "metrics", "PutMetricsConfiguration";
        DeleteBucketMetricsConfiguration = DELETE "metrics", "PutMetricsConfiguration";
        GetBucketNotification = GET "notification", "GetBucketNotification";
        PutBucketNotification = PUT "notification", "PutBucketNotification";
        GetBucketObjectLockConfiguration = GET "object-lock", "GetBucketObjectLockConfiguration";
        PutBucketObjectLockConfiguration = PUT "object-lock", "PutBucketObjectLockConfiguration";
        GetBucketOwnershipControls = GET "ownershipControls", "GetBucketOwnershipControls";
        PutBucketOwnershipControls = PUT "ownershipControls", "PutBucketOwnershipControls";
        DeleteBucketOwnershipControls = DELETE "ownershipControls", "PutBucketOwnershipControls";
        GetBucketPolicy = GET "policy", "GetBucketPolicy";
        PutBucketPolicy = PUT "policy", "PutBucketPolicy";
        DeleteBucketPolicy = DELETE "policy", "DeleteBucketPolicy";
        GetBucketPolicyStatus = GET "policyStatus", "GetBucketPolicyStatus";
        GetBucketPublicAccessBlock = GET "publicAccessBlock", "GetBucketPublicAccessBlock";
        PutBucketPublicAccessBlock = PUT "publicAccessBlock", "PutBucketPublicAccessBlock";
        DeleteBucketPublicAccessBlock = DELETE "publicAccessBlock", "PutBucketPublicAccessBlock";
        GetBucketReplication = GET "replication", "GetReplicationConfiguration";
        PutBucketReplication = PUT "replication", "PutReplicationConfiguration";
        DeleteBucketReplication = DELETE "replication", "PutReplicationConfiguration";
        GetBucketRequestPayment = GET "requestPayment", "GetBucketRequestPayment";
        PutBucketRequestPayment = PUT "requestPayment", "PutBucketRequestPayment";
        GetBucketTagging = GET "tagging", "GetBucketTagging";
        PutBucketTagging = PUT "tagging", "PutBucketTagging";
        DeleteBucketTagging = DELETE "tagging", "PutBucketTagging";
        GetBucketVersioning = GET "versioning", "GetBucketVersioning";
        PutBucketVersioning = PUT "versioning", "PutBucketVersioning";
        GetBucketWebsite = GET "website", "GetBucketWebsite";
        PutBucketWebsite = PUT "website", "PutBucketWebsite";
        DeleteBucketWebsite = DELETE "website", "DeleteBucketWebsite";
    }
    Service {
        ListBuckets = GET "", "ListAllMyBuckets";
    }
}

impl S3Operation {
    fn route(self) -> &'static Route {
        &ROUTES[self as usize]
    }

    pub fn name(self) -> &'static str {
        self.route().name
    }

    pub fn level(self) -> ResourceLevel {
        self.route().level
    }

    pub fn method(self) -> &'static Method {
        &self.route().method
    }

    /// Returns the query parameter that selects the operation. It is empty if there is none.
    pub fn subresource(self) -> &'static str {
        self.route().subresource
    }

    /// Returns the IAM action, such as `s3:GetObject`. Some operations have another one if the
    /// request names a version. Source:
    /// <https://docs.aws.amazon.com/AmazonS3/latest/userguide/using-with-s3-policy-actions.html>
    pub fn action(self, has_version: bool) -> &'static str {
        match self {
            Self::GetObject | Self::HeadObject if has_version => "s3:GetObjectVersion",
            Self::DeleteObject | Self::DeleteObjects if has_version => "s3:DeleteObjectVersion",
            Self::GetObjectAcl if has_version => "s3:GetObjectVersionAcl",
            Self::PutObjectAcl if has_version => "s3:PutObjectVersionAcl",
            Self::GetObjectAttributes if has_version => "s3:GetObjectVersionAttributes",
            Self::GetObjectTagging if has_version => "s3:GetObjectVersionTagging",
            Self::PutObjectTagging if has_version => "s3:PutObjectVersionTagging",
            Self::DeleteObjectTagging if has_version => "s3:DeleteObjectVersionTagging",
            _ => self.route().action,
        }
    }

    /// Whether the request has the attributes of a new object in its headers.
    pub fn creates_object(self) -> bool {
        matches!(
            self,
            Self::PutObject | Self::CopyObject | Self::CreateMultipartUpload
        )
    }

    pub fn is_copy(self) -> bool {
        matches!(self, Self::CopyObject | Self::UploadPartCopy)
    }

    /// Whether the body of the request is the content of an object.
    pub fn is_upload(self) -> bool {
        matches!(self, Self::PutObject | Self::UploadPart)
    }

    /// Whether the body of the request is a document.
    pub fn has_document(self) -> bool {
        matches!(*self.method(), Method::PUT | Method::POST) && !self.is_upload() && !self.is_copy()
    }

    pub fn is_download(self) -> bool {
        matches!(self, Self::GetObject | Self::HeadObject)
    }

    /// Whether a query parameter is a member of the operation's input.
    fn has_parameter(self, name: &str) -> bool {
        let names = match (self, self.subresource()) {
            (Self::Preflight, _) => return false,
            // SDKs move headers into the query of a presigned URL.
            _ if has_prefix(name, "x-amz-") => return true,
            (Self::GetObject | Self::HeadObject, _) => {
                "partNumber response-cache-control response-content-disposition \
                 response-content-encoding response-content-language response-content-type \
                 response-expires versionId"
            }
            (Self::UploadPart | Self::UploadPartCopy, _) => "partNumber",
            (Self::ListParts, _) => "max-parts part-number-marker",
            (Self::SelectObjectContent, _) => "select-type",
            (Self::PutObject | Self::CopyObject, _) => "",
            (Self::ListMultipartUploads, _) => {
                "delimiter encoding-type key-marker max-uploads prefix upload-id-marker"
            }
            (_, "uploadId" | "uploads") => "",
            _ if self.level() == ResourceLevel::Object => "versionId",
            (Self::ListBuckets, _) => "bucket-region continuation-token max-buckets prefix",
            (Self::ListObjects, _) => "delimiter encoding-type marker max-keys prefix",
            (Self::ListObjectsV2, _) => {
                "continuation-token delimiter encoding-type fetch-owner list-type max-keys prefix \
                 start-after"
            }
            (Self::ListObjectVersions, _) => {
                "delimiter encoding-type key-marker max-keys prefix version-id-marker"
            }
            (_, "analytics" | "intelligent-tiering" | "inventory" | "metrics") => {
                "continuation-token id"
            }
            _ => "",
        };
        let mut names = names.split(' ').chain([self.subresource()]);
        !name.is_empty() && names.any(|known| known == name)
    }
}

fn has_prefix(name: &str, prefix: &str) -> bool {
    let start = name.get(..prefix.len());
    start.is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

/// Whether a parameter selects or changes the target of some operation, in any spelling.
fn is_selector(name: &str) -> bool {
    let subresources = S3Operation::ALL.iter().map(|one| one.subresource());
    let mut all = subresources.chain(["annotation", "partNumber", "renameObject", "versionId"]);
    all.any(|known| known.eq_ignore_ascii_case(name))
}

fn invalid_argument(text: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::new("InvalidArgument", 400), text)
}

/// Returns the operation of a method and a subresource. Like AWS, it rejects two subresources.
fn find_route(
    level: ResourceLevel,
    method: &Method,
    parameters: &QueryParameters,
) -> Result<S3Operation, ApiError> {
    let all = S3Operation::ALL.iter().copied();
    let mut all = all.filter(|one| one.level() == level);
    let is_subresource = |name: &&str| {
        method != Method::HEAD
            && !name.is_empty()
            && all.clone().any(|one| one.subresource() == *name)
    };
    let names = parameters.iter().map(|(name, _)| name.as_str());
    let subresource = match names.filter(is_subresource).collect::<Vec<_>>()[..] {
        [] => "",
        [name] => name,
        [first, second, ..] => {
            let text = format!("Conflicting query string parameters: {first}, {second}");
            return Err(invalid_argument(text));
        }
    };

    let found = all.find(|one| one.method() == method && one.subresource() == subresource);
    found.ok_or_else(|| {
        if level == ResourceLevel::Bucket && method == Method::POST && subresource.is_empty() {
            return ApiError::not_implemented(if parameters.is_empty() {
                "An upload form has its signature in its fields, not in a header or the URL."
            } else {
                UNSUPPORTED
            });
        }
        let text = "The specified method is not allowed against this resource.";
        ApiError::new(ErrorCode::new("MethodNotAllowed", 405), text)
    })
}

/// The operation of a request, and the resource and the parameters that it applies to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3Call {
    pub operation: S3Operation,
    /// It is empty for `ListBuckets`.
    pub bucket: String,
    /// The decoded key. It is empty for an operation on a bucket.
    pub key: String,
    parameters: QueryParameters,
}

impl S3Call {
    /// Selects the operation of a request, and drops the parameters that it does not have.
    ///
    /// # Errors
    /// The request selects no operation, several, or one that Hearth does not know.
    pub fn select(
        head: &Parts,
        bucket: String,
        key: String,
        parameters: QueryParameters,
    ) -> Result<Self, ApiError> {
        let level = match (bucket.is_empty(), key.is_empty()) {
            (true, _) => ResourceLevel::Service,
            (false, true) => ResourceLevel::Bucket,
            (false, false) => ResourceLevel::Object,
        };
        let operation = match head.method {
            Method::OPTIONS if level != ResourceLevel::Service => S3Operation::Preflight,
            _ => find_route(level, &head.method, &parameters)?,
        };
        let mut call = Self {
            operation,
            bucket,
            key,
            parameters,
        };
        call.operation = call.variant(&head.headers)?;
        call.check_known()?;

        let operation = call.operation;
        call.parameters.retain(|(name, value)| {
            let is_unset = value.as_deref().is_none_or(str::is_empty)
                && matches!(name.as_str(), "encoding-type" | "part-number-marker");
            operation.has_parameter(name) && !is_unset
        });
        Ok(call)
    }

    /// Chooses among the operations that share a method and a subresource.
    fn variant(&self, headers: &HeaderMap) -> Result<S3Operation, ApiError> {
        let is_copy = || headers.contains_key(COPY_SOURCE);
        let has_number = self.parameter("partNumber").is_some();
        Ok(match self.operation {
            S3Operation::ListObjects if self.parameter("list-type") == Some("2") => {
                S3Operation::ListObjectsV2
            }
            S3Operation::UploadPart if !has_number => {
                let text = "Part number must be an integer between 1 and 10000, inclusive";
                return Err(invalid_argument(text));
            }
            S3Operation::UploadPart if is_copy() => S3Operation::UploadPartCopy,
            // Ignoring the parameter would replace an object that the client did not mean.
            S3Operation::PutObject if has_number => {
                return Err(invalid_argument("A part needs the id of its upload."));
            }
            S3Operation::PutObject if self.parameter("versionId").is_some() => {
                return Err(invalid_argument(
                    "This operation does not accept a version-id.",
                ));
            }
            S3Operation::PutObject if is_copy() => S3Operation::CopyObject,
            other => other,
        })
    }

    /// Rejects a parameter that cannot be dropped, because the client may mean another operation:
    /// `PUT ?renameObject` must not replace the object, and `DELETE ?uploadId` without a key must not
    /// delete the bucket. Subresources usually have no value. Browsers and proxies add parameters of
    /// their own to reads and uploads.
    fn check_known(&self) -> Result<(), ApiError> {
        let operation = self.operation;
        let is_unknown = |(name, value): &(String, Option<String>)| {
            if operation.has_parameter(name) || has_prefix(name, "x-") {
                return false;
            }
            let is_empty = value.as_deref().is_none_or(str::is_empty);
            match (operation, operation.method()) {
                (S3Operation::GetObject, _) => name == "annotation",
                (S3Operation::PutObject | S3Operation::UploadPart, _) => {
                    is_empty || is_selector(name)
                }
                // Some clients send the empty parameters of one kind of list with all kinds.
                (_, &Method::GET) => {
                    let mut all = S3Operation::ALL.iter();
                    is_empty && (is_selector(name) || !all.any(|one| one.has_parameter(name)))
                }
                (_, method) => !matches!(*method, Method::HEAD | Method::OPTIONS),
            }
        };
        if self.parameters.iter().any(is_unknown) {
            return Err(ApiError::not_implemented(UNSUPPORTED));
        }
        Ok(())
    }

    /// Returns the call that a gateway in this process has added to a request as an extension. Other
    /// requests of the cluster have a canonical URL, from which the same rules select the same call.
    ///
    /// # Errors
    /// See [`Self::select`].
    pub fn of(head: &Parts) -> Result<Arc<Self>, ApiError> {
        if let Some(call) = head.extensions.get::<Arc<Self>>() {
            return Ok(Arc::clone(call));
        }
        let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        // Earlier gateways encode all slashes of a path with dot segments.
        let path = decoded(head.uri.path());
        let path = path.strip_prefix('/').unwrap_or(&path);
        let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
        let pairs = head.uri.query().unwrap_or_default().split('&');
        let pairs = pairs.filter(|pair| !pair.is_empty());
        let parameters = pairs.map(|pair| match pair.split_once('=') {
            Some((name, value)) => (decoded(name), Some(decoded(value))),
            None => (decoded(pair), None),
        });
        Self::select(head, bucket.into(), key.into(), parameters.collect()).map(Arc::new)
    }

    pub fn parameters(&self) -> &QueryParameters {
        &self.parameters
    }

    /// Returns the value of a parameter. It is empty if the parameter has none.
    pub fn parameter(&self, name: &str) -> Option<&str> {
        let (_, value) = self.parameters.iter().find(|(known, _)| known == name)?;
        Some(value.as_deref().unwrap_or_default())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use http::Request;

    use super::*;

    fn select(method: &str, url: &str) -> Result<Arc<S3Call>, &'static str> {
        let request = Request::builder().method(method).uri(url).body(());
        S3Call::of(&request.unwrap().into_parts().0).map_err(|error| error.code().name)
    }

    /// Returns a request that selects an operation.
    pub(crate) fn request_for(operation: S3Operation) -> http::request::Builder {
        let path = match operation.level() {
            ResourceLevel::Service => "/",
            ResourceLevel::Bucket => "/bucket",
            ResourceLevel::Object => "/bucket/k",
        };
        let more = match operation {
            S3Operation::ListObjectsV2 => "list-type=2",
            S3Operation::UploadPart | S3Operation::UploadPartCopy => "=1&partNumber=1",
            S3Operation::SelectObjectContent => "&select-type=2",
            _ => "",
        };
        let url = format!("{path}?{}{more}", operation.subresource());
        let request = Request::builder().method(operation.method()).uri(url);
        if operation.is_copy() {
            return request.header(COPY_SOURCE, "bucket/source");
        }
        request
    }

    #[test]
    fn every_operation_can_be_selected() {
        for &operation in S3Operation::ALL {
            let (head, ()) = request_for(operation).body(()).unwrap().into_parts();
            assert_eq!(S3Call::of(&head).unwrap().operation, operation);
        }
    }

    #[test]
    fn a_request_that_could_mean_two_things_is_rejected() {
        for (method, url, code) in [
            ("PUT", "/b?versioning&policy", "InvalidArgument"),
            ("PUT", "/b/k?acl&uploadId=1&partNumber=1", "InvalidArgument"),
            ("PUT", "/b/k?uploadId=1", "InvalidArgument"),
            ("PUT", "/b/k?partNumber=1", "InvalidArgument"),
            ("PUT", "/b/k?versionId=1", "InvalidArgument"),
            ("PUT", "/b/k?restore", "MethodNotAllowed"),
            ("DELETE", "/b/k?acl", "MethodNotAllowed"),
            ("DELETE", "/b?location", "MethodNotAllowed"),
            ("DELETE", "/b?object-lock", "MethodNotAllowed"),
            ("PATCH", "/b/k", "MethodNotAllowed"),
            ("PUT", "/", "MethodNotAllowed"),
            ("POST", "/b", "NotImplemented"),
            ("GET", "/b?session", "NotImplemented"),
            ("DELETE", "/b?metadataTable=", "NotImplemented"),
            ("PUT", "/b/k?renameObject", "NotImplemented"),
            ("PUT", "/b/k?encryption", "NotImplemented"),
            ("DELETE", "/b/k?cors", "NotImplemented"),
            ("DELETE", "/b/?uploadId=1", "NotImplemented"),
            ("DELETE", "/b/?versionId=", "NotImplemented"),
            ("DELETE", "/b/k?uploadid=1", "NotImplemented"),
            ("PUT", "/b/k?renameObject=1", "NotImplemented"),
            ("PUT", "/b/k?UploadId=1", "NotImplemented"),
            ("GET", "/b/k?annotation", "NotImplemented"),
        ] {
            assert_eq!(select(method, url), Err(code), "{method} {url}");
        }
    }

    #[test]
    fn only_the_parameters_of_the_operation_are_kept() {
        for (method, url, kept) in [
            ("GET", "/b?bucket=b&etag=1&prefix=", "prefix"),
            (
                "GET",
                "/b?list-type=2&marker=m&start-after=s",
                "list-type start-after",
            ),
            ("GET", "/b/k?1234&versionId=1", "versionId"),
            ("GET", "/b/k?uploadId=1&part-number-marker=", "uploadId"),
            ("HEAD", "/b/k?tagging", ""),
            (
                "PUT",
                "/b/k?prefix=a&x-id=PutObject&x-amz-meta-a=1",
                "x-amz-meta-a",
            ),
            ("DELETE", "/b?x-id=", ""),
            ("PUT", "/b/k?tagging&versionId=1", "tagging versionId"),
        ] {
            let call = select(method, url).unwrap();
            let names: Vec<_> = call.parameters().iter().map(|one| &*one.0).collect();
            assert_eq!(names.join(" "), kept, "{method} {url}");
        }
    }
}
