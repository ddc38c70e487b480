//! The cluster's own ports, which no request for a tenant may reach: those in the gateway's options,
//! and those of the nodes that the controllers know.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use hearth_core::control::{ControlReply, ControlRequest};
use reqwest::Url;
use tokio::time::timeout;
use tracing::info;

use super::OutboundClient;
use super::filter::is_public;
use crate::app::App;

const REFRESH_EVERY: Duration = Duration::from_secs(30);
/// The timeout for the controllers, and for resolving one name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
const LOOKUPS_AT_A_TIME: usize = 32;
/// The default admin ports of all roles. Nodes do not report theirs.
const ADMIN_PORTS: [u16; 4] = [7480, 7680, 9101, 9121];

/// Finds the cluster's own ports, and keeps the filter up to date until the gateway stops. This
/// starts only with the first outbound request, because most gateways send none.
pub(super) async fn watch(app: Arc<App>) {
    let mut nodes = Vec::new();
    refresh(&app, &mut nodes).await;
    let tasks = app.tasks.clone();
    let work = async move {
        loop {
            tokio::time::sleep(REFRESH_EVERY).await;
            refresh(&app, &mut nodes).await;
        }
    };
    let work = tasks.token().run_until_cancelled_owned(work);
    tasks.spawn("ports of nodes", work.map(drop));
}

/// Updates the filter. `nodes` keeps the last known nodes while no controller responds.
async fn refresh(app: &App, nodes: &mut Vec<String>) {
    let status = app.controllers.execute(&ControlRequest::ClusterStatus);
    match timeout(LOOKUP_TIMEOUT, status).await {
        Ok(Ok(ControlReply::Cluster(cluster))) => {
            *nodes = cluster.nodes.into_iter().map(|node| node.addr).collect();
        }
        Ok(Ok(_)) => info!("the outbound filter got an unexpected response from a controller"),
        Ok(Err(error)) => info!(%error, "the outbound filter keeps its last list of nodes"),
        Err(error) => info!(%error, "the outbound filter keeps its last list of nodes"),
    }
    let (options, web) = (&app.options, OutboundClient::from_app(app));
    let mut internal = resolve(options.outbound_denied.clone()).await;
    let storage = [options.storage.address.clone()];
    for node in resolve([&nodes[..], &options.controllers, &storage].concat()).await {
        let ports = [node.port(), options.admin_listen.port()];
        let ports = ports.into_iter().chain(ADMIN_PORTS);
        internal.extend(ports.map(|port| SocketAddr::new(node.ip(), port)));
    }
    let endpoints = &options.endpoints;
    let urls = [
        &endpoints.dynamodb.url,
        &endpoints.events.url,
        &endpoints.kinesis.url,
        &endpoints.s3.url,
        &endpoints.sns.url,
        &endpoints.sqs.url,
        &endpoints.sts.url,
    ];
    let servers = urls.into_iter().filter_map(|url| {
        let url = Url::parse(url).ok()?;
        Some(format!(
            "{}:{}",
            url.host_str()?,
            url.port_or_known_default()?
        ))
    });
    // Block only servers at private addresses. A public endpoint, such as one of AWS, is reachable
    // by everyone anyway.
    let servers = resolve(servers.collect()).await.into_iter();
    internal.extend(servers.filter(|server| !is_public(server.ip())));
    web.set_internal(internal);
}

/// Returns the addresses of `host:port` names. A name that does not resolve has none.
pub(super) async fn resolve(names: Vec<String>) -> Vec<SocketAddr> {
    let lookups = futures::stream::iter(names).map(|name| async move {
        let error = match timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(name.clone())).await {
            Ok(Ok(found)) => return found.collect::<Vec<_>>(),
            Ok(Err(error)) => error,
            Err(elapsed) => elapsed.into(),
        };
        // An option that is not set is empty.
        if !name.is_empty() {
            info!(name, %error, "the outbound filter cannot resolve a host name");
        }
        Vec::new()
    });
    lookups.buffer_unordered(LOOKUPS_AT_A_TIME).concat().await
}
