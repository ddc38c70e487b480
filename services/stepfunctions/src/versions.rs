//! Versions and aliases.

use hearth_kit::{
    Context, Error, NewDocument, StoredDocument, TransactionBuilder, page, timestamp, transact,
};

use crate::documents::{Alias, Machine, Version, Workflow, no_machine};
use crate::model::{
    CreateStateMachineAliasInput, CreateStateMachineAliasOutput, DeleteStateMachineAliasInput,
    DeleteStateMachineAliasOutput, DeleteStateMachineVersionInput, DeleteStateMachineVersionOutput,
    DescribeStateMachineAliasInput, DescribeStateMachineAliasOutput, ListStateMachineAliasesInput,
    ListStateMachineAliasesOutput, ListStateMachineVersionsInput, ListStateMachineVersionsOutput,
    PublishStateMachineVersionInput, PublishStateMachineVersionOutput,
    RoutingConfigurationListItem, StateMachineAliasListItem, StateMachineVersionListItem,
    UpdateStateMachineAliasInput, UpdateStateMachineAliasOutput, codes,
};
use crate::names::{self, Qualifier};
use crate::{after, invalid_token, limit};

/// "Maximum number of published state machine versions: 1000 for each state machine."
const VERSIONS_MAX: u32 = 1_000;
/// "Maximum number of state machine aliases: 100 for each state machine."
const ALIASES_MAX: u32 = 100;

/// Adds a version of the current revision to a transaction that also writes the state machine.
pub(crate) fn add(
    cx: &Context,
    plan: &mut TransactionBuilder,
    machine: &mut StoredDocument<Machine>,
    description: Option<String>,
) -> Result<Version, Error> {
    machine.value.versions += 1;
    let version = Version {
        number: machine.value.versions,
        revision: machine.value.revision.clone(),
        description,
        created_ms: cx.platform.unix_ms(),
    };
    let full = Error::new(
        codes::SERVICE_QUOTA_EXCEEDED,
        "The state machine has too many versions.",
    );
    plan.require_fewer_than::<Version>(&format!("{}:", machine.name), VERSIONS_MAX, full);
    plan.write(NewDocument::new(
        &Version::key(&machine.name, version.number),
        &version,
    ))?;
    Ok(version)
}

/// Returns the last version, if it exists and has the current revision.
pub(crate) async fn of_current_revision(
    cx: &Context,
    machine: &StoredDocument<Machine>,
) -> Result<Option<Version>, Error> {
    let last = cx
        .get::<Version>(&Version::key(&machine.name, machine.value.versions))
        .await?;
    Ok(last
        .map(|last| last.value)
        .filter(|last| last.revision == machine.value.revision))
}

/// Returns the version of the current revision, which is added if there is none.
pub(crate) async fn publish_once(
    cx: &Context,
    plan: &mut TransactionBuilder,
    machine: &mut StoredDocument<Machine>,
    description: Option<String>,
) -> Result<Version, Error> {
    match of_current_revision(cx, machine).await? {
        Some(version) => Ok(version),
        None => add(cx, plan, machine, description),
    }
}

pub(crate) async fn publish(
    cx: &Context,
    input: PublishStateMachineVersionInput,
) -> Result<PublishStateMachineVersionOutput, Error> {
    let name = names::unqualified(cx, &input.state_machine_arn)?;
    let version = transact!(cx, |plan| {
        let mut machine = Machine::find_active(cx, name).await?;
        let current = Workflow::load(cx, name, &machine.value.revision)
            .await?
            .shown_revision();
        let current = current.as_deref().unwrap_or("INITIAL");
        if let Some(expected) = input
            .revision_id
            .as_deref()
            .filter(|expected| *expected != current)
        {
            let text = format!(
                "Failed to publish the State Machine version for revision {expected}. The current State Machine revision is {current}."
            );
            return Err(Error::new(codes::CONFLICT, text));
        }
        let version = publish_once(cx, &mut plan, &mut machine, input.description.clone()).await?;
        plan.replace(&machine)?;
        version
    })?;
    Ok(PublishStateMachineVersionOutput {
        creation_date: Some(timestamp(version.created_ms)),
        state_machine_version_arn: Some(format!("{}:{}", input.state_machine_arn, version.number)),
    })
}

