//! Parses the SigV4 signature of a request, from the `Authorization` header or from the `X-Amz-*`
//! parameters of a presigned URL. Nothing is verified here, so the result must not be trusted yet.

use std::borrow::Cow;

use http::header::{AUTHORIZATION, DATE, HeaderName};
use http::request::Parts;
use time::format_description::BorrowedFormatItem;
use time::format_description::well_known::Rfc2822;
use time::macros::format_description;
use time::{Duration, OffsetDateTime, PrimitiveDateTime, UtcOffset};

use super::key::KeyScope;
use super::{ALGORITHM, TERMINATOR};
use crate::codes;
use crate::error::ApiError;
use crate::router::query_pairs;

/// The format of a time such as `20150830T123600Z`.
const ISO_BASIC: &[BorrowedFormatItem<'static>] =
    format_description!("[year][month][day]T[hour][minute][second]Z");
/// The length of a timestamp such as `20150830T123600Z`.
const ISO_BASIC_BYTES: usize = 16;
const AMZ_DATE: HeaderName = HeaderName::from_static("x-amz-date");
const SECURITY_TOKEN: HeaderName = HeaderName::from_static("x-amz-security-token");
/// The longest validity of a presigned URL: seven days.
const MAX_EXPIRY_SECONDS: i64 = 604_800;
/// Maximum number of signed headers. It bounds the work of verifying a request, and no real client
/// sends this many.
const MAX_SIGNED_HEADERS: usize = 256;

/// A request's parsed signature and the identity that it claims, neither verified yet. It does not
/// implement Debug, because it contains a session token.
pub(super) struct UnverifiedSignature {
    pub(super) access_key_id: String,
    date: String,
    pub(super) region: String,
    pub(super) service: String,
    /// The names of the signed headers in lower case, joined with semicolons, as they are signed.
    pub(super) signed_headers: String,
    pub(super) signature: String,
    pub(super) time: OffsetDateTime,
    /// The request's time as it appears in the string to sign: `20150830T123600Z`.
    pub(super) time_text: String,
    pub(super) session_token: Option<String>,
    /// How long a presigned URL is valid. `None` if the signature is in the `Authorization` header.
    pub(super) expires: Option<Duration>,
}

impl UnverifiedSignature {
    pub(super) fn of(parts: &Parts) -> Result<Self, ApiError> {
        if parts.headers.contains_key(AUTHORIZATION) {
            return from_header(parts);
        }
        let is_presigned = parts
            .uri
            .query()
            .is_some_and(|query| query.contains("X-Amz-"));
        if is_presigned {
            return from_query(parts);
        }
        Err(ApiError::new(
            codes::MISSING_AUTHENTICATION_TOKEN,
            "Missing Authentication Token",
        ))
    }

    pub(super) fn scope(&self) -> KeyScope<'_> {
        KeyScope {
            date: &self.date,
            region: &self.region,
            service: &self.service,
        }
    }

    /// Checks that the date in the credential scope is the day on which the request was signed.
    pub(super) fn check_date(&self) -> Result<(), ApiError> {
        let time = &self.time_text;
        let day = &time[..8];
        if self.date == day {
            return Ok(());
        }
        Err(ApiError::new(
            codes::INVALID_SIGNATURE,
            format!(
                "Date in Credential scope does not match YYYYMMDD from ISO-8601 version of date from \
             HTTP: '{}' != '{day}', from '{time}'.",
                self.date
            ),
        ))
    }

    pub(super) fn signs(&self, header: &str) -> bool {
        self.signed_headers.split(';').any(|name| name == header)
    }
}

