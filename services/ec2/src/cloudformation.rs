//! CloudFormation's resource types of EC2: security groups and their rules.

use hearth_kit::CallError;
use hearth_kit::cloudformation::{
    PhysicalResource, Provider, ReadPropertiesFn, ResourceHandlers, ResourceJob, items, member,
    physical, text,
};
use serde_json::{Map, Value, json};

const SERVICE: &str = "ec2";
const DIRECTIONS: [&str; 2] = ["Ingress", "Egress"];

/// Defines the resource type for standalone rules in one direction.
macro_rules! rule {
    ($name:literal, $direction:literal) => {
        ResourceHandlers {
            name: $name,
            attributes: &["Id"],
            create: |job| Box::pin(create_rule(job, $direction)),
            update: |job| Box::pin(describe_rule(job)),
            delete: |job| Box::pin(delete_rule(job, $direction)),
        }
    };
}

pub(crate) static PROVIDER: Provider = Provider::new(
    &[TYPES],
    include_str!("../resource-schemas.json"),
    include_str!("../resource-rules.json"),
)
.with_readers(READERS);

const TYPES: &[ResourceHandlers] = &[
    ResourceHandlers {
        name: "AWS::EC2::SecurityGroup",
        attributes: &["GroupId", "Id", "VpcId"],
        create: |job| Box::pin(create_group(job)),
        update: |job| Box::pin(update_group(job)),
        delete: |job| Box::pin(job.remove_by_id(SERVICE, "DeleteSecurityGroup", "GroupId")),
    },
    rule!("AWS::EC2::SecurityGroupIngress", "Ingress"),
    rule!("AWS::EC2::SecurityGroupEgress", "Egress"),
];

/// Returns the default egress rule of a new security group, which allows all outbound traffic.
fn everywhere() -> Value {
    json!({ "IpProtocol": "-1", "CidrIp": "0.0.0.0/0" })
}

/// Converts a rule of a CloudFormation template to the input of an EC2 operation that authorizes or
/// revokes it.
fn input(group: &str, rule: &Value) -> Value {
    let peer = |names: &[&str], member: &str| {
        let value = names.iter().find_map(|name| rule.get(name))?;
        Some(json!([{ member: value, "Description": rule["Description"] }]))
    };
    let by_id = peer(
        &["SourceSecurityGroupId", "DestinationSecurityGroupId"],
        "GroupId",
    );
    json!({ "GroupId": group, "IpPermissions": [{
        "IpProtocol": rule["IpProtocol"],
        "FromPort": rule["FromPort"],
        "ToPort": rule["ToPort"],
        "IpRanges": peer(&["CidrIp"], "CidrIp"),
        "Ipv6Ranges": peer(&["CidrIpv6"], "CidrIpv6"),
        "PrefixListIds": peer(&["SourcePrefixListId", "DestinationPrefixListId"], "PrefixListId"),
        "UserIdGroupPairs": by_id.or_else(|| peer(&["SourceSecurityGroupName"], "GroupName")),
    }] })
}

/// Adds a rule. An existing rule is not an error: an earlier attempt may have added it.
async fn authorize(
    job: &ResourceJob<'_>,
    group: &str,
    direction: &str,
    rule: &Value,
) -> Result<Option<Map<String, Value>>, CallError> {
    let operation = format!("AuthorizeSecurityGroup{direction}");
    match job.call(SERVICE, &operation, input(group, rule)).await {
        Err(failure) if failure.code == "InvalidPermission.Duplicate" => Ok(None),
        response => response.map(Some),
    }
}

async fn revoke(
    job: &ResourceJob<'_>,
    group: &str,
    direction: &str,
    rule: &Value,
) -> Result<(), CallError> {
    let operation = format!("RevokeSecurityGroup{direction}");
    job.remove(SERVICE, &operation, input(group, rule)).await
}

/// Returns the rules that the template gives a group. Without egress rules, all egress is allowed.
fn inline_rules(job: &ResourceJob<'_>, direction: &str) -> Vec<Value> {
    match job.property(&format!("SecurityGroup{direction}")) {
        Some(Value::Array(rules)) if !rules.is_empty() => rules.clone(),
        Some(one @ Value::Object(_)) => vec![one.clone()],
        _ if direction == "Egress" => vec![everywhere()],
        _ => Vec::new(),
    }
}

