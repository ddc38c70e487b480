//! Resolves the ways in which requests name a KMS key: by id, ARN, alias or alias ARN. An ARN may
//! name a key of another account.

use hearth_core::Arn;
use hearth_core::ids::AccountId;
use hearth_kit::{Context, Error, StoredDocument};

use crate::aliases;
use crate::documents::{Key, KeyLifecycleState};
use crate::model::codes;

/// The prefix of alias names.
pub(crate) const ALIAS: &str = "alias/";
/// The prefix of the ids of multi-Region keys.
pub(crate) const MULTI_REGION: &str = "mrk-";

/// A key that a request names.
#[derive(Clone, Debug)]
pub(crate) struct KeyRef {
    /// The context of the account that owns the key, in which the key's documents are read and
    /// changed.
    pub(crate) home: Context,
    pub(crate) id: String,
    /// The alias by which the request named the key, if it used one.
    pub(crate) alias: Option<String>,
}

pub(crate) fn not_found(text: impl Into<String>) -> Error {
    Error::new(codes::NOT_FOUND, text)
}

/// Whether a string is a key id: a UUID, or `mrk-` and 32 hexadecimal digits.
fn is_id(text: &str) -> bool {
    let is_hex = |part: &str| part.bytes().all(|byte| byte.is_ascii_hexdigit());
    if let Some(rest) = text.strip_prefix(MULTI_REGION) {
        return rest.len() == 32 && is_hex(rest);
    }
    let parts: Vec<&str> = text.split('-').collect();
    let lengths = parts.iter().map(|part| part.len());
    lengths.eq([8, 4, 4, 4, 12]) && parts.into_iter().all(is_hex)
}

/// Returns the account of a named key, and its id or alias.
fn parse<'a>(
    region: &str,
    own_account: &AccountId,
    text: &'a str,
) -> Result<(AccountId, &'a str), Error> {
    if !text.starts_with("arn:") {
        return Ok((own_account.clone(), text));
    }
    let invalid = || not_found(format!("Invalid arn {text}"));
    let arn = Arn::parse(text).filter(|arn| arn.service == "kms");
    let Arn {
        region: of,
        account,
        resource,
        ..
    } = arn.ok_or_else(invalid)?;
    if of != region {
        return Err(not_found(format!("Invalid arn {of}")));
    }
    let account = account.parse().map_err(|_| invalid())?;
    match resource.strip_prefix("key/") {
        Some(id) => Ok((account, id)),
        None if resource.starts_with(ALIAS) => Ok((account, resource)),
        None => Err(invalid()),
    }
}

impl KeyRef {
    /// Finds the key that a request names.
    ///
    /// # Errors
    /// The text names no key, or an alias that does not exist.
    pub(crate) async fn resolve(cx: &Context, text: &str) -> Result<Self, Error> {
        let (account, name) = parse(&cx.region, cx.account(), text)?;
        let home = cx.in_account(&account);
        if name.starts_with(ALIAS) {
            let id = aliases::target(cx, &home, name).await?;
            let alias = Some(name.to_owned());
            return Ok(Self { home, id, alias });
        }
        if !is_id(name) {
            return Err(not_found(format!("Invalid keyId '{name}'")));
        }
        Ok(Self::new(home, name.to_owned()))
    }

    /// Returns a reference to a key by its id.
    pub(crate) fn new(home: Context, id: String) -> Self {
        let alias = None;
        Self { home, id, alias }
    }

    /// Finds a key of the caller's own account, for operations that do not support keys of other
    /// accounts.
    pub(crate) async fn resolve_in_account(cx: &Context, text: &str) -> Result<Self, Error> {
        let address = Self::resolve(cx, text).await?;
        if address.home.account() == cx.account() {
            Ok(address)
        } else {
            Err(Error::access_denied(format!(
                "The operation is not for keys of other accounts: {text}"
            )))
        }
    }

    pub(crate) fn arn(&self) -> String {
        self.home.arn("kms", &format!("key/{}", self.id))
    }

