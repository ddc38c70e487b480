//! Creates, lists and deletes security groups.
//!
//! A transaction that changes a group also rewrites the document of the group's VPC. So it
//! conflicts and is retried if, in the meantime, another group has taken a name or referenced a
//! group.

use hearth_core::vpc::{Cidr, DEFAULT_VPC, Peer, Rule, SecurityGroup, Vpc};
use hearth_kit::{Context, Error, NewDocument, StoredDocument, TransactionBuilder, transact};

use crate::errors::{self, invalid};
use crate::model::{
    self, CreateSecurityGroupRequest, CreateSecurityGroupResult, DeleteSecurityGroupRequest,
    DeleteSecurityGroupResult, DescribeSecurityGroupsRequest, DescribeSecurityGroupsResult,
};
use crate::select::{ListSpec, selection};
use crate::{arn, permissions, store, tags};

/// The maximum number of groups per account. This is AWS's default quota.
const GROUPS_MAX: u32 = 2_500;
/// The maximum length of a name or description.
const TEXT_MAX: usize = 255;
/// The characters allowed in names and descriptions besides letters and digits.
const MARKS: &str = ". _-:/()#,@[]+=&;{}!$*";

const GROUPS: ListSpec = ListSpec {
    noun: errors::GROUP,
    id: "GroupId",
    filters: &[
        ("description", "Description"),
        (
            "egress.ip-permission.cidr",
            "IpPermissionsEgress.IpRanges.CidrIp",
        ),
        (
            "egress.ip-permission.group-id",
            "IpPermissionsEgress.UserIdGroupPairs.GroupId",
        ),
        ("group-id", "GroupId"),
        ("group-name", "GroupName"),
        ("ip-permission.cidr", "IpPermissions.IpRanges.CidrIp"),
        ("ip-permission.from-port", "IpPermissions.FromPort"),
        (
            "ip-permission.group-id",
            "IpPermissions.UserIdGroupPairs.GroupId",
        ),
        ("ip-permission.protocol", "IpPermissions.IpProtocol"),
        ("ip-permission.to-port", "IpPermissions.ToPort"),
        ("owner-id", "OwnerId"),
        ("vpc-id", "VpcId"),
    ],
};

/// The VPCs and the security groups of an account.
#[derive(Debug)]
pub(crate) struct AccountGroups {
    vpcs: Vec<StoredDocument<Vpc>>,
    pub(crate) all: Vec<StoredDocument<SecurityGroup>>,
}

/// A request's reference to a security group: its id, or else its name in the default VPC.
pub(crate) type GroupRef<'a> = (Option<&'a str>, Option<&'a str>);

impl AccountGroups {
    /// Reads the account's VPCs and security groups. The VPCs are read first, so that the groups
    /// are at least as recent as the VPC documents that guard against concurrent changes.
    pub(crate) async fn read(cx: &Context) -> Result<Self, Error> {
        let vpcs = store::all(cx).await?;
        let all = store::all(cx).await?;
        Ok(Self { vpcs, all })
    }

    /// Finds a security group by its id or its name. A name is looked up in the VPC `vpc`.
    pub(crate) fn find(
        &self,
        named: GroupRef<'_>,
        vpc: &str,
    ) -> Result<&StoredDocument<SecurityGroup>, Error> {
        let mut all = self.all.iter();
        match named {
            (Some(id), _) => all
                .find(|group| group.name == id)
                .ok_or_else(|| errors::GROUP.missing(id)),
            (None, Some(name)) => all
                .find(|group| group.value.vpc == vpc && group.value.name == name)
                .ok_or_else(|| errors::GROUP.missing(name)),
            (None, None) => {
                let text = "The request must contain the parameter groupName or groupId";
                Err(Error::new(errors::MISSING_PARAMETER, text))
            }
        }
    }

    /// Makes the transaction `plan` fail if a security group of the VPC has changed since it was
    /// read, by rewriting the VPC's document.
    pub(crate) fn guard(&self, vpc: &str, plan: &mut TransactionBuilder) -> Result<(), Error> {
        let found = self.vpcs.iter().find(|found| found.name == vpc);
        plan.replace(found.ok_or_else(|| errors::VPC.missing(vpc))?)
    }
}

/// Checks the length and the characters of a name or a description.
pub(crate) fn check_text(what: &str, text: &str) -> Result<(), Error> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || MARKS.contains(c);
    if text.len() > TEXT_MAX || !text.chars().all(is_allowed) {
        return Err(invalid(format!(
            "Invalid {what}. Valid values are strings less than 256 characters from the following set:  a-zA-Z0-9{MARKS}"
        )));
    }
    Ok(())
}

