//! Serves the links in SNS messages: to confirm a subscription, to unsubscribe, and to download the
//! certificate that verifies signatures. These requests are not signed, because knowing a link is
//! sufficient authorization.

use bytes::Bytes;
use hearth_core::Arn;
use hearth_core::ids::AccountId;
use hearth_kit::{Context, Error, FrontendFuture, HttpFrontend, Mirror, SerializedOutput};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use percent_encoding::percent_decode_str;

use crate::documents::Certificate;
use crate::model::codes;
use crate::{MODEL, subscriptions};

/// Returns the endpoints that the service serves itself.
pub(crate) fn http_frontend() -> HttpFrontend {
    HttpFrontend {
        name: "SubscriptionLink",
        body_max_bytes: HttpFrontend::SMALL_BODY_MAX_BYTES,
        owner,
        serve,
    }
}

/// Returns the id of the certificate at a URL path.
fn certificate(path: &str) -> Option<&str> {
    path.strip_prefix("/SimpleNotificationService-")?
        .strip_suffix(".pem")
}

/// Returns the value of a URL query parameter.
fn parameter(parts: &Parts, name: &str) -> Option<String> {
    let mut pairs = parts
        .uri
        .query()?
        .split('&')
        .filter_map(|pair| pair.split_once('='));
    let (_, value) = pairs.find(|(key, _)| *key == name)?;
    Some(percent_decode_str(value).decode_utf8().ok()?.into_owned())
}

fn owner(mirror: &Mirror, parts: &Parts) -> Option<AccountId> {
    if parts.method != Method::GET {
        return None;
    }
    if let Some(id) = certificate(parts.uri.path()) {
        return Some(mirror.by_id::<Certificate>(id)?.0);
    }
    if parts.uri.path() != "/" {
        return None;
    }
    let named = match &*parameter(parts, "Action")? {
        "ConfirmSubscription" => parameter(parts, "TopicArn")?,
        "Unsubscribe" => parameter(parts, "SubscriptionArn")?,
        _ => return None,
    };
    Arn::parse(&named)?.owner()
}

fn serve(cx: &Context, request: Request<Bytes>) -> FrontendFuture<'_> {
    Box::pin(async move {
        let (parts, _) = request.into_parts();
        let Some(id) = certificate(parts.uri.path()) else {
            let result = handle_link(cx, &parts).await;
            return result.unwrap_or_else(|error| MODEL.error_response(&error, &cx.request.id));
        };
        let found = cx.platform.mirror().by_id::<Certificate>(id);
        let mut response = Response::default();
        match found {
            Some((_, certificate)) => *response.body_mut() = certificate.pem.clone().into(),
            None => *response.status_mut() = StatusCode::NOT_FOUND,
        }
        let kind = HeaderValue::from_static("application/x-pem-file");
        response.headers_mut().insert(CONTENT_TYPE, kind);
        response
    })
}

/// Runs the operation of a link.
async fn handle_link(cx: &Context, parts: &Parts) -> Result<Response<Bytes>, Error> {
    let form = Bytes::from(parts.uri.query().unwrap_or_default().to_owned());
    let route = MODEL.route(parts, &form)?;
    let members = MODEL.members(&route, parts, &form)?;
    MODEL.check(route.operation, &members)?;
    let output = match route.operation.name {
        "ConfirmSubscription" => {
            let input = members.into_input()?;
            SerializedOutput::from_output(&subscriptions::confirm(cx, input, false).await?)?
        }
        "Unsubscribe" => {
            let input = members.into_input()?;
            SerializedOutput::from_output(&subscriptions::cancel(cx, input, false).await?)?
        }
        _ => {
            return Err(Error::new(
                codes::ACCESS_DENIED,
                "The request needs a signature.",
            ));
        }
    };
    Ok(MODEL.success(route.operation, &output, &cx.request.id))
}
