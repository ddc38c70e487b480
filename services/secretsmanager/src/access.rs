//! Access control for a secret: the caller's policies, the secret's resource policy, and its KMS
//! key. Source: <https://docs.aws.amazon.com/secretsmanager/latest/userguide/auth-and-access.html>

use hearth_aws_protocol::model::Operation;
use hearth_core::policy::Policy;
use hearth_kit::authority::ConditionContext;
use hearth_kit::{
    AccessQuery, AuthorizeFuture, ConditionKeys, Context, Error, InputMembers, KeyUse,
    StoredDocument, Tags,
};
use serde_json::Value;

use crate::documents::{self, ResourcePolicy, Secret};
use crate::model::codes;
use crate::names;

/// The IAM condition keys that take their values from the request, each with its request member.
pub(crate) const KEYS: ConditionKeys = &[
    (
        "secretsmanager:addreplicaregions",
        "AddReplicaRegions.Region",
    ),
    ("secretsmanager:blockpublicpolicy", "BlockPublicPolicy"),
    ("secretsmanager:description", "Description"),
    (
        "secretsmanager:forcedeletewithoutrecovery",
        "ForceDeleteWithoutRecovery",
    ),
    ("secretsmanager:kmskeyid", "KmsKeyId"),
    ("secretsmanager:name", "Name"),
    (
        "secretsmanager:recoverywindowindays",
        "RecoveryWindowInDays",
    ),
    ("secretsmanager:rotateimmediately", "RotateImmediately"),
    ("secretsmanager:rotationlambdaarn", "RotationLambdaARN"),
    ("secretsmanager:secretid", "SecretId"),
    ("secretsmanager:type", "Type"),
    ("secretsmanager:versionid", "VersionId"),
    ("secretsmanager:versionstage", "VersionStage"),
];

/// The operations that a secret's policy can allow to other accounts.
const SHARED: [&str; 2] = ["DescribeSecret", "GetSecretValue"];

/// Checks that the caller may run an operation with these members.
pub(crate) fn authorize<'a>(
    cx: &'a Context,
    operation: &'static Operation,
    members: &'a InputMembers,
) -> AuthorizeFuture<'a> {
    Box::pin(async move {
        let text = |name: &str| members.named.get(name).and_then(Value::as_str);
        let id = text("SecretId").or_else(|| text("Name"));
        let home = match id {
            Some(id) if SHARED.contains(&operation.name) => names::owner_context(cx, id),
            Some(_) | None => cx.clone(),
        };
        let is_own = home.account() == cx.account();
        let Some(id) = id else {
            return cx.check_operation("secretsmanager", operation, &[]);
        };
        let secret = match documents::find(&home, id).await {
            Ok(secret) => Some(secret),
            Err(error) if error.code().status < 500 => None,
            Err(error) => return Err(error),
        };
        let arn = secret.as_ref().map_or_else(
            || names::missing_arn(cx, id),
            |one| documents::arn(&home, one),
        );
        let mut condition_keys = ConditionContext::default();
        if operation.name == "GetSecretValue"
            && text("VersionId").or_else(|| text("VersionStage")).is_none()
        {
            condition_keys.add("secretsmanager:versionstage", "AWSCURRENT");
        }
        let action = format!("secretsmanager:{}", operation.name);
        let question = AccessQuery {
            is_own,
            ..AccessQuery::new(&action, &arn)
        };
        check(cx, question, secret.as_ref(), condition_keys).await?;
        // "You must also have lambda:InvokeFunction permissions on the rotation function."
        match text("RotationLambdaARN") {
            Some(function) => cx.permissions.check("lambda:InvokeFunction", function),
            None => Ok(()),
        }
    })
}

/// Checks that the caller may read the current value of one of the secrets in a
/// `BatchGetSecretValue` request.
pub(crate) async fn check_read(
    cx: &Context,
    id: &str,
    secret: &StoredDocument<Secret>,
) -> Result<(), Error> {
    let mut condition_keys = ConditionContext::default();
    condition_keys.add("secretsmanager:secretid", id);
    condition_keys.add("secretsmanager:versionstage", "AWSCURRENT");
    for key in ["secretsmanager:versionid", "aws:requesttag/", "aws:tagkeys"] {
        condition_keys.declare(key);
    }
    let arn = documents::arn(cx, secret);
    let question = AccessQuery::new("secretsmanager:GetSecretValue", &arn);
    check(cx, question, Some(secret), condition_keys).await
}

async fn check(
    cx: &Context,
    question: AccessQuery<'_>,
    secret: Option<&StoredDocument<Secret>>,
    mut condition_keys: ConditionContext,
) -> Result<(), Error> {
    condition_keys.add_resource_tags(
        "secretsmanager",
        secret.map_or(&Tags::new(), |one| &one.tags),
    );
    condition_keys.declare("secretsmanager:resource/");
    condition_keys.declare("secretsmanager:secretprimaryregion");
    let mut policy: Option<Policy> = None;
    if let Some(secret) = secret {
        if let Some(rotation) = &secret.value.rotation {
            let key = "secretsmanager:resource/allowrotationlambdaarn";
            condition_keys.add(key, rotation.function.as_str());
        }
        let home = names::owner_context(cx, question.resource);
        if let Some(found) = home.get::<ResourcePolicy>(&secret.name).await? {
            policy = Some(
                hearth_core::json::from_str(&found.value.text).map_err(|error| {
                    Error::internal_failure("The secret's policy cannot be read.")
                        .with_source(error)
                })?,
            );
        }
    }
    cx.permissions.check_access(&AccessQuery {
        policy: policy.as_ref(),
        context: &condition_keys.context(),
        ..question
    })
}

