//! `hearth controllers`: lists, adds and removes controllers of the cluster. The controllers
//! themselves perform the steps of a change.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, bail};
use hearth_node::NodeEnv;
use hearth_node::grpc::{ChannelOptions, ClusterChannel, ClusterIdentity, channel, with_deadline};
use hearth_proto::internal::v1 as pb;
use pb::cluster_admin_client::ClusterAdminClient;
use tonic::Code;

use crate::cli::{ControllersCommand, MembersArgs};
use crate::trust::operator;
use crate::up::{Role, addresses, read_cluster};

/// A channel to one controller.
pub(crate) type Channel = ClusterChannel;

/// The longest wait for a controller's list of the members.
const REQUEST_DEADLINE: Duration = Duration::from_secs(3);
/// The timeout of a request to remove a controller. A removal waits until function code has been
/// copied, so this timeout is longer than the one that the controllers apply themselves.
const REMOVE_DEADLINE: Duration = Duration::from_secs(130);
/// The timeout of one request to add a controller. The response normally arrives before the
/// timeout, and names the data that the new controller still lacks.
const ADD_DEADLINE: Duration = Duration::from_secs(45);
/// The total timeout of all requests to add a controller. It is long because the new controller
/// must receive all messages, code and segments.
const ADD_LIMIT: Duration = Duration::from_hours(24);
/// The longest time for which the leader may fail to report that the new controller is catching up.
const ADD_SILENCE: Duration = Duration::from_secs(600);
/// The pause between two requests to add a controller.
const ADD_PAUSE: Duration = Duration::from_secs(1);

pub(crate) async fn run(command: ControllersCommand) -> anyhow::Result<()> {
    let reply = match command {
        ControllersCommand::List { at } => {
            let (addr, channel) = find(&at).await?;
            let mut client = ClusterAdminClient::new(channel);
            let request = client.members(pb::MembersRequest {});
            check_response(&addr, with_deadline(request, REQUEST_DEADLINE).await)?
        }
        ControllersCommand::Add { id, addr, at } => {
            add(&at, pb::AddControllerRequest { id, addr }).await?
        }
        ControllersCommand::Remove { id, at } => remove(&at, id).await?,
    };
    print!("{}", table(&reply));
    Ok(())
}

/// Removes a controller, and returns the remaining ones.
pub(crate) async fn remove(at: &MembersArgs, id: u64) -> anyhow::Result<pb::MembersReply> {
    let (addr, channel) = find(at).await?;
    let mut client = ClusterAdminClient::new(channel);
    let removed = client.remove_controller(pb::RemoveControllerRequest { id });
    check_response(&addr, with_deadline(removed, REMOVE_DEADLINE).await)
}

fn check_response(
    addr: &str,
    reply: Result<tonic::Response<pb::MembersReply>, tonic::Status>,
) -> anyhow::Result<pb::MembersReply> {
    match reply {
        Ok(reply) => Ok(reply.into_inner()),
        Err(status) => bail!("controller {addr} responded: {}", status.message()),
    }
}

/// Repeats the request to add a controller until the new controller is a Raft voter, and prints
/// what it is waiting for to standard error. Each request resumes the work of earlier requests,
/// even those from an earlier run of the command.
pub(crate) async fn add(
    at: &MembersArgs,
    request: pb::AddControllerRequest,
) -> anyhow::Result<pb::MembersReply> {
    let requesting = async {
        let (mut shown, clock) = (String::new(), NodeEnv::system().clock);
        let mut seen_ms = clock.monotonic_ms();
        while Duration::from_millis(clock.monotonic_ms() - seen_ms) < ADD_SILENCE {
            let status = match find(at).await {
                Ok((addr, channel)) => {
                    let mut client = ClusterAdminClient::new(channel);
                    let added = client.add_controller(request.clone());
                    match with_deadline(added, ADD_DEADLINE).await {
                        Err(status) if is_retryable(status.code()) => {
                            if status.code() == Code::Aborted {
                                seen_ms = clock.monotonic_ms();
                            }
                            status.message().to_owned()
                        }
                        done => return Some(check_response(&addr, done)),
                    }
                }
                // Fail if no controller responds to the first attempt. Later connection errors are
                // retried, because controllers may be restarting.
                Err(error) if shown.is_empty() => return Some(Err(error)),
                Err(error) => error.to_string(),
            };
            if status != shown {
                eprintln!("{status}");
                shown = status;
            }
            tokio::time::sleep(ADD_PAUSE).await;
        }
        None
    };
    let done = tokio::time::timeout(ADD_LIMIT, requesting).await;
    // Harmless: the timeout becomes the error below.
    done.ok().flatten().unwrap_or_else(|| {
        bail!(
            "controller {} does not vote yet. The change continues in the background: \
             `hearth controllers list` shows its progress, and you can repeat this command",
            request.id
        )
    })
}

