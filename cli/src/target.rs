//! Finds the gateway that a client command is for, and fetches the cluster's names and CA from it.

use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::{Context as _, bail};
use hearth_core::names::ClusterUrl;

use crate::cli::DEFAULT_DATA_DIR;
use crate::connection::{GatewayConnection, Trust};
use crate::context::ClusterContext;
use crate::credentials::{self, Credentials};
use crate::up::{Role, addresses, read_cluster};

/// The cluster that a client command is for.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct TargetArgs {
    /// URL of a gateway, or of a TCP load balancer in front of the gateways. [default: the cluster
    /// in --data-dir if you give one, then AWS_ENDPOINT_URL, then the cluster of `hearth context
    /// show`]
    #[arg(long, value_name = "URL", env = "HEARTH_ENDPOINT")]
    endpoint: Option<ClusterUrl>,
    /// Data directory of a cluster that `hearth up` started. [default: /var/lib/hearth/cluster]
    #[arg(long, value_name = "DIR", env = "HEARTH_DATA_DIR")]
    data_dir: Option<PathBuf>,
}

/// A gateway that has responded.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) url: ClusterUrl,
    pub(crate) connection: GatewayConnection,
    /// The data directory in which the cluster was found, if it was found there.
    pub(crate) data_dir: Option<PathBuf>,
    /// The root credentials of the context, if the cluster was found by it.
    context_root: Option<Credentials>,
}

impl TargetArgs {
    /// Whether the user has named a cluster.
    pub(crate) fn is_given(&self) -> bool {
        self.endpoint.is_some() || self.data_dir.is_some()
    }

    /// Finds the gateway, and asks it for the cluster's names and CA.
    pub(crate) async fn connect(&self) -> anyhow::Result<Target> {
        let from_env = crate::variable("AWS_ENDPOINT_URL");
        if (&self.endpoint, &self.data_dir, &from_env) == (&None, &None, &None)
            && let Some(context) = ClusterContext::find()?
        {
            let connection = first_responding(&context).await.map_err(with_advice)?;
            return Ok(Target {
                url: connection.url.parse()?,
                connection,
                data_dir: None,
                context_root: context.root_credentials(),
            });
        }
        let (url, data_dir): (ClusterUrl, _) = match (&self.endpoint, &self.data_dir, from_env) {
            (Some(url), ..) => (url.clone(), None),
            (None, None, Some(url)) => (url.parse().context("AWS_ENDPOINT_URL")?, None),
            (None, dir, _) => {
                let dir = std::path::absolute(
                    dir.as_deref().unwrap_or_else(|| DEFAULT_DATA_DIR.as_ref()),
                )?;
                let cluster = read_cluster(&dir.join("cluster.json")).context(
                    "to use that cluster without root, set the variables that `hearth up` prints",
                )?;
                let gateway = cluster.and_then(|plan| addresses(&plan, Role::Gateway).next());
                let mut gateway = gateway.with_context(|| {
                    format!("no cluster in {}: start one with `hearth up`, or give --data-dir or --endpoint", dir.display())
                })?;
                if gateway.ip().is_unspecified() {
                    gateway.set_ip([127, 0, 0, 1].into());
                }
                (format!("http://{gateway}").parse()?, Some(dir))
            }
        };
        let trust = match &data_dir {
            Some(dir) => Trust::of_data_dir(dir)?,
            None => Trust::configured()?,
        };
        let connection = GatewayConnection::open(&url.to_string(), &trust).await;
        Ok(Target {
            connection: connection.map_err(with_advice)?,
            url,
            data_dir,
            context_root: None,
        })
    }
}

impl Target {
    /// Returns the root credentials from Hearth's own variables, the data directory or the context.
    /// `None` means that the user's own AWS credentials apply.
    pub(crate) fn root_credentials(&self) -> anyhow::Result<Option<Credentials>> {
        let (None, Some(dir)) = (credentials::from_env()?, &self.data_dir) else {
            return Ok(credentials::from_env()?.or_else(|| self.context_root.clone()));
        };
        let file = dir.join("credentials.json");
        match std::fs::File::open(&file) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => bail!(
                "only root can read {}: set the variables that `hearth up` prints, and run this again without --data-dir",
                file.display()
            ),
            _ => credentials::stored(&file),
        }
    }
}

/// Adds the next step to the error of a connection.
fn with_advice(error: anyhow::Error) -> anyhow::Error {
    anyhow::anyhow!("{error:#}. Run `hearth doctor` on a machine of the cluster")
}

/// Connects to the first gateway of a context that responds.
pub(crate) async fn first_responding(
    context: &ClusterContext,
) -> anyhow::Result<GatewayConnection> {
    let trust = match context.client_ca() {
        Some(ca) => Trust::Cluster(ca),
        None => Trust::configured()?,
    };
    let mut last = anyhow::anyhow!("no gateway is known: name one with --endpoint");
    for gateway in context.gateways() {
        match GatewayConnection::open(&gateway, &trust).await {
            Ok(connection) => return Ok(connection),
            Err(error) => last = error,
        }
    }
    Err(last)
}
