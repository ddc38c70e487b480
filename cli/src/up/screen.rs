//! The text that `hearth up` prints for people: progress on a terminal, then the next steps.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::IsTerminal as _;

use hearth_worker::runtimes;

use super::plan::{ClusterPlan, Role};
use super::ready::ReadinessReporter;
use crate::cli::{AuthMode, DEFAULT_RUNTIMES_DIR, UpArgs};
use crate::inspect::console::root_link;
use crate::show;

/// Whether a person watches the start on a terminal. If so, the terminal shows progress, and the
/// log goes to a file. With `--log` this is false, so that the log is shown instead.
pub(super) fn is_watched(args: &UpArgs) -> bool {
    args.log.is_none() && std::io::stdout().is_terminal() && std::io::stderr().is_terminal()
}

/// Prints a text for the person at the terminal. The cluster continues if the terminal is closed.
pub(super) fn print(text: &str) {
    // Harmless: the terminal that would show the error is the one that failed.
    let _ = show(std::io::stdout(), text);
}

/// Prints the notices of the nodes as they are appended to `file` in `dir`. Never returns.
pub(super) async fn print_notices(mut file: std::fs::File, dir: std::path::PathBuf) {
    let poll_interval = std::time::Duration::from_millis(200);
    let mut watcher = hearth_node::dir_watcher::DirWatcher::new(dir, poll_interval);
    loop {
        let mut text = Vec::new();
        if std::io::Read::read_to_end(&mut file, &mut text).is_ok_and(|length| length > 0) {
            print(&String::from_utf8_lossy(&text));
        }
        watcher.changed().await;
    }
}

/// Nodes that the terminal has shown as ready.
#[derive(Debug, Default)]
pub(super) struct StartupProgress {
    shown: BTreeSet<u64>,
}

impl StartupProgress {
    /// Returns a line for each node that has become ready since the last call.
    pub(super) fn lines(&mut self, cluster: &ClusterPlan, ready: &[bool]) -> String {
        let nodes = cluster.nodes.iter().zip(ready);
        nodes
            .filter(|(node, ready)| **ready && self.shown.insert(node.id))
            .fold(String::new(), |mut text, (node, _)| {
                let _ = writeln!(text, "  {} {} is ready", node.role.as_str(), node.id);
                text
            })
    }
}

/// Returns the nodes of a cluster in words: "1 controller, 2 workers, 2 gateways".
pub(super) fn nodes(cluster: &ClusterPlan) -> String {
    [Role::Controller, Role::Worker, Role::Gateway]
        .map(|role| match super::addresses(cluster, role).count() {
            1 => format!("1 {}", role.as_str()),
            count => format!("{count} {}s", role.as_str()),
        })
        .join(", ")
}

/// Returns the settings for a client and a first command to try.
pub(super) fn next_steps(announcement: &ReadinessReporter<'_>) -> String {
    let (args, cluster) = (announcement.args, announcement.cluster);
    let gateway = super::addresses(cluster, Role::Gateway).next();
    let endpoint = gateway.map_or_else(String::new, |addr| args.url(addr));
    let bundle = if args.no_plain_http && args.tls_cert.is_none() {
        let file = args.data_dir.join(crate::connection::CA_FILE);
        format!("export AWS_CA_BUNDLE={}\n  ", file.display())
    } else {
        String::new()
    };
    let mut text = format!(
        "\nHearth is ready at {endpoint}. Ctrl-C stops it.\n\n\
         Set this in another terminal:\n\n  \
         export AWS_ENDPOINT_URL={endpoint}\n  \
         {bundle}export AWS_ACCESS_KEY_ID={}\n  \
         export AWS_SECRET_ACCESS_KEY={}\n  \
         export AWS_DEFAULT_REGION={}\n  \
         export AWS_DISABLE_HOST_PREFIX_INJECTION=true\n\n\
         Then try:\n\n  \
         aws --endpoint-url {endpoint} lambda list-functions\n  \
         hearth exec -- sam deploy --guided   # any tool or test suite, with AWS's host names and HTTPS\n",
        announcement.credentials.access_key_id,
        announcement.credentials.secret_access_key,
        cluster.region,
    );
    if args.no_runtime_install && runtimes::installed(&args.runtimes_dir).is_empty() {
        text += "\nNo runtime is installed yet. Python functions need this one:\n\n  \
                 hearth runtime install python3.11";
        if args.runtimes_dir.as_os_str() != DEFAULT_RUNTIMES_DIR {
            text += &format!(" --runtimes-dir {}", args.runtimes_dir.display());
        }
        text += "\n";
    }
    let own = ["S3", "DynamoDB"].into_iter();
    let own: Vec<&str> = own
        .filter(|name| args.storage_services.contains(name))
        .collect();
    if !own.is_empty() {
        text += &format!(
            "\nThe data of {} is on this machine alone. docs/services/storage.md has servers for production.\n",
            own.join(" and ")
        );
    }
    if args.inspect {
        text += "\nINSPECTION: no timers, triggers, workflows, stacks or deliveries run. To start them, \
                 stop the cluster, and run the same command with --resume.\n";
    }
    if args.auth == AuthMode::Any {
        text += "\nWARNING: --auth any accepts every request, whatever its signature. \
                 Use it for development only.\n";
    }
    if announcement.is_watched {
        text += &format!("\nFull log: {}\n", announcement.log_files().display());
    }
    text
}

