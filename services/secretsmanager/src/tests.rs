//! Tests of the handlers on the in-memory platform, called with JSON as clients call them.

use std::sync::Arc;

use hearth_kit::{Context, InMemoryPlatform, Service, run};
use serde_json::{Value, json};

use crate::rotate_due;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
/// 2026-01-15T08:00:00Z.
const START_MS: u64 = 1_768_464_000_000;
const MARKED: &str = "InvalidRequestException: You can't perform this operation on the secret because it was marked for deletion.";
const MISSING: &str = "ResourceNotFoundException: Secrets Manager can't find the specified secret.";

/// A test client that calls the Secrets Manager handlers on an in-memory platform.
pub(crate) struct Client {
    pub(crate) service: Service,
    pub(crate) memory: Arc<InMemoryPlatform>,
    pub(crate) cx: Context,
}

impl Client {
    pub(crate) fn new() -> Self {
        let memory = InMemoryPlatform::new(START_MS);
        Self {
            service: crate::service(),
            cx: memory.context(&"123456789012".parse().unwrap()),
            memory,
        }
    }

    /// Returns the response, or the code and message of the error.
    pub(crate) fn try_call(&self, operation: &str, input: &Value) -> Result<Value, String> {
        let members = input.as_object().unwrap().clone().into();
        let response = run(self.service.call(
            &self.cx,
            &hearth_kit::Admission::grant(),
            operation,
            members,
        ));
        let response = response.map_err(|error| error.to_string())?;
        Ok(if response.json.is_empty() {
            Value::Null
        } else {
            response.members().unwrap().into()
        })
    }

    pub(crate) fn call(&self, operation: &str, input: Value) -> Value {
        self.try_call(operation, &input)
            .unwrap_or_else(|error| panic!("{operation}: {error}"))
    }

    pub(crate) fn rejection(&self, operation: &str, input: Value) -> String {
        self.try_call(operation, &input).unwrap_err()
    }

    /// Creates a secret with one version and returns its ARN.
    pub(crate) fn create(&self, name: &str, value: &str) -> String {
        let input = json!({"Name": name, "SecretString": value, "ClientRequestToken": token(1)});
        let response = self.call("CreateSecret", input);
        assert_eq!(response["VersionId"], token(1));
        response["ARN"].as_str().unwrap().to_owned()
    }

    /// Returns the value as text.
    pub(crate) fn value(&self, input: Value) -> String {
        self.call("GetSecretValue", input)["SecretString"]
            .as_str()
            .unwrap()
            .to_owned()
    }
}

/// Returns a token in the form that SDKs use.
pub(crate) fn token(number: u8) -> String {
    format!("00000000-0000-4000-8000-0000000000{number:02}")
}

#[test]
fn a_secret_is_read_by_name_and_by_arn() {
    let client = Client::new();
    let arn = client.create("app/db", "one");
    let prefix = "arn:aws:secretsmanager:us-east-1:123456789012:secret:app/db";
    assert_eq!(
        (&arn[..prefix.len()], arn.len()),
        (prefix, prefix.len() + 7)
    );
    for id in ["app/db", &arn, prefix] {
        let response = client.call("GetSecretValue", json!({"SecretId": id}));
        let expected = json!({
            "ARN": arn, "Name": "app/db", "VersionId": token(1), "SecretString": "one",
            "VersionStages": ["AWSCURRENT"], "CreatedDate": START_MS / 1_000,
        });
        assert_eq!(response, expected);
    }
    let other = format!("{prefix}-zzzzzz");
    for id in ["app", "app/db/", &other] {
        assert_eq!(
            client.rejection("GetSecretValue", json!({"SecretId": id})),
            MISSING
        );
    }
}

#[test]
fn values_may_be_binary_and_as_large_as_on_aws() {
    let client = Client::new();
    client.create("a", "one");
    let binary = "AAEC/w==";
    let put = json!({"SecretId": "a", "SecretBinary": binary, "ClientRequestToken": token(2)});
    client.call("PutSecretValue", put);
    let response = client.call("GetSecretValue", json!({"SecretId": "a"}));
    assert_eq!(
        (&response["SecretBinary"], &response["SecretString"]),
        (&json!(binary), &Value::Null)
    );

    let put = |text: String| json!({"SecretId": "a", "SecretString": text, "ClientRequestToken": token(3)});
    client.rejection("PutSecretValue", put("x".repeat(65_537)));
    client.rejection("PutSecretValue", put("é".repeat(32_769)));
    client.call("PutSecretValue", put("x".repeat(65_536)));
    assert_eq!(client.value(json!({"SecretId": "a"})).len(), 65_536);
    let both = json!({"SecretId": "a", "SecretString": "a", "SecretBinary": "AA==", "ClientRequestToken": token(4)});
    assert_eq!(
        client.rejection("PutSecretValue", both),
        "InvalidParameterException: You can't specify both a binary secret value and a string secret value in the same \
         secret."
    );
}

