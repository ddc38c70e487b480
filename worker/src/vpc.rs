//! The network interfaces of this worker in private networks, and the addresses that sandboxes
//! lease from them (docs/internals/adr/0039).
//!
//! The controllers assign an interface. A sandbox takes one of its addresses without asking them.
//! The worker requests the firewalls once a second, and keeps the last ones while no controller
//! responds.

use std::collections::VecDeque;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use hearth_core::ids::{AccountId, VersionKey};
use hearth_core::vpc::{
    self, AssignedInterface, Firewall, Interface, InterfaceSpec, InterfacesReply,
    InterfacesRequest, NO_ADDRESS, VpcConfig,
};
use hearth_node::NodeEnv;
use hearth_proto::internal::v1 as pb;
use parking_lot::Mutex;
use pb::catalog_client::CatalogClient;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};
use tracing::{debug, warn};

use crate::catalog::Catalog;
use crate::controllers::Controllers;
use crate::options::Options;
use crate::sandbox::driver::Driver;
use crate::sandbox::private::{PrivateInterface, SandboxNetwork};

/// The time between two requests for the firewalls.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum wait for one controller.
const DEADLINE: Duration = Duration::from_secs(2);
/// The maximum response size, in bytes. It has the firewalls of all interfaces.
const RESPONSE_MAX: usize = 64 << 20;
/// The maximum time that a sandbox waits for a new interface. A leader may have to be elected
/// first.
const OPEN_LIMIT: Duration = Duration::from_secs(8);
/// How long a network interface without sandboxes stays open, provided that the function that last
/// used it still exists.
const IDLE_MS: u64 = 5 * 60_000;

/// The interfaces of a worker.
#[derive(Debug)]
pub(crate) struct VpcInterfaces {
    node_id: u64,
    bandwidth_bytes: u64,
    driver: Arc<dyn Driver>,
    controllers: Controllers,
    node_env: NodeEnv,
    open: Mutex<Vec<Arc<OpenInterface>>>,
    /// The worker's view of the controllers' state. The lock is held during each request to the
    /// controllers, and until its response is applied.
    agreed: tokio::sync::Mutex<ControllerView>,
}

/// The worker's view of the controllers' state.
#[derive(Debug, Default)]
struct ControllerView {
    /// Whether the controllers are known to list exactly the interfaces that this worker has open.
    /// They may list more after an earlier incarnation of the worker, or after a request that got
    /// no response.
    is_exact: bool,
    /// The interfaces that the controllers still assign to this worker, but that are not open here.
    unused: Vec<(AccountId, String)>,
}

/// An interface that exists in the kernel.
#[derive(Debug)]
struct OpenInterface {
    account: AccountId,
    interface: Interface,
    router: Arc<dyn PrivateInterface>,
    usage: Mutex<InterfaceUsage>,
}

#[derive(Debug)]
struct InterfaceUsage {
    /// The IP addresses that no sandbox has leased. The one that has been free for longest is
    /// first.
    free: VecDeque<Ipv4Addr>,
    /// The function version that most recently leased an address of this interface.
    last_user: VersionKey,
    /// The last time at which a sandbox was seen using an address of this interface, on the
    /// monotonic clock.
    used_ms: u64,
    /// The firewall rules that are currently loaded in the kernel.
    firewall: Firewall,
}

/// The address of one sandbox. Drop it only once no process of the sandbox is left.
#[derive(Debug)]
pub(crate) struct AddressLease {
    open: Arc<OpenInterface>,
    address: Ipv4Addr,
}

impl AddressLease {
    pub(crate) fn network(&self) -> SandboxNetwork {
        SandboxNetwork::Private(Arc::clone(&self.open.router), self.address)
    }
}

impl Drop for AddressLease {
    fn drop(&mut self) {
        self.open.usage.lock().free.push_back(self.address);
    }
}

impl OpenInterface {
    /// Whether sandboxes of a function may have addresses of this interface.
    fn fits(&self, account: &AccountId, config: &VpcConfig) -> bool {
        self.account == *account
            && self.interface.groups == config.security_group_ids
            && config.subnet_ids.contains(&self.interface.subnet)
    }

    fn take(self: &Arc<Self>, key: &VersionKey, now_ms: u64) -> Option<AddressLease> {
        let mut usage = self.usage.lock();
        let address = usage.free.pop_front()?;
        (usage.last_user, usage.used_ms) = (key.clone(), now_ms);
        let open = Arc::clone(self);
        Some(AddressLease { open, address })
    }

    async fn set_firewall(&self, firewall: Firewall) -> std::io::Result<()> {
        if self.usage.lock().firewall != firewall {
            self.router.set_firewall(&firewall).await?;
            self.usage.lock().firewall = firewall;
        }
        Ok(())
    }
}

