//! OCI runtimes as sandbox drivers, on this host, as root. The guarantees of the native driver hold
//! with them too.

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::path::{Path, PathBuf};
    use std::sync::Arc;

    use hearth_worker::sandbox::driver::{DriverError, ExitStatus, Mount, SandboxSpec};
    use hearth_worker::sandbox::native::{NativeDriver, SpawnerCommand};
    use hearth_worker::sandbox::oci::{ExitSource, OciConfig, OciDriver};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use crate::support::*;

    struct Drivers {
        home: tempfile::TempDir,
        native: Arc<NativeDriver>,
        state_dir: PathBuf,
    }

    impl Drivers {
        async fn new() -> Self {
            let config = config(&unique("oci"));
            let state_dir = config.state_dir.join("oci");
            let native = Arc::new(NativeDriver::open(config).await.expect("open the driver"));
            let home = tempfile::tempdir().expect("make a directory");
            create_root(&home.path().join("root"));
            Self {
                home,
                native,
                state_dir,
            }
        }

        fn driver(&self, runtime: OciConfig) -> OciDriver {
            let shim = SpawnerCommand {
                program: env!("CARGO_BIN_EXE_hearth-spawner").into(),
                args: vec!["oci-shim".into()],
            };
            let native = Arc::clone(&self.native);
            OciDriver::open(runtime, shim, self.state_dir.clone(), native)
        }

        fn sh(&self, script: &str) -> SandboxSpec {
            spec(&self.home.path().join("root"), &["/bin/sh", "-c", script])
        }

        /// Checks that no file of any sandbox is left in the directories of the worker and of the
        /// runtime.
        async fn close(self) {
            until("bundles to be removed", || {
                std::fs::read_dir(&self.state_dir).map_or(true, |mut left| left.next().is_none())
            })
            .await;
            let _ = std::fs::remove_dir(&self.state_dir);
            hearth_worker::sandbox::driver::Driver::shutdown(&*self.native).await;
        }
    }

    fn runc() -> OciConfig {
        OciConfig {
            program: "/usr/sbin/runc".into(),
            args: Vec::new(),
            user_namespace: true,
            exit_status: ExitSource::Process,
        }
    }

    fn gvisor() -> OciConfig {
        OciConfig {
            program: "/usr/bin/runsc".into(),
            args: ["--platform=ptrace", "--network=host"]
                .map(str::to_owned)
                .into(),
            user_namespace: false,
            exit_status: ExitSource::Run,
        }
    }

    /// Returns the runtimes, which must be installed.
    fn runtimes() -> Vec<OciConfig> {
        let all = vec![runc(), gvisor()];
        for runtime in &all {
            assert!(
                Path::new(&runtime.program).exists(),
                "{} is not installed: run `make test SUITE=rust`",
                runtime.program.display()
            );
        }
        all
    }

    #[tokio::test]
    async fn a_program_gets_its_environment_user_files_and_exit_status() {
        for runtime in runtimes() {
            let drivers = Drivers::new().await;
            let code = drivers.home.path().join("code");
            std::fs::create_dir(&code).unwrap();
            std::fs::write(code.join("handler"), "code here").unwrap();
            let mut spec = drivers.sh(
                "pwd; id -u; id -g; hostname; echo $GREETING; cat handler; echo; find handler -printf '%U\n'
                touch /var/task/x 2>/dev/null && echo wrote code; touch /usr/x 2>/dev/null && echo wrote usr
                echo hi > /tmp/x && cat /tmp/x; grep -E 'CapEff|CapBnd' /proc/self/status; echo err >&2; exit 7",
            );
            spec.mounts.push(Mount {
                source: code,
                target: "/var/task".into(),
                writable: false,
            });
            spec.cwd = "/var/task".into();
            // This limit is below the number of threads of gVisor's own kernel, to check that those
            // do not count against the program's limit.
            spec.pids_max = 16;
            let started = drivers.driver(runtime.clone()).start(spec).await.unwrap();
            let (output, report) = finish(started).await;
            let zero = "0".repeat(16);
            // Root's files appear as owned by uid 65534 only if the sandbox has a user namespace
            // and the file system cannot map owners. Otherwise they appear as root's.
            let owner = if runtime.user_namespace && !has_owners(drivers.home.path()) {
                65_534
            } else {
                0
            };
            assert_eq!(
                output,
                format!(
                    "/var/task\n993\n990\nbox\ntwo words\ncode here\n{owner}\nhi\nCapEff:\t{zero}\nCapBnd:\t{zero}\nerr\n"
                ),
                "{runtime:?}"
            );
            assert_eq!(report.status, ExitStatus::Exited(7), "{runtime:?}");
            assert!(report.memory_peak_bytes.unwrap() > 100_000);
            drivers.close().await;
        }
    }

    #[tokio::test]
    async fn the_runtime_api_is_reached_and_nothing_else_is() {
        for runtime in runtimes() {
            let drivers = Drivers::new().await;
            let script = "import socket
s = socket.create_connection(('127.0.0.1', 9001)); s.sendall(b'hello'); print(s.recv(9).decode(), flush=True)
s = socket.create_connection(('127.0.0.1', 9100)); print(s.recv(9).decode(), flush=True)
try: socket.create_connection(('10.255.255.1', 80), 2)
except OSError as error: print('refused', flush=True)";
            let mut spec = drivers.sh("");
            spec.argv = ["/usr/bin/python3", "-I", "-S", "-c", script]
                .map(str::to_owned)
                .into();
            let mut started = drivers.driver(runtime.clone()).start(spec).await.unwrap();
            let mut connection = started.runtime_api.accept().await.unwrap();
            let mut word = [0; 5];
            connection.read_exact(&mut word).await.unwrap();
            connection.write_all(b"world").await.unwrap();
            drop(connection);
            let mut call = started.endpoint.accept().await.unwrap();
            call.write_all(b"aws").await.unwrap();
            drop(call);
            let (output, _) = finish(started).await;
            assert_eq!(output, "world\naws\nrefused\n", "{runtime:?}");
            drivers.close().await;
        }
    }

    #[tokio::test]
    async fn a_sandbox_over_its_memory_limit_ends_as_out_of_memory() {
        for runtime in runtimes() {
            let drivers = Drivers::new().await;
            let mut spec = drivers.sh("");
            let script = "x = bytearray(600 << 20)\nfor i in range(0, len(x), 4096): x[i] = 1\nprint('alive')";
            spec.argv = ["/usr/bin/python3", "-I", "-S", "-c", script]
                .map(str::to_owned)
                .into();
            let (output, report) =
                finish(drivers.driver(runtime.clone()).start(spec).await.unwrap()).await;
            assert!(!output.contains("alive"), "{runtime:?}: {output}");
            assert_eq!(report.status, ExitStatus::OutOfMemory, "{runtime:?}");
            drivers.close().await;
        }
    }

    #[tokio::test]
    async fn a_program_sees_how_much_memory_it_has() {
        for runtime in runtimes() {
            let drivers = Drivers::new().await;
            let mut spec = drivers.sh("");
            spec.argv = ["/usr/bin/python3", "-I", "-S", "-c", SEEN_MEMORY]
                .map(str::to_owned)
                .into();
            let started = drivers.driver(runtime.clone()).start(spec).await.unwrap();
            let (output, _) = finish(started).await;
            assert_eq!(output, format!("{}\n", 128 << 20), "{runtime:?}");
            drivers.close().await;
        }
    }

    #[tokio::test]
    async fn a_frozen_sandbox_stands_still_and_is_killed_all_the_same() {
        for runtime in runtimes() {
            let drivers = Drivers::new().await;
            let spec = drivers.sh("while :; do echo tick; sleep 0.05; done");
            let mut started = drivers.driver(runtime.clone()).start(spec).await.unwrap();
            await_output(&mut started, "tick").await;
            started.control.freeze().unwrap();
            // Output that was in flight when the sandbox was frozen still arrives. After that, no
            // more must come.
            let mut buffer = [0; 4096];
            let quiet = std::time::Duration::from_millis(400);
            let mut reads = 0;
            while tokio::time::timeout(quiet, started.output.read(&mut buffer))
                .await
                .is_ok()
            {
                reads += 1;
                assert!(reads < 20, "{runtime:?} goes on");
            }
            started.control.thaw().unwrap();
            await_output(&mut started, "tick").await;
            started.control.freeze().unwrap();
            started.control.kill();
            let (_, report) = finish(started).await;
            assert_eq!(report.status, ExitStatus::Signaled(9), "{runtime:?}");
            drivers.close().await;
        }
    }

    #[tokio::test]
    async fn a_program_that_is_not_there_is_the_functions_fault() {
        for runtime in runtimes() {
            let drivers = Drivers::new().await;
            let mut spec = drivers.sh("");
            spec.argv = vec!["/var/task/bootstrap".into()];
            let error = drivers
                .driver(runtime.clone())
                .start(spec)
                .await
                .unwrap_err();
            assert!(
                matches!(&error, DriverError::Exec { program, source }
                    if program == "/var/task/bootstrap" && source.raw_os_error() == Some(2)),
                "{runtime:?}: {error:?}"
            );
            drivers.close().await;
        }
    }

    #[tokio::test]
    async fn dropping_the_control_leaves_no_process() {
        for runtime in runtimes() {
            let drivers = Drivers::new().await;
            let mark = unique("mark");
            let spec = drivers.sh(&format!("exec -a {mark} sleep 1000"));
            let mut spec = spec;
            spec.argv[0] = "/usr/bin/bash".into();
            let started = drivers.driver(runtime).start(spec).await.unwrap();
            drop(started.control);
            until("the program to end", || !is_running(&mark)).await;
            drivers.close().await;
        }
    }

    /// Other users must not be able to read the function's environment while the sandbox runs.
    /// `close` also checks that the leftover files of an earlier worker were removed.
    #[tokio::test]
    async fn other_users_of_the_host_do_not_find_the_environment() {
        for runtime in runtimes() {
            let drivers = Drivers::new().await;
            let left = drivers.state_dir.join("earlier");
            std::fs::create_dir_all(left.join("root")).unwrap();
            std::fs::write(left.join("config.json"), "{}").unwrap();
            let spec = drivers.sh("sleep 1000");
            let file = drivers.state_dir.join(&spec.id).join("config.json");
            let started = drivers.driver(runtime.clone()).start(spec).await.unwrap();
            let mode = std::fs::metadata(file).unwrap().permissions().mode();
            assert_eq!(mode & 0o077, 0, "{runtime:?}");
            drop(started);
            drivers.close().await;
        }
    }

    fn is_running(mark: &str) -> bool {
        let processes = std::fs::read_dir("/proc").unwrap().flatten();
        processes
            .filter_map(|entry| std::fs::read(entry.path().join("cmdline")).ok())
            .any(|line| line.starts_with(mark.as_bytes()))
    }
}
