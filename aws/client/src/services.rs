//! The clients of all services with their endpoints. The operations of each service are in its own
//! file.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use hearth_aws_protocol::ApiError;
use hearth_node::Seams;

use crate::client::{Client, Endpoint};
use crate::error::ServiceError;
use crate::options::{ServicesOptions, ServicesOptionsError};
use crate::own::{Own, OwnCaller, OwnEndpoint};
use crate::refusal;
use crate::remembered::Remembered;
use crate::role::{RoleKey, Sender};
use crate::service::{self, Service};

/// Clients of all services. Each node has one.
#[derive(Debug)]
pub struct Services {
    pub(crate) client: Client,
    /// The URLs of queues by their ARNs.
    pub(crate) queue_urls: Remembered<String>,
    /// The credentials of roles by account, role and function.
    pub(crate) role_keys: Remembered<RoleKey>,
    endpoints: Vec<Endpoint>,
    /// The operator's account. The servers behind the endpoints keep its resources alone.
    owner: String,
    own: OnceLock<Arc<dyn Own>>,
}

impl Services {
    /// Returns clients with these options. `region` is the cluster's, for endpoints that name no
    /// region. `owner` is the operator's account.
    ///
    /// # Errors
    /// The same as of [`ServicesOptions::validate`].
    pub fn new(
        options: &ServicesOptions,
        region: &str,
        owner: &str,
        seams: &Seams,
    ) -> Result<Self, ServicesOptionsError> {
        options.validate()?;
        let endpoints = service::ALL
            .into_iter()
            .filter_map(|service| Endpoint::new(service, &options.of(service), region).transpose());
        Ok(Self {
            client: Client::new(seams),
            queue_urls: Remembered::default(),
            role_keys: Remembered::default(),
            endpoints: endpoints.collect::<Result<_, _>>()?,
            owner: owner.to_owned(),
            own: OnceLock::new(),
        })
    }

    /// Sets the cluster's own services. They answer the requests to services without an endpoint.
    pub fn set_own(&self, own: Arc<dyn Own>) {
        // A node does so once, at its start.
        drop(self.own.set(own));
    }

    /// Whether a service has an endpoint, or is one of the cluster's own.
    pub fn has(&self, service: Service) -> bool {
        self.is_outside(service) || self.own(service).is_some()
    }

    /// Whether an operator configured an endpoint for a service.
    pub fn is_outside(&self, service: Service) -> bool {
        self.endpoint(service).is_ok()
    }

    fn own(&self, service: Service) -> Option<&Arc<dyn Own>> {
        self.own.get().filter(|own| own.has(service.id()))
    }

    /// Returns the endpoint of a service.
    pub(crate) fn endpoint(&self, service: Service) -> Result<&Endpoint, ServiceError> {
        let mut endpoints = self.endpoints.iter();
        endpoints
            .find(|endpoint| endpoint.service == service)
            .ok_or(ServiceError::NotConfigured { service })
    }

    /// Checks that a function of an account may name this queue, topic, bucket, event bus or stream.
    /// If a service gets all requests with one key, it does not see the function's account. The key
    /// and all resources there are the operator's. So only functions of the operator's account may
    /// use the service, with targets of this account. If the service has no endpoint, any target may
    /// be named.
    ///
    /// # Errors
    /// `ForeignFunction` or `Foreign` if the function may not name the target.
    pub fn check_owner(&self, account: &str, arn: &str) -> Result<(), ServiceError> {
        let Some(service) = Service::of(arn) else {
            return Ok(());
        };
        let is_shared = self
            .endpoint(service)
            .is_ok_and(|endpoint| !endpoint.as_role);
        if !is_shared {
            return Ok(());
        }
        if account != self.owner {
            let owner = self.owner.clone();
            return Err(ServiceError::ForeignFunction { service, owner });
        }
        // The ARN of a bucket has no account.
        if [Some(""), Some(account), None].contains(&arn.split(':').nth(4)) {
            return Ok(());
        }
        let arn = arn.to_owned();
        Err(ServiceError::Foreign { service, arn })
    }

    /// Checks that the role of a function may run an action, such as `s3:PutObject`, on a resource.
    ///
    /// # Errors
    /// The role does not exist or lacks the permission, or its policies are not known yet.
    pub async fn authorize(
        &self,
        sender: &Sender<'_>,
        action: &'static str,
        arn: &str,
    ) -> Result<(), ApiError> {
        let starting = || ApiError::service_unavailable("The gateway starts.");
        let own = self.own.get().ok_or_else(starting)?;
        let caller = OwnCaller::new(action.split(':').next().unwrap_or_default(), sender);
        own.authorize(&caller, action, arn).await
    }

    /// Returns the endpoint for one action of a function on the resource `arn`. This is the only way
    /// to an endpoint for a function, and it always involves the function's role. Own services and
    /// servers with `as_role` check the role themselves. For a server that sees only the operator's
    /// key, the gateway checks it here.
    pub(crate) async fn endpoint_as(
        &self,
        service: Service,
        sender: &Sender<'_>,
        (action, arn): (&'static str, &str),
    ) -> Result<Cow<'_, Endpoint>, ServiceError> {
        let endpoint = match (self.endpoint(service), self.own(service)) {
            (Err(_), Some(own)) => {
                let own = OwnEndpoint {
                    services: Arc::clone(own),
                    caller: OwnCaller::new(service.id(), sender),
                };
                return Ok(Cow::Owned(Endpoint::own(service, own)));
            }
            (endpoint, _) => endpoint?,
        };
        if !endpoint.as_role {
            self.check_owner(sender.account, arn)?;
            self.authorize(sender, action, arn).await.map_err(|error| {
                // Readers would take a validation error for one about their position.
                let (status, code) = match error.status().is_server_error() {
                    true => (503, "ServiceUnavailable"),
                    false => (403, "AccessDenied"),
                };
                refusal::refused(service, status, code, error.message())
            })?;
            return Ok(Cow::Borrowed(endpoint));
        }
        let mut endpoint = endpoint.clone();
        endpoint.key = Some(self.key_of(sender).await?);
        Ok(Cow::Owned(endpoint))
    }
}
