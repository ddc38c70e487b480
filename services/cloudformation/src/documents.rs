//! The stored documents of stacks.
//!
//! A stack is one document. Its resources and its events are documents of their own, and long texts
//! are compressed and split into parts. Every step of an operation is stored before and after it is
//! done, so that another gateway can resume the operation.
//!
//! Templates, parameters, outputs and attributes may have secrets, and services quote inputs in
//! their errors. So all of these are in the secret parts of the documents.

use std::collections::BTreeMap;

pub(crate) use hearth_kit::cloudformation::PhysicalResource;
use hearth_kit::{DocumentType, StoredCaller};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::drift::{DriftDetection, ResourceDrift};
use crate::parameters::Parameter;
use crate::stack_outputs::StackOutputs;
use crate::text::StoredText;

/// A stack. Its document is named after the stack, or after its id once it is deleted.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Stack {
    /// The stack's ARN.
    pub(crate) id: String,
    pub(crate) name: String,
    /// The stack status, such as `CREATE_COMPLETE`.
    pub(crate) status: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
    pub(crate) times: StackTimestamps,
    pub(crate) settings: StackSettings,
    /// The definition of the last completed operation.
    pub(crate) current: StackDefinition,
    /// The running operation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) operation: Option<Operation>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) outputs: Vec<Output>,
    /// Id of the change set that was executed last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) change_set: Option<String>,
    /// The Cloud Control API request that this stack represents. Such a stack is hidden from all
    /// other operations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) request: Option<CloudControlRequest>,
    /// The last drift detections, the newest last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) detections: Vec<DriftDetection>,
}

/// A Cloud Control API request, which changes a single resource that belongs to no user-visible
/// stack.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CloudControlRequest {
    /// The resource type, such as `AWS::Lambda::Function`.
    pub(crate) kind: String,
    pub(crate) action: OperationKind,
    /// The identifier of the resource. A new resource gets it on completion.
    pub(crate) identifier: String,
    /// The digest of the request, so that the same token cannot be reused for a different request.
    /// A secret member, so it is empty in the mirror.
    #[serde(default)]
    pub(crate) digest: String,
    pub(crate) is_cancelled: bool,
    /// The reason for the first failure.
    pub(crate) failure: Option<String>,
}

/// The stack's timestamps, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StackTimestamps {
    pub(crate) created_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) updated_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) deleted_ms: Option<u64>,
}

/// The settings of a stack that are not part of its template.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StackSettings {
    pub(crate) role_arn: Option<String>,
    pub(crate) notification_arns: Vec<String>,
    pub(crate) timeout_minutes: Option<u32>,
    pub(crate) is_protected: bool,
    pub(crate) disable_rollback: bool,
    /// The action if the stack's creation fails. With `DELETE`, the stack is deleted.
    pub(crate) on_failure: Option<String>,
    /// Scheme and host by which the last caller reached the cluster. Function and API URLs start
    /// with it.
    pub(crate) origin: String,
    /// The ids of the stack that this one is nested in, and of the outermost one.
    pub(crate) parent: Option<(String, String)>,
    /// Whether a nested stack keeps its old resources until the update of its parent is complete.
    pub(crate) is_cleanup_deferred: bool,
    /// For a nested stack, its definition before the parent's running update. It is kept for a
    /// rollback until that update is complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) previous: Option<StackDefinition>,
    /// Whether the operation of a nested stack is part of its parent's rollback.
    pub(crate) is_parent_rollback: bool,
}

/// The template of a stack with its parameters.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StackDefinition {
    /// The template as the caller sent it.
    pub(crate) original: StoredText,
    /// The template after its transforms.
    pub(crate) processed: StoredText,
    pub(crate) description: Option<String>,
    pub(crate) parameters: BTreeMap<String, Parameter>,
    pub(crate) capabilities: Vec<String>,
    pub(crate) tags: BTreeMap<String, String>,
    /// The identifiers of the resources to import, by their logical ids.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) imports: BTreeMap<String, Map<String, Value>>,
    /// The values that `Fn::GetStackOutput` returns.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) stack_outputs: StackOutputs,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum OperationKind {
    #[default]
    Create,
    Update,
    Delete,
}

/// An operation on a stack.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Operation {
    pub(crate) id: String,
    pub(crate) kind: OperationKind,
    /// The definition that the stack will have when the operation succeeds.
    pub(crate) target: StackDefinition,
    /// Whether the stack is rolling back to its current definition.
    pub(crate) is_rollback: bool,
    pub(crate) is_cancelled: bool,
    pub(crate) disable_rollback: bool,
    /// The caller who requested the operation. A stack without a role acts as this caller.
    #[serde(flatten)]
    pub(crate) caller: StoredCaller,
    /// The logical ids of the resources that the operation must leave unchanged or must not delete.
    pub(crate) skipped: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    /// The gateway that runs the operation. Empty if there is none yet.
    pub(crate) owner: String,
    /// A heartbeat counter that the owner increments every few seconds.
    pub(crate) heartbeat: u64,
    pub(crate) started_ms: u64,
}

