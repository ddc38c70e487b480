//! Validation rules for resource policies, identity policies and role trust policies.

use std::collections::BTreeSet;

use super::{
    Effect, Pattern, Policy, PolicyValues, Principal, Request, Statement, duplicate_keys,
    shared_issuers,
};
use crate::error::{Error, ErrorCode, Result};
use crate::limits::POLICY_MAX_BYTES;
use crate::policy::condition::Operator;

/// The valid values of a policy's `Version` element.
const LANGUAGES: [&str; 2] = ["2008-10-17", "2012-10-17"];
/// The valid keys of a `Principal` element.
const PRINCIPALS: [&str; 4] = ["AWS", "CanonicalUser", "Federated", "Service"];

fn malformed(text: impl Into<String>) -> Error {
    Error::new(ErrorCode::MalformedPolicy, text)
}

impl Policy {
    /// Parses a user-written resource policy for the function, version or alias with the ARN
    /// `resource`.
    pub fn parse(text: &str, resource: &str) -> Result<Self> {
        let invalid = |why: String| Error::new(ErrorCode::InvalidParameterValue, why);
        let policy: Self = crate::json::from_str(text)
            .map_err(|error| invalid(format!("The policy document is invalid: {error}")))?;
        policy
            .check_new(text)
            .map_err(|why| invalid(format!("The policy document is invalid: {why}")))?;
        if let Some(sid) = policy.repeated_sid() {
            return Err(invalid(format!(
                "The policy has two statements with the Sid {sid}"
            )));
        }
        for statement in &policy.statement {
            let is_whole = statement.names_principal() && statement.names_action();
            if !is_whole {
                return Err(invalid(
                    "The policy document is invalid: a statement needs Principal and Action".into(),
                ));
            }
            let is_of = |of: &PolicyValues| {
                of.any(|of| {
                    Pattern::new(of, &Request::NONE, false).is_some_and(|p| p.matches(resource))
                })
            };
            if statement.not_principal.is_some() && statement.effect == Effect::Allow {
                return Err(invalid(
                    "The policy document is invalid: Allow with NotPrincipal is not allowed".into(),
                ));
            }
            if statement.not_resource.is_some() || !statement.resource.as_ref().is_some_and(is_of) {
                return Err(invalid(format!(
                    "The Resource of every statement must be the resource that the policy is for: {resource}"
                )));
            }
            if let Some(unknown) = statement.unknown_operator() {
                return Err(invalid(format!(
                    "The condition operator {unknown} is not supported"
                )));
            }
        }
        policy.check_size()?;
        Ok(policy)
    }

    /// Parses a newly submitted identity policy, permissions boundary or session policy, with
    /// stricter checks than for stored documents. Stored documents are exempt because one that
    /// could not be parsed would lose its `Deny` statements.
    pub fn parse_new_identity(text: &str) -> Result<Self> {
        let policy = Self::parse_identity(text)?;
        policy.check_new(text).map_err(malformed)?;
        Ok(policy)
    }

    /// Returns a resource policy that denies everything. It replaces a stored policy that cannot be
    /// read, whose `Deny` statements would otherwise be lost.
    #[must_use]
    pub fn deny_all() -> Self {
        let text = r#"{"Statement":{"Effect":"Deny","Principal":"*","Action":"*","Resource":"*"}}"#;
        crate::json::from_str(text).expect("the text is a valid policy")
    }

    /// Parses an identity policy, a permissions boundary or a session policy.
    pub fn parse_identity(text: &str) -> Result<Self> {
        let policy = Self::read(text)?;
        for statement in &policy.statement {
            if statement.principal.is_some() || statement.not_principal.is_some() {
                return Err(malformed("Policy document should not specify a principal."));
            }
            let (expected, others) = (&statement.resource, &statement.not_resource);
            let mut resources = expected
                .iter()
                .chain(others)
                .flat_map(PolicyValues::iter)
                .peekable();
            if resources.peek().is_none() || (expected.is_some() && others.is_some()) {
                return Err(malformed("Policy statement must contain resources."));
            }
            let is_arn = |of: &&str| *of == "*" || of.starts_with("arn:");
            if let Some(other) = resources.find(|of| !is_arn(of)) {
                return Err(malformed(format!(
                    "Resource {other} must be in ARN format or \"*\"."
                )));
            }
        }
        Ok(policy)
    }

    /// Parses a newly submitted trust policy of a role, with stricter checks that stored policies
    /// need not pass.
    pub fn parse_new_trust(text: &str) -> Result<Self> {
        let policy = Self::parse_trust(text)?;
        if policy.statement.iter().any(|s| s.not_principal.is_some()) {
            return Err(malformed(
                "AssumeRole policy must not contain NotPrincipal field.",
            ));
        }
        policy.check_new(text).map_err(malformed)?;
        for statement in &policy.statement {
            shared_issuers::check(statement).map_err(malformed)?;
        }
        Ok(policy)
    }

