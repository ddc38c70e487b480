//! The isolation that the operator requires for functions: the weakest allowed sandbox, and workers
//! that are reserved for accounts (docs/internals/adr/0066).

use std::cmp::Ordering;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::AccountId;
use crate::provider::Labels;

/// The name of the native sandbox driver.
pub const NATIVE: &str = "native";
/// The name of gVisor's sandbox driver, and of its pack.
pub const GVISOR: &str = "gvisor";
/// The label that reserves a worker. Its value has account ids, separated by commas.
pub const RESERVED_LABEL: &str = "reserved-for";

/// The weakest sandbox in which a function may run. A greater value is stronger.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MinimumSandbox {
    /// Any driver of the worker.
    #[default]
    Native,
    /// Only gVisor.
    Gvisor,
}

impl MinimumSandbox {
    /// Returns the name of the driver.
    pub fn name(self) -> &'static str {
        match self {
            Self::Native => NATIVE,
            Self::Gvisor => GVISOR,
        }
    }

    /// Whether every driver is allowed.
    pub fn is_native(&self) -> bool {
        *self == Self::Native
    }
}

impl FromStr for MinimumSandbox {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = [Self::Native, Self::Gvisor]
            .into_iter()
            .find(|one| one.name() == text);
        found.ok_or_else(|| format!("it must be {NATIVE} or {GVISOR}"))
    }
}

/// The operator's requirements for the functions of an account. No API of the account changes them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Isolation {
    pub sandbox: MinimumSandbox,
    /// Whether the functions run only on workers that are reserved for the account.
    pub reserved_workers: bool,
}

impl Isolation {
    /// Whether nothing is required.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the strongest of three drivers: the required one, the worker's, and the one that the
    /// function requests. `native` is the weakest and `gvisor` the strongest.
    ///
    /// # Errors
    /// The message for the function's owner, if the worker and the function name different OCI
    /// runtimes. Hearth does not know which of them is stronger.
    pub fn driver<'a>(
        self,
        worker: &'a str,
        requested: Option<&'a str>,
    ) -> Result<&'a str, String> {
        let strength = |name: &str| u8::from(name != NATIVE) + u8::from(name == GVISOR);
        let minimum = match self.sandbox {
            MinimumSandbox::Native => worker,
            MinimumSandbox::Gvisor => GVISOR,
        };
        let requested = requested.unwrap_or(minimum);
        match strength(requested).cmp(&strength(minimum)) {
            Ordering::Greater => Ok(requested),
            Ordering::Equal if requested != minimum => Err(format!(
                "it requests the sandbox {requested:?}, and the worker requires {minimum}: remove the tag hearth:sandbox"
            )),
            Ordering::Equal | Ordering::Less => Ok(minimum),
        }
    }
}

/// The account of a function, as it matters for the choice of a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacedAccount {
    pub id: AccountId,
    /// The same as [`Isolation::reserved_workers`].
    pub reserved_workers: bool,
}

/// Whether a worker with these labels may run functions of the account. A reserved worker runs none
/// of an unknown account.
pub fn accepts(labels: &Labels, account: Option<&PlacedAccount>) -> bool {
    match labels.get(RESERVED_LABEL) {
        Some(ids) => account.is_some_and(|own| ids.split(',').any(|id| id == own.id.as_str())),
        None => account.is_none_or(|own| !own.reserved_workers),
    }
}

/// Whether a worker with these labels may store and report logs, metrics and usage of the account.
/// `None` stands for all accounts. The rule does not depend on functions, which may be deleted or
/// moved before their records are uploaded.
pub fn may_store_records(labels: &Labels, account: Option<&AccountId>) -> bool {
    labels.get(RESERVED_LABEL).is_none_or(|ids| {
        account.is_some_and(|own| {
            ids.split(',').any(|id| id == own.as_str()) || *own == AccountId::platform()
        })
    })
}

/// Whether the label that reserves a worker is absent, or has only account ids.
pub fn is_valid_reservation(labels: &Labels) -> bool {
    let ids = labels.get(RESERVED_LABEL);
    ids.is_none_or(|ids| ids.split(',').all(|id| id.parse::<AccountId>().is_ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserved_worker_stores_only_records_of_its_accounts_and_the_platform() {
        let own: AccountId = "111111111111".parse().unwrap();
        let other: AccountId = "222222222222".parse().unwrap();
        let platform = AccountId::platform();
        let reserved = Labels::from([(RESERVED_LABEL.to_owned(), format!("333333333333,{own}"))]);
        for (account, expected) in [
            (Some(&own), true),
            (Some(&platform), true),
            (Some(&other), false),
            (None, false),
        ] {
            assert_eq!(may_store_records(&reserved, account), expected);
            assert!(may_store_records(&Labels::new(), account));
        }
    }

    #[test]
    fn a_request_can_only_raise_the_minimum() {
        use MinimumSandbox::{Gvisor, Native};
        for (sandbox, worker, requested, expected) in [
            (Native, NATIVE, None, Some(NATIVE)),
            (Native, NATIVE, Some("runc"), Some("runc")),
            (Native, NATIVE, Some(GVISOR), Some(GVISOR)),
            (Native, GVISOR, Some(NATIVE), Some(GVISOR)),
            (Native, GVISOR, Some("runc"), Some(GVISOR)),
            (Native, "kata", Some(NATIVE), Some("kata")),
            (Native, "kata", Some("kata"), Some("kata")),
            (Native, "kata", Some("runc"), None),
            (Gvisor, NATIVE, None, Some(GVISOR)),
            (Gvisor, NATIVE, Some(NATIVE), Some(GVISOR)),
            (Gvisor, "runc", Some("runc"), Some(GVISOR)),
            (Gvisor, NATIVE, Some(""), Some(GVISOR)),
        ] {
            let isolation = Isolation {
                sandbox,
                reserved_workers: false,
            };
            let driver = isolation.driver(worker, requested).ok();
            assert_eq!(driver, expected, "{sandbox:?} {worker} {requested:?}");
        }
    }

    #[test]
    fn a_reserved_worker_accepts_only_its_accounts() {
        let reserved = |ids: &str| Labels::from([(RESERVED_LABEL.to_owned(), ids.to_owned())]);
        let (shared, own) = (Labels::new(), reserved("111111111111,222222222222"));
        for (id, reserved_workers, expected) in [
            ("222222222222", false, [true, true]),
            ("222222222222", true, [false, true]),
            ("333333333333", false, [true, false]),
            ("333333333333", true, [false, false]),
        ] {
            let account = PlacedAccount {
                id: id.parse().unwrap(),
                reserved_workers,
            };
            let accepted = [&shared, &own].map(|labels| accepts(labels, Some(&account)));
            assert_eq!(accepted, expected, "{account:?}");
        }
        assert!(accepts(&shared, None) && !accepts(&own, None));
        assert!(is_valid_reservation(&shared) && is_valid_reservation(&own));
        for ids in ["", "blue", "111111111111, 222222222222"] {
            assert!(!is_valid_reservation(&reserved(ids)), "{ids}");
        }
    }
}
