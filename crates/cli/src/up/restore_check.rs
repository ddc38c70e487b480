//! Checks that the configured key decrypts a restored backup, before the restored cluster first
//! starts. The check comes first because the embedded storage servers bind their data to the
//! key of their first start, so they must not start with the wrong one.

use hearth_controller::backup;

use super::configs;
use super::plan::{ClusterPlan, Role};
use crate::cli::UpArgs;

/// Fails if a controller has a restored backup that its keys do not decrypt.
pub(super) fn check_key(args: &UpArgs, cluster: &ClusterPlan) -> anyhow::Result<()> {
    for node in cluster
        .nodes
        .iter()
        .filter(|node| node.role == Role::Controller)
    {
        let options = configs::controller(args, cluster, node)?;
        if backup::is_pending(&options.data_dir) {
            backup::check_key(&options)?;
        }
    }
    Ok(())
}
