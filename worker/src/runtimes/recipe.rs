//! Recipes: the descriptions from which runtime packs are built. A recipe is data, in one file each
//! in `worker/recipes/`. A new runtime is a new file in the list below, or any file that is given
//! to `hearth runtime install`. [`super::install`] executes the recipes.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use hearth_core::runtime::base_image;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use toml::{Table, Value};

use super::system::System;
use super::{Manifest, StemCell};

/// The recipes that are compiled into this binary.
const RECIPES: [&str; 29] = [
    include_str!("../../recipes/dotnet8.toml"),
    include_str!("../../recipes/dotnet10.toml"),
    include_str!("../../recipes/java8.al2.toml"),
    include_str!("../../recipes/java8.al2023.toml"),
    include_str!("../../recipes/java11.toml"),
    include_str!("../../recipes/java11.al2023.toml"),
    include_str!("../../recipes/java17.toml"),
    include_str!("../../recipes/java17.al2023.toml"),
    include_str!("../../recipes/java21.toml"),
    include_str!("../../recipes/java25.toml"),
    include_str!("../../recipes/nodejs16.x.toml"),
    include_str!("../../recipes/nodejs18.x.toml"),
    include_str!("../../recipes/nodejs20.x.toml"),
    include_str!("../../recipes/nodejs22.x.toml"),
    include_str!("../../recipes/nodejs24.x.toml"),
    include_str!("../../recipes/nodejs26.x.toml"),
    include_str!("../../recipes/provided.al2.toml"),
    include_str!("../../recipes/provided.al2023.toml"),
    include_str!("../../recipes/python3.8.toml"),
    include_str!("../../recipes/python3.9.toml"),
    include_str!("../../recipes/python3.10.toml"),
    include_str!("../../recipes/python3.11.toml"),
    include_str!("../../recipes/python3.12.toml"),
    include_str!("../../recipes/python3.13.toml"),
    include_str!("../../recipes/python3.14.toml"),
    include_str!("../../recipes/python3.15.toml"),
    include_str!("../../recipes/ruby3.3.toml"),
    include_str!("../../recipes/ruby3.4.toml"),
    include_str!("../../recipes/ruby4.0.toml"),
];

/// The name of the pack with CRIU. It is built and distributed like a runtime, but no function can
/// use it.
pub const CRIU: &str = "criu";

/// The recipes of packs that are not runtimes.
const TOOLS: [&str; 3] = [
    include_str!("../../recipes/criu.toml"),
    include_str!("../../recipes/gvisor.toml"),
    include_str!("../../recipes/postgres.toml"),
];

/// The recipe fragments that several recipes extend. They are not runtimes by themselves.
const PARTS: [&str; 5] = [
    include_str!("../../recipes/parts/aws-sdk-js.toml"),
    include_str!("../../recipes/parts/conda-python.toml"),
    include_str!("../../recipes/parts/java-start.toml"),
    include_str!("../../recipes/parts/nodejs-start.toml"),
    include_str!("../../recipes/parts/python-start.toml"),
];

/// The Debian packages that every runtime pack has, in addition to those of its recipe. They are
/// needed because all of AWS's runtime images have these programs, so wrapper scripts and
/// extensions call them.
const EVERYWHERE: [&str; 11] = [
    "bash",
    "ca-certificates",
    "coreutils",
    "curl",
    "findutils",
    "gawk",
    "grep",
    "libc-bin",
    "netbase",
    "sed",
    "tzdata",
];

/// The version of the pack builder. Increase it when a code change makes the same recipe produce a
/// different pack, so that existing packs are rebuilt.
const BUILDER: &[u8] = b"6";

/// The maximum depth to which recipes may inherit from each other through `extends`.
const EXTENDS_MAX: usize = 8;

