//! Drift detection: the differences between the template of a stack and its resources. A detection is
//! complete when its request returns. Source:
//! <https://docs.aws.amazon.com/AWSCloudFormation/latest/UserGuide/using-cfn-stack-drift.html>

mod secrets;

use std::collections::{BTreeMap, BTreeSet};

use futures::{FutureExt as _, StreamExt as _};
use hearth_kit::cloudformation::{Difference, ResourceJob, StackInfo, compare, text};
use hearth_kit::{CallError, Context, Error, StoredDocument, page, timestamp};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use self::secrets::SecretPointers;
use crate::documents::{PhysicalResource, Resource, Stack};
use crate::model::{
    DescribeStackDriftDetectionStatusInput, DescribeStackDriftDetectionStatusOutput,
    DescribeStackResourceDriftsInput, DescribeStackResourceDriftsOutput, DetectStackDriftInput,
    DetectStackDriftOutput, DetectStackResourceDriftInput, DetectStackResourceDriftOutput,
    PropertyDifference, StackResourceDrift,
};
use crate::record::truncate_reason;
use crate::run::{CONCURRENT_MAX, reason};
use crate::scope::TemplateScope;
use crate::stacks::live;
use crate::template::{Template, resolve_properties};
use crate::{exports, invalid, requests, work};

/// The number of detections whose results a stack keeps.
const DETECTIONS_MAX: usize = 5;
/// The largest result for one resource that is stored with its properties.
const RESULT_MAX_BYTES: usize = 64 << 10;
const PAGE: usize = 100;
const NOT_CHECKED: &str = "NOT_CHECKED";
/// The list properties that other resources of a stack can add entries to, each with the member
/// that names an entry. For example, `AWS::IAM::Policy` adds to a role's policies.
const SHARED: [(&str, &str); 5] = [
    ("Groups", ""),
    ("ManagedPolicyArns", ""),
    ("Policies", "PolicyName"),
    ("SecurityGroupEgress", "SecurityGroupRuleId"),
    ("SecurityGroupIngress", "SecurityGroupRuleId"),
];

/// The result of `DetectStackDrift`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DriftDetection {
    id: String,
    time_ms: u64,
    drifted_count: usize,
    /// The number of resources that could not be read.
    unknown_count: usize,
}

impl DriftDetection {
    fn status(&self) -> &'static str {
        match (self.drifted_count, self.unknown_count) {
            (0, 0) => "IN_SYNC",
            (0, _) => "UNKNOWN",
            _ => "DRIFTED",
        }
    }
}

/// The result of the last check of a resource.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ResourceDrift {
    /// `IN_SYNC`, `MODIFIED`, `DELETED` or `UNKNOWN`.
    status: String,
    time_ms: u64,
    expected: Value,
    actual: Value,
    differences: Vec<Difference>,
    reason: Option<String>,
}

impl Stack {
    /// Returns the drift status, and the time of the last detection in milliseconds since 1970.
    pub(crate) fn drift_status(&self) -> (String, Option<u64>) {
        let last = self.detections.last();
        let status = last.map_or(NOT_CHECKED, DriftDetection::status);
        (status.to_owned(), last.map(|one| one.time_ms))
    }
}

impl Resource {
    /// Returns the drift status, and the time of the last check in milliseconds since 1970.
    pub(crate) fn drift_status(&self) -> (String, Option<u64>) {
        let last = self.drift.as_ref();
        let status = last.map_or(NOT_CHECKED, |one| &one.status);
        (status.to_owned(), last.map(|one| one.time_ms))
    }
}

/// Removes from `actual` the list entries that other resources of the stack added, so that they do
/// not count as drift. `owners` has the names of those entries. Entries that the resource itself
/// declares are kept.
fn remove_shared(expected: &Value, actual: &mut Value, owners: &BTreeSet<String>) {
    for (property, key) in SHARED {
        let name = |entry: &Value| text(entry.get(key).unwrap_or(entry));
        let declared: Vec<String> = hearth_kit::cloudformation::items(&expected[property])
            .map(name)
            .collect();
        if let Some(Value::Array(entries)) = actual.get_mut(property) {
            entries
                .retain(|entry| declared.contains(&name(entry)) || !owners.contains(&name(entry)));
        }
    }
}

