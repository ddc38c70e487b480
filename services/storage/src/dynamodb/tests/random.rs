//! Random requests must get the same responses as from dynoxide with all rows in its tables. So the
//! evaluator gets every row that matters, and the store keeps what it changes.

use hearth_node::random::{Random as _, SeededRandom};
use serde_json::{Value, json};

use super::Server;
use crate::dynamodb::DynamoError;
use crate::dynamodb::evaluator::Evaluator;
use crate::store::testing::{TestDatabase, on_both_engines};

/// Each key attribute, with its type and its values.
const KEYS: [(&str, &str, &[&str]); 5] = [
    ("p", "N", &["1", "1.0", "-2.5", "1e3"]),
    ("s", "S", &["a", "a\0", "a\u{1}", "ab", "b", "é", "it's"]),
    ("g", "S", &["x", "y"]),
    ("b", "B", &["AA==", "AAA=", "AQ==", "/w==", "//8="]),
    ("n", "N", &["-10", "-1", "0", "0.5", "2", "10"]),
];
/// Each table or index with its partition keys, its sort keys and its projection.
const SOURCES: [(&str, &[&str], &[&str], &str); 5] = [
    ("", &["p"], &["s"], ""),
    ("local", &["p"], &["n"], "KEYS_ONLY"),
    ("binary", &["g"], &["b"], "INCLUDE"),
    ("unsorted", &["g"], &[], "ALL"),
    ("several", &["g", "p"], &["n", "s"], "ALL"),
];

fn table() -> Value {
    let describe = |(name, partition, sort, projection): (&str, &[&str], &[&str], &str)| {
        let keys = partition
            .iter()
            .map(|one| (one, "HASH"))
            .chain(sort.iter().map(|one| (one, "RANGE")));
        let keys: Vec<_> = keys
            .map(|(name, kind)| json!({ "AttributeName": name, "KeyType": kind }))
            .collect();
        let mut index = json!({ "IndexName": name, "KeySchema": keys, "Projection": { "ProjectionType": projection } });
        if projection == "INCLUDE" {
            index["Projection"]["NonKeyAttributes"] = json!(["v"]);
        }
        index
    };
    let [table, local, global @ ..] = SOURCES.map(describe);
    json!({
        "TableName": "tab", "BillingMode": "PAY_PER_REQUEST", "KeySchema": table["KeySchema"],
        "AttributeDefinitions": KEYS.map(|(name, kind, _)| json!({ "AttributeName": name, "AttributeType": kind })),
        "LocalSecondaryIndexes": [local], "GlobalSecondaryIndexes": global,
    })
}

struct Generator(SeededRandom);

impl Generator {
    fn below(&self, end: usize) -> usize {
        usize::try_from(self.0.u64() % end as u64).unwrap()
    }

    fn pick<T: Clone>(&self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }

    fn some<T>(&self, one: impl Fn() -> T) -> Vec<T> {
        (0..=self.below(3)).map(|_| one()).collect()
    }

    /// Returns a value of an attribute, rarely of a wrong type.
    fn value(&self, name: &str) -> Value {
        match KEYS.iter().find(|key| key.0 == name) {
            Some((_, kind, values)) if self.below(60) > 0 => json!({ *kind: self.pick(values) }),
            _ => json!({ "N": self.below(3).to_string() }),
        }
    }

    fn key(&self) -> Value {
        json!({ "p": self.value("p"), "s": self.value("s") })
    }

    fn item(&self) -> Value {
        let mut item = self.key();
        for name in ["g", "b", "n", "v", "w"]
            .into_iter()
            .filter(|_| self.below(5) > 0)
        {
            item[name] = self.value(name);
        }
        item
    }

