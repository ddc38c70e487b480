//! The native [`Driver`]. It takes prebuilt parts (network namespace, cgroup, `/tmp` image) from
//! pools, and the spawner process assembles them into a sandbox.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;

use async_trait::async_trait;
use hearth_core::limits::MEMORY_MIN_MIB;
use hearth_core::vpc::{Interface, Subnet};
use hearth_node::disk::DiskSpace;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use parking_lot::Mutex;
use tokio::net::unix::pipe::Receiver;

use super::cgroup::{self, CgroupHierarchy, JoinDescriptors, Limits};
use super::cleaner::{Cleaner, OwnedGroup, OwnedScratch};
use super::client::SpawnerClient;
use super::config::{NativeConfig, Network, request};
use super::control::Sandbox;
use super::diagnosis::diagnose;
use super::netns::{self, Listeners};
use super::network::Egress;
use super::parts::{PartPools, override_root};
use super::prebuilt::PrebuiltPool;
use super::processes::{ExtensionChannels, output_pipe};
use super::scratch::ScratchPool;
use super::slots::{Slot, SlotPool};
use super::wire::{SnapshotRole, StartRequest};
use crate::endpoint::connections_max;
use crate::options::{host_memory_mib, parse_meminfo};
use crate::sandbox::driver::{
    Checkpointer, CpuTimes, Diagnosis, Driver, DriverError, MemoryUsage, PreparedSandbox,
    SandboxSpec, StartedSandbox,
};
use crate::sandbox::private::{PrivateInterface, PrivateNetworks};

/// The number of file descriptors that the worker or the spawner may need for one sandbox:
/// listeners, output, process, image, freezer and connections, plus two for extensions.
const DESCRIPTORS_EACH: u64 = 18;

/// The number of file descriptors reserved for everything but sandboxes: pools of prebuilt parts,
/// code, cluster connections.
const DESCRIPTORS_OTHER: u64 = 512;

/// The fraction of the host's memory that sandboxes leave available, so that the kernel kills nothing.
const HOST_RESERVE_DIVISOR: u64 = 32;

/// The native driver of this host.
#[derive(Debug)]
pub struct NativeDriver {
    pub(super) config: NativeConfig,
    slots: SlotPool,
    diagnoses: Vec<Diagnosis>,
    /// The pools of prebuilt sandbox parts. `None` after shutdown.
    parts: Mutex<Option<Arc<PartPools>>>,
    /// The live spawner. It is replaced when it is found dead.
    client: tokio::sync::Mutex<Option<Arc<SpawnerClient>>>,
    cleaner: Mutex<Option<JoinHandle<()>>>,
    /// The cgroup hierarchy. `None` on a host without cgroups.
    hierarchy: Option<Arc<dyn CgroupHierarchy>>,
}

/// Returns the limits of a sandbox.
pub(super) fn limits(spec: &SandboxSpec) -> Limits {
    Limits {
        memory_mib: spec.memory_mib,
        pids_max: spec.pids_max,
    }
}

pub(super) fn setup(step: &str) -> impl FnOnce(io::Error) -> DriverError {
    let step = step.to_owned();
    |source| DriverError::Setup { step, source }
}

