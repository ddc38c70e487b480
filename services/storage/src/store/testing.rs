//! Empty stores for tests. A test of a service runs on both engines with [`on_both_engines`].

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use hearth_node::NodeEnv;
use hearth_node::config::Secret;
use tempfile::TempDir;

use super::schema::data_tables;
use super::{PostgresOptions, Store, StoreIdentity};
use crate::space::Space;

pub(crate) const REGION: &str = "us-east-1";
pub(crate) const ACCOUNT: &str = "000000000000";
/// The user that runs PostgreSQL if the tests run as root, which PostgreSQL rejects.
const NOBODY: u32 = 65_534;
/// The server's log, which has the plan of each statement.
const LOG_FILE: &str = "log";

/// Defines two tests, `NAME::sqlite` and `NAME::postgres`, for each `async fn NAME(&TestDatabase)`.
macro_rules! on_both_engines {
    ($($name:ident),* $(,)?) => {$(
        mod $name {
            use $crate::store::testing::TestDatabase;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn sqlite() {
                super::$name(&TestDatabase::sqlite()).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn postgres() {
                let database = TestDatabase::postgres();
                super::$name(&database).await;
                database.assert_indexes_serve_parameters();
            }
        }
    )*};
}
pub(crate) use on_both_engines;

/// A database that is deleted when it is dropped.
pub(crate) struct TestDatabase {
    /// The PostgreSQL server.
    server: Option<Child>,
    dir: TempDir,
}

/// Returns a command for a program of Debian's package `postgresql`.
fn program(name: &str) -> Command {
    let versions = std::fs::read_dir("/usr/lib/postgresql").expect("install postgresql");
    let newest: Option<PathBuf> = versions.map(|entry| entry.unwrap().path()).max();
    let mut command = Command::new(newest.unwrap().join("bin").join(name));
    if rustix::process::geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    command.current_dir("/").stdout(Stdio::null());
    command
}

impl TestDatabase {
    pub(crate) fn sqlite() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self { server: None, dir }
    }

    pub(crate) fn postgres() -> Self {
        let mut database = Self::sqlite();
        if rustix::process::geteuid().is_root() {
            std::os::unix::fs::chown(database.dir(), Some(NOBODY), Some(NOBODY)).unwrap();
        }
        let mut initdb = program("initdb");
        initdb.args([
            "--no-sync",
            "--auth=trust",
            "--username=hearth",
            "--no-locale",
            "-EUTF8",
        ]);
        assert!(
            initdb
                .arg(database.dir().join("pg"))
                .status()
                .unwrap()
                .success()
        );
        database.start();
        database
    }

    /// Starts the PostgreSQL server. It listens only on a socket in the directory.
    pub(crate) fn start(&mut self) {
        let mut postgres = program("postgres");
        let log = File::create(self.dir().join(LOG_FILE)).unwrap();
        postgres.args(["-F", "-h", ""]).stderr(log);
        postgres.args([
            "--shared_buffers=16MB",
            "--session_preload_libraries=auto_explain",
            "--auto_explain.log_min_duration=0",
        ]);
        postgres
            .arg("-k")
            .arg(self.dir())
            .arg("-D")
            .arg(self.dir().join("pg"));
        self.server = Some(postgres.spawn().unwrap());
    }

    /// Ends the PostgreSQL server and its connections at once.
    pub(crate) fn stop(&mut self) {
        if let Some(mut server) = self.server.take() {
            let pid = rustix::process::Pid::from_child(&server);
            rustix::process::kill_process(pid, rustix::process::Signal::QUIT).unwrap();
            server.wait().unwrap();
        }
    }

    /// Fails if PostgreSQL has compared the rows of a table that can grow with a parameter, instead
    /// of searching an index for it. A statement may ask for that with `COLUMN + 0`.
    pub(crate) fn assert_indexes_serve_parameters(&self) {
        let log = std::fs::read_to_string(self.dir().join(LOG_FILE)).unwrap();
        assert!(log.contains("Query Text:"), "no plan is logged");
        for plan in log.split("Query Text:") {
            let mut is_large = false;
            for line in plan.lines().map(str::trim_start) {
                if line.contains("(cost=") {
                    is_large =
                        data_tables().any(|one| line.contains(&format!(" on {} ", one.name)));
                }
                let filters = line.starts_with("Filter:") && line.contains('$');
                assert!(!(is_large && filters) || line.contains(" + 0"), "{plan}");
            }
        }
    }

    /// Runs SQL in PostgreSQL, as its superuser.
    pub(crate) fn psql(&self, sql: &str) {
        let mut psql = program("psql");
        psql.args(["-X", "-Uhearth", "-dpostgres", "-c", sql, "-h"])
            .arg(self.dir());
        assert!(psql.status().unwrap().success(), "{sql}");
    }

    /// Returns a directory for the test's files.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the options of the PostgreSQL database, or `None` for SQLite.
    pub(crate) fn options(&self) -> Option<PostgresOptions> {
        let url = format!(
            "postgresql://hearth@/postgres?host={}",
            self.dir().display()
        );
        self.server.as_ref().map(|_| PostgresOptions {
            url: Secret(url),
            ..PostgresOptions::default()
        })
    }

    pub(crate) fn identity() -> StoreIdentity {
        StoreIdentity {
            scope: format!("{REGION}:{ACCOUNT}"),
            id: None,
        }
    }

    /// Opens the store as a server does when it starts. With SQLite, drop an earlier one first.
    pub(crate) async fn open(&self, node_env: &NodeEnv) -> Store {
        if let Some(options) = self.options() {
            let opened = Store::open_postgres(&options, Self::identity(), node_env);
            return opened.await.unwrap();
        }
        let space = Space::with_check(|_| Ok(()));
        let store = Store::with_sqlite(self.dir(), space, Self::identity(), node_env).unwrap();
        store.refresh_usage().await.unwrap();
        store
    }

    /// Returns the store of a second server. With SQLite there is only one.
    pub(crate) async fn second(&self, first: &Store) -> Store {
        match self.server {
            Some(_) => self.open(&first.0.node_env).await,
            None => first.clone(),
        }
    }
}

impl Drop for TestDatabase {
    fn drop(&mut self) {
        self.stop();
    }
}