pub(crate) async fn list_versions(
    cx: &Context,
    input: ListStateMachineVersionsInput,
) -> Result<ListStateMachineVersionsOutput, Error> {
    let arn = &input.state_machine_arn;
    let item = |found: StoredDocument<Version>| {
        Some(StateMachineVersionListItem {
            state_machine_version_arn: Some(format!("{arn}:{}", found.value.number)),
            creation_date: Some(timestamp(found.value.created_ms)),
        })
    };
    let prefix = format!("{}:", names::unqualified(cx, arn)?);
    let (items, next_token) = cx
        .list(
            &prefix,
            after(input.next_token.as_deref())?,
            limit(input.max_results),
            item,
        )
        .await?;
    Ok(ListStateMachineVersionsOutput {
        state_machine_versions: Some(items),
        next_token,
    })
}

async fn aliases_of(
    cx: &Context,
    machine: &str,
    version: Option<u32>,
) -> Result<Vec<StoredDocument<Alias>>, Error> {
    let mut all: Vec<StoredDocument<Alias>> = Vec::new();
    cx.each(&format!("{machine}:"), |found| all.push(found))
        .await?;
    all.retain(|alias| {
        version.is_none_or(|version| {
            alias
                .value
                .routes
                .iter()
                .any(|(number, _)| *number == version)
        })
    });
    Ok(all)
}

pub(crate) async fn delete_version(
    cx: &Context,
    input: DeleteStateMachineVersionInput,
) -> Result<DeleteStateMachineVersionOutput, Error> {
    let (name, Qualifier::Version(number)) = names::machine(cx, &input.state_machine_version_arn)?
    else {
        return Err(Error::validation(
            "The ARN must be that of a state machine version.",
        ));
    };
    transact!(cx, |plan| {
        let Some(machine) = cx.get::<Machine>(name).await? else {
            return Ok(DeleteStateMachineVersionOutput {});
        };
        let aliases = aliases_of(cx, name, Some(number)).await?;
        if !aliases.is_empty() {
            let aliases: Vec<&str> = aliases
                .iter()
                .map(|alias| &alias.name[name.len() + 1..])
                .collect();
            let text = format!(
                "Version to be deleted must not be referenced by an alias. Current list of aliases referencing this version: [{}]",
                aliases.join(", ")
            );
            return Err(Error::new(codes::CONFLICT, text));
        }
        // Changes of aliases rewrite the state machine too, so the two exclude each other.
        plan.replace(&machine)?;
        plan.remove::<Version>(&Version::key(name, number));
        DeleteStateMachineVersionOutput {}
    })
}

/// Checks a routing configuration. Returns its state machine and its routes.
async fn routes(
    cx: &Context,
    routing: &[RoutingConfigurationListItem],
) -> Result<(StoredDocument<Machine>, Vec<(u32, i32)>), Error> {
    let arns: Vec<&str> = routing
        .iter()
        .map(|route| route.state_machine_version_arn.as_str())
        .collect();
    let list = arns.join(", ");
    if matches!(*arns, [first, second] if first == second) {
        let text = format!(
            "Routing configuration must contain distinct state machine version ARNs. Received: [{list}]"
        );
        return Err(Error::validation(text));
    }
    let (mut machine, mut routes) = (None, Vec::new());
    for route in routing {
        let Ok((name, Qualifier::Version(number))) =
            names::machine(cx, &route.state_machine_version_arn)
        else {
            // Harmless: any ARN that is not a version's gets AWS's message for a routing configuration.
            let text = format!(
                "Routing configuration must contain state machine version ARNs. Received: [{list}]"
            );
            return Err(Error::validation(text));
        };
        if machine.replace(name).is_some_and(|other| other != name) {
            return Err(Error::validation(format!(
                "Routing configuration must contain versions of the same state machine. Received: [{list}]"
            )));
        }
        routes.push((number, route.weight));
    }
    let sum: i32 = routes.iter().map(|(_, weight)| weight).sum();
    if sum != 100 {
        let weights: Vec<i32> = routes.iter().map(|(_, weight)| *weight).collect();
        return Err(Error::validation(format!(
            "Sum of routing configuration weights must equal 100. Received: {weights:?}"
        )));
    }
    let name = machine.unwrap_or_default();
    let machine = cx
        .get::<Machine>(name)
        .await?
        .filter(|machine| !machine.value.is_deleting);
    let keys: Vec<String> = routes
        .iter()
        .map(|(number, _)| Version::key(name, *number))
        .collect();
    let versions = cx
        .get_all::<Version>(&keys.iter().map(String::as_str).collect::<Vec<_>>())
        .await?;
    let machine = machine.filter(|_| versions.len() == routes.len());
    Ok((machine.ok_or_else(not_found)?, routes))
}