impl VpcInterfaces {
    pub(crate) fn new(
        options: &Options,
        driver: Arc<dyn Driver>,
        controllers: Controllers,
        node_env: NodeEnv,
    ) -> Self {
        Self {
            node_id: options.node_id,
            bandwidth_bytes: options.network.bandwidth.0,
            driver,
            controllers,
            node_env,
            open: Mutex::default(),
            agreed: tokio::sync::Mutex::default(),
        }
    }

    /// Returns an address for a sandbox. Opens an interface if none has a free address.
    ///
    /// # Errors
    /// The error message for callers of the function.
    pub(crate) async fn lease(
        &self,
        key: &VersionKey,
        config: &VpcConfig,
    ) -> Result<AddressLease, String> {
        if let Some(lease) = self.take(key, config) {
            return Ok(lease);
        }
        let opening = async {
            let mut agreed = self.agreed.lock().await;
            // Try again now that the lock is held, because the previous holder may have opened an
            // interface with free addresses.
            if let Some(lease) = self.take(key, config) {
                return Ok(lease);
            }
            match self.open(&mut agreed, key, config).await {
                Err(rejection)
                    if rejection == NO_ADDRESS && self.close_idle(&mut agreed, |_| true) =>
                {
                    self.open(&mut agreed, key, config).await
                }
                opened => opened,
            }
        };
        let opened = tokio::time::timeout(OPEN_LIMIT, opening).await;
        // Harmless: The timeout is returned as an error.
        opened.unwrap_or_else(|_| Err(no_response("the request timed out")))
    }

    fn take(&self, key: &VersionKey, config: &VpcConfig) -> Option<AddressLease> {
        let now_ms = self.node_env.clock.monotonic_ms();
        let open = self.open.lock();
        let mut fitting = open.iter().filter(|open| open.fits(&key.account, config));
        fitting.find_map(|open| open.take(key, now_ms))
    }

    /// Opens one more interface, and takes its first address.
    async fn open(
        &self,
        agreed: &mut ControllerView,
        key: &VersionKey,
        config: &VpcConfig,
    ) -> Result<AddressLease, String> {
        let networks = self.driver.private_networks();
        let networks = networks.ok_or("this worker has no private networks")?;
        let sizes = |open: &[Arc<OpenInterface>]| {
            let fitting = open.iter().filter(|open| open.fits(&key.account, config));
            fitting.map(|open| open.interface.secondary.len()).sum()
        };
        let id = vpc::id("eni", self.node_env.random.u64());
        let wanted = InterfaceSpec {
            account: key.account.clone(),
            id: id.clone(),
            subnets: config.subnet_ids.clone(),
            groups: config.security_group_ids.clone(),
            in_use: sizes(&self.open.lock()),
            devices: networks.devices(),
        };
        let reply = self.query_controllers(agreed, Some(wanted)).await;
        let mut reply = reply.map_err(|status| no_response(status.message()))?;
        let created = reply.interfaces.iter().find(|one| one.interface.id == id);
        let Some((created, subnet)) =
            created.and_then(|created| Some((created, created.subnet.as_ref()?)))
        else {
            let rejection = reply.refusal.take();
            self.apply(agreed, reply).await;
            return Err(rejection.unwrap_or_else(|| "its subnet was removed".to_owned()));
        };
        let failed = |error| format!("its network interface could not be created: {error}");
        let router = networks.open(&created.interface, subnet, self.bandwidth_bytes);
        let now_ms = self.node_env.clock.monotonic_ms();
        let open = Arc::new(OpenInterface {
            account: created.account.clone(),
            interface: created.interface.clone(),
            router: router.await.map_err(failed)?,
            usage: Mutex::new(InterfaceUsage {
                free: created.interface.secondary.iter().copied().collect(),
                last_user: key.clone(),
                used_ms: now_ms,
                firewall: Firewall::default(),
            }),
        });
        let loaded = open.set_firewall(created.firewall.clone());
        loaded.await.map_err(failed)?;
        let lease = open.take(key, now_ms);
        self.open.lock().push(open);
        self.apply(agreed, reply).await;
        lease.ok_or_else(|| NO_ADDRESS.to_owned())
    }

    /// Closes the interfaces without sandboxes that `is_due` selects. Returns whether there were
    /// any.
    fn close_idle(
        &self,
        agreed: &mut ControllerView,
        is_due: impl Fn(&InterfaceUsage) -> bool,
    ) -> bool {
        let (now_ms, before) = (self.node_env.clock.monotonic_ms(), agreed.unused.len());
        self.open.lock().retain(|open| {
            let mut usage = open.usage.lock();
            if usage.free.len() < open.interface.secondary.len() {
                usage.used_ms = now_ms;
            } else if is_due(&usage) {
                let closed = (open.account.clone(), open.interface.id.clone());
                agreed.unused.push(closed);
                return false;
            }
            true
        });
        agreed.unused.len() > before
    }

