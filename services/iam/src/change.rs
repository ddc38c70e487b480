//! Changes that affect a single IAM entity. `entities` has the rules that involve other entities.

use std::collections::{BTreeMap, BTreeSet};

use hearth_core::error::{Error, ErrorCode, Result};
use hearth_core::iam::{
    AccessKey, IamEntity, IamKey, IamKind, IdentityPermissions, PolicyVersion, id_prefix, unique_id,
};
use hearth_core::ids::UnixMs;
use hearth_core::limits::{
    IAM_ATTACHED_MAX, IAM_GROUPS_PER_USER_MAX, IAM_INLINE_GROUP_MAX_CHARS,
    IAM_INLINE_ROLE_MAX_CHARS, IAM_INLINE_USER_MAX_CHARS, IAM_KEYS_PER_USER_MAX,
    IAM_POLICY_MAX_CHARS, IAM_POLICY_VERSIONS_MAX, IAM_TRUST_MAX_CHARS, TAGS_MAX,
};

use crate::linked_roles;

/// A change to one IAM entity: a role, user, group or managed policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum IamChange {
    /// Creates an entity.
    Create {
        /// Kind and name of the entity. The name must be unused.
        key: IamKey,
        /// The IAM path of the entity, such as `/`.
        path: String,
        description: String,
        tags: BTreeMap<String, String>,
        /// The trust policy of a role, or the first version of a policy.
        document: Option<String>,
        /// Maximum session duration of a role, in seconds.
        max_session_s: u32,
        /// ARN of the permissions boundary of a role or user, which limits its permissions.
        boundary: Option<String>,
    },
    /// Updates the role settings that are present in the request.
    UpdateRole {
        /// Name of the role.
        name: String,
        /// The new description. `None`: it is unchanged.
        description: Option<String>,
        /// Maximum session duration, in seconds.
        max_session_s: Option<u32>,
    },
    /// Sets the trust policy of a role.
    SetTrust {
        /// Name of the role.
        name: String,
        /// The new trust policy, as JSON.
        document: String,
    },
    /// Sets an inline policy of an identity.
    PutInline {
        /// The role, user or group that gets the policy.
        key: IamKey,
        /// Name of the policy.
        policy: String,
        /// The policy document, as JSON.
        document: String,
    },
    /// Deletes an inline policy.
    DeleteInline {
        /// The role, user or group that has the policy.
        key: IamKey,
        /// Name of the policy.
        policy: String,
    },
    /// Attaches a managed policy to an identity. Attaching it again has no effect.
    Attach {
        /// The role, user or group to attach the policy to.
        key: IamKey,
        /// ARN of the policy.
        arn: String,
    },
    /// Detaches a managed policy from an identity.
    Detach {
        /// The role, user or group to detach the policy from.
        key: IamKey,
        /// ARN of the policy.
        arn: String,
    },
    /// Sets the permissions boundary, or removes it.
    SetBoundary {
        /// The role or user.
        key: IamKey,
        /// ARN of the policy. `None`: the boundary is removed.
        arn: Option<String>,
    },
    Tag {
        /// The entity whose tags change.
        key: IamKey,
        /// Tags to set.
        set: BTreeMap<String, String>,
        /// The keys of the tags to remove. They are removed before the tags in `set` are applied.
        remove: Vec<String>,
    },
    /// Adds a user to a group. Adding a member again has no effect.
    Join {
        /// The name of the user.
        user: String,
        /// The name of the group.
        group: String,
    },
    /// Removes a user from a group.
    Leave {
        /// The name of the user.
        user: String,
        /// The name of the group.
        group: String,
    },
    /// Creates an access key for a user.
    CreateKey {
        /// The name of the user who gets the access key.
        user: String,
        /// Id of the key.
        id: String,
        /// Secret of the key, encrypted.
        sealed: String,
    },
    /// Activates or deactivates an access key.
    SetKey {
        /// The name of the user who owns the access key.
        user: String,
        /// Id of the key.
        id: String,
        /// Whether the key may be used.
        is_active: bool,
    },
    /// Deletes an access key.
    DeleteKey {
        /// The name of the user who owns the access key.
        user: String,
        /// Id of the key.
        id: String,
    },
    /// Adds a version of a policy.
    CreateVersion {
        /// The name of the managed policy.
        name: String,
        /// The policy document of the new version, as JSON.
        document: String,
        /// Whether the version becomes the default version.
        is_default: bool,
    },
    /// Chooses the default version of a policy.
    SetDefault {
        /// The name of the managed policy.
        name: String,
        /// The number of the version that becomes the default.
        version: u32,
    },
    /// Deletes a version of a policy.
    DeleteVersion {
        /// The name of the managed policy.
        name: String,
        /// The number of the version to delete.
        version: u32,
    },
}

