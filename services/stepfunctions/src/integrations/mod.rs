//! The calls of tasks, with the permissions of the state machine's role. Source:
//! <https://docs.aws.amazon.com/step-functions/latest/dg/integrate-services.html>.
//!
//! This file has the optimized integrations. `sdk` calls any operation by its model, `s3` the
//! operations of S3, and `http` web servers and API Gateway. `endpoint` has the URL of an HTTP task,
//! and `reader` reads the items of a `Map`.

mod dynamodb;
mod endpoint;
pub(crate) mod http;
pub(crate) mod reader;
pub(crate) mod s3;
pub(crate) mod sdk;

use hearth_aws_protocol::model::Operation;
use hearth_aws_protocol::validate::upper_camel;
use hearth_core::Arn;
use hearth_kit::requests::AssumeRole;
use hearth_kit::{CallError, Context, InputMembers, ResponsePrefix, StoredCaller};
use serde_json::{Map, Value, json};

use crate::calls::CallScope;
use crate::execution::Parent;
use crate::executions::{self, StartArguments};
use crate::language::data::{Failure, PAYLOAD_MAX_BYTES, Payload, RUNTIME, TASK_FAILED};
use crate::language::definition::StateKind;
use crate::language::items::MapRunRequest;
use crate::language::resource::{Integration, Pattern, Resource};
use crate::language::run::TaskResult;
use crate::language::step::{Call, CallRequest};
use crate::names::{self, TaskToken, task_request_id};
use crate::{PRINCIPAL, activities, map_run, telemetry};

/// The optimized integrations: the service and the action in the ARN, whether they can wait for a task
/// token, and the service's name in the messages of errors.
const OPTIMIZED: [(&str, &str, bool, &str); 11] = [
    ("apigateway", "invoke", true, ""),
    ("dynamodb", "deleteItem", false, "AmazonDynamoDBv2"),
    ("dynamodb", "getItem", false, "AmazonDynamoDBv2"),
    ("dynamodb", "putItem", false, "AmazonDynamoDBv2"),
    ("dynamodb", "updateItem", false, "AmazonDynamoDBv2"),
    ("events", "putEvents", true, "AmazonEventBridge"),
    ("http", "invoke", false, ""),
    ("lambda", "invoke", true, "AWSLambda"),
    ("sns", "publish", true, "AmazonSNS"),
    ("sqs", "sendMessage", true, "AmazonSQS"),
    ("states", "startExecution", true, "AWSStepFunctions"),
];

/// The part of a body that is enough to tell that it exceeds the limit of a task's result.
const RESULT_PREFIX: ResponsePrefix = ResponsePrefix(PAYLOAD_MAX_BYTES + 1);
/// The longest response of a function that is parsed. Its spaces and escapes may exceed the limit.
const PARSED_MAX_BYTES: usize = 4 * PAYLOAD_MAX_BYTES;
/// "PutEvents: maximum number of 10 entries."
const ENTRIES_MAX: usize = 10;

/// A function that returns an operation of a service of the cluster.
pub(crate) type FindOperation<'a> = &'a dyn Fn(&str, &str) -> Option<&'static Operation>;

/// Checks that Hearth can call a resource.
///
/// # Errors
/// The message that names the missing integration.
pub(crate) fn check(resource: &Resource, find: FindOperation<'_>) -> Result<(), String> {
    let Resource::Integration(integration) = resource else {
        return Ok(());
    };
    let Integration {
        is_sdk,
        service,
        action,
        pattern,
    } = integration;
    let is_supported = match (is_sdk, optimized(integration)) {
        (true, _) => sdk::has_operation(integration, find),
        (false, Some((.., has_callback, _))) => match pattern {
            Pattern::Response => true,
            Pattern::Callback => *has_callback,
            Pattern::Sync | Pattern::SyncJson => service == "states",
        },
        (false, None) => false,
    };
    let name = format!(
        "{}{service}:{action}{}",
        if *is_sdk { "aws-sdk:" } else { "" },
        pattern.suffix()
    );
    is_supported.then_some(()).ok_or_else(|| {
        format!("Hearth does not have the Step Functions integration {name}. Its tasks fail.")
    })
}