/// Revokes and authorizes rules until the security group has those of the template. The current
/// rules are recorded in the resource's handle. If a step fails, the earlier steps are rolled back,
/// so that this record stays accurate.
async fn set_rules(
    job: &ResourceJob<'_>,
    mut group: PhysicalResource,
) -> Result<PhysicalResource, CallError> {
    let mut steps = Vec::new();
    for direction in DIRECTIONS {
        let desired = inline_rules(job, direction);
        let had = group.handle.get(direction).and_then(Value::as_array);
        let had = had.cloned().unwrap_or_default();
        for (is_added, these, others) in [(false, &had, &desired), (true, &desired, &had)] {
            let rules = these.iter().filter(|rule| !others.contains(rule));
            steps.extend(rules.map(|rule| (is_added, direction, rule.clone())));
        }
        group.handle.insert(direction.to_owned(), desired.into());
    }
    for (index, (is_added, direction, rule)) in steps.iter().enumerate() {
        if let Err(failure) = set_rule(job, &group.id, direction, rule, *is_added).await {
            for (is_added, direction, rule) in steps[..index].iter().rev() {
                set_rule(job, &group.id, direction, rule, !is_added).await?;
            }
            return Err(failure);
        }
    }
    Ok(group)
}

async fn set_rule(
    job: &ResourceJob<'_>,
    group: &str,
    direction: &str,
    rule: &Value,
    is_added: bool,
) -> Result<(), CallError> {
    if is_added {
        authorize(job, group, direction, rule).await.map(drop)
    } else {
        revoke(job, group, direction, rule).await
    }
}

async fn create_group(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let (name, vpc) = (job.name("GroupName", 255), job.text("VpcId"));
    let vpc = vpc.as_deref().unwrap_or(hearth_core::vpc::DEFAULT_VPC);
    let input = json!({
        "GroupName": name,
        "Description": job.text("GroupDescription"),
        "VpcId": vpc,
        "TagSpecifications": [{ "ResourceType": "security-group", "Tags": job.tag_list() }],
    });
    let id = match job.call(SERVICE, "CreateSecurityGroup", input).await {
        Err(failure) if failure.code == "InvalidGroup.Duplicate" && job.is_own("GroupName") => {
            let filter = |name, value| json!({ "Name": name, "Values": [value] });
            let filters = [filter("group-name", name.as_str()), filter("vpc-id", vpc)];
            first_group(job, json!({ "Filters": filters })).await?
        }
        response => member(&response?, "GroupId"),
    };
    let attributes = json!({ "GroupId": id, "Id": id, "VpcId": vpc });
    let created = physical(id, attributes, json!({ "Egress": [everywhere()] }));
    job.record_partial(&created);
    set_rules(job, created).await
}

/// Returns the id of the first group that a request selects.
async fn first_group(job: &ResourceJob<'_>, input: Value) -> Result<String, CallError> {
    let found = Value::Object(job.call(SERVICE, "DescribeSecurityGroups", input).await?);
    Ok(text(&found["SecurityGroups"][0]["GroupId"]))
}

async fn update_group(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let (id, tags) = (job.id(), job.tag_list());
    job.call(SERVICE, "DeleteTags", json!({ "Resources": [id] }))
        .await?;
    if !tags.is_null() {
        let input = json!({ "Resources": [id], "Tags": tags });
        job.call(SERVICE, "CreateTags", input).await?;
    }
    set_rules(job, job.before.cloned().unwrap_or_default()).await
}

/// Returns the id of the group of a standalone rule.
async fn group_of(job: &ResourceJob<'_>) -> Result<String, CallError> {
    if let Some(id) = job.text("GroupId") {
        return Ok(id);
    }
    let name = job.text("GroupName").unwrap_or_default();
    first_group(job, json!({ "GroupNames": [name] })).await
}

