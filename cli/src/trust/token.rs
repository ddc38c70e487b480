//! `hearth token create`: asks a controller for a join token and prints it.

use std::time::Duration;

use anyhow::bail;
use hearth_controller::enrollment::MACHINE_ROLE;
use hearth_node::grpc::{ChannelOptions, channel, with_deadline};
use hearth_node::tls::{NodeRole, rfc3339};
use hearth_proto::internal::v1 as pb;
use pb::trust_client::TrustClient;

use super::operator;
use crate::cli::{MembersArgs, TokenCommand};
use crate::members;

/// The timeout of the request to create a token. It includes the time that the controller needs to
/// commit the token to the Raft log.
const DEADLINE: Duration = Duration::from_secs(10);

/// The number of times that each controller is asked. The rounds outlast an election.
const ROUNDS: usize = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A new token, and the address of the controller that created it.
pub(crate) struct NewToken {
    reply: pb::CreateTokenReply,
    controller: String,
    /// The roles that the operator chose for a machine.
    machine_roles: Vec<String>,
}

impl NewToken {
    /// Returns the command with which a machine uses the token.
    pub(crate) fn join_command(&self) -> String {
        let (controller, token) = (&self.controller, &self.reply.token);
        let command = format!("hearth join https://{controller} --token {token}");
        if self.machine_roles.is_empty() {
            return command;
        }
        // With the roles, the machine is checked for what it will run.
        format!("{command} --role {}", self.machine_roles.join(","))
    }
}

pub(crate) async fn run(command: TokenCommand) -> anyhow::Result<()> {
    let TokenCommand::Create {
        role,
        id,
        machine_roles,
        ttl,
        at,
    } = command;
    let name = role.map_or(MACHINE_ROLE, |role| role.as_str());
    let token = create(&at, name, id.unwrap_or(0), &machine_roles, ttl.0).await?;
    match role {
        Some(_) => println!("{}", token.reply.token),
        None => println!("{}", token.join_command()),
    }
    eprintln!(
        "valid for one use, until {}",
        rfc3339(token.reply.expires_at_ms)
    );
    Ok(())
}

/// Creates a token for a machine, or for a node of `role`. With `node_id` 0, any new node can use it.
pub(crate) async fn create(
    at: &MembersArgs,
    role: &str,
    node_id: u64,
    machine_roles: &[NodeRole],
    lifetime: Duration,
) -> anyhow::Result<NewToken> {
    let (identity, addrs) = members::known(at)?;
    let net = operator::net(at)?;
    let request = pb::CreateTokenRequest {
        role: role.to_owned(),
        node_id,
        machine_roles: machine_roles.iter().map(NodeRole::to_string).collect(),
        ttl_ms: u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX),
    };
    let mut last = String::new();
    for controller in addrs.iter().cycle().take(ROUNDS * addrs.len()).cloned() {
        let channel = channel(&net, &controller, &ChannelOptions::default(), &identity)?;
        let mut client = TrustClient::new(channel);
        match with_deadline(client.create_token(request.clone()), DEADLINE).await {
            Ok(reply) => {
                let reply = reply.into_inner();
                return Ok(NewToken {
                    reply,
                    controller,
                    machine_roles: request.machine_roles,
                });
            }
            Err(status) => {
                last = format!("controller {controller} responded: {}", status.message());
                // A token that was created without a response is never used, so a retry is safe.
                if members::is_retryable(status.code()) {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
    bail!("no token was created; {last}")
}
