//! Approves the workers' labels when a cluster starts again. The user of `hearth up` is the
//! operator, so a changed `--worker-label` needs no `hearth label`.

use std::time::Duration;

use tracing::warn;

use super::configs;
use super::plan::{ClusterPlan, Role};
use crate::cli::{MembersArgs, UpArgs};
use crate::trust::labels;

/// The attempts and the pause between them. They outlast the start of the controllers.
const ATTEMPTS: u32 = 120;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Approves the labels as soon as the controllers respond. It never returns.
pub(super) async fn run(args: &UpArgs, cluster: &ClusterPlan) {
    approve_when_ready(args, cluster).await;
    std::future::pending::<()>().await;
}

async fn approve_when_ready(args: &UpArgs, cluster: &ClusterPlan) {
    for attempt in 1..=ATTEMPTS {
        tokio::time::sleep(RETRY_PAUSE).await;
        match Box::pin(approve(args, cluster)).await {
            Ok(()) => return,
            Err(error) if attempt == ATTEMPTS => {
                warn!("the workers' labels are not approved: {error:#}");
            }
            Err(_) => {}
        }
    }
}

async fn approve(args: &UpArgs, cluster: &ClusterPlan) -> anyhow::Result<()> {
    let at = MembersArgs {
        data_dir: Some(args.data_dir.clone()),
        ..MembersArgs::default()
    };
    for node in cluster.nodes.iter().filter(|n| n.role == Role::Worker) {
        let own = configs::worker(args, cluster, node)?.all_labels();
        labels::approve(&at, node.id, own).await?;
    }
    Ok(())
}
