//! The names that member accounts' tables and streams have on the storage servers. A server sees
//! only the operator's key, so each name starts with its account (docs/internals/adr/0047).

use hearth_core::Arn;
use hearth_core::account::storage_prefix;
use http::HeaderValue;
use serde_json::{Value, json};

use crate::client::UnsignedRequest;
use crate::error::ServiceError;
use crate::service::Service;
use crate::services::Services;

impl Services {
    /// Returns the server's ARN for a stream that a function of the account `reader` reads. The
    /// stream can be another account's, unless the server checks the role in place of the gateway.
    ///
    /// # Errors
    /// As for [`Self::server_arn`].
    pub async fn source_arn(
        &self,
        service: Service,
        reader: &str,
        arn: &str,
    ) -> Result<String, ServiceError> {
        let as_role = self.endpoint(service)?.as_role;
        let owner = if as_role {
            reader
        } else {
            Arn::parts(arn).account
        };
        self.server_arn(owner, arn).await
    }

    /// Returns the ARN by which the server knows an account's table or stream, or a part of one.
    /// The operator's ARNs are not changed.
    ///
    /// # Errors
    /// The ARN is not that of a table or a stream, or the server does not respond.
    pub async fn server_arn(&self, account: &str, arn: &str) -> Result<String, ServiceError> {
        if account == self.owner {
            return Ok(arn.to_owned());
        }
        let parts = Arn::parts(arn);
        let (service, kind, path) = match (parts.service, parts.resource.split_once('/')) {
            ("dynamodb", Some(("table", path))) => (Service::DynamoDb, "table", path),
            ("kinesis", Some(("stream", path))) => (Service::Kinesis, "stream", path),
            _ => {
                return Err(ServiceError::BadArn {
                    arn: arn.to_owned(),
                    expected: "a table or a stream",
                });
            }
        };
        let path = storage_prefix(account) + path;
        let name = path.split('/').next().unwrap_or_default();
        let scope = self.arn_scope(service, name).await?;
        let scope = scope.unwrap_or_else(|| format!("{}:{}", parts.region, self.owner));
        Ok(format!("arn:aws:{}:{scope}:{kind}/{path}", parts.service))
    }

    /// Returns `region:account` as a server writes it into ARNs, which each server chooses itself.
    /// It is learned from the table or stream `name`. `None` if that does not exist.
    async fn arn_scope(
        &self,
        service: Service,
        name: &str,
    ) -> Result<Option<String>, ServiceError> {
        if let Some(known) = self.arn_scopes.get(service.id()) {
            return Ok(Some(known));
        }
        let (content_type, target, member, pointer) = match service {
            Service::Kinesis => (
                "application/x-amz-json-1.1",
                "Kinesis_20131202.DescribeStreamSummary",
                "StreamName",
                "/StreamDescriptionSummary/StreamARN",
            ),
            _ => (
                "application/x-amz-json-1.0",
                "DynamoDB_20120810.DescribeTable",
                "TableName",
                "/Table/TableArn",
            ),
        };
        let request = UnsignedRequest::post(content_type, json!({ member: name }).to_string())
            .with_header("x-amz-target", HeaderValue::from_static(target));
        let endpoint = self.endpoint(service)?;
        let parse = |body: Vec<u8>| endpoint.parse::<Value>(&body);
        let output = match self.client.call(endpoint, &request, parse).await {
            Err(error) if error.is_resource_not_found() => return Ok(None),
            output => output?,
        };
        let arn = output.pointer(pointer).and_then(Value::as_str);
        let scope = arn.map(Arn::parts);
        let scope = scope.map(|arn| format!("{}:{}", arn.region, arn.account));
        if let Some(scope) = &scope {
            self.arn_scopes
                .insert(service.id().to_owned(), scope.clone());
        }
        Ok(scope)
    }
}
