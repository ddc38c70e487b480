//! Requests to endpoints: the endpoint of a host name, its authorization and limits, and the choice
//! of a revision. All of it is read from the mirror. The gateway then invokes the revision.

use std::sync::Arc;

use bytes::Bytes;
use hearth_core::ids::AccountId;
use hearth_core::limits::SYNC_REQUEST_MAX_BYTES;
use hearth_core::name::FunctionRef;
use hearth_core::policy::Policy;
use hearth_kit::authority::ConditionContext;
use hearth_kit::throttle::{RateLimit, RateLimiters};
use hearth_kit::{
    AccessQuery, Context, Error, HttpFrontend, MetricScope, Mirror, StoredDocument, Tags,
    WatchedDocument,
};
use http::header::HOST;
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use parking_lot::Mutex;

use crate::documents::{Endpoint, State, WebFunction};
use crate::messages::{self, REQUEST_ID, RequestFacts, rejection, unknown_endpoint};
use crate::names;

/// The name of a request to an endpoint in metrics and policies.
pub const INVOKE: &str = "InvokeWebFunctionEndpoint";

/// AWS's limit on the head of a request, in bytes.
const HEAD_MAX_BYTES: usize = 128 << 10;
const METHODS: [Method; 7] = [
    Method::GET,
    Method::HEAD,
    Method::POST,
    Method::PUT,
    Method::PATCH,
    Method::OPTIONS,
    Method::DELETE,
];

pub(crate) const FRONTEND: HttpFrontend = HttpFrontend {
    name: INVOKE,
    body_max_bytes: SYNC_REQUEST_MAX_BYTES - HEAD_MAX_BYTES,
    owner: |mirror, parts| Some(find(mirror, parts)?.0),
    serve: |cx, request| Box::pin(std::future::ready(serve(cx, request))),
};

/// An endpoint as a gateway serves it. Its counters start again when the function changes.
#[derive(Debug)]
pub(crate) struct EndpointView {
    function: String,
    name: String,
    settings: Endpoint,
    state: State,
    /// The ids of the revisions, with their percentages.
    routes: Vec<(String, u32)>,
    /// The slots of the sandboxes that the endpoint may have. It is enforced here too, because other
    /// endpoints may give its revision more sandboxes.
    requests_max: Option<u32>,
    /// The deadlines of the running requests, if there is that maximum. A request counts only until
    /// its timeout, even if its client never reads the response.
    deadlines_ms: Mutex<Vec<u64>>,
    timeout_s: u32,
    rate: RateLimiters,
    access: Arc<(Option<Policy>, Tags)>,
}

impl WatchedDocument for WebFunction {
    type View = Vec<Arc<EndpointView>>;

    fn view(found: StoredDocument<Self>) -> Self::View {
        let (function, function_name) = (found.value, found.name);
        // Harmless: a policy that cannot be read denies everything.
        let parse = |text| hearth_core::json::from_str(text).unwrap_or_else(|_| Policy::deny_all());
        let policy = function.policy.as_ref().map(|policy| parse(&policy.text));
        let access = Arc::new((policy, found.tags));
        let view = |(name, endpoint): (&String, &Endpoint)| {
            let routes = function.routes(endpoint);
            let slots = routes.iter().map(|(revision, _)| revision.slots).max();
            Arc::new(EndpointView {
                function: function_name.clone(),
                name: name.clone(),
                settings: endpoint.clone(),
                state: function.endpoint_state(endpoint),
                routes: routes
                    .iter()
                    .map(|(one, weight)| (one.id.clone(), *weight))
                    .collect(),
                requests_max: endpoint
                    .max_environments
                    .zip(slots)
                    .map(|(max, slots)| max * slots),
                deadlines_ms: Mutex::default(),
                timeout_s: routes
                    .iter()
                    .map(|(one, _)| one.timeout_s)
                    .max()
                    .unwrap_or(0),
                rate: RateLimiters::default(),
                access: Arc::clone(&access),
            })
        };
        function.endpoints.iter().map(view).collect()
    }

    fn ids(view: &Self::View) -> Vec<String> {
        view.iter()
            .map(|endpoint| endpoint.settings.id.clone())
            .collect()
    }
}