    /// Updates the interfaces and firewalls in the kernel to match the controllers' response.
    async fn apply(&self, agreed: &mut ControllerView, reply: InterfacesReply) {
        let mut assigned = reply.interfaces;
        let all = self.open.lock().clone();
        for open in all {
            let is_same = |one: &AssignedInterface| one.interface == open.interface;
            let found = assigned.iter().position(is_same);
            let found = found.map(|index| assigned.swap_remove(index));
            let id = &open.interface.id;
            let changed = match found.filter(|one| one.subnet.is_some()) {
                Some(one) => open.set_firewall(one.firewall).await,
                // The controllers no longer assign this interface to the worker: the operator has
                // removed the subnet, or has declared this worker dead.
                None => {
                    warn!(
                        id,
                        "a network interface is no longer assigned to this worker"
                    );
                    self.open.lock().retain(|other| !Arc::ptr_eq(other, &open));
                    agreed.is_exact = false;
                    open.router.disconnect().await
                }
            };
            if let Err(error) = changed {
                warn!(id, %error, "a network interface cannot be changed");
            }
        }
        let unused = assigned.into_iter();
        agreed.unused = unused.map(|one| (one.account, one.interface.id)).collect();
    }

    /// Asks any controller for this worker's interfaces. The same request releases the unused ones.
    async fn query_controllers(
        &self,
        agreed: &mut ControllerView,
        open: Option<InterfaceSpec>,
    ) -> Result<InterfacesReply, Status> {
        let (close, is_opening) = (agreed.unused.clone(), open.is_some());
        let request = serde_json::to_vec(&InterfacesRequest { open, close });
        let call = pb::InterfacesRequest {
            node_id: self.node_id,
            request: request.map_err(internal)?.into(),
        };
        agreed.is_exact = false;
        let mut last = Status::unavailable("no controller is known");
        for controller in self.controllers.in_random_order(&self.node_env) {
            let channel = self.controllers.channel(&controller).map_err(internal)?;
            let mut client = CatalogClient::new(channel).max_decoding_message_size(RESPONSE_MAX);
            match hearth_node::grpc::with_deadline(client.interfaces(call.clone()), DEADLINE).await
            {
                Ok(response) => {
                    agreed.is_exact = !is_opening;
                    return serde_json::from_slice(&response.get_ref().reply).map_err(internal);
                }
                Err(status) => last = status,
            }
        }
        Err(last)
    }

    /// Closes the idle interfaces that `is_due` selects, and reads the firewalls of the others.
    async fn reconcile(&self, is_due: impl Fn(&InterfaceUsage) -> bool) {
        let mut agreed = self.agreed.lock().await;
        self.close_idle(&mut agreed, is_due);
        if agreed.is_exact && agreed.unused.is_empty() && self.open.lock().is_empty() {
            return;
        }
        match self.query_controllers(&mut agreed, None).await {
            Ok(reply) => self.apply(&mut agreed, reply).await,
            // Log only at debug level, because the session with the leader already reports
            // unreachable controllers.
            Err(status) if matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded) => {
                debug!(error = status.message(), "firewalls cannot be read");
            }
            Err(status) => warn!(error = status.message(), "firewalls cannot be read"),
        }
    }

    /// Keeps the network interfaces in sync with the controllers, until `ended` signals that no
    /// sandbox runs any more.
    pub(crate) async fn follow(&self, catalog: &Catalog, ended: CancellationToken) {
        if self.driver.private_networks().is_none() {
            return;
        }
        let following = async {
            loop {
                let now_ms = self.node_env.clock.monotonic_ms();
                let is_old =
                    |usage: &InterfaceUsage| now_ms.saturating_sub(usage.used_ms) >= IDLE_MS;
                self.reconcile(|usage| is_old(usage) || !catalog.is_current(&usage.last_user))
                    .await;
                hearth_node::clock::tick(&self.node_env.clock, POLL_INTERVAL).await;
            }
        };
        ended.run_until_cancelled(following).await;
        if !self.open.lock().is_empty() {
            // Harmless: After a timeout, the next start of this worker releases the interfaces.
            let _ = tokio::time::timeout(DEADLINE, self.reconcile(|_| true)).await;
        }
    }
}

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

fn no_response(reason: &str) -> String {
    format!(
        "the controllers did not assign an IP address in its subnet ({reason}). Try again later"
    )
}
