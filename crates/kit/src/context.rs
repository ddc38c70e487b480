//! One request as a handler sees it.

use std::sync::{Arc, LazyLock};

use hearth_aws_protocol::{Timestamp, codes};
use hearth_core::custom_domains;
use hearth_core::error::ErrorCode as CoreCode;
use hearth_core::ids::AccountId;
use hearth_core::names::{ClusterNames, UrlBuilder, host_name};
use hearth_core::store::{Document, DocumentQuery, Key, KeyPrefix, Page};
use serde_json::{Map, Value};
use time::OffsetDateTime;

use crate::admission::json_bytes;
use crate::documents::{DocumentType, StoredDocument, TransactionBuilder};
use crate::{
    ArnScope, CallError, Caller, Error, Permissions, Platform, ServiceCall, WatchedDocument,
    WorkKind, journal,
};

/// The maximum number of attempts to commit a transaction before the request is rejected. An
/// attempt fails if a concurrent writer changed the same documents first.
const ATTEMPTS: usize = 20;
/// The page size of [`Context::each`].
const SCANNED: usize = 200;

/// The request metadata that responses may include.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestInfo {
    pub id: String,
    /// Scheme and host by which the client reached the cluster: `http://127.0.0.1:9100`. URLs for
    /// other receivers come from [`Context::urls`].
    pub origin: String,
    /// The trace that the request belongs to, in the form of the header `X-Amzn-Trace-Id`.
    pub trace_id: String,
    /// The ARN of the resource for which a service has assumed the caller's role.
    pub on_behalf_of: Option<String>,
    /// The number of workflows on this thread's stack that wait for the request.
    pub nesting: u8,
    /// The kind of work, which decides the admission of the handler's own calls.
    pub work: WorkKind,
}

/// The context that a handler gets with each request: the caller, its permissions, and access to
/// the platform.
#[derive(Clone, Debug)]
pub struct Context {
    pub caller: Caller,
    /// The caller's permissions.
    pub permissions: Permissions,
    /// The request metadata.
    pub request: RequestInfo,
    /// The region of the cluster, as in ARNs.
    pub region: Arc<str>,
    pub platform: Arc<dyn Platform>,
    /// If set, each transaction of this request also writes a journal entry under this name, which
    /// records what it created. [`Context::undo`] reads that journal.
    pub journal: Option<Arc<str>>,
}

impl Context {
    /// Returns the account in which the request operates.
    pub fn account(&self) -> &AccountId {
        &self.caller.account
    }

    /// Whether a domain name is the cluster's own, or one that Hearth generates. No account may claim
    /// such a domain, because it would then receive other accounts' requests.
    pub fn is_cluster_domain(&self, domain: &str) -> bool {
        let mut names = self.names().clone();
        let used = [&self.request.origin, &self.platform.address()];
        names.aliases.extend(used.map(|address| host_name(address)));
        names.is_reserved(domain, &self.region)
    }

    /// Whether another account or another service has a custom domain that conflicts with `name`,
    /// which the caller wants as a document of `kind`.
    pub fn is_domain_taken(&self, kind: &str, name: &str) -> bool {
        custom_domains::is_taken(self.platform.mirror(), self.account(), kind, name)
    }

