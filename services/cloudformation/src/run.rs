//! One operation on a stack: its steps are taken, and each is stored before and after it. So another
//! gateway can go on where this one ended. The decisions are those of `steps`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hearth_kit::{Context, Error, Failure, New};
use serde_json::{Map, Value};

use crate::documents::{Kind, Operation, Physical, Resource, Stack};
use crate::functions::{Unresolved, members};
use crate::record::{cut, with_properties};
use crate::scope::Scope;
use crate::steps::{Phase, Removal, Wanted, digests, ready, removable, running, wanted};
use crate::template::Template;
use crate::types::{Doing, Job, StackFacts, Type, Types};
use crate::{dynamic, import};

/// The most changes at the same time.
const CONCURRENT_MAX: usize = 24;
/// The attempts of a change that may succeed later, and the first pause between them.
const ATTEMPTS: u32 = 6;
const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// The reason in the event about a replacement.
const REPLACING: &str =
    "Requested update requires the creation of a new physical resource; hence creating one.";

/// A running operation.
pub(crate) struct Run<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) stack: &'a Stack,
    pub(crate) operation: &'a Operation,
    pub(crate) template: &'a Template,
    pub(crate) exports: BTreeMap<String, String>,
    pub(crate) facts: StackFacts,
    pub(crate) resources: Mutex<BTreeMap<String, Resource>>,
    /// The time and number of the last event, so that events have an order.
    pub(crate) last_event: AtomicU64,
}

/// The failures of a phase: logical id and reason.
pub(crate) type Failures = Vec<(String, String)>;
type Step<'a> =
    Pin<Box<dyn Future<Output = (String, Result<(), Error>, Option<String>)> + Send + 'a>>;

/// The change of one resource, with everything that it needs.
struct Change {
    name: String,
    /// Whether another gateway has begun the change.
    is_interrupted: bool,
    kind: &'static Type,
    declared_kind: String,
    resource: Resource,
    wanted: Wanted,
    properties: Map<String, Value>,
    digests: BTreeMap<String, String>,
}

