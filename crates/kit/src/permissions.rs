//! Permission checks for handlers that must work out themselves which resources a request accesses.

use std::sync::Arc;

use hearth_core::policy::{Policy, Request};

use crate::Error;

/// An authorization query: may the caller perform this action on this resource?
#[derive(Clone, Copy, Debug)]
pub struct AccessQuery<'a> {
    /// The action, such as `ssm:GetParameter`.
    pub action: &'a str,
    /// The resource's ARN, or `*`.
    pub resource: &'a str,
    /// The resource's own policy, if it has one.
    pub policy: Option<&'a Policy>,
    /// Whether the resource belongs to the caller's account.
    pub is_own: bool,
    /// The condition keys specific to this request, with names in lower case.
    pub context: &'a [(&'a str, &'a str)],
}

impl<'a> AccessQuery<'a> {
    /// Creates a query for a resource of the caller's account that has no policy of its own.
    pub fn new(action: &'a str, resource: &'a str) -> Self {
        Self {
            action,
            resource,
            policy: None,
            is_own: true,
            context: &[],
        }
    }
}

/// Evaluates the permissions of one caller. Gateways implement it with IAM policies.
pub trait PermissionEvaluator: Send + Sync {
    /// Checks that the caller may perform the action.
    ///
    /// # Errors
    /// The policies do not allow the action. The message is AWS's.
    fn check(&self, question: &AccessQuery<'_>) -> Result<(), Error>;

    /// Whether the resource policy alone allows the caller to perform the action. Used for
    /// cross-account callers. By default, a policy that allows the action to all principals counts.
    fn resource_policy_allows(&self, question: &AccessQuery<'_>) -> bool {
        let request = Request {
            callers: &[],
            action: question.action,
            resource: question.resource,
            context: question.context,
        };
        question
            .policy
            .is_some_and(|policy| policy.allows(&request))
    }
}

impl<F: Fn(&AccessQuery<'_>) -> Result<(), Error> + Send + Sync> PermissionEvaluator for F {
    fn check(&self, question: &AccessQuery<'_>) -> Result<(), Error> {
        self(question)
    }
}

struct NoPermissions;

impl PermissionEvaluator for NoPermissions {
    fn check(&self, question: &AccessQuery<'_>) -> Result<(), Error> {
        let (action, resource) = (question.action, question.resource);
        Err(Error::access_denied(format!(
            "User: anonymous is not authorized to perform: {action} on resource: {resource}"
        )))
    }

    fn resource_policy_allows(&self, _: &AccessQuery<'_>) -> bool {
        false
    }
}

/// The permissions of a caller.
#[derive(Clone, derive_more::Debug)]
#[debug("Permissions")]
pub struct Permissions(Arc<dyn PermissionEvaluator>);

impl Permissions {
    /// Returns the permissions of the account itself: everything in the account is allowed.
    pub fn all() -> Self {
        Self::from_evaluator(|_: &AccessQuery<'_>| Ok(()))
    }

    /// Returns permissions that allow nothing.
    pub fn none() -> Self {
        Self::from_evaluator(NoPermissions)
    }

    pub(crate) fn shared(evaluate: Arc<dyn PermissionEvaluator>) -> Self {
        Self(evaluate)
    }

    /// Returns permissions backed by an evaluator.
    pub fn from_evaluator(evaluate: impl PermissionEvaluator + 'static) -> Self {
        Self(Arc::new(evaluate))
    }

    /// Checks that the caller may run `action`, such as `ssm:GetParameter`, on a resource of the
    /// caller's account.
    ///
    /// # Errors
    /// The caller's policies do not allow it.
    pub fn check(&self, action: &str, resource: &str) -> Result<(), Error> {
        self.check_access(&AccessQuery::new(action, resource))
    }

    /// Checks that the caller may perform an action.
    ///
    /// # Errors
    /// The policies do not allow it.
    pub fn check_access(&self, question: &AccessQuery<'_>) -> Result<(), Error> {
        self.0.check(question)
    }

    /// Whether the resource policy alone allows the caller to perform the action.
    pub fn resource_policy_allows(&self, question: &AccessQuery<'_>) -> bool {
        self.0.resource_policy_allows(question)
    }
}
