//! The rules of security groups: authorize, revoke, modify and list.

use hearth_core::vpc::{DEFAULT_VPC, Peer, Rule, SecurityGroup};
use hearth_kit::{Context, Error, transact};

use crate::groups::{AccountGroups, GroupRef, check_text};
use crate::model::{
    AuthorizeSecurityGroupEgressRequest, AuthorizeSecurityGroupEgressResult,
    AuthorizeSecurityGroupIngressRequest, AuthorizeSecurityGroupIngressResult,
    DescribeSecurityGroupRulesRequest, DescribeSecurityGroupRulesResult, IpPermission, IpRange,
    Ipv6Range, ModifySecurityGroupRulesRequest, ModifySecurityGroupRulesResult, PrefixListId,
    ReferencedSecurityGroup, RevokeSecurityGroupEgressRequest, RevokeSecurityGroupEgressResult,
    RevokeSecurityGroupIngressRequest, RevokeSecurityGroupIngressResult, RevokedSecurityGroupRule,
    SecurityGroupRule, SecurityGroupRuleDescription, SecurityGroupRuleRequest, TagSpecification,
    UpdateSecurityGroupRuleDescriptionsEgressRequest,
    UpdateSecurityGroupRuleDescriptionsEgressResult,
    UpdateSecurityGroupRuleDescriptionsIngressRequest,
    UpdateSecurityGroupRuleDescriptionsIngressResult, UserIdGroupPair,
};
use crate::select::{ListSpec, selection};
use crate::{arn, errors, permissions, store, tags};

/// The maximum number of rules per group in each direction. This is AWS's default quota.
const RULES_MAX: usize = 60;

const RULES: ListSpec = ListSpec {
    noun: errors::RULE,
    id: "SecurityGroupRuleId",
    filters: &[
        ("group-id", "GroupId"),
        ("security-group-rule-id", "SecurityGroupRuleId"),
    ],
};

/// Collects the permissions of a request, including the one that older clients send as top-level
/// members.
macro_rules! permissions_of {
    ($input:ident) => {{
        let single = permissions::single(
            $input.ip_protocol,
            $input.from_port,
            $input.to_port,
            $input.cidr_ip,
            $input.source_security_group_name,
        );
        let listed = $input.ip_permissions.into_iter().flatten();
        listed.chain(single).collect::<Vec<_>>()
    }};
}

/// Changes the rules of a group. `change` gets the group, and runs again after a write conflict. It
/// returns the rules for the response.
pub(crate) async fn change(
    cx: &Context,
    named: GroupRef<'_>,
    change: impl Fn(&mut SecurityGroup, &AccountGroups) -> Result<Vec<Rule>, Error>,
) -> Result<Vec<SecurityGroupRule>, Error> {
    let (found, changed) = transact!(cx, |plan| {
        let groups = AccountGroups::read(cx).await?;
        let mut found = groups.find(named, DEFAULT_VPC)?.clone();
        let changed = change(&mut found.value, &groups)?;
        check(&found.value.rules)?;
        // Guard against concurrent changes of other security groups only if a changed rule
        // references a group. Other rules cannot conflict with such changes.
        if changed
            .iter()
            .any(|rule| matches!(rule.peer, Peer::Group(_)))
        {
            groups.guard(&found.value.vpc, &mut plan)?;
        }
        plan.replace(&found)?;
        (found, changed)
    })?;
    Ok(changed
        .iter()
        .map(|rule| show(cx, &found.name, rule))
        .collect())
}

/// Checks that a group does not have too many rules or duplicates.
fn check(rules: &[Rule]) -> Result<(), Error> {
    let egress = rules.iter().filter(|rule| rule.is_egress).count();
    if egress.max(rules.len() - egress) > RULES_MAX {
        let text = "The maximum number of rules per security group has been reached.";
        return Err(Error::new(errors::RULES_LIMIT, text));
    }
    for (index, rule) in rules.iter().enumerate() {
        if rules[..index].iter().any(|other| other.is_equivalent(rule)) {
            return Err(permissions::duplicate(rule));
        }
    }
    Ok(())
}

