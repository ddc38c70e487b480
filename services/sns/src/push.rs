//! The registry of mobile apps and devices. Hearth stores it so that applications that register
//! their devices work, but cannot reach the push services: messages for devices are rejected.

use hearth_kit::{
    Context, DocumentType, Error, NewDocument, StoredDocument, too_many_writers, transact, uuid,
};
use serde::{Deserialize, Serialize};

use crate::attributes::Attributes;
use crate::model::{
    CreateEndpointResponse, CreatePlatformApplicationInput, CreatePlatformApplicationResponse,
    CreatePlatformEndpointInput, DeleteEndpointInput, DeletePlatformApplicationInput,
    Endpoint as ShownEndpoint, GetEndpointAttributesInput, GetEndpointAttributesResponse,
    GetPlatformApplicationAttributesInput, GetPlatformApplicationAttributesResponse,
    ListEndpointsByPlatformApplicationInput, ListEndpointsByPlatformApplicationResponse,
    ListPlatformApplicationsInput, ListPlatformApplicationsResponse, PlatformApplication,
    SetEndpointAttributesInput, SetPlatformApplicationAttributesInput, codes,
};
use crate::topics::arn_of;
use crate::{after, arn, invalid};

/// The push services that AWS knows.
const PLATFORMS: [&str; 11] = [
    "ADM",
    "APNS",
    "APNS_SANDBOX",
    "APNS_VOIP",
    "APNS_VOIP_SANDBOX",
    "BAIDU",
    "GCM",
    "MACOS",
    "MACOS_SANDBOX",
    "MPNS",
    "WNS",
];
/// The attributes that are secret.
const SECRETS: [&str; 2] = ["PlatformCredential", "PlatformPrincipal"];
/// The attributes of devices.
const OF_DEVICES: [&str; 3] = ["CustomUserData", "Enabled", "Token"];
/// The maximum length of `CustomUserData`.
const DATA_MAX: usize = 2_048;
/// The maximum number of apps per account, and of devices per app. Both limits are Hearth's own.
const APPS_MAX: u32 = 1_000;
const DEVICES_MAX: u32 = 100_000;
/// The number of items per page.
const PAGE: usize = 100;
/// The number of devices that one transaction deletes.
const DELETED: usize = 200;

/// A platform application for mobile push. Its document has the name `platform/name`, and the
/// document's secret part has the credentials.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PushApp {
    attributes: Attributes,
}

impl DocumentType for PushApp {
    const KIND: &'static str = "sns/app";
}

/// A device. Its document name consists of the app's document name and an id derived from the
/// token.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Device {
    attributes: Attributes,
}

impl DocumentType for Device {
    const KIND: &'static str = "sns/device";
}

fn no_app() -> Error {
    Error::new(codes::NOT_FOUND, "PlatformApplication does not exist")
}

fn no_device() -> Error {
    Error::new(codes::NOT_FOUND, "Endpoint does not exist")
}

/// Returns the document name for an app or device ARN, such as
/// `arn:aws:sns:us-east-1:123456789012:app/GCM/a`.
fn document<'a>(cx: &Context, kind: ArnKind, arn: &'a str) -> Result<&'a str, Error> {
    let ArnKind { member, prefix } = kind;
    arn::topic(cx, member, arn)?;
    let name = arn.strip_prefix(&arn_of(cx, prefix));
    name.ok_or_else(|| {
        invalid(format!(
            "{member} Reason: Wrong number of slashes in relative portion of the ARN."
        ))
    })
}

/// The request member that holds a kind of ARN, and the prefix of the ARN's resource part.
#[derive(Clone, Copy)]
struct ArnKind {
    member: &'static str,
    prefix: &'static str,
}

const APP: ArnKind = ArnKind {
    member: "PlatformApplicationArn",
    prefix: "app/",
};
const DEVICE: ArnKind = ArnKind {
    member: "EndpointArn",
    prefix: "endpoint/",
};

fn check_name(name: &str) -> Result<(), Error> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'.');
    let why = if name.is_empty() {
        "cannot be empty"
    } else if name.len() > 256 {
        "must be at most 256 characters long"
    } else if !name.bytes().all(is_plain) {
        "must contain only characters 'a'-'z', 'A'-'Z', '0'-'9', '_', '-', and '.'"
    } else {
        return Ok(());
    };
    Err(invalid(format!("{name} Reason: {why}")))
}

/// Splits the attributes of an app into public and secret ones.
fn split(attributes: Attributes) -> (Attributes, Attributes) {
    let is_secret = |(name, _): &(String, String)| SECRETS.contains(&&**name);
    attributes.into_iter().partition(|pair| !is_secret(pair))
}

