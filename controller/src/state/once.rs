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

/// The maximum number of stored outcomes, across all accounts. A gateway retries a command for ten
/// seconds, and a cluster commits up to a thousand commands a second.
const KEPT_MAX: usize = 16_384;
/// Maximum stored length of a rejection message, in characters. Some messages quote the request,
/// which may be long.
const REFUSAL_MAX: usize = 512;
/// The longest token that is stored. A UUID has 36 characters.
pub(crate) const TOKEN_MAX: usize = 64;

/// The part of a reply that is stored. A function is not stored, as it is in the state already.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Outcome {
    /// A function, with the number of its last version then. Another client may have published a
    /// version since.
    Function(AccountId, FunctionName, u64),
    Transacted(Result<u64, Conflict>),
    Done,
    Refused(Error),
}

/// A token and the outcome of its command, in the form that snapshots have.
type Kept = (Arc<str>, Arc<Outcome>);

/// The outcomes of the newest commands, by token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Kept>", into = "Vec<Kept>")]
pub struct Once {
    /// The tokens, the oldest first.
    order: VecDeque<Arc<str>>,
    outcomes: BTreeMap<Arc<str>, Arc<Outcome>>,
}

impl From<Vec<Kept>> for Once {
    fn from(kept: Vec<Kept>) -> Self {
        Self {
            order: kept.iter().map(|(token, _)| Arc::clone(token)).collect(),
            outcomes: kept.into_iter().collect(),
        }
    }
}

impl From<Once> for Vec<Kept> {
    fn from(once: Once) -> Self {
        let Once { order, outcomes } = once;
        let kept = |token: Arc<str>| {
            let outcome = Arc::clone(outcomes.get(&token)?);
            Some((token, outcome))
        };
        order.into_iter().filter_map(kept).collect()
    }
}

impl Once {
    /// Whether no outcome is stored.
    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Returns the reply to a command that was executed before. A function is returned as it is
    /// now, with the number that its last version had then. If the function was deleted since, the
    /// reply is `Done`.
    pub(super) fn reply(&self, token: &str, state: &State) -> Option<Reply> {
        Some(match &**self.outcomes.get(token)? {
            Outcome::Function(account, name, last_version) => state
                .functions
                .function(account, name)
                .map_or(Reply::Done, |f| {
                    Reply::Function(Box::new(Function {
                        last_version: *last_version,
                        ..f.clone()
                    }))
                }),
            Outcome::Transacted(result) => Reply::Transacted(*result),
            Outcome::Done => Reply::Done,
            Outcome::Refused(error) => Reply::Refused(error.clone()),
        })
    }

    /// Stores a reply. Replies that no client receives are not stored.
    pub(super) fn keep(&mut self, token: &str, reply: &Reply) {
        let outcome = match reply {
            Reply::Function(f) => {
                Outcome::Function(f.account.clone(), f.name.clone(), f.last_version)
            }
            Reply::Transacted(result) => Outcome::Transacted(*result),
            Reply::Done => Outcome::Done,
            Reply::Refused(error) => Outcome::Refused(Error {
                message: error.message.chars().take(REFUSAL_MAX).collect(),
                ..error.clone()
            }),
            Reply::Grants(_) | Reply::Superseded | Reply::Unreadable => return,
        };
        if token.len() > TOKEN_MAX {
            return;
        }
        if self.order.len() >= KEPT_MAX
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
    use hearth_core::ErrorCode;

    use super::*;
    use crate::state::command::Command;
    use crate::state::command::Settled;
    use crate::state::tests::{create, function, history, settle, update_timeout};
    use crate::state::versions_tests::{change, published};

    fn once(token: &str, command: Command) -> Command {
        Command::Once {
            token: token.to_owned(),
            command: Box::new(command),
        }
    }

    #[test]
    fn a_repeated_command_changes_nothing_and_gets_the_same_answer() {
        let mut state = State::default();
        state.apply(1, &history()[0]);
        let (first, effects) = state.apply(2, &once("a", create("f")));
        assert_eq!(effects.len(), 1);
        let before = state.clone();
        let (second, effects) = state.apply(3, &once("a", create("f")));
        assert_eq!((&second, effects.len()), (&first, 0));
        assert_eq!(state, before);
        let (refused, _) = state.apply(4, &once("b", create("f")));
        assert!(matches!(refused, Reply::Refused(_)), "another client's");
        assert_eq!(state.apply(5, &once("b", create("f"))).0, refused);
    }

    /// A plain retry cannot solve this case: the second update would conflict with the first
    /// update, still in progress.
    #[test]
    fn an_update_in_progress_is_no_conflict_for_its_own_repetition() {
        let mut state = State::default();
        state.apply(1, &history()[0]);
        state.apply(2, &create("f"));
        state.apply(3, &settle("f", 2, Settled::Successful));
        let (first, _) = state.apply(50, &once("u", update_timeout("f", 9)));
        assert!(matches!(first, Reply::Function(_)), "{first:?}");
        assert_eq!(state.apply(51, &once("u", update_timeout("f", 9))).0, first);
        let (other, _) = state.apply(52, &update_timeout("f", 9));
        assert!(matches!(other, Reply::Refused(_)));
    }

    /// Another client publishes between the two times that the command is proposed.
    #[test]
    fn a_repeated_publication_is_answered_with_its_own_version() {
        let mut state = State::default();
        state.apply(1, &history()[0]);
        state.apply(3, &create("f"));
        state.apply(4, &settle("f", 3, Settled::Successful));
        let publish = once("p", change("f", published()));
        let first = function(state.apply(5, &publish));
        state.apply(6, &update_timeout("f", 9));
        state.apply(7, &settle("f", 6, Settled::Successful));
        let other = function(state.apply(8, &change("f", published())));
        let again = function(state.apply(9, &publish));
        let numbers = [&first, &other, &again].map(|f| f.last_version);
        assert_eq!(numbers, [1, 2, 1]);
        assert_eq!(again.versions.len(), 2, "else it is as it is now");
    }

    #[test]
    fn only_the_newest_are_kept() {
        let state = State::default();
        let mut kept = Once::default();
        for n in 0..=KEPT_MAX {
            kept.keep(&n.to_string(), &Reply::Done);
        }
        assert_eq!(
            (kept.order.len(), kept.outcomes.len()),
            (KEPT_MAX, KEPT_MAX)
        );
        assert_eq!(kept.reply("0", &state), None);
        assert_eq!(kept.reply("1", &state), Some(Reply::Done));
        let long = "x".repeat(TOKEN_MAX + 1);
        kept.keep(&long, &Reply::Done);
        assert_eq!(
            kept.order.len(),
            KEPT_MAX,
            "nor is a token that is too long"
        );
    }

    #[test]
    fn of_a_long_refusal_the_beginning_is_kept() {
        let mut kept = Once::default();
        let long = Error::new(ErrorCode::InvalidParameterValue, "é".repeat(60_000));
        kept.keep("t", &Reply::Refused(long));
        let Some(Reply::Refused(error)) = kept.reply("t", &State::default()) else {
            panic!("it was refused");
        };
        assert_eq!(error.message, "é".repeat(REFUSAL_MAX));
    }
}
