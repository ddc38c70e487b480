//! Reads the credentials for message brokers from the account's secrets, which the function's role
//! must be allowed to read. Errors use AWS's messages, because they are shown in the mapping's
//! status.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use hearth_kit::requests::GetSecretValue;
use serde_json::Value;

use super::receiver::EventReceiver;
use crate::events::EventRunner;

/// The reason why a broker's credentials could not be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum AccessError {
    #[error("The secret {0} cannot be used: {1}")]
    Secret(String, String),
    #[error("The certificates in {file:?} cannot be read: {error}")]
    Ca { file: PathBuf, error: io::Error },
}

/// The reader of an account's secrets.
#[derive(Clone, Copy, Debug)]
pub(super) struct SecretReader<'a> {
    pub(super) events: &'a EventRunner,
    pub(super) receiver: &'a EventReceiver,
    /// The IAM role with which the secrets are read.
    pub(super) role: &'a str,
}

/// A secret that is a JSON object.
pub(super) struct Secret {
    arn: String,
    members: Value,
}

impl SecretReader<'_> {
    /// Returns a secret.
    pub(super) async fn read(&self, arn: &str) -> Result<Secret, AccessError> {
        let unusable = |reason: String| AccessError::Secret(arn.to_owned(), reason);
        let session = self.receiver.sender(self.events, self.role).session;
        let secret = async { session?.send(&GetSecretValue::current(arn)).await }.await;
        let secret = secret.map_err(|failure| unusable(failure.to_string()))?;
        let text = secret
            .secret_string
            .ok_or_else(|| unusable("it has no text".to_owned()))?;
        let members = hearth_core::json::from_str(&text);
        Ok(Secret {
            arn: arn.to_owned(),
            members: members.map_err(|_| unusable("it is not a JSON object".to_owned()))?,
        })
    }
}

impl Secret {
    /// Returns a string field of the secret.
    pub(super) fn text(&self, name: &str) -> Result<String, AccessError> {
        let text = self.members[name].as_str().map(str::to_owned);
        text.ok_or_else(|| AccessError::Secret(self.arn.clone(), format!("it has no {name}")))
    }

    /// Returns the user's name and password.
    pub(super) fn user(&self) -> Result<(String, String), AccessError> {
        Ok((self.text("username")?, self.text("password")?))
    }
}

/// Returns the CA certificates in the operator's file, or `None` without a file.
pub(super) async fn read_ca_certificates(file: &Path) -> Result<Option<String>, AccessError> {
    if file.as_os_str().is_empty() {
        return Ok(None);
    }
    let text = tokio::fs::read_to_string(file).await;
    text.map(Some).map_err(|error| AccessError::Ca {
        file: file.to_owned(),
        error,
    })
}

/// AWS's messages for broker problems, each with the text that identifies the problem in an error
/// of the broker's client library. Source:
/// <https://docs.aws.amazon.com/lambda/latest/dg/with-kafka-troubleshoot.html>.
const PROBLEMS: [(&str, &str); 7] = [
    ("Sasl", "SASL authentication failed."),
    ("Login was refused", "SASL authentication failed."),
    ("AuthorizationFailed", "Cluster failed to authorize Lambda."),
    ("ACCESS_REFUSED", "Cluster failed to authorize Lambda."),
    (
        "invalid peer certificate",
        "Lambda failed to authenticate server.",
    ),
    (
        "received fatal alert",
        "Server failed to authenticate Lambda.",
    ),
    (
        "",
        "Connection error. Please check your event source connection configuration.",
    ),
];
/// The maximum length of a client error that is shown, in characters.
const PROBLEM_MAX: usize = 300;

/// Formats an error of a broker's client library, prefixed with AWS's message for that kind of
/// problem.
pub(super) fn describe_error(error: &impl Display) -> String {
    let error = error.to_string();
    let known = PROBLEMS.iter().find(|(words, _)| error.contains(words));
    let text = known.map_or("", |(_, text)| text);
    let error: String = error.chars().take(PROBLEM_MAX).collect();
    format!("{text} {error}")
}
