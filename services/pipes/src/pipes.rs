//! The pipe lifecycle operations. A change takes effect as soon as the event source readers see it.
//! So AWS's transitional states between `RUNNING` and `STOPPED` appear only in the response to the
//! request that makes the change.

use hearth_kit::{
    Context, Error, HandlerFuture, InputMembers, KeyUse, NewDocument, SerializedOutput,
    StoredDocument, TagError, TagRequest, TagRules, Tags, timestamp, transact,
};
use hearth_lambda::mapping::stream::{SOURCE, ShardProgress};
use hearth_lambda::mapping::{Mapping, Pipe, SourceKind};
use serde_json::Value;

use crate::documents::{PIPES_MAX, PipeLogSettings, PipeSettings};
use crate::model::{
    self, CloudwatchLogsLogDestination, CreatePipeRequest, CreatePipeResponse, DeletePipeRequest,
    DeletePipeResponse, DescribePipeRequest, DescribePipeResponse, ListPipesRequest,
    ListPipesResponse, PipeLogConfiguration, PipeLogConfigurationParameters, StartPipeRequest,
    StartPipeResponse, StopPipeRequest, StopPipeResponse, UpdatePipeRequest, UpdatePipeResponse,
    codes,
};
use crate::{PRINCIPAL, invalid, source, target};

/// The number of stored stream read positions that one transaction deletes.
const POSITIONS: usize = 500;

pub(crate) fn missing(name: &str) -> Error {
    let text = format!("Pipe {name} does not exist.");
    Error::new(codes::NOT_FOUND, text)
}

/// Returns the pipe with a name.
pub(crate) async fn find(cx: &Context, name: &str) -> Result<StoredDocument<Pipe>, Error> {
    let found = cx.get::<Pipe>(name).await?;
    found.ok_or_else(|| missing(name))
}

fn state(is_running: bool) -> String {
    if is_running { "RUNNING" } else { "STOPPED" }.to_owned()
}

fn is_running(desired_state: Option<&str>) -> bool {
    desired_state != Some("STOPPED")
}

/// Returns the reason for the state of a pipe. It says why a pipe gets no events.
fn reason(source: &Mapping) -> String {
    match source.kind() {
        Ok(kind @ SourceKind::DocumentDb) => {
            format!(
                "Hearth does not support {} as a source, so the pipe gets no events.",
                kind.name()
            )
        }
        // Harmless: the kind of a stored source was checked when the pipe was created.
        Ok(_) | Err(_) => "USER_INITIATED".to_owned(),
    }
}

/// Builds the response of an operation that changes a pipe. All these operations have the same
/// response members.
macro_rules! changed {
    ($answer:ident, $pipe:expr, $desired:expr, $current:expr) => {{
        let (pipe, settings) = $pipe;
        $answer {
            arn: Some(pipe.arn.clone()),
            name: Some(pipe.name().to_owned()),
            desired_state: Some($desired),
            current_state: Some($current.to_owned()),
            creation_time: Some(timestamp(settings.created_ms)),
            last_modified_time: Some(timestamp(settings.modified_ms)),
        }
    }};
}

/// Checks the log configuration. The service writes the log, so the caller must be allowed to write
/// to the group, or to set up a log delivery as on AWS.
fn log(cx: &Context, sent: PipeLogConfigurationParameters) -> Result<PipeLogSettings, Error> {
    if sent.s3_log_destination.is_some() || sent.firehose_log_destination.is_some() {
        return Err(invalid(
            "Hearth supports only a log group as the log destination of a pipe.",
        ));
    }
    let group = sent.cloudwatch_logs_log_destination;
    if let Some(group) = &group {
        let allowed = cx
            .permissions
            .check("logs:PutLogEvents", &log_streams(&group.log_group_arn));
        allowed.or_else(|_| cx.permissions.check("logs:CreateLogDelivery", "*"))?;
    }
    Ok(PipeLogSettings {
        group: group.map(|group| group.log_group_arn),
        level: Some(sent.level),
        data: sent.include_execution_data,
    })
}

/// Returns the ARN pattern of all streams in a log group.
pub(crate) fn log_streams(group_arn: &str) -> String {
    format!("{}:*", group_arn.trim_end_matches(":*"))
}

