//! Tests of `layer` with layers from image builders and malicious layers.

use std::io::Cursor;
use std::os::unix::fs::MetadataExt;

use flate2::write::GzEncoder;
use tar::{Builder, Header};

use super::*;

enum TarEntry<'a> {
    File(&'a str, u32, &'a [u8]),
    Dir(&'a str, u32),
    Link(EntryType, &'a str, &'a str),
    Other(EntryType, &'a str),
}

/// The names are written to the header unchanged. The library's own functions would reject them.
fn header(kind: EntryType, name: &str, mode: u32, size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.as_mut_bytes()[..name.len()].copy_from_slice(name.as_bytes());
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_mtime(1_000_000_000);
    header.set_size(size);
    header
}

fn tar_of(items: &[TarEntry<'_>]) -> Vec<u8> {
    let mut tar = Builder::new(Vec::new());
    for item in items {
        let (mut header, content) = match item {
            TarEntry::File(name, mode, content) => (
                header(EntryType::Regular, name, *mode, content.len() as u64),
                *content,
            ),
            TarEntry::Dir(name, mode) => (header(EntryType::Directory, name, *mode, 0), &b""[..]),
            TarEntry::Link(kind, name, target) => {
                let mut header = header(*kind, name, 0o777, 0);
                header.set_link_name_literal(target).unwrap();
                (header, &b""[..])
            }
            TarEntry::Other(kind, name) => (header(*kind, name, 0o666, 0), &b""[..]),
        };
        header.set_cksum();
        tar.append(&header, content).unwrap();
    }
    tar.into_inner().unwrap()
}

fn diff_id(tar: &[u8]) -> Digest {
    Digest(Sha256::digest(tar).into())
}

fn run_bytes(tar: &[u8]) -> (tempfile::TempDir, Result<(), LayerError>) {
    let outer = tempfile::tempdir().unwrap();
    let root = outer.path().join("root");
    fs::create_dir(&root).unwrap();
    let result = unpack(
        Cursor::new(tar),
        false,
        diff_id(tar),
        &root,
        &UnpackBudget::default(),
    );
    (outer, result)
}

fn run(items: &[TarEntry<'_>]) -> (tempfile::TempDir, Result<(), LayerError>) {
    run_bytes(&tar_of(items))
}

use EntryType::{Block, Char, Fifo, GNUSparse, Link, Symlink};

#[test]
fn a_layer_keeps_modes_and_links_but_not_set_user_id_or_devices() {
    let (dir, result) = run(&[
        TarEntry::Dir("./", 0o700),
        TarEntry::Dir("usr/bin/", 0o775),
        TarEntry::File("usr/bin/tool", 0o6755, b"#!/bin/sh"),
        TarEntry::Link(Symlink, "bin", "usr/bin"),
        TarEntry::Link(Symlink, "etc/abs", "/usr/bin/tool"),
        TarEntry::Link(Link, "usr/bin/same", "usr/bin/tool"),
        TarEntry::File("/lead", 0o640, b"old"),
        TarEntry::File("lead", 0o600, b"new"),
        TarEntry::File("d/.wh.gone", 0, b""),
        TarEntry::File("d/.wh..wh..opq", 0, b""),
        TarEntry::File(".wh..wh.plnk", 0, b""),
        TarEntry::Other(Char, "dev/mem"),
        TarEntry::Other(Block, "dev/sda"),
        TarEntry::Other(Fifo, "run/pipe"),
    ]);
    result.unwrap();
    let root = dir.path().join("root");
    let meta = |path: &str| fs::symlink_metadata(root.join(path)).unwrap();
    let mode = |path: &str| meta(path).mode() & 0o7777;
    assert_eq!(
        (
            mode("usr/bin/tool"),
            mode("usr/bin"),
            mode("usr"),
            mode("lead")
        ),
        (0o755, 0o775, 0o755, 0o600)
    );
    assert_eq!(meta("usr/bin/tool").mtime(), 1_000_000_000);
    assert_eq!(meta("usr/bin/tool").ino(), meta("usr/bin/same").ino());
    assert_eq!(
        fs::read_link(root.join("etc/abs")).unwrap(),
        Path::new("/usr/bin/tool")
    );
    assert_eq!(fs::read(root.join("lead")).unwrap(), b"new");
    assert!(meta("d/.wh.gone").is_file() && meta("d/.wh..wh..opq").is_file());
    for absent in [".wh..wh.plnk", "dev/mem", "dev/sda", "run/pipe"] {
        assert!(!root.join(absent).exists(), "{absent}");
    }
}

#[test]
fn entries_that_lead_out_are_rejected_and_write_nothing_outside() {
    let out = tempfile::tempdir().unwrap();
    fs::write(out.path().join("kept"), "safe").unwrap();
    let outside = out.path().to_str().unwrap();
    let kept = format!("{outside}/kept");
    for items in [
        &[TarEntry::File("../evil", 0o644, b"x")][..],
        &[TarEntry::File("a/../../evil", 0o644, b"x")],
        &[
            TarEntry::Link(Symlink, "l", outside),
            TarEntry::File("l/kept", 0o644, b"x"),
        ],
        &[
            TarEntry::Link(Symlink, "l", outside),
            TarEntry::Dir("l/sub", 0o755),
        ],
        &[
            TarEntry::Link(Symlink, "l", outside),
            TarEntry::Dir("l", 0o777),
        ],
        &[
            TarEntry::Link(Symlink, "l", outside),
            TarEntry::Link(Link, "h", "l/kept"),
        ],
        &[
            TarEntry::Link(Link, "h", &kept),
            TarEntry::File("h", 0o644, b"x"),
        ],
        &[TarEntry::Link(Link, "h", "../outside")],
        &[TarEntry::Link(Link, "h", "/etc/passwd")],
        &[TarEntry::Dir("d", 0o755), TarEntry::Link(Link, "h", "d")],
        &[
            TarEntry::Dir("d", 0o755),
            TarEntry::Link(Symlink, "d", outside),
            TarEntry::File("d/kept", 0o644, b"x"),
        ],
        &[
            TarEntry::File("f", 0o644, b"x"),
            TarEntry::File("f/g", 0o644, b"x"),
        ],
        &[TarEntry::Dir("a/.wh...", 0o755)],
        &[TarEntry::File(".wh..", 0o644, b"")],
        &[TarEntry::Link(Symlink, "l", "")],
        &[TarEntry::Other(GNUSparse, "holes")],
    ] {
        let (dir, result) = run(items);
        let error = result.unwrap_err();
        assert!(error.is_caused_by_image(), "{error}");
        assert!(!dir.path().join("evil").exists());
        let left: Vec<_> = fs::read_dir(out.path())
            .unwrap()
            .map(|e| e.unwrap().file_name())
            .collect();
        assert_eq!(left, ["kept"], "{error}");
        assert_eq!(fs::read_to_string(&kept).unwrap(), "safe");
    }
}

#[test]
fn a_file_over_a_link_replaces_the_link_and_not_what_it_leads_to() {
    let out = tempfile::NamedTempFile::new().unwrap();
    fs::write(out.path(), "safe").unwrap();
    let target = out.path().to_str().unwrap();
    let (dir, result) = run(&[
        TarEntry::File("a", 0o644, b"first"),
        TarEntry::Link(Link, "b", "a"),
        TarEntry::File("a", 0o644, b"second"),
        TarEntry::Link(Symlink, "l", target),
        TarEntry::File("l", 0o644, b"third"),
    ]);
    result.unwrap();
    let read = |name: &str| fs::read_to_string(dir.path().join("root").join(name)).unwrap();
    assert_eq!(
        (read("a"), read("b"), read("l")),
        ("second".into(), "first".into(), "third".into())
    );
    assert_eq!(fs::read_to_string(out.path()).unwrap(), "safe");
}

#[test]
fn long_names_are_read_and_those_too_long_or_too_deep_are_rejected() {
    let long = format!("{}/{}", "d".repeat(150), "f".repeat(150));
    let (pax_long, link) = (format!("p/{}", "q".repeat(200)), "t".repeat(300));
    let mut tar = Builder::new(Vec::new());
    let mut plain = header(EntryType::Regular, "", 0o644, 1);
    tar.append_data(&mut plain.clone(), &long, &b"x"[..])
        .unwrap();
    tar.append_pax_extensions([("path", pax_long.as_bytes()), ("mtime", b"1.5")])
        .unwrap();
    plain.as_mut_bytes()[0] = b'n';
    plain.set_cksum();
    tar.append(&plain, &b"y"[..]).unwrap();
    let mut symlink = header(Symlink, "", 0o777, 0);
    tar.append_link(&mut symlink, "l", &link).unwrap();
    let (dir, result) = run_bytes(&tar.into_inner().unwrap());
    result.unwrap();
    let root = dir.path().join("root");
    assert_eq!(fs::read(root.join(&long)).unwrap(), b"x");
    assert_eq!(fs::read(root.join(&pax_long)).unwrap(), b"y");
    assert_eq!(fs::read_link(root.join("l")).unwrap(), Path::new(&link));
    let deep = "d/".repeat(DEPTH_MAX + 1);
    for name in [deep, "n".repeat(256), "d/".repeat(2_000), "../".repeat(100)] {
        let mut tar = Builder::new(Vec::new());
        tar.append_pax_extensions([("path", name.as_bytes())])
            .unwrap();
        tar.append(&plain, &b"y"[..]).unwrap();
        let error = run_bytes(&tar.into_inner().unwrap()).1.unwrap_err();
        assert!(matches!(error, LayerError::Entry { .. }), "{error}");
        assert!(error.to_string().len() < 512);
    }
}

/// `setcap` leaves such extended headers on a program. npm's tar writes them beside every long
/// name.
#[test]
fn notes_may_have_line_feeds_and_say_the_size_again() {
    let tar_with = |size: &[u8]| {
        let mut tar = Builder::new(Vec::new());
        let capability = &b"\x01\0\0\x02\x02\0\n\0\0\0"[..];
        let notes = [
            ("SCHILY.xattr.security.capability", capability),
            ("path", b"usr/bin/tool"),
            ("size", size),
        ];
        tar.append_pax_extensions(notes).unwrap();
        let mut plain = header(EntryType::Regular, "short", 0o755, 1);
        plain.set_cksum();
        tar.append(&plain, &b"x"[..]).unwrap();
        tar.into_inner().unwrap()
    };
    let (dir, result) = run_bytes(&tar_with(b"1"));
    result.unwrap();
    let tool = dir.path().join("root/usr/bin/tool");
    assert_eq!(fs::read(tool).unwrap(), b"x");
    let error = run_bytes(&tar_with(b"9000000000")).1.unwrap_err();
    assert!(matches!(error, LayerError::Entry { .. }), "{error}");
}

#[test]
fn layers_over_a_limit_are_rejected_before_they_are_unpacked() {
    // This long-name header claims, and has, more bytes than any name needs.
    let mut tar = Builder::new(Vec::new());
    let mut note = header(
        EntryType::GNULongName,
        "././@LongLink",
        0o644,
        NOTE_MAX_BYTES + 1,
    );
    note.set_cksum();
    tar.append(&note, io::repeat(b'a').take(NOTE_MAX_BYTES + 1))
        .unwrap();
    let error = run_bytes(&tar.into_inner().unwrap()).1.unwrap_err();
    assert!(matches!(error, LayerError::Archive(_)), "{error}");
    let outer = tempfile::tempdir().unwrap();
    let budget = UnpackBudget::default();
    budget.bytes.store(IMAGE_MAX_BYTES - 3, Ordering::Relaxed);
    budget
        .entries
        .store(IMAGE_ENTRIES_MAX - 2, Ordering::Relaxed);
    let run = |tar: &[u8], name: &str| {
        let root = outer.path().join(name);
        fs::create_dir(&root).unwrap();
        unpack(Cursor::new(tar), false, diff_id(tar), &root, &budget)
    };
    let error = run(&tar_of(&[TarEntry::File("f", 0o644, b"four")]), "1");
    assert!(matches!(error, Err(LayerError::TooLarge)));
    let error = run(
        &tar_of(&[
            TarEntry::File("f", 0o644, b""),
            TarEntry::File("g", 0o644, b""),
        ]),
        "2",
    );
    assert!(matches!(error, Err(LayerError::TooManyEntries)));
}

#[test]
fn all_layers_of_an_image_share_the_limit_of_bytes_read() {
    let outer = tempfile::tempdir().unwrap();
    let budget = UnpackBudget::default();
    let tar = [tar_of(&[]), vec![0; 60_000]].concat();
    budget
        .read
        .store(STREAM_MAX_BYTES - 100_000, Ordering::Relaxed);
    let run = |name: &str| {
        let root = outer.path().join(name);
        fs::create_dir(&root).unwrap();
        unpack(Cursor::new(&tar), false, diff_id(&tar), &root, &budget)
    };
    run("1").unwrap();
    let error = run("2").unwrap_err();
    assert!(matches!(error, LayerError::TooLarge), "{error}");
}

#[test]
fn compressed_or_not_the_content_is_what_the_configuration_names() {
    let tar = tar_of(&[TarEntry::File("f", 0o644, &[7; 100_000])]);
    let gzip = |bytes: &[u8]| {
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    };
    let outer = tempfile::tempdir().unwrap();
    let run = |blob: &[u8], is_gzip: bool, diff_id: Digest| {
        let root = outer.path().join("root");
        let _ = fs::remove_dir_all(&root);
        fs::create_dir(&root).unwrap();
        unpack(blob, is_gzip, diff_id, &root, &UnpackBudget::default())
    };
    let right = diff_id(&tar);
    run(&gzip(&tar), true, right).unwrap();
    // Parallel compressors write several members one after the other.
    let members = [gzip(&tar[..1_000]), gzip(&tar[1_000..])].concat();
    run(&members, true, right).unwrap();
    assert!(matches!(
        run(&gzip(&tar), true, Digest([1; 32])),
        Err(LayerError::DiffId)
    ));
    let more = [&tar[..], &[0; 512]].concat();
    assert!(matches!(run(&more, false, right), Err(LayerError::DiffId)));
    let whole = gzip(&tar);
    for (blob, is_gzip) in [
        (&b"nonsense"[..], true),
        (&b"nonsense"[..], false),
        (&whole[..whole.len() / 2], true),
        (&tar[..1_000], false),
    ] {
        let error = run(blob, is_gzip, diff_id(blob)).unwrap_err();
        assert!(matches!(error, LayerError::Archive(_)), "{error}");
    }
}
