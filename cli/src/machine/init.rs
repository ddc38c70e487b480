//! `hearth init`: creates a cluster on its first machine.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use hearth_controller::enrollment::{self, MACHINE_ROLE, ROLES, SECRETS_FILE, SETTINGS_FILE};
use hearth_core::isolation::MinimumSandbox;
use hearth_node::NodeEnv;
use hearth_node::config::Secret;
use hearth_node::credentials::MasterKey;
use hearth_node::tls::{CaBundle, CertificateAuthority, NodeName, NodeRole};

use super::configs::STORAGE_PORT;
use super::postgres::PostgresArgs;
use super::setup::{self, Membership};
use super::{
    ClusterSettings, DatabaseKind, Machine, config_path, floating_ip, host, one_line, parse_role,
    read_toml,
};
use crate::backup::VerifiedBackup;
use crate::cli::MembersArgs;
use crate::credentials;
use crate::master_key::MASTER_KEY_VAR;
use crate::store::OperatorStore;
use crate::trust::token;
use crate::{distribution, nodes};

const TOKEN_LIFETIME: Duration = Duration::from_secs(3_600);
/// The number of controllers with which a cluster survives the loss of a machine.
const AVAILABLE_CONTROLLERS: usize = 3;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InitArgs {
    /// Roles of this machine: controller, worker, gateway, storage. They must include controller.
    /// Without storage, the cluster has no S3, DynamoDB and Kinesis. [default: all]
    #[arg(long = "role", value_name = "ROLE", value_delimiter = ',', value_parser = parse_role)]
    roles: Vec<NodeRole>,
    /// IP address at which the other machines reach this one. [default: the source address of the
    /// default route]
    #[arg(long, value_name = "IP")]
    address: Option<IpAddr>,
    /// Name of the cluster. It cannot be changed. [default: a random one]
    #[arg(long)]
    name: Option<String>,
    /// Region in ARNs. It cannot be changed. [default: us-east-1]
    #[arg(long)]
    region: Option<String>,
    /// Account of the root credentials, 12 digits. [default: 000000000000]
    #[arg(long, value_name = "ID")]
    account_id: Option<String>,
    /// Port at which gateways serve clients, with HTTP and HTTPS. [default: 9100]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// Domain of all generated URLs, or the URL of a load balancer. The domain and all its
    /// subdomains must resolve to the gateways. [default: URLs have the floating address, or this
    /// machine's]
    #[arg(long)]
    domain: Option<String>,
    /// A free IPv4 address in this machine's subnet, which moves to a machine whose gateway is ready.
    /// The machines need the package keepalived. It cannot be added later.
    #[arg(long, value_name = "IP")]
    floating_ip: Option<Ipv4Addr>,
    /// Serve clients only with TLS.
    #[arg(long)]
    no_plain_http: bool,
    #[command(flatten)]
    postgres: PostgresArgs,
    /// The weakest sandbox in which any function runs: native, or gvisor, which has its own kernel.
    /// [default: native]
    #[arg(long)]
    sandbox: Option<MinimumSandbox>,
    /// TOML file with further options for all machines, in the tables `controller`, `worker`,
    /// `gateway` and `storage`. `hearth ROLE --sample` lists the options.
    #[arg(long, value_name = "FILE")]
    options: Option<PathBuf>,
    /// Create the cluster from a backup: a file, s3://BUCKET/KEY, or s3://BUCKET/PREFIX/ for the
    /// newest scheduled one. The region and the account are those of the backup.
    #[arg(
        long,
        value_name = "BACKUP",
        requires = "secrets",
        conflicts_with = "region"
    )]
    restore: Option<PathBuf>,
    /// The old cluster's /etc/hearth/secrets, or any file that sets HEARTH_MASTER_KEY to its master
    /// key.
    #[arg(long, value_name = "FILE", requires = "restore")]
    secrets: Option<PathBuf>,
}

