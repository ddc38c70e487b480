//! The cgroup v2 implementation, with one directory for each sandbox. On hosts that enforce limits
//! with cgroup v1, it is used only to freeze and kill.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use nix::sched::{CloneFlags, unshare};

use super::{
    CPU_PERIOD_US, Cgroup, CgroupHierarchy, CpuQuota, CpuUsage, INIT_SHARE_MILLIS, JoinDescriptors,
    Limits, SHOWN_AT, StatNames, cgroup_path, cpu_quota_us, cpu_shares, create_directory, field,
    groups_in, hierarchy_root, peak_without_cache, read_field, read_number, read_statistics,
    read_unreclaimable, read_words, remove_directory, sweep_group, write,
};
use crate::sandbox::sys::mount::{ATTR_NODEV, ATTR_NOEXEC, ATTR_NOSUID, new_file_system};

/// The worker's directory in the unified hierarchy.
#[derive(Debug)]
pub(super) struct HierarchyV2 {
    base: PathBuf,
    /// The cgroup that has the directory `hearth`, relative to the root of the hierarchy.
    parent: PathBuf,
    /// The worker's own mount of the cgroup v2 hierarchy, if the host has not mounted it. It is
    /// released when this process exits.
    _mount: Option<OwnedFd>,
}

impl HierarchyV2 {
    /// Opens the worker's directory `below` in the cgroup `parent`, and enables the controllers in it.
    pub(super) fn with_limits(mount: &Path, parent: &Path, below: &Path) -> io::Result<Self> {
        let root = &mount.join(parent);
        let base = root.join(below);
        fs::create_dir_all(&base)?;
        // A controller is available to the sandboxes' cgroups only if it is enabled in all their
        // ancestors.
        let mut level = root.to_owned();
        enable_root_controllers(root)?;
        // A kubelet sets this for each container. If the pod or the node lacks memory, the kernel
        // would then kill the worker and all sandboxes instead of one sandbox.
        if read_number(&root.join("memory.oom.group")) == Some(1) {
            // A cgroup namespace with `nsdelegate` may not change it on older kernels.
            if let Err(error) = write(root, "memory.oom.group", "0") {
                tracing::warn!(%error, "a lack of memory will kill all sandboxes at once");
            }
        }
        for part in below {
            level.push(part);
            write(&level, "cgroup.subtree_control", CONTROLLERS)?;
        }
        Ok(Self {
            base,
            parent: parent.to_owned(),
            _mount: None,
        })
    }

    /// Opens the worker's directory for freezing and killing only.
    pub(super) fn without_limits(root: &Path, below: &Path) -> io::Result<Self> {
        let base = root.join(below);
        fs::create_dir_all(&base)?;
        Ok(Self {
            base,
            parent: PathBuf::new(),
            _mount: None,
        })
    }

    /// Does the same as [`Self::without_limits`] where the hierarchy is not mounted. Most
    /// containers on hosts with version 1 lack the mount, but the kernel always has the hierarchy.
    pub(super) fn mount(below: &Path) -> io::Result<Self> {
        let mount = detached_mount()?;
        // The path does not use `/proc/self`, because the shim of an OCI runtime opens it too.
        let root = format!("/proc/{}/fd/{}", std::process::id(), mount.as_raw_fd());
        let hierarchy = Self::without_limits(Path::new(&root), below)?;
        Ok(Self {
            _mount: Some(mount),
            ..hierarchy
        })
    }

    pub(super) fn create_group(&self, name: &str) -> io::Result<CgroupV2> {
        let path = self.base.join(name);
        create_directory(&path)?;
        let below = cgroup_path(&path);
        let parts = self.parent.iter().chain(below.iter().skip(1));
        Ok(CgroupV2 {
            oci_path: Path::new("/").join(PathBuf::from_iter(parts)),
            path,
            freezer: OnceLock::new(),
        })
    }
}

