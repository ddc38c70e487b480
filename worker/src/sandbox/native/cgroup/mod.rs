//! Control groups: memory, process and CPU limits, and the freezer.
//!
//! Each sandbox has one cgroup below `hearth/<worker id>` in each hierarchy. With cgroup v2, that
//! directory is in the worker's own cgroup if that is delegated to it, and else in the root.
//! A cgroup is used only once, so its counters are those of one sandbox. A host enforces the limits with either cgroup v1
//! or v2, and the trait hides the difference. The v2 freezer is used in both cases.
//!
//! Processes are never moved from outside through `cgroup.procs`, because that waits for an RCU
//! grace period (7.6 ms measured). Instead, the sandbox's init joins its v1 cgroups itself through
//! inherited `tasks` files, and is created directly in its v2 cgroup.

use std::fmt::Debug;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

mod mountinfo;
mod v1;
mod v2;

use mountinfo::CgroupMounts;
pub(crate) use v2::own_memory_limit_mib;

use crate::sandbox::driver::{CpuQuota, CpuUsage, INIT_SHARE_MILLIS};

/// The path in a sandbox at which programs read their cgroup limits.
const SHOWN_AT: &str = "/sys/fs/cgroup";

/// The directories in [`SHOWN_AT`], one for each cgroup v1 hierarchy in which a sandbox sees its
/// own cgroup.
pub(super) const SHOWN: [&str; 2] = ["memory", "cpu"];

/// The limits of one sandbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The memory in MiB. There is no swap.
    pub memory_mib: u32,
    /// The maximum number of processes and threads.
    pub pids_max: u32,
}

/// The file descriptors with which a sandbox's init process joins its cgroups.
#[derive(Debug, Default)]
pub struct JoinDescriptors {
    /// The `tasks` files of the v1 cgroups, open for writing.
    pub tasks: Vec<OwnedFd>,
    /// The directory of the v2 cgroup.
    pub directory: Option<OwnedFd>,
}

/// The location of a worker's cgroups.
pub trait CgroupHierarchy: Debug + Send + Sync {
    /// Creates an empty group.
    ///
    /// # Errors
    /// The kernel's error.
    fn create(&self, name: &str) -> io::Result<Box<dyn Cgroup>>;

    /// Kills and removes the groups of an earlier incarnation of this worker. Returns their number.
    ///
    /// # Errors
    /// The kernel's error. Groups that are still busy are left for the next time.
    fn sweep(&self) -> io::Result<usize>;

    /// Does the work of [`Driver::limit_memory`](crate::sandbox::driver::Driver::limit_memory).
    ///
    /// # Errors
    /// The kernel's error.
    fn limit_memory(&self, bytes: u64) -> io::Result<()>;

    /// Returns the memory of all groups in bytes, without the file cache.
    fn memory_used_bytes(&self) -> Option<u64>;

    /// Returns the CPU limit of the hierarchy's root, which has one only in a container.
    fn cpu_quota(&self) -> Option<CpuQuota>;

    /// Returns the CPU time of all present and past sandboxes, in microseconds, if it is known.
    fn cpu_used_us(&self) -> Option<u64>;

    /// Removes the worker's own directories, once no group is left. Directories that are still in
    /// use stay.
    fn retire(&self);
}

