//! The installers of one directory: the files that they keep, remove, wait for and replace.

use super::*;
use crate::runtimes::MANIFEST;

fn quiet(_: &str) {}

#[tokio::test]
async fn a_pack_of_the_same_recipe_is_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let manifest = recipe::find("provided.al2").unwrap().manifest();
    let path = dir.path().join("provided.al2").join(MANIFEST);
    write(&path, toml::to_string(&manifest).unwrap().as_bytes()).unwrap();
    let installer = Installer::open(dir.path(), quiet).await.unwrap();
    let lines = std::sync::Mutex::new(Vec::new());
    let progress = |line: &str| lines.lock().unwrap().push(line.to_owned());
    assert_eq!(
        installer.install("provided.al2", progress).await.unwrap(),
        InstallOutcome::Present
    );
    assert_eq!(
        *lines.lock().unwrap(),
        ["provided.al2 is installed already"]
    );
    assert!(installer.install("none", quiet).await.is_err());
}

#[tokio::test]
async fn a_pack_of_another_recipe_is_kept_where_it_cannot_be_built_anew() {
    let dir = tempfile::tempdir().unwrap();
    // No downloads can be stored here, so every build fails.
    write(&dir.path().join(CACHE), b"").unwrap();
    let installer = Installer::open(dir.path(), quiet).await.unwrap();
    let name = "provided.al2";
    assert!(installer.install_or_keep(name, quiet).await.is_err());
    let mut manifest = recipe::find(name).unwrap().manifest();
    manifest.recipe = "another".into();
    let text = toml::to_string(&manifest).unwrap();
    let path = dir.path().join(name).join(MANIFEST);
    write(&path, text.as_bytes()).unwrap();
    assert!(installer.install(name, quiet).await.is_err());
    assert_eq!(
        installer.install_or_keep(name, quiet).await.unwrap(),
        InstallOutcome::Kept
    );
    assert_eq!(fs::read_to_string(&path).unwrap(), text);
}

#[tokio::test]
async fn a_pack_of_the_same_recipe_is_built_again_when_asked_for() {
    let dir = tempfile::tempdir().unwrap();
    // No downloads can be stored here, so every build fails.
    write(&dir.path().join(CACHE), b"").unwrap();
    let name = "provided.al2";
    let manifest = recipe::find(name).unwrap().manifest();
    let path = dir.path().join(name).join(MANIFEST);
    write(&path, toml::to_string(&manifest).unwrap().as_bytes()).unwrap();
    let installer = Installer::open(dir.path(), quiet).await.unwrap();
    assert_eq!(
        installer.install(name, quiet).await.unwrap(),
        InstallOutcome::Present
    );
    assert!(installer.reinstall(name, quiet).await.is_err());
    assert!(path.exists(), "the one before is still there");
}

#[tokio::test]
async fn only_the_downloads_of_an_interrupted_install_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let left = BuildDir::open(dir.path(), "x").unwrap();
    write(&left.root().join("half"), b"").unwrap();
    let left_dir = left.dir.clone();
    std::mem::forget(left);
    write(
        &dir.path().join(".cache/debian-bookworm/archives/a.deb"),
        b"",
    )
    .unwrap();
    write(&dir.path().join(".cache/kept/1/addon"), b"").unwrap();
    let installer = Installer::open(dir.path(), quiet).await.unwrap();
    assert!(!left_dir.exists());
    assert!(
        dir.path()
            .join(".cache/debian-bookworm/archives/a.deb")
            .exists()
    );
    installer.remove_downloads().unwrap();
    assert!(!dir.path().join(".cache/debian-bookworm").exists());
    assert!(dir.path().join(".cache/kept/1/addon").exists());
}

#[tokio::test]
async fn one_installer_works_in_a_directory_at_a_time() {
    let dir = tempfile::tempdir().unwrap();
    let first = Installer::open(dir.path(), quiet).await.unwrap();
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let sender = std::sync::Mutex::new(Some(sender));
    let path = dir.path().to_owned();
    let second = tokio::spawn(async move {
        let progress = |line: &str| {
            if let Some(sender) = sender.lock().unwrap().take() {
                let _ = sender.send(line.to_owned());
            }
        };
        Installer::open(&path, progress).await.map(drop)
    });
    assert!(
        receiver
            .await
            .unwrap()
            .starts_with("waiting for another installation")
    );
    drop(first);
    second.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_replaced_pack_is_kept_for_a_while() {
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().join("r");
    write(&target.join("old"), b"").unwrap();
    let work = BuildDir::open(dir.path(), "r").unwrap();
    write(&work.pack().join("new"), b"").unwrap();
    work.finish(&target).unwrap();
    assert!(target.join("new").exists() && !target.join("old").exists());
    drop(work);
    drop(Installer::open(dir.path(), quiet).await.unwrap());
    let mut replaced = fs::read_dir(dir.path().join(".replaced")).unwrap();
    let old = replaced.next().unwrap().unwrap().path();
    assert!(old.join("old").exists(), "sandboxes have it as their root");
    let long_ago = old.with_file_name("0-r");
    fs::rename(&old, &long_ago).unwrap();
    drop(Installer::open(dir.path(), quiet).await.unwrap());
    assert!(!long_ago.exists() && target.join("new").exists());
}
