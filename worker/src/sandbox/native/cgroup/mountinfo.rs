//! The mount points of the cgroup hierarchies, read from the text of `/proc/self/mountinfo`.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// The mounted hierarchies.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct CgroupMounts {
    /// The mount point of version 2.
    pub(super) unified: Option<PathBuf>,
    /// The mount points of version 1, by controller.
    pub(super) v1: BTreeMap<String, PathBuf>,
}

impl CgroupMounts {
    /// Parses lines of `id parent dev root MOUNTPOINT options [fields] - TYPE source SUPEROPTIONS`
    /// (proc(5)).
    pub(super) fn parse(text: &str) -> Self {
        let mut mounts = Self::default();
        for line in text.lines() {
            let Some((left, right)) = line.split_once(" - ") else {
                continue;
            };
            let Some(mount_point) = left.split(' ').nth(4) else {
                continue;
            };
            let mut right = right.split(' ');
            match (right.next(), right.nth(1)) {
                (Some("cgroup2"), _) => mounts.unified = Some(mount_point.into()),
                (Some("cgroup"), Some(options)) => {
                    for controller in options.split(',') {
                        mounts.v1.insert(controller.to_owned(), mount_point.into());
                    }
                }
                // Other file systems are of no interest.
                (_, _) => {}
            }
        }
        mounts
    }

    /// Returns the `cpuacct` and `cpuset` hierarchies, which a JVM expects to see mounted, by
    /// controller. The list is empty unless the host uses cgroup v1 for memory. A hierarchy that is
    /// mounted together with `cpu` is omitted.
    pub(super) fn other_jvm_hierarchies(&self) -> Vec<(&'static str, PathBuf)> {
        if !self.v1.contains_key("memory") {
            return Vec::new();
        }
        let cpu = self.v1.get("cpu");
        let wanted = ["cpuacct", "cpuset"].into_iter();
        let found = wanted.filter_map(|name| Some((name, self.v1.get(name)?)));
        found
            .filter(|(_, root)| cpu != Some(*root))
            .map(|(name, root)| (name, root.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_and_joint_controllers_are_found() {
        let text = "32 31 0:29 / /sys/fs/cgroup/cpu rw,relatime - cgroup cgroup rw,cpu,cpuacct\n\
                    41 31 0:38 / /sys/fs/cgroup/unified rw shared:7 - cgroup2 cgroup2 rw\n\
                    22 27 0:21 / /proc rw,relatime - proc proc rw\n";
        let mounts = CgroupMounts::parse(text);
        assert_eq!(mounts.unified, Some("/sys/fs/cgroup/unified".into()));
        assert_eq!(mounts.v1["cpu"], PathBuf::from("/sys/fs/cgroup/cpu"));
        assert_eq!(mounts.v1["cpuacct"], PathBuf::from("/sys/fs/cgroup/cpu"));
        assert!(!mounts.v1.contains_key("memory"));
    }

    #[test]
    fn a_jvm_is_shown_what_no_limit_is_in() {
        let beside = |controllers: &[&str]| {
            let line = |name: &&str| format!("1 2 0:3 / /c/{name} rw - cgroup cgroup rw,{name}\n");
            let text: String = controllers.iter().map(line).collect();
            let found = CgroupMounts::parse(&text).other_jvm_hierarchies();
            found.into_iter().map(|(name, _)| name).collect::<Vec<_>>()
        };
        let apart = ["memory", "cpu", "cpuacct", "cpuset", "pids"];
        assert_eq!(beside(&apart), ["cpuacct", "cpuset"]);
        assert_eq!(beside(&["memory", "cpu,cpuacct", "cpuset"]), ["cpuset"]);
        assert!(beside(&["cpuset"]).is_empty(), "limits are of version 2");
    }
}
