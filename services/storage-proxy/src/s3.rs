//! The head of a request to S3. Its bucket, key, query and copy source are parsed once. The storage
//! in this process gets the result, and any other server gets it in one canonical form.

use std::sync::Arc;

use hearth_aws_protocol::{ApiError, ErrorCode};
pub use hearth_storage::S3Operation;
use hearth_storage::{COPY_SOURCE, QueryParameters, ResourceLevel, S3Call};
use http::header::{Entry, HeaderName};
use http::request::Parts;
use http::{HeaderMap, HeaderValue};

use super::{decoded, encoded, query_pairs, resource};

/// The signature parameters of a presigned URL. They are removed, because the gateway signs the
/// forwarded request itself.
const SIGNATURE: [&str; 11] = [
    "AWSAccessKeyId",
    "Expires",
    "Signature",
    "X-Amz-Algorithm",
    "X-Amz-Credential",
    "X-Amz-Date",
    "X-Amz-Expires",
    "X-Amz-Security-Token",
    "X-Amz-Signature",
    "X-Amz-SignedHeaders",
    "x-amz-security-token",
];

/// The headers that older SDKs repeat in the query of a presigned URL. S3 ignores them there.
const SIGNED_HEADERS: [&str; 7] = [
    "Cache-Control",
    "Content-Disposition",
    "Content-Encoding",
    "Content-Language",
    "Content-Length",
    "Content-MD5",
    "Content-Type",
];

/// The prefixes of the `x-amz-*` names that no policy evaluates. So these headers may be repeated,
/// and these query parameters need not be moved into headers.
const NEUTRAL: [&str; 7] = [
    "x-amz-checksum-",
    "x-amz-content-sha256",
    "x-amz-meta-",
    "x-amz-object-attributes",
    "x-amz-optional-object-attributes",
    "x-amz-sdk-",
    "x-amz-user-agent",
];
/// The longest key, in bytes.
const KEY_MAX_BYTES: usize = 1_024;

pub fn invalid_argument(text: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::new("InvalidArgument", 400), text)
}

/// Whether a name in lower case is that of a header that policies may evaluate.
fn is_significant(name: &str) -> bool {
    let is_neutral = || NEUTRAL.iter().any(|start| name.starts_with(start));
    matches!(name, "if-match" | "if-none-match") || (name.starts_with("x-amz-") && !is_neutral())
}

/// An object, or one of its versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Object {
    pub(super) bucket: String,
    pub(super) key: String,
    pub(super) version: Option<String>,
}

impl Object {
    /// Parses the copy source. AWS also accepts a whole URL, and a plus sign for a space.
    fn from_copy_source(headers: &HeaderMap) -> Result<Option<Self>, ApiError> {
        let Some(source) = headers.get(COPY_SOURCE) else {
            return Ok(None);
        };
        let invalid = || invalid_argument("Invalid copy source object key");
        let source = std::str::from_utf8(source.as_bytes()).map_err(|_| invalid())?;
        let (path, version) = match source.split_once("?versionId=") {
            Some((path, version)) => (path, Some(decoded(version)?)),
            None => (source, None),
        };
        let mut schemes = ["http://", "https://"].into_iter();
        let path = match schemes.find_map(|scheme| path.strip_prefix(scheme)) {
            Some(url) => url.split_once('/').map_or("", |(_, path)| path),
            None => path,
        };
        let path = decoded(&path.replace('+', " "))?;
        let (bucket, key) = path
            .strip_prefix('/')
            .unwrap_or(&path)
            .split_once('/')
            .unzip();
        match (bucket, key) {
            (Some(bucket), Some(key)) if !key.is_empty() && validate(bucket, key).is_ok() => {
                Ok(Some(Self {
                    bucket: bucket.to_owned(),
                    key: key.to_owned(),
                    version,
                }))
            }
            _ => Err(invalid()),
        }
    }

    /// Returns the encoded bucket and key, and the query with the version and a subresource.
    pub(super) fn path(&self, subresource: Option<&str>) -> String {
        let version = self.version.as_deref().map(encoded);
        let version = version.map(|version| format!("versionId={version}"));
        let query: Vec<&str> = subresource.into_iter().chain(version.as_deref()).collect();
        let mark = if query.is_empty() { "" } else { "?" };
        let key = encoded_key(&self.key);
        format!("{}/{key}{mark}{}", self.bucket, query.join("&"))
    }
}