/// The recipe of a pack.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Recipe {
    /// The runtime's name.
    pub name: String,
    /// A one-line description that names the runtime and says where its runtime client comes from.
    pub about: String,
    /// The digest of all other fields, set when a recipe is read.
    #[serde(skip)]
    pub digest: String,
    /// The program and its arguments, as in [`Manifest::argv`].
    pub argv: Vec<String>,
    /// The arguments that a function can override, as in [`Manifest::omit_if`].
    #[serde(default)]
    pub omit_if: BTreeMap<String, Vec<String>>,
    /// The possible programs of the function, as in [`Manifest::entry`].
    #[serde(default)]
    pub entry: Vec<String>,
    /// The runtime's environment variables, as in [`Manifest::env`].
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// The pre-started runtime process (stem cell), as in [`Manifest::stem`].
    #[serde(default)]
    pub stem: Option<StemCell>,
    /// The program that compiles byte code, as in [`Manifest::compile`].
    #[serde(default)]
    pub compile: Option<Vec<String>>,
    /// The runtime's operating system on AWS: `al2`, `al2023` (the default) or `none`.
    #[serde(default)]
    pub system: System,
    /// The Debian release of the packages, for example `bookworm`.
    pub suite: String,
    /// The suites of Debian's archive with packages that the release lacks, for example
    /// `experimental`.
    #[serde(default)]
    pub more_suites: Vec<String>,
    /// The Debian packages to install in the pack's root file system, besides the few that every
    /// pack has. Their dependencies are installed too.
    pub packages: Vec<String>,
    /// The Debian packages of the build tools. They are installed in a separate chroot, in which
    /// parts of the pack are built. Their files are not copied into the pack automatically.
    #[serde(default)]
    pub tools: Vec<String>,
    /// The packages from PyPI.
    #[serde(default)]
    pub pypi: Option<Pypi>,
    /// The packages from npm by name. They are unpacked into the working directory as `npm/NAME`.
    #[serde(default)]
    pub npm: BTreeMap<String, NpmPackage>,
    /// The artifacts from Maven's repositories by `group:artifact`. They are
    /// `maven/ARTIFACT-VERSION.jar` in the working directory.
    #[serde(default)]
    pub maven: BTreeMap<String, MavenArtifact>,
    /// The packages from conda-forge by name, without their dependencies. They are unpacked into the
    /// working directory as `conda/NAME`, and their files expect to be copied to `usr`.
    #[serde(default)]
    pub conda: BTreeMap<String, CondaPackage>,
    /// The text files to write into the build's working directory, by path.
    #[serde(default)]
    pub work: BTreeMap<String, String>,
    /// The programs that build parts of the pack, in this order.
    #[serde(default)]
    pub make: Vec<BuildStep>,
    /// The files to copy from the build's working directory into the pack's root file system. Each
    /// key is a target path, and its value the source path.
    #[serde(default)]
    pub copy: BTreeMap<String, String>,
    /// The text files to write into the pack's root file system, by path.
    #[serde(default)]
    pub file: BTreeMap<String, String>,
    /// The symbolic links to create in the pack's root file system. Each key is the path of a link,
    /// and its value the link's target.
    #[serde(default)]
    pub link: BTreeMap<String, String>,
    /// The directory of the root with programs that run on the host. It becomes the pack's `bin`.
    #[serde(default)]
    pub bin: Option<String>,
    /// The scripts that are run in the pack's root file system once it is assembled.
    #[serde(default)]
    pub finish: Vec<BuildStep>,
    /// The script that derives data from the finished root file system, to speed up cold starts.
    #[serde(default)]
    pub precompute: Option<BuildStep>,
    /// The smoke test, which starts the runtime once as a sandbox would.
    #[serde(default)]
    pub rehearsal: Option<Rehearsal>,
}

/// The packages from PyPI, installed by an interpreter of the pack or of its tools.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pypi {
    /// The chroot that contains the Python interpreter: the pack's root or the build tools. The
    /// packages are installed for this interpreter.
    pub tree: BuildTree,
    /// The path of the interpreter in the tree, without a leading `/`.
    pub python: String,
    /// The Debian package that has pip as a wheel. It is used only during the build.
    pub pip_package: String,
    /// The pip requirements, each pinned with `==` and the digests of its wheels. Their
    /// dependencies must be listed explicitly too.
    pub requirements: Vec<String>,
    /// The directory into which the packages are installed, without a leading `/`. It is in the
    /// pack's root, or in the working directory if the interpreter is one of the build tools.
    pub target: String,
    /// Additional requirements, keyed by the directory into which they are installed. These
    /// directories are not on a function's import path.
    #[serde(default)]
    pub apart: BTreeMap<String, Vec<String>>,
}