/// Returns the endpoint of a request's host, with its account.
fn find(mirror: &Mirror, parts: &Parts) -> Option<(AccountId, Arc<EndpointView>)> {
    // Harmless: such a host names no endpoint.
    let host = parts.headers.get(HOST)?.to_str().ok()?.to_ascii_lowercase();
    // Servers build links from the host, so it must not also name another one.
    let has_port_only = host
        .split_once(':')
        .is_none_or(|(_, port)| port.parse::<u16>().is_ok());
    if !has_port_only || host.contains(['/', '@']) || parts.headers.get_all(HOST).iter().count() > 1
    {
        return None;
    }
    let (id, _) = host.split_once(".lambda-web.")?;
    let (account, all) = mirror.by_id::<WebFunction>(id)?;
    let endpoint = all.iter().find(|endpoint| endpoint.settings.id == id)?;
    Some((account, Arc::clone(endpoint)))
}

/// A request's place among the running requests of its endpoint.
#[derive(Debug)]
struct RequestSlot {
    endpoint: Arc<EndpointView>,
    deadline_ms: Option<u64>,
}

impl Drop for RequestSlot {
    fn drop(&mut self) {
        let Some(own_ms) = self.deadline_ms else {
            return;
        };
        let mut all = self.endpoint.deadlines_ms.lock();
        if let Some(index) = all.iter().position(|one_ms| *one_ms == own_ms) {
            all.swap_remove(index);
        }
    }
}

/// A response extension that makes the gateway send a request to a revision. The request counts
/// against its endpoint's limit until this value is dropped.
#[derive(Clone, derive_more::Debug)]
#[debug("WebRequest({function:?})")]
pub struct WebRequest {
    /// The function that runs the revision.
    pub function: FunctionRef,
    head: Vec<u8>,
    body: Bytes,
    slot: Arc<RequestSlot>,
}

impl WebRequest {
    /// Removes the request's head and body, and returns them as the payload of the invocation.
    pub fn take_payload(&mut self) -> Bytes {
        let mut payload = std::mem::take(&mut self.head);
        payload.extend_from_slice(&std::mem::take(&mut self.body));
        payload.into()
    }

    /// Counts the response in the endpoint's metrics, and gives it the request's id.
    pub fn complete<B>(&self, cx: &Context, response: &mut Response<B>) {
        self.slot.endpoint.complete(cx, response, true);
    }
}

fn serve(cx: &Context, request: Request<Bytes>) -> Response<Bytes> {
    let (parts, body) = request.into_parts();
    let found = find(cx.platform.mirror(), &parts);
    let Some((_, endpoint)) = found.filter(|(account, _)| account == cx.account()) else {
        return unknown_endpoint();
    };
    match endpoint.accept(cx, parts, body) {
        Ok(request) => {
            let mut response = Response::new(Bytes::new());
            response.extensions_mut().insert(request);
            response
        }
        Err(mut response) => {
            endpoint.complete(cx, &mut response, false);
            *response
        }
    }
}

impl EndpointView {
    fn accept(
        self: &Arc<Self>,
        cx: &Context,
        mut parts: Parts,
        body: Bytes,
    ) -> Result<WebRequest, Box<Response<Bytes>>> {
        let reject = |status, error_type, text: &str| Box::new(rejection(status, error_type, text));
        if !METHODS.contains(&parts.method) {
            return Err(reject(
                StatusCode::BAD_REQUEST,
                "",
                "The method is not supported.",
            ));
        }
        if self.settings.needs_iam {
            let checked = self.authorize(cx, &parts, &body);
            checked.map_err(|error| reject(error.status(), "", error.message()))?;
        }
        if self.state != State::Active {
            let text = "The endpoint has no active revision.";
            return Err(reject(
                StatusCode::CONFLICT,
                "Platform.EndpointNotActive",
                text,
            ));
        }
        let slot = self.admit(cx.platform.unix_ms())?;

        let facts = RequestFacts {
            id: &cx.request.id,
            endpoint: &self.name,
            source: cx.caller.source.map(|source| source.ip),
            body_bytes: body.len(),
        };
        messages::to_server(&mut parts.headers, facts);
        let target = &messages::target(&parts.uri, self.settings.needs_iam);
        let head = hearth_link::web::request_head(&parts.method, target, &parts.headers);
        if head.len() > HEAD_MAX_BYTES {
            let status = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
            return Err(reject(
                status,
                "Platform.HeaderTooLarge",
                "The headers are too large.",
            ));
        }
        let function = names::runner(cx, &self.function, self.choose_revision(cx));
        Ok(WebRequest {
            function: function.map_err(|error| messages::platform_failure(&error))?,
            head,
            body,
            slot: Arc::new(slot),
        })
    }

