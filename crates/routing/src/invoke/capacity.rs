//! Requests concurrency permits from the leader. Each version has at most one request in flight,
//! however many invocations wait. A "limit reached" response is cached briefly, so that a flood of
//! throttled invocations does not load the controllers. This module does not decide what a rejected
//! invocation's client gets.

use std::collections::HashMap;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use hearth_core::ids::{MonotonicMs, NodeId, PoolKey, VersionKey};
use hearth_node::clock::SharedClock;
use hearth_proto::internal::v1 as pb;
use parking_lot::Mutex;
use pb::need_capacity_reply::Outcome as Said;
use tracing::info;

use super::queue::PermitRequest;
use crate::controllers::ControllerClient;

/// How long a "limit reached" response is cached.
pub(super) const REJECTION_TTL_MS: u64 = 100;
/// The number of cached rejections at which the expired ones are removed.
const POOLS_MAX: usize = 4_096;

/// The result of a permit request to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CapacityOutcome {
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

type SharedCapacityQuery = Shared<BoxFuture<'static, CapacityOutcome>>;

/// A concurrency pool, with the ARN of a capacity provider if the permits must go to that
/// provider's workers.
type PoolScope = (PoolKey, Option<String>);

/// The key under which identical permit requests are merged. Besides the pool, it has the version
/// and its memory size, because the leader also checks that the function exists and that a worker
/// has the memory.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct CapacityQuery {
    /// The version, without the tenant.
    version: VersionKey,
    memory_mib: u32,
    scope: PoolScope,
}

#[derive(Debug)]
struct CachedRejection {
    reason: String,
    until: MonotonicMs,
}

#[derive(Debug, Default)]
struct CapacityQueries {
    /// The queries in flight, at most one for each queue with waiting invocations.
    questions: HashMap<CapacityQuery, SharedCapacityQuery>,
    /// The cached "limit reached" responses by pool. They apply to all functions of the pool,
    /// whichever function asked.
    rejections: HashMap<PoolScope, CachedRejection>,
}

impl CapacityQueries {
    /// Returns the query in flight, and starts one if there is none. Returns the rejection reason
    /// if the limit is known to be reached.
    fn join(
        &mut self,
        question: &CapacityQuery,
        now: MonotonicMs,
        begin: impl FnOnce() -> SharedCapacityQuery,
    ) -> Result<SharedCapacityQuery, String> {
        if let Some(rejection) = self.rejections.get(&question.scope)
            && now < rejection.until
        {
            return Err(rejection.reason.clone());
        }
        let requesting = self.questions.entry(question.clone());
        Ok(requesting.or_insert_with(begin).clone())
    }

    /// Applies the leader's response to a shared query. Every waiter calls this, but only the first
    /// call has an effect.
    fn on_response(
        &mut self,
        question: CapacityQuery,
        requesting: &SharedCapacityQuery,
        outcome: &CapacityOutcome,
        now: MonotonicMs,
    ) {
        let current = self.questions.get(&question);
        if !current.is_some_and(|current| current.ptr_eq(requesting)) {
            return;
        }
        self.questions.remove(&question);
        if let CapacityOutcome::AtLimit { reason } = outcome {
            if self.rejections.len() >= POOLS_MAX {
                self.rejections.retain(|_, rejection| now < rejection.until);
            }
            let (reason, until) = (reason.clone(), now.plus(REJECTION_TTL_MS));
            self.rejections
                .insert(question.scope, CachedRejection { reason, until });
        }
    }
}

/// The client that requests permits from the leader.
#[derive(Debug)]
pub(crate) struct CapacityClient {
    controllers: Arc<ControllerClient>,
    clock: SharedClock,
    queries: Mutex<CapacityQueries>,
}

impl CapacityClient {
    pub(crate) fn new(controllers: Arc<ControllerClient>, clock: SharedClock) -> Self {
        Self {
            controllers,
            clock,
            queries: Mutex::default(),
        }
    }

    fn now(&self) -> MonotonicMs {
        MonotonicMs(self.clock.monotonic_ms())
    }

    pub(super) async fn request(
        &self,
        gateway: NodeId,
        version: &VersionKey,
        need: PermitRequest,
    ) -> CapacityOutcome {
        let provider = need
            .placement
            .as_ref()
            .map(|placement| placement.provider.clone());
        let question = CapacityQuery {
            version: version.without_tenant().into_owned(),
            memory_mib: need.memory_mib,
            scope: (PoolKey::clone(&need.pool), provider),
        };
        let now = self.now();
        let joined = self
            .queries
            .lock()
            .join(&question, now, || self.begin(gateway, version, need));
        let requesting = match joined {
            Ok(requesting) => requesting,
            Err(reason) => return CapacityOutcome::AtLimit { reason },
        };
        let outcome = requesting.clone().await;
        // Start the cache time at the response, not at the query, so that a slow leader's response
        // is cached as long as a fast one's.
        let now = self.now();
        self.queries
            .lock()
            .on_response(question, &requesting, &outcome, now);
        outcome
    }

