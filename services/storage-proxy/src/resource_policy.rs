//! The resource policies of tables, streams and stream consumers. A server sees only the operator's
//! key, so the gateway stores and evaluates them. Sources:
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/access-control-resource-based.html>,
//! <https://docs.aws.amazon.com/streams/latest/dev/controlling-access.html>

use std::sync::Arc;

use hearth_aws_client::Service;
use hearth_aws_protocol::{ApiError, ErrorCode};
use hearth_core::Arn;
use hearth_core::policy::Policy;
use hearth_kit::{Context, DocumentType, NewDocument, StoredDocument, WatchedDocument, transact};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::json::{JsonCall, find};
use super::namespace::Namespace;
use super::{lookup, public_access};

const POLICY_NOT_FOUND: ErrorCode = ErrorCode::new("PolicyNotFoundException", 400);
const RESOURCE_NOT_FOUND: ErrorCode = ErrorCode::new("ResourceNotFoundException", 400);
const INVALID_ARGUMENT: ErrorCode = ErrorCode::new("InvalidArgumentException", 400);
/// The `ExpectedRevisionId` of a resource without a policy.
const NO_POLICY: &str = "NO_POLICY";
/// An index has the policy of its table.
const INDEX: &str = "/index/";
/// The actions that a policy can allow to other accounts.
const SHAREABLE: &str = "BatchGetItem BatchWriteItem ConditionCheckItem DeleteItem DescribeStream
    DescribeStreamConsumer DescribeStreamSummary DescribeTable GetItem GetRecords GetShardIterator
    ListShards ListTagsForStream ListTagsOfResource PutItem PutRecord PutRecords Query Scan
    SubscribeToShard UpdateItem";

/// A resource policy. The document's name is the last part of the ARN, such as `table/orders`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StoragePolicy {
    policy: Policy,
    /// A time in milliseconds since 1970, which grows with each change.
    revision_id: u64,
}

impl DocumentType for StoragePolicy {
    const KIND: &'static str = "storage/policy";
}

impl WatchedDocument for StoragePolicy {
    type View = Policy;

    fn view(found: StoredDocument<Self>) -> Policy {
        found.value.policy
    }
}

fn document_name(arn: &str) -> &str {
    let path = Arn::parts(arn).resource;
    match path.splitn(4, '/').collect::<Vec<_>>()[..] {
        [kind, table, "index", _] => &path[..kind.len() + 1 + table.len()],
        _ => path,
    }
}

/// Returns the policy that applies to an action on a resource of the account of `owner`.
pub(super) async fn for_action(
    owner: &Context,
    action: &str,
    arn: &str,
    is_member: bool,
) -> Result<Option<Arc<Policy>>, ApiError> {
    let operation = action.split_once(':').unwrap_or_default().1;
    if is_creation(operation) || (!is_member && find(&[((), SHAREABLE)], operation).is_err()) {
        return Ok(None);
    }
    owner
        .watched_or_read::<StoragePolicy>(document_name(arn))
        .await
}

/// Whether the policy of any table or stream of the account has a `Deny`, or may have one.
pub(super) fn has_any_deny(cx: &Context) -> bool {
    let mirror = cx.platform.mirror();
    let policies = mirror.all::<StoragePolicy>(cx.account(), "");
    !mirror.is_complete() || policies.iter().any(|(_, policy)| policy.has_deny())
}

fn is_creation(operation: &str) -> bool {
    matches!(operation, "CreateStream" | "CreateTable" | "ImportTable")
}

/// Whether a request reads or changes a policy. The server must never get it unchanged.
pub(super) fn is_used_by(call: &JsonCall) -> bool {
    call.operation.ends_with("ResourcePolicy") || call.input.has("ResourcePolicy")
}

fn parse(service: Service, text: &str, arn: &str) -> Result<Policy, ApiError> {
    let invalid = |reason: &str| {
        let text = format!("Invalid policy document for {arn}: {reason}");
        match service {
            Service::Kinesis => ApiError::new(INVALID_ARGUMENT, text),
            _ => ApiError::validation(text),
        }
    };
    let policy =
        Policy::parse_storage(text, arn, INDEX).map_err(|error| invalid(&error.message))?;
    if policy.statement.iter().any(public_access::is_public) {
        return Err(invalid(
            "it grants public access. Name the principals, or add a condition such as aws:PrincipalOrgID.",
        ));
    }
    Ok(policy)
}

