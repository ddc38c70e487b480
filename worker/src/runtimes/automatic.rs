//! Installs runtimes without a command on the worker: from packages on first use, and from the
//! archives that an operator has distributed to the cluster. Both run `hearth runtime` as a child
//! process, which leaves a complete pack or none.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hearth_core::architecture::NATIVE;
use hearth_core::function::CodeRef;
use hearth_core::isolation::GVISOR;
use hearth_core::runtime::RuntimeArchive;
use hearth_node::development::Notices;
use hearth_node::grpc::with_deadline;
use hearth_node::{NodeEnv, subcommand};
use hearth_proto::internal::v1 as pb;
use parking_lot::Mutex;
use pb::catalog_client::CatalogClient;
use tracing::{info, warn};

use super::{MANIFEST, is_valid_name, recipe};
use crate::code::PackageSource;
use crate::controllers::Controllers;
use crate::options::Options;

/// The time limit of one installation. Most take a few minutes.
const INSTALL_LIMIT: Duration = Duration::from_secs(45 * 60);
/// The time between two requests for the cluster's archives.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The time after which an archive that could not be installed is tried again.
const ARCHIVE_RETRY_MS: u64 = 60_000;
const DEADLINE: Duration = Duration::from_secs(2);
/// The file in a pack that has the id of the archive that the pack came from.
const ARCHIVE_ID_FILE: &str = "archive-id";

/// A failed installation.
#[derive(Clone, Debug)]
struct Failure {
    message: String,
    at_ms: u64,
}

/// The worker's own installer of runtimes.
#[derive(Debug)]
pub(crate) struct AutomaticInstaller {
    runtimes_dir: PathBuf,
    data_dir: PathBuf,
    /// The runtimes that are built on first use.
    on_demand: Vec<String>,
    /// Whether the operator provides gVisor, so that its pack is not needed.
    has_own_gvisor: bool,
    notices: Notices,
    node_env: NodeEnv,
    source: Arc<dyn PackageSource>,
    /// The last failure of each runtime. The lock is held during a build.
    builds: tokio::sync::Mutex<BTreeMap<String, Failure>>,
    /// The result for each of the cluster's archives, by id.
    archives: Mutex<BTreeMap<String, Option<Failure>>>,
}

impl AutomaticInstaller {
    pub(crate) fn new(
        options: &Options,
        node_env: NodeEnv,
        source: Arc<dyn PackageSource>,
    ) -> Self {
        Self {
            runtimes_dir: options.runtimes_dir.clone(),
            data_dir: options.data_dir.clone(),
            on_demand: if options.install_runtimes {
                recipe::known()
            } else {
                Vec::new()
            },
            has_own_gvisor: options.oci.contains_key(GVISOR),
            notices: Notices::new(options.development_dir.as_deref()),
            node_env,
            source,
            builds: tokio::sync::Mutex::default(),
            archives: Mutex::default(),
        }
    }

    /// Returns the report for the leader, given the runtimes that are installed.
    pub(crate) fn report(&self, mut names: Vec<String>) -> pb::Runtimes {
        names.extend_from_slice(&self.on_demand);
        names.sort();
        names.dedup();
        let archives = self.archives.lock();
        let archives = archives.iter().map(|(id, failure)| pb::ArchiveStatus {
            id: id.clone(),
            error: failure
                .as_ref()
                .map(|failure| failure.message.clone())
                .unwrap_or_default(),
        });
        pb::Runtimes {
            names,
            archives: archives.collect(),
        }
    }

    /// Whether this worker builds the runtime on first use.
    pub(crate) fn can_build(&self, name: &str) -> bool {
        let is_tool = name == recipe::CRIU || (name == GVISOR && !self.has_own_gvisor);
        (is_tool && !self.on_demand.is_empty()) || self.on_demand.iter().any(|known| known == name)
    }

    /// Builds a runtime on first use. Does nothing if it is installed, or if this worker does not
    /// build it. Concurrent calls share one build and its result.
    ///
    /// # Errors
    /// The message for the function's owner.
    pub(crate) async fn ensure(&self, name: &str) -> Result<(), String> {
        let is_installed = || self.runtimes_dir.join(name).join(MANIFEST).is_file();
        if !self.can_build(name) || is_installed() {
            return Ok(());
        }
        let since_ms = self.node_env.clock.monotonic_ms();
        let mut failures = self.builds.lock().await;
        if is_installed() {
            return Ok(());
        }
        if let Some(failure) = failures
            .get(name)
            .filter(|failure| failure.at_ms >= since_ms)
        {
            return Err(failure.message.clone());
        }
        self.notices.post(&format!(
            "Installing the runtime {name}. Its functions are Pending until then."
        ));
        let Err(reason) = self.run("install", name.as_ref()).await else {
            self.notices
                .post(&format!("The runtime {name} is installed."));
            return Ok(());
        };
        let message = format!(
            "The runtime {name} could not be installed: {reason}. Deploy again to retry, or use `hearth runtime import`."
        );
        self.notices.post(&message);
        failures.insert(name.to_owned(), self.failure(message.clone()));
        Err(message)
    }

