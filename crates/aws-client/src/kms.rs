//! Decrypts keys through a key service, using the KMS JSON protocol.

use hearth_node::NodeEnv;
use http::HeaderValue;
use serde::{Deserialize, Serialize};

use crate::client::{Client, Endpoint, UnsignedRequest};
use crate::error::ServiceError;
use crate::options::{EndpointOptions, ServicesOptionsError};
use crate::service::Service;

const CONTENT_TYPE: &str = "application/x-amz-json-1.1";

/// A client of AWS KMS or a compatible key management service.
#[derive(Debug)]
pub struct Kms {
    client: Client,
    endpoint: Option<Endpoint>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct KmsDecryptRequest<'a> {
    ciphertext_blob: &'a str,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct KmsDecryptResponse {
    plaintext: String,
}

impl Kms {
    /// Returns the key service at this endpoint. `region` is the cluster's. It is used if the
    /// endpoint names no region.
    ///
    /// # Errors
    /// The options are inconsistent.
    pub fn new(
        options: &EndpointOptions,
        region: &str,
        node_env: &NodeEnv,
    ) -> Result<Self, ServicesOptionsError> {
        Ok(Self {
            client: Client::new(node_env),
            endpoint: Endpoint::new(Service::Kms, options, region)?,
        })
    }

    /// Decrypts a ciphertext from the service. Ciphertext and plaintext are base64.
    ///
    /// # Errors
    /// See [`ServiceError`].
    pub async fn decrypt(&self, encrypted: &str) -> Result<String, ServiceError> {
        let service = Service::Kms;
        let endpoint = self.endpoint.as_ref();
        let endpoint = endpoint.ok_or(ServiceError::NotConfigured { service })?;
        let question = KmsDecryptRequest {
            ciphertext_blob: encrypted,
        };
        let question = serde_json::to_vec(&question).expect("a text can be written as JSON");
        let target = HeaderValue::from_static("TrentService.Decrypt");
        let call =
            UnsignedRequest::post(CONTENT_TYPE, question).with_header("x-amz-target", target);
        let understand = |response: Vec<u8>| {
            let response = serde_json::from_slice::<KmsDecryptResponse>(&response);
            // The error must not quote the response, which may contain a secret.
            response.map_err(|_| endpoint.protocol_error("it tells no Plaintext"))
        };
        let response = self.client.call(endpoint, &call, understand).await?;
        Ok(response.plaintext)
    }
}
