//! CloudFormation's resource types of Amazon Cognito's user pools.

use hearth_kit::cloudformation::{
    CrudResource, PhysicalResource, Provider, ReadPropertiesFn, ResourceHandlers, ResourceJob,
    member, physical,
};
use hearth_kit::{CallError, row_type};
use serde_json::{Map, Value, json};

use crate::model::codes;

const SERVICE: &str = "cognito-idp";
const ADMIN_CREATE: &str = "AdminCreateUser";

const CLIENT: CrudResource = CrudResource {
    service: SERVICE,
    noun: "UserPoolClient",
    id: "ClientId",
    id_member: "UserPoolClient.ClientId",
    path: &["UserPoolId"],
};

pub(crate) static PROVIDER: Provider = Provider::new(
    &[TYPES],
    include_str!("../resource-schemas.json"),
    include_str!("../resource-rules.json"),
)
.with_readers(READERS);

const TYPES: &[ResourceHandlers] = &[
    ResourceHandlers {
        name: "AWS::Cognito::UserPool",
        attributes: &["Arn", "ProviderName", "ProviderURL", "UserPoolId"],
        create: |job| Box::pin(create_pool(job)),
        update: |job| Box::pin(update_pool(job)),
        delete: |job| Box::pin(job.remove_by_id(SERVICE, "DeleteUserPool", "UserPoolId")),
    },
    ResourceHandlers {
        name: "AWS::Cognito::UserPoolClient",
        attributes: &["ClientId", "ClientSecret"],
        create: |job| Box::pin(create_client(job)),
        update: |job| Box::pin(update_client(job)),
        delete: |job| Box::pin(CLIENT.delete(job)),
    },
    row_type!(
        "AWS::Cognito::UserPoolResourceServer",
        CrudResource {
            service: SERVICE,
            noun: "ResourceServer",
            id: "Identifier",
            id_member: "ResourceServer.Identifier",
            path: &["UserPoolId"],
        },
        []
    ),
    ResourceHandlers {
        name: "AWS::Cognito::UserPoolDomain",
        attributes: &["CloudFrontDistribution"],
        create: |job| Box::pin(domain(job, "CreateUserPoolDomain")),
        update: |job| Box::pin(domain(job, "UpdateUserPoolDomain")),
        delete: |job| Box::pin(remove(job, "DeleteUserPoolDomain", "Domain")),
    },
    ResourceHandlers {
        name: "AWS::Cognito::UserPoolGroup",
        attributes: &[],
        create: |job| Box::pin(put_named_resource(job, "CreateGroup", "GroupName", 128)),
        update: |job| Box::pin(update_group(job)),
        delete: |job| Box::pin(remove(job, "DeleteGroup", "GroupName")),
    },
    ResourceHandlers {
        name: "AWS::Cognito::UserPoolUser",
        attributes: &[],
        create: |job| Box::pin(put_named_resource(job, ADMIN_CREATE, "Username", 128)),
        update: |job| Box::pin(job.unchanged()),
        delete: |job| Box::pin(remove(job, "AdminDeleteUser", "Username")),
    },
    ResourceHandlers {
        name: "AWS::Cognito::UserPoolUserToGroupAttachment",
        attributes: &[],
        create: |job| Box::pin(attach(job)),
        update: |job| Box::pin(job.unchanged()),
        delete: |job| Box::pin(job.remove_by_handle(SERVICE, "AdminRemoveUserFromGroup")),
    },
];

/// Creates a client. The name is optional in a template but required by the operation.
async fn create_client(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let mut input = job.properties.clone();
    input.insert("ClientName".to_owned(), job.name("ClientName", 128).into());
    CLIENT.create_with(job, input).await
}

/// Updates a client. The operation resets the members that it does not receive.
async fn update_client(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let mut input = job.properties.clone();
    input.insert("ClientId".to_owned(), job.id().into());
    input.insert("ClientName".to_owned(), job.name("ClientName", 128).into());
    job.call(SERVICE, "UpdateUserPoolClient", input.into())
        .await?;
    job.unchanged().await
}

