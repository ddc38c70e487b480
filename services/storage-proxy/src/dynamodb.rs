//! The permissions for requests to DynamoDB and DynamoDB Streams, with their condition keys. Sources:
//! <https://docs.aws.amazon.com/service-authorization/latest/reference/list_amazondynamodb.html>,
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/transaction-apis-iam.html>

use std::collections::BTreeSet;

use hearth_aws_protocol::ApiError;
use hearth_kit::ArnScope;

use super::document::{Json, invalid};
use super::expression::{self, Token, key_text};
use super::json::{JsonCall, find};
use super::lookup::ResourceDescription;
use super::resource::{Resource, ResourceTarget, name};
use super::{RequiredPermission, partiql};

/// The maximum number of tables, statements or actions in one request, as on AWS.
const ENTRIES_MAX: usize = 100;
/// The maximum number of attributes that policies evaluate. With more, `dynamodb:Attributes` is
/// unknown.
const ATTRIBUTES_MAX: usize = 1_000;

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
    Item,
    Batch,
    Transaction,
    /// PartiQL statements. The field names the request member that lists them. With `None`, the
    /// request itself is a single statement.
    Statements(Option<&'static str>),
}

/// The operations that the gateway can authorize. Restores, imports, exports and replication use
/// further resources with the operator's key, so only the account's root may call them.
const OPERATIONS: [(ResourceSelector, &str); 14] = [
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
        "DescribeContributorInsights Query Scan SearchVectors UpdateContributorInsights",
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
    (
        ResourceSelector::Item,
        "DeleteItem GetItem PutItem UpdateItem",
    ),
    (ResourceSelector::Batch, "BatchGetItem BatchWriteItem"),
    (
        ResourceSelector::Transaction,
        "TransactGetItems TransactWriteItems",
    ),
    (ResourceSelector::Statements(None), "ExecuteStatement"),
    (
        ResourceSelector::Statements(Some("Statements")),
        "BatchExecuteStatement",
    ),
    (
        ResourceSelector::Statements(Some("TransactStatements")),
        "ExecuteTransaction",
    ),
];

/// The members whose keys are names of attributes.
const ATTRIBUTE_MAPS: [&str; 7] = [
    "AttributeUpdates",
    "Expected",
    "Item",
    "Key",
    "KeyConditions",
    "QueryFilter",
    "ScanFilter",
];
const EXPRESSIONS: [&str; 5] = [
    "ConditionExpression",
    "FilterExpression",
    "KeyConditionExpression",
    "ProjectionExpression",
    "UpdateExpression",
];

/// The part of a request that has its partition keys.
#[derive(Debug)]
enum PartitionKeySource<'a> {
    /// The action has no `dynamodb:LeadingKeys`, or the request is not understood.
    None,
    /// Keys or whole items.
    Items(Vec<&'a Json>),
    /// The legacy `KeyConditions` parameter of a query.
    Legacy(&'a Json),
    Condition(Vec<Token<'a>>),
}

/// A permission, without the condition keys that depend on the table's key schema.
#[derive(Debug)]
pub(super) struct TableAccess<'a> {
    needed: RequiredPermission,
    index: Option<&'a str>,
    keys: PartitionKeySource<'a>,
}

impl From<RequiredPermission> for TableAccess<'_> {
    fn from(needed: RequiredPermission) -> Self {
        Self {
            needed,
            index: None,
            keys: PartitionKeySource::None,
        }
    }
}

