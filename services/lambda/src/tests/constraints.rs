//! Tests that compare complete error messages for violated constraints with those recorded from
//! AWS.

use hearth_aws_protocol::ErrorCode;
use serde_json::{Value, json};

use super::*;

/// Lengths are counted in characters, not in bytes.
#[test]
fn length_counts_characters() {
    let description = |length: usize| {
        let members = json!({"FunctionName": "f", "Description": "é".repeat(length)});
        checked("UpdateFunctionConfiguration", &members, None)
    };
    assert!(description(256).is_ok());
    assert!(description(257).is_err());
}

/// A raw payload is not a member of the JSON, but its limits are checked too.
#[test]
fn raw_payload_s_presence_and_length_are_checked() {
    let members = json!({"FunctionName": "f"});
    let (_, text) = rejection_of("InvokeAsync", &members);
    assert!(text.contains("Value null at 'invokeArgs'"), "{text}");
    let members = json!({"CallbackId": "QUJD"});
    let operation = "SendDurableExecutionCallbackSuccess";
    assert!(checked(operation, &members, Some(1_048_576)).is_ok());
    let error = checked(operation, &members, Some(1_048_577)).unwrap_err();
    assert_eq!(
        error.message(),
        "1 validation error detected: Value at 'result' failed to satisfy constraint: Member must \
         have length less than or equal to 1048576"
    );
}

/// Checks members without a raw payload, or with one of the given length.
fn checked(operation: &str, named: &Value, payload_bytes: Option<usize>) -> Result<(), ApiError> {
    let members = InputMembers {
        named: named.as_object().unwrap().clone(),
        payload: payload_bytes.map(|bytes| vec![0; bytes].into()),
    };
    check(MODEL.operation(operation).unwrap(), &members)
}

fn rejection_of(operation: &str, members: &Value) -> (ErrorCode, String) {
    let error = checked(operation, members, None).unwrap_err();
    (error.code(), error.message().to_owned())
}

/// The messages recorded from AWS cover the count of violations, singular and plural wording, maps,
/// lists, and the order of violations.
#[test]
fn recorded_messages_are_reproduced() {
    let create = |extra: Value| {
        let mut members = json!({
            "FunctionName": "f", "Role": "arn:aws:iam::123456789012:role/r", "Code": {}, "Runtime": "python3.11",
        });
        members
            .as_object_mut()
            .unwrap()
            .extend(extra.as_object().unwrap().clone());
        rejection_of("CreateFunction", &members)
    };
    let validation = |text: &str| (codes::VALIDATION, text.to_owned());
    assert_eq!(
        rejection_of(
            "CreateAlias",
            &json!({"FunctionName": "f", "Name": "a", "FunctionVersion": "1",
                    "RoutingConfig": {"AdditionalVersionWeights": {"2": 2}}}),
        ),
        validation(
            "1 validation error detected: Value '{2=2.0}' at 'routingConfig.additionalVersionWeights' \
             failed to satisfy constraint: Map value must satisfy constraint: [Member must have \
             value less than or equal to 1.0, Member must have value greater than or equal to 0.0, \
             Member must not be null]"
        )
    );
    assert_eq!(
        create(json!({"SnapStart": {"ApplyOn": "x"}, "MemorySize": 127})),
        validation(
            "2 validation errors detected: Value '127' at 'memorySize' failed to satisfy \
             constraint: Member must have value greater than or equal to 128; Value 'x' at \
             'snapStart.applyOn' failed to satisfy constraint: Member must satisfy enum value set: \
             [PublishedVersions, None]"
        )
    );
    assert_eq!(
        create(json!({"Architectures": ["arm64", "mips"]})),
        validation(
            "2 validation errors detected: Value '[arm64, mips]' at 'architectures' failed to \
             satisfy constraint: Member must have length less than or equal to 1; Value '[arm64, \
             mips]' at 'architectures' failed to satisfy constraint: Member must satisfy \
             constraint: [Member must satisfy enum value set: [x86_64, arm64], Member must not be \
             null]"
        )
    );
    assert_eq!(
        create(json!({"VpcConfig": {"SubnetIds": ["a"]}})),
        validation(
            "1 validation error detected: Value '[a]' at 'vpcConfig.subnetIds' failed to satisfy constraint: Member \
             must satisfy constraint: [Member must have length less than or equal to 1024, Member must have length \
             greater than or equal to 0, Member must satisfy regular expression pattern: subnet-[0-9a-z]*]"
        )
    );
    let (code, text) = create(json!({"Environment": {"Variables": {"1secret": "secret"}}}));
    assert_eq!(code, codes::VALIDATION);
    assert!(text.contains("Value at 'environment.variables'"), "{text}");
    assert!(!text.contains("secret"), "{text}");
}

#[test]
fn lambda_s_own_rules_are_invalid_parameter_values() {
    let code = codes::INVALID_PARAMETER_VALUE;
    let role = "arn:aws:iam::123456789012:role/r";
    let long = "f".repeat(65);
    let (got, text) = rejection_of(
        "CreateFunction",
        &json!({"FunctionName": "f", "Role": role, "Code": {}, "Runtime": "cobol"}),
    );
    assert_eq!(got, code);
    assert_eq!(
        text,
        "Value cobol at 'runtime' failed to satisfy constraint: Member must satisfy enum value set: [nodejs20.x, \
         python3.14, provided.al2023, python3.12, python3.13, nodejs24.x, nodejs22.x, java25, python3.10, \
         python3.11, java21, ruby3.3, ruby3.4, ruby3.2, python3.8, python3.9, java17, nodejs16.x, dotnet10, \
         dotnet8, java11, dotnet6, nodejs18.x, provided.al2, java8.al2] or be a valid ARN"
    );
    let arn = format!("arn:aws:lambda:us-east-1:123456789012:function:{long}");
    for name in [&long, &arn] {
        let members =
            json!({"FunctionName": name, "Role": role, "Code": {}, "Runtime": "python3.11"});
        let text = format!(
            "1 validation error detected: Value '{long}' at 'functionName' failed to satisfy \
             constraint: Member must have length less than or equal to 64"
        );
        assert_eq!(rejection_of("CreateFunction", &members), (code, text));
    }
    assert_eq!(
        rejection_of(
            "GetLayerVersion",
            &json!({"LayerName": "l", "VersionNumber": 0})
        ),
        (code, "Layer Version Cannot be less than 1".to_owned())
    );
    let stream = "arn:aws:kinesis:us-east-1:123456789012:stream/s";
    let (got, text) = rejection_of(
        "CreateEventSourceMapping",
        &json!({"FunctionName": "f", "EventSourceArn": stream}),
    );
    assert_eq!(got, code);
    assert!(text.contains("'startingPosition'"), "{text}");
    let variables = [("A".to_owned(), "b".repeat(1024))].into();
    assert!(rules::check_environment_size(&variables, 4096).is_ok());
    let error = rules::check_environment_size(&variables, 1024).unwrap_err();
    assert!(
        error
            .message()
            .contains("exceeded the 1KB limit. String measured: {\"A\":\"bbb")
    );
}
