//! The resource type of capacity providers.

use hearth_kit::CallError;
use hearth_kit::cloudformation::{PhysicalResource, ResourceHandlers, ResourceJob, physical};
use serde_json::json;

const SERVICE: &str = "lambda";
const NAME: &str = "CapacityProviderName";

pub(super) const TYPES: &[ResourceHandlers] = &[ResourceHandlers {
    name: "AWS::Lambda::CapacityProvider",
    attributes: &["Arn", "State"],
    create: |job| Box::pin(create(job)),
    update: |job| Box::pin(update(job)),
    delete: |job| Box::pin(job.remove_by_id(SERVICE, "DeleteCapacityProvider", NAME)),
}];

async fn create(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let name = job.name(NAME, 140);
    let mut input = job.properties.clone();
    input.insert(NAME.to_owned(), name.as_str().into());
    input.insert("Tags".to_owned(), job.tag_map());
    match job
        .call(SERVICE, "CreateCapacityProvider", input.into())
        .await
    {
        // An earlier attempt of this step created it.
        Err(failure) if failure.is_already_exists() && job.is_own(NAME) => {}
        created => drop(created?),
    }
    let arn = job.cx.arn(SERVICE, &format!("capacity-provider:{name}"));
    let attributes = json!({ "Arn": arn, "State": "Active" });
    Ok(physical(name.as_str(), attributes, json!({ NAME: name })))
}

async fn update(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let mut input = job.properties.clone();
    input.insert(NAME.to_owned(), job.id().into());
    job.update(SERVICE, "UpdateCapacityProvider", input).await?;
    job.unchanged().await
}
