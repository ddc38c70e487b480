//! `TestState`: one attempt of one state, with real calls or with a mocked result. Source:
//! <https://docs.aws.amazon.com/step-functions/latest/dg/test-state-isolation.html>.

use std::sync::Arc;

use hearth_aws_protocol::shape::{Shape, ShapeKind};
use hearth_kit::durable::Content;
use hearth_kit::{Context, Error};
use parking_lot::Mutex;
use serde_json::Value;

use crate::calls::CallScope;
use crate::documents::{Revision, Settings, Workflow, invalid_definition};
use crate::executions::{invalid_input, payload};
use crate::integrations::http::Exchange;
use crate::integrations::{reader::Parser, sdk};
use crate::language::data::{Failure, PAYLOAD_BYTES, Payload, as_integer, parsed_bytes, truncate};
use crate::language::definition::{Definition, InputFormat, State, StateKind};
use crate::language::expression::Identity;
use crate::language::items::{RESULTS_MAX_BYTES, RawItem};
use crate::language::parse::{PARSING_FACTOR, parse, parse_state};
use crate::language::probe::{Handler, Probe};
use crate::language::resource::{Pattern, Resource};
use crate::language::run::{self, Run, TaskResult};
use crate::model::{
    InspectionData, InspectionErrorDetails, MockInput, TestStateConfiguration, TestStateInput,
    TestStateOutput,
};
use crate::{express, memory, names};

/// The members of the context object, each with its own members.
const CONTEXT: [(&str, &[&str]); 4] = [
    (
        "Execution",
        &[
            "Id",
            "Input",
            "Name",
            "RedriveCount",
            "RedriveTime",
            "RoleArn",
            "StartTime",
        ],
    ),
    ("State", &["EnteredTime", "Name", "RetryCount"]),
    ("StateMachine", &["Id", "Name"]),
    ("Task", &["Token"]),
];

/// Parses a member of the request that is a JSON object.
fn object(name: &str, text: &str) -> Result<serde_json::Map<String, Value>, Error> {
    let invalid = |_: &str| Error::validation(format!("The {name} must be a JSON object."));
    match payload(text, invalid)?.parse() {
        Ok(Value::Object(members)) => Ok(members),
        // Harmless: the message says what is wrong with any other text.
        Ok(_) | Err(_) => Err(invalid("")),
    }
}

fn check_context(text: &str) -> Result<Payload, Error> {
    let context = object("context", text)?;
    for (name, members) in &context {
        let invalid = |problem: String| {
            Error::validation(format!("Invalid Context object provided: {problem}"))
        };
        if name == "Map" {
            return Err(invalid(
                "'Map' field is not supported when mocking a Context object".to_owned(),
            ));
        }
        let known = CONTEXT
            .iter()
            .find(|(known, _)| known == name)
            .ok_or_else(|| invalid(format!("Field '{name}' is not allowed")))?
            .1;
        for (member, value) in members
            .as_object()
            .ok_or_else(|| invalid(format!("{name} must be an object")))?
        {
            let expected = match member.as_str() {
                member if !known.contains(&member) => {
                    return Err(invalid(format!("Field '{member}' is not allowed")));
                }
                "Input" => continue,
                "RedriveCount" | "RetryCount" if as_integer(value).is_some() => continue,
                "RedriveCount" | "RetryCount" => "an integer",
                _ if value.is_string() => continue,
                _ => "a string",
            };
            return Err(invalid(format!("{name}.{member} must be {expected}")));
        }
    }
    Ok(Payload::from(&Value::Object(context)))
}

/// Checks a mocked value against the model of an operation's output. `is_strict` requires the
/// required members.
fn check_shape(value: &Value, shape: &Shape, path: &str, is_strict: bool) -> Result<(), String> {
    let expected = match (&shape.kind, value) {
        (ShapeKind::Structure { members }, Value::Object(given)) => {
            for member in *members {
                let name = sdk::member_name(member.name, false);
                match given
                    .iter()
                    .find(|(key, _)| key.eq_ignore_ascii_case(&name))
                {
                    Some((key, value)) => check_shape(value, member.shape, key, is_strict)?,
                    None if is_strict && member.required => {
                        return Err(format!("Required field '{name}' is missing"));
                    }
                    None => {}
                }
            }
            return Ok(());
        }
        (ShapeKind::List { member, .. }, Value::Array(items)) => {
            return items
                .iter()
                .try_for_each(|item| check_shape(item, member, path, is_strict));
        }
        (ShapeKind::Map { value: shape, .. }, Value::Object(entries)) => {
            return entries
                .values()
                .try_for_each(|entry| check_shape(entry, shape, path, is_strict));
        }
        (ShapeKind::Structure { .. } | ShapeKind::Map { .. }, _) => "an object",
        (ShapeKind::List { .. }, _) => "an array",
        (ShapeKind::String { values, .. }, Value::String(text))
            if values.is_empty() || values.contains(&text.as_str()) =>
        {
            return Ok(());
        }
        (ShapeKind::String { .. }, Value::String(_)) => {
            return Err(format!("Field '{path}' is not an expected value"));
        }
        (ShapeKind::String { .. } | ShapeKind::Blob { .. } | ShapeKind::Timestamp, value)
            if !value.is_string() =>
        {
            "a string"
        }
        (ShapeKind::Integer { .. } | ShapeKind::Long { .. } | ShapeKind::Double { .. }, value)
            if !value.is_number() =>
        {
            "a number"
        }
        (ShapeKind::Boolean, value) if !value.is_boolean() => "a boolean",
        _ => return Ok(()),
    };
    Err(format!("Field '{path}' must be {expected}"))
}

