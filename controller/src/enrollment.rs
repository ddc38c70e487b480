//! The rules by which a machine joins the cluster (`hearth join`): the ids of its nodes, its roles,
//! and the files that it receives. The CLI shares them. `api::trust` serves the request.

use hearth_node::tls::NodeRole;

use crate::promotion::VOTERS_MAX;
pub use crate::state::tokens::MACHINE_ROLE;

/// The roles that a machine can run, in the order in which an upgrade restarts them.
pub const ROLES: [NodeRole; 4] = [
    NodeRole::Controller,
    NodeRole::Storage,
    NodeRole::Worker,
    NodeRole::Gateway,
];
/// The largest accepted difference between the clocks of two machines, in milliseconds.
pub const CLOCK_SKEW_MAX_MS: u64 = 30_000;

/// The file with the settings that are the same on all machines.
pub const SETTINGS_FILE: &str = "cluster.toml";
/// The file with the root credentials and the master key, as environment variables.
pub const SECRETS_FILE: &str = "secrets";
const CA_FILES: [&str; 2] = ["ca/ca.pem", "ca/ca.key"];
/// The file with the URL of the operator's PostgreSQL.
pub const POSTGRES_URL_FILE: &str = "postgres/url";
/// That file, and the copies of the files that the URL's parameters name.
pub const POSTGRES_FILES: [&str; 4] = [
    POSTGRES_URL_FILE,
    "postgres/sslrootcert",
    "postgres/sslcert",
    "postgres/sslkey",
];

/// Returns the id of a node. Machine 3 has controller 31, worker 32, gateway 33 and storage 34.
pub fn node_id(machine: u64, role: NodeRole) -> u64 {
    let digit = match role {
        NodeRole::Operator => 0,
        NodeRole::Controller => 1,
        NodeRole::Worker => 2,
        NodeRole::Gateway => 3,
        NodeRole::Storage => 4,
    };
    machine.saturating_mul(10).saturating_add(digit)
}

/// Returns the number of the machine that runs a node.
pub fn machine_number(node_id: u64) -> u64 {
    node_id / 10
}

/// Returns the file with the operator's options for all nodes of a role.
pub fn options_file(role: NodeRole) -> String {
    format!("options/{role}.toml")
}

/// Returns the files that a machine with these roles needs, relative to its configuration
/// directory. A machine with only a worker gets no secret of the cluster, because it runs tenants'
/// code. A controller gets all files, because further machines join through it.
pub fn files_for(roles: &[NodeRole]) -> Vec<String> {
    let is_controller = roles.contains(&NodeRole::Controller);
    let mut files = vec![SETTINGS_FILE.to_owned()];
    let with_options = if is_controller { &ROLES } else { roles };
    files.extend(with_options.iter().copied().map(options_file));
    if roles.iter().any(|role| *role != NodeRole::Worker) {
        files.push(SECRETS_FILE.to_owned());
    }
    if is_controller {
        files.extend(CA_FILES.map(str::to_owned));
    }
    if is_controller || roles.contains(&NodeRole::Storage) {
        files.extend(POSTGRES_FILES.map(str::to_owned));
    }
    files
}

/// Whether a cluster may lack this file of [`files_for`].
pub(crate) fn is_optional(file: &str) -> bool {
    file.starts_with("options/") || POSTGRES_FILES.contains(&file)
}

/// Whether the text of [`SETTINGS_FILE`] is that of a cluster whose storage is in PostgreSQL.
pub(crate) fn has_database(settings: &str) -> bool {
    let mut keys = settings.lines().filter_map(|line| line.split_once('='));
    keys.any(|(key, _)| key.trim() == "database")
}

/// Returns the roles of a machine in the order of [`ROLES`]. In a cluster with a database,
/// each gateway has a storage node beside it, and so has each controller for its backups.
pub fn with_storage(roles: &[NodeRole], has_database: bool) -> Vec<NodeRole> {
    let needs_storage = has_database && roles.iter().any(|role| *role != NodeRole::Worker);
    let is_run =
        |role: &NodeRole| roles.contains(role) || (needs_storage && *role == NodeRole::Storage);
    ROLES.into_iter().filter(is_run).collect()
}

