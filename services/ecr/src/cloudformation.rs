//! CloudFormation's resource types of ECR.

use hearth_kit::CallError;
use hearth_kit::cloudformation::{
    PhysicalResource, Provider, ReadPropertiesFn, ResourceHandlers, ResourceJob, TagOperations,
    TagTarget, member, physical,
};
use serde_json::{Map, Value, json};

const SERVICE: &str = "ecr";

pub(crate) static PROVIDER: Provider = Provider::new(
    &[TYPES],
    include_str!("../resource-schemas.json"),
    include_str!("../resource-rules.json"),
)
.with_readers(READERS)
.with_tags(tags);

const TYPES: &[ResourceHandlers] = &[ResourceHandlers {
    name: "AWS::ECR::Repository",
    attributes: &["Arn", "RepositoryUri"],
    create: |job| Box::pin(create(job)),
    update: |job| Box::pin(update(job)),
    delete: |job| {
        Box::pin(async move {
            // Read `EmptyOnDelete` from the resource's attributes, which hold the properties of its
            // last create or update.
            let force = job
                .before
                .and_then(|before| before.attributes.get("EmptyOnDelete"));
            let input = json!({ "repositoryName": job.id(), "force": force });
            job.remove(SERVICE, "DeleteRepository", input).await
        })
    },
}];

async fn create(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let name = job.name("RepositoryName", 256).to_ascii_lowercase();
    let mut input = settings(job);
    input.insert("repositoryName".to_owned(), name.as_str().into());
    input.insert("tags".to_owned(), job.tag_list());
    let kms = |name: &str| Some(job.property("EncryptionConfiguration")?.get(name)?.clone());
    if let Some(kind) = kms("EncryptionType") {
        let encryption = json!({ "encryptionType": kind, "kmsKey": kms("KmsKey") });
        input.insert("encryptionConfiguration".to_owned(), encryption);
    }
    let created = job.call(SERVICE, "CreateRepository", input.into()).await?;
    let created = created.get("repository").and_then(Value::as_object);
    let created = created.cloned().unwrap_or_default();
    let attributes = json!({ "Arn": member(&created, "repositoryArn"), "RepositoryUri": member(&created, "repositoryUri") });
    let created = physical(name, attributes, Value::Null);
    job.record_partial(&created);
    documents(job, &created.id).await?;
    Ok(created)
}

/// Returns the settings that are set when a repository is created and may change later.
fn settings(job: &ResourceJob<'_>) -> Map<String, Value> {
    let mut settings = Map::new();
    if let Some(mutability) = job.property("ImageTagMutability") {
        settings.insert("imageTagMutability".to_owned(), mutability.clone());
    }
    let scanning = job.property("ImageScanningConfiguration");
    if let Some(scan) = scanning.and_then(|scanning| scanning.get("ScanOnPush")) {
        let scan = scan.as_bool().unwrap_or(scan == "true");
        let scanning = json!({ "scanOnPush": scan });
        settings.insert("imageScanningConfiguration".to_owned(), scanning);
    }
    settings
}

async fn update(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let name = job.id();
    for (member, value) in settings(job) {
        let operation = match member.as_str() {
            "imageTagMutability" => "PutImageTagMutability",
            _ => "PutImageScanningConfiguration",
        };
        let input = json!({ "repositoryName": name, member: value });
        job.call(SERVICE, operation, input).await?;
    }
    documents(job, name).await?;
    Ok(job.before.cloned().unwrap_or_default())
}

/// Sets the repository policy and the lifecycle policy, or deletes those that the template no
/// longer has.
async fn documents(job: &ResourceJob<'_>, name: &str) -> Result<(), CallError> {
    let lifecycle = job.property("LifecyclePolicy");
    let lifecycle = lifecycle.and_then(|policy| policy.get("LifecyclePolicyText"));
    let policy = job.property("RepositoryPolicyText");
    for (value, member, set, delete) in [
        (
            policy,
            "policyText",
            "SetRepositoryPolicy",
            "DeleteRepositoryPolicy",
        ),
        (
            lifecycle,
            "lifecyclePolicyText",
            "PutLifecyclePolicy",
            "DeleteLifecyclePolicy",
        ),
    ] {
        match value {
            Some(value) => {
                let text = value
                    .as_str()
                    .map_or_else(|| value.to_string(), str::to_owned);
                let input = json!({ "repositoryName": name, member: text });
                job.call(SERVICE, set, input).await?;
            }
            None if job.before.is_some() => {
                let input = json!({ "repositoryName": name });
                job.remove(SERVICE, delete, input).await?;
            }
            None => {}
        }
    }
    Ok(())
}

const READERS: &[(&str, ReadPropertiesFn)] = &[("AWS::ECR::Repository", |job| Box::pin(read(job)))];

fn tags(_: &ResourceJob<'_>, physical: &PhysicalResource) -> Option<TagTarget> {
    Some(TagOperations::standard(SERVICE).for_resource(&physical.attribute("Arn")))
}

async fn read(job: &ResourceJob<'_>) -> Result<Value, CallError> {
    let input = json!({ "repositoryNames": [job.id()] });
    let mut found = job
        .fetch(SERVICE, "DescribeRepositories", input, "/repositories/0")
        .await?;
    let named = json!({ "repositoryName": job.id() });
    found["RepositoryPolicyText"] = job
        .fetch_optional(SERVICE, "GetRepositoryPolicy", named.clone(), "/policyText")
        .await?;
    found["LifecyclePolicy"] = job
        .fetch_optional(SERVICE, "GetLifecyclePolicy", named, "")
        .await?;
    Ok(found)
}