/// Checks a mock, and returns the outcome that it stands for.
fn mocked(cx: &Context, state: &State, mock: MockInput) -> Result<TaskResult, Error> {
    if !state.kind.has_work() {
        return Err(Error::validation(format!(
            "State type '{}' is not supported when a mock is specified",
            state.kind.name()
        )));
    }
    let text = match (mock.result, mock.error_output) {
        (Some(text), None) => text,
        (None, Some(error)) => return Ok(Err(Failure::from_parts(error.error, error.cause))),
        _ => {
            return Err(Error::validation(
                "A test mock should have only one of the following fields: [result, errorOutput].",
            ));
        }
    };
    let result = payload(&text, |_| {
        Error::validation("Mocked result must be valid JSON")
    })?;
    let value = result
        .parse()
        .map_err(|_| Error::validation("Mocked result has too many values"))?;
    let mode = mock.field_validation_mode.as_deref().unwrap_or("STRICT");
    let problem = match (&state.kind, value.as_array()) {
        (StateKind::Parallel(branches), Some(items)) if items.len() != branches.len() => Some(
            "Mocked result must contain the same number of items as number of Parallel branches."
                .to_owned(),
        ),
        (StateKind::Map(map), None)
            if map
                .distributed
                .as_ref()
                .is_some_and(|settings| settings.writer.is_some()) =>
        {
            None
        }
        (StateKind::Parallel(_) | StateKind::Map(_), None) => {
            Some("Mocked result must be an array.".to_owned())
        }
        (StateKind::Task(task), _) => match &task.resource {
            Resource::Integration(integration)
                if mode != "NONE" && integration.pattern == Pattern::Response =>
            {
                let operation = sdk::operation(integration, &|service, name| {
                    cx.platform.operation(service, name)
                });
                let checked = operation
                    .and_then(|operation| operation.output)
                    .map(|shape| check_shape(&value, shape, "result", mode == "STRICT"));
                checked
                    .and_then(Result::err)
                    .map(|problem| format!("Mock result schema validation error: {problem}"))
            }
            _ => None,
        },
        _ => None,
    };
    problem.map_or(Ok(Ok(result)), |problem| Err(Error::validation(problem)))
}

/// Checks that a state can run without a mock.
fn check_unmocked(state: &State, input: &TestStateInput) -> Result<(), Error> {
    let problem = match &state.kind {
        _ if input.context.is_some() => {
            "A context object can only be specified together with a mock."
        }
        _ if input.state_configuration.is_some() => {
            "A state configuration can only be specified together with a mock."
        }
        StateKind::Parallel(_) | StateKind::Map(_) => {
            "TestState API does not support Map or Parallel states without a mock."
        }
        StateKind::Task(task) if task.resource.pattern() != Pattern::Response => {
            "A task that waits for a job, a token or an activity needs a mock."
        }
        StateKind::Task(_) if input.role_arn.is_none() => {
            "RoleArn must be specified when testing a Task state without a mock"
        }
        _ => return Ok(()),
    };
    Err(Error::validation(problem))
}

