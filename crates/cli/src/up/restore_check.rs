//! Checks that the configured key decrypts a restored backup, before the restored cluster first
//! starts. The check comes first because the embedded storage servers bind their data to the
//! credentials of their first start, so they must not start with the wrong ones.

use hearth_controller::backup;
use hearth_node::NodeEnv;
use hearth_node::config::Secret;
use hearth_node::credentials::session_key;

use super::configs;
use super::plan::{ClusterPlan, Role};
use crate::cli::UpArgs;
use crate::credentials::Credentials;
use crate::encrypted_keys;

/// Fails if a controller has a restored backup that its keys do not decrypt.
pub(super) async fn check_key(
    args: &UpArgs,
    cluster: &ClusterPlan,
    credentials: &Credentials,
    node_env: &NodeEnv,
) -> anyhow::Result<()> {
    let derived = Secret(session_key(&credentials.secret_access_key));
    for node in cluster
        .nodes
        .iter()
        .filter(|node| node.role == Role::Controller)
    {
        let mut options = configs::controller(args, cluster, node)?;
        if backup::is_pending(&options.data_dir) {
            encrypted_keys::resolve(&mut options, &derived, node_env).await?;
            backup::check_key(&options)?;
        }
    }
    Ok(())
}
