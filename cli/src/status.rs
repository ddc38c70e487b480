//! `hearth status`: shows the nodes of a cluster, as its controllers see them.

use hearth_core::capacity::Capacity;
use hearth_core::control::ClusterSummary;

use crate::cli::MembersArgs;
use crate::{members, nodes};

const CAPACITY_HEADER: &str = "USED MB  CHARGED  RESERVED     FREE  SATURATION";

pub(crate) async fn run(at: &MembersArgs) -> anyhow::Result<()> {
    let (_, channel) = members::find(at).await?;
    print!("{}", table(&nodes::summary(channel).await?));
    Ok(())
}

fn table(summary: &ClusterSummary) -> String {
    let leader = summary
        .leader
        .map_or_else(|| "none".to_owned(), |id| id.to_string());
    let mut text = format!(
        "cluster {}  leader {leader}  term {}  applied {}\n{:<11} {:>4}  {:<22} {:<6} {:>9}  {CAPACITY_HEADER}\n",
        summary.cluster_id,
        summary.term,
        summary.applied,
        "ROLE",
        "ID",
        "ADDRESS",
        "ALIVE",
        "SANDBOXES"
    );
    for node in &summary.nodes {
        let alive = if node.alive { "yes" } else { "no" };
        text.push_str(&format!(
            "{:<11} {:>4}  {:<22} {alive:<6}",
            node.role, node.id, node.addr
        ));
        if let Some(capacity) = node.capacity.filter(|_| node.alive) {
            text.push_str(&format!(
                " {:>9} {:>8} {:>8} {:>9} {:>8} {:>9} %",
                node.sandboxes,
                capacity.used_mib,
                capacity.charged_mib,
                capacity.reserved_mib,
                capacity.free_mib,
                capacity.saturation_percent()
            ));
        }
        text.push('\n');
    }
    if let Some(capacity) = Capacity::for_cluster(&summary.nodes) {
        text.push_str(&format!("capacity: {capacity}\n"));
    }
    text
}