#[test]
fn a_repeated_request_changes_nothing() {
    let client = Client::new();
    let arn = client.create("a", "one");
    assert_eq!(client.create("a", "one"), arn);
    let in_use = |error: String| {
        let expected = format!(
            "ResourceExistsException: You can't use ClientRequestToken {} because that value is already in use for a \
             version of secret {arn}.",
            token(1)
        );
        assert_eq!(error, expected);
    };
    let create = |value, number| json!({"Name": "a", "SecretString": value, "ClientRequestToken": token(number)});
    in_use(client.rejection("CreateSecret", create("two", 1)));
    assert_eq!(
        client.rejection("CreateSecret", create("one", 2)),
        "ResourceExistsException: The operation failed because the secret a already exists."
    );
    let put = |value, number| json!({"SecretId": "a", "SecretString": value, "ClientRequestToken": token(number)});
    client.call("PutSecretValue", put("two", 2));
    client.call("PutSecretValue", put("three", 3));
    let repeated = client.call("PutSecretValue", put("two", 2));
    assert_eq!(repeated["VersionStages"], json!(["AWSPREVIOUS"]));
    assert_eq!(client.value(json!({"SecretId": "a"})), "three");
    in_use(client.rejection("PutSecretValue", put("other", 1)));
    in_use(client.rejection("UpdateSecret", put("other", 1)));
    assert_eq!(
        client.rejection(
            "PutSecretValue",
            json!({"SecretId": "a", "SecretString": "x"})
        ),
        "InvalidRequestException: You must provide a ClientRequestToken value. We recommend a UUID-type value."
    );
}

#[test]
fn a_secret_without_a_value_gets_one_later() {
    let client = Client::new();
    let created = client.call("CreateSecret", json!({"Name": "a", "Description": ""}));
    let described = client.call("DescribeSecret", json!({"SecretId": "a"}));
    let seconds = START_MS / 1_000;
    let expected = json!({
        "ARN": created["ARN"], "Name": "a", "CreatedDate": seconds, "LastChangedDate": seconds,
    });
    assert_eq!(described, expected);
    assert_eq!(
        client.rejection("GetSecretValue", json!({"SecretId": "a"})),
        "ResourceNotFoundException: Secrets Manager can't find the specified secret value for staging label: AWSCURRENT"
    );
    let put = json!({"SecretId": "a", "SecretString": "one", "ClientRequestToken": token(1)});
    assert_eq!(
        client.call("PutSecretValue", put)["VersionStages"],
        json!(["AWSCURRENT"])
    );
}

#[test]
fn descriptions_keys_and_tags_are_stored() {
    let client = Client::new();
    let tags = json!([{"Key": "a", "Value": "1"}, {"Key": "b", "Value": "2"}]);
    client.call(
        "CreateSecret",
        json!({"Name": "s", "Description": "old", "KmsKeyId": "alias/k", "Tags": tags}),
    );
    let describe = || client.call("DescribeSecret", json!({"SecretId": "s"}));
    assert_eq!(describe()["Tags"], tags);
    client.call(
        "UntagResource",
        json!({"SecretId": "s", "TagKeys": ["a", "z"]}),
    );
    client.call(
        "TagResource",
        json!({"SecretId": "s", "Tags": [{"Key": "b", "Value": "3"}]}),
    );
    let response = client.call(
        "UpdateSecret",
        json!({"SecretId": "s", "Description": "new"}),
    );
    assert_eq!(response["VersionId"], Value::Null, "no new version");
    let described = describe();
    assert_eq!(described["Tags"], json!([{"Key": "b", "Value": "3"}]));
    assert_eq!(
        (&described["Description"], &described["KmsKeyId"]),
        (&json!("new"), &json!("alias/k"))
    );
    let many: Vec<_> = (0..50)
        .map(|key| json!({"Key": key.to_string(), "Value": ""}))
        .collect();
    client.rejection("TagResource", json!({"SecretId": "s", "Tags": many}));
    client.call("UntagResource", json!({"SecretId": "s", "TagKeys": ["b"]}));
    assert_eq!(describe()["Tags"], json!([]));
}

