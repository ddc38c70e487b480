//! `hearth label`: approves the labels of a worker, which decide which functions it gets.

use std::time::Duration;

use anyhow::{Context as _, bail};
use hearth_core::provider::Labels;
use hearth_node::grpc::with_deadline;
use hearth_proto::internal::v1 as pb;
use pb::cluster_admin_client::ClusterAdminClient;

use crate::cli::MembersArgs;
use crate::members;

const DEADLINE: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LabelArgs {
    /// Id of the worker. It need not have joined yet.
    id: u64,
    /// The worker's complete set of labels, which must match `[labels]` in its configuration.
    #[arg(value_name = "NAME=VALUE")]
    labels: Vec<String>,
    #[command(flatten)]
    at: MembersArgs,
}

pub(crate) async fn run(args: LabelArgs) -> anyhow::Result<()> {
    let mut labels = Labels::new();
    for word in &args.labels {
        let pair = word.split_once('=');
        let (name, value) = pair.with_context(|| format!("`{word}` must be NAME=VALUE"))?;
        labels.insert(name.to_owned(), value.to_owned());
    }
    approve(&args.at, args.id, labels).await?;
    println!("worker {} may start with these labels", args.id);
    Ok(())
}

/// Sets the labels with which a worker may register next.
async fn approve(at: &MembersArgs, worker: u64, labels: Labels) -> anyhow::Result<()> {
    let (addr, channel) = members::find(at).await?;
    let request = pb::ApproveLabelsRequest {
        worker,
        labels: labels.into_iter().collect(),
    };
    let mut client = ClusterAdminClient::new(channel);
    match with_deadline(client.approve_labels(request), DEADLINE).await {
        Ok(_) => Ok(()),
        Err(status) => bail!("controller {addr} responded: {}", status.message()),
    }
}
