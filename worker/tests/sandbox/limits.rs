//! The limits that programs in a native sandbox can see, on this host, as root. The programs look
//! where they would look in a container.

#[cfg(test)]
mod tests {
    use hearth_worker::sandbox::driver::{Driver, Mount};

    use crate::support::*;

    #[tokio::test]
    async fn a_program_sees_only_its_own_control_group_and_cannot_write() {
        let bench = TestBench::new().await;
        let other = bench.start(&["/bin/sleep", "1000"]).await;
        let script = r"
top, seen, changed = '/sys/fs/cgroup', set(), []
mounts = [line.split() for line in open('/proc/self/mountinfo') if ' - cgroup' in line]
print({(mount[3], mount[5].split(',relatime')[0]) for mount in mounts})
print([at for at, _, _ in os.walk(top) if at[len(top) + 1:] not in ('', 'memory', 'cpu', 'cpuacct', 'cpuset')])
for at, _, names in os.walk('/sys'):
    if 'cgroup.procs' in names: seen.update(int(pid) for pid in open(at + '/cgroup.procs'))
    for change in [lambda: os.mkdir(at + '/new')] + [lambda name=name: open(at + '/' + name, 'w') for name in names]:
        try: changed.append((at, change()))
        except OSError: pass
print(sorted(seen), changed)
";
        let (output, _) = bench.python(&format!("{SEEN_MEMORY}{script}")).await;
        // The sandbox sees its own cgroup as the root of the hierarchy, and only two processes in
        // it: init and the program.
        let expected = "134217728\n{('/', 'ro,nosuid,nodev,noexec')}\n[]\n[1, 2] []\n";
        assert_eq!(output, expected);
        drop(other);
        bench.driver.shutdown().await;
    }

    #[tokio::test]
    async fn a_root_without_a_place_for_it_is_no_obstacle() {
        let bench = TestBench::new().await;
        let place = bench.home.path().join("root/sys");
        std::fs::remove_dir(&place).unwrap();
        assert_eq!(bench.sh("ls -d /sys 2>&- || echo none").await.0, "none\n");
        std::os::unix::fs::symlink("/usr", &place).unwrap();
        assert_eq!(bench.sh("readlink /sys").await.0, "/usr\n");
        bench.driver.shutdown().await;
    }

    #[tokio::test]
    async fn a_jvm_takes_its_heap_from_the_functions_memory() {
        if !std::path::Path::new("/usr/bin/java").exists() {
            eprintln!("***** SKIPPED: no /usr/bin/java on this host *****");
            return;
        }
        let bench = TestBench::new().await;
        let mut spec = bench.spec(&["/usr/bin/java", "-XX:+PrintFlagsFinal", "-version"]);
        // Mount Java's configuration too, because the JVM reaches it through a symbolic link into
        // `/etc`.
        spec.mounts.push(Mount {
            source: "/etc".into(),
            target: "/etc".into(),
            writable: false,
        });
        spec.memory_mib = 512;
        let (output, _) = finish(bench.driver.start(spec).await.unwrap()).await;
        let heap = output.lines().find(|line| line.contains(" MaxHeapSize "));
        let is_quarter = heap.is_some_and(|heap| heap.contains(" 134217728 "));
        assert!(is_quarter, "{heap:?}");
        bench.driver.shutdown().await;
    }
}
