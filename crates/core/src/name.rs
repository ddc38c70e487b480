//! Parsing and formatting of function names, qualifiers and ARNs as they appear in requests.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::error::{Error, ErrorCode};
use crate::ids::{AccountId, IdError, Version, string_conversions};

/// Name of a function: 1 to 64 letters, digits, `-` and `_`, unique in its account. The function
/// that runs a revision of a web function is named `NAME.REVISION`. No request can name it.
#[derive(
    Clone,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    derive_more::Display,
    derive_more::Debug,
)]
#[serde(try_from = "String", into = "String")]
#[display("{_0}")]
#[debug("{_0}")]
pub struct FunctionName(std::sync::Arc<str>);

impl FunctionName {
    /// Returns the name's text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the name of the web function, if this function runs one of its revisions.
    pub fn web_function(&self) -> Option<&str> {
        self.0.split_once('.').map(|(name, _)| name)
    }
}

fn is_name(text: &str) -> bool {
    (1..=64).contains(&text.len())
        && text
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
}

impl FromStr for FunctionName {
    type Err = IdError;
    fn from_str(s: &str) -> Result<Self, IdError> {
        if s.splitn(2, '.').all(is_name) {
            Ok(Self(s.into()))
        } else {
            Err(IdError::function_name(s))
        }
    }
}

string_conversions!(FunctionName);

/// The version or alias in a function's name.
#[derive(
    Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display,
)]
#[serde(try_from = "String", into = "String")]
pub enum Qualifier {
    /// `$LATEST` or a number.
    Version(Version),
    Alias(String),
}

impl FromStr for Qualifier {
    type Err = IdError;
    fn from_str(s: &str) -> Result<Self, IdError> {
        // Harmless: a text that is no version is checked as an alias below.
        if let Ok(version) = s.parse() {
            return Ok(Self::Version(version));
        }
        let alias = (1..=128).contains(&s.len())
            && s.bytes()
                .all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_');
        if alias {
            Ok(Self::Alias(s.to_owned()))
        } else {
            Err(IdError::qualifier(s))
        }
    }
}

string_conversions!(Qualifier);

/// The region and account that short names are relative to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameScope {
    /// The region this cluster serves.
    pub region: String,
    /// The caller's account.
    pub account: AccountId,
}

/// A function named in a request, resolved against a [`NameScope`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FunctionRef {
    /// The owner.
    pub account: AccountId,
    pub name: FunctionName,
    /// The qualifier, if the request has one.
    pub qualifier: Option<Qualifier>,
}

impl FunctionRef {
    /// Resolves a name, partial ARN or full ARN (each with an optional `:qualifier`) and the
    /// separate `Qualifier` parameter. The text must already have been validated against the
    /// pattern in the Lambda API model.
    pub fn resolve(text: &str, qualifier: Option<&str>, scope: &NameScope) -> Result<Self, Error> {
        let invalid = || {
            Error::invalid(format!(
                "1 validation error detected: Value '{text}' at 'functionName' failed to satisfy constraint: Member must be a function name, a partial ARN or an ARN"
            ))
        };
        let parts: Vec<&str> = text.split(':').collect();
        let (region, account, rest) = locate(&parts);
        if let Some(region) = region.filter(|region| *region != scope.region) {
            return Err(Error::new(
                ErrorCode::NotFound,
                format!(
                    "Functions from '{region}' are not reachable in this region ('{}')",
                    scope.region
                ),
            ));
        }
        let account = match account {
            Some(account) => account.parse().map_err(|_| invalid())?,
            None => scope.account.clone(),
        };
        let (name, inner) = match rest {
            [name] => (*name, None),
            [name, inner] => (*name, Some(*inner)),
            _ => return Err(invalid()),
        };
        let qualifier = match (inner, qualifier) {
            (Some(a), Some(b)) if a != b => {
                return Err(Error::invalid(
                    "The derived qualifier from the function name does not match the specified qualifier.",
                ));
            }
            (a, b) => a.or(b),
        };
        // The Lambda API model's pattern allows some names and qualifiers that no function can
        // have: longer than 64 characters, or with a dot.
        let unusual = |part: &str| {
            let known = |b: u8| b.is_ascii_alphanumeric() || b"-_.$".contains(&b);
            if part.is_empty() || !part.bytes().all(known) {
                return invalid();
            }
            let arn = format!("arn:aws:lambda:{}:{account}:function:{name}", scope.region);
            let qualifier = qualifier.map(|q| format!(":{q}")).unwrap_or_default();
            Error::new(
                ErrorCode::NotFound,
                format!("Function not found: {arn}{qualifier}"),
            )
        };
        if !is_name(name) {
            return Err(unusual(name));
        }
        Ok(Self {
            name: name.parse().map_err(|_| unusual(name))?,
            qualifier: qualifier
                .map(|q| q.parse().map_err(|_| unusual(q)))
                .transpose()?,
            account,
        })
    }

