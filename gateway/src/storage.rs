//! The storage of S3, DynamoDB and Kinesis: in this process, or on a storage node.

use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use hearth_aws_client::{Body, LocalStorage, Service, Services, StorageNodeClient, StorageTcp};
use hearth_node::config::Secret;
use hearth_node::net::SharedNet;
use hearth_node::tls::{NodeRole, Tls};
use hearth_storage::Storage;
use http::uri::Authority;
use http::{Request, Response};
use serde::{Deserialize, Serialize};

use crate::{Options, OptionsError};

/// The place of the cluster's storage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct StorageOptions {
    /// The `host:port` of a storage node. Empty: the cluster has none.
    pub address: String,
    /// The bearer token of the storage process of `hearth up`, which has no TLS.
    pub token: Secret,
    /// The storage in this process. It is used instead of `address`.
    #[serde(skip)]
    pub local: Option<Storage>,
}

impl StorageOptions {
    pub(crate) fn validate(&self) -> Result<(), OptionsError> {
        let has_port =
            |address: Authority| !address.host().is_empty() && address.port_u16().is_some();
        let is_valid = !self.address.contains('@') && self.address.parse().is_ok_and(has_port);
        if !self.address.is_empty() && !is_valid {
            return Err(OptionsError::Storage(self.address.clone()));
        }
        let is_loopback = |address: SocketAddr| address.ip().is_loopback();
        if !self.token.0.is_empty() && !self.address.parse().is_ok_and(is_loopback) {
            return Err(OptionsError::StorageToken);
        }
        Ok(())
    }
}

#[derive(Debug)]
struct InProcessService(Storage, hearth_storage::Service);

#[async_trait]
impl LocalStorage for InProcessService {
    async fn call(&self, request: Request<Body>) -> Response<Body> {
        let response = self.0.call(self.1, request).await;
        response.map(Body::wrap)
    }
}

/// Makes the storage the server of each of its services that has no endpoint.
pub(crate) fn connect(
    clients: &mut Services,
    options: &Options,
    tls: &Tls,
) -> Result<(), OptionsError> {
    let (storage, region) = (&options.storage, &options.region);
    if let Some(local) = &storage.local {
        for (service, own) in [
            (Service::S3, hearth_storage::Service::S3),
            (Service::DynamoDb, hearth_storage::Service::DynamoDb),
            (Service::Kinesis, hearth_storage::Service::Kinesis),
        ] {
            clients.use_local_storage(service, Arc::new(InProcessService(local.clone(), own)));
        }
    } else if !storage.address.is_empty() {
        let tcp: SharedNet = Arc::new(StorageTcp);
        let scope = format!("{region}:{}", options.account_id);
        let node = if storage.token.0.is_empty() {
            StorageNodeClient::new(tls.net(&tcp, NodeRole::Storage), &storage.address, scope)
        } else {
            let node = StorageNodeClient::new(tcp, &storage.address, scope);
            let node = node.with_token(&storage.token.0);
            node.map_err(|_| OptionsError::StorageToken)?
        };
        clients.use_storage_node(node);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(address: &str) -> StorageOptions {
        let address = address.to_owned();
        StorageOptions {
            address,
            ..StorageOptions::default()
        }
    }

    #[test]
    fn the_address_is_a_host_and_a_port() {
        for valid in ["", "storage:7600", "10.0.0.1:7600", "[::1]:7600"] {
            assert!(at(valid).validate().is_ok(), "{valid}");
        }
        for invalid in [
            "storage",
            ":7600",
            "http://a:7600",
            "a:7600/",
            "u@a:7600",
            "a:76000",
        ] {
            assert!(at(invalid).validate().is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_token_never_leaves_the_machine() {
        for (address, is_valid) in [("127.0.0.1:1", true), ("10.0.0.1:1", false), ("", false)] {
            let token = Secret("token".to_owned());
            let options = StorageOptions {
                token,
                ..at(address)
            };
            assert_eq!(options.validate().is_ok(), is_valid, "{address}");
        }
    }
}
