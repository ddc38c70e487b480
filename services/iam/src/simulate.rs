//! The policy simulator: `SimulatePrincipalPolicy` and `SimulateCustomPolicy`. It uses the evaluator
//! that authorizes real requests. Source:
//! <https://docs.aws.amazon.com/IAM/latest/APIReference/API_SimulatePrincipalPolicy.html>

use std::collections::BTreeSet;

use hearth_aws_protocol::ApiError;
use hearth_core::Arn;
use hearth_core::iam::{IamKey, IamKind};
use hearth_core::policy::{AccessDecision, Effect, KNOWN, Policies, Policy, PolicySource, Request};
use hearth_kit::authority::ConditionContext;
use hearth_kit::{Context, DirectoryEntry};

use crate::errors::not_known_yet;
use crate::{
    ContextEntry, EvaluationResult, PermissionsBoundaryDecisionDetail, SimulateCustomPolicyRequest,
    SimulatePolicyResponse, SimulatePrincipalPolicyRequest, Statement, codes, directory,
    no_such_entity, page, resource,
};

/// The limit on the work of one simulation request, measured as the bytes of its policies times the
/// bytes of the values that they are compared with. When the limit is reached, the page of results
/// ends early.
const WORK_MAX: usize = 200_000_000;

/// A policy with the id and the type that results show for it.
struct NamedPolicy {
    id: String,
    kind: &'static str,
    policy: Policy,
}

/// The policies and the condition keys of a simulation.
#[derive(Default)]
struct Simulation {
    identity: Vec<NamedPolicy>,
    boundary: Option<Vec<NamedPolicy>>,
    resource: Option<NamedPolicy>,
    /// The ARN of the simulated caller, which a resource policy must name as its principal.
    caller: String,
    condition_keys: ConditionContext,
}

fn invalid(text: impl Into<String>) -> ApiError {
    ApiError::new(codes::INVALID_INPUT, text)
}

fn input_policies(member: &str, texts: Vec<String>) -> Result<Vec<NamedPolicy>, ApiError> {
    let parse = |(text, number): (String, usize)| {
        let policy = Policy::parse_new_identity(&text);
        let policy =
            policy.map_err(|error| invalid(format!("{member}.{number}: {}", error.message)))?;
        Ok(NamedPolicy {
            id: format!("{member}.{number}"),
            kind: "IAM Policy",
            policy,
        })
    };
    texts.into_iter().zip(1..).map(parse).collect()
}

fn stored_policies(record: &DirectoryEntry) -> impl Iterator<Item = NamedPolicy> {
    let entity = &record.entity;
    record.named_policies().map(|(name, policy)| NamedPolicy {
        id: match entity.kind {
            IamKind::Policy { .. } => name.to_owned(),
            _ => format!("{}_{}_{name}", entity.key().kind(), entity.name),
        },
        kind: "IAM Policy",
        policy: policy.clone(),
    })
}

impl Simulation {
    /// Adds the policies of a request to the simulation. A permissions boundary in the request
    /// replaces the principal's own boundary.
    fn add_policies(
        &mut self,
        identity: Vec<String>,
        boundary: Option<Vec<String>>,
        resource: Option<String>,
    ) -> Result<(), ApiError> {
        let identity = input_policies("PolicyInputList", identity)?;
        self.identity.extend(identity);
        if let Some(texts) = boundary.filter(|texts| !texts.is_empty()) {
            self.boundary = Some(input_policies("PermissionsBoundaryPolicyInputList", texts)?);
        }
        if let Some(text) = resource {
            let policy = hearth_core::json::from_str(&text);
            self.resource = Some(NamedPolicy {
                id: "ResourcePolicy".to_owned(),
                kind: "Resource Policy",
                policy: policy.map_err(|error| invalid(format!("ResourcePolicy: {error}")))?,
            });
        }
        Ok(())
    }

    fn evaluate(&self, action: &str, resource: &str, context: &[(&str, &str)]) -> EvaluationResult {
        let request = Request {
            callers: &[&self.caller],
            action,
            resource,
            context,
        };
        let policies = Policies {
            identity: self.identity.iter().map(|one| &one.policy).collect(),
            boundary: (self.boundary.as_ref())
                .map(|all| all.iter().map(|one| &one.policy).collect()),
            session: None,
            resource: self.resource.as_ref().map(|one| &one.policy),
            is_own: true,
        };
        let decision = policies.decide(&request);
        let (name, deciding) = match decision {
            AccessDecision::Allowed => ("allowed", Some(Effect::Allow)),
            AccessDecision::Refused(rejection) if rejection.is_explicit => {
                ("explicitDeny", Some(Effect::Deny))
            }
            AccessDecision::Refused(_) => ("implicitDeny", None),
        };
        let by_boundary =
            matches!(decision, AccessDecision::Refused(one) if one.by == PolicySource::Boundary);
        let boundary = self.boundary.iter().flatten();
        let all = self.identity.iter().chain(&self.resource);
        let (mut matched, mut missing) = (Vec::new(), BTreeSet::new());
        for one in all.chain(boundary.filter(|_| by_boundary)) {
            let effects = one.policy.effects(&request).into_iter();
            matched.extend(
                effects
                    .filter(|effect| Some(*effect) == deciding)
                    .map(|_| Statement {
                        source_policy_id: Some(one.id.clone()),
                        source_policy_type: Some(one.kind.to_owned()),
                        ..Statement::default()
                    }),
            );
            missing.extend(one.policy.missing_keys(&request));
        }
        let boundary = policies.boundary.map(|identity| {
            let alone = Policies {
                identity,
                is_own: true,
                ..Policies::default()
            };
            PermissionsBoundaryDecisionDetail {
                allowed_by_permissions_boundary: Some(
                    alone.decide(&request) == AccessDecision::Allowed,
                ),
            }
        });
        EvaluationResult {
            eval_action_name: Some(action.to_owned()),
            eval_resource_name: Some(resource.to_owned()),
            eval_decision: Some(name.to_owned()),
            matched_statements: Some(matched),
            missing_context_values: Some(missing.into_iter().map(str::to_owned).collect()),
            permissions_boundary_decision_detail: boundary,
            ..EvaluationResult::default()
        }
    }

