//! A web function as it is stored: one document with its revisions and endpoints, so that a change
//! of routing is atomic. The code and the settings of a revision are in the function that runs it.

use std::collections::BTreeMap;

use hearth_kit::{DocumentType, Error};
use serde::{Deserialize, Serialize};

use crate::{conflict, invalid, not_found, over_quota};

/// AWS's quota of revisions for one function.
pub(crate) const REVISIONS_MAX: u8 = 50;
/// AWS's quota of endpoints for one function.
pub(crate) const ENDPOINTS_MAX: u8 = 10;

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct WebFunction {
    pub(crate) created_ms: u64,
    /// The revisions, oldest first.
    pub(crate) revisions: Vec<Revision>,
    pub(crate) endpoints: BTreeMap<String, Endpoint>,
    pub(crate) policy: Option<StoredPolicy>,
}

impl DocumentType for WebFunction {
    const KIND: &'static str = "lambda/web-function";
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct StoredPolicy {
    pub(crate) text: String,
    pub(crate) revision_id: String,
}

/// The state of a revision, or of the endpoint that serves it. The order is from worst to best.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Deserialize,
    Serialize,
    derive_more::Display,
)]
pub(crate) enum State {
    Failed,
    #[default]
    Pending,
    Active,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Revision {
    pub(crate) id: String,
    pub(crate) description: Option<String>,
    pub(crate) created_ms: u64,
    pub(crate) state: State,
    /// The reason why the revision failed, or why its server did not start.
    pub(crate) problem: Option<String>,
    /// The end of that server's log. Only the newest revision keeps it.
    pub(crate) log: String,
    pub(crate) bucket: String,
    pub(crate) key: String,
    pub(crate) version_id: Option<String>,
    pub(crate) slots: u32,
    pub(crate) timeout_s: u32,
    /// Whether the revision fails if its server does not start.
    pub(crate) requires_start: bool,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Endpoint {
    /// The first label of the host name.
    pub(crate) id: String,
    pub(crate) description: Option<String>,
    pub(crate) needs_iam: bool,
    /// The revisions with their percentages. `None`: the newest active revision.
    pub(crate) weights: Option<Weights>,
    pub(crate) max_environments: Option<u32>,
    /// The requests in a second.
    pub(crate) rate_limit: Option<u32>,
    pub(crate) created_ms: u64,
    pub(crate) updated_ms: Option<u64>,
}

/// The ids of one or two revisions, with percentages that add up to 100.
pub(crate) type Weights = Vec<(String, u32)>;

impl Revision {
    pub(crate) fn state_reason(&self) -> String {
        let state = self.state.to_string().to_lowercase();
        match (&self.problem, self.log.as_str()) {
            (None, _) => format!("The revision is {state}."),
            (Some(problem), "") => problem.clone(),
            (Some(problem), log) => format!("{problem}\nThe end of its log:\n{log}"),
        }
    }
}

impl WebFunction {
    pub(crate) fn revision(&self, id: &str) -> Result<&Revision, Error> {
        let found = self.revisions.iter().find(|one| one.id == id);
        found.ok_or_else(|| not_found("revision", id))
    }

    pub(crate) fn endpoint(&self, name: &str) -> Result<&Endpoint, Error> {
        let found = self.endpoints.get(name);
        found.ok_or_else(|| not_found("endpoint", name))
    }

    /// Returns the revisions that an endpoint serves now, with their percentages.
    pub(crate) fn routes(&self, endpoint: &Endpoint) -> Vec<(&Revision, u32)> {
        let Some(weights) = &endpoint.weights else {
            let newest = self.revisions.iter().max_by_key(|one| one.state);
            return Vec::from_iter(newest.map(|revision| (revision, 100)));
        };
        let weight = |revision: &Revision| weights.iter().find(|(id, _)| *id == revision.id);
        let all = self.revisions.iter();
        all.filter_map(|one| Some((one, weight(one)?.1))).collect()
    }

    pub(crate) fn endpoint_state(&self, endpoint: &Endpoint) -> State {
        let states = self.routes(endpoint).into_iter().map(|(one, _)| one.state);
        states.min().unwrap_or(State::Failed)
    }

    /// Returns the maximum number of sandboxes of each revision that an endpoint serves. An endpoint
    /// divides its maximum by the weights, and endpoints that serve the same revision add theirs.
    pub(crate) fn sandbox_limits(&self) -> BTreeMap<&str, Option<u32>> {
        let mut limits = BTreeMap::new();
        for endpoint in self.endpoints.values() {
            let routes = self.routes(endpoint);
            let others = u32::from(routes.len() > 1);
            for (revision, weight) in routes {
                // Each revision gets one sandbox, and its share of the rest.
                let share = |max: u32| max.saturating_sub(2 * others) * weight / 100 + others;
                let sum = limits.entry(revision.id.as_str()).or_insert(Some(0));
                *sum = sum
                    .zip(endpoint.max_environments)
                    .map(|(sum, max)| sum + share(max));
            }
        }
        limits
    }

    /// Returns the name of an endpoint that serves a revision.
    fn endpoint_of(&self, id: &str) -> Option<&str> {
        let serves = |endpoint| self.routes(endpoint).iter().any(|(one, _)| one.id == id);
        let found = self.endpoints.iter().find(|(_, endpoint)| serves(endpoint));
        found.map(|(name, _)| name.as_str())
    }

    /// Adds a revision. At the quota, it removes and returns the oldest one that is not in use.
    pub(crate) fn add_revision(&mut self, mut new: Revision) -> Result<Option<Revision>, Error> {
        let mut removed = None;
        if self.revisions.len() >= REVISIONS_MAX.into() {
            let is_unused =
                |one: &Revision| one.state != State::Pending && self.endpoint_of(&one.id).is_none();
            let oldest = self.revisions.iter().position(is_unused);
            let text = "All revisions are pending or in use. Try again later.";
            removed = Some(
                self.revisions
                    .remove(oldest.ok_or_else(|| over_quota(text))?),
            );
        }
        for older in &mut self.revisions {
            older.log.clear();
            // Lists are sorted by this time, and the clocks of gateways differ.
            new.created_ms = new.created_ms.max(older.created_ms + 1);
        }
        self.revisions.push(new);
        Ok(removed)
    }

    pub(crate) fn remove_revision(&mut self, id: &str) -> Result<Revision, Error> {
        let removed = self.revision(id)?.clone();
        if let Some(name) = self.endpoint_of(id) {
            return Err(conflict(format!(
                "The endpoint {name} serves the revision {id}. Route it to another revision first."
            )));
        }
        self.revisions.retain(|one| one.id != id);
        Ok(removed)
    }

    pub(crate) fn add_endpoint(&mut self, name: &str, endpoint: Endpoint) -> Result<(), Error> {
        if self.endpoints.contains_key(name) {
            return Err(conflict(format!("The endpoint {name} already exists.")));
        }
        if self.endpoints.len() >= ENDPOINTS_MAX.into() {
            let text = format!("A web function has at most {ENDPOINTS_MAX} endpoints.");
            return Err(over_quota(text));
        }
        if self.revisions.is_empty() {
            return Err(invalid("An endpoint needs a revision. Create one first."));
        }
        self.endpoints.insert(name.to_owned(), endpoint);
        Ok(())
    }

    /// Checks the weights that a request gives an endpoint.
    pub(crate) fn check_weights(&self, weights: &Weights) -> Result<(), Error> {
        let is_repeated = matches!(&weights[..], [(one, _), (other, _)] if one == other);
        if is_repeated || weights.iter().map(|(_, weight)| weight).sum::<u32>() != 100 {
            let text = "revisionWeights must name different revisions, and add up to 100.";
            return Err(invalid(text));
        }
        for (id, _) in weights {
            let state = self.revision(id)?.state;
            if state != State::Active {
                let text =
                    format!("The revision {id} is {state}. Only an active one gets requests.");
                return Err(conflict(text));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::State::{Active, Failed, Pending};
    use super::*;

    fn function(states: &[State]) -> WebFunction {
        let mut function = WebFunction::default();
        for (index, state) in states.iter().enumerate() {
            let (id, state) = (index.to_string(), *state);
            let revision = Revision {
                id,
                state,
                ..Revision::default()
            };
            function.add_revision(revision).unwrap();
        }
        function
    }

    fn endpoint(weights: &[(&str, u32)], max_environments: Option<u32>) -> Endpoint {
        let weights = weights
            .iter()
            .map(|(id, weight)| ((*id).to_owned(), *weight));
        Endpoint {
            weights: Some(Vec::from_iter(weights)).filter(|all| !all.is_empty()),
            max_environments,
            ..Endpoint::default()
        }
    }

    #[test]
    fn traffic_moves_only_to_an_active_revision() {
        for (states, served, state) in [
            (&[Active, Active][..], "1", Active),
            (&[Active, Active, Pending, Failed], "1", Active),
            (&[Failed, Pending], "1", Pending),
            (&[Failed], "0", Failed),
        ] {
            let (function, latest) = (function(states), endpoint(&[], None));
            assert_eq!(function.routes(&latest)[0].0.id, served);
            assert_eq!(function.endpoint_state(&latest), state);
        }
    }

    #[test]
    fn a_revision_in_use_is_never_removed() {
        let mut function = function(&[Active; 50]);
        function
            .add_endpoint("a", endpoint(&[("0", 100)], None))
            .unwrap();
        function.remove_revision("0").unwrap_err();
        let removed = function.add_revision(Revision::default()).unwrap();
        assert_eq!(removed.unwrap().id, "1");
        assert_eq!(function.revisions.len(), 50);
    }

    #[test]
    fn the_revisions_of_an_endpoint_share_its_sandboxes() {
        for (max, weight) in (2..40).flat_map(|max| (1..100).map(move |weight| (max, weight))) {
            let mut function = function(&[Active; 2]);
            let canary = endpoint(&[("0", weight), ("1", 100 - weight)], Some(max));
            function.add_endpoint("a", canary).unwrap();
            let limits = function.sandbox_limits();
            let (old, new) = (limits["0"].unwrap(), limits["1"].unwrap());
            assert!(old.min(new) >= 1 && (max - 1..=max).contains(&(old + new)));

            function.add_endpoint("b", endpoint(&[], None)).unwrap();
            let limits = function.sandbox_limits();
            assert_eq!((limits["0"], limits["1"]), (Some(old), None));
        }
    }
}
