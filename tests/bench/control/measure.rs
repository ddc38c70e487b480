//! Runs the steps of the control plane benchmark in order, and takes their measurements.

use std::collections::BTreeMap;
use std::future::Future;
use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, bail};
use futures::StreamExt as _;
use hearth_core::control::{ControlReply, ControlRequest};
use hearth_core::function::State;
use hearth_core::name::FunctionName;
use hearth_node::NodeEnv;
use tokio::sync::mpsc;

use super::client::ControllerClients;
use super::nodes::{BenchProcesses, resident_bytes};
use super::report::{self, CatalogPropagation, LeaderCost, Report, Throughput};
use super::{ClusterScale, cpu};

/// The number of concurrent operations, as from several gateways.
const CONCURRENCY: usize = 256;
/// The number of progress reports for a set of operations.
const PROGRESS: usize = 4;
/// The maximum wait for a state that the bench needs, in milliseconds.
const TIMEOUT_MS: u64 = 600_000;
/// The number of catalog watchers that are timed, in addition to all workers.
const WATCHERS: usize = 24;
/// The number of changes whose propagation to the watchers is timed.
const CHANGES: usize = 50;
/// The time for which the idle leader is measured. It only receives heartbeats from its workers.
const QUIET: Duration = Duration::from_secs(5);

pub(crate) struct Bench {
    pub(crate) nodes: BenchProcesses,
    controllers: ControllerClients,
    scale: ClusterScale,
}

/// Measures the control plane without a gateway, prints the figures and writes them to `out`.
pub(crate) async fn run(scale: ClusterScale, out: &Path) -> anyhow::Result<()> {
    let names = names(scale.functions)?;
    let decided = &names[..names.len() / 2];
    let report = Bench::with(scale, async |bench, dir| {
        bench.control_plane(dir, &names, decided).await
    })
    .await?;
    println!("{}", report::table(&report));
    report::write(&report, out, "control.json")
}

impl Bench {
    /// Runs `measure` on new controllers that have a leader. Their logs are kept if it fails.
    pub(crate) async fn with<T>(
        scale: ClusterScale,
        measure: impl AsyncFnOnce(&mut Self, &Path) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let dir = tempfile::tempdir().context("making a directory")?;
        let nodes = BenchProcesses::start(dir.path(), scale)?;
        let controllers = ControllerClients::new(&nodes.addresses(), &nodes.ready.account_id)?;
        let mut bench = Self {
            nodes,
            controllers,
            scale,
        };
        let measuring = async {
            until("the controllers have a leader", async || {
                let status = bench.controllers.cluster(0).await;
                Ok(status.is_ok_and(|s| s.leader.is_some()))
            })
            .await?;
            measure(&mut bench, dir.path()).await
        };
        let result = Box::pin(measuring).await;
        result.with_context(|| format!("logs are in {}", dir.keep().display()))
    }

    /// Measures everything that does not involve the gateway. A cold-start decision is requested
    /// for each function in `decided`, which gives it a concurrency permit.
    async fn control_plane(
        &mut self,
        dir: &Path,
        names: &[FunctionName],
        decided: &[FunctionName],
    ) -> anyhow::Result<Report> {
        let first_term = self.controllers.cluster(0).await?.term;
        let pid = self.leader().await?;
        let empty = resident_bytes(pid)?;
        log_progress(&format!("starting {} workers", self.scale.workers));
        let begin = now_ms();
        self.nodes.start_fleet(dir, self.scale.workers)?;
        self.all_workers().await?;
        let fleet_ms = now_ms() - begin;
        let with_workers = resident_bytes(pid)?;
        let quiet_cpu = self.idle_cpu_share(pid).await?;

        let create = self.create(names).await?;
        let active = self.all_active(names).await?;
        let with_functions = resident_bytes(pid)?;
        log_progress("reserving concurrency for each");
        let reserve = |name| self.controllers.reserve(name, 1);
        let reserve = self.operations(names.iter().map(reserve).collect()).await?;

        log_progress("cold-start decisions");
        // Look up the leader again, because it may have changed since the last lookup.
        let pid = self.leader().await?;
        let before = cpu::micros(pid)?;
        let decisions = self.decisions(decided).await?;
        let decision_us = cpu::micros(pid)? - before;
        log_progress("changes of the catalog");
        let catalog = self.catalog(&names[0]).await?;

        let leader = LeaderCost {
            changes: self.controllers.cluster(0).await?.term - first_term,
            bytes_per_worker: per(with_workers.saturating_sub(empty), self.scale.workers),
            bytes_per_function: per(
                with_functions.saturating_sub(with_workers),
                names.len() as u64,
            ),
            resident_bytes: resident_bytes(pid)?,
            quiet_cpu_share: quiet_cpu,
            us_per_decision: per(decision_us, decided.len() as u64),
        };
        Ok(Report {
            workers: self.scale.workers,
            functions: names.len(),
            fleet_ms,
            create,
            active_ms: active,
            reserve,
            decisions,
            catalog,
            leader,
            fleet_bytes_per_worker: per(resident_bytes(self.nodes.fleet_pid)?, self.scale.workers),
        })
    }