    /// Returns an action of a transaction, with its name.
    fn action(&self) -> (&'static str, Value) {
        let name = self.pick(&["g", "b", "n", "v"]);
        let (action, mut members) = match self.below(6) {
            0 => ("Delete", json!({ "Key": self.key() })),
            1 => (
                "Update",
                json!({ "Key": self.key(), "UpdateExpression": format!("REMOVE {name}") }),
            ),
            2 => {
                let (text, values) = (
                    format!("SET {name} = :v"),
                    json!({ ":v": self.value(name) }),
                );
                (
                    "Update",
                    json!({ "Key": self.key(), "UpdateExpression": text, "ExpressionAttributeValues": values }),
                )
            }
            _ => ("Put", json!({ "Item": self.item() })),
        };
        members["TableName"] = "tab".into();
        if self.below(4) == 0 {
            members["ConditionExpression"] = self
                .pick(&["attribute_exists(v)", "attribute_not_exists(p)"])
                .into();
            members["ReturnValuesOnConditionCheckFailure"] = "ALL_OLD".into();
        }
        (action, members)
    }

    /// Returns a condition on a sort key. `value` returns a new operand.
    fn comparison(&self, name: &str, mut value: impl FnMut(&str) -> String) -> String {
        let operator = self.pick(&["=", "<", "<=", ">", ">="]);
        match self.below(6) {
            0 => format!("{name} BETWEEN {} and {}", value(name), value(name)),
            1 => format!("begins_with({name}, {})", value(name)),
            2 => format!("({} {operator} {name})", value(name)),
            _ => format!("{name}{operator}{}", value(name)),
        }
    }

    fn query(&self) -> Value {
        let (index, partition, sort, _) = self.pick(&SOURCES);
        let mut input = json!({ "TableName": "tab", "ScanIndexForward": self.below(2) == 0 });
        let mut count = 0;
        let mut value = |name: &str| {
            count += 1;
            input["ExpressionAttributeValues"][format!(":{count}")] = self.value(name);
            format!(":{count}")
        };
        let (equal, open) = sort.split_at(self.below(sort.len() + 1));
        let mut terms: Vec<_> = partition
            .iter()
            .chain(equal)
            .map(|name| format!("{name} = {}", value(name)))
            .collect();
        terms.extend(
            open.first()
                .filter(|_| self.below(3) > 0)
                .map(|name| self.comparison(name, &mut value)),
        );
        input["KeyConditionExpression"] = terms.join(" AND ").into();
        if !index.is_empty() {
            input["IndexName"] = index.into();
        }
        if self.below(4) == 0 {
            input["Select"] = self.pick(&["ALL_ATTRIBUTES", "COUNT"]).into();
        }
        input
    }

    fn legacy_query(&self) -> Value {
        let operator = self.pick(&["EQ", "LT", "LE", "GT", "GE", "BEGINS_WITH", "BETWEEN"]);
        let values: Vec<_> = (0..=usize::from(operator == "BETWEEN"))
            .map(|_| self.value("s"))
            .collect();
        json!({ "TableName": "tab", "KeyConditions": {
            "p": { "ComparisonOperator": "EQ", "AttributeValueList": [self.value("p")] },
            "s": { "ComparisonOperator": operator, "AttributeValueList": values },
        }})
    }

    /// Returns a statement. Unless it `names_item`, it is a `SELECT` of any rows.
    fn statement(&self, names_item: bool) -> Value {
        let mut parameters = Vec::new();
        let mut value = |name: &str| {
            let value = self.value(name);
            match (value["S"].as_str(), value["N"].as_str(), self.below(2)) {
                (Some(text), _, 0) => format!("'{}'", text.replace('\'', "''")),
                (_, Some(number), 0) => number.to_owned(),
                _ => {
                    parameters.push(value);
                    "?".to_owned()
                }
            }
        };
        let text = if !names_item {
            self.select(&mut value)
        } else if self.below(4) == 0 {
            format!(
                "INSERT INTO tab VALUE {{'p':{}, 'm': {{'s': 'b'}}, 's' : {}, 'g': {}}}",
                value("p"),
                value("s"),
                value("g")
            )
        } else {
            let start = match self.below(3) {
                0 => "SELECT * FROM \"tab\"".to_owned(),
                1 => "DELETE FROM tab".to_owned(),
                _ => format!("UPDATE tab SET n = {}", value("n")),
            };
            let more = self.pick(&["", "", " AND (v = 1 OR w = 1)", " AND v IS MISSING"]);
            format!(
                "{start} WHERE \"p\" = {} AND s = {}{more}",
                value("p"),
                value("s")
            )
        };
        let mut statement = json!({ "Statement": text });
        if !parameters.is_empty() {
            statement["Parameters"] = parameters.into();
        }
        statement
    }

