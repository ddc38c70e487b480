//! Deduplication: commands that are executed once, however often they are proposed. The outcomes of
//! the newest commands are stored under the token that the client chose. A client that did not
//! receive the reply proposes the command again with the same token.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use hearth_core::Error;
use hearth_core::function::Function;
use hearth_core::ids::AccountId;
use hearth_core::name::FunctionName;
use hearth_core::store::Conflict;
use serde::{Deserialize, Serialize};

use super::State;
use super::reply::Reply;

/// Maximum number of stored outcomes, across all accounts. It covers a gateway's ten seconds of
/// retries at the cluster's peak rate of a thousand commands a second.
const OUTCOMES_MAX: usize = 16_384;
/// Maximum stored length of a rejection message, in characters. Some messages quote the request,
/// which may be long.
const REJECTION_MAX: usize = 512;
/// The longest token that is stored. A UUID has 36 characters.
pub(crate) const TOKEN_MAX: usize = 64;

/// The part of a command's reply that is stored for deduplication. For a function only its name is
/// stored, because the function itself is already in the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum StoredOutcome {
    /// The reply was a function. The number is that of its newest version at the time, which is
    /// stored because another client may publish a version before the retry.
    Function(AccountId, FunctionName, u64),
    Transacted(Result<u64, Conflict>),
    Done,
    Refused(Error),
}

/// A token and the outcome of its command, in the form that snapshots have.
type OutcomeEntry = (Arc<str>, Arc<StoredOutcome>);

/// The outcomes of the newest commands, by token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<OutcomeEntry>", into = "Vec<OutcomeEntry>")]
pub struct DedupCache {
    /// The tokens, the oldest first.
    order: VecDeque<Arc<str>>,
    outcomes: BTreeMap<Arc<str>, Arc<StoredOutcome>>,
}

impl From<Vec<OutcomeEntry>> for DedupCache {
    fn from(cached: Vec<OutcomeEntry>) -> Self {
        Self {
            order: cached.iter().map(|(token, _)| Arc::clone(token)).collect(),
            outcomes: cached.into_iter().collect(),
        }
    }
}

impl From<DedupCache> for Vec<OutcomeEntry> {
    fn from(once: DedupCache) -> Self {
        let DedupCache { order, outcomes } = once;
        let cached = |token: Arc<str>| {
            let outcome = Arc::clone(outcomes.get(&token)?);
            Some((token, outcome))
        };
        order.into_iter().filter_map(cached).collect()
    }
}

impl DedupCache {
    /// Whether no outcome is stored.
    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Rebuilds the reply to a command that was already executed with this token. A function is
    /// returned in its current state, but with the newest version number from the original reply.
    /// If the function has since been deleted, the reply is `Done`.
    pub(super) fn reply(&self, token: &str, state: &State) -> Option<Reply> {
        Some(match &**self.outcomes.get(token)? {
            StoredOutcome::Function(account, name, last_version) => state
                .functions
                .function(account, name)
                .map_or(Reply::Done, |f| {
                    Reply::Function(Box::new(Function {
                        last_version: *last_version,
                        ..f.clone()
                    }))
                }),
            StoredOutcome::Transacted(result) => Reply::Transacted(*result),
            StoredOutcome::Done => Reply::Done,
            StoredOutcome::Refused(error) => Reply::Refused(error.clone()),
        })
    }

