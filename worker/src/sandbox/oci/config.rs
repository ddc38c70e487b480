//! The options for an OCI runtime.

use std::path::{Path, PathBuf};

use hearth_core::isolation::GVISOR;
use serde::{Deserialize, Serialize};

/// An OCI runtime, as an operator configures it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OciConfig {
    /// The path of the OCI runtime's executable.
    pub program: PathBuf,
    /// The runtime's global options, before the subcommand.
    #[serde(default)]
    pub args: Vec<String>,
    /// Whether each sandbox gets a user namespace with its own ids. Without one, the runtime's
    /// processes are the host's root. Default true.
    #[serde(default = "yes")]
    pub user_namespace: bool,
    /// How the shim learns the exit status of the sandbox's program. Default
    /// [`ExitSource::Process`].
    #[serde(default)]
    pub exit_status: ExitSource,
}

/// The number of host threads reserved for an OCI runtime's own kernel, which needs them even for
/// an idle program. gVisor was seen to use 45.
const KERNEL_THREADS: u32 = 128;

impl OciConfig {
    /// Returns the configuration of gVisor from its pack. The "host" network of a sandbox is its
    /// own network namespace. The root is read-only, so it needs no overlay.
    #[must_use]
    pub fn gvisor(runtimes_dir: &Path) -> Self {
        let args = ["--platform=systrap", "--network=host", "--overlay2=none"];
        Self {
            program: runtimes_dir.join(GVISOR).join("root/usr/bin/runsc"),
            args: args.map(str::to_owned).into(),
            user_namespace: true,
            exit_status: ExitSource::Run,
        }
    }

    /// Whether every sandbox has Hearth's init, as the root of its user namespace. gVisor cannot
    /// express the seccomp filter in its configuration, and does not protect process 1 from
    /// processes of the same user.
    pub(super) fn has_root_init(&self) -> bool {
        self.exit_status == ExitSource::Run && self.user_namespace
    }

    /// Returns the number of processes and threads that a sandbox needs on the host, so that its
    /// program can have `pids` of its own.
    ///
    /// Where the runtime provides its own kernel, that kernel lives in the sandbox's group too. It
    /// has a host thread for each thread of the program, and dies when it cannot create more.
    pub(super) fn host_pids(&self, pids: u32) -> u32 {
        match self.exit_status {
            ExitSource::Process => pids,
            ExitSource::Run => pids.saturating_mul(2).saturating_add(KERNEL_THREADS),
        }
    }
}

fn yes() -> bool {
    true
}

/// The source of a program's exit status.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ExitSource {
    /// The process in the OCI runtime's pid file is the program itself, so the shim waits for that
    /// process (runc, crun).
    #[default]
    Process,
    /// The process in the pid file is the sandbox's kernel, not the program. The shim uses the
    /// subcommand `run`, which keeps running until the program exits and then exits with its status
    /// (runsc).
    Run,
}
