//! Keeps the membership of the message log's Raft groups equal to that of the metadata group. The
//! metadata leader forms the groups. After that, each group's leader adds and removes the same
//! controllers as the metadata group did. Leadership is balanced so that each controller leads
//! about the same number of groups, and a draining controller leads none. A single group has the
//! leader of the metadata, so that both share their heartbeats.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hearth_core::ids::NodeId;
use tokio_util::sync::CancellationToken;

use super::log::MessageLog;
use super::machine::MessageMachine;
use crate::machine::ReplicatedState;
use crate::raft::{Consensus, Members, Progress};
use crate::skipped::log_retry;
use crate::state::command::ClusterRole;

/// Interval between two checks of a group's membership. If a step fails, the next
/// check repeats it.
const EVERY: Duration = Duration::from_millis(250);

/// Interval between polls while waiting for a membership change to complete.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A leader transfers leadership to the preferred leader only after this many consecutive checks
/// have preferred another controller. That is ten seconds.
const STEADY: u32 = 40;

/// One step that brings a message group's membership closer to that of the metadata group.
#[derive(Debug, PartialEq, Eq)]
enum MembershipStep {
    /// Adds a controller, first as a learner.
    Add(u64, String),
    /// Makes these controllers the voters.
    Vote(BTreeSet<u64>),
    /// Removes a controller.
    Remove(u64),
}

/// Returns the next membership step, or `None` if no step is needed or a change is in progress.
/// `has_log` says whether a learner has caught up with the group's log. Only then is it promoted,
/// because a voter without the log is no help when another voter fails.
fn next_step(
    desired: &Members,
    found: &Members,
    has_log: impl Fn(u64) -> bool,
) -> Option<MembershipStep> {
    if desired.voters.is_empty() || desired.changing || found.changing {
        return None;
    }
    let is_member = |id: &u64| found.voters.contains_key(id) || found.learners.contains_key(id);
    if let Some((id, addr)) = desired.voters.iter().find(|(id, _)| !is_member(id)) {
        return Some(MembershipStep::Add(*id, addr.clone()));
    }
    let voters: BTreeSet<u64> = desired.voters.keys().copied().collect();
    if !voters.iter().eq(found.voters.keys()) {
        let mut new = voters.iter().filter(|id| !found.voters.contains_key(id));
        return new
            .all(|id| has_log(*id))
            .then_some(MembershipStep::Vote(voters));
    }
    let left = found.learners.keys().find(|id| !voters.contains(id));
    left.map(|id| MembershipStep::Remove(*id))
}

/// Returns the controller that should lead a group in a healthy cluster, chosen so that each
/// controller leads about the same number of groups.
fn preferred_leader(
    group: usize,
    voters: &BTreeMap<u64, String>,
    drains: impl Fn(u64) -> bool,
) -> Option<u64> {
    let able: Vec<u64> = voters.keys().copied().filter(|id| !drains(*id)).collect();
    able.get(group.checked_rem(able.len())?).copied()
}

/// Waits until exactly these controllers are the voters of all message groups. Returns `false` on
/// timeout.
pub(crate) async fn wait_for_voters(
    log: &MessageLog,
    desired: &BTreeMap<u64, String>,
    limit: Duration,
) -> bool {
    let has_followed = |group: &Consensus<MessageMachine>| {
        let found = group.members();
        found.voters.keys().eq(desired.keys()) && !found.changing
    };
    let following = async {
        while !log
            .groups
            .iter()
            .all(|group| has_followed(&group.consensus))
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(limit, following).await.is_ok()
}

/// Whether a controller leads a message group, as far as this controller knows.
pub(crate) fn leads_a_group(log: &MessageLog, id: u64) -> bool {
    let mut leaders = log.groups.iter().map(|g| g.consensus.leadership().leader);
    leaders.any(|leader| leader.is_some_and(|(leader, _)| leader == id))
}

/// Waits until a controller leads no message group, or for `limit`.
pub(crate) async fn wait_until_it_leads_none(log: &MessageLog, id: u64, limit: Duration) {
    let waiting = async {
        while leads_a_group(log, id) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    // Harmless: after a timeout, the wait for the groups' voters reports the problem.
    let _ = tokio::time::timeout(limit, waiting).await;
}

/// Keeps the members of one of `count` groups up to date until `stop`.
pub(crate) async fn run(
    metadata: Consensus<ReplicatedState>,
    number: usize,
    count: usize,
    group: Consensus<MessageMachine>,
    stop: CancellationToken,
) {
    let (mut unsteady, mut has_work) = (0, true);
    let (mut of_metadata, mut of_group) = (metadata.watch_changes(), group.watch_changes());
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = of_metadata.next_check(EVERY, has_work) => {}
            () = of_group.next_check(EVERY, has_work) => {}
        }
        has_work = true;
        let desired = metadata.members();
        if group.members().voters.is_empty() && metadata.leadership().is_leader {
            match group.initialize_by_majority(&desired.voters).await {
                Ok(true) => tracing::info!(number, "a group of the message log was formed"),
                Ok(false) => {}
                Err(error) => log_retry(&error, "a group is not formed yet"),
            }
            continue;
        }
        if !group.leadership().is_leader {
            (unsteady, has_work) = (0, false);
            continue;
        }
        if let Some(step) = next_step(&desired, &group.members(), |id| has_log(&group, id)) {
            take(&group, number, step).await;
            continue;
        }
        let drains = |id: u64| {
            let (role, id) = (ClusterRole::Controller, NodeId(id));
            metadata.read(|m| m.state().nodes.is_drain_requested(role, id))
        };
        let local_id = group.node_id();
        let shared = metadata.leader().map(|(id, _)| id);
        let better = shared
            .filter(|id| count == 1 && !drains(*id))
            .or_else(|| preferred_leader(number, &desired.voters, drains))
            .filter(|id| *id != local_id);
        // A controller's progress changes without an event.
        has_work = better.is_some() || !group.members().learners.is_empty();
        let better = better.filter(|id| has_log(&group, *id));
        unsteady = if better.is_some() { unsteady + 1 } else { 0 };
        if let Some(better) = better
            && (unsteady >= STEADY || drains(local_id))
        {
            unsteady = 0;
            if let Err(error) = group.transfer_leader(better).await {
                log_retry(&error, "the leadership of a group was not handed over");
            }
        }
    }
}

