//! The connection from an operator's commands to the nodes of a cluster. A command authenticates
//! with a certificate of the role `operator`. That certificate is read from a directory or the
//! stored context, or issued on the fly if the cluster's CA is on this machine. If the cluster has
//! no TLS, the command uses plaintext.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use hearth_node::NodeEnv;
use hearth_node::net::SharedNet;
use hearth_node::tls::{Credentials, NodeName, NodeRole, Tls, TlsFiles};

use super::ca::CaDir;
use crate::cli::MembersArgs;
use crate::up::read_cluster;

/// The lifetime of an operator certificate that is issued on the fly for one command.
const LIFETIME: Duration = Duration::from_secs(600);

/// Returns the transport for an operator's calls to controllers.
pub(crate) fn net(at: &MembersArgs) -> anyhow::Result<SharedNet> {
    Ok(tls(at)?.net(&NodeEnv::system().net, NodeRole::Controller))
}

/// Returns the operator's side of TLS.
pub(crate) fn tls(at: &MembersArgs) -> anyhow::Result<Tls> {
    if let Some(dir) = &at.tls_dir {
        return tls_from_dir(dir);
    }
    if let Some(context) = at.context()? {
        return context.tls();
    }
    let node_env = NodeEnv::system();
    Ok(match issued(at.up_dir(), &node_env)? {
        Some(credentials) => Tls::from_credentials(credentials, &node_env.clock)?,
        None => Tls::off(),
    })
}

/// Returns the transport to nodes of the role `callee`, with the certificate of a node or operator.
pub(crate) fn net_from_dir(dir: &Path, callee: NodeRole) -> anyhow::Result<SharedNet> {
    Ok(tls_from_dir(dir)?.net(&NodeEnv::system().net, callee))
}

fn tls_from_dir(dir: &Path) -> anyhow::Result<Tls> {
    let credentials = Credentials::load(&TlsFiles::in_dir(dir))
        .with_context(|| format!("the certificate in {}", dir.display()))?;
    Ok(Tls::from_credentials(
        credentials,
        &NodeEnv::system().clock,
    )?)
}

fn issued(data_dir: &Path, node_env: &NodeEnv) -> anyhow::Result<Option<Credentials>> {
    let Some(cluster) = read_cluster(&data_dir.join("cluster.json"))? else {
        return Ok(None);
    };
    let ca = CaDir::new(&data_dir.join("ca"));
    if !ca.key.exists() {
        return Ok(None);
    }
    let name = NodeName::new(&cluster.cluster_id, NodeRole::Operator, 0)?;
    let (authority, bundle) = ca.load()?;
    let now_ms = node_env.clock.unix_ms();
    Ok(Some(authority.issue(&bundle, &name, now_ms, LIFETIME)?))
}
