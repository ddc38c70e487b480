//! The identities with which a service calls other services. There are four:
//!
//! - The caller of the request: directly, [through the service](Context::via), or
//!   [after the request](Context::resume_as).
//! - A [role](Context::assume_role) that a caller has passed to the service.
//! - The [service principal](Context::of_service), which resource policies must allow.
//! - A [service-linked identity](Context::service_linked), for resources that the service manages.
//!
//! Deliveries, background work and requests at a service's own URLs start with an
//! [anonymous](Context::in_account) context. It can read the account's documents, and call nothing.

use hearth_aws_protocol::shape::{Shape, ShapeKind};
use hearth_core::iam::{IamEntity, role_key_from_arn};
use hearth_core::ids::AccountId;
use hearth_core::policy::is_like;
use serde_json::{Map, Value};

use crate::authority::ConditionContext;
use crate::{
    AccessQuery, CallError, Caller, Context, Error, Identity, PermissionEvaluator, Permissions,
};

impl Context {
    pub(crate) fn with_identity(&self, caller: Caller, permissions: Permissions) -> Self {
        Self {
            caller,
            permissions,
            ..self.clone()
        }
    }

    /// Returns an anonymous context for the documents of an account. It has no permissions.
    #[must_use]
    pub fn in_account(&self, account: &AccountId) -> Self {
        self.with_identity(Caller::anonymous(account.clone()), Permissions::none())
    }

    /// Returns a context in which a service acts as its service principal on behalf of one of the
    /// account's resources, such as a topic. `service` is the principal's name:
    /// `sns.amazonaws.com`. The resource policy of each resource that it accesses must allow that
    /// principal.
    #[must_use]
    pub fn as_service_principal(&self, service: &str, source_arn: &str) -> Self {
        let caller = Caller::service(self.account(), service, source_arn);
        let permissions = self.platform.permissions(&caller);
        self.with_identity(caller, permissions)
    }

    /// Returns the context in which a service uses a role of this account for one of its resources.
    /// The role's existence and trust policy are checked at each use.
    ///
    /// # Errors
    /// `AccessDeniedException` if the role does not exist or does not trust the service, or
    /// `ServiceUnavailable` if this node has not received all roles yet.
    pub fn assume_role(
        &self,
        role: &str,
        service: &str,
        source_arn: &str,
    ) -> Result<Self, CallError> {
        let assumed = self
            .platform
            .assume_role(self.account(), role, service, source_arn);
        let (caller, permissions) = assumed.ok_or_else(|| {
            if !self.platform.mirror().is_complete() {
                return Error::service_unavailable("Not all roles are known here yet.").into();
            }
            let text = format!("The role {role} does not exist or does not trust {service}.");
            CallError::new("AccessDeniedException", text, 403)
        })?;
        let mut session = self.with_identity(caller, permissions);
        session.request.on_behalf_of = Some(source_arn.to_owned());
        Ok(session)
    }

    /// Returns a context that may run `actions` on the account's resources that match `resource`, and
    /// nothing else. Both may have wildcards. It corresponds to a service-linked role of AWS, and is
    /// for resources that the service manages or whose use was authorized when they were configured.
    /// Its calls do not count against the account's rate.
    #[must_use]
    pub fn service_linked(
        &self,
        service: &str,
        actions: &'static [&'static str],
        resource: &str,
    ) -> Self {
        let resource = resource.to_owned();
        let caller = Caller::service(self.account(), service, &resource);
        let permissions = Permissions::from_evaluator(ServiceLinked { actions, resource });
        self.within_call().with_identity(caller, permissions)
    }

    /// Returns the context in which a service, such as `secretsmanager`, makes requests for the caller
    /// with the caller's permissions. AWS calls this a forward access session.
    #[must_use]
    pub fn via(&self, service: &str) -> Self {
        let forwarded = ForwardAccessSession {
            caller: self.permissions.clone(),
            principal: format!("{service}.amazonaws.com"),
            endpoint: format!("{service}.{}.amazonaws.com", self.region),
        };
        self.with_identity(self.caller.clone(), Permissions::from_evaluator(forwarded))
    }

    /// Rejects a call to another service from an anonymous context.
    pub fn check_identity(&self) -> Result<(), Error> {
        match self.caller.identity {
            Identity::Anonymous => Err(Error::access_denied(
                "The request has no identity: its caller or role does not exist or cannot be assumed.",
            )),
            _ => Ok(()),
        }
    }

    /// Checks `iam:PassRole` for a role that the caller passes to a service such as
    /// `sns.amazonaws.com`. [`Service::authorize`](crate::Service::authorize) does so for all
    /// members that name roles, so a handler needs this only for roles in maps and documents.
    ///
    /// # Errors
    /// The caller's policies do not allow it, or the role belongs to another account.
    pub fn check_pass_role(&self, role: &str, service: &str) -> Result<(), Error> {
        let mut condition_keys = ConditionContext::default();
        condition_keys.add("iam:passedtoservice", service);
        if let Some((owner, key)) = role_key_from_arn(role) {
            let mirror = self.platform.mirror();
            if mirror.are_separate_accounts(self.account(), &owner) {
                return Err(Error::access_denied(
                    "Cross-account pass role is not allowed.",
                ));
            }
            let record = mirror.get::<IamEntity>(&owner, &key.document());
            let tags = record.map(|record| record.entity.tags.clone());
            condition_keys.add_resource_tags("iam", &tags.unwrap_or_default());
        }
        self.permissions.check_access(&AccessQuery {
            context: &condition_keys.context(),
            ..AccessQuery::new("iam:PassRole", role)
        })
    }
}

