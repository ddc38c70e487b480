//! Conversions between messages and `core`. Documents are sent as JSON of the `core` type
//! (docs/internals/adr/0002).

use hearth_core::control::{ControlReply, ControlRequest};
use hearth_core::error::{Error, ErrorCode, Result};
use hearth_core::function::Function;
use hearth_core::ids::{PoolKey, VersionKey};

use crate::internal::v1 as pb;

/// The error for a protobuf message whose required content is missing or invalid.
#[derive(Debug, thiserror::Error)]
#[error("malformed {what}")]
pub struct ConvertError {
    what: &'static str,
    #[source]
    source: Option<Box<dyn std::error::Error + Send + Sync>>,
}

impl ConvertError {
    fn new(
        what: &'static str,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Self {
        Self {
            what,
            source: Some(source.into()),
        }
    }
    fn absent(what: &'static str) -> Self {
        Self { what, source: None }
    }
}

fn encode<T: serde::Serialize>(value: &T) -> bytes::Bytes {
    serde_json::to_vec(value)
        .expect("core types have string keys and no failing serializers")
        .into()
}

/// Converts a request into its message.
pub fn encode_request(request: &ControlRequest) -> pb::ControlCall {
    pb::ControlCall {
        request: encode(request),
        ..pb::ControlCall::default()
    }
}

/// Reads a request from its message.
pub fn decode_request(call: &pb::ControlCall) -> Result<ControlRequest, ConvertError> {
    serde_json::from_slice(&call.request).map_err(|e| ConvertError::new("control request", e))
}

/// Converts a response into its message.
pub fn encode_response(response: &Result<ControlReply>) -> pb::ControlResponse {
    let result = match response {
        Ok(reply) => pb::control_response::Result::Reply(encode(reply)),
        Err(error) => pb::control_response::Result::Error(encode(error)),
    };
    pb::ControlResponse {
        result: Some(result),
    }
}

/// Reads a response from its message. A response that cannot be read is an internal error.
pub fn decode_response(response: &pb::ControlResponse) -> Result<ControlReply> {
    let unreadable = |e: &dyn std::fmt::Display| {
        Error::new(
            ErrorCode::Internal,
            format!("unreadable response from a controller: {e}"),
        )
    };
    match &response.result {
        Some(pb::control_response::Result::Reply(bytes)) => {
            serde_json::from_slice(bytes).map_err(|e| unreadable(&e))
        }
        Some(pb::control_response::Result::Error(bytes)) => {
            Err(serde_json::from_slice(bytes).unwrap_or_else(|e| unreadable(&e)))
        }
        None => Err(unreadable(&"empty")),
    }
}

/// Converts a function document into bytes.
pub fn encode_function(function: &Function) -> bytes::Bytes {
    encode(function)
}

/// Reads a function document from bytes.
pub fn decode_function(bytes: &[u8]) -> Result<Function, ConvertError> {
    serde_json::from_slice(bytes).map_err(|e| ConvertError::new("function", e))
}

/// A provisioned pool is written as `function:version`. A release that does not know provisioned
/// pools cannot read this as a function's name, so it ignores the message. If the version were in a
/// separate field, that release would take the message for one about the reserved pool.
impl From<&PoolKey> for pb::Pool {
    fn from(key: &PoolKey) -> Self {
        let function = match (&key.function, key.provisioned) {
            (Some(function), Some(version)) => format!("{function}:{version}"),
            (Some(function), None) => function.as_str().to_owned(),
            (None, _) => String::new(),
        };
        Self {
            account: key.account.as_str().to_owned(),
            function,
        }
    }
}

