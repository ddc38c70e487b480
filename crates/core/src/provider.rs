//! Capacity providers: named pools of workers. An operator labels workers, and a provider selects
//! workers by their labels. A function that references a provider runs only on the provider's
//! workers. docs/internals/adr/0023 says which fields of AWS's model select workers, and why.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::Arn;
use crate::error::{Error, ErrorCode, Result};
use crate::fields::ModelFields;
use crate::ids::{AccountId, UnixMs};
use crate::isolation::{self, PlacedAccount, RESERVED_LABEL};
use crate::policy::is_like;
use crate::store::DocumentType;

/// The label with a worker's instruction set, using AWS's names. The worker reports this label
/// itself.
pub const ARCHITECTURE_LABEL: &str = "architecture";
/// The label with the type of a worker's machine. The operator chooses the value.
pub const INSTANCE_TYPE_LABEL: &str = "instance-type";

/// The names of the API request fields that are stored with a capacity provider.
pub const STORED_FIELDS: [&str; 7] = [
    "CapacityProviderScalingConfig",
    "InstanceRequirements",
    "KmsKeyArn",
    "PermissionsConfig",
    "PropagateTags",
    "TelemetryConfig",
    "VpcConfig",
];

/// The maximum size of a worker selector, in bytes. This limit is Hearth's own. It exists because
/// every function version that references the provider has a copy of the selector, and a function
/// is always sent with all its versions.
const SELECTOR_MAX_BYTES: usize = 512;

/// Labels of a worker.
pub type Labels = BTreeMap<String, String>;

/// A capacity provider.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CapacityProvider {
    /// The name, unique in its account.
    pub name: String,
    /// The fields that were sent: those in [`STORED_FIELDS`].
    pub members: ModelFields,
    /// Time of the last change.
    pub last_modified: UnixMs,
}

impl DocumentType for CapacityProvider {
    const KIND: &'static str = "lambda/capacity-provider";
}

impl CapacityProvider {
    /// Creates a new provider.
    pub fn new(name: &str, fields: &ModelFields, at: UnixMs) -> Result<Self> {
        let mut members = fields.clone();
        let scaling: Option<Map<String, Value>> = members.get(SCALING);
        if let Some(mut scaling) = scaling {
            scaling.entry(MODE).or_insert_with(|| AUTO.into());
            members.put(SCALING, Some(scaling));
        }
        check(&members)?;
        Ok(Self {
            name: name.to_owned(),
            members,
            last_modified: at,
        })
    }

    /// Returns the provider updated with the fields that were sent. Within the scaling
    /// configuration, fields that were not sent keep their values.
    pub fn updated(&self, fields: &ModelFields, at: UnixMs) -> Result<Self> {
        let mut members = self.members.clone().overridden_by(fields);
        let scaling = |members: &ModelFields| members.get::<Map<String, Value>>(SCALING);
        if let Some(sent) = scaling(fields) {
            let mut merged = scaling(&self.members).unwrap_or_default();
            if sent.get(MODE).is_some_and(|mode| mode == AUTO) {
                merged.remove(POLICIES);
            }
            merged.extend(sent);
            merged.entry(MODE).or_insert_with(|| AUTO.into());
            // Fields are compared as text.
            merged.sort_keys();
            members.put(SCALING, Some(merged));
        }
        check(&members)?;
        Ok(Self {
            members,
            last_modified: at,
            ..self.clone()
        })
    }

    /// Returns the selector of the provider's workers.
    pub fn selector(&self) -> Selector {
        Selector::of(&self.members)
    }
}

/// Rejects fields whose worker selector is too long. This check must run before the change is
/// proposed, because a change that is in the Raft log is always applied.
pub fn check_selector(fields: &ModelFields) -> Result<()> {
    let bytes = Selector::of(fields).metadata_bytes();
    if bytes > SELECTOR_MAX_BYTES {
        return Err(Error::invalid(format!(
            "ExplicitTags and InstanceRequirements take {bytes} bytes together, at most {SELECTOR_MAX_BYTES} are kept. Select workers by fewer labels, or by patterns of instance types."
        )));
    }
    Ok(())
}

