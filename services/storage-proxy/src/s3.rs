//! The head of a request to S3. Its bucket, key, query and copy source are parsed, and the server
//! gets them in one canonical form.

use hearth_aws_protocol::{ApiError, ErrorCode};
use http::Method;
use http::header::{Entry, HeaderName};
use http::request::Parts;
use http::{HeaderMap, HeaderValue};

pub(crate) use super::s3_access::PermissionDocument;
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

/// The header with the object to copy.
pub(super) const COPY_SOURCE: &str = "x-amz-copy-source";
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
    name.starts_with("x-amz-") && !NEUTRAL.iter().any(|start| name.starts_with(start))
}

/// An object, or one of its versions.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Object {
    pub(super) bucket: String,
    pub(super) key: String,
    pub(super) version: Option<String>,
}

impl Object {
    /// Parses the copy source. AWS also accepts a whole URL, and a plus sign for a space.
    pub(super) fn from_copy_source(headers: &HeaderMap) -> Result<Option<Self>, ApiError> {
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

/// The bucket, the key and the query of a request to S3.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3Target {
    /// The bucket. Empty for the list of all buckets.
    pub bucket: String,
    /// The object's key, decoded. Empty for a request about the bucket.
    pub key: String,
    /// The path as it was sent, with the bucket in front. Signatures of version 2 cover it.
    pub sent_path: String,
    /// Whether the host name stands for the bucket.
    is_hosted: bool,
    /// The decoded parameters, without those of a signature.
    pub(super) parameters: Vec<(String, Option<String>)>,
}

impl S3Target {
    /// Returns the name of the operation, unless it reads, lists or changes objects.
    pub fn management_operation(&self, method: &Method) -> Option<String> {
        if !self.key.is_empty() || ![Method::GET, Method::PUT, Method::DELETE].contains(method) {
            return None;
        }
        if self.bucket.is_empty() {
            return Some("ListBuckets".to_owned());
        }
        let has = |name: &str| self.parameters.iter().any(|(known, _)| known == name);
        let usual = ("", "ListBucket", "CreateBucket", "DeleteBucket");
        let actions =
            super::s3_actions::actions(&super::s3_actions::OF_BUCKETS, method, has, usual);
        let action = actions.first()?.strip_prefix("s3:")?;
        // Most settings are deleted with the permission to write them.
        let name = match action
            .strip_prefix("Put")
            .filter(|_| method == Method::DELETE)
        {
            Some(setting) => format!("Delete{setting}"),
            None => action.to_owned(),
        };
        (!name.starts_with("ListBucket")).then_some(name)
    }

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

    /// Returns the object's URL in the style of the request. AWS also encodes the key's slashes.
    pub(super) fn url(&self, origin: &str) -> String {
        let key = encoded(&self.key);
        if self.is_hosted {
            format!("{origin}/{key}")
        } else {
            format!("{origin}/{}/{key}", self.bucket)
        }
    }

    /// Returns the value of a parameter. It is empty if the parameter has none.
    pub fn parameter(&self, name: &str) -> Option<&str> {
        let (_, value) = self.parameters.iter().find(|(known, _)| known == name)?;
        Some(value.as_deref().unwrap_or_default())
    }

