//! `hearth init --postgres`: keeps the storage in a PostgreSQL database that the operator runs.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use hearth_controller::enrollment::{POSTGRES_FILES, POSTGRES_URL_FILE};
use hearth_node::NodeEnv;
use hearth_node::config::Secret;
use hearth_storage::{PostgresOptions, Store, StoreIdentity, StoreState};
use percent_encoding::percent_decode_str;

use super::{ClusterSettings, config_path};
use crate::backup::VerifiedBackup;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct PostgresArgs {
    /// Keep S3, DynamoDB and Kinesis in your own PostgreSQL:
    /// postgresql://USER:PASSWORD@HOST1,HOST2/DATABASE?sslrootcert=FILE. Other users of this machine
    /// can see arguments, so prefer the variable or --postgres-file.
    #[arg(
        long,
        value_name = "URL",
        env = "HEARTH_POSTGRES_URL",
        hide_env_values = true,
        value_parser = parse_secret
    )]
    postgres: Option<Secret>,
    /// File with the URL of --postgres.
    #[arg(long, value_name = "FILE", conflicts_with = "postgres")]
    postgres_file: Option<PathBuf>,
}

fn parse_secret(text: &str) -> Result<Secret, Infallible> {
    Ok(Secret(text.to_owned()))
}

fn read(path: &Path) -> anyhow::Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))
}

impl PostgresArgs {
    pub(super) fn is_set(&self) -> bool {
        self.postgres.is_some() || self.postgres_file.is_some()
    }

    fn url(&self) -> anyhow::Result<Option<Secret>> {
        let in_file = self.postgres_file.as_deref().map(read).transpose()?;
        let url = self.postgres.clone().or_else(|| in_file.map(Secret));
        Ok(url.map(|url| Secret(url.0.trim().to_owned())))
    }

    /// Returns the files that machines need to connect, by their names in the configuration.
    pub(super) fn files(&self) -> anyhow::Result<BTreeMap<String, Secret>> {
        match self.url()? {
            Some(url) => with_copied_files(&url.0, read),
            None => Ok(BTreeMap::new()),
        }
    }

    /// Connects as a storage node does, and creates the tables in an empty database. Returns
    /// whether the database has outlived the cluster of `backup`, and so has newer data than it.
    ///
    /// # Errors
    /// The database cannot be used, or it belongs to another cluster.
    pub(super) async fn check(
        &self,
        cluster: &ClusterSettings,
        backup: Option<&VerifiedBackup>,
    ) -> anyhow::Result<bool> {
        let Some(url) = self.url()? else {
            return Ok(false);
        };
        println!("Checking the database, for as long as a failover may take");
        let options = PostgresOptions {
            url,
            ..PostgresOptions::default()
        };
        let identity = StoreIdentity {
            scope: format!("{}:{}", cluster.region, cluster.account_id),
            id: None,
        };
        let node_env = NodeEnv::system();
        let store = Box::pin(Store::open_postgres(&options, identity, &node_env)).await?;
        match (store.state().await?, backup) {
            (StoreState::Unused, _) => return Ok(false),
            (StoreState::Active, _) => bail!(
                "a running cluster uses the database: name another database, or stop that cluster"
            ),
            // Without an id in the backup, the storage node compares that of the controllers.
            (StoreState::Idle, Some(backup)) => {
                if backup.store_id().await?.is_none_or(|id| id == store.id()) {
                    return Ok(true);
                }
            }
            (StoreState::Idle, None) => {}
        }
        bail!(
            "the database has the data of another cluster: name an empty database, restore that cluster with --restore, or delete its data with `DROP SCHEMA hearth CASCADE`"
        )
    }
}

/// Returns the certificates and the key that a URL names, and the URL with the paths of their copies.
fn with_copied_files(
    url: &str,
    read: impl Fn(&Path) -> anyhow::Result<String>,
) -> anyhow::Result<BTreeMap<String, Secret>> {
    let (base, query) = url.split_once('?').unwrap_or((url, ""));
    let (mut files, mut pairs) = (BTreeMap::new(), Vec::new());
    for pair in query.split('&') {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let copy = format!("postgres/{name}");
        if name.starts_with("ssl") && POSTGRES_FILES.contains(&copy.as_str()) && value != "system" {
            let path = percent_decode_str(value).decode_utf8_lossy().into_owned();
            pairs.push(format!("{name}={}", config_path(&copy).display()));
            files.insert(copy, Secret(read(Path::new(&path))?));
        } else {
            pairs.push(pair.to_owned());
        }
    }
    let separator = if query.is_empty() { "" } else { "?" };
    let url = format!("{base}{separator}{}\n", pairs.join("&"));
    files.insert(POSTGRES_URL_FILE.to_owned(), Secret(url));
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(url: &str) -> Vec<String> {
        let files = with_copied_files(url, |path| Ok(format!("from {}", path.display())));
        let files = files.unwrap().into_iter();
        files
            .map(|(name, text)| format!("{name}: {}", text.0.trim()))
            .collect()
    }

    #[test]
    fn the_files_of_a_url_are_copied() {
        assert_eq!(
            files("postgresql://u:p@a,b/d?sslrootcert=my%20ca.pem&port=6000&sslmode=verify-full"),
            [
                "postgres/sslrootcert: from my ca.pem",
                "postgres/url: postgresql://u:p@a,b/d?sslrootcert=/etc/hearth/postgres/sslrootcert&port=6000&sslmode=verify-full"
            ]
        );
    }

    #[test]
    fn a_url_without_files_is_unchanged() {
        for url in ["postgres://u:p@a/d", "postgres://u@a/d?sslrootcert=system"] {
            assert_eq!(files(url), [format!("postgres/url: {url}")]);
        }
    }
}
