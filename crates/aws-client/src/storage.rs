//! The ways to Hearth's own storage, which has S3, DynamoDB and Kinesis unless they have an endpoint.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use http::{Request, Response};
use reqwest::Body;

use crate::client::Endpoint;
use crate::hold::HoldingClient;
use crate::{Service, Services, StorageNodeClient, earlier_node};

const SERVICES: [Service; 3] = [Service::S3, Service::DynamoDb, Service::Kinesis];

/// A service of the storage in this process.
#[async_trait]
pub trait LocalStorage: Debug + Send + Sync {
    /// Serves an authorized request. It needs no signature.
    async fn call(&self, request: Request<Body>) -> Response<Body>;
}

#[derive(Clone, Debug)]
pub(crate) enum StorageTransport {
    Local(Arc<dyn LocalStorage>),
    Node(Arc<HoldingClient>),
}

/// The extension of an authorized request on DynamoDB's items, whose body is the client's own. Only
/// a storage node of this build gets it: otherwise the error is [`ServiceError::EarlierNode`].
///
/// [`ServiceError::EarlierNode`]: crate::ServiceError::EarlierNode
#[derive(Clone, Copy, Debug)]
pub struct ItemsRequest;

impl Services {
    /// Passes the requests for a service to `storage`, unless the service has an endpoint.
    pub fn use_local_storage(&mut self, service: Service, storage: Arc<dyn LocalStorage>) {
        self.use_storage(service, StorageTransport::Local(storage));
    }

    /// Sends the requests for the storage services without an endpoint to `node`, and holds them
    /// while it is down.
    pub fn use_storage_node(&mut self, node: StorageNodeClient) {
        let node = Arc::new(HoldingClient::new(node, self.client.clock.clone()));
        for service in SERVICES {
            self.use_storage(service, StorageTransport::Node(Arc::clone(&node)));
        }
    }

    fn use_storage(&mut self, service: Service, transport: StorageTransport) {
        if !self.is_external(service) {
            self.endpoints
                .push(Endpoint::for_storage(service, transport));
        }
    }

    /// Whether Hearth's own storage has a service.
    pub fn is_on_storage(&self, service: Service) -> bool {
        self.endpoint(service).is_ok_and(|endpoint| {
            let key = endpoint.key.as_ref();
            endpoint.storage.is_some()
                || key.is_some_and(|key| key.id == earlier_node::ACCESS_KEY_ID)
        })
    }
}
