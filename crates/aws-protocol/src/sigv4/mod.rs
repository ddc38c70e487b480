//! AWS Signature Version 4: verifies request signatures, and signs requests. A request's head can
//! be checked before its body is read.
//!
//! The caller supplies the current time and the secrets, and computes the digest of the body
//! ([`digest`]). It is also responsible for finding the owner of an access key and checking the
//! owner's permissions.

mod authorization;
mod canonical;
mod chunked;
mod key;
mod sign;
mod verify;

use sha2::{Digest as _, Sha256};

pub use self::authorization::claimed_service;
pub use self::canonical::ESCAPED;
pub use self::chunked::ChunkDecoder;
pub use self::sign::{SignError, Signer, presign, sign};
pub use self::verify::{PendingVerification, Scope, StreamedBody, Verifier, verify};

/// The SHA-256 of a body.
pub type BodyDigest = [u8; 32];

pub(crate) const ALGORITHM: &str = "AWS4-HMAC-SHA256";
pub(crate) const TERMINATOR: &str = "aws4_request";
/// The header with the digest of the body, in hexadecimal digits.
pub const CONTENT_SHA256: &str = "x-amz-content-sha256";
/// The value of `x-amz-content-sha256` for a body that the signature does not cover.
pub const UNSIGNED_PAYLOAD: &str = "UNSIGNED-PAYLOAD";

/// Computes the SHA-256 of a request body, for `PendingVerification::finish`.
pub fn digest(body: &[u8]) -> BodyDigest {
    Sha256::digest(body).into()
}

/// A secret access key. Its Debug form does not show it.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("SecretKey(***)")]
pub struct SecretKey(String);

impl SecretKey {
    pub fn new(secret: impl Into<String>) -> Self {
        Self(secret.into())
    }

    pub(crate) fn expose(&self) -> &str {
        &self.0
    }
}

/// The credentials with which a request was signed, as the request presents them.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Identity {{ access_key_id: {access_key_id:?}, has_session_token: {:?}, region: {region:?} }}", self.session_token.is_some())]
pub struct Identity {
    pub access_key_id: String,
    /// The session token of temporary credentials, as the client sent it. The callback that looks
    /// up the secret has already received it.
    pub session_token: Option<String>,
    /// The region of the credential scope.
    pub region: String,
}

#[cfg(test)]
mod tests {
    use http::request::{Builder, Parts};
    use http::{HeaderValue, Request, StatusCode};
    use proptest::prelude::*;
    use serde::Deserialize;
    use time::macros::datetime;
    use time::{Duration, OffsetDateTime};

    use super::*;
    use crate::codes;
    use crate::error::{ApiError, ErrorCode};

    const KEY_ID: &str = "AKIDEXAMPLE";
    const SECRET: &str = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY";
    const NOW: OffsetDateTime = datetime!(2015-08-30 12:36:00 UTC);

    fn scope(service: &str) -> Scope {
        Scope {
            service: service.to_owned(),
            region: Some("us-east-1".to_owned()),
        }
    }

    fn known(access_key_id: &str, _token: Option<&str>) -> Option<SecretKey> {
        (access_key_id == KEY_ID).then(|| SecretKey::new(SECRET))
    }

    fn parts(request: Builder) -> Parts {
        request.body(()).unwrap().into_parts().0
    }

    fn check(service: &str, parts: &Parts, body: &[u8]) -> Result<Identity, ApiError> {
        verify(&scope(service), parts, &digest(body), known, NOW)
    }

    fn rejection_of(result: Result<impl std::fmt::Debug, ApiError>) -> (ErrorCode, String) {
        let error = result.unwrap_err();
        (error.code(), error.message().to_owned())
    }