/// The generated values that are needed to apply a change: a new id and the current time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangeStamp<'a> {
    /// A UUID for a new entity.
    pub(crate) id: &'a str,
    /// Time of the change.
    pub(crate) at: UnixMs,
}

impl IamChange {
    /// Returns the entity that the change concerns.
    pub(crate) fn key(&self) -> IamKey {
        match self {
            Self::Create { key, .. }
            | Self::PutInline { key, .. }
            | Self::DeleteInline { key, .. }
            | Self::Attach { key, .. }
            | Self::Detach { key, .. }
            | Self::SetBoundary { key, .. }
            | Self::Tag { key, .. } => key.clone(),
            Self::UpdateRole { name, .. } | Self::SetTrust { name, .. } => {
                IamKey::Role(name.clone())
            }
            Self::Join { user, .. }
            | Self::Leave { user, .. }
            | Self::CreateKey { user, .. }
            | Self::SetKey { user, .. }
            | Self::DeleteKey { user, .. } => IamKey::User(user.clone()),
            Self::CreateVersion { name, .. }
            | Self::SetDefault { name, .. }
            | Self::DeleteVersion { name, .. } => IamKey::Policy(name.clone()),
        }
    }

    /// Whether the owner of a service-linked role may make this change to it.
    pub(crate) fn is_allowed_on_linked_role(&self) -> bool {
        matches!(self, Self::UpdateRole { .. } | Self::Tag { .. })
    }

    /// Returns the entity that a `Create` creates. `None`: the change is of another kind.
    pub(crate) fn created_entity(&self, stamp: &ChangeStamp<'_>) -> Option<Result<IamEntity>> {
        let Self::Create {
            key,
            path,
            description,
            tags,
            document,
            max_session_s,
            boundary,
        } = self
        else {
            return None;
        };
        let document = document.clone().unwrap_or_default();
        let rights = IdentityPermissions {
            boundary: boundary.clone(),
            ..IdentityPermissions::default()
        };
        let kind = match key {
            IamKey::Role(_) => IamKind::Role {
                trust: document,
                max_session_s: *max_session_s,
                rights: IdentityPermissions {
                    attached: linked_roles::policy(path).into_iter().collect(),
                    ..rights
                },
            },
            IamKey::User(_) => IamKind::User {
                groups: BTreeSet::new(),
                keys: BTreeMap::new(),
                rights,
            },
            IamKey::Group(_) => IamKind::Group { rights },
            IamKey::Policy(_) => {
                let created = stamp.at;
                IamKind::Policy {
                    versions: [(1, PolicyVersion { document, created })].into(),
                    default: 1,
                    next: 2,
                }
            }
        };
        let entity = IamEntity {
            name: key.name().to_owned(),
            path: path.clone(),
            id: unique_id(id_prefix(key), stamp.id),
            created: stamp.at,
            description: description.clone(),
            tags: tags.clone(),
            kind,
        };
        Some(check_sizes(&entity).map(|()| entity))
    }
}

/// The maximum number of document bytes per character that counts toward a policy's size limit. It
/// bounds how much white space a policy can contain.
const WHITE_MAX: usize = 4;

fn limit(text: String) -> Error {
    Error::new(ErrorCode::LimitExceeded, text)
}

