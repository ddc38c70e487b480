//! dynoxide, which is another implementation of DynamoDB. Earlier releases evaluated requests with
//! it, so it also defines the stored formats.

use dynoxide::actions::{self, vector_lifecycle::VectorIndexLifecycle};
use dynoxide::storage::Storage;
use futures::executor::block_on;
use hearth_dynamodb::keys::{KeyAttribute, KeySchema};
use hearth_dynamodb::{Item, ScalarType};
use rusqlite::types::Value as SqlValue;
use serde_json::value::to_raw_value;
use serde_json::{Value, json};

use super::Server;
use crate::dynamodb::catalog::Table;
use crate::dynamodb::format;
use crate::store::testing::TestDatabase;

pub(super) struct Reference(Storage);

impl Reference {
    pub(super) fn new() -> Self {
        Self(Storage::memory().unwrap())
    }

    /// Returns the body of the response, or of the error.
    pub(super) fn send(&self, operation: &str, input: &Value) -> Result<Value, Value> {
        let (text, vectors) = (input.to_string(), VectorIndexLifecycle::new());
        macro_rules! execute {
            ($action:ident $(, $more:expr)?) => {
                match serde_json::from_str(&text) {
                    Ok(input) => block_on(actions::$action::execute(&self.0, input $(, $more)?)).map(|output| json!(output)),
                    Err(error) => Err(dynoxide::DynoxideError::ValidationException(error.to_string())),
                }
            };
        }
        let result = match operation {
            "BatchExecuteStatement" => execute!(batch_execute_statement),
            "BatchGetItem" => execute!(batch_get_item),
            "BatchWriteItem" => execute!(batch_write_item),
            "CreateTable" => execute!(create_table),
            "DeleteItem" => execute!(delete_item),
            "DescribeTable" => execute!(describe_table, &vectors),
            "ExecuteStatement" => execute!(execute_statement),
            "ExecuteTransaction" => execute!(execute_transaction),
            "GetItem" => execute!(get_item),
            "PutItem" => execute!(put_item),
            "Query" => execute!(query),
            "Scan" => execute!(scan),
            "TransactWriteItems" => execute!(transact_write_items),
            "UpdateItem" => execute!(update_item),
            "UpdateTimeToLive" => execute!(update_time_to_live),
            _ => panic!("{operation} is not compared"),
        };
        result.map_err(|error| error.to_json().parse().unwrap())
    }

    /// Returns the row of the only table in the catalog, by column.
    fn catalog_row(&self) -> Value {
        let mut select = self.0.conn().prepare("SELECT * FROM _tables").unwrap();
        let names: Vec<String> = select
            .column_names()
            .into_iter()
            .map(str::to_owned)
            .collect();
        let row = select.query_row([], |row| {
            let column = |name: String| match row.get(&*name)? {
                SqlValue::Text(text) => Ok((name, json!(text))),
                SqlValue::Integer(number) => Ok((name, json!(number))),
                _ => Ok((name, Value::Null)),
            };
            names.into_iter().map(column).collect()
        });
        row.unwrap()
    }

    fn replace_catalog_row(&self, row: &Value) {
        self.0.delete_table_metadata("tab").unwrap();
        let columns = row.as_object().unwrap();
        let names: Vec<&str> = columns.keys().map(String::as_str).collect();
        let sql = format!(
            "INSERT INTO _tables ({}) VALUES ({})",
            names.join(", "),
            vec!["?"; names.len()].join(", ")
        );
        let values = columns.values().map(|value| match value.as_str() {
            Some(text) => SqlValue::Text(text.to_owned()),
            None => value.as_i64().into(),
        });
        self.0
            .conn()
            .execute(&sql, rusqlite::params_from_iter(values))
            .unwrap();
    }
}

