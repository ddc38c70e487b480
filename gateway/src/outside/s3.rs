//! The head of a request to S3. Its bucket, key, query and copy source are parsed, and the server
//! gets them in one canonical form.

use std::net::IpAddr;

use hearth_aws_protocol::{ApiError, ErrorCode};
use http::header::{Entry, HeaderName};
use http::request::Parts;
use http::{HeaderMap, HeaderValue};

use super::{decoded, encoded, query_pairs, resource};

pub(crate) use super::s3_access::PermissionDocument;

/// The parameters of a presigned URL. They are replaced by a new signature.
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

/// The header with the object to copy.
pub(super) const COPY_SOURCE: &str = "x-amz-copy-source";
/// The prefixes of the `x-amz-*` names that no policy evaluates. They may be repeated in headers,
/// and they stay in the query.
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

pub(crate) fn invalid_argument(text: impl Into<String>) -> ApiError {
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

pub(crate) fn encoded_key(key: &str) -> String {
    encoded(key).replace("%2F", "/")
}

/// The bucket, the key and the query of a request to S3.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct S3Target {
    /// The bucket. Empty for the list of all buckets.
    pub(crate) bucket: String,
    /// The object's key, decoded. Empty for a request about the bucket.
    pub(crate) key: String,
    /// The path as it was sent, with the bucket in front. Signatures of version 2 cover it.
    pub(crate) sent_path: String,
    /// The decoded parameters, without those of a signature.
    pub(super) parameters: Vec<(String, Option<String>)>,
}

impl S3Target {
    /// Parses the URL of a request. `domains` are the names of this cluster: the part of a host
    /// before one of them is a bucket.
    ///
    /// # Errors
    /// The server could read another bucket, key or parameter.
    pub(crate) fn from_request(
        parts: &Parts,
        host: &str,
        domains: &[&str],
    ) -> Result<Self, ApiError> {
        let sent = parts.uri.path();
        let sent_path = match bucket_in_host(host, domains) {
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
        parameters.retain(|(name, _)| !SIGNATURE.contains(&name.as_str()));
        Ok(Self {
            bucket,
            key,
            sent_path,
            parameters,
        })
    }

    /// Returns the value of a parameter. It is empty if the parameter has none.
    pub(crate) fn parameter(&self, name: &str) -> Option<&str> {
        let (_, value) = self.parameters.iter().find(|(known, _)| known == name)?;
        Some(value.as_deref().unwrap_or_default())
    }

    /// Rewrites a head to its canonical form. This follows signature verification, and precedes the
    /// authorization.
    pub(crate) fn canonicalize(&mut self, parts: &mut Parts) -> Result<(), ApiError> {
        let headers = &mut parts.headers;
        let repeated = |name: &str| invalid_argument(format!("{name} has more than one value."));
        for name in headers.keys().filter(|name| is_significant(name.as_str())) {
            if headers.get_all(name).iter().nth(1).is_some() {
                return Err(repeated(name.as_str()));
            }
        }
        // SDKs move headers into the query of a presigned URL. Some servers read them there.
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

/// Returns the bucket in a host such as `bucket.s3.us-east-1.example.com` or `bucket.localhost`.
fn bucket_in_host<'h>(host: &'h str, domains: &[&str]) -> Option<&'h str> {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    if name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
        return None;
    }
    let aws = [".s3.", ".s3-"].iter().find_map(|label| name.find(label));
    let end = aws.or_else(|| {
        let domains = domains.iter().filter(|domain| !domain.is_empty());
        let mut ends = domains.filter_map(|domain| name.strip_suffix(domain)?.strip_suffix('.'));
        ends.next()
            .map(|bucket| bucket.strip_suffix(".s3").unwrap_or(bucket).len())
    })?;
    let bucket = &name[..end];
    (!bucket.is_empty() && bucket != "s3").then_some(bucket)
}

#[cfg(test)]
#[path = "s3_tests.rs"]
mod tests;