impl NativeDriver {
    /// Checks the host, removes the leftovers of this worker's earlier incarnation, and starts the
    /// pools and the spawner.
    ///
    /// Two workers of one host must not share a `worker_id`. Each would mistake the other's cgroups
    /// for leftovers.
    ///
    /// # Errors
    /// [`DriverError::Unsupported`] with the first fatal diagnosis, or the step that failed.
    pub async fn open(config: NativeConfig) -> Result<Self, DriverError> {
        config.validate()?;
        let hierarchy = cgroup::detect(&config.worker_id, config.cgroups.is_delegated);
        let mut diagnoses = diagnose(
            hierarchy.as_ref().err().map(String::as_str),
            config.cgroups.is_optional,
        );
        if let Some(found) = diagnoses.iter().find(|found| found.fatal) {
            return Err(DriverError::Unsupported(found.message.clone()));
        }
        let sandboxes_max = config.sandboxes_max.min(sandboxes_with_descriptors());
        let wanted = config.sandboxes_max.min(sandboxes_in_memory());
        if sandboxes_max < wanted {
            let message = format!(
                "at most {sandboxes_max} sandboxes at a time, not {wanted}: raise the limit of open files (LimitNOFILE, ulimit -Hn)",
            );
            diagnoses.push(Diagnosis {
                fatal: false,
                message,
            });
        }
        let (cleaner, thread) = Cleaner::start().map_err(setup("start the cleaner"))?;
        // Harmless: The error is among the diagnoses, and is fatal unless the operator allows it.
        let hierarchy: Option<Arc<dyn CgroupHierarchy>> = hierarchy.ok().map(Arc::from);
        let groups = match &hierarchy {
            Some(hierarchy) => {
                Some(group_pool(Arc::clone(hierarchy), cleaner.clone(), config.cgroups.pool).await?)
            }
            None => None,
        };
        let scratch = scratch_pool(&config).await.unwrap_or_else(|diagnosis| {
            diagnoses.push(diagnosis);
            None
        });
        let netns = netns::prebuilt(config.netns_pool)
            .map_err(setup("start the network namespace pool"))?;
        let egress = egress(&config, &mut diagnoses).await?;
        config
            .write_resolv_conf()
            .map_err(setup("write resolv.conf"))?;
        let client = SpawnerClient::launch(&config).await?;
        Ok(Self {
            slots: SlotPool::new(sandboxes_max),
            config,
            diagnoses,
            parts: Mutex::new(Some(Arc::new(PartPools {
                netns,
                egress,
                groups,
                scratch,
                cleaner,
            }))),
            client: tokio::sync::Mutex::new(Some(client)),
            cleaner: Mutex::new(Some(thread)),
            hierarchy,
        })
    }

    fn parts(&self) -> Option<Arc<PartPools>> {
        self.parts.lock().clone()
    }

    /// Returns the spawner. Starts a new one if the last one died.
    pub(super) async fn client(&self) -> Result<Arc<SpawnerClient>, DriverError> {
        let mut client = self.client.lock().await;
        if self.parts().is_none() {
            return Err(DriverError::Closed);
        }
        match &*client {
            Some(live) if !live.has_exited() => Ok(Arc::clone(live)),
            Some(_) | None => {
                let fresh = SpawnerClient::launch(&self.config).await?;
                *client = Some(Arc::clone(&fresh));
                Ok(fresh)
            }
        }
    }
}

/// Raises this process's open file limit as far as possible, and returns the number of sandboxes
/// for which it is enough. The spawner inherits the limit. It must never run out of descriptors,
/// because it would exit and take all sandboxes with it.
// Harmless: Reading the limit cannot fail. The caller reports a limit that stays too low.
fn sandboxes_with_descriptors() -> u32 {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else {
        return u32::MAX;
    };
    let limit = match setrlimit(Resource::RLIMIT_NOFILE, hard, hard) {
        Ok(()) => hard,
        Err(_) => soft,
    };
    let others = DESCRIPTORS_OTHER + 2 * connections_max(limit);
    let sandboxes = limit.saturating_sub(others) / DESCRIPTORS_EACH;
    u32::try_from(sandboxes).unwrap_or(u32::MAX).max(1)
}

/// Returns how many minimum-size functions fit in this host's memory.
fn sandboxes_in_memory() -> u32 {
    let capacity = host_memory_mib() / u64::from(MEMORY_MIN_MIB);
    u32::try_from(capacity).unwrap_or(u32::MAX)
}

/// Removes the cgroups that an earlier worker process left, and starts the pool that creates new
/// cgroups in advance.
async fn group_pool(
    hierarchy: Arc<dyn CgroupHierarchy>,
    cleaner: Cleaner,
    size: usize,
) -> Result<PrebuiltPool<OwnedGroup>, DriverError> {
    let swept =
        tokio::task::spawn_blocking(move || hierarchy.sweep().map(|swept| (swept, hierarchy)));
    let swept = swept
        .await
        .map_err(|error| setup("sweep cgroups")(io::Error::other(error)))?;
    let (swept, hierarchy) = swept.map_err(setup("sweep cgroups"))?;
    if swept > 0 {
        tracing::warn!(
            swept,
            "sandboxes left by an earlier worker process were killed"
        );
    }
    // Cgroup names include the process id, so that they also differ from those of earlier worker
    // processes that could not be removed.
    let process = std::process::id();
    let serial = AtomicU64::new(0);
    let make = move || {
        let name = format!("{process}-{}", serial.fetch_add(1, Ordering::Relaxed));
        hierarchy.create(&name).map(|group| cleaner.own(group))
    };
    PrebuiltPool::start("cgroups", size, make).map_err(setup("start the cgroup pool"))
}