/// Returns the part of [`SECRETS_FILE`] for a machine with these roles. Only a controller gets the
/// master key and the settings of its key service.
pub(crate) fn secrets_for(roles: &[NodeRole], secrets: &str) -> String {
    let is_controller = roles.contains(&NodeRole::Controller);
    let is_of_master_key =
        |line: &str| line.starts_with("HEARTH_MASTER_KEY=") || line.starts_with("HEARTH_KMS_");
    let lines = secrets.split_inclusive('\n');
    lines
        .filter(|line| is_controller || !is_of_master_key(line))
        .collect()
}

/// Returns the major, minor and patch number of a version such as `0.10.2`. A suffix is ignored.
fn version_numbers(release: &str) -> [u64; 3] {
    let mut parts = release.split(['.', '-', '+']);
    // Harmless: a part that is no number counts as 0, so the release can only seem older.
    std::array::from_fn(|_| parts.next().and_then(|part| part.parse().ok()).unwrap_or(0))
}

/// Whether `release` precedes `other`.
pub fn is_older(release: &str, other: &str) -> bool {
    version_numbers(release) < version_numbers(other)
}

/// Whether an upgrade leaves out a minor version, which the compatibility policy does not allow.
pub fn skips_a_version(from: &str, to: &str) -> bool {
    let ([major, minor, _], [to_major, to_minor, _]) = (version_numbers(from), version_numbers(to));
    [to_major, to_minor] > [major, minor.saturating_add(1)]
        && [to_major, to_minor] != [major.saturating_add(1), 0]
}

/// Returns the roles that a new machine token allows.
///
/// # Errors
/// The reason why a `requested` role is not one of a machine.
pub(crate) fn token_roles(requested: &[String]) -> Result<Vec<String>, String> {
    let mut roles = parse_roles(requested)?;
    if roles.is_empty() {
        roles = vec![NodeRole::Controller, NodeRole::Worker, NodeRole::Gateway];
    }
    let unique = ROLES.into_iter().filter(|role| roles.contains(role));
    Ok(unique.map(|role| role.to_string()).collect())
}

fn parse_roles(names: &[String]) -> Result<Vec<NodeRole>, String> {
    let parse = |name: &String| ROLES.into_iter().find(|role| role.as_str() == name);
    let roles: Option<Vec<NodeRole>> = names.iter().map(parse).collect();
    roles.ok_or_else(|| "a requested role is unknown".to_owned())
}

/// Returns the roles of a joining machine whose token has the `allowed` roles, for a cluster with
/// `controllers` other controllers.
///
/// # Errors
/// The reason why the machine cannot have the `requested` roles.
pub(crate) fn choose_roles(
    allowed: &[String],
    requested: &[String],
    controllers: usize,
) -> Result<Vec<NodeRole>, String> {
    let has_room = controllers < VOTERS_MAX;
    let (allowed, mut roles) = (parse_roles(allowed)?, parse_roles(requested)?);
    if let Some(role) = roles.iter().find(|role| !allowed.contains(role)) {
        return Err(format!(
            "the token does not allow the role {role}: create one with `hearth token create --machine-roles`"
        ));
    }
    if roles.is_empty() {
        roles = allowed;
        roles.retain(|role| has_room || *role != NodeRole::Controller);
    }
    if roles.is_empty() {
        return Err("the cluster needs none of the token's roles: create another token".to_owned());
    }
    if roles.contains(&NodeRole::Controller) && !has_room {
        return Err(format!(
            "the cluster has {VOTERS_MAX} controllers already: join without --role controller"
        ));
    }
    Ok(ROLES.into_iter().filter(|r| roles.contains(r)).collect())
}