    /// Rejects a new document that would not do what it appears to say: one with a duplicate key,
    /// or with a principal that matches no caller.
    fn check_new(&self, text: &str) -> Result<(), String> {
        duplicate_keys::check(text)
            .map_err(|twice| format!("Syntax errors in policy: {twice}."))?;
        match self
            .statement
            .iter()
            .find_map(Statement::unmatchable_principal)
        {
            Some(nobody) => Err(format!("Invalid principal in policy: {nobody}")),
            None => Ok(()),
        }
    }

    /// Parses the trust policy of a role.
    pub fn parse_trust(text: &str) -> Result<Self> {
        let policy = Self::read(text)?;
        for statement in &policy.statement {
            if statement.resource.is_some() || statement.not_resource.is_some() {
                return Err(malformed("Has prohibited field Resource"));
            }
            statement.check_principal()?;
            let mut actions = statement.action.iter().flat_map(PolicyValues::iter);
            if actions.any(|action| !action.starts_with("sts:") && action != "*") {
                return Err(malformed(
                    "AssumeRole policy may only specify STS AssumeRole actions.",
                ));
            }
        }
        Ok(policy)
    }

    /// Parses a user-written bucket policy for the bucket with the ARN `bucket` and its objects.
    pub fn parse_bucket(text: &str, bucket: &str) -> Result<Self> {
        Self::parse_storage(text, bucket, "/")
    }

    /// Parses a user-written policy for the bucket, table or stream `arn`. A statement may also name
    /// parts of that resource, whose ARNs continue with `part_separator`, such as `/index/`.
    pub fn parse_storage(text: &str, arn: &str, part_separator: &str) -> Result<Self> {
        let members: serde_json::Map<String, serde_json::Value> = crate::json::from_str(text)
            .map_err(|_| malformed("Policies must be valid JSON and the first byte must be '{'"))?;
        if !members.contains_key("Statement") {
            return Err(malformed("Missing required field Statement"));
        }
        // "Bucket policies are limited to 20 KB in size."
        if text.len() > POLICY_MAX_BYTES {
            return Err(malformed(
                "Policy exceeds the maximum allowed document size.",
            ));
        }
        let policy = Self::read(text)?;
        policy.check_new(text).map_err(malformed)?;
        for statement in &policy.statement {
            statement.check_principal()?;
            let is_of = |of: &str| {
                let of = of.split(part_separator).next().unwrap_or_default();
                Pattern::new(of, &Request::NONE, false).is_some_and(|of| of.matches(arn))
            };
            let (expected, others) = (&statement.resource, &statement.not_resource);
            let resources = expected.iter().chain(others).flat_map(PolicyValues::iter);
            let mut resources = resources.peekable();
            if resources.peek().is_none() || !resources.all(is_of) {
                return Err(malformed("Policy has invalid resource"));
            }
        }
        Ok(policy)
    }

    /// Parses a policy document, with the checks that apply to every kind of policy.
    fn read(text: &str) -> Result<Self> {
        let value: serde_json::Value = crate::json::from_str(text)
            .map_err(|_| malformed("This policy contains invalid Json"))?;
        let policy: Self =
            serde_json::from_value(value).map_err(|_| malformed("Syntax errors in policy."))?;
        if !LANGUAGES.contains(&policy.version.as_str()) || policy.statement.is_empty() {
            return Err(malformed("Syntax errors in policy."));
        }
        if policy.repeated_sid().is_some() {
            return Err(malformed(
                "Statement IDs (SID) in a single policy must be unique.",
            ));
        }
        for statement in &policy.statement {
            if !statement.names_action() {
                return Err(malformed("Policy statement must contain actions."));
            }
            let (expected, others) = (&statement.action, &statement.not_action);
            let mut actions = expected.iter().chain(others).flat_map(PolicyValues::iter);
            if actions.any(|action| action != "*" && !action.contains(':')) {
                return Err(malformed(
                    "Actions/Conditions must be prefaced by a vendor, e.g., iam, sdb, ec2, etc.",
                ));
            }
            if let Some(unknown) = statement.unknown_operator() {
                return Err(malformed(format!("Invalid Condition type : {unknown}.")));
            }
        }
        Ok(policy)
    }

    /// Returns an id that two statements share. An empty id does not count as an id.
    fn repeated_sid(&self) -> Option<&str> {
        let mut known = BTreeSet::new();
        let sids = self.statement.iter().filter_map(|s| s.sid.as_deref());
        let mut sids = sids.filter(|sid| !sid.is_empty());
        sids.find(|sid| !known.insert(*sid))
    }
}

impl Statement {
    fn names_principal(&self) -> bool {
        self.principal.is_some() != self.not_principal.is_some()
    }

    /// Rejects a statement that has no principal.
    fn check_principal(&self) -> Result<()> {
        if !self.names_principal() {
            return Err(malformed("Missing required field Principal"));
        }
        if self.not_principal.is_some() && self.effect == Effect::Allow {
            return Err(malformed("Allow with NotPrincipal is not allowed."));
        }
        Ok(())
    }