fn quota(name: &str, max: usize) -> Error {
    limit(format!("Cannot exceed quota for {name}: {max}"))
}

fn not_found(text: String) -> Error {
    Error::new(ErrorCode::NotFound, text)
}

/// Returns the size of a policy document in characters, as counted toward the size limits. "IAM
/// doesn't count white space when calculating the size of a policy." Hearth adds a rule of its own:
/// the size is at least a quarter of the document's bytes.
fn chars(document: &str) -> usize {
    let dark = document.chars().filter(|c| !c.is_whitespace()).count();
    dark.max(document.len() / WHITE_MAX)
}

/// Applies a change to an entity. `Create` does nothing here.
pub(crate) fn change(
    entity: &mut IamEntity,
    change: &IamChange,
    stamp: &ChangeStamp<'_>,
) -> Result<()> {
    match change {
        IamChange::Create { .. } => {}
        IamChange::UpdateRole { .. } | IamChange::SetTrust { .. } => change_role(entity, change),
        IamChange::PutInline { .. }
        | IamChange::DeleteInline { .. }
        | IamChange::Attach { .. }
        | IamChange::Detach { .. }
        | IamChange::SetBoundary { .. } => change_rights(entity, change)?,
        IamChange::Tag { set, remove, .. } => {
            entity.tags.retain(|key, _| !remove.contains(key));
            entity.tags.extend(set.clone());
        }
        IamChange::Join { .. }
        | IamChange::Leave { .. }
        | IamChange::CreateKey { .. }
        | IamChange::SetKey { .. }
        | IamChange::DeleteKey { .. } => change_user(entity, change, stamp)?,
        IamChange::CreateVersion { .. }
        | IamChange::SetDefault { .. }
        | IamChange::DeleteVersion { .. } => change_versions(entity, change, stamp)?,
    }
    check_sizes(entity)
}

fn change_role(entity: &mut IamEntity, change: &IamChange) {
    let IamKind::Role {
        trust,
        max_session_s,
        ..
    } = &mut entity.kind
    else {
        return;
    };
    match change {
        IamChange::SetTrust { document, .. } => trust.clone_from(document),
        IamChange::UpdateRole {
            description,
            max_session_s: longest,
            ..
        } => {
            *max_session_s = longest.unwrap_or(*max_session_s);
            if let Some(text) = description {
                entity.description.clone_from(text);
            }
        }
        _ => {}
    }
}

fn change_rights(entity: &mut IamEntity, change: &IamChange) -> Result<()> {
    let kind = entity.key().kind();
    let Some(rights) = entity.rights_mut() else {
        return Ok(());
    };
    match change {
        IamChange::PutInline {
            policy, document, ..
        } => {
            rights.inline.insert(policy.clone(), document.clone());
        }
        IamChange::DeleteInline { policy, .. } => {
            let removed = rights.inline.remove(policy);
            removed.ok_or_else(|| {
                not_found(format!(
                    "The {kind} policy with name {policy} cannot be found."
                ))
            })?;
        }
        IamChange::Attach { arn, .. } => {
            rights.attached.insert(arn.clone());
        }
        IamChange::Detach { arn, .. } => {
            let removed = rights.attached.take(arn);
            removed.ok_or_else(|| not_found(format!("Policy {arn} was not found.")))?;
        }
        IamChange::SetBoundary { arn, .. } => rights.boundary.clone_from(arn),
        _ => {}
    }
    Ok(())
}

