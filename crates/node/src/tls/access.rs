//! Authorization of gRPC calls between nodes. One table lists which roles may call each method, and
//! a call that is not in the table is denied.
//!
//! This module also checks that a caller is the node that its message names as the sender. The
//! services call that check, because they know which messages name a node.
//!
//! The identity in the caller's certificate is checked in `verify.rs`.

use super::name::NodeRole;
use crate::net::Caller;

/// A row of the table: service, method, and the callers that may call it. The method `*` stands for
/// all methods without a row of their own.
type AccessRule = (&'static str, &'static str, &'static [CallerKind]);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CallerKind {
    /// A node of the cluster, or an operator.
    Role(NodeRole),
    /// A node that has no certificate yet, on a connection for joining.
    Joining,
}

const CONTROLLER: CallerKind = CallerKind::Role(NodeRole::Controller);
const WORKER: CallerKind = CallerKind::Role(NodeRole::Worker);
const GATEWAY: CallerKind = CallerKind::Role(NodeRole::Gateway);
const STORAGE: CallerKind = CallerKind::Role(NodeRole::Storage);
const OPERATOR: CallerKind = CallerKind::Role(NodeRole::Operator);
const CERTIFICATE_HOLDERS: &[CallerKind] = &[CONTROLLER, WORKER, GATEWAY, STORAGE, OPERATOR];

/// The callers that may call each gRPC method. Controllers are listed in some rows only because
/// they forward other callers' requests to the leader.
const TABLE: &[AccessRule] = &[
    ("RaftPeer", "*", &[CONTROLLER]),
    // Workers read code from any controller that has it.
    ("BlobPeer", "GetBlob", &[CONTROLLER, WORKER]),
    ("BlobPeer", "*", &[CONTROLLER]),
    ("Control", "Execute", &[CONTROLLER, GATEWAY, OPERATOR]),
    ("Control", "ExecuteBatch", &[GATEWAY]),
    ("Control", "NeedCapacity", &[CONTROLLER, GATEWAY]),
    // Only workers get functions' environments and the credentials of their roles, because they run
    // the functions. The controller restricts each worker to the functions that may run on it.
    ("Catalog", "Follow", &[WORKER]),
    ("Catalog", "LogGroups", &[WORKER]),
    ("Catalog", "RuntimeArchives", &[WORKER]),
    ("Catalog", "Interfaces", &[WORKER]),
    ("Catalog", "EventSources", &[CONTROLLER, GATEWAY]),
    ("Catalog", "Watch", &[GATEWAY]),
    ("WorkerRegistry", "Session", &[WORKER]),
    ("MessageLog", "Lease", &[CONTROLLER, GATEWAY]),
    ("MessageLog", "InterruptLeases", &[CONTROLLER]),
    ("MessageLog", "Find", &[GATEWAY, OPERATOR]),
    ("MessageLog", "List", &[GATEWAY, OPERATOR]),
    ("MessageLog", "Redrive", &[GATEWAY, OPERATOR]),
    ("MessageLog", "*", &[GATEWAY]),
    ("ClusterAdmin", "*", &[CONTROLLER, OPERATOR]),
    ("Backups", "*", &[OPERATOR]),
    ("Keys", "GetClusterKey", &[GATEWAY, STORAGE]),
    ("Keys", "GetKeyRing", &[CONTROLLER]),
    ("Keys", "SyncKeys", &[OPERATOR]),
    ("Keys", "GetStoreId", &[STORAGE]),
    ("Keys", "RecordStoreId", &[STORAGE]),
    // Operators upload runtimes and layers.
    ("Blobs", "Put", &[GATEWAY, OPERATOR]),
    ("Blobs", "*", &[GATEWAY]),
    ("FunctionLogs", "*", &[GATEWAY]),
    ("MetricStore", "*", &[GATEWAY]),
    ("SegmentStore", "Upload", &[WORKER]),
    ("SegmentStore", "*", &[GATEWAY]),
    ("Trust", "Join", &[CallerKind::Joining]),
    ("Trust", "Enroll", &[CallerKind::Joining]),
    ("Trust", "Renew", CERTIFICATE_HOLDERS),
    ("Trust", "Bundle", CERTIFICATE_HOLDERS),
    ("Trust", "CreateToken", &[OPERATOR]),
];

