//! Service-linked roles: CreateServiceLinkedRole, DeleteServiceLinkedRole,
//! GetServiceLinkedRoleDeletionStatus. On AWS, such a role gives permissions to one AWS service.
//! Hearth's services do not use these roles, but the operations exist because templates create
//! them.

use hearth_aws_protocol::ApiError;
use hearth_core::iam::{IamEntity, IamKey};
use hearth_core::limits::SESSION_DEFAULT_S;
use hearth_kit::Context;
use serde_json::json;

use super::change::IamChange;
use super::entities::{change, delete_checked, read};
use super::{Members, codes, no_such_entity, show};
use crate::{
    CreateServiceLinkedRoleRequest, CreateServiceLinkedRoleResponse,
    DeleteServiceLinkedRoleRequest, DeleteServiceLinkedRoleResponse,
    GetServiceLinkedRoleDeletionStatusRequest, GetServiceLinkedRoleDeletionStatusResponse,
};

/// The table of service-linked roles, one line per service. The included file documents its
/// columns.
const ROLES: &str = include_str!("linked.txt");
/// The IAM path prefix of all service-linked roles.
const PATH: &str = "/aws-service-role/";
const DOMAIN: &str = ".amazonaws.com";

/// The definition of a service-linked role: one row of `linked.txt`.
#[derive(Debug, PartialEq, Eq)]
struct LinkedRoleSpec {
    role: &'static str,
    policy: &'static str,
    takes_suffix: bool,
}

/// Returns the definition of the service-linked role for a service name such as
/// `ecs.amazonaws.com`.
fn linked(service: &str) -> Option<LinkedRoleSpec> {
    let service = service.strip_suffix(DOMAIN)?;
    ROLES.lines().find_map(|line| {
        let mut columns = line.split(' ');
        let is_it = columns.next() == Some(service);
        is_it.then_some(LinkedRoleSpec {
            role: columns.next()?,
            policy: columns.next()?,
            takes_suffix: columns.next().is_some(),
        })
    })
}

/// Returns the name of a service-linked role, with the optional custom suffix.
fn name(role: &str, suffix: Option<&str>) -> String {
    let suffix = suffix.map(|suffix| format!("_{suffix}"));
    format!("AWSServiceRoleFor{role}{}", suffix.unwrap_or_default())
}

/// Returns the ARN of the service-linked role that a request creates, or whose deletion status it
/// queries. The ARN must be derived, because policies refer to it but the request does not contain
/// it.
pub(super) fn arn(cx: &Context, members: &Members) -> Option<String> {
    let role = match members.optional("DeletionTaskId") {
        // A deletion task id has the form `task/aws-service-role/SERVICE/ROLE/ID`.
        Some(task) => task.strip_prefix("task")?.rsplit_once('/')?.0.to_owned(),
        None => {
            let service = members.optional("AWSServiceName")?;
            let suffix = members.optional("CustomSuffix");
            let name = linked(&service).map(|linked| name(linked.role, suffix.as_deref()));
            format!("{PATH}{service}/{}", name.unwrap_or_default())
        }
    };
    Some(format!("arn:aws:iam::{}:role{role}", cx.account().as_str()))
}

/// Returns the service in the path of a service-linked role.
fn service(path: &str) -> Option<&str> {
    path.strip_prefix(PATH)?.strip_suffix('/')
}

/// Whether an entity is a service-linked role.
pub(super) fn is_linked(entity: &IamEntity) -> bool {
    matches!(entity.key(), IamKey::Role(_)) && service(&entity.path).is_some()
}

/// Returns the ARN of the managed policy that is attached to a service-linked role with this path
/// when the role is created.
pub(crate) fn policy(path: &str) -> Option<String> {
    let policy = linked(service(path)?)?.policy;
    Some(format!("arn:aws:iam::aws:policy{PATH}{policy}"))
}

/// Rejects the path of a user-created role if it is reserved for service-linked roles.
pub(super) fn check_path(path: &str) -> Result<(), ApiError> {
    if path.starts_with(PATH) {
        Err(invalid(format!(
            "The path {PATH} is reserved for service-linked roles"
        )))
    } else {
        Ok(())
    }
}

fn invalid(text: String) -> ApiError {
    ApiError::new(codes::INVALID_INPUT, text)
}

pub(super) async fn create(
    cx: &Context,
    input: CreateServiceLinkedRoleRequest,
) -> Result<CreateServiceLinkedRoleResponse, ApiError> {
    let service = input.aws_service_name;
    let linked = linked(&service);
    let linked = linked.ok_or_else(|| invalid(format!("{service} has no service-linked role")))?;
    if input.custom_suffix.is_some() && !linked.takes_suffix {
        return Err(invalid(format!(
            "Custom suffix is not allowed for {service}"
        )));
    }
    let name = name(linked.role, input.custom_suffix.as_deref());
    let trust = json!({"Version": "2012-10-17", "Statement": [
        {"Effect": "Allow", "Principal": {"Service": service}, "Action": "sts:AssumeRole"},
    ]});
    let create = IamChange::Create {
        key: IamKey::Role(name.clone()),
        path: format!("{PATH}{service}/"),
        description: input.description.unwrap_or_default(),
        tags: Default::default(),
        document: Some(trust.to_string()),
        max_session_s: SESSION_DEFAULT_S,
        boundary: None,
    };
    let role = change(cx, create).await;
    let role = role.map_err(|error| match error.code() {
        codes::ENTITY_ALREADY_EXISTS => invalid(format!(
            "Service role name {name} has been taken in this account, please try a different suffix."
        )),
        _ => error,
    })?;
    Ok(CreateServiceLinkedRoleResponse {
        role: Some(show::role(cx.account(), &role)),
    })
}

