//! Signed requests from CLI commands to a gateway's AWS APIs.

use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use hearth_aws_protocol::sigv4::{self, SecretKey, Signer};
use hearth_node::NodeEnv;
use http::header::HOST;
use http::{HeaderMap, Method, Request, StatusCode};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use time::OffsetDateTime;

use crate::connection::{GatewayConnection, Trust};
use crate::credentials::Credentials;
use crate::trial;

/// Timeout for a gateway's response. It is long because a Cost Explorer request makes the gateway
/// query all workers, and an invocation may wait for a sandbox.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The region for which requests to global services are signed.
const REGION: &str = "us-east-1";

/// A client for a gateway's AWS APIs, which signs its requests.
pub(crate) struct AwsClient {
    connection: GatewayConnection,
    access_key_id: String,
    secret: String,
    session_token: Option<String>,
    region: String,
    pub(crate) node_env: NodeEnv,
}

impl AwsClient {
    /// Connects to a gateway with the root user's credentials.
    pub(crate) async fn as_root(gateway: Option<String>, trust: &Trust) -> anyhow::Result<Self> {
        let gateway = trial::choose_gateway(gateway)?;
        let root = trial::root_credentials(&gateway)?;
        let connection = GatewayConnection::open(&gateway, trust).await?;
        Ok(Self::new(connection, root, None))
    }

    pub(crate) fn new(
        connection: GatewayConnection,
        key: Credentials,
        session_token: Option<String>,
    ) -> Self {
        Self {
            connection,
            access_key_id: key.access_key_id,
            secret: key.secret_access_key,
            session_token,
            region: REGION.to_owned(),
            node_env: NodeEnv::system(),
        }
    }

    pub(crate) fn url(&self) -> &str {
        &self.connection.url
    }

    /// Returns the generator of URLs for the user, who may connect otherwise than this client does.
    pub(crate) fn urls(&self) -> hearth_core::names::UrlBuilder<'_> {
        self.connection.info.names.urls(self.url(), &self.region)
    }

    pub(crate) fn region(&self) -> &str {
        &self.region
    }

    /// Signs for the cluster's region, which the requests to regional services need.
    pub(crate) fn in_cluster_region(mut self) -> Self {
        self.region.clone_from(&self.connection.info.region);
        self
    }

    /// Sends a POST, and returns the status and the body of the response.
    pub(crate) async fn post(
        &self,
        service: &str,
        headers: &[(&str, &str)],
        body: String,
    ) -> anyhow::Result<(StatusCode, String)> {
        let mut request = Request::post(format!("{}/", self.connection.origin));
        for (name, value) in headers {
            request = request.header(*name, value.as_bytes());
        }
        read(self.send(service, request.body(body)?).await?).await
    }

    /// Sends a request to Lambda's API, whose responses have an error's code in a header.
    pub(crate) async fn lambda(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> anyhow::Result<reqwest::Response> {
        let request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.connection.origin));
        self.send("lambda", request.body(body)?).await
    }

    /// Sends a request to a path, and returns the status and the body of the response.
    pub(crate) async fn request(
        &self,
        service: &str,
        method: Method,
        path: &str,
        body: String,
    ) -> anyhow::Result<(StatusCode, String)> {
        let request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.connection.origin));
        read(self.send(service, request.body(body)?).await?).await
    }

    /// Sends a request with any headers and body.
    pub(crate) async fn send_to(
        &self,
        service: &str,
        method: Method,
        path: &str,
        headers: HeaderMap,
        body: Bytes,
    ) -> anyhow::Result<reqwest::Response> {
        let uri = format!("{}{path}", self.connection.origin);
        let mut request = Request::builder().method(method).uri(uri).body(body)?;
        *request.headers_mut() = headers;
        self.send(service, request).await
    }

    async fn send(
        &self,
        service: &str,
        request: Request<impl Into<Bytes>>,
    ) -> anyhow::Result<reqwest::Response> {
        let (mut parts, body) = request.map(Into::<Bytes>::into).into_parts();
        parts.headers.insert(HOST, self.connection.host.clone());
        if service == "s3" {
            let digest = hex::encode(Sha256::digest(&body));
            parts.headers.insert(sigv4::CONTENT_SHA256, digest.parse()?);
        }
        let signer = Signer {
            access_key_id: &self.access_key_id,
            secret: &SecretKey::new(self.secret.clone()),
            session_token: self.session_token.as_deref(),
            region: &self.region,
            service,
        };
        let now_s = i64::try_from(self.node_env.clock.unix_ms() / 1_000)?;
        let now = OffsetDateTime::from_unix_timestamp(now_s)?;
        sigv4::sign(&mut parts, &body, signer, now)?;
        let mut request = reqwest::Request::try_from(Request::from_parts(parts, body))?;
        *request.timeout_mut() = Some(TIMEOUT);
        let response = self.connection.http.execute(request).await;
        response.with_context(|| format!("asking {}", self.url()))
    }
}

/// Returns the status and the body of a response.
pub(crate) async fn read(response: reqwest::Response) -> anyhow::Result<(StatusCode, String)> {
    let (status, body) = (response.status(), response.bytes().await?);
    Ok((status, String::from_utf8_lossy(&body).into_owned()))
}

/// Parses the JSON body of a response. An empty body, and an error's body that is not JSON, are
/// `null`.
pub(crate) fn json_body(status: StatusCode, body: &str) -> anyhow::Result<Value> {
    let parsed = serde_json::from_str(body);
    if status.is_success() && !body.is_empty() {
        return parsed.context("the gateway's response is not valid JSON");
    }
    // Harmless: the body is empty, or the caller reports the status.
    Ok(parsed.unwrap_or(Value::Null))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successful_response_must_be_json_or_empty() {
        json_body(StatusCode::OK, "<html>").unwrap_err();
        assert_eq!(json_body(StatusCode::OK, "7").unwrap(), 7);
        assert!(json_body(StatusCode::NO_CONTENT, "").unwrap().is_null());
        assert!(
            json_body(StatusCode::BAD_GATEWAY, "<html>")
                .unwrap()
                .is_null()
        );
    }
}
