//! Applies the sessions of `hearth dev` and `hearth debug`: local code, and a debugger with a relay
//! for its connections. [`hearth_node::development`] has the sessions.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hearth_core::ids::VersionKey;
use hearth_node::development::{
    self, DEBUG_PORT, DEBUG_TOOLS_TARGET, Debugger, Notices, Session, SessionChange,
};
use hearth_node::own_ports::PortMarker;
use hearth_proto::internal::v1::StartSandboxes;
use hearth_proto::internal::v1::start_rejection::Reason;
use parking_lot::RwLock;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::sandbox::Sandbox;
use super::version::VersionPool;
use super::{Engine, StartRejection};
use crate::sandbox::driver::{Mount, SandboxSpec};

/// The memory that a debugged sandbox gets in addition to its function's, in MB.
const DEBUGGER_MEMORY_MIB: u32 = 512;
/// The maximum wait of a debugger's connection for the sandbox to listen.
const ATTACH_LIMIT: Duration = Duration::from_secs(60);
const ATTACH_PAUSE: Duration = Duration::from_millis(100);
/// The maximum number of connections of debuggers to one function.
const CONNECTIONS_MAX: usize = 16;

/// The current sessions.
#[derive(Debug)]
pub(crate) struct Development {
    worker: u64,
    sessions: RwLock<Vec<Session>>,
}

fn is_same_function(one: &VersionKey, other: &VersionKey) -> bool {
    one.account == other.account && one.function == other.function
}

impl Development {
    pub(crate) fn new(worker: u64) -> Self {
        Self {
            worker,
            sessions: RwLock::default(),
        }
    }

    fn find<T>(&self, select: impl Fn(&Session) -> Option<T>) -> Option<T> {
        self.sessions.read().iter().find_map(select)
    }

    /// Returns the directory that replaces a function's code.
    pub(super) fn code_dir(&self, key: &VersionKey) -> Option<PathBuf> {
        self.find(|session| match &session.change {
            SessionChange::Code { dir, .. } if is_same_function(&session.key, key) => {
                Some(dir.clone())
            }
            _ => None,
        })
    }

    /// Returns the debugger of a version.
    pub(super) fn debugger(&self, key: &VersionKey) -> Option<Debugger> {
        self.find(|session| match &session.change {
            SessionChange::Debug(debugger) if session.key == *key => Some(debugger.clone()),
            _ => None,
        })
    }

    /// Returns how many of `count` sandboxes may start. A debugged version has one in the cluster,
    /// so that every invocation reaches the debugger.
    pub(super) fn limit_starts(
        &self,
        pool: &VersionPool,
        count: u32,
    ) -> Result<u32, StartRejection> {
        let (reason, detail) = match self.debugger(&pool.key) {
            None => return Ok(count),
            Some(debugger) if debugger.worker != self.worker => (
                Reason::NotRunnable,
                "it is being debugged on another worker",
            ),
            Some(_) if pool.is_empty() => return Ok(count.min(1)),
            Some(_) => (
                Reason::NoMemory,
                "it is being debugged, so it is limited to one sandbox",
            ),
        };
        Err(StartRejection {
            reason,
            detail: detail.to_owned(),
        })
    }

    /// Changes `spec` to run under the version's debugger. Returns whether there is one.
    pub(super) fn add_debugger(&self, sandbox: &Sandbox, spec: &mut SandboxSpec) -> bool {
        let Some(debugger) = self.debugger(&sandbox.pool.key) else {
            return false;
        };
        sandbox.launched.is_debugged.store(true, Ordering::Relaxed);
        let last = spec.argv.len().saturating_sub(1).max(1);
        spec.argv.splice(last..last, debugger.arguments);
        spec.memory_mib += DEBUGGER_MEMORY_MIB;
        let target = PathBuf::from(DEBUG_TOOLS_TARGET);
        spec.mounts.extend(debugger.tools.map(|source| Mount {
            source,
            target,
            writable: false,
        }));
        true
    }
}

