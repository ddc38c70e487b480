//! The users of a pool: their documents, and the names by which they sign in.

use std::collections::{BTreeMap, BTreeSet};

use hearth_kit::{Error, NewDocument, StoredDocument, TransactionBuilder, timestamp, transact};

use crate::attributes;
use crate::documents::{
    FailedAttempts, RevokedSessions, SignInAlias, User, UserSecrets, UserState, list_contains,
    read_setting,
};
use crate::model::{UserType, UsernameConfigurationType, codes};
use crate::pool_context::{PoolContext, invalid};

/// The maximum number of users per pool. The limit is Hearth's own.
const USERS_MAX: u32 = 50_000;
/// The maximum size of a user's attributes, in bytes. The limit is Hearth's own.
const ATTRIBUTES_MAX: usize = 16 << 10;
/// The attributes by which users can sign in.
const LOGINS: [&str; 3] = ["email", "phone_number", "preferred_username"];

/// Returns the error for a user that does not exist.
pub(crate) fn no_user() -> Error {
    Error::new(codes::USER_NOT_FOUND, "User does not exist.")
}

fn taken(text: &str) -> Error {
    Error::new(codes::USERNAME_EXISTS, text)
}

fn addresses(user: &User) -> [String; 2] {
    ["email", "phone_number"].map(|name| user.attribute(name).to_owned())
}

/// Rejects a user whose attributes are too large. The limit is needed because many pools let
/// anybody register.
fn check_size(user: &User) -> Result<(), Error> {
    let attributes = user.attributes.iter();
    let bytes: usize = attributes
        .map(|(name, value)| name.len() + value.len())
        .sum();
    if bytes <= ATTRIBUTES_MAX {
        Ok(())
    } else {
        Err(invalid("The attributes of the user are too long."))
    }
}

/// Whether a change may take an alias from another user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AliasClaimMode {
    /// The change is rejected if another user already has the alias.
    Free,
    /// If another user already has the alias, it is transferred to the user being changed.
    Forced,
}

impl AliasClaimMode {
    /// Returns the mode for the `ForceAliasCreation` flag of a request.
    pub(crate) fn from_force_flag(is_forced: Option<bool>) -> Self {
        match is_forced {
            Some(true) => Self::Forced,
            _ => Self::Free,
        }
    }
}

impl PoolContext {
    /// Normalizes a name for comparison in this pool.
    fn folded(&self, name: &str) -> String {
        let names: UsernameConfigurationType =
            read_setting(self.settings(), "UsernameConfiguration");
        if names.case_sensitive {
            name.to_owned()
        } else {
            name.to_lowercase()
        }
    }

    /// Returns the name of a user's document.
    pub(crate) fn document(&self, username: &str) -> String {
        self.name(&self.folded(username))
    }

    fn alias(&self, attribute: &str, value: &str) -> String {
        self.name(&format!("{attribute}/{}", self.folded(value)))
    }

    /// Finds a user by the username, or by an attribute with which users sign in.
    pub(crate) async fn find(&self, login: &str) -> Result<Option<StoredDocument<User>>, Error> {
        if let Some(found) = self.cx.get::<User>(&self.document(login)).await? {
            return Ok(Some(found));
        }
        let aliases = LOGINS.map(|attribute| self.alias(attribute, login));
        let aliases = [&*aliases[0], &*aliases[1], &*aliases[2]];
        let found = self.cx.get_all::<SignInAlias>(&aliases).await?;
        match found.first() {
            Some(alias) => self.cx.get::<User>(&alias.value.user).await,
            None => Ok(None),
        }
    }

    /// Returns a user that must exist.
    pub(crate) async fn user(&self, login: &str) -> Result<StoredDocument<User>, Error> {
        let found = self.find(login).await?;
        found.ok_or_else(no_user)
    }

    /// Returns the names of the alias documents that a user has. "Users can sign in with an alias
    /// once the attribute is verified". Attributes that are used instead of usernames are valid
    /// immediately.
    fn aliases(&self, user: &User) -> BTreeSet<String> {
        let is_login = |name: &&str| {
            let is_verified = *name == "preferred_username" || user.is_verified(name);
            let is_alias = list_contains(self.settings(), "AliasAttributes", name) && is_verified;
            let is_name = list_contains(self.settings(), "UsernameAttributes", name);
            !user.attribute(name).is_empty() && (is_alias || is_name)
        };
        let logins = LOGINS.into_iter().filter(is_login);
        logins
            .map(|name| self.alias(name, user.attribute(name)))
            .collect()
    }

