//! `hearth console`: prints a link that signs in to the web console.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use super::text::escape;
use super::{ConnectionArgs, api};
use crate::aws_client::AwsClient;
use crate::connection::{GatewayConnection, Trust};
use crate::credentials::Credentials;
use crate::show;

/// The longest time by which the link delays the output of `hearth up`.
const UP_TIMEOUT: Duration = Duration::from_secs(3);

const EXAMPLES: &str = "\
Examples:
  sudo hearth console               as the root user of the cluster on this machine
  hearth console --profile hearth   with the role of `hearth login`
  xdg-open \"$(hearth console)\"      standard output has only the link";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ConsoleArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(crate) async fn run(args: ConsoleArgs) -> anyhow::Result<()> {
    let client = args.connection.connect().await?;
    let link = api::create_link(&client).await?;
    let seconds = link
        .expiration
        .saturating_sub(client.node_env.clock.unix_ms() / 1_000);
    let (arn, minutes) = (escape(&link.arn), seconds.div_ceil(60));
    eprintln!("This link signs in as {arn}. It works once, within {minutes} minutes.");
    Ok(show(std::io::stdout(), &(escape(&link.url) + "\n"))?)
}

/// Returns a link for the root user of a cluster that has just started.
pub(crate) async fn root_link(
    gateway: SocketAddr,
    data_dir: &Path,
    root: &Credentials,
) -> anyhow::Result<String> {
    let trust = Trust::of_data_dir(data_dir)?;
    let creating = Box::pin(async {
        let connection = GatewayConnection::open(&gateway.to_string(), &trust).await?;
        let client = AwsClient::new(connection, root.clone(), None);
        anyhow::Ok(api::create_link(&client).await?.url)
    });
    tokio::time::timeout(UP_TIMEOUT, creating).await?
}
