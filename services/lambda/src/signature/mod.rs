//! The signatures on code packages, in the form of signed JAR files. `jarsigner` can sign any
//! archive in this form (<https://docs.oracle.com/en/java/javase/21/docs/specs/jar/jar.html>).
//!
//! ```text
//! META-INF/TEAM.RSA     signs               META-INF/TEAM.SF
//! META-INF/TEAM.SF      has the digest of   META-INF/MANIFEST.MF
//! META-INF/MANIFEST.MF  has the digests of  all files
//! ```
//!
//! The check is stricter than Java's. The archive must have the files of the manifest and no
//! others, and all its signers must be known. The files that signing itself adds have no digests,
//! so the signature of an unknown signer could bring in any content.

mod manifest;
mod message;
mod profiles;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io::{Cursor, Read};

use aws_lc_rs::digest::Context;
use hearth_core::signing::Signature;
use rustls::pki_types::UnixTime;
use zip::ZipArchive;

use self::manifest::{ExpectedDigest, Manifest, Section};
use self::message::CmsMessage;
pub(crate) use self::profiles::Profiles;
pub use self::profiles::ProfilesError;

/// The archive in a request.
pub(crate) type Archive<'a> = ZipArchive<Cursor<&'a [u8]>>;

const FOLDER: &str = "META-INF/";
const MANIFEST: &str = "META-INF/MANIFEST.MF";
/// The file name suffixes of signatures. Signatures with DSA (`.DSA`) are not read, because no
/// library here verifies them any more.
const SIGNATURES: [&str; 2] = [".RSA", ".EC"];
/// The file name suffixes that mark a file as part of a signature of any kind. The prefix `PART`
/// marks such files too.
const PARTS: [&str; 4] = [".SF", ".DSA", ".RSA", ".EC"];
const PART: &str = "SIG-";
/// The maximum number of signatures on an archive. Each one needs a pass over the whole manifest.
const SIGNATURES_MAX: usize = 16;
/// The largest manifest that is read, in bytes. The manifest of 20,000 files has about 3 MB.
const MANIFEST_MAX_BYTES: u64 = 32 * 1024 * 1024;
/// The largest signature that is read, in bytes. A signature with certificates and a time stamp has
/// about 10 KB.
const SIGNATURE_MAX_BYTES: u64 = 128 * 1024;

/// Returns the result for an archive's signatures. `None`: the archive has no signature, or there
/// are no signing profiles.
pub(crate) fn examine(
    archive: &mut Archive<'_>,
    profiles: &Profiles,
    at: UnixTime,
) -> Option<Signature> {
    if profiles.is_empty() {
        return None;
    }
    // Harmless: an entry with an unreadable name is no signature, and matches no manifest.
    let names = archive.file_names().filter_map(Result::ok);
    let names = names.filter(|name| is_signature(name));
    let names: Vec<String> = names.map(Cow::into_owned).collect();
    if names.is_empty() {
        return None;
    }
    if names.len() > SIGNATURES_MAX {
        return Some(Signature::Unknown);
    }
    let signers = names
        .iter()
        .map(|name| find_signer(archive, name, profiles, at));
    // If any signer is unknown, return `Unknown` without verifying the files, so that stale
    // signatures from a package's bundled parts do not get the package rejected.
    let Some(signers) = signers.collect::<Option<Vec<_>>>() else {
        return Some(Signature::Unknown);
    };
    let arns: BTreeSet<String> = signers.iter().flat_map(|s| s.arns.clone()).collect();
    let worth = if arns.is_empty() {
        Signature::Expired
    } else {
        Signature::By(arns.into_iter().collect())
    };
    Some(match has_only_signed_files(archive, &signers) {
        Some(true) => worth,
        Some(false) => Signature::Unknown,
        None => Signature::Broken,
    })
}

/// One signature of a known signer.
struct KnownSignature {
    /// The path of the signature in the archive, such as `META-INF/TEAM.RSA`.
    name: String,
    /// The path and the content of the signed file, such as `META-INF/TEAM.SF`. The content is
    /// `None` if the signature does not match it.
    summary: (String, Option<Vec<u8>>),
    /// The signing profiles of the signer. Empty if the certificate has expired.
    arns: Vec<String>,
}