impl TableAccess<'_> {
    /// Returns the table whose key schema is needed.
    pub(super) fn table(&self) -> Option<&Resource> {
        let table = self.needed.tagged.as_ref();
        table.filter(|_| !matches!(self.keys, PartitionKeySource::None))
    }

    /// Returns the permission, with the condition keys that depend on the table's key schema added.
    pub(super) fn into_permission(
        mut self,
        table: Option<&ResourceDescription>,
    ) -> RequiredPermission {
        let Some(key) = table.and_then(|table| table.partition_key(self.index)) else {
            return self.needed;
        };
        let text = |value: &Json| key_text(value).map(str::to_owned);
        let keys: Option<Vec<String>> = match &self.keys {
            PartitionKeySource::None => None,
            PartitionKeySource::Items(items) => {
                items.iter().map(|item| text(item.get(key))).collect()
            }
            PartitionKeySource::Condition(condition) => expression::leading_keys(condition, key),
            PartitionKeySource::Legacy(conditions) => {
                let condition = conditions.get(key);
                let values = condition.get("AttributeValueList").elements();
                let is_equal = condition.text("ComparisonOperator") == Some("EQ");
                let value = values.first().filter(|_| is_equal && values.len() == 1);
                value.and_then(text).map(|key| vec![key])
            }
        };
        if self.needed.action == "dynamodb:PartiQLSelect" {
            let is_scan = keys.is_none().to_string();
            self.needed.set("dynamodb:fulltablescan", [is_scan]);
        }
        if let Some(keys) = keys.filter(|keys| !keys.is_empty()) {
            self.needed.set("dynamodb:leadingkeys", keys);
        }
        self.needed
    }
}

/// Returns the permissions that a request needs. `issued_for` is the stream for which the request's
/// shard iterator was issued.
pub(super) fn accesses<'a>(
    scope: ArnScope<'_>,
    call: &'a JsonCall,
    issued_for: Option<&str>,
) -> Result<Vec<TableAccess<'a>>, ApiError> {
    let (operation, input) = (&*call.operation, &call.input);
    let action = format!("dynamodb:{operation}");
    let part =
        |member, arn: &str, kind| match ResourceTarget::parse(scope, "dynamodb", member, arn)? {
            (target, found) if found == kind => Ok(target),
            _ => Err(invalid(member)),
        };
    let targets = match find(&OPERATIONS, operation)? {
        ResourceSelector::Account => {
            return Ok(vec![RequiredPermission::untagged(action, "*").into()]);
        }
        ResourceSelector::Streams => match input.optional("TableName")? {
            Some(name) => vec![table(scope, name)?.part("stream", "*")],
            None => {
                let all = scope.arn("dynamodb", "table/*/stream/*");
                return Ok(vec![RequiredPermission::untagged(action, all).into()]);
            }
        },
        ResourceSelector::Item => return Ok(vec![item(scope, call, operation, input)?]),
        ResourceSelector::Index => return Ok(vec![search(scope, call)?]),
        ResourceSelector::Batch => return batch(scope, call),
        ResourceSelector::Transaction => return transaction(scope, call),
        ResourceSelector::Statements(None) => return Ok(vec![statement(scope, call, input)?]),
        ResourceSelector::Statements(Some(member)) => {
            let all = entries(member, input.get(member).elements())?.iter();
            return all.map(|one| statement(scope, call, one)).collect();
        }
        ResourceSelector::Table => vec![table(scope, input.required("TableName")?)?],
        ResourceSelector::Part(member, kind) => vec![part(member, input.required(member)?, kind)?],
        ResourceSelector::Iterator => {
            vec![part("ShardIterator", issued_for.unwrap_or(""), "stream")?]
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
            all.push(target.permission(action).with_request_tags(call)?.into());
        }
    }
    Ok(all)
}

/// Returns the table of a name or an ARN.
fn table(scope: ArnScope<'_>, text: &str) -> Result<ResourceTarget, ApiError> {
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

fn table_or_index(
    scope: ArnScope<'_>,
    text: &str,
    index: Option<&str>,
) -> Result<ResourceTarget, ApiError> {
    let table = table(scope, text)?;
    Ok(match index {
        Some(index) => table.part("index", name("IndexName", index)?),
        None => table,
    })
}

fn entries<'a, T>(member: &str, all: &'a [T]) -> Result<&'a [T], ApiError> {
    let is_valid = (1..=ENTRIES_MAX).contains(&all.len());
    is_valid.then_some(all).ok_or_else(|| invalid(member))
}