#[test]
fn keys_have_the_positions_and_numbers_the_sizes_of_earlier_releases() {
    let mut values = vec![json!({ "S": "é\u{0}" }), json!({ "B": "AP8=" })];
    for digits in [
        "0",
        "1",
        "12",
        "105",
        "1005",
        "99999999999999999999999999999999999999",
    ] {
        for exponent in [-130, -39, -3, -2, -1, 0, 1, 2, 87] {
            values
                .extend(["", "-"].map(|sign| json!({ "N": format!("{sign}{digits}e{exponent}") })));
        }
    }
    for value in values {
        let item: Item = serde_json::from_value(json!({ "k": value })).unwrap();
        let kind: ScalarType =
            serde_json::from_value(json!(value.as_object().unwrap().keys().next())).unwrap();
        let key = vec![KeyAttribute {
            name: "k".to_owned(),
            kind,
        }];
        let keys = KeySchema {
            partition: key.clone(),
            sort: key,
        };

        let theirs: dynoxide::AttributeValue =
            serde_json::from_value(json!(item)["k"].take()).unwrap();
        let text = theirs.to_key_string().unwrap();
        let mut expected = hex::decode(dynoxide::storage::compute_hash_prefix(&theirs)).unwrap();
        expected.extend(
            &aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, text.as_bytes()).as_ref()[..16],
        );
        expected.extend(text.replace('\0', "\u{1}\u{2}").bytes().chain([1, 1]));
        assert_eq!(keys.position(&item), Some(expected), "{value}");
        assert_eq!(item.size(), 1 + theirs.size(), "{value}");
    }
}

#[tokio::test]
async fn this_release_and_earlier_ones_read_the_definitions_of_each_other() {
    let capacity = json!({ "ReadCapacityUnits": 3, "WriteCapacityUnits": 4 });
    let mut input = super::random::table();
    input["GlobalSecondaryIndexes"]
        .as_array_mut()
        .unwrap()
        .iter_mut()
        .for_each(|index| index["ProvisionedThroughput"] = capacity.clone());
    let more = json!({
        "BillingMode": "PROVISIONED", "ProvisionedThroughput": capacity, "DeletionProtectionEnabled": true,
        "StreamSpecification": { "StreamEnabled": true, "StreamViewType": "KEYS_ONLY" },
        "SSESpecification": { "Enabled": true, "KMSMasterKeyId": "arn:aws:kms:r:1:key/k" },
        "TableClass": "STANDARD_INFREQUENT_ACCESS", "Tags": [{ "Key": "a", "Value": "b" }],
    });
    input
        .as_object_mut()
        .unwrap()
        .extend(more.as_object().unwrap().clone());
    let expiry = json!({ "TableName": "tab", "TimeToLiveSpecification": { "Enabled": true, "AttributeName": "at" } });

    let database = TestDatabase::sqlite();
    let (server, reference) = (Server::start(&database).await, Reference::new());
    for (operation, input) in [("CreateTable", input), ("UpdateTimeToLive", expiry)] {
        server.send(operation, &input).await.unwrap();
        reference.send(operation, &input).unwrap();
    }
    let table = server
        .tables
        .store
        .read(super::OWNER, |tx| Table::find(tx, "tab"))
        .await;
    let mut ours = table.unwrap().unwrap().definition().unwrap();
    let theirs = format::read(
        &to_raw_value(&reference.catalog_row()).unwrap(),
        &Default::default(),
    )
    .unwrap();
    (ours.id, ours.created_s) = (theirs.id.clone(), theirs.created_s);
    assert_eq!(theirs, ours);

    let label = reference.catalog_row()["stream_label"]
        .as_str()
        .map(str::to_owned);
    let rewritten = Reference::new();
    let named = json!({ "TableName": "tab" });
    rewritten
        .send("CreateTable", &super::random::table())
        .unwrap();
    rewritten.replace_catalog_row(&json!(format::write(&ours, label).unwrap().0));
    assert_eq!(
        rewritten.send("DescribeTable", &named),
        reference.send("DescribeTable", &named)
    );
}
