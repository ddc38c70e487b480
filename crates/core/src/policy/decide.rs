//! Combined evaluation of all policies that apply to a request. "An explicit deny in any policy
//! overrides any allow". Identities are limited by their boundary and session. Resources allow the
//! principals that they name. The rules are those of "Policy evaluation logic" in IAM's guide.

use super::{Policy, Request, Said};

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
pub enum Source {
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
pub struct Refusal {
    /// Whether a statement denies the request. Otherwise no statement allows it.
    pub is_explicit: bool,
    /// The kind of policy that caused the denial.
    pub by: Source,
}

/// The authorization decision for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The request is allowed.
    Allowed,
    /// The request is denied.
    Refused(Refusal),
}

impl Refusal {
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
            Source::Identity => "identity-based policy",
            Source::Boundary => "permissions boundary",
            Source::Session => "session policy",
            Source::Resource => "resource-based policy",
        };
        if self.is_explicit {
            let article = match self.by {
                Source::Identity => "an",
                Source::Boundary | Source::Session | Source::Resource => "a",
            };
            format!("{begin} with an explicit deny in {article} {by}")
        } else {
            format!("{begin} because no {by} allows the {action} action")
        }
    }
}

/// Returns the combined result of several policies of one kind.
fn together(policies: &[&Policy], request: &Request<'_>) -> Said {
    let said = policies.iter().map(|policy| policy.said(request));
    said.max().unwrap_or(Said::Nothing)
}

impl Policies<'_> {
    /// Evaluates a request.
    pub fn decide(&self, request: &Request<'_>) -> Decision {
        let refused = |is_explicit, by| Decision::Refused(Refusal { is_explicit, by });
        let identity = together(&self.identity, request);
        let limit = |policies: &Option<Vec<&Policy>>| {
            let said = policies.as_ref().map(|all| together(all, request));
            said.unwrap_or(Said::Allow)
        };
        let (boundary, session) = (limit(&self.boundary), limit(&self.session));
        let resource = self
            .resource
            .map_or(Said::Nothing, |policy| policy.said(request));
        for (said, by) in [
            (identity, Source::Identity),
            (resource, Source::Resource),
            (boundary, Source::Boundary),
            (session, Source::Session),
        ] {
            if said == Said::Deny {
                return refused(true, by);
            }
        }
        // "If the resource-based policy allows the principal directly, a single permission is
        // enough"; an implicit deny in a boundary or a session policy does not limit what is given
        // to the user or the session itself.
        if self.is_own && resource == Said::Allow {
            return Decision::Allowed;
        }
        let is_given_to_role = self.is_own && resource == Said::ToRole;
        if !self.is_own && resource == Said::Nothing {
            return refused(false, Source::Resource);
        }
        if identity == Said::Nothing && !is_given_to_role {
            return refused(false, Source::Identity);
        }
        if boundary == Said::Nothing {
            return refused(false, Source::Boundary);
        }
        if session == Said::Nothing {
            return refused(false, Source::Session);
        }
        Decision::Allowed
    }
}

#[cfg(test)]
#[path = "decide_tests.rs"]
mod tests;
