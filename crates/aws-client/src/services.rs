//! The clients for all services with their endpoints. The operations of each service are in its own
//! file.

use std::borrow::Cow;

use hearth_core::Arn;
use hearth_core::bounded::cache::Cache;
use hearth_kit::{CallError, Target, TargetMessage};
use hearth_node::NodeEnv;

use crate::client::{Client, Endpoint};
use crate::error::ServiceError;
use crate::error_response;
use crate::options::{ServicesOptions, ServicesOptionsError};
use crate::role::{RoleKey, Sender};
use crate::service::{self, Service};

/// The capacity of each cache. An entry needs a few hundred to a few thousand bytes.
const NAMES_MAX: usize = 1_000;

/// Clients for all services. Each node has one.
#[derive(Debug)]
pub struct Services {
    pub(crate) client: Client,
    /// The URLs of queues by their ARNs.
    pub(crate) queue_urls: Cache<String, String, NAMES_MAX>,
    /// The credentials of roles by account, role and function.
    pub(crate) role_keys: Cache<String, RoleKey, NAMES_MAX>,
    /// The region and account in the ARNs of each storage server, by the service's id.
    pub(crate) arn_scopes: Cache<String, String, NAMES_MAX>,
    pub(crate) endpoints: Vec<Endpoint>,
    /// The operator's account id. It owns all resources on the external endpoints, except for the
    /// buckets, tables and streams of other accounts.
    pub(crate) owner: String,
}

impl Services {
    /// Returns clients with these options. `region` is the cluster's, for endpoints that name no
    /// region. `owner` is the operator's account.
    ///
    /// # Errors
    /// The same as [`ServicesOptions::validate`].
    pub fn new(
        options: &ServicesOptions,
        region: &str,
        owner: &str,
        node_env: &NodeEnv,
    ) -> Result<Self, ServicesOptionsError> {
        options.validate()?;
        let endpoints = service::ALL.into_iter().filter_map(|service| {
            Endpoint::new(service, &options.for_service(service), region).transpose()
        });
        Ok(Self {
            client: Client::new(node_env),
            queue_urls: Cache::default(),
            role_keys: Cache::default(),
            arn_scopes: Cache::default(),
            endpoints: endpoints.collect::<Result<_, _>>()?,
            owner: owner.to_owned(),
        })
    }

    /// Whether a service is available, either at a configured endpoint or as a service of Hearth
    /// itself.
    pub fn has(&self, service: Service) -> bool {
        self.is_external(service)
            || matches!(service, Service::EventBridge | Service::Sns | Service::Sqs)
    }

    /// Whether a service has an endpoint: an external server, or the storage.
    pub fn is_external(&self, service: Service) -> bool {
        self.endpoint(service).is_ok()
    }

    pub(crate) fn endpoint(&self, service: Service) -> Result<&Endpoint, ServiceError> {
        let mut endpoints = self.endpoints.iter();
        endpoints
            .find(|endpoint| endpoint.service == service)
            .ok_or(ServiceError::NotConfigured { service })
    }

    /// Checks that a function of `account` may use this queue, topic, bucket, event bus or stream.
    /// If all requests to the service are signed with the operator's key, the service cannot tell
    /// accounts apart, and all its resources are the operator's. So both the function and the
    /// target must then belong to the operator's account. Gateways keep the buckets,
    /// tables and streams of accounts apart themselves. If the service has no endpoint, any target is
    /// allowed.
    ///
    /// # Errors
    /// `ForeignFunction` or `Foreign` if the function may not use the target.
    pub fn check_owner(&self, account: &str, arn: &str) -> Result<(), ServiceError> {
        let Some(service) = Service::from_arn(arn) else {
            return Ok(());
        };
        let is_shared = self
            .endpoint(service)
            .is_ok_and(|endpoint| !endpoint.as_role);
        if !is_shared {
            return Ok(());
        }
        let has_accounts = matches!(service, Service::S3 | Service::DynamoDb | Service::Kinesis);
        if account != self.owner && !has_accounts {
            let owner = self.owner.clone();
            return Err(ServiceError::ForeignFunction { service, owner });
        }
        if has_accounts || Arn::parts(arn).account == account {
            return Ok(());
        }
        let arn = arn.to_owned();
        Err(ServiceError::Foreign { service, arn })
    }

