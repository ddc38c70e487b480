//! The PostgreSQL that a cluster runs itself. Each machine with a controller runs etcd, Patroni and
//! PostgreSQL from the pack `postgres`, and they do the replication and the elections.
//!
//! The list of controllers is the only record of membership. `hearth database maintain` runs on each
//! of these machines, follows that list and renews the servers' certificate. So the removal of a lost
//! machine needs no step of its own, and machines can join at the same time.

mod api;
mod certificate;
pub(crate) mod copies;
pub(crate) mod firewall;
mod member;
mod repair;
mod rules;
mod url;

use std::fs::File;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use hearth_node::NodeEnv;
use hearth_node::tls::NodeRole;
use hearth_worker::runtimes::install::Installer;

use self::firewall::Firewall;
use self::member::Member;
use self::repair::{RepairArgs, Standby};
use self::rules::Host;
pub(crate) use self::url::follow_members;
pub(super) use self::url::{url_file, write_url};
use super::{ClusterSettings, DatabaseKind, Machine, host, setup, systemd};
use crate::read_optional;

const POSTGRES_PORT: u16 = 7700;
const PATRONI_PORT: u16 = 7701;
const ETCD_PORT: u16 = 7702;
const ETCD_PEER_PORT: u16 = 7703;
pub(super) const PORTS: [u16; 4] = [POSTGRES_PORT, PATRONI_PORT, ETCD_PORT, ETCD_PEER_PORT];

const CONFIG_DIR: &str = "/etc/hearth/database";
pub(super) const DATA_DIR: &str = "/var/lib/hearth/database";
pub(super) const PACKS_DIR: &str = "/var/lib/hearth/packs";
const PACK_DIR: &str = "/var/lib/hearth/packs/postgres";
/// The file that identifies the archive from which the running servers were installed.
const PACK_SOURCE_FILE: &str = "/var/lib/hearth/packs/postgres.source";
const LOCK_FILE: &str = "/run/hearth-database.lock";
const USER: &str = "hearth-database";
/// The host name that only the certificates of the database's servers have.
const CERTIFICATE_NAME: &str = "database.hearth.invalid";

pub(crate) const MAINTAIN_UNIT: &str = "hearth-database.service";
const PATRONI_UNIT: &str = "hearth-patroni.service";
const ETCD_UNIT: &str = "hearth-etcd.service";
/// The units in the order in which they stop.
const UNITS: [&str; 3] = [MAINTAIN_UNIT, PATRONI_UNIT, ETCD_UNIT];

const MAINTAIN_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The longest wait for the local servers. A new standby first copies all data.
const READY_LIMIT_MS: u64 = 300_000;
const CHANGE_LIMIT_MS: u64 = 90_000;

#[derive(Clone, Debug, clap::Subcommand)]
pub(crate) enum DatabaseCommand {
    /// Keep this machine's etcd, Patroni, firewall and certificate in line with the cluster. systemd runs it.
    ///
    /// It also copies the database again if this machine's standby needs WAL that is deleted.
    Maintain,
    /// Make this machine's copy the primary, after all other machines with a controller are lost.
    ///
    /// Restore the controller first. Writes that had not reached this copy are lost.
    Recover,
    /// Copy the database again whenever this pod's standby needs deleted WAL. The Helm chart runs it.
    #[command(hide = true)]
    RepairStandby(RepairArgs),
}

pub(crate) async fn run(command: DatabaseCommand) -> anyhow::Result<()> {
    match command {
        DatabaseCommand::Maintain => {
            let machine = database_machine()?;
            let host = Host {
                number: machine.number,
                address: machine.address,
            };
            // The repair and the firewall have their own loops, because they must also work without
            // the controllers, and while another command holds the lock.
            let repair = Box::pin(repair::run(|| Standby::on_machine(host)));
            let firewall = Box::pin(firewall::maintain(&machine));
            tokio::try_join!(Box::pin(maintain(&machine)), repair, firewall).map(drop)
        }
        DatabaseCommand::Recover => recover(&database_machine()?).await,
        DatabaseCommand::RepairStandby(args) => {
            Box::pin(repair::run(|| Standby::in_pod(&args))).await
        }
    }
}

/// Returns this machine, if it runs the database's servers.
fn database_machine() -> anyhow::Result<Machine> {
    let machine = Machine::require()?;
    ensure!(
        runs_on(&machine, &ClusterSettings::load()?),
        "this machine runs no database: use one with a controller, in a cluster without --postgres"
    );
    Ok(machine)
}

/// Whether a machine runs the database's servers.
pub(crate) fn runs_on(machine: &Machine, cluster: &ClusterSettings) -> bool {
    cluster.database == Some(DatabaseKind::Managed) && machine.has(NodeRole::Controller)
}

/// Returns the sorted IP addresses of controllers.
pub(super) fn addresses(controllers: &[String]) -> anyhow::Result<Vec<IpAddr>> {
    let mut addresses = Vec::new();
    for text in controllers {
        let address = text.parse::<SocketAddr>();
        let address = address.with_context(|| format!("the controller's address {text}"))?;
        addresses.push(address.ip());
    }
    addresses.sort();
    addresses.dedup();
    Ok(addresses)
}

