//! Rotation of secrets by a function.
//!
//! A rotation creates an empty version with the label `AWSPENDING`, and invokes the function for
//! each of AWS's four steps. The function puts the new value into the version, and moves
//! `AWSCURRENT` to it in the last step.

use bytes::Bytes;
use hearth_core::error::ErrorCode as CoreCode;
use hearth_kit::{Context, Error, Invocation, StoredDocument, TransactionBuilder, WorkKind};

use crate::documents::{Rotation, Secret, StoredValue, arn, change, purge};
use crate::errors::{NO_TOKEN, invalid_parameter, invalid_request};
use crate::model::{
    CancelRotateSecretRequest, CancelRotateSecretResponse, RotateSecretRequest,
    RotateSecretResponse, RotationRulesType, codes,
};
use crate::{schedule, stages};

/// The service principal of Secrets Manager, as the resource policies of functions name it.
const PRINCIPAL: &str = "secretsmanager.amazonaws.com";
const STEPS: [&str; 4] = ["createSecret", "setSecret", "testSecret", "finishSecret"];
/// The only step that runs when a rotation is configured but not started. It tests the rotation
/// function.
const TEST: [&str; 1] = ["testSecret"];

const HOUR_MS: u64 = 60 * 60 * 1_000;
/// How long a running rotation blocks other rotations of the secret. An hour is enough for its four
/// steps of at most 15 minutes each.
const BUSY_MS: u64 = HOUR_MS;
/// Time after which a failed rotation is retried.
const RETRY_MS: u64 = HOUR_MS;
/// The maximum number of secrets that one call of [`rotate_due`] rotates or removes.
const DUE_MAX: usize = 100;

#[derive(Debug, Default)]
struct RotationRequest {
    /// The id of the new version.
    token: String,
    /// The function, if the request names one.
    function: Option<String>,
    rules: Option<RotationRulesType>,
    /// Whether the schedule triggered the rotation, rather than a user.
    is_scheduled: bool,
    /// Whether the request only configures rotation and tests the function, without rotating the
    /// secret.
    is_test: bool,
}

/// A rotation that was recorded and is now running.
#[derive(Debug, PartialEq)]
struct StartedRotation {
    version: String,
    /// Whether the version was created for this rotation.
    is_new: bool,
    /// Whether there is nothing to do: the rotation has completed, or another gateway runs it.
    is_repeated: bool,
    /// The secret's rotation settings before this request. They are restored if the function cannot
    /// be invoked.
    before: Option<Rotation>,
}

/// Whether a rotation is due: by its schedule, or because the last attempt failed or was
/// interrupted.
fn is_due(secret: &Secret, now_ms: u64) -> bool {
    let Some(rotation) = &secret.rotation else {
        return false;
    };
    let is_past = |at: Option<u64>| at.is_some_and(|at| at <= now_ms);
    let is_busy = rotation.busy_until_ms.is_some_and(|until| until > now_ms);
    let is_unfinished = !rotation.is_test
        && stages::pending(&secret.versions).is_some()
        && is_past(rotation.retry_ms.or(rotation.busy_until_ms));
    let is_able = rotation.is_enabled && secret.deletion_ms.is_none() && !is_busy;
    is_able && (is_unfinished || is_past(rotation.next_ms))
}

