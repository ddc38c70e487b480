//! Tests of the calls that carry a gateway's batches (ADR 82).

use hearth_core::control::{ControlReply, ControlRequest};
use hearth_core::store::{DocumentQuery, Key};
use hearth_proto::convert::{decode_response, encode_request};
use hearth_proto::internal::v1 as pb;
use pb::message_log_client::MessageLogClient;
use pb::message_operation::Operation;
use pb::message_operation_result::Result as OperationResult;

use crate::catalog::write;
use crate::harness::{Cluster, account, create, name, until};
use crate::messages::{message, queue_request};

const KIND: &str = "test/thing";

fn read(name: &str) -> ControlRequest {
    ControlRequest::QueryDocuments {
        account: account(),
        query: DocumentQuery::Get(vec![Key::new(KIND, name)]),
    }
}

/// Returns the reply to each request, or `None` if it needs a call of its own.
async fn execute(cluster: &Cluster, at: u64, all: &[ControlRequest]) -> Vec<Option<ControlReply>> {
    let calls = all.iter().enumerate().map(|(n, request)| pb::ControlCall {
        token: format!("token {n}"),
        ..encode_request(request)
    });
    let calls = calls.collect();
    let mut client = cluster.control(at);
    let reply = client
        .execute_batch(pb::ControlBatchRequest { calls })
        .await;
    let responses = reply.unwrap().into_inner().responses;
    let decode =
        |one: &pb::ControlResponse| one.result.as_ref().map(|_| decode_response(one).unwrap());
    responses.iter().map(decode).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_of_documents_has_only_quick_operations_and_a_limited_response() {
    let cluster = Cluster::start(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let large = "x".repeat(50_000);
    let writes = [
        write(KIND, "a", Some(&large)),
        create("f"),
        write(KIND, "b", Some("b")),
    ];
    let replies = execute(&cluster, leader, &writes).await;
    let [
        Some(ControlReply::Transacted(Ok(a))),
        None,
        Some(ControlReply::Transacted(Ok(b))),
    ] = replies[..]
    else {
        panic!("{replies:?}");
    };
    assert_ne!(a, b, "each transaction has its own revision");
    assert_eq!(
        execute(&cluster, follower, &writes).await,
        replies,
        "tokens apply"
    );

    let mut reads = vec![read("b"), read("missing")];
    reads.extend(vec![read("a"); 100]);
    let replies = execute(&cluster, follower, &reads).await;
    let revisions = replies.iter().map_while(|reply| match reply {
        Some(ControlReply::Documents(page)) => {
            Some(page.documents.first().map(|(_, one)| one.revision))
        }
        _ => None,
    });
    let revisions = Vec::from_iter(revisions);
    assert_eq!(revisions[..3], [Some(b), None, Some(a)]);
    assert_eq!(revisions.len(), 2 + 21, "the 21st passes 1 MiB");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_controller_appends_a_batch_and_only_the_leader_leases() {
    let cluster = Cluster::start(3).await;
    let run = async |at: u64, id: &str| {
        let messages = vec![message(id, "q", "payload")];
        let append = Operation::Append(pb::AppendMessages { messages });
        let lease = pb::LeaseMessagesRequest {
            count: 10,
            ..queue_request("q")
        };
        let operations = [Operation::Lease(lease), append];
        let operations = operations.map(|one| pb::MessageOperation {
            operation: Some(one),
        });
        let batch = pb::MessageBatchRequest {
            group: 0,
            holder: 201,
            operations: operations.into(),
        };
        let mut client = MessageLogClient::new(cluster.channel(at));
        let reply = client.execute_batch(batch).await.ok()?.into_inner();
        // The controllers first have to learn each other's level.
        reply.results[1].result.is_some().then_some(reply)
    };

    let reply = until("a follower appends", async || {
        let leader = cluster.nodes[&1].controller().message_leaders()[0]?;
        let reply = run(leader % 3 + 1, "first").await?;
        (reply.leader.as_ref()?.addr == name(leader)).then_some(reply)
    })
    .await;
    assert_eq!(reply.results[0].result, None);

    let reply = until("the leader leases", async || {
        let leader = cluster.nodes[&1].controller().message_leaders()[0]?;
        run(leader, "second")
            .await
            .filter(|reply| reply.results[0].result.is_some())
    })
    .await;
    assert!(reply.leader.unwrap().is_responder);
    let Some(OperationResult::Leased(leased)) = &reply.results[0].result else {
        panic!("{:?}", reply.results);
    };
    assert_eq!(
        leased.messages.len(),
        2,
        "with the message of its own batch"
    );
}
