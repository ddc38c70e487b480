//! The connection from an operator's commands to the nodes of a cluster. A command authenticates
//! with a certificate of the role `operator`. That certificate is read from a directory, or issued
//! on the fly if the cluster's CA is on this machine. If the cluster has no TLS, the command uses
//! plaintext.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use hearth_node::NodeEnv;
use hearth_node::net::SharedNet;
use hearth_node::tls::{Credentials, NodeName, NodeRole, Tls, TlsFiles};

use super::ca::CaDir;
use crate::up::read_cluster;

/// The lifetime of an operator certificate that is issued on the fly for one command.
const LIFE: Duration = Duration::from_secs(600);

/// Returns the transport for calls to controllers. `tls_dir` has an operator's `ca.pem` and
/// `node.pem` (`hearth ca issue --role operator`). Without `tls_dir`, the CA that `hearth up`
/// created in `data_dir` is used.
pub(crate) fn net(tls_dir: Option<&Path>, data_dir: &Path) -> anyhow::Result<SharedNet> {
    let node_env = NodeEnv::system();
    let credentials = match tls_dir {
        Some(dir) => Some(
            Credentials::load(&TlsFiles::in_dir(dir))
                .with_context(|| format!("the operator's certificate in {}", dir.display()))?,
        ),
        None => issued(data_dir, &node_env)?,
    };
    let tls = match credentials {
        Some(credentials) => Tls::from_credentials(credentials, &node_env.clock)?,
        None => Tls::off(),
    };
    Ok(tls.net(&node_env.net, NodeRole::Controller))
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
    Ok(Some(authority.issue(&bundle, &name, now_ms, LIFE)?))
}