    fn begin(
        &self,
        gateway: NodeId,
        version: &VersionKey,
        need: PermitRequest,
    ) -> SharedCapacityQuery {
        let request = pb::NeedCapacityRequest {
            gateway_id: gateway.0,
            account: need.pool.account.to_string(),
            function: version.function.to_string(),
            version: version.version.to_string(),
            missing_permits: need.wanted,
            memory_mib: need.memory_mib,
            rejected_by: need.rejected_by.iter().map(|id| id.0).collect(),
            ejected: need.ejected.iter().map(|id| id.0).collect(),
            preferred: need.preferred.iter().map(|id| id.0).collect(),
            only_preferred: need.only_preferred,
        };
        let controllers = Arc::clone(&self.controllers);
        let requesting = async move {
            match controllers.need_capacity(request).await {
                Ok(reply) => outcome(reply),
                Err(status) => {
                    info!(%status, "a request for capacity failed");
                    CapacityOutcome::Unreachable
                }
            }
        };
        requesting.boxed().shared()
    }
}

fn outcome(reply: pb::NeedCapacityReply) -> CapacityOutcome {
    match reply.outcome() {
        Said::Granted => CapacityOutcome::Granted(reply.workers.into_iter().map(NodeId).collect()),
        Said::AtLimit => CapacityOutcome::AtLimit {
            reason: reply.reason,
        },
        Said::NoWorker => CapacityOutcome::NoWorker,
        Said::NotFound => CapacityOutcome::NotFound,
        Said::Unspecified => CapacityOutcome::Unreachable,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hearth_core::ids::Version;
    use hearth_node::NodeEnv;
    use hearth_node::clock::ManualClock;
    use hearth_node::grpc::ClusterIdentity;

    use super::*;
    use crate::channel::Dialer;

    const NOW: MonotonicMs = MonotonicMs(1_000);

    fn question(function: &str, memory_mib: u32) -> CapacityQuery {
        let version = VersionKey {
            account: "000000000000".parse().unwrap(),
            function: function.parse().unwrap(),
            version: Version::Latest,
            generation: 1,
            tenant: None,
        };
        CapacityQuery {
            scope: (PoolKey::unreserved(&version.account), None),
            version,
            memory_mib,
        }
    }

    fn completed_query(outcome: CapacityOutcome) -> SharedCapacityQuery {
        std::future::ready(outcome).boxed().shared()
    }

    /// All of these functions draw from the account's pool.
    #[test]
    fn functions_share_only_the_rejection_at_the_limit_of_the_account() {
        let (missing, large, small) = (
            question("f", 128),
            question("g", 10_240),
            question("g", 128),
        );
        let mut request = CapacityQueries::default();
        let first = request
            .join(&missing, NOW, || completed_query(CapacityOutcome::NotFound))
            .unwrap();
        let again = request
            .join(&missing, NOW, || completed_query(CapacityOutcome::NoWorker))
            .unwrap();
        assert!(again.ptr_eq(&first), "asked once");
        let second = request
            .join(&large, NOW, || completed_query(CapacityOutcome::NoWorker))
            .unwrap();
        let third = request
            .join(&small, NOW, || completed_query(CapacityOutcome::NoWorker))
            .unwrap();
        assert!(!second.ptr_eq(&first) && !third.ptr_eq(&second));
        request.on_response(missing.clone(), &first, &CapacityOutcome::NotFound, NOW);
        assert!(
            request
                .join(&large, NOW, || completed_query(CapacityOutcome::NoWorker))
                .is_ok()
        );
        let reason = "Reason".to_owned();
        request.on_response(large, &second, &CapacityOutcome::AtLimit { reason }, NOW);
        for question in [&missing, &small] {
            let rejected =
                request.join(question, NOW, || completed_query(CapacityOutcome::NoWorker));
            assert_eq!(rejected.unwrap_err(), "Reason");
        }
        let later = NOW.plus(REJECTION_TTL_MS);
        assert!(
            request
                .join(&missing, later, || completed_query(
                    CapacityOutcome::NoWorker
                ))
                .is_ok()
        );
    }

    #[tokio::test]
    async fn a_rejection_is_remembered_from_the_response_on_however_long_that_took() {
        let node_env = NodeEnv::system();
        let dialer = Dialer::new(Arc::clone(&node_env.net), ClusterIdentity::unknown());
        let controllers =
            ControllerClient::new(&[], &dialer, &node_env, Duration::from_secs(1)).unwrap();
        let clock = Arc::new(ManualClock::new(0));
        let capacity = CapacityClient::new(Arc::new(controllers), clock.clone());
        let rejection = CapacityOutcome::AtLimit {
            reason: "Reason".to_owned(),
        };
        let response = rejection.clone();
        let slow = async move {
            clock.advance_ms(2 * REJECTION_TTL_MS);
            response
        };
        let first = question("f", 128);
        let requesting = slow.boxed().shared();
        capacity
            .queries
            .lock()
            .questions
            .insert(first.clone(), requesting);
        // There is no controller, so a further query to the leader would fail.
        for question in [first, question("g", 128)] {
            let need = PermitRequest {
                pool: Arc::new(question.scope.0.clone()),
                placement: None,
                wanted: 1,
                memory_mib: question.memory_mib,
                rejected_by: Vec::new(),
                ejected: Vec::new(),
                preferred: Vec::new(),
                only_preferred: false,
            };
            let outcome = capacity.request(NodeId(9), &question.version, need).await;
            assert_eq!(outcome, rejection);
        }
    }
}