/// Records in a secret that a rotation is starting. Also returns the ids of dropped versions.
///
/// # Errors
/// There is no function, or an earlier rotation has not completed.
fn begin(
    secret: &mut Secret,
    request: &RotationRequest,
    now_ms: u64,
) -> Result<(StartedRotation, Vec<String>), Error> {
    let before = secret.rotation.clone();
    let old = before.as_ref();
    let function = request
        .function
        .clone()
        .or_else(|| old.map(|old| old.function.clone()));
    let function = function.ok_or_else(|| {
        invalid_request("No Lambda rotation function ARN is associated with this secret.")
    })?;
    let pending = stages::pending(&secret.versions).map(str::to_owned);
    let is_same = pending.as_ref() == Some(&request.token);
    // A repeated request with the same token resumes the rotation with the same pending version,
    // because the first request may have been interrupted when its client gave up. This is safe,
    // because rotation functions must tolerate repeated steps.
    let is_repeated = if request.is_scheduled {
        // If the rotation is no longer due, another gateway has started it first.
        !is_due(secret, now_ms)
    } else {
        !is_same && secret.versions.contains_key(&request.token)
    };
    let mut started = StartedRotation {
        version: request.token.clone(),
        is_new: false,
        is_repeated,
        before: before.clone(),
    };
    if is_repeated {
        return Ok((started, Vec::new()));
    }
    let is_enabled = old.is_some_and(|old| old.is_enabled);
    let was_test = old.is_some_and(|old| old.is_test);
    if pending.is_some() && !is_same && is_enabled && !request.is_scheduled && !was_test {
        return Err(invalid_request(
            "A previous rotation isn't complete. That rotation will be reattempted.",
        ));
    }
    let rules = request
        .rules
        .clone()
        .or_else(|| old.and_then(|old| old.rules.clone()));
    secret.rotation = Some(Rotation {
        function,
        is_enabled: true,
        last_ms: old.and_then(|old| old.last_ms),
        next_ms: rules
            .as_ref()
            .and_then(|rules| schedule::next(rules, now_ms)),
        rules,
        busy_until_ms: Some(now_ms + BUSY_MS),
        retry_ms: None,
        is_test: request.is_test,
    });
    let Some(pending) = pending else {
        started.is_new = true;
        let dropped = stages::add_pending(&mut secret.versions, &request.token, now_ms);
        return Ok((started, dropped));
    };
    // Reuse the pending version that an earlier rotation left, instead of creating a new one.
    started.version = pending;
    Ok((started, Vec::new()))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RotationOutcome {
    /// All steps succeeded.
    Done,
    /// A step failed.
    Failed,
    /// The function may not be invoked, or does not exist.
    Rejected,
}

/// Invokes the function for each step.
async fn run(
    cx: &Context,
    secret: &StoredDocument<Secret>,
    version: &str,
    steps: &[&str],
) -> RotationOutcome {
    let Some(rotation) = &secret.value.rotation else {
        return RotationOutcome::Failed;
    };
    let (cx, secret_arn) = (&cx.for_work(WorkKind::Background), arn(cx, secret));
    let invocation = Invocation {
        request: &cx.request,
        service: PRINCIPAL,
        account: cx.account(),
        source_arn: &secret_arn,
        function_arn: &rotation.function,
        tenant_id: None,
    };
    // AWS identifies a function that has assumed another role by this token. Hearth authorizes only
    // the caller, so `PutSecretValue` ignores it.
    let token = cx.uuid();
    for step in steps {
        let event = serde_json::json!({
            "Step": step,
            "SecretId": secret_arn,
            "ClientRequestToken": version,
            "RotationToken": token,
        });
        let payload = Bytes::from(event.to_string());
        match cx.platform.invoke(invocation, payload).await {
            Ok(invoked) if invoked.is_error => return RotationOutcome::Failed,
            Ok(_) => {}
            Err(error) if error.code == CoreCode::Unavailable => return RotationOutcome::Failed,
            Err(error) => {
                tracing::info!(%secret_arn, %error, "a rotation function cannot be invoked");
                return RotationOutcome::Rejected;
            }
        }
    }
    RotationOutcome::Done
}

/// Records in a secret that a rotation has completed. Returns whether the secret now has the new
/// value.
fn finish_rotation(
    secret: &mut Secret,
    started: &StartedRotation,
    request: &RotationRequest,
    end: RotationOutcome,
    now_ms: u64,
) -> bool {
    let version = secret.versions.get(&started.version);
    let is_current = version.is_some_and(|version| version.stages.contains(stages::CURRENT));
    let is_undone = end == RotationOutcome::Rejected && !request.is_scheduled;
    let is_empty = version.is_some_and(|version| version.is_empty);
    if ((request.is_test && is_empty) || (is_undone && started.is_new)) && !is_current {
        secret.versions.remove(&started.version);
    }
    if is_undone {
        secret.rotation.clone_from(&started.before);
        return false;
    }
    let is_rotated = end == RotationOutcome::Done && is_current && !request.is_test;
    if let Some(rotation) = &mut secret.rotation {
        rotation.busy_until_ms = None;
        rotation.is_test = false;
        if is_rotated {
            rotation.last_ms = Some(now_ms);
            secret.changed_ms = now_ms;
        } else if !request.is_test {
            rotation.retry_ms = Some(now_ms + RETRY_MS);
        }
    }
    is_rotated
}

/// Rotates a secret. Returns the secret, the id of the new version, and whether that version has
/// become the current one. The last value is `None` if there was nothing to do.
async fn rotate(
    cx: &Context,
    id: &str,
    request: &RotationRequest,
) -> Result<(StoredDocument<Secret>, String, Option<bool>), Error> {
    let forget = |plan: &mut TransactionBuilder, name: &str, versions: &[String]| {
        for version in versions {
            plan.remove::<StoredValue>(&StoredValue::name(name, version));
        }
    };
    let (secret, started) = change(cx, id, |plan, secret| {
        let (started, dropped) = begin(&mut secret.value, request, cx.platform.unix_ms())?;
        forget(plan, &secret.name, &dropped);
        Ok(started)
    })
    .await?;
    if started.is_repeated {
        return Ok((secret, started.version, None));
    }
    let steps: &[&str] = if request.is_test { &TEST } else { &STEPS };
    let result = run(cx, &secret, &started.version, steps).await;
    let (secret, is_rotated) = change(cx, &arn(cx, &secret), |plan, secret| {
        let is_rotated = finish_rotation(
            &mut secret.value,
            &started,
            request,
            result,
            cx.platform.unix_ms(),
        );
        if !secret.value.versions.contains_key(&started.version) {
            forget(plan, &secret.name, std::slice::from_ref(&started.version));
        }
        Ok(is_rotated)
    })
    .await?;
    if result == RotationOutcome::Rejected {
        let text = "Secrets Manager cannot invoke the specified Lambda function. Ensure that the function policy \
                    grants access to the principal secretsmanager.amazonaws.com.";
        return Err(Error::new(codes::ACCESS_DENIED, text));
    }
    Ok((secret, started.version, Some(is_rotated)))
}

pub(crate) async fn rotate_secret(
    cx: &Context,
    input: RotateSecretRequest,
) -> Result<RotateSecretResponse, Error> {
    let token = input
        .client_request_token
        .ok_or_else(|| invalid_parameter(NO_TOKEN))?;
    if input.external_secret_rotation_role_arn.is_some() {
        return Err(invalid_parameter("Hearth has no managed external secrets."));
    }
    if let Some(rules) = &input.rotation_rules {
        schedule::check(rules)?;
    }
    let request = RotationRequest {
        token,
        function: input.rotation_lambda_arn,
        rules: input.rotation_rules,
        is_scheduled: false,
        is_test: input.rotate_immediately == Some(false),
    };
    let (secret, version, _) = rotate(cx, &input.secret_id, &request).await?;
    Ok(RotateSecretResponse {
        arn: Some(arn(cx, &secret)),
        name: Some(secret.name),
        version_id: (!request.is_test).then_some(version),
    })
}

pub(crate) async fn cancel_rotate_secret(
    cx: &Context,
    input: CancelRotateSecretRequest,
) -> Result<CancelRotateSecretResponse, Error> {
    let id = input.secret_id;
    let (secret, ()) = change(cx, &id, |_, secret| {
        let rotation = secret.value.rotation.as_mut().ok_or_else(|| {
            invalid_request("No Lambda rotation function ARN is associated with this secret.")
        })?;
        rotation.is_enabled = false;
        rotation.busy_until_ms = None;
        rotation.retry_ms = None;
        Ok(())
    })
    .await?;
    Ok(CancelRotateSecretResponse {
        arn: Some(arn(cx, &secret)),
        version_id: stages::pending(&secret.value.versions).map(str::to_owned),
        name: Some(secret.name),
    })
}

/// The result of [`rotate_due`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MaintenanceReport {
    /// The number of secrets that were rotated to a new value.
    pub rotated: usize,
    /// The number of secrets with a failed rotation. The rotation is retried after an hour.
    pub failed: usize,
    /// The number of deleted secrets that were removed with their documents after the end of their
    /// recovery window.
    pub removed: usize,
}