    fn select(&self, value: &mut impl FnMut(&str) -> String) -> String {
        let (index, partition, sort, _) = self.pick(&SOURCES[..3]);
        let (p, s) = (partition[0], sort[0]);
        let condition = match self.below(7) {
            0 => self.comparison(s, value),
            1 => format!("{p} IN [{}, {}]", value(p), value(p)),
            2 => format!("{p} = {} OR {}", value(p), self.comparison(s, value)),
            3 => format!("{p} = {} AND NOT {}", value(p), self.comparison(s, value)),
            4 => format!(
                "{p} = {} AND ({} OR {})",
                value(p),
                self.comparison(s, &mut *value),
                self.comparison(s, value)
            ),
            _ => format!("{p} = {} AND {}", value(p), self.comparison(s, value)),
        };
        let orders = [format!("{s} DESC"), format!("{p} DESC, {s}"), p.to_owned()];
        let order = if self.below(3) == 0 {
            format!(" ORDER BY {}", self.pick(&orders))
        } else {
            String::new()
        };
        let source = if index.is_empty() {
            "tab".to_owned()
        } else {
            format!("\"tab\".\"{index}\"")
        };
        format!(
            "SELECT {} FROM {source} WHERE {condition}{order}",
            self.pick(&["*", "*", "p, s, v"])
        )
    }

    fn request(&self) -> (String, Value) {
        let wrapped = || {
            let (name, members) = self.action();
            json!({ name: members })
        };
        let write = || match self.below(3) {
            0 => json!({ "DeleteRequest": { "Key": self.key() } }),
            _ => json!({ "PutRequest": { "Item": self.item() } }),
        };
        let (operation, input) = match self.below(20) {
            0 => ("GetItem", json!({ "TableName": "tab", "Key": self.key() })),
            1 => (
                "BatchGetItem",
                json!({ "RequestItems": { "tab": { "Keys": self.some(|| self.key()) } } }),
            ),
            2 => (
                "BatchWriteItem",
                json!({ "RequestItems": { "tab": self.some(write) } }),
            ),
            3 => (
                "TransactWriteItems",
                json!({ "TransactItems": self.some(wrapped) }),
            ),
            4 => (
                "BatchExecuteStatement",
                json!({ "Statements": self.some(|| self.statement(true)) }),
            ),
            5 => (
                "ExecuteTransaction",
                json!({ "TransactStatements": self.some(|| self.statement(true)) }),
            ),
            6 => ("ExecuteStatement", self.statement(true)),
            7..=9 => ("ExecuteStatement", self.statement(false)),
            10..=13 => ("Query", self.query()),
            14 => ("Query", self.legacy_query()),
            15 => (
                "Scan",
                json!({ "TableName": "tab", "IndexName": self.pick(&[None, Some("binary"), Some("local")]) }),
            ),
            16 => (
                "Scan",
                json!({ "TableName": "tab", "Segment": self.below(3), "TotalSegments": 3 }),
            ),
            _ => {
                let (name, members) = self.action();
                return (format!("{name}Item"), members);
            }
        };
        (operation.to_owned(), input)
    }
}