/// Checks that the caller may use the secret's KMS key to encrypt or decrypt a version.
///
/// # Errors
/// `AccessDeniedException`, or `DecryptionFailure` or `EncryptionFailure` if the key is not usable.
pub(crate) async fn check_key(
    cx: &Context,
    name: &str,
    secret: &Secret,
    version: &str,
    key_use: KeyUse,
) -> Result<(), Error> {
    let Some(key) = &secret.kms_key_id else {
        return Ok(());
    };
    let arn = names::arn(cx, name, &secret.suffix);
    use_key(cx, key, &arn, version, key_use).await
}

/// Checks that the caller may decrypt a version of a secret of the account `home`. As on AWS,
/// another account needs a customer managed key.
pub(crate) async fn check_decryption(
    cx: &Context,
    home: &Context,
    secret: &StoredDocument<Secret>,
    version: &str,
) -> Result<(), Error> {
    if home.account() == cx.account() {
        return check_key(cx, &secret.name, &secret.value, version, KeyUse::Decrypt).await;
    }
    let key = home.key_arn(secret.value.kms_key_id.as_deref().unwrap_or_default());
    if key.is_empty() || key.contains(":alias/aws/") {
        let text = "You can't access a secret from a different AWS account if you encrypt the secret with the default KMS service key.";
        return Err(Error::new(codes::INVALID_REQUEST, text));
    }
    use_key(
        cx,
        &key,
        &documents::arn(home, secret),
        version,
        KeyUse::Decrypt,
    )
    .await
}

async fn use_key(
    cx: &Context,
    key: &str,
    arn: &str,
    version: &str,
    key_use: KeyUse,
) -> Result<(), Error> {
    let context = [("SecretARN", arn), ("SecretVersionId", version)];
    let checked = cx.check_key("secretsmanager", key, key_use, &context).await;
    checked.map_err(|failure| {
        let (code, verb) = match key_use {
            _ if failure.is_retryable() => return Error::service_unavailable(failure.message),
            _ if failure.code.starts_with("AccessDenied") => {
                return Error::access_denied(format!(
                    "Access to KMS is not allowed. {}",
                    failure.message
                ));
            }
            KeyUse::Decrypt => (codes::DECRYPTION_FAILURE, "decrypt"),
            KeyUse::Encrypt | KeyUse::GenerateDataKey => (codes::ENCRYPTION_FAILURE, "encrypt"),
        };
        Error::new(
            code,
            format!("Secrets Manager can't {verb} the secret value: {failure}"),
        )
    })
}

#[cfg(test)]
mod tests {
    use hearth_kit::{AccessQuery, Error, Permissions, run};
    use serde_json::{Value, json};

    use crate::model::codes;
    use crate::tests::Client;

    #[test]
    fn policies_are_evaluated_for_the_whole_arn() {
        let client = Client::new();
        let arn = client.create("a", "one");
        let mut cx = client.cx.as_service_principal("sns.amazonaws.com", "");
        cx.permissions = Permissions::from_evaluator(|one: &AccessQuery<'_>| {
            Err(Error::access_denied(one.resource))
        });
        let resolved = |operation: &str, input: Value| {
            let operation = client.service.model.operation(operation).unwrap();
            let members = input.as_object().unwrap().clone().into();
            let denied = run(client.service.authorize(&cx, operation, &members));
            [denied.unwrap_err().message().to_owned()]
        };
        let whole = std::slice::from_ref(&arn);
        assert_eq!(resolved("GetSecretValue", json!({"SecretId": "a"})), whole);
        assert_eq!(resolved("GetSecretValue", json!({"SecretId": arn})), whole);
        let unknown = arn.replace(&arn[arn.len() - 8..], "b-??????");
        assert_eq!(
            resolved("GetSecretValue", json!({"SecretId": "b"})),
            [unknown]
        );
        assert_eq!(resolved("ListSecrets", json!({})), ["*"]);
        let batch = json!({"SecretIdList": ["a"]});
        assert_eq!(resolved("BatchGetSecretValue", batch), ["*"]);
    }

    #[test]
    fn a_batch_has_no_value_that_the_caller_may_not_read() {
        let mut client = Client::new();
        let hidden = client.create("hidden", "one");
        client.create("shown", "two");
        client.cx.permissions = Permissions::from_evaluator(move |request: &AccessQuery<'_>| {
            assert_eq!(request.action, "secretsmanager:GetSecretValue");
            if request.resource == hidden {
                return Err(Error::new(codes::ACCESS_DENIED, "no"));
            }
            Ok(())
        });
        for batch in [
            json!({"SecretIdList": ["hidden", "shown"]}),
            json!({"Filters": [{"Key": "name", "Values": ["hidden", "shown"]}]}),
        ] {
            let response = client.call("BatchGetSecretValue", batch);
            let values = response["SecretValues"].as_array().unwrap();
            assert_eq!(values.len(), 1);
            assert_eq!(values[0]["SecretString"], "two");
            assert_eq!(response["Errors"][0]["SecretId"], "hidden");
            assert_eq!(response["Errors"][0]["ErrorCode"], "AccessDeniedException");
        }
    }
}
