//! Tests of prepared sandboxes, which are built before they are assigned to a function, on the
//! kernel of this host. The tests need root. Without root they print a notice and pass without
//! testing anything.

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hearth_worker::sandbox::driver::{
        Driver, DriverError, ExitStatus, Mount, SandboxSpec, StartedSandbox,
    };

    use crate::support::*;

    /// A stem cell that reports that it is ready, and then prints the data that it received.
    const STEM: &str = r#"
import os
os.write(3, b"r")
received = b""
while part := os.read(3, 65536):
    received += part
os.close(3)
print(received.decode().split("\0"), os.listdir("/var/task"), os.listdir("/proc/self/fd"))
"#;

    /// Returns the specification of a prepared sandbox. The host's programs are there from the
    /// start, as in a runtime pack.
    fn held(bench: &TestBench, argv: &[&str]) -> SandboxSpec {
        SandboxSpec {
            env: vec![("STEM".into(), "1".into())],
            ..bench.spec(argv)
        }
    }

    fn owner(bench: &TestBench, argv: &[&str]) -> SandboxSpec {
        let code = bench.home.path().join("code");
        std::fs::create_dir_all(&code).unwrap();
        std::fs::write(code.join("app.py"), "x = 1\n").unwrap();
        SandboxSpec {
            mounts: vec![Mount {
                source: code,
                target: "/var/task".into(),
                writable: false,
            }],
            cwd: "/var/task".into(),
            ..bench.spec(argv)
        }
    }

    async fn prepare_and_start(
        bench: &TestBench,
        held: SandboxSpec,
        owner: SandboxSpec,
    ) -> Result<StartedSandbox, DriverError> {
        let prepared = bench.driver.prepare(held).await?;
        assert!(prepared.is_alive());
        prepared.start(owner).await
    }

    #[tokio::test]
    async fn an_empty_one_becomes_its_owners_with_nothing_else_in_it() {
        let bench = TestBench::new().await;
        let script = "pwd; cat app.py; env; id -u; ls /proc/self/fd; grep -E 'Cap|NoNewPrivs|Seccomp:' /proc/self/status \
            /proc/1/status; touch /var/task/y 2>&1; touch /tmp/y && echo /tmp; stat -c 'owner %u %g' app.py";
        let owner = owner(&bench, &["/bin/sh", "-c", script]);
        let started = prepare_and_start(&bench, held(&bench, &[]), owner)
            .await
            .unwrap();
        let (output, report) = finish(started).await;
        assert_eq!(report.status, ExitStatus::Exited(0), "{output}");
        for line in [
            "/var/task\n",
            "x = 1\n",
            "GREETING=two words\n",
            "\n993\n",
            "\n/tmp\n",
        ] {
            assert!(output.contains(line), "{line:?} in {output}");
        }
        let has_owner = output.contains("\nowner 0 0\n");
        assert!(has_owner || !has_owners(bench.home.path()), "{output}");
        assert!(!output.contains("STEM="), "{output}");
        assert!(output.contains("cannot touch '/var/task/y'"), "{output}");
        let capabilities = output.lines().filter(|line| line.contains(":Cap"));
        assert!(capabilities.clone().count() >= 10);
        for line in capabilities {
            assert!(line.ends_with("0000000000000000"), "{line}");
        }
        assert_eq!(output.matches("NoNewPrivs:\t1").count(), 2, "{output}");
        assert_eq!(output.matches("Seccomp:\t2").count(), 2, "{output}");
        bench.driver.shutdown().await;
    }

    #[tokio::test]
    async fn a_stem_gets_its_owner_once_the_code_is_mounted() {
        let bench = TestBench::new().await;
        let held = held(&bench, &["/usr/bin/python3", "-I", "-S", "-c", STEM]);
        let owner = owner(&bench, &["/bin/program", "a handler"]);
        let started = prepare_and_start(&bench, held, owner).await.unwrap();
        let (output, report) = finish(started).await;
        assert_eq!(report.status, ExitStatus::Exited(0), "{output}");
        let expected = "['/var/task', '2', '/bin/program', 'a handler', 'PATH=/usr/bin:/bin', 'GREETING=two words', '']";
        assert!(output.starts_with(expected), "{output}");
        assert!(output.contains("['app.py']"), "{output}");
        assert!(
            output.contains("['0', '1', '2', '3']"),
            "the last is the listing's own: {output}"
        );
        bench.driver.shutdown().await;
    }

    /// Init forwards the signal to the program. If init were confined before the program, Landlock
    /// would deny that signal.
    #[tokio::test]
    async fn sigterm_reaches_programs_from_a_stem_and_from_none() {
        let bench = TestBench::new().await;
        // The signal is blocked, so that a signal which comes before `sigwait` is not missed.
        let waits = "import signal, sys\n\
            signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})\n\
            print('up', flush=True)\n\
            signal.sigwait({signal.SIGTERM})\n\
            sys.exit(7)\n";
        let stem = format!("import os\nos.write(3, b'r')\nwhile os.read(3, 65536): pass\n{waits}");
        let python =
            |script: &str| ["/usr/bin/python3", "-I", "-S", "-c", script].map(str::to_owned);
        for (first, then) in [(Some(stem.as_str()), "unused"), (None, waits)] {
            let first = first.map(python).into_iter().flatten().collect::<Vec<_>>();
            let first: Vec<&str> = first.iter().map(String::as_str).collect();
            let then = python(then);
            let owner = owner(&bench, &then.each_ref().map(String::as_str));
            let mut started = prepare_and_start(&bench, held(&bench, &first), owner)
                .await
                .unwrap();
            await_output(&mut started, "up\n").await;
            started.control.terminate().unwrap();
            let end = tokio::time::timeout(Duration::from_secs(20), started.control.wait());
            let report = end.await.expect("the end is reported");
            assert_eq!(report.status, ExitStatus::Exited(7), "{first:?}");
        }
        bench.driver.shutdown().await;
    }

    #[tokio::test]
    async fn limits_are_the_owners_whether_larger_or_smaller_or_the_same() {
        let bench = TestBench::new().await;
        let held = held(&bench, &[]);
        for memory_mib in [32, held.memory_mib, 1_024] {
            let script = format!("{SEEN_MEMORY}x = bytearray(200 << 20)");
            let mut owner = owner(&bench, &["/usr/bin/python3", "-I", "-S", "-c", &script]);
            owner.memory_mib = memory_mib;
            let held = SandboxSpec {
                id: unique("sandbox"),
                ..held.clone()
            };
            let started = prepare_and_start(&bench, held, owner).await.unwrap();
            let (output, report) = finish(started).await;
            assert_eq!(output, format!("{}\n", memory_mib << 20));
            let expected = if memory_mib < 200 {
                ExitStatus::OutOfMemory
            } else {
                ExitStatus::Exited(0)
            };
            assert_eq!(report.status, expected, "{memory_mib}");
        }
        bench.driver.shutdown().await;
    }

    #[tokio::test]
    async fn a_program_that_is_not_there_is_the_functions_fault() {
        let bench = TestBench::new().await;
        let owner = owner(&bench, &["/nowhere"]);
        let error = prepare_and_start(&bench, held(&bench, &[]), owner)
            .await
            .unwrap_err();
        assert!(matches!(error, DriverError::Exec { .. }), "{error:?}");
        bench.driver.shutdown().await;
    }

    #[tokio::test]
    async fn an_ended_stem_is_rejected_and_a_dropped_one_leaves_nothing() {
        let bench = TestBench::new().await;
        let short = held(&bench, &["/usr/bin/true"]);
        assert!(
            bench.driver.prepare(short).await.is_err(),
            "it was never ready"
        );
        let script = "import os, time; os.write(3, b'r'); time.sleep(2)";
        let ending = held(&bench, &["/usr/bin/python3", "-I", "-S", "-c", script]);
        let ending = bench.driver.prepare(ending).await.unwrap();
        until("the stem ended", || !ending.is_alive()).await;
        let owner = owner(&bench, &["/bin/true"]);
        ending.start(owner).await.unwrap_err();
        let held = held(&bench, &["/usr/bin/python3", "-I", "-S", "-c", STEM]);
        let prepared = bench.driver.prepare(held).await.unwrap();
        drop(prepared);
        bench.driver.shutdown().await;
        assert_eq!(groups(&bench.worker_id), Vec::<std::path::PathBuf>::new());
    }

    #[tokio::test]
    async fn it_ends_with_its_driver() {
        let bench = TestBench::new().await;
        let held = held(&bench, &["/usr/bin/python3", "-I", "-S", "-c", STEM]);
        let prepared = bench.driver.prepare(held).await.unwrap();
        bench.driver.shutdown().await;
        assert!(!prepared.is_alive());
    }
}