pub fn encoded_key(key: &str) -> String {
    encoded(key).replace("%2F", "/")
}

/// The bucket, the key and the query of a request to S3, as the client sent them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3Url {
    /// The bucket. Empty for the list of all buckets.
    pub bucket: String,
    /// The object's key, decoded. Empty for a request about the bucket.
    pub key: String,
    /// The path as it was sent, with the bucket in front. Signatures of version 2 cover it.
    pub sent_path: String,
    /// Whether the host name stands for the bucket.
    is_hosted: bool,
    /// The decoded parameters, without those of a signature.
    parameters: QueryParameters,
}

/// The operation of a request whose head is canonical.
#[derive(Clone, Debug, derive_more::Deref)]
pub struct S3Target {
    #[deref(forward)]
    pub(crate) call: Arc<S3Call>,
    /// The object to copy, if the operation is a copy.
    pub(super) source: Option<Object>,
    is_hosted: bool,
}

impl S3Url {
    /// Parses the URL of a request. `bucket_in_host` is the bucket that the host name stands for.
    /// Without one, the path starts with the bucket.
    ///
    /// # Errors
    /// The URL is ambiguous, so the S3 server could read a different bucket, key or parameter than
    /// the gateway.
    pub fn from_request(parts: &Parts, bucket_in_host: Option<&str>) -> Result<Self, ApiError> {
        let sent = parts.uri.path();
        let sent_path = match bucket_in_host {
            Some(bucket) => format!("/{}{sent}", encoded(bucket)),
            None => sent.to_owned(),
        };
        let rest = sent_path.strip_prefix('/').unwrap_or(&sent_path);
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        let (bucket, key) = (decoded(bucket)?, decoded(key)?);
        if !rest.is_empty() {
            validate(&bucket, &key)?;
        }
        let mut parameters = query_pairs(parts.uri.query().unwrap_or_default())?;
        let is_header = |name: &str| {
            SIGNED_HEADERS
                .iter()
                .any(|header| header.eq_ignore_ascii_case(name))
        };
        parameters.retain(|(name, _)| !SIGNATURE.contains(&name.as_str()) && !is_header(name));
        Ok(Self {
            bucket,
            key,
            sent_path,
            is_hosted: bucket_in_host.is_some(),
            parameters,
        })
    }

    /// Selects the operation, and rewrites the head to its canonical form. This follows signature
    /// verification, and precedes the authorization.
    ///
    /// # Errors
    /// The request is ambiguous, or its operation is unknown.
    pub fn resolve(mut self, parts: &mut Parts) -> Result<S3Target, ApiError> {
        self.move_headers(&mut parts.headers)?;
        let call = S3Call::select(parts, self.bucket, self.key, self.parameters)?;

        let invalid = || ApiError::validation("The URL of the request is invalid.");
        let mut source = None;
        if call.operation.is_copy() {
            source = Object::from_copy_source(&parts.headers)?;
        }
        match &source {
            Some(source) => {
                let path = HeaderValue::try_from(source.path(None)).map_err(|_| invalid())?;
                parts.headers.insert(COPY_SOURCE, path)
            }
            None => parts.headers.remove(COPY_SOURCE),
        };
        parts.uri = canonical_url(&call).try_into().map_err(|_| invalid())?;
        Ok(S3Target {
            call: Arc::new(call),
            source,
            is_hosted: self.is_hosted,
        })
    }

