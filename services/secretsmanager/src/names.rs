//! Names and ARNs of secrets: `arn:aws:secretsmanager:REGION:ACCOUNT:secret:NAME-SUFFIX`. The
//! suffix has six random characters, so that a recreated secret has a different ARN.

use hearth_core::Arn;
use hearth_kit::{Context, Error};

use crate::errors::no_such_secret;
use crate::model::codes;
use crate::random;

const SUFFIX_CHARS: usize = 6;

/// The placeholder for the ARN suffix of a secret that is known only by its name. The wildcards `*`
/// and `?` in a policy's resource match these characters.
const ANY_SUFFIX: &str = "??????";

/// Returns the ARN prefix of all secrets of the caller's account.
pub(crate) fn prefix(cx: &Context) -> String {
    cx.arn("secretsmanager", "secret:")
}

/// Returns the context for the documents of the account that a `SecretId` names.
pub(crate) fn owner_context(cx: &Context, secret_id: &str) -> Context {
    match Arn::parse(secret_id).and_then(|arn| arn.owner()) {
        Some(owner) if owner != *cx.account() => cx.in_account(&owner),
        Some(_) | None => cx.clone(),
    }
}

pub(crate) fn arn(cx: &Context, name: &str, suffix: &str) -> String {
    format!("{}{name}-{suffix}", prefix(cx))
}

/// Generates a random suffix for a new secret.
pub(crate) fn new_suffix(cx: &Context) -> String {
    const CHARS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";
    let mut below = random::below(cx);
    let char = |_| char::from(CHARS[below(CHARS.len())]);
    (0..SUFFIX_CHARS).map(char).collect()
}

/// Checks the name of a secret.
///
/// # Errors
/// The name has a character that AWS does not allow.
pub(crate) fn check(name: &str) -> Result<(), Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/_+=.@-".contains(&byte);
    // Secrets of EventBridge connections have the prefix `events!`, which is allowed although `!`
    // is otherwise invalid.
    let unprefixed = name.strip_prefix("events!").unwrap_or(name);
    if !unprefixed.is_empty() && unprefixed.bytes().all(is_allowed) {
        return Ok(());
    }
    let text = "Invalid name. Must be a valid name containing alphanumeric characters, or any of the following: \
                -/_+=.@!";
    Err(Error::new(codes::VALIDATION, text))
}

/// The secret that a request refers to.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SecretRef<'a> {
    pub(crate) name: &'a str,
    /// The suffix that the secret must have, if the request has a complete ARN.
    pub(crate) suffix: Option<&'a str>,
}

/// Parses a `SecretId`: a name, an ARN, or an ARN without its suffix. As on AWS, an ARN that ends
/// with a hyphen and six letters or digits is always a complete one.
///
/// # Errors
/// The name is invalid, or the ARN belongs to another account, region or service.
pub(crate) fn parse<'a>(prefix: &str, secret_id: &'a str) -> Result<SecretRef<'a>, Error> {
    if !secret_id.starts_with("arn:") {
        check(secret_id)?;
        return Ok(SecretRef {
            name: secret_id,
            suffix: None,
        });
    }
    let rest = secret_id.strip_prefix(prefix).ok_or_else(no_such_secret)?;
    let is_suffix = |suffix: &str| {
        suffix.len() == SUFFIX_CHARS && suffix.bytes().all(|byte| byte.is_ascii_alphanumeric())
    };
    let (name, suffix) = match rest.rsplit_once('-') {
        Some((name, suffix)) if is_suffix(suffix) => (name, Some(suffix)),
        _ => (rest, None),
    };
    Ok(SecretRef { name, suffix })
}

/// Returns the ARN that policies are evaluated against for a secret that does not exist.
pub(crate) fn missing_arn(cx: &Context, id: &str) -> String {
    match parse(&prefix(cx), id) {
        Ok(SecretRef { name, suffix: None }) => arn(cx, name, ANY_SUFFIX),
        // An ARN of another account stays as it is, so that only a policy for that account matches.
        // Harmless: this only selects the ARN to authorize. The handler rejects an invalid id.
        Ok(_) | Err(_) => id.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREFIX: &str = "arn:aws:secretsmanager:us-east-1:123456789012:secret:";

    #[test]
    fn a_secret_is_named_in_three_ways() {
        let sought = |name, suffix| Some(SecretRef { name, suffix });
        let arn = |rest: &str| format!("{PREFIX}{rest}");
        for (id, expected) in [
            ("a/b".to_owned(), sought("a/b", None)),
            ("a-a1b2c3".to_owned(), sought("a-a1b2c3", None)),
            (arn("a/b-a1b2c3"), sought("a/b", Some("a1b2c3"))),
            (arn("a/b"), sought("a/b", None)),
            (arn("a-b"), sought("a-b", None)),
            (arn("a-a1b2c3-"), sought("a-a1b2c3-", None)),
            ("a b".to_owned(), None),
            ("a:b".to_owned(), None),
            (String::new(), None),
            (
                "arn:aws:secretsmanager:us-east-1:000000000000:secret:a".to_owned(),
                None,
            ),
        ] {
            assert_eq!(parse(PREFIX, &id).ok(), expected, "{id}");
        }
    }
}
