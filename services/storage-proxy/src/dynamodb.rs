//! The permissions for requests to DynamoDB and DynamoDB Streams, except for those on `items`. Source:
//! <https://docs.aws.amazon.com/service-authorization/latest/reference/list_amazondynamodb.html>

use hearth_aws_protocol::ApiError;
use hearth_kit::ArnScope;

use super::RequiredPermission;
use super::document::invalid;
use super::json::{JsonCall, find};
use super::resource::{Resource, ResourceTarget, name};

/// The way in which a DynamoDB operation's request names the resources that it needs permission
/// for.
#[derive(Clone, Copy)]
enum ResourceSelector {
    Account,
    /// The operation covers the streams of one table or of all tables. AWS's guide and SAM grant
    /// this on the resource `table/NAME/stream/*`.
    Streams,
    /// `TableName` is the name or the ARN of a table.
    Table,
    /// A table, or one of its indexes.
    Index,
    /// A request member holds the ARN of a table's subresource. The fields are the member's name
    /// and the kind of subresource, such as `stream`.
    Part(&'static str, &'static str),
    /// `ResourceArn` is a table or a stream.
    Tagged,
    Iterator,
    /// `TableArn` is a table. A list without it covers the account.
    Arn,
    /// `TargetTableName` is a new table, and a table or a backup is its source.
    Restore,
    Import,
}

/// The actions that a restore needs on its new table. Source:
/// <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/backuprestore_IAM.html>
const OF_RESTORES: &str = "BatchWriteItem DeleteItem GetItem PutItem Query Scan UpdateItem";

/// Whether an operation creates a table from other data.
pub(super) fn fills_table(operation: &str) -> bool {
    is_restore(operation) || operation == "ImportTable"
}

/// Whether an external server would use a further resource with the operator's key for an operation,
/// or show those of all accounts. Only the management account's root may then call it.
pub(super) fn uses_other_resources(operation: &str) -> bool {
    fills_table(operation) || operation.contains("Export") || operation.contains("Import")
}

/// The operations that the gateway can authorize. Replication uses further resources with the
/// operator's key, so only the account's root may call its operations.
const OPERATIONS: [(ResourceSelector, &str); 13] = [
    (
        ResourceSelector::Arn,
        "ExportTableToPointInTime ListExports ListImports",
    ),
    (
        ResourceSelector::Restore,
        "RestoreTableFromBackup RestoreTableToPointInTime",
    ),
    (ResourceSelector::Import, "ImportTable"),
    (
        ResourceSelector::Part("ExportArn", "export"),
        "DescribeExport",
    ),
    (
        ResourceSelector::Part("ImportArn", "import"),
        "DescribeImport",
    ),
    (
        ResourceSelector::Account,
        "DescribeEndpoints DescribeLimits ListBackups ListContributorInsights ListGlobalTables
        ListTables",
    ),
    (ResourceSelector::Streams, "ListStreams"),
    (
        ResourceSelector::Table,
        "CreateBackup CreateTable DeleteTable DescribeContinuousBackups
        DescribeKinesisStreamingDestination DescribeTable DescribeTableReplicaAutoScaling
        DescribeTimeToLive DisableKinesisStreamingDestination UpdateContinuousBackups UpdateTable
        UpdateTableReplicaAutoScaling UpdateTimeToLive",
    ),
    (
        ResourceSelector::Index,
        "DescribeContributorInsights SearchVectors UpdateContributorInsights",
    ),
    (
        ResourceSelector::Part("StreamArn", "stream"),
        "DescribeStream GetShardIterator",
    ),
    (
        ResourceSelector::Part("BackupArn", "backup"),
        "DeleteBackup DescribeBackup",
    ),
    (
        ResourceSelector::Tagged,
        "DeleteResourcePolicy GetResourcePolicy ListTagsOfResource PutResourcePolicy TagResource
        UntagResource",
    ),
    (ResourceSelector::Iterator, "GetRecords"),
];