/// The cgroups of one sandbox, one in each hierarchy.
pub trait Cgroup: Debug + Send + Sync {
    /// Sets the limits, and the CPU share for the function's init phase. Call it before the
    /// sandbox's init process joins the cgroup.
    ///
    /// # Errors
    /// The kernel's error.
    fn set_limits(&self, limits: Limits) -> io::Result<()>;
    /// Sets the CPU share, in thousandths of a CPU. 0 is the smallest, for background work.
    ///
    /// # Errors
    /// The kernel's error.
    fn set_share(&self, millis: u32) -> io::Result<()>;
    /// Changes the limits from `before` to `limits`. Unchanged limits are not written again, to
    /// save time while an invocation waits for the sandbox.
    ///
    /// # Errors
    /// The kernel's error.
    fn change_limits(&self, limits: Limits, before: Limits) -> io::Result<()> {
        if limits == before {
            self.set_share(INIT_SHARE_MILLIS)
        } else {
            self.set_limits(limits)
        }
    }
    /// Returns the descriptors with which the sandbox's init process joins this cgroup.
    ///
    /// # Errors
    /// The kernel's error.
    fn entrance(&self) -> io::Result<JoinDescriptors>;
    /// Returns the directories from which a sandbox reads its limits, each with its path inside the
    /// sandbox.
    fn shown(&self) -> Vec<(&Path, String)>;
    /// Returns the group's path below the root of each hierarchy, as an OCI runtime expects it.
    fn oci_path(&self) -> PathBuf;
    /// Returns the file and the text to write to it to thaw the group. `None` without a freezer.
    fn thaw(&self) -> Option<(PathBuf, &'static str)>;
    /// Returns the file that lists the group's processes.
    fn processes(&self) -> PathBuf;
    /// Returns the paths of two `cgroup.procs` files. The first belongs to a cgroup into which an
    /// OCI runtime puts the sandbox's processes. The second belongs to a cgroup that the OCI
    /// runtime does not know, so the shim must add those processes to it.
    fn unknown_to_runtimes(&self) -> Option<(PathBuf, PathBuf)>;
    /// Sets the share and a hard quota, both in thousandths of a CPU, at the end of the init phase.
    ///
    /// # Errors
    /// The kernel's error.
    fn set_cpu(&self, share_millis: u32, quota_millis: u32) -> io::Result<()>;
    /// Whether the kernel killed a process at the memory limit.
    fn was_out_of_memory(&self) -> bool;
    /// Returns the same time as
    /// [`SandboxControl::starved_us`](crate::sandbox::driver::SandboxControl::starved_us).
    fn starved_us(&self) -> i64;
    /// Returns the CPU use so far.
    fn cpu_usage(&self) -> Option<CpuUsage>;
    /// Returns the peak memory use in bytes, without the file cache. Once the limit was reached,
    /// the value includes the file cache.
    fn memory_peak_bytes(&self) -> Option<u64>;
    /// Returns the current memory use in bytes, without the file cache.
    fn memory_used_bytes(&self) -> Option<u64>;
    /// Freezes or thaws the group.
    ///
    /// # Errors
    /// The kernel's error.
    fn set_frozen(&self, frozen: bool) -> io::Result<()>;
    /// Removes the empty group.
    ///
    /// # Errors
    /// `EBUSY` while a process is in the group.
    fn remove(&self) -> io::Result<()>;
}

/// Finds and prepares the worker's directories in the hierarchies of this host.
/// `is_delegated` says that this process may manage the cgroup that it runs in.
///
/// # Errors
/// A line for the operator that names the missing feature.
pub fn detect(worker_id: &str, is_delegated: bool) -> Result<Box<dyn CgroupHierarchy>, String> {
    let text = fs::read_to_string("/proc/self/mountinfo")
        .map_err(|error| format!("read mountinfo: {error}"))?;
    let mounts = CgroupMounts::parse(&text);
    let below = Path::new("hearth").join(worker_id);
    let controllers = mounts
        .unified
        .as_ref()
        .map(|root| read_words(&root.join("cgroup.controllers")))
        .transpose()
        .map_err(|error| format!("cannot read cgroup.controllers: {error}"))?;
    match (mounts.unified, controllers) {
        (Some(root), Some(has))
            if ["memory", "pids", "cpu"]
                .iter()
                .all(|c| has.iter().any(|h| h == c)) =>
        {
            let parent = if is_delegated {
                v2::own_cgroup().map_err(|error| format!("read /proc/self/cgroup: {error}"))?
            } else {
                PathBuf::new()
            };
            let hierarchy = v2::HierarchyV2::with_limits(&root, &parent, &below);
            hierarchy
                .map(|found| Box::new(found) as _)
                .map_err(|error| unwritable(&root.join(parent), &error))
        }
        (unified, _) => {
            let hierarchy = v1::HierarchyV1::open(&mounts.v1, unified.as_deref(), &below)?;
            Ok(Box::new(hierarchy))
        }
    }
}

/// Returns the cgroup v1 hierarchies that are mounted in sandboxes only for the JVM, by controller.
/// Sandboxes have no cgroups of their own in them, but a JVM must see them mounted before it trusts
/// the limits in the other hierarchies.
///
/// A hierarchy is included only if this process, and so each sandbox, is in its root cgroup.
/// Otherwise the mounted path would not be the sandbox's own cgroup, which makes a JVM fail.
pub(super) fn mount_only_hierarchies() -> Vec<(&'static str, PathBuf)> {
    // Harmless: Without these mounts, a JVM only sizes itself by the host's resources.
    let Ok(text) = fs::read_to_string("/proc/self/mountinfo") else {
        return Vec::new();
    };
    let own = std::process::id().to_string();
    let mut found = CgroupMounts::parse(&text).other_jvm_hierarchies();
    found.retain(|(_, root)| {
        read_words(&root.join("cgroup.procs")).is_ok_and(|pids| pids.contains(&own))
    });
    found
}

fn unwritable(root: &Path, error: &io::Error) -> String {
    format!(
        "cgroups at {} are not writable ({error}): run as root, with the controllers memory, pids and cpu delegated (systemd: Delegate=yes)",
        root.display()
    )
}

/// Returns the words of a file. The file of a group that was removed has none.
fn read_words(path: &Path) -> io::Result<Vec<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        text => Ok(text?.split_whitespace().map(str::to_owned).collect()),
    }
}

