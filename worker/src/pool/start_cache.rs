//! Start caches: files that a program of the runtime pack derives from a function's package, so
//! that the function starts sooner (ADR 57). They are trees of the code store, which bounds them.
//!
//! The builder runs in a sandbox without network, credentials or logs. The package can control its
//! output, so the cache's key covers everything that the builder sees. No start waits for a cache.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join3;
use hearth_core::bounded::cache::Cache;
use hearth_core::function::FunctionVersion;
use hearth_core::ids::{Digest, MonotonicMs, VersionKey};
use hearth_core::limits::SANDBOX_PIDS;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha512_256};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use super::Engine;
use super::compile::{CompiledFile, URGENT_REQUESTS, read};
use super::package::{Package, package_mounts, wrapper};
use super::prepared_pool::SandboxBase;
use super::sandbox::Sandbox;
use crate::code::CodeDir;
use crate::runtimes::Pack;
use crate::runtimes::environment::builder_environment;
use crate::runtimes::start_cache::StartCacheConfig;
use crate::sandbox::driver::{ExitStatus, Mount, SandboxSpec, StartedSandbox};

/// The path of the cache in a function's sandbox.
const TARGET: &str = "/var/hearth/cache";

/// The time limit of a builder.
const DEADLINE: Duration = Duration::from_secs(180);

/// The maximum size of one cache.
const BYTES_MAX: u64 = 192 << 20;

/// The CPU share of a builder, which is that of a small function. It may use one idle core. An
/// urgent build has the share of a whole core, or it would complete only after the burst.
const CPU_SHARE_MILLIS: u32 = 100;
const CPU_QUOTA_MILLIS: u32 = 1_000;

/// The maximum number of queued builds. A build that does not fit is requested again by a start.
const WAITING_MAX: usize = 256;

/// The maximum number of remembered builds.
const ATTEMPTS_MAX: usize = 32_768;

/// The minimum time between two builds of a cache that failed or was evicted.
const RETRY_MS: u64 = 600_000;

/// The queued builds. Those that run code take seconds, so they have their own queue.
#[derive(Debug, Default)]
pub(crate) struct StartCacheQueues {
    analyses: BuildQueue,
    training_runs: BuildQueue,
}

#[derive(Debug, Default)]
struct BuildQueue {
    state: Mutex<QueueState>,
    wake: Notify,
}

impl BuildQueue {
    /// Waits until a build is urgent. The running one then either is that build, or delays it.
    async fn wait_until_urgent(&self) {
        while !self.state.lock().is_urgent() {
            self.wake.notified().await;
        }
    }
}

#[derive(Debug, Default)]
struct QueueState {
    waiting: VecDeque<(Digest, VersionKey)>,
    not_before: Cache<Digest, MonotonicMs, ATTEMPTS_MAX>,
    /// The number of requests for each build that is queued or running.
    requests: HashMap<Digest, u32>,
}

impl QueueState {
    fn is_urgent(&self) -> bool {
        self.requests
            .values()
            .any(|count| *count >= URGENT_REQUESTS)
    }

    /// Queues a build, unless it was requested recently. Returns whether it was queued or became
    /// urgent.
    fn request(&mut self, digest: Digest, key: &VersionKey, now: MonotonicMs) -> bool {
        if let Some(count) = self.requests.get_mut(&digest) {
            *count = count.saturating_add(1);
            if *count == URGENT_REQUESTS {
                return true;
            }
        }
        let is_recent = self.not_before.get(&digest).is_some_and(|at| now < at);
        if is_recent || self.waiting.len() >= WAITING_MAX {
            return false;
        }
        self.not_before.insert(digest, now.plus(RETRY_MS));
        self.requests.entry(digest).or_insert(1);
        self.waiting.push_back((digest, key.clone()));
        true
    }
}

#[derive(Debug)]
enum BuildOutcome {
    Built,
    /// The builder found that a cache does not help this function.
    Empty,
    /// The builder was not started.
    Skipped,
}

/// Returns the key of a cache. Packages in the same store are keyed by SHA-256, so another hash
/// function ensures that no upload has the key of a cache.
fn cache_key(pack: &str, runs_code: bool, key: &VersionKey, version: &FunctionVersion) -> Digest {
    let config = &version.config;
    let owner = runs_code.then(|| (key.without_tenant(), version.last_modified));
    let mut hash = Sha512_256::new_with_prefix(format!("{:?}", (pack, &config.handler, owner)));
    for code in std::iter::once(&version.code).chain(&config.layer_contents) {
        hash.update(code.digest.0);
    }
    Digest(hash.finalize().into())
}

