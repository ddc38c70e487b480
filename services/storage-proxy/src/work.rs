//! Limits the policy evaluation work for one request. A request for many objects or items evaluates
//! the caller's policies once for each, so the work grows with the request size times the policy
//! size.

use std::collections::BTreeMap;

use hearth_aws_protocol::ApiError;
use hearth_core::policy::{Policy, PolicyValues};

use super::RequiredPermission;

/// The maximum number of policy evaluation steps per request. A step takes about 25 ns.
const STEPS_MAX: usize = 20_000_000;
/// The size of a request's resources and condition values, in bytes, below which steps are not
/// counted. This spares typical requests the cost of the estimate.
const UNCOUNTED_BYTES: usize = 4 << 10;

/// The cost of comparing one text with some patterns.
#[derive(Clone, Copy, Debug, Default)]
struct MatchCost {
    steps: usize,
    /// The additional steps for each 16 bytes of the compared text.
    per_block: usize,
}

impl MatchCost {
    fn add(&mut self, patterns: &PolicyValues) {
        for pattern in patterns.iter() {
            self.steps += 4 + pattern.len() / 16;
            // Only the pattern part between two `*` needs a search through the text, so only its
            // cost grows with the text's length.
            let inner = pattern
                .split_once('*')
                .and_then(|(_, rest)| rest.rsplit_once('*'));
            self.per_block += match inner {
                Some((inner, _)) if inner.contains('?') => 16 * (2 + inner.len() / 64),
                Some(_) => 1,
                None => 0,
            };
        }
    }

    fn of(self, text: &str) -> usize {
        self.steps + self.per_block * text.len().div_ceil(16)
    }
}

/// The costs of all policies of a request.
#[derive(Debug, Default)]
pub(super) struct PolicyCosts {
    action: MatchCost,
    resource: MatchCost,
    /// The costs of conditions, by their keys in lower case.
    keys: BTreeMap<String, MatchCost>,
    /// The number of condition key lookups in all policies. Each lookup costs one step per
    /// condition value of the request.
    lookups: usize,
}

impl PolicyCosts {
    pub(super) fn add(&mut self, policy: &Policy) {
        for statement in policy.statement.iter() {
            for patterns in statement.action.iter().chain(&statement.not_action) {
                self.action.add(patterns);
            }
            for patterns in statement.resource.iter().chain(&statement.not_resource) {
                self.resource.add(patterns);
            }
            for (key, patterns) in statement.condition.values().flatten() {
                let cost = self.keys.entry(key.to_ascii_lowercase()).or_default();
                cost.add(patterns);
                self.lookups += 1;
            }
        }
    }

    fn steps(&self, needed: &RequiredPermission) -> usize {
        let values = needed.context.iter();
        let values = values.filter_map(|(key, value)| Some(self.keys.get(key)?.of(value)));
        self.action.of(&needed.action)
            + self.resource.of(&needed.resource)
            + self.lookups * (needed.context.len() + needed.known_keys.len())
            + values.sum::<usize>()
    }
}

/// The policy evaluation work that one request has used so far.
#[derive(Debug, Default)]
pub(crate) struct PolicyWork {
    bytes: usize,
    steps: usize,
    costs: Option<PolicyCosts>,
}

impl PolicyWork {
    /// Counts the steps for a permission before it is evaluated. `costs` runs at most once.
    pub(super) fn charge(
        &mut self,
        needed: &RequiredPermission,
        costs: impl FnOnce() -> PolicyCosts,
    ) -> Result<(), ApiError> {
        let values = needed.context.iter().map(|(_, value)| 8 + value.len());
        self.bytes += needed.resource.len() + values.sum::<usize>() + 32 * needed.known_keys.len();
        if self.bytes > UNCOUNTED_BYTES {
            self.steps += self.costs.get_or_insert_with(costs).steps(needed);
        }
        if self.steps > STEPS_MAX {
            let text = "The request is too large for the caller's policies. Send smaller requests.";
            return Err(ApiError::validation(text));
        }
        Ok(())
    }
}
