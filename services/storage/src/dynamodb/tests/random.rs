//! Random requests must get the same responses as from dynoxide, apart from the wording of errors.
//! The requests avoid its known faults, which have tests with AWS's results instead:
//! - A query of a local index does not fetch the attributes of its projection from the table.
//! - An update that only removes attributes creates a missing item.
//! - `UPDATED_OLD` and `UPDATED_NEW` return whole attributes instead of the changed paths.
//! - `KeyConditions` is rejected beside an expression.
//! - A new index includes older items whose key for it is empty.
//!
//! [`comparable`], [`normalize`] and [`is_known_difference`] name what else is not compared.

use hearth_node::random::{Random as _, SeededRandom};
use serde_json::{Value, json};

use super::Server;
use super::reference::Reference;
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

pub(super) fn table() -> Value {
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
        item["d"] = self.any_value(2);
        item
    }

    /// Returns a value of any type.
    fn any_value(&self, depth: usize) -> Value {
        let inner = || self.any_value(depth - 1);
        match self.below(if depth == 0 { 5 } else { 7 }) {
            0 => json!({ "S": self.pick(&["", "a", "ab", "é"]) }),
            1 => json!({ "NS": self.pick(&[&["1"][..], &["1", "2"]]) }),
            2 => json!({ "BOOL": self.below(2) == 0 }),
            3 | 4 => json!({ "N": self.pick(&["0", "1", "2", "-0.5"]) }),
            5 => json!({ "L": self.some(inner) }),
            _ => json!({ "M": { "x": inner(), "y": inner() } }),
        }
    }

    /// Adds a value to a request, and returns its placeholder.
    fn placeholder(members: &mut Value, value: Value) -> String {
        let values = &mut members["ExpressionAttributeValues"];
        let name = format!(":{}", values.as_object().map_or(0, serde_json::Map::len));
        values[&name] = value;
        name
    }

    fn path(&self) -> &'static str {
        self.pick(&["v", "w", "d", "d", "d.x", "d[0]", "d[1].y", "absent"])
    }

    /// Returns a condition on the attributes that are not keys, and adds its values to a request.
    fn condition(&self, members: &mut Value, depth: usize) -> String {
        let (path, kind) = (self.path(), self.below(if depth == 0 { 8 } else { 11 }));
        let mut value = |value| Self::placeholder(members, value);
        let number = || json!({ "N": self.below(3).to_string() });
        match kind {
            0 => format!(
                "{path} {} {}",
                self.pick(&["=", "<>"]),
                value(self.any_value(1))
            ),
            1 => format!(
                "{path} {} {}",
                self.pick(&["<", "<=", ">", ">="]),
                value(number())
            ),
            2 => format!(
                "size({path}) BETWEEN {} AND {}",
                value(number()),
                value(json!({ "N": "2" }))
            ),
            3 => format!(
                "{path} IN ({}, {})",
                value(number()),
                value(self.any_value(0))
            ),
            4 => format!("contains({path}, {})", value(self.any_value(0))),
            5 => format!("begins_with({path}, {})", value(json!({ "S": "a" }))),
            6 => format!(
                "attribute_type({path}, {})",
                value(json!({ "S": self.pick(&["N", "L", "M"]) }))
            ),
            7 => format!("attribute_{}exists({path})", self.pick(&["", "not_"])),
            8 => format!("NOT ({})", self.condition(members, depth - 1)),
            _ => {
                let (left, right) = (
                    self.condition(members, depth - 1),
                    self.condition(members, depth - 1),
                );
                format!("{left} {} {right}", self.pick(&["AND", "OR"]))
            }
        }
    }

    /// Returns the members of an update. It always sets an attribute, so it creates a missing item.
    fn update(&self, name: &str) -> Value {
        let (mut members, path) = (
            json!({ "Key": self.key() }),
            self.pick(&["d", "d", "d.x", "d[1]"]),
        );
        let mut value = |value| Self::placeholder(&mut members, value);
        let change = match self.below(8) {
            0 => format!("REMOVE {name}"),
            1 => format!("REMOVE {path}"),
            2 => format!(", {path} = {}", value(self.any_value(2))),
            3 => format!(
                ", {path} = if_not_exists({}, {}) + w",
                self.path(),
                value(json!({ "N": "0.5" }))
            ),
            4 => format!(
                ", {path} = list_append({path}, {})",
                value(json!({ "L": [self.any_value(1)] }))
            ),
            5 => format!(
                "{} {path} {}",
                self.pick(&["ADD", "DELETE"]),
                value(json!({ "NS": ["2", "3"] }))
            ),
            _ => format!(", {name} = {}", value(self.value(name))),
        };
        let text = format!("SET u = {} {change}", value(self.any_value(0)));
        members["UpdateExpression"] = text.into();
        members
    }

    /// Returns an action of a transaction, with its name.
    fn action(&self) -> (&'static str, Value) {
        let name = self.pick(&["g", "b", "n", "v"]);
        let (action, mut members) = match self.below(6) {
            0 => ("Delete", json!({ "Key": self.key() })),
            1 | 2 => ("Update", self.update(name)),
            _ => ("Put", json!({ "Item": self.item() })),
        };
        members["TableName"] = "tab".into();
        if self.below(4) == 0 {
            members["ConditionExpression"] = self.condition(&mut members, 2).into();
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
        let mut value = |name: &str| Self::placeholder(&mut input, self.value(name));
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
        } else if index.is_empty() {
            input["FilterExpression"] = self.condition(&mut input, 2).into();
            input["ProjectionExpression"] = format!("s, {}", self.path()).into();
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
        let orders = [
            format!("{s} DESC"),
            format!("{p} DESC, {s}"),
            format!("{p}, {s} DESC"),
        ];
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

/// Removes the messages of errors, and sorts sets of numbers.
fn comparable(mut value: Value) -> Value {
    if let Some(members) = value.as_object_mut() {
        members.retain(|name, _| !name.eq_ignore_ascii_case("message"));
        if let Some(Value::Array(numbers)) = members.get_mut("NS") {
            numbers.sort_by_key(Value::to_string);
        }
    }
    match value {
        Value::Array(all) => all.into_iter().map(comparable).collect(),
        Value::Object(all) => all
            .into_iter()
            .map(|(name, one)| (name, comparable(one)))
            .collect(),
        other => other,
    }
}

/// Sorts the items of a response by the attributes that its order leaves open.
fn normalize(input: &Value, mut response: Value) -> Value {
    let statement = input["Statement"].as_str().unwrap_or_default();
    let has_order = statement.contains("ORDER") || input.to_string().contains("KeyCondition");
    if input["IndexName"] == "local" {
        // dynoxide charges a scan of a local index to the table, and nothing for fetched items.
        response["ConsumedCapacity"].take();
    } else if response["ScannedCount"] == 0 && input["IndexName"].is_string() {
        // It also charges an empty read of a global index to the table.
        response["ConsumedCapacity"] = response["ConsumedCapacity"]["CapacityUnits"].take();
    }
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

fn is_known_difference(
    operation: &str,
    input: &Value,
    ours: &Result<Value, Value>,
    theirs: &Result<Value, Value>,
) -> bool {
    let has = |value: &Value, text: &str| value.to_string().contains(text);
    match (operation, ours, theirs) {
        // dynoxide takes 1 and 1.0 for different keys here.
        ("BatchGetItem", Err(ours), Ok(_)) => has(ours, "duplicates") && has(input, "1.0"),
        // Once a transaction is cancelled, it reports the deletion of a missing item as a failure too.
        ("ExecuteTransaction", Err(ours), Err(theirs)) => {
            ours["__type"] == theirs["__type"] && has(input, "DELETE")
        }
        // It checks the types of keys also in a statement that scans. Ours then match no item.
        ("ExecuteStatement", Ok(_), Err(theirs)) if has(theirs, "data type should match") => {
            has(input, " OR ") || has(input, " NOT ")
        }
        // It rejects an order by the sort key for several ranges of one partition.
        ("ExecuteStatement", Ok(_), Err(theirs)) if has(theirs, "Must have hash key") => {
            !has(input, " IN ")
        }
        // With both an invalid key and a duplicate, it reports the duplicate.
        ("TransactWriteItems", Err(ours), Err(theirs)) => {
            has(ours, "mismatch") && has(theirs, "multiple operations")
        }
        _ => false,
    }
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
    let reference = Reference::new();
    reference.send("CreateTable", &table()).unwrap();
    server.call("CreateTable", table()).await;
    let count = std::env::var("HEARTH_REQUESTS").map_or(1_500, |count| count.parse().unwrap());
    let generator = Generator(SeededRandom::new(
        count + u64::from(database.options().is_some()),
    ));
    let (mut succeeded, mut differences) = (0, Vec::new());
    for _ in 0..count {
        let (operation, mut input) = generator.request();
        let is_select = input["Statement"]
            .as_str()
            .is_some_and(|text| text.starts_with("SELECT"));
        // dynoxide adds the failed statements of a batch to its capacity.
        if !is_select && operation != "BatchExecuteStatement" {
            input["ReturnConsumedCapacity"] = "INDEXES".into();
        }
        let (theirs, found) = (
            reference.send(&operation, &input),
            server.send(&operation, &input).await,
        );
        let [expected, normalized] = [&theirs, &found].map(|result| {
            let result = result.clone().map(comparable).map_err(comparable);
            result.map(|response| normalize(&input, response))
        });
        if normalized != expected && !is_known_difference(&operation, &input, &found, &theirs) {
            let (ours, theirs) = (json!(found).to_string(), json!(theirs).to_string());
            differences.push(format!(
                "{operation} {input}\n  ours: {ours:.2000}\n  theirs: {theirs:.2000}"
            ));
        }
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
    assert!(differences.is_empty(), "{}", differences.join("\n"));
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
    let mut expected = reference
        .send("DescribeTable", &json!({ "TableName": "tab" }))
        .unwrap();
    assert_eq!(
        sizes(server.call("DescribeTable", json!({})).await["Table"].take()),
        sizes(expected["Table"].take())
    );
}
