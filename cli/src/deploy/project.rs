//! Recognizes a project by its files, builds it with the tools of this machine, and finds the
//! command that starts its server. The build runs in a copy, so the project stays unchanged.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, bail, ensure};
use hearth_core::architecture::PROGRAM;
use hearth_core::web::{COMMAND, ENTRY_POINT};
use serde_json::Value;
use tokio::process::Command;

use super::{DeployArgs, Variables, archive};

/// The default runtime of a project with one of these files, in the order of precedence.
const RUNTIMES: [(&str, &str); 8] = [
    ("go.mod", "provided.al2023"),
    ("requirements.txt", "python3.13"),
    ("pyproject.toml", "python3.13"),
    ("package.json", "nodejs24.x"),
    (PROGRAM, "provided.al2023"),
    ("index.js", "nodejs24.x"),
    ("server.js", "nodejs24.x"),
    ("app.js", "nodejs24.x"),
];
/// The hidden directories that servers need: the output of frameworks, and web pages.
const DEPLOYED_HIDDEN: [&str; 4] = [".next", ".output", ".vite", ".well-known"];
/// The classes of Python applications, with the arguments of `python` that serve one.
const PYTHON_SERVERS: [(&str, &str); 3] = [
    ("FastAPI(", "-m uvicorn --host 0.0.0.0 --port $PORT"),
    ("Starlette(", "-m uvicorn --host 0.0.0.0 --port $PORT"),
    (
        "Flask(",
        "-m gunicorn --preload --threads 64 --bind 0.0.0.0:$PORT",
    ),
];

struct Project<'a> {
    /// The copy of the project.
    root: &'a Path,
    args: &'a DeployArgs,
    variables: &'a mut Variables,
}

fn file_name(path: &Path) -> std::borrow::Cow<'_, str> {
    path.file_name().unwrap_or_default().to_string_lossy()
}

/// Whether a file belongs in the copy. Files with secrets are left out of the build too.
fn is_copied(root: &Path, relative: &Path) -> bool {
    let name = file_name(relative);
    let is_virtual_env = root.join(relative).join("pyvenv.cfg").exists();
    !(name == ".git" || name == "__pycache__" || name.starts_with(".env") || is_virtual_env)
}

/// Whether a file is deployed. Packages need their hidden files, such as `numpy/.libs`.
fn is_deployed(relative: &Path) -> bool {
    let name = file_name(relative);
    !name.starts_with('.')
        || DEPLOYED_HIDDEN.contains(&&*name)
        || name == ".libs"
        || relative
            .components()
            .any(|part| part.as_os_str() == "node_modules")
}

/// Returns the runtime for a project. An earlier deployment's stays if it is of the same language.
fn choose_runtime(directory: &Path, previous: Option<&str>) -> Option<String> {
    let mut known = RUNTIMES.into_iter();
    let found = known.find(|(file, _)| directory.join(file).is_file());
    let language = |runtime: &str| {
        runtime
            .split(|c: char| !c.is_alphabetic())
            .next()
            .map(str::to_owned)
    };
    let kept = previous.filter(|old| found.is_none_or(|(_, new)| language(old) == language(new)));
    let kept = kept.filter(|old| *old != hearth_core::web::IMAGE_RUNTIME);
    kept.or_else(|| Some(found?.1)).map(str::to_owned)
}

/// Builds a project, and adds the variables that start its server. Returns its runtime and archive.
pub(super) async fn build(
    directory: &Path,
    args: &DeployArgs,
    previous_runtime: Option<&str>,
    variables: &mut Variables,
) -> anyhow::Result<(String, Vec<u8>)> {
    ensure!(
        directory.is_dir(),
        "{} is not a directory",
        directory.display()
    );
    let runtime = args
        .runtime
        .clone()
        .or_else(|| choose_runtime(directory, previous_runtime));
    let runtime = runtime.with_context(|| {
        let directory = directory.display();
        format!("{directory} has no package.json, requirements.txt, pyproject.toml or go.mod: use --runtime and --command")
    })?;
    let copy = tempfile::tempdir()?;
    let root = copy.path().join("project");
    fs::create_dir(&root)?;
    archive::copy(directory, &root, &|relative| is_copied(directory, relative))?;

    let mut project = Project {
        root: &root,
        args,
        variables,
    };
    let mut output = root.clone();
    if runtime.starts_with("nodejs") {
        output = project.build_node().await?;
    } else if let Some(version) = runtime.strip_prefix("python") {
        project.build_python(version).await?;
    } else if project.has("go.mod") && !args.no_build {
        project.build_go().await?;
    } else {
        project.use_procfile()?;
    }
    Ok((runtime, archive::pack(&output, &is_deployed)?))
}

