//! Presigned object URLs with version 2 signatures. boto3 creates them unless its settings ask for
//! version 4. Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/RESTAuthentication.html>

use std::collections::BTreeMap;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_aws_protocol::{ApiError, codes};
use http::Uri;
use http::request::Parts;
use percent_encoding::percent_decode_str;

use super::{AccessKeyLookup, Authenticator, UnverifiedCaller};
use crate::options::Auth;

const KEY: &str = "AWSAccessKeyId";
const SIGNATURE: &str = "Signature";
const EXPIRES: &str = "Expires";
const TOKEN: &str = "x-amz-security-token";

/// The query parameters that a version 2 signature covers.
const SIGNED: [&str; 34] = [
    "accelerate",
    "acl",
    "analytics",
    "cors",
    "delete",
    "encryption",
    "inventory",
    "legal-hold",
    "lifecycle",
    "location",
    "logging",
    "metrics",
    "notification",
    "object-lock",
    "partNumber",
    "policy",
    "replication",
    "requestPayment",
    "response-cache-control",
    "response-content-disposition",
    "response-content-encoding",
    "response-content-language",
    "response-content-type",
    "response-expires",
    "restore",
    "retention",
    "tagging",
    "torrent",
    "uploadId",
    "uploads",
    "versionId",
    "versioning",
    "versions",
    "website",
];

/// Returns the parameters of a presigned URL.
fn parameters(uri: &Uri) -> Option<BTreeMap<String, String>> {
    let query = uri.query().filter(|query| query.contains(KEY))?;
    let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let pairs = query.split('&');
    let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let all: BTreeMap<_, _> = pairs
        .map(|(name, value)| (decoded(name), decoded(value)))
        .collect();
    let is_signed = [KEY, SIGNATURE, EXPIRES]
        .iter()
        .all(|name| all.contains_key(*name));
    is_signed.then_some(all)
}

/// Adds a dummy `X-Amz-Credential` with the S3 scope to a version 2 presigned URL, so that the
/// request is routed to S3 as a version 4 URL would be.
pub(crate) fn add_service_scope(parts: &mut Parts) {
    let Some(all) = parameters(&parts.uri) else {
        return;
    };
    let is_plain = |c: &char| c.is_ascii_alphanumeric();
    let key: String = all[KEY].chars().filter(is_plain).collect();
    let query = parts.uri.query().unwrap_or_default();
    let scope = format!("X-Amz-Credential={key}%2F0%2F0%2Fs3%2Faws4_request");
    let address = format!("{}?{query}&{scope}", parts.uri.path());
    // Harmless: only URL-safe characters were added. A URL without the scope is not routed to S3.
    if let Ok(uri) = address.parse() {
        parts.uri = uri;
    }
}

/// Returns the string to sign. `path` starts with the bucket.
fn string_to_sign(parts: &Parts, path: &str, all: &BTreeMap<String, String>) -> String {
    let header = |name: &str| {
        let own = parts
            .headers
            .get(name)
            .and_then(|value| value.to_str().ok());
        own.or_else(|| all.get(name).map(String::as_str))
            .unwrap_or_default()
    };
    // All values of an `x-amz-*` header are signed, including those passed as query parameters.
    // `x-amz-credential` is left out below, because `add_service_scope` added it after signing.
    let moved = all
        .iter()
        .map(|(name, value)| (name.to_ascii_lowercase(), value.clone()));
    let mut amazon: BTreeMap<String, String> = BTreeMap::new();
    for (name, value) in moved {
        let values = amazon.entry(name).and_modify(|values| values.push(','));
        values.or_default().push_str(&value);
    }
    for name in parts.headers.keys() {
        let values = parts.headers.get_all(name).iter();
        let mut values: Vec<_> = values
            .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
            .collect();
        let moved = amazon.remove(name.as_str());
        values.extend(moved.filter(|moved| !values.contains(moved)));
        amazon.insert(name.to_string(), values.join(","));
    }
    amazon.retain(|name, _| name.starts_with("x-amz-") && name != "x-amz-credential");
    let amazon: String = amazon
        .iter()
        .map(|(name, value)| format!("{name}:{value}\n"))
        .collect();
    let signed = all
        .iter()
        .filter(|(name, _)| SIGNED.contains(&name.as_str()));
    let signed = signed.map(|(name, value)| {
        if value.is_empty() {
            name.clone()
        } else {
            format!("{name}={value}")
        }
    });
    let signed = signed.collect::<Vec<_>>().join("&");
    let mark = if signed.is_empty() { "" } else { "?" };
    format!(
        "{}\n{}\n{}\n{}\n{amazon}{path}{mark}{signed}",
        parts.method,
        header("content-md5"),
        header("content-type"),
        all[EXPIRES]
    )
}