/// Returns the properties of a pool under the names that the operations use.
fn pool(job: &ResourceJob<'_>) -> Map<String, Value> {
    let mut input = job.properties.clone();
    let name = job.name("UserPoolName", 128);
    input.insert("PoolName".to_owned(), name.into());
    let mut tags = json!(job.tags());
    if let Some(configured) = job.property("UserPoolTags").and_then(Value::as_object) {
        for (key, value) in configured {
            tags[key.as_str()] = value.clone();
        }
    }
    input.insert("UserPoolTags".to_owned(), tags);
    input
}

async fn create_pool(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let input = Value::Object(pool(job));
    let response = job.call(SERVICE, "CreateUserPool", input).await?;
    let created = response.get("UserPool").and_then(Value::as_object);
    let created = created.cloned().unwrap_or_default();
    let id = member(&created, "Id");
    let provider = format!("cognito-idp.{}.amazonaws.com/{id}", job.cx.region);
    let attributes = json!({
        "Arn": member(&created, "Arn"), "ProviderName": provider,
        "ProviderURL": format!("https://{provider}"), "UserPoolId": id,
    });
    Ok(physical(id, attributes, Value::Null))
}

/// Updates a pool in place. No property change replaces the pool, because the replacement would
/// have no users.
async fn update_pool(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let id = json!({ "UserPoolId": job.id() });
    if job.changed.contains("Schema") {
        let response = job.call(SERVICE, "DescribeUserPool", id.clone()).await?;
        let known = response.get("UserPool").cloned().unwrap_or_default();
        let known = known["SchemaAttributes"].as_array().cloned();
        let known = known.unwrap_or_default();
        let desired = job.property("Schema").and_then(Value::as_array).cloned();
        let mut desired = desired.unwrap_or_default();
        desired.retain(|one| {
            let name = one["Name"].as_str().unwrap_or_default();
            let is_known = |known: &Value| {
                let known = known["Name"].as_str().unwrap_or_default();
                known.rsplit(':').next() == Some(name)
            };
            !known.iter().any(is_known)
        });
        if !desired.is_empty() {
            let input = json!({ "UserPoolId": job.id(), "CustomAttributes": desired });
            job.call(SERVICE, "AddCustomAttributes", input).await?;
        }
    }
    let mut input = pool(job);
    input.insert("UserPoolId".to_owned(), job.id().into());
    let input = Value::Object(input);
    job.call(SERVICE, "UpdateUserPool", input).await?;
    Ok(job.before.cloned().unwrap_or_default())
}

async fn domain(job: &ResourceJob<'_>, operation: &str) -> Result<PhysicalResource, CallError> {
    let input = Value::Object(job.properties.clone());
    let response = job.call(SERVICE, operation, input).await?;
    let host = member(&response, "CloudFrontDomain");
    let domain = job.text("Domain").unwrap_or_default();
    let handle = json!({ "UserPoolId": job.text("UserPoolId") });
    let attributes = json!({ "CloudFrontDistribution": host });
    Ok(physical(domain, attributes, handle))
}

/// Creates or updates a resource whose physical id is its name. The name is generated if the
/// template omits it.
async fn put_named_resource(
    job: &ResourceJob<'_>,
    operation: &str,
    property: &str,
    max: usize,
) -> Result<PhysicalResource, CallError> {
    let name = match job.before {
        Some(before) if operation != ADMIN_CREATE => before.id.clone(),
        _ => job.name(property, max),
    };
    let mut input = job.properties.clone();
    input.insert(property.to_owned(), name.as_str().into());
    let response = job.update(SERVICE, operation, input).await?;
    // Prefer the username in the response, because the pool may generate one instead of using the
    // requested name.
    let user = response.get("User").and_then(Value::as_object);
    let name = user.map_or(name, |user| member(user, "Username"));
    let handle = json!({ "UserPoolId": job.text("UserPoolId") });
    Ok(physical(name, Value::Null, handle))
}

