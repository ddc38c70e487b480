//! OpenID Connect issuers that all customers of a service share. A trust policy that does not name a
//! customer lets all of them assume the role. Source:
//! <https://docs.aws.amazon.com/IAM/latest/UserGuide/id_roles_providers_oidc_secure-by-default.html>

use super::condition::Operator;
use super::{Effect, Pattern, PolicyValues, Principal, Statement, matches_element};

const ACTION: &str = "sts:assumerolewithwebidentity";

/// The issuers whose claim `sub` names the customer.
const BY_SUBJECT: [&str; 12] = [
    "agent.buildkite.com",
    "app.terraform.io",
    "gitlab.com",
    "oidc-configuration.audit-log.githubusercontent.com",
    "oidc.codefresh.io",
    "oidc.op1.openshiftapps.com/2f785sojlpb85i7402pk3qogugim5nfb",
    "proidc.upbound.io",
    "scalr.io",
    "studio.datachain.ai/api",
    "token.actions.githubusercontent.com",
    "tokens.cloud.shisho.dev",
    "vstoken.actions.githubusercontent.com",
];

/// The issuers whose claim `aud` names the customer.
const BY_AUDIENCE: [&str; 4] = [
    "api.pulumi.com/oidc",
    "cognito-identity.amazonaws.com",
    "oidc.vercel.com",
    "sandboxes.cloud",
];

/// The issuer of Microsoft Sentinel, which names the customer in the session's name.
const BY_SESSION_NAME: &str = "sts.windows.net/33e01921-4d64-4f8c-a055-5bdaffd5e33d";

/// Checks that a statement of a trust policy names a customer of each shared issuer that it allows.
pub(super) fn check(statement: &Statement) -> Result<(), String> {
    let Some(Principal::Named(kinds)) = &statement.principal else {
        return Ok(());
    };
    let (actions, others) = (statement.action.as_ref(), statement.not_action.as_ref());
    let is_action = |action: &str| Pattern::for_action(action).matches(ACTION);
    if statement.effect == Effect::Deny || !matches_element(actions, others, is_action) {
        return Ok(());
    }
    for principal in kinds
        .get("Federated")
        .into_iter()
        .flat_map(PolicyValues::iter)
    {
        if let Some(key) = customer_key(principal)
            && !restricts(statement, &key)
        {
            return Err(format!(
                "Trust policy with trusted principal {principal} must evaluate, using StringEquals, StringLike or \
                 StringEqualsIgnoreCase, {key} which is not scoped to all. Each value must name your \
                 organization before any wildcard."
            ));
        }
    }
    Ok(())
}

/// Returns the condition key that names the customer, if a principal is a shared issuer.
fn customer_key(principal: &str) -> Option<String> {
    let after_arn = principal.split_once(":oidc-provider/");
    let provider = after_arn.map_or(principal, |(_, provider)| provider);
    let issuer = provider.trim_end_matches('/').to_ascii_lowercase();
    if BY_SUBJECT.contains(&issuer.as_str()) {
        Some(format!("{provider}:sub"))
    } else if BY_AUDIENCE.contains(&issuer.as_str()) {
        Some(format!("{provider}:aud"))
    } else {
        (issuer == BY_SESSION_NAME).then(|| "sts:RoleSessionName".to_owned())
    }
}

/// Whether a statement has a condition that limits a key to certain customers.
fn restricts(statement: &Statement, key: &str) -> bool {
    statement.condition.iter().any(|(operator, keys)| {
        Operator::of(operator).is_some_and(Operator::is_text_match)
            && keys.iter().any(|(name, values)| {
                name.eq_ignore_ascii_case(key) && values.iter().all(names_customer)
            })
    })
}

/// Whether a value names a customer before its first wildcard or variable. The first part of a claim,
/// such as `repo:` or `https://host/`, is the same for all customers.
fn names_customer(value: &str) -> bool {
    let Some((fixed, _)) = value.split_once(['*', '?', '$']) else {
        return true;
    };
    let parts = match fixed.split_once("://") {
        Some((_, url)) => url.split_once('/'),
        None => fixed.split_once(':'),
    };
    parts.is_some_and(|(_, customer)| customer.contains(char::is_alphanumeric))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::policy::Policy;

    const GITHUB: &str = "token.actions.githubusercontent.com";

    fn statement(provider: &str, condition: &Value) -> Value {
        json!({
            "Effect": "Allow",
            "Action": "sts:AssumeRoleWithWebIdentity",
            "Principal": {"Federated": format!("arn:aws:iam::123456789012:oidc-provider/{provider}")},
            "Condition": condition,
        })
    }

    fn is_accepted(statements: &[Value]) -> bool {
        let policy = json!({"Version": "2012-10-17", "Statement": statements});
        Policy::parse_new_trust(&policy.to_string()).is_ok()
    }

    #[test]
    fn a_condition_must_limit_the_subject_to_a_customer() {
        for (operator, claim, values, expected) in [
            ("StringEquals", "sub", json!("repo:o/r:ref:main"), true),
            ("StringLike", "SUB", json!("repo:o/*"), true),
            ("ForAllValues:StringLike", "sub", json!("repo:o/*"), true),
            ("StringEquals", "aud", json!("sts.amazonaws.com"), false),
            ("StringLike", "sub", json!("*"), false),
            ("StringLike", "sub", json!("?*"), false),
            ("StringLike", "sub", json!("repo:*/r:*"), false),
            ("StringLike", "sub", json!("https://github.com/*"), false),
            ("StringLike", "sub", json!(["repo:o/*", "repo*"]), false),
            (
                "StringEquals",
                "sub",
                json!(format!("${{{GITHUB}:sub}}")),
                false,
            ),
            ("StringNotEquals", "sub", json!("repo:o/r"), false),
            ("Null", "sub", json!("false"), false),
        ] {
            let key = format!("{GITHUB}:{claim}");
            let condition = json!({operator: {key: values}});
            let found = is_accepted(&[statement(GITHUB, &condition)]);
            assert_eq!(found, expected, "{condition}");
        }
    }

    #[test]
    fn each_statement_that_allows_a_shared_issuer_needs_the_condition() {
        let open = |provider: &str| statement(provider, &json!({}));
        for provider in [GITHUB, "GitLab.com/", "oidc.vercel.com"] {
            assert!(!is_accepted(&[open(provider)]), "{provider}");
        }
        assert!(is_accepted(&[open("gitlab.example.com")]));
        let condition = json!({"StringLike": {"gitlab.com:sub": "project_path:o/*"}});
        let limited = statement("gitlab.com", &condition);
        assert!(is_accepted(std::slice::from_ref(&limited)));
        assert!(!is_accepted(&[limited, open("gitlab.com")]));
        for (member, value, expected) in [
            ("Effect", "Deny", true),
            ("Action", "sts:TagSession", true),
            ("Action", "sts:*", false),
        ] {
            let mut changed = open(GITHUB);
            changed[member] = value.into();
            assert_eq!(is_accepted(&[changed]), expected, "{value}");
        }
    }
}
