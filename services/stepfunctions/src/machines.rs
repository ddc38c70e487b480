//! The operations on state machines.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hearth_core::Arn;
use hearth_kit::durable::Content;
use hearth_kit::requests::DescribeLogStreams;
use hearth_kit::{
    Context, Error, KeyUse, NewDocument, StoredDocument, TransactionBuilder, timestamp, transact,
};

use crate::documents::{
    Encryption, Machine, Revision, Settings, Version, Workflow, deleting, invalid_definition,
    no_machine, parse_definition,
};
use crate::language::definition::StateKind;
use crate::language::parse::Diagnostic;
use crate::model::{
    CreateStateMachineInput, CreateStateMachineOutput, DeleteStateMachineInput,
    DeleteStateMachineOutput, DescribeStateMachineInput, DescribeStateMachineOutput,
    ListStateMachinesInput, ListStateMachinesOutput, LoggingConfiguration, StateMachineListItem,
    TracingConfiguration, UpdateStateMachineInput, UpdateStateMachineOutput,
    ValidateStateMachineDefinitionDiagnostic, ValidateStateMachineDefinitionInput,
    ValidateStateMachineDefinitionOutput, codes,
};
use crate::names::{self, Qualifier};
use crate::{DAY_MS, TAGS, after, integrations, jobs, limit, purge, telemetry, versions};

/// "Maximum number of registered state machines: 100,000."
const MACHINES_MAX: u32 = 100_000;
/// The size up to which a definition stays in the controllers' memory.
const INLINE_MAX_BYTES: usize = 2 << 10;
/// The time for which a replaced revision is kept. An execution may run for a year, and its history
/// is kept for 90 days more.
const REVISION_RETENTION_MS: u64 = 500 * DAY_MS;

/// Returns a logging configuration with its defaults.
fn logging(given: Option<LoggingConfiguration>) -> Result<LoggingConfiguration, Error> {
    let mut logging = given.unwrap_or_default();
    let is_on = logging.level.get_or_insert_with(|| "OFF".to_owned()) != "OFF";
    logging.include_execution_data.get_or_insert(false);
    logging.destinations.take_if(|all| all.is_empty());
    let count = logging.destinations.as_ref().map_or(0, Vec::len);
    if count > 1 || (is_on && count == 0) {
        let text = "Invalid Logging Configuration: Must specify exactly one Log Destination.";
        return Err(Error::new(codes::INVALID_LOGGING_CONFIGURATION, text));
    }
    Ok(logging)
}

/// Checks that the log group exists. The role needs no permission for that.
async fn check_log_group(cx: &Context, logging: &LoggingConfiguration) -> Result<(), Error> {
    let arn = telemetry::log_group(logging).unwrap_or_default();
    let request = DescribeLogStreams {
        log_group_name: arn.split(':').nth(6).unwrap_or_default(),
        limit: 1,
    };
    let reader = cx.service_linked(crate::PRINCIPAL, &["logs:DescribeLogStreams"], arn);
    match reader.send(&request).await {
        Ok(_) => Ok(()),
        Err(failure) if failure.is_retryable() => Err(Error::new(
            hearth_aws_protocol::codes::SERVICE_UNAVAILABLE,
            failure.message,
        )),
        Err(failure) if failure.code != "ResourceNotFoundException" => Err(Error::new(
            codes::INVALID_LOGGING_CONFIGURATION,
            failure.message,
        )),
        Err(_) => Err(Error::new(
            codes::INVALID_LOGGING_CONFIGURATION,
            "Invalid Logging Configuration: Log Destination not found.",
        )),
    }
}

