//! The customer managed keys of buses and archives. As on AWS, the key's policy must allow
//! EventBridge itself, and callers need no permission for the key. Source:
//! <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-encryption-key-policy.html>.

use hearth_kit::{Context, Error, KeyUse};

use crate::names::bus_arn;
use crate::{PRINCIPAL, archives, validation};

/// The entry of the encryption context whose value is the bus's ARN, also for an archive.
const CONTEXT: &str = "aws:events:event-bus:arn";

/// Checks that EventBridge can encrypt the events of a bus of the context's account.
pub(crate) async fn check_bus(home: &Context, bus: &str, key: Option<&str>) -> Result<(), Error> {
    if key.is_none() {
        return Ok(());
    }
    let arn = bus_arn(home, bus);
    home.as_service_principal(PRINCIPAL, &arn)
        .authorize_key("events", key, KeyUse::GenerateDataKey, (CONTEXT, &arn))
        .await
}

/// Checks that EventBridge can use a key for the archive `name` of a bus.
pub(crate) async fn check_archive(
    cx: &Context,
    name: &str,
    bus: &str,
    key: Option<&str>,
    key_use: KeyUse,
) -> Result<(), Error> {
    cx.as_service_principal(PRINCIPAL, &archives::arn(cx, name))
        .authorize_key("events", key, key_use, (CONTEXT, &bus_arn(cx, bus)))
        .await
}

/// Rejects the key of a connection, unless it is a placeholder.
pub(crate) fn check_connection(cx: &Context, key: Option<&str>) -> Result<(), Error> {
    cx.check_placeholder_key("AWS::Events::Connection", "KmsKeyIdentifier", key)
        .map_err(validation)
}