#[test]
fn a_deleted_secret_can_be_restored_until_its_window_ends() {
    let client = Client::new();
    client.create("a", "one");
    let delete = |days| json!({"SecretId": "a", "RecoveryWindowInDays": days});
    assert_eq!(
        client.rejection("DeleteSecret", delete(6)),
        "InvalidParameterException: The RecoveryWindowInDays value must be between 7 and 30 days (inclusive)."
    );
    let end = (START_MS + 7 * DAY_MS) / 1_000;
    assert_eq!(client.call("DeleteSecret", delete(7))["DeletionDate"], end);
    for operation in [
        "GetSecretValue",
        "DeleteSecret",
        "UpdateSecret",
        "CancelRotateSecret",
    ] {
        assert_eq!(
            client.rejection(operation, json!({"SecretId": "a"})),
            MARKED,
            "{operation}"
        );
    }
    assert_eq!(
        client.call("DescribeSecret", json!({"SecretId": "a"}))["DeletedDate"],
        end
    );
    assert_eq!(
        client.rejection("CreateSecret", json!({"Name": "a"})),
        "InvalidRequestException: You can't create this secret because a secret with this name is already scheduled \
         for deletion."
    );
    client.call("RestoreSecret", json!({"SecretId": "a"}));
    assert_eq!(client.value(json!({"SecretId": "a"})), "one");

    client.call("DeleteSecret", json!({"SecretId": "a"}));
    client.memory.advance(30 * DAY_MS);
    for operation in [
        "GetSecretValue",
        "DescribeSecret",
        "RestoreSecret",
        "DeleteSecret",
        "ListSecretVersionIds",
    ] {
        assert_eq!(
            client.rejection(operation, json!({"SecretId": "a"})),
            MISSING,
            "{operation}"
        );
    }
    let all = json!({"IncludePlannedDeletion": true});
    assert_eq!(client.call("ListSecrets", all)["SecretList"], json!([]));
}

#[test]
fn a_name_is_free_after_the_secret_is_deleted() {
    let client = Client::new();
    let first = client.create("a", "one");
    client.call("DeleteSecret", json!({"SecretId": "a"}));
    client.memory.advance(30 * DAY_MS);
    let second = client.create("a", "two");
    assert_ne!(first, second);

    let forced = json!({"SecretId": "a", "ForceDeleteWithoutRecovery": true});
    assert_eq!(client.call("DeleteSecret", forced.clone())["ARN"], second);
    assert_eq!(
        client.rejection("DescribeSecret", json!({"SecretId": "a"})),
        MISSING
    );
    assert_eq!(
        client.call("DeleteSecret", forced)["Name"],
        "a",
        "AWS has no error for a missing secret here"
    );
    client.create("a", "three");
    assert_eq!(
        client.rejection("GetSecretValue", json!({"SecretId": second})),
        MISSING
    );

    client.call("DeleteSecret", json!({"SecretId": "a"}));
    client.memory.advance(30 * DAY_MS);
    assert_eq!(run(rotate_due(&client.cx)).unwrap().removed, 1);
    assert_eq!(run(rotate_due(&client.cx)).unwrap().removed, 0);
}

#[test]
fn versions_are_listed_newest_first() {
    let client = Client::new();
    client.create("a", "one");
    for number in 2..=4 {
        client.memory.advance(1_000);
        let put =
            json!({"SecretId": "a", "SecretString": "x", "ClientRequestToken": token(number)});
        client.call("PutSecretValue", put);
    }
    let ids = |input: Value| -> (Vec<String>, Value) {
        let response = client.call("ListSecretVersionIds", input);
        let versions = response["Versions"].as_array().unwrap().iter();
        let ids = versions.map(|version| version["VersionId"].as_str().unwrap().to_owned());
        (ids.collect(), response["NextToken"].clone())
    };
    assert_eq!(
        ids(json!({"SecretId": "a"})),
        (vec![token(4), token(3)], Value::Null)
    );
    let (first, next) = ids(json!({"SecretId": "a", "IncludeDeprecated": true, "MaxResults": 3}));
    assert_eq!(first, [token(4), token(3), token(2)]);
    let rest =
        json!({"SecretId": "a", "IncludeDeprecated": true, "MaxResults": 3, "NextToken": next});
    assert_eq!(ids(rest), (vec![token(1)], Value::Null));
    let stages =
        client.call("DescribeSecret", json!({"SecretId": "a"}))["VersionIdsToStages"].clone();
    assert_eq!(
        stages,
        json!({token(3): ["AWSPREVIOUS"], token(4): ["AWSCURRENT"]})
    );
}

#[test]
fn the_day_of_the_last_read_is_shown() {
    let client = Client::new();
    client.create("a", "one");
    client.value(json!({"SecretId": "a"}));
    let midnight = (START_MS - START_MS % DAY_MS) / 1_000;
    assert_eq!(
        client.call("DescribeSecret", json!({"SecretId": "a"}))["LastAccessedDate"],
        midnight
    );
    let versions = client.call("ListSecretVersionIds", json!({"SecretId": "a"}));
    let expected = json!([{
        "VersionId": token(1), "VersionStages": ["AWSCURRENT"], "CreatedDate": START_MS / 1_000,
        "LastAccessedDate": midnight, "KmsKeyIds": ["DefaultEncryptionKey"],
    }]);
    assert_eq!(versions["Versions"], expected);
}