/// The path prefix of all internal gRPC services: their protobuf package.
const PACKAGE: &str = "/hearth.internal.v1.";

/// The path prefix of calls to a group of the message log. It is followed by the group's number and
/// the usual gRPC path.
const MESSAGES: &str = "/messages/";

/// Checks that `caller` may call `path` (`/package.Service/Method`). Where TLS is off, every caller
/// may.
pub fn check(caller: &Caller, path: &str) -> Result<(), String> {
    let who = match caller {
        Caller::Unknown => return Ok(()),
        Caller::Joining => CallerKind::Joining,
        Caller::Node(name) => CallerKind::Role(name.role),
    };
    let of_group = path.strip_prefix(MESSAGES);
    let of_group = of_group.and_then(|rest| rest.get(rest.find('/')?..));
    let allowed = of_group
        .unwrap_or(path)
        .strip_prefix(PACKAGE)
        .and_then(|path| path.split_once('/'))
        .map_or(&[][..], |(service, method)| allowed(service, method));
    if allowed.contains(&who) {
        return Ok(());
    }
    Err(match caller {
        Caller::Node(name) => format!("{name} may not call {path}"),
        Caller::Joining | Caller::Unknown => {
            format!("a node without a certificate may not call {path}")
        }
    })
}

/// Checks that `caller` may open a link for invocations to a worker. Where TLS is off, every caller
/// may.
pub fn check_link(caller: &Caller) -> Result<(), String> {
    match caller {
        Caller::Unknown => Ok(()),
        Caller::Node(name) if name.role == NodeRole::Gateway => Ok(()),
        Caller::Node(name) => Err(format!("{name} may not send invocations")),
        Caller::Joining => Err("a node without a certificate may not send invocations".to_owned()),
    }
}

/// Checks that `caller` is the node of that role and id, which a message names as its sender. Where
/// TLS is off, every caller passes.
pub fn check_claim(caller: &Caller, role: NodeRole, id: u64) -> Result<(), String> {
    match caller {
        Caller::Unknown => Ok(()),
        Caller::Node(name) if name.role == role && name.id == id => Ok(()),
        Caller::Node(name) => Err(format!("{name} is not {role} {id}")),
        Caller::Joining => Err(format!("a node without a certificate is not {role} {id}")),
    }
}

