//! Requests to the leader for permits. Each version has at most one request at a time, however many
//! invocations wait. The fact that a pool is at its limit is cached briefly, so that a flood of
//! throttled requests costs the controllers nothing. The response to a rejected invocation is
//! decided elsewhere.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use hearth_core::ids::{MonotonicMs, NodeId, PoolKey, VersionKey};
use hearth_node::clock::SharedClock;
use hearth_proto::internal::v1 as pb;
use pb::need_capacity_reply::Outcome as Said;

use super::queue::Need;
use crate::controllers::Controllers;

/// How long a "limit reached" response is cached.
pub(super) const REFUSAL_TTL_MS: u64 = 100;
/// The number of cached rejections at which the expired ones are removed.
const POOLS_MAX: usize = 4_096;

/// The leader's response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The workers that have permits now.
    Granted(Vec<NodeId>),
    /// The pool's limit is reached, with AWS's reason.
    AtLimit { reason: String },
    /// Permits are free, but no worker can get them.
    NoWorker,
    /// The function does not exist.
    NotFound,
    /// No leader could be reached.
    Unreachable,
}

type Asking = Shared<BoxFuture<'static, Outcome>>;

/// A pool, with the ARN of the capacity provider if only that provider's workers are useful.
type Place = (PoolKey, Option<String>);

/// The data on which the leader's response depends: whether the function exists, and whether a
/// worker has the memory.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Question {
    /// The version, without the tenant.
    version: VersionKey,
    memory_mib: u32,
    place: Place,
}

#[derive(Debug)]
struct Refusal {
    reason: String,
    until: MonotonicMs,
}

#[derive(Debug, Default)]
struct Asked {
    /// The queries in flight, at most one for each queue with waiting invocations.
    questions: HashMap<Question, Asking>,
    /// The limits known to be reached, regardless of which function asked.
    refused: HashMap<Place, Refusal>,
}

impl Asked {
    /// Returns the query in flight, and starts one if there is none. Returns the rejection reason
    /// if the limit is known to be reached.
    fn join(
        &mut self,
        question: &Question,
        now: MonotonicMs,
        begin: impl FnOnce() -> Asking,
    ) -> Result<Asking, String> {
        if let Some(refusal) = self.refused.get(&question.place)
            && now < refusal.until
        {
            return Err(refusal.reason.clone());
        }
        let asking = self.questions.entry(question.clone());
        Ok(asking.or_insert_with(begin).clone())
    }

    /// Applies the leader's response. Only the first of the requests that share a query has an
    /// effect.
    fn on_answer(
        &mut self,
        question: Question,
        asking: &Asking,
        outcome: &Outcome,
        now: MonotonicMs,
    ) {
        let current = self.questions.get(&question);
        if !current.is_some_and(|current| current.ptr_eq(asking)) {
            return;
        }
        self.questions.remove(&question);
        if let Outcome::AtLimit { reason } = outcome {
            if self.refused.len() >= POOLS_MAX {
                self.refused.retain(|_, refusal| now < refusal.until);
            }
            let (reason, until) = (reason.clone(), now.plus(REFUSAL_TTL_MS));
            self.refused
                .insert(question.place, Refusal { reason, until });
        }
    }
}

/// The client that requests permits from the leader.
#[derive(Debug)]
pub(crate) struct Capacity {
    controllers: Arc<Controllers>,
    clock: SharedClock,
    asked: Mutex<Asked>,
}

impl Capacity {
    pub(crate) fn new(controllers: Arc<Controllers>, clock: SharedClock) -> Self {
        Self {
            controllers,
            clock,
            asked: Mutex::default(),
        }
    }

    fn asked(&self) -> MutexGuard<'_, Asked> {
        self.asked.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> MonotonicMs {
        MonotonicMs(self.clock.monotonic_ms())
    }

    pub(super) async fn ask(&self, gateway: NodeId, version: &VersionKey, need: Need) -> Outcome {
        let provider = need.place.as_ref().map(|place| place.provider.clone());
        let question = Question {
            version: version.without_tenant().into_owned(),
            memory_mib: need.memory_mib,
            place: (PoolKey::clone(&need.pool), provider),
        };
        let now = self.now();
        let joined = self
            .asked()
            .join(&question, now, || self.begin(gateway, version, need));
        let asking = match joined {
            Ok(asking) => asking,
            Err(reason) => return Outcome::AtLimit { reason },
        };
        let outcome = asking.clone().await;
        // Uses the time of the response, not of the query, so a slow leader's response is cached as
        // long as a fast one's.
        let now = self.now();
        self.asked().on_answer(question, &asking, &outcome, now);
        outcome
    }

