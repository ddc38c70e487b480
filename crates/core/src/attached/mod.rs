//! Function settings other than code and configuration, stored per version or alias: resource
//! policies, asynchronous invocation settings, URLs, runtime management and code signing. This
//! module applies changes to them.

mod event_invoke;
mod permissions;
mod urls;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::error::{Error, ErrorCode, Result};
use crate::function::Function;
use crate::ids::{UnixMs, Version};
use crate::name::{Qualifier, function_arn};
use crate::policy::{Policy, Statement};

pub use event_invoke::{Destinations, EventInvokeConfig, EventInvokeFields};
pub use urls::{Cors, InvokeMode, NO_FUNCTION, NO_URL, UrlAuth, UrlConfig, UrlFields};

/// The qualifier for a request without one: AWS means `$LATEST`, and the settings are stored under
/// it.
pub const LATEST: Qualifier = Qualifier::Version(Version::Latest);

/// All settings of one function besides its code and configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionSettings {
    /// The resource policies, which let others use the function.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub policies: BTreeMap<Qualifier, Policy>,
    /// Asynchronous invocation settings: retry attempts, maximum event age, and destinations.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub event_invoke: BTreeMap<Qualifier, EventInvokeConfig>,
    /// Function URLs, which invoke the function without the Lambda API.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub urls: BTreeMap<Qualifier, UrlConfig>,
    /// Whether the function may be part of a loop of functions that invoke each other.
    #[serde(default, skip_serializing_if = "is_false")]
    pub allows_recursion: bool,
    /// When the runtime is updated. A version without an entry has AWS's `Auto`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub runtime_management: BTreeMap<Qualifier, RuntimeManagement>,
    /// ARN of the code signing configuration that the function's code has to satisfy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code_signing: Option<String>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
fn is_false(is: &bool) -> bool {
    !*is
}

/// When a version's runtime is updated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuntimeManagement {
    /// `Auto`, `FunctionUpdate` or `Manual`.
    pub update_on: String,
    /// The pinned runtime version, with `Manual`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runtime_version_arn: Option<String>,
}

/// A change of a function's settings. It is stored in the log in this form: variants and fields
/// keep their meaning, and are only ever added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FunctionSettingsChange {
    /// Adds a statement to a policy.
    Permit {
        /// The version or alias that has the policy.
        qualifier: Option<Qualifier>,
        /// The statement, which has an id.
        statement: Box<Statement>,
        /// The expected revision. The change is rejected for any other revision.
        revision_id: Option<String>,
    },
    /// Removes a statement.
    Revoke {
        /// The version or alias that has the policy.
        qualifier: Option<Qualifier>,
        /// The statement's id.
        sid: String,
        /// The expected revision. The change is rejected for any other revision.
        revision_id: Option<String>,
    },
    /// Replaces a policy; `None` removes it.
    SetPolicy {
        /// The version or alias that has the policy.
        qualifier: Option<Qualifier>,
        /// The new policy.
        policy: Option<Box<Policy>>,
        /// The expected revision. The change is rejected for any other revision.
        revision_id: Option<String>,
    },
    /// Sets the asynchronous invocation configuration.
    SetEventInvoke {
        /// The version or alias of the configuration.
        qualifier: Option<Qualifier>,
        /// The request's fields.
        members: EventInvokeFields,
        /// Whether fields that the request omits are left unchanged.
        is_update: bool,
    },
    /// Removes the configuration. Events are then handled with AWS's defaults.
    DeleteEventInvoke {
        /// The version or alias of the configuration.
        qualifier: Option<Qualifier>,
    },
    /// Creates a URL.
    CreateUrl {
        /// The alias of the URL, or `None` for the function.
        qualifier: Option<Qualifier>,
        /// The request's fields.
        members: UrlFields,
    },
    /// Updates the URL fields that the request sets.
    UpdateUrl {
        /// The alias of the URL, or `None` for the function.
        qualifier: Option<Qualifier>,
        /// The request's fields.
        members: UrlFields,
    },
    /// Removes a URL.
    DeleteUrl {
        /// The alias of the URL, or `None` for the function.
        qualifier: Option<Qualifier>,
    },
    /// Sets whether the function may be part of a loop.
    SetRecursion {
        /// Whether the function may be part of a loop.
        allow: bool,
    },
    /// Sets when the runtime is updated.
    SetRuntimeManagement {
        /// The version of the function.
        qualifier: Option<Qualifier>,
        /// The new runtime management.
        management: RuntimeManagement,
    },
    /// Sets the code signing configuration; `None` removes it.
    SetCodeSigning {
        /// ARN of the configuration.
        arn: Option<String>,
    },
}