/// Returns the service name from a request's credential scope, without parsing or verifying the
/// rest of the signature.
pub fn claimed_service(parts: &Parts) -> Option<String> {
    let service = |credential: &str| {
        let scope = credential.strip_suffix(TERMINATOR)?.strip_suffix('/')?;
        Some(scope.rsplit_once('/')?.1.to_owned())
    };
    if let Some(header) = parts.headers.get(AUTHORIZATION) {
        let (_, fields) = header.to_str().ok()?.split_once("Credential=")?;
        let end = fields.bytes().position(|byte| matches!(byte, b',' | b' '));
        return service(&fields[..end.unwrap_or(fields.len())]);
    }
    let mut pairs = query_pairs(parts.uri.query()?);
    let (_, credential) = pairs.find(|(name, _)| name == "X-Amz-Credential")?;
    service(&credential)
}

/// Returns a time such as `20150830T123600Z`.
pub(super) fn iso_basic(time: OffsetDateTime) -> String {
    time.to_offset(UtcOffset::UTC)
        .format(ISO_BASIC)
        .expect("the format names components that every time has")
}

/// A request's signing time, and the text by which it appears in the string to sign.
type SigningTime<'a> = (OffsetDateTime, Cow<'a, str>);

fn parse_iso_basic(text: &str) -> Option<SigningTime<'_>> {
    let time = PrimitiveDateTime::parse(text, ISO_BASIC).ok()?.assume_utc();
    // The parser also accepts a sign before the year. Such a text is longer, and is reformatted for
    // the string to sign.
    let is_as_signed = text.len() == ISO_BASIC_BYTES;
    let text = is_as_signed.then_some(Cow::Borrowed(text));
    Some((time, text.unwrap_or_else(|| iso_basic(time).into())))
}

fn incomplete(message: impl Into<String>) -> ApiError {
    ApiError::new(codes::INCOMPLETE_SIGNATURE, message)
}

fn from_header(parts: &Parts) -> Result<UnverifiedSignature, ApiError> {
    let header = text(parts, &AUTHORIZATION).unwrap_or_default();
    let (algorithm, fields) = header.trim().split_once(' ').unwrap_or((header, ""));
    if algorithm != ALGORITHM {
        return Err(incomplete(format!(
            "Unsupported AWS 'algorithm': '{algorithm}'."
        )));
    }
    let (mut credential, mut signed_headers, mut signature) = (None, None, None);
    for field in fields.split(',').map(str::trim).filter(|f| !f.is_empty()) {
        let Some((name, value)) = field.split_once('=') else {
            return Err(incomplete(format!(
                "'{field}' not a valid key=value pair (missing equal-sign) in Authorization \
                 header: '{fields}'."
            )));
        };
        match name {
            "Credential" => credential = Some(value),
            "SignedHeaders" => signed_headers = Some(value),
            "Signature" => signature = Some(value),
            _ => {}
        }
    }
    let time = header_time(parts);
    let missing: Vec<&str> = [
        (
            credential.is_none(),
            "Authorization header requires 'Credential' parameter.",
        ),
        (
            signature.is_none(),
            "Authorization header requires 'Signature' parameter.",
        ),
        (
            signed_headers.is_none(),
            "Authorization header requires 'SignedHeaders' parameter.",
        ),
        (
            time.is_none(),
            "Authorization header requires existence of either a 'X-Amz-Date' or a 'Date' header.",
        ),
    ]
    .into_iter()
    .filter_map(|(is_missing, text)| is_missing.then_some(text))
    .collect();
    let (Some(credential), Some(signed_headers), Some(signature), Some(time)) =
        (credential, signed_headers, signature, time)
    else {
        return Err(incomplete(missing.join(" ")));
    };
    let fields = AuthorizationFields {
        credential,
        signed_headers,
        signature,
        time,
    };
    fields.presented(text(parts, &SECURITY_TOKEN).map(str::to_owned), None)
}

fn text<'a>(parts: &'a Parts, header: &HeaderName) -> Option<&'a str> {
    parts
        .headers
        .get(header)
        .and_then(|value| value.to_str().ok())
}

