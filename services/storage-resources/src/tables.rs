//! DynamoDB's CloudFormation resource types.

use std::collections::BTreeSet;
use std::time::Duration;

use hearth_kit::CallError;
use hearth_kit::cloudformation::{
    PhysicalResource, ResourceHandlers, ResourceJob, member, physical, text,
};
use serde_json::{Map, Value, json};

/// The polling interval for a table or a stream that is being created.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of polls: ten minutes.
pub(super) const LOOKS_MAX: u32 = 6_000;
pub(super) const RECOVERY: &str = "PointInTimeRecoverySpecification";
/// The members of tables that are numbers. Templates may write them as strings.
const NUMBERS: [&str; 4] = [
    "ReadCapacityUnits",
    "WriteCapacityUnits",
    "MaxReadRequestUnits",
    "MaxWriteRequestUnits",
];
/// The properties of a table that `CreateTable` accepts unchanged.
const OF_TABLES: [&str; 9] = [
    "AttributeDefinitions",
    "BillingMode",
    "DeletionProtectionEnabled",
    "GlobalSecondaryIndexes",
    "KeySchema",
    "LocalSecondaryIndexes",
    "OnDemandThroughput",
    "ProvisionedThroughput",
    "TableClass",
];

pub(super) const TYPES: &[ResourceHandlers] = &[ResourceHandlers {
    name: "AWS::DynamoDB::Table",
    attributes: &["Arn", "StreamArn"],
    create: |job| Box::pin(table(job)),
    update: |job| Box::pin(update_table(job)),
    delete: |job| Box::pin(job.remove_by_id("dynamodb", "DeleteTable", "TableName")),
}];

/// Converts the string values of numeric members to numbers.
fn with_numbers(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(with_numbers).collect(),
        Value::Object(members) => {
            let member = |(name, value): (String, Value)| {
                let number = NUMBERS
                    .contains(&name.as_str())
                    .then(|| text(&value).trim().parse::<i64>().ok());
                let value = number
                    .flatten()
                    .map_or_else(|| with_numbers(value), Value::from);
                (name, value)
            };
            members.into_iter().map(member).collect()
        }
        other => other,
    }
}

/// Removes zero capacities from an on-demand table and its indexes. Templates that support both
/// billing modes have them. CloudFormation accepts that, and DynamoDB's API does not.
fn remove_zero_capacities(table: &mut Map<String, Value>) {
    let remove = |owner: &mut Map<String, Value>| {
        let is_zero = |units: &Value| NUMBERS[..2].iter().all(|name| units[*name] == 0);
        if owner.get("ProvisionedThroughput").is_some_and(is_zero) {
            owner.remove("ProvisionedThroughput");
        }
    };
    if table.get("BillingMode").and_then(Value::as_str) != Some("PAY_PER_REQUEST") {
        return;
    }
    remove(table);
    if let Some(Value::Array(indexes)) = table.get_mut("GlobalSecondaryIndexes") {
        for index in indexes.iter_mut().filter_map(Value::as_object_mut) {
            remove(index);
        }
    }
}

/// Builds the input for DynamoDB's API from a table's template properties, converting those that
/// have a different form in the API.
fn table_input(job: &ResourceJob<'_>, name: &str) -> Map<String, Value> {
    let own = job
        .properties
        .iter()
        .filter(|(name, _)| OF_TABLES.contains(&name.as_str()));
    let mut input: Map<String, Value> = own
        .map(|(name, value)| (name.clone(), with_numbers(value.clone())))
        .collect();
    remove_zero_capacities(&mut input);
    input.insert("TableName".to_owned(), name.into());
    if let Some(stream) = job.property("StreamSpecification") {
        let stream =
            json!({ "StreamEnabled": true, "StreamViewType": stream.get("StreamViewType") });
        input.insert("StreamSpecification".to_owned(), stream);
    }
    if let Some(encryption) = job.property("SSESpecification") {
        let enabled = encryption.get("SSEEnabled").map(text).as_deref() == Some("true");
        let mut settings = json!({ "Enabled": enabled });
        if let Some(key) = encryption.get("KMSMasterKeyId").filter(|_| enabled) {
            settings["SSEType"] = "KMS".into();
            settings["KMSMasterKeyId"] = key.clone();
        }
        input.insert("SSESpecification".to_owned(), settings);
    }
    input
}