    /// Sends a message to a queue, a topic or a bus, on an external server or else in the cluster.
    ///
    /// # Errors
    /// See [`ServiceError`].
    pub async fn send(
        &self,
        sender: &Sender<'_>,
        arn: &str,
        message: &TargetMessage<'_>,
    ) -> Result<(), ServiceError> {
        let target = &Target::new(arn);
        match Service::from_arn(arn) {
            Some(service) if self.has(service) && !self.is_external(service) => {
                let send = |cx| target.send(cx, message.clone());
                self.client.call_internal(service, sender, send).await
            }
            Some(Service::Sqs) => self.send_to_queue(sender, arn, message).await,
            Some(Service::Sns) => self.publish(sender, arn, message).await,
            Some(Service::EventBridge) => self.put_event(sender, arn, message).await,
            _ => Err(ServiceError::BadArn {
                arn: arn.to_owned(),
                expected: "a queue, a topic or an event bus",
            }),
        }
    }

    /// Checks that a function's role allows an action on the resource `arn`.
    ///
    /// # Errors
    /// The service has no endpoint, or the role is denied.
    pub async fn authorize(
        &self,
        service: Service,
        sender: &Sender<'_>,
        action: &'static str,
        arn: &str,
    ) -> Result<(), ServiceError> {
        self.endpoint_as(service, sender, action, arn)
            .await
            .map(drop)
    }

    /// Sends a request that needs `action` on `arn` with a function's role, and parses the JSON of
    /// the response.
    ///
    /// # Errors
    /// As for [`Self::authorize`], and the errors of the server.
    pub async fn call_json<T: serde::de::DeserializeOwned>(
        &self,
        service: Service,
        sender: &Sender<'_>,
        action: &'static str,
        arn: &str,
        request: &crate::UnsignedRequest,
    ) -> Result<T, ServiceError> {
        let endpoint = &*self.endpoint_as(service, sender, action, arn).await?;
        self.client
            .call(endpoint, request, |body| endpoint.parse(&body))
            .await
    }

    /// Returns the endpoint through which a function may perform one action on the resource `arn`.
    /// All requests of functions get their endpoint here, so the function's role is always
    /// enforced. With `as_role`, the external server checks the role itself. Otherwise that server
    /// sees only the operator's key, so the role is checked here.
    pub(crate) async fn endpoint_as(
        &self,
        service: Service,
        sender: &Sender<'_>,
        action: &'static str,
        arn: &str,
    ) -> Result<Cow<'_, Endpoint>, ServiceError> {
        let endpoint = self.endpoint(service)?;
        if !endpoint.as_role {
            self.check_owner(sender.account, arn)?;
            let authorized = async {
                let cx = sender.session.as_ref().map_err(CallError::clone)?;
                Ok(cx.platform.authorize_external(cx, action, arn).await?)
            };
            authorized.await.map_err(|failure: CallError| {
                // Report every client error as `AccessDenied`, because stream readers would mistake
                // a validation error for an invalid shard position.
                let (status, code) = match failure.status {
                    500.. => (503, "ServiceUnavailable"),
                    _ => (403, "AccessDenied"),
                };
                error_response::rejected(service, status, code, &failure.message)
            })?;
            let mut endpoint = Cow::Borrowed(endpoint);
            if endpoint.storage.is_some() {
                endpoint.to_mut().account = sender.account.to_owned();
            }
            return Ok(endpoint);
        }
        let mut endpoint = endpoint.clone();
        endpoint.key = Some(self.role_credentials(sender).await?);
        Ok(Cow::Owned(endpoint))
    }
}
