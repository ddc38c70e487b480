//! Promotes Raft learners to voters, on the leader. Only `hearth controllers add` creates learners,
//! so every learner in the membership is an unfinished addition. If that command or the leader
//! stops midway, the next leader finishes the work without an operator (docs/internals/adr/0028).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hearth_core::Backoff;
use tokio_util::sync::CancellationToken;

use crate::blobs::Digest;
use crate::machine::ReplicatedState;
use crate::mirror::ReplicaChecker;
use crate::raft::{Consensus, Progress};

/// Maximum number of voters. More voters make every commit slower and bring no more safety than
/// five.
pub(crate) const VOTERS_MAX: usize = 5;
/// Interval at which learners are checked.
/// It grows while a learner lacks code or cannot be promoted.
const EVERY: Backoff = Backoff::from_millis(250, 5_000);

/// The reason why a learner does not vote yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub(crate) enum PromotionBlocker {
    /// There are [`VOTERS_MAX`] voters.
    #[display("there are {VOTERS_MAX} voters already; remove one")]
    Full,
    /// The learner does not respond to the leader.
    #[display("it does not respond to the leader")]
    Silent,
    /// The learner is missing this many log entries.
    #[display("it lacks {_0} entries of the log")]
    Log(u64),
    /// The learner is missing this many archives of function code and layers.
    #[display("it lacks code (archives: {_0})")]
    Code(usize),
}

/// Returns the reason not to promote a learner that is known without asking it about code blobs.
/// The log is checked first, because the learner finds out from the log which blobs it needs.
fn before_code(voters: usize, log: Progress) -> Option<PromotionBlocker> {
    if voters >= VOTERS_MAX {
        return Some(PromotionBlocker::Full);
    }
    match log {
        Progress::Silent => Some(PromotionBlocker::Silent),
        Progress::Behind(entries) => Some(PromotionBlocker::Log(entries)),
        Progress::CaughtUp => None,
    }
}

/// Returns the pause before the next check of learners. The pause grows with each unsuccessful
/// check (`in_vain`): one that queried a learner for code it lacks, or that failed to promote it.
fn next_pause(pause: Duration, in_vain: bool) -> Duration {
    if in_vain {
        EVERY.after(pause)
    } else {
        EVERY.first
    }
}

/// Blobs that a learner was seen to have.
type ConfirmedBlobs = BTreeSet<Digest>;

/// The task that promotes learners. Clones are equivalent.
#[derive(Clone, Debug)]
pub(crate) struct LearnerPromoter {
    pub(crate) consensus: Consensus<ReplicatedState>,
    /// Checks which controllers have copies of the code blobs. `None` if the code is in an external
    /// store.
    pub(crate) copies: Option<ReplicaChecker>,
}

impl LearnerPromoter {
    /// Runs on every controller until `stop`, and acts only on the leader.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut seen = BTreeMap::new();
        let mut pause = EVERY.first;
        let mut changes = self.consensus.watch_changes();
        loop {
            let has_learners = !self.consensus.members().learners.is_empty();
            tokio::select! {
                () = stop.cancelled() => return,
                () = changes.next_check(pause, has_learners) => {}
            }
            tokio::select! {
                () = stop.cancelled() => return,
                in_vain = self.promote_learners(&mut seen) => pause = next_pause(pause, in_vain),
            }
        }
    }

    /// Promotes learners to voters. Returns whether the check was unsuccessful, as [`next_pause`]
    /// defines it.
    async fn promote_learners(&self, seen: &mut BTreeMap<u64, ConfirmedBlobs>) -> bool {
        let members = self.consensus.members();
        seen.retain(|id, _| members.learners.contains_key(id));
        if members.changing || !self.consensus.leadership().is_leader {
            return false;
        }
        let mut in_vain = false;
        for (id, addr) in members.learners {
            let seen = seen.entry(id).or_default();
            if let Some(obstacle) = self.promotion_blocker(id, &addr, seen).await {
                in_vain |= matches!(obstacle, PromotionBlocker::Code(_));
                continue;
            }
            match self.consensus.promote(id).await {
                Ok(()) => tracing::info!(id, "a controller that was added votes now"),
                Err(error) => {
                    in_vain = true;
                    tracing::warn!(id, %error, "a learner cannot vote yet");
                }
            }
        }
        in_vain
    }

    /// Returns the blocker that keeps a learner from voting, as the leader knows it.
    pub(crate) async fn promotion_blocker(
        &self,
        id: u64,
        addr: &str,
        seen: &mut ConfirmedBlobs,
    ) -> Option<PromotionBlocker> {
        let voters = self.consensus.members().voters.len();
        let early = before_code(voters, self.consensus.progress(id));
        let (None, Some(copies)) = (early, &self.copies) else {
            return early;
        };
        let missing = copies.missing_at(&[addr.to_owned()], seen).await;
        (missing > 0).then_some(PromotionBlocker::Code(missing))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learner_that_stays_without_code_is_asked_every_five_seconds() {
        let pauses =
            std::iter::successors(Some(EVERY.first), |pause| Some(next_pause(*pause, true)));
        let pauses: Vec<_> = pauses.map(|pause| pause.as_millis()).take(7).collect();
        assert_eq!(pauses, [250, 500, 1_000, 2_000, 4_000, 5_000, 5_000]);
        assert_eq!(next_pause(EVERY.limit, false), EVERY.first);
    }

    #[test]
    fn a_learner_votes_when_it_has_the_log_and_there_is_room() {
        for (voters, log, expected) in [
            (2, Progress::CaughtUp, None),
            (VOTERS_MAX - 1, Progress::CaughtUp, None),
            (VOTERS_MAX, Progress::CaughtUp, Some(PromotionBlocker::Full)),
            (2, Progress::Silent, Some(PromotionBlocker::Silent)),
            (2, Progress::Behind(7), Some(PromotionBlocker::Log(7))),
        ] {
            assert_eq!(before_code(voters, log), expected, "{voters} {log:?}");
        }
    }
}
