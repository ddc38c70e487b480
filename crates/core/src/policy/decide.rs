//! Combined evaluation of all policies that apply to a request. "An explicit deny in any policy
//! overrides any allow". Identities are limited by their boundary and session. Resources allow the
//! principals that they name. The rules are those of "Policy evaluation logic" in IAM's guide.

use super::{Policy, PolicyResult, Request};

/// All policies that apply to a request.
#[derive(Clone, Debug, Default)]
pub struct Policies<'a> {
    /// The policies of the caller and its groups.
    pub identity: Vec<&'a Policy>,
    /// The permissions boundary. An empty one allows nothing.
    pub boundary: Option<Vec<&'a Policy>>,
    /// The policies of the session. An empty list allows nothing.
    pub session: Option<Vec<&'a Policy>>,
    /// The policy of the resource.
    pub resource: Option<&'a Policy>,
    /// Whether the resource belongs to the caller's account.
    pub is_own: bool,
}

/// The kind of policy that a denial comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PolicySource {
    /// Policies of the caller and its groups.
    Identity,
    /// The permissions boundary.
    Boundary,
    /// The session.
    Session,
    /// The resource.
    Resource,
}

/// The reason for a denial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccessDenial {
    /// Whether a statement denies the request. Otherwise no statement allows it.
    pub is_explicit: bool,
    /// The kind of policy that caused the denial.
    pub by: PolicySource,
}

/// The authorization decision for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessDecision {
    /// The request is allowed.
    Allowed,
    /// The request is denied.
    Refused(AccessDenial),
}

impl AccessDenial {
    /// Returns AWS's error message.
    pub fn text(self, request: &Request<'_>) -> String {
        let caller = request.callers.first().copied().unwrap_or_default();
        let Request {
            action, resource, ..
        } = request;
        let begin = format!(
            "User: {caller} is not authorized to perform: {action} on resource: {resource}"
        );
        let by = match self.by {
            PolicySource::Identity => "identity-based policy",
            PolicySource::Boundary => "permissions boundary",
            PolicySource::Session => "session policy",
            PolicySource::Resource => "resource-based policy",
        };
        if self.is_explicit {
            let article = match self.by {
                PolicySource::Identity => "an",
                PolicySource::Boundary | PolicySource::Session | PolicySource::Resource => "a",
            };
            format!("{begin} with an explicit deny in {article} {by}")
        } else {
            format!("{begin} because no {by} allows the {action} action")
        }
    }
}

/// Returns the combined result of several policies of one kind.
fn evaluate_all(policies: &[&Policy], request: &Request<'_>) -> PolicyResult {
    let said = policies.iter().map(|policy| policy.evaluate(request));
    said.max().unwrap_or(PolicyResult::Nothing)
}

impl Policies<'_> {
    /// Evaluates a request.
    pub fn decide(&self, request: &Request<'_>) -> AccessDecision {
        let rejected = |is_explicit, by| AccessDecision::Refused(AccessDenial { is_explicit, by });
        let identity = evaluate_all(&self.identity, request);
        let limit = |policies: &Option<Vec<&Policy>>| {
            let said = policies.as_ref().map(|all| evaluate_all(all, request));
            said.unwrap_or(PolicyResult::Allow)
        };
        let (boundary, session) = (limit(&self.boundary), limit(&self.session));
        let resource = self
            .resource
            .map_or(PolicyResult::Nothing, |policy| policy.evaluate(request));
        for (said, by) in [
            (identity, PolicySource::Identity),
            (resource, PolicySource::Resource),
            (boundary, PolicySource::Boundary),
            (session, PolicySource::Session),
        ] {
            if said == PolicyResult::Deny {
                return rejected(true, by);
            }
        }
        // "If the resource-based policy allows the principal directly, a single permission is
        // enough"; an implicit deny in a boundary or a session policy does not limit what is given
        // to the user or the session itself.
        if self.is_own && resource == PolicyResult::Allow {
            return AccessDecision::Allowed;
        }
        let is_given_to_role = self.is_own && resource == PolicyResult::ToRole;
        if !self.is_own && resource == PolicyResult::Nothing {
            return rejected(false, PolicySource::Resource);
        }
        if identity == PolicyResult::Nothing && !is_given_to_role {
            return rejected(false, PolicySource::Identity);
        }
        if boundary == PolicyResult::Nothing {
            return rejected(false, PolicySource::Boundary);
        }
        if session == PolicyResult::Nothing {
            return rejected(false, PolicySource::Session);
        }
        AccessDecision::Allowed
    }
}

#[cfg(test)]
#[path = "decide_tests.rs"]
mod tests;
