//! The check of a peer's certificate: its chain, its validity by the node's own clock, its cluster
//! and its role.
//!
//! The calls that a trusted role may make are in `access.rs`.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, SignatureScheme};
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyUsage, anchor_from_trusted_cert};

use super::credentials::{CaBundle, CredentialsError, name_and_validity};
use super::name::{NodeName, NodeRole};
use super::rejection::{CertificateRejection, fingerprint};

/// The CAs that a node trusts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trust {
    /// A list of CAs.
    Bundle(CaBundle),
    /// Only the CA with this fingerprint (SHA-256, hex), whose certificate the peer must present. A
    /// joining node uses this, because its join token contains the fingerprint.
    Pinned(String),
}

/// Verifies the certificates of one kind of peer.
#[derive(Clone, derive_more::Debug)]
#[debug("Verifier {{ cluster: {cluster:?}, role: {role:?}, .. }}")]
pub struct Verifier {
    trust: Trust,
    cluster: String,
    /// The role that the peer must have, when this node is the client. `None` when this node is the
    /// server, because callers' roles are checked at each call.
    role: Option<NodeRole>,
    provider: Arc<CryptoProvider>,
}

impl Verifier {
    /// Returns a verifier that accepts nodes of `cluster`. If a role is given, it accepts only
    /// nodes of that role.
    pub fn new(
        trust: Trust,
        cluster: &str,
        role: Option<NodeRole>,
        provider: Arc<CryptoProvider>,
    ) -> Self {
        Self {
            trust,
            cluster: cluster.to_owned(),
            role,
            provider,
        }
    }

    /// Returns the node that presents this certificate at `now_ms`, or the reason to reject it.
    pub fn check(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        is_server: bool,
        now_ms: u64,
    ) -> Result<NodeName, CertificateRejection> {
        let (usage, now) = (
            if is_server {
                KeyUsage::server_auth()
            } else {
                KeyUsage::client_auth()
            },
            UnixTime::since_unix_epoch(Duration::from_millis(now_ms)),
        );
        self.check_chain(certificate, others, usage, now)?;
        let (found, _) = name_and_validity(certificate).map_err(|error| match error {
            CredentialsError::Name(name) => CertificateRejection::Nameless(name.to_string()),
            other => CertificateRejection::Nameless(other.to_string()),
        })?;
        if found.cluster() != self.cluster {
            return Err(CertificateRejection::OtherCluster {
                own: self.cluster.clone(),
                found,
            });
        }
        match self.role {
            Some(expected) if expected != found.role => {
                Err(CertificateRejection::WrongRole { expected, found })
            }
            _ => Ok(found),
        }
    }

    fn check_chain(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        usage: impl ExtendedKeyUsageValidator,
        now: UnixTime,
    ) -> Result<(), CertificateRejection> {
        let wrong = |error: webpki::Error| CertificateRejection::from_chain_error(&error);
        let parsed = EndEntityCert::try_from(certificate).map_err(wrong)?;
        let anchors: Vec<TrustAnchor<'_>> = match &self.trust {
            Trust::Bundle(bundle) => {
                let anchors = bundle.certificates().iter().map(anchor_from_trusted_cert);
                anchors.collect::<Result<_, _>>().map_err(wrong)?
            }
            Trust::Pinned(pin) => {
                let pinned = others.iter().filter(|other| fingerprint(other) == *pin);
                let anchors = pinned.map(anchor_from_trusted_cert);
                anchors.collect::<Result<_, _>>().map_err(wrong)?
            }
        };
        let algorithms = self.provider.signature_verification_algorithms.all;
        parsed
            .verify_for_usage(algorithms, &anchors, others, now, usage, None, None)
            .map(drop)
            .map_err(wrong)
    }

    fn check_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}

fn millis(now: UnixTime) -> u64 {
    now.as_secs().saturating_mul(1000)
}