fn show(cx: &Context, group: &str, rule: &Rule) -> SecurityGroupRule {
    let (protocol, ports) = permissions::protocol_and_ports(rule.traffic);
    let (from, to) = ports.unwrap_or((-1, -1));
    let mut shown = SecurityGroupRule {
        security_group_rule_id: Some(rule.id.clone()),
        security_group_rule_arn: Some(arn(cx.scope(), &rule.id)),
        group_id: Some(group.to_owned()),
        group_owner_id: Some(cx.account().to_string()),
        is_egress: Some(rule.is_egress),
        ip_protocol: Some(protocol),
        from_port: Some(from),
        to_port: Some(to),
        description: rule.description.clone(),
        tags: Some(tags::to_tag_list(&rule.tags).unwrap_or_default()),
        ..SecurityGroupRule::default()
    };
    match &rule.peer {
        Peer::Range(range) => shown.cidr_ipv4 = Some(range.to_string()),
        Peer::Ipv6(range) => shown.cidr_ipv6 = Some(range.clone()),
        Peer::Group(id) => {
            shown.referenced_group_info = Some(ReferencedSecurityGroup {
                group_id: Some(id.clone()),
                user_id: Some(cx.account().to_string()),
                ..ReferencedSecurityGroup::default()
            });
        }
    }
    shown
}

async fn authorize(
    cx: &Context,
    named: GroupRef<'_>,
    is_egress: bool,
    request: &[IpPermission],
    tags: Option<Vec<TagSpecification>>,
) -> Result<Vec<SecurityGroupRule>, Error> {
    let tags = tags::specified(tags, "security-group-rule")?;
    change(cx, named, |group, groups| {
        let mut added = Vec::new();
        for permission in request {
            added.extend(permissions::rules(permission, is_egress, group, groups)?);
        }
        if added.is_empty() {
            let text = "Source group ID missing.";
            return Err(Error::new(errors::MISSING_PARAMETER, text));
        }
        for rule in &mut added {
            (rule.id, rule.tags) = (store::new_id(cx, "sgr"), tags.clone());
        }
        group.rules.extend(added.iter().cloned());
        Ok(added)
    })
    .await
}

pub(crate) async fn authorize_ingress(
    cx: &Context,
    input: AuthorizeSecurityGroupIngressRequest,
) -> Result<AuthorizeSecurityGroupIngressResult, Error> {
    let named = (input.group_id.as_deref(), input.group_name.as_deref());
    let request = permissions_of!(input);
    let added = authorize(cx, named, false, &request, input.tag_specifications).await?;
    Ok(AuthorizeSecurityGroupIngressResult {
        return_: Some(true),
        security_group_rules: Some(added),
    })
}

pub(crate) async fn authorize_egress(
    cx: &Context,
    input: AuthorizeSecurityGroupEgressRequest,
) -> Result<AuthorizeSecurityGroupEgressResult, Error> {
    let (named, request) = (
        (Some(input.group_id.as_str()), None),
        permissions_of!(input),
    );
    let added = authorize(cx, named, true, &request, input.tag_specifications).await?;
    Ok(AuthorizeSecurityGroupEgressResult {
        return_: Some(true),
        security_group_rules: Some(added),
    })
}

