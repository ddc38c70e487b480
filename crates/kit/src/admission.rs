//! The entrance that every call passes, whether it comes from a client or from a service (ADR 76).
//!
//! The platform checks that the caller's credentials are still valid and that the account is not
//! suspended. It counts the call against the account's rate and shares, as its [`WorkKind`] says.
//! The result is an [`Admission`], without which no handler runs.

use std::borrow::Cow;
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use serde_json::Value;

use crate::{Context, Error};

/// The interval at which long-running work checks that it may continue.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The kind of work that a context belongs to. It decides how the context's calls are admitted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WorkKind {
    /// Work that can make any number of calls, such as a workflow or a stack operation. Each call
    /// counts, and waits while the account is suspended or above its rate or its share.
    #[default]
    Background,
    /// A request or a delivery attempt that has been admitted as a whole. Its calls neither count
    /// again nor wait. They fail once its caller is revoked or suspended.
    Request,
    /// The cluster's own work, such as deleting an account. Its calls are always admitted.
    Maintenance,
}

/// The proof that a call may run. It holds the call's part of the account's shares until it is
/// dropped.
#[derive(derive_more::Debug)]
#[debug("Admission")]
#[must_use = "the call's share is released when this is dropped"]
pub struct Admission {
    _shares: Option<Box<dyn Send + Sync>>,
}

impl Admission {
    /// Admits a call that needs no share of its own. Only a platform may call this.
    pub fn grant() -> Self {
        Self { _shares: None }
    }

    /// Admits a call, which holds `shares` while it runs. Only a platform may call this.
    pub fn grant_with(shares: impl Send + Sync + 'static) -> Self {
        Self {
            _shares: Some(Box::new(shares)),
        }
    }
}

impl Context {
    /// Returns this context for another kind of work.
    #[must_use]
    pub fn for_work(&self, kind: WorkKind) -> Self {
        let mut cx = self.clone();
        cx.request.work = kind;
        cx
    }

    /// Returns the context for the calls that the admission of one call covers.
    pub fn within_call(&self) -> Cow<'_, Self> {
        match self.request.work {
            WorkKind::Background => Cow::Owned(self.for_work(WorkKind::Request)),
            WorkKind::Request | WorkKind::Maintenance => Cow::Borrowed(self),
        }
    }

    /// Admits a call with `bytes` of input that does not pass through the platform, such as the
    /// invocation for a batch of an event source. [`Self::call`] and the platform's other calls do
    /// this themselves.
    ///
    /// # Errors
    /// `AccessDeniedException` if the caller's credentials are revoked. A retryable error if the
    /// account is suspended, or if background work has waited too long.
    pub async fn admit(&self, bytes: usize) -> Result<Admission, Error> {
        self.platform.admit(self, bytes).await
    }

    /// Whether the account is suspended or deleted.
    pub fn is_suspended(&self) -> bool {
        !self.platform.mirror().is_account_active(self.account())
    }

    /// Checks that long-running work may take another step.
    ///
    /// # Errors
    /// `AccessDeniedException` if the caller's credentials are revoked, or `ServiceUnavailable` if
    /// the account is suspended.
    pub fn check_may_continue(&self) -> Result<(), Error> {
        self.platform.check_credentials(&self.caller)?;
        if self.is_suspended() {
            let text = format!("The account {} is suspended.", self.account());
            return Err(Error::service_unavailable(text));
        }
        Ok(())
    }

    /// Waits until [`Self::check_may_continue`] fails, and returns its error.
    pub async fn interruption(&self) -> Error {
        loop {
            self.platform.tick(CHECK_INTERVAL).await;
            if let Err(error) = self.check_may_continue() {
                return error;
            }
        }
    }

    /// Runs a long poll, which is cancelled when its caller is revoked or suspended.
    ///
    /// # Errors
    /// As for [`Self::check_may_continue`].
    pub async fn until_interrupted<T>(&self, poll: impl Future<Output = T>) -> Result<T, Error> {
        match select(pin!(poll), pin!(self.interruption())).await {
            Either::Left((output, _)) => Ok(output),
            Either::Right((error, _)) => Err(error),
        }
    }
}

/// Returns the approximate length of a value as JSON text, in bytes, without serializing it.
pub(crate) fn json_bytes(value: &Value) -> usize {
    const SCALAR_BYTES: usize = 8;
    match value {
        Value::String(text) => text.len() + 2,
        Value::Array(items) => items.iter().map(json_bytes).sum::<usize>() + 2,
        Value::Object(members) => {
            let members = members.iter();
            let sizes = members.map(|(name, value)| name.len() + 3 + json_bytes(value));
            sizes.sum::<usize>() + 2
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => SCALAR_BYTES,
    }
}
