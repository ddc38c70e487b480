//! `hearth leave`: removes this machine, or a lost one, from its cluster.

use anyhow::{Context as _, bail, ensure};
use hearth_controller::enrollment::{ROLES, machine_number, node_id};
use hearth_core::control::NodeSummary;
use hearth_node::tls::NodeRole;
use hearth_proto::internal::v1 as pb;

use super::{LocalNode, Machine, database, host, probe, setup, systemd};
use crate::cli::MembersArgs;
use crate::trust::revoke;
use crate::{members, nodes};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LeaveArgs {
    /// Remove another machine, which is lost or has stopped its nodes. Give its number, which is
    /// the id of any of its nodes without the last digit. This acts on the cluster of `hearth
    /// context show`.
    #[arg(long, value_name = "NUMBER", conflicts_with_all = ["delete_data", "force"])]
    machine: Option<u64>,
    /// Leave even if this machine has the last controller, and so the only copy of the cluster's
    /// data. That data is deleted.
    #[arg(long)]
    delete_data: bool,
    /// Clean up this machine without contacting the cluster. Use this if the cluster no longer
    /// exists, or has already removed the machine.
    #[arg(long)]
    force: bool,
}

pub(crate) async fn run(args: LeaveArgs) -> anyhow::Result<()> {
    if let Some(number) = args.machine {
        return remove_lost(number).await;
    }
    let _lock = host::lock()?;
    if Machine::load()?.is_none() && setup::is_pending() {
        setup::remove_all(&[])?;
        println!("The files of an interrupted command are removed.");
        return Ok(());
    }
    let machine = Machine::require()?;
    let remaining = check_data(&machine, &args).await?;
    let is_last = machine.has(NodeRole::Controller) && remaining.is_none();
    // A controller that is being removed may not learn of its removal, so another one is asked.
    let remaining = remaining
        .filter(|_| !args.force)
        .map(|address| MembersArgs {
            controller: Some(address),
            ..MembersArgs::of_this_machine()
        });
    let is_operator = remaining.is_some();
    let nodes = machine.nodes();
    // Without the ids, the cluster would keep the nodes.
    let nodes = if is_operator {
        nodes?
    } else {
        // Harmless: a machine with damaged options must be able to leave.
        nodes.unwrap_or_else(|_| Vec::new())
    };
    super::floating_ip::stop().await?;
    if is_operator {
        Box::pin(database::transfer_primary(&machine)).await?;
    }
    for role in machine.roles.iter().rev() {
        if let (NodeRole::Controller, Some(at)) = (role, &remaining) {
            Box::pin(database::withdraw(&machine)).await?;
            remove_own(at, &nodes).await?;
            revoke_machine(at, machine.number).await?;
        }
        println!("Stopping the {role}, after its current work");
        stop(*role).await?;
    }
    database::stop().await?;
    setup::remove_all(&machine.roles)?;
    println!("This machine has left the cluster. Its configuration and data are deleted.");
    for node in nodes
        .iter()
        .filter(|node| node.data_dir != super::data_path(node.role))
    {
        println!(
            "Only {} remains, because it is not in the default location.",
            node.data_dir.display()
        );
    }
    if !is_operator
        && !is_last
        && machine
            .roles
            .iter()
            .any(|role| is_registered(role.as_str()))
    {
        println!(
            "If the cluster still lists it, run `hearth leave --machine {}` on a machine with a controller.",
            machine.number
        );
    }
    Ok(())
}

async fn stop(role: NodeRole) -> anyhow::Result<()> {
    // A role without a link has never started, and its unit may not exist.
    if systemd::selected(role).is_some() {
        systemd::systemctl(&["disable", "--now"], role).await?;
    }
    Ok(())
}