    /// Returns a principal that can never match any caller, formatted as in AWS's error message. A
    /// `Deny` for such a principal would have no effect.
    fn unmatchable_principal(&self) -> Option<String> {
        let mut all = self.principal.iter().chain(&self.not_principal);
        all.find_map(Principal::unmatchable_principal)
    }

    fn names_action(&self) -> bool {
        let values = |of: &PolicyValues| of.iter().next().is_some();
        let (expected, others) = (&self.action, &self.not_action);
        expected.is_some() != others.is_some() && expected.iter().chain(others).all(values)
    }

    fn unknown_operator(&self) -> Option<&str> {
        let mut operators = self.condition.keys();
        let unknown = operators.find(|name| Operator::of(name).is_none());
        unknown.map(String::as_str)
    }
}

impl Principal {
    /// "You cannot use a wildcard to match part of a principal name or ARN."
    fn unmatchable_principal(&self) -> Option<String> {
        match self {
            Self::Everybody(text) => (text != "*").then(|| format!("\"{text}\"")),
            Self::Named(kinds) => kinds.iter().find_map(|(kind, all)| {
                let is_kind = PRINCIPALS.contains(&kind.as_str());
                let is_nobody = |one: &&str| !is_kind || (*one != "*" && one.contains(['*', '?']));
                let nobody = all.iter().find(is_nobody)?;
                Some(format!("\"{kind}\":\"{nobody}\""))
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of two operators with the same name, only the second would apply. A `Deny` for a principal
    /// that matches no caller would deny nothing.
    #[test]
    fn new_documents_say_what_they_seem_to_say() {
        let twice = r#"{"Version":"2012-10-17","Statement":{"Effect":"Allow","Action":"*","Resource":"*","Condition":{"StringEquals":{"a:b":"c"},"StringEquals":{"d:e":"f"}}}}"#;
        let rejected = Policy::parse_new_identity(twice).unwrap_err();
        assert_eq!(rejected.code, ErrorCode::MalformedPolicy);
        assert!(rejected.message.contains("StringEquals is there twice"));
        assert!(Policy::parse_identity(twice).is_ok(), "one that is there");

        let resource = "arn:aws:lambda:us-east-1:123456789012:function:f";
        for (principal, nobody) in [
            (r#""*""#, None),
            (r#"{"AWS":["*","123456789012"]}"#, None),
            (r#"{"Service":"lambda.amazonaws.com"}"#, None),
            (r#""123456789012""#, Some(r#""123456789012""#)),
            (r#"{"Aws":"123456789012"}"#, Some(r#""Aws":"123456789012""#)),
            (
                r#"{"AWS":["123456789012","arn:aws:iam::123456789012:user/a*"]}"#,
                Some(r#""AWS":"arn:aws:iam::123456789012:user/a*""#),
            ),
        ] {
            let statement = |more: &str| {
                format!(
                    r#"{{"Statement":{{"Effect":"Deny","Principal":{principal},"Action":"*"{more}}}}}"#
                )
            };
            let text = nobody.map(|nobody| format!("Invalid principal in policy: {nobody}"));
            let trust = Policy::parse_new_trust(&statement(""));
            assert_eq!(trust.err().map(|error| error.message), text);
            let with_resource = statement(&format!(r#","Resource":"{resource}""#));
            let taken = Policy::parse(&with_resource, resource).is_ok();
            assert_eq!(taken, nobody.is_none(), "{principal}");
        }
    }

    #[test]
    fn a_policy_of_a_bucket_is_about_this_bucket_alone() {
        let statement = |resource: &str| {
            format!(
                r#"{{"Statement":{{"Effect":"Deny","Principal":"*","Action":"s3:*","Resource":{resource}}}}}"#
            )
        };
        let long = statement(r#""arn:aws:s3:::b""#) + &" ".repeat(POLICY_MAX_BYTES);
        for (text, rejection) in [
            (statement(r#"["arn:aws:s3:::b","arn:aws:s3:::b/a/*"]"#), ""),
            (
                statement(r#"["arn:aws:s3:::b/*","arn:aws:s3:::c/*"]"#),
                "invalid resource",
            ),
            (
                statement(r#""arn:aws:s3:::b""#).replace(r#""Principal":"*","#, ""),
                "Principal",
            ),
            (long, "maximum"),
            ("{}".to_owned(), "Missing required field Statement"),
            ("text".to_owned(), "must be valid JSON"),
        ] {
            let read = Policy::parse_bucket(&text, "arn:aws:s3:::b");
            let outcome = read.err().map_or_else(String::new, |error| error.message);
            assert_eq!(
                outcome.is_empty(),
                rejection.is_empty(),
                "{text}: {outcome}"
            );
            assert!(outcome.contains(rejection), "{text}: {outcome}");
        }
    }
}