fn header_time(parts: &Parts) -> Option<SigningTime<'_>> {
    if let Some(date) = text(parts, &AMZ_DATE) {
        return parse_iso_basic(date);
    }
    let date = text(parts, &DATE)?;
    // Convert a time with an offset to UTC with a checked operation, because the conversion may
    // overflow.
    let with_offset = || {
        let time = OffsetDateTime::parse(date, &Rfc2822).ok()?;
        let time = time.checked_to_offset(UtcOffset::UTC)?;
        Some((time, iso_basic(time).into()))
    };
    parse_iso_basic(date).or_else(with_offset)
}

fn from_query(parts: &Parts) -> Result<UnverifiedSignature, ApiError> {
    let pairs: Vec<(String, String)> = query_pairs(parts.uri.query().unwrap_or_default()).collect();
    let find = |name: &str| {
        let found = pairs.iter().find(|(n, _)| n == name);
        found.map(|(_, value)| value.as_str())
    };
    let require = |name: &str| {
        find(name).ok_or_else(|| {
            incomplete(format!(
                "AWS query-string parameters must include '{name}'."
            ))
        })
    };
    let algorithm = require("X-Amz-Algorithm")?;
    if algorithm != ALGORITHM {
        return Err(incomplete(format!(
            "Unsupported AWS 'algorithm': '{algorithm}'."
        )));
    }
    let time = parse_iso_basic(require("X-Amz-Date")?)
        .ok_or_else(|| incomplete("Date must be in ISO-8601 'basic format': 'X-Amz-Date'."))?;
    let expires = require("X-Amz-Expires")?
        .parse::<i64>()
        .ok()
        .filter(|seconds| (1..=MAX_EXPIRY_SECONDS).contains(seconds))
        .ok_or_else(|| {
            incomplete(format!(
                "X-Amz-Expires must be a number of seconds from 1 to {MAX_EXPIRY_SECONDS}."
            ))
        })?;
    let fields = AuthorizationFields {
        credential: require("X-Amz-Credential")?,
        signed_headers: require("X-Amz-SignedHeaders")?,
        signature: require("X-Amz-Signature")?,
        time,
    };
    fields.presented(
        find("X-Amz-Security-Token").map(str::to_owned),
        Some(Duration::seconds(expires)),
    )
}

struct AuthorizationFields<'a> {
    credential: &'a str,
    signed_headers: &'a str,
    signature: &'a str,
    time: SigningTime<'a>,
}

impl AuthorizationFields<'_> {
    fn presented(
        self,
        session_token: Option<String>,
        expires: Option<Duration>,
    ) -> Result<UnverifiedSignature, ApiError> {
        let signed_headers = self.signed_headers.to_ascii_lowercase();
        let names = signed_headers.split(';').take(MAX_SIGNED_HEADERS + 1);
        let mut names: Vec<&str> = names.collect();
        if names.len() > MAX_SIGNED_HEADERS {
            return Err(incomplete("Too many signed headers."));
        }
        // Reject duplicate names. Each signed header is copied into the canonical request, so a
        // large header that is listed many times would use a lot of memory.
        names.sort_unstable();
        if names.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err(incomplete("A signed header is named more than once."));
        }
        // Split from the right, because the credential scope always has four parts, while the
        // access key id before it may contain slashes.
        let mut parts = self.credential.rsplitn(5, '/');
        let scope = (
            parts.next(),
            parts.next(),
            parts.next(),
            parts.next(),
            parts.next(),
        );
        let (Some(TERMINATOR), Some(service), Some(region), Some(date), Some(access_key_id)) =
            scope
        else {
            return Err(incomplete(format!(
                "Credential must have exactly 5 slash-delimited elements, e.g. \
                 keyid/date/region/service/term, got '{}'.",
                self.credential
            )));
        };
        Ok(UnverifiedSignature {
            access_key_id: access_key_id.to_owned(),
            date: date.to_owned(),
            region: region.to_owned(),
            service: service.to_owned(),
            signed_headers,
            signature: self.signature.to_owned(),
            time: self.time.0,
            time_text: self.time.1.into_owned(),
            session_token,
            expires,
        })
    }
}