/// Rotates the secrets of one account that are due for a rotation, one after the other. Removes the
/// secrets whose recovery window has ended. The caller must call this function every few minutes.
/// Several gateways may call it at the same time: the secret's document says which rotation has
/// started.
///
/// # Errors
/// The secrets cannot be read.
pub async fn rotate_due(cx: &Context) -> Result<MaintenanceReport, Error> {
    let now_ms = cx.platform.unix_ms();
    let (mut due, mut deleted) = (Vec::new(), Vec::new());
    cx.each("", |found: StoredDocument<Secret>| {
        if found.value.is_deleted(now_ms) && deleted.len() < DUE_MAX {
            deleted.push(found);
        } else if is_due(&found.value, now_ms) && due.len() < DUE_MAX {
            due.push(found.name);
        }
    })
    .await?;
    let mut upkeep = MaintenanceReport::default();
    for secret in deleted {
        for mut plan in cx.attempts().take(1) {
            purge(&mut plan, &secret);
            upkeep.removed += usize::from(cx.commit(plan).await?);
        }
    }
    for name in due {
        let request = RotationRequest {
            token: cx.uuid(),
            is_scheduled: true,
            ..RotationRequest::default()
        };
        match rotate(cx, &name, &request).await {
            Ok((_, _, None)) => {}
            Ok((_, _, Some(true))) => upkeep.rotated += 1,
            Ok((_, _, Some(false))) => upkeep.failed += 1,
            Err(error) => {
                tracing::info!(secret = %name, cause = %error.log_text(), "a rotation failed");
                upkeep.failed += 1;
            }
        }
    }
    Ok(upkeep)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use hearth_kit::testing::merged;
    use hearth_kit::{InvocationOutput, run};
    use parking_lot::Mutex;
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
        /// The rotation step at which the fake function fails, if any.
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
            // The function holds a weak reference to avoid a cycle: the client owns the in-memory
            // platform, which owns the function.
            let client = Arc::downgrade(&rotating.client);
            rotating.client.memory.function(FUNCTION, move |event| {
                let event: Json = serde_json::from_slice(event).unwrap();
                let step = event["Step"].as_str().unwrap().to_owned();
                let is_error = *failing.lock() == Some(&*step);
                if !is_error {
                    work(&client.upgrade().unwrap(), &step, &event);
                }
                steps.lock().push(step);
                InvocationOutput {
                    payload: Bytes::from_static(b"null"),
                    is_error,
                }
            });
            rotating
        }

        fn rotate(&self, number: u8, members: Json) -> Result<Json, String> {
            let input = json!({"SecretId": "a", "ClientRequestToken": token(number)});
            let input = merged(&input, members);
            self.client.try_call("RotateSecret", &input)
        }

        fn steps(&self) -> String {
            std::mem::take(&mut *self.steps.lock()).join(" ")
        }

        fn describe(&self) -> Json {
            self.client.call("DescribeSecret", json!({"SecretId": "a"}))
        }

        fn value(&self) -> String {
            self.client.value(json!({"SecretId": "a"}))
        }
    }

    /// Performs one rotation step as AWS's template for rotation functions does.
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
        // Repeating the request with the same token runs no steps.
        rotating.rotate(2, json!({})).unwrap();
        assert_eq!(rotating.steps(), "");
        // The next request need not name the function, because the secret has stored it.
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
            rotating.client.rejection("RotateSecret", input),
            "InvalidParameterException: You must provide a ClientRequestToken value. We recommend a UUID-type value."
        );
    }

    #[test]
    fn a_failed_rotation_keeps_the_value_and_is_tried_again() {
        let rotating = RotationFixture::new();
        *rotating.failing.lock() = Some("testSecret");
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
        *rotating.failing.lock() = None;
        assert_eq!(due().rotated, 1);
        assert_eq!(rotating.value(), format!("new-{}", token(2)));
        rotating.client.memory.advance(365 * DAY_MS);
        assert_eq!(due(), MaintenanceReport::default(), "no schedule");
    }

    #[test]
    fn a_cancelled_rotation_is_taken_up_by_the_next_request() {
        let rotating = RotationFixture::new();
        *rotating.failing.lock() = Some("createSecret");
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
        *rotating.failing.lock() = None;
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
        let later = json!({"RotationLambdaARN": FUNCTION, "RotationRules": rules, "RotateImmediately": false});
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
        // Each case has: the next rotation time, the busy-until time, the retry time, whether a
        // pending version exists, and whether a rotation is due at time 100.
        for (next_ms, busy_until_ms, retry_ms, has_pending, expected) in [
            (None, None, None, false, false),
            (Some(100), None, None, false, true),
            (Some(101), None, None, false, false),
            (Some(100), Some(101), None, false, false),
            (Some(101), Some(101), None, true, false),
            // The rotation was interrupted because its gateway exited.
            (Some(101), Some(100), None, true, true),
            (None, None, Some(100), true, true),
            (None, None, Some(101), true, false),
            // A retry is not due, because the user removed the `AWSPENDING` label.
            (None, None, Some(100), false, false),
            // The pending version was created by the user and not by a rotation.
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
}
