//! Runs a command of this executable as a child process. Nodes do so for installations, which
//! block, run other programs, and must end when they are cancelled.

use std::ffi::OsStr;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::Command;

use crate::installer;

/// The maximum length of a returned error message, in characters.
const ERROR_MAX: usize = 1_000;

/// Runs `hearth ARGUMENTS`, and passes each line of its output to `progress`. The command
/// runs in `/`, so paths must be absolute. It inherits none of the node's secrets.
///
/// # Errors
/// The command's error message, or the reason why it did not complete.
pub async fn run(
    arguments: &[&OsStr],
    limit: Duration,
    progress: impl Fn(&str),
) -> Result<(), String> {
    let variables = installer::inherited(std::env::vars_os());
    let directories = std::env::vars_os().filter(|(name, _)| name == "HOME" || name == "TMPDIR");
    let variables: Vec<_> = variables.chain(directories).collect();
    let mut child = Command::new("/proc/self/exe")
        .arg0("hearth")
        .args(arguments)
        .env_clear()
        .envs(variables)
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| format!("cannot start a process: {error}"))?;
    let (Some(output), Some(mut errors)) = (child.stdout.take(), child.stderr.take()) else {
        unreachable!("both are piped");
    };
    let show = async {
        let mut lines = BufReader::new(output).split(b'\n');
        // Harmless: the lines only show progress, and the exit status decides the result.
        while let Ok(Some(line)) = lines.next_segment().await {
            progress(&String::from_utf8_lossy(&line));
        }
    };
    let mut message = Vec::new();
    let all = async { tokio::join!(show, errors.read_to_end(&mut message), child.wait()).2 };
    match tokio::time::timeout(limit, all).await {
        Err(_) => Err(format!("it took longer than {} s", limit.as_secs())),
        Ok(Err(error)) => Err(error.to_string()),
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) if message.is_empty() => Err(format!("it exited with {status}")),
        Ok(Ok(_)) => {
            let message = String::from_utf8_lossy(&message);
            let words: Vec<&str> = message
                .trim_start_matches("hearth: ")
                .split_whitespace()
                .collect();
            Err(words.join(" ").chars().take(ERROR_MAX).collect())
        }
    }
}