impl Pypi {
    /// Returns all target directories with their requirements.
    pub fn targets(&self) -> impl Iterator<Item = (&String, &Vec<String>)> {
        std::iter::once((&self.target, &self.requirements)).chain(&self.apart)
    }
}

/// The chroot in which a build step runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BuildTree {
    /// The root file system that becomes the pack.
    Root,
    /// The root file system with the build tools.
    Tools,
}

/// A package from npm. Its scripts are not run.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NpmPackage {
    /// The name in the registry, if it differs from the key. A pack can so have two versions.
    #[serde(default)]
    pub package: Option<String>,
    /// The exact version of the npm package.
    pub version: String,
    /// The digest in the registry's form: `sha512-` and base64.
    pub integrity: String,
}

/// A jar file from a Maven repository.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MavenArtifact {
    /// The exact version of the Maven artifact.
    pub version: String,
    /// The Maven classifier, which follows the version in the file name. It is set for a jar that
    /// is specific to one CPU architecture.
    #[serde(default)]
    pub classifier: Option<String>,
    /// The digest in hexadecimal digits.
    pub sha256: String,
}

/// A package from conda-forge, in the `.conda` format. Its scripts are not run.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CondaPackage {
    /// The exact version of the conda package.
    pub version: String,
    /// The build string, which follows the version in the file name. It is specific to one CPU
    /// architecture.
    pub build: String,
    /// The digest of the archive in hexadecimal digits.
    pub sha256: String,
}

/// A build step of a recipe: a bash script that runs as root in a chroot, in the working directory.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BuildStep {
    /// The step's display name: "building the native addon".
    pub step: String,
    /// The script; it stops at the first error.
    pub script: String,
    /// The result of this step that is cached between installations.
    #[serde(default)]
    pub keep: Option<CachedArtifact>,
}

/// The cached result of a build step. Recipes that describe the same step share it, so that it is
/// built only once.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CachedArtifact {
    /// The directory with the result, relative to the working directory.
    pub dir: String,
    /// The npm packages that the result is built from. The result depends only on these, the script
    /// and the build tools.
    pub of: Vec<String>,
}

/// A rehearsal (smoke test) of a new pack: the runtime is started once with a Runtime API that
/// serves `events`, and is then terminated. This detects a broken pack before a user's function
/// fails. The run can also produce a cache of the files that a start and an invocation load.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rehearsal {
    /// The subdirectory of the working directory that becomes `/var/task`.
    pub task: String,
    /// The function's handler.
    pub handler: String,
    /// The events, as JSON. The runtime must respond to each.
    pub events: Vec<String>,
    /// The runtime's arguments that are replaced for the rehearsal. Each key is an argument, and
    /// its value the replacement.
    #[serde(default)]
    pub replace: BTreeMap<String, String>,
    /// A file of the root that must exist after the rehearsal.
    #[serde(default)]
    pub makes: Option<String>,
}

/// The reason why a recipe cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum RecipeError {
    /// There is no recipe of that name.
    #[error("there is no recipe for runtime {name}; {}", install_hint(name))]
    Unknown {
        /// The runtime name or recipe file that was requested.
        name: String,
    },
    /// The file is not a valid recipe.
    #[error("{path} is not a recipe: {reason}")]
    Invalid {
        /// The runtime name or the path of the recipe file.
        path: PathBuf,
        /// The reason why the recipe is invalid.
        reason: String,
    },
}

/// Returns advice on how to install a runtime without a recipe.
fn install_hint(name: &str) -> String {
    match base_image(name) {
        Some(image) => {
            format!("build it from AWS's image: `hearth runtime install {name} --image {image}`")
        }
        None => format!("there are: {}", known().join(", ")),
    }
}