/// Checks the settings and the definition of a new revision.
async fn check(
    cx: &Context,
    arn: &str,
    definition: &str,
    settings: &Settings,
    is_express: bool,
) -> Result<(), Error> {
    let role = &settings.role_arn;
    if !Arn::parse_for("iam", role).is_some_and(|role| role.resource.starts_with("role/")) {
        return Err(names::invalid_arn(format!("Invalid role ARN: {role}")));
    }
    parse_definition(cx, definition, is_express)
        .await?
        .map_err(|all| invalid_definition(&all))?;
    if settings.logging.level.as_deref() != Some("OFF") {
        let group =
            telemetry::log_group(&settings.logging).and_then(|group| Arn::parse_for("logs", group));
        if !group.is_some_and(|group| {
            group.account == cx.account().as_str()
                && group.resource.starts_with("log-group:")
                && group.resource.ends_with(":*")
        }) {
            let text = "Invalid Logging Configuration: The ARN of a log group of this account must be provided with ':*' at its end.";
            return Err(Error::new(codes::INVALID_LOGGING_CONFIGURATION, text));
        }
        let denied = "The state machine IAM Role is not authorized to access the Log Destination";
        let session = integrations::assume_role(cx, role, arn)
            .map_err(|failure| Error::access_denied(format!("{denied}: {}", failure.message)))?;
        let check = |cx: &Context| cx.permissions.check("logs:CreateLogDelivery", "*");
        // Harmless: the permission of either the caller or the role is enough.
        let allowed = check(cx).or_else(|_| check(&session));
        allowed.map_err(|error| Error::access_denied(format!("{denied}: {}", error.message())))?;
        check_log_group(cx, &settings.logging).await?;
    }
    settings
        .encryption
        .check(cx, KeyUse::GenerateDataKey, arn)
        .await
}

/// Adds a revision to a transaction, and makes it the state machine's current one.
async fn add_revision(
    cx: &Context,
    plan: &mut TransactionBuilder,
    machine: &mut StoredDocument<Machine>,
    definition: &str,
    settings: &Settings,
) -> Result<(), Error> {
    let revision = Revision {
        definition: Content::store(cx, definition.to_owned(), INLINE_MAX_BYTES).await?,
        settings: settings.clone(),
        is_express: machine.value.is_express,
        is_initial: machine.value.revision.is_empty(),
        created_ms: cx.platform.unix_ms(),
        unused_since_ms: None,
    };
    machine.value.revision = cx.uuid();
    plan.write(NewDocument::new(
        &format!("{}:{}", machine.name, machine.value.revision),
        &revision,
    ))
}

fn check_description(publish: Option<bool>, description: Option<&String>) -> Result<bool, Error> {
    if description.is_some() && publish != Some(true) {
        return Err(Error::validation(
            "Version description can only be set when publish is true",
        ));
    }
    Ok(publish == Some(true))
}

pub(crate) async fn create(
    cx: &Context,
    input: CreateStateMachineInput,
) -> Result<CreateStateMachineOutput, Error> {
    let (name, definition, description) = (input.name, input.definition, input.version_description);
    names::check_name(&name)?;
    let is_published = check_description(input.publish, description.as_ref())?;
    let (arn, is_express) = (
        names::machine_arn(cx, &name),
        input.type_.as_deref() == Some("EXPRESS"),
    );
    let settings = Settings {
        role_arn: input.role_arn,
        logging: logging(input.logging_configuration)?,
        is_traced: input
            .tracing_configuration
            .and_then(|tracing| tracing.enabled)
            == Some(true),
        encryption: Encryption::new(input.encryption_configuration)?,
    };
    check(cx, &arn, &definition, &settings, is_express).await?;
    let tags = TAGS.create(input.tags)?;
    let (created_ms, version) = transact!(cx, |plan| {
        if let Some(found) = cx.get::<Machine>(&name).await? {
            return repeat_creation(
                cx,
                &found,
                &definition,
                settings,
                is_express,
                is_published.then_some(description),
            )
            .await;
        }
        let created_ms = cx.platform.unix_ms();
        let value = Machine {
            is_express,
            created_ms,
            revision: String::new(),
            versions: 0,
            segments: 0,
            is_deleting: false,
        };
        let mut machine = StoredDocument {
            name: name.clone(),
            revision: 0,
            value,
            tags: BTreeMap::new(),
            secret: None,
        };
        add_revision(cx, &mut plan, &mut machine, &definition, &settings).await?;
        let version = is_published
            .then(|| versions::add(cx, &mut plan, &mut machine, description.clone()))
            .transpose()?;
        let full = Error::new(
            codes::STATE_MACHINE_LIMIT_EXCEEDED,
            "The account has too many state machines.",
        );
        plan.require_fewer_than::<Machine>("", MACHINES_MAX, full);
        plan.create(NewDocument::new(&name, &machine.value).with_tags(&tags))?;
        (created_ms, version)
    })?;
    Ok(CreateStateMachineOutput {
        state_machine_version_arn: version.map(|version| format!("{arn}:{}", version.number)),
        state_machine_arn: Some(arn),
        creation_date: Some(timestamp(created_ms)),
    })
}

