//! The checks of the cluster's capacity: its saturation, and reservations without memory.

use anyhow::{Context as _, bail};
use hearth_core::capacity::{Capacity, UnbackedReservation};
use hearth_core::control::{ControlReply, ControlRequest, NodeSummary};

use super::Report;
use crate::cli::MembersArgs;
use crate::{members, nodes};

/// The threshold of the alert `HearthSaturated`.
const SATURATION_WARN_PERCENT: u32 = 85;
const RESERVATIONS_SHOWN_MAX: usize = 10;

pub(super) async fn check(report: &mut Report, at: &MembersArgs, nodes: &[NodeSummary]) {
    match Capacity::for_cluster(nodes) {
        Some(capacity) if capacity.saturation_percent() >= SATURATION_WARN_PERCENT => {
            let fix = format!(
                "{} is short: add workers if this lasts; `hearth top` shows the busiest functions",
                scarce_resource(&capacity)
            );
            report.warn("capacity", capacity.to_string(), fix);
        }
        Some(capacity) => report.ok("capacity", capacity.to_string()),
        // The checks of the quorum and of the workers report the cause.
        None => {}
    }
    match unbacked_reservations(at).await {
        Ok(unbacked) => check_reservations(report, &unbacked),
        Err(error) => {
            let fix = "fix the findings above, and try again";
            report.warn("reservations", format!("not checked: {error:#}"), fix);
        }
    }
}

/// Names what saturates the workers. Idle sandboxes hold memory that can be reclaimed, so a high
/// use of memory does not rule out the CPU.
fn scarce_resource(capacity: &Capacity) -> &'static str {
    let taken_mib =
        (capacity.charged_mib.max(capacity.used_mib)).saturating_add(capacity.reserved_mib);
    if taken_mib < capacity.total_mib / 100 * u64::from(SATURATION_WARN_PERCENT) {
        "CPU time"
    } else {
        "CPU time or memory"
    }
}

async fn unbacked_reservations(at: &MembersArgs) -> anyhow::Result<Vec<UnbackedReservation>> {
    let (_, channel) = members::find(at).await?;
    let request = ControlRequest::ListUnbackedReservations { account: None };
    match nodes::execute(channel, &request).await? {
        ControlReply::UnbackedReservations(all) => all.context("a new leader waits for workers"),
        other => bail!("a controller gave an unexpected response: {other:?}"),
    }
}

fn check_reservations(report: &mut Report, unbacked: &[UnbackedReservation]) {
    let (shown, others) = unbacked.split_at(unbacked.len().min(RESERVATIONS_SHOWN_MAX));
    for one in shown {
        let text = format!("in account {}, {one}", one.account);
        report.warn("reservations", text, one.advice());
    }
    if !others.is_empty() {
        let text = format!("{} more are not backed by memory", others.len());
        report.warn("reservations", text, "add workers");
    }
    report.otherwise_ok(
        "reservations",
        "all reserved concurrency is backed by memory",
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saturation_beside_free_memory_is_a_lack_of_cpu_time() {
        for (charged_mib, used_mib, reserved_mib, expected) in [
            (1_000, 500, 0, "CPU time"),
            (9_000, 500, 0, "CPU time or memory"),
            (1_000, 9_000, 0, "CPU time or memory"),
            (1_000, 500, 8_000, "CPU time or memory"),
        ] {
            let capacity = Capacity {
                total_mib: 10_000,
                charged_mib,
                used_mib,
                reserved_mib,
                ..Capacity::default()
            };
            assert_eq!(scarce_resource(&capacity), expected, "{capacity}");
        }
    }
}
