//! The condition keys that AWS sets for each action.
//!
//! A key that AWS would set and that a request does not have is *unknown*. An `Allow` that depends
//! on it does not apply, and a `Deny` does. So a key that a service fails to set never grants
//! access.
//!
//! `cargo xtask models` writes `actions.json` from AWS's Service Authorization Reference:
//! <https://docs.aws.amazon.com/service-authorization/latest/reference/>

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde::Deserialize;

use super::Request;
use crate::Arn;

/// The name of a pseudo condition key whose values list the keys that Hearth has evaluated for a
/// request. If a listed key has no value, it counts as "absent" instead of "unknown". Each value is
/// a key in lower case, a prefix such as [`RESOURCE_TAGS`], or `*`.
pub const KNOWN: &str = "hearth:known";
/// The prefix of the keys with the tags of the requested resource.
pub const RESOURCE_TAGS: &str = "aws:resourcetag/";
/// The key with the ARN of the OpenID Connect provider whose token created the caller's session.
pub const FEDERATED_PROVIDER: &str = "aws:federatedprovider";
/// The key with the ARN of the function whose credentials signed the request.
pub const SOURCE_FUNCTION: &str = "lambda:sourcefunctionarn";

/// Condition keys that AWS sets for every action, but Hearth only for some requests. In other
/// requests they count as unknown.
const GLOBAL: [&str; 6] = [
    "aws:principalorgmasteraccountid",
    "aws:principalorgpaths",
    "aws:referer",
    "aws:resourceorgpaths",
    "aws:sourceorgpaths",
    "aws:useragent",
];
/// The tag condition keys. They are assumed to exist for any action that is not in `actions.json`
/// because it is newer than that file.
const TAGS: [&str; 3] = [RESOURCE_TAGS, "aws:requesttag/", "aws:tagkeys"];

/// The keys of services, or their prefixes, that AWS sets and Hearth never does.
const NEVER_EVALUATED: &str = "apigateway: cloudformation:createaction cloudformation:typearn \
    ec2: events:creatoraccount events:managedby execute-api: iam:associatedresourcearn \
    kms:grantconstrainttype kms:messagetype kms:multiregionkeytype kms:reencryptonsamekey \
    kms:rotationperiodindays kms:schedulekeydeletionpendingwindowindays kms:validto logs: \
    organizations: s3:locationconstraint s3:objectcreationoperation \
    secretsmanager:kmskeyarn secretsmanager:modifyrotationrules sts:awsservicename \
    sts:durationseconds xray:";
/// AWS's global keys besides [`GLOBAL`] and [`TAGS`], without `aws:`. Hearth sets them, or they are
/// absent as they would be on AWS. Source:
/// <https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_policies_condition-keys.html>
const OTHER_GLOBAL: &str = "assumedroot calledvia calledviaawsmcp calledviafirst calledvialast \
    chatbotsourcearn currenttime ec2instancesourceprivateipv4 ec2instancesourcevpc epochtime \
    federatedprovider ismcpserviceaction multifactorauthage multifactorauthpresent \
    principalaccount principalarn principalisawsservice principalorgid principalservicename \
    principalservicenameslist principaltag/ principaltype requestedregion resourceaccount \
    resourceorgid securetransport sourceaccount sourcearn sourceidentity sourceip sourceorgid \
    sourceowner sourcevpc sourcevpcarn sourcevpce tokenissuetime userid username \
    viaawsmcpservice viaawsservice vpceaccount vpceorgid vpceorgpaths vpcsourceip";

/// Actions that list all resources if the request names none. They are exceptions, because AWS's
/// Service Authorization Reference marks their resource as required.
const LISTS: [&str; 3] = [
    "cloudwatch:DescribeAlarmHistory",
    "cloudwatch:DescribeAlarms",
    "ecr:DescribeRepositories",
];

/// An IAM action.
#[derive(Debug, Deserialize)]
struct Action {
    /// The types of its resources. A required type ends with `*`.
    #[serde(default)]
    resources: Vec<String>,
    /// Its condition keys in lower case. A prefix ends with `/` or `:`.
    #[serde(default)]
    keys: Vec<String>,
}

static ACTIONS: LazyLock<BTreeMap<String, Action>> = LazyLock::new(|| {
    serde_json::from_str(include_str!("actions.json")).expect("a test reads the file")
});

impl Action {
    fn has_key(&self, key: &str) -> bool {
        self.keys.iter().any(|entry| includes(entry, key))
    }