fn read_statistics(path: &Path) -> Option<String> {
    // Harmless: Kernels differ in these files, so every caller handles an unknown value.
    fs::read_to_string(path).ok()
}

fn read_number(path: &Path) -> Option<u64> {
    read_statistics(path)?.trim().parse().ok()
}

/// Returns the number after `key` in a file of `key number` lines.
fn read_field(path: &Path, key: &str) -> Option<u64> {
    field(&read_statistics(path)?, key)
}

fn field(text: &str, key: &str) -> Option<u64> {
    text.lines()
        .find_map(|line| line.strip_prefix(key)?.trim().parse().ok())
}

/// The number of path components below the root of a hierarchy: `hearth`, the worker's name and the
/// group's name.
const DEPTH: usize = 3;

/// Returns `/hearth/<worker id>/<group>` for a group's directory.
fn cgroup_path(directory: &Path) -> PathBuf {
    let parts: Vec<_> = directory.iter().collect();
    let below = parts.iter().skip(parts.len().saturating_sub(DEPTH));
    std::iter::once(std::ffi::OsStr::new("/"))
        .chain(below.copied())
        .collect()
}

/// Returns the root of the hierarchy that has a worker's directory.
fn hierarchy_root(base: &Path) -> Option<&Path> {
    base.ancestors().nth(DEPTH - 1)
}

fn write(directory: &Path, file: &str, value: &str) -> io::Result<()> {
    let path = directory.join(file);
    // `fs::write` is not used, because it would try to create a control file that this kernel does
    // not have.
    let write = || {
        io::Write::write_all(
            &mut fs::OpenOptions::new().write(true).open(&path)?,
            value.as_bytes(),
        )
    };
    write().map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("write {value} to {}: {error}", path.display()),
        )
    })
}

/// The names of fields in `memory.stat`, which differ between version 1 and version 2.
#[derive(Debug, Clone, Copy)]
struct StatNames {
    /// The field for the whole page cache, including tmpfs and shared memory.
    cache: &'static str,
    /// The part of the cache that is mapped, such as programs and libraries.
    mapped: &'static str,
    /// The part of the cache that is tmpfs and shared memory, which cannot be dropped.
    shmem: &'static str,
    /// The field for anonymous memory, such as the heaps and stacks of processes.
    anonymous: &'static str,
}

/// Returns the peak memory use of a sandbox without the reclaimable page cache.
///
/// The kernel's peak also counts the cache of files that were read and written. This is subtracted,
/// because the kernel would drop it on demand and AWS does not report it. Cache that was dropped
/// before this call cannot be subtracted, and still counts.
fn peak_without_cache(peak: u64, stat: &str, names: StatNames) -> u64 {
    let field = |name: &str| {
        let value = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok();
        stat.lines().find_map(value).unwrap_or(0_u64)
    };
    let shmem = field(names.shmem);
    let cache = field(names.cache)
        .saturating_sub(shmem)
        .saturating_sub(field(names.mapped));
    let least = field(names.anonymous) + shmem;
    peak.saturating_sub(cache).max(least).min(peak)
}

/// Returns the number in a group's file `usage`, minus the `reclaimable` fields of its `memory.stat`.
fn read_unreclaimable(directory: &Path, usage: &str, reclaimable: &[&str]) -> Option<u64> {
    let stat = read_statistics(&directory.join("memory.stat"))?;
    let reclaimable: Option<u64> = reclaimable.iter().map(|name| field(&stat, name)).sum();
    Some(read_number(&directory.join(usage))?.saturating_sub(reclaimable?))
}

/// Returns the directories of the groups in `base`.
fn groups_in(base: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(base)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            found.push(entry.path());
        }
    }
    Ok(found)
}

/// Creates a group directory that the function can read, independent of the umask.
fn create_directory(path: &Path) -> io::Result<()> {
    fs::create_dir(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o755))
}

