//! A client of the HTTP APIs of etcd and Patroni.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use reqwest::{Certificate, Client, Identity, Method};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::certificate::{CA_FILE, SERVER_FILE, api_password};
use super::rules::{EtcdMember, Replication, Server};
use super::{ETCD_PORT, PATRONI_PORT, config_path};

const CONNECT_LIMIT: Duration = Duration::from_secs(2);
const REQUEST_LIMIT: Duration = Duration::from_secs(10);

pub(super) struct Api {
    client: Client,
    /// The machines to ask, in this order.
    machines: Vec<IpAddr>,
}

/// Returns a client that trusts only `ca`. `certificate` is a file with a certificate and its key.
pub(super) fn client(ca: &Path, certificate: Option<&Path>) -> anyhow::Result<Client> {
    let read =
        |path: &Path| std::fs::read(path).with_context(|| format!("reading {}", path.display()));
    let mut client = Client::builder()
        .no_proxy()
        .http1_only()
        .connect_timeout(CONNECT_LIMIT)
        .timeout(REQUEST_LIMIT)
        .tls_certs_only(Certificate::from_pem_bundle(&read(ca)?)?);
    if let Some(certificate) = certificate {
        client = client.identity(Identity::from_pem(&read(certificate)?)?);
    }
    Ok(client.build()?)
}

impl Api {
    pub(super) fn new(machines: &[IpAddr]) -> anyhow::Result<Self> {
        Ok(Self {
            client: client(&config_path(CA_FILE), Some(&config_path(SERVER_FILE)))?,
            machines: machines.to_vec(),
        })
    }

    async fn send(
        &self,
        at: SocketAddr,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<String> {
        let mut request = self.client.request(method, format!("https://{at}{path}"));
        if let Some(body) = body {
            request = request.body(body.to_string());
            if at.port() == PATRONI_PORT {
                request = request.basic_auth("hearth", Some(api_password()?));
            }
        }
        let response = request.send().await?;
        let (status, text) = (response.status(), response.text().await?);
        let reason = text.lines().next().unwrap_or_default();
        ensure!(status.is_success(), "{at}{path}: {status}: {reason}");
        Ok(text)
    }

    /// Returns the first successful response of any machine, or the error of the first machine. So
    /// it must be safe to repeat the request.
    async fn call<T: DeserializeOwned>(
        &self,
        port: u16,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<T> {
        let mut first_error = None;
        for address in &self.machines {
            let at = SocketAddr::new(*address, port);
            match self.send(at, method.clone(), path, body).await {
                Ok(text) => return Ok(serde_json::from_str(&text)?),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.unwrap_or_else(|| anyhow!("there is no machine to ask")))
    }

    /// Returns etcd's members, as a majority confirms them.
    pub(super) async fn members(&self) -> anyhow::Result<Vec<EtcdMember>> {
        let (path, body) = ("/v3/cluster/member/list", json!({"linearizable": true}));
        let list = self.call::<MemberList<EtcdMember>>(ETCD_PORT, Method::POST, path, Some(&body));
        Ok(list.await?.members)
    }

    /// Changes etcd's members. The `operation` is `add`, `promote` or `remove`.
    pub(super) async fn change_members(&self, operation: &str, body: Value) -> anyhow::Result<()> {
        let path = format!("/v3/cluster/member/{operation}");
        let changed = self.call::<Value>(ETCD_PORT, Method::POST, &path, Some(&body));
        changed.await.map(drop)
    }

    /// Returns the id of etcd's leader. It is empty during an election.
    pub(super) async fn etcd_leader(&self) -> anyhow::Result<String> {
        let (path, body) = ("/v3/maintenance/status", json!({}));
        let status = self.call::<EtcdStatus>(ETCD_PORT, Method::POST, path, Some(&body));
        Ok(status.await?.leader)
    }

    /// Asks etcd's leader, which has this address, to let the member with the id `to` take over.
    pub(super) async fn move_etcd_leader(&self, address: IpAddr, to: &str) -> anyhow::Result<()> {
        let at = SocketAddr::new(address, ETCD_PORT);
        let (path, body) = (
            "/v3/maintenance/transfer-leadership",
            json!({"targetID": to}),
        );
        self.send(at, Method::POST, path, Some(&body))
            .await
            .map(drop)
    }

    pub(super) async fn servers(&self) -> anyhow::Result<Vec<Server>> {
        let list = self.call::<MemberList<Server>>(PATRONI_PORT, Method::GET, "/cluster", None);
        Ok(list.await.context("Patroni does not respond")?.members)
    }

    pub(super) async fn replication(&self) -> anyhow::Result<Replication> {
        self.call(PATRONI_PORT, Method::GET, "/config", None).await
    }

    pub(super) async fn set_replication(&self, settings: Replication) -> anyhow::Result<()> {
        let body = serde_json::to_value(settings)?;
        let changed = self.call::<Value>(PATRONI_PORT, Method::PATCH, "/config", Some(&body));
        changed.await.map(drop)
    }

    /// Asks the primary, which has this name and address, to let a synchronous standby take over.
    pub(super) async fn switch_over(&self, name: &str, address: IpAddr) -> anyhow::Result<()> {
        let at = SocketAddr::new(address, PATRONI_PORT);
        let body = json!({"leader": name});
        let switched = self.send(at, Method::POST, "/switchover", Some(&body));
        switched.await.map(drop)
    }
}

#[derive(Deserialize)]
struct EtcdStatus {
    #[serde(default)]
    leader: String,
}

#[derive(Deserialize)]
struct MemberList<T> {
    members: Vec<T>,
}