/// The policy of the resource that an authorized request names.
pub(super) struct PolicyTarget<'a> {
    pub(super) namespace: &'a Namespace<'a>,
    /// The resource's ARN, with the cluster's region and the owner's account.
    pub(super) arn: &'a str,
    /// The policy in a `CreateTable` request. It is stored only if this request creates the table.
    pub(super) initial: Option<Policy>,
}

impl PolicyTarget<'_> {
    /// Does the work that precedes the server's. Returns the output if the request is only about the
    /// policy, and so is complete.
    pub(super) async fn before_request(
        &mut self,
        call: &mut JsonCall,
    ) -> Result<Option<Value>, ApiError> {
        if is_creation(&call.operation) || super::dynamodb::fills_table(&call.operation) {
            let text = call.input.optional("ResourcePolicy")?;
            self.initial = text
                .map(|text| parse(call.service, text, self.arn))
                .transpose()?;
            call.input.remove("ResourcePolicy");
            // A policy that was left by an earlier resource of this name must not apply.
            if !self.stored_names().await?.is_empty() && !self.exists(call.service).await? {
                self.remove_all().await?;
            }
            return Ok(None);
        }
        if !is_used_by(call) {
            return Ok(None);
        }
        if !self.exists(call.service).await? {
            let text = format!("Requested resource not found: {}", self.arn);
            return Err(ApiError::new(RESOURCE_NOT_FOUND, text));
        }
        let policy = match &*call.operation {
            "GetResourcePolicy" => return self.get(call.service).await.map(Some),
            "PutResourcePolicy" => Some(parse(
                call.service,
                call.input.required("Policy")?,
                self.arn,
            )?),
            "DeleteResourcePolicy" => None,
            _ => return Err(super::invalid("ResourcePolicy")),
        };
        let revision = self
            .replace(policy, call.input.optional("ExpectedRevisionId")?)
            .await?;
        match (call.service, revision) {
            (Service::DynamoDb, Some(id)) => Ok(Some(json!({ "RevisionId": id.to_string() }))),
            (Service::Kinesis, None) => Err(self.no_policy(RESOURCE_NOT_FOUND)),
            _ => Ok(Some(json!({}))),
        }
    }

    /// Stores the policy of a table that the server has created, or removes those of a deleted resource.
    pub(super) async fn after_success(&self, operation: &str) -> Result<(), ApiError> {
        match operation {
            "DeleteStream" | "DeleteTable" | "DeregisterStreamConsumer" => self.remove_all().await,
            "CreateTable" if self.initial.is_some() => {
                let stored = self.replace(self.initial.clone(), None).await;
                if stored.is_err() {
                    // The table must not exist without its policy.
                    let name = document_name(self.arn).trim_start_matches("table/");
                    let input = json!({ "TableName": self.namespace.server_name(name).await? });
                    lookup::call(self.namespace.app, Service::DynamoDb, "DeleteTable", &input)
                        .await?;
                }
                stored.map(drop)
            }
            _ => Ok(()),
        }
    }

    fn no_policy(&self, code: ErrorCode) -> ApiError {
        ApiError::new(
            code,
            format!(
                "Resource-based policy not found for the provided ResourceArn: {}",
                self.arn
            ),
        )
    }

    async fn get(&self, service: Service) -> Result<Value, ApiError> {
        let found = self
            .namespace
            .cx
            .get::<StoragePolicy>(document_name(self.arn))
            .await?;
        match (service, found.map(|found| found.value)) {
            (Service::Kinesis, None) => Ok(json!({ "Policy": "{}" })),
            (Service::Kinesis, Some(found)) => Ok(json!({ "Policy": found.policy.text() })),
            (_, None) => Err(self.no_policy(POLICY_NOT_FOUND)),
            (_, Some(found)) => Ok(json!({
                "Policy": found.policy.text(),
                "RevisionId": found.revision_id.to_string(),
            })),
        }
    }

    /// Stores or deletes the policy. Returns the revision id of the new one, or of the deleted one.
    async fn replace(
        &self,
        policy: Option<Policy>,
        expected: Option<&str>,
    ) -> Result<Option<u64>, ApiError> {
        let (cx, name) = (self.namespace.cx, document_name(self.arn));
        let (old_id, revision_id) = transact!(cx, |plan| {
            let found = cx.get::<StoragePolicy>(name).await?;
            let old_id = found.as_ref().map(|found| found.value.revision_id);
            let current = old_id.map_or_else(|| NO_POLICY.to_owned(), |id| id.to_string());
            if expected.is_some_and(|expected| expected != current) {
                return Err(self.no_policy(POLICY_NOT_FOUND));
            }
            let revision_id = cx.platform.unix_ms().max(old_id.unwrap_or(0) + 1);
            let new = policy.clone().map(|policy| StoragePolicy {
                policy,
                revision_id,
            });
            match (found, new) {
                (None, None) => return Ok(None),
                (Some(found), None) => plan.delete(&found),
                (Some(found), Some(new)) if found.value.policy == new.policy => return Ok(old_id),
                (Some(found), Some(value)) => plan.replace(&StoredDocument { value, ..found })?,
                (None, Some(value)) => plan.create(NewDocument::new(name, &value))?,
            }
            (old_id, revision_id)
        })?;
        Ok(policy.map(|_| revision_id).or(old_id))
    }

    /// Returns the document names of the policies of the resource and of its streams or consumers.
    async fn stored_names(&self) -> Result<Vec<String>, ApiError> {
        let (own, mut names) = (document_name(self.arn), Vec::new());
        self.namespace
            .cx
            .each::<StoragePolicy>(own, |found| names.push(found.name))
            .await?;
        names.retain(|name| name == own || name[own.len()..].starts_with('/'));
        Ok(names)
    }

    async fn remove_all(&self) -> Result<(), ApiError> {
        let cx = self.namespace.cx;
        for name in self.stored_names().await? {
            let mut plan = cx.plan();
            plan.remove::<StoragePolicy>(&name);
            cx.commit(plan).await?;
        }
        Ok(())
    }

    pub(super) async fn exists(&self, service: Service) -> Result<bool, ApiError> {
        let path: Vec<&str> = document_name(self.arn).split('/').collect();
        let (operation, member, name) = match path[..] {
            ["table", name, ..] => ("DescribeTable", "TableName", name),
            ["stream", name] => ("DescribeStreamSummary", "StreamName", name),
            _ => ("DescribeStreamConsumer", "ConsumerARN", self.arn),
        };
        let input = json!({ member: self.namespace.server_name(name).await? });
        let output = lookup::call(self.namespace.app, service, operation, &input).await?;
        let output = output.ok_or_else(|| super::invalid(member))?;
        Ok(match path[..] {
            ["table", _, "stream", label] => output["Table"]["LatestStreamLabel"] == label,
            _ => !output.is_null(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCOPE: &str = "arn:aws:dynamodb:r:123456789012:";

    #[test]
    fn an_index_has_the_policy_of_its_table_and_a_stream_has_its_own() {
        for (path, name) in [
            ("table/a/index/i", "table/a"),
            ("table/index/index/i", "table/index"),
            ("table/index/stream/1T2:3", "table/index/stream/1T2:3"),
        ] {
            assert_eq!(document_name(&format!("{SCOPE}{path}")), name);
        }
    }

    #[test]
    fn a_policy_names_only_its_resource_and_is_not_public() {
        for (principal, path, is_valid) in [
            ("210987654321", "table/a", true),
            ("210987654321", "table/a/index/*", true),
            ("210987654321", "table/b", false),
            ("210987654321", "table/a/stream/*", false),
            ("*", "table/a", false),
        ] {
            let policy = json!({ "Statement": {
                "Effect": "Allow", "Action": "dynamodb:*",
                "Principal": { "AWS": principal }, "Resource": format!("{SCOPE}{path}"),
            }});
            let parsed = parse(
                Service::DynamoDb,
                &policy.to_string(),
                &format!("{SCOPE}table/a"),
            );
            assert_eq!(parsed.is_ok(), is_valid, "{policy}");
        }
    }
}
