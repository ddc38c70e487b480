//! The components of a gateway that handlers share. They are created once at startup, and none of
//! them is durable.

use std::net::IpAddr;
use std::sync::{Arc, Weak};

use hearth_core::ids::{AccountId, MonotonicMs};
use hearth_kit::{MemoryShare, NodeComponents};
use hearth_lambda::LambdaComponents;
use hearth_node::NodeEnv;
use hearth_node::shutdown::Shutdown;
use hearth_routing::{
    AccountShares, Budget, BudgetShare, ControllerClient, DrainHandle, FunctionContext,
    RequestRates,
};

use crate::auth::Authenticator;
use crate::http::authorization_cache::AuthorizationCache;
use crate::http::metrics::Metrics;
use crate::iam::Iam;
use crate::options::Options;
use crate::services::ServiceRegistry;

/// The shared components of a gateway.
#[derive(Debug)]
pub(crate) struct App {
    /// A weak reference to this `App`. Handlers that only borrow the `App` use it to get the shared
    /// platform handle that `hearth_kit` needs.
    pub(crate) me: Weak<Self>,
    pub(crate) options: Options,
    pub(crate) node_env: NodeEnv,
    /// The owner of the tasks that outlive a request.
    pub(crate) tasks: Shutdown,
    pub(crate) admission: AdmissionControl,
    pub(crate) auth: Authenticator,
    pub(crate) iam: Arc<Iam>,
    /// The AWS services from `services/`, which are built on `hearth_kit`.
    pub(crate) services: ServiceRegistry,
    /// The components that only one service uses.
    pub(crate) parts: NodeComponents,
    pub(crate) lambda: Arc<LambdaComponents>,
    pub(crate) functions: FunctionContext,
    pub(crate) controllers: Arc<ControllerClient>,
}

impl App {
    /// Returns the monotonic time.
    pub(crate) fn now(&self) -> MonotonicMs {
        MonotonicMs(self.node_env.clock.monotonic_ms())
    }

    /// Returns the wall-clock time.
    pub(crate) fn unix_ms(&self) -> u64 {
        self.node_env.clock.unix_ms()
    }
}

/// The state for admitting requests: the budgets that all requests share, the drain state, the
/// request metrics and the authorization cache.
#[derive(Debug)]
pub(crate) struct AdmissionControl {
    pub(crate) drain: DrainHandle,
    pub(crate) metrics: Metrics,
    /// The budget for the number of requests in flight.
    pub(crate) requests: Arc<Budget>,
    /// The budget for the bytes of bodies in memory, and of what services reserve.
    pub(crate) body_memory: Arc<Budget>,
    /// The budget for the bytes of code packages being sent to clients. It is separate from
    /// `body_memory`, so that downloads never cause other requests to be rejected.
    pub(crate) code_memory: Arc<Budget>,
    /// The part of `body_memory` that all unauthenticated clients share.
    pub(crate) unauthenticated: Arc<Budget>,
    /// The accounts' shares of `code_memory`, `requests`, `body_memory` and `unauthenticated`.
    pub(crate) code_memory_shares: Arc<AccountShares>,
    pub(crate) request_shares: Arc<AccountShares>,
    pub(crate) body_memory_shares: Arc<AccountShares>,
    pub(crate) unauthenticated_shares: Arc<AccountShares>,
    /// A second, lower limit for what services reserve, so that an account whose workflows have
    /// reached it can still send requests.
    service_memory: Arc<Budget>,
    service_memory_shares: Arc<AccountShares>,
    pub(crate) request_rates: RequestRates,
    pub(crate) authorizations: AuthorizationCache,
}

impl AdmissionControl {
    pub(crate) fn new(options: &Options, drain: DrainHandle, metrics: Metrics) -> Self {
        let body_memory = Budget::new(options.max_body_memory.as_usize());
        let code_memory = Budget::new(options.max_body_memory.as_usize());
        let requests = Budget::new(options.max_requests as usize);
        let unauthenticated = body_memory.part();
        let service_memory = Budget::new(options.max_body_memory.as_usize() / 4 * 3);
        Self {
            drain,
            metrics,
            request_shares: AccountShares::new(&requests),
            body_memory_shares: AccountShares::new(&body_memory),
            unauthenticated_shares: AccountShares::new(&unauthenticated),
            requests,
            code_memory_shares: AccountShares::new(&code_memory),
            code_memory,
            unauthenticated,
            body_memory,
            service_memory_shares: AccountShares::new(&service_memory),
            service_memory,
            request_rates: RequestRates::default(),
            authorizations: AuthorizationCache::default(),
        }
    }

    /// Returns the budget for the slot of a request whose account is not known yet.
    pub(crate) fn unassigned_requests(&self) -> Arc<Budget> {
        self.request_shares.for_request(&self.requests)
    }

    /// Returns a request's budget in `parent`, a part of the memory for unauthenticated clients. It
    /// counts for the client's address.
    pub(crate) fn anonymous_memory(&self, parent: &Arc<Budget>, ip: IpAddr) -> Arc<Budget> {
        let budget = self.unauthenticated_shares.for_request(parent);
        // An address over its share fails at its first reservation.
        budget.assign_address(ip);
        budget
    }

    /// Returns the budget for the slots of an account's requests.
    pub(crate) fn account_requests(&self, account: &AccountId) -> Arc<Budget> {
        let budget = self.unassigned_requests();
        budget.assign(account);
        budget
    }

    /// Returns an empty amount in an account's share of `body_memory`.
    pub(crate) fn account_memory(&self, account: &AccountId) -> Box<dyn MemoryShare> {
        let budgets = [
            self.service_memory_shares.for_request(&self.service_memory),
            self.body_memory_shares.for_request(&self.body_memory),
        ];
        Box::new(AccountMemory {
            shares: budgets.map(|budget| {
                budget.assign(account);
                budget.empty_share()
            }),
            bytes: 0,
        })
    }
}

/// The memory that a service has reserved for an account. It counts in both budgets.
#[derive(Debug)]
struct AccountMemory {
    shares: [BudgetShare; 2],
    bytes: usize,
}

impl MemoryShare for AccountMemory {
    fn grow(&mut self, bytes: usize) -> bool {
        let has_room = self.shares.iter().all(|share| share.grow(bytes));
        if has_room {
            self.bytes += bytes;
        } else {
            self.replace(self.bytes);
        }
        has_room
    }

    fn replace(&mut self, bytes: usize) {
        for share in &mut self.shares {
            let budget = Arc::clone(share.budget());
            // The old amount is released first, or both would count against other accounts.
            *share = budget.empty_share();
            *share = budget.hold(bytes);
        }
        self.bytes = bytes;
    }
}