/// Returns the pool of disk images for `/tmp`, or `None` if the configuration has none. The error
/// is a diagnosis if this host does not support such images.
async fn scratch_pool(config: &NativeConfig) -> Result<Option<ScratchPool>, Diagnosis> {
    let Some(directory) = config.scratch_dir.clone() else {
        return Ok(None);
    };
    let size = config.scratch_pool;
    let started = tokio::task::spawn_blocking(move || ScratchPool::start(&directory, size)).await;
    started
        .map_err(io::Error::other)
        .flatten()
        .map(Some)
        .map_err(|error| Diagnosis {
            fatal: false,
            message: format!(
                "/tmp is a tmpfs, charged to the function's memory: this host cannot create disk images ({error})"
            ),
        })
}

/// Returns the egress path to the outside network, if the configuration has one.
async fn egress(
    config: &NativeConfig,
    diagnoses: &mut Vec<Diagnosis>,
) -> Result<Option<Egress>, DriverError> {
    let (network, is_needed) = match &config.network {
        Network::Isolated => return Ok(None),
        Network::Egress(network) => (network.clone(), true),
        Network::EgressIfPossible(network) => (network.clone(), false),
    };
    let size = config.netns_pool;
    let started = tokio::task::spawn_blocking(move || Egress::start(&network, size)).await;
    match started.map_err(io::Error::other).flatten() {
        Ok(egress) => Ok(Some(egress)),
        Err(error) if is_needed => Err(setup("give functions a network")(error)),
        Err(error) => {
            let message = format!("functions have no network, only loopback: {error}");
            diagnoses.push(Diagnosis {
                fatal: false,
                message,
            });
            Ok(None)
        }
    }
}

/// The resources from which one sandbox is assembled.
#[derive(Debug)]
pub(in crate::sandbox) struct SandboxParts {
    pub(in crate::sandbox) request: StartRequest,
    pub(in crate::sandbox) slot: Slot,
    /// The network namespace.
    pub(in crate::sandbox) network: Arc<File>,
    pub(in crate::sandbox) listeners: Listeners,
    /// The cgroup. `None` on a host without cgroups.
    pub(in crate::sandbox) group: Option<OwnedGroup>,
    pub(in crate::sandbox) entrance: JoinDescriptors,
    /// The image for `/tmp`. `None` when `/tmp` is a tmpfs.
    pub(in crate::sandbox) scratch: Option<Arc<OwnedScratch>>,
    pub(in crate::sandbox) output: Receiver,
    /// The write end of the sandbox's output pipe.
    pub(in crate::sandbox) output_write: OwnedFd,
}

impl NativeDriver {
    /// Takes the parts of a sandbox from the pools of prebuilt parts. Its range of host uids starts
    /// at `uid_base` if that is given, and otherwise at the first uid of its slot.
    pub(in crate::sandbox) async fn provide(
        &self,
        spec: &SandboxSpec,
        uid_base: Option<u32>,
    ) -> Result<SandboxParts, DriverError> {
        let mut parts = self.provide_as(request(spec)?, spec, uid_base).await?;
        parts
            .listeners
            .assign(spec)
            .map_err(setup("listen at the cluster's address"))?;
        Ok(parts)
    }

