//! The gateway's clients, state and limits for `services/storage-proxy`.

use std::sync::Arc;

use hearth_aws_client::{Service, Services};
use hearth_aws_protocol::ApiError;
use hearth_core::ids::AccountId;
use hearth_kit::{Caller, Context, Directory, RequestInfo};
use hearth_lambda::errors::too_busy;
use hearth_node::NodeEnv;
use hearth_node::credentials::Vault;
use hearth_node::shutdown::Shutdown;
use hearth_routing::BudgetShare;
use hearth_storage::Storage;
use hearth_storage_proxy::ProxyHost;

use crate::app::App;

fn shutting_down() -> ApiError {
    ApiError::service_unavailable("The gateway is shutting down.")
}

impl ProxyHost for App {
    fn shared(&self) -> Result<Arc<dyn ProxyHost>, ApiError> {
        let app: Arc<Self> = self.me.upgrade().ok_or_else(shutting_down)?;
        Ok(app)
    }

    fn anonymous_context(&self, account: AccountId) -> Result<Context, ApiError> {
        let app = self.me.upgrade().ok_or_else(shutting_down)?;
        let caller = Caller::anonymous(account);
        Ok(crate::platform::context(
            &app,
            &caller,
            RequestInfo::default(),
        ))
    }

    fn check_started(&self) -> Result<(), ApiError> {
        crate::services::check_started(self)
    }

    fn servers(&self) -> &Services {
        &self.lambda.events.services
    }

    fn local_storage(&self, service: Service) -> Option<&Storage> {
        let storage = self.options.storage.local.as_ref();
        storage.filter(|_| self.is_embedded(service))
    }

    fn management_account(&self) -> &AccountId {
        self.auth.root()
    }

    fn directory(&self) -> &Directory {
        &self.iam.directory
    }

    fn vault(&self) -> &Vault {
        &self.iam.vaults.sessions
    }

    fn node_env(&self) -> &NodeEnv {
        &self.node_env
    }

    fn tasks(&self) -> &Shutdown {
        &self.tasks
    }

    fn take_memory(
        &self,
        account: Option<&AccountId>,
        bytes: usize,
    ) -> Result<BudgetShare, ApiError> {
        let all = &self.admission.body_memory;
        let Some(account) = account else {
            return all.take(bytes).ok_or_else(too_busy);
        };
        let own = self.admission.body_memory_shares.for_request(all);
        own.assign(account);
        own.take(bytes).ok_or_else(too_busy)
    }

    fn hold_memory(&self, bytes: usize) -> BudgetShare {
        self.admission.body_memory.hold(bytes)
    }
}
