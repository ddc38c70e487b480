//! Function settings other than code and configuration, stored per version or alias: resource
//! policies, asynchronous invocation settings, URLs, runtime management and code signing. This
//! module applies changes to them.

mod event_invoke;
mod permissions;
mod urls;

use std::collections::BTreeMap;

pub use event_invoke::{Destinations, EventInvokeConfig, EventInvokeFields};
use serde::{Deserialize, Serialize};
pub use urls::{Cors, InvokeMode, NO_FUNCTION, NO_URL, UrlAuth, UrlConfig, UrlFields};

use crate::error::{Error, ErrorCode, NO_VERSION, Result};
use crate::function::Function;
use crate::ids::{UnixMs, Version};
use crate::name::{Qualifier, function_arn};
use crate::policy::{Policy, Statement};

/// The default qualifier. AWS treats a request without a qualifier as one for `$LATEST`, so its
/// settings are stored under this key.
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
    /// The runtime update mode of each version. A version without an entry has AWS's default,
    /// `Auto`.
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

/// A change of a function's settings. This type is serialized into the Raft log, so variants and
/// fields may be added, but never removed or given another meaning.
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

/// The values that are needed to apply any settings change: region, new revision and time.
#[derive(Clone, Copy, Debug)]
pub struct ChangeContext<'a> {
    /// The region in ARNs.
    pub region: &'a str,
    /// The revision id that the changed resource gets.
    pub revision_id: &'a str,
    /// The current time.
    pub at: UnixMs,
}

impl FunctionSettings {
    /// Whether the function has none of these settings, so that all fields have their defaults.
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
        Err(match qualifier {
            Some(Qualifier::Alias(_)) => not_found(format!("Cannot find alias arn: {arn}")),
            Some(Qualifier::Version(_)) | None => {
                not_found(format!("Function not found: {arn}")).with_reason(NO_VERSION)
            }
        })
    }
}

fn not_found(text: impl Into<String>) -> Error {
    Error::new(ErrorCode::NotFound, text)
}

fn invalid(text: impl Into<String>) -> Error {
    Error::new(ErrorCode::InvalidParameterValue, text)
}

#[cfg(test)]
mod tests {
    //! Table-driven tests of each change's effect on a function, and of rejections with AWS's error
    //! messages.

    use super::*;
    use crate::function::{CodeRef, FunctionConfig, FunctionVersion, State, UpdateStatus};
    use crate::ids::Digest;
    use crate::policy::Permission;
    use crate::versions::{Alias, PublishedVersion};

    const ARN: &str = "arn:aws:lambda:us-east-1:123456789012:function:f";

    /// A function with version 1 and the alias `live`.
    fn function() -> Function {
        let snapshot = |version| FunctionVersion {
            version,
            generation: 1,
            config: FunctionConfig::with_defaults("role".into()),
            code: CodeRef::archive(Digest([0; 32]), 1),
            last_modified: UnixMs(0),
            revision_id: "r0".into(),
        };
        let published = PublishedVersion {
            snapshot: snapshot(Version::Number(1)),
            source: 1,
            state: State::Active,
            scaling: None,
        };
        let alias = Alias {
            version: Version::Number(1),
            description: String::new(),
            weights: BTreeMap::new(),
            revision_id: "r0".into(),
        };
        let (account, name) = ("123456789012".parse().unwrap(), "f".parse().unwrap());
        Function {
            state: State::Active,
            update: UpdateStatus::Successful,
            versions: BTreeMap::from([(1, published)]),
            last_version: 1,
            aliases: BTreeMap::from([("live".into(), alias)]),
            ..Function::new(account, name, snapshot(Version::Latest))
        }
    }

    fn q(text: &str) -> Option<Qualifier> {
        (!text.is_empty()).then(|| text.parse().unwrap())
    }

    fn attach(function: &mut Function, change: &FunctionSettingsChange) -> Result<()> {
        let stamp = ChangeContext {
            region: "us-east-1",
            revision_id: "0a-1b",
            at: UnixMs(7),
        };
        function.attach(change, &stamp)
    }

    fn text(function: &mut Function, change: &FunctionSettingsChange) -> String {
        attach(function, change).unwrap_err().message
    }

    fn permit(qualifier: &str, sid: &str, revision_id: Option<&str>) -> FunctionSettingsChange {
        let permission = Permission {
            statement_id: sid.into(),
            action: "lambda:InvokeFunction".into(),
            principal: "*".into(),
            ..Permission::default()
        };
        FunctionSettingsChange::Permit {
            qualifier: q(qualifier),
            statement: Box::new(permission.statement(ARN.into()).unwrap()),
            revision_id: revision_id.map(str::to_owned),
        }
    }

    fn revoke(qualifier: &str, sid: &str, revision_id: Option<&str>) -> FunctionSettingsChange {
        FunctionSettingsChange::Revoke {
            qualifier: q(qualifier),
            sid: sid.into(),
            revision_id: revision_id.map(str::to_owned),
        }
    }

