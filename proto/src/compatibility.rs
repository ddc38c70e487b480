//! A test that nodes decode messages with fields that only a later release knows.

use hearth_core::control::ControlReply;
use prost::Message as _;

use crate::internal::v1 as pb;

/// Field 30 stands for any field of a later release.
#[test]
fn members_of_later_releases_are_ignored() {
    let later = b"\xf2\x01\x02\x08\x07";
    assert_eq!(pb::GatewayFrame::decode(&later[..]).unwrap().frame, None);
    assert_eq!(pb::WorkerFrame::decode(&later[..]).unwrap().frame, None);
    assert_eq!(pb::WorkerOrder::decode(&later[..]).unwrap().order, None);
    assert_eq!(pb::WorkerReport::decode(&later[..]).unwrap().report, None);
    let mut rejected = pb::InvokeRejection::default().encode_to_vec();
    rejected.extend_from_slice(b"\x10\x63");
    let rejected = pb::InvokeRejection::decode(&rejected[..]).unwrap();
    assert_eq!(rejected.reason(), pb::invoke_rejection::Reason::Unspecified);
    let update = pb::CatalogUpdate::decode(&later[..]).unwrap();
    assert_eq!(update, pb::CatalogUpdate::default());
    let cluster = br#"{"Cluster":{"cluster_id":"c","leader":null,"term":0,"applied":0,"nodes":[],"mood":"good"}}"#;
    assert!(serde_json::from_slice::<ControlReply>(cluster).is_ok());
}
