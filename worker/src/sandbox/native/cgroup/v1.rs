//! The cgroup v1 implementation, with a directory for each controller. An additional cgroup v2
//! directory is used to freeze and kill.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::v2::{CgroupV2, HierarchyV2};
use super::{
    CPU_PERIOD_US, Cgroup, CgroupHierarchy, CpuQuota, CpuUsage, INIT_SHARE_MILLIS, JoinDescriptors,
    Limits, SHOWN, SHOWN_AT, StatNames, cgroup_path, cpu_quota_us, cpu_shares, create_directory,
    groups_in, hierarchy_root, peak_without_cache, read_field, read_number, read_statistics,
    read_unreclaimable, remove_directory, sweep_group, unwritable, write,
};

/// The worker's directories in the cgroup v1 hierarchies.
#[derive(Debug)]
pub(super) struct HierarchyV1 {
    memory: PathBuf,
    cpu: PathBuf,
    /// The root of the hierarchy that counts CPU time, if it is mounted.
    accounting: Option<PathBuf>,
    pids: PathBuf,
    /// The cgroup v2 hierarchy, used to freeze and kill. `None` if it cannot be mounted; sandboxes
    /// are then never frozen.
    ///
    /// The v1 freezer is not used, because a process frozen by it cannot be killed. That would hang
    /// a worker that is the first process of a container: when it is killed, it waits for all other
    /// processes of the container, and no process is left to thaw the frozen ones.
    unified: Option<HierarchyV2>,
}

impl HierarchyV1 {
    pub(super) fn open(
        mounts: &BTreeMap<String, PathBuf>,
        unified: Option<&Path>,
        below: &Path,
    ) -> Result<Self, String> {
        let base = |controller: &str| {
            let root = mounts.get(controller).ok_or_else(|| {
                format!("cgroup controller {controller} is not available in cgroup v2 or v1; enable it on the host")
            })?;
            let base = root.join(below);
            fs::create_dir_all(&base).map_err(|error| unwritable(root, &error))?;
            Ok::<_, String>(base)
        };
        // Harmless: If the host's mount is unusable, a private mount is tried next.
        let mounted = unified.and_then(|root| HierarchyV2::without_limits(root, below).ok());
        let mount = || {
            HierarchyV2::mount(below)
                .inspect_err(
                    |error| tracing::info!(%error, "cannot mount cgroup v2 for the freezer"),
                )
                .ok()
        };
        Ok(Self {
            memory: base("memory")?,
            cpu: base("cpu")?,
            accounting: mounts.get("cpuacct").cloned(),
            pids: base("pids")?,
            unified: mounted.or_else(mount),
        })
    }

    /// Returns the directories without duplicates, because controllers can be mounted together.
    fn bases(&self) -> BTreeSet<&PathBuf> {
        BTreeSet::from([&self.memory, &self.cpu, &self.pids])
    }
}

impl CgroupHierarchy for HierarchyV1 {
    fn create(&self, name: &str) -> io::Result<Box<dyn Cgroup>> {
        let unified = self.unified.as_ref();
        let group = CgroupV1 {
            memory: self.memory.join(name),
            cpu: self.cpu.join(name),
            pids: self.pids.join(name),
            unified: unified.map(|base| base.create_group(name)).transpose()?,
        };
        let created = group
            .directories()
            .into_iter()
            .try_for_each(|one| create_directory(one));
        // A group inherits the setting of `limit_memory`, but must be killed at its own limit.
        if let Err(error) = created.and_then(|()| write(&group.memory, "memory.oom_control", "0")) {
            // Harmless: The first error is returned, and the next start removes an empty group.
            let _ = group.remove();
            return Err(error);
        }
        Ok(Box::new(group))
    }

    fn sweep(&self) -> io::Result<usize> {
        let mut swept = 0;
        if let Some(unified) = &self.unified {
            // Sweep the v2 hierarchy first, because it can kill a whole cgroup at once, even if its
            // processes are frozen or forking.
            unified.sweep()?;
        }
        for base in self.bases() {
            let left = groups_in(base)?;
            for path in &left {
                sweep_group(path, "tasks");
            }
            swept = swept.max(left.len());
        }
        Ok(swept)
    }