    /// Returns the generator of the URLs that responses and messages contain.
    pub fn urls(&self) -> UrlBuilder<'_> {
        self.names().urls(&self.request.origin, &self.region)
    }

    fn names(&self) -> &ClusterNames {
        static NO_DOMAIN: LazyLock<ClusterNames> = LazyLock::new(ClusterNames::default);
        let names = self.platform.parts().get::<ClusterNames>();
        names.unwrap_or(&NO_DOMAIN)
    }

    /// Returns a service-specific component of this node.
    ///
    /// # Panics
    /// If the node was built without the component. The tests would catch that, because they start
    /// every kind of node.
    pub fn part<T: Send + Sync + 'static>(&self) -> &T {
        let part = self.platform.parts().get::<T>();
        part.expect("a node is built with the parts of its services")
    }

    /// Calls an operation that a tenant names at run time, in a template, integration or schedule,
    /// with the caller's permissions. `input` and the result are JSON objects keyed by member name.
    /// All other calls use [`Self::send`].
    ///
    /// # Errors
    /// The operation fails.
    pub async fn call(
        &self,
        service: &str,
        operation: &str,
        input: Value,
    ) -> Result<Map<String, Value>, CallError> {
        self.check_identity()?;
        let admission = self.admit(json_bytes(&input)).await?;
        let input = match input {
            Value::Object(members) => members,
            _ => Map::new(),
        };
        let call = ServiceCall {
            service,
            operation,
            input,
        };
        self.platform.call(self, &admission, call).await
    }

    /// Returns the region and the account of the request.
    pub fn scope(&self) -> ArnScope<'_> {
        ArnScope {
            region: &self.region,
            account: self.account(),
        }
    }

    /// Returns the ARN of a resource of this account and region:
    /// `arn:aws:ssm:us-east-1:123456789012:parameter/a`.
    pub fn arn(&self, service: &str, resource: &str) -> String {
        self.scope().arn(service, resource)
    }

    /// Returns the time of the request as an AWS JSON timestamp.
    pub fn now(&self) -> Timestamp {
        timestamp(self.platform.unix_ms())
    }

    /// Returns a random UUID of version 4.
    pub fn uuid(&self) -> String {
        let mut bytes = [0; 16];
        self.platform.fill_random(&mut bytes);
        bytes[6] = (bytes[6] & 0x0f) | 0x40;
        bytes[8] = (bytes[8] & 0x3f) | 0x80;
        crate::uuid::from_hex(&hex::encode(bytes))
    }

    /// Returns the result of a computation that may hold its thread for a second.
    ///
    /// # Errors
    /// The computation panicked, or the node is shutting down.
    pub async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let (sender, result) = futures::channel::oneshot::channel();
        // Harmless: sending fails only if the caller no longer waits.
        let work = Box::new(move || drop(sender.send(work())));
        self.platform.compute(self.account(), work).await;
        let failed = |error| Error::internal_failure("A computation failed.").with_source(error);
        result.await.map_err(failed)
    }

    /// Returns the output of a future that runs as a task of this account. However long it holds its
    /// thread, the caller's task and the work of other accounts continue.
    ///
    /// # Errors
    /// The future panicked, or the node is shutting down.
    pub async fn run_task<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Error> {
        let (sender, result) = futures::channel::oneshot::channel();
        // Harmless: sending fails only if the caller no longer waits.
        let work = Box::pin(async move { drop(sender.send(work.await)) });
        self.platform.run_task(self.account(), work).await;
        let failed = |error| Error::internal_failure("A task failed.").with_source(error);
        result.await.map_err(failed)
    }

    /// Reads one document.
    pub async fn get<T: DocumentType>(
        &self,
        name: &str,
    ) -> Result<Option<StoredDocument<T>>, Error> {
        match self.get_untyped(T::KIND, &[name]).await?.pop() {
            Some((key, document)) => Ok(Some(StoredDocument::read(key, document)?)),
            None => Ok(None),
        }
    }

    /// Reads the named documents that exist, in the order of the names.
    pub async fn get_all<T: DocumentType>(
        &self,
        names: &[&str],
    ) -> Result<Vec<StoredDocument<T>>, Error> {
        StoredDocument::read_all(self.get_untyped(T::KIND, names).await?)
    }

    /// The part of [`Self::get_all`] that is not compiled for each type of document.
    async fn get_untyped(
        &self,
        kind: &str,
        mut names: &[&str],
    ) -> Result<Vec<(Key, Document)>, Error> {
        let mut found: Vec<(Key, Document)> = Vec::new();
        loop {
            let keys = names.iter().map(|name| Key::new(kind, *name)).collect();
            let page = self.query_documents(DocumentQuery::Get(keys)).await?;
            found.extend(page.documents);
            // A page may not hold all requested documents if they are large, so continue after the
            // last name that was read.
            let last = found.last().map(|(key, _)| key.name.as_str());
            let read = last.and_then(|last| names.iter().position(|name| *name == last));
            let Some(read) = read.filter(|_| page.more) else {
                return Ok(found);
            };
            names = &names[read + 1..];
        }
    }

    async fn query_documents(&self, query: DocumentQuery) -> Result<Page, Error> {
        let page = self.platform.documents(self.account(), query).await;
        page.map_err(unavailable)
    }

    /// Returns a watched document from this node's mirror, without IO.
    pub fn watched<T: WatchedDocument>(&self, name: &str) -> Option<Arc<T::View>> {
        self.platform.mirror().get::<T>(self.account(), name)
    }

    /// Like [`Self::watched`], but reads the store while the mirror is incomplete, as it is just
    /// after the node has started.
    pub async fn watched_or_read<T: WatchedDocument>(
        &self,
        name: &str,
    ) -> Result<Option<Arc<T::View>>, Error> {
        if self.platform.mirror().is_complete() {
            return Ok(self.watched::<T>(name));
        }
        let found = self.get::<T>(name).await?;
        Ok(found.map(|found| Arc::new(T::view(found))))
    }

    /// Reads the documents after the name `after` with names that start with `prefix`, in name
    /// order. The second value says whether there are more.
    pub async fn scan<T: DocumentType>(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<(Vec<StoredDocument<T>>, bool), Error> {
        let query = DocumentQuery::Scan {
            prefix: KeyPrefix::new(T::KIND, prefix),
            after: after.map(str::to_owned),
            limit,
        };
        let page = self.query_documents(query).await?;
        Ok((StoredDocument::read_all(page.documents)?, page.more))
    }

    /// Visits all documents with names that start with `prefix`, in name order. Reads them in
    /// pages, so that one page at a time is in memory.
    pub async fn each<T: DocumentType>(
        &self,
        prefix: &str,
        mut visit: impl FnMut(StoredDocument<T>) + Send,
    ) -> Result<(), Error> {
        let mut after: Option<String> = None;
        loop {
            let (found, more) = self.scan(prefix, after.as_deref(), SCANNED).await?;
            after = found
                .last()
                .map(|last: &StoredDocument<T>| last.name.clone());
            found.into_iter().for_each(&mut visit);
            if !more || after.is_none() {
                return Ok(());
            }
        }
    }

    /// Returns an empty transaction.
    pub fn plan(&self) -> TransactionBuilder {
        TransactionBuilder::new(self.account().clone())
    }

    /// Yields one empty transaction per attempt. Most handlers use [`transact!`](crate::transact).
    pub fn attempts(&self) -> impl Iterator<Item = TransactionBuilder> + use<> {
        let account = self.account().clone();
        (0..ATTEMPTS).map(move |_| TransactionBuilder::new(account.clone()))
    }

    /// Commits a transaction. Returns `false`, without writing anything, if a document has changed
    /// since it was read.
    ///
    /// # Errors
    /// A transaction check that was given its own error fails, or the controllers do not respond.
    pub async fn commit(&self, plan: TransactionBuilder) -> Result<bool, Error> {
        let (mut transaction, mut rejections) = plan.into_parts();
        if let Some(journal) = &self.journal {
            journal::add_journal_entry(&mut transaction, format!("{journal}/{}", self.uuid()));
        }
        let result = self.platform.transact(transaction).await;
        match result.map_err(unavailable)? {
            Ok(_) => Ok(true),
            Err(conflict) => match rejections.get_mut(conflict.check).and_then(Option::take) {
                Some(rejection) => Err(rejection),
                None => Ok(false),
            },
        }
    }
}

