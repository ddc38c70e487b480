//! The signing profiles. The certificates that an operator provides determine which signatures are
//! accepted.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use cms::cert::x509::Certificate;
use cms::cert::x509::der::Decode as _;
use cms::cert::x509::ext::pkix::BasicConstraints;
use cms::cert::x509::time::Time;
use hearth_core::signing::Signature;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{ALL_VERIFICATION_ALGS, EndEntityCert, KeyUsage, anchor_from_trusted_cert};

use super::message::Signer;

/// The extended key usage "code signing" (1.3.6.1.5.5.7.3.3). A certificate that lists extended key
/// usages must include it.
const CODE_SIGNING: KeyUsage = KeyUsage::required_if_present(&[43, 6, 1, 5, 5, 7, 3, 3]);

/// The versions of signing profiles, by ARN.
#[derive(Debug, Default)]
pub(crate) struct Profiles(Vec<Profile>);

#[derive(Debug)]
struct Profile {
    arn: String,
    /// The certificates of the signers, or of the authorities that certify them.
    certificates: Vec<CertificateDer<'static>>,
}

/// The error for a profile without certificates.
#[derive(Debug, thiserror::Error)]
#[error("signing_profiles.{arn:?}: no certificate in {}: {problem}", file.display())]
pub struct ProfilesError {
    arn: String,
    file: PathBuf,
    problem: String,
}

impl Profiles {
    /// Loads the profiles of the options, which have a file with certificates (PEM) for each ARN.
    pub(crate) fn load(options: &BTreeMap<String, PathBuf>) -> Result<Self, ProfilesError> {
        let profiles = options.iter().map(|(arn, file)| {
            let wrong = |problem: String| ProfilesError {
                arn: arn.clone(),
                file: file.clone(),
                problem,
            };
            let found = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
            let certificates: Vec<_> = found.map_err(|error| wrong(error.to_string()))?;
            if certificates.is_empty() {
                return Err(wrong("it has none".to_owned()));
            }
            Ok(Profile {
                arn: arn.clone(),
                certificates,
            })
        });
        profiles.collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the result for a signature of this signer.
    pub(super) fn evaluate(&self, signer: &Signer, at: UnixTime) -> Signature {
        let verified = self.0.iter().map(|profile| profile.evaluate(signer, at));
        let verified: Vec<_> = verified.collect();
        let by = verified.iter().filter_map(Signature::profile);
        let by: Vec<String> = by.map(str::to_owned).collect();
        if !by.is_empty() {
            Signature::By(by)
        } else if verified.contains(&Signature::Expired) {
            Signature::Expired
        } else {
            Signature::Unknown
        }
    }
}

impl Profile {
    fn evaluate(&self, signer: &Signer, at: UnixTime) -> Signature {
        // Harmless: an unreadable certificate is not trusted.
        let Some((from, until)) = Certificate::from_der(&signer.certificate).ok().map(times) else {
            return Signature::Unknown;
        };
        let is_good = (from..=until).contains(&at.as_secs());
        // Check the chain of an expired certificate as of the start of its validity, so that an
        // expired signer can be told apart from an unknown one.
        let good_at = if is_good { at.as_secs() } else { from };
        let good_at = UnixTime::since_unix_epoch(Duration::from_secs(good_at));
        if !self.certificates.contains(&signer.certificate) && !self.is_issuer_of(signer, good_at) {
            return Signature::Unknown;
        }
        if is_good {
            Signature::By(vec![self.arn.clone()])
        } else {
            Signature::Expired
        }
    }

    /// Whether an authority of this profile certifies the signer's certificate. All certificates
    /// must be valid at the given time.
    fn is_issuer_of(&self, signer: &Signer, at: UnixTime) -> bool {
        let signing = self.certificates.iter().filter(|one| is_ca(one, at));
        // Harmless: an unreadable authority certifies nothing.
        let anchors: Vec<_> = signing
            .filter_map(|one| anchor_from_trusted_cert(one).ok())
            .collect();
        let certificate = EndEntityCert::try_from(&signer.certificate);
        certificate.is_ok_and(|certificate| {
            let verified = certificate.verify_for_usage(
                ALL_VERIFICATION_ALGS,
                &anchors,
                &signer.others,
                at,
                CODE_SIGNING,
                None,
                None,
            );
            verified.is_ok()
        })
    }
}

/// Whether a certificate may sign other certificates and is valid at the given time. This is
/// checked separately because chain verification does not check it for a trust anchor.
fn is_ca(certificate: &CertificateDer<'_>, at: UnixTime) -> bool {
    // Harmless: an unreadable certificate is not trusted.
    let Ok(certificate) = Certificate::from_der(certificate) else {
        return false;
    };
    let basic = certificate
        .tbs_certificate()
        .get_extension::<BasicConstraints>();
    let may_sign = basic.is_ok_and(|basic| basic.is_some_and(|(_, basic)| basic.ca));
    let (from, until) = times(certificate);
    may_sign && (from..=until).contains(&at.as_secs())
}

/// Returns the start and end of a certificate's validity, in seconds since 1970.
fn times(certificate: Certificate) -> (u64, u64) {
    let times = certificate.tbs_certificate().validity();
    let seconds = |time: Time| time.to_unix_duration().as_secs();
    (seconds(times.not_before), seconds(times.not_after))
}
