//! Join tokens. Each token lets one node join, once, until the token expires. The state holds only
//! the hashes of the tokens, so a reader of a snapshot cannot join with them.

use std::collections::{BTreeMap, BTreeSet};

use hearth_core::error::{Error, ErrorCode, Result};
use hearth_core::ids::{NodeId, UnixMs};
use serde::{Deserialize, Serialize};

use super::command::Command;
use super::{ApplyOutcome, State, done};

/// The role name of a join token that is for a whole machine.
pub const MACHINE_ROLE: &str = "machine";
/// The maximum number of tokens at a time. Used and expired tokens count until they are removed.
const TOKENS_MAX: usize = 1_000;
/// How long a join token is kept after its expiry, so that a late attempt gets a more helpful error
/// than "unknown".
const REMEMBERED_MS: u64 = 24 * 3_600_000;
/// The maximum number of node names that are remembered as taken.
const JOINED_MAX: usize = 100_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct JoinToken {
    /// The role that the token is for: that of a node, or [`MACHINE_ROLE`].
    role: String,
    /// The only node that may use the token, if the token names one.
    node: Option<u64>,
    /// The roles that a machine may have with the token.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    machine_roles: Vec<String>,
    /// The time at which the token expires.
    expires_at: UnixMs,
    /// The node that used the token, and its request.
    used: Option<TokenUse>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct TokenUse {
    node: u64,
    /// The hash of the node's certificate request.
    request: String,
}

/// A node's request to join.
#[derive(Clone, Copy, Debug)]
pub struct JoinAttempt<'a> {
    /// The SHA-256 of the token's secret, in hex.
    pub hash: &'a str,
    /// The node's role: `controller`, `worker` or `gateway`.
    pub role: &'a str,
    /// The node's id.
    pub node: u64,
    /// The hash of the node's certificate request.
    pub request: &'a str,
    /// The time of the request, as the proposer set it.
    pub at: UnixMs,
}

/// The tokens, and the nodes that have joined with a token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTokens {
    /// The tokens by their hashes.
    tokens: BTreeMap<String, JoinToken>,
    /// The names of the nodes that have joined, as `role/id`. A token that is not bound to a
    /// specific node cannot be used to take one of these names.
    joined: BTreeSet<String>,
}

fn taken<T>(role: &str, node: u64) -> Result<T> {
    denied(format!(
        "there is a {role} {node} already; give the new node another id, or create a token with --id {node}"
    ))
}

fn denied<T>(text: impl Into<String>) -> Result<T> {
    Err(Error::new(ErrorCode::AccessDenied, text))
}

impl JoinTokens {
    /// Whether there are no tokens and no nodes that have joined.
    pub fn is_empty(&self) -> bool {
        self.tokens.is_empty() && self.joined.is_empty()
    }

    /// Checks that [`Self::admit`] would admit the node, without changing anything. `is_known` says
    /// whether the node exists already. The caller provides it, because Raft members and gateways
    /// are not recorded in the state.
    pub(crate) fn check(&self, joining: &JoinAttempt<'_>, is_known: bool) -> Result<()> {
        let name = format!("{}/{}", joining.role, joining.node);
        let token = self.tokens.get(joining.hash).cloned();
        let mut copy = Self {
            tokens: token
                .map(|t| (joining.hash.to_owned(), t))
                .into_iter()
                .collect(),
            joined: self.joined.get(&name).cloned().into_iter().collect(),
        };
        copy.admit(joining, is_known)
    }

    /// Returns the roles that a machine may have with a token. An unknown token allows none.
    pub(crate) fn machine_roles(&self, hash: &str) -> Vec<String> {
        let token = self.tokens.get(hash);
        token.map_or_else(Vec::new, |token| token.machine_roles.clone())
    }

    /// Returns the highest number of a machine that has joined or has a token, or 0.
    pub(crate) fn highest_machine(&self) -> u64 {
        let tokens = self.tokens.values().filter(|t| t.role == MACHINE_ROLE);
        let joined = self.joined.iter().filter_map(|name| name.split_once('/'));
        let joined = joined.filter(|(role, _)| *role == MACHINE_ROLE);
        // Harmless: a name without a number cannot collide with a new machine's number.
        let numbers = joined.filter_map(|(_, number)| number.parse().ok());
        numbers
            .chain(tokens.filter_map(|t| t.node))
            .max()
            .unwrap_or(0)
    }