fn change_user(entity: &mut IamEntity, change: &IamChange, stamp: &ChangeStamp<'_>) -> Result<()> {
    let name = &entity.name;
    let IamKind::User { groups, keys, .. } = &mut entity.kind else {
        return Ok(());
    };
    let no_key = |id: &str| not_found(format!("The Access Key with id {id} cannot be found."));
    match change {
        IamChange::Join { group, .. } => {
            groups.insert(group.clone());
        }
        IamChange::Leave { group, .. } => {
            let removed = groups.take(group);
            removed.ok_or_else(|| not_found(format!("User {name} is not in group {group}.")))?;
        }
        IamChange::CreateKey {
            id,
            sealed: encrypted,
            ..
        } => {
            let key = AccessKey {
                sealed: encrypted.clone(),
                created: stamp.at,
                is_active: true,
            };
            keys.insert(id.clone(), key);
        }
        IamChange::SetKey { id, is_active, .. } => {
            let key = keys.get_mut(id).ok_or_else(|| no_key(id))?;
            key.is_active = *is_active;
        }
        IamChange::DeleteKey { id, .. } => {
            keys.remove(id).ok_or_else(|| no_key(id))?;
        }
        _ => {}
    }
    Ok(())
}

fn change_versions(
    entity: &mut IamEntity,
    change: &IamChange,
    stamp: &ChangeStamp<'_>,
) -> Result<()> {
    let name = &entity.name;
    let IamKind::Policy {
        versions,
        default,
        next,
    } = &mut entity.kind
    else {
        return Ok(());
    };
    let unknown = |version: u32| {
        not_found(format!(
            "Policy {name} version v{version} does not exist or is not attachable."
        ))
    };
    match change {
        IamChange::CreateVersion {
            document,
            is_default,
            ..
        } => {
            let version = PolicyVersion {
                document: document.clone(),
                created: stamp.at,
            };
            versions.insert(*next, version);
            if *is_default {
                *default = *next;
            }
            *next += 1;
        }
        IamChange::SetDefault { version, .. } => {
            if !versions.contains_key(version) {
                return Err(unknown(*version));
            }
            *default = *version;
        }
        IamChange::DeleteVersion { version, .. } => {
            if version == default {
                return Err(Error::new(
                    ErrorCode::DeleteConflict,
                    "Cannot delete the default version of a policy.",
                ));
            }
            versions.remove(version).ok_or_else(|| unknown(*version))?;
        }
        _ => {}
    }
    Ok(())
}

/// Checks the limits on the contents of one entity.
fn check_sizes(entity: &IamEntity) -> Result<()> {
    let name = &entity.name;
    if entity.tags.len() > TAGS_MAX {
        return Err(quota("TagsPerResource", TAGS_MAX));
    }
    match &entity.kind {
        IamKind::Role { trust, rights, .. } => {
            if chars(trust) > IAM_TRUST_MAX_CHARS {
                return Err(quota("ACLSizePerRole", IAM_TRUST_MAX_CHARS));
            }
            check_rights(rights, "role", "Role", name, IAM_INLINE_ROLE_MAX_CHARS)
        }
        IamKind::User {
            groups,
            keys,
            rights,
        } => {
            if groups.len() > IAM_GROUPS_PER_USER_MAX {
                return Err(quota("GroupsPerUser", IAM_GROUPS_PER_USER_MAX));
            }
            if keys.len() > IAM_KEYS_PER_USER_MAX {
                return Err(quota("AccessKeysPerUser", IAM_KEYS_PER_USER_MAX));
            }
            check_rights(rights, "user", "User", name, IAM_INLINE_USER_MAX_CHARS)
        }
        IamKind::Group { rights } => {
            check_rights(rights, "group", "Group", name, IAM_INLINE_GROUP_MAX_CHARS)
        }
        IamKind::Policy { versions, .. } => {
            if versions.len() > IAM_POLICY_VERSIONS_MAX {
                return Err(limit(format!(
                    "A managed policy can have up to {IAM_POLICY_VERSIONS_MAX} versions. Before you create a new version, you must delete an existing version."
                )));
            }
            let mut documents = versions.values().map(|version| &version.document);
            if documents.any(|document| chars(document) > IAM_POLICY_MAX_CHARS) {
                return Err(quota("PolicySize", IAM_POLICY_MAX_CHARS));
            }
            Ok(())
        }
    }
}

