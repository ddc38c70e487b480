//! Obtains credentials for functions' roles, for external services that must see the caller's
//! identity. An STS server, such as AWS's or Ceph's, issues them in exchange for the function's
//! identity token. Source:
//! <https://docs.aws.amazon.com/STS/latest/APIReference/API_AssumeRoleWithWebIdentity.html>

use std::sync::Arc;
use std::time::Duration;

use hearth_aws_protocol::sigv4::{ESCAPED, SecretKey};
use hearth_aws_protocol::xml::first_text;
use hearth_kit::{CallError, Context};
use percent_encoding::utf8_percent_encode;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::client::{Endpoint, SigningCredentials, UnsignedRequest};
use crate::error::ServiceError;
use crate::service::Service;
use crate::services::Services;

const CONTENT_TYPE: &str = "application/x-www-form-urlencoded; charset=utf-8";
/// Maximum time for which role credentials are cached. If the external service stops accepting them
/// earlier, requests fail until the cache entry expires.
const CACHE_TTL: Duration = Duration::from_secs(15 * 60);
/// How long before expiry credentials are renewed.
const RENEWED_BEFORE: Duration = Duration::from_secs(60);

/// The function or pipe for which a request is sent.
#[derive(derive_more::Debug)]
#[debug("Sender {{ account: {account:?}, role: {role:?}, function: {function:?}, .. }}")]
pub struct Sender<'a> {
    /// The account of the function.
    pub account: &'a str,
    /// The ARN of the function's role.
    pub role: &'a str,
    /// The name of the function. It is also used as the role session name at an external STS.
    pub function: &'a str,
    /// Creates an identity token, for endpoints with `as_role`. The result is `None` if the function
    /// has no identity.
    pub token: Box<dyn Fn() -> Option<String> + Send + Sync + 'a>,
    /// The role's session in this cluster, or the reason why the role cannot be assumed.
    pub session: Result<Context, CallError>,
}

/// Credentials, and the time until which they are used.
#[derive(Clone, Debug)]
pub(crate) struct RoleKey {
    key: Arc<SigningCredentials>,
    until: OffsetDateTime,
}

impl Services {
    /// Returns credentials of a function's role.
    pub(crate) async fn role_credentials(
        &self,
        sender: &Sender<'_>,
    ) -> Result<Arc<SigningCredentials>, ServiceError> {
        // Include the account in the cache key, so that another account's function cannot get these
        // credentials by naming the same role. That the function really has the role is checked
        // only on a cache miss.
        let name = format!("{} {} {}", sender.account, sender.role, sender.function);
        let now = self.client.now();
        if let Some(known) = self.role_keys.get(&name)
            && known.until > now
        {
            return Ok(known.key);
        }
        let sts = self.endpoint(Service::Sts)?;
        let token = (sender.token)().ok_or_else(|| ServiceError::NoIdentity {
            role: sender.role.to_owned(),
        })?;
        let call = UnsignedRequest::post(CONTENT_TYPE, form(sender, &token));
        let understand =
            |response: Vec<u8>| understand(sts, &String::from_utf8_lossy(&response), now);
        let provided = self.client.call(sts, &call, understand).await?;
        self.role_keys.insert(name, provided.clone());
        Ok(provided.key)
    }
}

fn form(sender: &Sender<'_>, token: &str) -> String {
    let mut form = String::from("Action=AssumeRoleWithWebIdentity&Version=2011-06-15");
    // Pad a one-character function name with a hyphen, because a role session name needs at least
    // two characters.
    let session = format!("{:-<2}", sender.function);
    let fields = [
        ("RoleArn", sender.role),
        ("RoleSessionName", session.as_str()),
        ("WebIdentityToken", token),
    ];
    for (name, value) in fields {
        form.push('&');
        form.push_str(name);
        form.push('=');
        form.extend(utf8_percent_encode(value, ESCAPED));
    }
    form
}

fn understand(
    sts: &Endpoint,
    response: &str,
    now: OffsetDateTime,
) -> Result<RoleKey, ServiceError> {
    let member = |name: &str| {
        let found = first_text(response, name).filter(|text| !text.is_empty());
        found.ok_or_else(|| sts.protocol_error(format!("it tells no {name}")))
    };
    let expiration = OffsetDateTime::parse(&member("Expiration")?, &Rfc3339)
        .map_err(|_| sts.protocol_error("its Expiration is no time"))?;
    Ok(RoleKey {
        key: Arc::new(SigningCredentials {
            id: member("AccessKeyId")?,
            secret: SecretKey::new(member("SecretAccessKey")?),
            session_token: Some(member("SessionToken")?),
        }),
        until: (now + CACHE_TTL).min(expiration - RENEWED_BEFORE),
    })
}