async fn revoke(
    cx: &Context,
    named: GroupRef<'_>,
    is_egress: bool,
    request: &[IpPermission],
    ids: &[String],
) -> Result<Vec<RevokedSecurityGroupRule>, Error> {
    let revoked = change(cx, named, |group, groups| {
        let mut revoked = Vec::new();
        for id in ids {
            let is_match = |rule: &Rule| rule.id == *id && rule.is_egress == is_egress;
            let index = group.rules.iter().position(is_match);
            revoked.push(
                group
                    .rules
                    .remove(index.ok_or_else(|| errors::RULE.missing(id))?),
            );
        }
        for permission in request {
            for requested in permissions::rules(permission, is_egress, group, groups)? {
                let index = group
                    .rules
                    .iter()
                    .position(|rule| rule.is_equivalent(&requested));
                revoked.push(group.rules.remove(index.ok_or_else(no_such_permission)?));
            }
        }
        if revoked.is_empty() {
            let text = "Either 'ipPermissions' or 'securityGroupRuleIds' should be provided.";
            return Err(Error::new(errors::MISSING_PARAMETER, text));
        }
        Ok(revoked)
    });
    let shown = |rule: SecurityGroupRule| RevokedSecurityGroupRule {
        security_group_rule_id: rule.security_group_rule_id,
        group_id: rule.group_id,
        is_egress: rule.is_egress,
        ip_protocol: rule.ip_protocol,
        from_port: rule.from_port,
        to_port: rule.to_port,
        cidr_ipv4: rule.cidr_ipv4,
        cidr_ipv6: rule.cidr_ipv6,
        prefix_list_id: None,
        referenced_group_id: rule.referenced_group_info.and_then(|other| other.group_id),
        description: rule.description,
    };
    Ok(revoked.await?.into_iter().map(shown).collect())
}

pub(crate) async fn revoke_ingress(
    cx: &Context,
    input: RevokeSecurityGroupIngressRequest,
) -> Result<RevokeSecurityGroupIngressResult, Error> {
    let named = (input.group_id.as_deref(), input.group_name.as_deref());
    let request = permissions_of!(input);
    let ids = input.security_group_rule_ids.unwrap_or_default();
    Ok(RevokeSecurityGroupIngressResult {
        revoked_security_group_rules: Some(revoke(cx, named, false, &request, &ids).await?),
        return_: Some(true),
        unknown_ip_permissions: None,
    })
}

pub(crate) async fn revoke_egress(
    cx: &Context,
    input: RevokeSecurityGroupEgressRequest,
) -> Result<RevokeSecurityGroupEgressResult, Error> {
    let (named, request) = (
        (Some(input.group_id.as_str()), None),
        permissions_of!(input),
    );
    let ids = input.security_group_rule_ids.unwrap_or_default();
    Ok(RevokeSecurityGroupEgressResult {
        revoked_security_group_rules: Some(revoke(cx, named, true, &request, &ids).await?),
        return_: Some(true),
        unknown_ip_permissions: None,
    })
}

/// Sets the descriptions of rules that are named by their ids, or by their content.
async fn set_descriptions(
    cx: &Context,
    named: GroupRef<'_>,
    is_egress: bool,
    request: Option<Vec<IpPermission>>,
    by_id: Option<Vec<SecurityGroupRuleDescription>>,
) -> Result<Option<bool>, Error> {
    let changed = change(cx, named, |group, groups| {
        for permission in request.iter().flatten() {
            for requested in permissions::rules(permission, is_egress, group, groups)? {
                let rule = group
                    .rules
                    .iter_mut()
                    .find(|rule| rule.is_equivalent(&requested));
                rule.ok_or_else(no_such_permission)?.description = requested.description;
            }
        }
        for one in by_id.iter().flatten() {
            let id = one.security_group_rule_id.as_deref().unwrap_or_default();
            check_text(
                "rule description",
                one.description.as_deref().unwrap_or_default(),
            )?;
            let rule = group.rules.iter_mut().find(|rule| rule.id == id);
            let rule = rule.ok_or_else(|| errors::RULE.missing(id))?;
            rule.description.clone_from(&one.description);
        }
        Ok(Vec::new())
    });
    changed.await.map(|_| Some(true))
}

pub(crate) async fn update_ingress_descriptions(
    cx: &Context,
    input: UpdateSecurityGroupRuleDescriptionsIngressRequest,
) -> Result<UpdateSecurityGroupRuleDescriptionsIngressResult, Error> {
    let named = (input.group_id.as_deref(), input.group_name.as_deref());
    let (request, by_id) = (input.ip_permissions, input.security_group_rule_descriptions);
    let return_ = set_descriptions(cx, named, false, request, by_id).await?;
    Ok(UpdateSecurityGroupRuleDescriptionsIngressResult { return_ })
}

