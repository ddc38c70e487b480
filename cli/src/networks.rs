//! `hearth networks`: the operator's networks, which functions join as VPCs and subnets.

use std::net::Ipv4Addr;

use anyhow::bail;
use clap::{Args, Subcommand};
use hearth_core::control::{ControlReply, ControlRequest};
use hearth_core::ids::AccountId;
use hearth_core::store::{DocumentQuery, KeyPrefix, Transaction, TransactionCheck};
use hearth_core::vpc::{
    self, AccountNetworks, AddressRange, Cidr, DefinitionError, NetworkLink, Route, SecurityGroup,
    Subnet, SubnetDefinition,
};
use hearth_node::NodeEnv;
use hearth_node::grpc::ClusterChannel;

use crate::cli::MembersArgs;
use crate::members::find;
use crate::nodes::execute;
use crate::show;

/// The maximum number of transaction attempts while other writers change the same VPC.
const ATTEMPTS: usize = 10;

const EXAMPLE: &str = "\
Example:
  hearth networks add factory --device eth1 --range 10.1.0.0/24 \\
      --addresses 10.1.0.128-10.1.0.254 --gateway 10.1.0.1 --dns 10.1.0.2";

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum NetworksCommand {
    /// List the networks, with the ids that functions refer to.
    List(NetworkOwnerArgs),
    /// Register one of the workers' networks as a subnet.
    #[command(after_help = EXAMPLE)]
    Add(Box<AddArgs>),
    /// Remove a network that no function uses.
    Remove {
        /// Its name, or the id of its subnet.
        name: String,
        #[command(flatten)]
        owner: NetworkOwnerArgs,
    },
}

