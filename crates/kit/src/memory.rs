//! An in-memory platform for testing services without a cluster. It has the same transaction rules
//! as the controllers.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context as Polled, Poll, Waker};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use hearth_aws_protocol::model::{Model, Operation};
use hearth_core::Arn;
use hearth_core::error::{Error, ErrorCode, Result};
use hearth_core::iam::IamEntity;
use hearth_core::ids::{AccountId, Digest};
use hearth_core::store::{Blob, Conflict, DocumentQuery, Documents, Page, Transaction};
use http::request::Parts as Head;
use http::{Request, Response};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};

use crate::cloudformation::ResourceTypes;
use crate::consumer::{ConsumerMetrics, consume_due};
use crate::deliveries::DeliveryConsumer;
use crate::durable::EncryptedBlob;
use crate::memory_log::InMemoryMessageLog;
use crate::messages::Messages;
use crate::{
    Admission, CallError, Caller, Context, Counters, Directory, InputMembers, Invocation,
    InvocationOutput, Mirror, NewDocument, NodeComponents, Permissions, Platform, RequestInfo,
    Service, ServiceCall, Signer, Tags, TransactionBuilder, WatchedKind,
};

/// A fake function in a test: maps a payload to a response.
type FakeFunction = Box<dyn Fn(&Bytes) -> InvocationOutput + Send + Sync>;

/// A fake external server in a test.
type FakeExternalServer = Box<dyn Fn(&str, Request<Bytes>) -> Response<Bytes> + Send + Sync>;

/// The in-memory platform.
#[derive(Default, derive_more::Debug)]
#[debug("InMemoryPlatform {{ .. }}")]
pub struct InMemoryPlatform {
    state: Mutex<State>,
    functions: Mutex<BTreeMap<String, Arc<FakeFunction>>>,
    mirror: Mirror,
    parts: NodeComponents,
    services: Vec<Service>,
    resource_types: ResourceTypes,
    external: Option<FakeExternalServer>,
    /// Whether to yield to the test's other tasks before each transaction.
    gives_way: AtomicBool,
    pub(crate) log: InMemoryMessageLog,
}

#[derive(Debug, Default)]
struct State {
    documents: Documents,
    blobs: BTreeMap<Digest, Vec<u8>>,
    revision: u64,
    now_ms: u64,
    drawn: u64,
    /// The number of calls that could have failed so far.
    calls: u64,
    /// The value of `calls` at which a call fails.
    failing_call: Option<u64>,
}

impl InMemoryPlatform {
    /// Creates an empty platform at the time `now_ms`.
    pub fn new(now_ms: u64) -> Arc<Self> {
        Self::mirroring(now_ms, [])
    }

    /// Creates an empty platform with a mirror of some kinds of documents.
    pub fn mirroring(now_ms: u64, kinds: impl IntoIterator<Item = WatchedKind>) -> Arc<Self> {
        let memory = Self {
            mirror: Mirror::new(kinds),
            ..Self::default()
        };
        memory.state().now_ms = now_ms;
        Arc::new(memory)
    }

    /// Creates a platform with services that call each other. External servers return an empty 200.
    pub fn with_services(now_ms: u64, services: Vec<Service>) -> Arc<Self> {
        Self::serving(now_ms, services, |_, _| Response::default())
    }