    pub(super) fn create(
        &mut self,
        hash: &str,
        role: &str,
        node: Option<u64>,
        expires_at: UnixMs,
        at: UnixMs,
    ) -> Result<()> {
        self.tokens
            .retain(|_, token| token.expires_at.0.saturating_add(REMEMBERED_MS) > at.0);
        if self.tokens.len() >= TOKENS_MAX {
            return Err(Error::new(
                ErrorCode::PreconditionFailed,
                format!(
                    "there are {TOKENS_MAX} join tokens already; they go a day after their expiry"
                ),
            ));
        }
        // Two controllers may have chosen the same number at the same time.
        if role == MACHINE_ROLE && node <= Some(self.highest_machine()) {
            return Err(Error::new(
                ErrorCode::PreconditionFailed,
                "another token was created at the same time; try again",
            ));
        }
        let token = JoinToken {
            role: role.to_owned(),
            node,
            machine_roles: Vec::new(),
            expires_at,
            used: None,
        };
        self.tokens.insert(hash.to_owned(), token);
        Ok(())
    }

    /// Redeems a join token for one node. Repeating the same request succeeds again, because the
    /// first response may have been lost. That is safe, because the repeated request has the same
    /// public key. A machine gets new keys and the secrets each time, so its token still expires.
    pub(super) fn admit(&mut self, joining: &JoinAttempt<'_>, is_known: bool) -> Result<()> {
        let JoinAttempt {
            hash,
            role,
            node,
            request,
            at,
        } = *joining;
        let name = format!("{role}/{node}");
        let is_taken = is_known || self.joined.contains(&name);
        let Some(token) = self.tokens.get_mut(hash) else {
            return denied(
                "the join token is unknown to this cluster; create one with `hearth token create`",
            );
        };
        let is_expired = at.0 >= token.expires_at.0;
        if let Some(used) = &token.used {
            let is_repeated = used.node == node && used.request == request && token.role == role;
            if is_repeated && !(role == MACHINE_ROLE && is_expired) {
                return Ok(());
            }
            return denied(format!(
                "the join token was used already, by {} {}; create one with `hearth token create`",
                token.role, used.node
            ));
        }
        if is_expired {
            return denied("the join token has expired; create one with `hearth token create`");
        }
        if token.role != role {
            return denied(format!(
                "the join token is for a {}, not for a {role}",
                token.role
            ));
        }
        match token.node {
            Some(expected) if expected != node => {
                return denied(format!(
                    "the join token is for {role} {expected}, not for {node}"
                ));
            }
            None if is_taken => {
                return taken(role, node);
            }
            Some(_) | None => {}
        }
        token.used = Some(TokenUse {
            node,
            request: request.to_owned(),
        });
        if self.joined.len() < JOINED_MAX {
            self.joined.insert(name);
        }
        Ok(())
    }
}

impl State {
    pub(super) fn create_join_token(&mut self, command: &Command) -> Result<ApplyOutcome> {
        let Command::CreateJoinToken {
            hash,
            role,
            node,
            machine_roles,
            expires_at,
            at,
        } = command
        else {
            return Ok(done());
        };
        self.join_tokens
            .create(hash, role, *node, *expires_at, *at)?;
        if let Some(token) = self.join_tokens.tokens.get_mut(hash) {
            token.machine_roles.clone_from(machine_roles);
        }
        Ok(done())
    }