/// Returns a signature with its signer. `None`: the signer is unknown, or the signature cannot be
/// read.
fn find_signer(
    archive: &mut Archive<'_>,
    name: &str,
    profiles: &Profiles,
    at: UnixTime,
) -> Option<KnownSignature> {
    let message = CmsMessage::read(&read(archive, name, SIGNATURE_MAX_BYTES)?)?;
    let arns = match profiles.evaluate(&message.signer, at) {
        Signature::By(arns) => arns,
        Signature::Expired => Vec::new(),
        Signature::Unknown | Signature::Broken => return None,
    };
    let summary = format!("{}.SF", name.rsplit_once('.')?.0);
    let text = read(archive, &summary, MANIFEST_MAX_BYTES);
    let text = text.filter(|text| message.verifies(text));
    Some(KnownSignature {
        name: name.to_owned(),
        summary: (summary, text),
        arns,
    })
}

/// Whether the archive has exactly the files that were signed. `None`: a file was modified after
/// signing. The result can be `false` even for output of `jarsigner`, because it keeps manifest
/// entries of removed files, and adds no digests for the files of other signatures.
fn has_only_signed_files(archive: &mut Archive<'_>, signers: &[KnownSignature]) -> Option<bool> {
    let manifest = read(archive, MANIFEST, MANIFEST_MAX_BYTES)?;
    for signed in signers {
        let summary = Section::first(signed.summary.1.as_ref()?)?;
        if !summary.expected("digest-manifest")?.is_of(&manifest) {
            return None;
        }
    }
    let mut manifest = Manifest::parse(&manifest)?;
    let signing = signers.iter().flat_map(|s| [&*s.name, &*s.summary.0]);
    let signing: BTreeSet<&str> = signing.chain([MANIFEST]).collect();
    let mut is_whole = true;
    for index in 0..archive.len() {
        is_whole &= matches_manifest(archive, index, &signing, &mut manifest)?;
    }
    let mut missing = manifest.files.values();
    Some(is_whole && !missing.any(|file| file.expected("digest").is_some()))
}

/// Checks a file against its entry in the manifest, and removes that entry. Returns `Some(false)`
/// for a file that belongs to another signature and has no entry, and `None` for any other
/// mismatch. `signing` lists the files that signing added.
// Harmless: an unreadable file is a mismatch.
fn matches_manifest(
    archive: &mut Archive<'_>,
    index: usize,
    signing: &BTreeSet<&str>,
    manifest: &mut Manifest,
) -> Option<bool> {
    let mut file = archive.by_index(index).ok()?;
    let name = file.name().ok()?.into_owned();
    let section = manifest.files.remove(&name);
    let is_folder = file.is_dir() && file.size() == 0;
    if is_folder || signing.contains(&*name) {
        return Some(true);
    }
    match section.and_then(|section| section.expected("digest")) {
        Some(expected) => digest(&mut file, &expected).filter(|is_same| *is_same),
        None => is_signature_related(&name).then_some(false),
    }
}

// Harmless: an unreadable file is a mismatch.
fn digest(file: &mut impl Read, expected: &ExpectedDigest) -> Option<bool> {
    let mut context = Context::new(expected.algorithm);
    let mut part = vec![0; 64 * 1024];
    loop {
        match file.read(&mut part).ok()? {
            0 => return Some(expected.is(&context.finish())),
            count => context.update(&part[..count]),
        }
    }
}

// Harmless: a signature with an unreadable file is not trusted.
fn read(archive: &mut Archive<'_>, name: &str, max: u64) -> Option<Vec<u8>> {
    let file = archive.by_name(name).ok()?;
    let mut bytes = Vec::new();
    let mut limited = file.take(max);
    limited.read_to_end(&mut bytes).ok()?;
    (limited.limit() > 0).then_some(bytes)
}

/// Whether `jarsigner` treats a file as part of a signature, by its name alone.
fn is_signature_related(name: &str) -> bool {
    let name = name.to_ascii_uppercase();
    name.strip_prefix(FOLDER).is_some_and(|rest| {
        let is_named_so = rest.starts_with(PART) || PARTS.iter().any(|end| rest.ends_with(end));
        is_named_so && !rest.contains('/')
    })
}

/// Whether a path in the archive is that of a signature. Signatures are directly in `META-INF`, not
/// in a subfolder.
fn is_signature(name: &str) -> bool {
    name.strip_prefix(FOLDER)
        .is_some_and(|rest| !rest.contains('/') && SIGNATURES.iter().any(|end| rest.ends_with(end)))
}

#[cfg(test)]
mod tests {
    use std::io::{Cursor, Read as _, Write as _};
    use std::path::PathBuf;
    use std::time::Duration;

    use hearth_core::signing::Signature;
    use rustls::pki_types::UnixTime;
    use zip::write::SimpleFileOptions;
    use zip::{ZipArchive, ZipWriter};

    use super::{Profiles, examine};