    /// Creates a platform with services that call each other, and with external servers. One
    /// function fakes all external servers, given the service name and the request.
    pub fn serving(
        now_ms: u64,
        services: Vec<Service>,
        external: impl Fn(&str, Request<Bytes>) -> Response<Bytes> + Send + Sync + 'static,
    ) -> Arc<Self> {
        let watched: Vec<WatchedKind> = services.iter().flat_map(Service::watched).collect();
        let parts = NodeComponents::default()
            .with(Arc::new(Counters::default()))
            .with(Arc::new(ConsumerMetrics::default()));
        let memory = Self {
            mirror: Mirror::new(watched),
            parts: services
                .iter()
                .fold(parts, |parts, one| one.with_parts(parts)),
            resource_types: ResourceTypes::new(services.iter().filter_map(Service::provider)),
            services,
            external: Some(Box::new(external)),
            ..Self::default()
        };
        memory.state().now_ms = now_ms;
        Arc::new(memory)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Creates a request context for the account's owner in the region `us-east-1`.
    pub fn context(self: &Arc<Self>, account: &AccountId) -> Context {
        Context {
            caller: Caller::root(account.clone()),
            permissions: Permissions::all(),
            request: RequestInfo::default(),
            region: "us-east-1".into(),
            platform: Arc::clone(self) as Arc<dyn Platform>,
            journal: None,
        }
    }

    /// Returns a directory with some entities of an account, as seen by a gateway that is still
    /// starting.
    pub fn directory(
        account: &AccountId,
        entities: impl IntoIterator<Item = IamEntity>,
    ) -> Directory {
        let mirror = Mirror::new([WatchedKind::of::<IamEntity>()]);
        for entity in entities {
            let mut plan = TransactionBuilder::new(account.clone());
            let written = plan.write(NewDocument::new(&entity.key().document(), &entity));
            written.expect("entities have a JSON form");
            mirror.apply_local_write(&plan.into_transaction(), 1);
        }
        Directory::new(Arc::new(mirror))
    }

    /// Advances the clock.
    pub fn advance(&self, ms: u64) {
        self.state().now_ms += ms;
    }

    /// From now on, yields to the test's other tasks before each transaction, so a test can abort a
    /// task between any two transactions.
    pub fn yield_before_transactions(&self) {
        self.gives_way.store(true, Ordering::Relaxed);
    }

    /// Returns the number of calls so far that can fail in a cluster: those to the documents, the
    /// message log, functions, other services and external servers. Nested calls count too.
    pub fn calls(&self) -> u64 {
        self.state().calls
    }

    /// Makes one future call fail as unavailable, without any effect. With `n` = 0 it is the next
    /// of the [calls](Self::calls).
    pub fn fail_call(&self, n: u64) {
        let mut state = self.state();
        state.failing_call = Some(state.calls.saturating_add(n));
    }

    /// Counts a call, and fails if the test asked for it.
    pub(crate) fn begin_call(&self) -> Result<()> {
        let mut state = self.state();
        let fails = state.failing_call == Some(state.calls);
        state.calls += 1;
        if fails {
            return Err(Error::new(
                ErrorCode::Unavailable,
                "The test fails this call.",
            ));
        }
        Ok(())
    }

    /// Works like [`Self::begin_call`] for a call to a service or a server.
    fn begin_service_call(&self) -> std::result::Result<(), CallError> {
        self.begin_call()
            .map_err(|error| CallError::new("ServiceUnavailable", error.to_string(), 503))
    }

    fn call_external(
        &self,
        service: &str,
        request: Request<Bytes>,
    ) -> std::result::Result<Response<Bytes>, CallError> {
        self.begin_service_call()?;
        let missing = || CallError::new("NotConfigured", "The test has no server outside.", 501);
        let external = self.external.as_ref().ok_or_else(missing)?;
        Ok(external(service, request))
    }

    /// Runs the deliveries that are due now, and any that they cause.
    pub async fn run_deliveries(self: &Arc<Self>, account: &AccountId) {
        let platform = Arc::clone(self);
        let find = move |name: &str| {
            let service = platform
                .services
                .iter()
                .find(|one| one.model.client == name);
            service.and_then(Service::deliver)
        };
        consume_due(&self.context(account), DeliveryConsumer(Box::new(find))).await;
    }

    /// Adds a function to the account.
    pub fn function(
        &self,
        arn: &str,
        function: impl Fn(&Bytes) -> InvocationOutput + Send + Sync + 'static,
    ) {
        let mut functions = self.functions.lock();
        functions.insert(arn.to_owned(), Arc::new(Box::new(function)));
    }
}

#[async_trait]
impl Platform for InMemoryPlatform {
    async fn transact(&self, transaction: Transaction) -> Result<Result<u64, Conflict>> {
        if self.gives_way.load(Ordering::Relaxed) {
            yield_now().await;
        }
        self.begin_call()?;
        let mut state = self.state();
        state.revision += 1;
        let revision = state.revision;
        let result = state.documents.transact(revision, &transaction);
        if result.is_ok() {
            self.mirror.apply_local_write(&transaction, revision);
        }
        Ok(result.map(|()| revision))
    }