    /// Evaluates each combination of an action and a resource, and returns one page of the results.
    fn run(
        &self,
        actions: &[String],
        mut resources: Vec<String>,
        entries: &[ContextEntry],
        page: &page::PageParams,
    ) -> Result<SimulatePolicyResponse, ApiError> {
        let mut provided = ConditionContext::default();
        for entry in entries {
            let key = entry.context_key_name.as_deref();
            let key = key.ok_or_else(|| invalid("A context entry has no ContextKeyName."))?;
            for value in entry.context_key_values.iter().flatten() {
                provided.add(key.to_ascii_lowercase(), value.as_str());
            }
        }
        // The request's context entries override the principal's condition keys. Keys that are in
        // neither count as absent.
        let is_provided = |key: &str| provided.iter().any(|(name, _)| name == key);
        let defaults = self
            .condition_keys
            .iter()
            .filter(|(key, _)| !is_provided(key));
        let context: Vec<_> = defaults
            .chain(provided.iter())
            .chain([(KNOWN, "*")])
            .collect();
        if resources.is_empty() {
            resources.push("*".to_owned());
        }
        let first: usize = match page.after.as_str() {
            "" => 0,
            after => after.parse().map_err(|_| invalid("Invalid Marker"))?,
        };
        let all = self.identity.iter().chain(&self.resource);
        let all = all.chain(self.boundary.iter().flatten());
        let policy_bytes: usize = all.map(|one| one.policy.text().len()).sum();
        let longest = |texts: &[String]| texts.iter().map(String::len).max().unwrap_or_default();
        let keys: usize = context
            .iter()
            .map(|(key, value)| key.len() + value.len())
            .sum();
        let work = (policy_bytes + 1_000) * (longest(&resources) + longest(actions) + keys);
        if work > WORK_MAX {
            return Err(invalid(
                "The policies and the context entries are too large.",
            ));
        }
        let size = page.size.min(WORK_MAX / work);
        let total = actions.len() * resources.len();
        let end = first.saturating_add(size).min(total);
        let evaluate = |pair: usize| {
            let (action, resource) = (pair / resources.len(), pair % resources.len());
            self.evaluate(&actions[action], &resources[resource], &context)
        };
        Ok(SimulatePolicyResponse {
            evaluation_results: Some((first..end).map(evaluate).collect()),
            is_truncated: Some(end < total),
            marker: (end < total).then(|| page::marker(&end.to_string())),
        })
    }
}

/// Returns the simulation of a user, group or role with its stored policies.
fn for_principal(cx: &Context, arn: &str) -> Result<Simulation, ApiError> {
    let record = Arn::parse(arn).and_then(|arn| resource::find(cx, arn));
    let record = record.filter(|record| !matches!(record.entity.key(), IamKey::Policy(_)));
    let record = record.ok_or_else(|| {
        let text = format!("The user, group or role {arn} cannot be found.");
        no_such_entity(text)
    })?;
    let (directory, account) = (directory(cx), cx.account());
    let records = directory
        .records_of(account, &record)
        .ok_or_else(not_known_yet)?;
    let mut simulation = Simulation {
        identity: records
            .iter()
            .flat_map(|one| stored_policies(one))
            .collect(),
        caller: arn.to_owned(),
        ..Simulation::default()
    };
    if let Some(boundary) = record
        .entity
        .rights()
        .and_then(|rights| rights.boundary.as_ref())
    {
        let records = directory
            .used_policies(account, [boundary])
            .ok_or_else(not_known_yet)?;
        simulation.boundary = Some(
            records
                .iter()
                .flat_map(|one| stored_policies(one))
                .collect(),
        );
    }
    if let Some((caller, _)) = cx.platform.identity(account, arn) {
        simulation.condition_keys =
            ConditionContext::for_caller(directory, &caller, &cx.region, cx.platform.unix_ms());
    }
    Ok(simulation)
}

pub(super) async fn principal_policy(
    cx: &Context,
    input: SimulatePrincipalPolicyRequest,
) -> Result<SimulatePolicyResponse, ApiError> {
    let mut simulation = for_principal(cx, &input.policy_source_arn)?;
    simulation.caller = input.caller_arn.unwrap_or(simulation.caller);
    let boundary = input.permissions_boundary_policy_input_list;
    simulation.add_policies(
        input.policy_input_list.unwrap_or_default(),
        boundary,
        input.resource_policy,
    )?;
    simulation.run(
        &input.action_names,
        input.resource_arns.unwrap_or_default(),
        &input.context_entries.unwrap_or_default(),
        &page::page(input.marker, input.max_items)?,
    )
}

pub(super) async fn custom_policy(
    _: &Context,
    input: SimulateCustomPolicyRequest,
) -> Result<SimulatePolicyResponse, ApiError> {
    let mut simulation = Simulation {
        caller: input.caller_arn.unwrap_or_default(),
        ..Simulation::default()
    };
    let boundary = input.permissions_boundary_policy_input_list;
    simulation.add_policies(input.policy_input_list, boundary, input.resource_policy)?;
    simulation.run(
        &input.action_names,
        input.resource_arns.unwrap_or_default(),
        &input.context_entries.unwrap_or_default(),
        &page::page(input.marker, input.max_items)?,
    )
}