/// Returns the items that a Map's reader would find in `data`.
fn reader_items(state: &State, data: &str) -> Result<Vec<RawItem>, Error> {
    let reader = match &state.kind {
        StateKind::Map(map) => map
            .distributed
            .as_ref()
            .and_then(|settings| settings.reader.as_ref()),
        _ => None,
    };
    let reader = reader.ok_or_else(|| {
        Error::validation(
            "mapItemReaderData can only be specified for a Map state with an ItemReader.",
        )
    })?;
    let format = reader.format.clone().unwrap_or(InputFormat::Json {
        pointer: String::new(),
    });
    let invalid = |failure: Failure| Error::validation(failure.cause.unwrap_or_default());
    let (mut parser, mut items, mut bytes) = (Parser::new(format), Vec::new(), 0);
    parser.push(data.as_bytes(), true).map_err(invalid)?;
    while let Some(item) = parser.next_item().map_err(invalid)? {
        // Each row of a CSV file gets a copy of the headers.
        bytes += item.1.len();
        if bytes > RESULTS_MAX_BYTES {
            return Err(Error::validation(
                "The items of mapItemReaderData are too large.",
            ));
        }
        items.push(item);
    }
    Ok(items)
}

fn probe(cx: &Context, definition: &Definition, input: &TestStateInput) -> Result<Probe, Error> {
    let name = input.state_name.as_ref().unwrap_or(&definition.start);
    let state = definition
        .states
        .get(name)
        .ok_or_else(|| Error::validation("State not found in definition"))?;
    let mut probe = Probe {
        state: name.clone(),
        ..Probe::default()
    };
    let Some(mock) = input.mock.clone() else {
        return check_unmocked(state, input).map(|()| probe);
    };
    if input.reveal_secrets == Some(true) {
        return Err(Error::validation(
            "TestState does not support RevealSecrets when a mock is specified.",
        ));
    }
    let mock = mocked(cx, state, mock)?;
    let TestStateConfiguration {
        retrier_retry_count,
        error_caused_by_state,
        map_iteration_failure_count,
        map_item_reader_data,
    } = input.state_configuration.clone().unwrap_or_default();
    let has_branches = matches!(state.kind, StateKind::Parallel(_) | StateKind::Map(_));
    if error_caused_by_state
        .is_some_and(|name| !has_branches || mock.is_ok() || !definition.states.contains_key(&name))
    {
        return Err(Error::validation(
            "errorCausedByState must name a state within a Map or Parallel state whose error is mocked.",
        ));
    }
    probe.retry_count = retrier_retry_count.unwrap_or(0).unsigned_abs();
    probe.failed_iterations = map_iteration_failure_count.unwrap_or(0).unsigned_abs();
    probe.reader_items = map_item_reader_data
        .map(|data| reader_items(state, &data))
        .transpose()?;
    probe.mock = Some(mock);
    Ok(probe)
}

/// Returns the Express workflow in which a test runs.
fn temporary_workflow(cx: &Context, definition: Definition, role_arn: String) -> Arc<Workflow> {
    let revision = Revision {
        definition: Content::Inline(String::new()),
        settings: Settings {
            role_arn,
            ..Settings::default()
        },
        is_express: true,
        is_initial: true,
        created_ms: cx.platform.unix_ms(),
        unused_since_ms: None,
    };
    let name = cx.uuid();
    Arc::new(Workflow {
        arn: names::machine_arn(cx, &name),
        name,
        revision_id: String::new(),
        revision,
        text: String::new(),
        definition,
        memory: Mutex::default(),
    })
}

/// Returns the memory that it takes to read a request.
fn request_bytes(input: &TestStateInput) -> usize {
    let result = input.mock.as_ref().and_then(|mock| mock.result.as_ref());
    let texts = input.variables.iter().chain(&input.context).chain(result);
    let settings = input.state_configuration.as_ref();
    let items = settings.and_then(|settings| settings.map_item_reader_data.as_ref());
    PARSING_FACTOR * input.definition.len()
        + texts.map(|text| 2 * parsed_bytes(text)).sum::<usize>()
        + items.map_or(0, |data| RESULTS_MAX_BYTES + PAYLOAD_BYTES * data.len())
}

/// Validates a request, and returns its execution.
fn prepare(cx: &Context, input: &TestStateInput) -> Result<(CallScope, Run), Error> {
    let _memory = memory::reserve(cx, request_bytes(input))?;
    // The definition is a state machine if the request names a state, or else one state.
    let definition = match input.state_name {
        Some(_) => parse(&input.definition, false),
        None => parse_state(&input.definition),
    };
    let definition = definition.map_err(|all| invalid_definition(&all))?;
    let state_input = payload(input.input.as_deref().unwrap_or("{}"), invalid_input)?;
    let probe = probe(cx, &definition, input)?;
    let variables = object("variables", input.variables.as_deref().unwrap_or("{}"))?.into_iter();
    let variables = variables
        .map(|(name, value)| (name, Payload::from(&value)))
        .collect();
    let reveals_secrets = input.reveal_secrets == Some(true);
    if reveals_secrets {
        cx.permissions.check("states:RevealSecrets", "*")?;
    }
    let run = Run::for_test(
        probe,
        state_input.clone(),
        variables,
        run::deadline_ms(&definition, true, cx.platform.unix_ms()),
    );
    let workflow = temporary_workflow(cx, definition, input.role_arn.clone().unwrap_or_default());
    let identity = Identity {
        context: input.context.as_deref().map(check_context).transpose()?,
        ..express::identity(
            cx,
            &workflow,
            &format!("{}:{}", workflow.name, cx.uuid()),
            state_input,
        )
    };
    let exchange = Exchange {
        reveals_secrets,
        ..Exchange::default()
    };
    let scope = CallScope {
        exchange: Some(Arc::new(Mutex::new(exchange))),
        ..CallScope::new(&workflow, &identity, None)
    };
    Ok((scope, run))
}

