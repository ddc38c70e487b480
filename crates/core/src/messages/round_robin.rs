//! The order in which the leader of a Raft group hands out due messages: round robin over accounts,
//! and within an account round robin over targets. So neither a busy account nor a busy target
//! delays others by more than one round. Within a target, the message that has been due longest
//! goes first.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};

use super::group::MessageGroupState;
use super::message::{Message, Target};
use super::store::OrderedStore;
use crate::ids::{AccountId, UnixMs};
use crate::store::Key;

/// A filter that selects the messages a consumer wants to lease.
#[derive(Clone, Debug, Default)]
pub struct LeaseFilter {
    /// Service and kind of the targets.
    pub kind: String,
    /// Targets with messages that the consumer cannot accept now.
    pub skip: BTreeSet<Target>,
    /// If set, only this target's messages are leased, regardless of `kind` and `skip`.
    pub only: Option<Target>,
    /// The numbers of messages of the target `only` to leave out, because they are being leased to
    /// other consumers right now.
    pub except: BTreeSet<u64>,
    /// The maximum number of messages.
    pub count: usize,
}

/// The position of the round robin: the account and targets that were served last, so that the next
/// lease request continues after them. A new leader starts from the beginning.
#[derive(Clone, Debug, Default)]
pub struct RoundRobin {
    account: Option<AccountId>,
    /// For each account with open messages, the target that was served last.
    keys: BTreeMap<AccountId, Key>,
}

/// Iterates over the whole map, starting after `key` and wrapping around.
fn after<'a, K: Ord, V>(
    map: &'a BTreeMap<K, V>,
    key: Option<&K>,
) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V> {
    let (later, earlier) = match key {
        Some(key) => (
            map.range((Excluded(key), Unbounded)),
            Some(map.range(..=key)),
        ),
        None => (map.range(..), None),
    };
    later.chain(earlier.into_iter().flatten())
}

impl RoundRobin {
    /// Chooses due messages, in the order in which they are to be tried.
    pub fn choose<S: OrderedStore>(
        &mut self,
        group: &MessageGroupState<S>,
        want: &LeaseFilter,
        now: UnixMs,
    ) -> Vec<Message> {
        if let Some(target) = &want.only {
            return group.due_messages(target, want, now);
        }
        self.keys
            .retain(|account, _| group.targets.contains_key(account));
        let accounts =
            after(&group.targets, self.account.as_ref()).filter_map(|(account, keys)| {
                let keys = after(keys, self.keys.get(account));
                let due =
                    keys.filter_map(|(key, queue)| Some((key, due(group, want, *queue, now)?)));
                // Stop after `want.count` targets, because each one yields at least one message.
                let due: VecDeque<_> = due.take(want.count).collect();
                (!due.is_empty()).then_some((account, due))
            });
        let mut round: VecDeque<_> = accounts.take(want.count).collect();
        let mut chosen = Vec::new();
        while chosen.len() < want.count
            && let Some((account, mut keys)) = round.pop_front()
            && let Some((key, mut due)) = keys.pop_front()
        {
            chosen.extend(due.pop_front().and_then(|number| group.message(number)));
            self.account = Some(account.clone());
            self.keys.insert(account.clone(), key.clone());
            if !due.is_empty() {
                keys.push_back((key, due));
            }
            if !keys.is_empty() {
                round.push_back((account, keys));
            }
        }
        chosen
    }
}

/// Returns the due messages of a target, if there are any and they match the request.
fn due<S: OrderedStore>(
    group: &MessageGroupState<S>,
    want: &LeaseFilter,
    id: u64,
    now: UnixMs,
) -> Option<VecDeque<u64>> {
    let queue = group.queues.get(&id)?;
    if queue.open == 0 || queue.target.key.kind != want.kind || want.skip.contains(&queue.target) {
        return None;
    }
    let due = group.due_numbers(id, now, want.count);
    (!due.is_empty()).then(|| due.into())
}
