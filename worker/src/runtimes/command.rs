//! The programs that an installation runs, and the reports of their failures.

use std::process::{Output, Stdio};

use hearth_node::installer::Installer;
use tokio::process::Command;

use super::install::InstallError;

/// The maximum number of lines of a failed program's output in a report.
const LINES_MAX: usize = 12;

/// The maximum length of one line of a failed program's output in a report, in bytes.
const LINE_MAX: usize = 400;

/// The phrases with which package managers report that they reached no server. The first line with
/// one of them is the cause of the failure, and the later lines are its consequences.
const UNREACHABLE: [&str; 15] = [
    "could not resolve",
    "temporary failure resolving",
    "could not connect",
    "unable to connect",
    "connection refused",
    "connection failed",
    "connection timed out",
    "download error",
    "enotfound",
    "econnrefused",
    "etimedout",
    "eai_again",
    "newconnectionerror",
    "proxyerror",
    "unknown host",
];

/// Creates the private directory in which a package manager runs without root.
pub(super) fn installer() -> Result<Installer, InstallError> {
    Installer::new().map_err(|error| InstallError::Step {
        step: "creating the installer's directory".to_owned(),
        output: error.to_string(),
    })
}

/// Runs a program to completion. The caller chooses where the standard output goes.
pub(super) async fn run(
    command: &mut Command,
    step: &str,
    advice: &'static str,
) -> Result<Output, InstallError> {
    let output = execute(command, advice).await?;
    if output.status.success() {
        return Ok(output);
    }
    let text = output_text(&output);
    let lines: Vec<&str> = text
        .lines()
        .filter(|line| !line.trim().is_empty())
        .collect();
    Err(InstallError::Step {
        step: step.to_owned(),
        output: lines[lines.len().saturating_sub(LINES_MAX)..].join("\n"),
    })
}

/// Runs a program that fetches from `registry`. A failure is reported in one line.
pub(super) async fn fetch(
    command: &mut Command,
    registry: &'static str,
    what: &str,
    advice: &'static str,
) -> Result<Output, InstallError> {
    let output = execute(command, advice).await?;
    if output.status.success() {
        return Ok(output);
    }
    Err(InstallError::Registry {
        registry,
        what: what.to_owned(),
        reason: reason(&output_text(&output)),
    })
}

async fn execute(command: &mut Command, advice: &'static str) -> Result<Output, InstallError> {
    let program = command
        .as_std()
        .get_program()
        .to_string_lossy()
        .into_owned();
    // `Command::output` is not used here, because it would replace the standard output that the
    // caller chose.
    let child = command
        .stdin(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn();
    let output = match child {
        Ok(child) => child.wait_with_output().await,
        Err(error) => Err(error),
    };
    output.map_err(|source| InstallError::NoProgram {
        program,
        advice,
        source,
    })
}

fn output_text(output: &Output) -> String {
    let mut text = String::from_utf8_lossy(&output.stdout).into_owned();
    text.push_str(&String::from_utf8_lossy(&output.stderr));
    text
}

fn reason(text: &str) -> String {
    let lines = || text.lines().map(str::trim).filter(|line| !line.is_empty());
    let is_telling = |line: &&str| {
        let line = line.to_lowercase();
        UNREACHABLE.iter().any(|words| line.contains(words))
    };
    let line = lines().find(is_telling).or_else(|| lines().next_back());
    line.unwrap_or("it printed nothing")
        .chars()
        .take(LINE_MAX)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn errors_of_missing_and_failed_programs_are_explained() {
        let mut missing = Command::new("/nonexistent/apt-get");
        let error = run(&mut missing, "x", "use Debian 12").await.unwrap_err();
        assert!(error.to_string().contains("Debian 12"), "{error}");
        let mut failing = Command::new("sh");
        failing
            .stderr(Stdio::piped())
            .args(["-c", "echo why >&2; exit 3"]);
        let error = run(&mut failing, "asking", "").await.unwrap_err();
        assert_eq!(error.to_string(), "asking failed: why");
    }

    #[test]
    fn the_reason_is_the_line_that_names_the_cause() {
        for (text, expected) in [
            (
                "Get:1 x\nErr:2 y\n  Could not connect to 127.0.0.1:9 (127.0.0.1). - connect (111: Connection refused)\nE: Failed to fetch y\n",
                "Could not connect to 127.0.0.1:9 (127.0.0.1). - connect (111: Connection refused)",
            ),
            (
                "npm error code ECONNREFUSED\nnpm error syscall connect\n",
                "npm error code ECONNREFUSED",
            ),
            ("a\nlast\n\n", "last"),
            ("", "it printed nothing"),
        ] {
            assert_eq!(reason(text), expected);
        }
    }
}
