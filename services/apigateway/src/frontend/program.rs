//! A deployed API, compiled for serving requests. It is built once from a deployment's snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;

use hearth_apigateway_shared::integration::{Templates, selection_pattern, templates};
use hearth_apigateway_shared::mapping::Mapping;
use hearth_core::bounded::java::JavaRegex;
use hearth_core::policy::Policy;
use serde_json::{Map, Value};

use super::binary::BinaryMediaTypes;
use super::routes::RouteTable;
use super::schema::ModelValidators;
use crate::definition::RestApiDefinition;
use crate::entity::Entity;
use crate::integrations::{STREAM_MAX_MS, TIMEOUT_MAX_MS};
use crate::snapshot::Snapshot;

const DENY_ALL: &str =
    r#"{"Statement":[{"Effect":"Deny","Principal":"*","Action":"*","Resource":"*"}]}"#;

/// A deployed API.
#[derive(Debug)]
pub(crate) struct CompiledApi {
    /// The settings of the API.
    pub(super) api: Entity,
    /// The policy that allows or denies requests.
    pub(super) policy: Option<Policy>,
    /// The binary media types.
    pub(super) binary: BinaryMediaTypes,
    pub(super) routes: RouteTable,
    /// The authorizers by id.
    pub(super) authorizers: BTreeMap<String, Entity>,
    /// The gateway responses by type.
    pub(super) responses: BTreeMap<String, Entity>,
    pub(super) schemas: ModelValidators,
}

/// A resource with methods.
#[derive(Debug, Default)]
pub(super) struct Resource {
    pub(super) id: String,
    /// The path with its variables: `/pets/{id}`.
    pub(super) path: String,
    /// The methods by name.
    pub(super) methods: BTreeMap<String, Arc<Method>>,
}

/// A method of a deployed API, compiled for serving requests.
#[derive(Debug, Default)]
pub(super) struct Method {
    /// The method as AWS returns it.
    pub(super) shown: Entity,
    /// The request validator.
    pub(super) validator: Entity,
    pub(super) integration: Integration,
}

/// The backend of a deployed method, with its parsed mappings and templates.
#[derive(Debug, Default)]
pub(super) struct Integration {
    /// The integration type, such as `AWS_PROXY`.
    pub(super) kind: String,
    /// The method of requests to the endpoint, if it is not the client's.
    pub(super) method: Option<String>,
    pub(super) uri: String,
    /// The role that the integration uses.
    pub(super) credentials: Option<String>,
    pub(super) parameters: Vec<Mapping>,
    /// The parameters that are part of the cache key.
    pub(super) cache_keys: Vec<Mapping>,
    pub(super) templates: Templates,
    pub(super) passthrough: String,
    pub(super) content_handling: Option<String>,
    pub(super) timeout_ms: u64,
    /// Whether the function's response is streamed to clients.
    pub(super) is_streamed: bool,
    pub(super) responses: Vec<CompiledIntegrationResponse>,
}

/// The rule that maps an endpoint's response to a client response, with its pattern and templates
/// compiled.
#[derive(Debug, Default)]
pub(super) struct CompiledIntegrationResponse {
    pub(super) status: u16,
    /// The selection pattern, which is matched against the endpoint's status or error. `None` for
    /// the default response.
    pub(super) pattern: Option<JavaRegex>,
    pub(super) parameters: Vec<Mapping>,
    pub(super) templates: Templates,
    pub(super) content_handling: Option<String>,
}

impl CompiledApi {
    /// Compiles a deployment's snapshot.
    pub(super) fn new(snapshot: Snapshot) -> Self {
        let Snapshot { api, definition } = snapshot;
        let mut routes = RouteTable::default();
        for (id, resource) in &definition.resources {
            let methods = resource.methods.iter().map(|(name, shown)| {
                let validator = shown.text("requestValidatorId");
                let validator = validator.and_then(|id| definition.validators.get(id));
                let integration = shown.map("methodIntegration").cloned();
                let method = Method {
                    validator: validator.cloned().unwrap_or_default(),
                    integration: Integration::new(
                        &Value::from(integration.unwrap_or_default()).into(),
                    ),
                    shown: shown.clone(),
                };
                (name.clone(), Arc::new(method))
            });
            let methods: BTreeMap<_, _> = methods.collect();
            if !methods.is_empty() {
                routes.add(Arc::new(Resource {
                    id: id.clone(),
                    path: definition.path(id),
                    methods,
                }));
            }
        }
        // A stored policy that cannot be parsed must not leave the API open.
        let policy = api.text("policy").map(|text| {
            let parsed = hearth_core::json::from_str(text)
                .or_else(|_| hearth_core::json::from_str(DENY_ALL));
            parsed.expect("DENY_ALL is a policy")
        });
        Self {
            policy,
            binary: BinaryMediaTypes::new(api.get("binaryMediaTypes")),
            routes,
            authorizers: definition.authorizers,
            responses: definition.responses,
            schemas: ModelValidators::new(&definition.models),
            api,
        }
    }
}