fn optimized(
    integration: &Integration,
) -> Option<&'static (&'static str, &'static str, bool, &'static str)> {
    OPTIMIZED.iter().find(|(service, action, ..)| {
        *service == integration.service && *action == integration.action
    })
}

/// Returns the context of a state machine's role. It must trust the global or the regional principal.
pub(crate) fn assume_role(
    cx: &Context,
    role: &str,
    machine_arn: &str,
) -> Result<Context, CallError> {
    let regional = || {
        cx.assume_role(
            role,
            &format!("states.{}.amazonaws.com", cx.region),
            machine_arn,
        )
    };
    // Harmless: the second attempt has the same error.
    cx.assume_role(role, PRINCIPAL, machine_arn).or_else(|_| regional()).map_err(|mut failure| {
        if !failure.is_retryable() {
            failure.message = format!("Neither the global service principal {PRINCIPAL}, nor the regional one is authorized to assume the provided role.");
        }
        failure
    })
}

/// Returns the context of a task: that of the state machine's role, or of the role of `Credentials`.
async fn task_context(
    cx: &Context,
    scope: &CallScope,
    role: Option<&str>,
) -> Result<Context, Failure> {
    let (own, machine_arn) = (&scope.identity.role_arn, &scope.workflow.arn);
    let session = assume_role(cx, own, machine_arn)
        .map_err(|failure| Failure::new(TASK_FAILED, failure.message))?;
    let Some(role) = role else {
        return Ok(session);
    };
    let denied = |cause: &str| {
        Failure::new(
            TASK_FAILED,
            format!(
                "The role {own} is not authorized to assume the task state's role, {role}. {cause}"
            ),
        )
    };
    let request = AssumeRole {
        role_arn: role,
        role_session_name: "StepFunctions",
        external_id: machine_arn,
    };
    session
        .send(&request)
        .await
        .map_err(|failure| denied(&failure.message))?;
    let owner = Arn::parts(role)
        .owner()
        .ok_or_else(|| denied("It is not the ARN of a role."))?;
    Ok(session
        .in_account(&owner)
        .resume_as(&StoredCaller::role(role)))
}

/// Checks that a role may start the children of a Map Run, and redrive them if it has to.
async fn authorize_map_run(
    cx: &Context,
    scope: &CallScope,
    request: &MapRunRequest,
    kind: Option<&StateKind>,
) -> Result<(), hearth_kit::Error> {
    let is_standard = matches!(kind, Some(StateKind::Map(map)) if map.distributed.as_ref().is_some_and(|settings| !settings.is_express));
    if let Some((attempt, _)) = request.identity.redrive.filter(|_| is_standard)
        && let Some(run) = cx
            .get::<map_run::MapRun>(names::id_of(&request.arn))
            .await?
        && run.value.progress.attempt < attempt
    {
        // The ARNs of the children differ from this one only in their generated names.
        let child = names::execution_arn(cx, names::id_of(&request.arn));
        cx.permissions.check("states:RedriveExecution", &child)?;
    }
    cx.permissions
        .check("states:StartExecution", &scope.workflow.arn)
}

