//! The one entrance of all calls (ADR 76): from clients, and from services on behalf of accounts.
//! Only this file grants an [`Admission`].
//!
//! | call | credentials, suspension | rate | shares |
//! |---|---|---|---|
//! | a signed request | rejected | waits a second, then rejected | taken by the HTTP stack |
//! | a call of background work | rejected; waits | waits | waits |
//! | a delivery attempt | postponed | postponed | limited by its consumer |
//! | a call within one of these | rejected | counted already | counted already |

use std::time::Duration;

use hearth_aws_protocol::{ApiError, codes};
use hearth_core::Backoff;
use hearth_core::iam::IamKey;
use hearth_core::ids::AccountId;
use hearth_kit::{Admission, Caller, Identity, LongTermKey, WorkKind};
use hearth_lambda::{ThrottleReason, throttled};
use hearth_routing::{BackgroundCall, BudgetShare, WaitTracker};

use crate::app::App;

/// The longest wait of a background call whose caller has no earlier deadline.
const WAIT_MAX: Duration = Duration::from_mins(15);
/// The pauses of a background call whose account is suspended or has used its share.
const BACKOFF: Backoff = Backoff::from_millis(50, 2_000);
/// The interval at which a call that waits for its turn notices a change of the rate.
const RATE_CHECK: Duration = Duration::from_secs(1);
/// The delay of a delivery whose account is suspended. The message log then holds it back.
const SUSPENDED_DELAY: Duration = Duration::from_secs(1);
/// Background calls leave this fraction of `max_requests` of their account's share, so that its
/// clients can still stop them.
const CLIENT_RESERVE_DIVISOR: usize = 16;

/// Pauses a background call. If it carries a queue's messages, their reader keeps them invisible.
async fn wait(duration: Duration) {
    let _waiting = WaitTracker::begin_wait();
    tokio::time::sleep(duration).await;
}

impl App {
    /// Admits a client's request, whose signature has been verified just now. Otherwise any client
    /// could use up the account's rate.
    pub(crate) async fn admit_request(
        &self,
        caller: &Caller,
        body_bytes: usize,
    ) -> Result<Admission, ApiError> {
        let Some(rate) = self.request_rate(&caller.account) else {
            return Ok(Admission::grant());
        };
        let rates = &self.admission.request_rates;
        let Some(delay) = rates.reserve(&caller.account, rate, body_bytes, self.now()) else {
            return Err(throttled(ThrottleReason::CallerRateLimitExceeded).with_retry_after(1));
        };
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        Ok(Admission::grant())
    }

    /// Admits an unsigned request for an operation whose handler authenticates the client. It has
    /// no account yet, so it counts only for its address.
    pub(crate) fn admit_unsigned() -> Admission {
        Admission::grant()
    }

    /// Admits a call that a service makes for `caller`, with `bytes` of input.
    pub(crate) async fn admit_call(
        &self,
        caller: &Caller,
        work: WorkKind,
        bytes: usize,
    ) -> Result<Admission, ApiError> {
        match work {
            WorkKind::Maintenance => Ok(Admission::grant()),
            WorkKind::Request => {
                self.check_credentials(caller)?;
                self.check_active(&caller.account)?;
                Ok(Admission::grant())
            }
            WorkKind::Background => {
                let waiting = Box::pin(self.wait_for_admission(caller, bytes));
                // Harmless: the only error is that the time has passed.
                let admitted = tokio::time::timeout(WAIT_MAX, waiting).await.ok();
                admitted.unwrap_or_else(|| {
                    self.check_active(&caller.account)?;
                    Err(ApiError::new(codes::THROTTLING, "Rate exceeded"))
                })
            }
        }
    }

    /// Admits an attempt of a delivery, or returns the time by which to postpone it. It does not
    /// wait, because all accounts share the slots for attempts.
    pub(crate) fn admit_attempt(
        &self,
        account: &AccountId,
        call: BackgroundCall,
    ) -> Result<Admission, Duration> {
        if self.options.inspection || !self.services.mirror.is_account_active(account) {
            return Err(SUSPENDED_DELAY);
        }
        if let Some(rate) = self.request_rate(account) {
            let rates = &self.admission.request_rates;
            rates.take_turn(account, rate, call, self.now())?;
        }
        Ok(Admission::grant())
    }