impl Integration {
    // Harmless: timeouts are validated when they are stored, so none is negative.
    pub(super) fn new(shown: &Entity) -> Self {
        let text = |member: &str| shown.text(member).map(str::to_owned);
        let responses = shown
            .map("integrationResponses")
            .into_iter()
            .flat_map(Map::values);
        let responses =
            responses.map(|response| CompiledIntegrationResponse::new(&response.clone().into()));
        let timeout = shown.get("timeoutInMillis").and_then(Value::as_i64);
        let timeout = timeout.unwrap_or(TIMEOUT_MAX_MS).clamp(1, STREAM_MAX_MS);
        Self {
            kind: text("type").unwrap_or_default(),
            method: text("httpMethod").filter(|method| method != "ANY"),
            uri: text("uri").unwrap_or_default(),
            credentials: text("credentials"),
            parameters: Mapping::all(shown.map("requestParameters")),
            cache_keys: cache_keys(shown),
            templates: templates(shown.map("requestTemplates")),
            passthrough: text("passthroughBehavior").unwrap_or_default(),
            content_handling: text("contentHandling"),
            timeout_ms: u64::try_from(timeout).unwrap_or(0),
            is_streamed: shown.text("responseTransferMode") == Some("STREAM"),
            responses: responses.collect(),
        }
    }
}

impl CompiledIntegrationResponse {
    fn new(shown: &Entity) -> Self {
        let pattern = shown
            .text("selectionPattern")
            .filter(|pattern| !pattern.is_empty());
        // Harmless: a deployment has only valid patterns. In a test invocation, an invalid one
        // matches nothing.
        let nothing = |_| JavaRegex::new("[^\\s\\S]").expect("an empty class is a pattern");
        let pattern = pattern.map(|pattern| selection_pattern(pattern).unwrap_or_else(nothing));
        // Harmless: the client gets a 500 if the configured status is not a number.
        let status = |text: &str| text.parse().unwrap_or(500);
        Self {
            status: shown.text("statusCode").map_or(200, status),
            pattern,
            parameters: Mapping::all(shown.map("responseParameters")),
            templates: templates(shown.map("responseTemplates")),
            content_handling: shown.text("contentHandling").map(str::to_owned),
        }
    }
}

/// Checks that all patterns and models of an API can be compiled.
///
/// # Errors
/// The message for the client, which names the first invalid one.
pub(crate) fn check_patterns(definition: &RestApiDefinition) -> Result<(), String> {
    let methods = definition
        .resources
        .values()
        .flat_map(|one| one.methods.values());
    let responses = methods.filter_map(|method| {
        method
            .map("methodIntegration")?
            .get("integrationResponses")?
            .as_object()
    });
    for response in responses.flat_map(Map::values) {
        if let Some(pattern) = response["selectionPattern"].as_str() {
            selection_pattern(pattern)
                .map_err(|_| format!("Invalid selection pattern specified: {pattern}"))?;
        }
    }
    for authorizer in definition.authorizers.values() {
        if let Some(pattern) = authorizer.text("identityValidationExpression") {
            JavaRegex::whole(pattern).map_err(|_| {
                format!("Invalid identity validation expression specified: {pattern}")
            })?;
        }
    }
    let schemas = ModelValidators::new(&definition.models);
    let methods = definition
        .resources
        .values()
        .flat_map(|one| one.methods.values());
    let validated = methods.filter(|method| {
        let validator = method
            .text("requestValidatorId")
            .and_then(|id| definition.validators.get(id));
        validator.is_some_and(|validator| validator.is("validateRequestBody"))
    });
    let models = validated.filter_map(|method| method.map("requestModels"));
    let mut models = models.flat_map(Map::values).filter_map(Value::as_str);
    match models.find(|model| schemas.validator(model).is_none()) {
        Some(model) => Err(format!(
            "Invalid model specified: {model} has a pattern or a reference that cannot be compiled"
        )),
        None => Ok(()),
    }
}

/// Returns the cache key parameters. All values of a parameter are included.
fn cache_keys(shown: &Entity) -> Vec<Mapping> {
    let mapped = shown.map("requestParameters");
    let names = shown.get("cacheKeyParameters").and_then(Value::as_array);
    let names = names.into_iter().flatten().filter_map(Value::as_str);
    let named = names.enumerate().map(|(number, name)| {
        let from = mapped.and_then(|mapped| mapped.get(name)?.as_str());
        let from = from
            .unwrap_or(name)
            .replace("request.querystring.", "request.multivaluequerystring.")
            .replace("request.header.", "request.multivalueheader.");
        (format!("integration.request.header.{number}"), from.into())
    });
    Mapping::all(Some(&named.collect()))
}