/// Responds to the creation of a state machine that exists. "CreateStateMachine is an idempotent
/// API", which ignores a different role and tags. `published` has the description of the version
/// that the request asks for.
async fn repeat_creation(
    cx: &Context,
    found: &StoredDocument<Machine>,
    definition: &str,
    mut settings: Settings,
    is_express: bool,
    published: Option<Option<String>>,
) -> Result<CreateStateMachineOutput, Error> {
    if found.value.is_deleting {
        return Err(deleting(cx, &found.name));
    }
    let current = Workflow::load(cx, &found.name, &found.value.revision).await?;
    settings.role_arn.clone_from(&current.settings().role_arn);
    let version = versions::of_current_revision(cx, found).await?;
    let is_same = current.text == definition
        && *current.settings() == settings
        && found.value.is_express == is_express;
    if !is_same || version.as_ref().map(|version| &version.description) != published.as_ref() {
        let text = format!("State Machine Already Exists: '{}'", current.arn);
        return Err(Error::new(codes::STATE_MACHINE_ALREADY_EXISTS, text));
    }
    Ok(CreateStateMachineOutput {
        state_machine_arn: Some(current.arn.clone()),
        creation_date: Some(timestamp(found.value.created_ms)),
        state_machine_version_arn: version
            .map(|version| format!("{}:{}", current.arn, version.number)),
    })
}

pub(crate) async fn update(
    cx: &Context,
    input: UpdateStateMachineInput,
) -> Result<UpdateStateMachineOutput, Error> {
    let (arn, name) = (
        &input.state_machine_arn,
        names::unqualified(cx, &input.state_machine_arn)?,
    );
    let is_published = check_description(input.publish, input.version_description.as_ref())?;
    let has_configuration = input.logging_configuration.is_some()
        || input.tracing_configuration.is_some()
        || input.encryption_configuration.is_some();
    if input.definition.is_none() && input.role_arn.is_none() && !has_configuration {
        let text = "Either the definition, the role ARN, the LoggingConfiguration, or the TracingConfiguration must be specified";
        return Err(Error::new(codes::MISSING_REQUIRED_PARAMETER, text));
    }
    let (revision_id, version) = transact!(cx, |plan| {
        let mut machine = Machine::find_active(cx, name).await?;
        let current = Workflow::load(cx, name, &machine.value.revision).await?;
        let (mut settings, definition) = (
            current.settings().clone(),
            input.definition.as_ref().unwrap_or(&current.text),
        );
        settings.role_arn = input.role_arn.clone().unwrap_or(settings.role_arn);
        settings.logging = logging(
            input
                .logging_configuration
                .clone()
                .or(Some(settings.logging)),
        )?;
        settings.is_traced = input
            .tracing_configuration
            .as_ref()
            .map_or(settings.is_traced, |tracing| tracing.enabled == Some(true));
        if input.encryption_configuration.is_some() {
            settings.encryption = Encryption::new(input.encryption_configuration.clone())?;
        }
        let mut revision_id = current.shown_revision();
        if *definition != current.text || settings != *current.settings() {
            current.check_readable(cx).await?;
            check(cx, arn, definition, &settings, machine.value.is_express).await?;
            add_revision(cx, &mut plan, &mut machine, definition, &settings).await?;
            revision_id = Some(machine.value.revision.clone());
        }
        let version = if is_published {
            Some(
                versions::publish_once(
                    cx,
                    &mut plan,
                    &mut machine,
                    input.version_description.clone(),
                )
                .await?,
            )
        } else {
            None
        };
        plan.replace(&machine)?;
        (revision_id, version)
    })?;
    Ok(UpdateStateMachineOutput {
        update_date: Some(cx.now()),
        revision_id,
        state_machine_version_arn: version.map(|version| format!("{arn}:{}", version.number)),
    })
}

