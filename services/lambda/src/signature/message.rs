//! Parses and verifies the signature of a signed archive. The signature is a CMS message (RFC 5652)
//! that is stored separately from the text that it signs.

use aws_lc_rs::digest;
use cms::cert::CertificateChoices;
use cms::cert::x509::Certificate;
use cms::cert::x509::attr::Attributes;
use cms::cert::x509::der::asn1::{ObjectIdentifier, OctetString};
use cms::cert::x509::der::{Decode as _, Encode as _};
use cms::cert::x509::ext::pkix::SubjectKeyIdentifier;
use cms::content_info::ContentInfo;
use cms::signed_data::{SignedData, SignerIdentifier, SignerInfo};
use rustls::pki_types::CertificateDer;
use webpki::{ALL_VERIFICATION_ALGS, EndEntityCert};

const SIGNED_DATA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.7.2");
const MESSAGE_DIGEST: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.9.4");
const SHA256: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.16.840.1.101.3.4.2.1");
const SHA384: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.16.840.1.101.3.4.2.2");
const SHA512: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.16.840.1.101.3.4.2.3");

/// The signer of a signature, identified by its certificate.
#[derive(Debug)]
pub(super) struct Signer {
    pub(super) certificate: CertificateDer<'static>,
    /// The other certificates in the CMS message, which may form the chain from the signer's
    /// certificate to an authority.
    pub(super) others: Vec<CertificateDer<'static>>,
}

/// The maximum number of certificates in a signature. It is limited because searching many
/// certificates for a chain is slow.
const CERTIFICATES_MAX: usize = 10;

/// A signature and its claimed signer.
#[derive(Debug)]
pub(super) struct CmsMessage {
    pub(super) signer: Signer,
    info: SignerInfo,
}

impl CmsMessage {
    /// Reads a signature. Returns `None` if it cannot be read.
    // Harmless: a signature that cannot be read is not trusted.
    pub(super) fn read(signature: &[u8]) -> Option<Self> {
        let message = ContentInfo::from_der(signature).ok()?;
        if message.content_type != SIGNED_DATA {
            return None;
        }
        let data: SignedData = message.content.decode_as().ok()?;
        let [info] = data.signer_infos.0.as_slice() else {
            return None;
        };
        let all = data.certificates.as_ref()?.0.as_slice();
        if all.len() > CERTIFICATES_MAX {
            return None;
        }
        let all = all.iter().filter_map(|choice| match choice {
            CertificateChoices::Certificate(certificate) => Some(certificate),
            CertificateChoices::Other(_) => None,
        });
        let (candidate, others): (Vec<_>, Vec<_>) = all.partition(|one| is_meant(&info.sid, one));
        let der = |certificate: &Certificate| certificate.to_der().ok().map(CertificateDer::from);
        let signer = Signer {
            certificate: der(candidate.first()?)?,
            others: others.into_iter().filter_map(der).collect(),
        };
        let info = info.clone();
        Some(Self { signer, info })
    }

    /// Whether the signer signed this text.
    pub(super) fn verifies(&self, text: &[u8]) -> bool {
        is_signed(&self.info, &self.signer.certificate, text).unwrap_or(false)
    }
}

fn is_meant(id: &SignerIdentifier, certificate: &Certificate) -> bool {
    let body = certificate.tbs_certificate();
    match id {
        SignerIdentifier::IssuerAndSerialNumber(id) => {
            (&id.issuer, &id.serial_number) == (body.issuer(), body.serial_number())
        }
        SignerIdentifier::SubjectKeyIdentifier(id) => {
            let candidate = body.get_extension::<SubjectKeyIdentifier>();
            candidate
                .is_ok_and(|candidate| candidate.is_some_and(|(_, candidate)| candidate == *id))
        }
    }
}

// Harmless: a signature that cannot be checked is not trusted.
fn is_signed(info: &SignerInfo, certificate: &CertificateDer<'_>, text: &[u8]) -> Option<bool> {
    // "When the signedAttrs field is present, the result is the message digest of the complete DER
    // encoding of the SignedAttrs value."
    let attributes = info.signed_attrs.as_ref();
    let signed = match attributes {
        Some(attributes) => {
            if digest_in(attributes)? != digest_of(info, text)? {
                return None;
            }
            attributes.to_der().ok()?
        }
        None => text.to_vec(),
    };
    let certificate = EndEntityCert::try_from(certificate).ok()?;
    let signature = info.signature.as_bytes();
    // Try all supported algorithms, because a CMS message can name its algorithm in several ways.
    // That is safe: only a few algorithms fit the key, and none of them is weak.
    let is_by = |algorithm| certificate.verify_signature(algorithm, &signed, signature);
    Some(ALL_VERIFICATION_ALGS.iter().any(|one| is_by(*one).is_ok()))
}

fn digest_in(attributes: &Attributes) -> Option<Vec<u8>> {
    let found = attributes.iter().find(|one| one.oid == MESSAGE_DIGEST)?;
    let [value] = found.values.as_slice() else {
        return None;
    };
    let value: OctetString = value.decode_as().ok()?;
    Some(value.as_bytes().to_vec())
}

fn digest_of(info: &SignerInfo, text: &[u8]) -> Option<Vec<u8>> {
    let algorithm = match info.digest_alg.oid {
        SHA256 => &digest::SHA256,
        SHA384 => &digest::SHA384,
        SHA512 => &digest::SHA512,
        _ => return None,
    };
    Some(digest::digest(algorithm, text).as_ref().to_vec())
}