impl Engine {
    /// Returns a version's start cache. Requests a build if there is none.
    pub(crate) fn start_cache(
        &self,
        pack: &Arc<Pack>,
        key: &VersionKey,
        version: &FunctionVersion,
    ) -> Option<Arc<CodeDir>> {
        let config = pack
            .start_cache
            .as_ref()
            .filter(|_| key.function.web_function().is_none())
            .filter(|_| self.sources.driver.can_prepare() && !version.config.has_snap_start())?;
        let digest = cache_key(&pack.identity(), config.runs_code, key, version);
        if let Some(cache) = self.sources.code.find(digest) {
            self.prepared_pool.keep_sdk_stem(pack, &version.config);
            return Some(cache);
        }
        let queues = &self.sources.start_caches;
        let queue = if config.runs_code {
            &queues.training_runs
        } else {
            &queues.analyses
        };
        let now = MonotonicMs(self.node_env.clock.monotonic_ms());
        if queue.state.lock().request(digest, key, now) {
            queue.wake.notify_one();
        }
        None
    }

    /// Adds the function's start cache to a sandbox. Returns whether there is one.
    pub(super) fn add_start_cache(
        &self,
        sandbox: &Sandbox,
        base: &SandboxBase,
        spec: &mut SandboxSpec,
    ) -> bool {
        let pool = &sandbox.pool;
        // The builder knows neither a wrapper's arguments nor the code in a developer's directory.
        if wrapper(&base.runtime, &spec.env).is_some()
            || self.sources.development.code_dir(&pool.key).is_some()
        {
            return false;
        }
        let Some(cache) = self.start_cache(&base.pack, &pool.key, &pool.version) else {
            return false;
        };
        if let Some(config) = &base.pack.start_cache
            && !config.replace.is_empty()
        {
            spec.argv = config.replace_args(&spec.argv);
            spec.mounts.push(Mount {
                source: cache.path.clone(),
                target: PathBuf::from(TARGET),
                writable: false,
            });
            sandbox.launched.start_cache.get_or_init(|| cache);
        }
        true
    }

    /// Builds the requested start caches and urgent byte code, for as long as the worker lives.
    pub(crate) async fn build_start_caches(self: Arc<Self>, token: CancellationToken) {
        let queues = &self.sources.start_caches;
        let all = join3(
            Box::pin(self.compile_urgent()),
            self.serve_builds(&queues.analyses),
            self.serve_builds(&queues.training_runs),
        );
        token.run_until_cancelled(all).await;
    }

    async fn serve_builds(&self, queue: &BuildQueue) {
        loop {
            let next = queue.state.lock().waiting.pop_front();
            let Some((digest, key)) = next else {
                queue.wake.notified().await;
                continue;
            };
            let outcome = Box::pin(self.build_start_cache(queue, digest, &key)).await;
            debug!(version = %key, ?outcome, "the build of a start cache is complete");
            queue.state.lock().requests.remove(&digest);
            let not_before = &queue.state.lock().not_before;
            match outcome {
                Ok(BuildOutcome::Empty) => not_before.insert(digest, MonotonicMs(u64::MAX)),
                Ok(BuildOutcome::Skipped) => {
                    not_before.remove(&digest);
                }
                Ok(BuildOutcome::Built) => {}
                Err(error) => info!(version = %key, %error, "a start cache could not be built"),
            }
        }
    }

    async fn build_start_cache(
        &self,
        queue: &BuildQueue,
        digest: Digest,
        key: &VersionKey,
    ) -> io::Result<BuildOutcome> {
        let sources = &self.sources;
        let Some(runnable) = sources
            .catalog
            .find(key)
            .filter(|found| found.is_native() && !self.is_draining())
        else {
            return Ok(BuildOutcome::Skipped);
        };
        let version = &runnable.version;
        let runtime = version.config.effective_runtime().unwrap_or_default();
        let pack = sources.runtimes.pack(runtime).map_err(io::Error::other)?;
        let is_current = |config: &&StartCacheConfig| {
            cache_key(&pack.identity(), config.runs_code, key, version) == digest
        };
        let Some(config) = pack.start_cache.as_ref().filter(is_current) else {
            return Ok(BuildOutcome::Skipped);
        };
        let package = Package::ensure(&sources.code, &key.account, version)
            .await
            .map_err(io::Error::other)?;
        let Package::Archive { code, layers } = &package else {
            return Ok(BuildOutcome::Empty);
        };
        let manifest = &pack.manifest;
        let handler = version.config.handler.as_deref().unwrap_or_default();
        let argv = [
            config.argv.clone(),
            manifest.fill(handler, "", config.memory_mib / 2),
        ];
        let mounts = package_mounts(code, layers.as_deref(), &manifest.code_target);
        let mut spec = self.tool_spec(&pack, argv.concat(), mounts);
        spec.memory_mib = config.memory_mib;
        spec.pids_max = SANDBOX_PIDS;
        if config.runs_code {
            spec.cwd.clone_from(&manifest.code_target);
            spec.env = builder_environment(manifest, key, &version.config, &self.settings.region);
            if version.config.sealed_environment.is_some()
                || wrapper(runtime, &spec.env).is_some()
                || self.shared.memory.free_mib() < u64::from(config.memory_mib)
            {
                return Ok(BuildOutcome::Skipped);
            }
        }
        spec.env.push(("_HANDLER".to_owned(), handler.to_owned()));
        let files = self.run_builder(queue, spec).await?;
        if files.is_empty() {
            return Ok(BuildOutcome::Empty);
        }
        sources
            .code
            .insert_files(digest, files)
            .await
            .map_err(io::Error::other)?;
        self.prepared_pool.keep_sdk_stem(&pack, &version.config);
        Ok(BuildOutcome::Built)
    }