    async fn documents(&self, account: &AccountId, query: DocumentQuery) -> Result<Page> {
        self.begin_call()?;
        Ok(self.state().documents.query(account, &query))
    }

    async fn write_blob(&self, _: &AccountId, content: Vec<u8>) -> Result<EncryptedBlob> {
        self.begin_call()?;
        let blob = Blob {
            digest: Digest(Sha256::digest(&content).into()),
            size_bytes: content.len() as u64,
        };
        self.state().blobs.insert(blob.digest, content);
        let key = String::new();
        Ok(EncryptedBlob { blob, key })
    }

    async fn read_blob(&self, encrypted: &EncryptedBlob) -> Result<Vec<u8>> {
        self.begin_call()?;
        let content = self.state().blobs.get(&encrypted.blob.digest).cloned();
        content.ok_or_else(|| Error::new(ErrorCode::NotFound, "There is no such blob."))
    }

    fn mirror(&self) -> &Mirror {
        &self.mirror
    }

    fn parts(&self) -> &NodeComponents {
        &self.parts
    }

    fn messages(&self) -> &dyn Messages {
        self
    }

    /// Every caller may do everything.
    fn permissions(&self, _: &Caller) -> Permissions {
        Permissions::all()
    }

    async fn authorize_external(
        &self,
        cx: &Context,
        action: &str,
        arn: &str,
    ) -> std::result::Result<(), crate::Error> {
        cx.permissions.check(action, arn)
    }

    /// Every role trusts every service, and may do everything.
    fn assume_role(
        &self,
        account: &AccountId,
        role: &str,
        _: &str,
        _: &str,
    ) -> Option<(Caller, Permissions)> {
        self.identity(account, role)
    }

    async fn tags(
        &self,
        owner: &Context,
        arn: Arn<'_>,
    ) -> std::result::Result<Option<Tags>, crate::Error> {
        for service in &self.services {
            if let Some(tags) = service.tags(owner, arn).await? {
                return Ok(Some(tags));
            }
        }
        Ok(None)
    }

    async fn admit(&self, _: &Context, _: usize) -> std::result::Result<Admission, crate::Error> {
        Ok(Admission::grant())
    }

    fn admit_attempt(
        &self,
        _: &AccountId,
        _: usize,
        _: bool,
    ) -> std::result::Result<Admission, Duration> {
        Ok(Admission::grant())
    }

    fn check_credentials(&self, _: &Caller) -> std::result::Result<(), crate::Error> {
        Ok(())
    }

    async fn invoke(&self, invocation: Invocation<'_>, payload: Bytes) -> Result<InvocationOutput> {
        self.begin_call()?;
        let function_arn = invocation.function_arn;
        let functions = self.functions.lock();
        let function = functions.get(function_arn).cloned();
        drop(functions);
        let function = function.ok_or_else(|| {
            Error::new(
                ErrorCode::NotFound,
                format!("Function not found: {function_arn}"),
            )
        })?;
        Ok(function(&payload))
    }