impl Run<'_> {
    /// Makes and changes the resources of the template. Returns those that failed.
    pub(crate) async fn bring(&self) -> Result<Failures, Error> {
        let scope_error = |error| vec![(String::new(), reason(error))];
        let dependencies = match self.dependencies() {
            Ok(dependencies) => dependencies,
            Err(error) => return Ok(scope_error(error)),
        };
        let mut done: BTreeSet<String> = self.operation.skipped.iter().cloned().collect();
        let (mut busy, mut failures) = (BTreeSet::new(), Vec::new());
        let mut steps: FuturesUnordered<Step<'_>> = FuturesUnordered::new();
        loop {
            let may_start = failures.is_empty() && !self.is_cancelled();
            let next = if may_start {
                ready(&dependencies, &done, &busy)
            } else {
                Vec::new()
            };
            let room = CONCURRENT_MAX.saturating_sub(steps.len());
            for name in next.into_iter().take(room) {
                busy.insert(name.clone());
                match self.change(&name) {
                    Ok(None) => drop(done.insert(name)),
                    Ok(Some(change)) => steps.push(Box::pin(self.carry_out(change))),
                    Err(error) => {
                        let reason = reason(error);
                        self.refuse(&name, &reason).await?;
                        failures.push((name, reason));
                    }
                }
            }
            let Some((name, stored, failure)) = steps.next().await else {
                let is_stuck = ready(&dependencies, &done, &busy).is_empty() || !may_start;
                if is_stuck {
                    break;
                }
                continue;
            };
            stored?;
            match failure {
                None => drop(done.insert(name)),
                Some(reason) => failures.push((name, reason)),
            }
        }
        if self.is_cancelled() && failures.is_empty() && done.len() < dependencies.len() {
            failures.push((String::new(), "Resource update cancelled".to_owned()));
        }
        Ok(failures)
    }

    /// Returns the resources as they are stored.
    pub(crate) fn resources(&self) -> MutexGuard<'_, BTreeMap<String, Resource>> {
        // No step leaves the map half changed.
        self.resources
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn is_cancelled(&self) -> bool {
        let known = self.cx.watched::<Stack>(&self.stack.name);
        let operation = known.as_ref().and_then(|stack| stack.operation.as_ref());
        !self.operation.is_rollback && operation.is_some_and(|operation| operation.is_cancelled)
    }

    /// Returns the resources that exist by their conditions, with those that each depends on.
    pub(crate) fn dependencies(&self) -> Result<BTreeMap<String, BTreeSet<String>>, Unresolved> {
        let physical = BTreeMap::new();
        let scope = self.scope(&physical, false);
        let mut dependencies = self.template.dependencies();
        for declared in self.template.resources() {
            if !scope.holds(declared.condition())? {
                dependencies.remove(declared.name);
            }
        }
        let names: BTreeSet<String> = dependencies.keys().cloned().collect();
        for on in dependencies.values_mut() {
            on.retain(|name| names.contains(name));
        }
        Ok(dependencies)
    }

    pub(crate) fn scope<'s>(
        &'s self,
        physical: &'s BTreeMap<String, Physical>,
        is_preview: bool,
    ) -> Scope<'s> {
        Scope {
            stack: self.stack,
            region: &self.cx.region,
            account: self.cx.account().as_str(),
            template: self.template,
            definition: if self.operation.is_rollback {
                &self.stack.current
            } else {
                &self.operation.target
            },
            physical,
            exports: &self.exports,
            is_preview,
            conditions: RefCell::default(),
            output: Default::default(),
        }
    }

    /// Returns the physical resources that exist.
    pub(crate) fn physical(&self) -> BTreeMap<String, Physical> {
        let resources = self.resources();
        let made = resources
            .iter()
            .filter_map(|(name, one)| Some((name.clone(), one.physical.clone()?)));
        made.collect()
    }

    /// Returns the change that a resource needs. `None`: it is as it should be.
    fn change(&self, name: &str) -> Result<Option<Change>, Unresolved> {
        let Some(declared) = self.template.resource(name) else {
            return Ok(None);
        };
        let kind = Types::all().get(declared.kind);
        let kind = kind.ok_or_else(|| {
            crate::functions::wrong(format!("Hearth does not have the type {}", declared.kind))
        })?;
        let physical = self.physical();
        let nothing = Map::new();
        let given = declared.properties().as_object().unwrap_or(&nothing);
        let properties = members(given, &self.scope(&physical, false))?;
        let digests = digests(&properties, &self.facts.tags);
        let mut resource = self.resources().get(name).cloned().unwrap_or_default();
        let known = Some(&resource).filter(|one| one.physical.is_some());
        let wanted = wanted(known, declared.kind, &digests, |property| {
            kind.is_replaced_by(property)
        });
        let depends_on: Vec<String> = declared.depends_on().into_iter().collect();
        let rules = (
            depends_on,
            declared.policy("DeletionPolicy"),
            declared.policy("UpdateReplacePolicy"),
        );
        let known = (
            &resource.depends_on,
            &resource.on_delete,
            &resource.on_replace,
        );
        if wanted == Wanted::Nothing && known == (&rules.0, &rules.1, &rules.2) {
            return Ok(None);
        }
        (resource.depends_on, resource.on_delete, resource.on_replace) = rules;
        let is_interrupted =
            resource.status.ends_with("_IN_PROGRESS") && !resource.token.is_empty();
        if matches!(wanted, Wanted::Create | Wanted::Replace) && !is_interrupted {
            resource.token = self.cx.uuid();
        }
        Ok(Some(Change {
            name: name.to_owned(),
            is_interrupted,
            kind,
            declared_kind: declared.kind.to_owned(),
            resource,
            wanted,
            properties,
            digests,
        }))
    }

    /// Carries out a change. Returns the name, whether the steps could be stored, and the reason of a
    /// failure.
    async fn carry_out(&self, change: Change) -> (String, Result<(), Error>, Option<String>) {
        let name = change.name.clone();
        match self.try_change(change).await {
            Ok(failure) => (name, Ok(()), failure),
            Err(error) => (name, Err(error), None),
        }
    }

    async fn try_change(&self, mut change: Change) -> Result<Option<String>, Error> {
        let name = change.name.clone();
        if change.wanted == Wanted::Nothing {
            // The rules for its end alone are new.
            self.note(&name, change.resource).await?;
            return Ok(None);
        }
        let is_new = matches!(change.wanted, Wanted::Create | Wanted::Replace);
        let verb = match change.wanted {
            Wanted::Create if self.import(&change).is_some() => "IMPORT",
            Wanted::Create => "CREATE",
            _ => "UPDATE",
        };
        let before = change.resource.physical.clone();
        change.resource.kind.clone_from(&change.declared_kind);
        let cx = &self
            .journaling(&name, change.kind, change.is_interrupted)
            .await?;
        if is_new && !change.is_interrupted {
            let free = import::is_free(cx, &change.declared_kind, &change.properties);
            change.resource.is_name_free = free.await;
        }
        let why = (change.wanted == Wanted::Replace).then(|| REPLACING.to_owned());
        let about = (&*format!("{verb}_IN_PROGRESS"), why);
        self.store(&name, &mut change.resource, about).await?;
        if change.wanted == Wanted::Restore {
            let resource = &mut change.resource;
            resource.physical = resource.replaced.replace(before.unwrap_or_default());
            let about = (&*format!("{verb}_COMPLETE"), None);
            self.store(&name, resource, about).await?;
            return Ok(None);
        }
        match self.act(cx, &mut change, before.as_ref()).await {
            Ok(mut made) => {
                made.digests = change.digests;
                self.made(&name, &mut change.resource, (verb, made)).await?;
                Ok(None)
            }
            Err(failure) => {
                let reason = self.reason(&failure);
                let about = (&*format!("{verb}_FAILED"), Some(reason.clone()));
                self.store(&name, &mut change.resource, about).await?;
                Ok(Some(reason))
            }
        }
    }

    /// Returns the identifier of an existing resource that the change makes part of the stack.
    fn import(&self, change: &Change) -> Option<&Map<String, Value>> {
        let import = self.operation.target.imports.get(&change.name);
        import.filter(|_| change.wanted == Wanted::Create && !self.operation.is_rollback)
    }

    /// Lets the service of a resource make or change it. The resource notes what is there after a
    /// failure.
    async fn act(
        &self,
        cx: &Context,
        change: &mut Change,
        before: Option<&Physical>,
    ) -> Result<Physical, Failure> {
        let given = change.properties.clone();
        let resolved = dynamic::resolve(self.cx, Value::Object(given.clone())).await?;
        let Value::Object(mut properties) = resolved else {
            return Ok(Physical::default());
        };
        let import = self.import(change);
        properties.extend(import.cloned().into_iter().flatten());
        let (is_update, changed) = match &change.wanted {
            Wanted::Update(changed) => (true, changed.clone()),
            _ => (false, BTreeSet::new()),
        };
        let job = Job {
            cx,
            stack: &self.facts,
            logical_id: &change.name,
            kind: &change.resource.kind,
            token: &change.resource.token,
            given,
            properties,
            changed,
            before: before.filter(|_| is_update),
            may_exist: change.is_interrupted && change.resource.is_name_free,
            begun: Mutex::default(),
        };
        let act = match (is_update, import) {
            (true, _) => change.kind.update,
            (false, Some(_)) => import::adopt,
            (false, None) => change.kind.create,
        };
        let result = self.attempt(&job, act).await;
        if result.is_err() && change.wanted == Wanted::Create {
            change.resource.physical = job.take_begun();
        }
        // The attributes of a custom resource are its function's alone.
        let has_own = change.kind.attributes.contains(&"*");
        result.map(|made| match has_own {
            true => made,
            false => with_properties(made, &change.properties),
        })
    }

    /// Runs a change, and repeats it after failures that may pass.
    async fn attempt<'j, T>(
        &self,
        job: &'j Job<'j>,
        act: for<'a> fn(&'a Job<'a>) -> Doing<'a, T>,
    ) -> Result<T, Failure> {
        let mut pause = FIRST_PAUSE;
        for _ in 1..ATTEMPTS {
            match act(job).await {
                Err(failure) if failure.is_passing() => {
                    self.cx.platform.wait(pause).await;
                    if let Some(journal) = &job.cx.journal {
                        self.cx.undo(journal).await?;
                    }
                    pause *= 2;
                }
                result => return result,
            }
        }
        act(job).await
    }

    /// Deletes what the template does not have, and what was replaced. Returns those that failed.
    pub(crate) async fn clean_up(&self) -> Result<Failures, Error> {
        let kept: BTreeSet<String> = match self.operation.kind {
            Kind::Delete => BTreeSet::new(),
            _ => self
                .dependencies()
                .map(|on| on.into_keys().collect())
                .unwrap_or_default(),
        };
        let (mut busy, mut failures) = (BTreeSet::new(), Failures::new());
        let mut steps: FuturesUnordered<Step<'_>> = FuturesUnordered::new();
        loop {
            let room = CONCURRENT_MAX.saturating_sub(steps.len());
            let next = removable(&self.resources(), &kept, &busy);
            for removal in next.into_iter().take(room) {
                busy.insert(removal.name().to_owned());
                steps.push(Box::pin(self.remove(removal)));
            }
            let Some((name, stored, failure)) = steps.next().await else {
                return Ok(failures);
            };
            stored?;
            match failure {
                // A resource that is still there keeps those that it depends on.
                Some(reason) => failures.push((name, reason)),
                None => drop(busy.remove(&name)),
            }
        }
    }

    async fn remove(&self, removal: Removal) -> (String, Result<(), Error>, Option<String>) {
        let name = removal.name().to_owned();
        match self.try_remove(&removal).await {
            Ok(failure) => (name, Ok(()), failure),
            Err(error) => (name, Err(error), None),
        }
    }

    async fn try_remove(&self, removal: &Removal) -> Result<Option<String>, Error> {
        let name = removal.name();
        let Some(mut resource) = self.resources().get(name).cloned() else {
            return Ok(None);
        };
        let is_whole = matches!(removal, Removal::Whole(_));
        let policy = if is_whole {
            resource.on_delete.clone()
        } else {
            resource.on_replace.clone()
        };
        let is_created_now =
            self.operation.kind == Kind::Create && policy == "RetainExceptOnCreate";
        // An import that fails leaves its resources as they were.
        let is_import = self.operation.target.imports.contains_key(name);
        let is_kept = policy.starts_with("Retain") && !is_created_now
            || is_import
            || self.operation.skipped.iter().any(|one| one == name);
        let both = [
            resource.replaced.clone(),
            resource.physical.clone().filter(|_| is_whole),
        ];
        // Events about the end of a replaced resource have its id, and not that of the new one.
        let shown = Resource {
            physical: both.iter().rev().flatten().next().cloned(),
            ..resource.clone()
        };
        if is_kept {
            self.event(name, &shown, ("DELETE_SKIPPED", None)).await?;
        } else {
            if is_whole {
                self.store(name, &mut resource, ("DELETE_IN_PROGRESS", None))
                    .await?;
            } else {
                self.event(name, &shown, ("DELETE_IN_PROGRESS", None))
                    .await?;
            }
            for physical in both.iter().flatten() {
                if let Err(failure) = self.delete(name, &resource, physical).await {
                    let reason = self.reason(&failure);
                    self.store(name, &mut resource, ("DELETE_FAILED", Some(reason.clone())))
                        .await?;
                    return Ok(Some(reason));
                }
            }
            self.event(name, &shown, ("DELETE_COMPLETE", None)).await?;
        }
        let document = format!("{}/{name}", self.stack.unique());
        let mut plan = self.cx.plan();
        if is_whole {
            plan.remove::<Resource>(&document);
            self.resources().remove(name);
        } else {
            resource.replaced = None;
            plan.write(new(&document, &resource))?;
            self.resources().insert(name.to_owned(), resource);
        }
        self.cx.commit(plan).await?;
        Ok(None)
    }

    async fn delete(
        &self,
        name: &str,
        resource: &Resource,
        physical: &Physical,
    ) -> Result<(), Failure> {
        let Some(kind) = Types::all().get(&resource.kind) else {
            return Ok(());
        };
        let job = Job {
            cx: self.cx,
            stack: &self.facts,
            logical_id: name,
            kind: &resource.kind,
            token: &resource.token,
            given: Map::new(),
            properties: Map::new(),
            changed: BTreeSet::new(),
            before: Some(physical),
            may_exist: false,
            begun: Mutex::default(),
        };
        self.attempt(&job, kind.delete).await
    }

    /// Returns the status of the stack during a phase.
    pub(crate) fn status(&self, phase: Phase) -> &'static str {
        running(self.operation, phase)
    }
}

/// Makes a document without tags.
pub(crate) fn new<'a, T>(name: &'a str, value: &'a T) -> New<'a, T> {
    static NO_TAGS: BTreeMap<String, String> = BTreeMap::new();
    New {
        name,
        value,
        tags: &NO_TAGS,
        secret: None,
    }
}

fn reason(error: Unresolved) -> String {
    match error {
        Unresolved::Wrong(text) => cut(text),
        Unresolved::Waits(name) => format!("Resource {name} does not exist"),
    }
}
