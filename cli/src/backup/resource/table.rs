//! Restores a table. Its items go into a staging table first, from which the cluster creates the new
//! one. So the new name never has a half-filled table.

use std::io;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use hearth_core::ids::AccountId;
use hearth_node::blocking;
use hearth_storage::backup::{TablePart, read_table};
use http::{HeaderMap, Method};
use serde_json::{Value, json};

use super::{ATTEMPTS_MAX, Client, RETRY_PAUSE, Response, TAG, Uploads};
use crate::backup::VerifiedBackup;

/// The limits of `BatchWriteItem`. The JSON of an item has less than 3 MB.
const BATCH_ITEMS: usize = 25;
const BATCH_BYTES: usize = 1 << 20;
const POLL_EVERY: Duration = Duration::from_millis(500);
/// The number of polls in a day.
const POLLS_MAX: u32 = 172_800;

impl Client {
    async fn dynamodb(&self, operation: &str, body: String) -> anyhow::Result<Response> {
        let mut headers = HeaderMap::new();
        headers.insert("content-type", "application/x-amz-json-1.0".parse()?);
        headers.insert(
            "x-amz-target",
            format!("DynamoDB_20120810.{operation}").parse()?,
        );
        self.send("dynamodb", Method::POST, "/", headers, body.into())
            .await
    }

    async fn call(&self, operation: &str, input: Value) -> anyhow::Result<Value> {
        let response = self
            .dynamodb(operation, input.to_string())
            .await?
            .check(operation)?;
        Ok(serde_json::from_str(&response.body)?)
    }

    /// Returns the description of a table, if it exists.
    async fn describe(&self, name: &str) -> anyhow::Result<Option<Value>> {
        let response = self
            .dynamodb("DescribeTable", json!({ "TableName": name }).to_string())
            .await?;
        if !response.status.is_success() && response.body.contains("ResourceNotFoundException") {
            return Ok(None);
        }
        let mut output: Value = serde_json::from_str(&response.check("DescribeTable")?.body)?;
        Ok(Some(output["Table"].take()))
    }

    async fn set_recovery(&self, name: &str, is_enabled: bool) -> anyhow::Result<()> {
        let setting = json!({ "PointInTimeRecoveryEnabled": is_enabled });
        let input = json!({ "TableName": name, "PointInTimeRecoverySpecification": setting });
        self.call("UpdateContinuousBackups", input).await.map(drop)
    }

    /// Deletes a staging table if it exists, without leaving a backup.
    async fn delete_staging(&self, name: &str) -> anyhow::Result<()> {
        let Some(table) = self.describe(name).await? else {
            return Ok(());
        };
        let tags = self
            .call(
                "ListTagsOfResource",
                json!({ "ResourceArn": table["TableArn"] }),
            )
            .await?;
        let is_own = tags["Tags"]
            .as_array()
            .is_some_and(|all| all.iter().any(|tag| tag["Key"] == TAG));
        ensure!(
            is_own,
            "the restore needs the name {name}, which another table has: choose another name with --as"
        );
        self.set_recovery(name, false).await?;
        self.call("DeleteTable", json!({ "TableName": name }))
            .await
            .map(drop)
    }

    /// Adds global indexes to a table, one after the other.
    async fn add_indexes(&self, name: &str, indexes: Vec<Value>) -> anyhow::Result<()> {
        for mut input in indexes {
            input["TableName"] = name.into();
            self.call("UpdateTable", input).await?;
            self.wait_until_active(name).await?;
        }
        Ok(())
    }