    fn limit_memory(&self, bytes: u64) -> io::Result<()> {
        // Before Linux 5.11, a group may ignore its children.
        if read_number(&self.memory.join("memory.use_hierarchy")) == Some(0) {
            return Err(io::Error::other("memory.use_hierarchy is 0"));
        }
        // Without the out-of-memory killer, a page fault waits until memory is free.
        write(&self.memory, "memory.oom_control", "1")?;
        write(&self.memory, "memory.limit_in_bytes", &bytes.to_string())
    }

    fn memory_used_bytes(&self) -> Option<u64> {
        used_bytes(&self.memory)
    }

    fn cpu_quota(&self) -> Option<CpuQuota> {
        let root = hierarchy_root(&self.cpu)?;
        // Without a limit the file has -1, which does not parse.
        let quota_us = read_number(&root.join("cpu.cfs_quota_us"))?;
        Some(CpuQuota {
            millis: (quota_us * 1_000)
                .checked_div(read_number(&root.join("cpu.cfs_period_us"))?)?,
            used_us: read_number(&self.accounting.as_ref()?.join("cpuacct.usage"))? / 1_000,
        })
    }

    fn cpu_used_us(&self) -> Option<u64> {
        self.unified.as_ref()?.cpu_used_us()
    }

    fn retire(&self) {
        for base in self.bases() {
            // Harmless: The worker's next start sweeps and reuses a directory that remains.
            let _ = remove_directory(base);
        }
        if let Some(unified) = &self.unified {
            unified.retire();
        }
    }
}

fn used_bytes(directory: &Path) -> Option<u64> {
    let cache = ["total_active_file ", "total_inactive_file "];
    read_unreclaimable(directory, "memory.usage_in_bytes", &cache)
}

const STAT_NAMES: StatNames = StatNames {
    cache: "cache",
    mapped: "mapped_file",
    shmem: "shmem",
    anonymous: "rss",
};

/// The cgroup v1 directories of one sandbox.
#[derive(Debug)]
struct CgroupV1 {
    memory: PathBuf,
    cpu: PathBuf,
    pids: PathBuf,
    unified: Option<CgroupV2>,
}

impl CgroupV1 {
    fn directories(&self) -> BTreeSet<&PathBuf> {
        BTreeSet::from([&self.memory, &self.cpu, &self.pids])
    }
}

impl Cgroup for CgroupV1 {
    fn set_limits(&self, limits: Limits) -> io::Result<()> {
        let bytes = (u64::from(limits.memory_mib) << 20).to_string();
        // The `memsw` limit covers memory and swap together, and the kernel never lets it be below
        // the memory limit. Its file is absent when the kernel does not account for swap.
        let has_swap = self.memory.join("memory.memsw.limit_in_bytes").exists();
        let swap = || write(&self.memory, "memory.memsw.limit_in_bytes", &bytes);
        let raised = write(&self.memory, "memory.limit_in_bytes", &bytes);
        if has_swap {
            swap()?;
        }
        if raised.is_err() {
            // Retry the memory limit. The first write failed because it exceeded the old limit for
            // memory plus swap, which has now been raised.
            write(&self.memory, "memory.limit_in_bytes", &bytes)?;
        }
        write(&self.pids, "pids.max", &limits.pids_max.to_string())?;
        self.set_share(INIT_SHARE_MILLIS)
    }

    fn set_share(&self, millis: u32) -> io::Result<()> {
        write(&self.cpu, "cpu.shares", &cpu_shares(millis).to_string())
    }

    fn entrance(&self) -> io::Result<JoinDescriptors> {
        let unified = self.unified.as_ref().map(Cgroup::entrance);
        let mut entrance = unified.transpose()?.unwrap_or_default();
        for directory in self.directories() {
            let tasks = fs::OpenOptions::new()
                .write(true)
                .open(directory.join("tasks"))?;
            entrance.tasks.push(tasks.into());
        }
        Ok(entrance)
    }