    fn age_ms(&self, failure: &Failure) -> u64 {
        self.node_env
            .clock
            .monotonic_ms()
            .saturating_sub(failure.at_ms)
    }

    fn failure(&self, message: String) -> Failure {
        Failure {
            message,
            at_ms: self.node_env.clock.monotonic_ms(),
        }
    }

    async fn run(&self, command: &str, subject: &Path) -> Result<(), String> {
        let absolute = |path: &Path| std::path::absolute(path).map_err(|error| error.to_string());
        let runtimes_dir = absolute(&self.runtimes_dir)?;
        // The subject of `install` is a runtime's name.
        let subject = match command {
            "install" => subject.to_owned(),
            _ => absolute(subject)?,
        };
        let arguments = [
            "runtime".as_ref(),
            command.as_ref(),
            subject.as_os_str(),
            "--runtimes-dir".as_ref(),
            runtimes_dir.as_os_str(),
        ];
        subcommand::run(&arguments, INSTALL_LIMIT, |line| {
            self.notices.post(&format!("  {line}"))
        })
        .await
    }

    /// Installs the cluster's archives, and each later one. Never returns.
    pub(crate) async fn follow_archives(&self, controllers: &Controllers) {
        loop {
            if let Some(archives) = self.list_archives(controllers).await {
                self.install_archives(&archives).await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn list_archives(&self, controllers: &Controllers) -> Option<Vec<RuntimeArchive>> {
        let addr = controllers
            .in_random_order(&self.node_env)
            .into_iter()
            .next()?;
        let channel = controllers.channel(&addr);
        let channel = channel
            .inspect_err(|error| info!(%error, "cannot list the runtime archives"))
            .ok()?;
        let mut client = CatalogClient::new(channel);
        let request = client.runtime_archives(pb::RuntimeArchivesRequest {});
        let reply = with_deadline(request, DEADLINE)
            .await
            .inspect_err(|status| info!(%status, "cannot list the runtime archives"))
            .ok()?;
        let archives = reply.into_inner().archives.into_iter().filter_map(|json| {
            serde_json::from_slice::<RuntimeArchive>(&json)
                .inspect_err(|error| warn!(%error, "skipping an unreadable runtime archive"))
                .ok()
        });
        Some(
            archives
                .filter(|one| one.architecture == NATIVE && is_valid_name(&one.runtime))
                .collect(),
        )
    }

    async fn install_archives(&self, archives: &[RuntimeArchive]) {
        let results = || self.archives.lock();
        results().retain(|id, _| archives.iter().any(|archive| archive.id == *id));
        for archive in archives {
            let failure = results().get(&archive.id).cloned().flatten();
            if failure.is_some_and(|failure| self.age_ms(&failure) < ARCHIVE_RETRY_MS) {
                continue;
            }
            let failure = self.install_archive(archive).await.err();
            if let Some(reason) = &failure {
                self.notices.post(&format!(
                    "The runtime {} could not be installed: {reason}",
                    archive.runtime
                ));
            }
            results().insert(
                archive.id.clone(),
                failure.map(|message| self.failure(message)),
            );
        }
    }

    async fn install_archive(&self, archive: &RuntimeArchive) -> Result<(), String> {
        let marker = self
            .runtimes_dir
            .join(&archive.runtime)
            .join(ARCHIVE_ID_FILE);
        let is_installed = async || {
            tokio::fs::read_to_string(&marker)
                .await
                .is_ok_and(|id| id == archive.id)
        };
        if is_installed().await {
            return Ok(());
        }
        let (file, part) = (
            self.data_dir.join("runtime.download"),
            self.data_dir.join("runtime.part"),
        );
        let installed = async {
            self.download(archive, &file, &part)
                .await
                .map_err(|error| format!("its download failed: {error}"))?;
            // Another worker with the same directory may have installed it meanwhile.
            if !is_installed().await {
                self.run("import", &file).await?;
                tokio::fs::write(&marker, &archive.id)
                    .await
                    .map_err(|error| error.to_string())?;
            }
            Ok(())
        };
        let installed = installed.await;
        for path in [file, part] {
            // Harmless: The next download overwrites a file that remains.
            let _ = tokio::fs::remove_file(path).await;
        }
        installed
    }

    async fn download(&self, archive: &RuntimeArchive, file: &Path, part: &Path) -> io::Result<()> {
        let mut whole = tokio::fs::File::create(file).await?;
        for blob in &archive.parts {
            let code = CodeRef::archive(blob.digest, blob.size_bytes);
            self.source
                .fetch(&code, part)
                .await
                .map_err(io::Error::other)?;
            tokio::io::copy(&mut tokio::fs::File::open(part).await?, &mut whole).await?;
        }
        Ok(())
    }
}
