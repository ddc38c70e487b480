//! The resource type of OpenID Connect providers.

use hearth_kit::CallError;
use hearth_kit::cloudformation::{
    PhysicalResource, ResourceHandlers, ResourceJob, items, member, physical,
};
use serde_json::{Value, json};

use crate::OidcProvider;

const ARN: &str = "OpenIDConnectProviderArn";

pub(super) const TYPES: &[ResourceHandlers] = &[ResourceHandlers {
    name: "AWS::IAM::OIDCProvider",
    attributes: &["Arn"],
    create: |job| Box::pin(create(job)),
    update: |job| Box::pin(update(job)),
    delete: |job| Box::pin(job.remove_by_id("iam", "DeleteOpenIDConnectProvider", ARN)),
}];

async fn create(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    reject_identity_center(job)?;
    let input = json!({
        "Url": job.text("Url"),
        "ClientIDList": job.items("ClientIdList"),
        "ThumbprintList": job.items("ThumbprintList"),
        "Tags": job.tag_list(),
    });
    let created = job
        .call("iam", "CreateOpenIDConnectProvider", input)
        .await?;
    let arn = member(&created, ARN);
    Ok(physical(arn.as_str(), json!({ "Arn": arn }), Value::Null))
}

fn reject_identity_center(job: &ResourceJob<'_>) -> Result<(), CallError> {
    let mut names = ["ContextProvider", "IdentityCenterInstanceArn"].into_iter();
    let used = names.find(|name| job.property(name).is_some());
    used.map_or(Ok(()), |name| {
        let text = format!("Hearth has no IAM Identity Center; leave {name} out.");
        Err(CallError::new("InvalidRequest", text, 400))
    })
}

async fn update(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    reject_identity_center(job)?;
    let current = read(job).await?;
    let old: Vec<&Value> = items(&current["ClientIdList"]).collect();
    let new = job.items("ClientIdList");
    for id in old.iter().filter(|id| !new.contains(id)) {
        let input = json!({ ARN: job.id(), "ClientID": id });
        job.call("iam", "RemoveClientIDFromOpenIDConnectProvider", input)
            .await?;
    }
    for id in new.iter().filter(|id| !old.contains(id)) {
        let input = json!({ ARN: job.id(), "ClientID": id });
        job.call("iam", "AddClientIDToOpenIDConnectProvider", input)
            .await?;
    }
    let thumbprints = job.items("ThumbprintList");
    if !items(&current["ThumbprintList"]).eq(thumbprints) {
        let input = json!({ ARN: job.id(), "ThumbprintList": thumbprints });
        job.call("iam", "UpdateOpenIDConnectProviderThumbprint", input)
            .await?;
    }
    Ok(job.before.cloned().unwrap_or_default())
}

pub(super) async fn read(job: &ResourceJob<'_>) -> Result<Value, CallError> {
    let input = json!({ ARN: job.id() });
    let found = job
        .fetch("iam", "GetOpenIDConnectProvider", input, "")
        .await?;
    // IAM returns the URL without its scheme.
    let url = job.text("Url");
    let url = url.filter(|url| found["Url"] == OidcProvider::name(url));
    Ok(json!({
        "Url": url,
        "ClientIdList": found["ClientIDList"],
        "ThumbprintList": found["ThumbprintList"],
    }))
}