    /// Starts the workers and the gateway, and creates the functions.
    pub(crate) async fn deploy(
        &mut self,
        dir: &Path,
        names: &[FunctionName],
        reserved: &[FunctionName],
    ) -> anyhow::Result<()> {
        log_progress(&format!("starting {} workers", self.scale.workers));
        self.nodes.start_fleet(dir, self.scale.workers)?;
        self.all_workers().await?;
        self.create(names).await?;
        self.all_active(names).await?;
        let reserve = |name| self.controllers.reserve(name, 1);
        self.operations(reserved.iter().map(reserve).collect())
            .await?;
        log_progress("starting the gateway");
        self.nodes.start_gateway(dir)?;
        self.gateway_is_ready().await
    }

    /// Creates all functions.
    async fn create(&self, names: &[FunctionName]) -> anyhow::Result<Throughput> {
        log_progress(&format!("creating {} functions", names.len()));
        let code = self.controllers.put(package()?).await?;
        let create = |name| self.controllers.create(name, &code);
        self.operations(names.iter().map(create).collect()).await
    }

    /// Returns the process id of the leader.
    async fn leader(&self) -> anyhow::Result<u32> {
        let status = self.controllers.cluster(0).await?;
        let id = status.leader.context("no leader")?;
        let (pid, _) = self
            .nodes
            .controllers
            .get(&id)
            .context("a strange leader")?;
        Ok(*pid)
    }

    async fn all_workers(&self) -> anyhow::Result<()> {
        until("all workers are in session", async || {
            let status = self.controllers.cluster(0).await?;
            let alive = status
                .nodes
                .iter()
                .filter(|n| n.role == "worker" && n.alive);
            Ok(alive.count() as u64 == self.scale.workers)
        })
        .await
    }

    /// Waits until the gateway has a stream to every worker.
    async fn gateway_is_ready(&mut self) -> anyhow::Result<()> {
        let expected = self.scale.workers.to_string();
        until("the gateway hears all workers", async || {
            self.nodes.check_all_running()?;
            let metrics = self
                .nodes
                .gateway_metrics()
                .await
                .unwrap_or_else(|_| String::new());
            let streams = metrics.lines().find_map(|line| {
                let (name, value) = line.split_once(' ')?;
                name.ends_with("worker_streams").then_some(value)
            });
            Ok(streams == Some(expected.as_str()))
        })
        .await
    }

    /// Returns the share of one core that the leader needs for the heartbeats of its workers.
    #[expect(clippy::cast_precision_loss, reason = "a share for reading")]
    async fn idle_cpu_share(&self, pid: u32) -> anyhow::Result<f64> {
        let (before, begin) = (cpu::micros(pid)?, now_ms());
        tokio::time::sleep(QUIET).await;
        let used = cpu::micros(pid)? - before;
        Ok(used as f64 / ((now_ms() - begin) * 1_000) as f64)
    }

    /// Returns the milliseconds until every function can be invoked.
    async fn all_active(&self, names: &[FunctionName]) -> anyhow::Result<u64> {
        let begin = now_ms();
        let last = names.last().context("no function")?;
        until("all functions are active", async || {
            let mut after = None;
            loop {
                let list = ControlRequest::ListFunctions {
                    account: self.controllers.account.clone(),
                    after: after.take(),
                    limit: 1_000,
                };
                let ControlReply::Functions { functions, more } =
                    self.controllers.execute(1, &list).await?
                else {
                    bail!("a list that is none");
                };
                if functions.iter().any(|f| f.state != State::Active) {
                    return Ok(false);
                }
                after = functions.last().map(|f| f.name.clone());
                if !more {
                    return Ok(after.as_ref() == Some(last));
                }
            }
        })
        .await?;
        Ok(now_ms() - begin)
    }

    async fn operations(&self, requests: Vec<ControlRequest>) -> anyhow::Result<Throughput> {
        let controllers = &self.controllers;
        run_concurrently(requests, |turn, request| async move {
            controllers.execute(turn, &request).await.map(drop)
        })
        .await
    }

    async fn decisions(&self, names: &[FunctionName]) -> anyhow::Result<Throughput> {
        let controllers = &self.controllers;
        run_concurrently(names.to_vec(), |turn, name| async move {
            controllers.request_capacity(turn, &name).await
        })
        .await
    }