    /// Gives each header that policies may evaluate one value, and one place.
    fn move_headers(&mut self, headers: &mut HeaderMap) -> Result<(), ApiError> {
        let repeated = |name: &str| invalid_argument(format!("{name} has more than one value."));
        if headers.len() > headers.keys_len() {
            for name in headers.keys().filter(|name| is_significant(name.as_str())) {
                if headers.get_all(name).iter().nth(1).is_some() {
                    return Err(repeated(name.as_str()));
                }
            }
        }
        // Treat query parameters with header names as headers. SDKs move headers into the query of
        // a presigned URL, and some servers read them there.
        let is_header = |pair: &mut (String, _)| is_significant(&pair.0.to_ascii_lowercase());
        for (name, value) in self.parameters.extract_if(.., is_header) {
            let invalid = || invalid_argument("A parameter is not a valid header.");
            let value = HeaderValue::from_bytes(value.unwrap_or_default().as_bytes());
            let value = value.map_err(|_| invalid())?;
            match headers.entry(HeaderName::try_from(&name).map_err(|_| invalid())?) {
                Entry::Vacant(entry) => drop(entry.insert(value)),
                Entry::Occupied(entry) if *entry.get() == value => {}
                Entry::Occupied(_) => return Err(repeated(&name)),
            }
        }
        Ok(())
    }
}

fn canonical_url(call: &S3Call) -> String {
    let mut url = ["/", &call.bucket].concat();
    if !call.key.is_empty() {
        url.extend(["/", &encoded_key(&call.key)]);
    }
    for (index, (name, value)) in call.parameters().iter().enumerate() {
        url.extend([if index == 0 { "?" } else { "&" }, &encoded(name)]);
        if let Some(value) = value {
            url.extend(["=", &encoded(value)]);
        }
    }
    url
}

impl S3Target {
    /// Parses a request with the bucket in its path, and rewrites its head.
    ///
    /// # Errors
    /// See [`S3Url::from_request`] and [`S3Url::resolve`].
    pub fn from_request(parts: &mut Parts) -> Result<Self, ApiError> {
        S3Url::from_request(parts, None)?.resolve(parts)
    }

    /// Returns the name of the operation, unless it reads, lists or changes objects.
    pub fn management_operation(&self) -> Option<&'static str> {
        use S3Operation::{CreateBucket, DeleteBucket, ListBuckets};
        let operation = self.operation;
        let is_of_objects = matches!(
            operation.subresource(),
            "" | "delete" | "uploads" | "versions"
        );
        let is_setting = operation.level() == ResourceLevel::Bucket && !is_of_objects;
        (is_setting || matches!(operation, CreateBucket | DeleteBucket | ListBuckets))
            .then(|| operation.name())
    }

    /// Returns the object's URL in the style of the request. AWS also encodes the key's slashes.
    pub(super) fn url(&self, origin: &str) -> String {
        let key = encoded(&self.key);
        if self.is_hosted {
            format!("{origin}/{key}")
        } else {
            format!("{origin}/{}/{key}", self.bucket)
        }
    }

    pub(super) fn object(&self) -> Object {
        Object {
            bucket: self.bucket.clone(),
            key: self.key.clone(),
            version: self.parameter("versionId").map(str::to_owned),
        }
    }

    /// Returns the buckets that the request names.
    pub(super) fn buckets(&self) -> impl Iterator<Item = &str> {
        let source = self.source.iter().map(|source| source.bucket.as_str());
        source.chain([self.bucket.as_str()])
    }
}