/// Returns the definition, which is `{}` if a request for an encrypted one asks only for metadata.
pub(crate) async fn shown_definition(
    cx: &Context,
    workflow: &Workflow,
    included_data: Option<&str>,
) -> Result<String, Error> {
    if included_data == Some("METADATA_ONLY") && workflow.settings().encryption.is_managed() {
        return Ok("{}".to_owned());
    }
    workflow.check_readable(cx).await?;
    Ok(workflow.text.clone())
}

pub(crate) fn variable_references(workflow: &Workflow) -> Option<BTreeMap<String, Vec<String>>> {
    let all = workflow.definition.variable_references.iter();
    let all: BTreeMap<_, _> = all
        .map(|(state, names)| (state.clone(), names.iter().cloned().collect()))
        .collect();
    (!all.is_empty()).then_some(all)
}

pub(crate) async fn describe(
    cx: &Context,
    input: DescribeStateMachineInput,
) -> Result<DescribeStateMachineOutput, Error> {
    let arn = &input.state_machine_arn;
    let (name, qualifier) = names::machine(cx, arn)?;
    let machine = cx
        .get::<Machine>(name)
        .await?
        .ok_or_else(|| no_machine(arn))?
        .value;
    let (version, label) = match qualifier {
        Qualifier::None => (None, None),
        Qualifier::Label(label) => (None, Some(label.to_owned())),
        Qualifier::Version(number) => (
            Some(
                cx.get::<Version>(&Version::key(name, number))
                    .await?
                    .ok_or_else(|| no_machine(arn))?
                    .value,
            ),
            None,
        ),
        Qualifier::Alias(_) => {
            return Err(Error::validation(
                "Use DescribeStateMachineAlias to describe an alias.",
            ));
        }
    };
    let workflow: Arc<Workflow> = Workflow::load(
        cx,
        name,
        version
            .as_ref()
            .map_or(&machine.revision, |version| &version.revision),
    )
    .await?;
    let settings = workflow.settings().clone();
    Ok(DescribeStateMachineOutput {
        definition: Some(shown_definition(cx, &workflow, input.included_data.as_deref()).await?),
        name: Some(name.to_owned()),
        state_machine_arn: Some(arn.clone()),
        status: Some(
            if machine.is_deleting {
                "DELETING"
            } else {
                "ACTIVE"
            }
            .to_owned(),
        ),
        role_arn: Some(settings.role_arn),
        type_: Some(machine.type_name()),
        creation_date: Some(timestamp(
            version
                .as_ref()
                .map_or(machine.created_ms, |version| version.created_ms),
        )),
        logging_configuration: Some(settings.logging),
        tracing_configuration: Some(TracingConfiguration {
            enabled: Some(settings.is_traced),
        }),
        label,
        revision_id: workflow.shown_revision(),
        description: version.and_then(|version| version.description),
        encryption_configuration: settings.encryption.shown(),
        variable_references: variable_references(&workflow),
    })
}

pub(crate) async fn list(
    cx: &Context,
    input: ListStateMachinesInput,
) -> Result<ListStateMachinesOutput, Error> {
    let item = |found: StoredDocument<Machine>| {
        Some(StateMachineListItem {
            state_machine_arn: Some(names::machine_arn(cx, &found.name)),
            type_: Some(found.value.type_name()),
            creation_date: Some(timestamp(found.value.created_ms)),
            name: Some(found.name),
        })
    };
    let (items, next_token) = cx
        .list(
            "",
            after(input.next_token.as_deref())?,
            limit(input.max_results),
            item,
        )
        .await?;
    Ok(ListStateMachinesOutput {
        state_machines: Some(items),
        next_token,
    })
}