/// Checks the release and the clock of a joining machine against those of this controller.
///
/// # Errors
/// The problem and its solution, for the operator of the joining machine.
pub(crate) fn check_machine(release: &str, own_release: &str, skew_ms: u64) -> Result<(), String> {
    if is_older(release, own_release) {
        return Err(format!(
            "this machine has an older release than the cluster: install Hearth {own_release} on it"
        ));
    }
    if is_older(own_release, release) {
        return Err(format!(
            "this machine has a newer release than the cluster: upgrade the cluster first, or install Hearth {own_release}"
        ));
    }
    if skew_ms > CLOCK_SKEW_MAX_MS {
        return Err(format!(
            "this machine's clock differs from the cluster's by {} s: synchronise both, for example with `timedatectl set-ntp true`",
            skew_ms / 1_000
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use NodeRole::{Controller, Gateway, Storage, Worker};

    use super::*;

    #[test]
    fn only_controllers_get_the_ca_and_a_worker_gets_no_secret() {
        assert_eq!(
            files_for(&[Worker]),
            ["cluster.toml", "options/worker.toml"]
        );
        for role in [Gateway, Storage] {
            let files = files_for(&[Worker, role]);
            assert!(files.contains(&SECRETS_FILE.to_owned()));
            assert!(!files.iter().any(|file| file.starts_with("ca/")));
        }
        let all = files_for(&[Controller]);
        assert!(files_for(&ROLES).iter().all(|file| all.contains(file)));
    }

    #[test]
    fn with_a_database_only_a_worker_runs_without_storage() {
        assert!(has_database("id = 'a'\ndatabase = 'external'\n"));
        assert!(!has_database("id = 'database'\n"));
        assert_eq!(with_storage(&[Gateway], true), [Storage, Gateway]);
        assert_eq!(with_storage(&[Controller], true), [Controller, Storage]);
        assert_eq!(with_storage(&[Worker], true), [Worker]);
        assert_eq!(with_storage(&[Gateway, Worker], false), [Worker, Gateway]);
    }

    #[test]
    fn only_controllers_get_the_master_key() {
        let secrets = "A=1\nHEARTH_MASTER_KEY=k\nHEARTH_KMS_URL=u\nB=2\n";
        assert_eq!(secrets_for(&[Gateway, Storage], secrets), "A=1\nB=2\n");
        assert_eq!(secrets_for(&[Controller, Gateway], secrets), secrets);
    }

    #[test]
    fn an_upgrade_takes_one_minor_version_at_a_time() {
        for to in ["0.9.4", "0.10.7", "1.0.1"] {
            assert!(!skips_a_version("0.9.3", to), "{to}");
        }
        for to in ["0.11.0", "1.1.0", "2.0.0"] {
            assert!(skips_a_version("0.9.3", to), "{to}");
        }
    }

    #[test]
    fn a_sixth_machine_gets_no_controller() {
        let default = token_roles(&[]).unwrap();
        let choose = |requested: &[String], others| choose_roles(&default, requested, others);
        assert_eq!(choose(&[], 4), Ok(vec![Controller, Worker, Gateway]));
        assert_eq!(choose(&[], 5), Ok(vec![Worker, Gateway]));
        assert!(choose(&["controller".to_owned()], 5).is_err());
        assert!(choose(&["operator".to_owned()], 1).is_err());
        let twice = ["worker", "controller", "worker"].map(str::to_owned);
        assert_eq!(choose(&twice, 1), Ok(vec![Controller, Worker]));
    }

    #[test]
    fn a_machine_gets_no_role_beyond_its_token() {
        let allowed = token_roles(&["worker".to_owned()]).unwrap();
        assert_eq!(choose_roles(&allowed, &[], 1), Ok(vec![Worker]));
        for role in [Controller, Gateway, Storage] {
            let requested = ["worker".to_owned(), role.to_string()];
            let error = choose_roles(&allowed, &requested, 1).unwrap_err();
            assert!(error.contains("does not allow"), "{error}");
        }
        assert!(choose_roles(&[], &[], 1).is_err());
        assert!(token_roles(&["operator".to_owned()]).is_err());
    }

    #[test]
    fn a_machine_needs_the_release_and_the_time_of_the_cluster() {
        assert_eq!(check_machine("0.1.0", "0.1.0", 30_000), Ok(()));
        for (release, skew_ms, problem) in [
            ("0.9.3", 0, "older"),
            ("nonsense", 0, "older"),
            ("0.10.1", 0, "newer"),
            ("0.10.0", 31_000, "by 31 s"),
        ] {
            let error = check_machine(release, "0.10.0", skew_ms).unwrap_err();
            assert!(error.contains(problem), "{error}");
        }
    }
}