    pub(super) fn use_join_token(&mut self, command: &Command) -> Result<ApplyOutcome> {
        let Command::UseJoinToken {
            hash,
            role,
            node,
            request,
            at,
        } = command
        else {
            return Ok(done());
        };
        let is_known = role == "worker" && self.nodes.worker(NodeId(*node)).is_some();
        let joining = JoinAttempt {
            hash,
            role,
            node: *node,
            request,
            at: *at,
        };
        self.join_tokens.admit(&joining, is_known)?;
        Ok(done())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joining<'a>(
        hash: &'a str,
        role: &'a str,
        node: u64,
        request: &'a str,
        at: u64,
    ) -> JoinAttempt<'a> {
        JoinAttempt {
            hash,
            role,
            node,
            request,
            at: UnixMs(at),
        }
    }

    fn with(node: Option<u64>) -> JoinTokens {
        let mut tokens = JoinTokens::default();
        tokens
            .create("h", "worker", node, UnixMs(1_000), UnixMs(0))
            .unwrap();
        tokens
    }

    fn rejection_message(tokens: &mut JoinTokens, joining: &JoinAttempt<'_>) -> String {
        tokens.admit(joining, false).expect_err("refused").message
    }

    #[test]
    fn a_token_lets_one_node_in_once() {
        let mut tokens = with(None);
        tokens
            .admit(&joining("h", "worker", 7, "r", 1), false)
            .unwrap();
        // Repeating the same request must succeed, because its first response may have been lost.
        tokens
            .admit(&joining("h", "worker", 7, "r", 2), false)
            .unwrap();
        for again in [
            joining("h", "worker", 7, "other", 2),
            joining("h", "worker", 8, "r", 2),
            joining("h", "gateway", 7, "r", 2),
        ] {
            assert!(rejection_message(&mut tokens, &again).contains("used already, by worker 7"));
        }
    }

    #[test]
    fn a_rejected_use_of_a_token_does_not_consume_it() {
        let mut tokens = with(None);
        for (wrong, text) in [
            (joining("x", "worker", 7, "r", 1), "unknown"),
            (joining("h", "controller", 7, "r", 1), "is for a worker"),
            (joining("h", "worker", 7, "r", 1_000), "expired"),
        ] {
            assert!(rejection_message(&mut tokens, &wrong).contains(text));
        }
        let taken = tokens.admit(&joining("h", "worker", 7, "r", 1), true);
        assert!(taken.expect_err("taken").message.contains("--id 7"));
        tokens
            .admit(&joining("h", "worker", 8, "r", 1), false)
            .unwrap();
        let mut bound = with(Some(7));
        let other = joining("h", "worker", 8, "r", 1);
        assert!(rejection_message(&mut bound, &other).contains("is for worker 7"));
        bound
            .admit(&joining("h", "worker", 7, "r", 1), true)
            .unwrap();
    }

    #[test]
    fn a_name_that_joined_is_taken_for_tokens_without_an_id() {
        let mut tokens = with(None);
        tokens
            .admit(&joining("h", "worker", 7, "r", 1), false)
            .unwrap();
        tokens
            .create("i", "worker", None, UnixMs(1_000), UnixMs(1))
            .unwrap();
        let second = joining("i", "worker", 7, "s", 2);
        assert!(rejection_message(&mut tokens, &second).contains("worker 7 already"));
    }

    #[test]
    fn a_token_that_is_tried_is_not_used_up() {
        let mut tokens = with(None);
        let [one, other] = [7, 8].map(|node| joining("h", "worker", node, "r", 1));
        tokens.check(&one, false).unwrap();
        tokens.check(&other, false).unwrap();
        let taken = tokens.check(&one, true).expect_err("taken");
        assert!(taken.message.contains("--id 7"));
        with(Some(7)).check(&one, true).unwrap();
        let invented = joining("x", "worker", 7, "r", 1);
        let unknown = tokens.check(&invented, false).expect_err("unknown");
        assert!(unknown.message.contains("unknown"));

        tokens.admit(&one, false).unwrap();
        tokens.check(&one, true).unwrap();
        assert!(tokens.check(&other, false).is_err());
        tokens
            .create("i", "worker", None, UnixMs(1_000), UnixMs(1))
            .unwrap();
        let again = tokens.check(&joining("i", "worker", 7, "s", 2), false);
        assert!(again.expect_err("joined").message.contains("--id 7"));
    }

    #[test]
    fn old_tokens_are_swept_and_their_number_is_limited() {
        let mut tokens = JoinTokens::default();
        let create = |tokens: &mut JoinTokens, n: usize, at: u64| {
            tokens.create(&n.to_string(), "worker", None, UnixMs(at + 10), UnixMs(at))
        };
        for n in 0..TOKENS_MAX {
            create(&mut tokens, n, 0).unwrap();
        }
        assert!(create(&mut tokens, TOKENS_MAX, 5).is_err());
        create(&mut tokens, TOKENS_MAX, REMEMBERED_MS + 10).unwrap();
        assert_eq!(tokens.tokens.len(), 1);
    }

    #[test]
    fn no_two_machines_get_the_same_number() {
        let (mut tokens, late) = (JoinTokens::default(), UnixMs(3 * REMEMBERED_MS));
        let create = |tokens: &mut JoinTokens, hash, number, at: UnixMs| {
            tokens.create(hash, MACHINE_ROLE, Some(number), UnixMs(at.0 + 9), at)
        };
        create(&mut tokens, "a", 2, UnixMs(0)).unwrap();
        create(&mut tokens, "b", 2, UnixMs(0)).unwrap_err();
        let joining = JoinAttempt {
            hash: "a",
            role: MACHINE_ROLE,
            node: 2,
            request: "r",
            at: UnixMs(1),
        };
        for _ in 0..2 {
            tokens.admit(&joining, false).unwrap();
        }
        let at = UnixMs(9);
        tokens
            .admit(&JoinAttempt { at, ..joining }, false)
            .unwrap_err();
        // The token is gone by now, but its machine is remembered.
        create(&mut tokens, "c", 2, late).unwrap_err();
        create(&mut tokens, "c", 3, late).unwrap();
    }
}