pub(super) async fn table(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let name = job.name("TableName", 255);
    let mut input = table_input(job, &name);
    if let Some(source) = job.property("ImportSourceSpecification") {
        return import_table(job, &name, input, source).await;
    }
    let tags = job.tag_list();
    if tags.as_array().is_some_and(|tags| !tags.is_empty()) {
        input.insert("Tags".to_owned(), tags);
    }
    match job
        .call("dynamodb", "CreateTable", Value::Object(input))
        .await
    {
        Err(failure) if failure.is_already_exists() && job.is_own("TableName") => {}
        created => drop(created?),
    }
    job.record_partial(&physical(name.as_str(), Value::Null, Value::Null));
    table_settings(job, &name).await
}

/// Creates a table from objects in S3, and then applies the settings that `ImportTable` lacks.
async fn import_table(
    job: &ResourceJob<'_>,
    name: &str,
    parameters: Map<String, Value>,
    source: &Value,
) -> Result<PhysicalResource, CallError> {
    if parameters.contains_key("LocalSecondaryIndexes") {
        let text = "A table with ImportSourceSpecification cannot have LocalSecondaryIndexes.";
        return Err(CallError::new("ValidationException", text, 400));
    }
    let mut input = source.clone();
    input["TableCreationParameters"] = parameters.clone().into();
    let arn = job.cx.arn("dynamodb", &format!("table/{name}"));
    match job.call("dynamodb", "ImportTable", input).await {
        Err(failure) if failure.is_already_exists() && job.is_own("TableName") => {}
        started => drop(started?),
    }
    job.record_partial(&physical(name, Value::Null, Value::Null));
    wait_for_import(job, &arn).await?;

    let current = Value::Object(active_table(job, name).await?);
    for mut change in setting_changes(job, &current, &parameters.into()) {
        change["TableName"] = name.into();
        job.call("dynamodb", "UpdateTable", change).await?;
    }
    let tags = job.tag_list();
    if tags.as_array().is_some_and(|tags| !tags.is_empty()) {
        job.call(
            "dynamodb",
            "TagResource",
            json!({ "ResourceArn": arn, "Tags": tags }),
        )
        .await?;
    }
    table_settings(job, name).await
}

/// Waits for the newest import of a table, for up to 16 hours.
async fn wait_for_import(job: &ResourceJob<'_>, table_arn: &str) -> Result<(), CallError> {
    let (mut input, mut newest) = (json!({ "TableArn": table_arn }), Value::Null);
    loop {
        let page = Value::Object(job.call("dynamodb", "ListImports", input.clone()).await?);
        let last = page["ImportSummaryList"]
            .as_array()
            .and_then(|all| all.last());
        newest = last.map_or(newest, |last| last["ImportArn"].clone());
        input["NextToken"] = page["NextToken"].clone();
        if input["NextToken"].is_null() {
            break;
        }
    }

    for look in 0..LOOKS_MAX {
        let input = json!({ "ImportArn": newest });
        let import = job
            .fetch(
                "dynamodb",
                "DescribeImport",
                input,
                "/ImportTableDescription",
            )
            .await?;
        match &*text(&import["ImportStatus"]) {
            "COMPLETED" => return Ok(()),
            "IN_PROGRESS" => {
                job.cx
                    .platform
                    .wait(POLL_INTERVAL * (look + 1).min(100))
                    .await
            }
            status => {
                let reason = import["FailureMessage"].as_str().unwrap_or(status);
                return Err(CallError::new("ImportFailed", reason, 400));
            }
        }
    }
    Err(CallError::new(
        "NotStabilized",
        "The import did not finish in time.",
        400,
    ))
}

/// Applies the setting of point-in-time recovery.
async fn recovery(job: &ResourceJob<'_>, name: &str) -> Result<(), CallError> {
    let desired = job.property(RECOVERY).unwrap_or(&Value::Null);
    let is_enabled = text(&desired["PointInTimeRecoveryEnabled"]) == "true";
    let mut setting = json!({ "PointInTimeRecoveryEnabled": is_enabled });
    if is_enabled {
        // The service would keep an earlier period, but a template without one means the default.
        let days = &desired["RecoveryPeriodInDays"];
        setting["RecoveryPeriodInDays"] = match days {
            Value::Null => 35.into(),
            Value::String(text) => text
                .parse::<u64>()
                .map_or_else(|_| days.clone(), Value::from),
            _ => days.clone(),
        };
    } else {
        // An external server may lack the operations, and then has no recovery to turn off.
        let current = job.call(
            "dynamodb",
            "DescribeContinuousBackups",
            json!({ "TableName": name }),
        );
        match current.await {
            Err(failure) if failure.code.starts_with("UnknownOperation") => return Ok(()),
            current => drop(current?),
        }
    }
    let input = json!({ "TableName": name, RECOVERY: setting });
    job.call("dynamodb", "UpdateContinuousBackups", input)
        .await
        .map(drop)
}

