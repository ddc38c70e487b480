//! Maintains the controller's readiness and its Raft metrics. A controller is ready when it is a
//! voter, knows a leader, and has caught up with the leader's commit index. The time at which it
//! last caught up tells catalog readers how fresh its data is.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hearth_core::ids::MonotonicMs;
use hearth_core::staleness;
use hearth_node::clock::{SharedClock, tick};
use hearth_node::health::Health;
use tokio::sync::SetOnce;
use tokio_util::sync::CancellationToken;

use crate::machine::ReplicatedState;
use crate::messages::log::MessageLog;
use crate::metrics::ControllerMetrics;
use crate::raft::{Consensus, MemberStatus};

/// Name of the `/readyz` condition that holds when this controller has caught up with the leader.
const CONSENSUS: &str = "consensus";
/// Name of the `/readyz` condition that holds when this controller is a voter.
const MEMBERSHIP: &str = "membership";
/// Interval at which this controller checks that it has caught up with the leader. The gauges are
/// updated at least this often.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The last time at which this controller had all committed commands. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Freshness {
    caught_up_at: Arc<AtomicU64>,
    /// Set when the controller has caught up for the first time since its start.
    caught_up_once: Arc<SetOnce<()>>,
    clock: SharedClock,
}

impl Freshness {
    /// Creates the value for a starting controller. It counts as caught up at its start, so that it
    /// has the same grace period as a controller that has just lost its leader.
    pub(crate) fn new(clock: &SharedClock) -> Self {
        Self {
            caught_up_at: Arc::new(AtomicU64::new(clock.monotonic_ms())),
            caught_up_once: Arc::default(),
            clock: Arc::clone(clock),
        }
    }

    fn note_caught_up(&self) {
        let now = self.clock.monotonic_ms();
        self.caught_up_at.store(now, Ordering::Relaxed);
        // Harmless: it fails only if it is already set.
        let _ = self.caught_up_once.set(());
    }

    /// Waits until a newly started controller has either caught up or knows that it is behind.
    /// Until then, its state may be days old without being marked as stale.
    pub(crate) async fn wait_for_initial_sync(&self) {
        while !self.is_behind() {
            let waited = tokio::time::timeout(POLL_INTERVAL, self.caught_up_once.wait());
            if waited.await.is_ok() {
                return;
            }
        }
    }

    /// Whether this controller has not caught up with a leader recently, so that its state may be
    /// stale.
    pub(crate) fn is_behind(&self) -> bool {
        let caught_up_at = MonotonicMs(self.caught_up_at.load(Ordering::Relaxed));
        staleness::is_behind(caught_up_at, MonotonicMs(self.clock.monotonic_ms()))
    }
}

/// Returns whether this controller is a voter in all Raft groups, and a description for `/readyz`.
/// A rolling restart must wait for that before it stops another controller, because each group
/// needs a majority of its voters.
fn membership(metadata: MemberStatus, messages: &[MemberStatus]) -> (bool, &'static str) {
    match metadata {
        MemberStatus::Voter if messages.iter().all(|one| *one == MemberStatus::Voter) => {
            (true, "votes")
        }
        MemberStatus::Voter => (false, "does not vote on the message log yet"),
        MemberStatus::Changing => (false, "the voters are being changed"),
        MemberStatus::Learner => (
            false,
            "a learner: the leader promotes it to a voter when it has the log and all code",
        ),
        MemberStatus::Removed => (false, "removed from the cluster"),
        MemberStatus::Unknown => (
            false,
            "in no cluster yet: one is formed when all its first controllers run, and later ones \
             join it by `hearth controllers add`",
        ),
    }
}

