//! `AWS::DynamoDB::GlobalTable`: a table with replicas in several regions. A Hearth cluster is a
//! single region, so a global table becomes an ordinary table made from this region's replica.

use hearth_kit::CallError;
use hearth_kit::cloudformation::{
    PhysicalResource, ResourceHandlers, ResourceJob, reconcile_tags, text,
};
use parking_lot::Mutex;
use serde_json::{Map, Value, json};

use super::tables::{RECOVERY, table, update_table};

pub(super) const TYPES: &[ResourceHandlers] = &[ResourceHandlers {
    name: "AWS::DynamoDB::GlobalTable",
    attributes: &["Arn", "StreamArn"],
    create: |job| Box::pin(as_table(job)),
    update: |job| Box::pin(as_table(job)),
    delete: |job| Box::pin(job.remove_by_id("dynamodb", "DeleteTable", "TableName")),
}];

/// Converts the properties of a global table to those of an ordinary table in `region`.
///
/// # Errors
/// The template does not have exactly one replica, in this region.
fn regional_properties(
    properties: &Map<String, Value>,
    region: &str,
) -> Result<Map<String, Value>, CallError> {
    let replicas = properties.get("Replicas").and_then(Value::as_array);
    let replicas = replicas.map(Vec::as_slice).unwrap_or_default();
    let own = match replicas {
        [Value::Object(own)] if own.get("Region").map(text).as_deref() == Some(region) => own,
        _ => {
            let text =
                format!("Hearth supports only one replica of a table, in the region {region}.");
            return Err(CallError::new("ValidationException", text, 400));
        }
    };
    let mut table = properties.clone();
    table.remove("Replicas");
    table.extend(own.clone().into_iter().filter(|(name, _)| name != "Region"));
    // The read capacity is set on the replica and the write capacity on the global table. Either
    // may be given as auto scaling settings.
    let reads = own.get("ReadProvisionedThroughputSettings");
    let writes = properties.get("WriteProvisionedThroughputSettings");
    if let (Some(reads), Some(writes)) = (reads, writes) {
        let least = |settings: &Value, fixed: &str, scaling: &str| {
            let scaled = settings
                .get(scaling)
                .and_then(|rules| rules.get("MinCapacity"));
            settings.get(fixed).or(scaled).cloned()
        };
        let throughput = json!({
            "ReadCapacityUnits": least(reads, "ReadCapacityUnits", "ReadCapacityAutoScalingSettings"),
            "WriteCapacityUnits": least(writes, "WriteCapacityUnits", "WriteCapacityAutoScalingSettings"),
        });
        table.insert("ProvisionedThroughput".to_owned(), throughput);
    }
    Ok(table)
}

async fn as_table(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let mut changed = job.changed.clone();
    if changed.contains("Replicas") {
        changed.extend(["Tags", RECOVERY].map(str::to_owned));
    }
    if job.property("Replicas").is_some_and(|all| {
        [&all[0], &all[0]["ReplicaStreamSpecification"]]
            .iter()
            .any(|one| one.get("ResourcePolicy").is_some())
    }) {
        return Err(CallError::new(
            "InvalidRequest",
            "Hearth does not support ResourcePolicy in a replica. Use AWS::DynamoDB::Table.",
            400,
        ));
    }
    let table_job = ResourceJob {
        properties: regional_properties(&job.properties, &job.cx.region)?,
        unresolved: job.unresolved.clone(),
        changed,
        is_in_doubt: job.may_exist().into(),
        partial: Mutex::default(),
        ..*job
    };
    let created = match job.before {
        None => table(&table_job).await,
        Some(_) => update_table(&table_job).await,
    };
    if let Some(partial) = table_job.take_partial() {
        job.record_partial(&partial);
    }
    // A global table has its tags in the replica, so they are reconciled from the regional table's
    // properties.
    let physical = created?;
    reconcile_tags(&table_job, &physical).await?;
    Ok(physical)
}