    fn begin(&self, gateway: NodeId, version: &VersionKey, need: Need) -> Asking {
        let request = pb::NeedCapacityRequest {
            gateway_id: gateway.0,
            account: need.pool.account.to_string(),
            function: version.function.to_string(),
            version: version.version.to_string(),
            wanted: need.wanted,
            memory_mib: need.memory_mib,
            refused_by: need.refused_by.iter().map(|id| id.0).collect(),
            ejected: need.ejected.iter().map(|id| id.0).collect(),
        };
        let controllers = Arc::clone(&self.controllers);
        let asking = async move {
            match controllers.need_capacity(request).await {
                Ok(reply) => outcome(reply),
                Err(_) => Outcome::Unreachable,
            }
        };
        asking.boxed().shared()
    }
}

fn outcome(reply: pb::NeedCapacityReply) -> Outcome {
    match reply.outcome() {
        Said::Granted => Outcome::Granted(reply.workers.into_iter().map(NodeId).collect()),
        Said::AtLimit => Outcome::AtLimit {
            reason: reply.reason,
        },
        Said::NoWorker => Outcome::NoWorker,
        Said::NotFound => Outcome::NotFound,
        Said::Unspecified => Outcome::Unreachable,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use hearth_core::ids::Version;
    use hearth_node::Seams;
    use hearth_node::clock::ManualClock;
    use hearth_node::grpc::ClusterIdentity;

    use super::*;
    use crate::channel::Dialer;

    const NOW: MonotonicMs = MonotonicMs(1_000);

    fn question(function: &str, memory_mib: u32) -> Question {
        let version = VersionKey {
            account: "000000000000".parse().unwrap(),
            function: function.parse().unwrap(),
            version: Version::Latest,
            generation: 1,
            tenant: None,
        };
        Question {
            place: (PoolKey::unreserved(&version.account), None),
            version,
            memory_mib,
        }
    }

    fn answer(outcome: Outcome) -> Asking {
        std::future::ready(outcome).boxed().shared()
    }

    /// All of these functions draw from the account's pool.
    #[test]
    fn functions_share_only_the_refusal_at_the_limit_of_the_account() {
        let (missing, large, small) = (
            question("f", 128),
            question("g", 10_240),
            question("g", 128),
        );
        let mut asked = Asked::default();
        let first = asked
            .join(&missing, NOW, || answer(Outcome::NotFound))
            .unwrap();
        let again = asked
            .join(&missing, NOW, || answer(Outcome::NoWorker))
            .unwrap();
        assert!(again.ptr_eq(&first), "asked once");
        let second = asked
            .join(&large, NOW, || answer(Outcome::NoWorker))
            .unwrap();
        let third = asked
            .join(&small, NOW, || answer(Outcome::NoWorker))
            .unwrap();
        assert!(!second.ptr_eq(&first) && !third.ptr_eq(&second));
        asked.on_answer(missing.clone(), &first, &Outcome::NotFound, NOW);
        assert!(
            asked
                .join(&large, NOW, || answer(Outcome::NoWorker))
                .is_ok()
        );
        let reason = "Reason".to_owned();
        asked.on_answer(large, &second, &Outcome::AtLimit { reason }, NOW);
        for question in [&missing, &small] {
            let refused = asked.join(question, NOW, || answer(Outcome::NoWorker));
            assert_eq!(refused.unwrap_err(), "Reason");
        }
        let later = NOW.plus(REFUSAL_TTL_MS);
        assert!(
            asked
                .join(&missing, later, || answer(Outcome::NoWorker))
                .is_ok()
        );
    }

    #[tokio::test]
    async fn a_refusal_is_remembered_from_the_answer_on_however_long_that_took() {
        let seams = Seams::system();
        let dialer = Dialer::new(Arc::clone(&seams.net), ClusterIdentity::unknown());
        let controllers = Controllers::new(&[], &dialer, &seams, Duration::from_secs(1)).unwrap();
        let clock = Arc::new(ManualClock::new(0));
        let capacity = Capacity::new(Arc::new(controllers), clock.clone());
        let refusal = Outcome::AtLimit {
            reason: "Reason".to_owned(),
        };
        let said = refusal.clone();
        let slow = async move {
            clock.advance_ms(2 * REFUSAL_TTL_MS);
            said
        };
        let first = question("f", 128);
        let asking = slow.boxed().shared();
        capacity.asked().questions.insert(first.clone(), asking);
        // There is no controller, so a further query to the leader would fail.
        for question in [first, question("g", 128)] {
            let need = Need {
                pool: Arc::new(question.place.0.clone()),
                place: None,
                wanted: 1,
                memory_mib: question.memory_mib,
                refused_by: Vec::new(),
                ejected: Vec::new(),
                free: BTreeSet::new(),
            };
            let outcome = capacity.ask(NodeId(9), &question.version, need).await;
            assert_eq!(outcome, refusal);
        }
    }
}
