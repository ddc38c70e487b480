//! A cluster of one controller, one worker and one gateway in this process.

use std::pin::pin;

use anyhow::Context as _;
use hearth_node::NodeEnv;
use tracing::{info, warn};

use super::plan::{PlannedNode, Role};
use super::ready::ReadinessReporter;
use super::supervise::Pids;
use super::{configs, interrupted};
use crate::role;
use crate::trust::CertificateRenewer;

/// The nodes of this process, each with the task that renews its certificate.
struct InProcessNodes {
    controller: (hearth_controller::Controller, Option<CertificateRenewer>),
    worker: (hearth_worker::Worker, Option<CertificateRenewer>),
    gateway: (hearth_gateway::Gateway, Option<CertificateRenewer>),
}

/// Runs the nodes until Ctrl-C or SIGTERM. Both signals also work during the start.
pub(crate) async fn run(
    announcement: &ReadinessReporter<'_>,
    node_env: &NodeEnv,
) -> anyhow::Result<()> {
    let mut stopped = pin!(interrupted());
    let starting = Box::pin(start(announcement, node_env));
    let Some(nodes) = role::unless_stopped(stopped.as_mut(), starting).await? else {
        return Ok(());
    };
    let (controller, keep_controller) = nodes.controller;
    let (worker, keep_worker) = nodes.worker;
    let (gateway, keep_gateway) = nodes.gateway;
    let pids = Pids::of_one_process(announcement.cluster.nodes.len());
    let outcome = tokio::select! {
        outcome = announcement.when_ready(&pids, node_env) => outcome,
        outcome = stopped => outcome,
        () = role::keep(keep_controller) => Ok(()),
        () = role::keep(keep_worker) => Ok(()),
        () = role::keep(keep_gateway) => Ok(()),
        reason = controller.fatal() => Err(anyhow::anyhow!("the controller cannot continue: {reason}")),
        reason = controller.failed() => Err(anyhow::anyhow!("the controller cannot continue: {reason}")),
        reason = worker.failed() => Err(anyhow::anyhow!("the worker cannot continue: {reason}")),
        reason = gateway.failed() => Err(anyhow::anyhow!("the gateway cannot continue: {reason}")),
    };
    info!("stopping the cluster");
    gateway.shutdown().await;
    worker.shutdown().await;
    if let Err(error) = controller.shutdown().await {
        warn!("the controller did not shut down cleanly: {error}");
    }
    outcome
}

async fn start(
    announcement: &ReadinessReporter<'_>,
    node_env: &NodeEnv,
) -> anyhow::Result<InProcessNodes> {
    let &ReadinessReporter {
        args,
        cluster,
        credentials,
        ..
    } = announcement;
    let node = |role: Role| -> anyhow::Result<&PlannedNode> {
        cluster
            .nodes
            .iter()
            .find(|node| node.role == role)
            .context("a cluster has a node of each role")
    };
    let options = configs::controller(args, cluster, node(Role::Controller)?)?;
    let keep_controller = role::controller_cert_renewer(&options, node_env).await?;
    let controller = hearth_controller::start(options, node_env.clone())
        .await
        .context("starting the controller")?;
    // There is no PostgreSQL, but every controller has the metrics that the alert rules name.
    drop(crate::machine::database::copies::register_metrics(
        &controller,
    ));
    let options = configs::worker(args, cluster, node(Role::Worker)?)?;
    let keep_worker = role::worker_cert_renewer(&options, node_env).await?;
    let worker = role::start_worker(options, node_env).await?;
    let options = configs::gateway(args, cluster, node(Role::Gateway)?, Some(credentials))?;
    let keep_gateway = role::gateway_cert_renewer(&options, node_env).await?;
    let gateway = role::start_gateway(options, node_env.clone())
        .await
        .context("starting the gateway")?;
    Ok(InProcessNodes {
        controller: (controller, keep_controller),
        worker: (worker, keep_worker),
        gateway: (gateway, keep_gateway),
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_gateway_and_a_controller_meet_by_default() {
        let controller = hearth_controller::Options::default();
        let gateway = hearth_gateway::Options::default();
        assert_eq!(gateway.controllers, [controller.listen]);
    }
}
