//! The IAM roles of integrations and authorizers.
//!
//! A caller needs `iam:PassRole` whenever it influences a request that API Gateway sends with a
//! role: when it sets the role, changes the request's target, or changes stage variables that the
//! role or the target refers to. Source:
//! <https://docs.aws.amazon.com/IAM/latest/UserGuide/id_roles_use_passrole.html>

use std::collections::BTreeMap;

use hearth_kit::{CallError, Context, Error};
use serde_json::{Map, Value};

use crate::mapping::expand_stage_variables;

/// The service principal of API Gateway.
pub const PRINCIPAL: &str = "apigateway.amazonaws.com";
/// The special `credentials` value that makes an integration use the client's own credentials.
pub const CALLER_CREDENTIALS: &str = "arn:aws:iam::*:user/*";

/// The members of integrations and authorizers that name a role, in both versions of the API.
const ROLE_MEMBERS: [&str; 4] = [
    "credentials",
    "authorizerCredentials",
    "CredentialsArn",
    "AuthorizerCredentialsArn",
];
/// The integration and authorizer members that do not affect the request that is sent with the
/// role. A change to any other member needs `iam:PassRole`. Names are compared case-insensitively,
/// because API Gateway v1 and v2 capitalize them differently.
const UNRELATED_MEMBERS: [&str; 8] = [
    "authorizerResultTtlInSeconds",
    "cacheKeyParameters",
    "cacheNamespace",
    "description",
    "integrationResponses",
    "name",
    "responseParameters",
    "timeoutInMillis",
];

/// A role, and the settings of the request that is sent with it.
#[derive(Debug, PartialEq, Eq)]
struct RoleUse {
    role: String,
    target: Value,
}

/// The integrations and authorizers of an API that have a role, by a key that is unique in the API.
#[derive(Debug, Default)]
pub struct RoleUses(BTreeMap<String, RoleUse>);

impl RoleUses {
    /// Adds an integration or an authorizer, if it has a role.
    pub fn add(&mut self, key: String, members: &Map<String, Value>) {
        let is_related = |name: &str| {
            let mut unrelated = UNRELATED_MEMBERS.iter();
            !unrelated.any(|other| other.eq_ignore_ascii_case(name))
        };
        for member in ROLE_MEMBERS {
            let role = members.get(member).and_then(Value::as_str);
            let Some(role) = role.filter(|role| !["", CALLER_CREDENTIALS].contains(role)) else {
                continue;
            };
            let mut target = members.clone();
            target.retain(|name, _| is_related(name));
            let (role, target) = (role.to_owned(), target.into());
            self.0
                .insert(format!("{key}/{member}"), RoleUse { role, target });
        }
    }

    /// Checks `iam:PassRole` for each use that is new or has changed since `before`.
    ///
    /// # Errors
    /// The caller's policies do not allow it.
    pub fn authorize_changes(&self, cx: &Context, before: &Self) -> Result<(), Error> {
        let all = self.0.iter();
        let mut changed = all.filter(|(key, used)| before.0.get(*key) != Some(used));
        changed.try_for_each(|(_, used)| {
            if used.role.contains("${") {
                // Require permission to pass every role, because a stage variable can expand to any
                // role.
                authorize_pass(cx, "*")
            } else {
                authorize_pass(cx, &used.role)
            }
        })
    }

    /// Checks `iam:PassRole` for each use that reads stage variables, with these values of them.
    ///
    /// # Errors
    /// The caller's policies do not allow it.
    pub fn authorize_variables(
        &self,
        cx: &Context,
        variables: &Map<String, Value>,
    ) -> Result<(), Error> {
        self.0
            .values()
            .filter(|used| used.target.to_string().contains("stageVariables"))
            .try_for_each(|used| {
                let role = expand_stage_variables(&used.role, variables);
                let too_long = |_| Error::validation("A role is too long with its variables.");
                authorize_pass(cx, &role.map_err(too_long)?)
            })
    }
}

/// Checks that the caller may pass a role to API Gateway.
///
/// # Errors
/// The caller's policies do not allow it.
pub fn authorize_pass(cx: &Context, role: &str) -> Result<(), Error> {
    cx.check_pass_role(role, PRINCIPAL)
}

/// Returns the context of a role that trusts API Gateway.
///
/// # Errors
/// The role does not exist, or does not trust API Gateway.
pub fn assume_role(cx: &Context, role: &str) -> Result<Context, CallError> {
    cx.assume_role(role, PRINCIPAL, "")
}

#[cfg(test)]
mod tests {
    use hearth_aws_protocol::codes;
    use hearth_kit::{AccessQuery, InMemoryPlatform, Permissions};
    use serde_json::json;

    use super::*;

    /// Returns a caller that may pass the role `mine` to API Gateway, and no other role.
    fn narrow_caller() -> Context {
        let mut cx = InMemoryPlatform::new(1).context(&"123456789012".parse().unwrap());
        cx.permissions = Permissions::from_evaluator(|question: &AccessQuery<'_>| {
            let is_allowed = (question.action, question.resource) == ("iam:PassRole", "mine")
                && question.context == [("iam:passedtoservice", PRINCIPAL)];
            is_allowed
                .then_some(())
                .ok_or_else(|| Error::new(codes::ACCESS_DENIED, "no"))
        });
        cx
    }

    fn uses(parts: &Value) -> RoleUses {
        let mut uses = RoleUses::default();
        for (key, members) in parts.as_object().unwrap() {
            uses.add(key.clone(), members.as_object().unwrap());
        }
        uses
    }

    #[test]
    fn a_new_role_or_a_new_target_needs_pass_role() {
        let old = json!({"credentials": "admin", "uri": "a"});
        let before = uses(&json!({"1": old}));
        let with = |member: &str, value: &str| {
            let mut part = old.clone();
            part[member] = value.into();
            json!({"1": part})
        };
        for (after, is_allowed) in [
            (json!({"1": old, "2": {"uri": "b"}}), true),
            (with("timeoutInMillis", "50"), true),
            (with("credentials", "mine"), true),
            (with("credentials", CALLER_CREDENTIALS), true),
            (json!({"1": old, "2": old}), false),
            (with("uri", "b"), false),
            (with("requestTemplates", "b"), false),
            (with("credentials", "admin${stageVariables.:user/}"), false),
            (with("credentials", "mine${stageVariables.x}"), false),
            (with("credentials", "arn:aws:iam::1:user/admin"), false),
            (json!({"2": {"AuthorizerCredentialsArn": "admin"}}), false),
        ] {
            let result = uses(&after).authorize_changes(&narrow_caller(), &before);
            assert_eq!(result.is_ok(), is_allowed, "{after}");
        }
    }

    #[test]
    fn variables_of_a_role_or_its_target_need_pass_role() {
        let variables = json!({"a": "mine", "b": "admin"});
        for (role, uri, is_allowed) in [
            ("admin", "fixed", true),
            ("${stageVariables.a}", "fixed", true),
            ("${stageVariables.b}", "fixed", false),
            ("mine", "${stageVariables.b}", true),
            ("admin", "${stageVariables.a}", false),
        ] {
            let uses = uses(&json!({"1": {"credentials": role, "uri": uri}}));
            let result = uses.authorize_variables(&narrow_caller(), variables.as_object().unwrap());
            assert_eq!(result.is_ok(), is_allowed, "{role} {uri}");
        }
    }
}