fn not_found() -> Error {
    Error::new(
        codes::RESOURCE_NOT_FOUND,
        "Request references a resource that does not exist.",
    )
}

pub(crate) async fn create_alias(
    cx: &Context,
    input: CreateStateMachineAliasInput,
) -> Result<CreateStateMachineAliasOutput, Error> {
    let (key, created_ms) = transact!(cx, |plan| {
        let (machine, routes) = routes(cx, &input.routing_configuration).await?;
        let (key, now_ms) = (
            format!("{}:{}", machine.name, input.name),
            cx.platform.unix_ms(),
        );
        match cx.get::<Alias>(&key).await?.map(|found| found.value) {
            Some(found) if found.routes == routes && found.description == input.description => {
                (key, found.created_ms)
            }
            Some(_) => {
                let text = "Failed to create alias because an alias with the same name and a different routing configuration already exists.";
                return Err(Error::new(codes::CONFLICT, text));
            }
            None => {
                let full = Error::new(
                    codes::SERVICE_QUOTA_EXCEEDED,
                    "The state machine has too many aliases.",
                );
                plan.require_fewer_than::<Alias>(&format!("{}:", machine.name), ALIASES_MAX, full);
                let alias = Alias {
                    description: input.description.clone(),
                    routes,
                    created_ms: now_ms,
                    updated_ms: now_ms,
                };
                plan.create(NewDocument::new(&key, &alias))?;
                plan.replace(&machine)?;
                (key, now_ms)
            }
        }
    })?;
    Ok(CreateStateMachineAliasOutput {
        state_machine_alias_arn: Some(names::machine_arn(cx, key)),
        creation_date: Some(timestamp(created_ms)),
    })
}

/// Returns the name of the document of the alias with this ARN.
fn alias_key<'a>(cx: &Context, arn: &'a str) -> Result<&'a str, Error> {
    match names::machine(cx, arn)? {
        (_, Qualifier::Alias(_)) => Ok(names::id_of(arn)),
        _ => Err(Error::validation(
            "The ARN must be that of a state machine alias.",
        )),
    }
}

pub(crate) async fn describe_alias(
    cx: &Context,
    input: DescribeStateMachineAliasInput,
) -> Result<DescribeStateMachineAliasOutput, Error> {
    let key = alias_key(cx, &input.state_machine_alias_arn)?;
    let (alias, machine) = (
        cx.get::<Alias>(key).await?.ok_or_else(not_found)?.value,
        names::machine_of(key),
    );
    let routing = alias
        .routes
        .into_iter()
        .map(|(number, weight)| RoutingConfigurationListItem {
            state_machine_version_arn: names::machine_arn(cx, format!("{machine}:{number}")),
            weight,
        });
    Ok(DescribeStateMachineAliasOutput {
        name: Some(key[machine.len() + 1..].to_owned()),
        description: alias.description,
        routing_configuration: Some(routing.collect()),
        creation_date: Some(timestamp(alias.created_ms)),
        update_date: Some(timestamp(alias.updated_ms)),
        state_machine_alias_arn: Some(input.state_machine_alias_arn.clone()),
    })
}

