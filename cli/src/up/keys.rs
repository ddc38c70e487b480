//! Loads the keys of `hearth up`. The embedded storage needs the cluster key, and starts before the
//! controllers.

use hearth_controller::{backup, keys};
use hearth_node::NodeEnv;

use super::configs;
use super::plan::{ClusterPlan, Role};
use crate::cli::UpArgs;
use crate::master_key;

/// Sets the master key and the cluster key in `args`. Fails if the master key does not decrypt a
/// restored backup or the controllers' keys.
pub(super) async fn load(
    args: &mut UpArgs,
    cluster: &ClusterPlan,
    node_env: &NodeEnv,
) -> anyhow::Result<()> {
    let master = master_key::load_or_create(&args.data_dir, &cluster.region).await?;
    args.master_key = Some(master.clone());
    let mut controllers = Vec::new();
    for node in cluster.nodes.iter().filter(|n| n.role == Role::Controller) {
        let options = configs::controller(args, cluster, node)?;
        if backup::is_pending(&options.data_dir) {
            backup::check_key(&options)?;
        }
        controllers.push(options);
    }
    args.cluster_key = Some(keys::prepare(&controllers, &master, &node_env.random)?);
    Ok(())
}
