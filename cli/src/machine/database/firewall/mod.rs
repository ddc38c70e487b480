//! The nftables table that keeps all but the cluster's machines from the database's ports. The
//! servers check certificates, but a connection that never sends one still takes a descriptor, and
//! one of Patroni's threads.
//!
//! The table must never lock the cluster out. So it rejects only new connections, keeps its addresses
//! while no controller responds, and is deleted if it cannot be updated. It does not cover the
//! controllers' port, at which a machine proves that it belongs to the cluster.

mod allow_list;
mod table;

use anyhow::Context as _;

use self::allow_list::AllowList;
use self::table::TABLE;
use super::{MAINTAIN_INTERVAL, config_path, update};
use crate::machine::probe::{self, ControllerReport};
use crate::machine::{Machine, read_toml, systemd};

/// The file with [`AllowList`].
const ADMITTED_FILE: &str = "firewall.toml";
/// The file with the table. The units of Patroni and etcd also load it.
const TABLE_FILE: &str = "firewall.nft";

#[derive(Debug, Default)]
pub(super) struct Firewall {
    /// The table as the kernel listed it after this process had loaded it.
    listing: Option<String>,
}

impl Firewall {
    /// Admits the machines that the controllers know. Also restores the table if another program has
    /// deleted or changed it, as the reload of a host's firewall does.
    pub(super) async fn refresh(&mut self, machine: &Machine) -> anyhow::Result<()> {
        let reports = reports(machine).await;
        let stored = read_toml(&config_path(ADMITTED_FILE)).unwrap_or_else(|error| {
            eprintln!("firewall: its addresses are collected again: {error:#}");
            None
        });
        let admitted =
            AllowList::next(stored, &reports).context("no controller has responded yet")?;

        let applied = self.apply(&admitted, machine).await;
        if let Err(error) = &applied {
            // An outdated table would reject new machines. It may also be the cause of the failure.
            self.listing = None;
            let deleted = delete_table().await;
            deleted.with_context(|| format!("{error:#}, and the table cannot be deleted"))?;
        }
        applied
    }

    async fn apply(&mut self, admitted: &AllowList, machine: &Machine) -> anyhow::Result<()> {
        update(ADMITTED_FILE, &toml::to_string(admitted)?)?;
        let is_changed = update(TABLE_FILE, &table::script(machine.address, admitted))?;
        // Harmless: a table that cannot be listed is loaded again, which reports any lasting error.
        let listing = list_table().await.ok();
        if is_changed || listing.is_none() || listing != self.listing {
            nft(&["--file", &config_path(TABLE_FILE).to_string_lossy()]).await?;
            self.listing = Some(list_table().await?);
        }
        Ok(())
    }
}

/// Keeps the table up to date. It never returns.
pub(super) async fn maintain(machine: &Machine) -> anyhow::Result<()> {
    let (mut firewall, mut reported) = (Firewall::default(), String::new());
    loop {
        let state = match Box::pin(firewall.refresh(machine)).await {
            Ok(()) => "the database's ports are protected".to_owned(),
            Err(error) => format!("the database's ports are not protected: {error:#}"),
        };
        if state != reported {
            eprintln!("firewall: {state}");
            reported = state;
        }
        tokio::time::sleep(MAINTAIN_INTERVAL).await;
    }
}

/// Returns the rules of the table, without its counts. Fails if the kernel does not have it.
pub(crate) async fn list_table() -> anyhow::Result<String> {
    nft(&["--terse", "list", "table", "inet", TABLE]).await
}

/// Deletes the table, if this machine has ever had one.
pub(super) async fn remove() -> anyhow::Result<()> {
    if config_path(TABLE_FILE).try_exists()? {
        delete_table().await?;
    }
    Ok(())
}

async fn delete_table() -> anyhow::Result<()> {
    // Adding it first avoids an error if it does not exist.
    let commands = format!("add table inet {TABLE}; delete table inet {TABLE}");
    nft(&[&commands]).await.map(drop)
}

async fn nft(arguments: &[&str]) -> anyhow::Result<String> {
    // The PATH of `su` lacks the directories of administrators' programs.
    let program = ["PATH=/usr/local/sbin:/usr/sbin:/usr/bin:/sbin", "nft"];
    systemd::run("env", &[&program, arguments].concat()).await
}

// Harmless: without a report the addresses stay as they are, and the maintenance logs the reason.
async fn reports(machine: &Machine) -> Vec<ControllerReport> {
    let states = probe::controllers_of(machine).await.into_iter().flatten();
    states.filter_map(|state| state.report.ok()).collect()
}