const SCALING: &str = "CapacityProviderScalingConfig";
const MODE: &str = "ScalingMode";
const AUTO: &str = "Auto";
const POLICIES: &str = "ScalingPolicies";

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct InstanceRequirements {
    architectures: Vec<String>,
    allowed_instance_types: Vec<String>,
    excluded_instance_types: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct PropagateTags {
    mode: Option<String>,
    explicit_tags: Labels,
}

impl PropagateTags {
    fn is_explicit(&self) -> bool {
        self.mode.as_deref() == Some("Explicit")
    }
}

/// Checks the rules that the constraints in AWS's API model do not cover.
fn check(members: &ModelFields) -> Result<()> {
    let scaling: Map<String, Value> = members.get(SCALING).unwrap_or_default();
    let is_auto = scaling.get(MODE).is_some_and(|mode| mode == AUTO);
    if is_auto && scaling.contains_key(POLICIES) {
        return Err(Error::invalid(
            "A scaling policy can't be specified when the scalingMode is set to Auto",
        ));
    }
    let types: InstanceRequirements = members.get("InstanceRequirements").unwrap_or_default();
    if !types.allowed_instance_types.is_empty() && !types.excluded_instance_types.is_empty() {
        return Err(Error::invalid(
            "AllowedInstanceTypes and ExcludedInstanceTypes can't be specified at the same time.",
        ));
    }
    let tags: PropagateTags = members.get("PropagateTags").unwrap_or_default();
    // Reject explicit tags without the mode `Explicit`. The user expects them to select workers,
    // but they would be ignored, so functions would run on all workers.
    if !tags.explicit_tags.is_empty() && !tags.is_explicit() {
        return Err(Error::invalid(
            "ExplicitTags can be specified only when the Mode of PropagateTags is Explicit.",
        ));
    }
    Ok(())
}

/// The selector of workers by their labels. An empty selector selects all workers that are not
/// reserved.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selector {
    /// Labels that a worker must have, all of them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
    /// Allowed values of the worker's [`ARCHITECTURE_LABEL`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub architectures: Vec<String>,
    /// Allowed values of the worker's [`INSTANCE_TYPE_LABEL`]; `*` stands for any text.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allowed_types: Vec<String>,
    /// Excluded values of the worker's [`INSTANCE_TYPE_LABEL`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub excluded_types: Vec<String>,
    /// The account of the function. [`crate::function::Function::placement`] sets it.
    #[serde(skip)]
    pub account: Option<PlacedAccount>,
}

impl Selector {
    fn of(members: &ModelFields) -> Self {
        let requirements: InstanceRequirements =
            members.get("InstanceRequirements").unwrap_or_default();
        let tags: PropagateTags = members.get("PropagateTags").unwrap_or_default();
        let tags = Some(tags).filter(PropagateTags::is_explicit);
        Self {
            labels: tags.map(|tags| tags.explicit_tags).unwrap_or_default(),
            architectures: requirements.architectures,
            allowed_types: requirements.allowed_instance_types,
            excluded_types: requirements.excluded_instance_types,
            account: None,
        }
    }

    /// Returns the approximate size of the selector in the metadata, bytes.
    pub(crate) fn metadata_bytes(&self) -> usize {
        let labels = self.labels.iter().map(|(k, v)| k.len() + v.len() + 8);
        let lists = [
            &self.architectures,
            &self.allowed_types,
            &self.excluded_types,
        ];
        let texts = lists.into_iter().flatten().map(|text| text.len() + 4);
        labels.chain(texts).sum()
    }