fn config_path(name: &str) -> PathBuf {
    Path::new(CONFIG_DIR).join(name)
}

/// Writes a file of the configuration, and returns whether it has changed. It gets the group of the
/// directory, so the servers can read it and cannot change it.
fn update(name: &str, text: &str) -> anyhow::Result<bool> {
    let path = config_path(name);
    let is_changed = read_optional(&path)?.as_deref() != Some(text);
    if is_changed {
        setup::write(&path, text, 0o640)?;
    }
    Ok(is_changed)
}

async fn systemctl(arguments: &[&str]) -> anyhow::Result<()> {
    systemd::run("systemctl", arguments).await.map(drop)
}

fn is_enabled(unit: &str) -> bool {
    let wanted = Path::new(systemd::LOCAL_UNIT_DIR).join("multi-user.target.wants");
    wanted.join(unit).is_symlink()
}

/// Enables and starts a unit. An enabled one is left alone, so that an operator can stop it.
async fn enable(unit: &str) -> anyhow::Result<()> {
    if is_enabled(unit) {
        return Ok(());
    }
    systemctl(&["enable", "--now", unit]).await
}

async fn disable(unit: &str) -> anyhow::Result<()> {
    if !is_enabled(unit) {
        return Ok(());
    }
    systemctl(&["stop", unit]).await?;
    systemctl(&["disable", unit]).await
}

/// Waits until no other process changes this machine's servers. The result holds the lock.
async fn lock() -> anyhow::Result<File> {
    let file = File::create(LOCK_FILE).with_context(|| format!("creating {LOCK_FILE}"))?;
    let locked = hearth_node::blocking::run(move || file.lock().map(|()| file));
    Ok(locked.await??)
}

/// An action that is repeated until it succeeds.
#[derive(Clone, Copy, Debug)]
enum Goal {
    Ready,
    PrimaryElsewhere,
    OutsideEtcd,
}

async fn attempt(machine: &Machine, goal: Goal) -> anyhow::Result<()> {
    let _lock = lock().await?;
    let member = Box::pin(Member::load(machine)).await?;
    match goal {
        Goal::Ready => Box::pin(member.reconcile()).await,
        Goal::PrimaryElsewhere => Box::pin(member.transfer_primary()).await,
        Goal::OutsideEtcd => Box::pin(member.leave_etcd()).await,
    }
}

