//! Statements as Lambda's `AddPermission` writes them.

use std::collections::BTreeMap;

use super::{Conditions, Effect, PolicyValues, Principal, Statement};
use crate::error::{Error, Result};

/// The fields of an `AddPermission` request, from which the statement is built.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Permission {
    pub statement_id: String,
    /// The operation, for example `lambda:InvokeFunction`.
    pub action: String,
    /// A service, an account, an ARN or `*`.
    pub principal: String,
    /// ARN of the resource that calls on behalf of the principal.
    pub source_arn: Option<String>,
    /// Account of the resource that calls on behalf of the principal.
    pub source_account: Option<String>,
    /// Organization of the caller.
    pub principal_org_id: Option<String>,
    /// The `EventSourceToken` that the caller must supply.
    pub event_source_token: Option<String>,
    /// The authentication of calls through a function's URL: `NONE` or `AWS_IAM`.
    pub url_auth_type: Option<String>,
    /// Whether the permission is restricted to calls through the function's URL.
    pub invoked_via_url: Option<bool>,
}

impl Permission {
    /// Returns the statement for the function, version or alias of this ARN.
    pub fn statement(self, resource: String) -> Result<Statement> {
        if self.url_auth_type.is_some() && self.action != "lambda:InvokeFunctionUrl" {
            return Err(Error::invalid(
                "FunctionUrlAuthType is only supported for lambda:InvokeFunctionUrl action",
            ));
        }
        let principal = principal(self.principal)?;
        let mut condition = Conditions::new();
        let mut demand = |operator: &str, key: &str, value: Option<String>| {
            if let Some(value) = value {
                let of = condition.entry(operator.to_owned()).or_default();
                of.insert(key.to_owned(), PolicyValues::One(value));
            }
        };
        let (equals, via_url) = ("StringEquals", self.invoked_via_url);
        demand(equals, "lambda:FunctionUrlAuthType", self.url_auth_type);
        demand(equals, "aws:PrincipalOrgID", self.principal_org_id);
        demand(equals, "AWS:SourceAccount", self.source_account);
        demand(equals, "lambda:EventSourceToken", self.event_source_token);
        demand("ArnLike", "AWS:SourceArn", self.source_arn);
        let via_url = via_url.map(|is| is.to_string());
        demand("Bool", "lambda:InvokedViaFunctionUrl", via_url);
        Ok(Statement {
            sid: Some(self.statement_id),
            principal: Some(principal),
            action: Some(PolicyValues::One(self.action)),
            resource: Some(PolicyValues::One(resource)),
            condition,
            ..Statement::new(Effect::Allow)
        })
    }
}

fn principal(text: String) -> Result<Principal> {
    let named = |kind: &str, value: String| {
        Principal::Named(BTreeMap::from([(
            kind.to_owned(),
            PolicyValues::One(value),
        )]))
    };
    let is_account = text.len() == 12 && text.bytes().all(|b| b.is_ascii_digit());
    let mut parts = text.split(':');
    let is_arn = parts.next() == Some("arn")
        && parts
            .next()
            .is_some_and(|partition| partition.starts_with("aws"))
        && matches!(parts.next(), Some("iam" | "sts"));
    if text == "*" {
        Ok(Principal::Everybody(text))
    } else if is_account {
        Ok(named("AWS", format!("arn:aws:iam::{text}:root")))
    } else if is_arn {
        Ok(named("AWS", text))
    } else if text.ends_with(".amazonaws.com") || text.ends_with(".amazon.com") {
        Ok(named("Service", text))
    } else {
        Err(Error::invalid(
            "The provided principal was invalid. Please check the principal and try again.",
        ))
    }
}