/// Checks a stack's resources for drift.
struct DriftChecker {
    /// The context of the stack's role, or of the caller.
    cx: Context,
    stack_info: StackInfo,
    /// The names of the entries that resources add to shared lists.
    owners: BTreeSet<String>,
}

impl DriftChecker {
    fn new(
        cx: &Context,
        stack: &Stack,
        physical: &BTreeMap<String, PhysicalResource>,
    ) -> Result<Self, Error> {
        let entries = |one: &PhysicalResource| {
            [
                one.id.clone(),
                one.attribute("PolicyName"),
                one.attribute("GroupName"),
            ]
        };
        Ok(Self {
            cx: requests::role_or_caller_context(cx, stack.settings.role_arn.as_ref())?,
            stack_info: StackInfo {
                id: stack.id.clone(),
                name: stack.name.clone(),
                tags: stack.current.tags.clone(),
                ..StackInfo::default()
            },
            owners: physical.values().flat_map(entries).collect(),
        })
    }

    /// Returns the drift of a resource. `None`: resources of its type cannot be read.
    async fn resource(
        &self,
        name: &str,
        resource: &Resource,
        properties: Result<Map<String, Value>, String>,
        secrets: &SecretPointers,
    ) -> Option<ResourceDrift> {
        let kind = self.cx.platform.resource_types().get(&resource.kind);
        let (kind, physical) = (
            kind.filter(|kind| kind.is_readable())?,
            resource.physical.as_ref()?,
        );
        let read = async {
            let mut properties =
                properties.map_err(|text| CallError::new("ValidationError", text, 400))?;
            kind.validate(&mut properties, |_| false)?;
            let job = ResourceJob {
                cx: &self.cx,
                stack: &self.stack_info,
                logical_id: name,
                kind: &resource.kind,
                token: &resource.token,
                unresolved: properties.clone(),
                properties,
                changed: BTreeSet::new(),
                before: Some(physical),
                is_name_free: false,
                is_in_doubt: false.into(),
                partial: Mutex::default(),
            };
            Ok::<_, CallError>((kind.expected_state(&job), kind.actual_state(&job).await?))
        };
        let mut drift = ResourceDrift {
            time_ms: self.cx.platform.unix_ms(),
            ..ResourceDrift::default()
        };
        let status = match read.await {
            Err(failure) => {
                drift.reason = Some(truncate_reason(failure.to_string()));
                "UNKNOWN"
            }
            Ok((mut expected, None)) => {
                secrets::remove_references(&mut expected, &mut Value::Null);
                drift.expected = expected;
                "DELETED"
            }
            Ok((mut expected, Some(mut actual))) => {
                secrets::remove_references(&mut expected, &mut actual);
                remove_shared(&expected, &mut actual, &self.owners);
                (drift.actual, drift.differences) = compare(&kind.schema, &expected, &actual);
                drift.expected = expected;
                if drift.differences.is_empty() {
                    "IN_SYNC"
                } else {
                    "MODIFIED"
                }
            }
        };
        status.clone_into(&mut drift.status);
        secrets.hide(&mut drift);
        if serde_json::to_vec(&drift).map_or(true, |json| json.len() > RESULT_MAX_BYTES) {
            (drift.expected, drift.actual, drift.differences) = Default::default();
            drift.reason = Some("The properties are too large to be shown.".to_owned());
        }
        Some(drift)
    }
}

fn check_status(stack: &Stack) -> Result<(), Error> {
    let has_resources = !["CREATE_FAILED", "DELETE_FAILED"].contains(&&*stack.status)
        && !stack.status.starts_with("ROLLBACK");
    if stack.status.ends_with("_IN_PROGRESS") || !has_resources {
        let (name, status) = (&stack.name, &stack.status);
        return Err(invalid(format!(
            "Drift detection is not supported for stack [{name}] in state {status}"
        )));
    }
    Ok(())
}