struct ServiceLinked {
    actions: &'static [&'static str],
    resource: String,
}

impl PermissionEvaluator for ServiceLinked {
    fn check(&self, question: &AccessQuery<'_>) -> Result<(), Error> {
        let (action, resource) = (question.action, question.resource);
        self.resource_policy_allows(question)
            .then_some(())
            .ok_or_else(|| {
                Error::access_denied(format!(
                    "The service is not authorized to perform: {action} on resource: {resource}"
                ))
            })
    }

    fn resource_policy_allows(&self, question: &AccessQuery<'_>) -> bool {
        let has_action = |action: &&str| is_like(action, question.action);
        question.is_own
            && self.actions.iter().any(has_action)
            && is_like(&self.resource, question.resource)
    }
}

/// The permissions of a caller whose request a service forwards.
struct ForwardAccessSession {
    caller: Permissions,
    principal: String,
    endpoint: String,
}

impl ForwardAccessSession {
    /// Evaluates a query with this service added to the `aws:CalledVia` condition keys. Services
    /// later in the call chain have added their keys already.
    fn evaluate<T>(
        &self,
        question: &AccessQuery<'_>,
        query: impl FnOnce(&AccessQuery<'_>) -> T,
    ) -> T {
        let mut context = question.context.to_vec();
        if !context.iter().any(|(key, _)| *key == "aws:calledvia") {
            context.push(("aws:viaawsservice", "true"));
            context.push(("aws:calledvialast", &self.principal));
            context.push(("kms:viaservice", &self.endpoint));
        }
        context.retain(|(key, _)| *key != "aws:calledviafirst");
        context.push(("aws:calledviafirst", &self.principal));
        context.push(("aws:calledvia", &self.principal));
        query(&AccessQuery {
            context: &context,
            ..*question
        })
    }
}

impl PermissionEvaluator for ForwardAccessSession {
    fn check(&self, question: &AccessQuery<'_>) -> Result<(), Error> {
        self.evaluate(question, |full| self.caller.check_access(full))
    }

    fn resource_policy_allows(&self, question: &AccessQuery<'_>) -> bool {
        self.evaluate(question, |full| self.caller.resource_policy_allows(full))
    }
}

/// Returns the role ARNs that an input passes to the service, in members at any depth.
pub(crate) fn passed_roles<'a>(shape: &Shape, input: &'a Map<String, Value>) -> Vec<&'a str> {
    let mut roles = Vec::new();
    for member in shape.members() {
        match input.get(member.name) {
            Some(Value::String(role)) if is_role(member.name) && !role.is_empty() => {
                roles.push(role.as_str());
            }
            Some(value) => collect_roles(member.shape, value, &mut roles),
            None => {}
        }
    }
    roles
}

fn collect_roles<'a>(shape: &Shape, value: &'a Value, roles: &mut Vec<&'a str>) {
    match (&shape.kind, value) {
        (ShapeKind::Structure { .. }, Value::Object(input)) => {
            roles.extend(passed_roles(shape, input))
        }
        (ShapeKind::List { member, .. }, Value::Array(items)) => {
            items
                .iter()
                .for_each(|item| collect_roles(member, item, roles));
        }
        (ShapeKind::Map { value: shape, .. }, Value::Object(entries)) => {
            entries
                .values()
                .for_each(|item| collect_roles(shape, item, roles));
        }
        _ => {}
    }
}

/// Whether a member holds a role ARN, judged by the member names that AWS's API models use for
/// roles.
fn is_role(member: &str) -> bool {
    let endings = ["RoleArn", "RoleARN", "roleArn", "SnsCallerArn"];
    member == "Role" || endings.iter().any(|ending| member.ends_with(ending))
}