impl Project<'_> {
    fn has(&self, file: &str) -> bool {
        self.root.join(file).exists()
    }

    /// Returns the text of a file, which is empty if there is none.
    fn read(&self, file: &str) -> anyhow::Result<String> {
        if !self.has(file) {
            return Ok(String::new());
        }
        let bytes = fs::read(self.root.join(file)).with_context(|| format!("reading {file}"))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Runs a build tool. Its output goes to standard error, which leaves standard output to the URL.
    async fn run(&self, words: &[&str], env: &[(&str, &str)]) -> anyhow::Result<()> {
        let (line, program) = (words.join(" "), words[0]);
        eprintln!("Running {line}");
        let mut command = Command::new(program);
        command.args(&words[1..]).current_dir(self.root);
        command
            .envs(self.args.env.iter().cloned())
            .envs(env.iter().copied());
        command
            .stdin(Stdio::null())
            .stdout(std::io::stderr())
            .kill_on_drop(true);
        let status = command.status().await.with_context(|| {
            format!(
                "running {program} (install it, or build the project yourself and use --no-build)"
            )
        })?;
        ensure!(status.success(), "`{line}` failed with {status}");
        Ok(())
    }

    /// Takes the command from a Procfile, unless one is set.
    fn use_procfile(&mut self) -> anyhow::Result<()> {
        let procfile = self.read("Procfile")?;
        let command = procfile.lines().find_map(|line| line.strip_prefix("web:"));
        if let Some(command) = command.filter(|command| !needs_package_manager(command)) {
            let entry = self.variables.entry(COMMAND.to_owned());
            entry.or_insert_with(|| command.trim().to_owned());
        }
        Ok(())
    }

    /// Returns the directory to deploy.
    async fn build_node(&mut self) -> anyhow::Result<std::path::PathBuf> {
        let text = Some(self.read("package.json")?).filter(|text| !text.is_empty());
        let package = text
            .map(|text| serde_json::from_str::<Value>(&text))
            .transpose();
        let package = package.context("reading package.json")?.unwrap_or_default();
        let has_build = package["scripts"]["build"].is_string();
        let is_next = package["dependencies"]["next"].is_string() && has_build;
        let needs_packages = ["dependencies", "devDependencies"]
            .iter()
            .any(|kind| package[kind].is_object());
        let quiet = ["--no-audit", "--no-fund", "--loglevel=error"];

        if !self.args.no_build && needs_packages && !self.has("node_modules") {
            let install = if self.has("package-lock.json") {
                "ci"
            } else {
                "install"
            };
            let scope = if has_build {
                "--include=dev"
            } else {
                "--omit=dev"
            };
            self.run(&[&["npm", install, scope], &quiet[..]].concat(), &[])
                .await?;
        }
        if !self.args.no_build && has_build {
            // This makes Next.js collect the files that its server needs, whatever its configuration says.
            let env = [
                ("NEXT_PRIVATE_STANDALONE", "true"),
                ("NEXT_TELEMETRY_DISABLED", "1"),
            ];
            self.run(&["npm", "run", "build"], &env).await?;
            if !is_next && self.has("package-lock.json") {
                self.run(&[&["npm", "prune", "--omit=dev"], &quiet[..]].concat(), &[])
                    .await?;
            }
        }

        let mut output = self.root.to_owned();
        if is_next {
            output = self.root.join(".next/standalone");
            ensure!(
                output.join("server.js").exists(),
                "Next.js wrote no server: set `output: \"standalone\"` in its configuration"
            );
            for part in [".next/static", "public"]
                .into_iter()
                .filter(|part| self.has(part))
            {
                archive::copy(&self.root.join(part), &output.join(part), &|_| true)?;
            }
        }
        if is_next {
            // Next.js writes its cache of images there.
            std::os::unix::fs::symlink("/tmp", output.join(".next/cache"))?;
        }
        self.find_node_start(&output, &package, is_next)?;
        self.variables
            .entry("NODE_ENV".to_owned())
            .or_insert_with(|| "production".to_owned());
        Ok(output)
    }

    /// Sets the command or the file that starts a Node.js server, unless one is set.
    fn find_node_start(
        &mut self,
        output: &Path,
        package: &Value,
        is_next: bool,
    ) -> anyhow::Result<()> {
        if let Some(file) = &self.args.entry_point {
            ensure!(
                output.join(file).is_file(),
                "the entry point {file} does not exist"
            );
            self.variables.insert(ENTRY_POINT.to_owned(), file.clone());
        }
        if !is_next && !self.variables.contains_key(ENTRY_POINT) {
            self.use_procfile()?;
        }
        if self.variables.contains_key(COMMAND) || self.variables.contains_key(ENTRY_POINT) {
            return Ok(());
        }

        let script = package["scripts"]["start"].as_str();
        if let Some(script) = script.filter(|script| !is_next && !needs_package_manager(script)) {
            // nodemon is usually not deployed, and no file changes in a sandbox.
            let command = script.replace("nodemon ", "node ");
            self.variables.insert(COMMAND.to_owned(), command);
            return Ok(());
        }
        let named = [is_next.then_some("server"), package["main"].as_str()];
        let usual = ["", "dist/", "build/", "src/"].into_iter();
        let usual = usual
            .flat_map(|folder| ["index", "server", "app"].map(|name| format!("{folder}{name}")));
        let stems = named.into_iter().flatten().map(str::to_owned).chain(usual);
        let mut files =
            stems.flat_map(|stem| ["", ".js", ".mjs", ".cjs"].map(|end| format!("{stem}{end}")));
        let found = files.find(|file| output.join(file).is_file());
        let found = found
            .context("no file that starts the server was found: use --entry-point or --command")?;
        self.variables.insert(ENTRY_POINT.to_owned(), found);
        Ok(())
    }

    async fn build_python(&mut self, version: &str) -> anyhow::Result<()> {
        self.use_procfile()?;
        if !self.variables.contains_key(COMMAND) {
            let command = self.python_command()?;
            self.variables.insert(COMMAND.to_owned(), command);
        }

        let mut packages = Vec::new();
        if self.has("requirements.txt") {
            packages.push("--requirement=requirements.txt".to_owned());
        } else {
            let file: toml::Table = self
                .read("pyproject.toml")?
                .parse()
                .context("reading pyproject.toml")?;
            let listed = file
                .get("project")
                .and_then(|project| project.get("dependencies")?.as_array());
            packages.extend(
                listed
                    .into_iter()
                    .flatten()
                    .filter_map(|one| Some(one.as_str()?.to_owned())),
            );
        }
        if self.args.no_build {
            return Ok(());
        }
        // A project may list only its framework.
        let servers = ["uvicorn", "gunicorn"].into_iter();
        packages.extend(
            servers
                .filter(|one| self.variables[COMMAND].contains(one))
                .map(str::to_owned),
        );
        self.pip_install(version, &packages).await
    }

    async fn pip_install(&self, version: &str, packages: &[String]) -> anyhow::Result<()> {
        if packages.is_empty() {
            return Ok(());
        }
        let platform = |libc| format!("--platform=manylinux{libc}_{}", std::env::consts::ARCH);
        let target = [
            platform("2014"),
            platform("_2_28"),
            format!("--python-version={version}"),
        ];
        let mut words = vec![
            "python3",
            "-m",
            "pip",
            "install",
            "--target=../packages",
            "--only-binary=:all:",
        ];
        words.extend(target.iter().chain(packages).map(String::as_str));
        let quiet = [
            ("PIP_QUIET", "1"),
            ("PIP_COMPILE", "0"),
            ("PIP_ROOT_USER_ACTION", "ignore"),
            ("PIP_DISABLE_PIP_VERSION_CHECK", "1"),
            ("PIP_NO_WARN_CONFLICTS", "0"),
        ];
        self.run(&words, &quiet).await?;

        // pip would skip the directories that the project has too, such as `bin`.
        let packages = self.root.with_file_name("packages");
        fs::create_dir_all(&packages)?;
        for program in archive::files(&packages, &|path| path.starts_with("bin"))? {
            // The packages' programs name this machine's interpreter.
            let bytes = fs::read(packages.join(&program))?;
            if let Some((first, rest)) = String::from_utf8_lossy(&bytes).split_once('\n')
                && first.starts_with("#!/")
                && first.contains("python")
            {
                fs::write(
                    packages.join(program),
                    format!("#!/usr/bin/env python3\n{rest}"),
                )?;
            }
        }
        archive::copy(&packages, self.root, &|path| {
            !self.root.join(path).is_file()
        })
    }

    /// Returns the command for the application that is nearest to the project's root.
    fn python_command(&self) -> anyhow::Result<String> {
        let is_source = |path: &Path| is_deployed(path) && !file_name(path).starts_with("test");
        let mut files = archive::files(self.root, &is_source)?;
        files.retain(|path| path.extension().is_some_and(|end| end == "py"));
        files.sort_by_key(|path| path.components().count());
        for path in files {
            let file = path.to_string_lossy();
            if let Some((object, server)) = self.read(&file)?.lines().find_map(python_application) {
                let module = file.trim_end_matches(".py").trim_end_matches("/__init__");
                return Ok(format!(
                    "python3 {server} {}:{object}",
                    module.replace('/', ".")
                ));
            }
        }
        bail!(
            "no FastAPI, Starlette or Flask application was found: give the command that starts the server with --command"
        )
    }

    async fn build_go(&self) -> anyhow::Result<()> {
        let programs = archive::files(self.root, &is_deployed)?.into_iter();
        let mains = Vec::from_iter(
            programs.filter(|path| path.starts_with("cmd") && path.ends_with("main.go")),
        );
        let package = match (&self.args.entry_point, &mains[..]) {
            (Some(package), _) => Path::new(".").join(package),
            (None, [only]) if !self.has("main.go") => Path::new(".").join(only.with_file_name("")),
            (None, [_, _, ..]) if !self.has("main.go") => {
                bail!("the module has several programs in cmd/: choose one with --entry-point")
            }
            (None, _) => ".".into(),
        };
        let package = package.to_string_lossy();
        let words = [
            "go",
            "build",
            "-trimpath",
            "-buildvcs=false",
            "-o",
            PROGRAM,
            &package,
        ];
        self.run(&words, &[("CGO_ENABLED", "0"), ("GOOS", "linux")])
            .await
    }
}

