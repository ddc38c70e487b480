//! The idle time of the CPUs on which this process may run. Its sandboxes inherit that set.

use nix::sched::sched_getaffinity;
use nix::unistd::Pid;

use crate::sandbox::driver::CpuTimes;

/// The unit of `/proc/stat`, which is `USER_HZ` on x86-64 and ARM64.
const TICK_US: u64 = 10_000;

/// Reads the counters from the kernel. The result has no quota.
// Harmless: The counters are optional, and a container may hide them. `None` means unknown.
pub(super) fn read() -> Option<CpuTimes> {
    let allowed = sched_getaffinity(Pid::this()).ok()?;
    let stat = std::fs::read_to_string("/proc/stat").ok()?;
    parse(&stat, |cpu| allowed.is_set(cpu) == Ok(true))
}

/// Parses the lines `cpuN user nice system idle iowait ...` (proc_stat(5)).
fn parse(stat: &str, is_allowed: impl Fn(usize) -> bool) -> Option<CpuTimes> {
    let mut times = CpuTimes::default();
    // The first line is the sum of all CPUs.
    for line in stat.lines().skip(1).map_while(|l| l.strip_prefix("cpu")) {
        let mut fields = line.split(' ');
        if is_allowed(fields.next()?.parse().ok()?) {
            let (idle, io_wait) = (fields.nth(3)?, fields.next()?);
            times.cpus += 1;
            times.idle_us += (idle.parse::<u64>().ok()? + io_wait.parse::<u64>().ok()?) * TICK_US;
        }
    }
    (times.cpus > 0).then_some(times)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_allowed_cpus_count() {
        let stat =
            "cpu  9 9 9 70 7 0\ncpu0 3 3 3 10 1 0\ncpu1 3 3 3 20 2 0\ncpu5 3 3 3 40 4 0\nintr 1\n";
        let times = parse(stat, |cpu| cpu > 0).unwrap();
        assert_eq!((times.cpus, times.idle_us), (2, 660_000));
        assert_eq!(parse(stat, |_| false), None);
        assert!(read().is_some());
    }
}
