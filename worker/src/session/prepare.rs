//! The preparation of code before the first invocation, as the leader requests it. The code is
//! fetched and unpacked, and the runtime is checked.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use hearth_core::function::{FunctionVersion, PackageType};
use hearth_core::ids::{Version, VersionKey};
use hearth_node::slots::Slots;
use hearth_proto::convert::version_key;
use hearth_proto::internal::v1 as pb;
use parking_lot::Mutex;
use pb::worker_report::Report;
use tokio::sync::mpsc;
use tracing::{debug, warn};

use super::report;
use crate::code::{CodeError, causes};
use crate::pool::Engine;
use crate::pool::package::{self, IMAGE_LIMIT, Package};
use crate::snapshots::BuildError;

/// The maximum number of code archives prepared concurrently. Container images have a separate
/// limit of the same size. The limits exist because fetching and unpacking need the disk.
const AT_A_TIME: usize = 4;

/// The maximum time for which a container image occupies a preparation slot. Most images have
/// arrived by then. The pull of a slower image continues without a slot, so that it does not delay
/// others.
const IMAGE_SLOT_LIMIT: Duration = Duration::from_secs(60);

/// The maximum number of queued preparation requests. Further requests are dropped, and the leader
/// repeats them.
const WAITING_MAX: usize = 1_000;

/// The maximum wait for the function's document, which arrives separately on the catalog stream.
const DOCUMENT_LIMIT: Duration = Duration::from_secs(10);

/// The reason code and the text of a preparation's success or failure.
type PrepareResult = Result<(String, String), (String, String)>;

/// The tasks that prepare functions' code during one session with the leader.
#[derive(Debug, Clone)]
pub(super) struct PrepareTasks {
    engine: Arc<Engine>,
    reports: mpsc::Sender<pb::WorkerReport>,
    running: Arc<Mutex<HashSet<VersionKey>>>,
    slots: Slots,
    image_slots: Slots,
}

impl PrepareTasks {
    pub(super) fn new(engine: Arc<Engine>, reports: mpsc::Sender<pb::WorkerReport>) -> Self {
        Self {
            engine,
            reports,
            running: Arc::default(),
            slots: Slots::new(AT_A_TIME),
            image_slots: Slots::new(AT_A_TIME),
        }
    }

    /// Starts a preparation, unless it has already started.
    pub(super) fn begin(&self, request: pb::Prepare) {
        let key = match version_key(
            &request.account,
            &request.function,
            &request.version,
            request.generation,
        ) {
            Ok(key) => key,
            Err(error) => return warn!(%error, "a preparation was skipped"),
        };
        {
            let mut running = self.running.lock();
            if running.len() >= WAITING_MAX || !running.insert(key.clone()) {
                return;
            }
        }
        let this = self.clone();
        self.engine.work.tasks.spawn(async move {
            let prepared = this
                .engine
                .work
                .stopping
                .run_until_cancelled(this.prepare(&key));
            let prepared = prepared.await.flatten();
            this.running.lock().remove(&key);
            if let Some(outcome) = prepared {
                this.respond(request, outcome).await;
            }
        });
    }

    async fn respond(&self, request: pb::Prepare, outcome: PrepareResult) {
        let (Ok((reason_code, reason)) | Err((reason_code, reason))) = outcome.clone();
        let prepared = pb::PrepareReply {
            account: request.account,
            function: request.function,
            version: request.version,
            generation: request.generation,
            ok: outcome.is_ok(),
            reason_code,
            reason,
        };
        if self
            .reports
            .send(report(Report::PrepareReply(prepared)))
            .await
            .is_err()
        {
            debug!("the session ended before a preparation");
        }
    }

    /// Prepares a version. Returns `None` when the result is unknown, because no controller sent
    /// the version.
    async fn prepare(&self, key: &VersionKey) -> Option<PrepareResult> {
        let catalog = &self.engine.sources.catalog;
        let runnable = catalog.wait_for(key, DOCUMENT_LIMIT).await?;
        let config = &runnable.version.config;
        let runtime = config.effective_runtime().unwrap_or_default();
        if let Err(reason) = self.engine.sources.installer.ensure(runtime).await {
            return Some(Err(("InvalidRuntime".into(), reason)));
        }
        if let Err(error) = package::check_runtime(&self.engine.sources.runtimes, config) {
            return Some(Err(("InvalidRuntime".into(), error.to_string())));
        }
        let ensured = match config.package_type {
            PackageType::Image => self.image(key, &runnable.version).await,
            PackageType::Zip => {
                let _slot = self.slots.acquire(key.account.as_str()).await;
                Package::ensure(&self.engine.sources.code, &key.account, &runnable.version).await
            }
        };
        // Harmless: An error in `ensured` is returned below. A missing pack was reported above.
        if let Ok(package) = &ensured
            && runnable.is_native()
        {
            self.engine.sources.compiling.enqueue(config, package);
            if let Ok(pack) = self.engine.sources.runtimes.pack(runtime) {
                self.engine.start_cache(&pack, key, &runnable.version);
            }
            self.engine.prepared_pool.wake();
        }
        // The leader requests a published version only for its snapshot.
        if ensured.is_ok() && key.version != Version::Latest {
            return self.snapshot(key).await;
        }
        Some(ensured.map(|_| Default::default()).map_err(|error| {
            let (code, for_good) = error.reason_code();
            let chain: Vec<String> = causes(&*error).map(ToString::to_string).collect();
            warn!(version = %key, for_good, reason = chain.join(": "), "code could not be prepared");
            (code.to_owned(), error.user_message())
        }))
    }

