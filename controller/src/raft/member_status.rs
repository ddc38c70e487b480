//! A node's role in its Raft group, and a member's replication progress. The role determines the
//! node's readiness. The leader uses both to decide when to promote a learner to voter.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;

use super::consensus::ConsensusInner;
use super::machine::Machine;
use super::types::Membership;

/// The time without a response to a heartbeat after which a member counts as silent.
const SILENT_AFTER: Duration = Duration::from_secs(3);

/// The role of a node in its group, by the membership in its own log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberStatus {
    /// The node's log has no membership. The group does not exist yet, or has not let this node in.
    Unknown,
    /// The group has members, but this node is not one of them.
    Removed,
    /// The node gets the log but does not vote.
    Learner,
    /// A change of voters is in progress (joint consensus), and the node is a voter in only the old
    /// or only the new configuration.
    Changing,
    /// The node votes.
    Voter,
}

impl MemberStatus {
    pub(super) fn of(id: u64, membership: &Membership) -> Self {
        let configs = membership.get_joint_config();
        if configs.iter().all(BTreeSet::is_empty) {
            return Self::Unknown;
        }
        let votes_in = configs.iter().filter(|voters| voters.contains(&id)).count();
        match votes_in {
            0 if membership.get_node(&id).is_some() => Self::Learner,
            0 => Self::Removed,
            all if all == configs.len() => Self::Voter,
            _ => Self::Changing,
        }
    }
}

/// A member's replication progress, as the leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// The member does not respond.
    Silent,
    /// The member lacks this number of entries.
    Behind(u64),
    /// The member has all entries, or will have them in a moment.
    CaughtUp,
}

/// The leader's view of a member's log. Positions are indexes, `None` before the first
/// entry.
#[derive(Debug, Clone, Copy)]
struct ReplicationState {
    /// The time since the member last responded; `None` if it never did.
    silence: Option<Duration>,
    /// The last entry that the member has.
    matched: Option<u64>,
    /// The index of the log entry that holds the newest membership.
    membership: Option<u64>,
    /// The last entry of the leader.
    last: Option<u64>,
}

impl ReplicationState {
    /// Returns the member's replication progress. A member counts as behind until it has the entry
    /// with the newest membership, however small its lag, because until then it does not know that
    /// it is a member.
    fn progress(self, max_lag: u64) -> Progress {
        if self.silence.is_none_or(|silence| silence > SILENT_AFTER) {
            return Progress::Silent;
        }
        let entries = |index: Option<u64>| index.map_or(0, |index| index.saturating_add(1));
        let lacks = entries(self.last).saturating_sub(entries(self.matched));
        if self.matched < self.membership || lacks > max_lag {
            return Progress::Behind(lacks);
        }
        Progress::CaughtUp
    }
}

impl<M: Machine> ConsensusInner<M> {
    pub(super) fn member_status(&self) -> MemberStatus {
        let metrics = self.raft.metrics().borrow_watched().clone();
        MemberStatus::of(self.peers.node_id, metrics.membership_config.membership())
    }

    /// Returns a member's replication progress. Only the leader knows it, so on other nodes every
    /// member is reported as silent.
    pub(super) fn progress(&self, id: u64) -> Progress {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let reported = metrics.heartbeat.as_ref().and_then(|all| *all.get(&id)?);
        let matched = metrics.replication.as_ref().and_then(|all| *all.get(&id)?);
        let membership = metrics.membership_config.log_id().as_ref();
        let copied = ReplicationState {
            silence: reported.map(|reported| reported.elapsed()),
            matched: matched.map(|matched| matched.index),
            membership: membership.map(|entry| entry.index),
            last: metrics.last_log_index,
        };
        copied.progress(self.raft.config().replication_lag_threshold)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::raft::types::Member;

    fn membership(configs: &[&[u64]], nodes: &[u64]) -> Membership {
        let configs = configs
            .iter()
            .map(|voters| voters.iter().copied().collect());
        let configs: Vec<BTreeSet<u64>> = configs.collect();
        let node = |id: &u64| (*id, Member::default());
        let nodes: BTreeMap<u64, Member> = nodes.iter().map(node).collect();
        Membership::new(configs, nodes).unwrap()
    }

    #[test]
    fn a_node_votes_when_it_does_so_on_both_sides_of_a_change() {
        let stable = membership(&[&[1, 2, 3]], &[1, 2, 3, 4]);
        let joint = membership(&[&[1, 2, 3], &[1, 2, 4]], &[1, 2, 3, 4]);
        for (id, in_stable, in_joint) in [
            (1, MemberStatus::Voter, MemberStatus::Voter),
            (3, MemberStatus::Voter, MemberStatus::Changing),
            (4, MemberStatus::Learner, MemberStatus::Changing),
            (5, MemberStatus::Removed, MemberStatus::Removed),
        ] {
            assert_eq!(MemberStatus::of(id, &stable), in_stable, "{id}");
            assert_eq!(MemberStatus::of(id, &joint), in_joint, "{id}");
        }
        assert_eq!(
            MemberStatus::of(1, &Membership::default()),
            MemberStatus::Unknown
        );
    }

    #[test]
    fn a_member_has_caught_up_when_it_lacks_few_entries() {
        let copied = |matched, last| ReplicationState {
            silence: Some(Duration::from_millis(100)),
            matched,
            membership: Some(50),
            last: Some(last),
        };
        for (copied, expected) in [
            (copied(None, 50), Progress::Behind(51)),
            (copied(Some(49), 50), Progress::Behind(1)),
            (copied(Some(50), 50), Progress::CaughtUp),
            (copied(Some(50), 1_050), Progress::CaughtUp),
            (copied(Some(50), 1_051), Progress::Behind(1_001)),
        ] {
            assert_eq!(copied.progress(1_000), expected, "{copied:?}");
        }
        for silence in [None, Some(SILENT_AFTER + Duration::from_millis(1))] {
            let silent = ReplicationState {
                silence,
                ..copied(Some(50), 50)
            };
            assert_eq!(silent.progress(1_000), Progress::Silent);
        }
    }
}