/// Checks the settings, and returns the pipe.
fn build_pipe(
    cx: &Context,
    id: &str,
    name: &str,
    role: &str,
    settings: &PipeSettings,
    is_running: bool,
) -> Result<Pipe, Error> {
    let assumed = cx.assume_role(role, PRINCIPAL, &cx.arn("pipes", &format!("pipe/{name}")));
    assumed.map_err(|failure| invalid(failure.message))?;
    if let Some(enrichment) = &settings.enrichment {
        target::check_enrichment(enrichment)?;
    }
    target::check(settings)?;
    Ok(Pipe {
        source: source::mapping(id, name, settings, is_running)?,
        arn: cx.arn("pipes", &format!("pipe/{name}")),
        role: role.to_owned(),
        settings: settings.body()?,
    })
}

/// Checks that the caller can use the customer managed key of the pipe with this ARN. Source:
/// <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-encryption-pipes-cmkey.html>.
pub(crate) async fn check_key(
    cx: &Context,
    arn: &str,
    key: Option<&str>,
    key_use: KeyUse,
) -> Result<(), Error> {
    let context = ("aws:pipe:arn", arn);
    cx.authorize_key("pipes", key, key_use, context).await
}

pub(crate) async fn create_pipe(
    cx: &Context,
    input: CreatePipeRequest,
) -> Result<CreatePipeResponse, Error> {
    let name = input.name;
    let now = cx.platform.unix_ms();
    let settings = PipeSettings {
        created_ms: now,
        modified_ms: now,
        description: input.description,
        source: input.source,
        source_parameters: input.source_parameters,
        enrichment: input.enrichment.filter(|arn| !arn.is_empty()),
        enrichment_parameters: input.enrichment_parameters,
        target: input.target,
        target_parameters: input.target_parameters,
        log: input
            .log_configuration
            .map(|sent| log(cx, sent))
            .transpose()?,
        kms_key: input.kms_key_identifier,
    };
    let runs = is_running(input.desired_state.as_deref());
    let role = input.role_arn;
    let pipe = build_pipe(cx, &cx.uuid(), &name, &role, &settings, runs)?;
    let key = settings.kms_key.as_deref();
    check_key(cx, &pipe.arn, key, KeyUse::GenerateDataKey).await?;
    let tags = TAGS.create(input.tags)?;
    transact!(cx, |plan| {
        if cx.get::<Pipe>(&name).await?.is_some() {
            let text = format!("Pipe {name} already exists.");
            return Err(Error::new(codes::CONFLICT, text));
        }
        let text = "The account has too many pipes.";
        let full = Error::new(codes::SERVICE_QUOTA_EXCEEDED, text);
        plan.require_fewer_than::<Pipe>("", PIPES_MAX, full);
        plan.create(NewDocument::new(&name, &pipe).with_tags(&tags))?;
    })?;
    let current = if runs { "CREATING" } else { "STOPPED" };
    let pipe = (&pipe, &settings);
    Ok(changed!(CreatePipeResponse, pipe, state(runs), current))
}

/// Changes a pipe: "EventBridge only updates the fields you have specified in the request."
pub(crate) fn update_pipe<'a>(
    cx: &'a Context,
    _: &'static str,
    sent: InputMembers,
) -> HandlerFuture<'a> {
    Box::pin(async move {
        let source = sent.named.get("SourceParameters").cloned();
        let input: UpdatePipeRequest = sent.into_input()?;
        SerializedOutput::from_output(&update(cx, input, source).await?)
    })
}