/// Detects drift for the named resources, or for all if `names` is empty, and stores the results.
/// Returns the resources that have a result.
async fn detect(
    cx: &Context,
    stack: &Stack,
    names: &[String],
) -> Result<Vec<(String, Resource)>, Error> {
    check_status(stack)?;
    let resources = work::resources(cx, stack).await?;
    if let Some(name) = names.iter().find(|name| !resources.contains_key(*name)) {
        return Err(invalid(format!(
            "Resource {name} does not exist for stack {}",
            stack.name
        )));
    }
    let (template, exports) = (
        Template::from_definition(cx, stack, &stack.current).await?,
        exports::all(cx).await?,
    );
    let physical = resources
        .iter()
        .filter_map(|(name, one)| Some((name.clone(), one.physical.clone()?)));
    let physical: BTreeMap<String, PhysicalResource> = physical.collect();
    let masked_definition = crate::preview::without_secrets(&stack.current);
    let masked_physical = secrets::without_data(&resources);
    let mut selected = Vec::new();
    for (name, resource) in resources
        .into_iter()
        .filter(|one| names.is_empty() || names.contains(&one.0))
    {
        let scope = TemplateScope {
            physical: &physical,
            exports: &exports,
            is_preview: false,
            ..TemplateScope::without_resources(cx, stack, &template, &stack.current)
        };
        if let Some(declared) = template.resource(&name) {
            let properties = resolve_properties(declared.properties(), &scope).map_err(reason);
            let masked = TemplateScope {
                physical: &masked_physical,
                exports: &exports,
                is_preview: false,
                ..TemplateScope::without_resources(cx, stack, &template, &masked_definition)
            };
            let secrets = SecretPointers::from_properties(declared.properties(), [&scope, &masked]);
            selected.push((name, resource, properties, secrets));
        }
    }
    let check = &DriftChecker::new(cx, stack, &physical)?;
    let mut checks = Vec::new();
    for (name, mut resource, properties, secrets) in selected {
        checks.push(
            async move {
                resource.drift = Some(
                    check
                        .resource(&name, &resource, properties, &secrets)
                        .await?,
                );
                let document = format!("{}/{name}", stack.unique());
                let stored = cx.update::<Resource, _>(&document, |found| {
                    found.value.drift.clone_from(&resource.drift);
                    Ok(())
                });
                Some(stored.await.map(|_| (name, resource)))
            }
            .boxed(),
        );
    }
    let results: Vec<_> = futures::stream::iter(checks)
        .buffered(CONCURRENT_MAX)
        .collect()
        .await;
    results.into_iter().flatten().collect()
}

fn describe(stack: &Stack, name: String, resource: Resource) -> Option<StackResourceDrift> {
    let drift = resource.drift?;
    let json = |value: &Value| (!value.is_null()).then(|| value.to_string());
    let difference = |one: Difference| {
        let kind = match (&one.expected, &one.actual) {
            (Value::Null, _) => "ADD",
            (_, Value::Null) => "REMOVE",
            _ => "NOT_EQUAL",
        };
        let shown = |value: &Value| {
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned)
        };
        PropertyDifference {
            expected_value: Some(shown(&one.expected)),
            actual_value: Some(shown(&one.actual)),
            property_path: Some(one.path),
            difference_type: Some(kind.to_owned()),
        }
    };
    Some(StackResourceDrift {
        stack_id: Some(stack.id.clone()),
        logical_resource_id: Some(name),
        physical_resource_id: resource.physical.map(|physical| physical.id),
        resource_type: Some(resource.kind),
        expected_properties: json(&drift.expected),
        actual_properties: json(&drift.actual),
        property_differences: Some(drift.differences.into_iter().map(difference).collect()),
        stack_resource_drift_status: Some(drift.status),
        timestamp: Some(timestamp(drift.time_ms)),
        drift_status_reason: drift.reason,
        ..StackResourceDrift::default()
    })
}

