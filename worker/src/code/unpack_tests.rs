//! Tests of `unpack` with malicious and ordinary archives.

use std::io::Cursor;
use std::os::unix::fs::MetadataExt;

use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use super::*;

enum ZipEntry<'a> {
    File(&'a str, u32, &'a [u8]),
    Link(&'a str, &'a str),
    Dir(&'a str),
}

fn archive(items: &[ZipEntry<'_>]) -> Vec<u8> {
    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    for item in items {
        match item {
            ZipEntry::File(name, mode, content) => {
                let options = SimpleFileOptions::default().unix_permissions(*mode);
                zip.start_file(*name, options).unwrap();
                zip.write_all(content).unwrap();
            }
            ZipEntry::Link(name, target) => zip
                .add_symlink(*name, *target, SimpleFileOptions::default())
                .unwrap(),
            ZipEntry::Dir(name) => zip
                .add_directory(*name, SimpleFileOptions::default())
                .unwrap(),
        }
    }
    zip.finish().unwrap().into_inner()
}

fn run(items: &[ZipEntry<'_>]) -> (tempfile::TempDir, Result<(), UnpackError>) {
    run_bytes(archive(items), UnpackLimits::default())
}

fn run_bytes(bytes: Vec<u8>, limits: UnpackLimits) -> (tempfile::TempDir, Result<(), UnpackError>) {
    let outer = tempfile::tempdir().unwrap();
    let root = outer.path().join("root");
    fs::create_dir(&root).unwrap();
    let result = unpack(Cursor::new(bytes), &root, limits);
    (outer, result)
}

#[test]
fn a_package_keeps_content_and_execute_bits_and_is_readable() {
    let (dir, result) = run(&[
        ZipEntry::File("app.py", 0o600, b"print(1)"),
        ZipEntry::File("bin/tool", 0o4711, b"#!/bin/sh"),
        ZipEntry::Dir("empty/"),
        ZipEntry::Link("bin/alias", "../app.py"),
    ]);
    result.unwrap();
    let root = dir.path().join("root");
    let mode = |p: &str| fs::symlink_metadata(root.join(p)).unwrap().mode() & 0o7777;
    assert_eq!(mode("app.py"), 0o644);
    assert_eq!(mode("bin/tool"), 0o755);
    assert_eq!(mode("bin"), 0o755);
    assert_eq!(mode("empty"), 0o755);
    assert_eq!(fs::read(root.join("bin/alias")).unwrap(), b"print(1)");
}

#[test]
fn entries_that_lead_out_are_rejected_and_write_nothing_outside() {
    for items in [
        &[ZipEntry::File("../evil", 0o644, b"x")][..],
        &[ZipEntry::File("a/../../evil", 0o644, b"x")],
        &[ZipEntry::File("/evil", 0o644, b"x")],
        // This is a link, then a file through the link. The link is created last and finds a
        // directory there.
        &[
            ZipEntry::Link("d", "elsewhere"),
            ZipEntry::File("d/evil", 0o644, b"x"),
        ],
        // This is a link through a link.
        &[
            ZipEntry::Link("p/q/a", "../../.."),
            ZipEntry::Link("p/q/a/evil", "x"),
        ],
        &[ZipEntry::File("f", 0o644, b"x"), ZipEntry::Link("./f", "y")],
    ] {
        let (dir, result) = run(items);
        let error = result.unwrap_err();
        assert!(error.is_caused_by_archive(), "{error}");
        assert!(!dir.path().join("evil").exists());
    }
}

/// Python imports the modules of a layer through such a link.
#[test]
fn links_lead_where_they_do_inside_the_sandbox() {
    let links = [
        ("node_modules", "/opt/nodejs/node_modules"),
        ("a/b/l", "../../../evil"),
    ];
    let (dir, result) = run(&links.map(|(name, target)| ZipEntry::Link(name, target)));
    result.unwrap();
    for (name, target) in links {
        let made = fs::read_link(dir.path().join("root").join(name)).unwrap();
        assert_eq!(made, Path::new(target));
    }
}

#[test]
fn the_package_is_open_to_the_functions_user_whatever_the_umask_was() {
    let root = tempfile::tempdir().unwrap();
    fs::set_permissions(root.path(), fs::Permissions::from_mode(0o700)).unwrap();
    let bytes = archive(&[ZipEntry::File("f", 0o644, b"x")]);
    unpack(Cursor::new(bytes), root.path(), UnpackLimits::default()).unwrap();
    let mode = fs::metadata(root.path()).unwrap().mode();
    assert_eq!(mode & 0o777, 0o755);
}

/// Byte code that came with its source contains the source's modification time.
#[test]
fn files_keep_their_times() {
    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    let options = SimpleFileOptions::default();
    let options = options.with_extended_timestamp(Some(1_000_000_001), None, None);
    zip.start_file("app.py", options.unwrap()).unwrap();
    zip.write_all(b"x = 1").unwrap();
    let bytes = zip.finish().unwrap().into_inner();
    let (dir, result) = run_bytes(bytes, UnpackLimits::default());
    result.unwrap();
    let meta = fs::metadata(dir.path().join("root/app.py")).unwrap();
    assert_eq!(meta.mtime(), 1_000_000_001);
}

#[test]
fn a_file_under_a_file_is_rejected() {
    let (_dir, result) = run(&[
        ZipEntry::File("f", 0o644, b"x"),
        ZipEntry::File("f/g", 0o644, b"x"),
    ]);
    assert!(result.unwrap_err().is_caused_by_archive());
}

#[test]
fn bombs_stop_at_the_limit() {
    let zeros = vec![0; 1 << 20];
    let bytes = archive(&[ZipEntry::File("big", 0o644, &zeros)]);
    let limits = UnpackLimits {
        bytes: 1_000,
        entries: 10,
    };
    assert!(matches!(
        run_bytes(bytes, limits).1,
        Err(UnpackError::TooLarge(1_000))
    ));
    let names: Vec<String> = (0..11).map(|n| n.to_string()).collect();
    let items: Vec<_> = names
        .iter()
        .map(|n| ZipEntry::File(n, 0o644, b""))
        .collect();
    assert!(matches!(
        run_bytes(archive(&items), limits).1,
        Err(UnpackError::TooManyEntries(10))
    ));
}

#[test]
fn damage_is_the_archives_fault() {
    let good = archive(&[ZipEntry::File("f", 0o644, &[7; 5_000])]);
    let mut flipped = good.clone();
    flipped[40] ^= 0xff;
    for bytes in [
        Vec::new(),
        b"not a zip".to_vec(),
        good[..good.len() / 2].to_vec(),
        flipped,
    ] {
        let error = run_bytes(bytes, UnpackLimits::default()).1.unwrap_err();
        assert!(error.is_caused_by_archive(), "{error}");
    }
}

#[test]
fn a_path_too_long_or_too_deep_is_an_error_of_the_archive() {
    // A stack of a spawn_blocking thread holds 2 MiB. The deepest name that a zip can have has
    // 32767 directories.
    let deepest = "d/".repeat(32_000);
    let long_name = "n".repeat(256);
    let deep = format!("{}f", "d/".repeat(DEPTH_MAX));
    for name in [&deepest, &long_name, &deep] {
        for item in [ZipEntry::File(name, 0o644, b""), ZipEntry::Link(name, "x")] {
            let (_dir, result) = run(&[item]);
            assert!(
                matches!(&result, Err(e @ UnpackError::Entry { .. }) if e.is_caused_by_archive())
            );
            assert!(result.unwrap_err().to_string().len() < 512);
        }
    }
    let fits = format!("{}f", "d/".repeat(DEPTH_MAX - 1));
    run(&[ZipEntry::File(&fits, 0o644, b"x")]).1.unwrap();
}

#[test]
fn directories_made_for_paths_are_bounded_too() {
    let names: Vec<String> = (0..3).map(|i| format!("{i}/a/b/c/f")).collect();
    let items: Vec<_> = names
        .iter()
        .map(|n| ZipEntry::File(n, 0o644, b""))
        .collect();
    let limits = UnpackLimits {
        bytes: 100,
        entries: 10,
    };
    let (_dir, result) = run_bytes(archive(&items), limits);
    assert!(matches!(result, Err(UnpackError::TooManyEntries(10))));
}

#[test]
fn links_take_a_bounded_part_of_the_memory() {
    let target = "t".repeat(4_000);
    let names: Vec<String> = (0..LINKS_MAX_BYTES / target.len() + 1)
        .map(|number| number.to_string())
        .collect();
    let links: Vec<_> = names
        .iter()
        .map(|name| ZipEntry::Link(name, &target))
        .collect();
    let (dir, result) = run(&links);
    assert!(matches!(&result, Err(e @ UnpackError::Entry { .. }) if e.is_caused_by_archive()));
    let made = fs::read_dir(dir.path().join("root")).unwrap();
    assert_eq!(made.count(), 0);
}