async fn create_rule(
    job: &ResourceJob<'_>,
    direction: &str,
) -> Result<PhysicalResource, CallError> {
    let (group, rule) = (group_of(job).await?, Value::Object(job.properties.clone()));
    // "The default rule is removed only when you specify one or more egress rules."
    if direction == "Egress" {
        revoke(job, &group, direction, &everywhere()).await?;
    }
    let mut added = authorize(job, &group, direction, &rule).await?;
    if added.is_none() {
        if !job.may_exist() {
            let text = format!("The specified rule already exists in the security group {group}.");
            return Err(CallError::new("InvalidPermission.Duplicate", text, 400));
        }
        // Revoke the existing rule and add it again, because EC2 returns a rule's id only when it
        // adds the rule.
        revoke(job, &group, direction, &rule).await?;
        added = authorize(job, &group, direction, &rule).await?;
    }
    let added = Value::Object(added.unwrap_or_default());
    let id = text(&added["SecurityGroupRules"][0]["SecurityGroupRuleId"]);
    Ok(physical(
        &id,
        json!({ "Id": id }),
        json!({ "GroupId": group }),
    ))
}

/// Sets the description, which is the only property of a rule that changes in place.
async fn describe_rule(job: &ResourceJob<'_>) -> Result<PhysicalResource, CallError> {
    let named = json!({ "SecurityGroupRuleIds": [job.id()] });
    let found = Value::Object(
        job.call(SERVICE, "DescribeSecurityGroupRules", named)
            .await?,
    );
    let mut rule = found["SecurityGroupRules"][0].clone();
    rule["ReferencedGroupId"] = rule["ReferencedGroupInfo"]["GroupId"].clone();
    rule["Description"] = job.text("Description").into();
    let updates = json!([{ "SecurityGroupRuleId": job.id(), "SecurityGroupRule": rule }]);
    let input = json!({ "GroupId": job.handle("GroupId"), "SecurityGroupRules": updates });
    job.call(SERVICE, "ModifySecurityGroupRules", input).await?;
    Ok(job.before.cloned().unwrap_or_default())
}

async fn delete_rule(job: &ResourceJob<'_>, direction: &str) -> Result<(), CallError> {
    let input = json!({ "GroupId": job.handle("GroupId"), "SecurityGroupRuleIds": [job.id()] });
    let operation = format!("RevokeSecurityGroup{direction}");
    job.remove(SERVICE, &operation, input).await
}

const READERS: &[(&str, ReadPropertiesFn)] = &[
    ("AWS::EC2::SecurityGroup", |job| Box::pin(read_group(job))),
    ("AWS::EC2::SecurityGroupEgress", |job| {
        Box::pin(read_rule(job))
    }),
    ("AWS::EC2::SecurityGroupIngress", |job| {
        Box::pin(read_rule(job))
    }),
];

async fn read_rule(job: &ResourceJob<'_>) -> Result<Value, CallError> {
    let input = json!({ "SecurityGroupRuleIds": [job.id()] });
    job.fetch(
        SERVICE,
        "DescribeSecurityGroupRules",
        input,
        "/SecurityGroupRules/0",
    )
    .await
}

async fn read_group(job: &ResourceJob<'_>) -> Result<Value, CallError> {
    let input = json!({ "GroupIds": [job.id()] });
    let group = job
        .fetch(
            SERVICE,
            "DescribeSecurityGroups",
            input,
            "/SecurityGroups/0",
        )
        .await?;
    let input = json!({ "Filters": [{ "Name": "group-id", "Values": [job.id()] }] });
    let rules = job
        .fetch_optional(
            SERVICE,
            "DescribeSecurityGroupRules",
            input,
            "/SecurityGroupRules",
        )
        .await?;
    let (egress, ingress): (Vec<Value>, Vec<Value>) = items(&rules)
        .map(template_rule)
        .partition(|rule| rule["IsEgress"] == true);
    Ok(
        json!({ "Tags": group["Tags"], "SecurityGroupEgress": egress, "SecurityGroupIngress": ingress }),
    )
}

/// Converts a rule from EC2's response format by adding the property names that CloudFormation
/// templates use.
fn template_rule(rule: &Value) -> Value {
    let mut named = rule.clone();
    named["CidrIp"] = named["CidrIpv4"].take();
    let side = if rule["IsEgress"] == true {
        "Destination"
    } else {
        "Source"
    };
    named[format!("{side}SecurityGroupId")] = rule["ReferencedGroupInfo"]["GroupId"].clone();
    named[format!("{side}PrefixListId")] = rule["PrefixListId"].clone();
    named
}