/// Sorts the items of a response by the attributes that its order leaves open.
fn normalize(input: &Value, mut response: Value) -> Value {
    let statement = input["Statement"].as_str().unwrap_or_default();
    let has_order = statement.contains("ORDER") || input.to_string().contains("KeyCondition");
    let is_of_index = input["IndexName"].is_string() || statement.contains("\".\"");
    if let Some(items) = response.get_mut("Items").and_then(Value::as_array_mut)
        && (is_of_index || !has_order)
    {
        let index = SOURCES.iter().find(|one| input["IndexName"] == one.0);
        let sort = index
            .map_or(&[][..], |one| one.2)
            .iter()
            .filter(|_| has_order);
        let keys: Vec<Vec<Value>> = items
            .iter()
            .map(|item| sort.clone().map(|name| item[name].clone()).collect())
            .collect();
        items.sort_by_cached_key(hearth_bounded::json::sorted_text);
        response["Order"] = json!(keys);
    }
    response
}

/// Reads all items of a request in small pages.
async fn in_pages(server: &Server, operation: &str, mut input: Value) -> Vec<Value> {
    input["Limit"] = 2.into();
    let mut items = Vec::new();
    loop {
        let mut page = server.send(operation, &input).await.unwrap();
        items.extend(page["Items"].as_array().cloned().unwrap_or_default());
        match (page["LastEvaluatedKey"].take(), page["NextToken"].take()) {
            (Value::Null, Value::Null) => return items,
            (Value::Null, token) => input["NextToken"] = token,
            (key, _) => input["ExclusiveStartKey"] = key,
        }
    }
}

on_both_engines!(responses_are_those_of_dynoxide);

async fn responses_are_those_of_dynoxide(database: &TestDatabase) {
    let server = Server::start(database).await;
    let mut reference = Evaluator::new().unwrap();
    reference.run("CreateTable", &table().to_string()).unwrap();
    server.call("CreateTable", table()).await;
    let count = std::env::var("HEARTH_REQUESTS").map_or(1_500, |count| count.parse().unwrap());
    let generator = Generator(SeededRandom::new(
        count + u64::from(database.options().is_some()),
    ));
    let mut succeeded = 0;
    for _ in 0..count {
        let (operation, mut input) = generator.request();
        if !input["Statement"]
            .as_str()
            .is_some_and(|text| text.starts_with("SELECT"))
        {
            input["ReturnConsumedCapacity"] = "INDEXES".into();
        }
        let expected = match reference.run(&operation, &input.to_string()) {
            Ok(text) => Ok(normalize(&input, serde_json::from_str(&text).unwrap())),
            Err(DynamoError::Request(error)) => {
                Err(serde_json::from_str(&error.to_json()).unwrap())
            }
            Err(error) => panic!("{error}"),
        };
        let found = server.send(&operation, &input).await;
        assert_eq!(
            found.clone().map(|one| normalize(&input, one)),
            expected,
            "{operation} {input}"
        );
        succeeded += u64::from(found.is_ok());
        let is_paged = input["Statement"]
            .as_str()
            .is_none_or(|text| text.starts_with("SELECT"));
        if let Some(items) = found
            .ok()
            .and_then(|one| one["Items"].as_array().cloned())
            .filter(|_| is_paged)
        {
            let paged = in_pages(&server, &operation, input.clone()).await;
            let [paged, items] =
                [paged, items].map(|all| normalize(&input, json!({ "Items": all })));
            assert_eq!(paged, items, "{operation} {input}");
        }
    }
    assert!(
        succeeded > count * 2 / 3,
        "only {succeeded} requests were valid"
    );
    let sizes = |mut table: Value| {
        let indexes =
            ["LocalSecondaryIndexes", "GlobalSecondaryIndexes"].map(|member| table[member].take());
        let indexes = indexes.iter().flat_map(|all| all.as_array().unwrap());
        let sizes = indexes.map(|one| json!([one["ItemCount"], one["IndexSizeBytes"]]));
        json!([
            table["ItemCount"],
            table["TableSizeBytes"],
            sizes.collect::<Value>()
        ])
    };
    let mut expected: Value = serde_json::from_str(
        &reference
            .run("DescribeTable", r#"{"TableName":"tab"}"#)
            .unwrap(),
    )
    .unwrap();
    assert_eq!(
        sizes(server.call("DescribeTable", json!({})).await["Table"].take()),
        sizes(expected["Table"].take())
    );
}
