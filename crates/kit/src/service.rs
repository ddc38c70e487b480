//! A service's operation table: its model, and a handler for each operation that Hearth supports.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt as _, Stream, StreamExt as _};
use hearth_aws_protocol::codes;
use hearth_aws_protocol::model::{Input, Model, Operation, Output, Protocol};
use hearth_aws_protocol::wire::{InputMembers, Route, SerializedOutput};
use hearth_core::ids::AccountId;

use crate::authorization::{AccessRules, ResourceArnsFn};
use crate::cloudformation::Provider;
use crate::deliveries::DeliverFn;
use crate::tagged::TagRegistry;
use crate::timers::{self, RebuildFn, TimerSource};
use crate::{
    Admission, Context, Error, HttpFrontend, NodeComponents, WatchedDocument, WatchedKind,
};

/// The future of an operation's handler.
pub type HandlerFuture<'a> =
    Pin<Box<dyn Future<Output = Result<SerializedOutput, Error>> + Send + 'a>>;

/// A type-erased handler: it takes members and returns JSON.
type BoxedHandler =
    Box<dyn for<'a> Fn(&'a Context, InputMembers) -> HandlerFuture<'a> + Send + Sync>;

/// The messages of a streamed response, in AWS's event stream encoding.
pub type EventStreamBody = Pin<Box<dyn Stream<Item = Bytes> + Send>>;
/// The future that opens a streamed response.
pub type StreamHandlerFuture<'a> =
    Pin<Box<dyn Future<Output = Result<EventStreamBody, Error>> + Send + 'a>>;
type BoxedStreamHandler =
    Box<dyn for<'a> Fn(&'a Context, InputMembers) -> StreamHandlerFuture<'a> + Send + Sync>;

/// The region and account needed to build ARNs.
#[derive(Clone, Copy, Debug)]
pub struct ArnScope<'a> {
    /// The region of the cluster.
    pub region: &'a str,
    /// The account of the caller.
    pub account: &'a AccountId,
}

impl ArnScope<'_> {
    /// Returns the ARN of a resource: `arn:aws:ssm:us-east-1:123456789012:parameter/a`.
    pub fn arn(&self, service: &str, resource: &str) -> String {
        let (region, account) = (self.region, self.account.as_str());
        format!("arn:aws:{service}:{region}:{account}:{resource}")
    }
}

/// A custom input validator, which replaces the check of the API model's constraints.
pub type ValidateFn = fn(&'static Operation, &InputMembers) -> Result<(), Error>;

/// A custom router, which finds a request's operation from its head. It replaces the routing table
/// of the API model.
type RouterFn = fn(&http::request::Parts) -> Result<Route, Error>;

/// The maximum size of a request's body.
#[derive(Clone, Copy, Debug)]
pub struct BodyLimit {
    pub max_bytes: usize,
    /// The operation that the error message names, if any.
    pub operation: Option<&'static str>,
}

impl BodyLimit {
    /// The body limit of most operations. It is large enough for an OpenAPI document, which has up
    /// to 6 MB.
    pub const DEFAULT: Self = Self::new(6 << 20);

    /// Creates a limit whose message names no operation.
    pub const fn new(max_bytes: usize) -> Self {
        Self {
            max_bytes,
            operation: None,
        }
    }

    /// Returns AWS's message for a body over the limit.
    pub fn message(&self) -> String {
        let message = format!("Request must be smaller than {} bytes", self.max_bytes);
        match self.operation {
            Some(operation) => format!("{message} for the {operation} operation"),
            None => message,
        }
    }
}

/// A function that does an account's periodic work, such as rotating secrets.
pub type PeriodicTaskFn = for<'a> fn(&'a Context) -> PeriodicTaskFuture<'a>;
/// The future of a periodic task.
pub type PeriodicTaskFuture<'a> = Pin<Box<dyn Future<Output = Result<(), Error>> + Send + 'a>>;

/// A service's long-running background task, such as running stack operations. Every gateway runs
/// it for its whole lifetime. The context belongs to no particular account: [`Context::in_account`]
/// creates one for an account.
pub type BackgroundTaskFn = fn(Context) -> BackgroundTaskFuture;
/// The future of a background task.
pub type BackgroundTaskFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A function that adds a component to a node's components.
type AddComponentFn = fn(NodeComponents) -> NodeComponents;