/// An output of a stack.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Output {
    pub(crate) name: String,
    /// A secret member, so it is empty in the mirror.
    #[serde(default)]
    pub(crate) value: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) description: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) export: Option<String>,
}

impl DocumentType for Stack {
    const KIND: &'static str = "cloudformation/stack";
    const SECRET: &'static [&'static str] = &[
        "current.parameters",
        "current.stack_outputs",
        "operation.target.parameters",
        "operation.target.stack_outputs",
        "outputs.value",
        "reason",
        "request.digest",
        "request.failure",
        "settings.previous.parameters",
        "settings.previous.stack_outputs",
    ];
}

impl Operation {
    /// Whether the operation imports existing resources into the stack.
    pub(crate) fn is_import(&self) -> bool {
        !self.target.imports.is_empty()
    }
}

// Every gateway watches all stacks, so that it finds operations that no gateway is running. It
// does not see their secret members, such as the values of outputs.
hearth_kit::watched_as_is!(Stack);

impl Stack {
    /// Returns the unique part of the id, which prefixes the names of the stack's documents.
    pub(crate) fn unique(&self) -> &str {
        self.id.rsplit('/').next().unwrap_or_default()
    }

    /// Whether the stack has been deleted. The deletion time alone does not show this, because a
    /// stack whose deletion failed also has one.
    pub(crate) fn is_deleted(&self) -> bool {
        self.times.deleted_ms.is_some()
            && !["DELETE_FAILED", "DELETE_IN_PROGRESS"].contains(&&*self.status)
    }

    /// Whether an operation is running.
    pub(crate) fn is_busy(&self) -> bool {
        self.operation.is_some()
    }
}

/// A stack that was deleted. The name of its document is the unique part of the id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DeletedStack(pub(crate) Stack);

impl DocumentType for DeletedStack {
    const KIND: &'static str = "cloudformation/deleted-stack";
    const SECRET: &'static [&'static str] = Stack::SECRET;
}

/// A resource of a stack. The name of its document is `UNIQUE/LOGICAL-ID`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Resource {
    /// The resource type, such as `AWS::SSM::Parameter`.
    pub(crate) kind: String,
    pub(crate) status: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
    pub(crate) changed_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) physical: Option<PhysicalResource>,
    /// The physical resource that was replaced. It exists until the operation is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replaced: Option<PhysicalResource>,
    /// The logical ids of the resources that this one depends on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) depends_on: Vec<String>,
    /// The deletion policy: `Delete` or `Retain`.
    pub(crate) on_delete: String,
    pub(crate) on_replace: String,
    /// A random string for names and idempotency. Each new physical resource has its own.
    pub(crate) token: String,
    /// Whether no resource had the name from the template when the creation step started.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_name_free: bool,
    /// The result of the last drift detection since the last change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) drift: Option<ResourceDrift>,
}

impl DocumentType for Resource {
    const KIND: &'static str = "cloudformation/resource";
    const SECRET: &'static [&'static str] = &["physical", "replaced", "reason", "drift"];
}

/// An event of a stack. Document names sort by time, newest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Event {
    pub(crate) id: String,
    pub(crate) resource: String,
    pub(crate) kind: String,
    pub(crate) physical_id: String,
    pub(crate) status: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
}

impl DocumentType for Event {
    const KIND: &'static str = "cloudformation/event";
    const SECRET: &'static [&'static str] = &["reason"];
}

/// A change set. The name of its document is `UNIQUE/NAME`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ChangeSet {
    /// The change set's ARN.
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) status: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
    /// The execution status, such as `AVAILABLE`.
    pub(crate) execution: String,
    pub(crate) created_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) description: Option<String>,
    pub(crate) kind: OperationKind,
    pub(crate) target: StackDefinition,
    pub(crate) settings: StackSettings,
    /// The changes in response format, as a JSON list.
    pub(crate) changes: StoredText,
}

impl ChangeSet {
    /// Whether the change set was executed. An executed change set can be found only by its id, not
    /// by its name.
    pub(crate) fn is_executed(&self) -> bool {
        self.execution.starts_with("EXECUTE_")
    }
}

impl DocumentType for ChangeSet {
    const KIND: &'static str = "cloudformation/change-set";
    const SECRET: &'static [&'static str] =
        &["target.parameters", "target.stack_outputs", "reason"];
}
