//! Tests of rotation by a test function that behaves like AWS's templates.

use std::sync::{Arc, Mutex};

use hearth_kit::{InvocationOutput, run};
use serde_json::{Value as Json, json};

use super::*;
use crate::tests::{Client, token};

const DAY_MS: u64 = 24 * HOUR_MS;
const FUNCTION: &str = "arn:aws:lambda:us-east-1:123456789012:function:rotate";

/// A secret with the value `one`, and a function that rotates it to `new-TOKEN`.
struct RotationFixture {
    client: Arc<Client>,
    /// The steps that the function was invoked for.
    steps: Arc<Mutex<Vec<String>>>,
    /// The step that fails.
    failing: Arc<Mutex<Option<&'static str>>>,
}

impl RotationFixture {
    fn new() -> Self {
        let rotating = Self {
            client: Arc::new(Client::new()),
            steps: Arc::default(),
            failing: Arc::default(),
        };
        rotating.client.create("a", "one");
        let (steps, failing) = (Arc::clone(&rotating.steps), Arc::clone(&rotating.failing));
        // Weak, because the client owns the memory, and the memory owns the function.
        let client = Arc::downgrade(&rotating.client);
        rotating.client.memory.function(FUNCTION, move |event| {
            let event: Json = serde_json::from_slice(event).unwrap();
            let step = event["Step"].as_str().unwrap().to_owned();
            let is_error = *failing.lock().unwrap() == Some(&*step);
            if !is_error {
                work(&client.upgrade().unwrap(), &step, &event);
            }
            steps.lock().unwrap().push(step);
            InvocationOutput {
                payload: Bytes::from_static(b"null"),
                is_error,
            }
        });
        rotating
    }

    fn rotate(&self, number: u8, members: Json) -> Result<Json, String> {
        let mut input = json!({"SecretId": "a", "ClientRequestToken": token(number)});
        input
            .as_object_mut()
            .unwrap()
            .extend(members.as_object().unwrap().clone());
        self.client.try_call("RotateSecret", &input)
    }

    fn steps(&self) -> String {
        std::mem::take(&mut *self.steps.lock().unwrap()).join(" ")
    }

    fn describe(&self) -> Json {
        self.client.call("DescribeSecret", json!({"SecretId": "a"}))
    }

    fn value(&self) -> String {
        self.client.value(json!({"SecretId": "a"}))
    }
}

/// Does the work of AWS's template for one step.
fn work(client: &Client, step: &str, event: &Json) {
    let (id, version) = (&event["SecretId"], &event["ClientRequestToken"]);
    let stages =
        client.call("DescribeSecret", json!({"SecretId": id}))["VersionIdsToStages"].clone();
    assert_eq!(stages[version.as_str().unwrap()], json!(["AWSPENDING"]));
    match step {
        "createSecret" => {
            let text = format!("new-{}", version.as_str().unwrap());
            let put = json!({
                "SecretId": id, "ClientRequestToken": version, "SecretString": text, "VersionStages": ["AWSPENDING"],
            });
            client.call("PutSecretValue", put);
        }
        "finishSecret" => {
            let current =
                client.call("GetSecretValue", json!({"SecretId": id}))["VersionId"].clone();
            client.call("UpdateSecretVersionStage", json!({
                "SecretId": id, "VersionStage": "AWSCURRENT", "MoveToVersionId": version, "RemoveFromVersionId": current,
            }));
            client.call(
                "UpdateSecretVersionStage",
                json!({
                    "SecretId": id, "VersionStage": "AWSPENDING", "RemoveFromVersionId": version,
                }),
            );
        }
        _ => {}
    }
}

const ALL: &str = "createSecret setSecret testSecret finishSecret";

#[test]
fn a_function_rotates_a_secret_in_four_steps() {
    let rotating = RotationFixture::new();
    let daily =
        json!({"RotationLambdaARN": FUNCTION, "RotationRules": {"AutomaticallyAfterDays": 1}});
    assert_eq!(rotating.rotate(2, daily).unwrap()["VersionId"], token(2));
    assert_eq!(rotating.steps(), ALL);
    assert_eq!(rotating.value(), format!("new-{}", token(2)));
    let described = rotating.describe();
    let now = rotating.client.cx.platform.unix_ms();
    for (member, expected) in [
        ("RotationEnabled", json!(true)),
        ("RotationLambdaARN", json!(FUNCTION)),
        ("RotationRules", json!({"AutomaticallyAfterDays": 1})),
        ("LastRotatedDate", json!(now / 1_000)),
        ("NextRotationDate", json!((now + DAY_MS) / 1_000)),
        (
            "VersionIdsToStages",
            json!({token(1): ["AWSPREVIOUS"], token(2): ["AWSCURRENT"]}),
        ),
    ] {
        assert_eq!(described[member], expected, "{member}");
    }
    // A repeated request.
    rotating.rotate(2, json!({})).unwrap();
    assert_eq!(rotating.steps(), "");
    // The next one needs no function.
    rotating.rotate(3, json!({})).unwrap();
    assert_eq!(rotating.value(), format!("new-{}", token(3)));
}