    #[test]
    fn each_version_and_alias_has_a_policy_of_its_own_revision() {
        for qualifier in ["", "1", "live"] {
            let mut f = function();
            let of = q(qualifier);
            let old = "The Revision Id provided does not match the latest Revision Id. Call the GetPolicy API to retrieve the latest Revision Id";
            assert_eq!(text(&mut f, &permit(qualifier, "a", Some("r9"))), old);
            attach(&mut f, &permit(qualifier, "a", Some("r0"))).unwrap();
            assert_eq!(f.revision_of(of.as_ref()), Some("0a-1b"), "{qualifier}");
            let others = ["", "1", "live"]
                .into_iter()
                .filter(|other| *other != qualifier);
            for other in others {
                assert_eq!(f.revision_of(q(other).as_ref()), Some("r0"));
                assert_eq!(f.policy(q(other).as_ref()), None);
            }
            assert_eq!(
                text(&mut f, &permit(qualifier, "a", None)),
                "The statement id (a) provided already exists. Please provide a new statement id, or remove the existing statement."
            );
            attach(&mut f, &permit(qualifier, "b", None)).unwrap();
            assert_eq!(
                text(&mut f, &revoke(qualifier, "c", None)),
                "Statement c is not found in resource policy."
            );
            assert_eq!(text(&mut f, &revoke(qualifier, "a", Some("r0"))), old);
            attach(&mut f, &revoke(qualifier, "a", Some("0a-1b"))).unwrap();
            attach(&mut f, &revoke(qualifier, "b", None)).unwrap();
            assert_eq!(f.policy(of.as_ref()), None, "an empty policy is none");
            let none = "No policy is associated with the given resource.";
            assert_eq!(text(&mut f, &revoke(qualifier, "b", None)), none);
        }
    }

    #[test]
    fn errors_name_the_missing_alias_or_version() {
        let mut f = function();
        assert_eq!(
            text(&mut f, &permit("next", "a", None)),
            format!("Cannot find alias arn: {ARN}:next")
        );
        assert_eq!(
            text(&mut f, &permit("9", "a", None)),
            format!("Function not found: {ARN}:9")
        );
    }

    #[test]
    fn a_policy_stays_below_its_limit() {
        let mut f = function();
        let sids = (0..200).map(|n| format!("{n:0>90}"));
        let rejected = sids
            .map(|sid| attach(&mut f, &permit("", &sid, None)))
            .find_map(Result::err);
        assert_eq!(rejected.unwrap().code, ErrorCode::PolicyTooLong);
        assert!(f.policy(None).unwrap().text().len() <= crate::limits::POLICY_MAX_BYTES);
    }

    #[test]
    fn whole_policies_replace_and_are_taken_away() {
        let mut f = function();
        attach(&mut f, &permit("", "a", None)).unwrap();
        let text_of = format!(
            r#"{{"Version":"2012-10-17","Statement":[{{"Effect":"Allow","Principal":"*","Action":"lambda:*","Resource":"{ARN}"}}]}}"#
        );
        let set = |policy: Option<Policy>| FunctionSettingsChange::SetPolicy {
            qualifier: None,
            policy: policy.map(Box::new),
            revision_id: None,
        };
        let policy = Policy::parse(&text_of, ARN).unwrap();
        attach(&mut f, &set(Some(policy))).unwrap();
        assert_eq!(f.policy(None).unwrap().text(), text_of);
        attach(&mut f, &set(None)).unwrap();
        assert_eq!(
            text(&mut f, &set(None)),
            "No policy is associated with the given resource."
        );
    }

    fn events(
        qualifier: &str,
        members: EventInvokeFields,
        is_update: bool,
    ) -> FunctionSettingsChange {
        FunctionSettingsChange::SetEventInvoke {
            qualifier: q(qualifier),
            members,
            is_update,
        }
    }

    fn retries(n: u32) -> EventInvokeFields {
        EventInvokeFields {
            retries: Some(n),
            ..EventInvokeFields::default()
        }
    }

    #[test]
    fn put_replaces_all_members_and_update_only_the_sent_ones() {
        let mut f = function();
        let missing = format!("The function {ARN}:$LATEST doesn't have an EventInvokeConfig");
        assert_eq!(text(&mut f, &events("", retries(1), true)), missing);
        attach(&mut f, &events("", retries(1), false)).unwrap();
        let age = EventInvokeFields {
            max_age_s: Some(60),
            ..EventInvokeFields::default()
        };
        attach(&mut f, &events("", age.clone(), true)).unwrap();
        let both = &f.attached.event_invoke[&LATEST].members;
        assert_eq!((both.retries, both.max_age_s), (Some(1), Some(60)));
        attach(&mut f, &events("", age, false)).unwrap();
        assert_eq!(f.attached.event_invoke[&LATEST].members.retries, None);
        assert_eq!(
            text(&mut f, &events("next", retries(1), false)),
            "The function doesn't exist."
        );
        attach(&mut f, &events("live", retries(0), false)).unwrap();
        let delete = FunctionSettingsChange::DeleteEventInvoke { qualifier: None };
        attach(&mut f, &delete).unwrap();
        assert_eq!(text(&mut f, &delete), missing);
        f.attached.remove_qualifier(&q("live").unwrap());
        assert!(f.attached.is_empty());
    }