fn table(text: &str) -> Result<Table, String> {
    text.parse::<Table>().map_err(|e| e.to_string())
}

fn tables(texts: &'static [&'static str]) -> impl Iterator<Item = Table> {
    texts
        .iter()
        .map(|text| table(text).expect("a test parses every recipe of this build"))
}

fn built_in() -> impl Iterator<Item = Table> {
    tables(&RECIPES)
}

fn name_of(table: &Table) -> &str {
    table
        .get("name")
        .and_then(Value::as_str)
        .unwrap_or_default()
}

/// Returns the names of the runtimes that can be installed.
#[must_use]
pub fn known() -> Vec<String> {
    built_in().map(|table| name_of(&table).to_owned()).collect()
}

/// Returns all recipes of this build.
///
/// # Panics
/// Never: a test reads every recipe.
#[must_use]
pub fn all() -> Vec<Recipe> {
    let read = |table| parse(table).expect("a test parses every recipe of this build");
    built_in().chain(tables(&TOOLS)).map(read).collect()
}

/// Returns the recipe of a runtime, or the recipe in a file when `name` ends in `.toml`.
///
/// # Errors
/// When there is no such recipe.
pub fn find(name: &str) -> Result<Recipe, RecipeError> {
    let invalid = |reason| RecipeError::Invalid {
        path: name.into(),
        reason,
    };
    if Path::new(name).extension().is_some_and(|e| e == "toml") {
        let text = fs::read_to_string(name).map_err(|e| invalid(e.to_string()))?;
        return parse(table(&text).map_err(invalid)?).map_err(invalid);
    }
    let found = built_in()
        .chain(tables(&TOOLS))
        .find(|table| name_of(table) == name);
    let table = found.ok_or_else(|| RecipeError::Unknown {
        name: name.to_owned(),
    })?;
    parse(table).map_err(invalid)
}

/// Parses a recipe and applies the recipes that it `extends`. TOML tables are merged, and all other
/// values are replaced.
fn parse(mut table: Table) -> Result<Recipe, String> {
    for _ in 0..EXTENDS_MAX {
        let Some(base) = table.remove("extends") else {
            return finish(table);
        };
        let base = base.as_str().unwrap_or_default();
        let mut merged = built_in()
            .chain(tables(&PARTS))
            .find(|table| name_of(table) == base)
            .ok_or_else(|| format!("it extends {base}, which has no recipe"))?;
        merge(&mut merged, table);
        table = merged;
    }
    Err("it extends itself".to_owned())
}

fn merge(base: &mut Table, over: Table) {
    for (key, value) in over {
        match (base.get_mut(&key), value) {
            (Some(Value::Table(base)), Value::Table(over)) => merge(base, over),
            (_, value) => {
                base.insert(key, value);
            }
        }
    }
}

fn finish(table: Table) -> Result<Recipe, String> {
    let digest = Sha256::new()
        .chain_update(BUILDER)
        .chain_update(EVERYWHERE.join(" "))
        .chain_update(table.to_string());
    let mut recipe: Recipe = Value::Table(table)
        .try_into()
        .map_err(|e: toml::de::Error| e.to_string())?;
    let packages = recipe.system.packages(&recipe.suite);
    let program = recipe.argv.first().map_or("", String::as_str);
    let step = recipe.system.step(program);
    let digest = digest
        .chain_update(packages.join(" "))
        .chain_update(step.as_ref().map_or("", |step| step.script.as_str()));
    recipe.digest = hex::encode(digest.finalize());
    recipe.packages.extend(EVERYWHERE.map(str::to_owned));
    recipe.packages.extend(packages);
    recipe.finish.extend(step);
    if !super::is_valid_name(&recipe.name) {
        return Err("the name may contain only letters, digits, `.`, `-` and `_`".to_owned());
    }
    let inside = recipe.file.keys().chain(recipe.link.keys());
    let paths = inside
        .chain(&recipe.bin)
        .chain(recipe.work.keys())
        .chain(recipe.conda.keys())
        .chain(recipe.copy.iter().flat_map(|(to, from)| [to, from]));
    for path in paths {
        let leaves = path.starts_with('/') || path.split('/').any(|part| part == "..");
        if path.is_empty() || leaves {
            return Err(format!(
                "path {path:?} must be relative and must not contain `..`"
            ));
        }
    }
    Ok(recipe)
}

