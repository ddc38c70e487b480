//! The types of CloudWatch Logs that belong to a log group, and kept queries.

use hearth_kit::Failure;
use serde_json::{Map, Value, json};

use super::job::{member, physical};
use super::{Job, Type};
use crate::documents::Physical;

const SERVICE: &str = "logs";
/// "LogStreamName", "FilterName" and "DestinationName" have at most 512 characters.
const NAME_MAX: usize = 512;

pub(super) const TYPES: &[Type] = &[
    Type {
        name: "AWS::Logs::LogStream",
        attributes: &[],
        create: |job| Box::pin(stream(job)),
        update: |job| Box::pin(stream(job)),
        delete: |job| Box::pin(remove(job, "DeleteLogStream", "logStreamName")),
    },
    Type {
        name: "AWS::Logs::MetricFilter",
        attributes: &[],
        create: |job| Box::pin(filter(job, "PutMetricFilter")),
        update: |job| Box::pin(filter(job, "PutMetricFilter")),
        delete: |job| Box::pin(remove(job, "DeleteMetricFilter", "filterName")),
    },
    Type {
        name: "AWS::Logs::SubscriptionFilter",
        attributes: &[],
        create: |job| Box::pin(filter(job, "PutSubscriptionFilter")),
        update: |job| Box::pin(filter(job, "PutSubscriptionFilter")),
        delete: |job| Box::pin(remove(job, "DeleteSubscriptionFilter", "filterName")),
    },
    Type {
        name: "AWS::Logs::QueryDefinition",
        attributes: &["QueryDefinitionId"],
        create: |job| Box::pin(query(job)),
        update: |job| Box::pin(query(job)),
        delete: |job| {
            Box::pin(async move {
                let input = json!({ "queryDefinitionId": job.id() });
                job.remove(SERVICE, "DeleteQueryDefinition", input).await
            })
        },
    },
    Type {
        name: "AWS::Logs::Destination",
        attributes: &["Arn"],
        create: |job| Box::pin(destination(job)),
        update: |job| Box::pin(destination(job)),
        delete: |job| {
            Box::pin(async move {
                let input = json!({ "destinationName": job.id() });
                job.remove(SERVICE, "DeleteDestination", input).await
            })
        },
    },
];

/// Returns a resource of a log group. Its deletion needs the group's name.
fn of_group(job: &Job<'_>, name: String) -> Physical {
    let group = job.text("LogGroupName").unwrap_or_default();
    physical(name, Value::Null, json!({ "LogGroupName": group }))
}

/// Deletes a resource of a log group.
async fn remove(job: &Job<'_>, operation: &str, member: &str) -> Result<(), Failure> {
    let group = job.handle("LogGroupName");
    if group.is_null() {
        // The stack is from a release that did not keep the name. The resource goes with its group.
        return Ok(());
    }
    let mut input = Map::new();
    input.insert("logGroupName".to_owned(), group);
    input.insert(member.to_owned(), job.id().into());
    job.remove(SERVICE, operation, Value::Object(input)).await
}

async fn stream(job: &Job<'_>) -> Result<Physical, Failure> {
    let name = job.name("LogStreamName", NAME_MAX);
    let input = json!({ "logGroupName": job.text("LogGroupName"), "logStreamName": name });
    match job.call(SERVICE, "CreateLogStream", input).await {
        // A stream that the template names is another party's. The stack must not delete it later.
        Err(failure) if failure.is_taken() && job.text("LogStreamName").is_none() => {}
        made => drop(made?),
    }
    Ok(of_group(job, name))
}

/// Returns metric transformations with their dimensions as a map. Templates have a list.
fn transformations(given: &Value) -> Value {
    let mut given = given.clone();
    for one in given.as_array_mut().into_iter().flatten() {
        let Some(Value::Array(dimensions)) = one.get("Dimensions") else {
            continue;
        };
        let pair = |dimension: &Value| {
            let name = dimension["Key"].as_str()?.to_owned();
            Some((name, dimension["Value"].clone()))
        };
        let dimensions: Map<String, Value> = dimensions.iter().filter_map(pair).collect();
        one["Dimensions"] = Value::Object(dimensions);
    }
    given
}

/// Makes or changes a metric filter or a subscription.
async fn filter(job: &Job<'_>, operation: &str) -> Result<Physical, Failure> {
    let name = match job.before {
        Some(before) => before.id.clone(),
        None => job.name("FilterName", NAME_MAX),
    };
    let mut input = job.properties.clone();
    input.insert("FilterName".to_owned(), name.as_str().into());
    if let Some(given) = job.property("MetricTransformations") {
        input.insert("MetricTransformations".to_owned(), transformations(given));
    }
    job.call(SERVICE, operation, Value::Object(input)).await?;
    Ok(of_group(job, name))
}

async fn query(job: &Job<'_>) -> Result<Physical, Failure> {
    let mut input = job.properties.clone();
    if job.before.is_some() {
        input.insert("QueryDefinitionId".to_owned(), job.id().into());
    }
    let input = Value::Object(input);
    let made = job.call(SERVICE, "PutQueryDefinition", input).await?;
    let id = member(&made, "queryDefinitionId");
    let attributes = json!({ "QueryDefinitionId": id });
    Ok(physical(id, attributes, Value::Null))
}

async fn destination(job: &Job<'_>) -> Result<Physical, Failure> {
    let name = match job.before {
        Some(before) => before.id.clone(),
        None => job.name("DestinationName", NAME_MAX),
    };
    let mut input = job.properties.clone();
    let policy = input.remove("DestinationPolicy");
    input.insert("DestinationName".to_owned(), name.as_str().into());
    input.insert("Tags".to_owned(), job.tag_map());
    job.call(SERVICE, "PutDestination", Value::Object(input))
        .await?;
    if let Some(policy) = policy {
        let input = json!({ "destinationName": name, "accessPolicy": policy });
        job.call(SERVICE, "PutDestinationPolicy", input).await?;
    }
    let arn = job.cx.arn(SERVICE, &format!("destination:{name}"));
    Ok(physical(name, json!({ "Arn": arn }), Value::Null))
}
