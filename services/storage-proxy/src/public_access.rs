//! The settings of S3 Block Public Access that concern bucket policies. Only the gateway evaluates
//! policies, so it enforces these settings for every server. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/userguide/access-control-block-public-access.html>

use std::net::IpAddr;

use hearth_aws_protocol::ApiError;
use hearth_core::policy::{Effect, Policy, Principal, Statement};
use hearth_kit::Context;

use super::lookup;
use super::xml::Element;
use crate::ProxyHost;

/// The setting that rejects a new public policy.
pub(crate) const BLOCK_POLICY: &str = "BlockPublicPolicy";
/// The setting that blocks other accounts from a bucket with a public policy.
pub(super) const RESTRICT_BUCKET: &str = "RestrictPublicBuckets";

/// The condition keys that restrict a statement enough that it is not public, even if it applies to
/// all principals.
const FIXING_KEYS: &str = "aws:principalaccount aws:principalarn aws:principalorgid \
    aws:sourceaccount aws:sourcearn aws:sourceip aws:sourceowner aws:sourcevpc aws:sourcevpce \
    aws:userid s3:dataaccesspointaccount s3:dataaccesspointarn";
const FIXING_OPERATORS: &str =
    "ArnEquals ArnLike IpAddress StringEquals StringEqualsIgnoreCase StringLike";

/// Whether the value of a condition is not fixed: it has a wildcard or a variable, matches anonymous
/// clients, or is a range of IP addresses wider than /8 (IPv4) or /32 (IPv6).
fn is_open(value: &str) -> bool {
    let is_wide = value.split_once('/').is_some_and(|(address, bits)| {
        match (address.parse(), bits.parse::<u8>()) {
            (Ok(IpAddr::V4(_)), Ok(bits)) => bits < 8,
            (Ok(IpAddr::V6(_)), Ok(bits)) => bits < 32,
            _ => false,
        }
    });
    is_wide || value.contains(['*', '?', '$']) || value.eq_ignore_ascii_case("anonymous")
}

pub(super) fn is_public(statement: &Statement) -> bool {
    let is_for_all = match &statement.principal {
        Some(Principal::Named(kinds)) => kinds.values().any(|all| all.iter().any(|one| one == "*")),
        // A statement without `Principal` has `NotPrincipal`.
        Some(Principal::Everybody(_)) | None => true,
    };
    let conditions = statement.condition.iter();
    let mut keys = conditions
        .filter(|(operator, _)| FIXING_OPERATORS.split(' ').any(|one| one == *operator))
        .flat_map(|(_, keys)| keys);
    let is_fixed = keys.any(|(key, values)| {
        let mut fixing = FIXING_KEYS.split(' ');
        fixing.any(|one| one.eq_ignore_ascii_case(key)) && !values.iter().any(is_open)
    });
    statement.effect == Effect::Allow && is_for_all && !is_fixed
}

/// Returns the document of `GetBucketPolicyStatus`. `cx` is in the account of the bucket's owner.
pub(crate) async fn status(cx: &Context, bucket: &str) -> Result<String, ApiError> {
    let policy = hearth_s3events::policy_of(cx, bucket).await?;
    let is_public = policy.is_some_and(|policy| policy.statement.iter().any(is_public));
    Ok(format!(
        "<PolicyStatus><IsPublic>{is_public}</IsPublic></PolicyStatus>"
    ))
}

/// Denies a request if the bucket policy is public and the given Block Public Access setting is
/// enabled for the bucket.
pub(crate) async fn check(
    app: &dyn ProxyHost,
    bucket: &str,
    policy: &Policy,
    setting: &str,
) -> Result<(), ApiError> {
    if !policy.statement.iter().any(is_public) {
        return Ok(());
    }
    let settings = lookup::s3_document(app, &format!("/{bucket}?publicAccessBlock")).await?;
    if is_enabled(settings, setting)? {
        return Err(ApiError::access_denied(format!(
            "Public policies are blocked by the {setting} block public access setting."
        )));
    }
    Ok(())
}

/// Whether a setting is enabled. `settings` is `None` if the server did not return them.
pub(crate) fn is_enabled(settings: Option<Element>, setting: &str) -> Result<bool, ApiError> {
    let unreadable = || lookup::unreadable(hearth_aws_client::Service::S3);
    let settings = settings.ok_or_else(unreadable)?;
    let value = settings.member(setting).map_err(|_| unreadable())?;
    Ok(value.is_some_and(|value| value.trim().eq_ignore_ascii_case("true")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fixed_values_restrict_a_public_statement() {
        for value in [
            "*",
            "a*",
            "anonymou?",
            "Anonymous",
            "${x}",
            "0.0.0.0/1",
            "::/16",
        ] {
            assert!(is_open(value), "{value}");
        }
        for value in [
            "10.0.0.0/8",
            "2001:db8::/32",
            "arn:aws:iam::1:role/1",
            "vpc-1",
        ] {
            assert!(!is_open(value), "{value}");
        }
    }

    #[test]
    fn unreadable_settings_are_an_error() {
        let check = |xml: &str| is_enabled(Some(Element::parse(xml.as_bytes()).unwrap()), "B");
        assert!(check("<a><B>true</B></a>").unwrap());
        assert!(!check("<a></a>").unwrap());
        check("<a><B>false</B><B>true</B></a>").unwrap_err();
        is_enabled(None, "B").unwrap_err();
    }
}
