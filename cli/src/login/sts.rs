//! The requests of a sign-in to the cluster. They need no signature.

use std::path::Path;

use anyhow::{Context as _, bail};
use hearth_core::names::{ENDPOINT_INFO_PATH, EndpointInfo};
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::profile::LoginSettings;
use super::provider::{FORM, claims};
use super::{form, http_client};

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct RoleCredentials {
    pub(super) access_key_id: String,
    pub(super) secret_access_key: String,
    pub(super) session_token: String,
    /// The time of expiry, in the format of RFC 3339.
    pub(super) expiration: String,
}

impl RoleCredentials {
    pub(super) fn expires_s(&self) -> u64 {
        let time = OffsetDateTime::parse(&self.expiration, &Rfc3339);
        time.map_or(0, |time| time.unix_timestamp().unsigned_abs())
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StsResponse {
    assume_role_with_web_identity_result: Option<StsResult>,
    error: Option<StsError>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StsResult {
    credentials: RoleCredentials,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StsError {
    code: String,
    message: String,
}

/// Returns the cluster's region. This also finds a wrong endpoint before the person signs in.
pub(super) async fn region(endpoint: &str, ca_bundle: Option<&Path>) -> anyhow::Result<String> {
    let request = http_client(endpoint, ca_bundle)?.get(format!("{endpoint}{ENDPOINT_INFO_PATH}"));
    let reading = async {
        let body = request.send().await?.error_for_status()?.bytes().await?;
        anyhow::Ok(serde_json::from_slice::<EndpointInfo>(&body)?.region)
    };
    reading.await.with_context(|| {
        format!("no Hearth gateway responds at {endpoint} (a private CA needs --ca-bundle)")
    })
}

/// Returns the name under which the person appears in ARNs and in the audit log.
fn session_name(claims: &serde_json::Value) -> String {
    let allowed = |c: &char| c.is_ascii_alphanumeric() || "_+=,.@-".contains(*c);
    let names = ["email", "preferred_username", "sub"].into_iter();
    let names = names.filter_map(|claim| claims[claim].as_str());
    let mut names = names.map(|name| name.chars().filter(allowed).take(64).collect::<String>());
    names
        .find(|name| name.len() >= 2)
        .unwrap_or_else(|| "hearth-login".to_owned())
}

pub(super) async fn assume_role(
    settings: &LoginSettings,
    id_token: &str,
) -> anyhow::Result<RoleCredentials> {
    let (endpoint, role, claims) = (&settings.endpoint, &settings.role_arn, claims(id_token)?);
    let body = form(&[
        ("Action", "AssumeRoleWithWebIdentity"),
        ("Version", "2011-06-15"),
        ("RoleArn", role),
        ("RoleSessionName", &session_name(&claims)),
        (
            "DurationSeconds",
            &settings.duration_s.unwrap_or(3_600).to_string(),
        ),
        ("WebIdentityToken", id_token),
    ])?;
    let request = http_client(endpoint, settings.ca_bundle.as_deref())?.post(endpoint);
    let request = request.header("content-type", FORM).body(body);
    let response = request
        .send()
        .await
        .with_context(|| format!("asking {endpoint}"))?;
    let (status, body) = (response.status(), response.bytes().await?);
    // Harmless: the last arm reports it without the parser's text, which may quote credentials.
    let response: Option<StsResponse> = quick_xml::de::from_reader(&*body).ok();
    match response.map(|one| (one.assume_role_with_web_identity_result, one.error)) {
        Some((Some(result), _)) => Ok(result.credentials),
        Some((_, Some(StsError { code, message }))) if code == "AccessDenied" => bail!(
            "{message}: the role {role} must exist, and trust the subject {} of {}",
            claims["sub"],
            settings.issuer
        ),
        Some((_, Some(StsError { code, message }))) => bail!("{code}: {message}"),
        Some((None, None)) | None => bail!("{endpoint} responded with {status}"),
    }
}