    #[test]
    fn destinations_are_of_some_kinds_and_never_the_function_itself() {
        let queue = "arn:aws:sqs:us-east-1:123456789012:q";
        let bucket = "arn:aws:s3:::b";
        let table = "arn:aws:dynamodb:us-east-1:123456789012:table/t";
        let rejected = |on_success: Option<&str>, on_failure: Option<&str>| {
            let members = EventInvokeFields {
                destinations: Some(Destinations {
                    on_success: on_success.map(str::to_owned),
                    on_failure: on_failure.map(str::to_owned),
                }),
                ..EventInvokeFields::default()
            };
            members
                .check("123456789012", "f", |name| ["f", "g"].contains(&name))
                .err()
                .map(|e| e.message)
        };
        assert_eq!(rejected(Some(queue), Some(bucket)), None);
        let other = "arn:aws:lambda:us-east-1:123456789012:function:g";
        assert_eq!(rejected(Some(other), None), None);
        let foreign = "arn:aws:lambda:us-east-1:210987654321:function:f";
        assert_eq!(rejected(Some(foreign), None), None);
        assert_eq!(
            rejected(None, Some(ARN)).unwrap(),
            "You can't specify the function as a destination for itself."
        );
        let missing = "arn:aws:lambda:us-east-1:123456789012:function:h";
        assert_eq!(
            rejected(None, Some(missing)).unwrap(),
            format!("The destination ARN {missing} is invalid.")
        );
        assert_eq!(
            rejected(Some(queue), Some(table)).unwrap(),
            format!(
                "The provided destination config DestinationConfig(onSuccess=OnSuccess(destination={queue}), onFailure=OnFailure(destination={table})) is invalid."
            )
        );
        assert!(
            rejected(Some(bucket), None)
                .unwrap()
                .contains("onFailure=null")
        );
    }

    #[test]
    fn an_alias_and_the_function_have_a_url_each() {
        let mut f = function();
        let members = |auth| UrlFields {
            auth: Some(auth),
            ..UrlFields::default()
        };
        let create = |qualifier: &str| FunctionSettingsChange::CreateUrl {
            qualifier: q(qualifier),
            members: members(UrlAuth::None),
        };
        attach(&mut f, &create("")).unwrap();
        attach(&mut f, &create("live")).unwrap();
        assert_eq!(f.attached.urls[&LATEST].id, "0a1b");
        assert_eq!(text(&mut f, &create("next")), NO_FUNCTION);
        assert_eq!(
            text(&mut f, &create("live")),
            format!(
                "Failed to create function url config for [functionArn = {ARN}:live]. Error message:  FunctionUrlConfig exists for this Lambda function"
            )
        );
        let update = |qualifier: &str, members| FunctionSettingsChange::UpdateUrl {
            qualifier: q(qualifier),
            members,
        };
        let cors = UrlFields {
            cors: Some(Cors {
                credentials: Some(true),
                ..Cors::default()
            }),
            ..UrlFields::default()
        };
        attach(&mut f, &update("", cors)).unwrap();
        let url = &f.attached.urls[&LATEST];
        assert_eq!((url.auth, url.cors.is_some()), (UrlAuth::None, true));
        attach(&mut f, &update("", members(UrlAuth::AwsIam))).unwrap();
        let url = &f.attached.urls[&LATEST];
        assert_eq!((url.auth, url.cors.is_some()), (UrlAuth::AwsIam, true));
        let delete = FunctionSettingsChange::DeleteUrl { qualifier: None };
        attach(&mut f, &delete).unwrap();
        assert_eq!(text(&mut f, &delete), NO_URL);
        assert_eq!(text(&mut f, &update("", UrlFields::default())), NO_URL);
        assert_eq!(
            text(&mut f, &update("next", UrlFields::default())),
            NO_FUNCTION
        );
    }

    #[test]
    fn runtimes_are_managed_by_version() {
        let mut f = function();
        let set = |qualifier: &str| FunctionSettingsChange::SetRuntimeManagement {
            qualifier: q(qualifier),
            management: RuntimeManagement {
                update_on: "FunctionUpdate".into(),
                runtime_version_arn: None,
            },
        };
        attach(&mut f, &set("1")).unwrap();
        assert!(!f.attached.runtime_management.contains_key(&LATEST));
        attach(&mut f, &set("")).unwrap();
        assert!(f.attached.runtime_management.contains_key(&LATEST));
        assert_eq!(
            text(&mut f, &set("2")),
            format!("Function not found: {ARN}:2")
        );
    }
}
