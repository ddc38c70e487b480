//! The permission to call a function through its URL. "Your function's resource-based policy is
//! always in effect and must grant public access before your function URL can receive requests":
//! this also holds for the auth type `NONE`. `hearth_gateway::auth` finds the signer. Source:
//! <https://docs.aws.amazon.com/lambda/latest/dg/urls-auth.html>

use hearth_core::attached::UrlAuth;
use hearth_core::error::{Error, ErrorCode};
use hearth_core::policy::Request;
use hearth_kit::authority::{self, AccessRequest, ConditionContext};
use hearth_kit::{Caller, Directory, RequestSource};
use hearth_routing::FunctionUrlEntry;

const CALL_URL: &str = "lambda:InvokeFunctionUrl";
const INVOKE: &str = "lambda:InvokeFunction";
/// The principal of an unsigned request in the evaluation of policies. It belongs to no account, so
/// only the principal `*` matches it.
const ANONYMOUS: &str = "arn:aws:iam::anonymous:anonymous";

/// The inputs for authorizing a call to a function URL, other than the URL and the caller.
#[derive(Clone, Copy, Debug)]
pub struct AuthorizationInputs<'a> {
    pub region: &'a str,
    /// Whether a call needs both permissions: "new function URLs will require both
    /// `lambda:InvokeFunctionUrl` and `lambda:InvokeFunction` permissions".
    pub both: bool,
    pub directory: &'a Directory,
    pub source: RequestSource,
    pub unix_ms: u64,
}

/// Whether the caller may call the URL. `caller` is `None` for an unsigned request. An error means
/// that the decision is not known yet.
pub fn may_call(
    url: &FunctionUrlEntry,
    caller: Option<&Caller>,
    rules: &AuthorizationInputs<'_>,
) -> Result<bool, Error> {
    let (auth, caller) = match (url.config.auth, caller) {
        (UrlAuth::None, _) => ("NONE", None),
        (UrlAuth::AwsIam, Some(caller)) => ("AWS_IAM", Some(caller)),
        (UrlAuth::AwsIam, None) => return Ok(false),
    };
    let mut condition_keys = ConditionContext::default();
    condition_keys.add("lambda:functionurlauthtype", auth);
    condition_keys.add("lambda:invokedviafunctionurl", "true");
    condition_keys.add("lambda:functionarn", url.function.arn(rules.region));
    condition_keys.declare("lambda:eventsourcetoken");
    condition_keys.add_resource_tags("lambda", url.record.tags());
    let context = condition_keys.context();
    let may = |action: &str| {
        let resource = url.function.arn(rules.region);
        let Some(caller) = caller else {
            return Ok(allows_anonymous(url, action, &resource, &context, rules));
        };
        let access = AccessRequest {
            action,
            resource: &resource,
            policy: url.record.policy(url.function.qualifier.as_ref()),
            is_own: caller.account == url.function.account,
            context: &context,
            region: rules.region,
            unix_ms: rules.unix_ms,
        };
        // For the root user of another account, only the function's resource policy decides.
        if caller.is_root() && !access.is_own {
            return Ok(authority::resource_policy_allows(
                rules.directory,
                caller,
                &access,
            ));
        }
        match authority::check(rules.directory, caller, &access) {
            Ok(()) => Ok(true),
            Err(error) if error.code == ErrorCode::AccessDenied => Ok(false),
            Err(error) => Err(error),
        }
    };
    Ok(may(CALL_URL)? && (!rules.both || may(INVOKE)?))
}

/// Whether the function's policy allows the action to an unsigned request.
fn allows_anonymous(
    url: &FunctionUrlEntry,
    action: &str,
    resource: &str,
    context: &[(&str, &str)],
    rules: &AuthorizationInputs<'_>,
) -> bool {
    let condition_keys =
        ConditionContext::for_any_request(Some(rules.source), rules.region, rules.unix_ms);
    let mut all = condition_keys.context();
    all.extend_from_slice(context);
    let request = Request {
        callers: &[ANONYMOUS],
        action,
        resource,
        context: &all,
    };
    url.record.allows(url.function.qualifier.as_ref(), &request)
}

#[cfg(test)]
mod tests {
    use hearth_core::attached::{InvokeMode, LATEST, UrlConfig};
    use hearth_core::ids::UnixMs;
    use hearth_core::policy::{Permission, Policy};
    use hearth_kit::{Identity, InMemoryPlatform};
    use hearth_routing::Catalog;

    use super::*;

    const REGION: &str = "us-east-1";

    fn may(url: &FunctionUrlEntry, caller: Option<&Caller>, both: bool) -> bool {
        let rules = AuthorizationInputs {
            region: REGION,
            both,
            directory: &InMemoryPlatform::directory(&"000000000000".parse().unwrap(), []),
            source: hearth_kit::RequestSource {
                ip: [192, 0, 2, 1].into(),
                tls_version: None,
            },
            unix_ms: 0,
        };
        may_call(url, caller, &rules).unwrap()
    }

    /// Returns a URL of `f` with a policy of these statements. Each has an action, a principal, an
    /// auth type, and the condition on calls through a URL.
    fn url(auth: UrlAuth, fields: &[(&str, &str, Option<&str>, Option<bool>)]) -> FunctionUrlEntry {
        let arn = crate::testing::function("f", 1).arn_named(None, REGION);
        let statements = fields.iter().enumerate().map(|(n, fields)| {
            let (action, principal, url_auth_type, invoked_via_url) = *fields;
            let permission = Permission {
                statement_id: n.to_string(),
                action: action.into(),
                principal: principal.into(),
                url_auth_type: url_auth_type.map(str::to_owned),
                invoked_via_url,
                ..Permission::default()
            };
            permission.statement(arn.clone()).unwrap()
        });
        url_with(auth, Policy::from_statements(statements.collect()))
    }