/// Deletes the role immediately. On AWS, the service must agree first.
pub(super) async fn delete(
    cx: &Context,
    input: DeleteServiceLinkedRoleRequest,
) -> Result<DeleteServiceLinkedRoleResponse, ApiError> {
    let name = input.role_name;
    let key = IamKey::Role(name.clone());
    let role = read(cx, key.clone()).await?;
    let check = |role: &IamEntity| {
        if is_linked(role) {
            Ok(())
        } else {
            Err(invalid(format!("{name} is not a service-linked role")))
        }
    };
    delete_checked(cx, key, check).await?;
    let task = format!("task{}{name}/{}", role.path, cx.uuid());
    Ok(DeleteServiceLinkedRoleResponse {
        deletion_task_id: Some(task),
    })
}

/// Reports the deletion of a service-linked role as succeeded. The role is always deleted before
/// the client receives the task id.
pub(super) async fn deletion_status(
    _: &Context,
    input: GetServiceLinkedRoleDeletionStatusRequest,
) -> Result<GetServiceLinkedRoleDeletionStatusResponse, ApiError> {
    let task = input.deletion_task_id;
    if !task.starts_with("task/aws-service-role/") {
        return Err(no_such_entity(format!(
            "Deletion task {task} is not found."
        )));
    }
    Ok(GetServiceLinkedRoleDeletionStatusResponse {
        status: Some("SUCCEEDED".to_owned()),
        reason: None,
    })
}

#[cfg(test)]
mod tests {
    use hearth_kit::{InMemoryPlatform, run};

    use super::*;

    #[test]
    fn policies_are_evaluated_for_the_role_that_a_request_means() {
        let cx = InMemoryPlatform::new(7).context(&"123456789012".parse().unwrap());
        let role = "aws-service-role/autoscaling.amazonaws.com/AWSServiceRoleForAutoScaling_a";
        let request = json!({"AWSServiceName": "autoscaling.amazonaws.com", "CustomSuffix": "a"});
        for (members, requested) in [
            (request, Some(role)),
            (
                json!({"DeletionTaskId": format!("task/{role}/1")}),
                Some(role),
            ),
            (
                json!({"AWSServiceName": "example.com"}),
                Some("aws-service-role/example.com/"),
            ),
            (json!({"RoleName": "r"}), None),
        ] {
            let requested = requested.map(|role| format!("arn:aws:iam::123456789012:role/{role}"));
            let members = Members(members.as_object().unwrap().clone());
            assert_eq!(arn(&cx, &members), requested);
        }
    }

    #[test]
    fn a_service_has_one_role_that_the_user_may_only_delete() {
        let cx = InMemoryPlatform::new(7).context(&"123456789012".parse().unwrap());
        let create = |service: &str, suffix: Option<&str>| {
            let input = CreateServiceLinkedRoleRequest {
                aws_service_name: service.to_owned(),
                custom_suffix: suffix.map(str::to_owned),
                description: None,
            };
            let created = run(super::create(&cx, input));
            created
                .map(|created| created.role.unwrap().role_name.unwrap())
                .map_err(|error| error.message().to_owned())
        };
        let (ecs, name) = ("ecs.amazonaws.com", "AWSServiceRoleForECS");
        assert_eq!(create(ecs, None).unwrap(), name);
        assert!(
            create(ecs, None)
                .unwrap_err()
                .starts_with("Service role name")
        );
        assert!(
            create(ecs, Some("a"))
                .unwrap_err()
                .starts_with("Custom suffix")
        );
        let suffixed = create("autoscaling.amazonaws.com", Some("a"));
        assert_eq!(suffixed.unwrap(), "AWSServiceRoleForAutoScaling_a");
        assert!(create("example.com", None).is_err());

        let role = IamKey::Role(name.to_owned());
        let arn = "arn:aws:iam::aws:policy/aws-service-role/AmazonECSServiceRolePolicy";
        let known = run(read(&cx, role.clone())).unwrap();
        assert!(known.rights().unwrap().attached.contains(arn));
        let detach = IamChange::Detach {
            key: role.clone(),
            arn: arn.to_owned(),
        };
        let rejected = run(change(&cx, detach)).unwrap_err();
        assert_eq!(rejected.code(), codes::UNMODIFIABLE_ENTITY);
        let rejected = run(super::super::entities::delete(&cx, role)).unwrap_err();
        assert_eq!(rejected.code(), codes::UNMODIFIABLE_ENTITY);
        let input = DeleteServiceLinkedRoleRequest {
            role_name: name.to_owned(),
        };
        let task = run(super::delete(&cx, input)).unwrap().deletion_task_id;
        assert!(
            task.unwrap()
                .starts_with("task/aws-service-role/ecs.amazonaws.com/")
        );
        assert_eq!(create(ecs, None).unwrap(), name);
    }
}