/// Returns the cgroup in which this process was started, relative to the root of the hierarchy.
pub(super) fn own_cgroup() -> io::Result<PathBuf> {
    let text = fs::read_to_string("/proc/self/cgroup")?;
    parse_own_cgroup(&text).ok_or_else(|| io::Error::other("it has no cgroup of this namespace"))
}

/// Returns the lowest memory limit of this process's cgroup and its ancestors, in MB. It is `None`
/// without a limit, and with cgroup v1.
pub(crate) fn own_memory_limit_mib() -> Option<u64> {
    // Harmless: `detect` reports this error on a host with cgroup v2.
    memory_limit_mib(Path::new("/sys/fs/cgroup"), &own_cgroup().ok()?)
}

fn memory_limit_mib(mount: &Path, cgroup: &Path) -> Option<u64> {
    let files = cgroup
        .ancestors()
        .flat_map(|level| ["memory.max", "memory.high"].map(|name| mount.join(level).join(name)));
    // Harmless: The root has no such file, and the only text that is not a number is `max`.
    let bytes = |file| fs::read_to_string(file).ok()?.trim().parse::<u64>().ok();
    files.filter_map(bytes).min().map(|bytes| bytes >> 20)
}

/// Parses the line `0::/PATH` (cgroups(7)). A path outside the cgroup namespace begins with `..`.
fn parse_own_cgroup(text: &str) -> Option<PathBuf> {
    let path = Path::new(text.lines().find_map(|line| line.strip_prefix("0::/"))?);
    let has_moved = path.ends_with(OWN_PROCESSES);
    let path = path.parent().filter(|_| has_moved).unwrap_or(path);
    (!path.starts_with("..")).then(|| path.to_owned())
}

/// Returns a detached mount of the hierarchy.
///
/// A mount from the host's cgroup namespace would reset the options of the hierarchy, such as
/// `nsdelegate`, for the whole host. So a thread creates the mount in another cgroup namespace. The
/// namespace is destroyed with the thread.
fn detached_mount() -> io::Result<OwnedFd> {
    let mount = || {
        unshare(CloneFlags::CLONE_NEWCGROUP)?;
        new_file_system(c"cgroup2", ATTR_NOSUID | ATTR_NODEV | ATTR_NOEXEC)
    };
    let thread = std::thread::Builder::new().name("cgroup-mount".to_owned());
    let mounted = thread.spawn(mount)?.join();
    mounted.map_err(|_| io::Error::other("the thread panicked"))?
}

/// The controllers that are enabled for the groups below.
const CONTROLLERS: &str = "+memory +pids +cpu";

/// The name of the cgroup into which the processes of a container or a systemd unit are moved, so
/// that controllers can be enabled in its cgroup.
const OWN_PROCESSES: &str = "hearth.own";

/// The maximum number of passes for moving processes out of the root cgroup. Another pass is
/// necessary if new processes start during one.
const MOVE_ROUNDS: usize = 16;

/// Enables the controllers in the root cgroup.
///
/// A delegated cgroup, and the visible root of a container, is not the real root, so the
/// kernel refuses to enable controllers while it contains processes (cgroups(7), "no internal
/// processes"). All its processes, including this one, are therefore moved into a cgroup beside
/// those of the sandboxes.
fn enable_root_controllers(root: &Path) -> io::Result<()> {
    let hand_down = || write(root, "cgroup.subtree_control", CONTROLLERS);
    let mut handed = hand_down();
    for _ in 0..MOVE_ROUNDS {
        if !matches!(&handed, Err(error) if error.kind() == io::ErrorKind::ResourceBusy) {
            break;
        }
        let own = root.join(OWN_PROCESSES);
        match fs::create_dir(&own) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        for pid in read_words(&root.join("cgroup.procs"))? {
            // Harmless: The process may have exited. The next `hand_down` fails if any is left.
            let _ = write(&own, "cgroup.procs", &pid);
        }
        handed = hand_down();
    }
    handed
}

