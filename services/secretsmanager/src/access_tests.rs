//! Tests of the permission checks that operations make against the caller's policies.

use hearth_kit::{AccessQuery, Error, Permissions, run};
use serde_json::{Value, json};

use crate::model::codes;
use crate::tests::Client;

#[test]
fn policies_are_asked_about_the_whole_arn() {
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