/// Returns the error for TLS 1.2 signature checks, which are never needed because nodes speak only
/// TLS 1.3.
fn too_old<T>() -> Result<T, rustls::Error> {
    Err(rustls::Error::General(
        "TLS 1.2 is not supported between nodes; use TLS 1.3".into(),
    ))
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.check(end_entity, intermediates, true, millis(now))
            .map(|_| ServerCertVerified::assertion())
            .map_err(CertificateRejection::into_tls)
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        too_old()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.check_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // Send no CA hints, because a client node has only one certificate to choose from.
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.check(end_entity, intermediates, false, millis(now))
            .map(|_| ClientCertVerified::assertion())
            .map_err(CertificateRejection::into_tls)
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        too_old()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.check_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::authority::CertificateAuthority;
    use crate::tls::credentials::Credentials;

    const NOW: u64 = 1_700_000_000_000;
    const HOUR: u64 = 3_600_000;

    struct TestPki {
        ca: CertificateAuthority,
        bundle: CaBundle,
    }

    impl TestPki {
        fn new(id: &str) -> Self {
            let ca = CertificateAuthority::generate(id, NOW - 10 * HOUR).unwrap();
            let bundle = CaBundle::from_certificates(&[ca.certificate()]);
            Self { ca, bundle }
        }

        /// Returns a certificate that was issued at `at_ms` and is valid for an hour.
        fn issue(&self, cluster: &str, role: NodeRole, at_ms: u64) -> Credentials {
            let name = NodeName::new(cluster, role, 1).unwrap();
            let lifetime = Duration::from_millis(HOUR);
            self.ca.issue(&self.bundle, &name, at_ms, lifetime).unwrap()
        }

        fn verifier(&self, role: Option<NodeRole>) -> Verifier {
            verifier(Trust::Bundle(self.bundle.clone()), role)
        }
    }

    fn verifier(trust: Trust, role: Option<NodeRole>) -> Verifier {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        Verifier::new(trust, "a", role, provider)
    }

    fn check(verifier: &Verifier, shown: &Credentials) -> Result<NodeName, CertificateRejection> {
        let client = verifier.check(&shown.chain[0], &shown.chain[1..], false, NOW);
        let server = verifier.check(&shown.chain[0], &shown.chain[1..], true, NOW);
        assert_eq!(client, server, "both ways alike");
        client
    }

    #[test]
    fn certificates_are_accepted_or_rejected_with_a_reason() {
        use NodeRole::{Controller, Gateway, Worker};
        let (own, other) = (TestPki::new("a"), TestPki::new("a"));
        let foreign = NodeName::new("b", Worker, 1).unwrap();
        let worker = NodeName::new("a", Worker, 1).unwrap();
        let table = [
            (own.issue("a", Worker, NOW), None, Ok(worker.clone())),
            (
                own.issue("a", Worker, NOW),
                Some(Worker),
                Ok(worker.clone()),
            ),
            (
                own.issue("a", Worker, NOW - 2 * HOUR),
                None,
                Err(CertificateRejection::Expired(NOW - HOUR)),
            ),
            (
                own.issue("a", Worker, NOW + HOUR),
                None,
                Err(CertificateRejection::NotYetValid(NOW + HOUR - 300_000)),
            ),
            (
                own.issue("b", Worker, NOW),
                None,
                Err(CertificateRejection::OtherCluster {
                    own: "a".into(),
                    found: foreign,
                }),
            ),
            (
                own.issue("a", Worker, NOW),
                Some(Controller),
                Err(CertificateRejection::WrongRole {
                    expected: Controller,
                    found: worker,
                }),
            ),
            (
                other.issue("a", Gateway, NOW),
                None,
                Err(CertificateRejection::UnknownCa),
            ),
        ];
        for (shown, role, expected) in table {
            assert_eq!(
                check(&own.verifier(role), &shown),
                expected,
                "{}",
                shown.name
            );
        }
    }

    #[test]
    fn a_self_signed_certificate_is_rejected() {
        let own = TestPki::new("a");
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        let uri = "hearth://a/controller/1".try_into().unwrap();
        params.subject_alt_names = vec![rcgen::SanType::URI(uri)];
        let certificate = params.self_signed(&key).unwrap();
        let rejected = own.verifier(None).check(certificate.der(), &[], false, NOW);
        assert_eq!(rejected, Err(CertificateRejection::UnknownCa));
        // A CA's own certificate is not accepted as a node's certificate, although the CA is
        // trusted.
        let ca = own.ca.certificate();
        assert!(own.verifier(None).check(ca, &[], false, NOW).is_err());
    }

    #[test]
    fn a_certificate_with_two_names_or_none_is_rejected() {
        let own = TestPki::new("a");
        let issuer_key = rcgen::KeyPair::from_pem(own.ca.key_pem().text()).unwrap();
        let issuer = rcgen::Issuer::from_ca_cert_der(own.ca.certificate(), issuer_key).unwrap();
        for uris in [
            vec![],
            vec!["https://example.com"],
            vec!["hearth://a/worker/1", "hearth://a/controller/1"],
            vec!["hearth://a/king/1"],
        ] {
            let key = rcgen::KeyPair::generate().unwrap();
            let mut params = rcgen::CertificateParams::default();
            params.subject_alt_names = uris
                .iter()
                .map(|uri| rcgen::SanType::URI((*uri).try_into().unwrap()))
                .collect();
            let certificate = params.signed_by(&key, &issuer).unwrap();
            let rejected = own.verifier(None).check(certificate.der(), &[], false, NOW);
            assert!(
                matches!(rejected, Err(CertificateRejection::Nameless(_))),
                "{uris:?}: {rejected:?}"
            );
        }
    }

    #[test]
    fn a_bundle_of_two_cas_believes_both() {
        let (old, new) = (TestPki::new("a"), TestPki::new("a"));
        let both = CaBundle::from_certificates(&[old.ca.certificate(), new.ca.certificate()]);
        let verifier = verifier(Trust::Bundle(both), None);
        for cluster in [&old, &new] {
            check(&verifier, &cluster.issue("a", NodeRole::Worker, NOW)).unwrap();
        }
    }

    #[test]
    fn a_pin_believes_the_ca_of_that_hash_alone() {
        let (own, other) = (TestPki::new("a"), TestPki::new("a"));
        let pinned = verifier(
            Trust::Pinned(own.ca.fingerprint()),
            Some(NodeRole::Controller),
        );
        let shown = own.issue("a", NodeRole::Controller, NOW);
        check(&pinned, &shown).unwrap();
        let foreign = other.issue("a", NodeRole::Controller, NOW);
        assert_eq!(
            check(&pinned, &foreign),
            Err(CertificateRejection::UnknownCa)
        );
        // A certificate from an untrusted CA is rejected, even if the chain also includes the
        // trusted CA's certificate.
        let mut mixed = foreign;
        mixed.chain.push(own.ca.certificate().clone());
        assert_eq!(check(&pinned, &mixed), Err(CertificateRejection::UnknownCa));
        let hidden = pinned.check(&shown.chain[0], &[], true, NOW);
        assert_eq!(hidden, Err(CertificateRejection::UnknownCa));
    }
}
