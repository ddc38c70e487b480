//! The IAM resource types that attach one policy to one identity, or add users to a group.

use std::collections::BTreeSet;

use hearth_kit::CallError;
use hearth_kit::cloudformation::{PhysicalResource, ResourceHandlers, ResourceJob, physical, text};
use serde_json::{Value, json};

/// Defines the CloudFormation resource type of an inline policy. The arguments are the type's name
/// and the kind of identity: `Role`, `User` or `Group`.
macro_rules! inline_policy {
    ($name:literal, $noun:literal) => {
        ResourceHandlers {
            name: $name,
            attributes: &[],
            create: |job| Box::pin(put(job, $noun)),
            update: |job| Box::pin(put(job, $noun)),
            delete: |job| Box::pin(job.remove_by_handle("iam", concat!("Delete", $noun, "Policy"))),
        }
    };
}

pub(super) const TYPES: &[ResourceHandlers] = &[
    inline_policy!("AWS::IAM::GroupPolicy", "Group"),
    inline_policy!("AWS::IAM::RolePolicy", "Role"),
    inline_policy!("AWS::IAM::UserPolicy", "User"),
    ResourceHandlers {
        name: "AWS::IAM::UserToGroupAddition",
        attributes: &["Id"],
        create: |job| Box::pin(members(job)),
        update: |job| Box::pin(members(job)),
        delete: |job| Box::pin(async move { leave(job, &BTreeSet::new()).await }),
    },
];

async fn put(job: &ResourceJob<'_>, noun: &str) -> Result<PhysicalResource, CallError> {
    let (identity, policy) = (format!("{noun}Name"), job.text("PolicyName"));
    let handle = json!({ &identity: job.text(&identity), "PolicyName": policy });
    let mut input = handle.clone();
    input["PolicyDocument"] = job.property("PolicyDocument").cloned().unwrap_or_default();
    job.call("iam", &format!("Put{noun}Policy"), input).await?;
    let id = job.label(100);
    Ok(physical(id, Value::Null, handle))
}

/// Adds the users to the group, and removes those that are no longer in the template.
async fn members(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let group = job.text("GroupName");
    let users = job.property("Users").and_then(Value::as_array);
    let users: BTreeSet<String> = users.into_iter().flatten().map(text).collect();
    let (id, mut done) = (job.label(100), Vec::new());
    for user in &users {
        let input = json!({ "GroupName": group, "UserName": user });
        job.call("iam", "AddUserToGroup", input).await?;
        done.push(user);
        job.record_handle(&id, json!({ "GroupName": group, "Users": done }));
    }
    leave(job, &users).await?;
    let handle = json!({ "GroupName": group, "Users": users });
    Ok(physical(id.as_str(), json!({ "Id": id }), handle))
}

/// Removes the users that this resource added earlier from their group. Users in `retained` stay in
/// the group that the template now names.
async fn leave(job: &ResourceJob<'_>, retained: &BTreeSet<String>) -> Result<(), CallError> {
    for handle in job.before.into_iter().flat_map(PhysicalResource::handles) {
        let group = handle.get("GroupName").map(text);
        let users = handle.get("Users").and_then(Value::as_array);
        for user in users.into_iter().flatten() {
            if group != job.text("GroupName") || !retained.contains(&text(user)) {
                let input = json!({ "GroupName": group, "UserName": user });
                job.remove("iam", "RemoveUserFromGroup", input).await?;
            }
        }
    }
    Ok(())
}