impl Authenticator {
    /// Verifies a version 2 presigned URL. Returns `None` if the request does not use one. `path`
    /// is the path-style S3 path, which starts with the bucket.
    pub(crate) fn verify_presigned(
        &self,
        parts: &Parts,
        path: &str,
        unix_ms: u64,
    ) -> Option<Result<UnverifiedCaller, ApiError>> {
        let all = parameters(&parts.uri).filter(|_| self.mode != Auth::Any)?;
        let path = path.split('?').next().unwrap_or_default();
        Some(self.check_presigned(parts, path, &all, unix_ms))
    }

    fn check_presigned(
        &self,
        parts: &Parts,
        path: &str,
        all: &BTreeMap<String, String>,
        unix_ms: u64,
    ) -> Result<UnverifiedCaller, ApiError> {
        // Harmless: a time that is not a number counts as expired.
        let expires: u64 = all[EXPIRES].parse().unwrap_or(0);
        if expires < unix_ms / 1_000 {
            return Err(ApiError::access_denied("Request has expired"));
        }
        let token = all.get(TOKEN).map(String::as_str);
        let (found, secret) = self.find(&all[KEY], token, unix_ms);
        let (AccessKeyLookup::Caller(caller), Some(secret)) = (found, secret) else {
            let text = "The AWS Access Key Id you provided does not exist in our records.";
            return Err(ApiError::new(codes::UNRECOGNIZED_CLIENT, text));
        };
        let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes());
        // Harmless: a signature that is not base64 fails the check below.
        let signature = STANDARD
            .decode(&all[SIGNATURE])
            .unwrap_or_else(|_| Vec::new());
        let is_signed = hmac::verify(
            &key,
            string_to_sign(parts, path, all).as_bytes(),
            &signature,
        );
        is_signed.map_err(|_| {
            let text = "The request signature we calculated does not match the signature you \
                        provided. Check your key and signing method.";
            ApiError::new(codes::INVALID_SIGNATURE, text)
        })?;
        Ok(UnverifiedCaller {
            caller,
            access_key_id: all[KEY].clone(),
            pending: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::super::tests::authenticator;
    use super::*;

    fn parts(method: &str, address: &str) -> Parts {
        let request = Request::builder().method(method).uri(address).body(());
        request.unwrap().into_parts().0
    }

    /// botocore generated these URLs with the secret key `hush`.
    #[test]
    fn addresses_of_boto3_are_accepted_until_they_expire() {
        let auth = authenticator(Auth::Sigv4);
        let get = "/b/a%20b?versionId=1&response-content-type=text%2Fplain&AWSAccessKeyId=AKID&Signature=LfLvnwBekX0boEYDffYvKXJVbRc%3D&Expires=1800000100";
        let put = "/b/k?AWSAccessKeyId=AKID&Signature=JYfnMEs%2FcGLFWpyl%2B7zNjGE3hU8%3D&Expires=1800000100";
        for (method, address, at_s, is_taken) in [
            ("GET", get, 1_800_000_000, true),
            ("GET", get, 1_800_000_101, false),
            ("PUT", put, 1_800_000_000, true),
            ("GET", put, 1_800_000_000, false),
            ("PUT", &put.replace("/k", "/other"), 1_800_000_000, false),
            ("PUT", &put.replace("AKID", "NOBODY"), 1_800_000_000, false),
        ] {
            let mut parts = parts(method, address);
            add_service_scope(&mut parts);
            let service = hearth_aws_protocol::sigv4::claimed_service(&parts);
            assert_eq!(service.as_deref(), Some("s3"));
            let claimed = auth
                .verify_presigned(&parts, address, at_s * 1_000)
                .unwrap();
            assert_eq!(claimed.is_ok(), is_taken, "{method} {address} {at_s}");
        }
        assert!(
            auth.verify_presigned(&parts("GET", "/b/k"), "/b/k", 0)
                .is_none()
        );
    }
}