    fn missing(&self) -> Error {
        not_found(format!("Key '{}' does not exist", self.arn()))
    }

    /// Reads the key.
    pub(crate) async fn key(&self) -> Result<StoredDocument<Key>, Error> {
        let now_ms = self.home.platform.unix_ms();
        let found = self.home.get::<Key>(&self.id).await?;
        let found = found.filter(|found| !found.value.is_deleted(now_ms));
        found.ok_or_else(|| self.missing())
    }

    /// Changes the key, if its state is `Enabled` or one of `states`. `change` runs again after a
    /// write conflict.
    pub(crate) async fn change<R: Send>(
        &self,
        states: &[KeyLifecycleState],
        mut change: impl FnMut(&mut StoredDocument<Key>) -> Result<R, Error> + Send,
    ) -> Result<R, Error> {
        let now_ms = self.home.platform.unix_ms();
        let arn = self.arn();
        let change = |found: &mut StoredDocument<Key>| {
            if found.value.is_deleted(now_ms) {
                return Err(self.missing());
            }
            found.value.check_state(&arn, now_ms, states)?;
            change(found)
        };
        let changed = self.home.update(&self.id, change).await?;
        changed.ok_or_else(|| self.missing())
    }
}

/// The status of a KMS key that another service's resource is configured to use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyStatus {
    /// The key does not exist in the cluster, and is not a key that the cluster has deleted.
    Unknown,
    /// The alias is that of an AWS managed key, which the whole account can use.
    Managed,
    /// A customer managed key of the cluster.
    Customer { arn: String, is_enabled: bool },
}

/// Looks up a key by its id, alias or ARN. This needs no permission and grants none.
///
/// # Errors
/// The documents cannot be read.
pub async fn key_status(cx: &Context, name: &str) -> Result<KeyStatus, Error> {
    if name.starts_with("alias/aws/") || name.contains(":alias/aws/") {
        return Ok(KeyStatus::Managed);
    }
    let address = match KeyRef::resolve(cx, name).await {
        Err(error) if error.code() == codes::NOT_FOUND => return Ok(KeyStatus::Unknown),
        address => address?,
    };
    let found = address.home.get::<Key>(&address.id).await?;
    Ok(
        found.map_or(KeyStatus::Unknown, |found| KeyStatus::Customer {
            arn: address.arn(),
            is_enabled: found.value.state(cx.platform.unix_ms()) == KeyLifecycleState::Enabled,
        }),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_aliases_and_arns_name_keys() {
        let own_account: AccountId = "111111111111".parse().unwrap();
        let uuid = "1234abcd-12ab-34cd-56ef-1234567890ab";
        let arn = |rest: &str| format!("arn:aws:kms:{rest}");
        for (text, found) in [
            (uuid.to_owned(), Ok(("111111111111", uuid))),
            ("alias/a".to_owned(), Ok(("111111111111", "alias/a"))),
            (
                arn(&format!("us-east-1:222222222222:key/{uuid}")),
                Ok(("222222222222", uuid)),
            ),
            (
                arn("us-east-1:222222222222:alias/a/b"),
                Ok(("222222222222", "alias/a/b")),
            ),
            (
                arn("eu-west-1:222222222222:key/a"),
                Err("Invalid arn eu-west-1"),
            ),
            (
                arn("us-east-1:2:key/a"),
                Err("Invalid arn arn:aws:kms:us-east-1:2:key/a"),
            ),
        ] {
            let parsed = parse("us-east-1", &own_account, &text);
            let parsed = parsed
                .as_ref()
                .map(|(account, name)| (account.as_str(), *name));
            assert_eq!(parsed.map_err(Error::message), found);
        }
        assert!(is_id(uuid) && is_id(&format!("mrk-{}", "0a".repeat(16))));
        for other in [
            "",
            "a",
            "mrk-1",
            &uuid[1..],
            "1234abcd-12ab-34cd-56ef-1234567890ag",
        ] {
            assert!(!is_id(other), "{other}");
        }
    }
}
