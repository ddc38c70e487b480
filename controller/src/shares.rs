//! The shares of accounts and services in the replicated state (docs/internals/adr/0043).
//!
//! The state is copied, written and sent to new controllers as a whole, so its size is limited. One
//! half is a pool for IAM and Lambda, and the other half a pool for all other services. Within a
//! pool, each consumer is limited to its share, so none can fill the pool.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use hearth_core::function::Function;
use hearth_core::ids::AccountId;
use hearth_core::name::FunctionName;
use hearth_core::share::Share;
use hearth_core::store::DocumentSizes;
use serde::Serialize;

/// The share of a pool for an account, and for a service in all accounts together.
const SHARE: Share = Share::THREE_QUARTERS;
/// The share of a pool for one service of one account.
const SERVICE_SHARE: Share = Share::HALF;
/// Each service of each account is guaranteed the pool's size divided by this number, unless the
/// pool is full.
const GUARANTEED_DIVISOR: u64 = 256;
/// The overdraft of each share is the pool's size divided by this number.
const OVERDRAFT_DIVISOR: u64 = 16;

/// The service whose size quota a document is charged to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QuotaService<'a>(&'a str);

impl<'a> QuotaService<'a> {
    pub(crate) const LAMBDA: QuotaService<'static> = QuotaService("lambda");

    /// Returns the service that is charged for a document kind, such as `ssm` for `ssm/parameter`.
    pub(crate) fn from_kind(kind: &'a str) -> Self {
        // Durable executions count as a separate service. Invocations create them, and must not use
        // up the space that Lambda needs for deployments.
        if kind.starts_with("lambda/durable") {
            return Self("lambda/durable");
        }
        // The same holds for the executions of workflows.
        if let Some(name) = kind.strip_prefix("states/")
            && !["activity", "alias", "revision", "state-machine", "version"].contains(&name)
        {
            return Self("states/executions");
        }
        Self(kind.split_once('/').map_or(kind, |(service, _)| service))
    }

    fn is_reserved(self) -> bool {
        matches!(self.0, "iam" | "lambda")
    }
}

/// The bytes that a command adds to one service of one account.
#[derive(Debug)]
pub(crate) struct StateGrowth<'a> {
    pub(crate) account: &'a AccountId,
    pub(crate) service: QuotaService<'a>,
    pub(crate) bytes: u64,
    /// Whether the command may exceed its size quota by a fixed allowance (the overdraft). Commands
    /// that deletions depend on may do so.
    pub(crate) may_overdraw: bool,
}

/// The error for a command that exceeds a size quota. Its message does not reveal the usage of
/// other accounts.
#[derive(Debug, thiserror::Error)]
#[error(
    "Storage limit exceeded: {consumer} has used its share of the cluster's metadata store. Delete \
     resources that are not needed, or ask the operator to raise [raft] state_bytes."
)]
pub(crate) struct ShareExceeded {
    consumer: String,
}

/// The bytes that accounts and services occupy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Usage<'a> {
    pub(crate) documents: &'a DocumentSizes,
    pub(crate) functions: &'a FunctionSizes,
}

/// One account's use of the state.
#[derive(Debug)]
pub(crate) struct AccountUsage {
    pub(crate) account: AccountId,
    pub(crate) bytes: u64,
    /// The use of the account's tightest share. At 100, its writes are rejected.
    pub(crate) percent: u64,
}

