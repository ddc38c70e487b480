//! Operations whose gateway is paused, or sends a heartbeat at their end.

use std::pin::pin;
use std::time::Duration;

use futures::executor::block_on;
use futures::future::{Either, select};
use hearth_kit::Context;
use serde_json::json;

use super::{API, call, parameter, platform, settle, template};
use crate::documents::Stack;
use crate::lease::{Heartbeat, OperationLease, TAKEOVER_MS};

/// Yields to the other tasks `count` times.
async fn turns(cx: &Context, count: usize) {
    for _ in 0..count {
        cx.platform.wait(Duration::ZERO).await;
    }
}

async fn create_stack(cx: &Context) {
    let input = json!({ "StackName": "s", "TemplateBody": template("one", "1", API) });
    call(cx, "CreateStack", input).await;
}

#[test]
fn a_gateway_that_resumes_after_a_takeover_changes_nothing() {
    let update = |name: &str| json!({ "StackName": "s", "TemplateBody": template(name, name, "") });
    let deletion = json!({ "StackName": "s" });
    for (operation, input, next) in [
        ("UpdateStack", update("uno"), "UpdateStack"),
        ("DeleteStack", deletion, "CreateStack"),
    ] {
        for cut in 0..40 {
            block_on(async {
                let (memory, cx) = platform();
                memory.yield_before_transactions();
                let state = async || {
                    let events =
                        call(&cx, "DescribeStackEvents", json!({ "StackName": "s" })).await;
                    let values = ["one", "uno", "two"].map(|name| parameter(&cx, name));
                    (futures::future::join_all(values).await, events)
                };
                call(&cx, "CreateStack", update("one")).await;
                settle(&cx, "s").await;

                call(&cx, operation, input.clone()).await;
                let mut paused = crate::work::work(cx.clone());
                select(&mut paused, pin!(turns(&cx, cut))).await;
                settle(&cx, "s").await;
                call(&cx, next, update("one")).await;
                settle(&cx, "s").await;

                let before = state().await;
                select(paused, pin!(turns(&cx, 40))).await;
                assert_eq!(state().await, before, "{operation}, cut {cut}");
            });
        }
    }
}

#[test]
fn the_only_gateway_resumes_after_its_lease_has_expired_at_any_step() {
    for cut in 0..40 {
        block_on(async {
            let (memory, cx) = platform();
            memory.yield_before_transactions();
            create_stack(&cx).await;
            let mut gateway = crate::work::work(cx.clone());
            select(&mut gateway, pin!(turns(&cx, cut))).await;
            memory.advance(TAKEOVER_MS);
            select(gateway, pin!(turns(&cx, 200))).await;

            let stack = cx.get::<Stack>("s").await.unwrap().unwrap().value;
            assert_eq!(stack.status, "CREATE_COMPLETE", "cut {cut}");
            let apis = cx.call("apigatewayv2", "GetApis", json!({})).await.unwrap();
            assert_eq!(apis["Items"].as_array().unwrap().len(), 1, "cut {cut}");
        });
    }
}

#[test]
fn a_heartbeat_after_the_last_transaction_waits_for_the_completion() {
    block_on(async {
        let (_, cx) = platform();
        create_stack(&cx).await;
        let stack = cx.get::<Stack>("s").await.unwrap().unwrap().value;
        let seen = Heartbeat::from(&stack.operation.unwrap());
        let lease = OperationLease::acquire(&cx, "s", "gateway", &seen).await;
        let lease = lease.unwrap().unwrap();
        let completion = lease.begin_completion().await;
        let update = cx.update::<Stack, _>("s", |found| Ok(found.value.operation.take()));
        update.await.unwrap();

        let mut heartbeats = pin!(lease.keep_alive());
        let mut has_returned = async || {
            let limit = pin!(turns(&cx, 40));
            matches!(select(&mut heartbeats, limit).await, Either::Left(_))
        };
        assert!(!has_returned().await);
        drop(completion);
        assert!(has_returned().await);
    });
}