/// Whether the same request may succeed later without a change by the operator.
pub(crate) fn is_retryable(code: Code) -> bool {
    match code {
        Code::Aborted
        | Code::Cancelled
        | Code::DeadlineExceeded
        | Code::Internal
        | Code::ResourceExhausted
        | Code::Unavailable
        | Code::Unknown => true,
        Code::AlreadyExists
        | Code::DataLoss
        | Code::FailedPrecondition
        | Code::InvalidArgument
        | Code::NotFound
        | Code::Ok
        | Code::OutOfRange
        | Code::PermissionDenied
        | Code::Unauthenticated
        | Code::Unimplemented => false,
    }
}

/// Returns the address of a controller that responds, and a channel to it. One that knows the
/// leader is preferred, because it forwards requests that only the leader can handle.
pub(crate) async fn find(at: &MembersArgs) -> anyhow::Result<(String, ClusterChannel)> {
    let (identity, addrs) = known(at)?;
    let net = operator::net(at)?;
    let (mut last, mut leaderless) = (None, None);
    for addr in addrs {
        let options = ChannelOptions::default();
        let channel = channel(&net, &addr, &options, &identity)?;
        let mut client = ClusterAdminClient::new(channel.clone());
        let request = with_deadline(client.members(pb::MembersRequest {}), REQUEST_DEADLINE).await;
        match request {
            // A controller that is about to be added, or was removed, has no members or no leader.
            Ok(reply) if reply.get_ref().leader_id == 0 => {
                leaderless.get_or_insert((addr, channel));
            }
            Ok(_) => {
                if let Some(context) = at.context()?
                    && let Err(error) = context.refresh(&channel).await
                {
                    eprintln!("warning: the context's certificate was not renewed: {error:#}");
                }
                return Ok((addr, channel));
            }
            Err(status) if status.code() == Code::PermissionDenied => {
                anyhow::bail!(
                    "controller {addr} rejects the certificate: {}",
                    status.message()
                );
            }
            Err(status) => last = Some(format!("{addr}: {}", status.message())),
        }
    }
    let last = last.unwrap_or_default();
    leaderless.with_context(|| format!("no controller responds; is the cluster running? {last}"))
}

pub(crate) fn known(at: &MembersArgs) -> anyhow::Result<(ClusterIdentity, Vec<String>)> {
    if let Some(addr) = &at.controller {
        return Ok((ClusterIdentity::unknown(), vec![addr.clone()]));
    }
    if let Some(context) = at.context()? {
        let cluster = context.addresses()?;
        return Ok((
            ClusterIdentity::known(&cluster.cluster_id)?,
            cluster.controllers,
        ));
    }
    let file = at.up_dir().join("cluster.json");
    let cluster = read_cluster(&file)?.with_context(|| {
        format!(
            "{} does not exist, and no context is stored (`hearth context import`): name the cluster's directory with --data-dir, or a controller with --controller HOST:PORT",
            file.display()
        )
    })?;
    let addrs = addresses(&cluster, Role::Controller).map(|addr: SocketAddr| addr.to_string());
    Ok((
        ClusterIdentity::known(&cluster.cluster_id)?,
        addrs.collect(),
    ))
}

fn table(reply: &pb::MembersReply) -> String {
    let mut members: Vec<&pb::Member> = reply.members.iter().collect();
    members.sort_unstable_by_key(|member| member.id);
    let mut text = format!("{:>4}  {:<22} {}\n", "ID", "ADDRESS", "ROLE");
    for member in members {
        let role = match (member.voter, member.id == reply.leader_id) {
            (_, true) => "leader",
            (true, false) => "voter",
            (false, false) => "learner",
        };
        text.push_str(&format!("{:>4}  {:<22} {role}\n", member.id, member.addr));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_shown_by_id_with_what_they_do() {
        let member = |id, voter| pb::Member {
            id,
            addr: format!("10.0.0.{id}:7400"),
            voter,
        };
        let reply = pb::MembersReply {
            members: vec![member(3, false), member(1, true), member(2, true)],
            leader_id: 2,
            term: 4,
            ..pb::MembersReply::default()
        };
        let text = table(&reply);
        let rows: Vec<Vec<&str>> = text
            .lines()
            .map(|line| line.split_whitespace().collect())
            .collect();
        assert_eq!(rows[1], ["1", "10.0.0.1:7400", "voter"]);
        assert_eq!(rows[2], ["2", "10.0.0.2:7400", "leader"]);
        assert_eq!(rows[3], ["3", "10.0.0.3:7400", "learner"]);
    }
}