fn allowed(service: &str, method: &str) -> &'static [CallerKind] {
    let find = |expected: &str| {
        TABLE
            .iter()
            .find(|(name, own, _)| *name == service && *own == expected)
            .map(|(.., who)| *who)
    };
    find(method).or_else(|| find("*")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::tls::name::NodeName;

    fn node(role: NodeRole) -> Caller {
        Caller::Node(Arc::new(NodeName::new("c", role, 1).unwrap()))
    }

    fn may(caller: &Caller, method: &str) -> bool {
        check(caller, &format!("{PACKAGE}{method}")).is_ok()
    }

    #[test]
    fn each_role_may_call_what_it_needs_and_no_more() {
        use NodeRole::{Controller, Gateway, Operator, Storage, Worker};
        let table: [(&str, &[NodeRole]); 22] = [
            ("RaftPeer/AppendEntries", &[Controller]),
            ("BlobPeer/PutBlob", &[Controller]),
            ("BlobPeer/GetBlob", &[Controller, Worker]),
            ("Control/Execute", &[Controller, Gateway, Operator]),
            ("Control/NeedCapacity", &[Controller, Gateway]),
            ("Catalog/Watch", &[Gateway]),
            ("Catalog/Follow", &[Worker]),
            ("Catalog/EventSources", &[Controller, Gateway]),
            ("WorkerRegistry/Session", &[Worker]),
            ("ClusterAdmin/AddController", &[Controller, Operator]),
            ("Blobs/Put", &[Gateway, Operator]),
            ("Blobs/Get", &[Gateway]),
            ("Catalog/RuntimeArchives", &[Worker]),
            ("Trust/CreateToken", &[Operator]),
            ("Keys/GetClusterKey", &[Gateway, Storage]),
            ("Keys/GetKeyRing", &[Controller]),
            ("Keys/SyncKeys", &[Operator]),
            ("Keys/RecordStoreId", &[Storage]),
            ("MessageLog/Append", &[Gateway]),
            ("MessageLog/InterruptLeases", &[Controller]),
            ("MessageLog/Lease", &[Controller, Gateway]),
            ("MessageLog/Redrive", &[Gateway, Operator]),
        ];
        for (method, roles) in table {
            for role in NodeRole::ALL {
                assert_eq!(
                    may(&node(role), method),
                    roles.contains(&role),
                    "{role} {method}"
                );
            }
            assert!(!may(&Caller::Joining, method), "{method}");
        }
        let vote = "/messages/2/hearth.internal.v1.RaftPeer/Vote";
        assert!(check(&node(Controller), vote).is_ok());
        assert!(check(&node(Gateway), vote).is_err());
        assert!(may(&Caller::Joining, "Trust/Join"));
        assert!(!may(&node(Worker), "Trust/Join"));
    }

    #[test]
    fn only_gateways_may_open_a_link() {
        for role in NodeRole::ALL {
            let is_allowed = check_link(&node(role)).is_ok();
            assert_eq!(is_allowed, role == NodeRole::Gateway, "{role}");
        }
        assert!(check_link(&Caller::Joining).is_err());
        assert!(check_link(&Caller::Unknown).is_ok());
    }

    #[test]
    fn a_node_speaks_as_itself_alone() {
        let worker = node(NodeRole::Worker);
        assert_eq!(check_claim(&worker, NodeRole::Worker, 1), Ok(()));
        assert_eq!(check_claim(&Caller::Unknown, NodeRole::Worker, 9), Ok(()));
        for (role, id) in [(NodeRole::Worker, 2), (NodeRole::Controller, 1)] {
            let rejected = check_claim(&worker, role, id).expect_err("another");
            assert_eq!(rejected, format!("hearth://c/worker/1 is not {role} {id}"));
            assert!(check_claim(&Caller::Joining, role, id).is_err());
        }
    }

    #[test]
    fn methods_outside_the_table_are_rejected_unless_tls_is_off() {
        for path in [
            "/hearth.internal.v1.New/Call",
            "/other.RaftPeer/Vote",
            "/",
            "",
        ] {
            for role in NodeRole::ALL {
                assert!(check(&node(role), path).is_err(), "{path}");
            }
            assert!(check(&Caller::Unknown, path).is_ok());
        }
        let rejected = check(&node(NodeRole::Worker), "/hearth.internal.v1.RaftPeer/Vote");
        assert_eq!(
            rejected.expect_err("a worker"),
            "hearth://c/worker/1 may not call /hearth.internal.v1.RaftPeer/Vote"
        );
    }

    /// A method that is added to a service must not be open to workers by default.
    #[test]
    fn workers_are_listed_only_for_single_methods() {
        for (service, method, callers) in TABLE {
            assert!(*method != "*" || !callers.contains(&WORKER), "{service}");
        }
    }

    /// A new gRPC service is denied to all callers until it has a row in the access table, so this
    /// test catches a missing row.
    #[test]
    fn every_service_between_nodes_has_a_row_and_every_row_a_service() {
        let dir =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto/proto/hearth/internal/v1");
        let mut methods = Vec::new();
        for entry in std::fs::read_dir(dir).unwrap() {
            let text = std::fs::read_to_string(entry.unwrap().path()).unwrap();
            let mut service = "";
            for line in text.lines().map(str::trim) {
                let word = line.split([' ', '(']).nth(1).unwrap_or_default();
                if line.starts_with("service ") {
                    service = line.split_whitespace().nth(1).unwrap();
                } else if line.starts_with("rpc ") {
                    methods.push((service.to_owned(), word.to_owned()));
                }
            }
        }
        assert!(methods.len() > 20, "{methods:?}");
        for (service, method) in &methods {
            assert!(
                !allowed(service, method).is_empty(),
                "{service}/{method} has no row"
            );
        }
        for (service, method, _) in TABLE {
            let mut known = methods.iter();
            assert!(
                known.any(|(s, m)| s == service && (*method == "*" || m == method)),
                "{service}/{method} is no method"
            );
        }
    }
}
