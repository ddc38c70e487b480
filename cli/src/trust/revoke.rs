//! `hearth revoke`: makes the controllers reject the certificates of a node or an operator.

use std::time::Duration;

use anyhow::{bail, ensure};
use hearth_node::NodeEnv;
use hearth_node::grpc::with_deadline;
use hearth_node::tls::NodeRole;
use hearth_proto::internal::v1 as pb;
use pb::cluster_admin_client::ClusterAdminClient;

use crate::cli::MembersArgs;
use crate::members;

const DEADLINE: Duration = Duration::from_secs(10);
/// The number of random ids of operators. Two certificates are unlikely to get the same one.
const OPERATOR_IDS: u64 = 10_000_000_000;
/// The largest id that a user may choose. Larger ones are random, and multiples of [`CHECK_FACTOR`].
const CHOSEN_ID_MAX: u64 = 999_999;
/// The prime that IBANs use too. A wrong digit or two swapped ones never give another multiple.
const CHECK_FACTOR: u64 = 97;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RevokeArgs {
    /// Role in the certificate: operator, worker, gateway, storage or controller.
    role: NodeRole,
    /// Id in the certificate. An operator's id is printed when its certificate is issued.
    id: u64,
    /// Accept the certificates again, including all copies of them.
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    at: MembersArgs,
}

pub(crate) async fn run(args: RevokeArgs) -> anyhow::Result<()> {
    let RevokeArgs { role, id, undo, at } = args;
    if role == NodeRole::Operator {
        check_operator_id(id)?;
    }
    let request = pb::RevokeRequest {
        role: role.to_string(),
        id,
        undo,
    };
    send(&at, request).await?;
    let state = if undo { "accepted again" } else { "revoked" };
    println!("the certificates of {role} {id} are {state}");
    if role != NodeRole::Worker && !undo {
        eprintln!("Their holder may know the root key. Replace it with `hearth root-key rotate`.");
    }
    Ok(())
}

/// Sends the request to a controller that responds.
pub(crate) async fn send(at: &MembersArgs, request: pb::RevokeRequest) -> anyhow::Result<()> {
    let (addr, channel) = members::find(at).await?;
    let mut client = ClusterAdminClient::new(channel);
    match with_deadline(client.revoke(request), DEADLINE).await {
        Ok(_) => Ok(()),
        Err(status) => bail!("controller {addr} responded: {}", status.message()),
    }
}

/// Rejects a mistyped id. The cluster does not know which certificates were issued, so it would
/// report success.
pub(crate) fn check_operator_id(id: u64) -> anyhow::Result<()> {
    ensure!(
        id <= CHOSEN_ID_MAX || id.is_multiple_of(CHECK_FACTOR),
        "{id} is not an operator's id: check its digits. An id that you choose has at most six"
    );
    Ok(())
}

/// Returns the id for a new operator's certificate, and tells the user how to revoke it.
pub(crate) fn new_operator_id() -> u64 {
    let id = (CHOSEN_ID_MAX + NodeEnv::system().random.u64() % OPERATOR_IDS) * CHECK_FACTOR;
    eprintln!("Keep this command, which revokes the certificate: hearth revoke operator {id}");
    id
}
