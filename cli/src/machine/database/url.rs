//! The URL with which a storage node finds the database's machines.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::bail;
use hearth_node::tls::NodeRole;
use hearth_storage::node::NodeOptions;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::rules::storage_url;
use crate::machine::{data_path, probe, setup};
use crate::read_optional;
use crate::trust::{add_remembered_controllers, operator};

/// It is shorter than a failover, so a new machine is known before it can be needed.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(in crate::machine) fn url_file() -> PathBuf {
    data_path(NodeRole::Storage).join("tls/postgres.url")
}

/// Writes the URL for the machines of these controllers. `tls_dir` has the storage's certificate.
pub(in crate::machine) fn write_url(controllers: &[String], tls_dir: &Path) -> anyhow::Result<()> {
    let url = storage_url(&super::addresses(controllers)?, tls_dir);
    if read_optional(&url_file())?.as_ref() == Some(&url) {
        return Ok(());
    }
    setup::write(&url_file(), &url, 0o600)
}

/// Keeps the URL up to date until the result is dropped. It does nothing for another database.
pub(crate) fn follow_members(options: &NodeOptions) -> Option<AbortOnDropHandle<()>> {
    let tls_dir = options.tls.own_dir(Some(&options.data_dir));
    let tls_dir = tls_dir.filter(|_| options.postgres.url_file == url_file())?;
    let named = options.controllers.clone();
    Some(AbortOnDropHandle::new(tokio::spawn(async move {
        loop {
            if let Err(error) = refresh(named.clone(), &tls_dir).await {
                warn!("the list of the database's machines may be outdated: {error:#}");
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    })))
}

async fn refresh(mut controllers: Vec<String>, tls_dir: &Path) -> anyhow::Result<()> {
    add_remembered_controllers(&mut controllers, tls_dir);
    let net = operator::net_from_dir(tls_dir, NodeRole::Controller)?;
    // All controllers are asked, because the database's firewall admits the addresses that they see.
    let queries = controllers
        .iter()
        .map(|address| probe::query(&net, address));
    for response in futures::future::join_all(queries).await {
        // Harmless: the next response is used, and it is an error if there is none.
        if let Ok(report) = response
            && report.has_leader
        {
            return write_url(&report.members, tls_dir);
        }
    }
    bail!("no controller knows a leader")
}