pub(crate) async fn create_application(
    cx: &Context,
    input: CreatePlatformApplicationInput,
) -> Result<CreatePlatformApplicationResponse, Error> {
    let (name, platform) = (input.name, input.platform);
    check_name(&name)?;
    if !PLATFORMS.contains(&&*platform) {
        return Err(invalid(format!(
            "Platform Reason: {platform} is not supported"
        )));
    }
    let (mut attributes, secrets) = split(input.attributes);
    let has = |name: &str| secrets.contains_key(name);
    let wrong = match (has("PlatformPrincipal"), has("PlatformCredential")) {
        (true, false) => Some("PlatformPrincipal attribute provided without PlatformCredential"),
        (false, true) if platform != "GCM" => {
            Some("PlatformCredential attribute provided without PlatformPrincipal")
        }
        _ => None,
    };
    if let Some(why) = wrong {
        return Err(invalid(format!("Attributes Reason: {why}")));
    }
    attributes
        .entry("Enabled".to_owned())
        .or_insert_with(|| "true".to_owned());
    let secret = serde_json::to_string(&secrets);
    let secret = secret.map_err(|error| Error::internal_failure(error.to_string()))?;
    let document = format!("{platform}/{name}");
    transact!(cx, |plan| {
        // Creating an app that already exists overwrites its attributes.
        match cx.get::<PushApp>(&document).await? {
            Some(found) => plan.unchanged(&found),
            None => {
                let text = "The account has too many platform applications.";
                plan.require_fewer_than::<PushApp>("", APPS_MAX, invalid(text));
            }
        }
        plan.write(
            NewDocument::new(
                &document,
                &PushApp {
                    attributes: attributes.clone(),
                },
            )
            .with_secret(&secret),
        )?;
    })?;
    Ok(CreatePlatformApplicationResponse {
        platform_application_arn: Some(arn_of(cx, &format!("app/{document}"))),
    })
}

/// Deletes an app with its devices.
pub(crate) async fn delete_application(
    cx: &Context,
    input: DeletePlatformApplicationInput,
) -> Result<(), Error> {
    let name = document(cx, APP, &input.platform_application_arn)?;
    let prefix = format!("{name}/");
    loop {
        let mut plan = cx.plan();
        let (found, _) = cx.scan::<Device>(&prefix, None, DELETED).await?;
        for one in &found {
            plan.remove::<Device>(&one.name);
        }
        if found.is_empty() {
            let text = "The application gets new endpoints. Try again.";
            plan.require_none::<Device>(&prefix, Error::new(codes::CONCURRENT_ACCESS, text));
            plan.remove::<PushApp>(name);
        }
        cx.commit(plan).await?;
        if found.is_empty() {
            return Ok(());
        }
    }
}

pub(crate) async fn get_application(
    cx: &Context,
    input: GetPlatformApplicationAttributesInput,
) -> Result<GetPlatformApplicationAttributesResponse, Error> {
    let name = document(cx, APP, &input.platform_application_arn)?;
    let found = cx.get::<PushApp>(name).await?.ok_or_else(no_app)?;
    Ok(GetPlatformApplicationAttributesResponse {
        attributes: Some(found.value.attributes),
    })
}

pub(crate) async fn set_application(
    cx: &Context,
    input: SetPlatformApplicationAttributesInput,
) -> Result<(), Error> {
    let name = document(cx, APP, &input.platform_application_arn)?;
    let (attributes, secrets) = split(input.attributes);
    let changed = cx.update(name, |found: &mut StoredDocument<PushApp>| {
        found.value.attributes.extend(attributes.clone());
        let known = found.secret.as_deref().unwrap_or("{}");
        // The parser's error may quote a credential.
        let mut all: Attributes = hearth_core::json::from_str(known).map_err(|_| {
            Error::internal_failure("The application's credentials cannot be read.")
        })?;
        all.extend(secrets.clone());
        found.secret =
            Some(serde_json::to_string(&all).expect("all keys of this JSON are strings"));
        Ok(())
    });
    changed.await?.ok_or_else(no_app)
}

pub(crate) async fn list_applications(
    cx: &Context,
    input: ListPlatformApplicationsInput,
) -> Result<ListPlatformApplicationsResponse, Error> {
    let after = after(input.next_token.as_deref())?;
    let show = |found: StoredDocument<PushApp>| {
        Some(PlatformApplication {
            platform_application_arn: Some(arn_of(cx, &format!("app/{}", found.name))),
            attributes: Some(found.value.attributes),
        })
    };
    let (applications, next_token) = cx.list("", after, PAGE, show).await?;
    Ok(ListPlatformApplicationsResponse {
        platform_applications: Some(applications),
        next_token,
    })
}

fn check_device(attributes: &Attributes) -> Result<(), Error> {
    for (name, value) in attributes {
        let why = if !OF_DEVICES.contains(&&**name) {
            format!("Invalid attribute name: {name}")
        } else if name == "CustomUserData" && value.len() > DATA_MAX {
            format!(
                "Invalid value for attribute: {name}: must be at most 2048 bytes long in UTF-8 encoding"
            )
        } else {
            continue;
        };
        return Err(invalid(format!("Attributes Reason: {why}")));
    }
    Ok(())
}

