//! The IAM resource types.

use std::collections::BTreeSet;

use hearth_kit::CallError;
use hearth_kit::cloudformation::{
    PhysicalResource, ResourceHandlers, ResourceJob, member, physical, text,
};
use serde_json::{Map, Value, json};

const SERVICE: &str = "iam";

/// The kinds of identities that can have policies. Each entry has the noun used in operation names,
/// and the template property that lists identities of this kind.
const IDENTITIES: [(&str, &str); 3] = [("Role", "Roles"), ("User", "Users"), ("Group", "Groups")];

pub(super) const TYPES: &[ResourceHandlers] = &[
    ResourceHandlers {
        name: "AWS::IAM::Role",
        attributes: &["Arn", "RoleId"],
        create: |job| Box::pin(create(job, "Role")),
        update: |job| Box::pin(update(job, "Role")),
        delete: |job| Box::pin(delete(job, "Role")),
    },
    ResourceHandlers {
        name: "AWS::IAM::User",
        attributes: &["Arn"],
        create: |job| Box::pin(create(job, "User")),
        update: |job| Box::pin(update(job, "User")),
        delete: |job| Box::pin(delete(job, "User")),
    },
    ResourceHandlers {
        name: "AWS::IAM::Group",
        attributes: &["Arn"],
        create: |job| Box::pin(create(job, "Group")),
        update: |job| Box::pin(update(job, "Group")),
        delete: |job| Box::pin(delete(job, "Group")),
    },
    ResourceHandlers {
        name: "AWS::IAM::Policy",
        attributes: &["Id"],
        create: |job| Box::pin(put_policy(job)),
        update: |job| Box::pin(put_policy(job)),
        delete: |job| Box::pin(async move { remove_inline_policies(job, &BTreeSet::new()).await }),
    },
    ResourceHandlers {
        name: "AWS::IAM::ManagedPolicy",
        attributes: &[
            "PolicyArn",
            "PolicyId",
            "PolicyName",
            "DefaultVersionId",
            "AttachmentCount",
            "CreateDate",
            "UpdateDate",
            "IsAttachable",
            "PermissionsBoundaryUsageCount",
        ],
        create: |job| Box::pin(managed_policy(job)),
        update: |job| Box::pin(new_version(job)),
        delete: |job| Box::pin(delete_managed(job)),
    },
    ResourceHandlers {
        name: "AWS::IAM::ServiceLinkedRole",
        attributes: &["RoleName"],
        create: |job| Box::pin(linked_role(job)),
        update: |job| {
            Box::pin(async move {
                let input = json!({ "RoleName": job.id(), "Description": job.text("Description").unwrap_or_default() });
                job.call(SERVICE, "UpdateRole", input).await?;
                Ok(job.before.cloned().unwrap_or_default())
            })
        },
        delete: |job| Box::pin(job.remove_by_id(SERVICE, "DeleteServiceLinkedRole", "RoleName")),
    },
    ResourceHandlers {
        name: "AWS::IAM::AccessKey",
        attributes: &["SecretAccessKey"],
        create: |job| Box::pin(access_key(job)),
        update: |job| {
            Box::pin(async move {
                let input = json!({ "UserName": job.handle("UserName"), "AccessKeyId": job.id(), "Status": job.text("Status").unwrap_or_else(|| "Active".to_owned()) });
                job.call(SERVICE, "UpdateAccessKey", input).await?;
                Ok(job.before.cloned().unwrap_or_default())
            })
        },
        delete: |job| {
            let input = json!({ "UserName": job.handle("UserName"), "AccessKeyId": job.id() });
            Box::pin(job.remove(SERVICE, "DeleteAccessKey", input))
        },
    },
];

/// Returns the request member that holds an identity's name, such as `RoleName` for the noun
/// `Role`.
fn name_of(noun: &str) -> String {
    format!("{noun}Name")
}