/// The options that select the cluster and the account that owns the networks.
#[derive(Clone, Debug, Args)]
pub(crate) struct NetworkOwnerArgs {
    /// The account whose functions may join the networks.
    #[arg(long, default_value = "000000000000")]
    account: AccountId,
    #[command(flatten)]
    at: MembersArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct AddArgs {
    /// The name of the subnet, in its tag `Name`.
    name: String,
    /// The interface, VLAN or bridge by which workers reach the network. It needs no address.
    #[arg(long)]
    device: String,
    /// The addresses of all hosts of the network, such as 10.1.0.0/24.
    #[arg(long)]
    range: Cidr,
    /// The addresses for functions. No other host and no DHCP server may use them.
    #[arg(long, value_name = "FIRST-LAST")]
    addresses: AddressRange,
    /// The router to all other networks. [default: functions reach only this network]
    #[arg(long)]
    gateway: Option<Ipv4Addr>,
    /// A route to one other network. May be repeated.
    #[arg(long = "route", value_name = "RANGE=ROUTER")]
    routes: Vec<Route>,
    /// A name server. May be repeated.
    #[arg(long)]
    dns: Vec<Ipv4Addr>,
    /// The name of the VPC. Subnets of one VPC share security groups. [default: NAME]
    #[arg(long)]
    vpc: Option<String>,
    /// The id of a new VPC, if templates already refer to one. [default: a random one]
    #[arg(long)]
    vpc_id: Option<String>,
    /// The id of the subnet, if templates already refer to one. [default: a random one]
    #[arg(long)]
    subnet_id: Option<String>,
    /// The availability zone that the subnet reports: a, b or c.
    #[arg(long, default_value = "a")]
    zone: char,
    #[command(flatten)]
    owner: NetworkOwnerArgs,
}

pub(crate) async fn run(command: NetworksCommand) -> anyhow::Result<()> {
    let networks = match command {
        NetworksCommand::List(owner) => read(&find(&owner.at).await?.1, &owner.account).await?,
        NetworksCommand::Add(args) => {
            let random = NodeEnv::system().random;
            let (owner, request) = (args.owner.clone(), definition(*args, || random.u64()));
            change(&owner, |networks| networks.add(&request, random.u64())).await?
        }
        NetworksCommand::Remove { name, owner } => {
            change(&owner, |networks| networks.remove(&name)).await?
        }
    };
    Ok(show(std::io::stdout(), &table(&networks))?)
}

fn definition(args: AddArgs, random: impl Fn() -> u64) -> SubnetDefinition {
    let default_route = args.gateway.map(|via| Route { to: Cidr::ALL, via });
    SubnetDefinition {
        vpc_name: args.vpc.unwrap_or_else(|| args.name.clone()),
        name: args.name,
        subnet_id: args
            .subnet_id
            .unwrap_or_else(|| vpc::id("subnet", random())),
        vpc_id: args.vpc_id.unwrap_or_else(|| vpc::id("vpc", random())),
        range: args.range,
        addresses: args.addresses,
        zone: args.zone,
        link: NetworkLink {
            device: args.device,
            routes: default_route.into_iter().chain(args.routes).collect(),
            dns: args.dns,
        },
    }
}

async fn read(channel: &ClusterChannel, account: &AccountId) -> anyhow::Result<AccountNetworks> {
    let mut documents = Vec::new();
    for kind in AccountNetworks::KINDS {
        let mut after = None;
        loop {
            let query = DocumentQuery::Scan {
                prefix: KeyPrefix::new(kind, ""),
                after,
                limit: usize::MAX,
            };
            let account = account.clone();
            let request = ControlRequest::QueryDocuments { account, query };
            let ControlReply::Documents(page) = execute(channel.clone(), &request).await? else {
                bail!("a controller gave an unexpected response");
            };
            after = page.documents.last().map(|(key, _)| key.name.clone());
            documents.extend(page.documents);
            if !page.more {
                break;
            }
        }
    }
    let account = account.clone();
    let networks = AccountNetworks { account, documents };
    networks.check_readable()?;
    Ok(networks)
}

/// Applies a change, and returns the resulting networks.
async fn change(
    owner: &NetworkOwnerArgs,
    plan: impl Fn(&AccountNetworks) -> Result<Transaction, DefinitionError>,
) -> anyhow::Result<AccountNetworks> {
    let (_, channel) = find(&owner.at).await?;
    for _ in 0..ATTEMPTS {
        let transaction = plan(&read(&channel, &owner.account).await?)?;
        let checks = transaction.checks.clone();
        match execute(channel.clone(), &ControlRequest::Transact { transaction }).await? {
            ControlReply::Transacted(Ok(_)) => return read(&channel, &owner.account).await,
            ControlReply::Transacted(Err(conflict)) => {
                if let Some(TransactionCheck::Unused(id)) = checks.get(conflict.check) {
                    bail!("functions or their versions use {id}: change or delete them first");
                }
            }
            other => bail!("a controller gave an unexpected response: {other:?}"),
        }
    }
    bail!("other requests change the same VPC: try again")
}

fn table(networks: &AccountNetworks) -> String {
    let mut text = String::new();
    for subnet in networks.all::<Subnet>() {
        let (name, id, value) = (subnet.name, subnet.id, &subnet.value);
        let Some(link) = &value.link else { continue };
        let mut groups = networks.all::<SecurityGroup>();
        let group = groups.find(|group| {
            group.value.vpc == value.vpc && group.value.name == SecurityGroup::DEFAULT
        });
        let group = group.map_or("", |group| group.id);
        text += &format!(
            "{name}: {} on {}, in {}\n  addresses:    {}\n  routes:       {}\n  name servers: {}\n  \
             to join it:   --vpc-config SubnetIds={id},SecurityGroupIds={group}\n",
            value.range,
            link.device,
            value.vpc,
            value.addresses,
            listed(&link.routes),
            listed(&link.dns),
        );
    }
    if text.is_empty() {
        let account = &networks.account;
        text =
            format!("The account {account} has no networks. `hearth networks add` creates one.\n");
    }
    text
}

fn listed(items: &[impl ToString]) -> String {
    if items.is_empty() {
        return "none".to_owned();
    }
    let items: Vec<String> = items.iter().map(ToString::to_string).collect();
    items.join(" ")
}