    async fn call(
        &self,
        cx: &Context,
        admission: &Admission,
        call: ServiceCall<'_>,
    ) -> std::result::Result<Map<String, Value>, CallError> {
        self.begin_service_call()?;
        let called = self
            .services
            .iter()
            .filter(|one| one.model.client == call.service);
        let named = self
            .services
            .iter()
            .filter(|one| one.model.name == call.service);
        let Some(service) = called.chain(named).next() else {
            let text = format!("The test has no service {}.", call.service);
            return Err(CallError::new("NotImplemented", text, 501));
        };
        let members = match service.model.operation(call.operation) {
            Some(operation) => InputMembers::from_internal_call(operation, call.input),
            None => InputMembers::from(call.input),
        };
        let response = service.call(cx, admission, call.operation, members);
        Ok(response.await?.members()?)
    }

    fn operation(&self, service: &str, operation: &str) -> Option<&'static Operation> {
        let called = self
            .services
            .iter()
            .filter(|one| one.model.client == service);
        let named = self.services.iter().filter(|one| one.model.name == service);
        let mut all = called.chain(named);
        all.find_map(|one| one.model.operation(operation))
    }

    fn services(&self) -> Vec<&Service> {
        self.services.iter().collect()
    }

    fn model(&self, service: &str) -> Option<&'static Model> {
        let mut models = self.services.iter().map(|one| one.model);
        models.find(|model| model.name == service)
    }

    fn resource_types(&self) -> &ResourceTypes {
        &self.resource_types
    }

    /// Every identity may do everything.
    fn identity(&self, account: &AccountId, _: &str) -> Option<(Caller, Permissions)> {
        Some((Caller::root(account.clone()), Permissions::all()))
    }

    async fn send(
        &self,
        cx: &Context,
        service: &str,
        request: Request<Bytes>,
    ) -> std::result::Result<Response<Bytes>, CallError> {
        cx.check_identity()?;
        self.call_external(service, request)
    }

    /// Web requests go to the test's fake external server, under the service name `web`.
    async fn fetch(
        &self,
        _: &Context,
        request: Request<Bytes>,
    ) -> std::result::Result<Response<Bytes>, CallError> {
        self.call_external("web", request)
    }

    fn address(&self) -> String {
        "this-gateway:9100".to_owned()
    }

    /// Requests to other gateways go to the test's fake external server, under the service name
    /// `gateway`.
    async fn relay(
        &self,
        _: &Context,
        _: &str,
        request: Request<Bytes>,
    ) -> std::result::Result<Response<Bytes>, CallError> {
        self.call_external("gateway", request)
    }

    /// Treats every request as signed by the account's owner.
    fn signer(&self, _: &str, _: &Head, _: &Bytes) -> std::result::Result<Signer, crate::Error> {
        let account = "123456789012".parse().expect("12 digits are an account");
        Ok(Signer {
            caller: Caller::root(account),
            permissions: Permissions::all(),
            access_key_id: "AKIDEXAMPLE".to_owned(),
        })
    }

    /// Advances the clock immediately, and yields to the test's other tasks.
    async fn wait(&self, time: Duration) {
        self.advance(u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        yield_now().await;
    }

    fn unix_ms(&self) -> u64 {
        self.state().now_ms
    }

    /// Fills the buffer with deterministic pseudo-random bytes: they differ between calls, but
    /// repeat in each test run.
    fn fill_random(&self, buffer: &mut [u8]) {
        let mut state = self.state();
        for chunk in buffer.chunks_mut(8) {
            // This is the SplitMix64 pseudo-random generator.
            state.drawn = state.drawn.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mut mixed = state.drawn;
            mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            let bytes = (mixed ^ (mixed >> 31)).to_le_bytes();
            chunk.copy_from_slice(&bytes[..chunk.len()]);
        }
    }
}

/// Yields to the test's other tasks.
async fn yield_now() {
    let mut has_waited = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Runs a handler on [`InMemoryPlatform`] to completion.
///
/// # Panics
/// The future waits for something, which the in-memory platform never does.
pub fn run<T>(handler: impl Future<Output = T>) -> T {
    match pin!(handler).poll(&mut Polled::from_waker(Waker::noop())) {
        Poll::Ready(done) => done,
        Poll::Pending => panic!("the platform in memory never waits"),
    }
}