pub(crate) async fn run(mut args: InitArgs) -> anyhow::Result<()> {
    let _lock = host::lock()?;
    let machine = if let Some(machine) = Machine::load()? {
        ensure!(
            args.restore.is_none(),
            "this machine has a cluster already. Continue its set-up with `hearth init`, or delete it with `hearth leave --delete-data`"
        );
        args.check_unchanged(&machine)?;
        machine
    } else if let Some((location, secrets)) = args.restore.clone().zip(args.secrets.clone()) {
        let backup = VerifiedBackup::open(&location).await?;
        let root = backup.manifest.root_account().map(str::to_owned);
        args.account_id = root.or(args.account_id);
        args.region = Some(backup.manifest.region.clone());
        let membership = args.new_cluster(&NodeEnv::system())?;
        let machine = membership.machine.clone();
        setup::check_machine(&machine.roles)?;
        floating_ip::check_new(&membership.cluster, &machine).await?;
        let checked = args.postgres.check(&membership.cluster, Some(&backup));
        let keeps_database = Box::pin(checked).await?;
        let saved = super::restore::save(membership, &backup, &secrets, keeps_database);
        Box::pin(saved).await?;
        machine
    } else {
        let membership = args.new_cluster(&NodeEnv::system())?;
        setup::check_machine(&membership.machine.roles)?;
        floating_ip::check_new(&membership.cluster, &membership.machine).await?;
        Box::pin(args.postgres.check(&membership.cluster, None)).await?;
        membership.save()?;
        membership.machine
    };
    let executable = setup::start_controller(&machine).await?;
    let store = OperatorStore::connect(&MembersArgs::of_this_machine()).await?;
    let bundled = bundled_runtimes()?;
    let (started, archives) = tokio::join!(
        Box::pin(setup::start_other_nodes(&machine, &executable)),
        Box::pin(distribution::upload_missing(&store, &bundled)),
    );
    started?;
    crate::root_key::refresh(&MembersArgs::of_this_machine()).await;
    for archive in archives? {
        distribution::wait_for_workers(&store, &archive).await?;
    }
    print_summary(&machine, &store).await
}

impl InitArgs {
    /// Returns `cluster`, changed by the flags that were given.
    fn apply(&self, cluster: ClusterSettings) -> ClusterSettings {
        let external = self.postgres.is_set().then_some(DatabaseKind::External);
        ClusterSettings {
            id: self.name.clone().unwrap_or(cluster.id),
            region: self.region.clone().unwrap_or(cluster.region),
            account_id: self.account_id.clone().unwrap_or(cluster.account_id),
            port: self.port.unwrap_or(cluster.port),
            domain: self.domain.clone().or(cluster.domain),
            storage: cluster.storage,
            database: external.or(cluster.database),
            gateway: cluster.gateway,
            floating_ip: self.floating_ip.or(cluster.floating_ip),
            is_tls_only: self.no_plain_http || cluster.is_tls_only,
            client_ca: cluster.client_ca,
        }
    }

    fn check_unchanged(&self, machine: &Machine) -> anyhow::Result<()> {
        let cluster = ClusterSettings::load()?;
        ensure!(
            machine.controllers.is_empty(),
            "this machine has joined the cluster {}: run `hearth leave` first",
            cluster.id
        );
        setup::check_unchanged(machine, &cluster, &self.roles, self.address)?;
        let is_stored = |(name, text): (&String, &Secret)| {
            std::fs::read_to_string(config_path(name)).is_ok_and(|stored| stored == text.0)
        };
        ensure!(
            self.apply(cluster.clone()) == cluster && self.option_files()?.iter().all(is_stored),
            "the cluster {} exists with other settings: change them in /etc/hearth, or delete the cluster with `hearth leave --delete-data`",
            cluster.id
        );
        Ok(())
    }