    /// Returns the ARN, with the qualifier of the request.
    pub fn arn(&self, region: &str) -> String {
        let base = function_arn(region, &self.account, &self.name);
        match &self.qualifier {
            Some(qualifier) => format!("{base}:{qualifier}"),
            None => base,
        }
    }
}

/// Splits the colon-separated parts of a function reference into region, account and the rest.
/// Every part before the function name may be omitted, as in the Lambda API model's pattern.
fn locate<'a, 'b>(parts: &'b [&'a str]) -> (Option<&'a str>, Option<&'a str>, &'b [&'a str]) {
    let is_account = |part: &str| part.len() == 12 && part.bytes().all(|b| b.is_ascii_digit());
    let mut rest = match parts {
        ["arn", _, "lambda", rest @ ..] => rest,
        all => all,
    };
    let mut region = None;
    // Treat the first part as a region only if an account id follows it. Otherwise the name in
    // `name:qualifier` would be mistaken for a region.
    if let [first, account, _, ..] = rest
        && is_account(account)
    {
        region = Some(*first);
        rest = &rest[1..];
    }
    let mut account = None;
    if let [first, _, ..] = rest
        && is_account(first)
    {
        account = Some(*first);
        rest = &rest[1..];
    }
    if let ["function", _, ..] = rest {
        rest = &rest[1..];
    }
    (region, account, rest)
}

/// Returns the ARN of a function without a qualifier.
pub fn function_arn(region: &str, account: &AccountId, name: &FunctionName) -> String {
    format!("arn:aws:lambda:{region}:{account}:function:{name}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scope() -> NameScope {
        NameScope {
            region: "us-east-1".into(),
            account: "123456789012".parse().unwrap(),
        }
    }

    #[test]
    fn every_form_of_a_function_name_resolves() {
        let own = "123456789012";
        for (text, account, qualifier) in [
            ("f", own, None),
            ("f:7", own, Some("7")),
            ("f:$LATEST", own, Some("$LATEST")),
            ("function:f", own, None),
            ("210987654321:function:f", "210987654321", None),
            ("210987654321:function:f:live", "210987654321", Some("live")),
            (
                "arn:aws:lambda:us-east-1:210987654321:function:f",
                "210987654321",
                None,
            ),
            (
                "arn:aws:lambda:us-east-1:210987654321:function:f:1",
                "210987654321",
                Some("1"),
            ),
        ] {
            let got = FunctionRef::resolve(text, None, &scope()).unwrap();
            assert_eq!(got.account.as_str(), account, "{text}");
            assert_eq!(got.name.as_str(), "f", "{text}");
            assert_eq!(
                got.qualifier.map(|q| q.to_string()).as_deref(),
                qualifier,
                "{text}"
            );
        }
    }

    #[test]
    fn qualifiers_in_both_places_must_agree() {
        assert!(FunctionRef::resolve("f:1", Some("1"), &scope()).is_ok());
        let error = FunctionRef::resolve("f:1", Some("2"), &scope()).unwrap_err();
        assert_eq!(
            error.message,
            "The derived qualifier from the function name does not match the specified qualifier."
        );
    }

    #[test]
    fn parts_in_front_of_the_name_may_be_left_out() {
        for (text, account, name, qualifier) in [
            ("function", "123456789012", "function", None),
            ("210987654321:f", "210987654321", "f", None),
            ("us-east-1:210987654321:f", "210987654321", "f", None),
            (
                "us-east-1:210987654321:function:f:1",
                "210987654321",
                "f",
                Some("1"),
            ),
            ("arn:aws:lambda:f:live", "123456789012", "f", Some("live")),
        ] {
            let got = FunctionRef::resolve(text, None, &scope()).unwrap();
            assert_eq!(
                (got.account.as_str(), got.name.as_str()),
                (account, name),
                "{text}"
            );
            let shown = got.qualifier.map(|q| q.to_string());
            assert_eq!(shown.as_deref(), qualifier, "{text}");
        }
    }

    #[test]
    fn names_that_no_function_can_have_are_not_found() {
        let long = "x".repeat(65);
        for name in ["a.b", long.as_str(), "f:$LATEST.OTHER", "f:a$b"] {
            let error = FunctionRef::resolve(name, None, &scope()).unwrap_err();
            assert_eq!(error.code, ErrorCode::NotFound, "{name}");
            assert_eq!(
                error.message,
                format!(
                    "Function not found: arn:aws:lambda:us-east-1:123456789012:function:{name}"
                )
            );
        }
        for name in ["a b", "", "a:b:c", "arn:aws:s3:::b"] {
            let error = FunctionRef::resolve(name, None, &scope()).unwrap_err();
            assert_eq!(error.code, ErrorCode::InvalidParameterValue, "{name}");
        }
    }

    #[test]
    fn another_region_is_not_reachable() {
        let error = FunctionRef::resolve(
            "arn:aws:lambda:eu-west-1:123456789012:function:f",
            None,
            &scope(),
        )
        .unwrap_err();
        assert_eq!(
            error.message,
            "Functions from 'eu-west-1' are not reachable in this region ('us-east-1')"
        );
    }
}
