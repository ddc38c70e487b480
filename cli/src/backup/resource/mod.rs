//! `hearth restore --table` and `--bucket`: copies one resource out of a backup into a running cluster.
//! It uses only AWS's APIs, so the caller's permissions, quotas and keys apply.

mod bucket;
mod table;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use hearth_aws_client::error_message;
use http::{HeaderMap, Method, StatusCode};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::VerifiedBackup;
use crate::aws_client::AwsClient;
use crate::cli::ResourceArgs;
use crate::connection::Trust;
use hearth_controller::backup::BackupSource;

/// The tag of a table or a bucket that this command is filling. A later run may replace only these.
const TAG: &str = "hearth:unfinished-restore";
/// The requests that run at a time.
const REQUESTS_MAX: usize = 8;
/// The attempts of a request and the pause between them, which together outlast a failover.
const ATTEMPTS_MAX: u32 = 30;
const RETRY_PAUSE: Duration = Duration::from_secs(2);
const LOG_INTERVAL_MS: u64 = 2_000;

pub(super) async fn restore(location: &Path, args: ResourceArgs) -> anyhow::Result<()> {
    if BackupSource::is_url(location) {
        bail!(
            "AWS's variables must name the cluster for this command: first run `hearth backup export {} hearth.tar` with \
             those of the bucket, and then restore from that file",
            location.display()
        );
    }
    let client = AwsClient::as_root(args.gateway.clone(), &Trust::configured()?).await?;
    let client = Client(Arc::new(client.in_cluster_region()));
    let backup = VerifiedBackup::open(location).await?;
    let target = args.target.clone().context("--as is needed")?;
    match (args.table.clone(), args.bucket.clone()) {
        (Some(name), _) => {
            Box::pin(table::restore(client, &backup, args.account, name, target)).await
        }
        (_, Some(name)) => {
            Box::pin(bucket::restore(client, &backup, args.secrets, name, target)).await
        }
        (None, None) => bail!("--table or --bucket is needed"),
    }
}

/// A complete response.
struct Response {
    status: StatusCode,
    headers: HeaderMap,
    body: String,
}

impl Response {
    fn check(self, action: &str) -> anyhow::Result<Self> {
        if !self.status.is_success() {
            bail!(
                "{action}: {} (status {})",
                error_message(self.body.as_bytes()),
                self.status.as_u16()
            );
        }
        Ok(self)
    }
}

/// A client that repeats requests while the cluster is unavailable.
#[derive(Clone)]
struct Client(Arc<AwsClient>);

impl Client {
    async fn send(
        &self,
        service: &str,
        method: Method,
        path: &str,
        headers: HeaderMap,
        body: Bytes,
    ) -> anyhow::Result<Response> {
        let mut attempts = 1;
        loop {
            let attempt = async {
                let sent =
                    self.0
                        .send_to(service, method.clone(), path, headers.clone(), body.clone());
                let response = Box::pin(sent).await?;
                let headers = response.headers().clone();
                let (status, body) = crate::aws_client::read(response).await?;
                anyhow::Ok(Response {
                    status,
                    headers,
                    body,
                })
            };
            let is_final = |one: &Response| !matches!(one.status.as_u16(), 429 | 500 | 502..=504);
            let outcome = attempt.await;
            if attempts == ATTEMPTS_MAX || outcome.as_ref().is_ok_and(is_final) {
                return outcome;
            }
            attempts += 1;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// The requests that a blocking thread has started.
struct Uploads {
    client: Client,
    runtime: Handle,
    running: JoinSet<anyhow::Result<()>>,
    /// The plural of what is counted.
    unit: &'static str,
    count: u64,
    reported_ms: u64,
}

impl Uploads {
    fn new(client: Client, unit: &'static str) -> Self {
        Self {
            reported_ms: client.0.node_env.clock.monotonic_ms(),
            client,
            runtime: Handle::current(),
            running: JoinSet::new(),
            unit,
            count: 0,
        }
    }

    fn wait<T>(&self, work: impl Future<Output = anyhow::Result<T>>) -> io::Result<T> {
        self.runtime.block_on(work).map_err(io::Error::other)
    }

    /// Waits until at most `count` requests are running.
    fn drain(&mut self, count: usize) -> io::Result<()> {
        while self.running.len() > count {
            let done = self
                .runtime
                .block_on(self.running.join_next())
                .transpose()?;
            done.transpose().map_err(io::Error::other)?;
        }
        Ok(())
    }

    fn start(
        &mut self,
        request: impl Future<Output = anyhow::Result<()>> + Send + 'static,
    ) -> io::Result<()> {
        self.drain(REQUESTS_MAX - 1)?;
        self.running.spawn_on(request, &self.runtime);
        Ok(())
    }

    /// Counts an item or an object, and reports the progress from time to time.
    fn count(&mut self) {
        self.count += 1;
        let now_ms = self.client.0.node_env.clock.monotonic_ms();
        if now_ms >= self.reported_ms + LOG_INTERVAL_MS {
            self.reported_ms = now_ms;
            eprintln!("copied {} {}", self.count, self.unit);
        }
    }
}