    pub(super) async fn provide_as(
        &self,
        mut request: StartRequest,
        spec: &SandboxSpec,
        uid_base: Option<u32>,
    ) -> Result<SandboxParts, DriverError> {
        let parts = self.parts().ok_or(DriverError::Closed)?;
        let slot = self
            .slots
            .take()
            .ok_or_else(|| DriverError::TooManySandboxes {
                limit: self.slots.limit(),
            })?;
        override_root(spec, &self.config.resolv_conf(), &mut request);
        let (netns, name_servers) = parts.network(spec).await?;
        let (listeners, network) = netns
            .watch(&name_servers)
            .map_err(setup("watch the listeners"))?;
        let (group, entrance) = parts.group(spec, &mut request).await?;
        request.uid_base = uid_base.unwrap_or_else(|| self.config.uid_base_of(slot.number));
        let scratch = parts.scratch(spec, request.uid_base).await?;
        request.scratch = scratch.is_some();
        let stored_base = scratch.as_ref().map(|owned| owned.scratch().uid_base);
        request.scratch_uid_base = stored_base.filter(|base| *base != request.uid_base);
        let (output, output_write) = output_pipe().map_err(setup("create the output pipe"))?;
        Ok(SandboxParts {
            request,
            slot,
            network,
            listeners,
            group,
            entrance,
            scratch,
            output,
            output_write,
        })
    }

    /// Starts a sandbox. `trees` are the mounts that its `role` needs.
    pub(super) async fn start_as(
        &self,
        spec: SandboxSpec,
        role: SnapshotRole,
        trees: &[OwnedFd],
    ) -> Result<StartedSandbox, DriverError> {
        let client = self.client().await?;
        let SandboxParts {
            mut request,
            slot,
            network,
            listeners,
            group,
            entrance,
            scratch,
            output,
            output_write,
        } = self.provide(&spec, None).await?;
        let supervision = if spec.extensions.programs.is_empty() {
            None
        } else {
            Some(
                ExtensionChannels::create()
                    .map_err(setup("create the socket of a sandbox's init"))?,
            )
        };
        request.tasks = entrance.tasks.len();
        request.cgroup_dir = entrance.directory.is_some();
        // The start request carries a duplicate of the `/tmp` image's descriptor, because the
        // sandbox keeps the original.
        let mount = scratch.as_ref().map(|owned| owned.scratch().take_mount());
        let mount = mount.transpose().map_err(setup("duplicate a descriptor"))?;
        let mut descriptors = vec![network.as_fd(), output_write.as_fd()];
        descriptors.extend(
            entrance
                .tasks
                .iter()
                .chain(&entrance.directory)
                .chain(&mount)
                .map(AsFd::as_fd),
        );
        descriptors.extend(spec.storage.tree());
        if let Some(supervision) = &supervision {
            descriptors.extend([supervision.write.as_fd(), supervision.inside.as_fd()]);
        }
        request.snapshot = role;
        descriptors.extend(trees.iter().map(AsFd::as_fd));
        let sandbox = Sandbox::new(group, scratch);
        let control = client.start(request, &descriptors, sandbox, slot).await?;
        Ok(StartedSandbox {
            runtime_api: Box::new(listeners.runtime_api),
            endpoint: Box::new(listeners.endpoint),
            dns: Some(listeners.dns),
            traces: Some(listeners.traces),
            output: Box::new(output),
            control: Box::new(control),
            extensions: supervision.map(ExtensionChannels::into_started),
        })
    }
}

#[async_trait]
impl Driver for NativeDriver {
    async fn start(&self, spec: SandboxSpec) -> Result<StartedSandbox, DriverError> {
        self.start_as(spec, SnapshotRole::None, &[]).await
    }

    fn checkpointer(&self, _driver: Option<&str>) -> Option<&dyn Checkpointer> {
        Some(self)
    }

    async fn prepare(&self, spec: SandboxSpec) -> Result<Box<dyn PreparedSandbox>, DriverError> {
        self.prepare_held(&spec).await
    }

    fn can_prepare(&self) -> bool {
        true
    }

    fn sandboxes_max(&self) -> u32 {
        u32::try_from(self.slots.limit()).unwrap_or(u32::MAX)
    }

    fn limit_memory(&self, mib: u64) -> io::Result<()> {
        let hierarchy = self.hierarchy.as_ref();
        hierarchy.map_or(Ok(()), |hierarchy| hierarchy.limit_memory(mib << 20))
    }