fn check_rights(
    rights: &IdentityPermissions,
    kind: &str,
    quoted: &str,
    name: &str,
    max: usize,
) -> Result<()> {
    let size: usize = rights.inline.values().map(|document| chars(document)).sum();
    if size > max {
        return Err(limit(format!(
            "Maximum policy size of {max} bytes exceeded for {kind} {name}"
        )));
    }
    if rights.attached.len() > IAM_ATTACHED_MAX {
        let name = format!("PoliciesPer{quoted}");
        return Err(quota(&name, IAM_ATTACHED_MAX));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use hearth_core::iam::{check_policy_arn, policy_key_from_arn};
    use hearth_core::ids::AccountId;

    use super::*;

    const UUID: &str = "0f1e2d3c-4b5a-4978-8695-a4b3c2d1e0ff";

    fn stamp() -> ChangeStamp<'static> {
        ChangeStamp {
            id: UUID,
            at: UnixMs(7),
        }
    }

    fn create(key: IamKey, document: Option<&str>) -> IamChange {
        IamChange::Create {
            key,
            path: "/a/".into(),
            description: String::new(),
            tags: BTreeMap::new(),
            document: document.map(Into::into),
            max_session_s: 3_600,
            boundary: None,
        }
    }

    fn new_entity(key: IamKey) -> IamEntity {
        create(key, Some("{}"))
            .created_entity(&stamp())
            .unwrap()
            .unwrap()
    }

    #[test]
    fn ids_say_what_they_are_of_and_differ() {
        let account: AccountId = "123456789012".parse().unwrap();
        let role = new_entity(IamKey::Role("R".into()));
        assert!(
            role.id.starts_with("AROA") && role.id.len() == 21,
            "{}",
            role.id
        );
        assert!(
            role.id
                .chars()
                .all(|c| c.is_ascii_uppercase() || c.is_ascii_digit())
        );
        assert_eq!(role.arn(&account), "arn:aws:iam::123456789012:role/a/R");
        assert_eq!(role.key().document(), "role/r");
        let other = unique_id("AROA", "1f1e2d3c-4b5a-4978-8695-a4b3c2d1e0fe");
        assert_ne!(role.id, other);
        let policy = new_entity(IamKey::Policy("P".into()));
        let arn = policy.arn(&account);
        assert_eq!(policy_key_from_arn(&account, &arn), Some(policy.key()));
        for other in [
            "arn:aws:iam::aws:policy/P",
            "arn:aws:iam::210987654321:policy/P",
            "arn:aws:iam::123456789012:role/P",
            "arn:aws:iam::123456789012:policy/",
        ] {
            assert_eq!(policy_key_from_arn(&account, other), None, "{other}");
        }
        assert!(check_policy_arn(&arn).is_ok());
        assert!(check_policy_arn("arn:aws:iam::aws:policy/service-role/X").is_ok());
        assert!(check_policy_arn("arn:aws:iam::12:policy/x").is_err());
    }

    fn all(entity: &mut IamEntity, changes: impl IntoIterator<Item = IamChange>) -> Result<()> {
        let mut changes = changes.into_iter();
        changes.try_for_each(|one| change(entity, &one, &stamp()))
    }

    #[test]
    fn rights_come_and_go_within_their_limits() {
        let key = IamKey::Role("r".into());
        let put = |policy: &str, document: String| IamChange::PutInline {
            key: key.clone(),
            policy: policy.into(),
            document,
        };
        let mut role = new_entity(key.clone());
        all(
            &mut role,
            [put("p", "{ }".repeat(5_000)), put("p", "{}".into())],
        )
        .unwrap();
        assert_eq!(role.rights().unwrap().inline.len(), 1);
        let error = all(&mut role.clone(), [put("q", "x".repeat(10_239))]).unwrap_err();
        assert_eq!(
            error.message,
            "Maximum policy size of 10240 bytes exceeded for role r"
        );
        let delete = |policy: &str| IamChange::DeleteInline {
            key: key.clone(),
            policy: policy.into(),
        };
        let error = all(&mut role, [delete("p"), delete("p")]).unwrap_err();
        assert_eq!(
            error.message,
            "The role policy with name p cannot be found."
        );
        let attach = |n: usize| IamChange::Attach {
            key: key.clone(),
            arn: format!("arn:{n}"),
        };
        all(&mut role, (0..10).chain([9]).map(attach)).unwrap();
        let error = all(&mut role.clone(), [attach(10)]).unwrap_err();
        assert_eq!(error.message, "Cannot exceed quota for PoliciesPerRole: 10");
        let detach = IamChange::Detach {
            key: key.clone(),
            arn: "arn:0".into(),
        };
        let error = all(&mut role, [detach.clone(), detach]).unwrap_err();
        assert_eq!(
            (error.code, error.message.as_str()),
            (ErrorCode::NotFound, "Policy arn:0 was not found.")
        );
        let attached = &role.rights().unwrap().attached;
        assert!(attached.contains("arn:1") && !attached.contains("arn:0"));
    }

    #[test]
    fn a_user_has_keys_and_groups() {
        let mut user = new_entity(IamKey::User("u".into()));
        let key = |n: usize| IamChange::CreateKey {
            user: "u".into(),
            id: format!("AKIA{n}"),
            sealed: "s".into(),
        };
        all(&mut user, [key(1), key(2)]).unwrap();
        let error = all(&mut user.clone(), [key(3)]).unwrap_err();
        assert_eq!(
            (error.code, error.message.as_str()),
            (
                ErrorCode::LimitExceeded,
                "Cannot exceed quota for AccessKeysPerUser: 2"
            )
        );
        let off = IamChange::SetKey {
            user: "u".into(),
            id: "AKIA1".into(),
            is_active: false,
        };
        let delete = IamChange::DeleteKey {
            user: "u".into(),
            id: "AKIA2".into(),
        };
        let error = all(&mut user, [off, delete.clone(), delete]).unwrap_err();
        assert_eq!(
            error.message,
            "The Access Key with id AKIA2 cannot be found."
        );
        let IamKind::User { keys, .. } = &user.kind else {
            panic!()
        };
        assert!(keys.len() == 1 && !keys["AKIA1"].is_active);
        let join = IamChange::Join {
            user: "u".into(),
            group: "g".into(),
        };
        let leave = IamChange::Leave {
            user: "u".into(),
            group: "g".into(),
        };
        all(&mut user, [join.clone(), join]).unwrap();
        assert_eq!(user.groups().collect::<Vec<_>>(), ["g"]);
        assert_eq!(
            all(&mut user, [leave.clone(), leave]).unwrap_err().message,
            "User u is not in group g."
        );
    }

    #[test]
    fn a_policy_has_up_to_five_versions_of_which_one_counts() {
        let mut policy = new_entity(IamKey::Policy("p".into()));
        let version = |document: &str, is_default| IamChange::CreateVersion {
            name: "p".into(),
            document: document.into(),
            is_default,
        };
        all(
            &mut policy,
            [
                version("2", true),
                version("3", false),
                version("4", false),
                version("5", false),
            ],
        )
        .unwrap();
        assert_eq!(policy.document().unwrap().document, "2");
        assert!(all(&mut policy.clone(), [version("6", false)]).is_err());
        let delete = |version| IamChange::DeleteVersion {
            name: "p".into(),
            version,
        };
        let error = all(&mut policy.clone(), [delete(2)]).unwrap_err();
        assert_eq!(error.code, ErrorCode::DeleteConflict);
        all(
            &mut policy,
            [
                delete(1),
                version("6", false),
                IamChange::SetDefault {
                    name: "p".into(),
                    version: 6,
                },
            ],
        )
        .unwrap();
        assert_eq!(policy.document().unwrap().document, "6");
        let error = all(&mut policy, [delete(1)]).unwrap_err();
        assert_eq!(
            error.message,
            "Policy p version v1 does not exist or is not attachable."
        );
        let long = all(
            &mut policy.clone(),
            [delete(2), version(&"x".repeat(6_145), false)],
        )
        .unwrap_err();
        assert_eq!(long.message, "Cannot exceed quota for PolicySize: 6144");
    }
}