impl TryFrom<&pb::Pool> for PoolKey {
    type Error = ConvertError;
    fn try_from(pool: &pb::Pool) -> Result<Self, ConvertError> {
        let account = pool.account.parse();
        let account = account.map_err(|e| ConvertError::new("pool", e))?;
        let name = |name: &str| name.parse().map_err(|e| ConvertError::new("pool", e));
        Ok(match pool.function.split_once(':') {
            None if pool.function.is_empty() => Self::unreserved(&account),
            None => Self::reserved(&account, &name(&pool.function)?),
            Some((function, version)) => {
                let version = version.parse().map_err(|e| ConvertError::new("pool", e))?;
                Self::provisioned(&account, &name(function)?, version)
            }
        })
    }
}

/// Reads a pool that must be in the message.
pub fn required_pool(pool: Option<&pb::Pool>) -> Result<PoolKey, ConvertError> {
    pool.ok_or_else(|| ConvertError::absent("pool"))?.try_into()
}

/// Sandboxes of a tenant are written as `version:tenant`. A release that does not know tenants
/// cannot read this as a version, so it rejects the message. If the tenant were in a separate
/// field, that release would take the sandboxes for shared ones.
impl From<&VersionKey> for pb::Version {
    fn from(key: &VersionKey) -> Self {
        Self {
            account: key.account.as_str().to_owned(),
            function: key.function.as_str().to_owned(),
            version: match &key.tenant {
                None => key.version.to_string(),
                Some(tenant) => format!("{}:{tenant}", key.version),
            },
            generation: key.generation,
        }
    }
}

impl TryFrom<&pb::Version> for VersionKey {
    type Error = ConvertError;
    fn try_from(v: &pb::Version) -> Result<Self, ConvertError> {
        let Some((version, tenant)) = v.version.split_once(':') else {
            return version_key(&v.account, &v.function, &v.version, v.generation);
        };
        let tenant = tenant.parse();
        let tenant = tenant.map_err(|e| ConvertError::new("version", e))?;
        let key = version_key(&v.account, &v.function, version, v.generation)?;
        Ok(Self {
            tenant: Some(tenant),
            ..key
        })
    }
}

/// Reads a version that must be in the message.
pub fn required_version(version: Option<&pb::Version>) -> Result<VersionKey, ConvertError> {
    version
        .ok_or_else(|| ConvertError::absent("version"))?
        .try_into()
}

/// Returns a version's key from the parts in a message.
pub fn version_key(
    account: &str,
    function: &str,
    version: &str,
    generation: u64,
) -> Result<VersionKey, ConvertError> {
    Ok(VersionKey {
        account: account
            .parse()
            .map_err(|e| ConvertError::new("version", e))?,
        function: function
            .parse()
            .map_err(|e| ConvertError::new("version", e))?,
        version: version
            .parse()
            .map_err(|e| ConvertError::new("version", e))?,
        generation,
        tenant: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_travels_with_the_tenant_it_is_for() {
        let key = version_key("123456789012", "f", "7", 3).unwrap();
        for tenant in [None, Some("blue"), Some("a:b 1")] {
            let key = match tenant {
                None => key.clone(),
                Some(tenant) => key.for_tenant(&tenant.parse().unwrap()),
            };
            assert_eq!(VersionKey::try_from(&pb::Version::from(&key)).unwrap(), key);
        }
        // A release without tenants rejects this version.
        let travels = pb::Version::from(&key.for_tenant(&"blue".parse().unwrap()));
        assert!(version_key("123456789012", "f", &travels.version, 3).is_err());
    }

    #[test]
    fn every_kind_of_pool_travels() {
        let (account, name) = ("123456789012".parse().unwrap(), "f".parse().unwrap());
        for pool in [
            PoolKey::unreserved(&account),
            PoolKey::reserved(&account, &name),
            PoolKey::provisioned(&account, &name, 7),
        ] {
            assert_eq!(PoolKey::try_from(&pb::Pool::from(&pool)).unwrap(), pool);
        }
        for function in ["f:", "f:x", ":7", "f:7:8"] {
            let pool = pb::Pool {
                account: account.as_str().to_owned(),
                function: function.to_owned(),
            };
            assert!(PoolKey::try_from(&pool).is_err(), "{function}");
        }
    }
}