    fn signer(secret: &SecretKey) -> Signer<'_> {
        Signer {
            access_key_id: KEY_ID,
            secret,
            session_token: None,
            region: "us-east-1",
            service: "lambda",
        }
    }

    /// Returns a signed Invoke request for the body `{}`. It has an `x-amz-content-sha256` header
    /// only if `declared` is given.
    fn signed(declared: Option<&str>) -> Parts {
        let uri = "/2015-03-31/functions/f/invocations";
        let mut request = Request::post(uri).header("host", "localhost:9000");
        if let Some(declared) = declared {
            request = request.header(CONTENT_SHA256, declared);
        }
        let mut parts = parts(request);
        sign(&mut parts, b"{}", signer(&SecretKey::new(SECRET)), NOW).unwrap();
        parts
    }

    /// The cases are AWS's published suite: method, path, extra headers in order, body, names,
    /// signature. One request of the suite has a raw non-ASCII path. It is left out, because our
    /// HTTP server would reject it.
    #[test]
    #[expect(clippy::too_many_lines, reason = "a table of cases")]
    fn published_suite_verifies() {
        type Case = (
            &'static str,
            &'static str,
            &'static [(&'static str, &'static str)],
            &'static str,
            &'static str,
            &'static str,
        );
        let plain = "host;x-amz-date";
        let form = "content-type;host;x-amz-date";
        let cases: [Case; 6] = [
            (
                "GET",
                "/",
                &[],
                "",
                plain,
                "5fa00fa31553b73ebf1942676e86291e8372ff2a2260956d9b8aae1d763fbf31",
            ),
            (
                "GET",
                "/?Param2=value2&Param1=value1",
                &[],
                "",
                plain,
                "b97d918cfa904a5beff61c982a1b6f458b799221646efd99d3219ec94cdf2500",
            ),
            (
                "GET",
                "/",
                &[
                    ("my-header1", "value2"),
                    ("my-header1", "value2"),
                    ("my-header1", "value1"),
                ],
                "",
                "host;my-header1;x-amz-date",
                "c9d5ea9f3f72853aea855b47ea873832890dbdd183b4468f858259531a5138ea",
            ),
            (
                "GET",
                "//example//",
                &[],
                "",
                plain,
                "9a624bd73a37c9a373b5312afbebe7a714a789de108f0bdfe846570885f57e84",
            ),
            (
                "POST",
                "/",
                &[],
                "",
                plain,
                "5da7c1a2acd57cee7505fc6676e4e544621c30862966e37dddb68e92efbe5d6b",
            ),
            (
                "POST",
                "/",
                &[("content-type", "application/x-www-form-urlencoded")],
                "Param1=value1",
                form,
                "ff11897932ad3f4e8b18135d722051e5ac45fc38421b1da7b9d196a0fe09473a",
            ),
        ];
        for (method, path, headers, body, names, signature) in cases {
            let mut request = Request::builder()
                .method(method)
                .uri(path)
                .header("host", "example.amazonaws.com")
                .header("x-amz-date", "20150830T123600Z");
            for (name, value) in headers {
                request = request.header(*name, *value);
            }
            let authorization = format!(
                "AWS4-HMAC-SHA256 Credential={KEY_ID}/20150830/us-east-1/service/aws4_request, \
                 SignedHeaders={names}, Signature={signature}"
            );
            let parts = parts(request.header("authorization", authorization));
            let identity = check("service", &parts, body.as_bytes()).unwrap();
            assert_eq!(identity.access_key_id, KEY_ID, "{method} {path}");
        }
    }

    #[derive(Deserialize)]
    struct SignatureVector {
        name: String,
        method: String,
        path: String,
        headers: std::collections::BTreeMap<String, String>,
        body: String,
    }

    /// The signatures were recorded with `vectors/record_signatures.py`. They have Lambda's paths,
    /// queries, headers, temporary credentials, unsigned payloads and presigned URLs, as the AWS
    /// CLI signs them.
    #[test]
    fn botocore_signatures_verify_and_nothing_else_does() {
        let vectors: Vec<SignatureVector> =
            serde_json::from_str(include_str!("../../vectors/signatures.json")).unwrap();
        assert!(vectors.len() > 18);
        for vector in vectors {
            let mut request = Request::builder()
                .method(vector.method.as_str())
                .uri(&vector.path);
            for (name, value) in &vector.headers {
                request = request.header(name, value);
            }
            let mut parts = parts(request);
            let body = hex::decode(&vector.body).unwrap();
            let identity = check("lambda", &parts, &body)
                .unwrap_or_else(|error| panic!("{}: {error}", vector.name));
            let with_token = vector.name.starts_with("temporary");
            assert_eq!(identity.session_token.is_some(), with_token);

            if !vector.name.starts_with("unsigned") {
                let (code, _) = rejection_of(check("lambda", &parts, b"another body"));
                assert_eq!(code, codes::INVALID_SIGNATURE, "{}", vector.name);
            }
            parts.uri = format!("{}x", vector.path).parse().unwrap();
            assert!(check("lambda", &parts, &body).is_err(), "{}", vector.name);
        }
    }

    #[test]
    fn signing_and_verifying_agree_on_headers_and_presigned_urls() {
        let secret = SecretKey::new(SECRET);
        assert!(check("lambda", &signed(None), b"{}").is_ok());
        let uri = "http://localhost:9000/2015-03-31/functions/a:b?Qualifier=x%20y";
        let mut parts = parts(Request::get(uri));
        let with_token = Signer {
            session_token: Some("a/token+="),
            ..signer(&secret)
        };
        presign(&mut parts, b"", with_token, NOW, Duration::minutes(10)).unwrap();
        let identity = check("lambda", &parts, b"").unwrap();
        assert_eq!(identity.session_token.as_deref(), Some("a/token+="));
        let late = NOW + Duration::minutes(11);
        let (code, message) =
            rejection_of(verify(&scope("lambda"), &parts, &digest(b""), known, late));
        assert_eq!(code, codes::INVALID_SIGNATURE);
        assert_eq!(
            message,
            "Signature expired: 20150830T123600Z is now earlier than 20150830T123700Z \
             (20150830T124700Z - 10 min.)"
        );
    }

    #[test]
    fn an_address_of_sts_is_good_for_a_quarter_of_an_hour_whatever_it_says() {
        let secret = SecretKey::new(SECRET);
        let signer = Signer {
            service: "sts",
            ..signer(&secret)
        };
        let mut parts = parts(Request::get("/?Action=GetCallerIdentity").header("host", "h"));
        presign(&mut parts, b"", signer, NOW, Duration::minutes(1)).unwrap();
        let check = |after: Duration| {
            let now = NOW + after;
            verify(&scope("sts"), &parts, &digest(b""), known, now)
        };
        assert!(check(Duration::minutes(14)).is_ok());
        assert!(check(Duration::minutes(16)).is_err());
    }

    /// The first case is "Example: PUT Object" from S3's documentation. The others have object keys
    /// that the path normalization of other services would change.
    /// <https://docs.aws.amazon.com/AmazonS3/latest/API/sig-v4-header-based-auth.html>
    #[test]
    fn paths_of_s3_are_signed_as_they_are_sent() {
        let now = datetime!(2013-05-24 00:00:00 UTC);
        let body = b"Welcome to Amazon S3.";
        let secret = SecretKey::new("wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY");
        let signer = Signer {
            access_key_id: "AKIAIOSFODNN7EXAMPLE",
            service: "s3",
            ..signer(&secret)
        };
        let put = |path: &str| {
            let request = Request::put(path)
                .header("host", "examplebucket.s3.amazonaws.com")
                .header("date", "Fri, 24 May 2013 00:00:00 GMT")
                .header("x-amz-storage-class", "REDUCED_REDUNDANCY")
                .header(CONTENT_SHA256, hex::encode(digest(body)));
            let mut parts = parts(request);
            sign(&mut parts, body, signer, now).unwrap();
            parts
        };
        let signature = |parts: &Parts| {
            let text = parts.headers["authorization"].to_str().unwrap();
            text.rsplit_once("Signature=").unwrap().1.to_owned()
        };
        let published = put("/test%24file.text");
        assert_eq!(
            signature(&published),
            "98ad721746da40c64f1a55b78f14c238d841ea1380cd77a1b5971af0ece108bd"
        );
        assert_eq!(signature(&put("/test$file.text")), signature(&published));
        assert_ne!(signature(&put("/a//b")), signature(&put("/a/b")));
        let known = |_: &str, _: Option<&str>| Some(secret.clone());
        for path in ["/test%24file.text", "/a//b", "/a%20b"] {
            verify(&scope("s3"), &put(path), &digest(body), known, now).unwrap();
        }
    }

    /// With a declared digest the signature can be checked before the body is read.
    #[test]
    fn declared_digest_is_checked_in_two_steps() {
        let declared = hex::encode(digest(b"{}"));
        let verifier = Verifier::new(scope("lambda"));
        let parts = signed(Some(&declared));
        let pending = verifier.begin(&parts, known, NOW).unwrap();
        assert!(pending.is_signature_checked() && pending.needs_body_digest());
        assert_eq!(pending.claimed().access_key_id, KEY_ID);
        assert!(pending.finish(&digest(b"{}")).is_ok());
        let pending = verifier.begin(&parts, known, NOW).unwrap();
        assert!(pending.finish(&digest(b"{1}")).is_err());

        let mut other = signed(Some(&declared));
        let value = HeaderValue::from_str(&hex::encode(digest(b"{1}"))).unwrap();
        other.headers.insert(CONTENT_SHA256, value);
        assert!(verifier.begin(&other, known, NOW).is_err());

        let unsigned = signed(Some(UNSIGNED_PAYLOAD));
        let pending = verifier.begin(&unsigned, known, NOW).unwrap();
        assert!(!pending.needs_body_digest());
        assert!(pending.finish(&digest(b"whatever")).is_ok());
    }

    #[test]
    fn rejections_carry_the_codes_and_texts_of_aws() {
        let verify_at = |parts: &Parts, now| {
            rejection_of(verify(&scope("lambda"), parts, &digest(b"{}"), known, now))
        };
        let with_authorization = |value: &str| {
            let mut parts = signed(None);
            let value = HeaderValue::from_str(value).unwrap();
            parts.headers.insert("authorization", value);
            verify_at(&parts, NOW)
        };
        let anonymous = parts(Request::get("/2015-03-31/functions").header("host", "h"));
        let cases = [
            (
                verify_at(&anonymous, NOW),
                codes::MISSING_AUTHENTICATION_TOKEN,
                "Missing Authentication Token".to_owned(),
            ),
            (
                verify_at(&signed(None), NOW + Duration::minutes(16)),
                codes::INVALID_SIGNATURE,
                "Signature expired: 20150830T123600Z is now earlier than 20150830T123700Z \
                 (20150830T125200Z - 15 min.)"
                    .to_owned(),
            ),
            (
                verify_at(&signed(None), NOW - Duration::minutes(16)),
                codes::INVALID_SIGNATURE,
                "Signature not yet current: 20150830T123600Z is still later than 20150830T123500Z \
                 (20150830T122000Z + 15 min.)"
                    .to_owned(),
            ),
            (
                with_authorization("AWS4-HMAC-SHA256 abc"),
                codes::INCOMPLETE_SIGNATURE,
                "'abc' not a valid key=value pair (missing equal-sign) in Authorization header: 'abc'."
                    .to_owned(),
            ),
            (
                with_authorization("Bearer abc"),
                codes::INCOMPLETE_SIGNATURE,
                "Unsupported AWS 'algorithm': 'Bearer'.".to_owned(),
            ),
            (
                with_authorization("AWS4-HMAC-SHA256 Credential=a, SignedHeaders=host"),
                codes::INCOMPLETE_SIGNATURE,
                "Authorization header requires 'Signature' parameter.".to_owned(),
            ),
            (
                with_authorization(
                    "AWS4-HMAC-SHA256 Credential=AKIDOTHER/20150830/us-east-1/lambda/aws4_request, SignedHeaders=host, Signature=0",
                ),
                codes::UNRECOGNIZED_CLIENT,
                "The security token included in the request is invalid.".to_owned(),
            ),
            (
                with_authorization(
                    "AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/20150830/us-east-1/s3/aws4_request, SignedHeaders=host, Signature=0",
                ),
                codes::INVALID_SIGNATURE,
                "Credential should be scoped to correct service: 'lambda'. ".to_owned(),
            ),
            (
                with_authorization(
                    "AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/20150829/us-east-1/lambda/aws4_request, SignedHeaders=host, Signature=0",
                ),
                codes::INVALID_SIGNATURE,
                "Date in Credential scope does not match YYYYMMDD from ISO-8601 version of date from \
                 HTTP: '20150829' != '20150830', from '20150830T123600Z'."
                    .to_owned(),
            ),
        ];
        for ((code, message), expected, text) in cases {
            assert_eq!((code, message), (expected, text));
            assert_eq!(ApiError::new(code, "").status(), StatusCode::FORBIDDEN);
        }
        let streaming = signed(Some("STREAMING-AWS4-HMAC-SHA256-PAYLOAD"));
        let (code, message) = verify_at(&streaming, NOW);
        assert_eq!(code, codes::INCOMPLETE_SIGNATURE);
        assert!(message.contains("not supported"), "{message}");
    }

    /// A presigned URL for one path must not give access to a different path that has the same
    /// normalized form.
    #[test]
    fn paths_with_dot_segments_are_rejected_but_for_s3() {
        let secret = SecretKey::new(SECRET);
        for (service, path, is_taken) in [
            ("lambda", "/url/b/../a/x", false),
            ("lambda", "/url/./a/x", false),
            ("lambda", "/url/a/..", false),
            ("lambda", "/url/a/%2e%2e/x..y/.z", true),
            ("s3", "/bucket/../a", true),
        ] {
            let request = Request::get(path).header("host", "h");
            let mut parts = parts(request.header("x-amz-content-sha256", hex::encode(digest(b""))));
            let signer = Signer {
                service,
                ..signer(&secret)
            };
            presign(&mut parts, b"", signer, NOW, Duration::minutes(5)).unwrap();
            let checked = check(service, &parts, b"");
            assert_eq!(checked.is_ok(), is_taken, "{service} {path}: {checked:?}");
        }
    }

    /// The region's length must be limited, because the region is stored in the signing key cache,
    /// even for requests whose signature turns out to be wrong.
    #[test]
    fn where_any_region_is_accepted_it_is_no_longer_than_a_name() {
        let verifier = Verifier::new(Scope {
            service: "iam".to_owned(),
            region: None,
        });
        let secret = SecretKey::new(SECRET);
        let begin = |region: &str| {
            let mut parts = parts(Request::post("/").header("host", "h"));
            let signer = Signer {
                region,
                service: "iam",
                ..signer(&secret)
            };
            sign(&mut parts, b"", signer, NOW).unwrap();
            verifier.begin(&parts, known, NOW)
        };
        assert!(begin("us-gov-east-1").is_ok());
        let (code, message) = rejection_of(begin(&"x".repeat(65)));
        assert_eq!(code, codes::INVALID_SIGNATURE);
        assert_eq!(message, "Credential should be scoped to a valid region. ");
    }

    #[test]
    fn a_header_is_signed_once() {
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential={KEY_ID}/20150830/us-east-1/lambda/aws4_request, \
             SignedHeaders=host;x-a;X-A, Signature=0"
        );
        let request = Request::get("/")
            .header("host", "h")
            .header("x-amz-date", "20150830T123600Z")
            .header("authorization", authorization);
        let (code, message) = rejection_of(check("lambda", &parts(request), b""));
        assert_eq!(code, codes::INCOMPLETE_SIGNATURE);
        assert!(message.contains("more than once"), "{message}");
    }

    #[test]
    fn a_date_that_utc_does_not_have_is_none() {
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential={KEY_ID}/99991231/us-east-1/lambda/aws4_request, \
             SignedHeaders=host, Signature=0"
        );
        let request = Request::get("/")
            .header("host", "h")
            .header("date", "Fri, 31 Dec 9999 23:59:59 -0100")
            .header("authorization", authorization);
        let (code, _) = rejection_of(check("lambda", &parts(request), b""));
        assert_eq!(code, codes::INCOMPLETE_SIGNATURE);
    }

    #[test]
    fn secrets_and_tokens_do_not_show_in_debug() {
        let verifier = Verifier::new(scope("lambda"));
        let mut parts = parts(Request::get("/2015-03-31/functions").header("host", "h"));
        let secret = SecretKey::new(SECRET);
        let with_token = Signer {
            session_token: Some("the-token"),
            ..signer(&secret)
        };
        sign(&mut parts, b"", with_token, NOW).unwrap();
        let pending = verifier.begin(&parts, known, NOW).unwrap();
        let output = format!("{verifier:?} {pending:?} {:?}", pending.claimed());
        assert!(
            !output.contains(SECRET) && !output.contains("the-token"),
            "{output}"
        );
    }

    proptest! {
        /// Any text in the header or the query is rejected without a panic.
        #[test]
        fn garbage_is_rejected(authorization in "\\PC{0,80}", query in "[ -~]{0,80}", date in "[0-9TZ]{0,20}") {
            let query: String = query.chars().filter(|c| !"\"<>\\^`{|}#%".contains(*c) && *c != ' ').collect();
            for head in ["", "AWS4-HMAC-SHA256 Credential=a/20150830/us-east-1/lambda/aws4_request,"] {
                let Ok(request) = Request::get(format!("/a?X-Amz-Algorithm=AWS4-HMAC-SHA256&{query}"))
                    .header("x-amz-date", &date)
                    .header("authorization", HeaderValue::from_bytes(format!("{head}{authorization}").as_bytes()).unwrap_or(HeaderValue::from_static("")))
                    .body(()) else { continue };
                let (mut parts, ()) = request.into_parts();
                prop_assert!(check("lambda", &parts, b"").is_err());
                parts.headers.remove("authorization");
                prop_assert!(check("lambda", &parts, b"").is_err());
            }
        }
    }
}
