//! The cost of an event on a bus with 10,000 rules, compared with a bus with 10. The event matches
//! one rule of each bus. The rules have no targets, so that the search for them is all that
//! differs.

use anyhow::{Context as _, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use hearth_tests::cluster::{ReadyFile, TestCluster};
use hearth_tests::http::{EVENTS, signed_call};
use serde_json::json;

use super::load::call;
use super::turns;

/// The buses with the numbers of their rules.
const BUSES: [(&str, usize); 2] = [("10 rules", 10), ("10,000 rules", 10_000)];
/// The number of rules that are created concurrently.
const AT_A_TIME: usize = 16;

pub(crate) async fn bench() -> anyhow::Result<()> {
    let dir = tempfile::tempdir().context("making a directory")?;
    let cluster = TestCluster::new(dir.path(), 1, 1, 2).start().await?;
    let ready = &cluster.ready;
    for (name, rules) in BUSES {
        eprintln!("making a bus with {name}");
        make(ready, &format!("bus-{rules}"), rules).await?;
    }
    let mut requests = Vec::new();
    for (name, rules) in BUSES {
        let entries = json!([{
            "EventBusName": format!("bus-{rules}"), "Source": "shop", "DetailType": "order",
            "Detail": json!({ "customer": "c-7", "price": 11 }).to_string(),
        }]);
        let input = json!({ "Entries": entries });
        let output = call(ready, EVENTS, "PutEvents", &input).await?;
        ensure!(output["FailedEntryCount"] == 0, "PutEvents: {output}");
        requests.push((name, signed_call(ready, EVENTS, "PutEvents", &input)?));
    }
    turns::compare(&cluster, &requests).await
}

async fn make(ready: &ReadyFile, bus: &str, rules: usize) -> anyhow::Result<()> {
    call(ready, EVENTS, "CreateEventBus", &json!({ "Name": bus })).await?;
    let rules = (0..rules).map(|number| async move {
        let customer = format!("c-{number}");
        let pattern = json!({ "source": ["shop"], "detail": { "customer": [customer] } });
        let rule = json!({
            "Name": format!("rule-{number}"), "EventBusName": bus, "EventPattern": pattern.to_string(),
        });
        call(ready, EVENTS, "PutRule", &rule).await
    });
    let made = futures::stream::iter(rules).buffer_unordered(AT_A_TIME);
    made.try_collect::<Vec<_>>().await?;
    Ok(())
}