pub(crate) async fn detect_stack_drift(
    cx: &Context,
    input: DetectStackDriftInput,
) -> Result<DetectStackDriftOutput, Error> {
    let stack = live(cx, &input.stack_name).await?;
    let results = detect(cx, &stack, &input.logical_resource_ids.unwrap_or_default()).await?;
    let count = |statuses: &[&str]| {
        let all = results.iter();
        all.filter(|(_, one)| statuses.contains(&&*one.drift_status().0))
            .count()
    };
    let detection = DriftDetection {
        id: cx.uuid(),
        time_ms: cx.platform.unix_ms(),
        drifted_count: count(&["DELETED", "MODIFIED"]),
        unknown_count: count(&["UNKNOWN"]),
    };
    let stored = cx.update::<Stack, _>(&stack.name, |found| {
        let all = &mut found.value.detections;
        all.push(detection.clone());
        all.drain(..all.len().saturating_sub(DETECTIONS_MAX));
        Ok(())
    });
    stored.await?;
    Ok(DetectStackDriftOutput {
        stack_drift_detection_id: Some(detection.id),
    })
}

pub(crate) async fn detect_stack_resource_drift(
    cx: &Context,
    input: DetectStackResourceDriftInput,
) -> Result<DetectStackResourceDriftOutput, Error> {
    let (stack, name) = (
        live(cx, &input.stack_name).await?,
        input.logical_resource_id,
    );
    let Some((name, resource)) = detect(cx, &stack, std::slice::from_ref(&name)).await?.pop()
    else {
        return Err(invalid(format!(
            "Drift detection is not supported for the type of resource [{name}]"
        )));
    };
    Ok(DetectStackResourceDriftOutput {
        stack_resource_drift: describe(&stack, name, resource),
    })
}

pub(crate) async fn describe_stack_drift_detection_status(
    cx: &Context,
    input: DescribeStackDriftDetectionStatusInput,
) -> Result<DescribeStackDriftDetectionStatusOutput, Error> {
    let (id, mut result) = (input.stack_drift_detection_id, None);
    cx.each("", |found: StoredDocument<Stack>| {
        if let Some(detection) = found.value.detections.into_iter().find(|one| one.id == id) {
            result = Some((found.value.id, detection));
        }
    })
    .await?;
    let (stack_id, detection) =
        result.ok_or_else(|| invalid(format!("Drift detection [{id}] does not exist")))?;
    let failed = detection.unknown_count;
    let reason = format!(
        "Failed to detect drift on {failed} resource(s). DescribeStackResourceDrifts has the reasons."
    );
    let status = if failed > 0 {
        "DETECTION_FAILED"
    } else {
        "DETECTION_COMPLETE"
    };
    Ok(DescribeStackDriftDetectionStatusOutput {
        stack_id: Some(stack_id),
        stack_drift_detection_id: Some(id),
        stack_drift_status: Some(detection.status().to_owned()),
        detection_status: Some(status.to_owned()),
        detection_status_reason: (failed > 0).then_some(reason),
        drifted_stack_resource_count: i32::try_from(detection.drifted_count).ok(),
        timestamp: Some(timestamp(detection.time_ms)),
    })
}

pub(crate) async fn describe_stack_resource_drifts(
    cx: &Context,
    input: DescribeStackResourceDriftsInput,
) -> Result<DescribeStackResourceDriftsOutput, Error> {
    let stack = live(cx, &input.stack_name).await?;
    let statuses = input
        .stack_resource_drift_status_filters
        .unwrap_or_default();
    let after = input.next_token.as_deref().and_then(page::after);
    let limit = input
        .max_results
        .and_then(|count| usize::try_from(count).ok());
    let prefix = format!("{}/", stack.unique());
    let take = |found: StoredDocument<Resource>| {
        let is_selected = statuses.is_empty() || statuses.contains(&found.value.drift_status().0);
        describe(&stack, found.name[prefix.len()..].to_owned(), found.value).filter(|_| is_selected)
    };
    let (drifts, next_token) = cx.list(&prefix, after, limit.unwrap_or(PAGE), take).await?;
    Ok(DescribeStackResourceDriftsOutput {
        stack_resource_drifts: Some(drifts),
        next_token,
    })
}