    /// Splits the file of `--options`, together with `--sandbox`, into one file for each role. Adds
    /// the files of `--postgres`.
    fn option_files(&self) -> anyhow::Result<BTreeMap<String, Secret>> {
        let mut tables = toml::Value::Table(toml::Table::new());
        if let Some(path) = &self.options {
            let read: Option<toml::Table> = read_toml(path)?;
            let read = read.with_context(|| format!("{} does not exist", path.display()))?;
            tables = read.into();
        }
        if let Some(name) = self.sandbox.map(MinimumSandbox::name) {
            let text = format!("controller.accounts.sandbox = '{name}'\nworker.sandbox = '{name}'");
            crate::up::merge(&mut tables, toml::from_str::<toml::Table>(&text)?.into());
        }
        let tables: toml::Table = tables.try_into()?;
        let split = |(name, table): (String, toml::Value)| match (parse_role(&name), table) {
            (Ok(role), toml::Value::Table(table)) => Ok((
                enrollment::options_file(role),
                Secret(toml::to_string(&table)?),
            )),
            _ => bail!(
                "`{name}` in the file of --options is not one of the tables controller, worker, gateway and storage"
            ),
        };
        let postgres = self.postgres.files()?.into_iter().map(Ok);
        tables.into_iter().map(split).chain(postgres).collect()
    }

    fn new_cluster(&self, node_env: &NodeEnv) -> anyhow::Result<Membership> {
        let machine = Machine {
            number: 1,
            address: host::address(self.address, None)?,
            roles: match &self.roles[..] {
                [] => ROLES.to_vec(),
                roles => enrollment::with_storage(roles, self.postgres.is_set()),
            },
            controllers: Vec::new(),
        };
        ensure!(
            machine.has(NodeRole::Controller),
            "the first machine needs a controller: add --role controller"
        );
        let own = |role, port| {
            let address = SocketAddr::new(machine.address, port);
            machine.has(role).then(|| address.to_string())
        };
        let defaults = hearth_gateway::Options::default();
        let port = self.port.unwrap_or_else(|| defaults.listen.port());
        let floating = self.floating_ip.map(|ip| format!("{ip}:{port}"));
        let gateway = floating.or_else(|| own(NodeRole::Gateway, port));
        // Functions have no IPv6, so such an address is of no use in URLs.
        let url = gateway.as_ref().filter(|_| machine.address.is_ipv4());
        let scheme = if self.no_plain_http { "https" } else { "http" };
        let cluster = self.apply(ClusterSettings {
            id: format!("hearth-{}", hex::encode(node_env.random.bytes(4))),
            region: defaults.region,
            account_id: defaults.account_id,
            port,
            domain: url.map(|gateway| format!("{scheme}://{gateway}")),
            storage: own(NodeRole::Storage, STORAGE_PORT),
            database: machine
                .has(NodeRole::Storage)
                .then_some(DatabaseKind::Managed),
            gateway,
            floating_ip: None,
            is_tls_only: false,
            client_ca: None,
        });
        NodeName::new(&cluster.id, NodeRole::Operator, 0)?;
        let now_ms = node_env.clock.unix_ms();
        let authority = CertificateAuthority::generate(&cluster.id, now_ms)?;
        let bundle = CaBundle::from_certificates(&[authority.certificate()]);
        let mut files = self.option_files()?;
        let lifetime = certificate_lifetime(&files)?;
        let issue = |role: &NodeRole| {
            let name = NodeName::new(&cluster.id, *role, enrollment::node_id(1, *role))?;
            anyhow::Ok(authority.issue(&bundle, &name, now_ms, lifetime)?)
        };
        let credentials = machine.roles.iter().map(issue).collect::<Result<_, _>>()?;
        let shared = [
            (SETTINGS_FILE, toml::to_string(&cluster)?),
            (SECRETS_FILE, new_secrets(node_env)),
            ("ca/ca.pem", bundle.pem()),
            ("ca/ca.key", authority.key_pem().text().to_owned()),
        ];
        files.extend(shared.map(|(name, text)| (name.to_owned(), Secret(text))));
        Ok(Membership {
            cluster,
            machine,
            files,
            credentials,
        })
    }
}