    const TEAM: &[u8] = include_bytes!("fixtures/team.zip");
    const MEMBER: &[u8] = include_bytes!("fixtures/member.zip");
    const BOTH: &[u8] = include_bytes!("fixtures/both.zip");
    /// Test times in seconds since 1970: one in 2027, when the fixture certificates are valid, and
    /// one in 2040.
    const GOOD_S: u64 = 1_800_000_000;
    const LATE_S: u64 = 2_208_988_800;

    fn profiles(named: &[(&str, &str)]) -> Profiles {
        let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("src/signature/fixtures");
        let file = |(arn, file): &(&str, &str)| ((*arn).to_owned(), folder.join(file));
        Profiles::load(&named.iter().map(file).collect()).unwrap()
    }

    fn verified(zip: &[u8], profiles: &Profiles, at_s: u64) -> Option<Signature> {
        let mut archive = ZipArchive::new(Cursor::new(zip)).unwrap();
        let at = UnixTime::since_unix_epoch(Duration::from_secs(at_s));
        examine(&mut archive, profiles, at)
    }

    /// Returns a copy of an archive in which `change` has edited or removed each file, optionally
    /// with one more file.
    fn changed(
        zip: &[u8],
        change: impl Fn(&str, Vec<u8>) -> Option<Vec<u8>>,
        more: Option<&str>,
    ) -> Vec<u8> {
        let mut archive = ZipArchive::new(Cursor::new(zip)).unwrap();
        let mut writer = ZipWriter::new(Cursor::new(Vec::new()));
        let mut add = |name: &str, bytes: &[u8]| {
            writer
                .start_file(name, SimpleFileOptions::default())
                .unwrap();
            writer.write_all(bytes).unwrap();
        };
        for index in 0..archive.len() {
            let mut file = archive.by_index(index).unwrap();
            let mut bytes = Vec::new();
            file.read_to_end(&mut bytes).unwrap();
            let name = file.name().unwrap();
            if let Some(bytes) = change(&name, bytes) {
                add(&name, &bytes);
            }
        }
        if let Some(name) = more {
            add(name, b"import os");
        }
        writer.finish().unwrap().into_inner()
    }

    #[test]
    fn a_signer_is_known_by_its_own_certificate_or_by_its_ca() {
        let by = |arns: &[&str]| {
            Some(Signature::By(
                arns.iter().map(|arn| (*arn).into()).collect(),
            ))
        };
        let (team, ca) = (profiles(&[("t", "team.pem")]), profiles(&[("c", "ca.pem")]));
        let all = profiles(&[("c", "ca.pem"), ("t", "team.pem")]);
        let twice = profiles(&[("v1", "team.pem"), ("v2", "team.pem")]);
        let table = [
            (TEAM, &team, GOOD_S, by(&["t"])),
            (TEAM, &all, GOOD_S, by(&["t"])),
            (TEAM, &ca, GOOD_S, Some(Signature::Unknown)),
            (TEAM, &team, LATE_S, Some(Signature::Expired)),
            (TEAM, &team, 0, Some(Signature::Expired)),
            (MEMBER, &ca, GOOD_S, by(&["c"])),
            (MEMBER, &team, GOOD_S, Some(Signature::Unknown)),
            (MEMBER, &ca, LATE_S, Some(Signature::Expired)),
            (MEMBER, &team, LATE_S, Some(Signature::Unknown)),
            // All signers must be known.
            (BOTH, &team, GOOD_S, Some(Signature::Unknown)),
            (BOTH, &ca, GOOD_S, Some(Signature::Unknown)),
            (BOTH, &all, GOOD_S, by(&["c", "t"])),
            (BOTH, &all, LATE_S, Some(Signature::Expired)),
            // A signer may belong to several profiles, and a configuration may allow any of them.
            (TEAM, &twice, GOOD_S, by(&["v1", "v2"])),
            // Without profiles no signature is accepted.
            (TEAM, &Profiles::default(), GOOD_S, None),
        ];
        for (row, (zip, profiles, at_s, requested)) in table.into_iter().enumerate() {
            assert_eq!(verified(zip, profiles, at_s), requested, "row {row}");
        }
    }

    #[test]
    fn an_archive_without_a_signature_has_none() {
        let unsigned = changed(
            TEAM,
            |name, bytes| (!name.starts_with("META-INF/")).then_some(bytes),
            None,
        );
        let team = profiles(&[("t", "team.pem")]);
        assert_eq!(verified(&unsigned, &team, GOOD_S), None);
        let deeper = changed(&unsigned, |_, bytes| Some(bytes), Some("META-INF/x/y.RSA"));
        assert_eq!(verified(&deeper, &team, GOOD_S), None);
    }

