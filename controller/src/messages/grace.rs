//! Extends message leases after a leader outage. Consumers continue working while a Raft group has
//! no leader, but cannot renew their leases. So when a controller becomes leader or regains its
//! majority, it first extends the leases that have expired or soon will, and only then grants new
//! ones. A live consumer renews its leases within this grace period. The only cost is that a dead
//! consumer's messages are redelivered a little later. A quick election is no outage, or frequent
//! ones would keep those messages leased for ever.

use std::sync::Arc;

use hearth_core::error::Error;
use hearth_core::ids::{MonotonicMs, UnixMs};
use hearth_core::messages::{Command, MessageChange, MessageStep};
use hearth_node::clock::SharedClock;
use tokio::sync::Mutex;
use tracing::info;

use super::machine::MessageMachine;
use super::retry_elsewhere_error;
use crate::raft::Consensus;

/// The time that consumers get to renew their leases after an outage. It exceeds their renewal
/// interval of 10 s (`services/lambda/src/events/settle.rs`), because they may first try a
/// controller that has stopped.
const GRACE_MS: u64 = 15_000;
/// The longest leader outage that needs no grace period. It is harmless because a live consumer's
/// lease has at least 20 s left when the outage starts.
const AWAY_MS: u64 = 5_000;
/// The time after which a leader has granted the grace period for an outage before its term.
const SETTLED_MS: u64 = 2_000;
/// Maximum number of leases that one Raft command extends.
const BATCH: usize = 1_000;

/// The time when this controller was last seen to lead with a majority.
#[derive(Clone, Copy, Debug)]
struct LastLeadership {
    term: u64,
    at: MonotonicMs,
}

impl LastLeadership {
    /// Whether this leadership has continued without an outage: the term is the same, and the last
    /// check was recent.
    fn goes_on(self, term: u64, now: MonotonicMs) -> bool {
        self.term == term && now.since(self.at) < AWAY_MS
    }
}

/// Whether a new leader follows a settled one without an outage. `contact` has the times of that
/// one's first and last message.
fn is_quick_succession(contact: Option<(MonotonicMs, MonotonicMs)>, now: MonotonicMs) -> bool {
    contact
        .is_some_and(|(first, last)| last.since(first) >= SETTLED_MS && now.since(last) < AWAY_MS)
}

/// Grants the lease grace period for one Raft group of the message log. Clones share the state.
#[derive(Clone, Debug)]
pub(crate) struct LeaseGrace {
    consensus: Consensus<MessageMachine>,
    clock: SharedClock,
    led: Arc<Mutex<Option<LastLeadership>>>,
}

impl LeaseGrace {
    pub(crate) fn new(consensus: Consensus<MessageMachine>, clock: SharedClock) -> Self {
        Self {
            consensus,
            clock,
            led: Arc::default(),
        }
    }

    /// Extends the leases if there was a leader outage, and returns once expired leases may safely
    /// be given to other consumers. It is called before each new lease, and every second. Fails if
    /// this controller does not lead or has no majority.
    pub(super) async fn ensure_granted(&self) -> Result<(), Error> {
        let mut led = self.led.lock().await;
        let leadership = self.consensus.leadership();
        if !leadership.is_leader {
            return Err(retry_elsewhere_error("the group's leader has just changed"));
        }
        // Do not extend leases without a majority. The command would be committed only when the
        // majority returns, and the extension might have run out before any consumer could renew
        // its lease.
        if self.consensus.has_lost_quorum() {
            return Err(retry_elsewhere_error(
                "the group's leader cannot reach a majority",
            ));
        }
        let term = leadership.term;
        let now = self.now();
        if !led.is_some_and(|led| led.goes_on(term, now))
            && !is_quick_succession(self.consensus.last_leader_contact(), now)
        {
            self.give().await?;
        }
        let at = self.now();
        *led = Some(LastLeadership { term, at });
        Ok(())
    }

    fn now(&self) -> MonotonicMs {
        MonotonicMs(self.clock.monotonic_ms())
    }

    async fn give(&self) -> Result<(), Error> {
        // Catch up first, because this node may not yet have applied leases that earlier leaders
        // granted.
        let read = self.consensus.read_index().await;
        read.map_err(|error| retry_elsewhere_error(&error.to_string()))?;
        let now = UnixMs(self.clock.unix_ms());
        let until = UnixMs(now.0.saturating_add(GRACE_MS));
        let ending = |machine: &MessageMachine| machine.group().leases_expiring_by(until);
        let leases = self.consensus.read_blocking(ending);
        let step = MessageStep::Hold { until };
        for some in leases.chunks(BATCH) {
            let changes = some.iter().map(|lease| MessageChange {
                lease: *lease,
                step: step.clone(),
            });
            let changes = changes.collect();
            self.consensus
                .change(Command::Change { changes, now })
                .await?;
        }
        if !leases.is_empty() {
            let leases = leases.len();
            info!(
                leases,
                "leases were extended, because no consumer could renew them"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quick_election_after_a_settled_leader_extends_no_lease() {
        let contact = |first, last| Some((MonotonicMs(first), MonotonicMs(last)));
        for (contact, now, is_quick) in [
            (contact(0, 3_000), 4_000, true),
            (contact(0, 3_000), 8_000, false),
            (contact(2_000, 3_000), 4_000, false),
            (None, 0, false),
        ] {
            assert_eq!(is_quick_succession(contact, MonotonicMs(now)), is_quick);
        }
    }

    #[test]
    fn a_new_term_and_a_long_absence_give_time_to_consumers() {
        let at = MonotonicMs(1_000);
        let led = LastLeadership { term: 3, at };
        for (term, now, goes_on) in [
            (3, 1_000, true),
            (3, 5_999, true),
            (3, 6_000, false),
            (4, 1_001, false),
        ] {
            assert_eq!(led.goes_on(term, MonotonicMs(now)), goes_on, "{term} {now}");
        }
    }
}