/// Runs a read-modify-write, and repeats it after a conflict. Evaluates to a `Result` with the value
/// of the attempt that was committed.
///
/// ```text
/// let deleted = transact!(cx, |plan| {
///     let found = cx.get::<Queue>(name).await?.ok_or_else(no_such_queue)?;
///     plan.delete(&found);
///     found
/// })?;
/// ```
///
/// The block runs in the caller's function, so `?` and `return` leave it without a write. It is not
/// a closure, because the compiler cannot prove that the future of an async closure is `Send`.
#[macro_export]
macro_rules! transact {
    ($cx:expr, |$plan:ident| $block:block) => {{
        let mut attempts = $cx.attempts();
        loop {
            let Some(mut $plan) = attempts.next() else {
                break Err($crate::too_many_writers());
            };
            let value = $block;
            match $cx.commit($plan).await {
                Ok(true) => break Ok(value),
                Ok(false) => {}
                Err(error) => break Err(error),
            }
        }
    }};
}

/// Converts a stored time to an AWS JSON timestamp.
pub fn timestamp(unix_ms: u64) -> Timestamp {
    // The fallback is never used, because the conversion fails only after the year 9999.
    Timestamp::from_unix_ms(unix_ms).unwrap_or(Timestamp(OffsetDateTime::UNIX_EPOCH))
}

/// Returns the error for a request that hit a write conflict on every attempt.
pub fn too_many_writers() -> Error {
    let text = "Other requests change the same resource. Try again.";
    Error::new(codes::THROTTLING, text)
}

/// Converts a controller error for which the service has no specific message.
pub fn unavailable(error: hearth_core::Error) -> Error {
    let code = match error.code {
        CoreCode::Unavailable => codes::SERVICE_UNAVAILABLE,
        CoreCode::LimitExceeded | CoreCode::RequestTooLarge => codes::LIMIT_EXCEEDED,
        _ => codes::INTERNAL_FAILURE,
    };
    Error::new(code, error.message.clone()).with_source(error)
}