/// Whether a command runs a program that the packs of Node.js lack.
fn needs_package_manager(command: &str) -> bool {
    let mut words = command.split(|c: char| c.is_whitespace() || "&;|".contains(c));
    words.any(|word| ["npm", "npx", "pnpm", "yarn"].contains(&word))
}

/// Returns the name and the server of the application that a line such as `app = FastAPI()` creates.
fn python_application(line: &str) -> Option<(&str, &'static str)> {
    let (target, value) = line.split_once('=')?;
    let name = target.split(':').next()?.trim_end();
    let (call, _) = value
        .trim_start()
        .split_at(value.trim_start().find('(')? + 1);
    let class = call.rsplit('.').next()?;
    let (_, server) = PYTHON_SERVERS
        .into_iter()
        .find(|(known, _)| *known == class)?;
    name.chars()
        .all(|c| c.is_alphanumeric() || c == '_')
        .then_some((name, server))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_module_level_application_is_served() {
        for (line, name) in [
            ("app = FastAPI()", Some("app")),
            ("api: FastAPI = fastapi.FastAPI(title='a=b')", Some("api")),
            ("application=Flask(__name__)", Some("application")),
            ("    app = Flask(__name__)", None),
            ("# app = FastAPI()", None),
            ("app = MyFlask()", None),
        ] {
            assert_eq!(
                python_application(line).map(|(name, _)| name),
                name,
                "{line}"
            );
        }
    }

    #[test]
    fn hidden_files_are_deployed_only_where_a_server_needs_them() {
        for (path, expected) in [
            (".aws", false),
            ("config/.secret", false),
            (".next", true),
            ("node_modules/.prisma", true),
        ] {
            assert_eq!(is_deployed(Path::new(path)), expected, "{path}");
        }
    }
}