/// Marks a state machine as being deleted. A small one is gone when this returns, and a job deletes
/// any other.
pub(crate) async fn delete(
    cx: &Context,
    input: DeleteStateMachineInput,
) -> Result<DeleteStateMachineOutput, Error> {
    let name = names::unqualified(cx, &input.state_machine_arn)?;
    let mark = |found: &mut StoredDocument<Machine>| {
        found.value.is_deleting = true;
        Ok(())
    };
    if cx.update(name, mark).await?.is_some() {
        jobs::send(
            cx,
            name,
            cx.uuid(),
            &jobs::WorkflowJob::Purge,
            purge::JOB_DELAY_MS,
        )
        .await?;
        if let Err(error) = purge::delete_some(cx, name).await {
            tracing::info!(%error, "a job will complete the deletion of a state machine");
        }
    }
    Ok(DeleteStateMachineOutput {})
}

pub(crate) async fn validate(
    cx: &Context,
    input: ValidateStateMachineDefinitionInput,
) -> Result<ValidateStateMachineDefinitionOutput, Error> {
    let (result, severity, mut all) = match parse_definition(
        cx,
        &input.definition,
        input.type_.as_deref() == Some("EXPRESS"),
    )
    .await?
    {
        Err(errors) => ("FAIL", "ERROR", errors),
        Ok(definition) => {
            let warnings = definition
                .states
                .values()
                .filter_map(|state| match &state.kind {
                    StateKind::Task(task) if input.severity.as_deref() == Some("WARNING") => {
                        Some(Diagnostic {
                            code: "UNSUPPORTED_INTEGRATION",
                            message: integrations::check(&task.resource, &|service, name| {
                                cx.platform.operation(service, name)
                            })
                            .err()?,
                            location: Some(format!("{}/Resource", task.location)),
                        })
                    }
                    _ => None,
                });
            ("OK", "WARNING", warnings.collect())
        }
    };
    let is_truncated = all.len() > limit(input.max_results);
    all.truncate(limit(input.max_results));
    let diagnostics = all
        .into_iter()
        .map(|one| ValidateStateMachineDefinitionDiagnostic {
            severity: Some(severity.to_owned()),
            code: Some(one.code.to_owned()),
            message: Some(one.message),
            location: one.location,
        });
    Ok(ValidateStateMachineDefinitionOutput {
        result: Some(result.to_owned()),
        diagnostics: Some(diagnostics.collect()),
        truncated: Some(is_truncated),
    })
}

/// Deletes the revisions that no execution can have any more.
pub(crate) async fn delete_old_revisions(cx: &Context) -> Result<(), Error> {
    let (now_ms, mut used, mut unused) = (cx.platform.unix_ms(), BTreeSet::new(), Vec::new());
    cx.each("", |found: StoredDocument<Machine>| {
        used.extend([found.value.revision])
    })
    .await?;
    if used.is_empty() {
        return Ok(());
    }
    cx.each("", |found: StoredDocument<Version>| {
        used.extend([found.value.revision])
    })
    .await?;
    let visit = |found: StoredDocument<Revision>| {
        // A recent revision may have become current after the state machines were read.
        let is_due = found
            .value
            .unused_since_ms
            .map_or(found.value.created_ms + DAY_MS, |since| {
                since + REVISION_RETENTION_MS
            })
            <= now_ms;
        if is_due && !used.contains(found.name.rsplit(':').next().unwrap_or_default()) {
            unused.push(found);
        }
    };
    cx.each("", visit).await?;
    for mut found in unused {
        let mut plan = cx.plan();
        match found.value.unused_since_ms.replace(now_ms) {
            Some(_) => plan.delete(&found),
            None => plan.replace(&found)?,
        }
        cx.commit(plan).await?;
    }
    Ok(())
}