/// The data that every change needs.
#[derive(Clone, Copy, Debug)]
pub struct ChangeContext<'a> {
    /// The region in ARNs.
    pub region: &'a str,
    /// The next revision of the changed resource.
    pub revision_id: &'a str,
    /// The current time.
    pub at: UnixMs,
}

impl FunctionSettings {
    /// Whether the function has no such settings.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Removes the settings of a version or alias that was deleted.
    pub fn remove_qualifier(&mut self, qualifier: &Qualifier) {
        self.policies.remove(qualifier);
        self.event_invoke.remove(qualifier);
        self.urls.remove(qualifier);
        self.runtime_management.remove(qualifier);
    }

    /// Returns the approximate size of the settings, bytes.
    pub fn metadata_bytes(&self) -> usize {
        let policies = self.policies.values().map(|p| p.text().len());
        let events = self
            .event_invoke
            .values()
            .map(EventInvokeConfig::metadata_bytes);
        let urls = self.urls.values().map(UrlConfig::metadata_bytes);
        let managed = self.runtime_management.len() * 300;
        policies.chain(events).chain(urls).sum::<usize>() + managed
    }
}

impl Function {
    /// Applies a change.
    pub fn attach(
        &mut self,
        change: &FunctionSettingsChange,
        stamp: &ChangeContext<'_>,
    ) -> Result<()> {
        match change {
            FunctionSettingsChange::Permit {
                qualifier,
                statement,
                revision_id,
            } => self.permit(qualifier.as_ref(), statement, revision_id.as_deref(), stamp),
            FunctionSettingsChange::Revoke {
                qualifier,
                sid,
                revision_id,
            } => self.revoke(qualifier.as_ref(), sid, revision_id.as_deref(), stamp),
            FunctionSettingsChange::SetPolicy {
                qualifier,
                policy,
                revision_id,
            } => {
                let policy = policy.as_deref();
                self.set_policy(qualifier.as_ref(), policy, revision_id.as_deref(), stamp)
            }
            FunctionSettingsChange::SetEventInvoke {
                qualifier,
                members,
                is_update,
            } => self.set_event_invoke(qualifier.as_ref(), members, *is_update, stamp),
            FunctionSettingsChange::DeleteEventInvoke { qualifier } => {
                self.delete_event_invoke(qualifier.as_ref(), stamp.region)
            }
            FunctionSettingsChange::CreateUrl { qualifier, members } => {
                self.create_url(qualifier.as_ref(), members, stamp)
            }
            FunctionSettingsChange::UpdateUrl { qualifier, members } => {
                self.update_url(qualifier.as_ref(), members, stamp)
            }
            FunctionSettingsChange::DeleteUrl { qualifier } => self.delete_url(qualifier.as_ref()),
            FunctionSettingsChange::SetRecursion { allow } => {
                self.attached.allows_recursion = *allow;
                Ok(())
            }
            FunctionSettingsChange::SetRuntimeManagement {
                qualifier,
                management,
            } => {
                self.check_qualifier_exists(qualifier.as_ref(), stamp.region)?;
                let qualifier = qualifier.clone().unwrap_or(LATEST);
                let managed = &mut self.attached.runtime_management;
                managed.insert(qualifier, management.clone());
                Ok(())
            }
            FunctionSettingsChange::SetCodeSigning { arn } => {
                self.attached.code_signing.clone_from(arn);
                Ok(())
            }
        }
    }

    /// Returns the function's ARN with the qualifier of the request.
    pub fn arn_named(&self, qualifier: Option<&Qualifier>, region: &str) -> String {
        let arn = function_arn(region, &self.account, &self.name);
        match qualifier {
            Some(qualifier) => format!("{arn}:{qualifier}"),
            None => arn,
        }
    }

    /// Checks that a version or alias exists. If not, the error is AWS's 404.
    pub fn check_qualifier_exists(
        &self,
        qualifier: Option<&Qualifier>,
        region: &str,
    ) -> Result<()> {
        let exists = match qualifier {
            None => true,
            Some(Qualifier::Version(version)) => self.version(*version).is_some(),
            Some(Qualifier::Alias(alias)) => self.aliases.contains_key(alias),
        };
        if exists {
            return Ok(());
        }
        let arn = self.arn_named(qualifier, region);
        Err(not_found(match qualifier {
            Some(Qualifier::Alias(_)) => format!("Cannot find alias arn: {arn}"),
            Some(Qualifier::Version(_)) | None => format!("Function not found: {arn}"),
        }))
    }
}

fn not_found(text: impl Into<String>) -> Error {
    Error::new(ErrorCode::NotFound, text)
}

fn invalid(text: impl Into<String>) -> Error {
    Error::new(ErrorCode::InvalidParameterValue, text)
}

#[cfg(test)]
mod tests;