impl CgroupHierarchy for HierarchyV2 {
    fn create(&self, name: &str) -> io::Result<Box<dyn Cgroup>> {
        Ok(Box::new(self.create_group(name)?))
    }

    fn sweep(&self) -> io::Result<usize> {
        let left = groups_in(&self.base)?;
        for path in &left {
            // Harmless: `cgroup.kill` exists since Linux 5.14. The sweep also kills by process id.
            let _ = write(path, "cgroup.kill", "1");
            sweep_group(path, "cgroup.procs");
        }
        Ok(left.len())
    }

    fn limit_memory(&self, bytes: u64) -> io::Result<()> {
        write(&self.base, "memory.high", &bytes.to_string())
    }

    fn memory_used_bytes(&self) -> Option<u64> {
        used_bytes(&self.base)
    }

    fn cpu_quota(&self) -> Option<CpuQuota> {
        let root = hierarchy_root(&self.base)?;
        // The file has the quota and its period. Without a limit the quota is `max`.
        let text = read_statistics(&root.join("cpu.max"))?;
        let number = |index: usize| text.split_whitespace().nth(index)?.parse::<u64>().ok();
        Some(CpuQuota {
            millis: (number(0)? * 1_000).checked_div(number(1)?)?,
            used_us: read_field(&root.join("cpu.stat"), "usage_usec")?,
        })
    }

    fn cpu_used_us(&self) -> Option<u64> {
        read_field(&self.base.join("cpu.stat"), "usage_usec")
    }

    fn retire(&self) {
        // Harmless: The worker's next start sweeps and reuses a directory that remains.
        let _ = remove_directory(&self.base);
    }
}

fn used_bytes(directory: &Path) -> Option<u64> {
    let caches = ["active_file ", "inactive_file ", "slab_reclaimable "];
    read_unreclaimable(directory, "memory.current", &caches)
}

const STAT_NAMES: StatNames = StatNames {
    cache: "file",
    mapped: "file_mapped",
    shmem: "shmem",
    anonymous: "anon",
};

/// Converts cgroup v1 CPU shares (2..262144) to a cgroup v2 CPU weight (1..10000), with the
/// kernel's own formula.
fn weight(shares: u64) -> u64 {
    1 + (shares - 2) * 9999 / 262_142
}

/// The cgroup v2 directory of one sandbox.
#[derive(Debug)]
pub(super) struct CgroupV2 {
    path: PathBuf,
    /// The path below the root of the hierarchy.
    oci_path: PathBuf,
    /// The file `cgroup.freeze`. It is kept open, because it is written on every freeze and thaw of
    /// the sandbox.
    freezer: OnceLock<File>,
}

impl CgroupV2 {
    /// Returns the file that moves a process into the group when its id is written there.
    pub(super) fn procs(&self) -> PathBuf {
        self.path.join("cgroup.procs")
    }
}

impl Cgroup for CgroupV2 {
    fn set_limits(&self, limits: Limits) -> io::Result<()> {
        write(
            &self.path,
            "memory.max",
            &(u64::from(limits.memory_mib) << 20).to_string(),
        )?;
        // The file is absent when the kernel does not account for swap.
        if self.path.join("memory.swap.max").exists() {
            write(&self.path, "memory.swap.max", "0")?;
        }
        write(&self.path, "pids.max", &limits.pids_max.to_string())?;
        self.set_share(INIT_SHARE_MILLIS)
    }

    fn set_share(&self, millis: u32) -> io::Result<()> {
        write(
            &self.path,
            "cpu.weight",
            &weight(cpu_shares(millis)).to_string(),
        )
    }

    fn entrance(&self) -> io::Result<JoinDescriptors> {
        Ok(JoinDescriptors {
            tasks: Vec::new(),
            directory: Some(File::open(&self.path)?.into()),
        })
    }

    fn shown(&self) -> Vec<(&Path, String)> {
        vec![(self.path.as_path(), SHOWN_AT.to_owned())]
    }

    fn oci_path(&self) -> PathBuf {
        self.oci_path.clone()
    }

