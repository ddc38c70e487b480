//! Tests of authorization decisions, and of the condition keys of requests.

use hearth_core::iam::{IamEntity, IamKind, IdentityPermissions, PolicyVersion};
use hearth_core::ids::UnixMs;

use super::*;
use crate::{InMemoryPlatform, SessionPolicies};

const REQUEST: AccessRequest<'static> = AccessRequest {
    action: "lambda:ListFunctions",
    resource: "*",
    policy: None,
    is_own: true,
    context: &[],
    region: "us-east-1",
    unix_ms: 9_000,
};

/// Returns a user with the tag `Team` that may do everything under this condition.
fn user(condition: &str) -> IamEntity {
    let policy = format!(
        r#"{{"Version":"2012-10-17","Statement":{{"Effect":"Allow","Action":"*","Resource":"*","Condition":{{{condition}}}}}}}"#
    );
    let rights = IdentityPermissions {
        inline: [("p".to_owned(), policy)].into(),
        ..IdentityPermissions::default()
    };
    IamEntity {
        name: "u".into(),
        path: "/".into(),
        id: "AIDAU".into(),
        created: UnixMs(0),
        description: String::new(),
        tags: [("Team".to_owned(), "red".to_owned())].into(),
        kind: IamKind::User {
            groups: Default::default(),
            keys: Default::default(),
            rights,
        },
    }
}

fn caller(issued_ms: u64) -> Caller {
    Caller {
        account: "000000000000".parse().unwrap(),
        identity: Identity::User {
            name: "u".into(),
            path: "/".into(),
            id: "AIDAU".into(),
        },
        source: None,
        issued_ms: Some(issued_ms),
    }
}

#[test]
fn a_token_that_does_not_say_when_it_was_issued_has_no_time() {
    for (issued_ms, has_time) in [(0, false), (5_000, true)] {
        let facts = ConditionContext::for_caller(
            &InMemoryPlatform::directory(&caller(0).account, []),
            &caller(issued_ms),
            ("r", 9_000),
        );
        let mut keys = facts.context().into_iter().map(|(key, _)| key);
        assert_eq!(keys.any(|key| key == "aws:tokenissuetime"), has_time);
    }
}

#[test]
fn a_session_has_its_own_tags_and_a_source_identity() {
    let tags = [("team".to_owned(), "blue".to_owned())];
    let attributes = SessionAttributes::asked(tags, &[], Some("alice".to_owned())).unwrap();
    let mut role = user("");
    role.kind = IamKind::Role {
        trust: String::new(),
        max_session_s: 3_600,
        rights: IdentityPermissions::default(),
    };
    let caller = Caller {
        identity: Identity::Role {
            name: "u".into(),
            path: "/".into(),
            id: "AROAU".into(),
            session: "s".into(),
            policies: None,
            attributes: Arc::new(attributes),
        },
        ..caller(5_000)
    };
    let directory = InMemoryPlatform::directory(&caller.account, [role]);
    let facts = ConditionContext::for_caller(&directory, &caller, ("r", 9_000));
    let context = facts.context();
    assert!(context.contains(&("aws:sourceidentity", "alice")));
    assert!(context.contains(&("aws:principaltag/team", "blue")));
    assert!(!context.contains(&("aws:principaltag/team", "red")));
}