async fn update(
    cx: &Context,
    input: UpdatePipeRequest,
    source: Option<Value>,
) -> Result<UpdatePipeResponse, Error> {
    let name = input.name;
    let role = input.role_arn;
    let log = input
        .log_configuration
        .map(|sent| log(cx, sent))
        .transpose()?;

    // An update keeps settings, so it reads them with the old key and writes them with the new one.
    let current = find(cx, &name).await?.value;
    let old_key = PipeSettings::from_pipe(&current)?.kms_key;
    let new_key = input.kms_key_identifier.as_deref().or(old_key.as_deref());
    check_key(cx, &current.arn, old_key.as_deref(), KeyUse::Decrypt).await?;
    check_key(cx, &current.arn, new_key, KeyUse::GenerateDataKey).await?;

    let changed = cx.update(&name, |found: &mut StoredDocument<Pipe>| {
        let before = &found.value;
        let mut settings = PipeSettings::from_pipe(before)?;
        settings.modified_ms = cx.platform.unix_ms();
        if let Some(sent) = source.clone() {
            let updated = source::updated(settings.source_parameters.as_ref(), sent)?;
            settings.source_parameters = Some(updated);
        }
        if let Some(target) = &input.target {
            settings.target.clone_from(target);
        }
        if let Some(enrichment) = input.enrichment.clone() {
            settings.enrichment = Some(enrichment).filter(|arn| !arn.is_empty());
        }
        let description = input.description.clone();
        settings.description = description.or(settings.description);
        let parameters = input.enrichment_parameters.clone();
        settings.enrichment_parameters = parameters.or(settings.enrichment_parameters);
        let parameters = input.target_parameters.clone();
        settings.target_parameters = parameters.or(settings.target_parameters);
        settings.log = log.clone().or(settings.log);
        settings.kms_key = input.kms_key_identifier.clone().or(settings.kms_key);
        let runs = match input.desired_state.as_deref() {
            Some(state) => is_running(Some(state)),
            None => before.source.enabled,
        };
        let id = before.source.id.clone();
        found.value = build_pipe(cx, &id, &name, &role, &settings, runs)?;
        let pipe = (&found.value, &settings);
        Ok(changed!(UpdatePipeResponse, pipe, state(runs), "UPDATING"))
    });
    changed.await?.ok_or_else(|| missing(&name))
}

/// Starts or stops a pipe.
async fn set_running(cx: &Context, name: &str, runs: bool) -> Result<(Pipe, PipeSettings), Error> {
    let changed = cx.update(name, |found: &mut StoredDocument<Pipe>| {
        let mut settings = PipeSettings::from_pipe(&found.value)?;
        settings.modified_ms = cx.platform.unix_ms();
        found.value.settings = settings.body()?;
        let source = &mut found.value.source;
        *source = Mapping {
            enabled: runs,
            ..source.clone()
        };
        Ok((found.value.clone(), settings))
    });
    changed.await?.ok_or_else(|| missing(name))
}

pub(crate) async fn start_pipe(
    cx: &Context,
    input: StartPipeRequest,
) -> Result<StartPipeResponse, Error> {
    let (pipe, settings) = set_running(cx, &input.name, true).await?;
    let pipe = (&pipe, &settings);
    Ok(changed!(StartPipeResponse, pipe, state(true), "STARTING"))
}

pub(crate) async fn stop_pipe(
    cx: &Context,
    input: StopPipeRequest,
) -> Result<StopPipeResponse, Error> {
    let (pipe, settings) = set_running(cx, &input.name, false).await?;
    let pipe = (&pipe, &settings);
    Ok(changed!(StopPipeResponse, pipe, state(false), "STOPPING"))
}

pub(crate) async fn describe_pipe(
    cx: &Context,
    input: DescribePipeRequest,
) -> Result<DescribePipeResponse, Error> {
    let found = find(cx, &input.name).await?;
    let pipe = found.value;
    let settings = PipeSettings::from_pipe(&pipe)?;
    check_key(cx, &pipe.arn, settings.kms_key.as_deref(), KeyUse::Decrypt).await?;
    let result = ShardProgress::name(&pipe.source.id, SOURCE);
    let result = cx.get::<ShardProgress>(&result).await?;
    let problem = result.and_then(|result| result.value.problem);
    let log = settings.log.map(|log| PipeLogConfiguration {
        cloudwatch_logs_log_destination: Some(CloudwatchLogsLogDestination {
            log_group_arn: log.group,
        }),
        level: log.level,
        include_execution_data: log.data,
        ..PipeLogConfiguration::default()
    });
    Ok(DescribePipeResponse {
        name: Some(pipe.name().to_owned()),
        arn: Some(pipe.arn),
        description: settings.description,
        desired_state: Some(state(pipe.source.enabled)),
        current_state: Some(state(pipe.source.enabled)),
        state_reason: Some(problem.unwrap_or_else(|| reason(&pipe.source))),
        source: Some(settings.source),
        source_parameters: settings.source_parameters,
        enrichment: settings.enrichment,
        enrichment_parameters: settings.enrichment_parameters,
        target: Some(settings.target),
        target_parameters: settings.target_parameters,
        role_arn: Some(pipe.role),
        tags: Some(found.tags),
        creation_time: Some(timestamp(settings.created_ms)),
        last_modified_time: Some(timestamp(settings.modified_ms)),
        log_configuration: log,
        kms_key_identifier: settings.kms_key,
    })
}