/// Waits until a table is ready, applies the settings that need separate API calls, and returns the
/// table as a physical resource.
async fn table_settings(job: &ResourceJob<'_>, name: &str) -> Result<PhysicalResource, CallError> {
    let table = active_table(job, name).await?;
    if job.needs_setting("TimeToLiveSpecification") {
        time_to_live(job, name).await?;
    }
    if job.needs_setting(RECOVERY) {
        recovery(job, name).await?;
    }
    let (arn, stream_arn) = (
        member(&table, "TableArn"),
        member(&table, "LatestStreamArn"),
    );
    if job.needs_setting("ResourcePolicy") {
        set_policy(job, &arn, job.property("ResourcePolicy")).await?;
    }
    if job.needs_setting("StreamSpecification") && job.property("StreamSpecification").is_some() {
        set_policy(job, &stream_arn, stream_policy(job)).await?;
    }
    let attributes = json!({ "Arn": arn, "StreamArn": stream_arn });
    Ok(physical(name, attributes, Value::Null))
}

pub(super) fn stream_policy<'a>(job: &'a ResourceJob<'_>) -> Option<&'a Value> {
    job.property("StreamSpecification")?.get("ResourcePolicy")
}

/// Sets or removes the resource policy of a table or of its stream.
async fn set_policy(
    job: &ResourceJob<'_>,
    arn: &str,
    policy: Option<&Value>,
) -> Result<(), CallError> {
    let mut input = json!({ "ResourceArn": arn });
    match policy {
        Some(policy) => {
            input["Policy"] = text(&policy["PolicyDocument"]).into();
            job.call("dynamodb", "PutResourcePolicy", input)
                .await
                .map(drop)
        }
        None if job.before.is_none() => Ok(()),
        None => job.remove("dynamodb", "DeleteResourcePolicy", input).await,
    }
}

/// Reconciles the table's time-to-live setting. DynamoDB rejects a call that changes nothing, and
/// rejects a new TTL attribute while another one is enabled.
async fn time_to_live(job: &ResourceJob<'_>, name: &str) -> Result<(), CallError> {
    let rule = job.property("TimeToLiveSpecification");
    let rule = rule.filter(|rule| text(&rule["Enabled"]) == "true");
    let desired = rule.map(|rule| &rule["AttributeName"]);
    let mut current = Value::Null;
    if job.before.is_some() || job.may_exist() {
        let input = json!({ "TableName": name });
        let mut response = job.call("dynamodb", "DescribeTimeToLive", input).await?;
        current = response.remove("TimeToLiveDescription").unwrap_or_default();
    }
    let is_enabled = text(&current["TimeToLiveStatus"]).starts_with("ENABL");
    let current = is_enabled.then(|| &current["AttributeName"]);
    if current == desired {
        return Ok(());
    }
    for (attribute, is_enabled) in [(current, false), (desired, true)] {
        if let Some(attribute) = attribute {
            let rule = json!({ "Enabled": is_enabled, "AttributeName": attribute });
            let input = json!({ "TableName": name, "TimeToLiveSpecification": rule });
            job.call("dynamodb", "UpdateTimeToLive", input).await?;
        }
    }
    Ok(())
}

async fn active_table(job: &ResourceJob<'_>, name: &str) -> Result<Map<String, Value>, CallError> {
    for _ in 0..LOOKS_MAX {
        let response = job
            .call("dynamodb", "DescribeTable", json!({ "TableName": name }))
            .await?;
        let table = response
            .get("Table")
            .and_then(Value::as_object)
            .cloned()
            .unwrap_or_default();
        let indexes = table
            .get("GlobalSecondaryIndexes")
            .and_then(Value::as_array);
        let mut indexes = indexes.into_iter().flatten();
        let is_ready = |index: &Value| {
            index
                .get("IndexStatus")
                .map(text)
                .is_none_or(|status| status == "ACTIVE")
        };
        if member(&table, "TableStatus") == "ACTIVE" && indexes.all(is_ready) {
            return Ok(table);
        }
        job.cx.platform.wait(POLL_INTERVAL).await;
    }
    Err(CallError::new(
        "NotStabilized",
        format!("The table {name} did not become ready in time."),
        400,
    ))
}