    /// Adds the changes of a user's aliases to a transaction.
    async fn claim(
        &self,
        plan: &mut TransactionBuilder,
        before: &BTreeSet<String>,
        user: &User,
        claiming: AliasClaimMode,
    ) -> Result<(), Error> {
        let mut requested = self.aliases(user);
        if *before == requested {
            return Ok(());
        }
        let own = self.document(&user.username);
        let names: Vec<&str> = before.union(&requested).map(String::as_str).collect();
        let found = self.cx.get_all::<SignInAlias>(&names).await?;
        for mut alias in found {
            // An alias that another user has taken over is not claimed back by later changes.
            let is_selected = requested.remove(&alias.name);
            let is_own = alias.value.user == own;
            if is_own && !is_selected {
                plan.delete(&alias);
            } else if !is_own && is_selected && !before.contains(&alias.name) {
                let attribute = alias.name.split('/').nth(1).unwrap_or_default();
                let text = format!("An account with the given {attribute} already exists.");
                if list_contains(self.settings(), "UsernameAttributes", attribute) {
                    return Err(taken(&text));
                }
                if claiming == AliasClaimMode::Free {
                    return Err(Error::new(codes::ALIAS_EXISTS, text));
                }
                alias.value.user.clone_from(&own);
                plan.replace(&alias)?;
            }
        }
        for name in &requested {
            plan.create(NewDocument::new(name, &SignInAlias { user: own.clone() }))?;
        }
        Ok(())
    }

    /// Adds a user to the pool.
    pub(crate) async fn insert(
        &self,
        user: &User,
        secrets: &UserSecrets,
        claiming: AliasClaimMode,
    ) -> Result<(), Error> {
        check_size(user)?;
        let name = self.document(&user.username);
        let secret = secrets.text()?;
        transact!(self.cx, |plan| {
            if self.cx.get::<User>(&name).await?.is_some() {
                return Err(taken("User already exists"));
            }
            plan.unchanged(&self.pool);
            let text = format!("A user pool has at most {USERS_MAX} users.");
            let full = Error::new(codes::LIMIT_EXCEEDED, text);
            plan.require_fewer_than::<User>(&self.name(""), USERS_MAX, full);
            self.claim(&mut plan, &BTreeSet::new(), user, claiming)
                .await?;
            plan.create(NewDocument::new(&name, user).with_secret(&secret))?;
        })
    }

    /// Updates a user, and updates the user's sign-in aliases to match the new attributes. `change`
    /// runs again after a write conflict.
    pub(crate) async fn change<R>(
        &self,
        name: &str,
        claiming: AliasClaimMode,
        mut change: impl FnMut(&mut User, &mut UserSecrets) -> Result<R, Error> + Send,
    ) -> Result<R, Error> {
        transact!(self.cx, |plan| {
            let found = self.cx.get::<User>(name).await?;
            let mut found = found.ok_or_else(no_user)?;
            let before = self.aliases(&found.value);
            let mut secrets = UserSecrets::from_document(&found)?;
            let known = addresses(&found.value);
            let result = change(&mut found.value, &mut secrets)?;
            // Discard pending codes if the e-mail address or phone number changed, because a code
            // may verify only the address that it was sent to.
            if addresses(&found.value) != known {
                secrets.codes.clear();
            }
            check_size(&found.value)?;
            found.secret = Some(secrets.text()?);
            found.value.modified_ms = self.now_ms();
            self.claim(&mut plan, &before, &found.value, claiming)
                .await?;
            plan.replace(&found)?;
            result
        })
    }

    /// Deletes a user with its aliases.
    pub(crate) async fn remove(&self, name: &str) -> Result<(), Error> {
        transact!(self.cx, |plan| {
            let found = self.cx.get::<User>(name).await?;
            let found = found.ok_or_else(no_user)?;
            let own = self.aliases(&found.value);
            let own: Vec<&str> = own.iter().map(String::as_str).collect();
            let aliases = self.cx.get_all::<SignInAlias>(&own).await?;
            for alias in aliases {
                if alias.value.user == name {
                    plan.delete(&alias);
                }
            }
            plan.delete(&found);
        })
    }

    /// Builds a user that is not stored yet. In a pool with e-mail addresses or telephone numbers
    /// as usernames, the username is the user's id.
    pub(crate) fn new_user(
        &self,
        login: &str,
        mut attributes: BTreeMap<String, String>,
        status: UserState,
    ) -> User {
        let sub = self.cx.uuid();
        let names: Vec<String> = read_setting(self.settings(), "UsernameAttributes");
        let username = if names.is_empty() {
            login.to_owned()
        } else {
            let is_phone = login.starts_with('+') || !names.iter().any(|name| name == "email");
            let attribute = if is_phone { "phone_number" } else { "email" };
            attributes.insert(attribute.to_owned(), login.to_owned());
            sub.clone()
        };
        attributes.insert("sub".to_owned(), sub);
        attributes.retain(|_, value| !value.is_empty());
        let now_ms = self.now_ms();
        User {
            username,
            created_ms: now_ms,
            modified_ms: now_ms,
            status,
            is_disabled: false,
            attributes,
            groups: BTreeMap::new(),
            has_mfa: false,
            ended: RevokedSessions::default(),
            failures: FailedAttempts::default(),
        }
    }
}

/// Returns a user in the list format.
pub(crate) fn to_user_type(user: &User) -> UserType {
    UserType {
        username: Some(user.username.clone()),
        attributes: Some(attributes::to_attribute_list(&user.attributes)),
        user_create_date: Some(timestamp(user.created_ms)),
        user_last_modified_date: Some(timestamp(user.modified_ms)),
        enabled: Some(!user.is_disabled),
        user_status: Some(user.status.name().to_owned()),
        mfa_options: None,
    }
}