    /// Stores a reply. Replies that no client receives are not stored.
    pub(super) fn store(&mut self, token: &str, reply: &Reply) {
        let outcome = match reply {
            Reply::Function(f) => {
                StoredOutcome::Function(f.account.clone(), f.name.clone(), f.last_version)
            }
            Reply::Transacted(result) => StoredOutcome::Transacted(*result),
            Reply::Done => StoredOutcome::Done,
            Reply::Refused(error) => StoredOutcome::Refused(Error {
                message: error.message.chars().take(REJECTION_MAX).collect(),
                ..error.clone()
            }),
            Reply::Grants(_) | Reply::Superseded | Reply::Unreadable => return,
        };
        if token.len() > TOKEN_MAX {
            return;
        }
        if self.order.len() >= OUTCOMES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.outcomes.remove(&oldest);
        }
        let token: Arc<str> = token.into();
        let known = self.outcomes.insert(Arc::clone(&token), Arc::new(outcome));
        if known.is_none() {
            self.order.push_back(token);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::command::{Command, SettleOutcome};
    use crate::state::tests::versions::{change, published};
    use crate::state::tests::{create, function, history, settle, update_timeout};

    fn once(token: &str, command: Command) -> Command {
        Command::Once {
            token: token.to_owned(),
            command: Box::new(command),
        }
    }

    #[test]
    fn a_repeated_command_changes_nothing_and_gets_the_same_response() {
        let mut state = State::default();
        state.apply(1, &history()[0]);
        let (first, effects) = state.apply(2, &once("a", create("f")));
        assert_eq!(effects.len(), 1);
        let before = state.clone();
        let (second, effects) = state.apply(3, &once("a", create("f")));
        assert_eq!((&second, effects.len()), (&first, 0));
        assert_eq!(state, before);
        let (rejected, _) = state.apply(4, &once("b", create("f")));
        assert!(matches!(rejected, Reply::Refused(_)), "another client's");
        assert_eq!(state.apply(5, &once("b", create("f"))).0, rejected);
    }

    /// Without deduplication, a retried update would be rejected because it conflicts with its own
    /// first attempt, which is still in progress.
    #[test]
    fn an_update_in_progress_is_no_conflict_for_its_own_repetition() {
        let mut state = State::default();
        state.apply(1, &history()[0]);
        state.apply(2, &create("f"));
        state.apply(3, &settle("f", 2, SettleOutcome::Successful));
        let (first, _) = state.apply(50, &once("u", update_timeout("f", 9)));
        assert!(matches!(first, Reply::Function(_)), "{first:?}");
        assert_eq!(state.apply(51, &once("u", update_timeout("f", 9))).0, first);
        let (other, _) = state.apply(52, &update_timeout("f", 9));
        assert!(matches!(other, Reply::Refused(_)));
    }

    /// Another client publishes a version between the command's first proposal and its retry.
    #[test]
    fn a_repeated_publication_is_answered_with_its_own_version() {
        let mut state = State::default();
        state.apply(1, &history()[0]);
        state.apply(3, &create("f"));
        state.apply(4, &settle("f", 3, SettleOutcome::Successful));
        let publish = once("p", change("f", published()));
        let first = function(state.apply(5, &publish));
        state.apply(6, &update_timeout("f", 9));
        state.apply(7, &settle("f", 6, SettleOutcome::Successful));
        let other = function(state.apply(8, &change("f", published())));
        let again = function(state.apply(9, &publish));
        let numbers = [&first, &other, &again].map(|f| f.last_version);
        assert_eq!(numbers, [1, 2, 1]);
        assert_eq!(again.versions.len(), 2, "else it is as it is now");
    }

    #[test]
    fn only_the_newest_are_kept() {
        let state = State::default();
        let mut cached = DedupCache::default();
        for n in 0..=OUTCOMES_MAX {
            cached.store(&n.to_string(), &Reply::Done);
        }
        assert_eq!(
            (cached.order.len(), cached.outcomes.len()),
            (OUTCOMES_MAX, OUTCOMES_MAX)
        );
        assert_eq!(cached.reply("0", &state), None);
        assert_eq!(cached.reply("1", &state), Some(Reply::Done));
        let long = "x".repeat(TOKEN_MAX + 1);
        cached.store(&long, &Reply::Done);
        assert_eq!(
            cached.order.len(),
            OUTCOMES_MAX,
            "nor is a token that is too long"
        );
    }

    #[test]
    fn of_a_long_rejection_the_beginning_is_kept() {
        let mut cached = DedupCache::default();
        let long = Error::invalid("é".repeat(60_000));
        cached.store("t", &Reply::Refused(long));
        let Some(Reply::Refused(error)) = cached.reply("t", &State::default()) else {
            panic!("it was refused");
        };
        assert_eq!(error.message, "é".repeat(REJECTION_MAX));
    }
}