pub(crate) async fn delete_pipe(
    cx: &Context,
    input: DeletePipeRequest,
) -> Result<DeletePipeResponse, Error> {
    let name = input.name;
    let found = transact!(cx, |plan| {
        let found = find(cx, &name).await?;
        plan.delete(&found);
        found
    })?;
    let pipe = found.value;
    delete_positions(cx, &pipe.source.id).await?;
    let settings = PipeSettings::from_pipe(&pipe)?;
    let pipe = (&pipe, &settings);
    let desired = "DELETED".to_owned();
    Ok(changed!(DeletePipeResponse, pipe, desired, "DELETING"))
}

/// Deletes the stored read positions of a pipe in its source stream.
async fn delete_positions(cx: &Context, id: &str) -> Result<(), Error> {
    let own = ShardProgress::name(id, "");
    loop {
        let (found, more) = cx.scan::<ShardProgress>(&own, None, POSITIONS).await?;
        let mut plan = cx.plan();
        for one in &found {
            plan.remove::<ShardProgress>(&one.name);
        }
        if !found.is_empty() {
            cx.commit(plan).await?;
        }
        if !more {
            return Ok(());
        }
    }
}

pub(crate) async fn list_pipes(
    cx: &Context,
    input: ListPipesRequest,
) -> Result<ListPipesResponse, Error> {
    let invalid = || invalid("Invalid NextToken.");
    let after = input
        .next_token
        .as_deref()
        .map(|token| hearth_kit::page::after(token).ok_or_else(invalid));
    let limit = input.limit.and_then(|limit| usize::try_from(limit).ok());
    let states = [&input.desired_state, &input.current_state];
    let begins = |text: &str, start: &Option<String>| {
        let start = start.as_deref().unwrap_or_default();
        text.starts_with(start)
    };
    let mut unreadable = None;
    let show = |found: StoredDocument<Pipe>| {
        let pipe = found.value;
        let settings = match PipeSettings::from_pipe(&pipe) {
            Ok(settings) => settings,
            Err(error) => {
                unreadable = Some(error);
                return None;
            }
        };
        let now = state(pipe.source.enabled);
        let is_requested = states
            .iter()
            .all(|state| state.as_ref().is_none_or(|one| *one == now))
            && begins(&settings.source, &input.source_prefix)
            && begins(&settings.target, &input.target_prefix);
        is_requested.then(|| model::Pipe {
            name: Some(pipe.name().to_owned()),
            arn: Some(pipe.arn),
            desired_state: Some(now.clone()),
            current_state: Some(now),
            state_reason: None,
            creation_time: Some(timestamp(settings.created_ms)),
            last_modified_time: Some(timestamp(settings.modified_ms)),
            source: Some(settings.source),
            target: Some(settings.target),
            enrichment: settings.enrichment,
        })
    };
    let prefix = input.name_prefix.clone().unwrap_or_default();
    let listed = cx.list(
        &prefix,
        after.transpose()?,
        limit.unwrap_or(100).clamp(1, 100),
        show,
    );
    let (pipes, next_token) = listed.await?;
    if let Some(error) = unreadable {
        return Err(error);
    }
    Ok(ListPipesResponse {
        pipes: Some(pipes),
        next_token,
    })
}

pub(crate) const TAGS: TagRules = TagRules::new(|error| match error {
    TagError::TooMany => invalid("A pipe has at most 50 tags."),
    _ => invalid(error.to_string()),
});

/// Changes or lists the tags of a pipe.
pub(crate) async fn tags(cx: &Context, request: TagRequest) -> Result<Tags, Error> {
    let name = request.resource.strip_prefix(&cx.arn("pipes", "pipe/"));
    let name = name.ok_or_else(|| missing(&request.resource))?;
    cx.apply_tags::<Pipe>(name, &request)
        .await?
        .ok_or_else(|| missing(name))
}