    /// Returns the files of a builder that has succeeded.
    async fn run_builder(
        &self,
        queue: &BuildQueue,
        spec: SandboxSpec,
    ) -> io::Result<Vec<CompiledFile>> {
        // The listeners are dropped, so that all connections fail at once.
        let StartedSandbox {
            output, control, ..
        } = self
            .sources
            .driver
            .start(spec)
            .await
            .map_err(io::Error::other)?;
        control.set_cpu(CPU_SHARE_MILLIS, CPU_QUOTA_MILLIS)?;
        let run = async {
            let mut files = Vec::new();
            read(output, BYTES_MAX, &mut files).await?;
            match control.wait().await.status {
                ExitStatus::Exited(0) => Ok(files),
                status => Err(io::Error::other(format!("the builder failed: {status:?}"))),
            }
        };
        let prioritize = async {
            queue.wait_until_urgent().await;
            control.set_cpu(CPU_QUOTA_MILLIS, CPU_QUOTA_MILLIS)
        };
        let files = tokio::select! {
            files = tokio::time::timeout(DEADLINE, run) => files,
            Err(error) = prioritize => Ok(Err(error)),
        };
        control.kill();
        control.wait().await;
        files?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{code_of, version};

    #[test]
    fn only_a_cache_for_which_no_code_ran_is_shared() {
        let (key, own) = version("f", 1);
        let mut foreign = key.clone();
        foreign.account = hearth_core::ids::AccountId::platform();
        for other in [version("g", 1).0, version("f", 2).0, foreign] {
            let is_shared =
                |runs| cache_key("p", runs, &key, &own) == cache_key("p", runs, &other, &own);
            assert!(is_shared(false) && !is_shared(true), "{other}");
        }
    }

    #[test]
    fn each_input_of_the_builder_changes_the_key() {
        let (key, own) = version("f", 1);
        let digest = cache_key("p", false, &key, &own);
        assert_ne!(cache_key("q", false, &key, &own), digest);
        let changes: [fn(&mut FunctionVersion); 3] = [
            |version| version.code = code_of(b"other"),
            |version| version.config.layer_contents.push(code_of(b"other")),
            |version| version.config.handler = Some("other.handler".to_owned()),
        ];
        for change in changes {
            let mut other = FunctionVersion::clone(&own);
            change(&mut other);
            assert_ne!(cache_key("p", false, &key, &other), digest);
        }
    }

    #[test]
    fn repeated_requests_make_one_build_urgent() {
        let (key, version) = version("f", 1);
        let mut state = QueueState::default();
        for count in 1..=URGENT_REQUESTS {
            assert!(!state.is_urgent());
            let wakes = state.request(version.code.digest, &key, MonotonicMs(0));
            assert_eq!(wakes, count == 1 || count == URGENT_REQUESTS);
        }
        assert!(state.is_urgent() && state.waiting.len() == 1);
    }

    #[test]
    fn builds_are_limited_in_rate_and_number() {
        let (key, _) = version("f", 1);
        let mut state = QueueState::default();
        let mut request = |number: usize, ms| {
            state.request(code_of(&number.to_be_bytes()).digest, &key, MonotonicMs(ms))
        };
        assert!(request(0, 0) && !request(0, RETRY_MS - 1) && request(0, RETRY_MS));
        assert!((2..WAITING_MAX).all(|number| request(number, 0)));
        assert!(!request(1, 0));
    }
}