    fn find(name: &str) -> Option<&'static Self> {
        ACTIONS.get(&name.to_ascii_lowercase())
    }
}

/// The reason why a condition key has no value in Hearth's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyProblem {
    /// AWS sets the key, and Hearth does so for few requests or none.
    Unknown,
    /// AWS has no such key either.
    Nonexistent,
}

/// Returns the problem of a policy's condition key, whatever the request. The keys of identity
/// providers, and of services that Hearth lacks, have none.
pub fn key_problem(key: &str) -> Option<KeyProblem> {
    let key = key.to_ascii_lowercase();
    let (service, name) = key.split_once(':').unwrap_or(("aws", ""));
    let mut unknown = GLOBAL.into_iter().chain(NEVER_EVALUATED.split(' '));
    if unknown.any(|entry| includes(entry, &key)) {
        return Some(KeyProblem::Unknown);
    }

    let of_actions = || ACTIONS.values().flat_map(|action| &action.keys);
    let exists = key == SOURCE_FUNCTION
        || of_actions().any(|entry| includes(entry, &key))
        || service == "aws" && OTHER_GLOBAL.split(' ').any(|entry| includes(entry, name));
    let prefix = format!("{service}:");
    let is_listed = of_actions().any(|entry| entry.starts_with(&prefix));
    (is_listed && !exists).then_some(KeyProblem::Nonexistent)
}

/// Whether `entry`, which is a condition key or a prefix of keys, covers `key`.
fn includes(entry: &str, key: &str) -> bool {
    entry == key || entry == "*" || (entry.ends_with(['/', ':']) && key.starts_with(entry))
}

impl Request<'_> {
    fn service(&self) -> &str {
        self.action.split(':').next().unwrap_or_default()
    }

    /// Whether a key is a claim of the caller's identity provider. A session keeps only some claims,
    /// so the others are unknown.
    fn is_claim(&self, key: &str) -> bool {
        let prefix = key.rsplit_once(':').map_or("", |(prefix, _)| prefix);
        let arns = self.context.iter();
        arns.filter(|(name, _)| *name == FEDERATED_PROVIDER)
            .filter_map(|(_, arn)| arn.split_once('/'))
            .any(|(_, provider)| provider.eq_ignore_ascii_case(prefix))
    }

    /// Whether AWS would set a condition key that this request has not evaluated.
    pub(super) fn is_unknown(&self, key: &str) -> bool {
        let key = key.to_ascii_lowercase();
        let is_evaluated =
            |(name, value): &(&str, &str)| *name == key || *name == KNOWN && includes(value, &key);
        if self.context.iter().any(is_evaluated) {
            return false;
        }
        // This key describes the caller, so it is evaluated for every action.
        if key == SOURCE_FUNCTION {
            return false;
        }
        GLOBAL.contains(&key.as_str())
            || self.is_claim(&key)
            || match Action::find(self.action) {
                // The reference gives some actions no resource, although AWS authorizes them for one.
                Some(action) if action.resources.is_empty() && !self.resource.contains('*') => {
                    includes(RESOURCE_TAGS, &key) || action.has_key(&key)
                }
                Some(action) => action.has_key(&key),
                None => {
                    key.split(':').next() == Some(self.service())
                        || TAGS.iter().any(|entry| includes(entry, &key))
                }
            }
    }

    /// Returns the first policy variable in a text whose key is unknown.
    pub(super) fn unknown_variable<'t>(&self, text: &'t str) -> Option<&'t str> {
        let variables = text.split("${").skip(1);
        let mut keys = variables.filter_map(|rest| rest.split(['}', ',']).next().map(str::trim));
        keys.find(|key| self.is_unknown(key))
    }

    /// Whether `pattern` might match the request's real resource, when the request has only `*`
    /// although its action needs a specific resource.
    pub(super) fn may_target(&self, pattern: &str) -> bool {
        if self.resource != "*" || pattern == "*" {
            return false;
        }
        let service = Arn::parse(pattern).map_or("*", |arn| arn.service);
        super::is_like(service, self.service()) && needs_resource(self.action)
    }
}