fn has_log(group: &Consensus<MessageMachine>, id: u64) -> bool {
    group.progress(id) == Progress::CaughtUp
}

async fn take(group: &Consensus<MessageMachine>, number: usize, step: MembershipStep) {
    tracing::info!(
        number,
        ?step,
        "a group of the message log follows the cluster's members"
    );
    let done = match step {
        MembershipStep::Add(id, addr) => group.add_learner(id, &addr).await,
        MembershipStep::Vote(voters) => group.change_membership(voters).await,
        MembershipStep::Remove(id) => group.remove(id).await,
    };
    if let Err(error) = done {
        tracing::warn!(number, %error, "the members of a group could not be changed yet");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(voters: &[u64], learners: &[u64]) -> Members {
        let named = |ids: &[u64]| ids.iter().map(|id| (*id, format!("h:{id}"))).collect();
        Members {
            voters: named(voters),
            learners: named(learners),
            changing: false,
        }
    }

    #[test]
    fn one_step_after_the_other_makes_them_the_same() {
        let desired = members(&[1, 3, 4], &[9]);
        let mut found = members(&[1, 2, 3], &[]);
        let next = |found: &Members| next_step(&desired, found, |_| true);
        assert_eq!(next(&found), Some(MembershipStep::Add(4, "h:4".to_owned())));
        found.learners.insert(4, "h:4".to_owned());
        assert_eq!(
            next_step(&desired, &found, |_| false),
            None,
            "it has no log yet"
        );
        assert_eq!(next(&found), Some(MembershipStep::Vote([1, 3, 4].into())));
        // That change of voters has removed the former voters. A remaining learner that is not in
        // the metadata group needs a removal step of its own.
        let found = members(&[1, 3, 4], &[2]);
        assert_eq!(next(&found), Some(MembershipStep::Remove(2)));
        assert_eq!(next(&members(&[1, 3, 4], &[])), None);
    }

    #[test]
    fn nothing_is_done_while_something_is_under_way_or_unknown() {
        let (desired, found) = (members(&[1, 2, 3], &[]), members(&[1], &[]));
        let changing = |members: &Members| Members {
            changing: true,
            ..members.clone()
        };
        let next = |desired: &Members, found: &Members| next_step(desired, found, |_| true);
        assert_eq!(next(&changing(&desired), &found), None);
        assert_eq!(next(&desired, &changing(&found)), None);
        assert_eq!(next(&Members::default(), &found), None);
    }

    #[test]
    fn controllers_lead_as_many_groups_each_and_drained_ones_none() {
        let voters = members(&[1, 3, 4], &[]).voters;
        let leaders = |drained: &[u64]| -> Vec<u64> {
            let leaders =
                (0..4).filter_map(|n| preferred_leader(n, &voters, |id| drained.contains(&id)));
            leaders.collect()
        };
        assert_eq!(leaders(&[]), [1, 3, 4, 1]);
        assert_eq!(leaders(&[3]), [1, 4, 1, 4]);
        assert!(leaders(&[1, 3, 4]).is_empty(), "all as it is");
    }
}