/// The optional callbacks and settings with which a service extends the gateway, in addition to its
/// operation handlers.
#[derive(Clone, Copy, Default)]
struct ServiceHooks {
    router: Option<RouterFn>,
    body_limit: Option<fn(&'static str) -> BodyLimit>,
    validate: Option<ValidateFn>,
    upkeep: Option<PeriodicTaskFn>,
    work: Option<BackgroundTaskFn>,
    frontend: Option<HttpFrontend>,
    deliver: Option<DeliverFn>,
    provider: Option<&'static Provider>,
    /// The operations that are cancelled when their client disconnects.
    abandoned: &'static [&'static str],
    /// The operations that need no signature.
    unsigned: &'static [&'static str],
}

/// A service's operation table and hooks.
pub struct Service {
    /// AWS's model of the service.
    pub model: &'static Model,
    pub(crate) access: AccessRules,
    pub(crate) tagged: TagRegistry,
    handlers: BTreeMap<&'static str, BoxedHandler>,
    /// The handlers with a streamed response.
    streams: BTreeMap<&'static str, BoxedStreamHandler>,
    hooks: ServiceHooks,
    /// The reason why Hearth does not support an operation, by operation name.
    lacking: BTreeMap<&'static str, &'static str>,
    watched: Vec<WatchedKind>,
    timers: Vec<RebuildFn>,
    /// The functions that add the service's own components to a node, each with its default value.
    parts: Vec<AddComponentFn>,
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut output = f.debug_struct("Service");
        output.field("name", &self.model.name);
        output.field("operations", &self.handlers.keys()).finish()
    }
}

/// An asynchronous function with a context and an input. The trait is implemented for all such
/// functions, and must not be implemented by hand.
pub trait Handler<'a, I> {
    /// The output; `()` for an operation without one.
    type Output: Output;
    /// The future that the function returns.
    type Future: Future<Output = Result<Self::Output, Error>> + Send + 'a;
    /// Calls the function.
    fn call(self, cx: &'a Context, input: I) -> Self::Future;
}

impl<'a, I, O, F, Fut> Handler<'a, I> for F
where
    F: FnOnce(&'a Context, I) -> Fut,
    Fut: Future<Output = Result<O, Error>> + Send + 'a,
    O: Output,
{
    type Output = O;
    type Future = Fut;
    fn call(self, cx: &'a Context, input: I) -> Fut {
        self(cx, input)
    }
}

/// The result of a handler that serializes its own output.
pub type HandlerResult = Result<SerializedOutput, Error>;

/// An asynchronous function with a context, an operation's name and the untyped input members. The
/// trait is implemented for all such functions, and must not be implemented by hand.
pub trait UntypedHandler<'a> {
    /// Calls the function.
    fn start(
        self,
        cx: &'a Context,
        operation: &'static str,
        input: InputMembers,
    ) -> HandlerFuture<'a>;
}

impl<'a, F, Fut> UntypedHandler<'a> for F
where
    F: FnOnce(&'a Context, &'static str, InputMembers) -> Fut,
    Fut: Future<Output = HandlerResult> + Send + 'a,
{
    fn start(
        self,
        cx: &'a Context,
        operation: &'static str,
        input: InputMembers,
    ) -> HandlerFuture<'a> {
        Box::pin(self(cx, operation, input))
    }
}

/// An asynchronous function that starts a streamed response. The trait is implemented for all such
/// functions, and must not be implemented by hand.
pub trait StreamHandler<'a, I> {
    /// The future that the function returns.
    type Future: Future<Output = Result<EventStreamBody, Error>> + Send + 'a;
    /// Calls the function.
    fn open(self, cx: &'a Context, input: I) -> Self::Future;
}

