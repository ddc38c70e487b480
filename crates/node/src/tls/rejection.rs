//! The reasons why a node rejects a peer, and why a peer rejects the node. Each is one line, for
//! logs and for the caller's error.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError, InvalidMessage, OtherError};
use sha2::{Digest as _, Sha256};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::name::{NodeName, NodeRole};

/// The reason why a peer's certificate is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateRejection {
    /// The certificate has expired.
    #[error("its certificate expired at {}", rfc3339(*.0))]
    Expired(u64),
    /// The certificate is not valid yet. The clocks may differ.
    #[error("its certificate is not valid before {}; are the clocks right?", rfc3339(*.0))]
    NotYetValid(u64),
    /// The certificate is not signed by a CA that this node trusts.
    #[error("its certificate was signed by an unknown CA; does it belong to another cluster?")]
    UnknownCa,
    /// The peer belongs to another cluster.
    #[error("it is {found}, but this node belongs to the cluster `{own}`")]
    OtherCluster {
        /// The cluster of this node.
        own: String,
        /// The name of the peer.
        found: NodeName,
    },
    /// The peer has a different role from the one this node wanted to reach.
    #[error("it is {found}, but a {expected} was expected")]
    WrongRole {
        /// The role that this node called.
        expected: NodeRole,
        /// The name of the peer that responded.
        found: NodeName,
    },
    /// The certificate names no node.
    #[error("its certificate does not name a node: {0}")]
    Nameless(String),
    /// Any other reason.
    #[error("its certificate is rejected: {0}")]
    Other(String),
}

/// Returns Unix milliseconds as a time of RFC 3339.
// Harmless: a time outside the calendar is shown in seconds.
pub fn rfc3339(unix_ms: u64) -> String {
    let seconds = i64::try_from(unix_ms / 1000).unwrap_or(i64::MAX);
    OffsetDateTime::from_unix_timestamp(seconds)
        .ok()
        .and_then(|at| at.format(&Rfc3339).ok())
        .unwrap_or_else(|| format!("{seconds} s after 1970"))
}

/// Returns the SHA-256 in hex, which identifies a certificate in logs, metrics and join tokens.
pub fn fingerprint(der: &[u8]) -> String {
    hex::encode(Sha256::digest(der))
}

impl CertificateRejection {
    /// Returns the rejection for an error of the chain check.
    pub(super) fn from_chain_error(error: &webpki::Error) -> Self {
        match error {
            webpki::Error::CertExpired { not_after, .. } => {
                Self::Expired(not_after.as_secs() * 1000)
            }
            webpki::Error::CertNotValidYet { not_before, .. } => {
                Self::NotYetValid(not_before.as_secs() * 1000)
            }
            // A CA with a trusted name but a different key causes some of these errors, so they all
            // count as an unknown CA.
            webpki::Error::UnknownIssuer
            | webpki::Error::InvalidSignatureForPublicKey
            | webpki::Error::CaUsedAsEndEntity => Self::UnknownCa,
            other => Self::Other(other.to_string()),
        }
    }

    /// Converts the rejection to a rustls error. The error's kind determines the TLS alert that the
    /// peer gets, and the peer turns that alert into a message for its operator: see
    /// [`describe_alert`].
    pub(super) fn into_tls(self) -> rustls::Error {
        let at = |ms: u64| UnixTime::since_unix_epoch(Duration::from_millis(ms));
        let error = match self {
            Self::Expired(until) => CertificateError::ExpiredContext {
                time: at(0),
                not_after: at(until),
            },
            Self::NotYetValid(from) => CertificateError::NotValidYetContext {
                time: at(0),
                not_before: at(from),
            },
            Self::UnknownCa => CertificateError::UnknownIssuer,
            Self::OtherCluster { .. }
            | Self::WrongRole { .. }
            | Self::Nameless(_)
            | Self::Other(_) => CertificateError::Other(OtherError(Arc::new(self))),
        };
        error.into()
    }
}

fn of_certificate_error(error: &CertificateError) -> String {
    let rejection = match error {
        CertificateError::ExpiredContext { not_after, .. } => {
            CertificateRejection::Expired(not_after.as_secs() * 1000)
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            CertificateRejection::NotYetValid(not_before.as_secs() * 1000)
        }
        CertificateError::UnknownIssuer => CertificateRejection::UnknownCa,
        CertificateError::Other(OtherError(reason)) => return reason.to_string(),
        other => CertificateRejection::Other(other.to_string()),
    };
    rejection.to_string()
}

/// Returns a message that explains a TLS alert received from another Hearth node. `own` is the name
/// that this node presented.
fn describe_alert(alert: AlertDescription, own: &str) -> String {
    match alert {
        AlertDescription::CertificateExpired => {
            format!(
                "the peer says that the certificate of this node ({own}) has expired or is not valid yet"
            )
        }
        AlertDescription::UnknownCA => format!(
            "the peer does not know the CA of this node's certificate ({own}); does the peer belong to another cluster?"
        ),
        AlertDescription::CertificateUnknown => {
            format!("the peer does not accept this node ({own}) as a member of its cluster")
        }
        AlertDescription::CertificateRequired => {
            "the peer wants a certificate, and this node has none".to_owned()
        }
        other => format!("the peer rejects the connection with the alert {other:?}"),
    }
}

/// Returns one line for an error of a TLS connection. `own` is the name of this node.
pub(super) fn explain(error: &io::Error, own: &str) -> String {
    let inner = error.get_ref();
    if let Some(tls) = inner.and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        return match tls {
            rustls::Error::InvalidCertificate(error) => of_certificate_error(error),
            rustls::Error::AlertReceived(alert) => describe_alert(*alert, own),
            rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
                "the peer does not speak TLS; is its tls.mode \"off\"?".to_owned()
            }
            rustls::Error::NoCertificatesPresented => "it sent no certificate".to_owned(),
            other => format!("TLS failed: {other}"),
        };
    }
    match error.kind() {
        io::ErrorKind::UnexpectedEof => {
            "the peer closed the connection during the TLS handshake; does it speak TLS?".to_owned()
        }
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_written_as_dates() {
        let text = CertificateRejection::Expired(1_700_000_000_000).to_string();
        assert_eq!(text, "its certificate expired at 2023-11-14T22:13:20Z");
    }

    #[test]
    fn rejections_have_the_same_text_on_both_sides() {
        let found = NodeName::new("b", NodeRole::Worker, 3).unwrap();
        for rejection in [
            CertificateRejection::Expired(1_000),
            CertificateRejection::NotYetValid(5_000),
            CertificateRejection::UnknownCa,
            CertificateRejection::OtherCluster {
                own: "a".into(),
                found: found.clone(),
            },
            CertificateRejection::WrongRole {
                expected: NodeRole::Controller,
                found,
            },
            CertificateRejection::Nameless("it has no URI".into()),
        ] {
            let output = explain(&io::Error::other(rejection.clone().into_tls()), "me");
            assert_eq!(output, rejection.to_string());
            assert!(!output.contains('\n'));
        }
    }

    #[test]
    fn plaintext_is_recognised() {
        let error = rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType);
        assert!(explain(&io::Error::other(error), "me").contains("does not speak TLS"));
    }
}