    fn cpu_times(&self) -> Option<CpuTimes> {
        let quota = self.hierarchy.as_ref().and_then(|one| one.cpu_quota());
        Some(CpuTimes {
            sandboxes_us: self.hierarchy.as_ref().and_then(|one| one.cpu_used_us()),
            quota,
            ..super::cpu_times::read()?
        })
    }

    fn scratch_space(&self) -> Option<DiskSpace> {
        let directory = self.config.scratch_dir.as_ref()?;
        // The space of exited sandboxes counts as free, so that no other is terminated for it.
        // No sandbox can write into that space yet, because it stays granted until it is free.
        let pending_bytes = self
            .parts()
            .map_or(0, |parts| parts.cleaner.pending_bytes());
        let mut space = hearth_node::disk::DiskBudget::new(directory).space();
        space.free_bytes += pending_bytes;
        Some(space)
    }

    fn memory_usage(&self) -> Option<MemoryUsage> {
        let used_mib = self.hierarchy.as_ref()?.memory_used_bytes()? >> 20;
        // Harmless: The measurement is optional, and `None` tells the caller that it is unknown.
        let host = std::fs::read_to_string("/proc/meminfo").ok()?;
        let reserve_mib = parse_meminfo(&host, "MemTotal:")? / HOST_RESERVE_DIVISOR;
        let available_mib = parse_meminfo(&host, "MemAvailable:")?;
        Some(MemoryUsage {
            used_mib,
            usable_mib: (used_mib + available_mib).saturating_sub(reserve_mib),
        })
    }

    fn private_networks(&self) -> Option<&dyn PrivateNetworks> {
        Some(self)
    }

    fn diagnose(&self) -> Vec<Diagnosis> {
        self.diagnoses.clone()
    }

    async fn shutdown(&self) {
        let parts = self.parts.lock().take();
        let parts = parts.and_then(Arc::into_inner);
        if let Some(egress) = parts.and_then(|parts| parts.egress)
            && let Err(error) = tokio::task::spawn_blocking(move || egress.remove()).await
        {
            tracing::error!(%error, "cannot remove the sandboxes' network");
        }
        let client = self.client.lock().await.take();
        if let Some(client) = client {
            client.close().await;
        }
        let cleaner = self.cleaner.lock().take();
        if let Some(cleaner) = cleaner {
            // This wait is bounded, because the cleaner thread gives up on each busy cgroup after a
            // while and then exits.
            if let Err(error) = tokio::task::spawn_blocking(move || cleaner.join()).await {
                tracing::error!(%error, "cannot wait for the cleanup of sandboxes");
            }
        }
        if let Some(hierarchy) = &self.hierarchy {
            hierarchy.retire();
        }
        let state = &self.config.state_dir;
        // Harmless: The worker's next start overwrites the file.
        let _ = std::fs::remove_file(self.config.resolv_conf());
        let directories = [state.join("dev"), state.join("stage"), state.clone()];
        for directory in directories.iter().chain(&self.config.scratch_dir) {
            // Harmless: The worker's next start reuses a directory that is not empty.
            let _ = std::fs::remove_dir(directory);
        }
    }
}

#[async_trait]
impl PrivateNetworks for NativeDriver {
    fn devices(&self) -> Vec<String> {
        let devices = match nix::net::if_::if_nameindex() {
            Ok(devices) => devices,
            Err(error) => {
                tracing::warn!(%error, "cannot list the host's network devices");
                return Vec::new();
            }
        };
        // Harmless: No subnet can name a device whose name is not UTF-8.
        let names = devices.iter().filter_map(|one| one.name().to_str().ok());
        names.map(str::to_owned).collect()
    }

    async fn open(
        &self,
        interface: &Interface,
        subnet: &Subnet,
        bandwidth_bytes: u64,
    ) -> io::Result<Arc<dyn PrivateInterface>> {
        let parts = self.parts().ok_or(io::ErrorKind::BrokenPipe)?;
        let router = parts.router(interface, subnet, bandwidth_bytes);
        Ok(Arc::new(router.await?))
    }
}

impl Drop for NativeDriver {
    fn drop(&mut self) {
        if let Some(client) = self.client.get_mut() {
            client.hang_up();
        }
    }
}
