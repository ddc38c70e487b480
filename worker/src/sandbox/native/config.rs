//! The options of the native driver, and the validation of a specification.

use std::ffi::OsString;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use super::network::NetworkConfig;
use super::wire::{MountRequest, SnapshotRole, StartRequest};
use crate::sandbox::driver::{DriverError, SandboxSpec};

/// The command that starts the spawner. The `main` of the program must call
/// [`super::spawner::main`] before anything else.
#[derive(Debug, Clone)]
pub struct SpawnerCommand {
    /// The executable, normally the worker's own.
    pub program: PathBuf,
    /// The arguments, normally the hidden subcommand.
    pub args: Vec<OsString>,
}

/// The network that sandboxes can reach.
#[derive(Debug, Clone)]
pub enum Network {
    /// Only the loopback device.
    Isolated,
    /// Sandboxes can reach the outside network. If that cannot be set up, the driver fails to open.
    Egress(NetworkConfig),
    /// Sandboxes can reach the outside network if that can be set up. Otherwise they have only the
    /// loopback device, and the driver reports the reason.
    EgressIfPossible(NetworkConfig),
}

/// The options for the cgroups of sandboxes.
#[derive(Debug, Clone, Copy)]
pub struct CgroupConfig {
    /// The number of cgroups created in advance. One more is always being created. Default 8.
    pub pool: usize,
    /// Whether the driver runs without memory, process and CPU limits on a host without cgroups.
    /// For development only. Default false.
    pub is_optional: bool,
    /// Whether sandboxes are below the cgroup of this process, with cgroup v2. Default false.
    pub is_delegated: bool,
}

/// The options of the native driver.
#[derive(Debug, Clone)]
pub struct NativeConfig {
    /// The command that starts the spawner.
    pub spawner: SpawnerCommand,
    /// The name of the worker's cgroup directory, by which a restarted worker finds its leftover
    /// cgroups. It may contain ASCII letters, digits, `-`, `_` and `.`.
    pub worker_id: String,
    /// The directory for mount points. It is created if absent. Default `/run/hearth/<worker id>`.
    pub state_dir: PathBuf,
    /// The first host uid and gid that is assigned to sandboxes. Each sandbox gets a range of 65536
    /// ids. Default 100000.
    pub uid_base: u32,
    /// The maximum number of concurrent sandboxes. Default 2048.
    pub sandboxes_max: u32,
    /// The number of network namespaces created in advance. One more is always being created.
    /// Default 8.
    pub netns_pool: usize,
    /// The network that sandboxes can reach. Default [`Network::Isolated`].
    pub network: Network,
    /// The cgroups of sandboxes.
    pub cgroups: CgroupConfig,
    /// The directory for the images that become `/tmp`, on a disk. Each worker needs its own.
    /// Without the directory, or where images cannot be created, `/tmp` is a tmpfs. A tmpfs is
    /// charged to the function's memory. Default `/var/lib/hearth/<worker id>/scratch`.
    pub scratch_dir: Option<PathBuf>,
    /// The number of `/tmp` disk images of the default size that are created in advance. One more
    /// is always being created. Default 4.
    pub scratch_pool: usize,
    /// The root of the pack with CRIU, which may be installed later. Without it there are no
    /// snapshots. Default `None`.
    pub criu_root: Option<PathBuf>,
}

impl NativeConfig {
    /// Returns the default options.
    #[must_use]
    pub fn new(spawner: SpawnerCommand, worker_id: &str) -> Self {
        Self {
            spawner,
            worker_id: worker_id.to_owned(),
            state_dir: Path::new("/run/hearth").join(worker_id),
            uid_base: 100_000,
            sandboxes_max: 2048,
            netns_pool: 8,
            network: Network::Isolated,
            cgroups: CgroupConfig {
                pool: 8,
                is_optional: false,
                is_delegated: false,
            },
            scratch_dir: Some(Path::new("/var/lib/hearth").join(worker_id).join("scratch")),
            scratch_pool: 4,
            criu_root: None,
        }
    }

    /// Checks all options that can be checked without access to the host.
    ///
    /// # Errors
    /// A [`DriverError::InvalidSpec`] that names the option.
    pub fn validate(&self) -> Result<(), DriverError> {
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        let invalid = |text: &str| Err(DriverError::InvalidSpec(text.to_owned()));
        if self.worker_id.is_empty()
            || self.worker_id.starts_with('.')
            || self.worker_id.len() > 64
            || !self.worker_id.chars().all(plain)
        {
            return invalid(
                "worker_id must be 1 to 64 of A-Z a-z 0-9 - _ . and not begin with a dot",
            );
        }
        // A sandbox's uid range must not include the host's root, or the uids of its login users
        // and daemons.
        if self.uid_base < 65_536 {
            return invalid("uid_base must be at least 65536");
        }
        let ranges = u64::from(self.sandboxes_max) * u64::from(ID_RANGE);
        if self.sandboxes_max == 0 || u64::from(self.uid_base) + ranges > u64::from(u32::MAX) {
            return invalid(
                "sandboxes_max must be at least 1, and its uid ranges must stay below 2^32",
            );
        }
        if [self.netns_pool, self.cgroups.pool, self.scratch_pool].contains(&0) {
            return invalid("netns_pool, cgroups.pool and scratch_pool must be at least 1");
        }
        Ok(())
    }