/// Rejects a bucket that a server could read as another one, and a key that is too long.
pub(super) fn validate(bucket: &str, key: &str) -> Result<(), ApiError> {
    if matches!(bucket, "." | "..") || resource::name("Bucket", bucket).is_err() {
        let code = ErrorCode::new("InvalidBucketName", 400);
        return Err(ApiError::new(code, "The specified bucket is not valid."));
    }
    if key.len() > KEY_MAX_BYTES {
        let code = ErrorCode::new("KeyTooLongError", 400);
        return Err(ApiError::new(code, "Your key is too long"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use hearth_storage::canonical_user_id;
    use http::Request;

    use super::*;
    use crate::xml::Element;

    fn head(method: &str, path: &str) -> Parts {
        let request = Request::builder().method(method).uri(path).body(());
        request.unwrap().into_parts().0
    }

    /// Returns the actions and the resources of a request, without their common prefixes.
    fn permissions(parts: &mut Parts) -> Vec<String> {
        let target = S3Target::from_request(parts).unwrap();
        let owner = "111111111111".parse().unwrap();
        let all = target.required_permissions(&parts.headers, &owner).unwrap();
        let all = all
            .iter()
            .map(|one| format!("{} {}", one.action, one.resource));
        all.map(|text| text.replace("arn:aws:s3:::", "").replace("s3:", ""))
            .collect()
    }

    #[test]
    fn paths_that_a_server_may_read_otherwise_are_rejected() {
        for path in [
            "/b%2Fsecret",
            "/b%2fsecret/k",
            "/b\\secret",
            "//b/secret",
            "/b/%ff",
            "/b?prefix=a&pr%65fix=b",
            "/%2E./b",
        ] {
            let (parts, ()) = Request::get(path).body(()).unwrap().into_parts();
            assert!(S3Url::from_request(&parts, None).is_err(), "{path}");
        }
        for (bucket, path) in [(None, "/../k"), (Some("b/secret?x="), "/k")] {
            let (parts, ()) = Request::get(path).body(()).unwrap().into_parts();
            let address = S3Url::from_request(&parts, bucket);
            assert!(address.is_err(), "{address:?}");
        }
    }

    #[test]
    fn bucket_is_in_the_host_or_in_the_path() {
        for (host, path, bucket, key, passed) in [
            (
                None,
                "/b/a%20b/c?versionId=1",
                "b",
                "a b/c",
                "/b/a%20b/c?versionId=1",
            ),
            (None, "/b", "b", "", "/b"),
            (None, "/", "", "", "/"),
            (Some("b"), "/k", "b", "k", "/b/k"),
            (Some("b.c"), "/", "b.c", "", "/b.c"),
            (None, "/b/k", "b", "k", "/b/k"),
            (
                Some("b"),
                "/k?X-Amz-Signature=1&acl=&X-Amz-Date=2",
                "b",
                "k",
                "/b/k?acl=",
            ),
            (
                None,
                "/%62?v%65rsions&unknown=1&prefix=a+b;c",
                "b",
                "",
                "/b?versions&prefix=a%2Bb%3Bc",
            ),
            (None, "/b//k", "b", "/k", "/b//k"),
        ] {
            let mut parts = head("GET", path);
            let url = S3Url::from_request(&parts, host).unwrap();
            let address = url.resolve(&mut parts).unwrap();
            let found = (&*address.bucket, &*address.key, &*parts.uri.to_string());
            assert_eq!(found, (bucket, key, passed), "{host:?} {path}");
        }
    }

    #[test]
    fn the_operation_and_its_version_give_the_actions() {
        for (method, path, expected) in [
            ("GET", "/", "ListAllMyBuckets *"),
            ("GET", "/b?list-type=2", "ListBucket b"),
            ("HEAD", "/b", "ListBucket b"),
            ("PUT", "/b", "CreateBucket b"),
            ("DELETE", "/b?policy", "DeleteBucketPolicy b"),
            ("DELETE", "/b?cors", "PutBucketCORS b"),
            ("GET", "/b/k", "GetObject b/k"),
            ("GET", "/b/k?versionId=1", "GetObjectVersion b/k"),
            ("HEAD", "/b/k?tagging", "GetObject b/k"),
            (
                "GET",
                "/b/k?attributes",
                "GetObjectAttributes b/k, GetObject b/k",
            ),
            ("POST", "/b/k?uploads", "PutObject b/k"),
            ("PUT", "/b/k?partNumber=1&uploadId=2", "PutObject b/k"),
            ("DELETE", "/b/k?uploadId=2", "AbortMultipartUpload b/k"),
            (
                "DELETE",
                "/b/k?versionId=1&tagging",
                "DeleteObjectVersionTagging b/k",
            ),
            ("PUT", "/b/k?acl&versionId=1", "PutObjectVersionAcl b/k"),
            (
                "PUT",
                "/b/k?retention&versionId=1",
                "PutObjectRetention b/k",
            ),
            ("POST", "/b/k?select", "GetObject b/k"),
            ("PUT", "/b/k?If-Match=a", "PutObject b/k, GetObject b/k"),
            (
                "DELETE",
                "/b/k?If-Match=a",
                "DeleteObject b/k, GetObject b/k",
            ),
            ("DELETE", "/b/k?If-Match=*", "DeleteObject b/k"),
            (
                "PUT",
                "/b/k?X-Amz-Copy-Source=c%2Fk&x-amz-object-lock-mode=COMPLIANCE",
                "PutObject b/k, PutObjectRetention b/k, GetObject c/k",
            ),
        ] {
            let found = permissions(&mut head(method, path));
            assert_eq!(found.join(", "), expected, "{method} {path}");
        }
    }

    #[test]
    fn only_an_acl_that_opens_nothing_needs_no_permission() {
        let [owner, other] = ["111111111111", "222222222222"].map(canonical_user_id);
        for (name, value, count) in [
            ("x-amz-acl", "private".to_owned(), 1),
            ("x-amz-acl", "bucket-owner-full-control".to_owned(), 1),
            ("x-amz-acl", "public-read".to_owned(), 2),
            ("x-amz-grant-full-control", format!("id=\"{owner}\""), 1),
            (
                "x-amz-grant-full-control",
                format!("id={owner},id={other}"),
                2,
            ),
            ("x-amz-grant-read", format!("id={other}"), 2),
        ] {
            let mut parts = head("PUT", "/b/k");
            parts.headers.insert(name, value.parse().unwrap());
            assert_eq!(permissions(&mut parts).len(), count, "{name}: {value}");
        }
    }

    #[test]
    fn copying_needs_the_permission_to_read_the_source() {
        for (source, canonical, expected) in [
            ("b/k", "b/k", "GetObject b/k"),
            (
                "/b/a%20k?versionId=1+2",
                "b/a%20k?versionId=1%2B2",
                "GetObjectVersion b/a k",
            ),
            ("%2Fb%2Fa+k?.txt", "b/a%20k%3F.txt", "GetObject b/a k?.txt"),
            ("http://s3.localhost:9100/b/k", "b/k", "GetObject b/k"),
            ("b/http://k", "b/http%3A//k", "GetObject b/http://k"),
            ("b/ü", "b/%C3%BC", "GetObject b/ü"),
        ] {
            let mut parts = head("PUT", "/b/new");
            let value = HeaderValue::from_bytes(source.as_bytes()).unwrap();
            parts.headers.insert(COPY_SOURCE, value);
            assert_eq!(permissions(&mut parts)[1], expected);
            assert_eq!(parts.headers[COPY_SOURCE], canonical);
        }
    }

    #[test]
    fn an_ambiguous_copy_source_is_rejected() {
        for sources in [
            &["//b/hide/it"][..],
            &["/%2Fb/hide/it"],
            &["../b/hide/it"],
            &["arn:aws:s3:r:1:accesspoint/a/object/k"],
            &["b"],
            &["b/open", "b/hide/it"],
        ] {
            let mut parts = head("PUT", "/b/new");
            for source in sources {
                parts.headers.append(COPY_SOURCE, source.parse().unwrap());
            }
            assert!(S3Target::from_request(&mut parts).is_err(), "{sources:?}");
        }
    }

    /// A storage node has only the canonical head.
    #[test]
    fn the_canonical_head_selects_the_same_call() {
        for &operation in S3Operation::ALL {
            let query = format!("{}=1&x-amz-meta-a=a%26acl&x-id=1", operation.subresource());
            for path in ["/", "/b", "/b/a%2F..%2F%3Fk"] {
                let mut parts = head(operation.method().as_str(), &format!("{path}?{query}"));
                if let Ok(target) = S3Target::from_request(&mut parts) {
                    assert_eq!(S3Call::of(&parts).unwrap(), target.call);
                }
            }
        }
    }

    #[test]
    fn each_deleted_object_needs_its_own_permission() {
        let mut parts = head("POST", "/b?d%65lete");
        let list = S3Target::from_request(&mut parts).unwrap();
        let entry =
            Element::parse(b"<Object><Key>k</Key><VersionId>1</VersionId></Object>").unwrap();
        let needed = &list.needed_to_delete(&parts.headers, &entry).unwrap()[0];
        assert_eq!(needed.action, "s3:DeleteObjectVersion");
        assert_eq!(needed.resource, "arn:aws:s3:::b/k");
    }
}
