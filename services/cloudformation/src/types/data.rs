//! The types of services that keep settings and lines: parameters, secrets and log groups.

use hearth_kit::Failure;
use serde_json::{Map, Value, json};

use super::job::{member, physical};
use super::{Job, Type};
use crate::documents::Physical;
use crate::functions::text;

pub(super) const TYPES: &[Type] = &[
    Type {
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
    },
    Type {
        name: "AWS::SecretsManager::Secret",
        attributes: &["Id"],
        create: |job| Box::pin(secret(job)),
        update: |job| Box::pin(update_secret(job)),
        delete: |job| {
            Box::pin(async move {
                let input = json!({ "SecretId": job.id(), "ForceDeleteWithoutRecovery": true });
                job.remove("secretsmanager", "DeleteSecret", input).await
            })
        },
    },
    Type {
        name: "AWS::SecretsManager::ResourcePolicy",
        attributes: &["Id"],
        create: |job| Box::pin(secret_policy(job)),
        update: |job| Box::pin(secret_policy(job)),
        delete: |job| {
            Box::pin(async move {
                job.remove(
                    "secretsmanager",
                    "DeleteResourcePolicy",
                    json!({ "SecretId": job.id() }),
                )
                .await
            })
        },
    },
    Type {
        name: "AWS::SecretsManager::RotationSchedule",
        attributes: &["Id"],
        create: |job| Box::pin(rotation(job)),
        update: |job| Box::pin(rotation(job)),
        delete: |job| {
            Box::pin(async move {
                job.remove(
                    "secretsmanager",
                    "CancelRotateSecret",
                    json!({ "SecretId": job.id() }),
                )
                .await
            })
        },
    },
    Type {
        name: "AWS::Logs::LogGroup",
        attributes: &["Arn", "LogGroupArn"],
        create: |job| Box::pin(log_group(job)),
        update: |job| Box::pin(log_group(job)),
        delete: |job| {
            Box::pin(async move {
                job.remove(
                    "logs",
                    "DeleteLogGroup",
                    json!({ "logGroupName": job.id() }),
                )
                .await
            })
        },
    },
    Type {
        name: "AWS::Logs::ResourcePolicy",
        attributes: &[],
        create: |job| Box::pin(log_policy(job)),
        update: |job| Box::pin(log_policy(job)),
        delete: |job| {
            Box::pin(async move {
                let input = json!({ "policyName": job.id() });
                job.remove("logs", "DeleteResourcePolicy", input).await
            })
        },
    },
];

async fn log_policy(job: &Job<'_>) -> Result<Physical, Failure> {
    let name = job.text("PolicyName");
    let input = json!({ "policyName": name, "policyDocument": job.text("PolicyDocument") });
    job.call("logs", "PutResourcePolicy", input).await?;
    Ok(physical(name.unwrap_or_default(), json!({}), Value::Null))
}

