//! The claims in a function's identity token. They are the claims of OpenID Connect Core, section
//! 2, and those that AWS STS puts into its own tokens. Some claims are at the top level because
//! many services cannot match nested claims. Hearth's nodes sign the tokens. Source:
//! <https://docs.aws.amazon.com/IAM/latest/UserGuide/id_roles_providers_outbound_token_claims.html>

use serde::Serialize;

use super::IamEntity;
use crate::ids::{AccountId, UnixMs};
use crate::name::{FunctionName, function_arn};

/// The default audience of a token. Kubernetes pods use the same audience to authenticate with AWS.
pub const DEFAULT_AUDIENCE: &str = "sts.amazonaws.com";

/// The parameters of a token that all functions of a cluster share.
#[derive(Clone, Copy, Debug)]
pub struct TokenParameters<'a> {
    /// The cluster's issuer URL, where external services find the keys that verify its tokens.
    pub issuer: &'a str,
    pub audiences: &'a [String],
    /// The cluster's region.
    pub region: &'a str,
}

/// The claims of one token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Claims {
    iss: String,
    /// The role's ARN, as in AWS's tokens.
    sub: String,
    aud: Audience,
    /// Time of issue, seconds since 1970. `exp` has the same unit.
    iat: u64,
    exp: u64,
    jti: String,
    account: String,
    role: String,
    function: String,
    #[serde(rename = "https://sts.amazonaws.com/")]
    aws: AwsClaims,
}

/// The `aud` claim. "In the special case when the JWT has one audience, the aud value MAY be a
/// single string" (RFC 7519). All services can read that form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
enum Audience {
    One(String),
    Several(Vec<String>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct AwsClaims {
    aws_account: String,
    source_region: String,
    lambda_source_function_arn: String,
}

impl Claims {
    /// Returns the claims of a token for a function and its execution role. `id` identifies the
    /// token and must not be reused.
    pub fn for_function(
        parameters: TokenParameters<'_>,
        account: &AccountId,
        function: &FunctionName,
        role: &IamEntity,
        id: String,
        from: UnixMs,
        until: UnixMs,
    ) -> Self {
        let aud = match parameters.audiences {
            [one] => Audience::One(one.clone()),
            several => Audience::Several(several.to_vec()),
        };
        Self {
            iss: parameters.issuer.to_owned(),
            sub: role.arn(account),
            aud,
            iat: from.0 / 1_000,
            exp: until.0 / 1_000,
            jti: id,
            account: account.to_string(),
            role: role.name.clone(),
            function: function.to_string(),
            aws: AwsClaims {
                aws_account: account.to_string(),
                source_region: parameters.region.to_owned(),
                lambda_source_function_arn: function_arn(parameters.region, account, function),
            },
        }
    }
}

/// Returns what is wrong with an issuer, if any. The issuer is "a case-sensitive URL using the
/// https scheme that contains scheme, host, and optionally, port number and path components and no
/// query or fragment components". HTTP is allowed: the URL may be that of a proxy, or be used by no
/// other service.
pub fn issuer_error(issuer: &str) -> Option<&'static str> {
    let rest = issuer.strip_prefix("https://");
    let Some(rest) = rest.or_else(|| issuer.strip_prefix("http://")) else {
        return Some("must begin with https:// or http://");
    };
    if rest.is_empty() || rest.starts_with('/') {
        return Some("must name a host");
    }
    let is_plain = |c: char| c.is_ascii_graphic() && !matches!(c, '?' | '#' | '"' | '\\');
    if !rest.chars().all(is_plain) {
        return Some("must be an address without query, fragment and spaces");
    }
    // Reject a trailing slash, because some services keep it when they compare issuers and others
    // remove it.
    rest.ends_with('/').then_some("must not end with a slash")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;
    use crate::iam::{IamKind, IdentityPermissions};

    #[test]
    fn a_token_names_role_function_and_account_to_its_audience() {
        let role = IamEntity {
            name: "r".into(),
            path: "/p/".into(),
            id: "AROA".into(),
            created: UnixMs(1),
            description: String::new(),
            tags: BTreeMap::new(),
            kind: IamKind::Role {
                trust: String::new(),
                max_session_s: 3_600,
                rights: IdentityPermissions::default(),
            },
        };
        let account = "123456789012".parse().unwrap();
        let function = "f".parse().unwrap();
        let claims = |audiences: &[&str]| {
            let audiences: Vec<String> = audiences.iter().map(|one| (*one).to_owned()).collect();
            let parameters = TokenParameters {
                issuer: "https://h",
                audiences: &audiences,
                region: "us-east-1",
            };
            serde_json::to_value(Claims::for_function(
                parameters,
                &account,
                &function,
                &role,
                "x".into(),
                UnixMs(1_999),
                UnixMs(9_001),
            ))
            .unwrap()
        };
        let expected = json!({
            "iss": "https://h", "sub": "arn:aws:iam::123456789012:role/p/r", "aud": "a", "iat": 1, "exp": 9, "jti": "x",
            "account": "123456789012", "role": "r", "function": "f",
            "https://sts.amazonaws.com/": {
                "aws_account": "123456789012", "source_region": "us-east-1",
                "lambda_source_function_arn": "arn:aws:lambda:us-east-1:123456789012:function:f",
            },
        });
        assert_eq!(claims(&["a"]), expected);
        assert_eq!(claims(&["a", "b"])["aud"], json!(["a", "b"]));
    }

    #[test]
    fn an_issuer_is_an_address_that_all_write_alike() {
        for good in ["https://h", "http://127.0.0.1:9100", "https://h/a/b"] {
            assert_eq!(issuer_error(good), None, "{good}");
        }
        for bad in [
            "",
            "h",
            "ftp://h",
            "https://",
            "https:///a",
            "https://h/",
            "https://h?a",
            "https://h#a",
            "https://a b",
        ] {
            assert!(issuer_error(bad).is_some(), "{bad}");
        }
    }
}
