//! `hearth join`: adds this machine to a cluster.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use hearth_controller::enrollment::SETTINGS_FILE;
use hearth_node::NodeEnv;
use hearth_node::config::Secret;
use hearth_node::grpc::{ChannelOptions, ClusterIdentity, channel, with_deadline};
use hearth_node::net::SharedNet;
use hearth_node::tls::{CaBundle, Credentials, NodeRole, joining_net};
use hearth_proto::internal::v1 as pb;
use pb::trust_client::TrustClient;

use super::configs::{CONTROLLER_PORT, STORAGE_PORT};
use super::setup::{self, Membership};
use super::{ClusterSettings, LocalNode, Machine, host, one_line, parse_role, probe};
use crate::members::is_retryable;
use crate::trust::JoinTokenString;

const CONNECT_LIMIT: Duration = Duration::from_secs(10);
const REQUEST_DEADLINE: Duration = Duration::from_secs(15);
/// The time for which a request is repeated while the cluster has no leader.
const RETRY_LIMIT_MS: u64 = 60_000;
const RUNTIMES_LIMIT: Duration = Duration::from_secs(300);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, clap::Args, derive_more::Debug)]
#[debug("JoinArgs {{ .. }}")]
pub(crate) struct JoinArgs {
    /// URL of any controller, such as https://10.0.0.1:7400.
    url: String,
    /// The token that `hearth init` or `hearth token create` printed. It works for one machine.
    #[arg(long, env = "HEARTH_JOIN_TOKEN", hide_env_values = true)]
    token: String,
    /// Roles of this machine: controller, worker, gateway, storage. The token must allow them. A
    /// machine with a controller or a gateway also gets the storage role. [default: the token's
    /// roles, without controller if the cluster already has five]
    #[arg(long = "role", value_name = "ROLE", value_delimiter = ',', value_parser = parse_role)]
    roles: Vec<NodeRole>,
    /// IP address at which the other machines reach this one. [default: the source address of the
    /// route to URL]
    #[arg(long, value_name = "IP")]
    address: Option<IpAddr>,
}

/// A token for a machine: a node's token, followed by `.NUMBER.CLUSTER`.
#[derive(Debug, PartialEq, Eq)]
struct MachineToken {
    token: JoinTokenString,
    machine: u64,
    cluster: String,
}

impl MachineToken {
    fn parse(text: &str) -> Option<Self> {
        let parts: Vec<&str> = text.trim().splitn(5, '.').collect();
        let [_, _, _, machine, cluster] = parts[..] else {
            return None;
        };
        Some(Self {
            token: parts[..3].join(".").parse().ok()?,
            machine: machine.parse().ok()?,
            cluster: cluster.to_owned(),
        })
    }
}

pub(crate) async fn run(args: JoinArgs) -> anyhow::Result<()> {
    let token = MachineToken::parse(&args.token).context(
        "that is not a token for a machine: run `hearth token create` on a machine of the cluster, and copy its whole line",
    )?;
    let controller = controller_address(&args.url)?;
    let _lock = host::lock()?;
    let machine = if let Some(machine) = Machine::load()? {
        let cluster = ClusterSettings::load()?;
        ensure!(
            cluster.id == token.cluster,
            "this machine belongs to the cluster {}: run `hearth leave` first",
            cluster.id
        );
        ensure!(
            machine.number == token.machine,
            "this machine has joined as number {} with another token: repeat that command, or run `hearth leave` first",
            machine.number
        );
        setup::check_unchanged(&machine, &cluster, &args.roles, args.address)?;
        machine
    } else {
        let membership = enroll(&args, &token, &controller).await?;
        super::floating_ip::check_machine(&membership.cluster, &membership.machine).await?;
        membership.save()?;
        membership.machine
    };
    let executable = setup::start_controller(&machine).await?;
    Box::pin(setup::start_other_nodes(&machine, &executable)).await?;
    for node in machine.nodes()? {
        let waited =
            tokio::time::timeout(RUNTIMES_LIMIT, wait_for_runtimes(&node, &controller)).await;
        if !matches!(waited, Ok(Ok(()))) {
            println!(
                "  warning: {node} may lack some runtimes, and keeps trying: see `hearth doctor`"
            );
        }
    }
    println!(
        "\nThis machine is number {} of the cluster {}.",
        machine.number, token.cluster
    );
    let controllers = probe::controllers_of(&machine).await?;
    let all = controllers.len();
    let responding = controllers.iter().filter(|c| c.report.is_ok()).count();
    match responding.saturating_sub(all / 2 + 1) {
        _ if responding < all => {
            println!("Only {responding} of its {all} controllers respond: see `hearth doctor`.")
        }
        0 => println!("With {all} controller(s), it does not survive the loss of a machine yet."),
        spare => println!("With {all} controllers, it survives the loss of {spare}."),
    }
    Ok(())
}

