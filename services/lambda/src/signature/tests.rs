//! Tests with archives that `jarsigner` signed (`fixtures/make`), and with changed copies of them.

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
/// Seconds since 1970: 2027, when the certificates are valid, and 2040.
const GOOD_S: u64 = 1_800_000_000;
const LATE_S: u64 = 2_208_988_800;

fn profiles(named: &[(&str, &str)]) -> Profiles {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("src/signature/fixtures");
    let file = |(arn, file): &(&str, &str)| ((*arn).to_owned(), folder.join(file));
    Profiles::load(&named.iter().map(file).collect()).unwrap()
}

fn judged(zip: &[u8], profiles: &Profiles, at_s: u64) -> Option<Signature> {
    let mut archive = ZipArchive::new(Cursor::new(zip)).unwrap();
    let at = UnixTime::since_unix_epoch(Duration::from_secs(at_s));
    examine(&mut archive, profiles, at)
}

/// Returns the archive with each file as `change` returns it, and one more file.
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
    for (row, (zip, profiles, at_s, wanted)) in table.into_iter().enumerate() {
        assert_eq!(judged(zip, profiles, at_s), wanted, "row {row}");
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
    assert_eq!(judged(&unsigned, &team, GOOD_S), None);
    let deeper = changed(&unsigned, |_, bytes| Some(bytes), Some("META-INF/x/y.RSA"));
    assert_eq!(judged(&deeper, &team, GOOD_S), None);
}

#[test]
fn any_change_breaks_the_signature() {
    let all = profiles(&[("c", "ca.pem"), ("t", "team.pem")]);
    let same = changed(BOTH, |_, bytes| Some(bytes), None);
    assert!(judged(&same, &all, GOOD_S).unwrap().profile().is_some());
    let edited = |which: &'static str| {
        move |name: &str, mut bytes: Vec<u8>| {
            if name.ends_with(which) {
                // The end of the file is the signature itself, and its middle is a certificate.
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
        let found = judged(&broken, &all, GOOD_S);
        assert_eq!(found, Some(Signature::Broken), "{which}");
    }
    for name in ["evil.py", "META-INF/evil.py", "META-INF/evil/a.SF"] {
        let more = changed(BOTH, |_, bytes| Some(bytes), Some(name));
        let found = judged(&more, &all, GOOD_S);
        assert_eq!(found, Some(Signature::Broken), "{name}");
    }
    for removed in ["META-INF/MANIFEST.MF", "META-INF/TEAM.SF"] {
        let less = changed(BOTH, |name, bytes| (name != removed).then_some(bytes), None);
        let found = judged(&less, &all, GOOD_S);
        assert_eq!(found, Some(Signature::Broken), "{removed}");
    }
}

/// An archive that is signed again has both signatures. A removed file stays in the manifest, and
/// old signatures have no digests.
#[test]
fn remains_of_an_older_signature_make_the_signer_unknown() {
    let all = profiles(&[("c", "ca.pem"), ("t", "team.pem")]);
    let less = changed(
        BOTH,
        |name, bytes| (name != "app.py").then_some(bytes),
        None,
    );
    assert_eq!(judged(&less, &all, GOOD_S), Some(Signature::Unknown));
    for name in ["OLD.SF", "old.sf", "OLD.DSA", "SIG-OLD"] {
        let name = format!("META-INF/{name}");
        let more = changed(BOTH, |_, bytes| Some(bytes), Some(&name));
        let found = judged(&more, &all, GOOD_S);
        assert_eq!(found, Some(Signature::Unknown), "{name}");
        let edited =
            |name: &str, bytes: Vec<u8>| Some(if name == "app.py" { Vec::new() } else { bytes });
        let found = judged(&changed(&more, edited, None), &all, GOOD_S);
        assert_eq!(found, Some(Signature::Broken), "{name}");
    }
}

/// A package may contain parts that other signers signed. Their signatures are no reason to reject
/// the package if the configuration only warns.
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
    assert_eq!(judged(&stale, &ca, GOOD_S), Some(Signature::Unknown));
    // An unreadable signature could be from any signer, and many signatures would take long.
    let odd = changed(MEMBER, |_, bytes| Some(bytes), Some("META-INF/ODD.RSA"));
    assert_eq!(judged(&odd, &ca, GOOD_S), Some(Signature::Unknown));
    let mut many = MEMBER.to_vec();
    for n in 0..16 {
        many = changed(
            &many,
            |_, bytes| Some(bytes),
            Some(&format!("META-INF/{n}.EC")),
        );
    }
    assert_eq!(judged(&many, &ca, GOOD_S), Some(Signature::Unknown));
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