#[test]
fn secrets_are_listed_in_order_and_by_page() {
    let client = Client::new();
    for name in ["b", "a", "c"] {
        client.create(name, name);
        client.memory.advance(1_000);
    }
    client.call("DeleteSecret", json!({"SecretId": "c"}));
    let names = |input: Value| {
        let response = client.call("ListSecrets", input);
        let secrets = response["SecretList"].as_array().unwrap().iter();
        let names = secrets.map(|secret| secret["Name"].as_str().unwrap().to_owned());
        (names.collect::<String>(), response["NextToken"].clone())
    };
    for (input, expected) in [
        (json!({}), "ab"),
        (json!({"SortOrder": "asc"}), "ba"),
        (json!({"SortBy": "name", "SortOrder": "asc"}), "ab"),
        (json!({"IncludePlannedDeletion": true}), "cab"),
        (json!({"Filters": [{"Key": "name", "Values": ["b"]}]}), "b"),
    ] {
        assert_eq!(
            names(input.clone()),
            (expected.to_owned(), Value::Null),
            "{input}"
        );
    }
    let (first, next) = names(json!({"MaxResults": 1}));
    assert_eq!(first, "a");
    assert_eq!(
        names(json!({"MaxResults": 1, "NextToken": next})),
        ("b".to_owned(), Value::Null)
    );
    let invalid = client.rejection("ListSecrets", json!({"NextToken": "?"}));
    assert!(
        invalid.starts_with("InvalidNextTokenException"),
        "{invalid}"
    );
}

#[test]
fn many_values_are_read_at_once() {
    let client = Client::new();
    client.create("a", "one");
    client.create("b", "two");
    let response = client.call(
        "BatchGetSecretValue",
        json!({"SecretIdList": ["b", "x", "a"]}),
    );
    let values = response["SecretValues"].as_array().unwrap().iter();
    let values: Vec<_> = values
        .map(|value| value["SecretString"].as_str().unwrap())
        .collect();
    assert_eq!(values, ["two", "one"]);
    let missing = json!([{
        "SecretId": "x", "ErrorCode": "ResourceNotFoundException",
        "Message": "Secrets Manager can't find the specified secret.",
    }]);
    assert_eq!(response["Errors"], missing);
    let filters = json!({"Filters": [{"Key": "name", "Values": ["a"]}]});
    let response = client.call("BatchGetSecretValue", filters);
    assert_eq!(response["SecretValues"][0]["SecretString"], "one");
    client.rejection("BatchGetSecretValue", json!({}));
}

#[test]
fn a_resource_policy_is_checked_and_stored() {
    let client = Client::new();
    let arn = client.create("a", "one");
    let policy = |principal: &str| {
        let statement = json!({
            "Effect": "Allow", "Principal": principal, "Action": "secretsmanager:GetSecretValue", "Resource": "*",
        });
        json!({"Version": "2012-10-17", "Statement": [statement]}).to_string()
    };
    let text = policy("*");
    let put = json!({"SecretId": "a", "ResourcePolicy": text});
    assert_eq!(
        client.call("PutResourcePolicy", put),
        json!({"ARN": arn, "Name": "a"})
    );
    let get = || client.call("GetResourcePolicy", json!({"SecretId": "a"}));
    assert_eq!(get()["ResourcePolicy"], text);
    let public = json!({"SecretId": "a", "ResourcePolicy": text, "BlockPublicPolicy": true});
    assert!(
        client
            .rejection("PutResourcePolicy", public)
            .starts_with("PublicPolicyException")
    );
    let broken = json!({"SecretId": "a", "ResourcePolicy": "{"});
    assert!(
        client
            .rejection("PutResourcePolicy", broken)
            .starts_with("MalformedPolicyDocumentException")
    );
    let validated = client.call("ValidateResourcePolicy", json!({"ResourcePolicy": text}));
    assert_eq!(validated["PolicyValidationPassed"], false);
    client.call("DeleteResourcePolicy", json!({"SecretId": "a"}));
    assert_eq!(get(), json!({"ARN": arn, "Name": "a"}));
}

#[test]
fn operations_without_a_handler_are_known() {
    let client = Client::new();
    let handled: Vec<_> = client.service.operations().collect();
    let all = client.service.model.operations.iter().map(|spec| spec.name);
    let missing: Vec<_> = all.filter(|name| !handled.contains(name)).collect();
    let expected = [
        "AssociateCrossAccountReplica",
        "DisassociateCrossAccountReplica",
        "ListResourcePolicies",
        "RemoveRegionsFromReplication",
        "ReplicateSecretToRegions",
        "StopReplicationToReplica",
    ];
    assert_eq!(missing, expected);
}