/// Reads a table, and changes what differs from the desired state.
pub(super) async fn update_table(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let name = job.id();
    let current = Value::Object(active_table(job, name).await?);
    let desired = Value::Object(table_input(job, name));
    let has_limits = desired["OnDemandThroughput"].is_object();
    if has_limits && desired["BillingMode"] != "PAY_PER_REQUEST" && !job.stack.is_rollback {
        let text = "OnDemandThroughput cannot be specified when table BillingMode is PROVISIONED.";
        return Err(CallError::new("ValidationException", text, 400));
    }
    let (deletions, creations) = index_changes(job, &current, &desired)?;
    let changes = deletions.into_iter();
    let changes = changes.chain(capacity_change(job, &current, &desired));
    let changes = changes.chain(creations);
    for mut change in changes
        .chain(setting_changes(job, &current, &desired))
        .collect::<Vec<_>>()
    {
        change["TableName"] = name.into();
        let ends_encryption = change["SSESpecification"] == json!({ "Enabled": false });
        match job.call("dynamodb", "UpdateTable", change).await {
            // A server that does not support changing the encryption ignores that member, and so
            // rejects the call as having no changes. Nothing else in this call can be invalid.
            Err(failure) if ends_encryption && failure.code == "ValidationException" => {}
            response => drop(response?),
        }
        active_table(job, name).await?;
    }
    table_settings(job, name).await
}

/// Returns the input of one `UpdateTable` call for each setting that changed.
fn setting_changes(job: &ResourceJob<'_>, current: &Value, desired: &Value) -> Vec<Value> {
    let mut changes = Vec::new();
    let is_protected = desired["DeletionProtectionEnabled"] == true;
    // A global table has some of these settings in `Replicas`, so a change of that property counts
    // too.
    let is_changed = |name: &str| job.needs_setting(name) || job.changed.contains("Replicas");
    if is_changed("DeletionProtectionEnabled")
        && is_protected != (current["DeletionProtectionEnabled"] == true)
    {
        changes.push(json!({ "DeletionProtectionEnabled": is_protected }));
    }
    let class = current["TableClassSummary"]["TableClass"].as_str();
    let requested = desired["TableClass"].as_str().unwrap_or("STANDARD");
    if is_changed("TableClass") && requested != class.unwrap_or("STANDARD") {
        changes.push(json!({ "TableClass": requested }));
    }
    let is_encrypted = desired["SSESpecification"]["Enabled"] == true;
    let key = current["SSEDescription"]["KMSMasterKeyArn"]
        .as_str()
        .unwrap_or_default();
    let desired_key = desired["SSESpecification"]["KMSMasterKeyId"].as_str();
    if job.changed.contains("SSESpecification") {
        if desired_key.is_some_and(|requested| !key.ends_with(requested)) {
            changes.push(json!({ "SSESpecification": desired["SSESpecification"] }));
        } else if is_encrypted != (current["SSEDescription"]["Status"] == "ENABLED") {
            changes.push(json!({ "SSESpecification": { "Enabled": is_encrypted } }));
        }
    }
    if job.changed.contains("OnDemandThroughput") && desired["BillingMode"] == "PAY_PER_REQUEST" {
        // The service leaves an omitted limit unchanged, and -1 removes a limit.
        let limit = |name: &str| desired["OnDemandThroughput"][name].as_i64().unwrap_or(-1);
        let limits = NUMBERS[2..]
            .iter()
            .map(|name| ((*name).to_owned(), limit(name).into()));
        changes.push(json!({ "OnDemandThroughput": limits.collect::<Map<String, Value>>() }));
    }
    let view = |table: &Value| {
        let stream = &table["StreamSpecification"];
        (stream["StreamEnabled"] == true).then(|| stream["StreamViewType"].clone())
    };
    // The view type of an existing DynamoDB stream cannot be changed, so a different view type
    // needs a new stream.
    if job.needs_setting("StreamSpecification") && view(current) != view(desired) {
        changes.extend(
            view(current).map(|_| json!({ "StreamSpecification": { "StreamEnabled": false } })),
        );
        changes.extend(
            view(desired).map(|_| json!({ "StreamSpecification": desired["StreamSpecification"] })),
        );
    }
    changes
}

/// Returns the global indexes of a table.
fn indexes(table: &Value) -> &[Value] {
    let all = table["GlobalSecondaryIndexes"].as_array();
    all.map_or(&[], Vec::as_slice)
}