pub(crate) async fn test(cx: &Context, input: TestStateInput) -> Result<TestStateOutput, Error> {
    let (level, caller) = (input.inspection_level.clone(), cx.clone());
    let (scope, run) = cx.compute(move || prepare(&caller, &input)).await??;
    let (mut run, outcome) = Box::pin(express::complete(
        &cx.in_account(cx.account()),
        &scope,
        run,
        None,
    ))
    .await?;
    let probe = run.probe.take().unwrap_or_default();
    if probe
        .iterations
        .is_some_and(|count| count < probe.failed_iterations as usize)
    {
        return Err(Error::validation(
            "Map iteration failure count must be less than or equal to the number of Map iterations",
        ));
    }
    let (status, failure) = match (&probe.handled, outcome.result.clone()) {
        (Some((failure, Handler::Retrier { .. })), _) => ("RETRIABLE", failure.clone()),
        (Some((failure, Handler::Catcher { .. })), _) => ("CAUGHT_ERROR", failure.clone()),
        (None, Ok(_)) => ("SUCCEEDED", Failure::default()),
        (None, Err(failure)) => ("FAILED", failure),
    };
    let level = level.as_deref().unwrap_or("INFO");
    let exchange = match scope.exchange.filter(|_| level == "TRACE") {
        Some(exchange) => std::mem::take(&mut *exchange.lock()),
        None => Exchange::default(),
    };
    Ok(TestStateOutput {
        // Harmless: the failure is in `error` and `cause`.
        output: outcome.result.ok().map(|output| output.as_str().to_owned()),
        error: failure.error,
        cause: failure.cause,
        inspection_data: (level != "INFO")
            .then(|| inspection(&probe, &run, &scope.identity.input, exchange)),
        next_state: probe.next_state,
        status: Some(status.to_owned()),
    })
}

fn inspection(probe: &Probe, run: &Run, input: &Payload, exchange: Exchange) -> InspectionData {
    let text = |name: &str| probe.values.get(name).cloned();
    // Harmless: `null` stands for a field that the state does not have.
    let number = |name: &str| probe.values.get(name)?.parse::<f64>().ok();
    let small = |number: i64| i32::try_from(number).unwrap_or(i32::MAX);
    let index = |index: usize| i32::try_from(index).unwrap_or(i32::MAX);
    let variables = run.variables().filter(|all| !all.is_empty()).map(|all| {
        let members = all
            .iter()
            .map(|(name, value)| format!("{}:{}", Value::from(name.as_str()), value.as_str()));
        format!("{{{}}}", members.collect::<Vec<_>>().join(","))
    });
    InspectionData {
        input: Some(hearth_core::json::compact(input.as_str())),
        after_arguments: text("afterArguments"),
        after_input_path: text("afterInputPath"),
        after_parameters: text("afterParameters"),
        result: text("result"),
        after_result_selector: text("afterResultSelector"),
        after_result_path: text("afterResultPath"),
        request: exchange.request,
        response: exchange.response,
        variables,
        error_details: probe.handled.as_ref().map(|(_, handler)| match *handler {
            Handler::Catcher { index: at } => InspectionErrorDetails {
                catch_index: Some(index(at)),
                ..Default::default()
            },
            Handler::Retrier { index: at, delay_s } => InspectionErrorDetails {
                catch_index: None,
                retry_index: Some(index(at)),
                retry_backoff_interval_seconds: Some(small(delay_s.cast_signed())),
            },
        }),
        after_items_path: text("afterItemsPath"),
        after_item_selector: text("afterItemSelector"),
        after_item_batcher: text("afterItemBatcher"),
        after_items_pointer: text("afterItemsPointer"),
        tolerated_failure_count: number("toleratedFailureCount").map(truncate).map(small),
        tolerated_failure_percentage: number("toleratedFailurePercentage"),
        max_concurrency: number("maxConcurrency").map(truncate).map(small),
    }
}