    /// Returns the path of the `resolv.conf` that all sandboxes see.
    pub(crate) fn resolv_conf(&self) -> PathBuf {
        self.state_dir.join("resolv.conf")
    }

    /// Writes the `resolv.conf`, which names the resolver inside each sandbox. Its timeout lets that
    /// resolver try a second server.
    pub(crate) fn write_resolv_conf(&self) -> io::Result<()> {
        std::fs::create_dir_all(&self.state_dir)?;
        let text = "nameserver 127.0.0.1\noptions timeout:5 attempts:2\n";
        std::fs::write(self.resolv_conf(), text)?;
        std::fs::set_permissions(self.resolv_conf(), Permissions::from_mode(0o644))
    }

    /// Returns the first host uid and gid of the range that belongs to a sandbox slot.
    pub(crate) fn uid_base_of(&self, slot: u32) -> u32 {
        self.uid_base + slot * ID_RANGE
    }
}

/// The size limit of core dumps, in bytes. It prevents them entirely.
///
/// The host's kernel either writes a core dump to a host path, or pipes it to a host program. That
/// program may keep the function's memory and environment, as systemd-coredump does in the host's
/// journal. A limit of 0 would prevent only the files. At exactly 1 the kernel does not start the
/// program either (`fs/coredump.c`), and no core file is that small.
pub(crate) const CORE_BYTES: u64 = 1;

/// The number of host uids and gids in each sandbox's range.
pub(crate) const ID_RANGE: u32 = 65_536;

/// The smallest memory limit in MiB with which a sandbox can be created.
const MEMORY_MIN_MIB: u32 = 8;

/// Validates a sandbox specification and converts it into a start request for the spawner. The
/// caller adds the file descriptors.
pub(crate) fn request(spec: &SandboxSpec) -> Result<StartRequest, DriverError> {
    if spec.argv.is_empty() {
        return Err(DriverError::InvalidSpec("argv is empty".to_owned()));
    }
    request_with_optional_program(spec)
}

/// Does the same as [`request`] for a sandbox that may have no program yet.
pub(crate) fn request_with_optional_program(
    spec: &SandboxSpec,
) -> Result<StartRequest, DriverError> {
    let invalid = |text: String| Err(DriverError::InvalidSpec(text));
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    if spec.id.is_empty() || spec.id.len() > 64 || !spec.id.chars().all(plain) {
        return invalid(format!("id {:?}", spec.id));
    }
    if spec
        .argv
        .first()
        .is_some_and(|program| !program.starts_with('/'))
    {
        return invalid("argv[0] must be an absolute path".to_owned());
    }
    if spec
        .env
        .iter()
        .any(|(name, _)| name.is_empty() || name.contains('='))
    {
        return invalid("an environment variable's name is empty or has a =".to_owned());
    }
    let values = spec
        .env
        .iter()
        .map(|(_, value)| value)
        .chain(&spec.argv)
        .chain(&spec.extensions.programs)
        .chain(
            spec.extensions
                .env
                .iter()
                .flat_map(|(name, value)| [name, value]),
        )
        .chain(spec.env.iter().map(|e| &e.0));
    if values
        .chain([&spec.hostname])
        .any(|text| text.contains('\0'))
    {
        return invalid("argv, env or hostname has a NUL byte".to_owned());
    }
    if spec.memory_mib < MEMORY_MIN_MIB
        || spec.pids_max < 2
        || spec.tmp_mib == 0
        || spec.hostname.len() > 64
    {
        return invalid("memory_mib, pids_max, tmp_mib or hostname is out of range".to_owned());
    }
    let mounts = spec.mounts.iter().map(|mount| {
        Ok(MountRequest {
            source: absolute(&mount.source)?,
            target: absolute(&mount.target)?,
            writable: mount.writable,
        })
    });
    Ok(StartRequest {
        key: 0,
        root: absolute(&spec.root)?,
        mounts: mounts.collect::<Result<_, DriverError>>()?,
        groups: Vec::new(),
        argv: spec.argv.clone(),
        env: assignments(&spec.env),
        cwd: absolute(&spec.cwd)?,
        hostname: spec.hostname.clone(),
        tmp_mib: spec.tmp_mib,
        uid_base: 0,
        tasks: 0,
        cgroup_dir: false,
        scratch: false,
        scratch_uid_base: None,
        file_system: spec
            .storage
            .file_system
            .as_ref()
            .map(|mount| mount.request.clone()),
        extensions: spec.extensions.programs.clone(),
        extension_env: assignments(&spec.extensions.env),
        held: false,
        snapshot: SnapshotRole::None,
    })
}

fn assignments(env: &[(String, String)]) -> Vec<String> {
    env.iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect()
}

fn absolute(path: &Path) -> Result<String, DriverError> {
    match path.to_str() {
        Some(text) if path.is_absolute() && !text.contains('\0') => Ok(text.to_owned()),
        Some(_) | None => Err(DriverError::InvalidSpec(format!(
            "{} is not an absolute UTF-8 path",
            path.display()
        ))),
    }
}