fn same_index<'t>(table: &'t Value, index: &Value) -> Option<&'t Value> {
    let mut all = indexes(table).iter();
    all.find(|other| other["IndexName"] == index["IndexName"])
}

/// Returns the change of the billing mode and of the capacities, which the service requires in one
/// call.
fn capacity_change(job: &ResourceJob<'_>, current: &Value, desired: &Value) -> Option<Value> {
    let mut change = Map::new();
    let mode = desired["BillingMode"].as_str().unwrap_or("PROVISIONED");
    let old_mode = current["BillingModeSummary"]["BillingMode"].as_str();
    if job.changed.contains("BillingMode") && mode != old_mode.unwrap_or("PROVISIONED") {
        change.insert("BillingMode".to_owned(), mode.into());
    }
    let is_new_mode = !change.is_empty();
    let differs = |old: &Value, new: &Value| {
        let (old, new) = (&old["ProvisionedThroughput"], &new["ProvisionedThroughput"]);
        let is_other = NUMBERS[..2].iter().any(|name| old[name] != new[name]);
        mode == "PROVISIONED" && !new.is_null() && (is_new_mode || is_other)
    };
    if differs(current, desired) {
        let throughput = desired["ProvisionedThroughput"].clone();
        change.insert("ProvisionedThroughput".to_owned(), throughput);
    }
    let update = |new: &Value| {
        same_index(current, new).filter(|old| differs(old, new))?;
        Some(
            json!({ "Update": { "IndexName": new["IndexName"], "ProvisionedThroughput": new["ProvisionedThroughput"] } }),
        )
    };
    let updates: Vec<Value> = indexes(desired).iter().filter_map(update).collect();
    if !updates.is_empty() {
        change.insert("GlobalSecondaryIndexUpdates".to_owned(), updates.into());
    }
    (!change.is_empty()).then(|| change.into())
}

/// Returns the input of one `UpdateTable` call for each index to delete or create.
///
/// # Errors
/// The keys or the projection of an existing index changed, which DynamoDB does not support.
fn index_changes(
    job: &ResourceJob<'_>,
    current: &Value,
    desired: &Value,
) -> Result<(Vec<Value>, Vec<Value>), CallError> {
    let (mut deletions, mut creations) = (Vec::new(), Vec::new());
    if !job.changed.contains("GlobalSecondaryIndexes") {
        return Ok((deletions, creations));
    }
    let layout = |index: &Value| {
        let others = index["Projection"]["NonKeyAttributes"].as_array();
        let others: BTreeSet<String> = others.into_iter().flatten().map(text).collect();
        json!([
            index["KeySchema"],
            index["Projection"]["ProjectionType"],
            others
        ])
    };
    for old in indexes(current)
        .iter()
        .filter(|old| same_index(desired, old).is_none())
    {
        let update = json!({ "Delete": { "IndexName": old["IndexName"] } });
        deletions.push(json!({ "GlobalSecondaryIndexUpdates": [update] }));
    }
    for new in indexes(desired) {
        match same_index(current, new) {
            None => creations.push(json!({
                "AttributeDefinitions": desired["AttributeDefinitions"],
                "GlobalSecondaryIndexUpdates": [{ "Create": new }],
            })),
            Some(old) if layout(old) == layout(new) => {}
            Some(_) => {
                let text = "Cannot update GSI's properties other than Provisioned Throughput and Contributor Insights Specification. You can create a new GSI with a different name.";
                return Err(CallError::new("InvalidRequest", text, 400));
            }
        }
    }
    Ok((deletions, creations))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_on_demand_table_loses_its_zero_capacities() {
        let table = |mode: &str, writes: &str| {
            let units = json!({ "ReadCapacityUnits": 0, "WriteCapacityUnits": writes });
            with_numbers(json!({
                "BillingMode": mode,
                "ProvisionedThroughput": units,
                "GlobalSecondaryIndexes": [{ "IndexName": "i", "ProvisionedThroughput": units }],
            }))
        };
        let converted = |mut table: Value| {
            remove_zero_capacities(table.as_object_mut().unwrap());
            table
        };
        assert_eq!(
            converted(table("PAY_PER_REQUEST", "0")),
            json!({ "BillingMode": "PAY_PER_REQUEST", "GlobalSecondaryIndexes": [{ "IndexName": "i" }] })
        );
        for invalid in [table("PAY_PER_REQUEST", "1"), table("PROVISIONED", "0")] {
            assert_eq!(converted(invalid.clone()), invalid);
        }
    }
}
