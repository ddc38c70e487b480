//! The users that publish versions of a function, move its alias to them, and provision sandboxes
//! for the alias.

use std::time::Duration;

use serde_json::{Value, json};

use super::client::{self, ClientResponse};
use super::load::{Users, pause};
use super::now_ms;
use crate::ledger::qualified;
use crate::plan::{ALIAS, FunctionPlan};
use crate::rng::SimRng;

/// The number of attempts to publish a version. Several are needed, because publishing fails while
/// a configuration update is still in progress.
const TRIES: u32 = 20;
/// The number of provisioned sandboxes at the end.
pub(crate) const FINAL_PROVISIONED: u64 = 2;

/// A version that was published.
#[derive(Clone, Debug)]
pub(crate) struct VersionRecord {
    value: u64,
    version: String,
}

fn provisioned_path(name: &str) -> String {
    format!("/2019-09-30/functions/{name}/provisioned-concurrency?Qualifier={ALIAS}")
}

impl Users {
    async fn call_any(
        &self,
        f: &FunctionPlan,
        method: &str,
        path: &str,
        body: &Value,
        rng: &mut SimRng,
    ) -> Option<ClientResponse> {
        let gateway = self.gateway(rng);
        client::call(&gateway, f.account, method, path, body).await
    }

    /// Repeatedly publishes a version and moves the alias to it. A weighted alias either keeps a
    /// share of the invocations on the previous version, or routes them all to the new one.
    pub(crate) async fn vary_alias(self, f: FunctionPlan, mut rng: SimRng) {
        let mut before = None;
        let path = format!("{}/configuration", client::function_path(f.name));
        for value in 2.. {
            pause(rng.between(500, 4_000)).await;
            if self.control.phase().is_load_over {
                return;
            }
            let environment = client::environment(f.account, f.name, value, f.init_ms);
            let body = json!({ "Environment": environment });
            if self.put(f.account, &path, &body, &mut rng).await {
                let also = before.take().filter(|_| f.is_weighted && rng.below(3) > 0);
                before = self.move_alias(&f, value, also, &mut rng).await;
            }
        }
    }

    /// Publishes the current configuration, and points the alias to this version and to another
    /// one. Returns the new version if the change is known to be applied.
    pub(crate) async fn move_alias(
        &self,
        f: &FunctionPlan,
        value: u64,
        also: Option<VersionRecord>,
        rng: &mut SimRng,
    ) -> Option<VersionRecord> {
        let version = self.publish(f, value, rng).await?;
        let aliases = format!("{}/aliases", client::function_path(f.name));
        let key = qualified(&(f.account.to_owned(), f.name.to_owned()), ALIAS);
        let began = now_ms();
        let also_value = also.as_ref().map(|also| also.value);
        self.record_values(&key, value, also_value, began, None);
        let weights = also.map(|also| json!({ also.version: 0.5 }));
        let weights = weights.unwrap_or_else(|| json!({}));
        let mut body = json!({
            "FunctionVersion": version,
            "RoutingConfig": { "AdditionalVersionWeights": weights },
        });
        let is_done = if value == 1 {
            body["Name"] = ALIAS.into();
            let created = self.call_any(f, "POST", &aliases, &body, rng).await;
            created.is_some_and(|a| matches!(a.status, 201 | 409))
        } else {
            let path = format!("{aliases}/{ALIAS}");
            self.put(f.account, &path, &body, rng).await
        };
        is_done.then(|| {
            self.record_values(&key, value, also_value, began, Some(now_ms()));
            VersionRecord { value, version }
        })
    }

    /// Publishes a version. Returns its number if its `VALUE` environment variable equals `value`.
    async fn publish(&self, f: &FunctionPlan, value: u64, rng: &mut SimRng) -> Option<String> {
        let path = format!("{}/versions", client::function_path(f.name));
        for _ in 0..TRIES {
            let response = self.call_any(f, "POST", &path, &json!({}), rng).await?;
            if response.status == 201 {
                let document = response.json();
                let is_it = client::value_of(&document) == Some(value);
                let version = document["Version"].as_str().map(str::to_owned);
                return version.filter(|_| is_it);
            }
            pause(200).await;
        }
        None
    }

    /// Changes the number of provisioned sandboxes of the alias.
    pub(crate) async fn vary_provisioned(self, f: FunctionPlan, mut rng: SimRng) {
        loop {
            pause(rng.between(1_000, 6_000)).await;
            if self.control.phase().is_load_over {
                return;
            }
            // Provision at most two sandboxes, so that one unit of concurrency stays free for
            // clients that invoke the function without the alias.
            let provisioned = rng.below(3);
            self.provision(&f, provisioned, &mut rng).await;
        }
    }

    /// Requests this number of provisioned sandboxes for the alias.
    async fn provision(&self, f: &FunctionPlan, provisioned: u64, rng: &mut SimRng) -> bool {
        let path = provisioned_path(f.name);
        let body = json!({ "ProvisionedConcurrentExecutions": provisioned });
        let response = if provisioned == 0 {
            self.call_any(f, "DELETE", &path, &Value::Null, rng).await
        } else {
            self.call_any(f, "PUT", &path, &body, rng).await
        };
        let status = response.map(|response| response.status);
        let line = format!("keep {provisioned} of {}: {status:?}", f.name);
        self.ledger.trace(now_ms(), &line);
        status.is_some_and(|status| matches!(status, 202 | 204))
    }

    /// Requests provisioned sandboxes until they are ready or the time is up. Returns whether they
    /// are ready.
    pub(crate) async fn provisioned_sandboxes_are_ready(
        &self,
        f: &FunctionPlan,
        until_ms: u64,
        rng: &mut SimRng,
    ) -> bool {
        let again = Duration::from_millis(250);
        while !self.provision(f, FINAL_PROVISIONED, rng).await {
            if now_ms() > until_ms {
                return false;
            }
            tokio::time::sleep(again).await;
        }
        loop {
            let path = provisioned_path(f.name);
            let response = self.call_any(f, "GET", &path, &Value::Null, rng).await;
            let document = response.map_or(Value::Null, |response| response.json());
            let allocated = &document["AllocatedProvisionedConcurrentExecutions"];
            if document["Status"] == "READY" && *allocated == FINAL_PROVISIONED {
                return true;
            }
            if now_ms() > until_ms {
                self.ledger.trace(now_ms(), &format!("kept: {document}"));
                return false;
            }
            tokio::time::sleep(again).await;
        }
    }
}