    /// Rewrites a head to its canonical form. This follows signature verification, and precedes the
    /// authorization.
    pub fn canonicalize(&mut self, parts: &mut Parts) -> Result<(), ApiError> {
        let headers = &mut parts.headers;
        let repeated = |name: &str| invalid_argument(format!("{name} has more than one value."));
        for name in headers.keys().filter(|name| is_significant(name.as_str())) {
            if headers.get_all(name).iter().nth(1).is_some() {
                return Err(repeated(name.as_str()));
            }
        }
        // Treat query parameters with header names as headers. SDKs move headers into the query of
        // a presigned URL, and some servers read them there.
        let is_header = |pair: &mut (String, _)| is_significant(&pair.0.to_ascii_lowercase());
        for (name, value) in self.parameters.extract_if(.., is_header) {
            let invalid = || invalid_argument("A parameter is not a valid header.");
            let value = HeaderValue::try_from(value.unwrap_or_default()).map_err(|_| invalid())?;
            match headers.entry(HeaderName::try_from(&name).map_err(|_| invalid())?) {
                Entry::Vacant(entry) => drop(entry.insert(value)),
                Entry::Occupied(entry) if *entry.get() == value => {}
                Entry::Occupied(_) => return Err(repeated(&name)),
            }
        }
        let invalid = || ApiError::validation("The URL of the request is invalid.");
        if let Some(source) = Object::from_copy_source(headers)? {
            let source = HeaderValue::try_from(source.path(None)).map_err(|_| invalid())?;
            headers.insert(COPY_SOURCE, source);
        }
        let mut url = format!("/{}", self.bucket);
        if !self.key.is_empty() {
            url.extend(["/", &encoded_key(&self.key)]);
        }
        for (index, (name, value)) in self.parameters.iter().enumerate() {
            url.extend([if index == 0 { "?" } else { "&" }, &encoded(name)]);
            if let Some(value) = value {
                url.extend(["=", &encoded(value)]);
            }
        }
        parts.uri = url.parse().map_err(|_| invalid())?;
        Ok(())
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
    use http::Request;

    use super::*;
    use crate::xml::Element;

    fn address(method: &str, path: &str, bucket: Option<&str>) -> (Parts, S3Target) {
        let request = Request::builder().method(method).uri(path).body(());
        let (parts, ()) = request.unwrap().into_parts();
        let address = S3Target::from_request(&parts, bucket);
        (parts, address.unwrap())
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
            assert!(S3Target::from_request(&parts, None).is_err(), "{path}");
        }
        for (bucket, path) in [(None, "/../k"), (Some("b/secret?x="), "/k")] {
            let (parts, ()) = Request::get(path).body(()).unwrap().into_parts();
            let address = S3Target::from_request(&parts, bucket);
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
                "/k?X-Amz-Signature=1&uploads=&X-Amz-Date=2",
                "b",
                "k",
                "/b/k?uploads=",
            ),
            (
                None,
                "/%62?p%6flicy&prefix=a+b;c",
                "b",
                "",
                "/b?policy&prefix=a%2Bb%3Bc",
            ),
            (None, "/b//k", "b", "/k", "/b//k"),
        ] {
            let (mut parts, mut address) = address("GET", path, host);
            address.canonicalize(&mut parts).unwrap();
            let found = (&*address.bucket, &*address.key, &*parts.uri.to_string());
            assert_eq!(found, (bucket, key, passed), "{host:?} {path}");
        }
    }

    #[test]
    fn action_follows_from_method_and_subresource() {
        for (method, path, action, resource) in [
            ("GET", "/", "ListAllMyBuckets", "*"),
            ("GET", "/b?list-type=2", "ListBucket", "arn:aws:s3:::b"),
            ("HEAD", "/b", "ListBucket", "arn:aws:s3:::b"),
            ("PUT", "/b", "CreateBucket", "arn:aws:s3:::b"),
            (
                "PUT",
                "/b?versioning",
                "PutBucketVersioning",
                "arn:aws:s3:::b",
            ),
            (
                "DELETE",
                "/b?policy",
                "DeleteBucketPolicy",
                "arn:aws:s3:::b",
            ),
            ("GET", "/b/k", "GetObject", "arn:aws:s3:::b/k"),
            (
                "GET",
                "/b/k?versionId=1",
                "GetObjectVersion",
                "arn:aws:s3:::b/k",
            ),
            ("POST", "/b/k?uploads", "PutObject", "arn:aws:s3:::b/k"),
            (
                "PUT",
                "/b/k?partNumber=1&uploadId=2",
                "PutObject",
                "arn:aws:s3:::b/k",
            ),
            (
                "DELETE",
                "/b/k?uploadId=2",
                "AbortMultipartUpload",
                "arn:aws:s3:::b/k",
            ),
        ] {
            let (parts, address) = address(method, path, None);
            let needed = address.required_permissions(&parts).unwrap();
            assert_eq!(needed[0].action, format!("s3:{action}"), "{method} {path}");
            assert_eq!(needed[0].resource, resource, "{method} {path}");
        }
    }

    #[test]
    fn subresources_have_actions_of_their_own() {
        for (method, path, action, resource) in [
            (
                "GET",
                "/b/k?tagging",
                "GetObjectTagging",
                "arn:aws:s3:::b/k",
            ),
            (
                "DELETE",
                "/b/k?versionId=1&tagging",
                "DeleteObjectVersionTagging",
                "arn:aws:s3:::b/k",
            ),
            (
                "PUT",
                "/b/k?acl&versionId=1",
                "PutObjectVersionAcl",
                "arn:aws:s3:::b/k",
            ),
            (
                "PUT",
                "/b/k?retention&versionId=1",
                "PutObjectRetention",
                "arn:aws:s3:::b/k",
            ),
            ("POST", "/b/k?select", "GetObject", "arn:aws:s3:::b/k"),
            ("PUT", "/b/k?select", "PutObject", "arn:aws:s3:::b/k"),
            ("PUT", "/b/k?restore", "PutObject", "arn:aws:s3:::b/k"),
            ("GET", "/b/k?restore", "GetObject", "arn:aws:s3:::b/k"),
            ("HEAD", "/b/k?tagging", "GetObject", "arn:aws:s3:::b/k"),
            ("DELETE", "/b/k?acl", "DeleteObject", "arn:aws:s3:::b/k"),
            ("DELETE", "/b?location", "DeleteBucket", "arn:aws:s3:::b"),
            ("POST", "/b/k?restore", "RestoreObject", "arn:aws:s3:::b/k"),
            (
                "PUT",
                "/b?notification",
                "PutBucketNotification",
                "arn:aws:s3:::b",
            ),
            ("DELETE", "/b?cors", "PutBucketCORS", "arn:aws:s3:::b"),
        ] {
            let (parts, address) = address(method, path, None);
            let needed = address.required_permissions(&parts).unwrap();
            assert_eq!(needed[0].action, format!("s3:{action}"), "{method} {path}");
            assert_eq!(needed[0].resource, resource, "{method} {path}");
        }
    }