    fn thaw(&self) -> Option<(PathBuf, &'static str)> {
        Some((self.path.join("cgroup.freeze"), "0"))
    }

    fn processes(&self) -> PathBuf {
        self.procs()
    }

    fn unknown_to_runtimes(&self) -> Option<(PathBuf, PathBuf)> {
        None
    }

    fn set_cpu(&self, share_millis: u32, quota_millis: u32) -> io::Result<()> {
        self.set_share(share_millis)?;
        write(
            &self.path,
            "cpu.max",
            &format!("{} {CPU_PERIOD_US}", cpu_quota_us(quota_millis)),
        )
    }

    fn was_out_of_memory(&self) -> bool {
        read_field(&self.path.join("memory.events"), "oom_kill ").is_some_and(|kills| kills > 0)
    }

    fn starved_us(&self) -> i64 {
        // The relevant line of `cpu.pressure` has the format `full avg10=0.00 avg60=0.00
        // avg300=0.00 total=0`. A kernel booted with `psi=0` has no such file.
        let text = read_statistics(&self.path.join("cpu.pressure")).unwrap_or_default();
        let full = text.lines().find(|line| line.starts_with("full "));
        let total = full.and_then(|line| line.rsplit_once("total="));
        // Harmless: Without this statistic, the sandbox counts as not starved.
        let waited_us: i64 = total.map_or(0, |(_, total)| total.parse().unwrap_or(0));
        // Subtract the time in which the cgroup's own quota throttled it, because the CPU pressure
        // includes that time.
        let throttled_us = read_field(&self.path.join("cpu.stat"), "throttled_usec ");
        waited_us.saturating_sub_unsigned(throttled_us.unwrap_or(0))
    }

    fn cpu_usage(&self) -> Option<CpuUsage> {
        let stat = read_statistics(&self.path.join("cpu.stat"))?;
        Some(CpuUsage {
            used_us: field(&stat, "usage_usec ")?,
            throttled_us: field(&stat, "throttled_usec ").unwrap_or(0),
        })
    }

    fn memory_peak_bytes(&self) -> Option<u64> {
        // Before Linux 5.19 only the current use is available.
        let peak = read_number(&self.path.join("memory.peak"))
            .or_else(|| read_number(&self.path.join("memory.current")))?;
        if self.was_out_of_memory() {
            return Some(peak);
        }
        let stat = read_statistics(&self.path.join("memory.stat")).unwrap_or_default();
        Some(peak_without_cache(peak, &stat, STAT_NAMES))
    }

    fn memory_used_bytes(&self) -> Option<u64> {
        used_bytes(&self.path)
    }

    fn set_frozen(&self, frozen: bool) -> io::Result<()> {
        let value: &[u8] = if frozen { b"1" } else { b"0" };
        let freezer = match self.freezer.get() {
            Some(open) => open,
            None => {
                let path = self.path.join("cgroup.freeze");
                let opened = fs::OpenOptions::new().write(true).open(path)?;
                self.freezer.get_or_init(|| opened)
            }
        };
        freezer.write_all_at(value, 0)
    }

