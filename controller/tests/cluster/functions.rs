//! Tests of metadata operations through different controllers.

use hearth_core::ErrorCode;
use hearth_core::control::{ControlReply, ControlRequest};
use hearth_core::function::State;

use crate::harness::{Cluster, account, code, create, delete, get, reserve, update_code};

/// A write that one controller has acknowledged is immediately visible through every other
/// controller.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn functions_are_managed_through_any_controller() {
    let cluster = Cluster::start(3).await;
    let created = cluster.function(1, &create("f")).await;
    assert_eq!(created.state, State::Pending);
    assert_eq!(cluster.function(2, &get("f")).await, created);

    let conflict = cluster.execute(3, &create("f")).await.unwrap_err();
    assert_eq!(conflict.code, ErrorCode::ResourceConflict);
    let pending = cluster.execute(2, &update_code("f", 2)).await.unwrap_err();
    assert_eq!(pending.code, ErrorCode::ResourceConflict);

    for name in ["b", "a", "c"] {
        cluster.function(3, &create(name)).await;
    }
    let list = ControlRequest::ListFunctions {
        account: account(),
        after: Some("a".parse().unwrap()),
        limit: 2,
    };
    let Ok(ControlReply::Functions { functions, more }) = cluster.execute(1, &list).await else {
        panic!("not a page");
    };
    let names: Vec<_> = functions.iter().map(|f| f.name.as_str()).collect();
    assert_eq!((names, more), (vec!["b", "c"], true));

    let reserved = cluster.function(2, &reserve("f", Some(900))).await;
    assert_eq!(reserved.reserved_concurrency, Some(900));
    let too_much = cluster
        .execute(1, &reserve("a", Some(1)))
        .await
        .unwrap_err();
    assert_eq!(too_much.code, ErrorCode::InvalidParameterValue);
    let account = ControlRequest::GetAccount { account: account() };
    let Ok(ControlReply::Account(summary)) = cluster.execute(3, &account).await else {
        panic!("not an account");
    };
    assert_eq!((summary.unreserved, summary.functions), (100, 4));

    assert_eq!(
        cluster.execute(2, &delete("f")).await,
        Ok(ControlReply::Done)
    );
    let missing = cluster.execute(3, &get("f")).await.unwrap_err();
    assert_eq!(missing.code, ErrorCode::NotFound);
    assert_eq!(
        missing.message,
        "Function not found: arn:aws:lambda:us-east-1:123456789012:function:f"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn code_that_was_not_put_is_rejected() {
    let mut cluster = Cluster::start(3).await;
    let rejected = cluster.execute(1, &update_code("f", 9)).await.unwrap_err();
    assert_eq!(rejected.code, ErrorCode::InvalidParameterValue);
    assert!(
        rejected.message.contains(&code(9).digest.to_string()),
        "{rejected:?}"
    );
    // With one controller offline, the other two both lack the code. That proves that no majority
    // has it, so the request is still rejected.
    let leader = cluster.leader().await;
    let (killed, request) = if leader == 3 { (2, 1) } else { (3, leader) };
    cluster.kill(killed);
    let rejected = cluster
        .execute(request, &update_code("f", 9))
        .await
        .unwrap_err();
    assert_eq!(rejected.code, ErrorCode::InvalidParameterValue);
    cluster.function(request, &create("f")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn too_large_a_document_is_rejected_whole() {
    let cluster = Cluster::start(1).await;
    let mut request = create("f");
    if let ControlRequest::CreateFunction { config, .. } = &mut request {
        config.description = "d".repeat(hearth_core::limits::COMMAND_MAX_BYTES);
    }
    let error = cluster.execute(1, &request).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::RequestTooLarge);
    assert!(cluster.execute(1, &get("f")).await.is_err());
}