/// Returns the attributes that a request names. `None` if an expression is not understood.
fn attributes(request: &Json) -> Option<BTreeSet<&str>> {
    let maps = ATTRIBUTE_MAPS
        .iter()
        .flat_map(|map| request.get(map).members());
    let mut names: BTreeSet<&str> = maps.map(|(name, _)| &**name).collect();
    let listed = request.get("AttributesToGet").elements().iter();
    names.extend(listed.filter_map(Json::as_str));
    for text in EXPRESSIONS.iter().filter_map(|member| request.text(member)) {
        expression::add_attributes(&expression::of_expression(text, request)?, &mut names);
    }
    Some(names)
}

/// Returns the value of `dynamodb:Select` for a read without the member `Select`.
fn select(has_projection: bool, index: Option<&str>) -> &'static str {
    match (has_projection, index) {
        (true, _) => "SPECIFIC_ATTRIBUTES",
        (false, Some(_)) => "ALL_PROJECTED_ATTRIBUTES",
        (false, None) => "ALL_ATTRIBUTES",
    }
}

fn has_projection(request: &Json) -> bool {
    let expression = request.text("ProjectionExpression").unwrap_or_default();
    !expression.trim().is_empty() || !request.get("AttributesToGet").elements().is_empty()
}

/// Returns the value of `dynamodb:ReturnValues`. A failed condition can return the whole item too.
fn return_values<'a>(request: &Json, requested: Option<&'a str>) -> &'a str {
    let on_failure = request.text("ReturnValuesOnConditionCheckFailure");
    match requested {
        Some(all) if all.starts_with("ALL_") => all,
        _ if on_failure.is_some_and(|values| values != "NONE") => "ALL_OLD",
        _ => requested.unwrap_or("NONE"),
    }
}

/// Returns a permission with the condition keys that all reads and writes of items have.
fn item_permission(
    call: &JsonCall,
    target: &ResourceTarget,
    action: &str,
    names: Option<BTreeSet<&str>>,
) -> RequiredPermission {
    let mut needed = target.permission(format!("dynamodb:{action}"));
    if let Some(names) = names.filter(|names| names.len() <= ATTRIBUTES_MAX) {
        needed.set("dynamodb:attributes", names);
    }
    let capacity = call.input.text("ReturnConsumedCapacity").unwrap_or("NONE");
    needed.set("dynamodb:returnconsumedcapacity", [capacity]);
    let enclosing = Some(&*call.operation).filter(|name| name.contains("Transact"));
    needed.set("dynamodb:enclosingoperation", enclosing);
    needed
}

/// Returns the permission for one item, alone or in a transaction.
fn item<'a>(
    scope: ArnScope<'_>,
    call: &JsonCall,
    action: &str,
    request: &'a Json,
) -> Result<TableAccess<'a>, ApiError> {
    // Reject `AttributesToGet` in a transaction. The server does not support it there, and would
    // return all attributes instead of the authorized ones.
    if call.operation.starts_with("Transact") && request.has("AttributesToGet") {
        return Err(invalid("AttributesToGet"));
    }
    let table = table(scope, request.required("TableName")?)?;
    let mut needed = item_permission(call, &table, action, attributes(request));
    if action == "GetItem" {
        needed.set("dynamodb:select", [select(has_projection(request), None)]);
    } else {
        let values = return_values(request, request.text("ReturnValues"));
        needed.set("dynamodb:returnvalues", [values]);
    }
    let key = request.get(if action == "PutItem" { "Item" } else { "Key" });
    Ok(TableAccess {
        keys: PartitionKeySource::Items(vec![key]),
        ..needed.into()
    })
}

/// Returns the permission for an operation on a table or an index, such as a query.
fn search<'a>(scope: ArnScope<'_>, call: &'a JsonCall) -> Result<TableAccess<'a>, ApiError> {
    let input = &call.input;
    let index = input.optional("IndexName")?;
    let target = table_or_index(scope, input.required("TableName")?, index)?;
    let mut needed = item_permission(call, &target, &call.operation, attributes(input));
    let implied = select(has_projection(input), index);
    let requested = input
        .text("Select")
        .filter(|one| *one != "SPECIFIC_ATTRIBUTES");
    needed.set("dynamodb:select", [requested.unwrap_or(implied)]);
    needed.set("dynamodb:returnvalues", None::<&str>);
    let keys = match (
        input.text("KeyConditionExpression"),
        input.has("KeyConditions"),
    ) {
        _ if call.operation != "Query" => PartitionKeySource::None,
        (Some(text), false) => expression::of_expression(text, input)
            .map_or(PartitionKeySource::None, PartitionKeySource::Condition),
        (None, true) => PartitionKeySource::Legacy(input.get("KeyConditions")),
        _ => PartitionKeySource::None,
    };
    Ok(TableAccess {
        needed,
        index,
        keys,
    })
}