/// Waits until a worker has installed the runtimes that the cluster distributes.
async fn wait_for_runtimes(node: &LocalNode, controller: &str) -> anyhow::Result<()> {
    let Some(dir) = &node.runtimes_dir else {
        return Ok(());
    };
    for name in probe::distributed_runtimes(node, controller).await? {
        let is_missing = || !hearth_worker::runtimes::installed(dir).contains(&name);
        if is_missing() {
            println!("Installing the runtime {name}");
        }
        while is_missing() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
    Ok(())
}

/// Returns the `host:port` in a controller's URL.
fn controller_address(url: &str) -> anyhow::Result<String> {
    let address = url.strip_prefix("https://").unwrap_or(url);
    let authority = address
        .trim_end_matches('/')
        .parse::<http::uri::Authority>();
    // Harmless: the next line rejects the URL and shows the right form.
    let authority = authority.ok().filter(|a| !a.as_str().contains('@'));
    let authority = authority.context("the URL must be like https://10.0.0.1:7400")?;
    if authority.as_str() == authority.host() {
        return Ok(format!("{authority}:{CONTROLLER_PORT}"));
    }
    Ok(authority.to_string())
}

async fn enroll(
    args: &JoinArgs,
    token: &MachineToken,
    controller: &str,
) -> anyhow::Result<Membership> {
    let expected = match &args.roles[..] {
        [] => &[NodeRole::Controller, NodeRole::Worker],
        roles => roles,
    };
    setup::check_machine(expected)?;
    let node_env = NodeEnv::system();
    let net = joining_net(
        &node_env.net,
        &token.token.pin,
        &token.cluster,
        &node_env.clock,
    )?;
    let address = host::address(args.address, Some(connect(&net, controller).await?))?;
    println!("Joining the cluster {} as {address}", token.cluster);
    let request = pb::EnrollRequest {
        secret: token.token.secret.clone(),
        machine: token.machine,
        attempt: setup::attempt()?,
        roles: args.roles.iter().map(NodeRole::to_string).collect(),
        release: hearth_node::version().to_owned(),
        now_ms: 0,
    };
    let reply = send(&net, controller, request).await?;
    let bundle = CaBundle::parse(Path::new("the cluster's CAs"), &reply.bundle)?;
    let parse = |pem: &String| Credentials::from_node_pem(bundle.clone(), pem);
    let credentials = reply.credentials.values().map(parse);
    let credentials: Vec<Credentials> = credentials.collect::<Result<_, _>>()?;
    let roles: Vec<_> = credentials.iter().map(|issued| issued.name.role).collect();
    let own = SocketAddr::new(address, CONTROLLER_PORT).to_string();
    ensure!(
        !roles.contains(&NodeRole::Controller) || !reply.controllers.contains(&own),
        "the cluster still has a controller at {own}: remove its machine with `hearth leave --machine NUMBER` on another one"
    );
    let mut files = reply.files;
    let settings = files.get(SETTINGS_FILE).map_or("", String::as_str);
    let mut cluster: ClusterSettings = toml::from_str(settings).map_err(one_line)?;
    if roles.contains(&NodeRole::Storage) {
        ensure!(
            cluster.database.is_some(),
            "this cluster was created without the storage role"
        );
        cluster.storage = Some(SocketAddr::new(address, STORAGE_PORT).to_string());
        files.insert(SETTINGS_FILE.to_owned(), toml::to_string(&cluster)?);
    }
    Ok(Membership {
        cluster,
        machine: Machine {
            number: token.machine,
            address,
            roles: super::in_role_order(&roles),
            controllers: reply.controllers,
        },
        files: files
            .into_iter()
            .map(|(name, text)| (name, Secret(text)))
            .collect(),
        credentials,
    })
}

/// Verifies the controller's certificate against the token, and returns the controller's address.
async fn connect(net: &SharedNet, controller: &str) -> anyhow::Result<SocketAddr> {
    let connected = tokio::time::timeout(CONNECT_LIMIT, net.connect(controller)).await;
    // Harmless: the timeout becomes an error of the same meaning.
    match connected.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())) {
        Ok(stream) => Ok(stream.peer()),
        Err(error) if error.kind() == ErrorKind::InvalidData => bail!(
            "{error} (the token must be from the cluster at this URL, and this machine's clock must be right)"
        ),
        Err(error) => bail!(
            "no controller responds at {controller} ({error}): check the URL and the firewall"
        ),
    }
}

async fn send(
    net: &SharedNet,
    controller: &str,
    mut request: pb::EnrollRequest,
) -> anyhow::Result<pb::EnrollReply> {
    let identity = ClusterIdentity::unknown();
    let channel = channel(net, controller, &ChannelOptions::default(), &identity)?;
    let (mut client, clock) = (TrustClient::new(channel), NodeEnv::system().clock);
    let (started_ms, mut is_reported) = (clock.monotonic_ms(), false);
    loop {
        request.now_ms = clock.unix_ms();
        let status = match with_deadline(client.enroll(request.clone()), REQUEST_DEADLINE).await {
            Ok(reply) => return Ok(reply.into_inner()),
            Err(status) if is_retryable(status.code()) => status,
            Err(status) => return Err(anyhow!("{}", status.message())),
        };
        ensure!(
            clock.monotonic_ms() < started_ms + RETRY_LIMIT_MS,
            "the cluster is not available ({}): see `hearth doctor` on one of its machines",
            status.message()
        );
        if !std::mem::replace(&mut is_reported, true) {
            println!("  waiting for the cluster: {}", status.message());
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_names_its_machine_and_cluster() {
        let node = format!("hearth1.{}.{}", "a".repeat(64), "b".repeat(64));
        let token = MachineToken::parse(&format!("{node}.12.prod.eu\n")).unwrap();
        assert_eq!((token.machine, token.cluster.as_str()), (12, "prod.eu"));
        assert!(!format!("{token:?}").contains("bbbb"));
        for wrong in [&node, &format!("{node}.x.prod"), "a.b.c.1.prod", ""] {
            assert_eq!(MachineToken::parse(wrong), None);
        }
    }

    #[test]
    fn a_url_names_a_controller() {
        for (url, address) in [
            ("https://10.0.0.1:7400/", "10.0.0.1:7400"),
            ("one.example.com", "one.example.com:7400"),
            ("https://[fd00::1]", "[fd00::1]:7400"),
        ] {
            assert_eq!(controller_address(url).unwrap(), address);
        }
        for url in ["http://10.0.0.1:7400", "https://a/b", "https://u@a", ""] {
            assert!(controller_address(url).is_err(), "{url}");
        }
    }
}