    /// Measures the time until a change is acknowledged, and until it reaches every watcher.
    async fn catalog(&self, name: &FunctionName) -> anyhow::Result<CatalogPropagation> {
        let (seen, mut arrivals) = mpsc::channel(WATCHERS * CHANGES);
        let ready = Arc::new(AtomicUsize::new(0));
        let mut tasks = tokio::task::JoinSet::new();
        for turn in 0..WATCHERS {
            let stream = self.controllers.watch(turn).await?;
            tasks.spawn(watch(
                stream,
                name.to_string(),
                Arc::clone(&ready),
                seen.clone(),
            ));
        }
        until("the watchers have the full snapshot", async || {
            if let Some(completed) = tasks.try_join_next() {
                completed.context("joining a watcher")??;
                bail!("the stream of a watcher ended");
            }
            Ok(ready.load(Ordering::SeqCst) == WATCHERS)
        })
        .await?;
        let (mut acknowledged, mut everywhere) = (Vec::new(), Vec::new());
        for change in 0..CHANGES {
            let value = format!("change-{change}");
            let tag = ControlRequest::TagFunction {
                account: self.controllers.account.clone(),
                name: name.clone(),
                set: BTreeMap::from([("bench".to_owned(), value.clone())]),
                remove: Vec::new(),
            };
            let begin = now();
            self.controllers.execute(change, &tag).await?;
            acknowledged.push(micros(begin));
            let mut left = WATCHERS;
            while left > 0 {
                let value_seen = tokio::time::timeout(Duration::from_secs(30), arrivals.recv())
                    .await
                    .context("a change that does not arrive")?;
                left -= usize::from(value_seen.as_deref() == Some(value.as_str()));
            }
            everywhere.push(micros(begin));
        }
        tasks.shutdown().await;
        Ok(CatalogPropagation::of(acknowledged, everywhere))
    }
}

/// Reports when the watcher has the full catalog, and then each new tag of the function.
async fn watch(
    mut stream: tonic::Streaming<hearth_proto::internal::v1::CatalogUpdate>,
    name: String,
    ready: Arc<AtomicUsize>,
    seen: mpsc::Sender<String>,
) -> anyhow::Result<()> {
    let mut is_complete = false;
    while let Some(update) = stream.message().await.context("the catalog's stream")? {
        for function in &update.functions {
            let function: hearth_core::function::Function =
                serde_json::from_slice(function).context("reading a function")?;
            if let Some(value) = function.tags.get("bench")
                && function.name.as_str() == name
            {
                seen.send(value.clone())
                    .await
                    .context("the bench is gone")?;
            }
        }
        if update.complete && !is_complete {
            is_complete = true;
            ready.fetch_add(1, Ordering::SeqCst);
        }
    }
    Ok(())
}

fn per(total: u64, count: u64) -> u64 {
    total / count.max(1)
}

/// Runs the work for all items, with a limited number at a time. No item may fail.
async fn run_concurrently<T, F>(
    items: Vec<T>,
    work: impl Fn(usize, T) -> F,
) -> anyhow::Result<Throughput>
where
    F: Future<Output = anyhow::Result<()>>,
{
    let begin = now();
    let (total, mut done) = (items.len(), 0);
    let results: Vec<anyhow::Result<u64>> = futures::stream::iter(items.into_iter().enumerate())
        .map(|(turn, item)| {
            let running = work(turn, item);
            async move {
                let begin = now();
                running.await?;
                Ok(micros(begin))
            }
        })
        .buffer_unordered(CONCURRENCY)
        .inspect(|_| {
            done += 1;
            if done % total.div_ceil(PROGRESS) == 0 {
                let seconds = begin.elapsed().as_secs_f64();
                log_progress(&format!("  {done} of {total} in {seconds:.1} s"));
            }
        })
        .collect()
        .await;
    let latencies = results.into_iter().collect::<anyhow::Result<Vec<u64>>>()?;
    Ok(Throughput::of(latencies, begin.elapsed()))
}

pub(crate) fn names(count: usize) -> anyhow::Result<Vec<FunctionName>> {
    (0..count)
        .map(|n| format!("f{n:06}").parse().context("naming a function"))
        .collect()
}

fn package() -> anyhow::Result<Vec<u8>> {
    let mut archive = zip::ZipWriter::new(std::io::Cursor::new(Vec::new()));
    let options = zip::write::SimpleFileOptions::default().unix_permissions(0o755);
    archive
        .start_file("bootstrap", options)
        .context("writing an archive")?;
    archive
        .write_all(b"played by the driver")
        .context("writing an archive")?;
    Ok(archive.finish().context("writing an archive")?.into_inner())
}

fn log_progress(what: &str) {
    eprintln!("control plane: {what}");
}

#[expect(
    clippy::disallowed_methods,
    reason = "a benchmark measures with microseconds, which the clock seam does not give"
)]
pub(crate) fn now() -> std::time::Instant {
    std::time::Instant::now()
}

pub(crate) fn micros(begin: std::time::Instant) -> u64 {
    u64::try_from(begin.elapsed().as_micros()).unwrap_or(u64::MAX)
}

fn now_ms() -> u64 {
    NodeEnv::system().clock.monotonic_ms()
}

async fn until(
    what: &str,
    mut condition: impl AsyncFnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let begin = now_ms();
    while !condition().await? {
        if now_ms() - begin > TIMEOUT_MS {
            bail!("not in time: {what}");
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}
