//! The interface through which the rules use the gateway that runs them.

use std::sync::Arc;

use hearth_aws_client::{Service, Services};
use hearth_aws_protocol::ApiError;
use hearth_core::ids::AccountId;
use hearth_kit::{Context, Directory, Platform};
use hearth_node::NodeEnv;
use hearth_node::credentials::Vault;
use hearth_node::shutdown::Shutdown;
use hearth_routing::BudgetShare;
use hearth_storage::Storage;

/// The gateway's clients, state and limits. Its `parts` must have a `DescriptionCache` and a
/// `TransferSignal`.
pub trait ProxyHost: Platform {
    /// Returns a handle for work that outlives a request.
    fn shared(&self) -> Result<Arc<dyn ProxyHost>, ApiError>;
    /// Returns the context of an anonymous caller in an account.
    fn anonymous_context(&self, account: AccountId) -> Result<Context, ApiError>;
    /// Fails until the mirror is complete.
    fn check_started(&self) -> Result<(), ApiError>;
    /// Returns the HTTP clients of the servers.
    fn servers(&self) -> &Services;
    /// Whether Hearth's own storage has the service, in this process or in another one.
    fn is_embedded(&self, service: Service) -> bool {
        self.servers().is_on_storage(service)
    }
    /// Returns the storage, if it has the service and runs in this process.
    fn local_storage(&self, service: Service) -> Option<&Storage>;
    fn management_account(&self) -> &AccountId;
    fn directory(&self) -> &Directory;
    /// Returns the vault that binds tokens to their streams.
    fn vault(&self) -> &Vault;
    fn node_env(&self) -> &NodeEnv;
    fn tasks(&self) -> &Shutdown;
    /// Reserves memory for a body, within the share of an account if one is given.
    fn take_memory(
        &self,
        account: Option<&AccountId>,
        bytes: usize,
    ) -> Result<BudgetShare, ApiError>;
    /// Counts memory that is in use already, even if that exceeds the budget.
    fn hold_memory(&self, bytes: usize) -> BudgetShare;
}