#[test]
fn a_rotation_needs_a_function_that_the_service_may_invoke() {
    let rotating = RotationFixture::new();
    let before = rotating.describe();
    assert_eq!(
        rotating.rotate(2, json!({})).unwrap_err(),
        "InvalidRequestException: No Lambda rotation function ARN is associated with this secret."
    );
    let other = json!({"RotationLambdaARN": format!("{FUNCTION}-other")});
    assert_eq!(
        rotating.rotate(2, other).unwrap_err(),
        "AccessDeniedException: Secrets Manager cannot invoke the specified Lambda function. Ensure that the function \
         policy grants access to the principal secretsmanager.amazonaws.com."
    );
    assert_eq!(rotating.describe(), before);
    let input = json!({"SecretId": "a", "RotationLambdaARN": FUNCTION});
    assert_eq!(
        rotating.client.refusal("RotateSecret", input),
        "InvalidParameterException: You must provide a ClientRequestToken value. We recommend a UUID-type value."
    );
}

#[test]
fn a_failed_rotation_keeps_the_value_and_is_tried_again() {
    let rotating = RotationFixture::new();
    *rotating.failing.lock().unwrap() = Some("testSecret");
    rotating
        .rotate(2, json!({"RotationLambdaARN": FUNCTION}))
        .unwrap();
    assert_eq!(rotating.steps(), "createSecret setSecret testSecret");
    assert_eq!(rotating.value(), "one");
    assert_eq!(
        rotating.describe()["VersionIdsToStages"][token(2)],
        json!(["AWSPENDING"])
    );
    assert_eq!(
        rotating.rotate(3, json!({})).unwrap_err(),
        "InvalidRequestException: A previous rotation isn't complete. That rotation will be reattempted."
    );
    let due = || run(rotate_due(&rotating.client.cx)).unwrap();
    assert_eq!(
        due(),
        MaintenanceReport::default(),
        "not before an hour has passed"
    );
    rotating.client.memory.advance(RETRY_MS);
    assert_eq!(due().failed, 1);
    rotating.client.memory.advance(RETRY_MS);
    *rotating.failing.lock().unwrap() = None;
    assert_eq!(due().rotated, 1);
    assert_eq!(rotating.value(), format!("new-{}", token(2)));
    rotating.client.memory.advance(365 * DAY_MS);
    assert_eq!(due(), MaintenanceReport::default(), "no schedule");
}

#[test]
fn a_cancelled_rotation_is_taken_up_by_the_next_request() {
    let rotating = RotationFixture::new();
    *rotating.failing.lock().unwrap() = Some("createSecret");
    rotating
        .rotate(2, json!({"RotationLambdaARN": FUNCTION}))
        .unwrap();
    let cancelled = rotating
        .client
        .call("CancelRotateSecret", json!({"SecretId": "a"}));
    assert_eq!(cancelled["VersionId"], token(2));
    assert_eq!(rotating.describe()["RotationEnabled"], false);
    rotating.client.memory.advance(DAY_MS);
    assert_eq!(
        run(rotate_due(&rotating.client.cx)).unwrap(),
        MaintenanceReport::default()
    );
    *rotating.failing.lock().unwrap() = None;
    assert_eq!(
        rotating.rotate(3, json!({})).unwrap()["VersionId"],
        token(2)
    );
    assert_eq!(rotating.value(), format!("new-{}", token(2)));
}

#[test]
fn a_schedule_rotates_a_secret() {
    let rotating = RotationFixture::new();
    let rules = json!({"ScheduleExpression": "rate(10 days)", "Duration": "3h"});
    let later =
        json!({"RotationLambdaARN": FUNCTION, "RotationRules": rules, "RotateImmediately": false});
    rotating.rotate(2, later).unwrap();
    assert_eq!(rotating.steps(), "testSecret", "the function is tried only");
    assert_eq!(rotating.value(), "one");
    assert_eq!(
        rotating.describe()["VersionIdsToStages"],
        json!({token(1): ["AWSCURRENT"]})
    );
    let due = || run(rotate_due(&rotating.client.cx)).unwrap().rotated;
    rotating.client.memory.advance(10 * DAY_MS - 1);
    assert_eq!(due(), 0);
    rotating.client.memory.advance(1);
    assert_eq!((due(), due()), (1, 0));
    assert_eq!(rotating.steps(), ALL);
    rotating.client.memory.advance(10 * DAY_MS);
    assert_eq!(due(), 1);
    rotating
        .client
        .call("DeleteSecret", json!({"SecretId": "a"}));
    rotating.client.memory.advance(10 * DAY_MS);
    assert_eq!(due(), 0, "a deleted secret is left alone");
}

#[test]
fn a_rotation_is_due_by_schedule_or_after_a_failure() {
    // next, busy until, retry, pending version, and whether the rotation is due at the time 100
    for (next_ms, busy_until_ms, retry_ms, has_pending, expected) in [
        (None, None, None, false, false),
        (Some(100), None, None, false, true),
        (Some(101), None, None, false, false),
        (Some(100), Some(101), None, false, false),
        (Some(101), Some(101), None, true, false),
        // The gateway exited midway.
        (Some(101), Some(100), None, true, true),
        (None, None, Some(100), true, true),
        (None, None, Some(101), true, false),
        // The user removed the label.
        (None, None, Some(100), false, false),
        // The user created the version.
        (None, None, None, true, false),
    ] {
        let mut secret = Secret {
            rotation: Some(Rotation {
                function: FUNCTION.to_owned(),
                rules: None,
                is_enabled: true,
                last_ms: None,
                next_ms,
                busy_until_ms,
                retry_ms,
                is_test: false,
            }),
            ..Secret::default()
        };
        if has_pending {
            stages::add_pending(&mut secret.versions, "1", 0);
        }
        let case = (next_ms, busy_until_ms, retry_ms, has_pending);
        assert_eq!(is_due(&secret, 100), expected, "{case:?}");
        if let Some(rotation) = &mut secret.rotation {
            rotation.is_enabled = false;
        }
        assert!(!is_due(&secret, 100));
    }
}