    fn url_with(auth: UrlAuth, policy: Policy) -> FunctionUrlEntry {
        let mut function = crate::testing::function("f", 1);
        function.attached.policies.insert(LATEST, policy);
        let config = UrlConfig {
            id: "a".into(),
            auth,
            cors: None,
            mode: InvokeMode::Buffered,
            created: UnixMs(0),
            last_modified: UnixMs(0),
        };
        function.attached.urls.insert(LATEST, config);
        let catalog = Catalog::new(REGION.into());
        catalog.merge([&function]);
        catalog.url("a").unwrap()
    }

    #[test]
    fn everybody_may_call_what_a_statement_about_everybody_lets() {
        let both = |url: &FunctionUrlEntry| [false, true].map(|both| may(url, None, both));
        let public = (CALL_URL, "*", Some("NONE"), None);
        for (fields, expected) in [
            (vec![], [false, false]),
            (vec![public], [true, false]),
            (vec![public, (INVOKE, "*", None, Some(true))], [true, true]),
            (vec![public, (INVOKE, "*", None, None)], [true, true]),
            (vec![(INVOKE, "*", None, Some(true))], [false, false]),
            (vec![(CALL_URL, "*", None, None)], [true, false]),
            (vec![(CALL_URL, "*", Some("AWS_IAM"), None)], [false, false]),
            (
                vec![(CALL_URL, "210987654321", Some("NONE"), None)],
                [false, false],
            ),
        ] {
            assert_eq!(both(&url(UrlAuth::None, &fields)), expected, "{fields:?}");
        }
    }

    /// Belonging to the function's account is not enough: a user without an IAM policy needs the
    /// function's resource policy to allow the call.
    #[test]
    fn a_user_needs_a_policy_of_its_own_or_of_the_function() {
        let user = Caller {
            account: "000000000000".parse().unwrap(),
            identity: Identity::User {
                name: "u".into(),
                path: "/".into(),
                id: "AIDAU".into(),
            },
            source: None,
            issued_ms: None,
            lacks_mfa: false,
            key: None,
        };
        assert!(!may(&url(UrlAuth::AwsIam, &[]), Some(&user), false));
        let arn = user.arn();
        let lets = |auth| url(UrlAuth::AwsIam, &[(CALL_URL, &arn, Some(auth), None)]);
        assert!(may(&lets("AWS_IAM"), Some(&user), false));
        assert!(!may(&lets("NONE"), Some(&user), false));
        assert!(!may(&lets("AWS_IAM"), Some(&user), true));
    }

    #[test]
    fn the_owner_and_accounts_of_a_statement_may_call() {
        let root = |account: &str| Caller::root(account.parse().unwrap());
        let (owner, other) = (root("000000000000"), root("210987654321"));
        let may = |url: &FunctionUrlEntry, caller| may(url, caller, false);
        let closed = url(UrlAuth::AwsIam, &[]);
        assert!(may(&closed, Some(&owner)));
        assert!(!may(&closed, Some(&other)) && !may(&closed, None));
        let open = url(
            UrlAuth::AwsIam,
            &[(CALL_URL, "210987654321", Some("AWS_IAM"), None)],
        );
        assert!(may(&open, Some(&other)) && !may(&open, None));
        assert!(!super::tests::may(&open, Some(&other), true));
        let anonymous = url(UrlAuth::AwsIam, &[(CALL_URL, "*", Some("NONE"), None)]);
        assert!(
            !may(&anonymous, Some(&other)),
            "a statement about another auth type"
        );
    }

    #[test]
    fn conditions_know_where_unauthenticated_clients_and_other_accounts_call_from() {
        let arn = crate::testing::function("f", 1).arn_named(None, REGION);
        let other = Caller {
            source: Some(RequestSource::plaintext([192, 0, 2, 1])),
            ..Caller::root("210987654321".parse().unwrap())
        };
        for (network, expected) in [("192.0.2.0/24", true), ("10.0.0.0/8", false)] {
            let text = format!(
                r#"{{"Statement":{{"Effect":"Allow","Principal":"*","Action":"lambda:*","Resource":"{arn}","Condition":{{"IpAddress":{{"aws:SourceIp":"{network}"}}}}}}}}"#
            );
            let url = |auth| url_with(auth, Policy::parse(&text, &arn).unwrap());
            assert_eq!(may(&url(UrlAuth::None), None, true), expected);
            let signed = url(UrlAuth::AwsIam);
            assert_eq!(may(&signed, Some(&other), true), expected);
            let directory = InMemoryPlatform::directory(&"000000000000".parse().unwrap(), []);
            let access = AccessRequest {
                action: INVOKE,
                resource: &signed.function.arn(REGION),
                policy: signed.record.policy(signed.function.qualifier.as_ref()),
                is_own: false,
                context: &[],
                region: REGION,
                unix_ms: 0,
            };
            let is_allowed = authority::resource_policy_allows(&directory, &other, &access);
            assert_eq!(is_allowed, expected);
        }
    }
}