    /// Checks the signature and the signer's permission. A signer of another account needs both its
    /// own policies and the function's.
    fn authorize(&self, cx: &Context, parts: &Parts, body: &Bytes) -> Result<(), Error> {
        let mut caller = cx.platform.signer("lambda", parts, body)?.caller;
        caller.source = cx.caller.source;
        let permissions = cx.platform.permissions(&caller);
        let (policy, tags) = &*self.access;
        let mut condition_keys = ConditionContext::default();
        condition_keys.add_resource_tags("lambda", tags);
        let query = AccessQuery {
            action: &format!("lambda:{INVOKE}"),
            resource: &names::arn(
                cx.scope(),
                &format!("{}/endpoint/{}", self.function, self.name),
            ),
            policy: policy.as_ref(),
            is_own: caller.account == *cx.account(),
            context: &condition_keys.context(),
        };
        if !query.is_own && !permissions.resource_policy_allows(&query) {
            return Err(Error::access_denied(
                "The web function's policy does not allow the request.",
            ));
        }
        permissions.check_access(&query)
    }

    /// Applies the endpoint's limits. Each gateway counts its own requests.
    fn admit(self: &Arc<Self>, now_ms: u64) -> Result<RequestSlot, Box<Response<Bytes>>> {
        let throttle =
            |error_type, text| Box::new(rejection(StatusCode::TOO_MANY_REQUESTS, error_type, text));
        if let Some(rate) = self.settings.rate_limit {
            if rate == 0 {
                let (status, text) = (StatusCode::SERVICE_UNAVAILABLE, "The endpoint is disabled.");
                return Err(Box::new(rejection(
                    status,
                    "Platform.EndpointDisabled",
                    text,
                )));
            }
            let limit = RateLimit {
                per_s: rate.into(),
                burst: rate.into(),
            };
            if !self.rate.admits(String::new(), limit, now_ms) {
                return Err(throttle(
                    "Platform.EndpointRequestThrottle",
                    "The endpoint's rate limit is reached.",
                ));
            }
        }

        let deadline_ms = self
            .requests_max
            .map(|_| now_ms + u64::from(self.timeout_s) * 1_000);
        if let Some((max, deadline_ms)) = self.requests_max.zip(deadline_ms) {
            let mut running = self.deadlines_ms.lock();
            running.retain(|one_ms| *one_ms > now_ms);
            if running.len() >= max as usize {
                let text = "All environments of the endpoint are busy.";
                return Err(throttle("Platform.EndpointMaxEnvThrottle", text));
            }
            running.push(deadline_ms);
        }
        let endpoint = Arc::clone(self);
        Ok(RequestSlot {
            endpoint,
            deadline_ms,
        })
    }

    fn choose_revision(&self, cx: &Context) -> &str {
        match &self.routes[..] {
            [(first, weight), (second, _)] => {
                let mut random = [0; 4];
                cx.platform.fill_random(&mut random);
                if u32::from_le_bytes(random) % 100 < *weight {
                    first
                } else {
                    second
                }
            }
            routes => routes.first().map_or("", |(id, _)| id),
        }
    }

    fn complete<B>(&self, cx: &Context, response: &mut Response<B>, is_executed: bool) {
        messages::set(response.headers_mut(), REQUEST_ID, &cx.request.id);
        let status = response.status();
        let metrics = [
            (
                "ExecutedRequests",
                is_executed && status != StatusCode::TOO_MANY_REQUESTS,
            ),
            ("HTTPResponseStatusClass4XX", status.is_client_error()),
            ("HTTPResponseStatusClass5XX", status.is_server_error()),
        ];
        let scope = MetricScope {
            namespace: "AWS/Lambda/Web",
            dimensions: &[&[
                ("EndpointName", &self.name),
                ("FunctionName", &self.function),
            ]],
        };
        for (name, _) in metrics.into_iter().filter(|(_, applies)| *applies) {
            cx.count(cx.account(), scope, &[(name, "Count", 1.0)]);
        }
    }
}