/// AWS always sets these keys. If a key were absent, the policies that deny based on it would have
/// no effect.
#[test]
fn callers_are_no_services_and_sessions_have_no_second_factor() {
    let with_key = Caller {
        issued_ms: None,
        ..caller(0)
    };
    let session = caller(5_000);
    for (condition, of_key, of_session) in [
        (r#""Bool":{"aws:ViaAWSService":"false"}"#, true, true),
        (
            r#""Bool":{"aws:PrincipalIsAWSService":"false"}"#,
            true,
            true,
        ),
        (
            r#""Bool":{"aws:MultiFactorAuthPresent":"false"}"#,
            false,
            true,
        ),
        (
            r#""BoolIfExists":{"aws:MultiFactorAuthPresent":"true"}"#,
            true,
            false,
        ),
    ] {
        let directory = InMemoryPlatform::directory(&session.account, [user(condition)]);
        let holds = |caller| check(&directory, caller, &REQUEST).is_ok();
        let held = (holds(&with_key), holds(&session));
        assert_eq!(held, (of_key, of_session), "{condition}");
    }
}

/// A starting gateway receives a user before the user's groups, boundary and attached policies.
#[test]
fn nothing_is_allowed_before_all_that_may_deny_is_known() {
    let caller = caller(5_000);
    let mut member = user(r#""StringEquals":{"aws:RequestedRegion":"us-east-1"}"#);
    if let IamKind::User { groups, rights, .. } = &mut member.kind {
        groups.insert("g".to_owned());
        rights.boundary = Some("arn:aws:iam::000000000000:policy/b".to_owned());
    }
    let attached = "arn:aws:iam::000000000000:policy/p".to_owned();
    let of_newer_release = "arn:aws:iam::aws:policy/Unheard".to_owned();
    let group = IamEntity {
        name: "g".into(),
        kind: IamKind::Group {
            rights: IdentityPermissions {
                attached: [attached, of_newer_release].into(),
                ..IdentityPermissions::default()
            },
        },
        ..user("")
    };
    let document = r#"{"Version":"2012-10-17","Statement":{"Effect":"Deny","Action":"lambda:*","Resource":"*"}}"#;
    let version = PolicyVersion {
        document: document.to_owned(),
        created: UnixMs(0),
    };
    let policy = IamEntity {
        name: "p".into(),
        kind: IamKind::Policy {
            versions: [(1, version)].into(),
            default: 1,
            next: 2,
        },
        ..user("")
    };
    let boundary = IamEntity {
        name: "b".into(),
        ..policy.clone()
    };
    let mut known = Vec::new();
    for (received, expected) in [
        (member, ErrorCode::Unavailable),
        (group, ErrorCode::Unavailable),
        (policy, ErrorCode::Unavailable),
        (boundary, ErrorCode::AccessDenied),
    ] {
        known.push(received);
        let directory = InMemoryPlatform::directory(&caller.account, known.clone());
        let rejected = check(&directory, &caller, &REQUEST).unwrap_err();
        assert_eq!(rejected.code, expected);
    }
}

#[test]
fn conditions_know_the_region_and_the_session_tags() {
    let caller = caller(5_000);
    for (condition, expected) in [
        (
            r#""StringEquals":{"aws:RequestedRegion":"us-east-1"}"#,
            true,
        ),
        (
            r#""StringEquals":{"aws:RequestedRegion":"us-west-2"}"#,
            false,
        ),
        (
            r#""StringEquals":{"aws:ResourceAccount":"000000000000"}"#,
            true,
        ),
        (r#""StringEquals":{"aws:PrincipalTag/Team":"red"}"#, true),
        (r#""StringEquals":{"aws:PrincipalTag/Team":"blue"}"#, false),
        (
            r#""DateLessThan":{"aws:TokenIssueTime":"1970-01-01T00:00:06Z"}"#,
            true,
        ),
        (
            r#""DateLessThan":{"aws:TokenIssueTime":"1970-01-01T00:00:05Z"}"#,
            false,
        ),
    ] {
        let directory = InMemoryPlatform::directory(&caller.account, [user(condition)]);
        let is_let = check(&directory, &caller, &REQUEST).is_ok();
        assert_eq!(is_let, expected, "{condition}");
    }
}

#[test]
fn a_federated_user_needs_the_permission_of_its_user_and_of_its_session() {
    let (all, none) = ("", r#""Bool":{"aws:ViaAWSService":"true"}"#);
    for (user_may, user, action, is_allowed) in [
        (all, Some("u"), "lambda:*", true),
        (all, Some("u"), "s3:*", false),
        (none, Some("u"), "lambda:*", false),
        (none, None, "lambda:*", true),
        (none, None, "s3:*", false),
    ] {
        let policy =
            format!(r#"{{"Statement":{{"Effect":"Allow","Action":"{action}","Resource":"*"}}}}"#);
        let federated = Caller {
            identity: Identity::Federated {
                name: "bob".into(),
                user: user.map(str::to_owned),
                policies: Arc::new(SessionPolicies {
                    inline: Some(Policy::parse_identity(&policy).unwrap()),
                    arns: Vec::new(),
                }),
                attributes: Arc::default(),
            },
            ..caller(5_000)
        };
        let directory = InMemoryPlatform::directory(&federated.account, [self::user(user_may)]);
        let checked = check(&directory, &federated, &REQUEST);
        assert_eq!(checked.is_ok(), is_allowed, "{user:?} {action}");
    }
}

#[test]
fn a_session_waits_for_its_policies() {
    let all = r#"{"Statement":{"Effect":"Allow","Action":"*","Resource":"*"}}"#;
    let session = Caller {
        identity: Identity::Federated {
            name: "bob".into(),
            user: None,
            policies: Arc::new(SessionPolicies {
                inline: Some(Policy::parse_identity(all).unwrap()),
                arns: vec!["arn:aws:iam::000000000000:policy/denies".into()],
            }),
            attributes: Arc::default(),
        },
        ..caller(5_000)
    };
    let directory = InMemoryPlatform::directory(&session.account, []);
    let rejected = check(&directory, &session, &REQUEST).unwrap_err();
    assert_eq!(rejected.code, ErrorCode::Unavailable);
}

#[test]
fn the_policy_of_the_resource_alone_decides_about_services() {
    let account = caller(0).account;
    let directory = InMemoryPlatform::directory(&account, []);
    let topic = "arn:aws:sns:us-east-1:000000000000:t";
    let service = Caller::service(&account, "sns.amazonaws.com", topic);
    let policy = |effect: &str| {
        let text = format!(
            r#"{{"Version":"2012-10-17","Statement":{{"Effect":"{effect}","Principal":{{"Service":"sns.amazonaws.com"}},"Action":"*","Resource":"*"}}}}"#
        );
        serde_json::from_str::<Policy>(&text).unwrap()
    };
    let (allow, deny) = (policy("Allow"), policy("Deny"));
    for (policy, rejection) in [
        (Some(&allow), None),
        (
            Some(&deny),
            Some("explicit deny in a resource-based policy"),
        ),
        (None, Some("because no resource-based policy allows")),
    ] {
        for is_own in [true, false] {
            let access = AccessRequest {
                policy,
                is_own,
                ..REQUEST
            };
            let rejected = check(&directory, &service, &access).err();
            let text = rejected.map(|error| error.message);
            assert_eq!(text.is_some(), rejection.is_some(), "{text:?}");
            assert!(
                text.unwrap_or_default()
                    .contains(rejection.unwrap_or_default())
            );
        }
    }
}