/// Returns the permissions that a request needs. `issued_for` is the stream for which the request's
/// shard iterator was issued.
pub(super) fn needed(
    scope: ArnScope<'_>,
    call: &JsonCall,
    issued_for: Option<&str>,
) -> Result<Vec<RequiredPermission>, ApiError> {
    let (operation, input) = (&*call.operation, &call.input);
    let action = format!("dynamodb:{operation}");
    let part =
        |member, arn: &str, kind| match ResourceTarget::parse(scope, "dynamodb", member, arn)? {
            (target, found) if found == kind => Ok(target),
            _ => Err(invalid(member)),
        };
    let targets = match find(&OPERATIONS, operation)? {
        ResourceSelector::Account => {
            return Ok(vec![RequiredPermission::untagged(action, "*")]);
        }
        ResourceSelector::Streams => match input.optional("TableName")? {
            Some(name) => vec![table(scope, name)?.part("stream", "*")],
            None => {
                let all = scope.arn("dynamodb", "table/*/stream/*");
                return Ok(vec![RequiredPermission::untagged(action, all)]);
            }
        },
        ResourceSelector::Index => {
            let table = table(scope, input.required("TableName")?)?;
            vec![match input.optional("IndexName")? {
                Some(index) => table.part("index", name("IndexName", index)?),
                None => table,
            }]
        }
        ResourceSelector::Table => vec![table(scope, input.required("TableName")?)?],
        ResourceSelector::Part(member, kind) => vec![part(member, input.required(member)?, kind)?],
        ResourceSelector::Iterator => {
            vec![part("ShardIterator", issued_for.unwrap_or(""), "stream")?]
        }
        ResourceSelector::Arn => match input.optional("TableArn")? {
            None if operation.starts_with("List") => {
                return Ok(vec![RequiredPermission::untagged(action, "*")]);
            }
            _ => vec![table(scope, input.required("TableArn")?)?],
        },
        ResourceSelector::Restore => return of_restore(scope, call, &action),
        ResourceSelector::Import => {
            let parameters = input.get("TableCreationParameters");
            vec![table(
                scope,
                name("TableName", parameters.required("TableName")?)?,
            )?]
        }
        ResourceSelector::Tagged => {
            let arn = input.required("ResourceArn")?;
            let (target, kind) = ResourceTarget::parse(scope, "dynamodb", "ResourceArn", arn)?;
            // A stream ARN also needs the permission on its table, because the embedded server
            // applies tag operations on any ARN below a table to the table's own tags.
            match (&target.resource, kind) {
                (_, "stream") if operation.ends_with("ResourcePolicy") => vec![target],
                (Resource::Table(name), "stream") => vec![table(scope, name)?, target],
                (_, "") => vec![target],
                _ => return Err(invalid("ResourceArn")),
            }
        }
    };
    let mut actions = vec![action];
    if operation == "CreateTable" && !input.get("Tags").elements().is_empty() {
        actions.push("dynamodb:TagResource".to_owned());
    }
    if input.has("ResourcePolicy") {
        actions.push("dynamodb:PutResourcePolicy".to_owned());
    }
    let mut all = Vec::new();
    for target in targets {
        for action in &actions {
            all.push(target.permission(action).with_request_tags(call)?);
        }
    }
    Ok(all)
}

/// Returns the table that a restore creates.
pub(super) fn restore_target(
    scope: ArnScope<'_>,
    call: &JsonCall,
) -> Result<ResourceTarget, ApiError> {
    table(
        scope,
        name("TargetTableName", call.input.required("TargetTableName")?)?,
    )
}

pub(super) fn is_restore(operation: &str) -> bool {
    operation.starts_with("RestoreTable")
}

/// Returns the permissions of a restore.
fn of_restore(
    scope: ArnScope<'_>,
    call: &JsonCall,
    action: &str,
) -> Result<Vec<RequiredPermission>, ApiError> {
    let input = &call.input;
    let target = restore_target(scope, call)?;
    let on_target = |action| target.permission(format!("dynamodb:{action}"));
    let mut all: Vec<_> = OF_RESTORES.split(' ').map(on_target).collect();

    let source = if call.operation == "RestoreTableFromBackup" {
        all.push(target.permission(action));
        match ResourceTarget::parse(scope, "dynamodb", "BackupArn", input.required("BackupArn")?)? {
            (backup, "backup") => backup,
            _ => return Err(invalid("BackupArn")),
        }
    } else {
        match (
            input.optional("SourceTableName")?,
            input.optional("SourceTableArn")?,
        ) {
            (Some(text), None) | (None, Some(text)) => table(scope, text)?,
            _ => {
                return Err(ApiError::validation(
                    "Specify either SourceTableName or SourceTableArn.",
                ));
            }
        }
    };
    all.insert(0, source.permission(action));
    Ok(all)
}

/// Returns the table of a name or an ARN.
pub(super) fn table(scope: ArnScope<'_>, text: &str) -> Result<ResourceTarget, ApiError> {
    if !text.starts_with("arn:") {
        return Ok(ResourceTarget::from_name(
            scope,
            "dynamodb",
            name("TableName", text)?,
        ));
    }
    match ResourceTarget::parse(scope, "dynamodb", "TableName", text)? {
        (table, "") => Ok(table),
        _ => Err(invalid("TableName")),
    }
}
