//! The limits of accounts, and the arithmetic of reservations. The cluster has default limits, and
//! an account's record may have another concurrency limit.

use hearth_core::account::AccountRecord;
use hearth_core::control::AccountSummary;
use hearth_core::error::{Error, ErrorCode, UNTYPED};
use hearth_core::ids::AccountId;
use hearth_core::isolation::{Isolation, MinimumSandbox};
use hearth_core::limits;
use hearth_core::store::{DocumentType as _, Transaction};
use serde::{Deserialize, Serialize};

use super::State;
use super::reply::Effect;

/// The limits of an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountLimits {
    /// Maximum number of concurrent executions.
    pub concurrency: u32,
    /// Maximum total size of code, in bytes.
    pub code_storage_bytes: u64,
    /// The weakest sandbox of the cluster. An account's record may require a stronger one.
    #[serde(default, skip_serializing_if = "MinimumSandbox::is_native")]
    pub sandbox: MinimumSandbox,
}

impl Default for AccountLimits {
    fn default() -> Self {
        Self {
            concurrency: limits::ACCOUNT_CONCURRENCY_DEFAULT,
            code_storage_bytes: limits::CODE_STORAGE_DEFAULT_BYTES,
            sandbox: MinimumSandbox::Native,
        }
    }
}

impl AccountLimits {
    /// Returns the concurrency that is left for functions without a reservation. `reserved` is the
    /// total concurrency that the account has set aside for individual functions.
    pub fn unreserved(&self, reserved: u64) -> u32 {
        let left = u64::from(self.concurrency).saturating_sub(reserved);
        u32::try_from(left).expect("at most the limit, which is a u32")
    }

    /// Checks that an account may change its total reserved and provisioned concurrency from
    /// `before` to `after`. `what` is the name of the request parameter, for the error message.
    pub(super) fn check_set_aside(&self, what: &str, before: u64, after: u64) -> Result<(), Error> {
        // A decrease is always allowed, so that an account whose limit was lowered below its
        // reservations can still reduce them.
        if after > before && self.unreserved(after) < limits::UNRESERVED_MIN {
            let text = format!(
                "Specified {what} for function decreases account's UnreservedConcurrentExecution below its minimum value of [{}].",
                limits::UNRESERVED_MIN
            );
            return Err(Error::invalid(text).with_reason(UNTYPED));
        }
        Ok(())
    }

    /// Checks that an account's code storage may change from `before` to `after` bytes.
    pub(super) fn check_code(&self, before: u64, after: u64) -> Result<(), Error> {
        if after > before && after > self.code_storage_bytes {
            return Err(Error::new(
                ErrorCode::CodeStorageExceeded,
                "Code storage limit exceeded.",
            ));
        }
        Ok(())
    }
}

/// Whether a transaction writes the record of its account.
pub(crate) fn changes_record(transaction: &Transaction) -> bool {
    let mut writes = transaction.writes.iter();
    writes.any(|write| write.key.kind == AccountRecord::KIND)
}

impl State {
    /// Returns the limits of an account.
    pub(super) fn limits_of(&self, account: &AccountId) -> AccountLimits {
        let own = match AccountRecord::read(&self.documents, account) {
            Ok(record) => record.and_then(|record| record.concurrency),
            // Harmless: this is the strictest limit, and the account's requests report the error.
            Err(_) => Some(0),
        };
        AccountLimits {
            concurrency: own.unwrap_or(self.limits.concurrency),
            ..self.limits
        }
    }

    /// Returns the operator's requirements for the functions of an account.
    pub(super) fn isolation_of(&self, account: &AccountId) -> Isolation {
        let own = match AccountRecord::read(&self.documents, account) {
            Ok(record) => record.map(|record| record.isolation).unwrap_or_default(),
            // Harmless: this is the strictest isolation, and the account's requests report the error.
            Err(_) => Isolation {
                sandbox: MinimumSandbox::Gvisor,
                reserved_workers: true,
            },
        };
        Isolation {
            sandbox: own.sandbox.max(self.limits.sandbox),
            ..own
        }
    }