async fn create(job: &ResourceJob<'_>, noun: &str) -> Result<PhysicalResource, CallError> {
    let member_name = name_of(noun);
    let name = job.name(&member_name, 64);
    let mut input = job.properties.clone();
    input.insert(member_name.clone(), name.as_str().into());
    input.insert("Tags".to_owned(), job.tag_list());
    let found = job
        .call(SERVICE, &format!("Create{noun}"), Value::Object(input))
        .await;
    let found = match found {
        Err(failure) if failure.is_already_exists() && job.text(&member_name).is_none() => {
            job.call(SERVICE, &format!("Get{noun}"), json!({ member_name: name }))
                .await?
        }
        created => created?,
    };
    let found = found
        .get(noun)
        .and_then(Value::as_object)
        .cloned()
        .unwrap_or_default();
    let attributes = json!({ "Arn": member(&found, "Arn"), "RoleId": member(&found, "RoleId") });
    let created = physical(name, attributes, Value::Null);
    job.record_partial(&created);
    grant(job, noun, &created.id).await?;
    Ok(created)
}

async fn update(job: &ResourceJob<'_>, noun: &str) -> Result<PhysicalResource, CallError> {
    let named = |mut input: Value| {
        input[name_of(noun)] = job.id().into();
        input
    };
    if job.changed.contains("AssumeRolePolicyDocument") {
        let input = named(json!({ "PolicyDocument": job.property("AssumeRolePolicyDocument") }));
        job.call(SERVICE, "UpdateAssumeRolePolicy", input).await?;
    }
    if ["Description", "MaxSessionDuration"]
        .iter()
        .any(|name| job.changed.contains(*name))
    {
        let description = job.text("Description").unwrap_or_default();
        let duration = job
            .property("MaxSessionDuration")
            .cloned()
            .unwrap_or_else(|| 3_600.into());
        let input = named(json!({ "Description": description, "MaxSessionDuration": duration }));
        job.call(SERVICE, "UpdateRole", input).await?;
    }
    if job.changed.contains("PermissionsBoundary") {
        let boundary = job.property("PermissionsBoundary");
        let input = named(json!({ "PermissionsBoundary": boundary }));
        match boundary {
            Some(_) => drop(
                job.call(SERVICE, &format!("Put{noun}PermissionsBoundary"), input)
                    .await?,
            ),
            None => {
                job.remove(SERVICE, &format!("Delete{noun}PermissionsBoundary"), input)
                    .await?
            }
        }
    }
    grant(job, noun, job.id()).await?;
    Ok(job.before.cloned().unwrap_or_default())
}

/// Gives an identity the policies and groups that its template lists, and removes those that the
/// template no longer lists. Policies and groups that other resources added, such as
/// `AWS::IAM::Policy`, are kept.
async fn grant(job: &ResourceJob<'_>, noun: &str, id: &str) -> Result<(), CallError> {
    let name = name_of(noun);
    // Remove the old policies and groups before adding the new ones, because an identity may have
    // only a limited number.
    if job.before.is_some() {
        strip(job, noun, |property, entry| {
            let is_entry = |item: &Value| text(item.get("PolicyName").unwrap_or(item)) == entry;
            job.owns(property, entry) && !job.items(property).iter().any(is_entry)
        })
        .await?;
    }
    for policy in job.items("Policies") {
        let input = json!({ &name: id, "PolicyName": policy["PolicyName"], "PolicyDocument": policy["PolicyDocument"] });
        job.call(SERVICE, &format!("Put{noun}Policy"), input)
            .await?;
    }
    for arn in job.items("ManagedPolicyArns") {
        let input = json!({ &name: id, "PolicyArn": arn });
        job.call(SERVICE, &format!("Attach{noun}Policy"), input)
            .await?;
    }
    for group in job.items("Groups") {
        let input = json!({ "UserName": id, "GroupName": group });
        job.call(SERVICE, "AddUserToGroup", input).await?;
    }
    Ok(())
}