fn check_name(name: &str) -> Result<(), Error> {
    check_text("security group name", name)?;
    let fault = match name {
        "" => "Group names may not be empty.",
        SecurityGroup::DEFAULT => "Cannot use reserved security group name: default",
        _ if name.starts_with("sg-") => "Group names may not be in the format sg-*.",
        _ => return Ok(()),
    };
    let text = format!("Value ({name}) for parameter GroupName is invalid. {fault}");
    Err(invalid(text))
}

pub(crate) async fn create(
    cx: &Context,
    input: CreateSecurityGroupRequest,
) -> Result<CreateSecurityGroupResult, Error> {
    let everywhere = Rule::for_all(store::new_id(cx, "sgr"), true, Peer::Range(Cidr::ALL));
    let group = SecurityGroup {
        vpc: input.vpc_id.unwrap_or_else(|| DEFAULT_VPC.to_owned()),
        name: input.group_name,
        description: input.description,
        rules: vec![everywhere],
    };
    check_name(&group.name)?;
    check_text("security group description", &group.description)?;
    let tags = tags::specified(input.tag_specifications, "security-group")?;
    let (id, name, vpc) = (store::new_id(cx, "sg"), &group.name, &group.vpc);
    transact!(cx, |plan| {
        let groups = AccountGroups::read(cx).await?;
        groups.guard(vpc, &mut plan)?;
        let mut others = groups.all.iter().map(|other| &other.value);
        if others.any(|other| other.vpc == *vpc && other.name.eq_ignore_ascii_case(name)) {
            let text = format!("The security group '{name}' already exists for VPC '{vpc}'");
            return Err(Error::new(errors::GROUP_DUPLICATE, text));
        }
        let too_many = "The maximum number of security groups has been reached.";
        plan.require_fewer_than::<SecurityGroup>(
            "",
            GROUPS_MAX,
            Error::new(errors::GROUP_LIMIT, too_many),
        );
        plan.create(NewDocument::new(&id, &group).with_tags(&tags))?;
    })?;
    Ok(CreateSecurityGroupResult {
        security_group_arn: Some(arn(cx.scope(), &id)),
        group_id: Some(id),
        tags: tags::to_tag_list(&tags),
        ..CreateSecurityGroupResult::default()
    })
}

pub(crate) async fn describe(
    cx: &Context,
    mut input: DescribeSecurityGroupsRequest,
) -> Result<DescribeSecurityGroupsResult, Error> {
    let groups = AccountGroups::read(cx).await?;
    for name in input.group_names.take().unwrap_or_default() {
        let id = &groups.find((None, Some(&name)), DEFAULT_VPC)?.name;
        input.group_ids.get_or_insert_default().push(id.clone());
    }
    let show = |found: &StoredDocument<SecurityGroup>| {
        let (group, owner) = (&found.value, cx.account().as_str());
        let of = |is_egress| {
            let rules = group
                .rules
                .iter()
                .filter(|rule| rule.is_egress == is_egress);
            Some(permissions::to_permissions(rules, owner))
        };
        model::SecurityGroup {
            group_id: Some(found.name.clone()),
            security_group_arn: Some(arn(cx.scope(), &found.name)),
            group_name: Some(group.name.clone()),
            description: Some(group.description.clone()),
            vpc_id: Some(group.vpc.clone()),
            owner_id: Some(owner.to_owned()),
            ip_permissions: of(false),
            ip_permissions_egress: of(true),
            tags: tags::to_tag_list(&found.tags),
            ..model::SecurityGroup::default()
        }
    };
    let all = groups.all.iter().map(show);
    let (security_groups, next_token) = GROUPS.select(all, selection!(input.group_ids))?;
    Ok(DescribeSecurityGroupsResult {
        next_token,
        security_groups,
    })
}

pub(crate) async fn delete(
    cx: &Context,
    input: DeleteSecurityGroupRequest,
) -> Result<DeleteSecurityGroupResult, Error> {
    let named = (input.group_id.as_deref(), input.group_name.as_deref());
    let id = transact!(cx, |plan| {
        let groups = AccountGroups::read(cx).await?;
        let found = groups.find(named, DEFAULT_VPC)?;
        let id = &found.name;
        if found.value.name == SecurityGroup::DEFAULT {
            let text = format!(
                "the specified group: \"{id}\" name: \"default\" cannot be deleted by a user"
            );
            return Err(Error::new(errors::CANNOT_DELETE, text));
        }
        let text = format!("resource {id} has a dependent object");
        let in_use = Error::new(errors::DEPENDENCY_VIOLATION, text);
        let others = groups.all.iter().filter(|other| other.name != *id);
        let mut rules = others.flat_map(|other| &other.value.rules);
        if rules.any(|rule| matches!(&rule.peer, Peer::Group(named) if named == id)) {
            return Err(in_use);
        }
        groups.guard(&found.value.vpc, &mut plan)?;
        plan.unused_or(id, in_use);
        plan.delete(found);
        id.clone()
    })?;
    Ok(DeleteSecurityGroupResult {
        return_: Some(true),
        group_id: Some(id),
    })
}