/// Removes a group directory. A directory that does not exist is not an error.
fn remove_directory(path: &Path) -> io::Result<()> {
    match fs::remove_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Kills the processes in a cgroup's process list that are visible in this pid namespace. Returns
/// whether there were any.
fn kill_listed(list: &Path) -> io::Result<bool> {
    let mut found = false;
    for word in read_words(list)? {
        let pid: i32 = word.parse().map_err(io::Error::other)?;
        // Skip pid 0, which the list shows for a process outside our pid namespace. Passing it to
        // `kill` would kill our own process group.
        if pid > 0 {
            found = true;
            // Harmless: The process may have exited. The callers notice one that remains.
            let _ = nix::sys::signal::kill(
                nix::unistd::Pid::from_raw(pid),
                nix::sys::signal::Signal::SIGKILL,
            );
        }
    }
    Ok(found)
}

/// Kills all remaining processes of a cgroup, whatever their state. Blocks for half a second at
/// most.
///
/// # Errors
/// The cgroup is not known to be empty afterwards.
pub(in crate::sandbox) fn clear(group: &dyn Cgroup) -> io::Result<()> {
    let list = group.processes();
    let mut failure = None;
    for _ in 0..SWEEP_ATTEMPTS {
        failure = match kill_listed(&list) {
            Ok(false) => return Ok(()),
            Ok(true) => group.set_frozen(false).err(),
            Err(error) => Some(error),
        };
        std::thread::park_timeout(SWEEP_PAUSE);
    }
    Err(failure.unwrap_or_else(|| io::ErrorKind::TimedOut.into()))
}

/// Kills the processes that an earlier incarnation left in a group. Removes the group if they exit
/// immediately.
fn sweep_group(path: &Path, processes: &str) {
    // Harmless: Processes that remain prevent the removal, whose failure is logged below.
    let _ = kill_listed(&path.join(processes));
    let mut attempt = 0;
    while let Err(error) = remove_directory(path) {
        attempt += 1;
        if attempt == SWEEP_ATTEMPTS {
            tracing::warn!(path = %path.display(), %error, "an old cgroup cannot be removed");
            return;
        }
        std::thread::park_timeout(SWEEP_PAUSE);
    }
}

/// The number of attempts to remove a group. A killed process takes a moment to leave its group.
const SWEEP_ATTEMPTS: u32 = 50;
const SWEEP_PAUSE: std::time::Duration = std::time::Duration::from_millis(10);

/// The CPU shares of a whole CPU.
const SHARES_PER_CPU: u64 = 1024;

/// Returns the CPU shares for this many thousandths of a CPU.
fn cpu_shares(cpu_millis: u32) -> u64 {
    (u64::from(cpu_millis) * SHARES_PER_CPU / 1000).max(2)
}

/// The period of the CPU quota in microseconds, which is the kernel's default.
const CPU_PERIOD_US: u64 = 100_000;

/// Returns the quota in microseconds per period. The kernel accepts no quota below 1000.
fn cpu_quota_us(cpu_millis: u32) -> u64 {
    (u64::from(cpu_millis) * CPU_PERIOD_US / 1000).max(1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leftover_group_does_not_make_the_worker_kill_itself() {
        let group = tempfile::tempdir().unwrap();
        fs::write(group.path().join("cgroup.procs"), "0\n-1\n").unwrap();
        // The sweep must not kill the test's own process because of the listed pids 0 and -1. The
        // directory stays, because it is not empty.
        sweep_group(group.path(), "cgroup.procs");
        assert!(group.path().exists());
    }

    #[test]
    fn an_unreadable_process_list_is_not_empty() {
        let group = tempfile::tempdir().unwrap();
        let list = group.path().join("cgroup.procs");
        assert!(!kill_listed(&list).unwrap(), "the group was removed");
        fs::create_dir(&list).unwrap();
        assert!(kill_listed(&list).is_err());
    }

    #[test]
    fn the_cache_of_files_is_nobodys_memory() {
        let names = StatNames {
            cache: "cache",
            mapped: "mapped_file",
            shmem: "shmem",
            anonymous: "rss",
        };
        let stat = "cache 500\nrss 40\nrss_huge 7\nshmem 30\nmapped_file 20\n";
        // Of the 500 bytes of cache, 30 are shared memory and 20 are mapped. The kernel could drop
        // the other 450.
        assert_eq!(peak_without_cache(600, stat, names), 150);
        // The peak was reached before the cache grew, so subtracting the cache would give too
        // little. The result is never below the current use.
        assert_eq!(peak_without_cache(500, stat, names), 70);
        assert_eq!(peak_without_cache(50, stat, names), 50);
        assert_eq!(peak_without_cache(50, "", names), 50);
    }

    #[test]
    fn a_groups_path_is_the_same_below_every_root() {
        let expected = Path::new("/hearth/c-1/77-0");
        for root in ["/sys/fs/cgroup", "/sys/fs/cgroup/memory", "/x/y/z"] {
            let directory = Path::new(root).join("hearth/c-1/77-0");
            assert_eq!(cgroup_path(&directory), expected);
        }
    }

    #[test]
    fn shares_and_quota_grow_alike() {
        assert_eq!(cpu_shares(1000), SHARES_PER_CPU);
        assert_eq!(cpu_shares(73), 74);
        assert_eq!(cpu_shares(1), 2);
        assert_eq!(cpu_quota_us(1000), CPU_PERIOD_US);
        assert_eq!(cpu_quota_us(72), 7200);
        assert_eq!(cpu_quota_us(0), 1000);
    }
}
