//! The sandbox in which a version runs on this worker. The operator sets the minimum, and tags of
//! the function can raise it. AWS's API has no fields for these settings, and every tool forwards
//! tags unchanged.

use hearth_core::function::{Function, FunctionVersion};
use hearth_core::isolation::NATIVE;
use hearth_core::provider::Labels;

use crate::options::Options;

/// The tag that requests a sandbox driver: `gvisor`, or a driver from the `[oci]` table of the
/// worker's configuration.
const SANDBOX_TAG: &str = "hearth:sandbox";

/// The tag that selects the network. `isolated` means loopback only, even if the worker gives other
/// functions more access. `default` means the worker's network.
const NETWORK_TAG: &str = "hearth:network";

/// The isolation of a version's sandboxes. Sandboxes with other settings are replaced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SandboxSettings {
    /// The name of the sandbox driver. `None` means the native driver.
    pub(crate) driver: Option<String>,
    /// Whether the sandbox has no network but the loopback device.
    pub(crate) is_isolated: bool,
}

/// The options that say which functions a worker runs, and how.
#[derive(Debug)]
pub(crate) struct WorkerPolicy {
    labels: Labels,
    /// The name of the weakest allowed driver.
    sandbox: String,
}

impl Default for WorkerPolicy {
    fn default() -> Self {
        Self::new(&Options::default())
    }
}

impl WorkerPolicy {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            labels: options.all_labels(),
            sandbox: options.sandbox.clone(),
        }
    }

    /// Returns the settings of a version's sandboxes, or the reason why this worker must not run
    /// the version.
    pub(super) fn settings(
        &self,
        function: &Function,
        version: &FunctionVersion,
    ) -> Result<SandboxSettings, String> {
        // Gateways check the placement too, but a gateway may not know of a recent change yet.
        let placement = function.placement(version);
        if !placement.selector.selects(&self.labels) {
            return Err(placement.no_workers_message());
        }
        let tag = |name: &str| function.tags.get(name).map(String::as_str);
        let driver = function.isolation.driver(&self.sandbox, tag(SANDBOX_TAG))?;
        let is_isolated = match tag(NETWORK_TAG) {
            None | Some("default") => false,
            Some("isolated") => true,
            Some(other) => {
                return Err(format!(
                    "the tag {NETWORK_TAG} is {other:?}; set it to isolated or default"
                ));
            }
        };
        Ok(SandboxSettings {
            driver: (driver != NATIVE).then(|| driver.to_owned()),
            is_isolated,
        })
    }
}

#[cfg(test)]
mod tests {
    use hearth_core::isolation::{GVISOR, MinimumSandbox, RESERVED_LABEL};

    use super::*;
    use crate::test_support::{ACCOUNT, function, version};

    fn tagged(name: &str, value: &str) -> Function {
        let mut function = function("f", version("f", 1).1);
        function.tags.insert(name.to_owned(), value.to_owned());
        function
    }

    fn settings(policy: &WorkerPolicy, function: &Function) -> Result<SandboxSettings, String> {
        policy.settings(function, &function.latest)
    }

    #[test]
    fn a_tag_lowers_neither_the_workers_nor_the_accounts_minimum() {
        let (mut policy, mut function) = (WorkerPolicy::default(), tagged(SANDBOX_TAG, NATIVE));
        assert_eq!(settings(&policy, &function).unwrap().driver, None);
        function.isolation.sandbox = MinimumSandbox::Gvisor;
        let of_account = settings(&policy, &function).unwrap();
        assert_eq!(of_account.driver.as_deref(), Some(GVISOR));
        function.isolation.sandbox = MinimumSandbox::Native;
        policy.sandbox = GVISOR.to_owned();
        assert_eq!(settings(&policy, &function).unwrap(), of_account);
    }

    #[test]
    fn a_mistyped_network_is_rejected() {
        let policy = WorkerPolicy::default();
        let is_isolated =
            |value: &str| settings(&policy, &tagged(NETWORK_TAG, value)).map(|s| s.is_isolated);
        assert_eq!(is_isolated("isolated"), Ok(true));
        assert_eq!(is_isolated("default"), Ok(false));
        assert!(is_isolated("isolate").unwrap_err().contains("\"isolate\""));
    }

    #[test]
    fn a_reserved_worker_rejects_other_accounts() {
        let (mut policy, function) = (WorkerPolicy::default(), tagged("team", "a"));
        for (account, is_accepted) in [(ACCOUNT, true), ("999999999999", false)] {
            let label = RESERVED_LABEL.to_owned();
            policy.labels.insert(label, account.to_owned());
            assert_eq!(settings(&policy, &function).is_ok(), is_accepted);
        }
    }
}