    /// If a request names several subresources, the S3 server may act on any of them, so the caller
    /// needs the permission for each.
    #[test]
    fn no_subresource_hides_another_one() {
        let (parts, address) = address("PUT", "/b?versioning&policy", None);
        let needed = address.required_permissions(&parts).unwrap();
        let actions: Vec<_> = needed.iter().map(|one| one.action.as_str()).collect();
        assert_eq!(actions, ["s3:PutBucketPolicy", "s3:PutBucketVersioning"]);
    }

    #[test]
    fn copying_needs_the_permission_to_read_the_source() {
        for (source, settled, action, object) in [
            ("b/k", "b/k", "GetObject", "b/k"),
            (
                "/b/a%20k?versionId=1+2",
                "b/a%20k?versionId=1%2B2",
                "GetObjectVersion",
                "b/a k",
            ),
            (
                "%2Fb%2Fa+k?.txt",
                "b/a%20k%3F.txt",
                "GetObject",
                "b/a k?.txt",
            ),
            ("http://s3.localhost:9100/b/k", "b/k", "GetObject", "b/k"),
            ("b/http://k", "b/http%3A//k", "GetObject", "b/http://k"),
            ("b/ü", "b/%C3%BC", "GetObject", "b/ü"),
        ] {
            let (mut parts, mut address) = address("PUT", "/b/new", None);
            let value = HeaderValue::from_bytes(source.as_bytes()).unwrap();
            parts.headers.insert(COPY_SOURCE, value);
            address.canonicalize(&mut parts).unwrap();
            assert_eq!(parts.headers[COPY_SOURCE], settled);
            let needed = &address.required_permissions(&parts).unwrap()[1];
            assert_eq!(needed.action, format!("s3:{action}"));
            assert_eq!(needed.resource, format!("arn:aws:s3:::{object}"));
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
            let (mut parts, mut address) = address("PUT", "/b/new", None);
            for source in sources {
                parts.headers.append(COPY_SOURCE, source.parse().unwrap());
            }
            assert!(address.canonicalize(&mut parts).is_err(), "{sources:?}");
        }
    }

    #[test]
    fn a_header_in_the_query_needs_its_permission() {
        let path = "/b/k?X-Amz-Copy-Source=c%2Fk&x-amz-object-lock-mode=COMPLIANCE";
        let (mut parts, mut address) = address("PUT", path, None);
        address.canonicalize(&mut parts).unwrap();
        let needed = address.required_permissions(&parts).unwrap();
        let actions: Vec<_> = needed.iter().map(|one| one.action.as_str()).collect();
        assert_eq!(
            actions,
            ["s3:PutObject", "s3:PutObjectRetention", "s3:GetObject"]
        );
        assert_eq!(parts.uri, "/b/k");
    }

    #[test]
    fn unknown_operations_are_rejected() {
        for (method, path) in [
            ("POST", "/b"),
            ("GET", "/b?session"),
            ("DELETE", "/b?metadataTable"),
            ("PUT", "/b/k?renameObject"),
            ("PUT", "/b/k?encryption"),
            ("GET", "/b/k?annotation"),
            ("PUT", "/"),
            ("PATCH", "/b/k"),
        ] {
            let (parts, address) = address(method, path, None);
            assert!(
                address.required_permissions(&parts).is_err(),
                "{method} {path}"
            );
        }
    }

    #[test]
    fn each_deleted_object_needs_its_own_permission() {
        let (parts, list) = address("POST", "/b?d%65lete", None);
        assert_eq!(
            list.document(&parts.method),
            Some(PermissionDocument::Deletions)
        );
        let entry =
            Element::parse(b"<Object><Key>k</Key><VersionId>1</VersionId></Object>").unwrap();
        let needed = &list.needed_to_delete(&parts.headers, &entry).unwrap()[0];
        assert_eq!(needed.action, "s3:DeleteObjectVersion");
        assert_eq!(needed.resource, "arn:aws:s3:::b/k");
    }
}