async fn parameter(job: &Job<'_>) -> Result<Physical, Failure> {
    let name = match job.before {
        Some(before) => before.id.clone(),
        None => job.name("Name", 2_048),
    };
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

/// Returns the value of a secret: the given one, or one that is made by the rules of the template.
async fn secret_value(job: &Job<'_>) -> Result<Option<String>, Failure> {
    let Some(rules) = job.property("GenerateSecretString") else {
        return Ok(job.text("SecretString"));
    };
    let answer = job
        .call("secretsmanager", "GetRandomPassword", rules.clone())
        .await?;
    let password = member(&answer, "RandomPassword");
    let template = rules.get("SecretStringTemplate").map(text);
    let key = rules.get("GenerateStringKey").map(text);
    let (Some(template), Some(key)) = (template, key) else {
        return Ok(Some(password));
    };
    let mut members: Map<String, Value> = hearth_core::json::from_str(&template).map_err(|_| {
        Failure::new(
            "InvalidRequest",
            "SecretStringTemplate is not a JSON object.",
            400,
        )
    })?;
    members.insert(key, password.into());
    Ok(Some(Value::Object(members).to_string()))
}

async fn secret(job: &Job<'_>) -> Result<Physical, Failure> {
    let name = job.name("Name", 512);
    let input = json!({
        "Name": name,
        "ClientRequestToken": job.token,
        "Description": job.text("Description"),
        "KmsKeyId": job.text("KmsKeyId"),
        "SecretString": secret_value(job).await?,
        "Tags": job.tag_list(),
    });
    let answer = job.call("secretsmanager", "CreateSecret", input).await?;
    let arn = member(&answer, "ARN");
    Ok(physical(arn.as_str(), json!({ "Id": arn }), Value::Null))
}

async fn update_secret(job: &Job<'_>) -> Result<Physical, Failure> {
    let is_new = ["SecretString", "GenerateSecretString"]
        .iter()
        .any(|name| job.changed.contains(*name));
    let value = if is_new {
        secret_value(job).await?
    } else {
        None
    };
    let mut input = job.properties.clone();
    input.insert("SecretId".to_owned(), job.id().into());
    // A secret keeps its value if the template no longer has one.
    input.insert("SecretString".to_owned(), value.into());
    for name in ["Description", "KmsKeyId"] {
        if job.is_removed(name) {
            input.insert(name.to_owned(), "".into());
        }
    }
    input.insert("ClientRequestToken".to_owned(), job.cx.uuid().into());
    input.remove("Type");
    job.call("secretsmanager", "UpdateSecret", input.into())
        .await?;
    Ok(job.before.cloned().unwrap_or_default())
}

async fn secret_policy(job: &Job<'_>) -> Result<Physical, Failure> {
    let mut input = job.properties.clone();
    input.insert(
        "ResourcePolicy".to_owned(),
        job.property("ResourcePolicy").map(text).into(),
    );
    let answer = job
        .call("secretsmanager", "PutResourcePolicy", Value::Object(input))
        .await?;
    let arn = member(&answer, "ARN");
    Ok(physical(arn.as_str(), json!({ "Id": arn }), Value::Null))
}

async fn rotation(job: &Job<'_>) -> Result<Physical, Failure> {
    let input = json!({
        "SecretId": job.property("SecretId"),
        "RotationLambdaARN": job.property("RotationLambdaARN"),
        "RotationRules": job.property("RotationRules"),
        "RotateImmediately": job.property("RotateImmediatelyOnUpdate").cloned().unwrap_or_else(|| true.into()),
    });
    let answer = job.call("secretsmanager", "RotateSecret", input).await?;
    let arn = member(&answer, "ARN");
    Ok(physical(arn.as_str(), json!({ "Id": arn }), Value::Null))
}

async fn log_group(job: &Job<'_>) -> Result<Physical, Failure> {
    let name = match job.before {
        Some(before) => before.id.clone(),
        None => job.name("LogGroupName", 512),
    };
    if job.before.is_none() {
        let input = json!({ "logGroupName": name, "kmsKeyId": job.text("KmsKeyId"), "logGroupClass": job.text("LogGroupClass"), "tags": job.tag_map() });
        match job.call("logs", "CreateLogGroup", input).await {
            Err(failure) if failure.is_taken() && job.is_own("LogGroupName") => {}
            made => drop(made?),
        }
    }
    job.note(&physical(name.as_str(), Value::Null, Value::Null));
    let (operation, input) = match job.property("RetentionInDays") {
        Some(days) => (
            "PutRetentionPolicy",
            json!({ "logGroupName": name, "retentionInDays": days }),
        ),
        None => ("DeleteRetentionPolicy", json!({ "logGroupName": name })),
    };
    if job.before.is_some() || operation == "PutRetentionPolicy" {
        job.call("logs", operation, input).await?;
    }
    let arn = job.cx.arn("logs", &format!("log-group:{name}"));
    let attributes = json!({ "Arn": format!("{arn}:*"), "LogGroupArn": arn });
    Ok(physical(name, attributes, Value::Null))
}