    /// Whether the selector selects a worker with these labels.
    pub fn selects(&self, labels: &Labels) -> bool {
        let kind = labels.get(INSTANCE_TYPE_LABEL);
        let is_of = |types: &[String]| {
            kind.is_some_and(|kind| types.iter().any(|pattern| is_like(pattern, kind)))
        };
        let architecture = labels.get(ARCHITECTURE_LABEL);
        self.labels.iter().all(|(k, v)| labels.get(k) == Some(v))
            && (self.architectures.is_empty()
                || architecture.is_some_and(|a| self.architectures.contains(a)))
            && (self.allowed_types.is_empty() || is_of(&self.allowed_types))
            && !is_of(&self.excluded_types)
            && isolation::accepts(labels, self.account.as_ref())
    }

    /// Returns the selector as human-readable text: `architecture=x86_64, gpu=yes`.
    pub fn shown(&self) -> String {
        let one_of = |name: &str, sign: &str, values: &[String]| {
            (!values.is_empty()).then(|| format!("{name}{sign}{}", values.join("|")))
        };
        let mut expected: Vec<String> = [
            one_of(ARCHITECTURE_LABEL, "=", &self.architectures),
            one_of(INSTANCE_TYPE_LABEL, "=", &self.allowed_types),
            one_of(INSTANCE_TYPE_LABEL, "!=", &self.excluded_types),
        ]
        .into_iter()
        .flatten()
        .collect();
        expected.extend(self.labels.iter().map(|(k, v)| format!("{k}={v}")));
        expected.join(", ")
    }
}

/// The workers on which the sandboxes of a version may run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerPlacement {
    /// ARN of the version's capacity provider. For a version without one, the architecture of its
    /// machine code. Empty if it has neither.
    pub provider: String,
    /// The selector of that provider.
    pub selector: Selector,
}

impl WorkerPlacement {
    /// Whether a version may run on a worker with these labels. A version without a placement may
    /// run on any worker.
    pub fn allows(placement: Option<&Self>, labels: &Labels) -> bool {
        placement.is_none_or(|placement| placement.selector.selects(labels))
    }

    /// Whether the version needs particular workers. Otherwise it only avoids reserved ones.
    pub fn is_constrained(&self) -> bool {
        !self.provider.is_empty() || self.confined_account().is_some()
    }

    fn confined_account(&self) -> Option<&PlacedAccount> {
        let account = self.selector.account.as_ref();
        account.filter(|account| account.reserved_workers)
    }

    /// Returns the error text for a placement without workers.
    pub fn no_workers_message(&self) -> String {
        let provider = &self.provider;
        if let Some(PlacedAccount { id, .. }) = self.confined_account() {
            return format!(
                "The account runs only on its reserved workers, and none of them suits the function: start one with the label {RESERVED_LABEL}={id}."
            );
        }
        if provider.is_empty() {
            return "The workers are reserved for other accounts: ask the operator for one.".into();
        }
        if self.selector.architectures.contains(provider) {
            return crate::architecture::no_workers_message(provider);
        }
        let expected = self.selector.shown();
        if expected.is_empty() {
            return format!("There is no worker for the capacity provider {provider}.");
        }
        format!(
            "No worker belongs to the capacity provider {provider}: start one with the labels that it selects ({expected})."
        )
    }
}

/// The error text for scaling configurations of functions without a capacity provider.
pub const NO_PROVIDER: &str =
    "Scaling configurations are supported for functions with a capacity provider only.";

/// The error text for `PublishTo` of a function without a capacity provider.
pub const PUBLISH_TO_NEEDS_PROVIDER: &str =
    "PublishTo is supported for functions with a capacity provider only.";

/// The name of the provider that each account has without creating it. It selects all workers.
pub const DEFAULT_PROVIDER: &str = "default";

/// Returns the ARN of a provider.
pub fn provider_arn(region: &str, account: &AccountId, name: &str) -> String {
    format!("arn:aws:lambda:{region}:{account}:capacity-provider:{name}")
}