    fn remove(&self) -> io::Result<()> {
        remove_directory(&self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_memory_limit_of_all_levels_applies() {
        let (mount, unit) = (tempfile::tempdir().unwrap(), Path::new("slice/unit"));
        fs::create_dir_all(mount.path().join(unit)).unwrap();
        for (file, text, expected) in [
            ("slice/unit/memory.max", "max\n", None),
            ("slice/memory.max", "4294967296\n", Some(4_096)),
            ("slice/unit/memory.high", "1073741824\n", Some(1_024)),
        ] {
            fs::write(mount.path().join(file), text).unwrap();
            assert_eq!(memory_limit_mib(mount.path(), unit), expected);
        }
    }

    #[test]
    fn the_own_cgroup_is_the_same_after_the_move() {
        for (text, expected) in [
            ("1:name=systemd:/x\n0::/a/b\n", Some("a/b")),
            ("0::/a/b/hearth.own\n", Some("a/b")),
            ("0::/\n", Some("")),
            ("0::/hearth.own\n", Some("")),
            ("0::/../other\n", None),
            ("1:memory:/a\n", None),
        ] {
            assert_eq!(parse_own_cgroup(text), expected.map(PathBuf::from));
        }
    }

    /// The test uses a plain directory in place of the cgroup file system, and checks the values
    /// written to its files.
    #[test]
    fn limits_quota_and_freezer_are_written_as_the_kernel_reads_them() {
        let mount = tempfile::tempdir().unwrap();
        let parent = Path::new("system.slice/w.service");
        let root = mount.path().join(parent);
        let below = Path::new("hearth/w1");
        let kernel = |path: &Path, files: &[&str]| {
            fs::create_dir_all(path).unwrap();
            for file in files {
                fs::write(path.join(file), "").unwrap();
            }
        };
        for level in ["", "hearth", "hearth/w1"] {
            kernel(&root.join(level), &["cgroup.subtree_control"]);
        }
        let hierarchy = HierarchyV2::with_limits(mount.path(), parent, below).unwrap();
        let group = hierarchy.create_group("g").unwrap();
        let path = root.join("hearth/w1/g");
        let expected = Path::new("/system.slice/w.service/hearth/w1/g");
        assert_eq!(group.oci_path(), expected);
        let files = [
            "memory.max",
            "memory.swap.max",
            "pids.max",
            "cpu.weight",
            "cpu.max",
            "cgroup.freeze",
        ];
        kernel(&path, &files);
        let limits = Limits {
            memory_mib: 1769,
            pids_max: 9,
        };
        group.set_limits(limits).unwrap();
        group.set_cpu(500, 1_000).unwrap();
        group.set_frozen(true).unwrap();
        let written = files.map(|file| fs::read_to_string(path.join(file)).unwrap());
        assert_eq!(
            written,
            ["1854930944", "0", "9", "20", "100000 100000", "1"]
        );

        // Limits that are already correct stay as they are.
        fs::write(path.join("memory.max"), "untouched").unwrap();
        group.set_share(0).unwrap();
        group.change_limits(limits, limits).unwrap();
        let written = ["memory.max", "cpu.weight"].map(|f| fs::read_to_string(path.join(f)));
        assert_eq!(written.map(Result::unwrap), ["untouched", "39"]);
        let before = Limits {
            memory_mib: 128,
            ..limits
        };
        group.change_limits(limits, before).unwrap();
        let written = fs::read_to_string(path.join("memory.max"));
        assert_eq!(written.unwrap(), "1854930944");

        let handed_down = fs::read_to_string(root.join("hearth/w1/cgroup.subtree_control"));
        assert_eq!(handed_down.unwrap(), "+memory +pids +cpu");
        assert!(group.entrance().unwrap().directory.is_some());

        assert_eq!(group.starved_us(), 0);
        let pressure = "some avg10=9.10 total=7\nfull avg10=0.00 avg60=0.00 total=5\n";
        fs::write(path.join("cpu.pressure"), pressure).unwrap();
        assert_eq!(group.starved_us(), 5);
        let stat = "usage_usec 9\nnr_throttled 2\nthrottled_usec 7\n";
        fs::write(path.join("cpu.stat"), stat).unwrap();
        assert_eq!(group.starved_us(), -2, "its own quota stopped it");

        assert!(!group.was_out_of_memory());
        fs::write(
            path.join("memory.events"),
            "oom 1\noom_kill 1\noom_group_kill 0\n",
        )
        .unwrap();
        fs::write(path.join("memory.current"), "2048\n").unwrap();
        assert_eq!(group.memory_peak_bytes(), Some(2048), "an old kernel");
        fs::write(path.join("memory.peak"), "4096\n").unwrap();
        assert!(group.was_out_of_memory());
        assert_eq!(group.memory_peak_bytes(), Some(4096));
    }
}
