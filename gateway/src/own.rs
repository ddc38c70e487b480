//! The cluster's own services, for functions that the cluster runs by itself: for their destinations
//! and the sources of their events. The caller is the function's role.

use std::sync::{Arc, Weak};

use async_trait::async_trait;
use bytes::Bytes;
use hearth_aws_client::{Own, OwnCaller};
use hearth_aws_protocol::ApiError;
use hearth_kit::{Asked, Caller, Platform as _, Question};
use http::{Request, Response};
use http_body_util::BodyExt as _;

use crate::app::App;
use crate::http::answer;
use crate::outside::{self, Needed};
use crate::platform;

/// The services of a gateway.
#[derive(Debug)]
struct OwnServices(Weak<App>);

/// Lets functions reach the services of this gateway.
pub(crate) fn connect(app: &Arc<App>) {
    let own = Arc::new(OwnServices(Arc::downgrade(app)));
    app.lambda.events.services.set_own(own);
}

/// Returns the session of a function's or a pipe's role, if the role trusts that service.
fn session(app: &App, caller: &OwnCaller) -> Result<Caller, ApiError> {
    let account = caller.account.parse();
    let account = account.map_err(|_| ApiError::validation("The account is invalid."))?;
    let (role, region) = (&caller.role, &app.functions.catalog.region);
    let assume = |service: &str, resource: &str| {
        let source = format!(
            "arn:aws:{service}:{region}:{account}:{resource}{}",
            caller.name
        );
        app.assume_role(&account, role, &format!("{service}.amazonaws.com"), &source)
    };
    let identity = assume("lambda", "function:").or_else(|| assume("pipes", "pipe/"));
    let identity = identity.ok_or_else(|| {
        if !app.iam.directory.is_complete() {
            return ApiError::service_unavailable("Not all roles are known here yet.");
        }
        ApiError::access_denied(format!(
            "The role {role} does not exist or cannot be assumed."
        ))
    })?;
    Ok(identity.0)
}

#[async_trait]
impl Own for OwnServices {
    fn has(&self, service: &str) -> bool {
        let app = self.0.upgrade();
        app.is_some_and(|app| app.services.named(service).is_some())
    }

    async fn authorize(&self, caller: &OwnCaller, action: &str, arn: &str) -> Result<(), ApiError> {
        let app = self.0.upgrade();
        let app = app.ok_or_else(|| ApiError::service_unavailable("The gateway ends."))?;
        let cx = platform::context(&app, &session(&app, caller)?, Asked::default());
        match outside::named(caller.service) {
            Some(_) => {
                outside::authorize(&app, &cx, vec![Needed::of_role(&cx, action, arn)?]).await
            }
            None => cx.authorize(&Question::new(action, arn)).await,
        }
    }

    async fn answer(&self, caller: &OwnCaller, request: Request<Bytes>) -> Response<Bytes> {
        let app = self.0.upgrade();
        let found = app
            .as_ref()
            .and_then(|app| Some((app, app.services.named(caller.service)?)));
        let Some((app, service)) = found else {
            let mut response = Response::new(Bytes::from_static(b"The gateway ends."));
            *response.status_mut() = http::StatusCode::SERVICE_UNAVAILABLE;
            return response;
        };
        let id = app.seams.random.uuid();
        let answered = async {
            let session = session(app, caller)?;
            let asked = Asked {
                id: id.clone(),
                origin: format!("http://{}", app.address()),
                trace_id: caller.trace.clone(),
            };
            let (parts, body) = request.into_parts();
            let route = service.model.route(&parts, &body);
            let sent = (&parts, &body);
            Box::pin(answer(app, service, route, (session, asked), sent)).await
        };
        match answered.await {
            Ok(response) => {
                let (parts, body) = response.into_parts();
                let body = body.collect().await;
                let body = body.map(|body| body.to_bytes()).unwrap_or_default();
                Response::from_parts(parts, body)
            }
            Err(error) => service.model.failure(&error, &id),
        }
    }
}