    /// Checks that a caller's key is not revoked, and that its user or role still exists.
    pub(crate) fn check_credentials(&self, caller: &Caller) -> Result<(), ApiError> {
        let directory = &self.iam.directory;
        let has_key = match &caller.key {
            Some(LongTermKey::Root(id)) => self.auth.is_root_key(id),
            Some(LongTermKey::User(id)) => directory.user_of(id).is_some(),
            None => true,
        };
        let exists = |key: IamKey, id: &str| {
            let found = directory.find(&caller.account, &key);
            found.is_some_and(|record| record.entity.id == id)
        };
        let has_principal = match &caller.identity {
            Identity::User { name, id, .. } => exists(IamKey::User(name.clone()), id),
            Identity::Role { name, id, .. } => exists(IamKey::Role(name.clone()), id),
            Identity::Anonymous
            | Identity::Root
            | Identity::Federated { .. }
            | Identity::Service { .. } => true,
        };
        if has_key && has_principal {
            return Ok(());
        }

        crate::services::check_started(self)?;
        let reason = if has_principal {
            "the access key with which it started this work was deleted, deactivated or replaced"
        } else {
            "it was deleted"
        };
        Err(ApiError::access_denied(format!(
            "User: {} is no longer authorized, because {reason}.",
            caller.arn()
        )))
    }

    /// Checks that an account is not suspended. The error is retryable, so that accepted work is
    /// kept for the time after the account is resumed.
    fn check_active(&self, account: &AccountId) -> Result<(), ApiError> {
        if self.services.mirror.is_account_active(account) {
            return Ok(());
        }
        let text = format!("The account {account} is suspended.");
        Err(ApiError::service_unavailable(text))
    }

    /// Returns an account's limit of requests per second, if it has one.
    fn request_rate(&self, account: &AccountId) -> Option<u32> {
        let member = (account != self.auth.root()).then(|| self.services.mirror.account(account));
        member??.request_rate
    }

    /// Waits until a background call may run. It holds no lock meanwhile, because its caller may
    /// stop polling it to make another call.
    async fn wait_for_admission(
        &self,
        caller: &Caller,
        bytes: usize,
    ) -> Result<Admission, ApiError> {
        let account = &caller.account;
        let (mut pause, mut has_turn) = (BACKOFF.first, false);
        loop {
            self.check_credentials(caller)?;
            if !self.services.mirror.is_account_active(account) {
                // Calls that wait for the account to resume must not all run at once then.
                has_turn = false;
            } else if !has_turn {
                self.wait_for_turn(account, bytes).await;
                has_turn = true;
                continue;
            } else if let Some(shares) = self.take_shares(account, bytes) {
                return Ok(Admission::grant_with(shares));
            }
            wait(pause).await;
            pause = BACKOFF.after(pause);
        }
    }

    /// Waits until a background call is within its account's rate, and counts it.
    async fn wait_for_turn(&self, account: &AccountId, bytes: usize) {
        let mut call = BackgroundCall {
            bytes,
            has_waited: false,
        };
        while let Some(rate) = self.request_rate(account) {
            let rates = &self.admission.request_rates;
            let Err(mut delay) = rates.take_turn(account, rate, call, self.now()) else {
                return;
            };
            while !delay.is_zero() && self.request_rate(account) == Some(rate) {
                wait(delay.min(RATE_CHECK)).await;
                delay = delay.saturating_sub(RATE_CHECK);
            }
            call.has_waited = true;
        }
    }

    /// Takes a request slot and the memory of the input from an account's shares. The input is in
    /// memory already, so only the slot can be missing.
    fn take_shares(&self, account: &AccountId, bytes: usize) -> Option<[BudgetShare; 2]> {
        let admission = &self.admission;
        let requests = admission.account_requests(account);
        let slot = requests.take(1)?;
        drop(requests.take(self.options.max_requests as usize / CLIENT_RESERVE_DIVISOR)?);

        let memory = admission
            .body_memory_shares
            .for_request(&admission.body_memory);
        memory.assign(account);
        Some([slot, memory.hold(bytes)])
    }
}
