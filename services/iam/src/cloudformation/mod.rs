//! The resource types for CloudFormation, and the calls that read their state.

mod grants;
mod identities;
mod oidc;

use std::collections::BTreeSet;

use hearth_kit::cloudformation::{
    PhysicalResource, Provider, ReadOperations, ReadPropertiesFn, ResourceFuture, ResourceJob,
    TagOperations, TagTarget, call, document, items, text,
};
use hearth_kit::{CallError, Context};
use serde_json::{Map, Value, json};

pub(crate) static PROVIDER: Provider = Provider::new(
    &[grants::TYPES, identities::TYPES, oidc::TYPES],
    include_str!("../../resource-schemas.json"),
    include_str!("../../resource-rules.json"),
)
.with_readings(READINGS)
.with_readers(READERS)
.with_tags(tags);

const READINGS: &[ReadOperations] = &[
    ReadOperations::new("AWS::IAM::Group", "iam", "GetGroup", "ListGroups")
        .inside(&["Group"])
        .with_extra_properties(|cx, properties| policies(cx, "Group", properties)),
    ReadOperations::new(
        "AWS::IAM::ManagedPolicy",
        "iam",
        "GetPolicy",
        "ListPolicies",
    )
    .inside(&["Policy"])
    .with_renames(
        &[],
        &[("PolicyArn", "Arn"), ("ManagedPolicyName", "PolicyName")],
    )
    .with_extra_properties(|cx, properties| Box::pin(policy_document(cx, properties))),
    ReadOperations::new("AWS::IAM::Role", "iam", "GetRole", "ListRoles")
        .inside(&["Role"])
        .with_extra_properties(|cx, properties| policies(cx, "Role", properties)),
    ReadOperations::new("AWS::IAM::User", "iam", "GetUser", "ListUsers")
        .inside(&["User"])
        .with_extra_properties(|cx, properties| policies(cx, "User", properties)),
];

const READERS: &[(&str, ReadPropertiesFn)] = &[
    ("AWS::IAM::GroupPolicy", |job| {
        Box::pin(read_inline(job, "Group"))
    }),
    ("AWS::IAM::ManagedPolicy", |job| {
        Box::pin(read_attachments(job))
    }),
    ("AWS::IAM::OIDCProvider", |job| Box::pin(oidc::read(job))),
    ("AWS::IAM::Role", |job| Box::pin(read_identity(job, "Role"))),
    ("AWS::IAM::RolePolicy", |job| {
        Box::pin(read_inline(job, "Role"))
    }),
    ("AWS::IAM::User", |job| Box::pin(read_identity(job, "User"))),
    ("AWS::IAM::UserPolicy", |job| {
        Box::pin(read_inline(job, "User"))
    }),
];

fn tags(job: &ResourceJob<'_>, physical: &PhysicalResource) -> Option<TagTarget> {
    let operations = match job.kind {
        "AWS::IAM::OIDCProvider" => TagOperations::named(
            "iam",
            [
                "ListOpenIDConnectProviderTags",
                "TagOpenIDConnectProvider",
                "UntagOpenIDConnectProvider",
            ],
            "OpenIDConnectProviderArn",
        ),
        "AWS::IAM::Role" => {
            TagOperations::named("iam", ["ListRoleTags", "TagRole", "UntagRole"], "RoleName")
        }
        "AWS::IAM::User" => {
            TagOperations::named("iam", ["ListUserTags", "TagUser", "UntagUser"], "UserName")
        }
        _ => return None,
    };
    Some(operations.for_resource(&physical.id))
}

/// Reads the policies of a role, a user or a group, and adds them to the resource's `properties`.
fn policies<'a>(
    cx: &'a Context,
    noun: &'static str,
    properties: &'a mut Map<String, Value>,
) -> ResourceFuture<'a, ()> {
    Box::pin(async move {
        let name = format!("{noun}Name");
        let of = json!({ &name: properties.get(&name) });
        let response = call(
            cx,
            "iam",
            &format!("ListAttached{noun}Policies"),
            of.clone(),
        )
        .await?;
        let attached = response.get("AttachedPolicies").and_then(Value::as_array);
        let attached = attached.into_iter().flatten();
        let arns: BTreeSet<String> = attached
            .filter_map(|policy| policy.get("PolicyArn").map(text))
            .collect();
        if !arns.is_empty() {
            properties.insert("ManagedPolicyArns".to_owned(), json!(arns));
        }
        let response = call(cx, "iam", &format!("List{noun}Policies"), of.clone()).await?;
        let mut own = Vec::new();
        for policy in response
            .get("PolicyNames")
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
        {
            let mut input = of.clone();
            input["PolicyName"] = policy.clone();
            let found = call(cx, "iam", &format!("Get{noun}Policy"), input).await?;
            let escaped = found.get("PolicyDocument").map(text).unwrap_or_default();
            let document = document(&escaped);
            own.push(json!({ "PolicyName": policy, "PolicyDocument": document }));
        }
        if !own.is_empty() {
            properties.insert("Policies".to_owned(), own.into());
        }
        Ok(())
    })
}

/// Reads the document of a managed policy, and adds it to the resource's properties.
async fn policy_document(
    cx: &Context,
    properties: &mut Map<String, Value>,
) -> Result<(), CallError> {
    let input = json!({ "PolicyArn": properties.get("PolicyArn"), "VersionId": properties.get("DefaultVersionId") });
    let found = call(cx, "iam", "GetPolicyVersion", input).await?;
    let version = found
        .get("PolicyVersion")
        .and_then(|version| version.get("Document"));
    let version = document(&version.map(text).unwrap_or_default());
    properties.insert("PolicyDocument".to_owned(), version);
    Ok(())
}

async fn read_identity(job: &ResourceJob<'_>, noun: &str) -> Result<Value, CallError> {
    let named = json!({ format!("{noun}Name"): job.id() });
    let found = job
        .fetch(
            "iam",
            &format!("Get{noun}"),
            named.clone(),
            &format!("/{noun}"),
        )
        .await?;
    let mut properties =
        json!({ "PermissionsBoundary": found["PermissionsBoundary"]["PermissionsBoundaryArn"] });
    if job.property("Groups").is_some() {
        let groups = job
            .fetch_optional("iam", "ListGroupsForUser", named, "/Groups")
            .await?;
        properties["Groups"] = items(&groups)
            .map(|group| group["GroupName"].clone())
            .collect();
    }
    Ok(properties)
}

async fn read_inline(job: &ResourceJob<'_>, noun: &str) -> Result<Value, CallError> {
    job.fetch(
        "iam",
        &format!("Get{noun}Policy"),
        job.properties.clone().into(),
        "",
    )
    .await
}

/// Reads which of the identities in the template have the managed policy attached. Other identities
/// are ignored, because the policy may also be attached outside the template.
async fn read_attachments(job: &ResourceJob<'_>) -> Result<Value, CallError> {
    let mut found = json!({});
    for noun in ["Group", "Role", "User"] {
        let mut attached = Vec::new();
        for name in job.items(&format!("{noun}s")) {
            let (operation, input) = (
                format!("ListAttached{noun}Policies"),
                json!({ format!("{noun}Name"): name }),
            );
            let policies = job
                .fetch_optional("iam", &operation, input, "/AttachedPolicies")
                .await?;
            attached.extend(
                items(&policies)
                    .any(|one| one["PolicyArn"] == job.id())
                    .then(|| name.clone()),
            );
        }
        found[format!("{noun}s")] = attached.into();
    }
    Ok(found)
}