/// Removes the policies and groups of an identity that `is_stale` selects by property and name.
async fn strip(
    job: &ResourceJob<'_>,
    noun: &str,
    is_stale: impl Fn(&str, &str) -> bool,
) -> Result<(), CallError> {
    let identity = json!({ name_of(noun): job.id() });
    // Each entry has the template property, the operation that lists its items, the operation that
    // removes an item, and the member that names an item.
    let lists = [
        ("Policies", "List{}Policies", "Delete{}Policy", "PolicyName"),
        (
            "ManagedPolicyArns",
            "ListAttached{}Policies",
            "Detach{}Policy",
            "PolicyArn",
        ),
        (
            "Groups",
            "ListGroupsFor{}",
            "Remove{}FromGroup",
            "GroupName",
        ),
    ];
    for (property, list, remove, key) in lists {
        if property == "Groups" && noun != "User" {
            continue;
        }
        let response = match job
            .call(SERVICE, &list.replace("{}", noun), identity.clone())
            .await
        {
            Err(failure) if failure.is_not_found() => return Ok(()),
            response => response?,
        };
        for item in response.values().filter_map(Value::as_array).flatten() {
            let entry = text(item.get(key).unwrap_or(item));
            if is_stale(property, &entry) {
                let mut input = identity.clone();
                input[key] = entry.into();
                job.remove(SERVICE, &remove.replace("{}", noun), input)
                    .await?;
            }
        }
    }
    Ok(())
}

async fn delete(job: &ResourceJob<'_>, noun: &str) -> Result<(), CallError> {
    strip(job, noun, |_, _| true).await?;
    let input = json!({ name_of(noun): job.id() });
    job.remove(SERVICE, &format!("Delete{noun}"), input).await
}

/// Returns the roles, users and groups that the resource's properties name, each as its kind and
/// its name.
fn identities(job: &ResourceJob<'_>) -> BTreeSet<(String, String)> {
    let mut found = BTreeSet::new();
    for (noun, property) in IDENTITIES {
        if let Some(Value::Array(names)) = job.property(property) {
            found.extend(names.iter().map(|name| (noun.to_owned(), text(name))));
        }
    }
    found
}

async fn put_policy(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let name = job.text("PolicyName").unwrap_or_default();
    let (id, identities) = (job.label(100), identities(job));
    let mut done = Vec::new();
    for identity @ (noun, holder) in &identities {
        let input = json!({ name_of(noun): holder, "PolicyName": name, "PolicyDocument": job.property("PolicyDocument") });
        job.call(SERVICE, &format!("Put{noun}Policy"), input)
            .await?;
        done.push(identity);
        job.record_handle(&id, json!({ "PolicyName": name, "Identities": done }));
    }
    remove_inline_policies(job, &identities).await?;
    let handle = json!({ "PolicyName": name, "Identities": identities });
    Ok(physical(id.as_str(), json!({ "Id": id }), handle))
}

/// Returns the identities that are recorded in a resource's handle, each as its kind and its name.
fn holders(handle: &Map<String, Value>) -> Vec<(String, String)> {
    let all = handle.get("Identities").and_then(Value::as_array);
    let pair = |one: &Value| (text(&one[0]), text(&one[1]));
    all.into_iter().flatten().map(pair).collect()
}

/// Deletes the inline policies that this resource created earlier. A policy is kept if it has the
/// resource's current policy name and its identity is in `retained`.
async fn remove_inline_policies(
    job: &ResourceJob<'_>,
    retained: &BTreeSet<(String, String)>,
) -> Result<(), CallError> {
    for handle in job.before.into_iter().flat_map(PhysicalResource::handles) {
        let name = handle.get("PolicyName").map(text);
        for identity @ (noun, id) in &holders(handle) {
            if name != job.text("PolicyName") || !retained.contains(identity) {
                let input = json!({ name_of(noun): id, "PolicyName": name });
                job.remove(SERVICE, &format!("Delete{noun}Policy"), input)
                    .await?;
            }
        }
    }
    Ok(())
}

async fn managed_policy(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let name = job.name("ManagedPolicyName", 128);
    let mut input = job.properties.clone();
    input.insert("PolicyName".to_owned(), name.into());
    let found = job
        .call(SERVICE, "CreatePolicy", Value::Object(input))
        .await?;
    let found = found
        .get("Policy")
        .and_then(Value::as_object)
        .cloned()
        .unwrap_or_default();
    let arn = member(&found, "Arn");
    let identities = identities(job);
    attach(job, &arn, &identities).await?;
    let attributes = json!({ "PolicyArn": arn, "PolicyId": member(&found, "PolicyId"), "PolicyName": member(&found, "PolicyName"), "DefaultVersionId": member(&found, "DefaultVersionId") });
    Ok(physical(
        arn,
        attributes,
        json!({ "Identities": identities }),
    ))
}