    /// Builds the snapshot of a version. The text of a success is the reason why there is none.
    async fn snapshot(&self, key: &VersionKey) -> Option<PrepareResult> {
        let fallback = match self.engine.ensure_snapshot(key).await {
            Ok(()) => String::new(),
            Err(BuildError::Unsupported(reason)) => reason,
            Err(BuildError::Init(error_type)) => {
                let text = format!(
                    "An error occurred during function initialization: {error_type}. \
                     The function's log has the details."
                );
                return Some(Err(("FunctionError".to_owned(), text)));
            }
            // The leader repeats its request.
            Err(BuildError::Busy) => return None,
        };
        Some(Ok(("SnapStart".to_owned(), fallback)))
    }

    /// Returns the image of a version, or the reason why it is missing.
    async fn image(
        &self,
        key: &VersionKey,
        version: &FunctionVersion,
    ) -> Result<Package, Arc<CodeError>> {
        let slot = self.image_slots.acquire(key.account.as_str()).await;
        let code = &self.engine.sources.code;
        let mut ensuring = std::pin::pin!(Package::ensure(code, &key.account, version));
        // Harmless: After this timeout, the pull continues without its slot.
        if let Ok(ensured) = tokio::time::timeout(IMAGE_SLOT_LIMIT, &mut ensuring).await {
            return ensured;
        }
        drop(slot);
        let ensured = tokio::time::timeout(IMAGE_LIMIT, ensuring).await;
        // Harmless: The timeout is returned as an error.
        ensured.unwrap_or_else(|_| {
            let reason =
                "the pull from its registry timed out. Use a smaller image or a faster registry";
            Err(Arc::new(CodeError::Fetch {
                digest: version.code.digest,
                reason: reason.to_owned(),
            }))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{function, silent_image};
    use crate::worker::tests::lone_worker;

    fn request(key: &VersionKey) -> pb::Prepare {
        pb::Prepare {
            account: key.account.as_str().to_owned(),
            function: key.function.as_str().to_owned(),
            version: key.version.to_string(),
            generation: key.generation,
        }
    }

    #[tokio::test]
    async fn archives_are_prepared_while_registries_are_silent() {
        let (worker, archive, _dir) = lone_worker().await;
        let (reports, mut responses) = mpsc::channel(1);
        let preparing = PrepareTasks::new(Arc::clone(&worker.engine), reports);
        for name in ["a", "b", "c", "d"] {
            let (key, version) = silent_image(name);
            worker.inject_function(&function(name, version));
            preparing.begin(request(&key));
        }
        preparing.begin(request(&archive));
        let response = tokio::time::timeout(Duration::from_secs(20), responses.recv()).await;
        let response = response.expect("an answer in time").unwrap().report;
        let Some(Report::PrepareReply(prepared)) = response else {
            panic!("{response:?}");
        };
        assert!(prepared.ok && prepared.function == "f", "{prepared:?}");
    }

    #[tokio::test]
    async fn a_worker_that_stops_waits_for_no_registry() {
        let (worker, _, _dir) = lone_worker().await;
        let (reports, _responses) = mpsc::channel(1);
        let preparing = PrepareTasks::new(Arc::clone(&worker.engine), reports);
        let (key, version) = silent_image("a");
        worker.inject_function(&function("a", version));
        preparing.begin(request(&key));
        let one = pb::StartSandboxes {
            count: 1,
            ..pb::StartSandboxes::default()
        };
        worker.engine.start(&key, &one).unwrap();
        let engine = Arc::clone(&worker.engine);
        worker.shutdown().await;
        assert!(engine.work.tasks.is_empty());
    }

    #[test]
    fn the_error_for_a_full_disk_names_no_path() {
        let source = std::io::Error::from_raw_os_error(libc::ENOSPC);
        let path = "/var/lib/hearth/code".into();
        let error = CodeError::Disk { path, source };
        assert!(error.to_string().contains("/var/lib"));
        assert_eq!(
            error.user_message(),
            "No space left on device (os error 28)"
        );
    }
}
