//! The speed of SQS: Hearth with one and with three controllers, and the servers that
//! `--peer NAME=URL` names. All have the same client and take turns.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use hearth_node::NodeEnv;
use hearth_tests::cluster::{ReadyFile, repository};
use hearth_tests::http::{Connection, SQS, signed_call};
use serde::Serialize;
use serde_json::{Value, json};

use super::load::{LoadRound, call, drive, now, send_ok};
use super::{events, report};

/// The clusters, with the numbers of their controllers and of the groups of their message log.
const CLUSTERS: [(&str, u16, u32); 3] = [
    ("Hearth, 1 controller", 1, 4),
    ("Hearth, 3 controllers, 1 group", 3, 1),
    ("Hearth, 3 controllers, 4 groups", 3, 4),
];
const CONNECTIONS: [usize; 3] = [1, 16, 64];
const QUEUES: usize = 8;
const BYTES: usize = 1_024;
const ROUNDS: usize = 3;
const ROUND: Duration = Duration::from_secs(2);

/// The medians of one server.
#[derive(Debug, Serialize)]
struct Row {
    server: String,
    sent: LoadRound,
    received: LoadRound,
}

pub(crate) async fn bench(arguments: impl Iterator<Item = String>) -> anyhow::Result<()> {
    let peers = peers(arguments)?;
    // The directory is on the disk of the checkout, as /tmp may be memory.
    let dir = tempfile::tempdir_in(repository().join("target")).context("making a directory")?;
    let (mut clusters, mut servers) = (Vec::new(), Vec::new());
    for (name, controllers, groups) in CLUSTERS {
        let cluster = events::start(dir.path(), controllers, groups).await?;
        servers.push((name.to_owned(), cluster.ready.clone()));
        clusters.push(cluster);
    }
    // The peers do not check credentials.
    let keys = servers[0].1.clone();
    for (name, endpoint) in peers {
        let keys = keys.clone();
        servers.push((name, ReadyFile { endpoint, ..keys }));
    }
    let mut rows = Vec::new();
    for connections in CONNECTIONS {
        let mut rounds = vec![(Vec::new(), Vec::new()); servers.len()];
        for _ in 0..ROUNDS {
            for ((name, ready), (sent, received)) in servers.iter().zip(&mut rounds) {
                eprintln!("{name}: {connections} connections");
                let round = measure(ready, connections).await;
                let round = round.with_context(|| name.clone())?;
                sent.push(round.0);
                received.push(round.1);
            }
        }
        for ((name, _), (sent, received)) in servers.iter().zip(rounds) {
            rows.push(Row {
                server: name.clone(),
                sent: LoadRound::merge(sent)?,
                received: LoadRound::merge(received)?,
            });
        }
    }
    println!("{}", table(&rows));
    report::write_json(&rows, &repository().join("target/bench"), "sqs.json")
}

/// Returns the names and addresses of other servers.
fn peers(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<Vec<(String, String)>> {
    let mut peers = Vec::new();
    while let Some(flag) = arguments.next() {
        let peer = arguments.next().filter(|_| flag == "--peer");
        let peer = peer.as_deref().and_then(|peer| peer.split_once('='));
        let (name, url) = peer.context("the arguments are --peer NAME=URL")?;
        peers.push((name.to_owned(), url.trim_end_matches('/').to_owned()));
    }
    Ok(peers)
}

/// Sends to new queues for a while, then receives from them for a while.
async fn measure(server: &ReadyFile, connections: usize) -> anyhow::Result<(LoadRound, LoadRound)> {
    let id = NodeEnv::system().clock.unix_ms();
    let mut queues = Vec::new();
    for number in 0..QUEUES {
        let name = json!({ "QueueName": format!("bench-{id}-{number}") });
        let made = call(server, SQS, "CreateQueue", &name).await?;
        queues.push(made["QueueUrl"].clone());
    }
    let body = "x".repeat(BYTES);
    let sends = queues.iter().map(|queue| {
        let message = json!({ "QueueUrl": queue, "MessageBody": body });
        signed_call(server, SQS, "SendMessage", &message)
    });
    let sends = sends.collect::<anyhow::Result<Vec<_>>>()?;
    let sent = drive(&server.endpoint, &sends, connections, ROUND).await?;
    let end = now() + ROUND;
    let consumers = queues.iter().cycle().take(connections);
    let consumers =
        consumers.map(|queue| tokio::spawn(consume(server.clone(), queue.clone(), end)));
    let consumers: Vec<_> = consumers.collect();
    let (mut rate, mut latencies) = (0.0, Vec::new());
    for consumer in consumers {
        let own = consumer.await.context("a consumer")??;
        // A consumer of an empty queue has stopped early.
        let busy_us = own.iter().sum::<u64>().max(1);
        rate += own.len() as f64 * 1e6 / busy_us as f64;
        latencies.extend(own);
    }
    let mut connection = Connection::open(&server.endpoint).await?;
    for queue in queues {
        let deletion = signed_call(server, SQS, "DeleteQueue", &json!({ "QueueUrl": queue }))?;
        send_ok(&mut connection, &deletion).await?;
    }
    Ok((
        sent,
        LoadRound::from_latencies(connections, rate, latencies)?,
    ))
}

/// Receives and deletes one message after the other, until the end or until the queue is empty.
/// Returns the time that each message took, in microseconds.
async fn consume(server: ReadyFile, queue: Value, end: Instant) -> anyhow::Result<Vec<u64>> {
    let mut connection = Connection::open(&server.endpoint).await?;
    let input = json!({ "QueueUrl": queue, "WaitTimeSeconds": 1 });
    let receive = signed_call(&server, SQS, "ReceiveMessage", &input)?;
    let mut latencies = Vec::new();
    loop {
        let begun = now();
        if begun >= end {
            return Ok(latencies);
        }
        let response = send_ok(&mut connection, &receive).await?;
        let output: Value = serde_json::from_slice(&response.body).context("reading messages")?;
        let receipt = &output["Messages"][0]["ReceiptHandle"];
        if receipt.is_null() {
            return Ok(latencies);
        }
        let input = json!({ "QueueUrl": queue, "ReceiptHandle": receipt });
        let deletion = signed_call(&server, SQS, "DeleteMessage", &input)?;
        send_ok(&mut connection, &deletion).await?;
        latencies.push(u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX));
    }
}

fn table(rows: &[Row]) -> String {
    let mut out = format!(
        "\nSQS: one message of {BYTES} bytes in a request, {QUEUES} queues; medians of {ROUNDS} rounds by turns; a receive includes the deletion\n\
         server                          conns   sends/s  p50 ms  p99 ms  receives/s  p50 ms  p99 ms\n"
    );
    for row in rows {
        let (sent, received) = (&row.sent, &row.received);
        out.push_str(&format!(
            "{:<31} {:>5} {:>9.0} {:>7.2} {:>7.2} {:>11.0} {:>7.2} {:>7.2}\n",
            row.server,
            sent.connections,
            sent.rps,
            sent.p50_us as f64 / 1e3,
            sent.p99_us as f64 / 1e3,
            received.rps,
            received.p50_us as f64 / 1e3,
            received.p99_us as f64 / 1e3,
        ));
    }
    out
}