/// Returns the name of the provider that a function references by its ARN. Rejects providers of
/// another account or region.
pub fn own_provider<'a>(region: &str, account: &AccountId, arn: &'a str) -> Result<&'a str> {
    let arn = Arn::parse_for("lambda", arn).unwrap_or_default();
    match arn.id("capacity-provider") {
        Some(name) if arn.region == region && !name.contains(':') => {
            if arn.account == account.as_str() {
                return Ok(name);
            }
            Err(Error::new(
                ErrorCode::AccessDenied,
                "Cross-account pass capacity-provider is not allowed.",
            ))
        }
        _ => Err(Error::invalid("Capacity provider arn invalid")),
    }
}

/// Returns AWS's error for a capacity provider that does not exist. `request` is the provider as
/// the request names it.
pub fn provider_not_found(request: &str) -> Error {
    Error::new(
        ErrorCode::NotFound,
        format!(
            "Capacity provider not found: {request}. Check that the ARN is correct and the capacity provider exists in this Region."
        ),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn members(fields: Value) -> ModelFields {
        serde_json::from_value::<Map<String, Value>>(fields)
            .unwrap()
            .into_iter()
            .fold(ModelFields::default(), |mut members, (name, value)| {
                members.put(&name, Some(value));
                members
            })
    }

    fn build_provider(fields: Value) -> Result<CapacityProvider> {
        CapacityProvider::new("p", &members(fields), UnixMs(1))
    }

    fn labels(text: &str) -> Labels {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(k, v)| (k.into(), v.into())).collect()
    }

    #[test]
    fn tags_and_instance_requirements_select_workers() {
        let tags = |tags| json!({"PropagateTags": {"Mode": "Explicit", "ExplicitTags": tags}});
        let needs = |needs| json!({"InstanceRequirements": needs});
        let table = [
            (json!({}), "", true),
            (json!({}), "gpu=yes", true),
            (tags(json!({"gpu": "yes"})), "gpu=yes zone=a", true),
            (tags(json!({"gpu": "yes"})), "gpu=no", false),
            (tags(json!({"gpu": "yes", "zone": "a"})), "gpu=yes", false),
            (json!({"PropagateTags": {"Mode": "None"}}), "", true),
            (
                needs(json!({"Architectures": ["arm64"]})),
                "architecture=arm64",
                true,
            ),
            (
                needs(json!({"Architectures": ["arm64"]})),
                "architecture=x86_64",
                false,
            ),
            (needs(json!({"Architectures": ["arm64"]})), "", false),
            (
                needs(json!({"AllowedInstanceTypes": ["m7*", "big"]})),
                "instance-type=m7.large",
                true,
            ),
            (
                needs(json!({"AllowedInstanceTypes": ["m7*", "big"]})),
                "instance-type=bigger",
                false,
            ),
            (needs(json!({"AllowedInstanceTypes": ["m7*"]})), "", false),
            (
                needs(json!({"ExcludedInstanceTypes": ["*.nano"]})),
                "instance-type=t2.nano",
                false,
            ),
            (
                needs(json!({"ExcludedInstanceTypes": ["*.nano"]})),
                "instance-type=t2.large",
                true,
            ),
            (
                needs(json!({"ExcludedInstanceTypes": ["*.nano"]})),
                "",
                true,
            ),
        ];
        for (fields, worker, expected) in table {
            let selector = build_provider(fields.clone()).unwrap().selector();
            assert_eq!(
                selector.selects(&labels(worker)),
                expected,
                "{fields} {worker}"
            );
        }
    }

    #[test]
    fn a_star_stands_for_any_text() {
        for (pattern, text, expected) in [
            ("a", "a", true),
            ("a", "ab", false),
            ("*", "", true),
            ("a*c", "abc", true),
            ("a*c", "abcd", false),
            ("a*b*c", "a-b-b-c", true),
            ("ab*ba", "aba", false),
            ("*x*", "axb", true),
        ] {
            assert_eq!(is_like(pattern, text), expected, "{pattern} {text}");
        }
    }

    #[test]
    fn contradicting_members_are_rejected() {
        let rejected = |fields| build_provider(fields).unwrap_err().message;
        let scaling = |mode: &str| json!({"CapacityProviderScalingConfig": {"ScalingMode": mode, "ScalingPolicies": []}});
        assert!(rejected(scaling("Auto")).starts_with("A scaling policy can't"));
        build_provider(scaling("Manual")).unwrap();
        let types = json!({"AllowedInstanceTypes": ["a"], "ExcludedInstanceTypes": ["b"]});
        assert!(rejected(json!({"InstanceRequirements": types})).contains("at the same time"));
        let tags = json!({"ExplicitTags": {"gpu": "yes"}});
        assert!(rejected(json!({"PropagateTags": tags})).contains("Explicit."));
    }

    #[test]
    fn a_selector_is_short() {
        let tags = |value: usize| {
            let tags = json!({"gpu": "y".repeat(value)});
            members(json!({"PropagateTags": {"Mode": "Explicit", "ExplicitTags": tags}}))
        };
        check_selector(&tags(SELECTOR_MAX_BYTES - 11)).unwrap();
        let error = check_selector(&tags(SELECTOR_MAX_BYTES - 10)).unwrap_err();
        assert_eq!(error.code, ErrorCode::InvalidParameterValue);
        for list in ["AllowedInstanceTypes", "ExcludedInstanceTypes"] {
            let of = |types: usize| {
                let types = vec!["m7i.large"; types];
                members(json!({"InstanceRequirements": {list: types}}))
            };
            check_selector(&of(30)).unwrap();
            check_selector(&of(400)).unwrap_err();
        }
    }

    #[test]
    fn an_update_changes_what_is_sent_of_the_scaling_configuration() {
        let scaling = |provider: &CapacityProvider| provider.members.get::<Value>(SCALING);
        let provider = build_provider(json!({SCALING: {"MaxVCpuCount": 4}})).unwrap();
        assert_eq!(
            scaling(&provider),
            Some(json!({"MaxVCpuCount": 4, "ScalingMode": "Auto"}))
        );
        let policies = json!([{"PredefinedMetricType": "m", "TargetValue": 50.0}]);
        let manual = json!({SCALING: {"ScalingMode": "Manual", "ScalingPolicies": policies}});
        let manual = provider.updated(&members(manual), UnixMs(2)).unwrap();
        let expected =
            json!({"MaxVCpuCount": 4, "ScalingMode": "Manual", "ScalingPolicies": policies});
        assert_eq!(scaling(&manual), Some(expected));
        let auto = json!({SCALING: {"ScalingMode": "Auto"}});
        let auto = manual.updated(&members(auto), UnixMs(3)).unwrap();
        assert_eq!(scaling(&auto), scaling(&provider));
        assert_eq!(auto.last_modified, UnixMs(3));
    }

    #[test]
    fn a_function_may_name_providers_of_its_own_account_and_region() {
        let account: AccountId = "123456789012".parse().unwrap();
        let arn = provider_arn("us-east-1", &account, "gpu");
        assert_eq!(own_provider("us-east-1", &account, &arn).unwrap(), "gpu");
        let code = |region, arn: &str| own_provider(region, &account, arn).unwrap_err().code;
        assert_eq!(code("eu-west-1", &arn), ErrorCode::InvalidParameterValue);
        let other = arn.replace("123456789012", "210987654321");
        assert_eq!(code("us-east-1", &other), ErrorCode::AccessDenied);
    }

    #[test]
    fn the_error_for_a_provider_without_workers_names_the_labels() {
        let fields = json!({
            "PropagateTags": {"Mode": "Explicit", "ExplicitTags": {"gpu": "yes"}},
            "InstanceRequirements": {"Architectures": ["x86_64"]},
        });
        let placement = WorkerPlacement {
            provider: "arn".into(),
            selector: build_provider(fields).unwrap().selector(),
        };
        assert!(
            placement
                .no_workers_message()
                .ends_with("(architecture=x86_64, gpu=yes).")
        );
    }
}