impl Usage<'_> {
    /// Checks that a state of at most `capacity` bytes has room for the growth.
    pub(crate) fn check(
        self,
        growth: &StateGrowth<'_>,
        capacity: u64,
    ) -> Result<(), ShareExceeded> {
        let (StateGrowth { account, .. }, QuotaService(service)) = (growth, growth.service);
        let pool = capacity / 2;
        let (in_pool, in_service) = self.sums(None, growth.service);
        let (in_account, of_account) = self.sums(Some(account), growth.service);
        let in_pool = in_pool + growth.bytes;
        let overdraft = u64::from(growth.may_overdraw) * (pool / OVERDRAFT_DIVISOR);
        let exceeded = |consumer: String| Err(ShareExceeded { consumer });
        if in_pool > pool + overdraft {
            return exceeded("the group of services that share this pool".to_owned());
        }
        if of_account + growth.bytes <= pool / GUARANTEED_DIVISOR {
            return Ok(());
        }
        // The overdraft is added to the largest possible share, not to the current one, because
        // other consumers may have shrunk the current share below the bytes already in use.
        let exceeds = |used: u64, share: Share| {
            if growth.may_overdraw {
                used + growth.bytes > share.part_of(pool) + overdraft
            } else {
                used + growth.bytes > share.limit(pool.saturating_sub(in_pool))
            }
        };
        if exceeds(of_account, SERVICE_SHARE) {
            exceeded(format!("the service {service} in account {account}"))
        } else if exceeds(in_account, SHARE) {
            exceeded(format!("account {account}"))
        } else if exceeds(in_service, SHARE) {
            exceeded(format!("the service {service}"))
        } else {
            Ok(())
        }
    }

    /// Returns how full the state is, in percent: the higher usage of the two pools (IAM and
    /// Lambda, and all other services).
    pub(crate) fn percent(self, capacity: u64) -> u64 {
        let [reserved, general] =
            [QuotaService::LAMBDA, QuotaService("")].map(|one| self.sums(None, one).0);
        reserved.max(general) * 100 / (capacity / 2).max(1)
    }

    /// Returns the usage of each account that has documents or functions.
    pub(crate) fn by_account(self, capacity: u64) -> Vec<AccountUsage> {
        let pool = capacity / 2;
        let [general_free, reserved_free] = [QuotaService(""), QuotaService::LAMBDA]
            .map(|one| pool.saturating_sub(self.sums(None, one).0));
        let accounts = self.documents.accounts();
        let accounts: BTreeSet<&AccountId> =
            accounts.chain(self.functions.accounts.keys()).collect();
        let usages = accounts.into_iter().map(|account| {
            let functions = self.functions.bytes(Some(account));
            let mut services = BTreeMap::from([("lambda", functions)]);
            for (kind, bytes) in self.documents.by_kind_in_account(account) {
                *services.entry(QuotaService::from_kind(kind).0).or_default() += bytes;
            }
            let percents = services.keys().map(|name| {
                let service = QuotaService(name);
                let free = if service.is_reserved() {
                    reserved_free
                } else {
                    general_free
                };
                let (in_account, in_service) = self.sums(Some(account), service);
                let guaranteed = in_service * 100 / (pool / GUARANTEED_DIVISOR).max(1);
                SERVICE_SHARE
                    .used_percent(in_service, free)
                    .max(SHARE.used_percent(in_account, free))
                    .min(guaranteed)
            });
            AccountUsage {
                account: account.clone(),
                percent: percents.max().unwrap_or(0),
                bytes: services.values().sum(),
            }
        });
        usages.collect()
    }

    /// Returns the bytes used by a service's whole pool, and by the service itself. They are
    /// counted for `account`, or for all accounts if it is `None`.
    fn sums(self, account: Option<&AccountId>, service: QuotaService<'_>) -> (u64, u64) {
        let (mut in_pool, mut in_service) = (0, 0);
        let mut add = |(kind, bytes): (&str, u64)| {
            let other = QuotaService::from_kind(kind);
            in_pool += u64::from(other.is_reserved() == service.is_reserved()) * bytes;
            in_service += u64::from(other.0 == service.0) * bytes;
        };
        add((QuotaService::LAMBDA.0, self.functions.bytes(account)));
        match account {
            Some(account) => self.documents.by_kind_in_account(account).for_each(add),
            None => self.documents.by_kind().for_each(add),
        }
        (in_pool, in_service)
    }
}

/// Tracks how many bytes each function, with its versions, takes in a snapshot.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct FunctionSizes {
    each: BTreeMap<(AccountId, FunctionName), u64>,
    accounts: BTreeMap<AccountId, u64>,
    all: u64,
}

impl FunctionSizes {
    pub(crate) fn of<'a>(functions: impl Iterator<Item = &'a Function>) -> Self {
        let mut sizes = Self::default();
        functions.for_each(|one| sizes.update(&one.account, &one.name, Some(one)));
        sizes
    }

    /// Records the current size of a function. `None`: it was deleted.
    pub(crate) fn update(
        &mut self,
        account: &AccountId,
        name: &FunctionName,
        function: Option<&Function>,
    ) {
        let (key, new) = (
            (account.clone(), name.clone()),
            function.map_or(0, json_bytes),
        );
        let old = match function {
            Some(_) => self.each.insert(key, new),
            None => self.each.remove(&key),
        };
        let of_account = self.accounts.entry(account.clone()).or_default();
        for sum in [&mut self.all, &mut *of_account] {
            *sum = (*sum + new).saturating_sub(old.unwrap_or(0));
        }
        if *of_account == 0 {
            self.accounts.remove(account);
        }
    }

    fn bytes(&self, account: Option<&AccountId>) -> u64 {
        account.map_or(self.all, |account| {
            self.accounts.get(account).copied().unwrap_or(0)
        })
    }
}

/// Returns the length of a value's JSON without keeping the text.
pub(crate) fn json_bytes(value: &impl Serialize) -> u64 {
    struct ByteCounter(u64);
    impl io::Write for ByteCounter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 += bytes.len() as u64;
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let mut counter = ByteCounter(0);
    serde_json::to_writer(&mut counter, value).expect("the state has no failing serializers");
    counter.0
}
