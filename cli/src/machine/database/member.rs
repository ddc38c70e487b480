//! Brings one machine's servers in line with the list of controllers. Each step can be repeated.

use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use hearth_node::NodeEnv;
use hearth_node::tls::NodeName;
use serde_json::json;

use super::api::Api;
use super::rules::{self, EtcdMember, EtcdStep, Host};
use super::{DATA_DIR, ETCD_UNIT, PATRONI_UNIT, certificate, disable, enable, systemctl, update};
use crate::machine::{Machine, probe, setup};
use crate::read_optional;

const ETCD_FILE: &str = "etcd.env";
const PATRONI_FILE: &str = "patroni.yaml";

/// This machine's part of the database, with the cluster as the controllers describe it now.
pub(super) struct Member {
    pub(super) host: Host,
    /// The machines with a controller. This one is the first, if it has one.
    pub(super) machines: Vec<IpAddr>,
    revoked: Vec<NodeName>,
    pub(super) api: Api,
}

/// Stops this machine's member of etcd, and deletes its log.
pub(super) async fn reset_etcd() -> anyhow::Result<()> {
    disable(ETCD_UNIT).await?;
    setup::remove(&Path::new(DATA_DIR).join("etcd"))
}

impl Member {
    /// Renews the certificate, and queries the controllers.
    pub(super) async fn load(machine: &Machine) -> anyhow::Result<Self> {
        let host = Host {
            number: machine.number,
            address: machine.address,
        };
        certificate::renew(machine, host).await?;
        // One controller may lag, so a machine counts as removed only if none lists it.
        let (mut controllers, mut names) = (Vec::new(), Vec::new());
        for state in probe::controllers_of(machine).await? {
            // Harmless: it is an error below if no controller responds.
            if let Ok(report) = state.report
                && report.has_leader
            {
                controllers.extend(report.members);
                names.extend(report.revoked);
            }
        }
        ensure!(!controllers.is_empty(), "the controllers have no leader");
        let mut machines = super::addresses(&controllers)?;
        machines.sort_by_key(|address| *address != host.address);
        names.sort();
        names.dedup();
        let revoked = names.iter().map(|name| name.parse::<NodeName>());
        Ok(Self {
            host,
            api: Api::new(&machines)?,
            machines,
            revoked: revoked.collect::<Result<_, _>>()?,
        })
    }

    /// Takes the next steps.
    ///
    /// # Errors
    /// The reason why this machine's servers are not ready yet.
    pub(super) async fn reconcile(&self) -> anyhow::Result<()> {
        let is_listed = self.machines.contains(&self.host.address);
        ensure!(is_listed, "the controllers do not list this machine");
        let members = self.api.members().await;
        // Harmless: the error is returned below, unless this machine forms the cluster.
        if let Ok(members) = &members {
            self.run_patroni(members).await?;
        }
        let has_data = Path::new(DATA_DIR).join("etcd/member/wal").try_exists()?;
        // Harmless: as above.
        let known = members.as_deref().ok();
        match self.host.next_step(&self.machines, known, has_data) {
            EtcdStep::Form => {
                // With an id of its own, members of an earlier cluster cannot join it.
                let id = hex::encode(NodeEnv::system().random.bytes(8));
                self.run_etcd(&[], Some(&id)).await?;
                bail!("etcd is starting");
            }
            EtcdStep::Start => {
                self.run_etcd(&members?, None).await?;
                bail!("etcd is joining the other machines");
            }
            EtcdStep::Done => self.run_etcd(&[], None).await?,
            EtcdStep::Wait(reason) => {
                members.context(reason)?;
                bail!(reason);
            }
            step => return self.change_etcd(step).await,
        }
        let servers = self.api.servers().await?;
        let own = servers.iter().find(|one| one.name == self.host.name());
        let own = own.context("Patroni is starting")?;
        ensure!(
            own.is_ready(),
            "PostgreSQL neither leads nor follows yet (`{}`)",
            own.state
        );
        let settings = self.api.replication().await?;
        let wanted = settings.adjusted(self.machines.len(), &servers);
        if wanted != settings {
            self.api.set_replication(wanted).await?;
        }
        let (leader, members) = (self.api.etcd_leader().await?, members?);
        if let Some(successor) = self.host.etcd_successor(&leader, &members, &servers) {
            let moved = self.api.move_etcd_leader(self.host.address, successor);
            moved.await.context("the leader of etcd is moving")?;
        }
        Ok(())
    }

    /// Takes a step that changes etcd's members. Only `Done` succeeds, because the others need
    /// another check of the members.
    async fn change_etcd(&self, step: EtcdStep) -> anyhow::Result<()> {
        let (operation, body) = match step {
            EtcdStep::Done => return Ok(()),
            EtcdStep::Wait(reason) => bail!(reason),
            EtcdStep::Promote(id) => ("promote", json!({"ID": id})),
            EtcdStep::Remove(id) => ("remove", json!({"ID": id})),
            EtcdStep::Form | EtcdStep::Start => bail!("etcd has not started"),
            EtcdStep::Add => {
                reset_etcd().await?;
                let urls = [rules::peer_url(self.host.address)];
                ("add", json!({"peerURLs": urls, "isLearner": true}))
            }
        };
        self.api.change_members(operation, body).await?;
        bail!("the members of etcd are changing ({operation})")
    }

    async fn run_etcd(&self, members: &[EtcdMember], new: Option<&str>) -> anyhow::Result<()> {
        update(ETCD_FILE, &self.host.etcd_config(members, new))?;
        enable(ETCD_UNIT).await
    }

    async fn run_patroni(&self, members: &[EtcdMember]) -> anyhow::Result<()> {
        let Some(etcd) = self.host.etcd_endpoint(&self.machines, members) else {
            return Ok(());
        };
        // Patroni reads the address of etcd only when it starts.
        let former = read_optional(&super::config_path(PATRONI_FILE))?;
        if !former.is_some_and(|text| text.contains(&format!("\"{etcd}\""))) {
            disable(PATRONI_UNIT).await?;
        }
        let password = certificate::api_password()?;
        let config = self.host.patroni_config(&etcd, &self.revoked, &password);
        if update(PATRONI_FILE, &config)? {
            systemctl(&["try-reload-or-restart", PATRONI_UNIT]).await?;
        }
        enable(PATRONI_UNIT).await
    }

    /// Succeeds once another machine runs the primary, and asks for that if this one does.
    pub(super) async fn transfer_primary(&self) -> anyhow::Result<()> {
        let (servers, name) = (self.api.servers().await?, self.host.name());
        let primary = servers.iter().find(|server| server.is_primary());
        if primary.context("PostgreSQL has no primary")?.name == name {
            self.api.switch_over(&name, self.host.address).await?;
            bail!("the primary is moving");
        }
        Ok(())
    }

    /// Succeeds once this machine is no member of etcd.
    pub(super) async fn leave_etcd(&self) -> anyhow::Result<()> {
        let members = self.api.members().await?;
        self.change_etcd(self.host.leaving_step(&members)).await
    }
}
