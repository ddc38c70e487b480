//! Repairs a standby that needs WAL which the primary has deleted. Patroni would let it wait forever.
//! This loop runs beside each Patroni, on the machines of `hearth init` and in the chart's pods.
//!
//! PostgreSQL runs `restore_command` whenever it needs a segment and is not streaming. Ours only
//! writes the segment's name to [`REQUEST_FILE`]. Unlike a query, that also works for a server that
//! accepts no connections yet, such as a former primary after `pg_rewind`.

mod rules;
mod session;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use hearth_node::NodeEnv;
use hearth_node::disk::DiskSpace;
use reqwest::RequestBuilder;
use serde::Deserialize;
use serde_json::json;

use self::rules::{Condition, History, PrimaryStatus, Segment, WaitReason};
use self::session::Session;
use super::certificate::{CA_FILE, SERVER_FILE, api_password};
use super::rules::Host;
use super::{DATA_DIR, PACK_DIR, PATRONI_PORT, api, config_path};
use crate::machine::systemd;
use crate::read_optional;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The file, beside PostgreSQL's data directory, that `restore_command` writes.
const REQUEST_FILE: &str = "requested-wal";

/// The options of a pod. Patroni's credentials are in `PATRONI_RESTAPI_USERNAME` and
/// `PATRONI_RESTAPI_PASSWORD`, and PostgreSQL's password is in `PGPASSWORD`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RepairArgs {
    /// The name of this member in Patroni.
    #[arg(long)]
    name: String,
    /// The IP address of this member's Patroni.
    #[arg(long)]
    address: IpAddr,
    /// The port of Patroni's API.
    #[arg(long)]
    port: u16,
    /// The CA of the certificates of Patroni and PostgreSQL.
    #[arg(long, value_name = "FILE")]
    ca: PathBuf,
    /// PostgreSQL's data directory.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The role with which Patroni runs `pg_rewind`.
    #[arg(long)]
    user: String,
}

/// The local member, and its credentials for Patroni and for the primary.
pub(super) struct Standby {
    args: RepairArgs,
    psql: PathBuf,
    /// The file with a client certificate and its key.
    certificate: Option<PathBuf>,
    api_user: String,
    api_password: String,
}

/// The response of Patroni's `/cluster`.
#[derive(Deserialize)]
struct Cluster {
    members: Vec<ClusterMember>,
    /// Whether an operator has turned automatic changes off.
    #[serde(default)]
    pause: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ClusterMember {
    name: String,
    role: String,
    state: String,
    host: String,
    port: u16,
}

impl Standby {
    pub(super) fn on_machine(host: Host) -> anyhow::Result<Self> {
        Ok(Self {
            args: RepairArgs {
                name: host.name(),
                address: host.address,
                port: PATRONI_PORT,
                ca: config_path(CA_FILE),
                data_dir: Path::new(DATA_DIR).join("postgres"),
                user: "postgres".to_owned(),
            },
            psql: Path::new(PACK_DIR).join("bin/psql"),
            certificate: Some(config_path(SERVER_FILE)),
            api_user: "hearth".to_owned(),
            api_password: api_password()?,
        })
    }

    pub(super) fn in_pod(args: &RepairArgs) -> anyhow::Result<Self> {
        let variable = |name| crate::variable(name).with_context(|| format!("{name} is not set"));
        Ok(Self {
            args: args.clone(),
            psql: "psql".into(),
            certificate: None,
            api_user: variable("PATRONI_RESTAPI_USERNAME")?,
            api_password: variable("PATRONI_RESTAPI_PASSWORD")?,
        })
    }

    /// Returns the condition that the files show. `pg_basebackup` writes the control file last.
    fn read_condition(&self) -> anyhow::Result<Condition> {
        let data_dir = &self.args.data_dir;
        if !data_dir.join("global/pg_control").try_exists()? {
            return Ok(Condition::Incomplete);
        }
        let file = data_dir.with_file_name(REQUEST_FILE);
        let Some(name) = read_optional(&file)? else {
            return Ok(Condition::Normal);
        };
        let written = file.metadata()?.modified()?.duration_since(UNIX_EPOCH)?;
        let now_ms = NodeEnv::system().clock.unix_ms();
        let age_ms = now_ms.checked_sub(written.as_millis().try_into()?);
        let segment = age_ms.and_then(|age_ms| Segment::requested(&name, age_ms));
        Ok(segment.map_or(Condition::Normal, Condition::Waiting))
    }

    fn patroni(&self, method: reqwest::Method, path: &str) -> anyhow::Result<RequestBuilder> {
        let client = api::client(&self.args.ca, self.certificate.as_deref())?;
        let at = SocketAddr::new(self.args.address, self.args.port);
        let request = client.request(method, format!("https://{at}{path}"));
        Ok(request.basic_auth(&self.api_user, Some(&self.api_password)))
    }

