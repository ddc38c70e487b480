//! The support archive. It has only files that are listed here, and never keys or data.

use std::io::{Cursor, ErrorKind, Write as _};
use std::path::Path;

use anyhow::Context as _;
use hearth_controller::enrollment::{SECRETS_FILE, SETTINGS_FILE};
use hearth_core::control::ClusterSummary;
use hearth_node::data_dir::write_atomic;
use toml::Value;
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use super::Report;
use crate::machine::{Machine, config_path, options_path, probe, read_toml, systemd};

const LOG_LINES: u32 = 10_000;
const REDACTED: &str = "(redacted)";
/// An option is a secret if its name, or that of a table around it, has one of these words.
const SECRET_WORDS: [&str; 5] = ["key", "secret", "token", "password", "credential"];
/// Shorter secrets are not searched for in other files, because they would match ordinary text.
const SEARCHED_MIN_BYTES: usize = 8;

pub(super) async fn write(
    path: &Path,
    report: &Report,
    machine: Option<&Machine>,
    summary: Option<&ClusterSummary>,
) -> anyhow::Result<()> {
    let read = |path: &Path| std::fs::read_to_string(path).unwrap_or_else(|e| e.to_string());
    let stored = match std::fs::read_to_string(config_path(SECRETS_FILE)) {
        // Only some machines have the file, and only root may read it.
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::PermissionDenied
            ) =>
        {
            String::new()
        }
        stored => stored.context("reading the secrets that must be redacted")?,
    };
    let mut secrets: Vec<String> = stored
        .lines()
        .filter_map(|line| Some(line.split_once('=')?.1.to_owned()))
        .collect();
    let findings = format!("Hearth {}\n{}", hearth_node::version(), report.text());
    let mut files = vec![
        ("doctor.txt".to_owned(), findings),
        (
            "nodes.json".to_owned(),
            serde_json::to_string_pretty(&summary)?,
        ),
        (SETTINGS_FILE.to_owned(), read(&config_path(SETTINGS_FILE))),
    ];
    for name in ["version", "meminfo", "loadavg", "cgroups"] {
        files.push((format!("host/{name}"), read(&Path::new("/proc").join(name))));
    }
    files.push((
        "host/os-release".to_owned(),
        read("/etc/os-release".as_ref()),
    ));
    for role in machine.iter().flat_map(|machine| &machine.roles) {
        // Harmless: a file that cannot be parsed cannot be redacted, so it is left out.
        if let Ok(Some(options)) = read_toml::<toml::Table>(&options_path(*role)) {
            let mut options = Value::Table(options);
            redact(&mut options, false, &mut secrets);
            files.push((format!("{role}/options.toml"), toml::to_string(&options)?));
        }
        let log = systemd::journal(*role, LOG_LINES).await;
        files.push((
            format!("{role}/log.txt"),
            log.unwrap_or_else(|e| e.to_string()),
        ));
    }
    // Harmless: the findings in `doctor.txt` have this error.
    for node in machine
        .iter()
        .flat_map(|m| m.nodes().unwrap_or_else(|_| Vec::new()))
    {
        for page in ["readyz", "metrics"] {
            let text = probe::admin_page(&node, &format!("/{page}")).await;
            files.push((
                format!("{}/{page}.txt", node.role),
                text.unwrap_or_else(|e| e.to_string()),
            ));
        }
    }
    secrets.retain(|secret| secret.len() >= SEARCHED_MIN_BYTES);
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, text) in files {
        let text = secrets
            .iter()
            .fold(text, |text, s| text.replace(s, REDACTED));
        archive.start_file(name, SimpleFileOptions::default())?;
        archive.write_all(text.as_bytes())?;
    }
    write_atomic(
        &std::path::absolute(path)?,
        &archive.finish()?.into_inner(),
        0o600,
    )
    .with_context(|| format!("writing {}", path.display()))
}

/// Replaces the secrets in a node's options, and adds them to `found`.
fn redact(value: &mut Value, is_secret: bool, found: &mut Vec<String>) {
    match value {
        Value::Table(table) => {
            for (name, value) in table {
                let is_named = SECRET_WORDS.iter().any(|word| name.contains(word));
                redact(value, is_secret || is_named, found);
            }
        }
        Value::Array(values) => values.iter_mut().for_each(|v| redact(v, is_secret, found)),
        // A URL may have a password before an `@`, or a token in its query.
        Value::String(text) if !text.is_empty() && (is_secret || text.contains(['@', '?'])) => {
            found.push(std::mem::replace(text, REDACTED.to_owned()));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_redacted_wherever_they_are() {
        let mut options = Value::Table(toml::toml! {
            listen = "10.0.0.1:9100"
            s3_events_token = "hidden-1"
            [iam]
            old_keys = ["hidden-2"]
            [endpoints.s3]
            url = "https://user:hidden-3@s3.example.com"
            secret_access_key = "hidden-4"
        });
        let mut found = Vec::new();
        redact(&mut options, false, &mut found);
        let text = toml::to_string(&options).unwrap();
        assert!(text.contains("10.0.0.1:9100") && !text.contains("hidden"));
        assert_eq!(found.len(), 4);
    }
}