/// Pursues a goal for a limited time, and prints what it is waiting for.
async fn reach(machine: &Machine, goal: Goal) -> anyhow::Result<()> {
    let (limit_ms, failure) = match goal {
        Goal::Ready => (READY_LIMIT_MS, "the database is not ready"),
        Goal::PrimaryElsewhere => (CHANGE_LIMIT_MS, "no other machine takes over the database"),
        Goal::OutsideEtcd => (CHANGE_LIMIT_MS, "this machine cannot leave etcd"),
    };
    let clock = NodeEnv::system().clock;
    let (deadline_ms, mut reported) = (clock.monotonic_ms() + limit_ms, String::new());
    while let Err(error) = attempt(machine, goal).await {
        if clock.monotonic_ms() >= deadline_ms {
            bail!(
                "{failure} ({error:#}): see `journalctl -u hearth-patroni -u hearth-etcd`, and run this command again"
            );
        }
        if reported != error.to_string() {
            reported = error.to_string();
            println!("  waiting: {reported}");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Ok(())
}

async fn maintain(machine: &Machine) -> anyhow::Result<()> {
    let mut reported = String::new();
    loop {
        let (state, pause) = match attempt(machine, Goal::Ready).await {
            Ok(()) => ("the database is ready".to_owned(), MAINTAIN_INTERVAL),
            Err(error) => (format!("the database is not ready: {error:#}"), RETRY_PAUSE),
        };
        if state != reported {
            eprintln!("{state}");
            reported = state;
        }
        tokio::time::sleep(pause).await;
    }
}

/// Returns the archive of the pack that came with this executable, and a text that identifies it.
fn bundled_pack() -> anyhow::Result<Option<(PathBuf, String)>> {
    let archive = super::init::bundled_dir()?.join("postgres.tar.gz");
    if !archive.try_exists()? {
        return Ok(None);
    }
    let metadata = archive.metadata()?;
    let source = format!("{} {}", metadata.len(), metadata.mtime());
    Ok(Some((archive, source)))
}

/// Installs the pack from an archive. Without one, it is built, which needs the internet.
async fn install_pack(archive: Option<&Path>) -> anyhow::Result<()> {
    println!("Installing PostgreSQL, Patroni and etcd");
    let progress = |line: &str| println!("  {line}");
    let installer = Installer::open(Path::new(PACKS_DIR), progress).await?;
    if let Some(archive) = archive {
        installer.import(archive).await?;
    } else {
        Box::pin(installer.install("postgres", progress)).await?;
        installer.remove_downloads()?;
    }
    Ok(())
}

/// Starts this machine's servers, and waits until they have all data. Its controller must be ready.
pub(super) async fn start(machine: &Machine) -> anyhow::Result<()> {
    // The storage node reads the free space of the data directory, which needs no access to it.
    for (dir, owner, mode) in [
        (CONFIG_DIR, "root", "2750"),
        (DATA_DIR, USER, "700"),
        (PACKS_DIR, "root", "755"),
    ] {
        systemd::run("install", &["-d", "-o", owner, "-g", USER, "-m", mode, dir]).await?;
    }
    if !Path::new(PACK_DIR).try_exists()? {
        let (archive, source) = bundled_pack()?.unzip();
        install_pack(archive.as_deref()).await?;
        let source = source.unwrap_or_default();
        setup::write(Path::new(PACK_SOURCE_FILE), &source, 0o644)?;
    }
    println!("Starting the database");
    // The ports are closed before the servers first open them.
    if !is_enabled(MAINTAIN_UNIT)
        && let Err(error) = Box::pin(Firewall::default().refresh(machine)).await
    {
        println!("  warning: the database's ports are not protected: {error:#}");
    }
    enable(MAINTAIN_UNIT).await?;
    for unit in UNITS {
        if is_enabled(unit) {
            systemctl(&["start", unit]).await?;
        }
    }
    reach(machine, Goal::Ready).await
}

/// Makes sure that another machine runs the primary.
pub(super) async fn transfer_primary(machine: &Machine) -> anyhow::Result<()> {
    if !is_enabled(PATRONI_UNIT) {
        return Ok(());
    }
    println!("Making sure that another machine runs the database's primary");
    reach(machine, Goal::PrimaryElsewhere).await
}

/// Takes this machine's servers out of the database, if it has any. Its controller must be removed
/// next, because until then the other machines may wait for its copy.
pub(super) async fn withdraw(machine: &Machine) -> anyhow::Result<()> {
    transfer_primary(machine).await?;
    disable(MAINTAIN_UNIT).await?;
    disable(PATRONI_UNIT).await?;
    if is_enabled(ETCD_UNIT) {
        println!("Removing this machine from etcd");
        reach(machine, Goal::OutsideEtcd).await?;
    }
    stop().await
}

/// Stops this machine's servers, if it has any, without telling the others.
pub(super) async fn stop() -> anyhow::Result<()> {
    for unit in UNITS {
        disable(unit).await?;
    }
    if let Err(error) = firewall::remove().await {
        println!("  warning: the database's firewall may remain: {error:#}");
    }
    Ok(())
}

/// Restarts the servers with this release's pack, unless they run it already.
pub(super) async fn upgrade(machine: &Machine) -> anyhow::Result<()> {
    if !runs_on(machine, &ClusterSettings::load()?) {
        return Ok(());
    }
    systemctl(&["restart", MAINTAIN_UNIT]).await?;
    let installed = read_optional(Path::new(PACK_SOURCE_FILE))?;
    let bundled = bundled_pack()?.filter(|(_, source)| Some(source) != installed.as_ref());
    let Some((archive, source)) = bundled else {
        return Ok(());
    };
    let held = lock().await?;
    let member = Box::pin(Member::load(machine)).await?;
    drop(held);
    let others = member.machines.len().saturating_sub(1);
    if others > 0 {
        let servers = member.api.servers().await?;
        let ready = servers.iter().filter(|server| server.is_ready());
        let ready = ready.filter(|one| one.name != member.host.name()).count();
        ensure!(
            ready >= others,
            "only {ready} of the {others} other copies of the database are ready: see `journalctl -u hearth-database` on their machines, and run this command again"
        );
        transfer_primary(machine).await?;
    }
    install_pack(Some(&archive)).await?;
    println!("Restarting the database's servers");
    // If this is interrupted, the maintenance enables Patroni again.
    let held = lock().await?;
    disable(PATRONI_UNIT).await?;
    systemctl(&["restart", ETCD_UNIT]).await?;
    drop(held);
    reach(machine, Goal::Ready).await?;
    setup::write(Path::new(PACK_SOURCE_FILE), &source, 0o644)
}

/// Replaces etcd's cluster. It has no data of its own: Patroni fills it from the local copy.
async fn recover(machine: &Machine) -> anyhow::Result<()> {
    let _machine_lock = host::lock()?;
    let held = lock().await?;
    ensure!(
        Box::pin(Member::load(machine)).await?.machines == [machine.address],
        "the cluster has other machines with a controller, whose copies may be newer: bring them back, or remove them first"
    );
    ensure!(
        Path::new(DATA_DIR).join("postgres/PG_VERSION").exists(),
        "this machine has no copy of the database: restore a backup with `hearth init --restore` on a new machine"
    );
    disable(PATRONI_UNIT).await?;
    member::reset_etcd().await?;
    drop(held);
    start(machine).await?;
    println!("This machine runs the primary, which is the only copy until more machines join.");
    Ok(())
}
