//! The nftables table of a worker in the host's namespace, and the settings that all workers of a
//! host share: IP forwarding and the guard table, which restricts forwarding to Hearth's traffic.

use std::fs::{self, File};
use std::io;

use super::router::{nft, run_nft};
use super::rules::{GUARD, delete_table_rules, guard, has_table, is_guard_alone};
use super::with_step;

pub(super) const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";

/// One worker's nftables table on the host. Its methods must be called from a thread that is in the
/// host's network namespace.
#[derive(Debug)]
pub(super) struct HostTable {
    /// The name of the nftables table, which is also the name of the worker's uplink interface.
    name: String,
    rules: String,
    /// Whether the guard table existed at the last check. That nftables table makes the host
    /// forward only Hearth's traffic.
    is_guarded: bool,
}

impl HostTable {
    /// Loads the worker's nftables table, and enables IP forwarding on the host.
    pub(super) fn load(name: &str, rules: String) -> io::Result<Self> {
        let _lock = lock()?;
        let mut table = Self {
            name: name.to_owned(),
            rules,
            is_guarded: has_table(&tables()?, GUARD),
        };
        table.load_tables()?;
        Ok(table)
    }

    /// Loads the worker's nftables table again if it was deleted. Returns whether it had been
    /// deleted.
    pub(super) fn restore(&mut self) -> io::Result<bool> {
        let _lock = lock()?;
        self.restore_tables()
    }

    /// Removes the worker's nftables table. The last worker also disables IP forwarding, if it was
    /// disabled before the first worker started.
    pub(super) fn remove(&mut self) -> io::Result<()> {
        let _lock = lock()?;
        // Restore the tables first if they were deleted by accident, because the existence of the
        // guard table decides below whether IP forwarding is disabled again.
        self.restore_tables()?;
        run_nft(&delete_table_rules(&self.name))?;
        if is_guard_alone(&tables()?) {
            fs::write(FORWARDING, "0").map_err(with_step("end the host's forwarding"))?;
            run_nft(&delete_table_rules(GUARD))?;
        }
        Ok(())
    }

    /// Restores the worker's nftables table and the guard table, if the worker's table is missing.
    ///
    /// In that case the operator has probably flushed all tables without meaning to remove
    /// Hearth's. If only the guard table is missing, it is not restored, because the operator wants
    /// the host to forward other traffic too.
    fn restore_tables(&mut self) -> io::Result<bool> {
        let tables = tables()?;
        if has_table(&tables, &self.name) {
            self.is_guarded = has_table(&tables, GUARD);
            return Ok(false);
        }
        self.load_tables()?;
        Ok(true)
    }

    /// Loads the worker's nftables table. If IP forwarding was disabled on the host, also loads the
    /// guard table, which restricts forwarding to Hearth's traffic.
    ///
    /// The guard is loaded before forwarding is enabled, so that such a host never forwards other
    /// traffic. Both tables are loaded in one transaction, so that neither remains if the kernel
    /// lacks a feature that the worker's table needs.
    fn load_tables(&mut self) -> io::Result<()> {
        let load = |rules: &str| run_nft(rules).map_err(with_step("load the host's rules"));
        let is_forwarding = fs::read_to_string(FORWARDING)?.trim() != "0";
        if is_forwarding && !self.is_guarded {
            return load(&self.rules);
        }
        load(&(guard() + &self.rules))?;
        self.is_guarded = true;
        if !is_forwarding {
            fs::write(FORWARDING, "1").map_err(with_step("let the host forward"))?;
        }
        Ok(())
    }
}

fn tables() -> io::Result<String> {
    nft(&["list", "tables", "ip"], "")
}

/// Takes the lock for changes to the settings that all workers of a host share.
fn lock() -> io::Result<File> {
    let file = File::open(FORWARDING)?;
    file.lock()?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use nix::sched::{CloneFlags, setns, unshare};

    use super::super::current_namespace;
    use super::super::router::{Router, create_router};
    use super::super::rules::NetworkPolicy;
    use super::super::watch::WatchedRules;
    use super::*;

    /// Runs a test in a namespace that simulates a host without forwarding. Only root can create
    /// one. The test gets a function that starts a worker.
    fn on_a_host(test: impl FnOnce(&dyn Fn() -> (Router, WatchedRules)) + Send + 'static) {
        assert!(nix::unistd::geteuid().is_root(), "this test needs root");
        let host = move || {
            unshare(CloneFlags::CLONE_NEWNET).unwrap();
            fs::write(FORWARDING, "0").unwrap();
            let namespace = current_namespace().unwrap();
            test(&|| {
                let created = create_router(&NetworkPolicy::example()).unwrap();
                setns(&namespace, CloneFlags::CLONE_NEWNET).unwrap();
                created
            });
        };
        std::thread::spawn(host).join().unwrap();
    }

    /// Returns whether the host forwards, and whether it does so only for workers.
    fn state() -> (bool, bool) {
        let forwarding = fs::read_to_string(FORWARDING).unwrap();
        (
            forwarding.trim() == "1",
            has_table(&tables().unwrap(), GUARD),
        )
    }

    #[test]
    fn forwarding_is_on_only_while_workers_run() {
        on_a_host(|start| {
            HostTable::load("hearth0", "nonsense".to_owned()).unwrap_err();
            assert_eq!(state(), (false, false), "a table that is refused");
            let (_router, mut first) = start();
            assert_eq!(state(), (true, true));
            let (_router, mut second) = start();
            first.table.remove().unwrap();
            assert_eq!(state(), (true, true), "one is left");
            second.table.remove().unwrap();
            assert_eq!(state(), (false, false));
            fs::write(FORWARDING, "1").unwrap();
            let (_router, mut third) = start();
            assert_eq!(state(), (true, false), "it forwards for others");
            third.table.remove().unwrap();
            assert_eq!(state(), (true, false), "and goes on");
        });
    }

    #[test]
    fn rules_that_were_deleted_on_the_host_are_restored() {
        on_a_host(|start| {
            let flush = || run_nft("flush ruleset\n").unwrap();
            let (_router, mut worker) = start();
            let table = &mut worker.table;
            assert!(!table.restore().unwrap(), "nothing is missing");
            flush();
            assert!(table.restore().unwrap());
            assert!(has_table(&tables().unwrap(), &table.name));
            assert_eq!(state(), (true, true));
            flush();
            table.remove().unwrap();
            assert_eq!(state(), (false, false), "the host is as it was");
        });
    }

    #[test]
    fn a_guard_that_the_operator_deleted_stays_away() {
        on_a_host(|start| {
            let (_router, mut worker) = start();
            run_nft(&delete_table_rules(GUARD)).unwrap();
            assert!(!worker.table.restore().unwrap());
            run_nft("flush ruleset\n").unwrap();
            assert!(worker.table.restore().unwrap());
            assert_eq!(state(), (true, false));
        });
    }
}