    fn shown(&self) -> Vec<(&Path, String)> {
        let groups = [&self.memory, &self.cpu].into_iter().zip(SHOWN);
        groups
            .map(|(group, name)| (group.as_path(), format!("{SHOWN_AT}/{name}")))
            .collect()
    }

    fn oci_path(&self) -> PathBuf {
        cgroup_path(&self.memory)
    }

    fn thaw(&self) -> Option<(PathBuf, &'static str)> {
        self.unified.as_ref().and_then(Cgroup::thaw)
    }

    fn processes(&self) -> PathBuf {
        self.memory.join("cgroup.procs")
    }

    fn unknown_to_runtimes(&self) -> Option<(PathBuf, PathBuf)> {
        let unified = self.unified.as_ref();
        unified.map(|unified| (self.memory.join("cgroup.procs"), unified.procs()))
    }

    fn set_cpu(&self, share_millis: u32, quota_millis: u32) -> io::Result<()> {
        self.set_share(share_millis)?;
        write(&self.cpu, "cpu.cfs_period_us", &CPU_PERIOD_US.to_string())?;
        write(
            &self.cpu,
            "cpu.cfs_quota_us",
            &cpu_quota_us(quota_millis).to_string(),
        )
    }

    fn was_out_of_memory(&self) -> bool {
        read_field(&self.memory.join("memory.oom_control"), "oom_kill ")
            .is_some_and(|kills| kills > 0)
    }

    fn starved_us(&self) -> i64 {
        let throttled_ns = read_field(&self.cpu.join("cpu.stat"), "throttled_time ").unwrap_or(0);
        let starved_us = self.unified.as_ref().map_or(0, Cgroup::starved_us);
        starved_us.saturating_sub_unsigned(throttled_ns / 1_000)
    }

    fn cpu_usage(&self) -> Option<CpuUsage> {
        // A v2 cgroup counts CPU time even without the CPU controller.
        Some(CpuUsage {
            throttled_us: read_field(&self.cpu.join("cpu.stat"), "throttled_time ")? / 1_000,
            ..self.unified.as_ref()?.cpu_usage()?
        })
    }

    fn memory_peak_bytes(&self) -> Option<u64> {
        let peak = read_number(&self.memory.join("memory.max_usage_in_bytes"))?;
        if self.was_out_of_memory() {
            return Some(peak);
        }
        let stat = read_statistics(&self.memory.join("memory.stat")).unwrap_or_default();
        Some(peak_without_cache(peak, &stat, STAT_NAMES))
    }

    fn memory_used_bytes(&self) -> Option<u64> {
        used_bytes(&self.memory)
    }

    fn set_frozen(&self, frozen: bool) -> io::Result<()> {
        let unified = self.unified.as_ref();
        unified.map_or(Ok(()), |unified| unified.set_frozen(frozen))
    }

    fn remove(&self) -> io::Result<()> {
        // Every directory is tried, and the first error is returned.
        let mut results: Vec<io::Result<()>> = self
            .directories()
            .into_iter()
            .map(|d| remove_directory(d))
            .collect();
        if let Some(unified) = &self.unified {
            results.push(unified.remove());
        }
        results.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The test uses a plain directory in place of the cgroup file system.
    #[test]
    fn the_share_ignores_the_quota_and_throttling_is_no_starvation() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path();
        let files = ["cpu.shares", "cpu.cfs_quota_us", "cpu.cfs_period_us"];
        for file in files {
            fs::write(path.join(file), "").unwrap();
        }
        let group = CgroupV1 {
            memory: path.to_owned(),
            cpu: path.to_owned(),
            pids: path.to_owned(),
            unified: None,
        };
        group.set_cpu(73, 1_000).unwrap();
        let written = files.map(|file| fs::read_to_string(path.join(file)).unwrap());
        assert_eq!(written, ["74", "100000", "100000"]);

        assert_eq!(group.starved_us(), 0);
        let stat = "nr_throttled 2\nthrottled_time 7000\n";
        fs::write(path.join("cpu.stat"), stat).unwrap();
        assert_eq!(group.starved_us(), -7);
    }
}