pub(crate) async fn update_egress_descriptions(
    cx: &Context,
    input: UpdateSecurityGroupRuleDescriptionsEgressRequest,
) -> Result<UpdateSecurityGroupRuleDescriptionsEgressResult, Error> {
    let named = (input.group_id.as_deref(), input.group_name.as_deref());
    let (request, by_id) = (input.ip_permissions, input.security_group_rule_descriptions);
    let return_ = set_descriptions(cx, named, true, request, by_id).await?;
    Ok(UpdateSecurityGroupRuleDescriptionsEgressResult { return_ })
}

fn no_such_permission() -> Error {
    let text = "The specified rule does not exist in this security group.";
    Error::new(errors::PERMISSION_NOT_FOUND, text)
}

/// Converts a single rule of a request to the equivalent `IpPermission`.
fn permission(rule: SecurityGroupRuleRequest) -> IpPermission {
    let description = || rule.description.clone();
    let pair = |id| UserIdGroupPair {
        group_id: Some(id),
        description: description(),
        ..UserIdGroupPair::default()
    };
    let v4 = |cidr| IpRange {
        cidr_ip: Some(cidr),
        description: description(),
    };
    let v6 = |cidr| Ipv6Range {
        cidr_ipv6: Some(cidr),
        description: description(),
    };
    let list = |id| PrefixListId {
        prefix_list_id: Some(id),
        description: None,
    };
    IpPermission {
        ip_protocol: rule.ip_protocol,
        from_port: rule.from_port,
        to_port: rule.to_port,
        user_id_group_pairs: rule.referenced_group_id.map(|id| vec![pair(id)]),
        ip_ranges: rule.cidr_ipv4.map(|cidr| vec![v4(cidr)]),
        ipv6_ranges: rule.cidr_ipv6.map(|cidr| vec![v6(cidr)]),
        prefix_list_ids: rule.prefix_list_id.map(|id| vec![list(id)]),
    }
}

pub(crate) async fn modify(
    cx: &Context,
    input: ModifySecurityGroupRulesRequest,
) -> Result<ModifySecurityGroupRulesResult, Error> {
    let updates = input.security_group_rules;
    change(cx, (Some(input.group_id.as_str()), None), |group, groups| {
        let mut changed = Vec::new();
        for update in &updates {
            let id = update.security_group_rule_id.as_str();
            let index = group.rules.iter().position(|rule| rule.id == id);
            let index = index.ok_or_else(|| errors::RULE.missing(id))?;
            let request = permission(update.security_group_rule.clone().unwrap_or_default());
            let old = &group.rules[index];
            let new = permissions::rules(&request, old.is_egress, group, groups)?;
            let text = "Exactly one of cidrIpv4, cidrIpv6, prefixListId or referencedGroupId must be provided.";
            let [new] = <[Rule; 1]>::try_from(new).map_err(|_| errors::invalid(text))?;
            let (id, tags) = (old.id.clone(), old.tags.clone());
            group.rules[index] = Rule { id, tags, ..new };
            changed.push(group.rules[index].clone());
        }
        Ok(changed)
    })
    .await?;
    Ok(ModifySecurityGroupRulesResult {
        return_: Some(true),
    })
}

pub(crate) async fn describe(
    cx: &Context,
    input: DescribeSecurityGroupRulesRequest,
) -> Result<DescribeSecurityGroupRulesResult, Error> {
    let groups = store::all::<SecurityGroup>(cx).await?;
    let all = groups.iter().flat_map(|group| {
        let rules = group.value.rules.iter();
        rules.map(|rule| show(cx, &group.name, rule))
    });
    let selection = selection!(input.security_group_rule_ids);
    let (security_group_rules, next_token) = RULES.select(all, selection)?;
    Ok(DescribeSecurityGroupRulesResult {
        security_group_rules,
        next_token,
    })
}