/// Rejects the command if it would destroy data without consent, or cannot complete. If the machine has a
/// controller, returns the address of another one that responds.
async fn check_data(machine: &Machine, args: &LeaveArgs) -> anyhow::Result<Option<String>> {
    if !machine.has(NodeRole::Controller) {
        return Ok(None);
    }
    let controllers = match probe::controllers_of(machine).await {
        // Harmless: --force asks to leave without the other controllers.
        Err(_) if args.force => Vec::new(),
        found => {
            found.context("the other controllers cannot be found; fix this, or add --force")?
        }
    };
    let own = std::net::SocketAddr::new(machine.address, super::configs::CONTROLLER_PORT);
    let (own, others): (Vec<_>, Vec<_>) = controllers
        .iter()
        .partition(|state| state.address == own.to_string());
    let reachable: Vec<_> = others.iter().filter(|state| state.report.is_ok()).collect();
    let responding = reachable.len();
    ensure!(
        args.delete_data || responding > 0,
        "no other controller responds, so this one may have the only copy of all functions and data: run `hearth backup`, then add --delete-data"
    );
    // The remaining controllers need a majority among themselves.
    ensure!(
        args.force || others.is_empty() || own.is_empty() || responding > others.len() / 2,
        "only {responding} of the {} other controllers respond: bring them back or remove them first (`hearth doctor`), or add --force",
        others.len()
    );
    Ok(reachable.first().map(|state| state.address.clone()))
}

/// Whether the cluster keeps a record of nodes with this role.
fn is_registered(role: &str) -> bool {
    matches!(role, "controller" | "worker")
}

async fn find_nodes(
    at: &MembersArgs,
    is_wanted: impl Fn(&NodeSummary) -> bool,
) -> anyhow::Result<Vec<NodeSummary>> {
    let (_, channel) = members::find(at).await?;
    let mut nodes = nodes::summary(channel).await?.nodes;
    nodes.retain(|node| is_registered(&node.role) && is_wanted(node));
    Ok(nodes)
}

async fn remove_own(at: &MembersArgs, own: &[LocalNode]) -> anyhow::Result<()> {
    let id_of = |role| {
        own.iter()
            .find(|node| node.role == role)
            .map(|node| node.id)
    };
    let is_own =
        |node: &NodeSummary| node.role == "worker" && Some(node.id) == id_of(NodeRole::Worker);
    forget_workers(at, &find_nodes(at, is_own).await?).await?;
    // An interrupted removal no longer lists the controller, but the message log may still need it.
    // So the request is repeated in any case.
    remove_controller(
        at,
        id_of(NodeRole::Controller).context("the machine has a controller")?,
    )
    .await
}

async fn forget_workers(at: &MembersArgs, nodes: &[NodeSummary]) -> anyhow::Result<()> {
    for node in nodes.iter().filter(|node| node.role == "worker") {
        println!("Removing worker {}", node.id);
        nodes::forget_worker(at, node.id, true).await?;
    }
    Ok(())
}

async fn remove_controller(at: &MembersArgs, id: u64) -> anyhow::Result<()> {
    println!("Removing controller {id}");
    let removed = members::remove(at, id).await;
    removed
        .map(drop)
        .with_context(|| format!("removing controller {id}"))
}

/// Revokes the certificates of all nodes that a machine can have. Its number is never used again.
async fn revoke_machine(at: &MembersArgs, number: u64) -> anyhow::Result<()> {
    for role in ROLES {
        let id = node_id(number, role);
        let request = pb::RevokeRequest {
            role: role.to_string(),
            id,
            undo: false,
        };
        let revoked = revoke::send(at, request).await;
        revoked.with_context(|| format!("`hearth revoke {role} {id}` failed"))?;
    }
    Ok(())
}

async fn remove_lost(number: u64) -> anyhow::Result<()> {
    let at = &MembersArgs::default();
    let nodes = find_nodes(at, |node| machine_number(node.id) == number).await?;
    ensure!(
        !nodes.is_empty(),
        "the cluster has no machine {number}, whose controller would be {} and whose worker {}: see `hearth nodes`",
        node_id(number, NodeRole::Controller),
        node_id(number, NodeRole::Worker)
    );
    if let Some(alive) = nodes.iter().find(|node| node.alive) {
        bail!(
            "{} {} is running at {}: run `hearth leave` on that machine",
            alive.role,
            alive.id,
            alive.addr
        );
    }
    forget_workers(at, &nodes).await?;
    for node in nodes.iter().filter(|node| node.role == "controller") {
        remove_controller(at, node.id).await?;
    }
    revoke_machine(at, number).await?;
    println!("Machine {number} is removed. If it comes back, run `hearth leave --force` on it.");
    println!("To replace it, run the command that `hearth token create` prints on a new machine.");
    Ok(())
}
