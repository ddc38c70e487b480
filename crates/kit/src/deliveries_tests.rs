//! Tests of deliveries, with a function of the account as the receiver.

use std::sync::{Arc, Mutex};

use super::*;
use crate::{InMemoryPlatform, Invocation, InvocationOutput, Service, run};

const RECEIVER: &str = "arn:aws:lambda:us-east-1:123456789012:function:f";

/// Sends the attempt's id and number to the receiver. It responds with the delay before the next
/// attempt in seconds, or `null`. The delay is negative if the delivery was not due yet.
fn send_to_receiver<'a>(cx: &'a Context, attempt: &'a DeliveryAttempt) -> DeliveryFuture<'a> {
    Box::pin(async move {
        let invocation = Invocation {
            service: "test.amazonaws.com",
            account: cx.account(),
            source_arn: "",
            function_arn: &attempt.to,
            tenant_id: None,
        };
        let seen = format!("{} {}", attempt.number, attempt.id);
        let invoked = cx.platform.invoke(invocation, seen.into()).await;
        let response =
            invoked.map(|invoked| serde_json::from_slice::<Option<i64>>(&invoked.payload));
        match response {
            Ok(Ok(None)) => DeliveryOutcome::Done,
            Ok(Ok(Some(seconds))) => {
                let after = Duration::from_secs(seconds.unsigned_abs());
                if seconds < 0 {
                    DeliveryOutcome::Again { after }
                } else {
                    DeliveryOutcome::Retry {
                        after,
                        reason: "Later.".to_owned(),
                    }
                }
            }
            other => failed(format!("{other:?}")),
        }
    })
}

fn delivery() -> Delivery {
    Delivery {
        service: crate::tests::MODEL.client,
        to: RECEIVER.to_owned(),
        details: JsonBody::from_value(&()).unwrap(),
        payload: Bytes::new(),
    }
}

/// Returns a platform, and the attempts that the receiver has seen. The receiver accepts a delivery
/// at the attempt `taken_at`. Each delay is 10 seconds. The second attempt is not due yet.
fn receiver(taken_at: usize) -> (Arc<InMemoryPlatform>, Arc<Mutex<Vec<String>>>) {
    let service = Service::new(&crate::tests::MODEL, |_, _, _| Vec::new())
        .with_delivery_handler(send_to_receiver);
    let memory = InMemoryPlatform::serving(1_000, vec![service], |_, _| http::Response::default());
    let seen = Arc::new(Mutex::new(Vec::new()));
    let sees = Arc::clone(&seen);
    memory.function(RECEIVER, move |payload| {
        let mut seen = sees.lock().unwrap();
        seen.push(String::from_utf8(payload.to_vec()).unwrap());
        let response = match seen.len() {
            count if count >= taken_at => "null",
            2 => "-10",
            _ => "10",
        };
        InvocationOutput {
            payload: response.into(),
            is_error: false,
        }
    });
    (memory, seen)
}

#[test]
fn a_delivery_is_tried_at_once_and_then_until_it_is_done() {
    let account = "123456789012".parse().unwrap();
    let (memory, seen) = receiver(3);
    let cx = memory.context(&account);
    run(cx.deliver(delivery(), send_to_receiver)).unwrap();
    let count = || seen.lock().unwrap().len();
    run(memory.run_deliveries(&account));
    assert_eq!(count(), 1, "the next attempt is not due");
    for attempts in [2, 3, 3] {
        memory.advance(10_000);
        run(memory.run_deliveries(&account));
        assert_eq!(count(), attempts);
    }
    let seen = seen.lock().unwrap();
    let (numbers, ids): (Vec<_>, Vec<_>) =
        seen.iter().map(|one| one.split_once(' ').unwrap()).unzip();
    assert_eq!(numbers, ["1", "2", "2"]);
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
}

#[test]
fn a_promised_delivery_is_made_once() {
    let account = "123456789012".parse().unwrap();
    let (memory, seen) = receiver(1);
    let cx = memory.context(&account);
    for payload in ["first", "another one"] {
        let delivery = Delivery {
            payload: payload.into(),
            ..delivery()
        };
        let promised = cx.enqueue_delivery_once("id".to_owned(), Duration::ZERO, delivery);
        run(promised).unwrap();
    }
    assert!(seen.lock().unwrap().is_empty());
    run(memory.run_deliveries(&account));
    memory.advance(600_000);
    run(memory.run_deliveries(&account));
    assert_eq!(seen.lock().unwrap().len(), 1);
}

/// An operator sees a delivery that its receiver rejected immediately, and can redrive it.
#[test]
fn a_rejected_delivery_is_kept_for_a_redrive() {
    let account = "123456789012".parse().unwrap();
    let (memory, seen) = receiver(1);
    let mut cx = memory.context(&account);
    cx.asked.trace_id = "Root=1;Lineage=0000000a:3".to_owned();
    let reject: DeliverFn = |_, _| Box::pin(async { failed("No.".to_owned()) });
    run(cx.deliver(delivery(), reject)).unwrap();
    run(memory.run_deliveries(&account));
    assert!(seen.lock().unwrap().is_empty(), "nobody tries it again");
    memory.advance(1_000);
    assert_eq!(memory.redrive(), ["No."]);
    let trace: DeliverFn = |cx, attempt| {
        Box::pin(async move {
            assert_eq!(attempt.number, 1);
            assert_eq!(cx.asked.trace_id, "Root=1;Lineage=0000000a:3");
            DeliveryOutcome::Done
        })
    };
    run(run_due_deliveries(&memory.context(&account), |_| {
        Some(trace)
    }));
    assert_eq!(memory.redrive(), [""; 0], "it is done");
}

/// During an upgrade, older gateways lease the deliveries of services that they do not have.
#[test]
fn a_delivery_of_an_unknown_service_is_left_to_newer_gateways() {
    let account = "123456789012".parse().unwrap();
    let (memory, seen) = receiver(1);
    let cx = memory.context(&account);
    run(cx.enqueue_delivery(delivery())).unwrap();
    run(run_due_deliveries(&cx, |_| None));
    memory.advance(60_000);
    run(memory.run_deliveries(&account));
    assert_eq!(seen.lock().unwrap().len(), 1);
}