    async fn wait_until_active(&self, name: &str) -> anyhow::Result<()> {
        for _ in 0..POLLS_MAX {
            let table = self.describe(name).await?;
            let table = table.with_context(|| format!("the table {name} was deleted"))?;
            let mut indexes = table["GlobalSecondaryIndexes"]
                .as_array()
                .into_iter()
                .flatten();
            if table["TableStatus"] == "ACTIVE" && indexes.all(|one| one["IndexStatus"] == "ACTIVE")
            {
                return Ok(());
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
        bail!("the table {name} is not active after a day: see the log of a storage node")
    }

    /// Writes `PutRequest`s, and repeats those that are not processed.
    async fn write_batch(self, table: String, requests: Vec<String>) -> anyhow::Result<()> {
        let mut items = format!(r#"{{{}:[{}]}}"#, json!(table), requests.join(","));
        for _ in 0..ATTEMPTS_MAX {
            let body = format!(r#"{{"RequestItems":{items}}}"#);
            let response = self
                .dynamodb("BatchWriteItem", body)
                .await?
                .check("BatchWriteItem")?;
            let rest = serde_json::from_str::<Value>(&response.body)?["UnprocessedItems"].take();
            if rest.get(&table).is_none() {
                return Ok(());
            }
            items = rest.to_string();
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        bail!("BatchWriteItem keeps leaving items unprocessed")
    }
}

/// Removes the global indexes from the input of `CreateTable`, and returns an input of `UpdateTable`
/// for each. An index would reject the items that are older than it, and do not fit its key.
fn defer_indexes(definition: &mut Value) -> Vec<Value> {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let attributes = list(&definition["AttributeDefinitions"]);
    let used_by = |owners: &[Value]| -> Value {
        let keys: Vec<Value> = owners
            .iter()
            .flat_map(|one| list(&one["KeySchema"]))
            .collect();
        let is_key = |one: &&Value| {
            keys.iter()
                .any(|key| key["AttributeName"] == one["AttributeName"])
        };
        attributes.iter().filter(is_key).cloned().collect()
    };

    let mut remaining = list(&definition["LocalSecondaryIndexes"]);
    remaining.push(definition.clone());
    definition["AttributeDefinitions"] = used_by(&remaining);
    let update = |index: Value| {
        json!({
            "AttributeDefinitions": used_by(std::slice::from_ref(&index)),
            "GlobalSecondaryIndexUpdates": [{ "Create": index }],
        })
    };
    let indexes = list(&definition["GlobalSecondaryIndexes"].take());
    indexes.into_iter().map(update).collect()
}

/// Creates and fills the staging table. Returns the number of its items. This function blocks.
fn stage(
    input: impl io::BufRead,
    account: Option<&AccountId>,
    name: &str,
    staging: &str,
    mut uploads: Uploads,
) -> io::Result<u64> {
    let (client, mut batch) = (uploads.client.clone(), Vec::<String>::new());
    let mut indexes = Vec::new();
    let send = |uploads: &mut Uploads, batch| {
        uploads.start(client.clone().write_batch(staging.to_owned(), batch))
    };
    read_table(input, account, name, &mut |part| match part {
        TablePart::Definition(mut definition) => {
            indexes = defer_indexes(&mut definition);
            definition["TableName"] = staging.into();
            definition["Tags"] = json!([{ "Key": TAG, "Value": "" }]);
            uploads
                .wait(client.call("CreateTable", definition))
                .map(drop)
        }
        TablePart::Item(item) => {
            uploads.count();
            batch.push(format!(r#"{{"PutRequest":{{"Item":{item}}}}}"#));
            if batch.len() < BATCH_ITEMS
                && batch.iter().map(String::len).sum::<usize>() < BATCH_BYTES
            {
                return Ok(());
            }
            send(&mut uploads, std::mem::take(&mut batch))
        }
    })?;
    if !batch.is_empty() {
        send(&mut uploads, batch)?;
    }
    uploads.drain(0)?;
    uploads.wait(client.add_indexes(staging, indexes))?;
    Ok(uploads.count)
}

pub(super) async fn restore(
    client: Client,
    backup: &VerifiedBackup,
    account: Option<AccountId>,
    name: String,
    target: String,
) -> anyhow::Result<()> {
    ensure!(
        client.describe(&target).await?.is_none(),
        "the table {target} exists: choose a new name with --as"
    );
    // A name has up to 255 characters.
    let staging = format!("{target:.245}.restoring");
    client.delete_staging(&staging).await?;

    let input = backup
        .storage_part()
        .await?
        .context("this backup has no tables")?;
    let (uploads, own_staging) = (Uploads::new(client.clone(), "items"), staging.clone());
    let restoring = async {
        let staged =
            blocking::run(move || stage(input, account.as_ref(), &name, &own_staging, uploads));
        let count = staged.await??;
        client.set_recovery(&staging, true).await?;
        let input = json!({ "SourceTableName": staging, "TargetTableName": target, "UseLatestRestorableTime": true });
        client
            .call("RestoreTableToPointInTime", input)
            .await
            .map(|_| count)
    };
    let restored = Box::pin(restoring).await;
    // A restore that has started does not need its source any longer.
    let deleted = client.delete_staging(&staging).await;
    let count = restored?;
    deleted?;

    eprintln!(
        "copied {count} items; the cluster now creates the table, also if you stop this command"
    );
    client.wait_until_active(&target).await?;
    println!("restored {count} items into the table {target}");
    println!(
        "it has no stream, time to live, tags, policy or point-in-time recovery: set those that you need"
    );
    Ok(())
}