/// Returns the lifetime that the controllers' options in `files` give to the certificates of nodes.
fn certificate_lifetime(files: &BTreeMap<String, Secret>) -> anyhow::Result<Duration> {
    let text = files.get(&enrollment::options_file(NodeRole::Controller));
    let options: hearth_controller::Options = toml::from_str(text.map_or("", |text| &text.0))
        .map_err(one_line)
        .context("the options in [controller]")?;
    Ok(options.tls.certificate_life.0)
}

fn new_secrets(node_env: &NodeEnv) -> String {
    let master_key = MasterKey::generate(&node_env.random).text().0;
    let root = credentials::generate(node_env).variables();
    format!("{root}{MASTER_KEY_VAR}={master_key}\n")
}

/// Returns the directory of the files that were installed with this executable.
pub(super) fn bundled_dir() -> anyhow::Result<PathBuf> {
    let executable = std::env::current_exe()?;
    let prefix = executable
        .ancestors()
        .nth(2)
        .unwrap_or_else(|| Path::new("/"));
    Ok(prefix.join("share/hearth"))
}

/// Returns the runtime archives that were installed with this executable.
pub(crate) fn bundled_runtimes() -> anyhow::Result<Vec<PathBuf>> {
    let dir = bundled_dir()?.join("runtimes");
    let entries = match std::fs::read_dir(&dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.with_context(|| format!("listing {}", dir.display()))?,
    };
    let paths = entries.map(|entry| entry.map(|entry| entry.path()));
    let mut archives = paths.collect::<Result<Vec<_>, _>>()?;
    archives.retain(|path| path.to_string_lossy().ends_with(".tar.gz"));
    archives.sort();
    Ok(archives)
}

async fn print_summary(machine: &Machine, store: &OperatorStore) -> anyhow::Result<()> {
    let cluster = ClusterSettings::load()?;
    println!("\nThe cluster {} is ready.", cluster.id);
    if let Some(gateway) = &cluster.gateway {
        let scheme = if cluster.is_tls_only { "https" } else { "http" };
        println!("  endpoint  {scheme}://{gateway}");
    }
    if let Some(domain) = &cluster.domain {
        println!(
            "  URLs      under {domain}. For HTTPS there, trust the CA of `hearth ca export`."
        );
    }
    println!(
        "  secrets   /etc/hearth/secrets. Keep its master key elsewhere: backups cannot be read without it."
    );
    match cluster.database {
        Some(DatabaseKind::External) => {
            println!("  storage   S3, DynamoDB and Kinesis are in your PostgreSQL.")
        }
        Some(DatabaseKind::Managed) => println!(
            "  storage   S3, DynamoDB and Kinesis are in PostgreSQL, with a copy on each machine with a controller."
        ),
        None => {
            println!("  storage   no storage role: S3, DynamoDB and Kinesis need your own servers.")
        }
    }
    if bundled_runtimes()?.is_empty() {
        println!(
            "  runtimes  none came with this executable: run `hearth runtime install python3.11 --cluster`."
        );
    }
    let nodes = nodes::summary(store.channel.clone()).await?.nodes;
    let controllers = nodes.iter().filter(|n| n.role == "controller").count();
    let missing = AVAILABLE_CONTROLLERS.saturating_sub(controllers);
    if missing > 0 {
        println!(
            "\nWith {missing} more machine(s), it survives the loss of one. Within an hour, run one line on each, as root:"
        );
    }
    for _ in 0..missing {
        let token = token::create(
            &MembersArgs::of_this_machine(),
            MACHINE_ROLE,
            0,
            &[],
            TOKEN_LIFETIME,
        )
        .await?;
        println!("  {}", token.join_command());
    }
    println!("\n`hearth token create` prints such a line for any further machine.");
    if machine.has(NodeRole::Gateway) {
        println!("Deploy an application with `hearth exec -- sam deploy --guided`.");
        println!("`hearth console` prints a link to the web console.");
    }
    Ok(())
}
