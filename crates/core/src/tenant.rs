//! Tenants of a function: "Lambda uses a customer-specified tenant identifier to route requests to
//! underlying function execution environments, ensuring that a function's execution environments
//! are only used to serve invocations from the specified end-user or tenant". The tenant is a part
//! of [`crate::ids::VersionKey`]. Gateways and workers both find sandboxes by that key.

use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::function::FunctionConfig;
use crate::ids::{IdError, string_conversions};

/// The name of the function configuration field that enables tenant isolation. Its only mode is
/// `PER_TENANT`, so it is enough to test whether the field is present.
pub const TENANCY_CONFIG: &str = "TenancyConfig";

/// Longest tenant id, bytes.
const ID_MAX_BYTES: usize = 256;

/// The id of the tenant that an invocation is for. The string is reference-counted, because each
/// invocation clones it.
#[derive(
    Clone,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    derive_more::Display,
    derive_more::Debug,
)]
#[serde(try_from = "String", into = "String")]
#[display("{_0}")]
#[debug("{}", self)]
pub struct TenantId(Arc<str>);

impl TenantId {
    /// Returns the id as sent in the request.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for TenantId {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        let is_known = |b: u8| b.is_ascii_alphanumeric() || b"._:/=+-@ ".contains(&b);
        if (1..=ID_MAX_BYTES).contains(&text.len()) && text.bytes().all(is_known) {
            Ok(Self(text.into()))
        } else {
            Err(IdError::tenant(text))
        }
    }
}

string_conversions!(TenantId);

impl FunctionConfig {
    /// Whether each tenant of the function has its own sandboxes.
    pub fn isolates_tenants(&self) -> bool {
        self.other_fields.contains_key(TENANCY_CONFIG)
    }
}

/// Rejects a feature that cannot be combined with tenant isolation. "This is incompatible with:
/// SnapStart, Provisioned Concurrency, Function URLs, Most Event sources". `what` names the
/// feature, and begins the error message.
pub fn check_shared(isolates_tenants: bool, what: &str) -> Result<()> {
    if !isolates_tenants {
        return Ok(());
    }
    let text = format!("{what} is not supported for functions enabled with tenancy configuration.");
    Err(Error::invalid(text))
}

/// Checks that an invocation names a tenant if and only if the function isolates tenants.
pub fn check(isolates_tenants: bool, tenant: Option<&TenantId>) -> Result<()> {
    let text = match (isolates_tenants, tenant) {
        (true, Some(_)) | (false, None) => return Ok(()),
        (true, None) => {
            "The invoked function is enabled with tenancy configuration. Add a valid tenant ID in your request and try again."
        }
        // AWS does not document its own text for this error.
        (false, Some(_)) => {
            "The invoked function is not enabled with tenancy configuration. Remove the tenant ID from your request and try again."
        }
    };
    Err(Error::invalid(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenant_ids_are_what_the_model_says() {
        for good in ["a", "Blue team", "a.b_c:/=+-@ 9", &"x".repeat(256)] {
            assert_eq!(good.parse::<TenantId>().unwrap().as_str(), good);
        }
        for bad in ["", "a\n", "a|b", "\u{e4}", "a,b", &"x".repeat(257)] {
            assert!(bad.parse::<TenantId>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_tenant_is_named_where_they_are_isolated_and_nowhere_else() {
        let blue: TenantId = "blue".parse().unwrap();
        for (isolates, tenant, is_good) in [
            (true, Some(&blue), true),
            (false, None, true),
            (true, None, false),
            (false, Some(&blue), false),
        ] {
            let checked = check(isolates, tenant);
            assert_eq!(checked.is_ok(), is_good, "{isolates} {tenant:?}");
        }
    }

    #[test]
    fn features_that_mix_tenants_are_rejected_with_isolation() {
        let mut config = FunctionConfig::with_defaults("r".into());
        let check =
            |config: &FunctionConfig| check_shared(config.isolates_tenants(), "Function URL");
        assert_eq!(check(&config), Ok(()));
        let mode = r#"{"TenantIsolationMode":"PER_TENANT"}"#;
        config
            .other_fields
            .insert(TENANCY_CONFIG.into(), mode.into());
        assert_eq!(
            check(&config).unwrap_err().message,
            "Function URL is not supported for functions enabled with tenancy configuration."
        );
    }
}