async fn attach(
    job: &ResourceJob<'_>,
    arn: &str,
    identities: &BTreeSet<(String, String)>,
) -> Result<(), CallError> {
    let mut done = Vec::new();
    job.record_handle(arn, Value::Null);
    for identity @ (noun, id) in identities {
        let input = json!({ name_of(noun): id, "PolicyArn": arn });
        job.call(SERVICE, &format!("Attach{noun}Policy"), input)
            .await?;
        done.push(identity);
        job.record_handle(arn, json!({ "Identities": done }));
    }
    Ok(())
}

async fn detach(
    job: &ResourceJob<'_>,
    retained: &BTreeSet<(String, String)>,
) -> Result<(), CallError> {
    let handles = job.before.into_iter().flat_map(PhysicalResource::handles);
    let had: BTreeSet<(String, String)> = handles.flat_map(holders).collect();
    for (noun, id) in had.difference(retained) {
        let input = json!({ name_of(noun): id, "PolicyArn": job.id() });
        job.remove(SERVICE, &format!("Detach{noun}Policy"), input)
            .await?;
    }
    Ok(())
}

/// Returns the versions of a managed policy that are not the default one.
async fn old_versions(job: &ResourceJob<'_>) -> Result<Vec<Value>, CallError> {
    let found = job
        .call(
            SERVICE,
            "ListPolicyVersions",
            json!({ "PolicyArn": job.id() }),
        )
        .await;
    let found = match found {
        Err(failure) if failure.is_not_found() => return Ok(Vec::new()),
        found => found?,
    };
    let versions = found
        .get("Versions")
        .and_then(Value::as_array)
        .cloned()
        .unwrap_or_default();
    let is_old =
        |version: &Value| version.get("IsDefaultVersion").map(text).as_deref() != Some("true");
    Ok(versions.into_iter().filter(is_old).collect())
}

async fn new_version(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    if job.changed.contains("PolicyDocument") {
        // Delete old versions first, because a managed policy can have at most five versions.
        for version in old_versions(job).await? {
            let input = json!({ "PolicyArn": job.id(), "VersionId": version.get("VersionId") });
            job.remove(SERVICE, "DeletePolicyVersion", input).await?;
        }
        let input = json!({ "PolicyArn": job.id(), "PolicyDocument": job.property("PolicyDocument"), "SetAsDefault": true });
        job.call(SERVICE, "CreatePolicyVersion", input).await?;
    }
    let identities = identities(job);
    attach(job, job.id(), &identities).await?;
    detach(job, &identities).await?;
    let mut created = job.before.cloned().unwrap_or_default();
    created
        .handle
        .insert("Identities".to_owned(), json!(identities));
    Ok(created)
}

async fn delete_managed(job: &ResourceJob<'_>) -> Result<(), CallError> {
    detach(job, &BTreeSet::new()).await?;
    for version in old_versions(job).await? {
        let input = json!({ "PolicyArn": job.id(), "VersionId": version.get("VersionId") });
        job.remove(SERVICE, "DeletePolicyVersion", input).await?;
    }
    job.remove(SERVICE, "DeletePolicy", json!({ "PolicyArn": job.id() }))
        .await
}

async fn linked_role(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let input = Value::Object(job.properties.clone());
    let response = job.call(SERVICE, "CreateServiceLinkedRole", input).await?;
    let role = response.get("Role").and_then(Value::as_object).cloned();
    let name = member(&role.unwrap_or_default(), "RoleName");
    Ok(physical(
        name.clone(),
        json!({ "RoleName": name }),
        Value::Null,
    ))
}

async fn access_key(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let user = job.text("UserName");
    let found = job
        .call(SERVICE, "CreateAccessKey", json!({ "UserName": user }))
        .await?;
    let found = found
        .get("AccessKey")
        .and_then(Value::as_object)
        .cloned()
        .unwrap_or_default();
    let created = physical(
        member(&found, "AccessKeyId"),
        json!({ "SecretAccessKey": member(&found, "SecretAccessKey") }),
        json!({ "UserName": user }),
    );
    if job.text("Status").as_deref() == Some("Inactive") {
        job.record_partial(&created);
        let input = json!({ "UserName": user, "AccessKeyId": created.id, "Status": "Inactive" });
        job.call(SERVICE, "UpdateAccessKey", input).await?;
    }
    Ok(created)
}