/// Returns a note if this machine cannot resolve the host names that APIs and functions get.
pub(super) async fn localhost_note(args: &UpArgs) -> &'static str {
    // A resolver that does not know these names asks a name server, which may be unreachable.
    let lookup = tokio::net::lookup_host("hearth.localhost:0");
    let lookup = tokio::time::timeout(std::time::Duration::from_millis(300), lookup);
    if args.domain.is_some() || matches!(lookup.await, Ok(Ok(_))) {
        return "";
    }
    "\nAPIs and functions get host names under localhost, which browsers, curl and `hearth exec` resolve.\n\
     For other programs on this machine: apt install libnss-myhostname\n"
}

/// Returns the paragraph about the console. A script's output gets no link, because it is a log.
// Harmless: without a link, the text names `hearth console`, which shows the cause.
pub(super) async fn console(announcement: &ReadinessReporter<'_>) -> String {
    let gateway = super::addresses(announcement.cluster, Role::Gateway).next();
    let Some((gateway, url)) = gateway.zip(announcement.consoles().into_iter().next()) else {
        return String::new();
    };
    let is_script = announcement.args.ready_file.is_some() && !std::io::stdout().is_terminal();
    if !is_script
        && let Ok(link) = root_link(
            gateway,
            &announcement.args.data_dir,
            announcement.credentials,
        )
        .await
    {
        format!(
            "\nOpen the console. This link signs in once, and `hearth console` prints a new one:\n\n  {link}\n"
        )
    } else {
        format!("\nThe console is at {url}. `hearth console` prints a link that signs in.\n")
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::super::plan::PlannedNode;
    use super::*;

    fn cluster(nodes: &[(Role, u64)]) -> ClusterPlan {
        let addr = SocketAddr::from(([127, 0, 0, 1], 1));
        let node = |&(role, id)| PlannedNode {
            role,
            id,
            addr,
            admin_addr: addr,
            console_port: None,
        };
        ClusterPlan {
            cluster_id: "c".to_owned(),
            region: "us-east-1".to_owned(),
            account_id: "000000000000".to_owned(),
            nodes: nodes.iter().map(node).collect(),
        }
    }

    #[test]
    fn each_node_is_shown_once_when_it_is_ready() {
        let cluster = cluster(&[
            (Role::Controller, 1),
            (Role::Worker, 101),
            (Role::Worker, 102),
            (Role::Gateway, 201),
        ]);
        assert_eq!(nodes(&cluster), "1 controller, 2 workers, 1 gateway");
        let mut progress = StartupProgress::default();
        let mut lines = |ready: [bool; 4]| progress.lines(&cluster, &ready);
        assert_eq!(lines([false; 4]), "");
        let first = lines([true, false, true, false]);
        let expected = "  controller 1 is ready\n  worker 102 is ready\n";
        assert_eq!(first, expected);
        assert_eq!(
            lines([false, false, true, true]),
            "  gateway 201 is ready\n"
        );
        assert_eq!(lines([true; 4]), "  worker 101 is ready\n");
    }
}