impl<'a, I, F, Fut> StreamHandler<'a, I> for F
where
    F: FnOnce(&'a Context, I) -> Fut,
    Fut: Future<Output = Result<EventStreamBody, Error>> + Send + 'a,
{
    type Future = Fut;
    fn open(self, cx: &'a Context, input: I) -> Fut {
        self(cx, input)
    }
}

fn serialize<O: Output>(output: Result<O, Error>) -> Result<SerializedOutput, Error> {
    SerializedOutput::from_output(&output?)
}

fn failed<'a>(error: Error) -> HandlerFuture<'a> {
    Box::pin(std::future::ready(Err(error)))
}

impl Service {
    /// Creates a service without operations.
    pub fn new(model: &'static Model, resources: ResourceArnsFn) -> Self {
        Self {
            model,
            access: AccessRules::new(resources),
            tagged: TagRegistry::default(),
            handlers: BTreeMap::new(),
            streams: BTreeMap::new(),
            hooks: ServiceHooks::default(),
            lacking: BTreeMap::new(),
            watched: Vec::new(),
            timers: Vec::new(),
            parts: Vec::new(),
        }
    }

    /// Gives each node a component for this service only, such as a cache. It starts with its
    /// default value, and [`Context::part`] returns it.
    #[must_use]
    pub fn with_component<T: Default + Send + Sync + 'static>(mut self) -> Self {
        self.parts.push(|parts| parts.with(Arc::new(T::default())));
        self
    }

    /// Adds the service's components to those of a node.
    pub fn with_parts(&self, parts: NodeComponents) -> NodeComponents {
        self.parts.iter().fold(parts, |parts, have| have(parts))
    }

    /// Sets a custom router. It must give the same results as the routing table of the API model,
    /// and exists only to be faster.
    #[must_use]
    pub fn with_router(mut self, router: RouterFn) -> Self {
        self.hooks.router = Some(router);
        self
    }

    /// Returns the route of a request, or `None` if the protocol names the operation in the body.
    pub fn route_from_head(&self, parts: &http::request::Parts) -> Option<Result<Route, Error>> {
        if let Some(router) = self.hooks.router {
            return Some(router(parts));
        }
        match self.model.for_request(parts).protocol {
            Protocol::Cbor { .. } | Protocol::Json { .. } | Protocol::RestJson => {
                Some(self.model.route(parts, &[]))
            }
            Protocol::Query { .. } | Protocol::Ec2 { .. } => None,
        }
    }

    /// Sets the function that returns the body limit of an operation, by its name.
    #[must_use]
    pub fn with_body_limits(mut self, limit: fn(&'static str) -> BodyLimit) -> Self {
        self.hooks.body_limit = Some(limit);
        self
    }

    /// Returns the body limit of an operation. Pass `None` if the request's operation has not been
    /// determined yet, to get the default limit.
    pub fn body_limit(&self, operation: Option<&'static str>) -> BodyLimit {
        match (self.hooks.body_limit, operation) {
            (Some(limit), Some(operation)) => limit(operation),
            _ => BodyLimit::DEFAULT,
        }
    }

    /// Whether the operations have their own body limits.
    pub fn has_body_limits(&self) -> bool {
        self.hooks.body_limit.is_some()
    }

    /// Sets a custom input validation function.
    #[must_use]
    pub fn with_validator(mut self, validate: ValidateFn) -> Self {
        self.hooks.validate = Some(validate);
        self
    }

    /// Records why Hearth does not support some operations. Their error responses include the
    /// reason.
    #[must_use]
    pub fn with_unsupported(mut self, reason: &'static str, operations: &[&'static str]) -> Self {
        let named = operations.iter().map(|operation| (*operation, reason));
        self.lacking.extend(named);
        self
    }

    /// Sets the task that runs every few minutes for each account. Several gateways may run it at
    /// the same time.
    #[must_use]
    pub fn with_periodic_task(mut self, upkeep: PeriodicTaskFn) -> Self {
        self.hooks.upkeep = Some(upkeep);
        self
    }

    /// Registers a type of document whose timers the gateways rebuild.
    #[must_use]
    pub fn with_timers<T: TimerSource>(mut self) -> Self {
        self.timers.push(timers::rebuild::<T>);
        self
    }

    /// Adds the timers of an account that are missing from the message log.
    ///
    /// # Errors
    /// The documents cannot be read, or the log does not accept a timer.
    pub async fn rebuild_timers(&self, cx: &Context) -> Result<(), Error> {
        let mut outcome = Ok(());
        for rebuild in &self.timers {
            outcome = outcome.and(rebuild(cx).await);
        }
        outcome
    }

    /// Sets the background task that each gateway runs for its whole lifetime.
    #[must_use]
    pub fn with_background_task(mut self, work: BackgroundTaskFn) -> Self {
        self.hooks.work = Some(work);
        self
    }

    /// Returns the background task that each gateway runs for its whole lifetime.
    pub fn work(&self) -> Option<BackgroundTaskFn> {
        self.hooks.work
    }

    /// Sets the function that attempts the service's deliveries.
    #[must_use]
    pub fn with_delivery_handler(mut self, deliver: DeliverFn) -> Self {
        self.hooks.deliver = Some(deliver);
        self
    }

    /// Returns the function that attempts the service's deliveries.
    pub fn deliver(&self) -> Option<DeliverFn> {
        self.hooks.deliver
    }

    /// Sets the service's resource types for CloudFormation.
    #[must_use]
    pub fn with_provider(mut self, provider: &'static Provider) -> Self {
        self.hooks.provider = Some(provider);
        self
    }

    /// Returns the service's resource types.
    pub fn provider(&self) -> Option<&'static Provider> {
        self.hooks.provider
    }

    /// Sets the operations that are cancelled when their client disconnects. The others run to
    /// completion.
    #[must_use]
    pub fn with_cancel_on_disconnect(mut self, operations: &'static [&'static str]) -> Self {
        self.hooks.abandoned = operations;
        self
    }

    /// Whether an operation is cancelled when its client disconnects.
    pub fn cancels_on_disconnect(&self, operation: &str) -> bool {
        self.hooks.abandoned.contains(&operation)
    }

    /// Sets the operations that need no signature, because their handlers authenticate the caller
    /// from the input. Only services with the query protocol can have them.
    #[must_use]
    pub fn with_unsigned(mut self, operations: &'static [&'static str]) -> Self {
        self.hooks.unsigned = operations;
        self
    }

    /// Whether an operation needs no signature.
    pub fn allows_unsigned(&self, operation: &str) -> bool {
        self.hooks.unsigned.contains(&operation)
    }

    /// Sets the frontend for the URLs that the service serves itself.
    #[must_use]
    pub fn with_frontend(mut self, frontend: HttpFrontend) -> Self {
        self.hooks.frontend = Some(frontend);
        self
    }

    /// Returns the frontend for the URLs that the service serves itself.
    pub fn frontend(&self) -> Option<&HttpFrontend> {
        self.hooks.frontend.as_ref()
    }

    /// Makes every gateway mirror the documents of a type.
    #[must_use]
    pub fn with_watched<T: WatchedDocument>(mut self) -> Self {
        self.watched.push(WatchedKind::of::<T>());
        self
    }

    /// Returns the kinds of documents that gateways mirror.
    pub fn watched(&self) -> impl Iterator<Item = WatchedKind> + '_ {
        self.watched.iter().copied()
    }

    /// Adds a handler. Its input type determines the operation.
    ///
    /// # Panics
    /// The model has no operation with this input.
    #[must_use]
    pub fn on<I, F>(self, handler: F) -> Self
    where
        I: Input + Send + 'static,
        F: for<'a> Handler<'a, I> + Copy + Send + Sync + 'static,
    {
        let operation = self.operation_for_input(I::SHAPE);
        self.on_operation(operation, handler)
    }

    /// Returns the operation that has this input shape.
    fn operation_for_input(&self, shape: &str) -> &'static str {
        let takes = |one: &&Operation| one.input.is_some_and(|input| input.name == shape);
        let operation = self.model.operations.iter().find(takes);
        operation
            .expect("the type is an input of the model: a test builds each service")
            .name
    }

    /// Adds a handler with a streamed response.
    #[must_use]
    pub fn on_stream<I, F>(mut self, handler: F) -> Self
    where
        I: Input + Send + 'static,
        F: for<'a> StreamHandler<'a, I> + Copy + Send + Sync + 'static,
    {
        let operation = self.operation_for_input(I::SHAPE);
        let open: BoxedStreamHandler = Box::new(move |cx, members| {
            Box::pin(async move {
                let input: I = members.into_input()?;
                handler.open(cx, input).await
            })
        });
        self.streams.insert(operation, open);
        self
    }

    /// Adds a handler for an operation that shares its input type with others.
    #[must_use]
    pub fn on_operation<I, F>(mut self, operation: &'static str, handler: F) -> Self
    where
        I: Input + Send + 'static,
        F: for<'a> Handler<'a, I> + Copy + Send + Sync + 'static,
    {
        // Keep this closure small, because it is compiled separately for each of several hundred
        // operations.
        let run: BoxedHandler = Box::new(move |cx, members| match members.into_input() {
            Ok(input) => Box::pin(handler.call(cx, input).map(serialize)),
            Err(error) => failed(error),
        });
        self.handlers.insert(operation, run);
        self
    }

    /// Adds one handler for several operations that differ only in their resource kind, such as
    /// `TagRole` and `TagUser`. The handler receives the operation's name and the untyped input
    /// members.
    #[must_use]
    pub fn on_each(
        mut self,
        operations: &[&'static str],
        handler: impl for<'a> Fn(&'a Context, &'static str, InputMembers) -> HandlerFuture<'a>
        + Copy
        + Send
        + Sync
        + 'static,
    ) -> Self {
        for &operation in operations {
            let run: BoxedHandler = Box::new(move |cx, members| handler(cx, operation, members));
            self.handlers.insert(operation, run);
        }
        self
    }

    /// Does the same as [`Self::on_each`] for an `async fn`.
    #[must_use]
    pub fn on_untyped<F>(self, operations: &[&'static str], handler: F) -> Self
    where
        F: for<'a> UntypedHandler<'a> + Copy + Send + Sync + 'static,
    {
        self.on_each(operations, move |cx, operation, members| {
            handler.start(cx, operation, members)
        })
    }

    /// Returns the names of the operations that have a handler.
    pub fn operations(&self) -> impl Iterator<Item = &'static str> + '_ {
        self.handlers.keys().chain(self.streams.keys()).copied()
    }

    /// Returns the unsupported operations for which a reason was recorded, grouped by that reason.
    pub fn reasons(&self) -> BTreeMap<&'static str, Vec<&'static str>> {
        let mut reasons: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (operation, reason) in &self.lacking {
            reasons.entry(*reason).or_default().push(*operation);
        }
        reasons
    }

    /// Runs the service's periodic task for an account, if it has one.
    ///
    /// # Errors
    /// The documents cannot be read or changed.
    pub async fn run_periodic_task(&self, cx: &Context) -> Result<(), Error> {
        match self.hooks.upkeep {
            Some(upkeep) => upkeep(cx).await,
            None => Ok(()),
        }
    }

    /// Checks the constraints of an operation's input and runs its handler.
    ///
    /// # Errors
    /// The operation's AWS errors, or `NotImplemented` for an operation without a handler.
    pub async fn call(
        &self,
        cx: &Context,
        _admission: &Admission,
        operation: &str,
        members: InputMembers,
    ) -> Result<SerializedOutput, Error> {
        let handler = self
            .model
            .operation(operation)
            .zip(self.handlers.get(operation));
        let Some((operation, run)) = handler else {
            let service = self.model.name;
            let reason = self.lacking.get(operation);
            let reason = reason.map_or_else(String::new, |reason| format!(": {reason}"));
            let text = format!("Hearth does not implement {operation} of {service} yet{reason}.");
            return Err(Error::new(codes::NOT_IMPLEMENTED, text));
        };
        self.validate(operation, &members)?;
        run(&cx.within_call(), members).await
    }

    /// Validates an input against its constraints. An input that passes has all required members.
    ///
    /// # Errors
    /// The service's error for a violated constraint.
    pub fn validate(
        &self,
        operation: &'static Operation,
        members: &InputMembers,
    ) -> Result<(), Error> {
        match self.hooks.validate {
            Some(validate) => validate(operation, members),
            None => self.model.check(operation, members),
        }
    }

    /// Does the same as [`Self::call`] for an operation with a streamed response. Returns `None` if
    /// the response is not streamed. The stream ends when its caller is revoked or suspended.
    pub async fn stream(
        &self,
        cx: &Context,
        _admission: &Admission,
        operation: &'static Operation,
        members: &InputMembers,
    ) -> Option<Result<EventStreamBody, Error>> {
        let open = self.streams.get(operation.name)?;
        if let Err(error) = self.validate(operation, members) {
            return Some(Err(error));
        }
        let (events, cx) = (open(cx, members.clone()).await, cx.clone());
        let interruption = async move { cx.interruption().await };
        Some(events.map(|events| events.take_until(interruption).boxed()))
    }
}