fn batch<'a>(scope: ArnScope<'_>, call: &'a JsonCall) -> Result<Vec<TableAccess<'a>>, ApiError> {
    let mut all = Vec::new();
    for (name, request) in entries("RequestItems", call.input.get("RequestItems").members())? {
        let is_read = call.operation == "BatchGetItem";
        let mut items: Vec<&Json> = Vec::new();
        if is_read {
            items.extend(entries("Keys", request.get("Keys").elements())?);
        } else {
            for write in entries("RequestItems", request.elements())? {
                let members = [("PutRequest", "Item"), ("DeleteRequest", "Key")];
                let before = items.len();
                let present = members.iter().filter(|(kind, _)| write.has(kind));
                items.extend(present.map(|(kind, member)| write.get(kind).get(member)));
                if items.len() == before {
                    return Err(invalid("RequestItems"));
                }
            }
        }
        let mut names = attributes(request);
        if let Some(names) = &mut names {
            let members = items.iter().flat_map(|item| item.members());
            names.extend(members.map(|(name, _)| &**name));
        }
        let mut needed = item_permission(call, &table(scope, name)?, &call.operation, names);
        if is_read {
            needed.set("dynamodb:select", [select(has_projection(request), None)]);
        }
        all.push(TableAccess {
            keys: PartitionKeySource::Items(items),
            ..needed.into()
        });
    }
    Ok(all)
}

/// "Permissions for Put, Update, Delete, and Get actions are governed by the permissions used for
/// the underlying PutItem, UpdateItem, DeleteItem, and GetItem operations."
fn transaction<'a>(
    scope: ArnScope<'_>,
    call: &'a JsonCall,
) -> Result<Vec<TableAccess<'a>>, ApiError> {
    let is_read = call.operation == "TransactGetItems";
    let mut all = Vec::new();
    for entry in entries("TransactItems", call.input.get("TransactItems").elements())? {
        let mut members = entry
            .members()
            .iter()
            .filter(|(_, value)| *value != Json::Null);
        let (Some((kind, request)), None) = (members.next(), members.next()) else {
            return Err(invalid("TransactItems"));
        };
        match (&**kind, is_read) {
            ("Get", true) | ("ConditionCheck" | "Delete" | "Put" | "Update", false) => {
                all.push(item(scope, call, &format!("{kind}Item"), request)?);
            }
            _ => return Err(invalid("TransactItems")),
        }
    }
    Ok(all)
}

fn statement<'a>(
    scope: ArnScope<'_>,
    call: &JsonCall,
    request: &'a Json,
) -> Result<TableAccess<'a>, ApiError> {
    let parameters = request.get("Parameters").elements();
    let parsed = partiql::parse(request.required("Statement")?, parameters);
    let parsed = parsed
        .ok_or_else(|| ApiError::validation("Statement wasn't well formed, can't be processed."))?;
    let target = table_or_index(scope, parsed.table, parsed.index)?;
    let mut needed = item_permission(call, &target, parsed.action, Some(parsed.attributes));
    let (is_select, values) = (
        parsed.action == "PartiQLSelect",
        return_values(request, parsed.return_values),
    );
    if is_select {
        // A failed `EXISTS(SELECT ...)` can return the whole item, whatever its projection is.
        let select = select(parsed.has_projection && values == "NONE", parsed.index);
        needed.set("dynamodb:select", [select]);
    }
    if !is_select || values != "NONE" {
        needed.set("dynamodb:returnvalues", [values]);
    }
    Ok(TableAccess {
        needed,
        index: parsed.index,
        keys: PartitionKeySource::Condition(parsed.condition),
    })
}