impl Engine {
    /// Applies the sessions in `dir` as they change, until `stop` is cancelled.
    pub(crate) async fn follow_development(self: Arc<Self>, dir: PathBuf, stop: CancellationToken) {
        let notices = Notices::new(Some(&dir));
        let mut relays: Vec<(Session, AbortOnDropHandle<()>)> = Vec::new();
        let on_change = |sessions: &[Session]| {
            let development = &self.sources.development;
            let mut current = development.sessions.write();
            let old = std::mem::replace(&mut *current, sessions.to_vec());
            drop(current);
            let started = || sessions.iter().filter(|session| !old.contains(session));
            for session in old
                .iter()
                .filter(|session| !sessions.contains(session))
                .chain(started())
            {
                let pools = self.all_pools().into_iter();
                pools
                    .filter(|pool| is_same_function(&pool.key, &session.key))
                    .for_each(|pool| pool.outdate());
            }
            relays.retain(|(session, _)| sessions.contains(session));
            for session in started() {
                if let SessionChange::Debug(debugger) = &session.change
                    && debugger.worker == development.worker
                {
                    let relay = Arc::clone(&self).relay(
                        session.key.clone(),
                        debugger.clone(),
                        notices.clone(),
                    );
                    relays.push((session.clone(), AbortOnDropHandle::new(tokio::spawn(relay))));
                }
            }
        };
        development::watch(dir, stop, on_change).await;
    }

    /// Connects debuggers to the sandbox of a version.
    async fn relay(self: Arc<Self>, key: VersionKey, debugger: Debugger, notices: Notices) {
        let _marker = PortMarker::new(debugger.listen.port());
        // The relay of an earlier deployment of the function may not have released the port yet.
        let mut bound = TcpListener::bind(debugger.listen).await;
        if bound.is_err() {
            tokio::time::sleep(ATTACH_PAUSE).await;
            bound = TcpListener::bind(debugger.listen).await;
        }
        let listener = match bound {
            Ok(listener) => listener,
            Err(error) => {
                return notices.post(&format!(
                    "debuggers cannot connect to {}: {error}",
                    debugger.listen
                ));
            }
        };
        let mut connections = JoinSet::new();
        let report = |error: &std::io::Error| {
            notices.post(&format!("debuggers can no longer connect: {error}"));
        };
        while let Ok((client, _)) = listener.accept().await.inspect_err(report) {
            while connections.try_join_next().is_some() {}
            if connections.len() < CONNECTIONS_MAX {
                connections.spawn(Arc::clone(&self).attach(key.clone(), client));
            }
        }
    }

    /// Relays one connection. Starts the sandbox if there is none, so that breakpoints can be set
    /// before the first invocation.
    async fn attach(self: Arc<Self>, key: VersionKey, mut client: TcpStream) {
        let one = StartSandboxes {
            count: 1,
            ..StartSandboxes::default()
        };
        let connecting = async {
            self.sources.catalog.wait_for(&key, ATTACH_LIMIT).await?;
            loop {
                // Harmless: A sandbox may exist already. Otherwise the loop repeats the start.
                let _ = self.start(&key, &one);
                for sandbox in self.find_pool(&key)?.sandboxes() {
                    // Harmless: The runtime may not listen yet, so the loop tries again.
                    if let Some(control) = sandbox.launched.control.get()
                        && let Ok(stream) = control.connect(DEBUG_PORT).await
                    {
                        return Some(stream);
                    }
                }
                tokio::time::sleep(ATTACH_PAUSE).await;
            }
        };
        // Harmless: Each failure closes the connection, which the debugger shows.
        if let Ok(Some(mut runtime)) = tokio::time::timeout(ATTACH_LIMIT, connecting).await {
            let _ = client.set_nodelay(true);
            let _ = tokio::io::copy_bidirectional(&mut client, &mut runtime).await;
        }
    }
}
