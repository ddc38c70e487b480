//! Tests of a worker with functions that isolate tenants, for all kinds of requests from a gateway.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hearth_core::ids::VersionKey;
use hearth_core::tenant::TENANCY_CONFIG;
use hearth_proto::internal::v1 as pb;
use pb::invoke_rejection::Reason;
use pb::worker_frame::Frame as FromWorker;

use super::fixture::Fixture;
use crate::sandbox::driver::ExitStatus;
use crate::sandbox::fake::{FakeDriver, FakeSandbox};
use crate::test_support::Client;

/// Responds with the sandbox's name and the tenant in the event's headers.
async fn script(inside: FakeSandbox) -> ExitStatus {
    let mut client = Client::connect(&inside.runtime_api).await;
    loop {
        let event = client.next().await;
        let id = event.header("lambda-runtime-aws-request-id");
        let tenant = event.header("lambda-runtime-aws-tenant-id");
        let output = format!("{} {tenant}", inside.spec.id).into_bytes();
        let path = format!("invocation/{id}/response");
        client.send("POST", &path, output).await;
    }
}

async fn isolating(memory_mib: u64) -> Fixture {
    isolating_by(FakeDriver::new(script), memory_mib).await
}

async fn isolating_by(driver: FakeDriver, memory_mib: u64) -> Fixture {
    let driver = Arc::new(driver);
    Fixture::with(driver, "app.handler", 9, memory_mib, |_, version| {
        let mode = r#"{"TenantIsolationMode":"PER_TENANT"}"#;
        let kept = &mut version.config.other_fields;
        kept.insert(TENANCY_CONFIG.into(), mode.into());
    })
    .await
}

/// Requests a sandbox until one of the version is free.
async fn started(f: &mut Fixture, key: &VersionKey) {
    let wanted = pb::Version::from(key);
    f.key = key.clone();
    f.start(1).await;
    loop {
        match f.next_frame().await {
            FromWorker::Load(load) => {
                let is_free =
                    |v: &pb::VersionLoad| v.version.as_ref() == Some(&wanted) && v.idle > 0;
                if load.versions.iter().any(is_free) {
                    return;
                }
            }
            FromWorker::StartRejection(rejected) => {
                let reason = rejected.reason();
                assert_eq!(
                    reason,
                    pb::start_rejection::Reason::NoMemory,
                    "{rejected:?}"
                );
                f.start(1).await;
            }
            _ => {}
        }
    }
}

#[tokio::test]
async fn a_sandbox_never_sees_two_tenants_whatever_a_gateway_asks_for() {
    let mut f = isolating(1_000).await;
    let version = f.key.clone();
    let of = |tenant: &str| version.for_tenant(&tenant.parse().unwrap());
    started(&mut f, &of("blue")).await;
    // The only free sandbox belongs to the tenant `blue`, so invocations for another tenant or
    // without a tenant are rejected.
    for (key, reason) in [
        (of("green"), Reason::NoSandbox),
        (version.clone(), Reason::UnknownVersion),
    ] {
        f.key = key;
        f.invoke(1, b"{}").await;
        assert_eq!(f.next_response().await.unwrap_err(), reason);
    }
    started(&mut f, &of("green")).await;
    let mut served: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for n in 2..40 {
        let tenant = if n % 3 == 0 { "blue" } else { "green" };
        f.key = of(tenant);
        let (_, output) = f.call(n, b"{}").await;
        let (sandbox, seen) = output.split_once(' ').unwrap();
        assert_eq!(seen, tenant);
        let tenants = served.entry(sandbox.to_owned()).or_default();
        tenants.insert(seen.to_owned());
    }
    assert_eq!(served.len(), 2, "both were warm");
    assert!(served.values().all(|tenants| tenants.len() == 1));
    f.worker.shutdown().await;
}

#[tokio::test]
async fn a_sandbox_has_a_tenant_exactly_if_its_function_isolates() {
    let blue = "blue".parse().unwrap();
    let isolating = isolating(1_000).await;
    let shared = Fixture::new("app.handler", 9, 1_000).await;
    let cases = [
        (isolating.key.clone(), isolating),
        (shared.key.for_tenant(&blue), shared),
    ];
    for (key, mut f) in cases {
        f.key = key;
        f.start(1).await;
        let rejected = loop {
            if let FromWorker::StartRejection(rejected) = f.next_frame().await {
                break rejected.reason();
            }
        };
        assert_eq!(rejected, pb::start_rejection::Reason::UnknownVersion);
        f.worker.shutdown().await;
    }
}

#[tokio::test]
async fn an_idle_sandbox_yields_to_another_tenant_and_is_dropped() {
    let mut f = isolating(128).await;
    let version = f.key.clone();
    for tenant in ["blue", "green"] {
        let key = version.for_tenant(&tenant.parse().unwrap());
        started(&mut f, &key).await;
        let (_, output) = f.call(1, b"{}").await;
        assert!(output.ends_with(tenant), "{output}");
    }
    // The number of tenants is unlimited, so the worker must forget them.
    while f.worker.engine.all_pools().len() > 1 {
        f.next_frame().await;
    }
    f.worker.shutdown().await;
}

/// There is memory for both sandboxes, and a driver slot for one.
#[tokio::test]
async fn an_idle_sandbox_gives_way_when_the_driver_has_as_many_as_it_can() {
    let mut f = isolating_by(FakeDriver::new(script).with_limit(1), 1_000).await;
    let version = f.key.clone();
    for tenant in ["blue", "green"] {
        let key = version.for_tenant(&tenant.parse().unwrap());
        started(&mut f, &key).await;
        let (_, output) = f.call(1, b"{}").await;
        assert!(output.ends_with(tenant), "{output}");
    }
    f.worker.shutdown().await;
}