/// Updates readiness and the gauges until `stop`.
pub(crate) async fn run(
    consensus: Consensus<ReplicatedState>,
    messages: MessageLog,
    freshness: Freshness,
    health: Health,
    metrics: Arc<ControllerMetrics>,
    state_max_bytes: u64,
    stop: CancellationToken,
) {
    let mut leadership = consensus.watch_leadership();
    let fatal = consensus.watch_fatal();
    let broken = consensus.read(ReplicatedState::watch_broken);
    loop {
        let now = leadership.borrow_and_update().clone();
        let gauge = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
        metrics.term.set(gauge(now.term));
        metrics.is_leader.set(i64::from(now.is_leader));
        metrics.applied.set(gauge(consensus.applied_index()));
        let state = &metrics.state;
        state.snapshot_bytes.set(gauge(consensus.snapshot_bytes()));
        let used = consensus.read(|machine| machine.usage().percent(state_max_bytes));
        state.used_percent.set(gauge(used));
        state.show_accounts(&consensus.read(|machine| machine.usage().by_account(state_max_bytes)));
        let response = tokio::select! {
            () = stop.cancelled() => return,
            response = consensus.read_index() => response,
        };
        match response {
            Ok(index) => {
                freshness.note_caught_up();
                health.set_ready(CONSENSUS, true, format!("applied {index}"));
            }
            Err(error) => health.set_ready(CONSENSUS, false, error.to_string()),
        }
        let groups = messages.groups.iter();
        let statuses: Vec<MemberStatus> = groups
            .map(|group| group.consensus.member_status())
            .collect();
        let (votes, reason) = membership(consensus.member_status(), &statuses);
        health.set_ready(MEMBERSHIP, votes, reason);
        for fatal in [&fatal, &broken] {
            if let Some(reason) = fatal.borrow().clone() {
                health.fail(CONSENSUS, reason);
            }
        }
        tokio::select! {
            () = stop.cancelled() => return,
            // An error here means that consensus has stopped. It can be ignored, because the next
            // iteration reports it.
            _ = leadership.changed() => {}
            () = tick(&freshness.clock, POLL_INTERVAL) => {}
        }
    }
}

/// Sets the conditions of `/readyz`. Without them, the admin port would report "ready" at once.
pub(crate) fn mark_starting(health: &Health) {
    health.set_ready(CONSENSUS, false, "starting");
    health.set_ready(MEMBERSHIP, false, "starting");
}

#[cfg(test)]
mod tests {
    use hearth_node::clock::ManualClock;

    use super::*;

    #[test]
    fn only_a_voter_of_every_group_counts() {
        use MemberStatus::{Changing, Learner, Removed, Unknown, Voter};
        for member_status in [Voter, Changing, Learner, Removed, Unknown] {
            let is_voter = member_status == Voter;
            assert_eq!(
                membership(member_status, &[Voter; 2]).0,
                is_voter,
                "{member_status:?}"
            );
            let (votes, reason) = membership(Voter, &[Voter, member_status]);
            assert_eq!(votes, is_voter, "message log: {member_status:?}");
            assert_eq!(reason.contains("message log"), !is_voter, "{reason}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_starting_controller_is_settled_when_it_has_caught_up_or_is_behind() {
        let clock = Arc::new(ManualClock::new(0));
        let shared: SharedClock = clock.clone();
        let (first, second) = (Freshness::new(&shared), Freshness::new(&shared));
        let is_settled = async |one: &Freshness| {
            let waited = tokio::time::timeout(POLL_INTERVAL * 3, one.wait_for_initial_sync());
            waited.await.is_ok()
        };
        assert!(!is_settled(&first).await);
        first.note_caught_up();
        assert!(is_settled(&first).await && !is_settled(&second).await);
        clock.advance_ms(60_000);
        assert!(is_settled(&second).await);
    }

    #[test]
    fn a_controller_is_behind_until_it_has_caught_up_again() {
        let clock = Arc::new(ManualClock::new(0));
        let shared: SharedClock = clock.clone();
        let freshness = Freshness::new(&shared);
        assert!(!freshness.is_behind());
        clock.advance_ms(60_000);
        assert!(freshness.is_behind());
        freshness.note_caught_up();
        assert!(!freshness.is_behind());
    }
}