/// Whether AWS authorizes an action for particular resources, and never for `*`.
pub fn needs_resource(action: &str) -> bool {
    let action = Action::find(action).filter(|_| !LISTS.contains(&action));
    action.is_some_and(|action| action.resources.iter().any(|kind| kind.ends_with('*')))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::policy::{Policy, PolicyResult};

    const TOPIC: &str = "arn:aws:sns:us-east-1:000000000000:t";

    #[test]
    fn a_key_is_evaluated_unknown_or_misspelled() {
        use KeyProblem::{Nonexistent, Unknown};
        for (key, expected) in [
            ("aws:SourceArn", None),
            ("aws:ResourceTag/team", None),
            ("lambda:SourceFunctionArn", None),
            ("kms:EncryptionContext:aws:sqs:arn", None),
            ("token.actions.example.com:sub", None),
            ("ses:FromAddress", None),
            ("aws:UserAgent", Some(Unknown)),
            ("apigateway:Request/StageName", Some(Unknown)),
            ("aws:SourceArm", Some(Nonexistent)),
            ("dynamodb:LeadingKey", Some(Nonexistent)),
            ("SourceArn", Some(Nonexistent)),
        ] {
            assert_eq!(key_problem(key), expected, "{key}");
        }
    }

    /// Returns whether a statement applies as an `Allow`, and whether it applies as a `Deny`.
    fn applies(mut statement: Value, resource: &str, context: &[(&str, &str)]) -> (bool, bool) {
        let request = Request {
            callers: &[],
            action: "sns:Subscribe",
            resource,
            context,
        };
        statement["Action"] = json!("*");
        let mut applies = |effect: &str| {
            statement["Effect"] = json!(effect);
            let text = json!({"Version": "2012-10-17", "Statement": statement}).to_string();
            Policy::parse_identity(&text).unwrap().evaluate(&request) != PolicyResult::Nothing
        };
        (applies("Allow"), applies("Deny"))
    }

    fn condition(operator: &str, key: &str, value: &str) -> Value {
        json!({"Resource": "*", "Condition": {operator: {key: value}}})
    }

    #[test]
    fn an_unknown_key_denies_and_never_allows() {
        let operators = [
            "StringEquals",
            "StringNotEquals",
            "StringEqualsIfExists",
            "ForAllValues:StringEquals",
            "ForAnyValue:StringNotLike",
            "Null",
        ];
        for operator in operators {
            for key in [
                "sns:Protocol",
                "aws:ResourceTag/team",
                "aws:UserAgent",
                "aws:PrincipalOrgPaths",
            ] {
                let applies = applies(condition(operator, key, "true"), TOPIC, &[]);
                assert_eq!(applies, (false, true), "{operator} {key}");
            }
        }
    }

    #[test]
    fn a_claim_that_the_session_did_not_keep_is_unknown() {
        let provider = "arn:aws:iam::000000000000:oidc-provider/id.test:8443/Realm";
        let context = [
            (FEDERATED_PROVIDER, provider),
            ("id.test:8443/realm:sub", "a"),
        ];
        for (key, expected) in [
            ("id.test:8443/Realm:sub", (true, true)),
            ("id.test:8443/Realm:groups", (false, true)),
            ("other.test:groups", (false, false)),
        ] {
            let statement = condition("StringEquals", key, "a");
            assert_eq!(applies(statement, TOPIC, &context), expected, "{key}");
        }
    }

    #[test]
    fn a_key_is_absent_if_it_was_evaluated_or_aws_does_not_set_it() {
        let known = [(KNOWN, RESOURCE_TAGS)];
        for key in ["aws:ResourceTag/team", "sqs:Other", "aws:SourceVpce"] {
            let equals = condition("StringEquals", key, "a");
            assert_eq!(applies(equals, TOPIC, &known), (false, false), "{key}");
            let null = condition("Null", key, "true");
            assert_eq!(applies(null, TOPIC, &known), (true, true), "{key}");
        }
    }

    #[test]
    fn a_variable_with_an_unknown_key_is_unknown() {
        let variable = "${aws:ResourceTag/team, 't'}";
        let arn = TOPIC.replace(":t", &format!(":{variable}"));
        let context = [("aws:username", "t")];
        for statement in [
            condition("StringEquals", "aws:username", variable),
            json!({"Resource": arn}),
            json!({"NotResource": arn}),
        ] {
            assert_eq!(applies(statement, TOPIC, &context), (false, true));
        }
    }

    #[test]
    fn a_resource_that_is_not_named_may_be_any_of_its_service() {
        assert_eq!(applies(json!({"Resource": TOPIC}), "*", &[]), (false, true));
        let others = json!({"NotResource": TOPIC});
        assert_eq!(applies(others, "*", &[]), (false, true));
        let bucket = json!({"Resource": "arn:aws:s3:::b"});
        assert_eq!(applies(bucket, "*", &[]), (false, false));
        assert!(!needs_resource("sns:ListTopics"));
    }
}