    /// Copies an account's isolation into its functions, so that no node has a function without it.
    pub(super) fn isolate_functions(&mut self, index: u64, account: &AccountId) -> Vec<Effect> {
        let isolation = self.isolation_of(account);
        let names: Vec<_> = self
            .functions
            .in_account(account)
            .filter(|function| function.isolation != isolation)
            .map(|function| function.name.clone())
            .collect();
        for name in &names {
            self.functions.edit(account, name, |function| {
                function.isolation = isolation;
                function.changed = index;
            });
        }
        let effect = |name| Effect::Function(account.clone(), name);
        names.into_iter().map(effect).collect()
    }

    /// Returns the limits and the usage of an account.
    pub fn account(&self, account: &AccountId) -> AccountSummary {
        let limits = self.limits_of(account);
        AccountSummary {
            concurrency_limit: limits.concurrency,
            unreserved: limits.unreserved(self.functions.set_aside(account)),
            code_storage_limit_bytes: self.limits.code_storage_bytes,
            code_bytes: self.code_bytes(account),
            functions: self.functions.in_account(account).map(|_| 1).sum(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::command::Command;
    use crate::state::tests::{account, configured, create, function, name};

    #[test]
    fn the_clusters_minimum_reaches_existing_and_new_functions() {
        let mut state = configured();
        assert!(
            function(state.apply(2, &create("old")))
                .isolation
                .is_default()
        );
        let raise = Command::Configure {
            region: "us-east-1".into(),
            concurrency_limit: 1_000,
            code_storage_bytes: 1_000,
            sandbox: MinimumSandbox::Gvisor,
        };
        let effects = state.apply(3, &raise).1;
        assert_eq!(effects, [Effect::Function(account(), name("old"))]);
        let new = function(state.apply(4, &create("new")));
        let old = state.functions.function(&account(), &name("old")).unwrap();
        assert_eq!(new.isolation.sandbox, MinimumSandbox::Gvisor);
        assert_eq!((old.isolation, old.changed), (new.isolation, 3));
    }

    #[test]
    fn a_hundred_executions_stay_unreserved() {
        let limits = AccountLimits::default();
        for (before, after, fits) in [
            (0, 900, true),
            (0, 901, false),
            (900, 900, true),
            (900, 899, true),
            (950, 940, true),
            (950, 960, false),
            (0, u64::from(u32::MAX) * 2, false),
        ] {
            assert_eq!(
                limits.check_set_aside("X", before, after).is_ok(),
                fits,
                "{before} -> {after}"
            );
        }
    }

    #[test]
    fn code_may_fill_the_storage_exactly() {
        let limits = AccountLimits {
            concurrency: 1,
            code_storage_bytes: 10,
            ..AccountLimits::default()
        };
        assert!(limits.check_code(0, 10).is_ok());
        assert!(limits.check_code(0, 11).is_err());
        assert!(limits.check_code(20, 15).is_ok());
    }

    #[test]
    fn an_unreadable_record_gives_the_strictest_limits() {
        use hearth_core::store::{DocumentContent, DocumentWrite, JsonBody, Key};

        let account: AccountId = "111122223333".parse().unwrap();
        let content = DocumentContent {
            schema: AccountRecord::SCHEMA,
            tags: Default::default(),
            body: JsonBody::from_value(&"secret").unwrap(),
            secret: None,
            blobs: Vec::new(),
        };
        let transaction = Transaction {
            account: account.clone(),
            checks: Vec::new(),
            writes: vec![DocumentWrite {
                key: Key::new(AccountRecord::KIND, AccountRecord::NAME),
                content: Some(content),
            }],
        };
        let mut state = State::default();
        assert_eq!(AccountRecord::read(&state.documents, &account), Ok(None));
        let (reply, _) = state.apply(1, &Command::Transact { transaction });
        assert!(matches!(
            reply,
            crate::state::reply::Reply::Transacted(Ok(_))
        ));
        let error = AccountRecord::read(&state.documents, &account).unwrap_err();
        assert!(!error.to_string().contains("secret"), "{error}");
        assert_eq!(state.limits_of(&account).concurrency, 0);
        let isolation = state.isolation_of(&account);
        assert!(isolation.reserved_workers && isolation.sandbox == MinimumSandbox::Gvisor);
    }
}