pub(crate) async fn create_endpoint(
    cx: &Context,
    input: CreatePlatformEndpointInput,
) -> Result<CreateEndpointResponse, Error> {
    let app = document(cx, APP, &input.platform_application_arn)?;
    let token = input.token;
    let mut attributes = Attributes::from([("Enabled".to_owned(), "true".to_owned())]);
    attributes.extend(
        input
            .custom_user_data
            .map(|data| ("CustomUserData".to_owned(), data)),
    );
    attributes.extend(input.attributes.unwrap_or_default());
    check_device(&attributes)?;
    attributes.insert("Token".to_owned(), token.clone());
    let name = format!("{app}/{}", uuid::from_text(&format!("{app}\n{token}")));
    let arn = arn_of(cx, &format!("endpoint/{name}"));
    for mut plan in cx.attempts() {
        let app = cx.get::<PushApp>(app).await?.ok_or_else(no_app)?;
        match cx.get::<Device>(&name).await? {
            Some(found) if found.value.attributes == attributes => {}
            Some(_) => {
                let text = format!(
                    "Token Reason: Endpoint {arn} already exists with the same Token, but different attributes."
                );
                return Err(invalid(text));
            }
            None => {
                plan.unchanged(&app);
                let full = invalid("The application has too many endpoints.");
                plan.require_fewer_than::<Device>(&format!("{}/", app.name), DEVICES_MAX, full);
                plan.create(NewDocument::new(
                    &name,
                    &Device {
                        attributes: attributes.clone(),
                    },
                ))?;
                if !cx.commit(plan).await? {
                    continue;
                }
            }
        }
        return Ok(CreateEndpointResponse {
            endpoint_arn: Some(arn),
        });
    }
    Err(too_many_writers())
}

/// Returns the error with which a message to a mobile device is rejected.
///
/// # Errors
/// The documents cannot be read.
pub(crate) async fn device_rejection(cx: &Context, name: &str) -> Result<Error, Error> {
    let found = cx.get::<Device>(name).await?;
    let why = match found.map(|found| found.value.attributes) {
        None => "No endpoint found for the target arn specified",
        Some(attributes)
            if attributes
                .get("Enabled")
                .is_some_and(|value| value == "false") =>
        {
            return Ok(Error::new(codes::ENDPOINT_DISABLED, "Endpoint is disabled"));
        }
        Some(_) => "Hearth does not send mobile push notifications",
    };
    Ok(invalid(format!("TargetArn Reason: {why}")))
}

pub(crate) async fn delete_endpoint(cx: &Context, input: DeleteEndpointInput) -> Result<(), Error> {
    let name = document(cx, DEVICE, &input.endpoint_arn)?;
    let mut plan = cx.plan();
    plan.remove::<Device>(name);
    cx.commit(plan).await.map(drop)
}

pub(crate) async fn get_endpoint(
    cx: &Context,
    input: GetEndpointAttributesInput,
) -> Result<GetEndpointAttributesResponse, Error> {
    let name = document(cx, DEVICE, &input.endpoint_arn)?;
    let found = cx.get::<Device>(name).await?.ok_or_else(no_device)?;
    Ok(GetEndpointAttributesResponse {
        attributes: Some(found.value.attributes),
    })
}

pub(crate) async fn set_endpoint(
    cx: &Context,
    input: SetEndpointAttributesInput,
) -> Result<(), Error> {
    let name = document(cx, DEVICE, &input.endpoint_arn)?;
    let attributes = input.attributes;
    check_device(&attributes)?;
    let changed = cx.update(name, |found: &mut StoredDocument<Device>| {
        found.value.attributes.extend(attributes.clone());
        Ok(())
    });
    changed.await?.ok_or_else(no_device)
}

pub(crate) async fn list_endpoints(
    cx: &Context,
    input: ListEndpointsByPlatformApplicationInput,
) -> Result<ListEndpointsByPlatformApplicationResponse, Error> {
    let app = document(cx, APP, &input.platform_application_arn)?;
    cx.get::<PushApp>(app).await?.ok_or_else(no_app)?;
    let after = after(input.next_token.as_deref())?;
    let show = |found: StoredDocument<Device>| {
        Some(ShownEndpoint {
            endpoint_arn: Some(arn_of(cx, &format!("endpoint/{}", found.name))),
            attributes: Some(found.value.attributes),
        })
    };
    let prefix = format!("{app}/");
    let (endpoints, next_token) = cx.list(&prefix, after, PAGE, show).await?;
    Ok(ListEndpointsByPlatformApplicationResponse {
        endpoints: Some(endpoints),
        next_token,
    })
}