/// Makes the call of a task or of a distributed `Map`.
pub(crate) async fn call(cx: &Context, scope: &CallScope, call: &Call) -> TaskResult {
    let token = format!("{}{}", scope.identity.token_prefix, call.secret);
    let kind = scope
        .workflow
        .definition
        .states
        .get(&call.state)
        .map(|state| &state.kind);
    let (resource, arguments, role) = match (&call.request, kind) {
        (CallRequest::Task { arguments, role }, Some(StateKind::Task(task))) => {
            (&task.resource, arguments, role)
        }
        (CallRequest::MapRun(request), _) => {
            let session = task_context(cx, scope, None).await?;
            let allowed = authorize_map_run(&session, scope, request, kind).await;
            allowed.map_err(|error| Failure::new(RUNTIME, error.message()))?;
            let started = Box::pin(map_run::start(cx, scope, request, &token)).await;
            return started
                .map(|()| Payload::array([]))
                .map_err(|error| Failure::new(TASK_FAILED, error.message()));
        }
        (CallRequest::Task { .. }, _) => {
            return Err(Failure::new(RUNTIME, "The state is not a task."));
        }
    };
    check(resource, &|service, name| {
        cx.platform.operation(service, name)
    })
    .map_err(|message| Failure::new(TASK_FAILED, message))?;
    // No permission guards the tasks of an activity, so only the state machine's own account may have
    // it. The role of `Credentials` could be in another one.
    let role = role
        .as_deref()
        .filter(|_| !matches!(resource, Resource::Activity(_)));
    let mut session = task_context(cx, scope, role).await?;
    let span = telemetry::TaskSpan::start(cx, scope);
    session.request.id = task_request_id(&scope.identity.execution_arn, call.event);
    session.request.trace_id.clone_from(&span.header);
    if !scope.identity.is_express {
        // The records of invocations link to it.
        session.request.on_behalf_of = Some(scope.identity.execution_arn.clone());
    }
    let result = match resource {
        Resource::Function(arn) => {
            let input = json!({"FunctionName": arn, "Payload": arguments});
            let response = invoke(&session, input).await?;
            let text = response["Payload"].as_str().unwrap_or_default();
            let result = (text.len() <= PAYLOAD_MAX_BYTES).then(|| {
                Payload::from_text(text).unwrap_or_else(|| Payload::from(&Value::from(text)))
            });
            result.ok_or_else(|| Failure::data_limit(arn))
        }
        Resource::Activity(arn) => {
            let queued = activities::enqueue(&session, arn, &token, &call.secret).await;
            queued
                .map(|()| Payload::array([]))
                .map_err(activity_failure)
        }
        Resource::Integration(integration) => {
            let arguments = arguments.parse().map_err(|fault| fault.into_failure(""))?;
            Box::pin(call_integration(
                &session,
                scope,
                integration,
                arguments,
                token,
            ))
            .await
            .and_then(|output| {
                let result = Payload::within(&output, PAYLOAD_MAX_BYTES);
                result.ok_or_else(|| Failure::data_limit(&integration.service))
            })
        }
    };
    span.finish(cx, scope, &call.state, result.is_err()).await;
    result
}

fn activity_failure(error: hearth_kit::Error) -> Failure {
    let is_retryable = error.status().is_server_error();
    Failure::new(
        if is_retryable { TASK_FAILED } else { RUNTIME },
        error.message(),
    )
}

