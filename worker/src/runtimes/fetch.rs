//! Fetches packages from npm and Maven repositories. It runs the host's own clients, so that their
//! configured mirrors, proxies and credentials apply. The downloads are checked against the digests
//! in the recipe.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_node::installer::Installer;
use sha2::{Digest as _, Sha256, Sha512};
use tokio::process::Command;

use super::command::{fetch, installer, run};
use super::install::{InstallError, disk, write};
use super::recipe::{MavenArtifact, NpmPackage};

const NPM_ADVICE: &str = "this runtime has packages from npm, and is built with npm's client; install it (Debian: npm) and try again";
const MAVEN_ADVICE: &str = "this runtime has packages from Maven's repositories, and is built with Maven; install it (Debian: maven) and try again";

/// The goal that downloads the artifacts. Without a version, Maven may choose the newest plugin.
const MAVEN_GOAL: &str = "org.apache.maven.plugins:maven-dependency-plugin:2.8:copy-dependencies";

/// The number of concurrent npm clients. Each client fetches one package after the other.
const NPM_CLIENTS: usize = 4;

fn mismatch(what: &str, expected: &str, found: &str) -> InstallError {
    InstallError::Digest {
        what: what.to_owned(),
        expected: expected.to_owned(),
        found: found.to_owned(),
    }
}

/// Unpacks each package into `work/npm/NAME`. No script of a package is run.
pub(super) async fn npm(
    packages: &BTreeMap<String, NpmPackage>,
    work: &Path,
) -> Result<(), InstallError> {
    let installer = installer()?;
    // Without a project, or with workspaces, npm takes settings from the parent directories.
    let project = installer.write("package.json", b"{}");
    project.map_err(disk(installer.dir()))?;
    let specs: Vec<String> = packages
        .iter()
        .map(|(name, pin)| format!("{}@{}", pin.package.as_ref().unwrap_or(name), pin.version))
        .collect();
    let distinct = Vec::from_iter(BTreeSet::from_iter(specs.iter().cloned()));
    let share = distinct.len().div_ceil(NPM_CLIENTS).max(1);
    let packed = distinct.chunks(share).map(|specs| pack(specs, &installer));
    futures::future::try_join_all(packed).await?;
    for ((name, pin), spec) in packages.iter().zip(&specs) {
        let package = pin.package.as_ref().unwrap_or(name);
        let archive = installer.dir().join(archive_name(package, &pin.version));
        let content = fs::read(&archive).map_err(disk(&archive))?;
        let found = format!("sha512-{}", STANDARD.encode(Sha512::digest(&content)));
        if found != pin.integrity {
            return Err(mismatch(spec, &pin.integrity, &found));
        }
        // Unpack the bytes that were checked, which the installer's user cannot replace.
        let archive = work.join("npm-package.tgz");
        write(&archive, &content)?;
        let target = work.join("npm").join(name);
        fs::create_dir_all(&target).map_err(disk(&target))?;
        let mut unpack = Command::new("tar");
        unpack
            .args([
                "--extract",
                "--no-same-owner",
                "--strip-components=1",
                "--file",
            ])
            .arg(&archive)
            .arg("--directory")
            .arg(&target);
        run(&mut unpack, &format!("unpacking {spec}"), NPM_ADVICE).await?;
        fs::remove_file(&archive).map_err(disk(&archive))?;
    }
    Ok(())
}

/// Downloads the archives of packages into the installer's directory.
async fn pack(specs: &[String], installer: &Installer) -> Result<(), InstallError> {
    let mut command = installer.command("npm");
    command
        .args(["pack", "--ignore-scripts", "--fetch-retries=1"])
        .arg("--no-workspaces")
        .args(specs);
    let what = match specs {
        [first, _, ..] => format!("{first} and {} other packages", specs.len() - 1),
        _ => specs.concat(),
    };
    fetch(&mut command, "npm", &what, NPM_ADVICE).await?;
    Ok(())
}

/// Returns the name that npm's client gives to the archive of a package.
fn archive_name(name: &str, version: &str) -> String {
    let name = name.trim_start_matches('@').replace('/', "-");
    format!("{name}-{version}.tgz")
}

/// Puts each artifact into `work/maven` as `ARTIFACT-VERSION.jar`.
pub(super) async fn maven(
    artifacts: &BTreeMap<String, MavenArtifact>,
    work: &Path,
) -> Result<(), InstallError> {
    let installer = installer()?;
    let (home, project) = (installer.dir(), pom(artifacts));
    // Without `.mvn`, Maven looks for one in the parent directories, and takes options from it.
    for (name, content) in [("pom.xml", project.as_str()), (".mvn/jvm.config", "")] {
        installer
            .write(name, content.as_bytes())
            .map_err(disk(home))?;
    }
    let downloads = home.join("downloads");
    let mut command = installer.command("mvn");
    command
        // Java ignores `HOME`.
        .env("MAVEN_OPTS", format!("-Duser.home={}", home.display()))
        .args([
            "--batch-mode",
            "--quiet",
            MAVEN_GOAL,
            "-DexcludeTransitive=true",
        ])
        .arg(format!("-DoutputDirectory={}", downloads.display()));
    let what = artifacts.keys().cloned().collect::<Vec<_>>().join(", ");
    fetch(&mut command, "Maven's repositories", &what, MAVEN_ADVICE).await?;
    for (name, pin) in artifacts {
        let artifact = name.split(':').next_back().unwrap_or(name);
        let classifier = pin.classifier.iter().map(|name| format!("-{name}"));
        let classifier: String = classifier.collect();
        let file_name = format!("{artifact}-{}{classifier}.jar", pin.version);
        let jar = downloads.join(&file_name);
        let content = fs::read(&jar).map_err(disk(&jar))?;
        let found = hex::encode(Sha256::digest(&content));
        if found != pin.sha256 {
            return Err(mismatch(
                &format!("{name}:{}", pin.version),
                &pin.sha256,
                &found,
            ));
        }
        write(&work.join("maven").join(file_name), &content)?;
    }
    Ok(())
}

fn pom(artifacts: &BTreeMap<String, MavenArtifact>) -> String {
    let mut text = String::from(
        "<project><modelVersion>4.0.0</modelVersion><groupId>hearth</groupId><artifactId>pack</artifactId>\
         <version>1</version><packaging>pom</packaging><dependencies>\n",
    );
    for (name, pin) in artifacts {
        let (group, artifact) = name.split_once(':').unwrap_or((name, name));
        let classifier = pin.classifier.iter();
        let classifier: String = classifier
            .map(|name| format!("<classifier>{name}</classifier>"))
            .collect();
        text.push_str(&format!(
            "<dependency><groupId>{group}</groupId><artifactId>{artifact}</artifactId><version>{}</version>{classifier}</dependency>\n",
            pin.version
        ));
    }
    text.push_str("</dependencies></project>\n");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archives_have_the_names_that_npm_gives_them() {
        for (name, expected) in [
            ("tslib", "tslib-1.2.3.tgz"),
            ("@aws-sdk/client-s3", "aws-sdk-client-s3-1.2.3.tgz"),
        ] {
            assert_eq!(archive_name(name, "1.2.3"), expected);
        }
    }
}
