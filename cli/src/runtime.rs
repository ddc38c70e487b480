//! `hearth runtime`: installs, lists and moves runtime packs. `hearth_worker::runtimes` builds the
//! packs.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use hearth_core::runtime::install_command;
use hearth_worker::runtimes;
use hearth_worker::runtimes::image::{self, Registry, RegistryOptions};
use hearth_worker::runtimes::install::Installer;

use crate::cli::{ClusterInstallArgs, InstallArgs, RuntimeCommand};
use crate::store::OperatorStore;
use crate::{distribution, show};

pub(crate) async fn run(command: RuntimeCommand) -> anyhow::Result<()> {
    match command {
        RuntimeCommand::List { runtimes_dir } => list(&runtimes_dir)?,
        RuntimeCommand::Install(args) if args.list => list(&args.runtimes_dir)?,
        RuntimeCommand::Install(args) => return install(&args).await,
        RuntimeCommand::Export {
            name,
            file,
            runtimes_dir,
        } => {
            runtimes::archive::export(&runtimes_dir, &name, &file).await?;
            println!("{name} is in {}", file.display());
        }
        RuntimeCommand::Unpublish { name, at } => distribution::unpublish(&at, &name).await?,
        RuntimeCommand::Import { file, cluster, .. } if cluster.cluster => {
            distribution::publish(&OperatorStore::connect(&cluster.at).await?, &file).await?;
        }
        RuntimeCommand::Import {
            file,
            runtimes_dir,
            cluster,
        } => {
            require_cluster_flag(&cluster)?;
            let installer = Installer::open(&absolute(&runtimes_dir)?, print_line).await?;
            let name = installer.import(&file).await?;
            println!("{name} is installed");
        }
    }
    Ok(())
}

fn print_line(line: &str) {
    println!("{line}");
}

fn absolute(runtimes_dir: &Path) -> anyhow::Result<PathBuf> {
    std::path::absolute(runtimes_dir).context("finding the runtimes directory")
}

async fn install(args: &InstallArgs) -> anyhow::Result<()> {
    let dir = absolute(&args.runtimes_dir)?;
    if args.image.is_some() && args.names.len() != 1 {
        bail!("--image builds one runtime: give exactly one name");
    }
    let image_of = |name: &str| {
        let installed = || image::source(&dir, name).map(|source| source.reference);
        args.image.clone().or_else(installed)
    };
    // Resolve all runtime names first, so that an unknown name fails before any pack is built.
    for name in &args.names {
        if image_of(name).is_none() {
            runtimes::recipe::find(name)?;
        }
    }
    require_cluster_flag(&args.cluster)?;
    // Connect first, so that a wrong address fails before the build.
    let store = if args.cluster.cluster {
        Some(OperatorStore::connect(&args.cluster.at).await?)
    } else {
        None
    };
    let registry = Registry::new(registries(args.registries.as_deref())?);
    let installer = Installer::open(&dir, print_line).await?;
    for name in &args.names {
        let installed = if let Some(image) = image_of(name) {
            let created = installer.install_image(name, &image, &registry, args.again, print_line);
            created.await
        } else if args.again {
            installer.reinstall(name, print_line).await
        } else if args.keep_old {
            installer.install_or_keep(name, print_line).await
        } else {
            installer.install(name, print_line).await
        };
        installed.with_context(|| format!("installing {name}"))?;
    }
    installer.remove_downloads()?;
    // A worker on this machine needs the directory's lock to install an archive.
    drop(installer);
    let Some(store) = store else { return Ok(()) };
    for name in &args.names {
        let name = runtimes::recipe::find(name).map_or_else(|_| name.clone(), |recipe| recipe.name);
        let temporary = tempfile::tempdir_in(&dir).context("creating a temporary directory")?;
        let file = temporary.path().join("runtime.tar.gz");
        println!("{name}: packing it");
        runtimes::archive::export(&dir, &name, &file).await?;
        distribution::publish(&store, &file).await?;
    }
    Ok(())
}

fn require_cluster_flag(args: &ClusterInstallArgs) -> anyhow::Result<()> {
    if !args.cluster && (args.at.controller.is_some() || args.at.tls_dir.is_some()) {
        bail!("--controller and --tls-dir are for an installation on all workers: add --cluster");
    }
    Ok(())
}

/// Reads the `registries` table from a TOML options file. The table is at the top level in a
/// worker's file, and inside the `worker` table in the file for `hearth up`.
fn registries(file: Option<&Path>) -> anyhow::Result<RegistryOptions> {
    let Some(file) = file else {
        return Ok(RegistryOptions::default());
    };
    let text = std::fs::read_to_string(file);
    let text = text.with_context(|| format!("reading {}", file.display()))?;
    let mut options: toml::Table = text.parse().context("reading TOML")?;
    if let Some(toml::Value::Table(worker)) = options.remove("worker") {
        options = worker;
    }
    let table = options.remove("registries");
    let table = table.with_context(|| format!("{} has no [registries]", file.display()))?;
    let options: RegistryOptions = table.try_into()?;
    options.validate()?;
    Ok(options)
}

fn list(runtimes_dir: &Path) -> anyhow::Result<()> {
    let mut text = String::new();
    let installed = runtimes::installed(runtimes_dir);
    let source = |name: &str| image::source(runtimes_dir, name);
    let recipes = runtimes::recipe::all();
    for recipe in &recipes {
        let state = if !installed.contains(&recipe.name) {
            "not installed"
        } else if source(&recipe.name).is_some() {
            continue;
        } else if runtimes::is_current(runtimes_dir, recipe) {
            "installed"
        } else {
            "outdated"
        };
        writeln!(text, "{:<18} {state:<14} {}", recipe.name, recipe.about)?;
    }
    for name in &installed {
        let about = match source(name) {
            Some(source) => format!("{} ({})", source.reference, source.digest),
            None if recipes.iter().any(|recipe| recipe.name == *name) => continue,
            None => "no recipe of this build".to_owned(),
        };
        writeln!(text, "{name:<18} {:<14} {about}", "installed")?;
    }
    text += "\nEvery other runtime of AWS is built from its base image, for example:\n";
    writeln!(text, "  {}", install_command("dotnet6"))?;
    Ok(show(std::io::stdout(), &text)?)
}