/// Updates a group. UpdateGroup checks the caller's permission, but it cannot remove a setting. So
/// the settings that the template no longer has are removed directly from the group's document.
async fn update_group(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let mut input = job.properties.clone();
    input.insert("GroupName".to_owned(), job.id().into());
    job.call(SERVICE, "UpdateGroup", input.into()).await?;
    let name = format!(
        "{}/{}",
        job.text("UserPoolId").unwrap_or_default(),
        job.id()
    );
    let reset = job.cx.update::<crate::documents::Group, _>(&name, |found| {
        let group = &mut found.value;
        group.description.take_if(|_| job.is_removed("Description"));
        group.precedence.take_if(|_| job.is_removed("Precedence"));
        group.role_arn.take_if(|_| job.is_removed("RoleArn"));
        Ok(())
    });
    reset.await?;
    job.unchanged().await
}

async fn remove(job: &ResourceJob<'_>, operation: &str, id: &str) -> Result<(), CallError> {
    let input = json!({ "UserPoolId": job.handle("UserPoolId"), id: job.id() });
    match job.remove(SERVICE, operation, input).await {
        // Cognito reports a domain that is already deleted as an invalid parameter.
        Err(failure) if id == "Domain" && failure.code == codes::INVALID_PARAMETER.name => Ok(()),
        removed => removed,
    }
}

async fn attach(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let names = ["UserPoolId", "GroupName", "Username"];
    let parts = names.map(|name| job.text(name).unwrap_or_default());
    let input: Map<String, Value> = names
        .into_iter()
        .zip(&parts)
        .map(|(name, value)| (name.to_owned(), value.as_str().into()))
        .collect();
    let input = Value::Object(input);
    job.call(SERVICE, "AdminAddUserToGroup", input.clone())
        .await?;
    Ok(physical(parts.join("|"), Value::Null, input))
}

const READERS: &[(&str, ReadPropertiesFn)] = &[
    ("AWS::Cognito::UserPool", |job| Box::pin(read_pool(job))),
    ("AWS::Cognito::UserPoolClient", |job| {
        Box::pin(job.fetch(
            SERVICE,
            "DescribeUserPoolClient",
            job.handle_as_input(),
            "/UserPoolClient",
        ))
    }),
    ("AWS::Cognito::UserPoolGroup", |job| {
        Box::pin(job.fetch(
            SERVICE,
            "GetGroup",
            json!({ "UserPoolId": job.handle("UserPoolId"), "GroupName": job.id() }),
            "/Group",
        ))
    }),
    ("AWS::Cognito::UserPoolResourceServer", |job| {
        Box::pin(job.fetch(
            SERVICE,
            "DescribeResourceServer",
            job.handle_as_input(),
            "/ResourceServer",
        ))
    }),
    ("AWS::Cognito::UserPoolUser", |job| {
        Box::pin(job.fetch(
            SERVICE,
            "AdminGetUser",
            json!({ "UserPoolId": job.handle("UserPoolId"), "Username": job.id() }),
            "",
        ))
    }),
];

async fn read_pool(job: &ResourceJob<'_>) -> Result<Value, CallError> {
    let mut pool = job
        .fetch(
            SERVICE,
            "DescribeUserPool",
            json!({ "UserPoolId": job.id() }),
            "/UserPool",
        )
        .await?;
    pool["UserPoolName"] = pool["Name"].take();
    if let Some(tags) = pool["UserPoolTags"].as_object_mut() {
        let configured = job.property("UserPoolTags").unwrap_or(&Value::Null);
        tags.retain(|key, _| configured.get(key).is_some() || !job.stack.tags.contains_key(key));
    }
    Ok(pool)
}
