//! Tests that every controller serves the rules of log groups to workers.

use std::collections::BTreeMap;

use hearth_core::control::ControlRequest;
use hearth_core::ids::UnixMs;
use hearth_core::logs::{LogGroup, LogGroupChange};
use hearth_core::store::{
    DocumentContent, DocumentType as _, DocumentWrite, JsonBody, Key, Transaction,
};
use hearth_proto::internal::v1 as pb;
use pb::catalog_client::CatalogClient;

use crate::harness::{Cluster, account, until};

fn change(name: &str, change: &LogGroupChange) -> ControlRequest {
    let group =
        LogGroup::apply_change(None, &name.parse().unwrap(), change, true, UnixMs(9)).unwrap();
    let content = DocumentContent {
        schema: 1,
        tags: BTreeMap::new(),
        body: JsonBody::from_value(&group).unwrap(),
        secret: None,
        blobs: Vec::new(),
    };
    ControlRequest::Transact {
        transaction: Transaction {
            account: account(),
            checks: Vec::new(),
            writes: vec![DocumentWrite {
                key: Key::new(LogGroup::KIND, name),
                content: Some(content),
            }],
        },
    }
}

fn key(name: &str) -> pb::LogGroupKey {
    pb::LogGroupKey {
        account: account().as_str().to_owned(),
        name: name.to_owned(),
    }
}

async fn rules(
    cluster: &Cluster,
    id: u64,
    groups: Vec<pb::LogGroupKey>,
) -> Result<Vec<pb::LogGroupRule>, tonic::Status> {
    let mut client = CatalogClient::new(cluster.channel(id));
    let reply = client.log_groups(pb::LogGroupsRequest { groups }).await?;
    Ok(reply.into_inner().groups)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_controller_tells_workers_what_is_agreed_on() {
    let cluster = Cluster::start(3).await;
    let retention = Some(7_u32.try_into().unwrap());
    let changes = [
        ("kept", LogGroupChange::SetRetention { retention }),
        ("gone", LogGroupChange::Delete),
    ];
    for (id, (name, expected)) in (1..).zip(&changes) {
        cluster.execute(id, &change(name, expected)).await.unwrap();
    }

    let request = ["kept", "gone", "unknown"].map(key).to_vec();
    for id in 1..=3 {
        // Poll, because this controller may not have applied the change yet.
        let received = until("both rules", async || {
            let received = rules(&cluster, id, request.clone()).await.unwrap();
            (received.len() == 2).then_some(received)
        })
        .await;
        let names = received.iter().map(|rule| rule.key.clone().unwrap().name);
        assert_eq!(names.collect::<Vec<_>>(), ["kept", "gone"]);
        let days: Vec<_> = received.iter().map(|rule| rule.retention_days).collect();
        assert_eq!(days, [7, 0]);
        let deleted: Vec<_> = received.iter().map(|rule| rule.deleted_ms > 0).collect();
        assert_eq!(deleted, [false, true]);
    }
    for rejected in [vec![key("kept"); 1_001], vec![key("a b")]] {
        let status = rules(&cluster, 1, rejected).await.unwrap_err();
        assert_eq!(status.code(), tonic::Code::InvalidArgument);
    }
}