    #[test]
    fn any_change_breaks_the_signature() {
        let all = profiles(&[("c", "ca.pem"), ("t", "team.pem")]);
        let same = changed(BOTH, |_, bytes| Some(bytes), None);
        assert!(verified(&same, &all, GOOD_S).unwrap().profile().is_some());
        let edited = |which: &'static str| {
            move |name: &str, mut bytes: Vec<u8>| {
                if name.ends_with(which) {
                    // Corrupt a byte near the end of the file, where the signature value is. The
                    // middle of the file holds a certificate.
                    let at = bytes.len() - 2;
                    bytes[at] ^= 1;
                }
                Some(bytes)
            }
        };
        for which in [
            "app.py",
            "MANIFEST.MF",
            "TEAM.SF",
            "TEAM.RSA",
            "MEMBER.SF",
            "MEMBER.EC",
        ] {
            let broken = changed(BOTH, edited(which), None);
            let found = verified(&broken, &all, GOOD_S);
            assert_eq!(found, Some(Signature::Broken), "{which}");
        }
        for name in ["evil.py", "META-INF/evil.py", "META-INF/evil/a.SF"] {
            let more = changed(BOTH, |_, bytes| Some(bytes), Some(name));
            let found = verified(&more, &all, GOOD_S);
            assert_eq!(found, Some(Signature::Broken), "{name}");
        }
        for removed in ["META-INF/MANIFEST.MF", "META-INF/TEAM.SF"] {
            let less = changed(BOTH, |name, bytes| (name != removed).then_some(bytes), None);
            let found = verified(&less, &all, GOOD_S);
            assert_eq!(found, Some(Signature::Broken), "{removed}");
        }
    }

    /// Re-signing an archive keeps the old signature, whose files have no digests, and keeps the
    /// manifest entries of removed files.
    #[test]
    fn remains_of_an_older_signature_make_the_signer_unknown() {
        let all = profiles(&[("c", "ca.pem"), ("t", "team.pem")]);
        let less = changed(
            BOTH,
            |name, bytes| (name != "app.py").then_some(bytes),
            None,
        );
        assert_eq!(verified(&less, &all, GOOD_S), Some(Signature::Unknown));
        for name in ["OLD.SF", "old.sf", "OLD.DSA", "SIG-OLD"] {
            let name = format!("META-INF/{name}");
            let more = changed(BOTH, |_, bytes| Some(bytes), Some(&name));
            let found = verified(&more, &all, GOOD_S);
            assert_eq!(found, Some(Signature::Unknown), "{name}");
            let edited = |name: &str, bytes: Vec<u8>| {
                Some(if name == "app.py" { Vec::new() } else { bytes })
            };
            let found = verified(&changed(&more, edited, None), &all, GOOD_S);
            assert_eq!(found, Some(Signature::Broken), "{name}");
        }
    }

    /// A package may bundle parts that others have signed. Their signatures must not get the
    /// package rejected if the code signing configuration only warns.
    #[test]
    fn signatures_of_unknown_signers_make_it_unknown_whatever_they_are_worth() {
        let ca = profiles(&[("c", "ca.pem")]);
        let edited = |name: &str, mut bytes: Vec<u8>| {
            if name == "app.py" {
                bytes.push(b'#');
            }
            Some(bytes)
        };
        let stale = changed(TEAM, edited, None);
        assert_eq!(verified(&stale, &ca, GOOD_S), Some(Signature::Unknown));
        // The signer also counts as unknown if a signature is unreadable, since it could be
        // anybody's, or if there are too many signatures to verify quickly.
        let odd = changed(MEMBER, |_, bytes| Some(bytes), Some("META-INF/ODD.RSA"));
        assert_eq!(verified(&odd, &ca, GOOD_S), Some(Signature::Unknown));
        let mut many = MEMBER.to_vec();
        for n in 0..16 {
            many = changed(
                &many,
                |_, bytes| Some(bytes),
                Some(&format!("META-INF/{n}.EC")),
            );
        }
        assert_eq!(verified(&many, &ca, GOOD_S), Some(Signature::Unknown));
    }

    #[test]
    fn a_file_without_certificates_is_rejected_by_name() {
        for file in ["make", "nowhere.pem"] {
            let options = [("arn".to_owned(), PathBuf::from(file))].into();
            let rejected = Profiles::load(&options).unwrap_err().to_string();
            assert!(
                rejected.contains("arn") && rejected.contains(file),
                "{rejected}"
            );
        }
    }
}
