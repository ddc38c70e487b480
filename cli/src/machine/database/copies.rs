//! The number of the database's copies, for `hearth doctor` and for a controller's metrics.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::anyhow;
use hearth_aws_client::{Body, StorageNodeClient};
use hearth_controller::{Controller, Options};
use hearth_node::net::SharedNet;
use serde::Deserialize;
use tracing::warn;

use crate::context::HelmRelease;
use crate::machine::{ClusterSettings, DatabaseKind};

const REQUEST_LIMIT: Duration = Duration::from_secs(10);
const METRICS_INTERVAL: Duration = Duration::from_secs(10);
/// A standby that lacks WAL connects for a moment every second. It must not count as a copy.
const SAMPLES: usize = 3;
const SAMPLE_PAUSE: Duration = Duration::from_millis(300);

/// A storage node's report about the places of its data.
#[derive(Debug, Deserialize)]
pub(crate) struct StorageStatus {
    pub(crate) database: StoreCopies,
    /// The reason why the S3 server with the contents of objects cannot be used.
    pub(crate) object_server_problem: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct StoreCopies {
    pub(crate) engine: String,
    pub(crate) standbys: usize,
    pub(crate) is_synchronous: bool,
}

/// Queries the storage node at `address`, and returns the sample with the fewest standbys.
pub(crate) async fn query(net: SharedNet, address: &str) -> anyhow::Result<StorageStatus> {
    let client = StorageNodeClient::new(net, address, String::new());
    let mut status = sample(&client).await?;
    for _ in 1..SAMPLES {
        if status.database.standbys > 0 {
            tokio::time::sleep(SAMPLE_PAUSE).await;
            status =
                std::cmp::min_by_key(status, sample(&client).await?, |one| one.database.standbys);
        }
    }
    Ok(status)
}

async fn sample(client: &StorageNodeClient) -> anyhow::Result<StorageStatus> {
    let request = http::Request::get("http://storage/").body(Body::default())?;
    let exchange = async {
        let response = client.send("copies", request).await;
        let response = response.map_err(|reason| anyhow!(reason))?;
        anyhow::Ok(response.bytes().await?)
    };
    let body = tokio::time::timeout(REQUEST_LIMIT, Box::pin(exchange)).await??;
    Ok(serde_json::from_slice(&body)?)
}

/// Returns a function that sets the number of copies and the expected number. Both begin at 0.
pub(crate) fn register_metrics(controller: &Controller) -> impl Fn(usize, usize) + use<> {
    let metrics = &controller.metrics;
    let help = "The database's primary and its replicating standbys; 0 if it does not respond";
    let copies = metrics.register_gauge("database_copies", help);
    let help = "The copies that the database should have; 0 if the cluster does not run it";
    let expected = metrics.register_gauge("database_copies_expected", help);
    move |count, wanted| {
        copies.set(i64::try_from(count).unwrap_or(i64::MAX));
        expected.set(i64::try_from(wanted).unwrap_or(i64::MAX));
    }
}

/// The source of a controller's metrics about the database. They are 0 unless the cluster runs it.
#[derive(Debug)]
pub(crate) struct CopiesMonitor {
    storage_address: String,
    /// The number of PostgreSQL's pods in the chart.
    replicas: Option<usize>,
    is_on_controllers: bool,
}

impl CopiesMonitor {
    pub(crate) fn new(options: &Options) -> anyhow::Result<Self> {
        let cluster = ClusterSettings::load_from(&options.machine_dir)?;
        Ok(Self {
            storage_address: options.backup.storage_address.clone(),
            replicas: HelmRelease::of_this_pod()?.and_then(|release| release.postgres_replicas),
            is_on_controllers: cluster.and_then(|one| one.database) == Some(DatabaseKind::Managed),
        })
    }

    /// Registers the metrics, and keeps them up to date.
    pub(crate) async fn run(&self, controller: &Controller) -> Infallible {
        let set_metrics = register_metrics(controller);
        if self.replicas.is_none() && !self.is_on_controllers {
            std::future::pending::<()>().await;
        }
        loop {
            let status = query(controller.storage_net.clone(), &self.storage_address).await;
            let count = match status {
                Ok(status) => status.database.standbys.saturating_add(1),
                Err(error) => {
                    warn!("the number of the database's copies is unknown: {error:#}");
                    0
                }
            };
            let wanted = self.replicas.unwrap_or_else(|| controller.member_count());
            set_metrics(count, wanted);
            tokio::time::sleep(METRICS_INTERVAL).await;
        }
    }
}
