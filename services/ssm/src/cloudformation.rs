//! CloudFormation's resource types of Parameter Store.

use hearth_kit::Failure;
use hearth_kit::cloudformation::{
    Job, Physical, Provider, Reading, TagOperations, TagTarget, Type, physical,
};
use serde_json::{Value, json};

pub(crate) static PROVIDER: Provider = Provider::new(
    &[TYPES],
    include_str!("../resource-schemas.json"),
    include_str!("../resource-rules.json"),
)
.with_readings(READINGS)
.with_tags(tags);

const TYPES: &[Type] = &[Type {
    name: "AWS::SSM::Parameter",
    attributes: &["Arn", "Type", "Value"],
    create: |job| Box::pin(parameter(job)),
    update: |job| Box::pin(parameter(job)),
    delete: |job| {
        Box::pin(async move {
            job.remove("ssm", "DeleteParameter", json!({ "Name": job.id() }))
                .await
        })
    },
}];

async fn parameter(job: &Job<'_>) -> Result<Physical, Failure> {
    let name = job.id_or_name("Name", 2_048);
    let mut input = job.properties.clone();
    input.insert("Name".to_owned(), name.as_str().into());
    input.remove("Tags");
    match job.before {
        Some(_) => drop(input.insert("Overwrite".to_owned(), true.into())),
        None => drop(input.insert("Tags".to_owned(), job.tag_list())),
    }
    // Each call creates a version.
    if job.before.is_none() || job.changed.iter().any(|name| name != "Tags") {
        job.update("ssm", "PutParameter", input).await?;
    }
    let path = name.trim_start_matches('/');
    let arn = job.cx.arn("ssm", &format!("parameter/{path}"));
    let attributes = json!({ "Arn": arn, "Type": job.text("Type"), "Value": job.text("Value") });
    Ok(physical(name, attributes, Value::Null))
}

const READINGS: &[Reading] = &[Reading::new(
    "AWS::SSM::Parameter",
    "ssm",
    "GetParameter",
    "DescribeParameters",
)
.inside(&["Parameter"])
.tagged("ListTagsForResource", "ResourceId", "Name")];

fn tags(_: &Job<'_>, physical: &Physical) -> Option<TagTarget> {
    Some(
        TagOperations {
            resource_type: Some("Parameter"),
            ..TagOperations::named(
                "ssm",
                [
                    "ListTagsForResource",
                    "AddTagsToResource",
                    "RemoveTagsFromResource",
                ],
                "ResourceId",
            )
        }
        .of(&physical.id),
    )
}