async fn call_integration(
    cx: &Context,
    scope: &CallScope,
    integration: &Integration,
    mut input: Value,
    token: String,
) -> Result<Value, Failure> {
    if !input.is_object() {
        return Err(Failure::new(
            RUNTIME,
            "The parameters of the task must be a JSON object.",
        ));
    }
    if integration.is_sdk {
        return sdk::call(cx, integration, input)
            .await
            .map_err(|failure| sdk::failure(cx, integration, &failure));
    }
    let failed = |failure: CallError| service_failure(cx, integration, &failure);
    let mut output = match integration.service.as_str() {
        "http" => return http::invoke(cx, scope, &input).await,
        "apigateway" => return http::invoke_api(cx, &input).await,
        "lambda" => {
            let is_event = input["InvocationType"] == "Event";
            // As on AWS, a string that is JSON is the event's text, and `null` is no event.
            match input.get_mut("Payload") {
                Some(Value::String(text)) if hearth_core::json::is_well_formed(text) => {}
                None | Some(Value::Null) => {}
                Some(payload) => *payload = payload.to_string().into(),
            }
            let mut output = invoke(cx, input).await?;
            let text = output["Payload"].as_str().unwrap_or_default();
            output["Payload"] = function_result(text, is_event, integration.pattern)?;
            output
        }
        "states" => Box::pin(start_nested(cx, integration, input, token))
            .await
            .map_err(failed)?,
        "events" => {
            let resources = [&scope.workflow.arn, &scope.identity.execution_arn]
                .map(|arn| Value::from(arn.as_str()));
            for entry in input["Entries"]
                .as_array_mut()
                .into_iter()
                .flatten()
                .take(ENTRIES_MAX)
                .filter(|entry| entry.is_object())
            {
                entry["Resources"] = entry["Resources"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .chain(&resources)
                    .cloned()
                    .collect();
            }
            let output = sdk::call(cx, integration, input).await.map_err(failed)?;
            let has_failed = output["FailedEntryCount"]
                .as_u64()
                .is_some_and(|count| count > 0);
            return if has_failed {
                Err(Failure::new("EventBridge.FailedEntry", output.to_string()))
            } else {
                Ok(output)
            };
        }
        _ => sdk::call(cx, integration, input).await.map_err(failed)?,
    };
    let status = output
        .get("StatusCode")
        .cloned()
        .unwrap_or_else(|| 200.into());
    let id = &cx.request.id;
    output["SdkHttpMetadata"] = json!({"AllHttpHeaders": {"x-amzn-RequestId": [id]}, "HttpHeaders": {"x-amzn-RequestId": id}, "HttpStatusCode": status});
    output["SdkResponseMetadata"] = json!({"RequestId": id});
    if let Some(members) = output.as_object_mut() {
        members.sort_keys();
    }
    Ok(output)
}

/// Returns the `Payload` in the result of `lambda:invoke`.
fn function_result(text: &str, is_event: bool, pattern: Pattern) -> Result<Value, Failure> {
    match pattern {
        // The task's result comes with its token, so it must not fail for this one.
        Pattern::Callback if text.len() > PAYLOAD_MAX_BYTES / 2 => return Ok(Value::Null),
        _ if text.len() > PARSED_MAX_BYTES => return Err(Failure::data_limit("lambda")),
        _ => {}
    }
    let parsed = Payload::from_text(text).filter(|_| !is_event);
    let parsed = parsed.map(|payload| payload.parse()).transpose();
    Ok(parsed
        .map_err(|fault| fault.into_failure(""))?
        .unwrap_or_else(|| text.into()))
}

/// Invokes a function. The `Payload` of the input and of the output is JSON text.
async fn invoke(cx: &Context, input: Value) -> Result<Value, Failure> {
    let lambda = Integration {
        is_sdk: false,
        service: "lambda".to_owned(),
        action: "invoke".to_owned(),
        pattern: Pattern::Response,
    };
    let output = sdk::call(cx, &lambda, input)
        .await
        .map_err(|failure| service_failure(cx, &lambda, &failure))?;
    if output.get("FunctionError").is_none() {
        return Ok(output);
    }
    let text = output["Payload"].as_str().unwrap_or_default();
    // Harmless: a response without a readable type is an unknown error, whose cause has the text.
    let error = hearth_core::json::from_str::<Value>(text).ok();
    Err(Failure::new(
        error
            .as_ref()
            .and_then(|error| error["errorType"].as_str())
            .unwrap_or("Lambda.Unknown"),
        if error.is_some() {
            hearth_core::json::compact(text)
        } else {
            text.to_owned()
        },
    ))
}

/// Starts a nested execution. With `.sync`, it gets the token of the task that waits for it.
async fn start_nested(
    cx: &Context,
    integration: &Integration,
    input: Value,
    token: String,
) -> Result<Value, CallError> {
    let operation = crate::MODEL
        .operation("StartExecution")
        .expect("the model has its operations");
    let Value::Object(members) = sdk::to_input(input, operation.input)? else {
        return Err(invalid_arguments("The parameters must be an object."));
    };
    let members = InputMembers::from(members);
    let input = members.named.get("input").and_then(Value::as_str);
    let _admission = cx.admit(input.map_or(0, str::len)).await?;
    let cx = &*cx.within_call();

    let service = cx
        .platform
        .services()
        .into_iter()
        .find(|service| service.model.name == "states");
    let service = service.expect("this service is running");
    service.authorize(cx, operation, &members).await?;
    service.validate(operation, &members)?;
    let text = |name: &str| {
        members
            .named
            .get(name)
            .and_then(Value::as_str)
            .map(str::to_owned)
    };
    let trace_header = text("traceHeader")
        .or_else(|| Some(cx.request.trace_id.clone()).filter(|header| !header.is_empty()));
    let arguments = StartArguments {
        arn: text("stateMachineArn").unwrap_or_default(),
        name: text("name"),
        input: text("input"),
        trace_header,
    };
    let mut start = executions::prepare(cx, arguments).await?;
    if matches!(integration.pattern, Pattern::Sync | Pattern::SyncJson) {
        // The task's result has the child's input and output.
        start.workflow.check_readable(cx).await?;
        let [describe, stop] = ["DescribeExecution", "StopExecution"].map(|name| {
            let operation = crate::MODEL.operation(name);
            operation.expect("the model has its operations")
        });
        let arn = names::execution_arn(cx, &start.request.key);
        let members = InputMembers::from(Map::from_iter([("executionArn".to_owned(), arn.into())]));
        // AWS learns the result from events within an account, and by polling from another account.
        if TaskToken::parse(&token).is_none_or(|token| token.account != *cx.account()) {
            service.authorize(cx, describe, &members).await?;
        }
        let may_stop = match service.authorize(cx, stop, &members).await {
            Err(error) if error.status().is_server_error() => return Err(error.into()),
            decision => decision.is_ok(),
        };
        start.request.parent = Some(Parent {
            token,
            may_stop,
            wants_json: integration.pattern == Pattern::SyncJson,
        });
    }
    let started = executions::launch(cx, start).await?;
    let start_ms = started
        .start_date
        .map(|date| date.0.unix_timestamp() * 1_000 + i64::from(date.0.millisecond()));
    Ok(json!({"ExecutionArn": started.execution_arn, "StartDate": start_ms}))
}

/// The code of a [`CallError`] for arguments that fit no request. They fail the execution.
const INVALID_ARGUMENTS: &str = RUNTIME;

fn invalid_arguments(message: impl Into<String>) -> CallError {
    CallError::new(INVALID_ARGUMENTS, message, 400)
}

fn unsupported_field(name: &str) -> CallError {
    invalid_arguments(format!(
        "The field \"{name}\" is not supported by Step Functions"
    ))
}

/// Whether an error is one that all services have. The SDKs report it as the service's base exception.
fn is_common(failure: &CallError) -> bool {
    failure.code.starts_with("AccessDenied")
        || [
            "ValidationException",
            "ValidationError",
            "SerializationException",
        ]
        .contains(&failure.code.as_str())
}

/// Returns the name of the exception for an error's code, such as `NoSuchKeyException`.
fn exception(failure: &CallError) -> String {
    let code = failure.code.rsplit('.').next().unwrap_or_default();
    match code {
        "InternalFailure" | "ServiceUnavailable" | "ServiceUnavailableException" => {
            "ServiceException".to_owned()
        }
        "NonExistentQueue" => "QueueDoesNotExistException".to_owned(),
        code => format!(
            "{}Exception",
            upper_camel(code.trim_end_matches("Exception"))
        ),
    }
}

/// Converts the error of an optimized integration.
fn service_failure(cx: &Context, integration: &Integration, failure: &CallError) -> Failure {
    let CallError {
        code,
        message,
        status,
    } = failure;
    if code == INVALID_ARGUMENTS {
        return Failure::new(RUNTIME, message);
    }
    let service = optimized(integration).map_or("", |(.., name)| name);
    let name = if is_common(failure) {
        format!("{}Exception", service.trim_end_matches("v2"))
    } else {
        exception(failure)
    };
    let cause = format!(
        "{message} (Service: {service}; Status Code: {status}; Error Code: {code}; Request ID: {}; Proxy: null)",
        cx.request.id
    );
    Failure::new(format!("{}.{name}", integration.error_prefix()), cause)
}