pub(crate) async fn update_alias(
    cx: &Context,
    input: UpdateStateMachineAliasInput,
) -> Result<UpdateStateMachineAliasOutput, Error> {
    let key = alias_key(cx, &input.state_machine_alias_arn)?;
    if input.description.is_none() && input.routing_configuration.is_none() {
        return Err(Error::validation(
            "Either the description or the routing configuration must be specified.",
        ));
    }
    transact!(cx, |plan| {
        let mut alias = cx.get::<Alias>(key).await?.ok_or_else(not_found)?;
        if let Some(routing) = &input.routing_configuration {
            let (machine, routes) = routes(cx, routing).await?;
            if machine.name != names::machine_of(key) {
                return Err(Error::validation(
                    "Routing configuration must contain versions of the alias's state machine.",
                ));
            }
            alias.value.routes = routes;
            plan.replace(&machine)?;
        }
        alias.value.description = input.description.clone().or(alias.value.description);
        alias.value.updated_ms = cx.platform.unix_ms();
        plan.replace(&alias)?;
        UpdateStateMachineAliasOutput {
            update_date: Some(timestamp(alias.value.updated_ms)),
        }
    })
}

pub(crate) async fn delete_alias(
    cx: &Context,
    input: DeleteStateMachineAliasInput,
) -> Result<DeleteStateMachineAliasOutput, Error> {
    cx.delete::<Alias>(alias_key(cx, &input.state_machine_alias_arn)?)
        .await?;
    Ok(DeleteStateMachineAliasOutput {})
}

/// Lists aliases, newest first.
pub(crate) async fn list_aliases(
    cx: &Context,
    input: ListStateMachineAliasesInput,
) -> Result<ListStateMachineAliasesOutput, Error> {
    let (name, version) = match names::machine(cx, &input.state_machine_arn)? {
        (name, Qualifier::Version(number)) => (name, Some(number)),
        _ => (names::unqualified(cx, &input.state_machine_arn)?, None),
    };
    let mut page =
        page::SortedPage::new(input.next_token.as_deref(), false, limit(input.max_results))
            .ok_or_else(invalid_token)?;
    Machine::find(cx, name).await?;
    for alias in aliases_of(cx, name, version).await? {
        let item = StateMachineAliasListItem {
            state_machine_alias_arn: Some(names::machine_arn(cx, &alias.name)),
            creation_date: Some(timestamp(alias.value.created_ms)),
        };
        page.push(
            format!("{:016}{}", alias.value.created_ms, alias.name),
            item,
        );
    }
    let (items, next_token) = page.finish();
    Ok(ListStateMachineAliasesOutput {
        state_machine_aliases: Some(items),
        next_token,
    })
}

/// The revision that an execution starts with, and how it was selected.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Selection {
    pub(crate) revision: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) alias: Option<String>,
}

/// Returns the state machine with an ARN, and selects the revision for a new execution.
pub(crate) async fn select(
    cx: &Context,
    arn: &str,
) -> Result<(StoredDocument<Machine>, Selection), Error> {
    let (name, qualifier) = names::machine(cx, arn)?;
    let machine = Machine::find_active(cx, name).await?;
    let (number, alias) = match qualifier {
        Qualifier::None => {
            let selection = Selection {
                revision: machine.value.revision.clone(),
                ..Selection::default()
            };
            return Ok((machine, selection));
        }
        Qualifier::Label(_) => {
            return Err(Error::validation(
                "An execution cannot be started with the label of a Map state.",
            ));
        }
        Qualifier::Version(number) => (number, None),
        Qualifier::Alias(alias) => {
            let routes = cx
                .get::<Alias>(names::id_of(arn))
                .await?
                .ok_or_else(|| no_machine(arn))?
                .value
                .routes;
            let mut random = [0; 4];
            cx.platform.fill_random(&mut random);
            (
                route(&routes, i32::from_le_bytes(random).rem_euclid(100)),
                Some(alias.to_owned()),
            )
        }
    };
    let version = cx
        .get::<Version>(&Version::key(name, number))
        .await?
        .ok_or_else(|| no_machine(arn))?;
    Ok((
        machine,
        Selection {
            revision: version.value.revision,
            version: Some(number),
            alias,
        },
    ))
}

/// Returns the version whose share of 100 has `draw`.
fn route(routes: &[(u32, i32)], draw: i32) -> u32 {
    let chosen = routes
        .first()
        .filter(|(_, weight)| draw < *weight)
        .or_else(|| routes.last());
    chosen.map_or(0, |(number, _)| *number)
}