    /// Returns this member's condition, and the connection string of the primary if there is one.
    async fn observe(&self) -> anyhow::Result<(Condition, Option<String>)> {
        let condition = self.read_condition()?;
        if condition == Condition::Normal {
            return Ok((condition, None));
        }
        let response = send(self.patroni(reqwest::Method::GET, "/cluster")?).await?;
        let Cluster { members, pause } = serde_json::from_str(&response)?;
        ensure!(!pause, "Patroni is paused");
        let own = members.iter().find(|one| one.name == self.args.name);
        let own = own.context("Patroni is starting")?;
        let condition = match (own.role.as_str(), own.state.as_str()) {
            ("leader", _) => Condition::Normal,
            (_, "creating replica") => Condition::Copying,
            _ => condition,
        };
        let is_primary = |one: &&ClusterMember| one.role == "leader" && one.state == "running";
        let primary = members.iter().find(is_primary);
        Ok((condition, primary.map(|one| self.connection_string(one))))
    }

    fn connection_string(&self, ClusterMember { host, port, .. }: &ClusterMember) -> String {
        let (user, ca) = (&self.args.user, self.args.ca.display());
        let certificate = self.certificate.as_ref();
        let certificate = certificate.map(|file| format!("sslcert={0} sslkey={0}", file.display()));
        let certificate = certificate.unwrap_or_default();
        format!(
            "host={host} port={port} user={user} sslmode=verify-full sslrootcert={ca} {certificate}"
        )
    }

    /// Returns the space that a new copy can use. Patroni deletes the old one first.
    async fn room_bytes(&self) -> anyhow::Result<u64> {
        let dir = &self.args.data_dir;
        let available_bytes = DiskSpace::at(dir)?.available_bytes();
        if !dir.try_exists()? {
            return Ok(available_bytes);
        }
        let usage = systemd::run("du", &["-s", "--block-size=1", &dir.to_string_lossy()]).await?;
        let used_bytes: u64 = usage.split('\t').next().unwrap_or_default().parse()?;
        Ok(used_bytes.saturating_add(available_bytes))
    }

    /// Makes Patroni replace the data. It repeats a copy that fails, also from a new primary.
    async fn start_copy(&self) -> anyhow::Result<()> {
        // Without `force`, Patroni rejects the request while it waits for PostgreSQL to start.
        let body = json!({"force": true, "from_leader": true}).to_string();
        let request = self.patroni(reqwest::Method::POST, "/reinitialize")?;
        send(request.body(body)).await.map(drop)
    }
}

async fn send(request: RequestBuilder) -> anyhow::Result<String> {
    let response = request.send().await.context("Patroni does not respond")?;
    let (status, text) = (response.status(), response.text().await?);
    let reason = text.lines().next().unwrap_or_default();
    ensure!(status.is_success(), "Patroni returns {status}: {reason}");
    Ok(text)
}

#[derive(Default)]
struct Repairer {
    history: History,
    session: Option<Session>,
}

impl Repairer {
    /// Queries the primary, in the session that holds the lock if there is one.
    async fn query(&mut self, psql: &Path, primary: Option<&str>) -> anyhow::Result<PrimaryStatus> {
        let former = self.session.take();
        let primary = primary.context("Patroni knows no primary")?;
        let former = former.filter(|session| session.server == primary);
        let mut session = former.map_or_else(|| Session::open(psql, primary), Ok)?;
        let status = session.status().await?;
        self.session = Some(session);
        Ok(status)
    }

    /// Starts a copy if the rules permit it, and returns the line for the log.
    async fn check(&mut self, standby: &Standby, now_ms: u64) -> anyhow::Result<String> {
        let (condition, primary) = standby.observe().await?;
        self.history.observe(condition, primary.as_deref(), now_ms);
        if condition == Condition::Normal {
            return Ok(WaitReason::NotNeeded.to_string());
        }
        let status = self.query(&standby.psql, primary.as_deref()).await;
        let room_bytes = match condition {
            Condition::Copying => 0,
            _ => standby.room_bytes().await?,
        };
        // Harmless: the error is logged below if it is the reason to wait.
        let known = status.as_ref().ok().copied();
        match (self.history.permit_copy(known, room_bytes, now_ms), status) {
            (Err(reason @ WaitReason::NoPrimary), Err(error)) => Ok(format!("{reason}: {error:#}")),
            (Err(reason), _) => Ok(reason.to_string()),
            (Ok(()), _) => {
                standby.start_copy().await?;
                self.history.record_copy(now_ms);
                let cause = match condition {
                    Condition::Incomplete => "the last copy was interrupted",
                    _ => "the primary has deleted WAL that this standby needs",
                };
                Ok(format!("copying the database again, because {cause}"))
            }
        }
    }
}

/// Checks the local member until the process exits. `load` runs for each check, because Patroni's
/// password changes with the CA.
pub(super) async fn run(load: impl Fn() -> anyhow::Result<Standby>) -> anyhow::Result<()> {
    let (clock, mut repairer) = (NodeEnv::system().clock, Repairer::default());
    let mut reported = WaitReason::NotNeeded.to_string();
    loop {
        let now_ms = clock.monotonic_ms();
        let outcome = async { repairer.check(&load()?, now_ms).await }.await;
        let line = outcome.unwrap_or_else(|error| format!("not checked: {error:#}"));
        if line != reported {
            eprintln!("repair: {line}");
            reported = line;
        }
        if !repairer.history.needs_lock(now_ms) {
            repairer.session = None;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
