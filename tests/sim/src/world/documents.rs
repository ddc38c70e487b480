//! The load that updates Parameter Store parameters, in order to exercise the replicated document
//! store. Several clients change the same parameters at the same time.

use serde_json::{Value, json};

use super::load::{Users, pause};
use super::{client, now_ms};
use crate::invariants::no_update_of_a_document_is_lost as promise;
use crate::ledger::ParameterUpdate;
use crate::plan::{ACCOUNTS, RunPlan};
use crate::rng::SimRng;

/// The parameters that are updated. They are few, so that updates conflict.
const NAMES: [&str; 2] = ["/p/1", "/p/2"];
/// The mean pause between two pairs of updates, in milliseconds.
const PAUSE_MS: u64 = 400;
/// The delay before a read without a response is retried, in milliseconds.
const AGAIN_MS: u64 = 250;

/// Sends updates until the load is over.
pub(super) async fn load(users: Users) {
    let mut rng = SimRng::new(users.plan.seed ^ 0xD0C5);
    let mut number = 0;
    while !users.control.phase().is_load_over {
        pause(rng.pause_ms(PAUSE_MS)).await;
        let name = *rng.pick(&NAMES);
        for _ in 0..2 {
            number += 1;
            let gateway = users.gateway(&mut rng);
            let users = users.clone();
            tokio::spawn(async move { update(&users, &gateway, name, number).await });
        }
    }
}

async fn update(users: &Users, gateway: &str, name: &str, number: u64) {
    let body = json!({
        "Name": name, "Value": number.to_string(), "Type": "String", "Overwrite": true,
    });
    let response = client::parameters(gateway, ACCOUNTS[0], "PutParameter", &body).await;
    let version = response.and_then(|response| response.json()["Version"].as_u64());
    let mut seen = users.ledger.seen();
    seen.trace(now_ms(), &format!("update {number} of {name}: {version:?}"));
    if let Some(version) = version {
        let updates = seen.updates.entry(name.to_owned()).or_default();
        updates.push(ParameterUpdate { number, version });
    }
}

/// Reads every parameter from the healed cluster, and compares it with the updates that were
/// acknowledged to the clients. Returns false if a parameter could not be read in time.
pub(super) async fn read_back(users: &Users, until_ms: u64) -> bool {
    let gateways = RunPlan::names('g', users.plan.size.gateways);
    for name in NAMES {
        let body = json!({ "Name": name });
        let (responded, found) = loop {
            // Copy the acknowledged updates before the read, because the read need not see an
            // update that is acknowledged while it is in flight.
            let responded = users.ledger.seen().updates.get(name).cloned();
            let Some(responded) = responded else {
                break (Vec::new(), Value::Null);
            };
            let request = client::parameters(&gateways[0], ACCOUNTS[0], "GetParameter", &body);
            if let Some(response) = request.await.filter(|response| response.status < 500) {
                break (responded, response.json());
            }
            if now_ms() > until_ms {
                return false;
            }
            pause(AGAIN_MS).await;
        };
        let parameter = &found["Parameter"];
        let value = parameter["Value"]
            .as_str()
            .and_then(|text| text.parse().ok());
        let last = value.zip(parameter["Version"].as_u64());
        let last = last.map(|(number, version)| ParameterUpdate { number, version });
        promise::check(&mut users.ledger.seen(), name, &responded, last, now_ms());
    }
    true
}