impl Recipe {
    /// Returns the manifest of the pack.
    #[must_use]
    pub fn manifest(&self) -> Manifest {
        Manifest {
            name: self.name.clone(),
            recipe: self.digest.clone(),
            argv: self.argv.clone(),
            omit_if: self.omit_if.clone(),
            entry: self.entry.clone(),
            root: "root".into(),
            code_target: "/var/task".into(),
            env: self.env.clone(),
            stem: self.stem.clone(),
            compile: self.compile.clone(),
            image: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_recipe_is_complete_and_pins_what_it_fetches() {
        assert_eq!(known(), hearth_core::runtime::PACKAGED);
        for name in known() {
            let recipe = find(&name).unwrap();
            assert_eq!(recipe.name, name);
            assert!(
                !recipe.argv.is_empty() && recipe.packages.len() > EVERYWHERE.len(),
                "{name}"
            );
            let manifest = toml::to_string(&recipe.manifest()).unwrap();
            assert_eq!(
                toml::from_str::<Manifest>(&manifest).unwrap(),
                recipe.manifest()
            );
            for requirement in recipe
                .pypi
                .iter()
                .flat_map(Pypi::targets)
                .flat_map(|(_, all)| all)
            {
                let pinned = requirement.contains("==") && requirement.contains("--hash=sha256:");
                assert!(pinned, "{requirement} is not pinned");
            }
            for (package, pin) in &recipe.npm {
                assert!(pin.integrity.starts_with("sha512-"), "{package}");
            }
            for (package, pin) in &recipe.conda {
                assert_eq!(pin.sha256.len(), 64, "{package}");
            }
            for (artifact, pin) in &recipe.maven {
                assert!(
                    pin.sha256.len() == 64 && artifact.split(':').count() == 2,
                    "{artifact}"
                );
            }
        }
    }

    #[test]
    fn a_part_is_extended_and_cannot_be_installed() {
        assert!(find("aws-sdk-js").is_err());
        for name in known().iter().filter(|name| name.starts_with("nodejs")) {
            let recipe = find(name).unwrap();
            assert!(recipe.npm.contains_key("@aws-sdk/client-s3"), "{name}");
        }
    }

    #[test]
    fn a_recipe_that_extends_another_says_what_differs() {
        let text = "name='mine'\nextends='provided.al2023'\nabout='x'\n[env]\nA='1'\n";
        let mine = parse(table(text).unwrap()).unwrap();
        let base = find("provided.al2023").unwrap();
        assert_eq!((mine.name.as_str(), mine.about.as_str()), ("mine", "x"));
        assert_eq!((&mine.packages, &mine.argv), (&base.packages, &base.argv));
        assert_eq!(mine.env["A"], "1");
        assert_ne!(mine.digest, base.digest);
    }

    #[test]
    fn a_file_is_a_recipe_too_and_a_bad_one_says_why() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("r.toml");
        let path_name = path.to_str().unwrap();
        fs::write(&path, "name='mine'\nextends='provided.al2'\n").unwrap();
        assert_eq!(find(path_name).unwrap().name, "mine");
        for (text, reason) in [
            ("name='x'\nextends='y'\n", "extends y"),
            ("name='../x'\nextends='provided.al2'\n", "letters"),
            (
                "name='x'\nextends='provided.al2'\n[file]\n'../x'=''\n",
                "must be relative",
            ),
            ("name='x'\nextends='provided.al2'\nwhat=1\n", "what"),
            ("name=", "recipe"),
        ] {
            fs::write(&path, text).unwrap();
            let error = find(path_name).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn an_unknown_runtime_names_those_there_are() {
        let error = find("cobol74").unwrap_err().to_string();
        assert!(
            error.contains("cobol74") && error.contains("python3.11"),
            "{error}"
        );
    }
}
